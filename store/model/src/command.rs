//! Commands and their outcomes. `proto/pontoon/v1/store.proto` describes each field.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;

use super::admin::{Admin, CreateAdmin, Origin};
use super::encryption::{ConfirmStep, Encryption, ReportTunnel, RotateKeys};
use super::hash::TokenHash;
use super::id::{AdminId, EndpointId, Epoch, Mac, NetworkId, NodeId, RaftId, TokenId, Vni};
use super::name;
use super::object::{
    Claim, Cluster, Endpoint, EngineNetwork, Family, Labels, Lease, Network, Node, NodeState, Route, Sandbox, Token,
    TokenRole, Voting, Written,
};
use super::pools::{ConfigurePools, is_size};
use super::service::Service;
use super::time::Timestamp;

/// Highest feature level of this version. A command kind from a later version has a higher level, and is proposed only
/// once every member reports that level.
pub const FEATURE_LEVEL: u32 = 13;

/// Lowest feature level with observers: nodes outside the Raft membership.
pub const OBSERVERS: u32 = 4;

/// Lowest feature level with node certificates and join tokens.
pub const TOKENS: u32 = 5;

/// Lowest feature level with node replacement, address changes, admins and the audit log.
pub const MOVES: u32 = 6;

/// Lowest feature level that allows the names and labels of engines, and that stores [`Written`] for a network. From
/// this level on, a released address can be reused some seconds after every ready node has applied the release.
pub const AS_WRITTEN: u32 = 7;

/// Lowest feature level at which the hash of the state contains no texts for people. Two versions of the daemon may
/// word a text differently, and members of both versions must agree on the hash during an upgrade.
pub const WORDED_FREELY: u32 = 8;

/// Lowest feature level at which the first report of a node ends the node's join attempt. A voter-only node reports
/// nothing else that shows that the node has a log.
pub const ATTEMPT_ENDS: u32 = 8;

/// Lowest feature level with the setting for the fast path, path MTUs, and changes of a network.
pub const PATHS: u32 = 9;

/// Lowest feature level with encrypted networks, and with nodes behind NAT.
pub const ENCRYPTION: u32 = 10;

/// Lowest feature level with the health and the exposed ports of containers.
pub const SERVICES: u32 = 11;

/// Lowest feature level with networks without IPv4.
pub const IPV6_ONLY: u32 = 11;

/// Lowest feature level with spares.
pub const SPARES: u32 = 12;

/// Lowest feature level at which two answers lack the labels and lists of their object: the kept answer to a removal,
/// and the answer to [`Command::LabelNode`].
pub const SHORT_ANSWERS: u32 = 12;

/// Lowest feature level with changes of the pools, with subnets by size, and with [`Route::is_advisory`].
pub const SITES: u32 = 13;

/// Lowest feature level at which the name of an admin may be a mail address, or have letters outside ASCII.
pub const PERSONAL_NAMES: u32 = 13;

/// Lowest feature level at which all members accept an admin with an ECDSA key.
pub const ECDSA_ADMINS: u32 = 13;

