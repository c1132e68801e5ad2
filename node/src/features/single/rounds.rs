//! Asks the other hosts about the rivals of this host's containers with the label `pontoon.single`.
//! [`pontoon_rules::containers::single`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use pontoon_proto::v1;
use pontoon_rules::cluster::hosts::{MAX_TESTS, Outage};
use pontoon_rules::containers::labels::keys::SINGLE_LABEL;
use pontoon_rules::containers::single::{Roles, Round};
use pontoon_store::model::id::NodeId;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Endpoint;
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::Task;
use pontoon_store::{StoreSlot, rt};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::rivals::{self, ANSWER_TIMEOUT, Answers};
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::peers::hosts;
use crate::periodic::{PERIOD, Periodic, changed, repeat};

/// Interval of the rounds while a container is on its way to serving, and of the calls to an absent host.
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
/// Interval of the rounds at other times.
const INTERVAL: Duration = Duration::from_secs(2);
/// Time for which a removed container keeps its role. `docker compose down` does not tell whether an `up` follows.
const REMOVAL_GRACE: Duration = Duration::from_secs(15);

/// Runs until the member stops.
pub(crate) async fn run(member: Arc<Member>, slot: StoreSlot, task: Task) {
    let keeper = RoleKeeper {
        member: member.clone(),
        slot: slot.clone(),
        changes: member.changes(),
        rivals: Vec::new(),
        missing: BTreeMap::new(),
    };
    member.unless_stopped(async { tokio::join!(repeat(task, keeper), call_absent_hosts(&member, &slot)) }).await;
}

/// The task that keeps the roles current.
struct RoleKeeper {
    member: Arc<Member>,
    slot: StoreSlot,
    changes: rt::watch::Receiver<LogIndex>,
    /// The known rivals at the begin of the latest run.
    rivals: Vec<v1::Rival>,
    /// Names of the containers that the engine no longer has, each with the time of the discovery.
    missing: BTreeMap<String, Instant>,
}

impl Periodic for RoleKeeper {
    const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        self.rivals = self.member.table().rivals();
        self.end_removed().await?;
        play_round(&self.member, &self.slot).await?;

        let roles = self.member.table().roles();
        if roles.is_empty() && !roles.needs_answers() {
            return Ok(PERIOD);
        }
        Ok(if roles.is_undecided() { SHORT_INTERVAL } else { INTERVAL })
    }

    async fn wake(&mut self) {
        while self.member.table().rivals() == self.rivals {
            changed(&mut self.changes).await;
        }
    }
}

impl RoleKeeper {
    /// Ends the roles of the containers that have been gone for [`REMOVAL_GRACE`].
    async fn end_removed(&mut self) -> Result<(), DaemonError> {
        let details = self.member.local_endpoints.details();
        let has_docker = || self.member.view().engine_networks.keys().any(|(_, node)| *node == self.member.node());
        let knows_all = details.has_answered() || (self.member.containers.has_runtime.initialized() && !has_docker());
        let missing = knows_all.then(|| self.member.table().roles().missing(&details));

        let since = |name: &String| self.missing.get(name).copied().unwrap_or_else(Instant::now);
        self.missing = missing.into_iter().flatten().map(|name| (name.clone(), since(&name))).collect();

        for (name, _) in self.missing.iter().filter(|(_, since)| since.elapsed() >= REMOVAL_GRACE) {
            self.member.table().change_roles(|roles| roles.end(name)).await?;
        }
        Ok(())
    }
}

/// Follows the table, asks the other hosts if necessary, and decides.
async fn play_round(member: &Member, slot: &StoreSlot) -> Result<(), DaemonError> {
    let table = member.table();
    table.follow_rows().await?;
    let asked = table.roles();

    if asked.has_new() {
        test_living_rivals(member, slot).await;
    }
    let answers = if asked.needs_answers() { rivals::ask(member, slot).await } else { Answers::new() };

    conclude(member, &answers, |roles, round| {
        roles.decide(&asked, round);
        roles.record_time(round, wall_clock());
    })
    .await
}

