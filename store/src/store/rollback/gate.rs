//! Gate for Raft calls by peers. A member must not vote or confirm entries with an outdated data folder, so the gate
//! refuses such calls.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use pontoon_proto::v1;
use prost::Message;
use tonic::Status;

use crate::disk::durable::write_durably;
use crate::disk::marker;
use crate::model::confirmed::{Confirmed, Leader};
use crate::model::id::RaftId;
use crate::raft::confirmations::Confirmations;
use crate::raft::convert;
use crate::rt::fs;
use crate::store::StoreOptions;

/// Name of the file with the reason why the data folder must not be used.
const REWOUND_FILE: &str = "rewound";
/// Name of the file with the confirmations of the peers.
const CONFIRMATIONS_FILE: &str = "seen";

/// Right of a member to take part in Raft.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RollbackStatus {
    /// The data folder contains everything that the member has confirmed.
    Sound,
    /// The data folder is outdated, but the cluster has no peer that could have the lost entries.
    Alone {
        /// Evidence that the data folder is outdated.
        reason: String,
    },
    /// The member waits for peers to report what this member had confirmed.
    Waiting {
        /// Members that have not answered yet.
        for_members: BTreeSet<RaftId>,
        /// True if the data folder is a copy.
        copied: bool,
    },
    /// The data folder is a copy, and seems to be up to date. The member follows the leader, and votes after catching
    /// up.
    CatchingUp {
        /// Lowest term and leader that the member follows.
        least: Leader,
    },
    /// The data folder was reset to an earlier state: votes or log entries that the member had confirmed to its peers
    /// are missing.
    Rewound {
        /// Evidence that the data folder is outdated.
        reason: String,
    },
}

impl RollbackStatus {
    pub(crate) fn takes_part(&self) -> bool {
        matches!(self, Self::Sound | Self::Alone { .. })
    }
}

/// Gate for Raft calls by peers. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct RaftGate {
    standing: Arc<Mutex<RollbackStatus>>,
    /// True after the handover of the only vote.
    closed: Arc<AtomicBool>,
    me: RaftId,
    confirmations: Confirmations,
}

impl RaftGate {
    pub(crate) fn new(me: RaftId, confirmations: Confirmations, standing: RollbackStatus) -> Self {
        Self { standing: Arc::new(Mutex::new(standing)), closed: Arc::default(), me, confirmations }
    }

    /// Refuses all entries and heartbeats from now on, so that no leader counts this member as reachable.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    pub(crate) fn standing(&self) -> MutexGuard<'_, RollbackStatus> {
        self.standing.lock()
    }

    pub(crate) fn confirmations(&self) -> &Confirmations {
        &self.confirmations
    }

    /// Checks that this member may vote and take over leadership.
    ///
    /// # Errors
    ///
    /// The member does not take part.
    pub(crate) fn vote(&self) -> Result<(), Status> {
        let standing = self.standing();
        if standing.takes_part() { Ok(()) } else { Err(unavailable(&standing)) }
    }

    /// Checks that this member may accept entries and heartbeats from a leader. A heartbeat also contains the
    /// confirmations that the leader has seen.
    ///
    /// # Errors
    ///
    /// The gate is closed, the member does not take part, or the heartbeat shows that the data folder is outdated.
    pub(crate) fn append(&self, vote: Leader, seen: &[v1::MemberConfirmed]) -> Result<(), Status> {
        if self.is_closed() {
            return Err(Status::unavailable("the host of this member shuts down"));
        }
        for (member, confirmed) in convert::members_in(seen) {
            if member != self.me.0 {
                self.confirmations.see(member, confirmed);
            } else if confirmed > self.confirmations.own() {
                self.rewind(format!("the leader has recorded {}", text(confirmed)));
            }
        }
        let standing = self.standing();
        match &*standing {
            RollbackStatus::Sound | RollbackStatus::Alone { .. } => Ok(()),
            RollbackStatus::CatchingUp { least } if vote >= *least => Ok(()),
            RollbackStatus::CatchingUp { .. } | RollbackStatus::Waiting { .. } | RollbackStatus::Rewound { .. } => {
                Err(unavailable(&standing))
            }
        }
    }

    /// Records that the data folder is older than the member's confirmations.
    pub(crate) fn rewind(&self, seen: String) {
        let reason = older(self.confirmations.own(), &seen);
        let mut standing = self.standing();
        if !matches!(&*standing, RollbackStatus::Rewound { .. }) {
            tracing::error!("{reason}");
            *standing = RollbackStatus::Rewound { reason };
        }
    }
}

fn unavailable(standing: &RollbackStatus) -> Status {
    let text = match standing {
        RollbackStatus::Rewound { reason } => reason.clone(),
        _ => "this member does not take part yet: the other members have not reported its confirmed entries".to_owned(),
    };
    Status::unavailable(text)
}

pub(crate) fn text(confirmed: Confirmed) -> String {
    format!("entry {} of term {} and a vote in term {}", confirmed.index, confirmed.made_by.term, confirmed.vote.term)
}

fn older(own: Confirmed, seen: &str) -> String {
    format!(
        "this data folder is older than the entries that this node has confirmed: the folder ends with {}, but {seen}",
        text(own)
    )
}

/// Returns the member's right to take part, according to the data folder and the witness. The peers are asked later.
///
/// # Errors
///
/// The folder cannot be read.
pub(crate) fn at_start(
    options: &StoreOptions,
    confirmations: &Confirmations,
    is_new: bool,
) -> io::Result<RollbackStatus> {
    if let Some(reason) = mark_of(&options.dir)? {
        return Ok(RollbackStatus::Rewound { reason });
    }
    let own = confirmations.own();
    Ok(match confirmations.witnessed() {
        Some(witnessed) if own >= witnessed => RollbackStatus::Sound,
        Some(witnessed) => {
            let reason = older(own, &format!("this host has recorded {}", text(witnessed)));
            tracing::error!("{reason}");
            RollbackStatus::Rewound { reason }
        }
        // A new member without peers has confirmed nothing.
        None if is_new && options.members.is_empty() => RollbackStatus::Sound,
        None => RollbackStatus::Waiting { for_members: BTreeSet::new(), copied: marker::is_copy(&options.dir)? },
    })
}

pub(crate) fn mark_of(dir: &Path) -> io::Result<Option<String>> {
    match fs::read(dir.join(REWOUND_FILE)) {
        Ok(text) => Ok(Some(String::from_utf8_lossy(&text).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Loads the confirmations of the peers. An unreadable file is ignored.
pub(crate) fn load_seen(dir: &Path, confirmations: &Confirmations) {
    let seen =
        fs::read(dir.join(CONFIRMATIONS_FILE)).ok().and_then(|bytes| v1::SeenConfirmed::decode(bytes.as_slice()).ok());
    for (member, confirmed) in convert::members_in(&seen.unwrap_or_default().members) {
        confirmations.see(member, confirmed);
    }
}

/// Writes to disk why the data folder must not be used.
pub(crate) fn mark(dir: &Path, reason: &str) -> io::Result<()> {
    write_durably(&dir.join(REWOUND_FILE), reason.as_bytes())
}

/// Writes the confirmations of the peers to disk.
pub(crate) fn write_seen(dir: &Path, seen: &BTreeMap<u64, Confirmed>) -> io::Result<()> {
    let bytes = v1::SeenConfirmed { members: convert::members_out(seen) }.encode_to_vec();
    write_durably(&dir.join(CONFIRMATIONS_FILE), &bytes)
}
