//! Objects in the cluster's state, with types that cannot hold invalid values. `proto/pontoon/v1/objects.proto`
//! describes the fields for users.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::container::HealthAndPorts;
use super::encryption::{Encryption, Rotations, Tunnel};
use super::hash::TokenHash;
use super::id::{ClusterId, EndpointId, Epoch, Mac, NetworkId, NodeId, RaftId, TokenId, Vni};
use super::level::OBSERVERS;
use super::owner::{Owner, Runtime};
use super::switch::Switch;
use super::time::Timestamp;
pub use crate::compat::{Route, Written};
pub use crate::engine_spec::{EngineSpec, WrittenSubnet};

/// User-defined labels of a node or a network.
pub type Labels = BTreeMap<String, String>;

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Returns the family of an address.
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns the number of bytes that VXLAN adds on an underlay of this family: outer IP header (20 or 40), UDP 8,
    /// VXLAN 8, inner Ethernet 14 (RFC 7348, section 5).
    pub fn vxlan_overhead(self) -> u32 {
        match self {
            Self::V4 => 50,
            Self::V6 => 70,
        }
    }
}

/// Cluster-wide settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Id of the cluster.
    pub id: ClusterId,
    /// Creation time.
    pub created: Timestamp,
    /// Ranges that IPv4 subnets are allocated from.
    pub pools: Vec<Pool>,
    /// The /48 that IPv6 subnets (/64 each) are allocated from.
    pub pool6: Ipv6Net,
    /// UDP port of VXLAN.
    pub vxlan_port: u16,
    /// Highest feature level that every member knows.
    pub feature_level: u32,
    /// Address family of every VTEP.
    pub underlay: Family,
    /// Maximum number of voters: 1, 3 or 5. `None`: depends on the number of nodes.
    pub voters: Option<u8>,
    /// Time before an unreachable voter is replaced. `None`: [`Cluster::REPLACE_AFTER`]. The default is stored as
    /// `None`, so that the encoded settings are the same as before this field existed.
    pub replace_after: Option<Duration>,
    /// Certificates (X.509, DER) of the trusted authorities. The last authority issues the nodes' certificates. Empty
    /// for a cluster from before certificates.
    pub authorities: Vec<Vec<u8>>,
    /// Certificate of the issuing authority, cross-signed by the previous authority. Empty before the first rotation.
    pub cross_signed: Vec<u8>,
    /// Number of the issuing authority, from 1.
    pub authority: u32,
    /// True if the key that encrypts the authority's key is on no disk.
    pub locked: bool,
    /// True if the nodes forward frames past their bridges, where their kernels can.
    pub fast_path: bool,
    /// Rule for the encryption of networks.
    pub encryption: Encryption,
    /// Rotations of the tunnel keys.
    pub rotations: Rotations,
}

impl Cluster {
    /// Returns whether nodes may be observers, outside the Raft membership. Every node must support feature level
    /// [`OBSERVERS`].
    pub fn has_observers(&self) -> bool {
        self.feature_level >= OBSERVERS
    }

    /// Default time before an unreachable voter is replaced.
    pub const REPLACE_AFTER: Duration = Duration::from_secs(5 * 60);

    /// Returns the time before an unreachable voter is replaced.
    pub fn replace_after(&self) -> Duration {
        self.replace_after.unwrap_or(Self::REPLACE_AFTER)
    }
}

/// A range that IPv4 subnets are allocated from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pool {
    /// The range.
    pub cidr: Ipv4Net,
    /// Prefix length of each subnet: at least the prefix length of the range, at most 30.
    pub prefix: u8,
}

/// Role of the nodes that join with a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenRole {
    /// Node that may become a voter.
    Voter,
    /// A node that does not vote until an operator promotes the node.
    Observer,
}

/// A join token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// SHA-256 of the secret.
    pub hash: TokenHash,
    /// Role of the nodes that join with the token.
    pub role: TokenRole,
    /// Number of hosts that may join with the token.
    pub uses: u32,
    /// Number of hosts that have joined with the token.
    pub used: u32,
    /// Creation time.
    pub created: Timestamp,
    /// Expiry.
    pub until: Timestamp,
    /// Revocation time.
    pub revoked: Option<Timestamp>,
}

