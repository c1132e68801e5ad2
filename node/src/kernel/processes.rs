//! The network namespaces of this host's processes.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use pontoon_store::model::object::Sandbox;

use super::client::namespace_inode;

/// Returns the inodes of the network namespaces that have a process.
pub(crate) fn namespaces_in_use() -> io::Result<BTreeSet<u64>> {
    // The first thread of a process can end before the others, and then has no namespace.
    let of_other_thread = |pid: u32| ids_in(format!("/proc/{pid}/task")).ok()?.into_iter().find_map(namespace_inode);

    let processes = ids_in("/proc")?.into_iter();
    Ok(processes.filter_map(|pid| namespace_inode(pid).or_else(|| of_other_thread(pid))).collect())
}

/// Returns the inode of a sandbox's namespace; `None` if its file is gone.
pub(crate) fn inode_of(sandbox: &Sandbox) -> Option<u64> {
    Some(fs::metadata(&sandbox.netns).ok()?.ino())
}

/// Returns the ids of the processes or threads in a folder of /proc.
fn ids_in(folder: impl AsRef<Path>) -> io::Result<Vec<u32>> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(folder)? {
        ids.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()));
    }
    Ok(ids)
}
