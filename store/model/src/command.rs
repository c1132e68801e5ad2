//! Commands and their outcomes. `proto/pontoon/v1/store.proto` describes each field.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_proto::v1;

use super::admin::{Admin, CreateAdmin, Origin};
use super::apply::Changing;
pub use super::apply::authority::RotateAuthority;
pub use super::apply::cluster::{ConfigureCluster, ConfigurePools};
pub use super::apply::encryption::{ConfirmStep, ReportTunnel, RotateKeys};
pub use super::apply::endpoint::CreateEndpoint;
pub use super::apply::engine::{ClaimSubnet, HoldAddress, PlaceEndpoint};
pub use super::apply::mtu::ReportPaths;
pub use super::apply::network::{ConfigureNetwork, CreateNetwork, EngineRef, WantedMtu, WantedSubnet};
pub use super::apply::node::{AdmitNode, MoveNode, ReportNode};
pub use super::apply::stopped::RebindEndpoint;
pub use super::apply::token::CreateToken;
use super::block::{GrantAddress, GrantEndpoint, RecallAddress, RetireNetwork};
use super::codec::error::CodecError;
use super::codec::field::{Field, decode, field};
use super::hash::TokenHash;
use super::host_link::{ExposeHost, ReportPorts};
use super::id::{AdminId, EndpointId, Epoch, NetworkId, NodeId, TokenId};
pub use super::level::*;
use super::movable::{CreateMovable, MovableAddress, RemoveMovable};
use super::object::{
    Claim, Cluster, Endpoint, EngineNetwork, EngineSpec, Labels, Lease, Network, Node, NodeState, Token, Voting,
};
use super::policy::{CreateRule, PolicyRule, RemoveRules, SetPolicyMode};
use super::rejection::Rejection;
use super::report::ReportContainers;
use super::service::{CreateService, DrainBackend, PublishPorts, RemoveService, UnpublishPorts, VirtualService};
use super::time::Timestamp;
use super::workload::Workload;
pub use crate::compat::SERVICES;

/// The behaviour of a command. The arguments of each command implement this trait, in the file of the command's object.
pub(crate) trait Action {
    /// Returns the lowest feature level at which every daemon applies this command in the same way.
    fn feature_level(&self) -> u32;

    /// Describes the successful command for the audit log. `None`: no user asks for such a command.
    fn audit(&self, _outcome: &Outcome) -> Option<String> {
        None
    }

    /// Returns the only node that may propose the command.
    fn author(&self) -> Option<NodeId> {
        None
    }

    /// Checks the command, then changes the state. All checks come before the first change.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection>;
}

/// Returns the highest feature level that a command needs. Each pair has a condition, and the level for that condition.
pub(crate) fn highest<const N: usize>(levels: [(bool, u32); N]) -> u32 {
    levels.into_iter().filter(|(needed, _)| *needed).map(|(_, level)| level).max().unwrap_or(1)
}

