//! The label `pontoon.single`: of several rivals, only one container serves (docs/decisions/single.md).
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
//! - `succession`: the past that a container gets from its volumes
//! - `recovery`: the roles after damage to the disk
//! - `exchange`: the takeovers and choices that a host has missed
//! - `reasons`, `namesakes`: the texts about waiting containers, and about containers that only share a name

mod contest;
mod exchange;
mod history;
mod names;
mod namesakes;
mod own;
mod reasons;
mod recovery;
mod rival;
mod roles;
mod round;
mod succession;
#[cfg(test)]
mod tests;
mod volumes;

pub use self::names::add_networks;
pub use self::namesakes::shared_names;
pub(crate) use self::namesakes::{SHARED_NAME_CURE, shared_name_of};
pub(crate) use self::reasons::overlaps;
pub use self::reasons::{WaitReason, notices, sort_by_reason};
pub use self::rival::{Rival, losers, waits};
pub(crate) use self::rival::{add_role, has_label, rival_among, waiting_for};
pub use self::roles::Roles;
pub use self::round::{RivalList, Round};
pub use self::volumes::{add_volumes, mark_empty};
#[doc(hidden)]
pub use crate::compat::texts::single_warnings as warnings;
