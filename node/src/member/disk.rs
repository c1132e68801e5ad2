//! Refusals on a full disk, and after the loss of the data folder. They come before the first effect of a command, so that
//! a failed command changes nothing.

use nix::sys::statvfs::statvfs;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::Command;
use pontoon_store::{DiskLevel, DiskSpace};

use super::Member;
use crate::error::{DaemonError, ErrorKind};
use crate::identity::DataDirError;

/// Advice after the loss of the data folder. The steps depend on the other nodes, so the status has them.
const LOST_FOLDER_HINT: &str = "leave pontoond running, because its memory may have the only copy of the state, and follow \
                                the advice of pontoon status; containers keep their network";

impl Member {
    /// Returns an error if the next start would not find a write, because the data folder or its log is gone.
    pub(crate) fn check_folder(&self) -> Result<(), DaemonError> {
        let gone = match self.folder.check() {
            Err(gone) => gone,
            Ok(()) if self.store.has_lost_log() => DataDirError::Gone { path: self.config.data_dir.clone() },
            Ok(()) => return Ok(()),
        };

        Err(DaemonError::new(ErrorKind::DataDir, format!("{gone}, so this node rejects changes"), LOST_FOLDER_HINT))
    }

    /// Returns the free space if the disk is too full for entries. An observer keeps the entries in memory.
    pub(crate) fn full_disk(&self) -> Option<DiskSpace> {
        let known = self.store.disk_space();

        // The store's own check can be a second old.
        let found = statvfs(&self.containers.folder);
        let free = found.map_or(known.free, |found| found.blocks_available() * found.fragment_size());
        let is_full = known.level == DiskLevel::Full || free < known.reserve / 2;

        (is_full && !self.store.observes()).then_some(DiskSpace { free, level: DiskLevel::Full, ..known })
    }

    /// Returns an error if this node could not apply a report of its containers. The node could then make no further
    /// report, and the other hosts would ignore the rows that it shares instead.
    pub(super) fn check_report(&self) -> Result<(), DaemonError> {
        let leads = || self.store.live_leader() == Some(self.raft_id());
        let Some(space) = self.full_disk().filter(|_| !leads()) else { return Ok(()) };

        let message = format!("cannot report this host's containers: {}", space.text());
        Err(DaemonError::new(ErrorKind::DiskFull, message, "free some space on that disk"))
    }

    /// Returns an error if another node would carry a write out, and this node could not take the result.
    pub(crate) fn check_takes_entries(&self) -> Result<(), DaemonError> {
        let follows = || self.store.live_leader().is_some_and(|leader| leader != self.raft_id());
        let Some(space) = self.full_disk().filter(|_| follows()) else { return Ok(()) };

        let message = format!("this node takes no entries from the leader, and rejects changes: {}", space.text());
        Err(DaemonError::new(ErrorKind::DiskFull, message, "free some space on that disk, or use another node"))
    }

    /// Refuses the write of a user who would get an error after the write has taken effect.
    pub(super) fn check_write(&self, command: &Command, origin: Option<&Origin>) -> Result<(), DaemonError> {
        self.check_folder()?;

        // The store confirms these commands without their entries.
        if matches!(command, Command::MoveNode(_) | Command::RemoveNode { .. }) {
            return Ok(());
        }

        // The writes of the daemon and of its engine keep the deployments of a full host working.
        if origin.is_some_and(is_of_user) { self.check_takes_entries() } else { Ok(()) }
    }
}

/// Returns whether a user has asked for a write, and neither the daemon nor its engine.
pub(super) fn is_of_user(origin: &Origin) -> bool {
    origin.who != Origin::daemon().who && origin.who != Origin::engine().who
}