impl Token {
    /// Maximum number of hosts that may join with a token.
    pub const MAX_USES: u32 = 1_000;
    /// Allowed lifetime: one second to one year.
    pub const LIFE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 3_600);
    /// Default lifetime: one day.
    pub const DEFAULT_LIFE: Duration = Duration::from_secs(24 * 3_600);

    /// Returns the token's id.
    pub fn id(&self) -> TokenId {
        self.hash.id()
    }

    /// Returns whether a host can join with the token at `now`.
    pub fn is_good(&self, now: Timestamp) -> bool {
        self.revoked.is_none() && now < self.until && self.used < self.uses
    }
}

/// State of a node, as seen by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// Admitted, but has not sent a report yet.
    Joining,
    /// The leader is in contact with the node.
    Ready,
    /// The leader has lost contact with the node. The node's endpoints and leases stay.
    Down,
}

/// Voting preference of a node.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Voting {
    /// The leader decides.
    #[default]
    Auto,
    /// Preferred as a voter.
    Promoted,
    /// No voter, unless too few other nodes can vote.
    Demoted,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Log index of the admission.
    pub id: NodeId,
    /// Id in the Raft membership.
    pub raft_id: RaftId,
    /// Unique name.
    pub name: String,
    /// Address of the daemon, for other members.
    pub advertise: SocketAddr,
    /// Address of the VTEP.
    pub data_addr: IpAddr,
    /// Ed25519 public key.
    pub public_key: [u8; 32],
    /// User-defined labels. Copies of the node share the labels.
    pub labels: Arc<Labels>,
    /// Version of the daemon.
    pub version: String,
    /// Highest feature level that the daemon knows.
    pub feature_level: u32,
    /// State, as seen by the leader.
    pub state: NodeState,
    /// Admission time.
    pub joined: Timestamp,
    /// Routes of the host, without the default route.
    pub routes: Vec<HostRoute>,
    /// MTU of the interface that carries the VTEP. `None` before the first report, and for a node that only votes.
    pub underlay_mtu: Option<u32>,
    /// Path MTUs to other nodes, in bytes. Has only paths that are smaller than the underlay MTUs of both nodes.
    pub path_mtus: BTreeMap<NodeId, u32>,
    /// Subnets of the gateway bridge, at most one per family.
    pub egress_subnets: Vec<IpNet>,
    /// Random number of the join attempt that admitted the node.
    pub attempt: u64,
    /// Container engine that the daemon works with. `None`: the daemon reaches no engine.
    pub engine: Option<String>,
    /// Voting preference.
    pub voting: Voting,
    /// True if the node only votes: no containers run on the node, and no networks are configured in its kernel.
    pub voter_only: bool,
    /// The node's certificate. `None` before the node has reported the certificate.
    pub certificate: Option<NodeCertificate>,
    /// The node's end of the tunnels. `None`: the node has not reported WireGuard.
    pub tunnel: Option<Tunnel>,
    /// True if the other nodes cannot open connections to this node.
    pub behind_nat: bool,
    /// True if probes have shown that plain VXLAN connects this node with all others, although its tunnels have a public
    /// address. The flag ends when any node joins or moves.
    pub reaches_all: bool,
}

/// A node's certificate, as reported by the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeCertificate {
    /// Number of the issuing authority: see [`Cluster::authority`].
    pub authority: u32,
    /// Expiry.
    pub until: Timestamp,
}

/// A route of a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostRoute {
    /// Destination.
    pub destination: IpNet,
    /// Outgoing interface.
    pub device: String,
}

/// A subnet of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subnet {
    /// The prefix, without host bits.
    pub cidr: IpNet,
    /// Gateway address. Reserved; no host answers at this address.
    pub gateway: IpAddr,
    /// Part of the prefix that addresses are allocated from.
    pub ip_range: Option<IpNet>,
}