/// A change of the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Creates the cluster and its first node.
    FoundCluster {
        /// Settings. `created` is ignored: the entry's time is used.
        cluster: Box<Cluster>,
        /// First node.
        node: AdmitNode,
        /// Encrypted key of the authority whose certificate is in the settings; empty without an authority.
        sealed_key: Vec<u8>,
    },
    /// Admits a node.
    AdmitNode(AdmitNode),
    /// Records a report of a node about the node's host.
    ReportNode(ReportNode),
    /// Replaces the path MTUs from a node.
    ReportPaths(ReportPaths),
    /// Sets the state of a node, as seen by the leader.
    SetNodeState {
        /// Node.
        node: NodeId,
        /// New state.
        state: NodeState,
    },
    /// Changes the labels of a node. From [`SHORT_ANSWERS`] on, the node in the answer lacks its labels and lists.
    LabelNode {
        /// Node.
        node: NodeId,
        /// Labels to set.
        set: Labels,
        /// Keys of the labels to remove.
        remove: Vec<String>,
    },
    /// Changes settings of the cluster.
    ConfigureCluster(ConfigureCluster),
    /// Adds and removes pools.
    ConfigurePools(ConfigurePools),
    /// Sets the voting preference of a node.
    SetVoting {
        /// Node.
        node: NodeId,
        /// New preference.
        voting: Voting,
    },
    /// Takes a learner out of the Raft membership. The node becomes an observer and gets a new, unused Raft id.
    RetireMember {
        /// Node.
        node: NodeId,
    },
    /// Removes a node.
    RemoveNode {
        /// Node.
        node: NodeId,
        /// True to remove the node even if the node has endpoints.
        force: bool,
    },
    /// Creates a network.
    CreateNetwork(CreateNetwork),
    /// Changes settings of a network.
    ConfigureNetwork(ConfigureNetwork),
    /// Removes a network.
    RemoveNetwork {
        /// Network.
        network: NetworkId,
    },
    /// Creates an endpoint and its leases.
    CreateEndpoint(CreateEndpoint),
    /// Marks an endpoint as active: its interfaces exist.
    ActivateEndpoint {
        /// Endpoint.
        endpoint: EndpointId,
        /// Expected epoch of the endpoint. The command is rejected if the endpoint has another epoch.
        epoch: Epoch,
    },
    /// Removes an endpoint.
    RemoveEndpoint {
        /// Endpoint.
        endpoint: EndpointId,
        /// Expected epoch of the endpoint. The command is rejected if the endpoint has another epoch.
        epoch: Epoch,
    },
    /// Reserves a subnet for a network that a node's engine is about to create.
    ClaimSubnet(ClaimSubnet),
    /// Releases a claimed subnet.
    ReleaseClaim {
        /// Node that holds the claim.
        node: NodeId,
        /// Prefix of the claim.
        cidr: IpNet,
    },
    /// Sets the name of a network, as reported by the engine that created the network.
    NameNetwork {
        /// Network.
        network: NetworkId,
        /// Name.
        name: String,
        /// Labels.
        labels: Labels,
        /// Description that the creator of the network gave to the engine; `None` below feature level [`AS_WRITTEN`].
        written: Option<Written>,
    },
    /// Records the id and the containers of a network in a node's engine. An empty id means that the engine no longer
    /// has the network.
    ReportEngineNetwork(EngineNetwork),
    /// Holds an address for an endpoint that a node's engine is about to create.
    HoldAddress(HoldAddress),
    /// Releases an address that was held for an engine.
    ReleaseAddress {
        /// Network.
        network: NetworkId,
        /// Address.
        address: IpAddr,
        /// Epoch of the lease.
        epoch: Epoch,
    },
    /// Records where an engine has placed an endpoint's interface.
    PlaceEndpoint(PlaceEndpoint),
    /// Marks an endpoint as stopped. The endpoint and its leases stay until the node removes the endpoint.
    StopEndpoint {
        /// Endpoint.
        endpoint: EndpointId,
        /// Expected epoch of the endpoint. The command is rejected if the endpoint has another epoch.
        epoch: Epoch,
    },
    /// Reuses the endpoint of a stopped container, or uses a spare. The endpoint gets a new engine id.
    RebindEndpoint(RebindEndpoint),
    /// Creates a spare: an endpoint for one of the next containers of a node's engine.
    CreateSpare {
        /// Network.
        network: NetworkId,
        /// Node.
        node: NodeId,
    },
    /// Asks the node of a spare to remove the spare, because a container requests its address.
    RecallSpare {
        /// Network.
        network: NetworkId,
        /// An address of the spare.
        address: IpAddr,
    },
    /// Creates a join token.
    CreateToken(CreateToken),
    /// Revokes a join token.
    RevokeToken {
        /// Token.
        token: TokenId,
    },
    /// Replaces a token by a token with a new secret. The old token is revoked.
    RotateToken {
        /// Token.
        token: TokenId,
        /// SHA-256 of the new secret.
        hash: TokenHash,
    },
    /// Replaces the authority that issues the nodes' certificates.
    RotateAuthority(RotateAuthority),
    /// Removes the previous authorities from the trusted authorities.
    DropAuthorities,
    /// Records the certificate that a node uses.
    ReportCertificate {
        /// Node.
        node: NodeId,
        /// Number of the issuing authority.
        authority: u32,
        /// Expiry of the certificate.
        until: Timestamp,
    },
    /// Changes the addresses of a node.
    MoveNode(MoveNode),
    /// Creates an admin, who may administer the cluster remotely.
    CreateAdmin(CreateAdmin),
    /// Removes an admin.
    RemoveAdmin(AdminId),
    /// Records a node's end of the tunnels.
    ReportTunnel(ReportTunnel),
    /// Records that a node's kernel has reached a step of a switch. The last confirmation begins the next step.
    ConfirmStep(ConfirmStep),
    /// Begins a rotation of tunnel keys, or lets the current rotation skip nodes.
    RotateKeys(RotateKeys),
}

