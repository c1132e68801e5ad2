//! Server side of a snapshot transfer. Any sender can resume an interrupted transfer, because snapshots of the same
//! entries have identical bytes.

use std::sync::Arc;

use pontoon_proto::v1;
use pontoon_proto::v1::snapshot_chunk::Part;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tonic::{Status, Streaming};

use crate::disk::snapshot::{Incoming, SnapshotDir, SnapshotError, SnapshotFile};
use crate::rt;

/// Partly received snapshot.
#[derive(Debug)]
struct PartialSnapshot {
    header: v1::SnapshotHeader,
    incoming: Incoming,
}

/// Current transfer, if any. The lock is held while the sender is connected.
#[derive(Debug, Clone, Default)]
pub(crate) struct SnapshotArrival(Arc<Mutex<Option<PartialSnapshot>>>);

impl SnapshotArrival {
    /// Returns how many bytes of a snapshot have been received.
    pub(crate) async fn bytes_of(&self, header: v1::SnapshotHeader) -> u64 {
        let (partial, header) = (self.0.lock().await, without_vote(header));
        partial.as_ref().filter(|partial| partial.header == header).map_or(0, |partial| partial.incoming.data_bytes())
    }

    /// Receives a snapshot until the file is complete and on disk. The received part of an interrupted transfer is
    /// kept.
    ///
    /// # Errors
    ///
    /// The transfer ends too early, does not match the header, or cannot be written.
    pub(crate) async fn receive(
        &self,
        snapshots: &SnapshotDir,
        header: v1::SnapshotHeader,
        mut chunks: Streaming<v1::SnapshotChunk>,
    ) -> Result<SnapshotFile, Status> {
        let (mut partial, header) = (self.0.clone().lock_owned().await, without_vote(header));
        if partial.as_ref().is_none_or(|partial| partial.header != header) {
            *partial = Some(begin(snapshots, &header)?);
        }
        while let Some(chunk) = chunks.message().await? {
            let Some(Part::Data(data)) = chunk.part else {
                return Err(Status::invalid_argument("a snapshot must have only one header"));
            };
            partial = append(partial, chunk.offset, data).await?;
        }
        let arrived = partial.as_ref().map_or(0, |partial| partial.incoming.data_bytes());
        if arrived != header.size {
            let message = format!("the snapshot has {} bytes, but only {arrived} bytes arrived", header.size);
            return Err(Status::data_loss(message));
        }
        let Some(whole) = partial.take() else { return Err(Status::internal("the snapshot is missing")) };
        let finished = rt::spawn_blocking(|| whole.incoming.finish()).await;
        finished.map_err(|error| Status::unavailable(error.to_string()))?.map_err(|error| unwritten(&error))
    }
}

/// Removes the sender's vote, so that the headers of one snapshot from different senders are equal.
fn without_vote(header: v1::SnapshotHeader) -> v1::SnapshotHeader {
    v1::SnapshotHeader { vote: None, ..header }
}

fn begin(snapshots: &SnapshotDir, header: &v1::SnapshotHeader) -> Result<PartialSnapshot, Status> {
    let incoming = snapshots.receive(header.clone()).map_err(|error| unwritten(&error))?;
    Ok(PartialSnapshot { header: header.clone(), incoming })
}

/// Appends data to the snapshot. The write is completed even if the caller is cancelled.
async fn append(
    mut partial: OwnedMutexGuard<Option<PartialSnapshot>>,
    offset: u64,
    data: Vec<u8>,
) -> Result<OwnedMutexGuard<Option<PartialSnapshot>>, Status> {
    let write = move || -> Result<_, Status> {
        let Some(PartialSnapshot { header, incoming }) = partial.as_mut() else {
            return Err(Status::internal("the snapshot is missing"));
        };
        let (arrived, end) = (incoming.data_bytes(), offset + data.len() as u64);
        if offset != arrived || end > header.size {
            let message = format!("bytes {offset} to {end} of a snapshot of {} come after byte {arrived}", header.size);
            return Err(Status::out_of_range(message));
        }
        if let Err(error) = incoming.append(&data) {
            // The file may end with a part of the data, so the transfer must start again.
            *partial = None;
            return Err(unwritten(&error));
        }
        Ok(partial)
    };
    rt::spawn_blocking(write).await.map_err(|error| Status::unavailable(error.to_string()))?
}

fn unwritten(error: &SnapshotError) -> Status {
    Status::internal(crate::error_chain(error))
}
