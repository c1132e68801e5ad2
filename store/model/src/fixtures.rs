//! Objects and commands for tests and benchmarks. A test replaces the fields that matter to the test.

pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::command::{AdmitNode, ConfigureNetwork, CreateEndpoint};
use super::container::HealthAndPorts;
use super::encryption::{Encryption, Rotations, Tunnel, TunnelKey};
use super::id::{ClusterId, EndpointId, Epoch, Mac, NetworkId, NodeId, RaftId, Vni};
use super::level::FEATURE_LEVEL;
use super::object::{
    Cluster, Endpoint, EndpointState, Family, Network, Node, NodeState, Pool, Sandbox, Subnet, Voting,
};
use super::time::Timestamp;

/// Returns the settings of a new cluster.
pub fn settings() -> Cluster {
    Cluster {
        id: ClusterId(0xabc),
        created: Timestamp(0),
        pools: vec![Pool { cidr: Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8), prefix: 24 }],
        pool6: Ipv6Net::new_assert(Ipv6Addr::new(0xfd12, 0x3456, 0x789a, 0, 0, 0, 0, 0), 48),
        vxlan_port: 4789,
        feature_level: 0,
        underlay: Family::V4,
        voters: None,
        replace_after: None,
        authorities: Vec::new(),
        cross_signed: Vec::new(),
        authority: 1,
        locked: false,
        fast_path: true,
        encryption: Encryption::Off,
        rotations: Rotations::default(),
    }
}

/// Returns the admission of node `nN` at 192.168.140.N. Node `n1` is the founder.
pub fn admission(n: u8) -> AdmitNode {
    AdmitNode {
        name: format!("n{n}"),
        advertise: SocketAddr::from(([192, 168, 140, n], 7300)),
        data_addr: IpAddr::from([192, 168, 140, n]),
        public_key: [n; 32],
        version: "0.1.0".to_owned(),
        feature_level: FEATURE_LEVEL,
        raft_id: (n == 1).then_some(RaftId(1)),
        attempt: 1000 + u64::from(n),
        voter_only: false,
        token: None,
        replaces: String::new(),
        wireguard: true,
        behind_nat: false,
    }
}

/// Returns the command of `pontoon attach` for a container with its own sandbox.
pub fn container(network: NetworkId, node: NodeId, name: &str) -> CreateEndpoint {
    CreateEndpoint {
        network,
        node,
        name: name.to_owned(),
        container_id: None,
        aliases: Vec::new(),
        mac: None,
        addresses: Vec::new(),
        sandbox: Some(Sandbox { netns: format!("/run/netns/{name}"), key: format!("{node}-{name}") }),
        ifname: None,
        engine_id: None,
    }
}

/// Returns a node that is ready.
pub fn node(id: NodeId, address: IpAddr) -> Node {
    Node {
        id,
        raft_id: RaftId(id.0),
        name: format!("node{id}"),
        advertise: SocketAddr::new(address, 7300),
        data_addr: address,
        public_key: [0; 32],
        labels: BTreeMap::new().into(),
        version: String::new(),
        feature_level: 1,
        state: NodeState::Ready,
        joined: Timestamp(0),
        routes: Vec::new(),
        underlay_mtu: Some(1500),
        path_mtus: BTreeMap::new(),
        egress_subnets: vec![Ipv4Net::new_assert(Ipv4Addr::new(172, 18, 0, 0), 16).into()],
        attempt: 0,
        engine: None,
        voting: Voting::Auto,
        voter_only: false,
        certificate: None,
        tunnel: None,
        behind_nat: false,
        reaches_all: false,
    }
}

/// Returns a network with these subnets. The gateway of each subnet is its first host.
pub fn network(id: u64, vni: Vni, subnets: &[IpNet]) -> Network {
    let subnet = |cidr: &IpNet| Some(Subnet { cidr: *cidr, gateway: cidr.hosts().next()?, ip_range: None });
    Network {
        id: NetworkId(id),
        name: format!("net{id}"),
        vni,
        subnets: subnets.iter().filter_map(subnet).collect(),
        mtu: 1450,
        mtu_auto: false,
        description: None,
        internal: false,
        labels: BTreeMap::new(),
        created: Timestamp(0),
        engine: None,
        provisional: false,
        draft: false,
        written: None,
        encrypted: false,
        switch: None,
        multicast: false,
        discover: Vec::new(),
    }
}

/// Returns an endpoint of `pontoon attach`.
pub fn endpoint(id: u64, network: NetworkId, node: NodeId, mac: Mac, addresses: Vec<IpAddr>) -> Endpoint {
    Endpoint {
        id: EndpointId(id),
        network,
        node,
        name: format!("c{id}"),
        container_id: None,
        aliases: Vec::new(),
        mac,
        addresses,
        state: EndpointState::Pending,
        placement: None,
        egress: None,
        created: Timestamp(0),
        epoch: Epoch(1),
        engine_id: None,
        ipv6_off: false,
        ports: Vec::new(),
        service: HealthAndPorts::default(),
        former_addresses: Vec::new(),
        runtime: None,
        egress_host: None,
        stored_owner: None,
    }
}

/// Returns the tunnel of node `nN`.
pub fn tunnel(n: u8) -> Tunnel {
    Tunnel {
        number: n.into(),
        key: TunnelKey([n; 32]),
        next_key: None,
        port: 51871,
        public_addr: None,
        inner_key: None,
        next_inner_key: None,
    }
}

/// Returns a change of a network that keeps all settings.
pub fn unchanged(network: NetworkId) -> ConfigureNetwork {
    ConfigureNetwork {
        network,
        mtu: None,
        set_labels: BTreeMap::new(),
        remove_labels: Vec::new(),
        description: None,
        encrypted: None,
        skip: BTreeSet::new(),
        discover: None,
    }
}
