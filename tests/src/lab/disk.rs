//! A disk that a scenario can fill.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::fcntl::{FallocateFlags, fallocate};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::statvfs;

use super::Cluster;
use crate::wait_for;

const SOON: Duration = Duration::from_secs(20);
/// Size of a daemon's disk, in bytes.
const SIZE: u64 = 500_000_000;

/// Separate disk for a daemon's data folder.
#[derive(Debug)]
pub struct Disk(pub PathBuf);

impl Disk {
    /// Mounts a disk of the usual size. The daemon must not be in a cluster yet.
    ///
    /// # Errors
    ///
    /// The mount fails, or the host does not start again.
    pub fn under(cluster: &mut Cluster, host: usize) -> Result<Self> {
        Self::of_size(cluster, host, SIZE)
    }

    /// Mounts a disk of this size, like [`Self::under`].
    ///
    /// # Errors
    ///
    /// The mount fails, or the host does not start again.
    pub fn of_size(cluster: &mut Cluster, host: usize, bytes: u64) -> Result<Self> {
        // A host with an engine has its own mounts, and sees a new disk only after a boot.
        let has_engine = cluster.hosts()[host].namespaces().is_some() || cluster.software(host).is_some();
        if has_engine { cluster.shut_down(host) } else { cluster.daemon(host).kill9() }?;

        let disk = Self::at(cluster.daemon(host).data_dir(), bytes)?;
        if has_engine { cluster.boot(host) } else { cluster.daemon(host).up() }?;
        Ok(disk)
    }

    /// Mounts an empty disk over a folder.
    ///
    /// # Errors
    ///
    /// The mount fails.
    pub fn at(dir: PathBuf, bytes: u64) -> Result<Self> {
        fs::create_dir_all(&dir)?;
        let size = format!("size={bytes},mode=0755");
        mount(Some("tmpfs"), &dir, Some("tmpfs"), MsFlags::empty(), Some(size.as_str()))
            .context("cannot mount a tmpfs")?;
        Ok(Self(dir))
    }

    fn filler(&self) -> PathBuf {
        self.0.join("of-somebody-else")
    }

    /// Fills the disk until about this many bytes are free. The filler only grows: the daemon would use any freed space.
    ///
    /// # Errors
    ///
    /// The filler cannot be written.
    pub fn leave(&self, bytes: u64) -> Result<()> {
        // The daemon writes at the same time, so the free space may shrink before the file is allocated.
        wait_for("the disk to be filled", SOON, || {
            let found = statvfs(&self.0)?;
            let free = found.blocks_available() * found.fragment_size();
            let filler = File::options().create(true).append(true).open(self.filler())?;
            let size = i64::try_from(filler.metadata()?.len() + free.saturating_sub(bytes))?;
            fallocate(filler, FallocateFlags::empty(), 0, size).context("cannot fill the disk")
        })
    }

    /// Removes the filler.
    ///
    /// # Errors
    ///
    /// The filler cannot be removed.
    pub fn empty(&self) -> Result<()> {
        if Path::exists(&self.filler()) {
            fs::remove_file(self.filler())?;
        }
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Err(error) = umount2(&self.0, MntFlags::MNT_DETACH) {
            eprintln!("cannot unmount {}: {error}", self.0.display());
        }
    }
}
