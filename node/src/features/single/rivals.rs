//! The calls in which two nodes tell each other of the roles of their containers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use pontoon_proto::v1;
use pontoon_rules::containers::single::RivalList;
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::{NodeMethod, StoreSlot};
use prost::Message;
use tokio::time::timeout;

use super::removals;
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::containers::sharing;

/// Maximum time for another node's answer, and the maximum delay of a start.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes that are asked at a time.
const MAX_CALLS: usize = 64;

/// Answers of other nodes.
pub(super) type Answers = BTreeMap<NodeId, RivalList>;

/// Question and answer of the method `ExchangeRivals`. Only daemons use the method, so no `.proto` file has the message.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ExchangeRivals {
    /// Id of the sending node.
    #[prost(uint64, tag = "1")]
    node: u64,
    /// [`RivalList`] as JSON.
    #[prost(bytes = "vec", tag = "2")]
    list: Vec<u8>,
}

impl NodeMethod for ExchangeRivals {
    const NAME: &str = "ExchangeRivals";
    type Response = Self;
}

impl ExchangeRivals {
    /// Returns this node's message for another node.
    fn to(member: &Member, node: NodeId) -> Self {
        let list = member.table().roles().list_for(&member.view(), member.node(), node);
        Self { node: member.node().0, list: serde_json::to_vec(&list).expect("the list has only numbers and texts") }
    }

    fn list(&self) -> Result<RivalList, DaemonError> {
        serde_json::from_slice(&self.list).map_err(|error| DaemonError::bug(format!("cannot read rivals: {error}")))
    }
}

/// Answers another node. The caller takes the answer as proof that the containers which have lost to it are closed.
pub(crate) async fn answer(member: &Member, question: ExchangeRivals) -> Result<ExchangeRivals, DaemonError> {
    let caller = NodeId(question.node);
    let list = question.list()?;

    // The caller's user may just have deleted a volume here, to start the container there.
    removals::end_roles(member).await?;

    let before = member.table().roles();
    member.table().hear(caller, &list).await?;

    // No pass runs until a peer has confirmed the data folder. The first pass then follows the roles.
    if member.table().roles() != before {
        let _ = timeout(ANSWER_TIMEOUT / 2, member.reconciler.pass_for([])).await;
    }
    Ok(ExchangeRivals::to(member, caller))
}

/// Asks the nodes that can run or know a rival. A node with a known outage delays nothing.
pub(super) async fn ask(member: &Member, slot: &StoreSlot) -> Answers {
    let outages = member.paths().outages();
    let roles = member.table().roles();
    let mut uninformed = roles.uninformed();
    let nodes = roles.nodes_to_ask(&member.view(), member.node());

    let mut calls = Vec::new();
    for node in nodes.into_iter().filter(|node| !outages.contains_key(node)) {
        let missed = uninformed.remove(&node);

        let call = async move {
            // An answer counts as proof that the node has the rows.
            if let Some(networks) = missed {
                send_rows(member, slot, node, networks).await?;
            }
            Some((node, exchange(member, slot, node).await?))
        };
        calls.push(async move { timeout(ANSWER_TIMEOUT, call).await.ok()? });
    }

    let answers: Vec<_> = stream::iter(calls).buffer_unordered(MAX_CALLS).collect().await;
    answers.into_iter().flatten().collect()
}

/// Gives this node's list to another node, and returns that node's list; `None` without an answer.
pub(super) async fn exchange(member: &Member, slot: &StoreSlot, node: NodeId) -> Option<RivalList> {
    let question = ExchangeRivals::to(member, node);
    if let Some(answer) = slot.call(node, &question, ANSWER_TIMEOUT).await.ok()? {
        return answer.list().ok();
    }

    // A daemon without this method too knows no roles, and the view has its containers.
    let answer = slot.call(node, &v1::ListRivalsRequest {}, ANSWER_TIMEOUT).await.ok()?;
    Some(answer.unwrap_or_default().rivals.into())
}

/// Sends this node's rows on the networks whose new holder a node may have missed. `None`: the node has not answered.
pub(super) async fn send_rows(
    member: &Member,
    slot: &StoreSlot,
    node: NodeId,
    networks: BTreeSet<NetworkId>,
) -> Option<()> {
    let unreported = networks.iter().filter_map(|network| sharing::rows_on(member, *network)).collect();
    let request = v1::InquireRequest { unreported, ..v1::InquireRequest::default() };

    slot.inquire(node, request, ANSWER_TIMEOUT).await.ok().map(drop)
}
