//! openraft's log storage, based on the write-ahead log. All entries that are not purged are also in memory.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{OptionalSend, RaftTypeConfig};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use pontoon_proto::v1;
use prost::Message;
use tokio::sync::oneshot;

use super::confirmations::Confirmations;
use super::convert;
use super::types::{LogEntry, LogId, Payload, Types, Vote};
use crate::disk::wal::{Done, Recovered, Wal, Write};
use crate::model::log_index::LogIndex;

/// Approximate maximum size of the entries in one request, in bytes. Well below the limit of a message.
const READ_BYTES: usize = 1 << 20;

/// Log storage. Clones share the log.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    wal: Arc<Wal>,
    memory: Arc<RwLock<Memory>>,
    confirmations: Confirmations,
}

#[derive(Debug, Default)]
struct Memory {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, LogEntry>,
    /// Size of `entries`.
    bytes: usize,
}

impl LogStore {
    /// Creates the storage from a recovered log.
    ///
    /// # Errors
    ///
    /// Another version wrote the log: the contents cannot be decoded although the checksums are correct.
    pub(crate) fn new(wal: Arc<Wal>, recovered: Recovered, confirmations: Confirmations) -> Result<Self, io::Error> {
        let mut memory = Memory {
            vote: recovered.vote.as_deref().map(decode_vote).transpose()?,
            committed: recovered.committed.as_deref().map(decode_log_id).transpose()?,
            purged: recovered.purged.map(|(_, bytes)| decode_log_id(&bytes)).transpose()?,
            ..Memory::default()
        };
        for (index, bytes) in recovered.entries {
            let entry = v1::LogEntry::decode(bytes).map_err(io::Error::other)?;
            memory.entries.insert(index, convert::entry_in(entry).map_err(io::Error::other)?);
        }
        memory.count_bytes();
        if let Some(vote) = &memory.vote {
            confirmations.note_vote(vote);
        }
        confirmations.note_last(memory.last().as_ref());
        Ok(Self { wal, memory: Arc::new(RwLock::new(memory)), confirmations })
    }

    /// Returns the id of the last entry, or of the last purged entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.read().last()
    }

    /// Returns the id of the last purged entry.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.read().purged
    }

    /// Returns the approximate size of the entries in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.read().bytes
    }

    /// Returns the index of the latest entry that is not among the last `bytes` bytes of the log.
    pub(super) fn index_before(&self, mut bytes: usize) -> Option<u64> {
        let memory = self.read();
        let is_beyond = |entry: &&LogEntry| {
            bytes = bytes.saturating_sub(size_of(entry));
            bytes == 0
        };
        memory.entries.values().rev().find(is_beyond).map(|entry| entry.log_id.index)
    }

    /// Returns the entries from an index on.
    pub(crate) fn entries_from(&self, index: LogIndex) -> BTreeMap<LogIndex, LogEntry> {
        self.read().entries.range(index.0..).map(|(index, entry)| (LogIndex(*index), entry.clone())).collect()
    }

    /// Waits until all queued writes are on disk.
    pub(crate) async fn drain(&self) {
        let (sender, receiver) = oneshot::channel();
        // If the receiver is gone or the log is closed, there is nothing to do.
        self.wal.submit(Vec::new(), Some(Box::new(move |_| sender.send(()).unwrap_or(()))));
        let _ = receiver.await;
    }

    /// Waits until the disk has an entry of the log, or a snapshot with the entry.
    pub(super) async fn wait_synced(&self, index: LogIndex) {
        #[cfg(feature = "sim")]
        if crate::rt::sim::Flaw::StateAheadOfLog.is_planted() {
            return;
        }
        if self.confirmations.own().index < index {
            self.drain().await;
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Memory> {
        self.memory.read()
    }

    fn change(&self) -> RwLockWriteGuard<'_, Memory> {
        self.memory.write()
    }

    /// Queues records. After their sync, `confirm` updates the confirmations. `report` then gets the result.
    fn submit(
        &self,
        writes: Vec<Write>,
        confirm: impl FnOnce(&Confirmations) + Send + 'static,
        report: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        let confirmations = self.confirmations.clone();
        let done: Done = Box::new(move |result| {
            if result.is_ok() {
                confirm(&confirmations);
            }
            report(result);
        });
        self.wal.submit(writes, Some(done));
    }

    /// Writes a record and waits for the sync. After the sync, `confirm` updates the confirmations.
    async fn write(
        &self,
        write: Write,
        confirm: impl FnOnce(&Confirmations) + Send + 'static,
    ) -> Result<(), io::Error> {
        let (sender, receiver) = oneshot::channel();
        // The receiver may be gone.
        self.submit(vec![write], confirm, move |result| sender.send(result).unwrap_or(()));
        receiver.await.map_err(|_| io::Error::other("the write-ahead log has ended"))?
    }
}

