//! States for tests.

#![allow(missing_docs, clippy::unwrap_used, reason = "only tests use this module")]

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use pontoon_model::fixtures;
use pontoon_model::id::{ClusterId, Mac, NodeId, Vni};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::{
    Cluster, EgressInterface, Endpoint, EndpointState, Family, Network, Node, Placement, Sandbox,
};
use pontoon_model::state::State;
use proptest::prelude::*;

use crate::dataplane::observed::{Forwarding6, HostFacts};

pub const ME: NodeId = NodeId(1);

pub fn node(id: u64, egress: &[&str]) -> Node {
    let address = IpAddr::V4(Ipv4Addr::new(192, 168, 140, 200 + u8::try_from(id).unwrap()));
    let egress_subnets = egress.iter().map(|s| s.parse().unwrap()).collect();
    Node { egress_subnets, ..fixtures::node(NodeId(id), address) }
}

pub fn sandbox(name: u64) -> Sandbox {
    Sandbox { netns: format!("/run/netns/c{name}"), key: format!("boot:{name}") }
}

pub fn network(id: u64, ipv6: bool, internal: bool) -> Network {
    let third = u8::try_from(id).unwrap();
    let mut subnets = vec![format!("10.0.{third}.0/24").parse().unwrap()];
    if ipv6 {
        subnets.push(format!("fd00:{third}::/64").parse().unwrap());
    }
    let vni = Vni::new(65_536 + u32::from(third)).unwrap();
    Network { internal, ..fixtures::network(id, vni, &subnets) }
}

/// Returns an endpoint whose address and MAC derive from `id`. Endpoints with the same `place` share a sandbox.
pub fn endpoint(id: u64, network: &Network, node: u64, place: u64, egress: Option<u32>) -> Endpoint {
    let number = u32::try_from(id % 250).unwrap() + 2;
    let addresses: Vec<IpAddr> =
        network.subnets.iter().filter_map(|s| super::egress::host_of(s.cidr, number)).collect();
    let mac = match addresses[0] {
        IpAddr::V4(a) => Mac::of_ipv4(a),
        IpAddr::V6(_) => unreachable!("the first subnet is IPv4"),
    };
    Endpoint {
        state: if id.is_multiple_of(2) { EndpointState::Active } else { EndpointState::Pending },
        placement: Some(Placement { sandbox: sandbox(place), ifname: format!("eth{}", network.id.0) }),
        egress: egress.map(|host| EgressInterface { ifname: "eth9".into(), host }),
        ..fixtures::endpoint(id, network.id, NodeId(node), mac, addresses)
    }
}

pub fn state(networks: Vec<Network>, endpoints: Vec<Endpoint>) -> State {
    let mut state = State::default();
    state.cluster = Some(Cluster { id: ClusterId(1), feature_level: 1, ..fixtures::settings() });
    state.nodes = (1..4).map(|id| (NodeId(id), node(id, &["172.18.0.0/16", "fd00:1:2:3::/64"]))).collect();
    state.networks = networks.into_iter().map(|n| (n.id, n)).collect();
    state.endpoints = endpoints.into_iter().map(|e| (e.id, e)).collect();
    state.applied_index = LogIndex(7);
    state.reindex();
    state
}

/// Returns a state with one network, two containers on this node and one container on another node.
pub fn small_state() -> State {
    let net = network(1, true, false);
    let endpoints = vec![
        endpoint(11, &net, 1, 11, Some(2)),
        endpoint(12, &net, 1, 12, Some(3)),
        endpoint(13, &net, 2, 13, Some(2)),
    ];
    state(vec![net], endpoints)
}

pub fn facts() -> HostFacts {
    HostFacts {
        forwarding6: Forwarding6::PerInterface,
        openable: BTreeSet::from([(Family::V4, "ens33".into()), (Family::V6, "ens33".into())]),
        underlay_mtu: 1500,
        ..HostFacts::default()
    }
}

/// Generates a state: networks, and endpoints with their network, node, sandbox and egress interface.
pub fn any_state() -> impl Strategy<Value = State> {
    let networks = prop::collection::vec((any::<bool>(), any::<bool>()), 1..4);
    let endpoints = prop::collection::vec((0..4_usize, 1..4_u64, 0..4_u64), 0..12);
    (networks, endpoints, any::<bool>()).prop_map(|(networks, places, other_vtep)| {
        let networks: Vec<Network> =
            networks.into_iter().zip(1..).map(|((ipv6, internal), id)| network(id, ipv6, internal)).collect();
        let (mut seen, mut used, mut endpoints) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for ((at, node, place), id) in places.into_iter().zip(20_u64..) {
            let network = &networks[at % networks.len()];
            if !used.insert((network.id, node, place)) {
                continue;
            }
            let egress = !network.internal && seen.insert((node, place));
            let host = u32::try_from(place).unwrap() + 2;
            endpoints.push(endpoint(id, network, node, place, egress.then_some(host)));
        }
        let mut state = state(networks, endpoints);
        if other_vtep {
            state.nodes.get_mut(&ME).unwrap().data_addr = "192.168.140.99".parse().unwrap();
        }
        state
    })
}