/// Command, with the user who asked for the command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The command.
    pub command: Command,
    /// Origin for the audit log; `None` if no user asked for the command.
    pub origin: Option<Origin>,
}

impl From<Command> for Proposal {
    /// Creates a proposal for a command that no user asked for.
    fn from(command: Command) -> Self {
        Self { command, origin: None }
    }
}

impl Command {
    /// Creates a proposal with the user who asked for the command.
    pub fn by(self, origin: Option<&Origin>) -> Proposal {
        Proposal { command: self, origin: origin.cloned() }
    }

    /// Returns the only node that may propose the command. `None`: every node may propose the command.
    pub fn author(&self) -> Option<NodeId> {
        match self {
            Self::ReportTunnel(ReportTunnel { node, .. }) | Self::ConfirmStep(ConfirmStep { node, .. }) => Some(*node),
            _ => None,
        }
    }

    /// Returns the feature level that every member must have before this command is proposed.
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::ConfigurePools(_) => SITES,
            Self::ClaimSubnet(ClaimSubnet { cidr: Some(cidr), .. }) if is_size(*cidr) => SITES,
            Self::CreateNetwork(wanted) if wanted.subnets.iter().any(|subnet| is_size(subnet.cidr)) => SITES,
            Self::CreateAdmin(wanted) if name::is_personal(&wanted.name) => PERSONAL_NAMES,
            Self::CreateSpare { .. } | Self::RecallSpare { .. } => SPARES,
            Self::CreateNetwork(CreateNetwork { no_ipv4: true, .. }) => IPV6_ONLY,
            Self::PlaceEndpoint(placed) if !placed.service.is_empty() => SERVICES,
            Self::ReportTunnel(_)
            | Self::ConfirmStep(_)
            | Self::RotateKeys(_)
            | Self::AdmitNode(AdmitNode { behind_nat: true, .. })
            | Self::CreateNetwork(CreateNetwork { encrypted: Some(true), .. })
            | Self::ConfigureNetwork(ConfigureNetwork { encrypted: Some(_), .. })
            | Self::ConfigureCluster(ConfigureCluster { encryption: Some(_), .. })
            | Self::ConfigureCluster(ConfigureCluster { rotate_keys_days: Some(_), .. }) => ENCRYPTION,
            Self::ConfigureCluster(wanted) if wanted.fast_path.is_some() => PATHS,
            Self::ConfigureNetwork(_) | Self::ReportPaths(_) => PATHS,
            Self::RotateAuthority(new) if new.locks => MOVES,
            Self::ConfigureCluster(wanted) if wanted.lock_off => MOVES,
            Self::NameNetwork { written: Some(_), .. } => AS_WRITTEN,
            Self::ClaimSubnet(_)
            | Self::ReleaseClaim { .. }
            | Self::NameNetwork { .. }
            | Self::ReportEngineNetwork(_)
            | Self::HoldAddress(_)
            | Self::ReleaseAddress { .. }
            | Self::PlaceEndpoint(_)
            | Self::StopEndpoint { .. }
            | Self::RebindEndpoint(_) => 2,
            Self::ConfigureCluster(_) | Self::SetVoting { .. } => 3,
            Self::RetireMember { .. } => OBSERVERS,
            Self::CreateToken(_)
            | Self::RevokeToken { .. }
            | Self::RotateToken { .. }
            | Self::RotateAuthority(_)
            | Self::DropAuthorities
            | Self::ReportCertificate { .. } => TOKENS,
            Self::MoveNode(_) | Self::CreateAdmin(_) | Self::RemoveAdmin(_) => MOVES,
            Self::AdmitNode(admit) if !admit.replaces.is_empty() => MOVES,
            Self::FoundCluster { sealed_key, .. } if !sealed_key.is_empty() => TOKENS,
            Self::AdmitNode(admit) if admit.token.is_some() => TOKENS,
            Self::AdmitNode(admit) if admit.voter_only => 3,
            Self::CreateNetwork(wanted) if wanted.engine.is_some() => 2,
            Self::CreateEndpoint(wanted) if wanted.engine_id.is_some() => 2,
            _ => 1,
        }
    }
}

