//! Checks whether the cluster can spare the vote of a node.

use pontoon_proto::ShellCommand;
use pontoon_store::model::id::NodeId;

use super::Member;
use crate::error::{DaemonError, ErrorKind};

/// Reasons for which a node stops voting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VotingEnd {
    /// The node leaves the cluster.
    Leaves,
    /// Another node removes the node from the cluster.
    Removed,
    /// The node stays in the cluster without a vote.
    Demoted,
}

impl Member {
    /// Returns an error if the cluster needs the node's vote.
    pub(crate) async fn spare(&self, node: NodeId, going: VotingEnd) -> Result<(), DaemonError> {
        let (name, raft_id) = match self.store().state().nodes.get(&node) {
            Some(node) => (node.name.clone(), node.raft_id),
            // The caller's write to the store reports an unknown node.
            None => return Ok(()),
        };
        let needed = match self.store().spare(raft_id, going == VotingEnd::Demoted).await {
            Ok(()) => return Ok(()),
            Err(needed) => needed,
        };
        let what = match going {
            VotingEnd::Leaves => "leave",
            VotingEnd::Removed => "be removed",
            VotingEnd::Demoted => "be demoted",
        };
        let back = match needed.down.as_slice() {
            [] => "add a node first (pontoon join)".to_owned(),
            down => {
                let remove = |name| ShellCommand::new("pontoon node rm").arg(name).words("--force").to_string();
                let removals: Vec<String> = down.iter().map(remove).collect();
                format!("bring back {}, or remove it ({}); or add a node", down.join(", "), removals.join("; "))
            }
        };
        let hint = match going {
            VotingEnd::Leaves => format!("{back}; --force leaves anyway, but the cluster then rejects changes"),
            VotingEnd::Removed => back,
            VotingEnd::Demoted => format!("{back}; or use fewer voters (pontoon cluster set voters=1)"),
        };
        let message = format!("node {name} cannot {what}: {needed}");
        Err(DaemonError::new(ErrorKind::VoterNeeded, message, hint))
    }
}
