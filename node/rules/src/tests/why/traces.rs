//! The place at which traced probes end.

use pontoon_model::id::NodeId;
use pontoon_proto::v1::{NamespaceTrace, RuleDrop, Sighting, WhyStep};

use super::{Connection, DB, WEB};
use crate::diagnosis::trace::{Traces, locate};
use crate::diagnosis::why::{FollowUp, verdict};

/// Returns the traces of 20 probes, of which only `left` pass more than the first `sides` of the round trip. Each of the
/// four namespaces has two hooks with two sides, in each direction.
fn traces(sides: usize, left: u32) -> Traces {
    let mut all = [WEB.0, 0, 0, DB.0].map(|endpoint| NamespaceTrace { endpoint, ..NamespaceTrace::default() });
    let mut counts = (0..).map(|side| if side < sides { 20 } else { left });

    for (stage, place) in [0, 1, 2, 3, 3, 2, 1, 0].into_iter().enumerate() {
        for hook in if stage % 4 < 2 { ["output", "postrouting"] } else { ["prerouting", "input"] } {
            let sighting = Sighting {
                hook: hook.into(),
                reply: stage >= 4,
                wrapped: all[place].endpoint == 0,
                entered: counts.next().unwrap(),
                passed: counts.next().unwrap(),
                source: "A".into(),
                destination: "B".into(),
                interface: "I".into(),
                ..Sighting::default()
            };
            all[place].sightings.extend((sighting.entered > 0).then_some(sighting));
        }
    }
    [(NodeId(1), all[..2].to_vec()), (NodeId(2), all[2..].to_vec())].into()
}

fn located(to: &'static str, traces: &Traces) -> WhyStep {
    let connection = Connection { to, ..Connection::unanswered() };
    let mut step = connection.steps().pop().unwrap();
    let Some(FollowUp::Trace(plan)) = step.follow_up() else { panic!("{step:?}") };

    step.locate(locate(plan, traces));
    verdict(&connection.question(), vec![vec![step]]).steps.remove(0)
}

#[test]
fn without_a_rule_the_last_place_is_named_and_the_cause_is_a_guess() {
    for (sides, left, evidence) in [
        (1, 0, "the probes enter the hook output of container web on node1, and do not leave it"),
        (4, 0, "the probes leave container web on node1 through I for B, and do not reach host node1"),
        (8, 0, "the probes leave host node1 through I for B, and do not reach host node2"),
        (8, 14, "some of the probes leave host node1 through I for B, and do not reach host node2"),
        (10, 0, "the probes end in the routing of host node2, on their way from A to B"),
        (12, 0, "and do not reach container db on node2"),
        (16, 0, "the probes pass the firewall of container db on node2, which sends no answer"),
        (24, 0, "the answers leave host node2 through I for B, and do not reach host node1"),
        (32, 0, "fails: no answer"),
    ] {
        let step = located("db:5432", &traces(sides, left));
        assert!(step.evidence.ends_with(evidence) && step.cure.starts_with("a guess"), "{sides}: {step:?}");
    }
}

#[test]
fn a_host_without_a_trace_is_not_blamed() {
    let mut traces = traces(12, 0);
    traces.remove(&NodeId(2));
    assert!(located("db:5432", &traces).evidence.ends_with("fails: no answer"));
}

#[test]
fn the_rule_with_the_most_drops_is_opened_on_its_own_host() {
    let drop =
        |chain: &str, packets| RuleDrop { chain: chain.into(), packets, opening: chain.into(), ..RuleDrop::default() };
    let mut traces = traces(11, 0);
    traces.get_mut(&NodeId(1)).unwrap()[1].drops.push(drop("stray", 1));
    traces.get_mut(&NodeId(2)).unwrap()[0].drops.push(drop("input", 20));

    let step = located("db:5432", &traces);
    assert!(step.evidence.contains("chain input of host node2 drops the probes"), "{step:?}");
    assert_eq!([&step.commands[0].node_name, &step.commands[0].line], ["node2", "input"]);
}

#[test]
fn a_silent_datagram_counts_only_where_the_trace_has_seen_it() {
    for (traces, evidence) in [
        (traces(16, 0), "an empty datagram arrives"),
        (traces(8, 0), "an empty datagram does not arrive"),
        (Traces::new(), "an empty datagram was not refused"),
    ] {
        assert!(located("db:5432/udp", &traces).evidence.starts_with(evidence), "{evidence}");
    }
}

#[test]
fn dockers_own_isolation_is_explained_and_never_opened() {
    for (chain, translator, cure) in [
        ("ip filter DOCKER-ISOLATION-STAGE-2", "", "docker network ls --filter id=0a1b"),
        ("ip raw PREROUTING", "", "has the address (docker0)"),
        ("ip filter DOCKER", "ip nat DOCKER (dnat)", "remove or correct that NAT rule"),
    ] {
        let mut traces = traces(5, 0);
        let host = &mut traces.get_mut(&NodeId(1)).unwrap()[1];
        host.translator = translator.into();
        host.drops.push(RuleDrop {
            chain: chain.into(),
            interface: "br-0a1b".into(),
            rule: r#"iifname != "docker0" drop"#.into(),
            opening: "open".into(),
            ..RuleDrop::default()
        });

        let step = located("db:5432", &traces);
        assert!(step.commands.is_empty() && step.cure.contains(cure) && step.evidence.contains(translator), "{step:?}");
    }
}