/// Arguments of [`Command::AdmitNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmitNode {
    /// Name.
    pub name: String,
    /// Address of the daemon.
    pub advertise: SocketAddr,
    /// Address of the VTEP.
    pub data_addr: IpAddr,
    /// Ed25519 public key.
    pub public_key: [u8; 32],
    /// Version of the daemon.
    pub version: String,
    /// Highest feature level that the daemon knows.
    pub feature_level: u32,
    /// Raft id. `None`: the log index of the entry.
    pub raft_id: Option<RaftId>,
    /// Random number of the join attempt, never 0. Retries use the same number and get the same answer.
    pub attempt: u64,
    /// True if the node only votes.
    pub voter_only: bool,
    /// SHA-256 of the join token's secret.
    pub token: Option<TokenHash>,
    /// Name or id of the node to replace. The new node takes over the endpoints. Empty for an additional node.
    pub replaces: String,
    /// True if the host's kernel has WireGuard.
    pub wireguard: bool,
    /// True if the other nodes cannot open connections to this node. The node becomes an observer.
    pub behind_nat: bool,
}

/// Arguments of [`Command::MoveNode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveNode {
    /// Node.
    pub node: NodeId,
    /// New address of the daemon.
    pub advertise: SocketAddr,
    /// New address of the VTEP.
    pub data_addr: IpAddr,
}

/// Arguments of [`Command::CreateToken`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateToken {
    /// SHA-256 of the secret.
    pub hash: TokenHash,
    /// Role of the nodes that join with the token.
    pub role: TokenRole,
    /// Number of hosts that may join with the token.
    pub uses: u32,
    /// Lifetime.
    pub life: Duration,
}

/// Arguments of [`Command::RotateAuthority`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateAuthority {
    /// Certificate of the new authority (X.509, DER).
    pub certificate: Vec<u8>,
    /// Certificate of the new authority, cross-signed by the previous authority.
    pub cross_signed: Vec<u8>,
    /// Encrypted key of the new authority.
    pub sealed_key: Vec<u8>,
    /// True if the rotation locks the cluster: the key that encrypts the authority's key is on no disk.
    pub locks: bool,
}

