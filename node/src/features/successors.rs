//! Finds the containers of this host that run beside a container with their name on another host. Such a container
//! never gets the traffic for the other one's address. [`pontoon_rules::containers::former`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use pontoon_proto::v1::InquireRequest;
use pontoon_rules::containers::former::{self, Peers};
use pontoon_rules::containers::table::Event;
use pontoon_store::model::id::{EndpointId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Endpoint;
use pontoon_store::rt::{sleep, watch};

use crate::error::{DaemonError, unless_over};
use crate::member::Member;
use crate::member::feature::{Feature, Start};
use crate::member::peers::{hosts, returns};
use crate::member::tasks::Tasks;
use crate::periodic::{Periodic, changed};

/// Maximum time for the answer of another host. The test of a dead host takes as long.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum number of hosts that are asked about one container. One running container suffices.
const MAX_ASKED: usize = 4;
/// Least time between two searches.
const PAUSE: Duration = Duration::from_millis(200);
/// Interval of the searches without a change. The return of a host need not change the view.
const INTERVAL: Duration = Duration::from_secs(2);

/// The feature.
pub(crate) struct Successors;

#[tonic::async_trait]
impl Feature for Successors {
    fn start(self: Arc<Self>, member: &Arc<Member>, tasks: &mut Tasks) {
        let search = PeerSearch { member: member.clone(), changes: member.changes() };
        tasks.with_engine(move |tasks| tasks.repeat("successors", search));
    }

    async fn before_first_packet(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        // The task repeats a failed write, and shows the failure.
        if has_peer(member, start.endpoint).await {
            let _ = mark(member, start.endpoint).await;
        }
        Ok(())
    }
}

/// The task for the containers that have started first, and for the hosts that meet again.
struct PeerSearch {
    member: Arc<Member>,
    changes: watch::Receiver<LogIndex>,
}

impl Periodic for PeerSearch {
    async fn run(&mut self) -> Result<Duration, DaemonError> {
        self.changes.borrow_and_update();
        let member = &self.member;

        let suspects: Vec<Endpoint> = {
            let absent = absent_hosts(member);
            let view = member.view();
            let running = view.containers_of_node(member.node()).filter(|own| own.is_placed());
            running.filter(|own| former::peers(&view, own, &absent) != Peers::None).cloned().collect()
        };

        for own in suspects {
            // After a boot, the table still has the containers that ran before.
            if has_peer(member, &own).await && returns::not_running(member, vec![own.id.0]).await?.is_empty() {
                mark(member, &own).await?;
            }
        }
        Ok(INTERVAL)
    }

    async fn wake(&mut self) {
        sleep(PAUSE).await;
        changed(&mut self.changes).await;
    }
}

fn absent_hosts(member: &Member) -> BTreeSet<NodeId> {
    let paths = member.paths();
    &*paths.dead_hosts() | &paths.doubts().unconfirmed
}

/// Returns whether a container of this host, which has no mark yet, is no replacement of the containers with its name.
async fn has_peer(member: &Member, own: &Endpoint) -> bool {
    let absent = absent_hosts(member);
    let peers = former::peers(&member.view(), own, &absent);

    match peers {
        Peers::None => false,
        Peers::Certain => true,
        Peers::IfRunning(others) => {
            let answers = others.into_iter().take(MAX_ASKED).map(|(node, endpoint)| runs(member, node, endpoint));
            join_all(answers).await.contains(&true)
        }
    }
}

/// Returns whether a container of another host runs. The view can lag, and the host may have died a moment ago.
async fn runs(member: &Member, node: NodeId, endpoint: EndpointId) -> bool {
    let request = InquireRequest { running: vec![endpoint.0], ..InquireRequest::default() };
    let inquiry = member.slot.inquire(node, request, ANSWER_TIMEOUT);
    // A simulated host has no sockets.
    let is_silent = async { cfg!(feature = "sim") || hosts::is_silent(member, &member.slot, node).await };

    match join(inquiry, is_silent).await {
        (Ok(answer), _) => answer.not_running.is_empty(),
        // Containers outlast their daemon.
        (Err(_), is_silent) => !is_silent,
    }
}

async fn mark(member: &Member, own: &Endpoint) -> Result<(), DaemonError> {
    let workload = former::marked_as_peer(&member.view(), own);
    unless_over(member.table().record(own.network, Event::Labelled(workload)).await)
}