/// Defines [`Command`], its conversions and its dispatch. Each variant has the name of its case in the message. A
/// variant after the semicolon has its arguments as fields, and gets a struct of the same name for its [`Action`].
macro_rules! commands {
    (
        $($(#[$doc:meta])* $name:ident($arguments:ty),)*;
        $($(#[$inline_doc:meta])* $inline:ident $({ $($field:ident: $type:ty),* })?,)*
    ) => {
        /// A change of the cluster's state.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[allow(missing_docs, reason = "store.proto describes the fields")]
        pub enum Command {
            $($(#[$doc])* $name($arguments),)*
            $($(#[$inline_doc])* $inline $({ $($field: $type),* })?,)*
        }

        $(pub(crate) struct $inline { $($(pub(crate) $field: $type),*)? })*

        impl Command {
            pub(crate) fn with_action<R>(&self, call: impl FnOnce(&dyn Action) -> R) -> R {
                match self {
                    $(Self::$name(arguments) => call(arguments),)*
                    $(Self::$inline { $($($field),*)? } => call(&$inline { $($($field: $field.clone()),*)? }),)*
                }
            }
        }

        impl From<&Command> for v1::Command {
            fn from(command: &Command) -> Self {
                let kind = match command {
                    $(Command::$name(arguments) => v1::command::Kind::$name(arguments.encode()),)*
                    $(Command::$inline { $($($field),*)? } => {
                        v1::command::Kind::$inline($inline { $($($field: $field.clone()),*)? }.encode())
                    })*
                };
                Self { kind: Some(kind) }
            }
        }

        impl TryFrom<v1::Command> for Command {
            type Error = CodecError;

            fn try_from(command: v1::Command) -> Result<Self, CodecError> {
                Ok(match command.kind.ok_or(CodecError::UnknownCommand)? {
                    $(v1::command::Kind::$name(message) => Self::$name(decode("command", "kind", message)?),)*
                    $(v1::command::Kind::$inline(message) => {
                        let $inline { $($($field),*)? } = decode("command", "kind", message)?;
                        Self::$inline { $($($field),*)? }
                    })*
                })
            }
        }
    };
}

commands! {
    /// Admits a node.
    AdmitNode(AdmitNode),
    /// Records a report of a node about the node's host.
    ReportNode(ReportNode),
    /// Replaces the path MTUs from a node.
    ReportPaths(ReportPaths),
    /// Changes settings of the cluster.
    ConfigureCluster(ConfigureCluster),
    /// Adds and removes pools.
    ConfigurePools(ConfigurePools),
    /// Creates a network.
    CreateNetwork(CreateNetwork),
    /// Changes settings of a network.
    ConfigureNetwork(ConfigureNetwork),
    /// Creates an endpoint and its leases.
    CreateEndpoint(CreateEndpoint),
    /// Reserves a subnet for a network that a node's engine is about to create.
    ClaimSubnet(ClaimSubnet),
    /// Records the id and the containers of a network in a node's engine. An empty id means that the engine no longer
    /// has the network.
    ReportEngineNetwork(EngineNetwork),
    /// Holds an address for an endpoint that a node's engine is about to create.
    HoldAddress(HoldAddress),
    /// Records where an engine has placed an endpoint's interface.
    PlaceEndpoint(PlaceEndpoint),
    /// Reuses the endpoint of a stopped container, or uses a spare. The endpoint gets a new engine id.
    RebindEndpoint(RebindEndpoint),
    /// Creates a join token.
    CreateToken(CreateToken),
    /// Replaces the authority that issues the nodes' certificates.
    RotateAuthority(RotateAuthority),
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
    /// Creates a service.
    CreateService(CreateService),
    /// Removes a service with its published ports.
    RemoveService(RemoveService),
    /// Stops or resumes new connections to a backend.
    DrainBackend(DrainBackend),
    /// Publishes ports of a service.
    PublishPorts(PublishPorts),
    /// Ends the publication of ports.
    UnpublishPorts(UnpublishPorts),
    /// Records the labels of a container, and whether the container is stopping.
    ReportWorkload(Workload),
    /// Sets the exposure of a host on a network.
    ExposeHost(ExposeHost),
    /// Records the published ports that a host serves for a network.
    ReportPorts(ReportPorts),
    /// Sets the mode of a network's policy.
    SetPolicyMode(SetPolicyMode),
    /// Creates a rule, unless the network has an equal rule.
    CreateRule(CreateRule),
    /// Removes rules.
    RemoveRules(RemoveRules),
    /// Creates a movable address.
    CreateMovable(CreateMovable),
    /// Removes a movable address.
    RemoveMovable(RemoveMovable),
    /// Records the changes of a node's containers on a network, and refills the node's block.
    ReportContainers(ReportContainers),
    /// Adds one address to a node's block.
    GrantAddress(GrantAddress),
    /// Checks a request of `pontoon attach`, and adds its addresses to the node's block.
    GrantEndpoint(GrantEndpoint),
    /// Asks a node to return an address of its block.
    RecallAddress(RecallAddress),
    /// Removes a network that silent nodes may still use.
    RetireNetwork(RetireNetwork),
    ;
    /// Creates the cluster and its first node.
    FoundCluster { cluster: Box<Cluster>, node: AdmitNode, sealed_key: Vec<u8> },
    /// Sets the state of a node, as seen by the leader.
    SetNodeState { node: NodeId, state: NodeState },
    /// Changes the labels of a node. From [`SHORT_ANSWERS`] on, the node in the answer lacks its labels and lists.
    LabelNode { node: NodeId, set: Labels, remove: Vec<String> },
    /// Sets the voting preference of a node.
    SetVoting { node: NodeId, voting: Voting },
    /// Takes a learner out of the Raft membership. The node becomes an observer and gets a new, unused Raft id.
    RetireMember { node: NodeId },
    /// Removes a node.
    RemoveNode { node: NodeId, force: bool },
    /// Removes a network.
    RemoveNetwork { network: NetworkId },
    /// Marks an endpoint as active: its interfaces exist. Another epoch is rejected.
    ActivateEndpoint { endpoint: EndpointId, epoch: Epoch },
    /// Removes an endpoint. Another epoch is rejected.
    RemoveEndpoint { endpoint: EndpointId, epoch: Epoch },
    /// Releases a claimed subnet.
    ReleaseClaim { node: NodeId, cidr: IpNet },
    /// Sets the name of a network, as reported by the engine that created the network.
    NameNetwork { network: NetworkId, name: String, labels: Labels, written: Option<EngineSpec> },
    /// Releases an address that was held for an engine.
    ReleaseAddress { network: NetworkId, address: IpAddr, epoch: Epoch },
    /// Marks an endpoint as stopped. The endpoint and its leases stay until the node removes the endpoint. Another
    /// epoch is rejected.
    StopEndpoint { endpoint: EndpointId, epoch: Epoch },
    /// Creates a spare: an endpoint for one of the next containers of a node's engine.
    CreateSpare { network: NetworkId, node: NodeId },
    /// Asks the node of a spare to remove the spare, because a container requests its address.
    RecallSpare { network: NetworkId, address: IpAddr },
    /// Revokes a join token.
    RevokeToken { token: TokenId },
    /// Replaces a token by a token with a new secret. The old token is revoked.
    RotateToken { token: TokenId, hash: TokenHash },
    /// Removes the previous authorities from the trusted authorities.
    DropAuthorities,
    /// Records the certificate that a node uses.
    ReportCertificate { node: NodeId, authority: u32, until: Timestamp },
    /// Sets the time of the log back.
    RewindClock { to: Timestamp },
}

field!(Command as Option<v1::Command>, Option<CodecError>, |command| Some(command.into()), |wire| {
    wire.ok_or(None)?.try_into().map_err(Some)
});

/// Defines [`Outcome`] and its conversions. Each variant holds the type of its name.
macro_rules! outcomes {
    ($($name:ident),*) => {
        /// Result of a successful command: the created or changed object, or the last state of a removed object.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[allow(missing_docs, reason = "each variant holds the type of its name")]
        pub enum Outcome {
            /// No result.
            Done,
            $($name($name),)*
        }

        impl From<&Outcome> for v1::Outcome {
            fn from(outcome: &Outcome) -> Self {
                match outcome {
                    Outcome::Done => Self { object: None },
                    $(Outcome::$name(object) => Self { object: Some(v1::outcome::Object::$name(object.into())) },)*
                }
            }
        }

        impl TryFrom<v1::Outcome> for Outcome {
            type Error = CodecError;

            fn try_from(outcome: v1::Outcome) -> Result<Self, CodecError> {
                match outcome.object {
                    None => Ok(Self::Done),
                    $(Some(v1::outcome::Object::$name(message)) => decode("outcome", "object", message).map(Self::$name),)*
                }
            }
        }
    };
}

outcomes!(Node, Network, Endpoint, Claim, Lease, Cluster, Token, Admin, VirtualService, PolicyRule, MovableAddress);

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
        self.with_action(|action| action.author())
    }

    /// Returns the feature level that every member must have before this command is proposed.
    pub fn feature_level(&self) -> u32 {
        self.with_action(|action| action.feature_level())
    }
}
