use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, Mac, NetworkId};
use pontoon_model::object::{self, EndpointState, EngineSpec, Family, Network};
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;

use super::*;
use crate::containers::seen::{SeenAttachment, SeenContainer, SeenEngine};
use crate::dataplane::naming::KernelNames;
use crate::dataplane::observed::HostFacts;
use crate::fixtures::{self, ME, endpoint, network, sandbox, state};

fn with_option(network: Network) -> Network {
    Network { labels: [(LABEL.to_owned(), "true".to_owned())].into(), ..network }
}

/// Returns a state with one container, whose endpoint on each network has the network's id plus 10.
fn on(networks: &[Network]) -> State {
    state(networks.to_vec(), networks.iter().map(|own| endpoint(10 + own.id.0, own, 1, 1, None)).collect())
}

fn container(state: &State, facts: &HostFacts) -> Container {
    let mut all = containers(state, &state.nodes[&ME], &KernelNames::default(), facts, &BTreeMap::new());
    all.remove(&sandbox(1).netns).unwrap()
}

fn port(addresses: &[&str]) -> OuterPort {
    let addresses = addresses.iter().map(|text| text.parse().unwrap()).collect();
    OuterPort::new("veth1-pt".into(), "docker_gwbridge".into(), Mac::of_ipv4([172, 18, 0, 2].into()), addresses)
}

fn carriers(swaps: &[Swap]) -> Vec<u64> {
    swaps.iter().map(|swap| swap.endpoint.0).collect()
}

#[test]
fn the_label_wins_over_the_option_of_the_creation() {
    for (label, option, expected) in [
        (None, None, false),
        (None, Some(""), true),
        (None, Some("False"), false),
        (Some("yes"), None, true),
        (Some("false"), Some("true"), false),
        (Some("perhaps"), Some("true"), false),
    ] {
        let options = option.map(|text| ("One-Interface".to_owned(), text.to_owned())).into_iter().collect();
        let labels = label.map(|text| (LABEL.to_owned(), text.to_owned())).into_iter().collect();
        let written = Some(EngineSpec { options, ..EngineSpec::default() });

        assert_eq!(
            is_wanted(&Network { labels, written, ..network(1, false, false) }),
            expected,
            "{label:?} {option:?}"
        );
    }
}

#[test]
fn the_present_carrier_stays_and_otherwise_the_oldest_network_with_the_option_leads_out() {
    let [plain, internal] = [network(1, false, false), with_option(network(2, false, true))];
    let state = on(&[plain, internal, with_option(network(3, false, false)), with_option(network(4, true, false))]);
    let container = container(&state, &fixtures::facts());
    let both = port(&["172.18.0.2", "fd00:b::2"]);

    for (present, expected) in [(None, [13, 14]), (Some(14), [14, 14]), (Some(11), [11, 14])] {
        let present = present.map(EndpointId).into_iter().collect();
        assert_eq!(carriers(&container.swaps_for_docker(&both, &present).unwrap()), expected);
    }
}

#[test]
fn dockers_interface_serves_unless_networks_with_the_option_have_all_its_families() {
    let state = on(&[network(1, true, false), with_option(network(2, false, false))]);
    let container = container(&state, &fixtures::facts());
    let both = port(&["172.18.0.2", "fd00:b::2"]);

    assert_eq!(container.swaps_for_docker(&both, &BTreeSet::new()), None);
    assert_eq!(carriers(&container.swaps_for_own_port(&both, &BTreeSet::new())), [12, 11]);
}

#[test]
fn the_host_takes_no_address_that_it_uses_otherwise_and_passes_no_policy() {
    let routes = |state: &State, facts: &HostFacts| {
        let swaps = container(state, facts).swaps_for_own_port(&port(&["172.18.0.2"]), &BTreeSet::new());
        let target = |route| match route {
            HostRoute::Local(to) | HostRoute::Bridge { to, .. } => IpAddr::to_string(&to),
        };
        Vec::from_iter(HostAccess::of(&swaps, &[], false, &KernelNames::default()).routes.into_iter().map(target))
    };
    let with_route = |device: &str| {
        let route = object::HostRoute { destination: "10.0.0.0/8".parse().unwrap(), device: device.to_owned() };
        HostFacts { routes: vec![route], ..fixtures::facts() }
    };

    let mut state = on(&[with_option(network(1, false, false))]);
    assert_eq!(routes(&state, &with_route(object::HostRoute::ENGINE_POOL)), ["10.0.1.1", "10.0.1.13", "172.18.0.2"]);
    assert_eq!(routes(&state, &with_route("wg0")), [""; 0]);

    state.networks.get_mut(&NetworkId(1)).unwrap().labels.insert(PolicyMode::LABEL.into(), "enforce".into());
    assert_eq!(routes(&state, &fixtures::facts()), ["10.0.1.1", "172.18.0.2"]);
}

