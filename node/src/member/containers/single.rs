//! Asks the other hosts about the rivals of this host's containers with the label `pontoon.single`.
//! [`pontoon_rules::containers::single`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, stream};
use pontoon_proto::v1;
use pontoon_rules::cluster::hosts::{MAX_TESTS, Outage};
use pontoon_rules::containers::labels::keys::SINGLE_LABEL;
use pontoon_rules::containers::single::{Roles, Round};
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Endpoint;
use pontoon_store::tasks::Task;
use pontoon_store::{StoreSlot, rt};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{HostTable, sharing};
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::monitors::hosts;
use crate::periodic::{PERIOD, Periodic, changed, repeat};

/// Maximum time for another node's answer, and the maximum delay of a start.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes that are asked at a time.
const MAX_CALLS: usize = 64;
/// Interval of the rounds while a container is on its way to serving, and of the calls to an absent host.
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
/// Interval of the rounds at other times.
const INTERVAL: Duration = Duration::from_secs(2);
/// Time for which a removed container keeps its role. `docker compose down` does not tell whether an `up` follows.
const REMOVAL_GRACE: Duration = Duration::from_secs(15);

/// Answers of other nodes.
type Answers = BTreeMap<NodeId, Vec<v1::Rival>>;

impl HostTable<'_> {
    /// Returns the roles of this host's containers.
    pub(crate) fn roles(self) -> Arc<Roles> {
        self.member.containers.roles.current()
    }

    /// Returns the rivals that this node knows, for the answer to another node.
    pub(crate) fn rivals(self) -> Vec<v1::Rival> {
        self.roles().answer(&self.member.view(), self.member.node())
    }

    /// Changes the roles, and writes them to disk and into the rows. A full disk keeps no role from its row.
    async fn change_roles(self, change: impl FnOnce(&mut Roles)) -> Result<(), DaemonError> {
        let file = &self.member.containers.roles;
        file.change(change);
        let saved = file.save().await;

        if self.exists() {
            self.change(|_, _| ()).await?;
        }
        saved
    }

    /// Changes the roles with the answers of a round.
    async fn conclude(self, answers: Answers, change: impl FnOnce(&mut Roles, &Round<'_>)) -> Result<(), DaemonError> {
        let outages = self.member.paths().outages();
        {
            let state = self.member.view();
            let round = Round::new(&state, self.member.node(), &outages, answers);
            self.member.containers.roles.change(|roles| change(roles, &round));
        }
        self.change_roles(|_| ()).await
    }
}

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
        self.end_removed();
        play_round(&self.member, &self.slot).await?;

        let roles = self.member.table().roles();
        if roles.is_empty() {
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
    fn end_removed(&mut self) {
        let details = self.member.local_endpoints.details();
        let has_docker = || self.member.view().engine_networks.keys().any(|(_, node)| *node == self.member.node());
        let knows_all = details.has_answered() || (self.member.containers.has_runtime.initialized() && !has_docker());
        let missing = knows_all.then(|| self.member.table().roles().missing(&details));

        let since = |name: &String| self.missing.get(name).copied().unwrap_or_else(Instant::now);
        self.missing = missing.into_iter().flatten().map(|name| (name.clone(), since(&name))).collect();

        for (name, _) in self.missing.extract_if(.., |_, since| since.elapsed() >= REMOVAL_GRACE) {
            self.member.containers.roles.change(|roles| roles.end(&name));
        }
    }
}

/// Follows the table, asks the other hosts if necessary, and decides.
async fn play_round(member: &Member, slot: &StoreSlot) -> Result<(), DaemonError> {
    let Some(table) = member.table().get() else { return Ok(()) };

    // The second write repeats the first, and reports a failure.
    let _ = member.table().change_roles(|roles| roles.follow(&table)).await;
    let asked = member.table().roles();

    if asked.has_new() {
        test_living_rivals(member, slot).await;
    }
    let answers = if asked.needs_answers() { ask(member, slot, &asked).await } else { Answers::new() };
    member.table().conclude(answers, |roles, round| roles.decide(&asked, round)).await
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

/// Asks the nodes that can run or know a rival. A node with a known outage delays nothing.
async fn ask(member: &Member, slot: &StoreSlot, roles: &Roles) -> Answers {
    let outages = member.paths().outages();
    let uninformed = roles.uninformed();
    let nodes = roles.nodes_to_ask(&member.view(), member.node());

    let mut calls = Vec::new();
    for node in nodes.into_iter().filter(|node| !outages.contains_key(node)) {
        let rows = uninformed.get(&node).map(|missed| slot.inquire(node, rows_for(member, missed), ANSWER_TIMEOUT));
        let rivals = slot.call(node, &v1::ListRivalsRequest {}, ANSWER_TIMEOUT);

        calls.push(async move {
            // An answer counts as proof that the node has the rows.
            if let Some(rows) = rows {
                rows.await.ok()?;
            }
            // A daemon without the method knows no roles, and the view has its containers.
            Some((node, rivals.await.ok()?.unwrap_or_default().rivals))
        });
    }

    let answers: Vec<_> = stream::iter(calls).buffer_unordered(MAX_CALLS).collect().await;
    answers.into_iter().flatten().collect()
}

/// Returns an inquiry with this node's rows on the networks whose new holder a node may have missed.
fn rows_for(member: &Member, missed: &BTreeSet<NetworkId>) -> v1::InquireRequest {
    let unreported = missed.iter().filter_map(|network| sharing::rows_on(member, *network)).collect();
    v1::InquireRequest { unreported, ..v1::InquireRequest::default() }
}

/// Sends the rows of a new holder to the hosts that have missed it. A host that is only cut off lets its own clients
/// write to the old holder until the rows arrive. The calls overlap, because TCP repeats a lost first packet too late.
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
        for (node, networks) in uninformed.iter().filter(|(node, _)| may_be_cut_off(node)).take(MAX_TESTS) {
            calls.push(slot.inquire(*node, rows_for(member, networks), ANSWER_TIMEOUT));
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
pub(crate) async fn choose(member: &Member, slot: &StoreSlot, name: &str) -> Result<(), DaemonError> {
    let answers = ask(member, slot, &member.table().roles()).await;
    member.table().conclude(answers, |roles, round| roles.choose(name, round)).await?;

    let end = Instant::now() + 3 * ANSWER_TIMEOUT;
    while !member.table().roles().serves(name) && Instant::now() < end {
        sleep(SHORT_INTERVAL).await;
    }

    // The task may have changed the role, and not yet the rows.
    member.table().change_roles(|_| ()).await?;
    member.reconciler.pass_for([]).await?;
    Ok(())
}
