//! Policies, multicast and movable addresses. The scenarios compare the verdicts of the kernel with a model.

mod drops;
mod tables;
mod views;

use std::sync::LazyLock;

use pontoon_model::command::Command;
use pontoon_model::host_link::HostLink;
use pontoon_model::id::{MovableId, NetworkId, RuleId};
use pontoon_model::movable::MovableAddress;
use pontoon_model::object::{Placement, Sandbox};
use pontoon_model::policy::{Peers, PolicyMode, PolicyRule, Traffic};
use pontoon_model::selector::Selector;
use pontoon_model::time::Timestamp;
use pontoon_model::workload::Workload;
use pontoon_proto::v1;

use super::scopes::{crowd, inputs, pass, settled};
use super::services::add_service;
use super::*;
use crate::containers::facts::ContainerFacts;
use crate::containers::labels::allow;
use crate::containers::labels::keys::{ALLOW_LABEL, MOVABLE_LABEL};
use crate::features::movable::declarations;
use crate::features::policy::classes::{ClassPair, Numbers};
use crate::features::policy::{DropLog, Identity, Policy, Refusal, RefusalKey, needs_rules, suggestions};
use crate::features::preflight::check_port;

const NET: NetworkId = NetworkId(1);
/// Endpoint of this node's host link.
const LINK: u64 = 8;

/// Returns a network with the containers 1, 2, … on this node, and 240 on another node.
fn policed(containers: u64, mode: &str) -> State {
    let mut state = crowd(containers);
    let network = state.networks.get_mut(&NET).unwrap();
    (network.labels, network.multicast) = ([(PolicyMode::LABEL.into(), mode.into())].into(), true);
    state.endpoints.values_mut().for_each(|endpoint| endpoint.name = format!("c{}", endpoint.id));
    state
}

fn allow(state: &mut State, from: &str, to: &str, ports: &str) {
    let [from, to] = [from, to].map(|term| Peers::parse(&[term.into()]).unwrap());
    let id = RuleId(state.rules.len() as u64 + 1);
    state.rules.insert(
        (NET, id),
        PolicyRule { id, ..PolicyRule::derived(NET, from, to, Traffic::parse_list(ports).unwrap()) },
    );
}

fn set_label(state: &mut State, id: u64, key: &str, value: &str) {
    let workload = Workload::of(&state.endpoints[&EndpointId(id)], [(key.into(), value.into())].into(), false);
    state.workloads.insert((NET, workload.endpoint), workload);
}

fn add_movable(state: &mut State, address: &str) {
    let (id, name, addresses) = (MovableId(1), address.into(), vec![address.parse().unwrap()]);
    let movable = MovableAddress {
        id,
        network: NET,
        name,
        selector: Selector::default(),
        addresses,
        declared: true,
        created: Timestamp(0),
    };
    state.movables.insert((NET, id), movable);
}

fn add_link(state: &mut State) {
    let placement = Some(Placement { sandbox: Sandbox::host(), ifname: "link".into() });
    let host = Endpoint { placement, ..endpoint(LINK, &state.networks[&NET], 1, 0, None) };
    let link = HostLink {
        network: NET,
        node: ME,
        endpoint: host.id,
        number: 1,
        exposure: None,
        open: [].into(),
        taken: [].into(),
    };
    state.host_links.insert((NET, ME), link);
    state.endpoints.insert(host.id, host);
    state.reindex();
}

fn policy_of(state: &State) -> Policy<'_> {
    static NO_FACTS: LazyLock<ContainerFacts> = LazyLock::new(ContainerFacts::default);
    Policy::of(state, &state.networks[&NET], &NO_FACTS, &BTreeSet::new())
}

fn has_grant(state: &State, from: u64, to: u64) -> bool {
    let compiled = policy_of(state).compile(ME, &mut Numbers::default());
    compiled.pairs.contains_key(&ClassPair {
        client: compiled.endpoints[&EndpointId(from)].client,
        server: compiled.endpoints[&EndpointId(to)].server,
    })
}

