//! Warnings of all nodes. A node with warnings posts them to the leader, and the leader keeps them in memory. A healthy
//! cluster sends nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_proto::v1;
use pontoon_proto::v1::warning_board_client::WarningBoardClient;
use tonic::{Request, Response, Status};

use super::StoreSlot;
use crate::model::id::RaftId;
use crate::model::object::NodeState;
use crate::raft::channel::{Caller, Link, Purpose};
use crate::rt::{Instant, now, timeout};
use crate::store::{DiskLevel, Store};

/// Time after which the leader forgets the warnings of a node, unless the node posts them again.
pub const WARNING_LIFE: Duration = Duration::from_secs(30);
/// Maximum number of warnings that the leader keeps for a node, and that the leader lists.
const MAX_WARNINGS: usize = 20;
/// Maximum length of a warning, in bytes.
const MAX_TEXT: usize = 1000;
/// Maximum time for the leader's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Latest warnings of each node, by Raft id. Clones share the warnings.
#[derive(Debug, Clone, Default)]
pub(super) struct Board(Arc<Mutex<BTreeMap<RaftId, Posted>>>);

#[derive(Debug)]
struct Posted {
    at: Instant,
    texts: Vec<String>,
}

impl Board {
    fn post(&self, node: RaftId, mut texts: Vec<String>) {
        texts.truncate(MAX_WARNINGS);
        texts.iter_mut().for_each(|text| text.truncate(text.floor_char_boundary(MAX_TEXT)));
        let mut board = self.0.lock();
        board.retain(|_, posted| now() - posted.at < WARNING_LIFE);
        board.insert(node, Posted { at: now(), texts });
    }

    /// Returns the warnings of the ready nodes, except the warnings of `asker`.
    fn list(&self, store: &Store, asker: RaftId) -> v1::ListWarningsResponse {
        let disk_full = store.disk_space().level != DiskLevel::Ample;
        let (state, board) = (store.state(), self.0.lock());
        let nodes = state.nodes.values().filter(|node| node.raft_id != asker && node.state == NodeState::Ready);
        let posts = nodes.filter_map(|node| Some((node.name.as_str(), board.get(&node.raft_id)?)));
        let current = posts.filter(|(_, posted)| now() - posted.at < WARNING_LIFE);
        let (warnings, omitted) = select(current.map(|(name, posted)| (name, posted.texts.as_slice())));
        v1::ListWarningsResponse { warnings, omitted, disk_full }
    }
}

/// Returns the warnings to list, and the number of the other warnings. A node with many warnings hides no other node.
fn select<'a>(nodes: impl Iterator<Item = (&'a str, &'a [String])>) -> (Vec<v1::NodeWarning>, u64) {
    let ranked = nodes.flat_map(|(node, texts)| texts.iter().enumerate().map(move |(rank, text)| (rank, node, text)));
    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort_by_key(|(rank, ..)| *rank);
    let omitted = ranked.len().saturating_sub(MAX_WARNINGS) as u64;
    let listed = ranked.into_iter().take(MAX_WARNINGS);
    (listed.map(|(_, node, text)| v1::NodeWarning { node: node.to_owned(), text: text.clone() }).collect(), omitted)
}

impl StoreSlot {
    /// Replaces the warnings of this node at the leader. Returns false if no leader takes the warnings.
    pub fn post_warnings(&self, warnings: Vec<String>) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Some(store) = self.get() else { return false };
            if store.leads() {
                self.board.post(store.id(), warnings);
                return true;
            }
            let Some((leader, mut client)) = leader_client(&store) else { return false };
            let request = store.channels().request(leader, v1::PostWarningsRequest { warnings });
            matches!(timeout(ANSWER_TIMEOUT, client.post_warnings(request)).await, Ok(Ok(_)))
        })
    }

    /// Returns the warnings of the other nodes. Returns `None` if no leader answers, or the leader's version has no
    /// board.
    pub fn warnings_of_others(&self) -> BoxFuture<'_, Option<v1::ListWarningsResponse>> {
        Box::pin(async move {
            let store = self.get()?;
            if store.leads() {
                return Some(self.board.list(&store, store.id()));
            }
            let (leader, mut client) = leader_client(&store)?;
            let request = store.channels().request(leader, v1::ListWarningsRequest {});
            Some(timeout(ANSWER_TIMEOUT, client.list_warnings(request)).await.ok()?.ok()?.into_inner())
        })
    }
}

fn leader_client(store: &Store) -> Option<(u64, WarningBoardClient<Link>)> {
    let status = store.raft_status();
    let leader = status.leader?;
    let link = store.channels().to(leader, status.membership.get_node(&leader)?, Purpose::Control).ok()?;
    Some((leader, WarningBoardClient::new(link)))
}

/// Server side of the board.
#[derive(Debug, Clone)]
pub(super) struct BoardService(pub(super) StoreSlot);

#[tonic::async_trait]
impl v1::warning_board_server::WarningBoard for BoardService {
    async fn post_warnings(
        &self,
        request: Request<v1::PostWarningsRequest>,
    ) -> Result<Response<v1::PostWarningsResponse>, Status> {
        self.0.current_member(&request).await?;
        self.0.board.post(Caller::of(request.metadata())?.from, request.into_inner().warnings);
        Ok(Response::new(v1::PostWarningsResponse {}))
    }

    async fn list_warnings(
        &self,
        request: Request<v1::ListWarningsRequest>,
    ) -> Result<Response<v1::ListWarningsResponse>, Status> {
        let store = self.0.current_member(&request).await?;
        Ok(Response::new(self.0.board.list(&store, Caller::of(request.metadata())?.from)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_many_warnings_hides_no_other_node() {
        let (many, one) = (vec!["noisy".to_owned(); MAX_WARNINGS], vec!["quiet".to_owned()]);
        let (listed, omitted) = select([("h1", many.as_slice()), ("h2", &one)].into_iter());
        assert_eq!((listed.len(), omitted), (MAX_WARNINGS, 1));
        assert_eq!(listed[1], v1::NodeWarning { node: "h2".into(), text: "quiet".into() });
    }

    #[test]
    fn a_large_cluster_has_a_limited_list() {
        let one = ["warning".to_owned()];
        let (listed, omitted) = select(std::iter::repeat_n(("host", one.as_slice()), 1000));
        assert_eq!((listed.len(), omitted), (MAX_WARNINGS, 980));
    }
}
