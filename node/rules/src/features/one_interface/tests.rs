use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, Mac, NetworkId};
use pontoon_model::object::{self, EngineSpec, Network};
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;

use super::*;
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
}
