//! Rules and movable addresses.

use super::*;
use crate::id::RuleId;
use crate::level::{EGRESS_RULES, POLICIES};
use crate::movable::*;
use crate::policy::*;
use crate::selector::Selector;
use crate::tests::limits::has_maximum;
use crate::workload::Workload;

fn world(multicast: bool) -> (World, Network) {
    let mut world = World::founded();
    let network = world.network(CreateNetwork { multicast, ..with_subnets("app", &["10.9.0.0/24"]) });
    (world, network)
}

fn peers(terms: &str) -> Result<Peers, Reason> {
    Peers::parse(&terms.split_whitespace().map(str::to_owned).collect::<Vec<_>>()).map_err(|wrong| wrong.reason)
}

/// Returns the creation of a movable address. An address without a name is declared.
fn movable(network: &Network, name: Option<&str>, addresses: &[&str]) -> Command {
    Command::CreateMovable(CreateMovable {
        network: network.id,
        name: name.unwrap_or(addresses[0]).into(),
        selector: Selector(name.iter().map(|name| name.parse().unwrap()).collect()),
        addresses: addresses.iter().map(|address| ip(address)).collect(),
        declared: name.is_none(),
    })
}

#[test]
fn ports_and_peers_are_read_as_users_write_them() {
    let ports = Traffic::parse_list("Ping, 53/UDP,8000 - 8100,80,80/tcp").unwrap();
    assert_eq!(ports.iter().map(Traffic::to_string).collect::<Vec<_>>(), ["80/tcp", "8000-8100/tcp", "53/udp", "icmp"]);
    for wrong in ["", "0", "65536", "9-8", "0-5", "-5", "5-", "1-2-3", "80:80", "80/sctp", "80,", "http"] {
        assert_eq!(Traffic::parse_list(wrong).unwrap_err().reason, Reason::InvalidPort, "{wrong}");
    }
    assert_eq!((peers("HOST"), peers("name=host").unwrap().to_string()), (Ok(Peers::Host), "name=host".into()));
    for wrong in ["", "any web", "10.0.0.0/24", "fd00::1", "role=db"] {
        assert_eq!(peers(wrong), Err(Reason::InvalidSelector), "{wrong}");
    }
}

#[test]
fn ports_and_peers_have_a_maximum_size() {
    has_maximum(64, |n| Traffic::parse_list(&Vec::from_iter((1..=n).map(|port| port.to_string())).join(",")).is_ok());
    has_maximum(64, |n| peers(&"web ".repeat(n)).is_ok());
    has_maximum(700, |n| peers(&format!("label={}", "x".repeat(n))).is_ok());
}

#[test]
fn the_name_of_a_target_has_the_limits_of_dns() {
    has_maximum(63, |n| format!("{}.com", "x".repeat(n)).parse::<Target>().is_ok());
    has_maximum(253, |n| format!("{}{}.", "x.".repeat(100), "x".repeat(n - 200)).parse::<Target>().is_ok());
}

#[test]
fn peers_name_the_labels_that_they_need() {
    assert_eq!(Vec::from_iter(peers("web label=tier=db alias=db label=zone").unwrap().keys()), ["tier", "zone"]);
    assert_eq!(Peers::Any.keys().next(), None);
}

#[test]
fn traffic_covers_only_traffic_that_lies_wholly_inside() {
    for (outer, inner, covers) in [
        ("80-90", "80-90", true),
        ("80-90", "85", true),
        ("80-90", "79-85", false),
        ("80-90", "85-91", false),
        ("80-90", "85/udp", false),
        ("all", "85", true),
        ("1-65535", "all", false),
        ("icmp", "icmp", true),
        ("icmp", "vrrp", false),
    ] {
        assert_eq!(outer.parse::<Traffic>().unwrap().covers(inner.parse().unwrap()), covers, "{outer} {inner}");
    }
}

#[test]
fn each_change_of_a_policy_has_a_level_and_an_audit_text() {
    let (mut world, Network { id: network, .. }) = world(false);
    let mode = |egress| Command::SetPolicyMode(SetPolicyMode { network, mode: PolicyMode::Audit, egress });
    let remove = |rules| Command::RemoveRules(RemoveRules { network, rules });
    let rule =
        |to, out| Command::CreateRule(CreateRule { network, from: Peers::Any, to, ports: vec![Traffic::Icmp], out });
    let egress_rule = rule(Peers::Outside, Some(Target::Internet));

    for (command, level, text) in [
        (rule(Peers::Host, None), POLICIES, Some("created rule 4 (network 3): from any to host, icmp")),
        (egress_rule, EGRESS_RULES, Some("created rule 5 (network 3): from any to outside internet, icmp")),
        (remove(vec![RuleId(4), RuleId(5)]), POLICIES, Some("removed rule 4, 5 of network app")),
        (remove(Vec::new()), POLICIES, None),
        (mode(false), POLICIES, Some("set the policy of network app to audit")),
        (mode(true), EGRESS_RULES, Some("set the egress mode of network app to audit")),
    ] {
        let outcome = world.ok(command.clone());
        let audited = command.with_action(|action| action.audit(&outcome));
        assert_eq!((command.feature_level(), audited.as_deref()), (level, text));
    }
}

