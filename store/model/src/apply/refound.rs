//! Creation of a new cluster from the state of an old cluster, after a disaster or from a backup.

use crate::admin::{Audited, Origin};
use crate::command::{AdmitNode, Command};
use crate::entry::{Entry, RequestId};
use crate::id::{ClusterId, NodeId, RaftId};
use crate::log_index::LogIndex;
use crate::object::Node;
use crate::rejection::{Reason, Rejection};
use crate::state::State;
use crate::time::Timestamp;

/// Properties of the new cluster.
#[derive(Debug, Clone)]
pub struct Refounding {
    /// Id of the new cluster.
    pub cluster: ClusterId,
    /// Certificate of the new authority (X.509, DER).
    pub authority: Vec<u8>,
    /// Encrypted key of the new authority.
    pub sealed_key: Vec<u8>,
    /// First and only node.
    pub first: FirstNode,
    /// Author and description of the request, for the audit log.
    pub request: Option<(Origin, &'static str)>,
    /// Start time of the new cluster. The addresses of removed nodes cool from this time.
    pub now: Timestamp,
}

/// First node of a cluster.
#[derive(Debug, Clone)]
pub enum FirstNode {
    /// A node of the old cluster, which keeps its endpoints.
    Stays(NodeId),
    /// A node that was not in the old cluster.
    Enters(Box<AdmitNode>),
}

impl State {
    /// Returns the state of the new cluster and the first node. The first node gets a Raft id that the old cluster
    /// never used. All remaining nodes are removed by force: the endpoints end, and the addresses cool.
    ///
    /// # Errors
    ///
    /// The first node does not exist, or cannot be admitted.
    pub fn refound(mut self, new: Refounding) -> Result<(Self, Node), Rejection> {
        self.sessions.clear();
        self.tokens.clear();
        self.admins.clear();
        let stays = match new.first {
            FirstNode::Stays(node) => Some(node),
            FirstNode::Enters(_) => None,
        };
        // No node has sent these requests, but each entry needs its own request id.
        let mut seq = 0;
        let mut entry = |command| {
            seq += 1;
            Entry {
                time: new.now,
                request: RequestId { node: NodeId(0), run: 0, seq },
                command,
                origin: None,
                settled: LogIndex::ZERO,
            }
        };
        let gone: Vec<NodeId> = self.nodes.keys().copied().filter(|node| Some(*node) != stays).collect();
        for node in gone {
            let removal = entry(Command::RemoveNode { node, force: true });
            self.apply(self.applied_index + 1, &removal).result?;
        }
        let missing = || Rejection::new(Reason::NotFounded, "there is no cluster in this state", "use another backup");
        self.cluster.as_mut().ok_or_else(missing)?.authorities.clear();
        let first = match new.first {
            FirstNode::Stays(node) => node,
            FirstNode::Enters(admit) => {
                let key = admit.public_key;
                let admission = entry(Command::AdmitNode(*admit));
                self.apply(self.applied_index + 1, &admission).result?;
                self.node_with_key(&key).map(|node| node.id).unwrap_or(NodeId(0))
            }
        };

        self.applied_index += 1;
        let cluster = self.cluster.as_mut().ok_or_else(missing)?;
        cluster.id = new.cluster;
        cluster.authorities = vec![new.authority];
        cluster.cross_signed = Vec::new();
        cluster.authority = 1;
        cluster.locked = false;
        self.sealed_key = new.sealed_key;
        self.sessions.clear();

        if let Some((origin, what)) = new.request {
            let index = self.applied_index;
            self.audit.insert(index, Audited { index, time: self.clock, node: first, origin, what: what.to_owned() });
        }

        let raft_id = RaftId::at(self.applied_index);
        let lost = || Rejection::new(Reason::NodeNotFound, format!("there is no node {first}"), "use another backup");
        let node = self.nodes.get_mut(&first).ok_or_else(lost)?;
        node.raft_id = raft_id;
        node.certificate = None;
        let node = node.clone();
        self.reindex();
        Ok((self, node))
    }
}