/// Arguments of [`Command::ConfigureCluster`]. `None` keeps a setting.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ConfigureCluster {
    /// Maximum number of voters: 1, 3 or 5. 0: depends on the number of nodes.
    pub voters: Option<u32>,
    /// Time before an unreachable voter is replaced. Zero: [`Cluster::REPLACE_AFTER`].
    pub replace_after: Option<Duration>,
    /// True to unlock the cluster: the key that encrypts the authority's key is on the disks again.
    pub lock_off: bool,
    /// True to switch the fast path on, false to switch the fast path off.
    pub fast_path: Option<bool>,
    /// Rule for the encryption of networks.
    pub encryption: Option<Encryption>,
    /// Number of days between two rotations of all tunnel keys. 0: only on request.
    pub rotate_keys_days: Option<u32>,
}

/// Arguments of [`Command::ReportNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportNode {
    /// Node.
    pub node: NodeId,
    /// Version of the daemon.
    pub version: String,
    /// Highest feature level that the daemon knows.
    pub feature_level: u32,
    /// Routes of the host.
    pub routes: Vec<Route>,
    /// MTU of the underlay interface. `None` for a node that only votes.
    pub underlay_mtu: Option<u32>,
    /// Subnets of the gateway bridge.
    pub egress_subnets: Vec<IpNet>,
    /// Container engine that the daemon works with. `None`: the daemon reaches no engine.
    pub engine: Option<String>,
}

/// Arguments of [`Command::CreateNetwork`]. Unset or empty fields are chosen automatically.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreateNetwork {
    /// Name.
    pub name: String,
    /// Subnets, at most one per family.
    pub subnets: Vec<WantedSubnet>,
    /// MTU.
    pub mtu: Option<u32>,
    /// VNI.
    pub vni: Option<Vni>,
    /// True for a network without egress.
    pub internal: bool,
    /// Labels.
    pub labels: Labels,
    /// True for a network with an IPv6 subnet.
    pub ipv6: bool,
    /// True for a network without an IPv4 subnet. Needs `ipv6`.
    pub no_ipv4: bool,
    /// Reserved addresses, each with the name of the container that may use the address.
    pub reservations: Vec<(String, IpAddr)>,
    /// True to allow a subnet that overlaps a route of a ready node.
    pub force: bool,
    /// Engine that creates the network, and the engine's id of the network. The real name follows with
    /// [`Command::NameNetwork`]. The network may use subnets that the node has claimed.
    pub engine: Option<EngineRef>,
    /// True for an encrypted network. `None`: the cluster's rule decides.
    pub encrypted: Option<bool>,
}

impl CreateNetwork {
    /// Returns the network's name for messages. A network that an engine creates has no name yet.
    pub(super) fn shown(&self) -> String {
        if self.name.is_empty() || self.engine.is_some() {
            "a new network".to_owned()
        } else {
            format!("network {}", self.name)
        }
    }

    /// Returns whether the network may use a claim: the engine that creates the network made the claim, for exactly
    /// this prefix.
    pub(super) fn may_have(&self, claim: &Claim, cidr: IpNet) -> bool {
        claim.cidr == cidr && self.engine.as_ref().is_some_and(|engine| engine.node == claim.node)
    }
}

/// Arguments of [`Command::ConfigureNetwork`]. `None` keeps a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigureNetwork {
    /// Network.
    pub network: NetworkId,
    /// MTU.
    pub mtu: Option<WantedMtu>,
    /// Labels to set.
    pub set_labels: Labels,
    /// Keys of the labels to remove.
    pub remove_labels: Vec<String>,
    /// Description. An empty text removes the description.
    pub description: Option<String>,
    /// True to switch the encryption on, false to switch the encryption off.
    pub encrypted: Option<bool>,
    /// Nodes that the switch does not wait for.
    pub skip: BTreeSet<NodeId>,
}

/// Requested MTU of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WantedMtu {
    /// The largest MTU that fits all paths. The cluster lowers the MTU when a path shrinks.
    Auto,
    /// This number of bytes.
    Fixed(u32),
}

/// Arguments of [`Command::ReportPaths`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportPaths {
    /// Node that has probed the paths.
    pub node: NodeId,
    /// New value of [`Node::path_mtus`].
    pub path_mtus: BTreeMap<NodeId, u32>,
}

