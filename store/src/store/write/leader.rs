//! Last step of a write: the leader puts the command into the log, or refuses the command.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::route::Proposed;
use super::watermark::Watermark;
use crate::codec::encode_entry;
use crate::model::entry::Entry;
use crate::model::log_index::LogIndex;
use crate::model::rejection::Rejection;
use crate::model::time::Timestamp;
use crate::raft::node::WriteError;
use crate::store::contact::Contact;
use crate::store::health::disk_space::DiskSpaceWatch;
use crate::store::read::Reader;
use crate::store::{DiskLevel, LocalNode, StoreOptions};

/// Writes commands to the log while this member leads.
pub(crate) struct LeaderWriter {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    reader: Arc<Reader>,
    disk_space: DiskSpaceWatch,
    watermark: Arc<Watermark>,
    clock: fn() -> Timestamp,
}

impl LeaderWriter {
    pub(crate) fn new(
        options: &StoreOptions,
        contact: &Arc<Contact>,
        reader: &Arc<Reader>,
        disk_space: &DiskSpaceWatch,
        watermark: &Arc<Watermark>,
    ) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            reader: Arc::clone(reader),
            disk_space: disk_space.clone(),
            watermark: Arc::clone(watermark),
            clock: options.clock,
        }
    }

    /// Proposes the command as the leader, with the leader's time. If an earlier attempt may still reach the log
    /// (`may_reach_log`), even a command that would be refused goes into the log. The stored answer then prevents the
    /// earlier attempt from being applied later.
    pub(crate) async fn propose(&self, entry: Entry, may_reach_log: &AtomicBool) -> Proposed {
        let disk_space = self.disk_space.get();
        if disk_space.level != DiskLevel::Ample {
            let me = self.local.id();
            let name = self.local.state().node_with_raft_id(me).map_or_else(String::new, |node| node.name.clone());
            return Proposed::DiskFull(format!("node {name}: {}", disk_space.text()));
        }
        let Some(consensus) = self.local.consensus() else { return Proposed::NotLeader };

        let entry = Entry { time: (self.clock)(), settled: self.watermark.index(), ..entry };
        if !may_reach_log.load(Ordering::Relaxed)
            && let Some((index, refusal)) = self.certain_refusal(&entry).await
        {
            return Proposed::Done { index, result: Box::new(Err(refusal)) };
        }

        let earlier_may_reach_log = may_reach_log.swap(true, Ordering::Relaxed);
        match consensus.raft.write(encode_entry(&entry)).await {
            Ok((index, result)) => Proposed::Done { index, result: Box::new(result) },
            Err(WriteError::Unknown) => Proposed::Unknown,
            Err(WriteError::NotLeader) => {
                may_reach_log.store(earlier_may_reach_log, Ordering::Relaxed);
                Proposed::NotLeader
            }
            Err(WriteError::Stopped(error)) => {
                Proposed::Stopped(self.contact.stopped().unwrap_or_else(|| error.to_string()))
            }
        }
    }

    /// Returns the refusal of a command that needs no log entry, and the index of the state that refuses the command.
    /// The state contains every entry that was in the log when the command arrived, and every write that was
    /// acknowledged before. Returns `None` if the command may be accepted, or if this member may no longer lead. The
    /// log entry decides then.
    async fn certain_refusal(&self, entry: &Entry) -> Option<(LogIndex, Rejection)> {
        self.local.state().refusal(entry)?;

        let on_newest_state = async {
            let last = self.local.raft_status().last_index;
            let confirmed = self.reader.read_index_here().await?;
            self.reader.wait_applied(last.max(confirmed)).await;

            let state = self.local.state();
            Some((state.applied_index, state.refusal(entry)?))
        };
        tokio::select! {
            biased;
            // Stop waiting after a change of leader: a new leader may truncate the end of the log.
            () = self.local.other_leader(self.local.id().0) => None,
            refused = on_newest_state => refused,
        }
    }
}
