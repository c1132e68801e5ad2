//! The task that makes the passes for which no request waits. It has sockets and a timer only while the filter exists.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use pontoon_store::tasks::TaskBoard;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::pass::Extent;
use super::{Egress, gateway};
use crate::error::{DaemonError, ErrorKind};
use crate::kernel::gateway_ports::LinkEvents;
use crate::member::Member;
use crate::member::feature::on_thread;
use crate::periodic::changed;

/// Interval of the upkeep, and of the retries of a failed pass.
const PERIOD: Duration = Duration::from_secs(2);
/// Delay before failed sockets are opened again.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Runs until the member stops. The tables then stay in the kernel.
pub(super) async fn run(egress: Arc<Egress>, member: Arc<Member>, tasks: TaskBoard) {
    let forever = async {
        wait_for_need(&egress, &member).await;
        let task = tasks.task("egress");

        loop {
            task.begin();
            let ended = follow(&egress, &member, || task.end(Ok::<(), DaemonError>(()))).await;
            if ended.is_err() {
                task.end(ended);
                sleep(RETRY_DELAY).await;
            }
            wait_for_need(&egress, &member).await;
        }
    };
    member.unless_stopped(join(forever, gateway::confirm_senders(&egress, &member))).await;

    // A pass that has begun must end before `pontoon leave` removes the tables.
    if egress.member_in_need().is_some() {
        let wait = |egress: &Egress| {
            drop(egress.progress.lock());
            Ok(())
        };
        let _ = on_thread(&egress, wait).await;
    }
}

async fn wait_for_need(egress: &Egress, member: &Member) {
    let mut changes = member.changes();
    drop(egress.facts.subscribe().wait_for(Option::is_some).await);

    while egress.member_in_need().is_none() {
        tokio::select! {
            () = changed(&mut changes) => {}
            () = egress.wake.notified() => {}
        }
    }
}

/// Makes passes until the host needs no filter. Calls `on_listening` once the sockets work.
async fn follow(egress: &Arc<Egress>, member: &Arc<Member>, on_listening: impl FnOnce()) -> Result<(), DaemonError> {
    let mut changes = member.changes();
    let mut scans = egress.engine.observed.subscribe();
    let mut upkeep = interval(PERIOD);
    upkeep.set_missed_tick_behavior(MissedTickBehavior::Delay);

    // The sockets report all later changes. The repair and the first pass find the earlier ones.
    let links = LinkEvents::open().map_err(deaf)?;
    let alarm = on_thread(egress, |this| Ok(this.opened(&mut this.writer.lock())?.filter.alarm()?)).await?;
    repair(egress).await;
    on_listening();

    let mut extent = Extent::Ports;
    loop {
        let member = member.clone();
        let work = move |this: &Egress| {
            // The status shows a failure, and the upkeep tries again.
            let _ = this.make_pass(&member, extent);
            this.retire(&member)
        };
        if on_thread(egress, work).await? {
            return Ok(());
        }

        extent = tokio::select! {
            event = links.changed() => event.map(|()| Extent::Ports).map_err(deaf)?,
            event = alarm.changed() => {
                event.map_err(deaf)?;
                repair(egress).await;
                Extent::Ports
            }
            () = egress.wake.notified() => Extent::Ports,
            _ = scans.changed() => Extent::Ports,
            () = changed(&mut changes) => Extent::View,
            _ = upkeep.tick() => Extent::Upkeep,
        };
    }
}

/// After a failure, the next pass over the ports tries again, and reports the error.
async fn repair(egress: &Arc<Egress>) {
    let _ = on_thread(egress, Egress::repair).await;
}

fn deaf(error: io::Error) -> DaemonError {
    DaemonError::new(ErrorKind::Kernel, format!("cannot receive the kernel's events: {error}"), "")
}