/// An object of an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineRef {
    /// Node of the engine.
    pub node: NodeId,
    /// The engine's id of the object.
    pub id: String,
}

/// Arguments of [`Command::ClaimSubnet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimSubnet {
    /// Node.
    pub node: NodeId,
    /// Family.
    pub family: Family,
    /// The prefix. `None`: the lowest free prefix of the pools. 0.0.0.0/N: the lowest free /N.
    pub cidr: Option<IpNet>,
    /// Part of the prefix that addresses are allocated from.
    pub ip_range: Option<IpNet>,
}

/// Arguments of [`Command::HoldAddress`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldAddress {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Family.
    pub family: Family,
    /// The address. `None`: the cluster chooses an address as for a new endpoint.
    pub address: Option<IpAddr>,
    /// Name of the container, or of the container that is most likely starting. Empty if unknown.
    pub name: String,
}

/// Arguments of [`Command::PlaceEndpoint`]. Also updates the names of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlaceEndpoint {
    /// Endpoint.
    pub endpoint: EndpointId,
    /// Expected epoch of the endpoint. The command is rejected if the endpoint has another epoch.
    pub epoch: Epoch,
    /// Name of the container.
    pub name: String,
    /// The engine's id of the container.
    pub container_id: String,
    /// Other names of the container.
    pub aliases: Vec<String>,
    /// Network namespace of the interface.
    pub sandbox: Sandbox,
    /// Name of the interface in the namespace.
    pub ifname: String,
    /// Ports that the engine publishes for the container.
    pub ports: Vec<String>,
    /// Health and exposed ports of the container.
    pub service: Service,
}

/// Arguments of [`Command::RebindEndpoint`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebindEndpoint {
    /// Endpoint.
    pub endpoint: EndpointId,
    /// Expected epoch of the endpoint. The command is rejected if the endpoint has another epoch, unless the endpoint
    /// already runs under this engine id.
    pub epoch: Epoch,
    /// The engine's new id of the endpoint.
    pub engine_id: String,
    /// New MAC. `None` keeps the MAC.
    pub mac: Option<Mac>,
}

/// A requested subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WantedSubnet {
    /// The prefix as typed. `apply` rejects host bits, a /31 and a /32.
    pub cidr: IpNet,
    /// Gateway. `None`: the first host address.
    pub gateway: Option<IpAddr>,
    /// Part of the prefix that addresses are allocated from.
    pub ip_range: Option<IpNet>,
}

/// Arguments of [`Command::CreateEndpoint`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateEndpoint {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Name of the container.
    pub name: String,
    /// The engine's id of the container.
    pub container_id: Option<String>,
    /// Other names of the container.
    pub aliases: Vec<String>,
    /// MAC. `None`: 02:42 and the IPv4 address.
    pub mac: Option<Mac>,
    /// Requested addresses, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// Network namespace of the interface. `None` if an engine creates the endpoint.
    pub sandbox: Option<Sandbox>,
    /// Name of the interface. `None`: the first ethN that is free in the sandbox.
    pub ifname: Option<String>,
    /// The engine's id of the endpoint. `None` for `pontoon attach`. An engine's endpoint may use the addresses that
    /// [`Command::HoldAddress`] holds for the node.
    pub engine_id: Option<String>,
}

/// Result of a successful command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// No result.
    Done,
    /// A node: admitted, changed, or the last state of a removed node.
    Node(Node),
    /// A network: created, named, or the last state of a removed network.
    Network(Network),
    /// An endpoint: created, changed, or the last state of a removed endpoint.
    Endpoint(Endpoint),
    /// A claimed subnet.
    Claim(Claim),
    /// The lease of a held address. If an engine repeats a request: the existing lease, unchanged.
    Lease(Lease),
    /// The cluster's settings.
    Cluster(Cluster),
    /// A token: created, rotated or revoked.
    Token(Token),
    /// An admin: created, or the last state of a removed admin.
    Admin(Admin),
}
