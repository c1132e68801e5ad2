//! Group commit: the writes that arrive while Raft commits a group form the next group. A group needs one sync on each
//! member, one message to each follower, and one apply. A lone write never waits.

use std::time::Duration;

use futures::StreamExt;
use openraft::Raft;
use openraft::raft::{WriteOption, WriteResult};
use tokio::sync::{mpsc, oneshot};

use super::state_machine::StateMachine;
use super::types::{EntryBytes, Types};
use crate::rt::{spawn, timeout};

/// Size at which a group is complete, in bytes.
const GROUP_BYTES: usize = 1 << 20;
/// Maximum time for which a group holds the next group back. With slow disks or distant voters, several groups are
/// therefore in progress.
const MAX_WAIT: Duration = Duration::from_millis(10);

/// Entry, and the channel for its result. The channel closes without a result if Raft has stopped.
pub(super) type Write = (EntryBytes, oneshot::Sender<WriteResult<Types>>);

/// Passes writes to Raft until the queue closes or Raft stops.
pub(super) async fn commit(raft: Raft<Types, StateMachine>, mut queue: mpsc::UnboundedReceiver<Write>) {
    while let Some((first, caller)) = queue.recv().await {
        let (mut bytes, mut entries, mut callers) = (first.0.len(), vec![first], vec![caller]);
        while bytes < GROUP_BYTES
            && let Ok((entry, caller)) = queue.try_recv()
        {
            bytes += entry.0.len();
            entries.push(entry);
            callers.push(caller);
        }
        let Ok(mut results) = raft.client_write_many(entries, WriteOption::default()).await else { return };
        let answered = spawn(async move {
            for caller in callers {
                let Some(Ok(result)) = results.next().await else { return };
                // The caller may have given up.
                let _ = caller.send(result);
            }
        });
        // After the timeout, the task continues alone.
        let _ = timeout(MAX_WAIT, answered).await;
    }
}
