//! The user of a container's process. Firewalls and routing rules can tell the sockets of different users apart.

use std::fs::{self, File};
use std::path::Path;

use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use pontoon_store::model::object::Sandbox;

use super::netns;

/// Ids of a user and a group, as the host sees them. The default is root.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) uid: u32,
    gid: u32,
}

impl User {
    /// Returns the user of a process. `None`: the process is gone, or is not in the container's network namespace.
    pub(crate) fn of_process(pid: u32, sandbox: &Sandbox) -> Option<Self> {
        let namespace = File::open(format!("/proc/{pid}/ns/net")).ok()?;
        let status = fs::read(format!("/proc/{pid}/status")).ok()?;

        if netns::is_at(&namespace, Path::new(&sandbox.netns)) { Self::parse(&status) } else { None }
    }

    /// Reads `/proc/PID/status`. The process chooses its name there, which need not be UTF-8.
    fn parse(status: &[u8]) -> Option<Self> {
        let status = String::from_utf8_lossy(status);
        // The last of the four ids on a line is the id for files, and so for sockets.
        let id =
            |key: &str| status.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().last()?.parse().ok();

        Some(Self { uid: id("Uid:")?, gid: id("Gid:")? })
    }

    /// Makes this user the owner of the sockets that the calling thread opens from now on. The thread must end after
    /// its work. Returns false if the daemon lacks `CAP_SETUID` or `CAP_SETGID`.
    pub(crate) fn own_new_sockets(self) -> bool {
        if self == Self::default() {
            return true;
        }

        let uid = Uid::from_raw(self.uid);
        let gid = Gid::from_raw(self.gid);
        setfsgid(gid);
        setfsuid(uid);

        // These calls report no error. They return the previous id, so a second call shows the result of the first.
        setfsgid(gid) == gid && setfsuid(uid) == uid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_for_files_count_whatever_the_name_is() {
        let status = b"Name:\t\xffUid: 7\nUid:\t0\t0\t0\t1000\nGid:\t0\t0\t0\t50\n";

        assert_eq!(User::parse(status), Some(User { uid: 1000, gid: 50 }));
        assert_eq!(User::parse(b"Name:\tgone\n"), None);
    }
}