/// A layer-2 network that spans the nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// Id.
    pub id: NetworkId,
    /// Unique name.
    pub name: String,
    /// Unique VNI.
    pub vni: Vni,
    /// An IPv4 subnet and at most one IPv6 subnet. Subnets of different networks never overlap.
    pub subnets: Vec<Subnet>,
    /// MTU of the containers' interfaces.
    pub mtu: u32,
    /// True if the cluster lowers the MTU when a path or an underlay is too small.
    pub mtu_auto: bool,
    /// User-defined description.
    pub description: Option<String>,
    /// True if the network has no egress.
    pub internal: bool,
    /// User-defined labels.
    pub labels: Labels,
    /// Creation time.
    pub created: Timestamp,
    /// Node whose engine created the network; `None` for `pontoon network create`.
    pub engine: Option<NodeId>,
    /// True until the engine that created the network has reported the network's name. Until then, the name is the
    /// start of the engine's network id, and no container can be on the network.
    pub provisional: bool,
    /// Description that the creator of the network gave to the engine. `None` for `pontoon network create`, and for
    /// networks from earlier versions.
    pub written: Option<EngineSpec>,
    /// True if the traffic between hosts is encrypted. During a switch: the goal of the switch.
    pub encrypted: bool,
    /// Switch of the encryption in progress.
    pub switch: Option<Switch>,
    /// True if multicast and broadcast reach the containers of all hosts.
    pub multicast: bool,
    /// Prefixes of the labels that the discovery socket shows, sorted and in lower case. Empty: no discovery.
    pub discover: Vec<String>,
    /// True in the view of a host that has created the network, until the log has the network.
    pub draft: bool,
}

/// A subnet that is reserved for a network that a node's engine is about to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The prefix, without host bits. A claim overlaps no network and no other claim.
    pub cidr: IpNet,
    /// Part of the prefix that addresses are allocated from.
    pub ip_range: Option<IpNet>,
    /// Node whose engine asked for the subnet.
    pub node: NodeId,
    /// Expiry. The subnet is free again afterwards.
    pub until: Timestamp,
}

impl Claim {
    /// Lifetime of a claim. An engine creates the network within a second of the claim.
    pub const LIFE: Duration = Duration::from_secs(60);
}

/// A network in a node's engine, with the network's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineNetwork {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// The engine's id of the network, unique on the node.
    pub id: String,
    /// Containers on the network, running or not, sorted by id.
    pub containers: Vec<EngineContainer>,
}

/// A container of an engine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EngineContainer {
    /// The engine's id of the container.
    pub id: String,
    /// Name of the container.
    pub name: String,
    /// True if the user chose the container's address on the network. The engine then asks for exactly this address. A
    /// request without an address therefore comes from another container.
    pub fixed: bool,
}

/// State of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointState {
    /// The endpoint has leases, but the node has not finished the interfaces.
    Pending,
    /// The endpoint is in use.
    Active,
    /// The container is stopped. The endpoint has no namespace and no interface, but keeps the MAC and the leases until
    /// the engine restarts the container or the node removes the endpoint. Only the node removes the endpoint, so the
    /// node can reuse the endpoint without a majority.
    Stopped,
    /// The node keeps the endpoint for one of its next containers. In other respects like [`Self::Stopped`].
    Spare,
    /// A spare that its node is to remove, because a container requests an address of the spare.
    Recalled,
}

impl EndpointState {
    /// Returns the state of the leases of an endpoint in this state.
    pub fn of_leases(self) -> LeaseState {
        match self {
            Self::Pending => LeaseState::Pending,
            Self::Active => LeaseState::Active,
            Self::Stopped => LeaseState::Kept,
            Self::Spare | Self::Recalled => LeaseState::Spare,
        }
    }
}

