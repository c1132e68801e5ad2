//! Rollback of a data folder, for example to a snapshot of a virtual machine. Such a member has lost votes or entries
//! that it has confirmed, so a gate keeps it out of Raft.
//!
//! Evidence comes from the last-vote record outside the folder (`disk/last_vote.rs`), from the folder's marker
//! (`disk/marker.rs`), and from what the peers have seen (`raft/confirmations.rs`). `pontoon_model::confirmed` decides.

pub(super) mod detection;
pub(super) mod evidence;
pub(super) mod gate;
