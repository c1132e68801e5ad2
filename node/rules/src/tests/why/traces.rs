//! The place at which traced probes end.

use pontoon_model::id::NodeId;
use pontoon_proto::v1::{NamespaceTrace, ProbeQuestion, ProbeResult, RuleDrop, Sighting, TraceRequest, WhyStep};

use super::calls::{published, steps};
use super::{Connection, DB, WEB, add_service};
use crate::diagnosis::trace::{Located, Loss, Stage, TracePlan, Traces, Waypoint, locate};
use crate::diagnosis::why::{FollowUp, MAX_PAIRS, WalkStep, verdict};
use crate::tests::encryption::with_tunnels;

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
                interface: if hook == "postrouting" { "I" } else { "" }.into(),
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
        (traces(0, 0), "an empty datagram was not refused"),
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

/// Returns the trace that follows the last step.
fn plan(steps: &[WalkStep]) -> TracePlan {
    let Some(FollowUp::Trace(plan)) = steps.last().unwrap().follow_up() else { panic!("{steps:?}") };
    plan.clone()
}

fn host(node: u64) -> Waypoint {
    Waypoint::host(NodeId(node), &format!("node{node}"))
}

fn host_trace(traces: &mut Traces, node: u64) -> &mut NamespaceTrace {
    traces.get_mut(&NodeId(node)).unwrap().iter_mut().find(|trace| trace.endpoint == 0).unwrap()
}

fn probe(address: &str, port: &str) -> ProbeQuestion {
    ProbeQuestion { address: address.into(), port: port.into(), samples: 2, ..ProbeQuestion::default() }
}