/// A container's attachment to a network. The endpoint owns the leases of its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Log index of the creation.
    pub id: EndpointId,
    /// Network of the endpoint.
    pub network: NetworkId,
    /// Node of the endpoint.
    pub node: NodeId,
    /// Name of the container, unique on this network and node. Until the engine has reported the name: the first digits
    /// of `engine_id`.
    pub name: String,
    /// The engine's id of the container. `None` without an engine, and until the engine has reported the container.
    pub container_id: Option<String>,
    /// Other names of the container.
    pub aliases: Vec<String>,
    /// MAC address, unique on the network.
    pub mac: Mac,
    /// Addresses, one from each subnet of the network.
    pub addresses: Vec<IpAddr>,
    /// True if the running container has switched IPv6 off. Its IPv6 address stays leased, and is unused.
    pub ipv6_off: bool,
    /// State.
    pub state: EndpointState,
    /// Place of the interface. `None` until the engine has placed the interface, and while the container is stopped.
    pub placement: Option<Placement>,
    /// Interface of the sandbox for traffic to the outside. A sandbox has at most one such interface, stored in one of
    /// its endpoints. `None` for an engine's endpoint.
    pub egress: Option<EgressInterface>,
    /// Creation time, or the time when a container took the spare.
    pub created: Timestamp,
    /// Epoch of the current use. Commands carry the epoch, so that a late command cannot end a newer use.
    pub epoch: Epoch,
    /// Owner, as the node's table has stored it. `None` after a plain write, and for the rows of earlier releases. Readers
    /// call [`Self::owner`].
    pub stored_owner: Option<Owner>,
    /// The engine's id of the endpoint. `None` without an engine.
    pub engine_id: Option<String>,
    /// Ports that the engine publishes for the container.
    pub ports: Vec<String>,
    /// Health and exposed ports of the container.
    pub service: HealthAndPorts,
    /// Addresses of earlier runs, and of earlier containers with this name on the node; the most needed first. They are
    /// unused addresses of the node's block, and lead to the container while it runs.
    pub former_addresses: Vec<IpAddr>,
    /// Engine of the container, unless the engine is Docker.
    pub runtime: Option<Runtime>,
    /// Host number of a runtime's container on the gateway bridge. All endpoints of a sandbox have the same number, except
    /// those on internal networks, which have none. The node's table chooses the number.
    pub egress_host: Option<u32>,
}

impl Endpoint {
    /// Maximum number of former addresses in each subnet.
    pub const MAX_FORMER: usize = 16;

    /// Length of a shortened engine id, in bytes. Engines shorten their ids to the same length.
    pub const SHORT_ID: usize = 12;

    /// Returns the first digits of an engine id. These digits serve as name until the engine has reported the name.
    pub fn short_id(id: &str) -> String {
        id.chars().take(Self::SHORT_ID).collect()
    }

    /// Returns whether the engine has reported the container's name. Always true without an engine.
    pub fn is_named(&self) -> bool {
        // A stopped endpoint without a container has the whole id as its name.
        self.engine_id.as_deref().is_none_or(|id| self.name != Self::short_id(id) && self.name != id)
    }

    /// Returns the DNS names of the container: its name if known, its aliases and the engine's id. All names are in
    /// lower case, because DNS ignores case (RFC 4343).
    pub fn called(&self) -> impl Iterator<Item = String> {
        let name = self.is_named().then_some(&self.name);
        name.into_iter().chain(&self.aliases).chain(&self.container_id).map(|name| name.to_ascii_lowercase())
    }

    /// Maximum number of aliases of a container on a network.
    pub const MAX_ALIASES: usize = 256;

