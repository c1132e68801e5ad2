//! Asks the other hosts about the rivals of this host's containers.
//! [`pontoon_rules::containers::single`] decides.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join;
use futures::stream::FuturesUnordered;
use pontoon_proto::v1;
use pontoon_rules::cluster::hosts::{MAX_TESTS, Outage};
use pontoon_rules::containers::single::{self, Roles, Round};
use pontoon_store::model::id::NodeId;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::rejection::Reason;
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::Task;
use pontoon_store::{StoreSlot, rt};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::removals;
use super::rivals::{self, ANSWER_TIMEOUT, Answers};
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::peers::hosts;
use crate::periodic::{PERIOD, Periodic, changed, repeat};

/// Interval of the rounds while a container is on its way to serving, and of the calls to an absent host.
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
/// Interval of the rounds at other times.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the member stops.
pub(crate) async fn run(member: Arc<Member>, slot: StoreSlot, task: Task) {
    let keeper =
        RoleKeeper { member: member.clone(), slot: slot.clone(), changes: member.changes(), rivals: Vec::new() };
    member.unless_stopped(async { tokio::join!(repeat(task, keeper), call_absent_hosts(&member, &slot)) }).await;
}

/// The task that keeps the roles current.
struct RoleKeeper {
    member: Arc<Member>,
    slot: StoreSlot,
    changes: rt::watch::Receiver<LogIndex>,
    /// The known rivals at the begin of the latest run.
    rivals: Vec<v1::Rival>,
}

impl Periodic for RoleKeeper {
    const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        self.rivals = self.member.table().rivals();
        let answers = play_round(&self.member, &self.slot, Roles::needs_answers).await?;

        let roles = self.member.table().roles();
        if roles.is_undecided() {
            // The leader notes only the hosts that it cannot reach itself.
            let asked = roles.nodes_to_ask(&self.member.view(), self.member.node());
            hosts::test_new(&self.member, asked.into_iter().filter(|node| !answers.contains_key(node))).await;
        }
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

/// Follows the table, asks the other hosts if necessary, and decides. Returns the answers.
async fn play_round(member: &Member, slot: &StoreSlot, must_ask: fn(&Roles) -> bool) -> Result<Answers, DaemonError> {
    let table = member.table();
    table.follow_rows().await?;
    removals::end_roles(member).await?;

    let asked = table.roles();
    let answers = if must_ask(&asked) { rivals::ask(member, slot).await } else { Answers::new() };

    let details = member.local_endpoints.details();
    let decision = |roles: &mut Roles, round: &Round<'_>| {
        roles.note_all_paths(&details);
        roles.decide(&asked, round);
        roles.record_time(round, wall_clock());
    };
    conclude(member, &answers, decision).await?;
    Ok(answers)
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

/// Decides on a starting container, so that it serves or waits from its first packet, or does not start.
pub(crate) async fn decide_before_start(
    member: &Member,
    slot: &StoreSlot,
    endpoint: &Endpoint,
) -> Result<(), DaemonError> {
    if !single::has_role(&member.view(), endpoint) {
        return Ok(());
    }

    member.table().follow_start(&endpoint.name).await?;
    if !single::may_serve(&member.view(), endpoint) {
        let answers = play_round(member, slot, |_| true).await?;
        let outages = member.paths().outages();
        let roles = member.table().roles();

        let view = member.view();
        if let Some(refusal) = roles.refusal(&endpoint.name, &Round::of(&view, member.node(), &outages, &answers)) {
            return Err(DaemonError::new(Reason::EndpointNameTaken, refusal.evidence, refusal.cure));
        }
    }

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
