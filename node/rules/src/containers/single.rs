//! The label `pontoon.single`: of several rivals, only one container serves (docs/decisions/single.md).
//!
//! Each host decides for its own containers, and writes the result into their rows. Names, services, discovery and the
//! kernel only ask [`waits`].
//!
//! - `rival`: the role in a row, and the order of rivals
//! - `roles`: the decisions of a host
//! - `round`: the answers of the other hosts
//! - `reasons`: the texts about waiting containers

mod reasons;
mod rival;
mod roles;
mod round;
#[cfg(test)]
mod tests;

pub use self::reasons::{WaitReason, warnings};
pub use self::rival::{Rival, waits};
pub(crate) use self::rival::{add_role, has_label, waiting_for};
pub use self::roles::Roles;
pub use self::round::Round;
