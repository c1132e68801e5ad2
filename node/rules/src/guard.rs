//! Content of the guard table in the daemon's own namespace: MAC and addresses of each container's port, and the leased
//! addresses of each network. The guard table drops frames that a container sends from a forged address.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use pontoon_model::id::{NodeId, Vni};
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::state::State;

use super::desired::{Names, local_networks, vxlan_name, with_interface};
use super::wireguard;

/// Label of a network whose containers may serve as routers and DHCP servers, if the value is `true`.
pub const ALLOW_ROUTERS: &str = "pontoon.allow-routers";

/// Cure for a host that cannot load the table.
pub(super) const CURE: &str = "install nftables 0.9.8 or later, use a kernel with nftables for bridges (CONFIG_NF_TABLES_BRIDGE), and restart pontoond";

/// Kinds of forged frames, which the guard drops and counts.
pub const FORGERY_KINDS: [&str; 6] = ["mac", "arp", "source", "neighbour", "router", "dhcp"];

/// A set of the guard table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Set {
    /// Interface, and the chain for frames from the interface.
    Interfaces,
    /// Port of a container, and VNI.
    Networks,
    /// Interfaces from which router advertisements and DHCP replies are accepted.
    Routers,
    /// Port and MAC of a container.
    Stations,
    /// Port, MAC and IPv4 address of a container.
    Own4,
    /// Port, MAC and IPv6 address of a container.
    Own6,
    /// VNI and leased IPv4 address.
    Leased4,
    /// VNI and leased IPv6 address.
    Leased6,
    /// Port of a container, and an IPv6 address that the container may advertise.
    OwnTargets,
    /// VNI and leased IPv6 address, for comparison with neighbour advertisements.
    Targets,
}

impl Set {
    /// All sets.
    pub const ALL: [Self; 10] = [
        Self::Interfaces,
        Self::Networks,
        Self::Routers,
        Self::Stations,
        Self::Own4,
        Self::Own6,
        Self::Leased4,
        Self::Leased6,
        Self::OwnTargets,
        Self::Targets,
    ];

    /// Returns the name in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Interfaces => "doors",
            Self::Networks => "networks",
            Self::Routers => "routers",
            Self::Stations => "stations",
            Self::Own4 => "own4",
            Self::Own6 => "own6",
            Self::Leased4 => "leased4",
            Self::Leased6 => "leased6",
            Self::OwnTargets => "own_targets",
            Self::Targets => "targets",
        }
    }
}

/// The guard table: drops and counts the forged frames of containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Guard {
    /// Elements of the sets. Each element consists of parts, such as port and MAC, in the order that the set requires.
    pub elements: BTreeSet<(Set, Vec<String>)>,
    /// Difference between the rules in the kernel and the desired rules. `None`: no difference.
    pub altered: Option<String>,
}

impl Guard {
    fn insert<const N: usize>(&mut self, set: Set, parts: [&dyn fmt::Display; N]) {
        self.elements.insert((set, parts.iter().map(ToString::to_string).collect()));
    }

    fn add_port(&mut self, port: &str, network: &Network, endpoint: &Endpoint) {
        self.insert(Set::Interfaces, [&port, &"guarded"]);
        self.insert(Set::Networks, [&port, &network.vni]);
        self.insert(Set::Stations, [&port, &endpoint.mac]);
        if allows_routers(network) {
            self.insert(Set::Routers, [&port]);
        }
        for address in endpoint.addresses.iter().copied().chain(link_local(endpoint)) {
            let own = if address.is_ipv4() { Set::Own4 } else { Set::Own6 };
            self.insert(own, [&port, &endpoint.mac, &address]);
            if address.is_ipv6() {
                self.insert(Set::OwnTargets, [&port, &address]);
            }
        }
    }

    fn add_lease(&mut self, vni: Vni, address: IpAddr) {
        let leased = if address.is_ipv4() { Set::Leased4 } else { Set::Leased6 };
        self.insert(leased, [&vni, &address]);
        if address.is_ipv6() {
            self.insert(Set::Targets, [&vni, &address]);
        }
    }
}

/// Returns the link-local address that an endpoint with IPv6 derives from its MAC (RFC 4291, appendix A).
fn link_local(endpoint: &Endpoint) -> Option<IpAddr> {
    let [a, b, c, d, e, f] = endpoint.mac.bytes();
    let bytes = [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f];
    endpoint.addresses.iter().any(IpAddr::is_ipv6).then(|| IpAddr::from(bytes))
}

fn allows_routers(network: &Network) -> bool {
    network.labels.get(ALLOW_ROUTERS).is_some_and(|text| pontoon_proto::value::switch(text) == Ok(true))
}

/// Returns the guard table of a node. `None`: the node has no interface of a container, no tunnels and no network in an
/// engine. A node with an engine gets the table ahead, because its creation would delay a container by 15 ms.
pub fn guard(state: &State, me: NodeId, names: &Names) -> Option<Guard> {
    let mut guard = Guard::default();
    for endpoint in with_interface(state, me) {
        let Some(network) = state.networks.get(&endpoint.network) else { continue };
        guard.add_port(&names.port(false, endpoint.id), network, endpoint);
    }
    for network in local_networks(state, me) {
        for device in network.transports().all().map(|transport| vxlan_name(network.vni, transport)) {
            guard.insert(Set::Interfaces, [&device, &"wire"]);
            if allows_routers(network) {
                guard.insert(Set::Routers, [&device]);
            }
        }
        for endpoint in state.endpoints_of_network(network.id) {
            let addresses = endpoint.addresses.iter().copied().chain(link_local(endpoint));
            addresses.for_each(|address| guard.add_lease(network.vni, address));
        }
    }
    let has_engine = state.networks.keys().any(|network| state.engine_networks.contains_key(&(*network, me)));
    (!guard.elements.is_empty() || has_engine || wireguard::own(state, me).is_some()).then_some(guard)
}

impl fmt::Display for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(altered) = &self.altered {
            return write!(f, "guard table ({altered})");
        }
        let count = |set| self.elements.iter().filter(|(of, _)| *of == set).count();
        let leases = count(Set::Leased4) + count(Set::Leased6);
        write!(f, "guard table ({} ports, {leases} leased addresses)", count(Set::Stations))
    }
}