/// Changes the roles with the answers of a round.
async fn conclude(
    member: &Member,
    answers: &Answers,
    change: impl FnOnce(&mut Roles, &Round<'_>),
) -> Result<(), DaemonError> {
    for (node, list) in answers {
        member.table().hear(*node, list).await?;
    }

    let outages = member.paths().outages();
    member
        .table()
        .change_roles(|roles| change(roles, &Round::of(&member.view(), member.node(), &outages, answers)))
        .await
}

/// Tests the hosts of rivals again whose daemon has failed. A host that shuts down looks alive for seconds after its
/// end, and a new container that has once waited for a living host waits for good.
async fn test_living_rivals(member: &Member, slot: &StoreSlot) {
    let outages = member.paths().outages();
    let seems_alive = |node: &NodeId| outages.get(node).is_some_and(|outage| *outage != Outage::HostDown);
    let nodes: BTreeSet<NodeId> =
        member.table().rivals().iter().map(|rival| NodeId(rival.node)).filter(seems_alive).collect();

    join_all(nodes.into_iter().take(MAX_TESTS).map(|node| hosts::is_silent(member, slot, node))).await;
}

/// Tells the hosts that have missed a new holder. A host that is only cut off lets its own clients write to the old
/// holder until a call arrives. The calls overlap, because TCP repeats a lost first packet too late.
async fn call_absent_hosts(member: &Member, slot: &StoreSlot) {
    let mut changes = member.changes();
    let mut calls = FuturesUnordered::new();

    loop {
        let uninformed = member.table().roles().uninformed();
        if uninformed.is_empty() {
            calls.clear();
            changed(&mut changes).await;
            continue;
        }

        // A short cut ends before the test of the host does. Calls to a hung daemon would fill its queue.
        let outages = member.paths().outages();
        let may_be_cut_off = |node: &NodeId| outages.get(node).is_none_or(|outage| *outage == Outage::HostDown);
        for (node, networks) in uninformed.into_iter().filter(|(node, _)| may_be_cut_off(node)).take(MAX_TESTS) {
            calls.push(join(rivals::send_rows(member, slot, node, networks), rivals::exchange(member, slot, node)));
        }

        let pause = Instant::now() + SHORT_INTERVAL;
        let _ = timeout_at(pause, async { while calls.next().await.is_some() {} }).await;
        sleep_until(pause).await;
    }
}

/// Decides on a starting container, so that it serves or waits from its first packet. A container without a decision
/// waits.
pub(crate) async fn decide_before_start(
    member: &Member,
    slot: &StoreSlot,
    endpoint: &Endpoint,
) -> Result<(), DaemonError> {
    let table = member.table().current();
    let row = table.holdings.get(&endpoint.network).and_then(|holding| holding.row(endpoint.id));
    if !row.and_then(|row| row.workload.as_ref()).is_some_and(|workload| workload.labels.contains_key(SINGLE_LABEL)) {
        return Ok(());
    }

    // The task continues the round, and shows a failure.
    let _ = timeout(ANSWER_TIMEOUT, play_round(member, slot)).await;
    member.reconciler.pass_for([endpoint.id]).await?;
    Ok(())
}

/// Gives the role of its rivals to a container of this host. Returns when the container serves, or after some rounds.
/// After an error, the roles are as before.
pub(crate) async fn choose(member: &Member, slot: &StoreSlot, name: &str) -> Result<(), DaemonError> {
    let answers = rivals::ask(member, slot).await;
    conclude(member, &answers, |roles, round| roles.choose(name, round)).await?;

    let end = Instant::now() + 3 * ANSWER_TIMEOUT;
    while !member.table().roles().serves(name) && Instant::now() < end {
        sleep(SHORT_INTERVAL).await;
    }

    // The choice is on disk. Only a stopping daemon runs no pass, and the next daemon begins with one.
    let _ = member.reconciler.pass_for([]).await;
    Ok(())
}