    /// Returns the addresses at which the container answers.
    pub fn used_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().copied().filter(|address| address.is_ipv4() || !self.ipv6_off)
    }

    /// Returns whether the container runs or is about to run.
    pub fn is_up(&self) -> bool {
        matches!(self.state, EndpointState::Pending | EndpointState::Active)
    }

    /// Sorts endpoints for users: the oldest first.
    pub fn oldest_first<'a>(endpoints: impl Iterator<Item = &'a Self>) -> Vec<&'a Self> {
        let mut sorted: Vec<&Self> = endpoints.collect();
        Self::sort_by_age(&mut sorted);
        sorted
    }

    /// Within the generic function, the sort would be compiled again for each caller.
    fn sort_by_age(endpoints: &mut [&Self]) {
        // A drawn id tells nothing about the age. Without one, `apply` must find the same order as earlier releases.
        let needs_clocks = endpoints.iter().any(|endpoint| EndpointId::DRAWN.contains(&endpoint.id.0));
        endpoints.sort_by_key(|endpoint| (needs_clocks.then_some(endpoint.created), endpoint.id));
    }

    /// Returns whether the endpoint is a spare, recalled or not. A spare has never had a container.
    pub fn is_spare(&self) -> bool {
        matches!(self.state, EndpointState::Spare | EndpointState::Recalled)
    }

    /// Returns whether the endpoint belongs to a container, running or stopped.
    pub fn is_container(&self) -> bool {
        !self.is_spare() && !self.is_host()
    }

    /// Returns the endpoint in use for a container that an engine starts.
    pub fn rebound(self, engine_id: String) -> Self {
        let name = if self.is_spare() { Self::short_id(&engine_id) } else { self.name.clone() };
        Self { name, engine_id: Some(engine_id), state: EndpointState::Pending, ..self.unplaced() }
    }

    /// Returns the endpoint without namespace, interface, ports, health and IPv6 switch.
    pub fn unplaced(self) -> Self {
        Self { placement: None, ports: Vec::new(), service: HealthAndPorts::default(), ipv6_off: false, ..self }
    }

    /// Returns whether the name and the labels belong to the present container, and not to an earlier one. Each start
    /// resets the health, and a container that is known before it runs has the health "starting".
    pub fn is_identified(&self) -> bool {
        self.is_placed() || self.service.health.is_some()
    }

    /// Returns whether the interface is in the container's namespace, according to the cluster's state.
    pub fn is_placed(&self) -> bool {
        self.placement.is_some()
    }

    /// Returns the network namespace of the interface.
    pub fn sandbox(&self) -> Option<&Sandbox> {
        self.placement.as_ref().map(|placement| &placement.sandbox)
    }

    /// Returns whether the interface is in the namespace with this key.
    pub fn is_in(&self, key: &str) -> bool {
        self.sandbox().is_some_and(|sandbox| sandbox.key == key)
    }
}

/// Place of an endpoint's interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// Network namespace.
    pub sandbox: Sandbox,
    /// Name of the interface in the namespace.
    pub ifname: String,
}

/// A network namespace on a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sandbox {
    /// Path of the namespace.
    pub netns: String,
    /// Boot id of the host and the kernel's namespace cookie. A path alone is not unique: the path can later name
    /// another namespace.
    pub key: String,
}

/// A sandbox's interface on the node's gateway bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EgressInterface {
    /// Name of the interface in the sandbox.
    pub ifname: String,
    /// Host number within each egress subnet of the node, from 2; unique on the node.
    pub host: u32,
}

/// State of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseState {
    /// Reserved for a name.
    Reserved,
    /// Held by an endpoint that is being created, or for an endpoint that a node's engine is about to create.
    Pending,
    /// Held by an endpoint in use.
    Active,
    /// Held by an endpoint whose container is stopped.
    Kept,
    /// Held by a spare.
    Spare,
    /// Released, but not yet free for another container. After `until` the lease is only a record of past holders.
    Cooling {
        /// End of the cooling period.
        until: Timestamp,
    },
}

/// Current and past holders of one address of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// Network.
    pub network: NetworkId,
    /// Address.
    pub address: IpAddr,
    /// Epoch of the lease. Each new use of the address has a greater epoch.
    pub epoch: Epoch,
    /// State.
    pub state: LeaseState,
    /// Endpoint that holds the address. `None` if the address is reserved, cooling, or held for an engine.
    pub endpoint: Option<EndpointId>,
    /// Current or last node of the address; `None` if reserved.
    pub node: Option<NodeId>,
    /// Name that the address is reserved for, or name of the current or last container. Empty while the address is held
    /// for a container whose engine has not reported the name.
    pub name: String,
    /// Start of the current state.
    pub since: Timestamp,
    /// Name that the address was reserved for when the network was created. A released address is reserved for this
    /// name again.
    pub reserved_for: Option<String>,
    /// Past holders, latest first; at most [`Lease::MAX_PREVIOUS`].
    pub previous: Vec<PastHolder>,
}

