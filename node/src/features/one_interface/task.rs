//! The task that makes the passes for which no request waits. It has sockets and a timer only after a container with one
//! interface has run on the host.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pontoon_store::tasks::{Task, TaskBoard};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::OneInterface;
use super::pass::Extent;
use crate::error::{DaemonError, ErrorKind};
use crate::kernel::gateway_ports::LinkEvents;
use crate::member::Member;
use crate::member::feature::on_thread;
use crate::periodic::changed;

/// Interval of the passes over everything, which repair the changes that cause no event.
const PERIOD: Duration = Duration::from_secs(60);
/// Interval of the passes while Docker sets up a gateway interface of a running container.
const POLL: Duration = Duration::from_millis(50);
/// Delay after a failed pass.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Runs until the member stops. The swaps then stay in the kernel.
pub(super) async fn run(feature: Arc<OneInterface>, member: Arc<Member>, tasks: TaskBoard) {
    let forever = async {
        let _ = member.reconciler.status().wait_for(|status| status.first_pass_done).await;
        if !on_thread(&feature, OneInterface::has_remains).await.unwrap_or(false) {
            wait_for_need(&feature, &member).await;
        }
        let task = tasks.task("one-interface");

        loop {
            match follow(&feature, &member, &task).await {
                Ok(()) => wait_for_need(&feature, &member).await,
                failed => {
                    task.end(failed);
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    };
    member.unless_stopped(forever).await;
}

async fn wait_for_need(feature: &OneInterface, member: &Member) {
    let mut changes = member.changes();
    while !feature.is_needed(member) {
        changed(&mut changes).await;
    }
}

/// Makes passes until no network has the option.
async fn follow(feature: &Arc<OneInterface>, member: &Arc<Member>, task: &Task) -> Result<(), DaemonError> {
    let mut changes = member.changes();
    let mut scans = feature.engine.observed.subscribe();
    let mut status = member.reconciler.status();
    let mut upkeep = interval_at(Instant::now() + PERIOD, PERIOD);
    upkeep.set_missed_tick_behavior(MissedTickBehavior::Delay);

    // The sockets report all later changes. The first pass finds the earlier ones.
    task.begin();
    let links = LinkEvents::open().map_err(deaf)?;
    let alarm = on_thread(feature, |this| Ok(this.progress.lock().host(&this.names)?.alarm()?)).await?;

    let mut extent = Extent::Everything;
    let mut repairs = status.borrow().drift.clone();
    let mut was_lending = false;
    loop {
        let member = member.clone();
        let work = move |this: &OneInterface| {
            this.make_pass(&member, &extent)?;
            let is_retired = this.retire(&member)?;

            let progress = this.progress.lock();
            Ok((!is_retired).then(|| (progress.is_unsettled(), progress.lends_addresses)))
        };
        let waits = on_thread(feature, work).await?;
        task.end(Ok::<(), DaemonError>(()));
        let Some((is_unsettled, is_lending)) = waits else { return Ok(()) };

        // Only a later scan shows that the new engine has restored its containers.
        if is_lending && !std::mem::replace(&mut was_lending, true) {
            drop(scans.borrow_and_update());
        }
        was_lending &= is_lending;

        extent = tokio::select! {
            names = links.changed_names() => names.map_err(deaf)?.map_or(Extent::Everything, Extent::Links),
            event = alarm.changed() => event.map(|()| Extent::HostRules).map_err(deaf)?,
            () = changed(&mut changes) => Extent::View,
            () = feature.wake.notified() => Extent::View,
            () = sleep(POLL), if is_unsettled => Extent::View,
            _ = scans.changed(), if is_lending => Extent::EngineRuns,
            // A repaired interface is a new one, without its swap.
            true = async { status.wait_for(|now| now.drift != repairs).await.is_ok() } => {
                repairs = status.borrow().drift.clone();
                Extent::Everything
            }
            _ = upkeep.tick() => Extent::Everything,
        };
    }
}

fn deaf(error: io::Error) -> DaemonError {
    DaemonError::new(ErrorKind::Kernel, format!("cannot receive the kernel's events: {error}"), "")
}
