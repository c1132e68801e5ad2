//! Reasons for rejecting a command.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::id::ParseError;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident $text:literal),* $(,)?) => {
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
        }
    };
}

reasons! {
    /// The cluster exists already.
    AlreadyFounded "ALREADY_FOUNDED",
    /// The cluster does not exist yet.
    NotFounded "NOT_FOUNDED",
    /// The name is empty, too long, or has an invalid character.
    InvalidName "INVALID_NAME",
    /// The number of uses, the lifetime or the secret of the token is not allowed.
    InvalidToken "INVALID_TOKEN",
    /// No such token.
    TokenNotFound "TOKEN_NOT_FOUND",
    /// The joining host sent no token, or the cluster does not know the token.
    TokenUnknown "TOKEN_UNKNOWN",
    /// The token has expired.
    TokenExpired "TOKEN_EXPIRED",
    /// The maximum number of hosts has joined with the token.
    TokenUsedUp "TOKEN_USED_UP",
    /// The token was revoked.
    TokenRevoked "TOKEN_REVOKED",
    /// The token's role is observer, but the node only votes.
    TokenRole "TOKEN_ROLE",
    /// Another admin has this name.
    AdminNameTaken "ADMIN_NAME_TAKEN",
    /// No such admin.
    AdminNotFound "ADMIN_NOT_FOUND",
    /// The lifetime or the key of the admin is not allowed, or the cluster has too many admins.
    InvalidAdmin "INVALID_ADMIN",
    /// An authority rotation is in progress, or nodes still have certificates of the previous authority.
    AuthorityInUse "AUTHORITY_IN_USE",
    /// A label has no key or is too long, or the object has too many labels.
    InvalidLabel "INVALID_LABEL",
    /// A setting of the cluster is not allowed.
    InvalidCluster "INVALID_CLUSTER",
    /// Another node has this name.
    NodeNameTaken "NODE_NAME_TAKEN",
    /// Another member has this key.
    NodeKeyTaken "NODE_KEY_TAKEN",
    /// Another node has this advertise or data address.
    NodeAddressTaken "NODE_ADDRESS_TAKEN",
    /// The data address has another family than the underlay, or is not a valid destination.
    InvalidNodeAddress "INVALID_NODE_ADDRESS",
    /// The cluster has the maximum number of nodes.
    TooManyNodes "TOO_MANY_NODES",
    /// The node's daemon does not support the cluster's feature level.
    FeatureLevelTooLow "FEATURE_LEVEL_TOO_LOW",
    /// No such node.
    NodeNotFound "NODE_NOT_FOUND",
    /// The node is not down, so no other host can replace the node.
    NodeAlive "NODE_ALIVE",
    /// The node has endpoints.
    NodeInUse "NODE_IN_USE",
    /// The node only votes.
    NodeVoterOnly "NODE_VOTER_ONLY",
    /// The maximum number of voters is already promoted.
    VotersFull "VOTERS_FULL",
    /// Another network has this name.
    NetworkNameTaken "NETWORK_NAME_TAKEN",
    /// No such network.
    NetworkNotFound "NETWORK_NOT_FOUND",
    /// The network has containers, running or stopped.
    NetworkInUse "NETWORK_IN_USE",
    /// The engine that created the network has not reported the network's name yet.
    NetworkProvisional "NETWORK_PROVISIONAL",
    /// The subnet cannot be used: host bits, too small, two of one family, not unicast, unrequested IPv6, or an overlap
    /// with a node's address.
    InvalidSubnet "INVALID_SUBNET",
    /// The subnet overlaps a subnet of another network.
    SubnetOverlap "SUBNET_OVERLAP",
    /// The subnet overlaps a route of a ready node.
    RouteOverlap "ROUTE_OVERLAP",
    /// The pools have no free subnet.
    PoolExhausted "POOL_EXHAUSTED",
    /// The gateway is not a host address of the subnet.
    InvalidGateway "INVALID_GATEWAY",
    /// The address range is not part of the subnet.
    InvalidRange "INVALID_RANGE",
    /// The MTU is too small or too large.
    InvalidMtu "INVALID_MTU",
    /// A node has no WireGuard.
    NoTunnel "NO_TUNNEL",
    /// A plain network conflicts with the rule `required`.
    EncryptionRequired "ENCRYPTION_REQUIRED",
    /// Another rotation of tunnel keys is in progress.
    RotationInProgress "ROTATION_IN_PROGRESS",
    /// Another network has this VNI.
    VniTaken "VNI_TAKEN",
    /// The cluster has no free VNI.
    VniExhausted "VNI_EXHAUSTED",
    /// The address is not a host address of the network, or two addresses have the same family.
    InvalidAddress "INVALID_ADDRESS",
    /// Another endpoint has the address, or had the address until a moment ago.
    AddressTaken "ADDRESS_TAKEN",
    /// The address is reserved for another name, or cannot be reserved a second time.
    AddressReserved "ADDRESS_RESERVED",
    /// The network has no free address.
    NetworkFull "NETWORK_FULL",
    /// Another endpoint of the network has this MAC.
    MacTaken "MAC_TAKEN",
    /// Linux does not allow the interface name.
    InvalidIfname "INVALID_IFNAME",
    /// Another interface of the sandbox has this name.
    IfnameTaken "IFNAME_TAKEN",
    /// Another container on this network and node has this name.
    EndpointNameTaken "ENDPOINT_NAME_TAKEN",
    /// The sandbox is already attached to this network.
    AlreadyAttached "ALREADY_ATTACHED",
    /// No such endpoint.
    EndpointNotFound "ENDPOINT_NOT_FOUND",
    /// The endpoint has been removed or reused since the epoch of the command.
    EpochMismatch "EPOCH_MISMATCH",
    /// The node's gateway bridge has no free address.
    EgressFull "EGRESS_FULL",
    /// The answer to this request is no longer kept, so the state cannot tell whether the request was applied.
    RequestTooOld "REQUEST_TOO_OLD",
    /// The object is too large.
    TooLarge "TOO_LARGE",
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
