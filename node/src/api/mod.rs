//! The admin API. Translates requests to reads and commands, and results to messages.

pub(crate) mod access;
pub(crate) mod address;
pub mod admin;
pub mod cluster;
pub(crate) mod connections;
pub mod doctor;
mod encryption;
pub mod endpoint;
pub(crate) mod events;
pub(crate) mod exposure;
mod firewall;
pub(crate) mod health;
pub(crate) mod inquiry;
pub mod name;
pub mod network;
pub mod node;
mod ping;
pub(crate) mod policy;
pub(crate) mod service;
pub mod status;
pub mod stopped;
pub mod token;
pub(crate) mod voting;
pub(crate) mod warnings;
pub mod watch;
pub(crate) mod why;

use std::net::SocketAddr;

use pontoon_proto::v1;
use pontoon_rules::verdict::Reach;
use pontoon_store::model::id::RaftId;
use pontoon_store::model::object::Node;
use pontoon_store::model::state::State;
use pontoon_store::model::time::millis;
use pontoon_store::{RollbackStatus, StoreStatus};

use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;

/// Converts nodes to API messages, with their roles and their answers to this node.
fn members<'a>(
    own: &Member,
    reach: &Reach<'_>,
    status: &StoreStatus,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Vec<v1::Member> {
    let (plain, tunnels) = (&own.monitors.probes.results, &own.monitors.tunnels.results);
    let (round_trips, unreached) = (plain.round_trips(), &plain.unreached() | &tunnels.unreached());
    let convert = |node: &Node| {
        let (mut member, outage) = (member(node, status), reach.outages.get(&node.id).copied());
        let runs = !reach.is_down(node) && outage.is_none();
        if let Some(shown) = member.node.as_mut().filter(|_| reach.is_down(node)) {
            shown.set_state(v1::NodeState::Down);
        }
        member.set_outage(outage.map_or(v1::Outage::Unspecified, Into::into));
        member.unreached = runs && unreached.contains(&node.id);
        member.round_trip_us = round_trips.get(&node.id).filter(|_| runs).copied().map(ping::micros);
        member
    };
    nodes.into_iter().map(convert).collect()
}

/// Converts a node to an API message, and adds its role in the Raft membership.
fn member(node: &Node, status: &StoreStatus) -> v1::Member {
    let peer = status.members.get(&node.raft_id);
    let observer = status.observers.get(&node.raft_id);
    v1::Member {
        node: Some(node.into()),
        voter: status.voters.contains(&node.raft_id),
        leader: status.leader == Some(node.raft_id),
        matched_index: peer.and_then(|p| p.matched_index).or(observer.map(|(_, index)| *index)).unwrap_or_default().0,
        heard_ms: peer.and_then(|peer| peer.heard).or(observer.map(|(age, _)| *age)).map(millis),
        observer: peer.is_none(),
        missing: missing(node.raft_id, status),
        standing: standing(node, status).into(),
        ..v1::Member::default()
    }
}

fn standing(node: &Node, status: &StoreStatus) -> v1::Standing {
    match &status.standing {
        _ if status.rewound.contains(&node.raft_id) => v1::Standing::Older,
        _ if node.raft_id != status.raft_id => v1::Standing::Unspecified,
        RollbackStatus::Sound | RollbackStatus::Alone { .. } => v1::Standing::Unspecified,
        RollbackStatus::Waiting { .. } | RollbackStatus::CatchingUp { .. } => v1::Standing::Waiting,
        RollbackStatus::Rewound { .. } => v1::Standing::Older,
    }
}

/// Returns the number of log entries that a node lacks, if the node's replica does not advance. Otherwise returns 0.
fn missing(node: RaftId, status: &StoreStatus) -> u64 {
    let own = status.standstill.filter(|_| node == status.raft_id).map(|standstill| standstill.missing());
    own.or(status.standing_still.get(&node).copied()).unwrap_or_default()
}

/// Returns the addresses of the cluster's nodes. The address of `member` comes first.
fn addresses(state: &State, member: &Member) -> impl Iterator<Item = SocketAddr> {
    let own = state.nodes.get(&member.node()).into_iter();
    let others = state.nodes.values().filter(|node| node.id != member.node());
    own.chain(others).map(|node| node.advertise)
}

/// Runs a request in its own task, so that a disconnected client cannot interrupt the request halfway.
async fn to_the_end<T: Send + 'static>(
    request: impl Future<Output = Result<T, DaemonError>> + Send + 'static,
) -> Result<T, DaemonError> {
    tokio::spawn(request).await.unwrap_or_else(|error| {
        let message = format!("the request was interrupted: {error}");
        Err(DaemonError::new(ErrorKind::Internal, message, "see the log of pontoond"))
    })
}