impl Memory {
    fn count_bytes(&mut self) {
        self.bytes = self.entries.values().map(size_of).sum();
    }

    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<LogEntry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.read().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.read().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        let mut bytes = 0;
        let within = |(_, entry): &(&u64, &LogEntry)| {
            let before = bytes;
            bytes += size_of(entry);
            before == 0 || bytes <= READ_BYTES
        };
        let memory = self.read();
        // A replication stream that is being closed may still read while the log is purged. If the first requested
        // entry is purged, the later entries would leave a gap in the follower's log.
        if !memory.entries.contains_key(&start) {
            return Ok(Vec::new());
        }
        Ok(memory.entries.range(start..end).take_while(within).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let memory = self.read();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let voted = *vote;
        let write = Write::Vote(encode(&convert::vote_out(vote)));
        self.write(write, move |confirmations| confirmations.note_vote(&voted)).await?;
        self.change().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(committed) = committed else { return Ok(()) };
        self.change().committed = Some(committed);
        self.wal.submit(vec![Write::Committed(encode(&convert::log_id_out(&committed)))], None);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.read().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = <Types as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // A slow disk must not let the queue of writes grow without limit.
        self.wal.wait_for_capacity().await;
        let (mut writes, mut last) = (Vec::new(), None);
        {
            let mut memory = self.change();
            for entry in entries {
                last = Some(entry.log_id);
                writes.push(Write::Entry(entry.log_id.index, encode(&convert::entry_out(&entry))));
                memory.bytes += size_of(&entry);
                memory.entries.insert(entry.log_id.index, entry);
            }
        }
        let confirm = move |confirmations: &Confirmations| {
            if last.is_some() {
                confirmations.note_last(last.as_ref());
            }
        };
        self.submit(writes, confirm, move |result| callback.io_completed(result));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        let last = {
            let mut memory = self.change();
            memory.entries.split_off(&from);
            memory.count_bytes();
            memory.last()
        };
        // The confirmations must never name an entry that the disk lacks. An earlier append may finish during the
        // write, so the truncation is recorded twice.
        self.confirmations.note_truncation(last.as_ref());
        let confirm = move |confirmations: &Confirmations| confirmations.note_truncation(last.as_ref());
        self.write(Write::Truncate(from), confirm).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        {
            let mut memory = self.change();
            memory.entries = memory.entries.split_off(&(log_id.index + 1));
            memory.purged = Some(log_id);
            memory.count_bytes();
        }
        let write = Write::Purge(log_id.index, encode(&convert::log_id_out(&log_id)));
        // Raft sends no heartbeat until this function returns, so the function must not wait for the disk.
        self.submit(vec![write], move |confirmations| confirmations.note_covered(Some(&log_id)), drop);
        Ok(())
    }
}

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn decode_vote(bytes: &[u8]) -> Result<Vote, io::Error> {
    let vote = v1::Vote::decode(bytes).map_err(io::Error::other)?;
    convert::vote_in(Some(&vote)).map_err(io::Error::other)
}

fn decode_log_id(bytes: &[u8]) -> Result<LogId, io::Error> {
    let id = v1::LogId::decode(bytes).map_err(io::Error::other)?;
    convert::log_id_in(&id).map_err(io::Error::other)
}

fn size_of(entry: &LogEntry) -> usize {
    match &entry.payload {
        Payload::Normal(data) => data.0.len() + 64,
        Payload::Blank => 64,
        Payload::Membership(membership) => 64 * (1 + membership.nodes().count()),
    }
}