#[test]
fn a_mistyped_mode_does_not_open_a_network() {
    let (_, mut network) = world(false);
    for (text, mode) in [
        ("Audit ", PolicyMode::Audit),
        ("False", PolicyMode::Off),
        ("enforced", PolicyMode::Enforce),
        ("", PolicyMode::Enforce),
    ] {
        network.labels = [(PolicyMode::LABEL.into(), text.into())].into();
        assert_eq!((network.policy(), network.egress_mode()), (mode, PolicyMode::Off), "{text}");
        assert_eq!(network.is_policed(), text != "False", "{text}");

        network.labels = [(PolicyMode::EGRESS_LABEL.into(), text.into())].into();
        assert_eq!((network.policy(), network.egress_mode()), (PolicyMode::Off, mode), "{text}");
    }

    assert_eq!(["enforce", "enforced"].map(PolicyMode::named), [Some(PolicyMode::Enforce), None]);
}

#[test]
fn a_rule_exists_once_and_keeps_its_network() {
    let (mut world, Network { id: network, .. }) = world(false);
    let rule =
        |to| Command::CreateRule(CreateRule { network, from: Peers::Any, to, ports: vec![Traffic::All], out: None });
    assert_eq!(world.ok(rule(Peers::Host)), world.ok(rule(Peers::Host)));
    world.refused(rule(Peers::Outside), Reason::InvalidSelector, &["way out"]);
    world.refused(Command::RemoveNetwork { network }, Reason::NetworkInUse, &["has rules"]);
    let id = world.state.rules_of(network).next().unwrap().id;
    world.refused(
        Command::RemoveRules(RemoveRules { network, rules: vec![id, RuleId(1)] }),
        Reason::RuleNotFound,
        &["rule 1"],
    );
    world.ok(Command::RemoveRules(RemoveRules { network, rules: vec![id] }));
    world.ok(Command::RemoveNetwork { network });
}

#[test]
fn an_egress_rule_leads_from_containers_to_its_target() {
    let (mut world, Network { id: network, .. }) = world(false);
    let rule = |from, to, target| {
        Command::CreateRule(CreateRule { network, from, to, ports: vec![Traffic::All], out: Some(target) })
    };

    for target in [Target::Host, Target::Internet, Target::Host] {
        world.ok(rule(Peers::Any, Peers::Outside, target));
    }
    assert_eq!(world.state.rules_of(network).count(), 2);
    assert_eq!(rule(Peers::Any, Peers::Outside, Target::Host).feature_level(), EGRESS_RULES);

    for (from, to) in [(Peers::Host, Peers::Outside), (Peers::Outside, Peers::Outside), (Peers::Any, Peers::Any)] {
        world.refused(rule(from, to, Target::Host), Reason::InvalidSelector, &["from containers"]);
    }
}

#[test]
fn the_egress_mode_leaves_the_policy_alone() {
    let (mut world, Network { id: network, .. }) = world(false);
    let command = Command::SetPolicyMode(SetPolicyMode { network, mode: PolicyMode::Audit, egress: true });
    assert_eq!(command.feature_level(), EGRESS_RULES);

    world.ok(command);
    let changed = &world.state.networks[&network];
    assert_eq!((changed.policy(), changed.egress_mode()), (PolicyMode::Off, PolicyMode::Audit));
}

#[test]
fn only_the_label_of_egress_rules_is_longer_and_only_without_older_members() {
    let (World { mut state, .. }, _) = world(false);
    let fits = |state: &State, key: &str, bytes: usize| {
        state.check_workload_labels("c", &[(key.to_owned(), "x".repeat(bytes))].into()).is_ok()
    };

    has_maximum(4096, |bytes| fits(&state, Workload::ALLOW_OUT_LABEL, bytes));
    has_maximum(512, |bytes| fits(&state, "pontoon.allow", bytes));

    state.cluster.as_mut().unwrap().feature_level = EGRESS_RULES - 1;
    has_maximum(512, |bytes| fits(&state, Workload::ALLOW_OUT_LABEL, bytes));
}

#[test]
fn a_movable_address_is_leased_once_and_passes_from_a_label_to_a_command() {
    let (mut world, network) = world(true);
    world.ok(movable(&network, None, &["10.9.0.2"]));
    let thief = CreateEndpoint { addresses: vec![ip("10.9.0.2")], ..world.container(&network, 1, "c") };
    world.refused(Command::CreateEndpoint(thief), Reason::AddressReserved, &["movable address 10.9.0.2"]);
    world.refused(movable(&network, Some("db"), &["10.9.0.2", "10.9.0.3"]), Reason::InvalidAddress, &["one family"]);
    world.ok(movable(&network, Some("db"), &["10.9.0.2"]));
    assert_eq!(world.state.movables.values().map(|of| &of.name).collect::<Vec<_>>(), ["db"]);
    world.refused(movable(&network, None, &["10.9.0.2"]), Reason::AddressReserved, &["movable address db"]);
    world.refused(movable(&network, Some("db"), &["10.9.0.3"]), Reason::AddressNameTaken, &[]);
    world.refused(Command::RemoveNetwork { network: network.id }, Reason::NetworkInUse, &["movable address db"]);
}

#[test]
fn a_movable_address_needs_multicast() {
    let (mut world, network) = world(false);
    world.refused(movable(&network, Some("db"), &["10.9.0.2"]), Reason::MulticastRequired, &["app"]);
}
