//! Detects leftovers of a membership in a folder without an identity.

use std::fs;
use std::io;
use std::path::Path;

use super::{CLUSTER_KEY, DataDirError, JOURNAL, NEXT_CLUSTER_KEY, NEXT_STORE, NODE_KEY, OLD_STORE, STORE, io_error};

/// Refuses a folder that has files of a membership but no identity. The daemon would otherwise replace the node's key
/// and start outside the cluster.
///
/// # Errors
///
/// The error lists the names of the files.
pub(super) fn require_none(dir: &Path) -> Result<(), DataDirError> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let names = entries.map_err(io_error("list", dir))?.into_iter().map(|entry| entry.file_name());
    let mut found: Vec<String> =
        names.filter_map(|name| name.into_string().ok()).filter(|name| is_trace(name)).collect();
    if found.is_empty() {
        return Ok(());
    }

    found.sort();
    Err(DataDirError::IdentityMissing { path: dir.into(), found: found.join(", ") })
}

fn is_trace(name: &str) -> bool {
    let names = [NODE_KEY, CLUSTER_KEY, NEXT_CLUSTER_KEY, STORE, NEXT_STORE, JOURNAL];
    names.contains(&name) || name.starts_with(OLD_STORE)
}