#[track_caller]
fn only_loss(plan: &TracePlan, traces: &Traces) -> Loss {
    match locate(plan, traces) {
        Located::Lost(mut losses) if losses.len() == 1 => losses.remove(0),
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_node_on_the_way_traces_its_own_containers() {
    let web = Connection::working().waypoint(WEB);
    let probe = ProbeQuestion { connects: true, ..probe("fd00::2", "53/udp") };
    let plan = TracePlan::of_connection(&web, probe.clone(), vec![Stage::plain([host(2)])]);
    let request = |endpoints| TraceRequest {
        tag: 7,
        endpoints,
        port: "53/udp".into(),
        ipv6: true,
        whole: true,
        ..TraceRequest::default()
    };

    assert_eq!(plan.requests(7), [(NodeId(1), request(vec![WEB.0])), (NodeId(2), request(vec![]))].into());
    assert_eq!(plan.probes, [(NodeId(1), ProbeQuestion { endpoint: WEB.0, ..probe })].into());
    assert!(!plan.ends_in_container());
}

#[test]
fn a_trace_omits_the_hosts_of_an_encrypted_network_and_the_backends_of_a_service() {
    let mut connection = Connection { to: "s1:5432", ..Connection::unanswered() };
    add_service(&mut connection.state, 1, &[DB.0]);
    connection.network().encrypted = true;
    let web = connection.waypoint(WEB);
    let to = |address, stage| TracePlan::of_connection(&web, probe(address, "5432/tcp"), vec![stage]);
    assert_eq!(plan(&connection.steps()), to("10.0.1.6", Stage::plain([connection.waypoint(DB)])));

    connection.client().probes.insert(0, ProbeResult { round_trip_us: Some(250), ..ProbeResult::default() });
    assert_eq!(plan(&connection.steps()), to("10.0.1.103", Stage::unknown()));
}

#[test]
fn the_trace_of_a_published_port_has_all_backends_or_none() {
    let mut connection = Connection { state: published().state, ..Connection::unanswered() };
    let through = |backends| {
        let stages = vec![Stage::plain([host(1)]), backends];
        let mut plan = TracePlan::of_connection(&host(2), probe("192.168.140.201", "443/tcp"), stages);
        plan.is_for_everyone = true;
        plan
    };
    assert_eq!(plan(&steps(&connection, "outside node1:443", true)), through(Stage::plain([connection.waypoint(DB)])));

    for id in (10..).take(MAX_PAIRS) {
        connection.add(id, &format!("db{id}")).aliases.push("db".into());
    }
    assert_eq!(plan(&steps(&connection, "outside node1:443", true)), through(Stage::unknown()));
}

#[test]
fn both_hosts_probe_a_closed_tunnel() {
    for (encrypted, port) in [(false, 4789), (true, 51871)] {
        let mut connection = Connection::unanswered();
        connection.state = with_tunnels(connection.state);
        connection.network().encrypted = encrypted;
        connection.server().path.as_mut().unwrap().hears = false;
        let plan = plan(&connection.steps());

        let to = |tunnel_to| ProbeQuestion { tunnel_to, encrypted, ..ProbeQuestion::default() };
        let tunnel = vec![format!("192.168.140.201:{port}"), format!("192.168.140.202:{port}")];
        assert_eq!(plan.probes, [(NodeId(1), to(2)), (NodeId(2), to(1))].into());
        assert_eq!(plan.requests(7)[&NodeId(2)], TraceRequest { tag: 7, tunnel, encrypted, ..TraceRequest::default() });
    }
}

#[test]
fn a_rule_explains_only_its_own_direction_of_a_tunnel() {
    let plan = TracePlan::of_tunnel(&Connection::working().state, [NodeId(1), NodeId(2)], false).unwrap();
    let drop = RuleDrop { chain: "input".into(), rule: "drop".into(), reply: true, ..RuleDrop::default() };
    let mut traces = traces(27, 0);
    host_trace(&mut traces, 1).drops.push(drop);

    assert_eq!(only_loss(&plan, &traces).evidence, "chain input of host node1 drops the probes (drop)");
}

#[test]
fn in_a_stalled_connection_only_a_place_without_any_packet_proves_a_loss() {
    let mut connection = Connection::working();
    connection.client().probes[0].stalls = true;
    let plan = plan(&connection.steps());

    assert_eq!(locate(&plan, &traces(8, 14)), Located::Passed);
    assert!(only_loss(&plan, &traces(8, 0)).evidence.starts_with("the probes leave host node1"));
}

#[test]
fn a_certain_drop_outranks_a_guess_and_a_request_outranks_an_answer() {
    let drop = |chain: &str| RuleDrop { chain: chain.into(), packets: 1, ..RuleDrop::default() };
    let guess = RuleDrop { guessed: true, packets: 20, ..drop("guess") };
    let mut traces = traces(11, 0);
    host_trace(&mut traces, 2).drops = vec![drop("request"), RuleDrop { reply: true, ..drop("answer") }, guess];

    assert!(located("db:5432", &traces).evidence.contains("chain request of host node2"));
}

#[test]
fn the_cure_depends_on_the_owner_and_the_purpose_of_a_rule() {
    for (own, chain, rule, cure) in [
        (true, "inet pontoon input", "fib saddr . iif oif missing", "let node2 route the sender's address"),
        (true, "inet pontoon side_paths", "drop", "let node2 route the sender's address"),
        (true, "inet pontoon input", "iif @inside", "Pontoon keeps the guests of a bridge from the cluster"),
        (true, "inet pontoon forward", "iif @opened4", "switch forwarding on"),
        (true, "inet pontoon.egress unbound", "drop", "this rule is Pontoon's, and applies the egress rules"),
        (true, "inet pontoon input", "drop", "this rule is Pontoon's: pontoon status"),
        (false, "ip filter INPUT", "fib saddr type local iif @inside oif @opened4", "change that rule"),
        (false, "ip mangle PREROUTING", r#"iifname != "docker0""#, "change that rule"),
        (false, "ip raw PREROUTING", r#"iifname != "eth0""#, "change that rule"),
        (false, "ip raw PREROUTING", r#"iifname != "docker_gwbridge""#, "without its userland proxy"),
        (false, "ip raw PREROUTING", r#"iifname != "docker0""#, "Docker publishes no such port"),
    ] {
        let mut traces = traces(11, 0);
        let host = host_trace(&mut traces, 2);
        host.translator = "ip nat DOCKER (dnat)".into();
        host.drops.push(RuleDrop { own, chain: chain.into(), rule: rule.into(), ..RuleDrop::default() });

        let step = located("db:5432", &traces);
        assert!(step.cure.starts_with(cure), "{step:?}");
    }
}

#[test]
fn forwarding_and_checksums_are_blamed_only_at_their_own_hooks() {
    for (sides, node, expected) in [
        (8, 1, ""),
        (10, 2, "node2# sysctl -w net/ipv4/conf/eth0/forwarding=1"),
        (12, 2, "node1# ethtool -K I tx-checksum-ip-generic off"),
        (28, 1, "node2# ethtool -K I tx-checksum-ip-generic off"),
    ] {
        let mut traces = traces(sides, 0);
        let host = host_trace(&mut traces, node);
        host.bad_checksums = 1;
        for sighting in &mut host.sightings {
            sighting.forwarding_off = true;
            sighting.incoming = "eth0".into();
        }

        let command = located("db:5432", &traces).commands.pop();
        assert_eq!(command.map(|run| format!("{}# {}", run.node_name, run.line)).unwrap_or_default(), expected);
    }
}

#[test]
fn the_guess_for_probes_that_leave_a_host_depends_on_their_way() {
    for (sides, node, interface, translator, guess) in [
        (8, 1, "lo", "ip nat OUTPUT", "that NAT rule leads to a local program"),
        (8, 1, "eth0", "ip nat OUTPUT", "that NAT rule is outdated"),
        (8, 1, "docker0", "", "a network of Docker on that host has the address"),
        (8, 1, "eth0", "", "look for a firewall or a lossy link between both"),
        (12, 2, "eth0", "", "a wrong route or routing rule leads B to eth0, or a filter of tc"),
    ] {
        let mut traces = traces(sides, 0);
        let host = host_trace(&mut traces, node);
        host.translator = translator.into();
        host.sightings[1].hook = "postrouting".into();
        host.sightings[1].interface = interface.into();

        let step = located("db:5432", &traces);
        assert!(step.cure.contains(guess), "{step:?}");
    }
}

#[test]
fn probes_that_leave_the_cluster_with_the_containers_address_lack_nat() {
    let plan = plan(&steps(&Connection::unanswered(), "web 203.0.113.9:80", true));

    for (source, guess) in [("A", "the host has lost its rule for NAT"), ("H", "the server is down")] {
        let mut traces = traces(8, 0);
        for sighting in &mut host_trace(&mut traces, 1).sightings {
            sighting.wrapped = false;
            sighting.source = source.into();
        }

        let loss = only_loss(&plan, &traces);
        assert_eq!(loss.evidence, "the probes leave host node1 through I for B, and no answer returns");
        assert!(loss.cure.contains(guess), "{loss:?}");
    }
}

#[test]
fn a_connection_that_ends_with_a_reset_is_traced_whole_and_fails_only_at_a_rule() {
    let mut connection = Connection::working();
    connection.client().probes[0].is_reset = true;
    let plan = plan(&connection.steps());
    assert!(plan.probes[&NodeId(1)].connects);

    for has_rule in [false, true] {
        let mut traces = traces(8, 0);
        host_trace(&mut traces, 1).drops.extend(has_rule.then(RuleDrop::default));

        let mut step = connection.steps().pop().unwrap();
        step.locate(locate(&plan, &traces));
        assert_eq!(verdict(&connection.question(), vec![vec![step]]).works, !has_rule);
    }
}
