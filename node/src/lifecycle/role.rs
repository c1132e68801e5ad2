//! Role of this node: member of the Raft membership, or observer. The leader decides. For the change, the node opens a
//! new store and restarts its background tasks, as after a restart of the daemon. The kernel keeps its configuration.

use std::sync::Arc;
use std::time::Duration;

use pontoon_store::{NextRole, Store};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::identity::{DataDir, Membership};
use crate::lifecycle;
use crate::member::{Member, WRITE_DEADLINE};

/// Delay before a retry.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum time for pending requests, as long as a write.
pub(super) const REQUESTS_TIMEOUT: Duration = WRITE_DEADLINE;
/// Time for a new member to reach the observer's state. The observer keeps working until then.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Changes the node's role whenever the leader requests another role.
pub(crate) fn follow(daemon: &Arc<Daemon>, member: &Arc<Member>) {
    let daemon = Arc::clone(daemon);
    let member = Arc::clone(member);

    tokio::spawn(async move {
        if member.unless_stopped(member.store().other_role()).await.is_none() {
            return;
        }

        let task = daemon.tasks.task("role");
        loop {
            task.begin();
            // The requested role may have changed since the last attempt.
            let role = member.store().other_role().await;
            let changed = change(&daemon, &member, role).await;
            let failed = changed.as_ref().inspect_err(|error| warn!(%error, "cannot change the role")).is_err();
            task.end(changed);

            // After a success, the new member has a task of its own.
            if !failed || daemon.stop.run_until_cancelled(sleep(RETRY_DELAY)).await.is_none() {
                return;
            }
        }
    });
}

/// Replaces the member with a member in the new role.
async fn change(daemon: &Arc<Daemon>, member: &Arc<Member>, role: NextRole) -> Result<(), DaemonError> {
    // The previous holder of the lock may have taken the node out of its cluster: check the membership again.
    let Some(mut data) = daemon.stop.run_until_cancelled(daemon.data.lock()).await else { return Ok(()) };
    let Some(before) = data.membership().filter(|before| before.node == member.node()) else { return Ok(()) };
    member.check_folder()?;

    let membership = match role {
        NextRole::Member => Membership { observer: false, ..before },
        NextRole::Observer { raft_id } => Membership { observer: true, raft_id, ..before },
    };

    if member.store().observes() && membership.observer {
        // The node stays an observer, but gets another Raft id. Both stores use the same files, so stop the old store
        // first.
        member.stop().await;
    }
    let store = open(daemon, &mut data, member, membership).await?;

    member.end_work().await;
    let new_member = (daemon.start_member)(daemon, membership, store, member.carried_state())?;
    daemon.set_member(Some(new_member.clone()));
    follow(daemon, &new_member);
    info!(
        raft_id = %membership.raft_id,
        observer = membership.observer,
        "the role of this node has changed"
    );

    // Keep the old store open for a while, so that pending requests still get their answers.
    let _ = timeout(REQUESTS_TIMEOUT, daemon.stop.cancelled()).await;
    member.store().clone().shutdown().await;

    let removed = if membership.observer { data.remove_log() } else { data.remove_copy() };
    if let Err(error) = removed {
        warn!(%error, "cannot remove the data of the former role: the data stays until the next start or role change");
    }
    Ok(())
}

/// Opens the store for the new role, and waits until the store can take over.
async fn open(
    daemon: &Daemon,
    data: &mut DataDir,
    member: &Member,
    membership: Membership,
) -> Result<Store, DaemonError> {
    let reached = *member.store().applied().borrow();
    if data.membership() != Some(membership) {
        if !membership.observer {
            // An old log belongs to another Raft id and must not be reused.
            data.remove_log()?;
        }
        data.become_other(membership, member.store().peers(), reached)?;
    }

    let options = lifecycle::options(daemon, data, membership, member.store().requests());
    if membership.observer {
        // The old log is removed later, at the latest at the next start, so that the node cannot vote with the log. If
        // the old store has stopped applying entries, its state must not be reused.
        let is_sound = member.store().status().stopped.is_none();
        let seed = is_sound.then(|| member.replica().clone());
        return Ok(Store::observe(options, seed).await?);
    }

    let store = Store::open(options).await?;
    data.begin()?;
    // The leader sends the log through the peer port, so the port must serve the new store during the wait.
    daemon.slot.set(Some(store.clone()));
    if timeout(CATCH_UP_TIMEOUT, store.applied().wait_for(|applied| *applied >= reached)).await.is_ok() {
        return Ok(store);
    }

    // The node keeps its old role and tries again.
    daemon.slot.set(Some(member.store().clone()));
    store.shutdown().await;
    let message = format!("the leader did not send the log up to index {reached} within {CATCH_UP_TIMEOUT:?}");
    Err(DaemonError::new(ErrorKind::NotCaughtUp, message, "the node tries again by itself"))
}
