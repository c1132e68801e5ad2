//! Replicated store of Pontoon: the cluster's state, replicated by Raft to every member's disk. The store is
//! independent of Linux networking.
//!
//! [`Store`] is one member. [`PeerServer`] serves the port for other members, even while a daemon is in no cluster. A
//! joining host uses [`hello`] and [`JoinClient`].

mod cadence;
mod change_log;
mod compat;
mod disk;
mod join;
mod peer_server;
mod raft;
pub mod repeats;
pub mod rt;
mod status;
mod store;
pub mod tasks;
mod thread_safe;
mod tls;
mod watch;

use std::io;
use std::path::Path;

use model::id::{ClusterId, RaftId};
pub use pontoon_model::{self as model, MAX_COMMAND_BYTES, codec};

pub use crate::disk::last_vote::LastVoteRecord;
pub use crate::peer_server::inquiry::{CallAnswer, InquiryAnswer};
pub use crate::peer_server::methods::NodeMethod;
pub use crate::peer_server::warnings::WARNING_LIFE;
pub use crate::peer_server::{PeerServer, StoreSlot};
pub use crate::raft::read_lock::StateGuard;
pub use cadence::Cadence;
pub use change_log::{Changes, Compacted, KeptObject};
pub use compat::*;
pub use disk::durable::write_durably;
pub use join::{
    AdmitError, Admitted, DaemonIdentity, JoinClient, has_same_key, hello, hello_member, recovered_cluster,
};

#[cfg(feature = "sim")]
pub use raft::probe::{Logged, Probe};
pub use raft::settings::Timing;
pub use raft::types::RaftPeer;
pub use store::{
    CertifyError, DiskLevel, DiskSpace, ExpelError, Fatal, HandOverError, MemberStatus, MissingVoter, NeededError,
    NextRole, OpenError, Outlook, ProposeError, ReachError, ReadError, ReplicationStall, Requests, RollbackStatus,
    Store, StoreOptions, StoreStatus,
};
pub use thread_safe::ThreadSafe;
pub use tls::{
    AdminKey, Authority, AuthorityError, Certificate, CertificateError, Certified, ClusterKey, Connection, HeldKey,
    KeyError, NodeKey, PresentedChain, PublicKey, server_name,
};
pub use watch::{RemoteWatch, WatchError, WatchReason, Watching};

/// Returns the cluster and the member that own the log in a store's folder. `None`: no log, or an unreadable header.
///
/// # Errors
///
/// The folder cannot be read.
pub fn log_owner(store: &Path) -> io::Result<Option<(ClusterId, RaftId)>> {
    let owner = disk::wal::owner(&store.join(store::LOG_FOLDER)).map_err(io::Error::other)?;
    Ok(owner.map(|identity| (identity.cluster, identity.raft_id)))
}

/// Formats an error and its causes in one line. A cause already contained in the text is not repeated.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let message = cause.to_string();
        if !text.contains(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod error_tests {
    use thiserror::Error;

    use super::error_chain;

    #[derive(Debug, Error)]
    #[error("Socket not found: /x")]
    struct MissingVoter;

    #[derive(Debug, Error)]
    #[error("Socket not found: /x")]
    struct Transport(#[source] MissingVoter);

    #[derive(Debug, Error)]
    #[error("cannot reach Docker at /x: {0}")]
    struct Repeats(#[source] Transport);

    #[derive(Debug, Error)]
    #[error("cannot reach Docker")]
    struct Silent(#[source] Transport);

    #[test]
    fn a_cause_is_printed_once() {
        assert_eq!(error_chain(&Repeats(Transport(MissingVoter))), "cannot reach Docker at /x: Socket not found: /x");
        assert_eq!(error_chain(&Silent(Transport(MissingVoter))), "cannot reach Docker: Socket not found: /x");
    }
}