#[test]
fn a_notice_names_the_engine_only_if_it_is_too_old() {
    let mut container = container(&on(&[with_option(network(1, false, false))]), &fixtures::facts());
    container.is_of_docker = true;

    for (engine, is_old) in
        [("Docker 28.0.4", true), ("Docker 20.10.24+dfsg1", true), ("Docker 28.1.0", false), ("", false)]
    {
        let [notice] = &host_notices([(&container, &Obstacle::Started)].into_iter(), engine)[..] else { panic!() };
        assert_eq!((notice.evidence.contains("28.1"), notice.cure.contains("docker restart")), (is_old, !is_old));
    }
}

#[test]
fn an_old_daemon_with_a_container_of_such_a_network_is_named() {
    let mut state = on(&[with_option(network(1, false, false))]);

    for (version, expected) in [("0.4.0", 1), ("0.5.0", 0), ("0.10.0", 0)] {
        state.nodes.values_mut().for_each(|node| version.clone_into(&mut node.version));
        assert_eq!(old_node_notices(&state).len(), expected, "{version}");
    }

    let mut state = on(&[network(1, false, false)]);
    state.nodes.values_mut().for_each(|node| node.version = "0.4.0".into());
    assert_eq!(old_node_notices(&state), []);
}

#[test]
fn a_notice_names_at_most_five_containers() {
    for (count, subject) in [
        (1, "container c1 has"),
        (5, "the containers c1, c2, c3, c4, c5 have"),
        (7, "the containers c1, c2, c3, c4, c5 and 2 more have"),
    ] {
        let containers =
            Vec::from_iter((1..=count).map(|id| Container { name: format!("c{id}"), ..Default::default() }));
        let notices = host_notices(containers.iter().map(|container| (container, &Obstacle::Started)), "");
        assert!(notices[0].evidence.starts_with(subject), "{notices:?}");
    }
}

#[test]
fn a_container_wants_one_interface_only_while_it_runs_on_a_network_with_the_option() {
    let mut state = on(&[network(1, false, false), with_option(network(2, false, false))]);
    assert!(container(&state, &fixtures::facts()).wants_one_interface());

    state.endpoints.get_mut(&EndpointId(12)).unwrap().state = EndpointState::Stopped;
    assert!(!container(&state, &fixtures::facts()).wants_one_interface());
}

#[test]
fn a_container_of_docker_runs_once_the_engine_lists_its_endpoint() {
    let mut state = on(&[with_option(network(1, false, false))]);
    state.endpoints.get_mut(&EndpointId(11)).unwrap().engine_id = Some("e11".into());
    let container = container(&state, &fixtures::facts());
    assert!(container.is_of_docker);

    for (endpoint, idle, expected) in [("e11", false, true), ("e11", true, false), ("e12", false, false)] {
        let attachments = vec![SeenAttachment { endpoint: endpoint.into(), ..SeenAttachment::default() }];
        let containers = vec![SeenContainer { idle, attachments, ..SeenContainer::default() }];

        let engine = SeenEngine { containers, ..SeenEngine::default() };
        assert_eq!(is_running(&state, &container, &engine), expected, "{endpoint} {idle}");
    }
}

#[test]
fn only_a_container_that_owns_its_routes_gets_the_usual_metric() {
    let state = on(&[with_option(network(1, false, false))]);

    for (network, is_admin, metric) in [("net1", true, 1024), ("net1", false, 2048), ("bridge", true, 2048)] {
        let wishes = Wishes::new(&state, &state.endpoints[&EndpointId(11)], [(network.into(), 0)].into(), is_admin);
        assert_eq!(wishes.metric(Family::V6), metric, "{network} {is_admin}");
    }
}

#[test]
fn a_network_is_the_favourite_only_with_a_higher_priority_than_another() {
    let state = on(&[1, 2].map(|id| with_option(network(id, false, false))));
    let container = container(&state, &fixtures::facts());

    for (priority, favourite) in [(5, Some(12)), (-5, Some(11)), (0, None)] {
        let wishes = Wishes::new(&state, &state.endpoints[&EndpointId(11)], [("net2".into(), priority)].into(), false);
        assert_eq!(wishes.favourite(&state, &container), favourite.map(EndpointId), "{priority}");
    }
}
