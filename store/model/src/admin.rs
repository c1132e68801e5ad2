//! Admins, who may administer the cluster remotely, and the audit log.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::command::{Command, Outcome};
use super::id::{AdminId, NodeId};
use super::log_index::LogIndex;
use super::object::Voting;
use super::time::Timestamp;

/// Permissions of an admin. Each role includes the permissions of the previous roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Read-only access.
    Viewer,
    /// Management of networks, labels and votes.
    Operator,
    /// Full access.
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        })
    }
}

/// An admin: a person who may administer the cluster remotely with a registered key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admin {
    /// Log index of the creation.
    pub id: AdminId,
    /// Name.
    pub name: String,
    /// Role.
    pub role: Role,
    /// Ed25519 public key.
    pub public_key: [u8; 32],
    /// Creation time.
    pub created: Timestamp,
    /// Expiry.
    pub until: Timestamp,
}

impl Admin {
    /// Allowed lifetime: one minute to ten years.
    pub const LIFE: RangeInclusive<Duration> = Duration::from_secs(60)..=Duration::from_secs(10 * 365 * 24 * 3_600);
    /// Default lifetime: 90 days.
    pub const DEFAULT_LIFE: Duration = Duration::from_secs(90 * 24 * 3_600);
}

/// Arguments of [`Command::CreateAdmin`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateAdmin {
    /// Name.
    pub name: String,
    /// Role.
    pub role: Role,
    /// Ed25519 public key.
    pub public_key: [u8; 32],
    /// Lifetime.
    pub life: Duration,
}

/// Author of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// Name of an admin or a local user, id of a join token, `docker`, or `pontoond`.
    pub who: String,
    /// IP address of the client. Without a remote client: a description, such as `the admin socket`.
    pub from: String,
}

/// An entry of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audited {
    /// Log index of the change.
    pub index: LogIndex,
    /// Time of the change.
    pub time: Timestamp,
    /// Node that received the request; 0 while the cluster is founded.
    pub node: NodeId,
    /// Author of the change.
    pub origin: Origin,
    /// Description of the change.
    pub what: String,
}

impl Audited {
    /// Maximum number of entries in the audit log. The oldest entries are dropped.
    pub const MAX_ENTRIES: usize = 10_000;
}

/// Describes a successful command for the audit log. Returns `None` for commands that are not audited, such as reports
/// of nodes.
pub(super) fn describe(command: &Command, outcome: &Outcome) -> Option<String> {
    let did = |verb: &str| Some(format!("{verb} {}", subject(outcome)?));
    match command {
        Command::FoundCluster { .. } => did("made the cluster with"),
        Command::AdmitNode(admit) if admit.replaces.is_empty() => did("joined as"),
        Command::AdmitNode(_) => did("took the place of"),
        Command::LabelNode { .. } => did("labelled"),
        Command::SetVoting { voting, .. } => did(match voting {
            Voting::Auto => "let the leader choose about",
            Voting::Promoted => "promoted",
            Voting::Demoted => "demoted",
        }),
        Command::MoveNode(moved) => did(&format!("moved to {} (data {})", moved.advertise, moved.data_addr)),
        Command::RemoveNode { force: false, .. } => did("removed"),
        Command::RemoveNode { .. } => did("removed by force"),
        Command::ConfigurePools(_) => Some("changed the pools".to_owned()),
        Command::ConfigureCluster(_) => Some("changed the settings of the cluster".to_owned()),
        // A network that an engine creates has no name yet: [`Command::NameNetwork`] is described instead.
        Command::CreateNetwork(wanted) if wanted.engine.is_some() => None,
        Command::CreateNetwork(_) | Command::NameNetwork { .. } => did("created"),
        Command::ConfigureNetwork(wanted) => did(match wanted.encrypted {
            Some(true) => "encrypted",
            Some(false) => "ended the encryption of",
            None => "changed",
        }),
        Command::RotateKeys(_) => Some("rotated tunnel keys".to_owned()),
        Command::RemoveNetwork { .. } => did("removed"),
        Command::CreateEndpoint(_) => did("attached"),
        Command::RemoveEndpoint { .. } => did("detached"),
        Command::StopEndpoint { .. } => did("stopped"),
        Command::CreateToken(_) => did("made"),
        Command::RevokeToken { .. } => did("revoked"),
        Command::RotateToken { .. } => did("rotated a token to"),
        Command::RotateAuthority(_) => Some("exchanged the authority".to_owned()),
        Command::CreateAdmin(_) => did("let in"),
        Command::RemoveAdmin(_) => did("locked out"),
        Command::ReportNode(_)
        | Command::ReportPaths(_)
        | Command::ReportTunnel(_)
        | Command::ConfirmStep(_)
        | Command::SetNodeState { .. }
        | Command::RetireMember { .. }
        | Command::ActivateEndpoint { .. }
        | Command::ClaimSubnet(_)
        | Command::ReleaseClaim { .. }
        | Command::ReportEngineNetwork(_)
        | Command::HoldAddress(_)
        | Command::ReleaseAddress { .. }
        | Command::PlaceEndpoint(_)
        | Command::RebindEndpoint(_)
        | Command::CreateSpare { .. }
        | Command::RecallSpare { .. }
        | Command::DropAuthorities
        | Command::ReportCertificate { .. } => None,
    }
}

/// Describes the object of an audited command.
fn subject(outcome: &Outcome) -> Option<String> {
    Some(match outcome {
        Outcome::Node(node) => format!("node {}", node.name),
        Outcome::Network(network) => format!("network {}", network.name),
        Outcome::Endpoint(endpoint) if endpoint.is_spare() => return None,
        Outcome::Endpoint(endpoint) => {
            let addresses: Vec<String> = endpoint.addresses.iter().map(ToString::to_string).collect();
            format!("{} (network {}, {})", endpoint.name, endpoint.network, addresses.join(", "))
        }
        Outcome::Token(token) => format!("token {}", token.id()),
        Outcome::Admin(admin) => format!("{} as {}", admin.name, admin.role),
        Outcome::Done | Outcome::Claim(_) | Outcome::Lease(_) | Outcome::Cluster(_) => return None,
    })
}