#[test]
fn a_wrong_separator_in_a_label_allows_nothing() {
    for wrong in ["name=web", "name=web;5432", "web 5432", "name=web:80, host:9187", "web:80 db:81", ":80", "web:"] {
        assert_eq!(allow::parse(wrong).flatten().count(), 0, "{wrong}");
    }
    let rules: Vec<_> = allow::parse("web, label=a=b:c:80,53/udp;; host:http;").collect();
    assert_eq!(rules[0].as_ref().unwrap().clients.to_string(), "name=web label=a=b:c");
    assert_eq!(rules[1].as_ref().unwrap_err().message, r#"rule 2 ("host:http") allows nothing: "http" is no port"#);
}

#[test]
fn an_endpoint_has_no_rights_while_its_next_container_is_unknown() {
    let mut state = policed(2, "enforce");
    set_label(&mut state, 240, ALLOW_LABEL, "name=c1:80");
    assert_eq!([(1, 240), (2, 240), (240, 1)].map(|(from, to)| has_grant(&state, from, to)), [true, false, false]);
    let stopped = Endpoint { state: EndpointState::Stopped, ..state.endpoints[&EndpointId(1)].clone().unplaced() };
    for endpoint in [stopped.clone(), stopped.rebound("other".into())] {
        state.endpoints.insert(endpoint.id, endpoint);
        assert!(!has_grant(&state, 1, 240));
    }
}

#[test]
fn a_standby_hears_the_master_before_its_labels_are_known() {
    let mut state = policed(2, "enforce");
    set_label(&mut state, 240, MOVABLE_LABEL, "10.0.1.200");
    add_movable(&mut state, "10.0.1.200");
    let restored = state.endpoints[&EndpointId(1)].clone().rebound("other".into());
    state.endpoints.insert(restored.id, restored);

    assert!(has_grant(&state, 240, 1));
    assert_eq!([(240, 2), (2, 1), (1, 240)].map(|(from, to)| has_grant(&state, from, to)), [false; 3]);
}

#[test]
fn a_new_rule_enters_only_the_containers_that_it_selects() {
    let mut state = policed(50, "enforce");
    allow(&mut state, "c8", "c9", "80");
    let old = inputs(&state, true);
    allow(&mut state, "c1", "c2", "1-65535");
    let plan = pass(&mut settled(&old), &old, &inputs(&state, true), []);
    assert_eq!((plan.desired.sandboxes.len(), plan.steps.len()), (2, 1));
    assert!(plan.desired.extent.elements[&Key::Guard].len() < 600);
}

#[test]
fn the_pass_for_a_new_rule_does_not_grow_with_the_other_rules() {
    let elements_beside = |rules: u16| {
        let mut state = policed(2, "enforce");
        (1..=rules).for_each(|rule| allow(&mut state, "c1", "c240", &(2 * rule).to_string()));
        let old = inputs(&state, true);
        let mut kernel = settled(&old);

        allow(&mut state, "c1", "c240", "9999");
        let new = inputs(&state, true);
        let plan = pass(&mut kernel, &old, &new, []);
        assert_eq!(kernel.objects, settled(&new).objects);

        pass(&mut kernel, &new, &old, []);
        assert_eq!(kernel.objects, settled(&old).objects);
        plan.desired.extent.elements[&Key::Guard].len()
    };

    assert!(elements_beside(1000) <= elements_beside(10));
}

#[test]
fn a_port_stays_open_after_the_removal_of_a_range_around_it() {
    let mut state = policed(2, "enforce");
    (1..=100).for_each(|rule| allow(&mut state, "c1", "c240", &(2 * rule).to_string()));
    let without_range = inputs(&state, true);
    allow(&mut state, "c1", "c240", "1-50");
    let with_range = inputs(&state, true);

    let mut kernel = settled(&with_range);
    pass(&mut kernel, &with_range, &without_range, []);
    assert_eq!(kernel.objects, settled(&without_range).objects);
}

#[test]
fn host_65_of_a_network_with_multicast_is_refused() {
    let net = Network { multicast: true, ..network(1, false, true) };
    let state = state(vec![net.clone()], (1..=64).map(|id| endpoint(id, &net, id, id, None)).collect());
    assert_eq!([64, 65].map(|node| check_port(&state, NET, NodeId(node)).is_ok()), [true, false]);
}

#[test]
fn a_label_reserves_its_address_once_and_until_its_last_container_is_gone() {
    let mut state = policed(2, "off");
    set_label(&mut state, 1, MOVABLE_LABEL, "10.0.1.200/24");
    set_label(&mut state, 2, MOVABLE_LABEL, "10.0.1.200,10.7.7.7");
    let found = declarations(&state);
    assert!(matches!(found.commands[..], [(Command::CreateMovable(_), _)]), "{found:?}");
    assert!(found.warnings[0].text.contains("10.7.7.7 has no effect"), "{found:?}");
    add_movable(&mut state, "10.0.1.200");
    assert_eq!(declarations(&state).commands, []);
    state.workloads.clear();
    assert!(matches!(declarations(&state).commands[..], [(Command::RemoveMovable(_), grace)] if !grace.is_zero()));
}

#[test]
fn a_refusal_keeps_the_name_that_its_container_had() {
    let (mut state, own, mut log) = (policed(1, "audit"), ContainerFacts::default(), DropLog::default());
    let [from, to] = [1, 240].map(|id| state.endpoints[&EndpointId(id)].mac.bytes());
    let origin = (state.networks[&NET].vni.get() * 2).to_ne_bytes();
    let key =
        RefusalKey::decode(&[&origin[..], &from, &[0; 2], &to, &[0, 0, 6, 0, 0, 0, 0, 80, 0, 0]].concat()).unwrap();
    for (name, packets, at) in [("shop-web-1", 3, 1000), ("cron", 3, 2000), ("intruder", 4, 3000)] {
        let client = state.endpoints.get_mut(&EndpointId(1)).unwrap();
        (client.name, client.aliases) = (name.into(), vec![name.into(), "web".into()]);
        log.follow(&state, ME, &own, Timestamp(at));
        assert!(log.take(&state, &[(key, Refusal { packets, last: Timestamp(at) })], Timestamp(at)));
    }
    allow(&mut state, "intruder", "any", "70-90");
    let policy = Policy::of(&state, &state.networks[&NET], &own, &BTreeSet::new());
    let (drops, _) = log.list(&policy, Timestamp(4000));
    let seen: Vec<_> = drops.iter().map(|of| (&*of.from.as_ref().unwrap().name, of.packets, of.allowed)).collect();
    assert_eq!(seen, [("intruder", 1, true), ("shop-web-1", 3, false)]);
    let rules = suggestions(&policy, &drops).0.into_iter().map(|rule| [rule.from, rule.to, rule.ports].concat());
    assert_eq!(rules.collect::<Vec<_>>(), [["name=web", "name=c240", "80/tcp"]]);
}

#[test]
fn a_suggestion_has_the_range_for_random_udp_ports() {
    let state = policed(3, "audit");
    let own = ContainerFacts::default();
    let policy = Policy::of(&state, &state.networks[&NET], &own, &BTreeSet::new());
    let party = || Some(v1::Party { selector: "name=c1".into(), ..<_>::default() });
    let drop = |port: &str| v1::PolicyDrop { from: party(), to: party(), port: port.into(), ..<_>::default() };
    let suggested = |ports: [&str; 2]| suggestions(&policy, &ports.map(drop)).0.remove(0).ports;

    assert_eq!(suggested(["34796/udp", "45157/udp"]), ["32768-60999/udp"]);
    assert_eq!(suggested(["53/udp", "51820/udp"]), ["53/udp", "51820/udp"]);
}

#[test]
fn a_suggestion_selects_all_containers_of_a_service_or_of_a_movable_address() {
    let suggested = |state: &State| {
        let party = |name: &str| v1::Party {
            name: name.into(),
            node_name: state.nodes[&ME].name.clone(),
            selector: format!("name={name}"),
        };
        let drop =
            v1::PolicyDrop { from: Some(party("c1")), to: Some(party("c2")), port: "80".into(), ..<_>::default() };
        let own = ContainerFacts::default();
        suggestions(&Policy::of(state, &state.networks[&NET], &own, &BTreeSet::new()), &[drop]).0.remove(0).to
    };
    let mut state = policed(3, "audit");
    add_service(&mut state, 1, &[3]);
    assert_eq!(suggested(&state), ["name=c2"]);
    add_service(&mut state, 3, &[2, 3, 240]);
    assert_eq!(suggested(&state), ["name=c2", "name=c3", "name=c240", "name=nobody"]);
    [2, 240].into_iter().for_each(|id| set_label(&mut state, id, MOVABLE_LABEL, "10.0.1.200"));
    add_movable(&mut state, "10.0.1.200");
    assert_eq!(suggested(&state), ["label=pontoon.movable=10.0.1.200"]);
}

#[test]
fn a_job_of_compose_is_suggested_by_its_service() {
    let labels =
        [("service", "web"), ("oneoff", "True")].map(|(key, is)| (format!("com.docker.compose.{key}"), is.into()));
    let job = Identity::Container("shop-web-run-87bd".into(), Vec::new(), labels.into());
    assert_eq!(job.selector(), "label=com.docker.compose.service=web");
}

#[test]
fn a_generated_name_gives_way_to_a_term_that_selects_the_next_run() {
    let service = ("com.docker.compose.service", "api");
    let hook = ("com.docker.compose.hook", "pre_start");

    for (name, aliases, labels, expected) in [
        ("nightly_backup", &["cron"][..], &[][..], "name=nightly_backup"),
        ("gifted_sanderson", &["gifted_sanderson", "0123456789ab"], &[], "any"),
        ("buildah-buildah1671711050", &[], &[], "any"),
        ("gifted_sanderson", &["0123456789ab", "cron"], &[], "name=cron"),
        ("gifted_sanderson", &[], &[("pontoon.service", "web")], "label=pontoon.service=web"),
        ("unheard_of", &["front", "api"], &[service, hook], "name=api"),
        ("shop_api_tmp417", &[], &[service], "label=com.docker.compose.service=api"),
        ("shop-web-5f1c09aa", &["web"], &[], "name=web"),
    ] {
        let labels = labels.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        let job = Identity::Container(name.into(), aliases.iter().map(ToString::to_string).collect(), labels);
        assert_eq!(job.lasting_selector(), expected, "{name}");
        // A cure of `why` has no warning, and so selects no other container.
        assert_eq!(job.selector(), expected.replace("any", &format!("name={name}")));
    }
}

#[test]
fn a_suggestion_prefers_the_alias_that_all_backends_share() {
    for (backends, expected) in [(&[1, 2][..], "name=web"), (&[1, 240], "name=shop-web-1 name=c240 name=nobody")] {
        let mut state = policed(2, "audit");
        for replica in state.endpoints.values_mut().filter(|endpoint| endpoint.node == ME) {
            replica.name = format!("shop-web-{}", replica.id);
            replica.aliases = vec!["web".into()];
        }
        add_service(&mut state, 1, backends);

        let policy = policy_of(&state);
        assert_eq!(policy.server_terms(&policy.identity(&state.endpoints[&EndpointId(1)])).join(" "), expected);
    }
}

#[test]
fn a_rule_of_the_host_covers_its_multicast_and_no_unknown_container() {
    let mut state = policed(1, "enforce");
    let unknown = state.endpoints[&EndpointId(1)].clone().rebound("other".into());
    state.endpoints.insert(unknown.id, unknown);
    add_link(&mut state);
    allow(&mut state, "host", "c240", "icmp");
    let policy = policy_of(&state);

    for (client, expected) in [(LINK, Some(RuleId(1))), (1, None)] {
        let from = policy.identity(&state.endpoints[&EndpointId(client)]);
        assert_eq!(policy.rule_for(&from, &Identity::Group, Traffic::Icmp).map(|rule| rule.id), expected);
    }
}

#[test]
fn only_a_network_with_a_policy_or_with_multicast_needs_rules() {
    for (mode, multicast, expected) in [("off", false, false), ("off", true, true), ("audit", false, true)] {
        let network = Network { multicast, ..policed(0, mode).networks[&NET].clone() };
        assert_eq!(needs_rules(&network), expected, "{mode} {multicast}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn scoped_passes_follow_rules_modes_and_hosts(rounds in prop::collection::vec(any::<[u8; 8]>(), 2..5)) {
        let mut old = inputs(&policed(1, "off"), true);
        let mut kernel = settled(&old);
        for [mode, containers, moved, rules @ ..] in rounds.into_iter().map(|dice| dice.map(usize::from)) {
            let mut state = policed(1 + containers as u64 % 4, ["off", "audit", "enforce", "enforce"][mode % 4]);
            let terms = ["any", "c1", "c2", "c240"];
            rules.iter().for_each(|n| allow(&mut state, terms[n % 4], terms[n / 4 % 4], ["80", "250-513/udp", "all"][n % 3]));
            state.endpoints.get_mut(&EndpointId(240)).unwrap().node = NodeId(2 + moved as u64 % 2);
            set_label(&mut state, 1, MOVABLE_LABEL, "10.0.1.200");
            add_movable(&mut state, &format!("10.0.1.20{}", moved % 3));
            state.reindex();
            let new = inputs(&state, true);
            pass(&mut kernel, &old, &new, []);
            prop_assert_eq!(&kernel.objects, &settled(&new).objects);
            old = new;
        }
    }

    #[test]
    fn the_ports_of_a_label_survive_their_text(text in "(name=|label=|host|web|[0-9]{1,5}|/udp|all|[-:;,= ]|\\PC){0,12}") {
        for allow::LabelRule { ports, .. } in allow::parse(&text).flatten() {
            let written: Vec<String> = ports.iter().map(Traffic::to_string).collect();
            prop_assert_eq!(Traffic::parse_list(&written.join(",")), Ok(ports));
        }
    }
}