impl Lease {
    /// Maximum number of past holders in a lease.
    pub const MAX_PREVIOUS: usize = 4;
    /// Cooling period of a released address. A host may use an old ARP entry for up to 60 s.
    pub const COOLING: Duration = Duration::from_secs(60);
    /// Minimum cooling period, also in a full network: the time that a DNS answer may be cached.
    pub const SETTLING: Duration = Duration::from_secs(5);
    /// Cooling period of an address that a removed host may still use. A full network takes the address earlier.
    pub(crate) const ABANDONED: Duration = Duration::from_hours(30 * 24);
    /// Name in the leases of gateway addresses.
    pub const GATEWAY: &str = "gateway";
    /// Name in the leases that spares have released.
    pub const SPARE: &str = "(spare)";

    /// Returns the node whose engine the address is held for, if no endpoint has the address yet.
    pub fn held_for(&self) -> Option<NodeId> {
        self.node.filter(|_| self.state == LeaseState::Pending && self.endpoint.is_none())
    }
}

/// A past holder of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastHolder {
    /// Name of the container.
    pub name: String,
    /// Node of the container.
    pub node: NodeId,
    /// Start.
    pub from: Timestamp,
    /// End.
    pub to: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::container::Health;
    use crate::fixtures;
    use crate::fixtures::world::{World, ip};

    fn endpoint(id: u64) -> Endpoint {
        fixtures::endpoint(id, NetworkId(1), NodeId(1), Mac::drawn(id), vec![ip("10.0.0.2"), ip("fd00::2")])
    }

    #[test]
    fn a_container_switches_ipv6_off_for_one_run() {
        let running = Endpoint { ipv6_off: true, ..endpoint(1) };

        assert_eq!(Vec::from_iter(running.used_addresses()), [ip("10.0.0.2")]);
        assert_eq!(Vec::from_iter(running.unplaced().used_addresses()), [ip("10.0.0.2"), ip("fd00::2")]);
    }

    #[test]
    fn the_clock_orders_endpoints_only_if_an_id_is_drawn() {
        let [first, second, drawn] = [(1, 30), (2, 20), (EndpointId::DRAWN.start, 10)]
            .map(|(id, time)| Endpoint { created: Timestamp(time), ..endpoint(id) });

        assert_eq!(Endpoint::oldest_first([&second, &first].into_iter()), [&first, &second]);
        assert_eq!(Endpoint::oldest_first([&second, &first, &drawn].into_iter()), [&drawn, &second, &first]);
    }

    #[test]
    fn a_place_or_a_health_identifies_a_container() {
        let sandbox = Sandbox { netns: "/run/netns/c1".into(), key: "c1".into() };
        let placement = Some(Placement { sandbox, ifname: "eth0".into() });
        let service = HealthAndPorts { health: Some(Health::Starting), ..HealthAndPorts::default() };

        assert!(Endpoint { placement, ..endpoint(1) }.is_identified());
        assert!(Endpoint { service, ..endpoint(1) }.is_identified());
        assert!(!endpoint(1).is_identified());
    }

    #[test]
    fn the_address_of_a_lost_host_cools_for_30_days() {
        let (mut world, network) = World::with_network();
        let Endpoint { node, addresses, .. } = world.endpoint(world.container(&network, 2, "c1"));

        world.ok(Command::SetNodeState { node, state: NodeState::Down });
        world.ok(Command::RemoveNode { node, force: true });

        let until = world.now + 30 * Duration::from_hours(24);
        assert_eq!(world.state.leases[&(network.id, addresses[0])].state, LeaseState::Cooling { until });
    }
}
