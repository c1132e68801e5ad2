//! Reasons to refuse a data folder.

use std::io;
use std::path::{Path, PathBuf};

use pontoon_store::model::id::{ClusterId, RaftId};
use thiserror::Error;

use super::FORMAT;

/// Data folder cannot be used.
#[derive(Debug, Error)]
pub enum DataDirError {
    /// Reading or writing failed.
    #[error("cannot {operation} {path}: {source}; pontoond needs write access to the data folder (--data-dir)")]
    Io {
        /// Operation.
        operation: &'static str,
        /// Path of the file or folder.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// The folder is no longer the one that the running daemon has opened.
    #[error("the data folder {path} was deleted, moved or replaced while pontoond was running")]
    Gone {
        /// Data folder.
        path: PathBuf,
    },
    /// Another daemon uses the folder.
    #[error(
        "the data folder {path} is in use by another pontoond; stop the other pontoond, or use another folder with \
         --data-dir"
    )]
    InUse {
        /// Data folder.
        path: PathBuf,
    },
    /// A later version has written the folder.
    #[error(
        "the data folder {path} has format {found}, but this pontoond supports only format {FORMAT}; use the version \
         that wrote the folder, or a later version"
    )]
    NewerFormat {
        /// Data folder.
        path: PathBuf,
        /// Format of the folder.
        found: u32,
    },
    /// Key and identity belong to different nodes.
    #[error(
        "the data folder {path} belongs to another node: identity.json names the key {named}, but node.key contains \
         another key; restore both files from the same node"
    )]
    OtherNode {
        /// Data folder.
        path: PathBuf,
        /// Public key that the identity names, in hexadecimal.
        named: String,
    },
    /// Node entered the cluster before nodes had certificates.
    #[error(
        "the node of the data folder {path} has no certificate, because it joined its cluster with an old version of \
         pontoond; move the folder away, and create the cluster again (pontoon init, pontoon join)"
    )]
    NoCertificate {
        /// Data folder.
        path: PathBuf,
    },
    /// Identity is missing, but other files of a membership exist.
    #[error(
        "the data folder {path} has {found}, but no identity.json with the id of the cluster: pontoond removes nothing \
         and does not start. Restore identity.json from a backup of this folder; or empty {path}, start pontoond and \
         join the cluster again (pontoon join TOKEN --replace NAME keeps the containers of the node NAME)"
    )]
    IdentityMissing {
        /// Data folder.
        path: PathBuf,
        /// Names of the files found.
        found: String,
    },
    /// Key of a cluster's node is missing.
    #[error(
        "the data folder {path} has no node.key, but identity.json names a node of a cluster: the other nodes reject a \
         node without its key. Restore node.key from a backup of this folder; or empty {path}, start pontoond and join \
         the cluster again (pontoon join TOKEN --replace NAME keeps the containers of the node NAME)"
    )]
    KeyMissing {
        /// Data folder.
        path: PathBuf,
    },
    /// Identity belongs to an observer, but the log does not belong to this observer.
    #[error(
        "identity.json in {path} belongs to an observer, but the log in {path}/store belongs to member {raft_id} of \
         cluster {cluster}: identity.json is outdated, or belongs to another node; pontoond removes nothing. Restore \
         the identity.json that belongs to the log; or empty {path}, start pontoond and join the cluster again \
         (pontoon join TOKEN --replace NAME keeps the containers of the node NAME)"
    )]
    OtherLog {
        /// Data folder.
        path: PathBuf,
        /// Cluster of the log.
        cluster: ClusterId,
        /// Raft id of the log's member.
        raft_id: RaftId,
    },
    /// File content is invalid.
    #[error(
        "cannot decode {path}: {why}; restore it from a backup, or move the data folder away, start pontoond and join \
         the cluster again (pontoon join TOKEN --replace NAME keeps the containers of the node NAME)"
    )]
    Corrupt {
        /// File.
        path: PathBuf,
        /// Cause.
        why: String,
    },
}

/// Returns a function for `map_err` that adds the operation and the path to an I/O error.
pub(super) fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io { operation, path, source }
}
