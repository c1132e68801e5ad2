//! Roles: of several copies of a container with data, only one serves (docs/decisions/single.md). A container has a
//! role if it has a writable volume, or the label `pontoon.single`.
//!
//! Each host decides for its own containers, and writes the result into their rows. Names, services, discovery and the
//! kernel only ask [`waits`].
//!
//! - `history`: the times at which a container has served
//! - `names`: the facts that make containers of different projects rivals
//! - `rival`: the role in a row, and the order of rivals
//! - `round`: the answers of the other hosts
//! - `own`, `volumes`: a container of this host, and the identity of its data
//! - `contest`: the decision on one container
//! - `roles`: the containers of a host
//! - `joining`: a holder that joins a further network
//! - `removal`: the role of a removed container
//! - `remote`: the holders on other hosts, after their rows have gone
//! - `succession`: the past that a container gets from its volumes
//! - `recovery`: the roles after damage to the disk
//! - `exchange`: the takeovers and choices that a host has missed
//! - `reasons`, `namesakes`: the texts about waiting containers, and about containers that only share a name

mod contest;
mod exchange;
mod history;
mod joining;
mod names;
mod namesakes;
mod own;
mod reasons;
mod recovery;
mod remote;
mod removal;
mod rival;
mod roles;
mod round;
mod succession;
#[cfg(test)]
mod tests;
mod volumes;

pub use self::names::{add_image, add_networks};
pub use self::namesakes::shared_names;
pub(crate) use self::namesakes::{SHARED_NAME_CURE, shared_name_of};
pub(crate) use self::reasons::overlaps;
pub use self::reasons::{WaitReason, notices, sort_by_reason};
pub use self::removal::RemovedContainer;
pub(crate) use self::rival::{Earlier, FirstSeen, add_role, has_label, rival_among, waiting_for};
pub use self::rival::{Rival, has_role, is_guarded, losers, may_serve, waits};
pub use self::roles::Roles;
pub use self::round::{RivalList, Round};
pub use self::volumes::{add_volumes, mark_empty};
