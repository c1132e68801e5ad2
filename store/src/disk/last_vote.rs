//! Record of the last vote and log entry that a member has confirmed to its peers. The record is outside the data
//! folder, and reveals an outdated data folder.
//!
//! The record survives a restart of the daemon, and the restoration of the data folder from a copy. A restart of the
//! host removes the record, so the record needs no `fsync`.

use std::fmt;
use std::io;

use super::wal::Identity;
use crate::model::confirmed::{Confirmed, Leader};
use crate::model::log_index::LogIndex;

/// Size of a record, in bytes: cluster (16), Raft id (8), vote (16), leader of the last entry (16), its index (8),
/// CRC-32C (4).
const RECORD_BYTES: usize = 68;

/// Storage for the record. The storage must outlive the daemon's process, but not a restart of the host.
pub trait LastVoteRecord: fmt::Debug + Send + Sync {
    /// Reads the record. `None`: no record since the host's last start.
    ///
    /// # Errors
    ///
    /// The storage cannot be read.
    fn read(&self) -> io::Result<Option<Vec<u8>>>;

    /// Replaces the record atomically: a reader gets the old record or the new record.
    ///
    /// # Errors
    ///
    /// The storage cannot be written.
    fn write(&self, record: &[u8]) -> io::Result<()>;

    /// Removes the record after a failed write, because an outdated record would accept an outdated data folder.
    ///
    /// # Errors
    ///
    /// The storage cannot be written.
    fn clear(&self) -> io::Result<()>;
}

pub(crate) fn encode(identity: Identity, confirmed: Confirmed) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    record[..16].copy_from_slice(&identity.cluster.0.to_le_bytes());
    let Confirmed { vote, made_by, index } = confirmed;
    let numbers = [identity.raft_id.0, vote.term, vote.raft_id, made_by.term, made_by.raft_id, index.0];
    let (places, _) = record[16..].as_chunks_mut();
    for (place, number) in places.iter_mut().zip(numbers) {
        *place = number.to_le_bytes();
    }
    let crc = crc32c::crc32c(&record[..RECORD_BYTES - 4]);
    record[RECORD_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    record
}

/// Reads a record. `None`: the record is damaged or belongs to another member.
pub(crate) fn decode(identity: Identity, record: &[u8]) -> Option<Confirmed> {
    let record: &[u8; RECORD_BYTES] = record.try_into().ok()?;
    let number = |at: usize| {
        let place = &record[16 + 8 * at..24 + 8 * at];
        place.iter().rev().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte))
    };
    let leader = |at| Leader { term: number(at), raft_id: number(at + 1) };
    let confirmed = Confirmed { vote: leader(1), made_by: leader(3), index: LogIndex(number(5)) };
    (encode(identity, confirmed) == *record).then_some(confirmed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::{ClusterId, RaftId};

    #[test]
    fn a_record_is_read_by_its_own_member_alone_and_only_whole() {
        let identity = Identity { cluster: ClusterId(0x5eed), raft_id: RaftId(7) };
        let leader = |term, raft_id| Leader { term, raft_id };
        let confirmed = Confirmed { vote: leader(9, 3), made_by: leader(8, u64::MAX), index: LogIndex(1 << 40) };
        let record = encode(identity, confirmed);
        assert_eq!(decode(identity, &record), Some(confirmed));
        assert_eq!(decode(Identity { raft_id: RaftId(8), ..identity }, &record), None);
        assert_eq!(decode(Identity { cluster: ClusterId(1), ..identity }, &record), None);
        assert_eq!(decode(identity, &record[..RECORD_BYTES - 1]), None);
        for at in 0..RECORD_BYTES {
            let mut damaged = record;
            damaged[at] ^= 1;
            assert_eq!(decode(identity, &damaged), None, "byte {at}");
        }
    }
}
