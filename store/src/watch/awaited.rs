//! Indexes that observers wait for. A member reports such an index at once, and other progress later.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::model::id::NodeId;
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::rt::watch;

/// Highest awaited index of each observer that has followed this member. Clones share the indexes.
#[derive(Debug, Default, Clone)]
pub(crate) struct Awaited(Arc<Mutex<BTreeMap<NodeId, watch::Sender<LogIndex>>>>);

impl Awaited {
    /// Returns the awaited index of a node, for the node's stream. Forgets the nodes that the state lacks.
    pub(super) fn subscribe(&self, state: &State, node: NodeId) -> watch::Receiver<LogIndex> {
        let mut nodes = self.0.lock();
        nodes.retain(|id, _| state.nodes.contains_key(id));
        nodes.entry(node).or_insert_with(|| watch::channel(LogIndex::ZERO).0).subscribe()
    }

    /// Records that a node waits for an index. Does nothing for a node that has never followed this member.
    pub(crate) fn raise(&self, node: NodeId, index: LogIndex) {
        if let Some(awaited) = self.0.lock().get(&node) {
            awaited.send_modify(|awaited| *awaited = index.max(*awaited));
        }
    }
}
