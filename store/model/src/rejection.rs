//! Reasons for rejecting a command.

use std::fmt;
use std::str::FromStr;

use pontoon_proto::Code;
use thiserror::Error;

use super::id::ParseError;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident $text:literal $code:ident),* $(,)?) => {
        /// Machine-readable reason of a rejection. The text form is part of the API: docs/api.md lists the reasons.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[$doc])* $name),*
        }

        impl Reason {
            /// Every reason.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the text form, such as `SUBNET_OVERLAP`.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text),* }
            }

            /// Returns the code of the gRPC status.
            pub fn code(self) -> Code {
                match self { $(Self::$name => Code::$code),* }
            }
        }
    };
}

reasons! {
    /// The cluster exists already.
    AlreadyFounded "ALREADY_FOUNDED" AlreadyExists,
    /// The cluster does not exist yet.
    NotFounded "NOT_FOUNDED" FailedPrecondition,
    /// The name is empty, too long, or has an invalid character.
    InvalidName "INVALID_NAME" InvalidArgument,
    /// The number of uses, the lifetime or the secret of the token is not allowed.
    InvalidToken "INVALID_TOKEN" InvalidArgument,
    /// No such token.
    TokenNotFound "TOKEN_NOT_FOUND" NotFound,
    /// The joining host sent no token, or the cluster does not know the token.
    TokenUnknown "TOKEN_UNKNOWN" PermissionDenied,
    /// The token has expired.
    TokenExpired "TOKEN_EXPIRED" PermissionDenied,
    /// The maximum number of hosts has joined with the token.
    TokenUsedUp "TOKEN_USED_UP" PermissionDenied,
    /// The token was revoked.
    TokenRevoked "TOKEN_REVOKED" PermissionDenied,
    /// The token's role is observer, but the node only votes.
    TokenRole "TOKEN_ROLE" PermissionDenied,
    /// Another admin has this name.
    AdminNameTaken "ADMIN_NAME_TAKEN" AlreadyExists,
    /// No such admin.
    AdminNotFound "ADMIN_NOT_FOUND" NotFound,
    /// The lifetime or the key of the admin is not allowed, or the cluster has too many admins.
    InvalidAdmin "INVALID_ADMIN" InvalidArgument,
    /// An authority rotation is in progress, or nodes still have certificates of the previous authority.
    AuthorityInUse "AUTHORITY_IN_USE" FailedPrecondition,
    /// A label has no key or is too long, or the object has too many labels.
    InvalidLabel "INVALID_LABEL" InvalidArgument,
    /// A setting of the cluster is not allowed.
    InvalidCluster "INVALID_CLUSTER" InvalidArgument,
    /// Another node has this name.
    NodeNameTaken "NODE_NAME_TAKEN" AlreadyExists,
    /// Another member has this key.
    NodeKeyTaken "NODE_KEY_TAKEN" AlreadyExists,
    /// Another node has this advertise or data address.
    NodeAddressTaken "NODE_ADDRESS_TAKEN" AlreadyExists,
    /// The data address has another family than the underlay, or is not a valid destination.
    InvalidNodeAddress "INVALID_NODE_ADDRESS" InvalidArgument,
    /// The cluster has the maximum number of nodes.
    TooManyNodes "TOO_MANY_NODES" ResourceExhausted,
    /// The node's daemon does not support the cluster's feature level.
    FeatureLevelTooLow "FEATURE_LEVEL_TOO_LOW" FailedPrecondition,
    /// No such node.
    NodeNotFound "NODE_NOT_FOUND" NotFound,
    /// The node is not down, so no other host can replace the node.
    NodeAlive "NODE_ALIVE" FailedPrecondition,
    /// The node has endpoints.
    NodeInUse "NODE_IN_USE" FailedPrecondition,
    /// The node only votes.
    NodeVoterOnly "NODE_VOTER_ONLY" FailedPrecondition,
    /// The maximum number of voters is already promoted.
    VotersFull "VOTERS_FULL" FailedPrecondition,
    /// Another network has this name.
    NetworkNameTaken "NETWORK_NAME_TAKEN" AlreadyExists,
    /// No such network.
    NetworkNotFound "NETWORK_NOT_FOUND" NotFound,
    /// The network has containers, running or stopped.
    NetworkInUse "NETWORK_IN_USE" FailedPrecondition,
    /// The engine that created the network has not reported the network's name yet.
    NetworkProvisional "NETWORK_PROVISIONAL" FailedPrecondition,
    /// The subnet cannot be used: host bits, too small, two of one family, not unicast, unrequested IPv6, or an overlap
    /// with a node's address.
    InvalidSubnet "INVALID_SUBNET" InvalidArgument,
    /// The subnet overlaps a subnet of another network.
    SubnetOverlap "SUBNET_OVERLAP" FailedPrecondition,
    /// The subnet overlaps a route of a ready node.
    RouteOverlap "ROUTE_OVERLAP" FailedPrecondition,
    /// The pools have no free subnet.
    PoolExhausted "POOL_EXHAUSTED" ResourceExhausted,
    /// The gateway is not a host address of the subnet.
    InvalidGateway "INVALID_GATEWAY" InvalidArgument,
    /// The address range is not part of the subnet.
    InvalidRange "INVALID_RANGE" InvalidArgument,
    /// The MTU is too small or too large.
    InvalidMtu "INVALID_MTU" InvalidArgument,
    /// A node has no WireGuard.
    NoTunnel "NO_TUNNEL" FailedPrecondition,
    /// A plain network conflicts with the rule `required`.
    EncryptionRequired "ENCRYPTION_REQUIRED" FailedPrecondition,
    /// Another rotation of tunnel keys is in progress.
    RotationInProgress "ROTATION_IN_PROGRESS" FailedPrecondition,
    /// Another network has this VNI.
    VniTaken "VNI_TAKEN" AlreadyExists,
    /// The cluster has no free VNI.
    VniExhausted "VNI_EXHAUSTED" ResourceExhausted,
    /// The address is not a host address of the network, or two addresses have the same family.
    InvalidAddress "INVALID_ADDRESS" InvalidArgument,
    /// Another endpoint has the address, or had the address until a moment ago.
    AddressTaken "ADDRESS_TAKEN" AlreadyExists,
    /// The address is reserved for another name, or cannot be reserved a second time.
    AddressReserved "ADDRESS_RESERVED" FailedPrecondition,
    /// The network has no free address.
    NetworkFull "NETWORK_FULL" ResourceExhausted,
    /// Another endpoint of the network has this MAC.
    MacTaken "MAC_TAKEN" AlreadyExists,
    /// Linux does not allow the interface name.
    InvalidIfname "INVALID_IFNAME" InvalidArgument,
    /// Another interface of the sandbox has this name.
    IfnameTaken "IFNAME_TAKEN" AlreadyExists,
    /// Another container on this network and node has this name.
    EndpointNameTaken "ENDPOINT_NAME_TAKEN" AlreadyExists,
    /// The sandbox is already attached to this network.
    AlreadyAttached "ALREADY_ATTACHED" AlreadyExists,
    /// No such endpoint.
    EndpointNotFound "ENDPOINT_NOT_FOUND" NotFound,
    /// The endpoint has been removed or reused since the epoch of the command.
    EpochMismatch "EPOCH_MISMATCH" Aborted,
    /// The node's gateway bridge has no free address.
    EgressFull "EGRESS_FULL" ResourceExhausted,
    /// The answer to this request is no longer kept, so the state cannot tell whether the request was applied.
    RequestTooOld "REQUEST_TOO_OLD" Unknown,
    /// The object is too large.
    TooLarge "TOO_LARGE" InvalidArgument,
    /// No such service.
    ServiceNotFound "SERVICE_NOT_FOUND" NotFound,
    /// Another service of the network, or a container outside the service, has this name.
    ServiceNameTaken "SERVICE_NAME_TAKEN" AlreadyExists,
    /// A term of a selector is malformed.
    InvalidSelector "INVALID_SELECTOR" InvalidArgument,
    /// A port is malformed.
    InvalidPort "INVALID_PORT" InvalidArgument,
    /// A service publishes the port already, or the daemons need the port.
    PortTaken "PORT_TAKEN" AlreadyExists,
    /// The service does not publish the port.
    PortNotFound "PORT_NOT_FOUND" NotFound,
    /// The label of a container would create the object again.
    DeclaredByLabel "DECLARED_BY_LABEL" FailedPrecondition,
    /// The host is not exposed on the network.
    NotExposed "NOT_EXPOSED" NotFound,
    /// No such rule.
    RuleNotFound "RULE_NOT_FOUND" NotFound,
    /// The mode of a policy is unknown.
    InvalidMode "INVALID_MODE" InvalidArgument,
    /// A host cannot enforce the network's policy.
    PolicyUnenforceable "POLICY_UNENFORCEABLE" FailedPrecondition,
    /// The network has no multicast.
    MulticastRequired "MULTICAST_REQUIRED" FailedPrecondition,
    /// No such movable address.
    AddressNotFound "ADDRESS_NOT_FOUND" NotFound,
    /// Another movable address of the network has this name.
    AddressNameTaken "ADDRESS_NAME_TAKEN" AlreadyExists,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Reason {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let known = Self::ALL.iter().find(|reason| reason.as_str() == text);
        known.copied().ok_or_else(|| ParseError::new(text, "reason", "one that docs/api.md lists"))
    }
}

/// Rejection of a command. The state is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct Rejection {
    /// Machine-readable reason.
    pub reason: Reason,
    /// Rejected object and cause, for people.
    pub message: String,
    /// Suggested remedy, for people.
    pub hint: String,
}

impl Rejection {
    /// Creates a rejection.
    pub fn new(reason: Reason, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { reason, message: message.into(), hint: hint.into() }
    }
}
