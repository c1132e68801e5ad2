//! Audit log: who has changed what.

use pontoon_proto::v1;

use crate::apply::Changing;
use crate::codec::field::message;
use crate::command::{Command, Outcome};
use crate::entry::RequestId;
use crate::id::NodeId;
use crate::kind::{Interest, Kind};
use crate::level::{AS_WRITTEN, MOVES};
use crate::log_index::LogIndex;
use crate::state::ObjectKey;
use crate::time::Timestamp;

/// Maximum length of each text in an [`Origin`], in bytes.
const MAX_ORIGIN: usize = 128;

/// Author of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// Name of an admin or a local user, id of a join token, `docker`, or `pontoond`.
    pub who: String,
    /// IP address of the client. Without a remote client: a description, such as `the admin socket`.
    pub from: String,
}

impl Origin {
    /// Returns the author of the changes that a user of a node's engine has caused.
    pub fn engine() -> Self {
        Self { who: "docker".to_owned(), from: "this host's engine".to_owned() }
    }

    /// Returns the author of the changes that the daemon makes by itself.
    pub fn daemon() -> Self {
        Self { who: "pontoond".to_owned(), from: "this host's table".to_owned() }
    }

    /// Returns the author as the audit log stores it.
    pub fn sanitized(&self) -> Self {
        Self { who: sanitize(&self.who), from: sanitize(&self.from) }
    }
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

message!(Origin = v1::Origin { who, from });
message!(Audited = v1::Audited, "audited" { index, time: time_ms, node, origin, what });

impl Kind for Audited {
    type Key = LogIndex;

    fn key(&self) -> Self::Key {
        self.index
    }

    fn concerns(_: Self::Key, _: Option<&Self>, _: Interest<'_>) -> bool {
        false
    }
}

impl Changing<'_> {
    /// Adds an entry to the audit log if the command has an author.
    pub(crate) fn audit(&mut self, request: RequestId, origin: Option<&Origin>, command: &Command, outcome: &Outcome) {
        let level = if matches!(command, Command::StopEndpoint { .. }) { AS_WRITTEN } else { MOVES };
        if !self.state.has_level(level) {
            return;
        }
        let Some(origin) = origin else { return };
        let Some(what) = command.with_action(|action| action.audit(outcome)) else { return };

        self.add_to_audit(request.node, origin.sanitized(), what);
    }

    /// Adds the audit log's entry for the present log entry.
    pub(crate) fn add_to_audit(&mut self, node: NodeId, origin: Origin, what: String) {
        self.put(Audited { index: self.entry_index, time: self.now, node, origin, what });

        let excess = self.state.audit.len().saturating_sub(Audited::MAX_ENTRIES);
        self.delete_all(|state| state.audit.keys().copied().take(excess).map(ObjectKey::Audited).collect());
    }
}

/// Returns a verb with the node, network, endpoint or token of an outcome. A spare is not worth an entry.
pub(crate) fn describe(verb: &str, outcome: &Outcome) -> Option<String> {
    match outcome {
        Outcome::Node(node) => Some(format!("{verb} node {}", node.name)),
        Outcome::Network(network) => Some(format!("{verb} network {}", network.name)),
        Outcome::Endpoint(endpoint) if !endpoint.is_spare() => {
            let addresses: Vec<String> = endpoint.addresses.iter().map(ToString::to_string).collect();
            Some(format!("{verb} {} (network {}, {})", endpoint.name, endpoint.network, addresses.join(", ")))
        }
        Outcome::Token(token) => Some(format!("{verb} token {}", token.id())),
        _ => None,
    }
}

/// Removes control characters, and cuts the text to [`MAX_ORIGIN`] bytes.
fn sanitize(text: &str) -> String {
    let mut text = text.replace(char::is_control, "");
    text.truncate(text.floor_char_boundary(MAX_ORIGIN));
    text.shrink_to_fit();
    text
}
