//! Way of a write: from the request on any node to the leader's log.
//!
//! [`propose`] repeats the attempts of a write. [`route`] takes one attempt to the leader, through [`forward`] if
//! another node leads. On the leader, [`leader`] writes the entry.

pub(super) mod forward;
pub(super) mod leader;
pub(super) mod propose;
pub(super) mod route;
pub(super) mod sequence;
pub(super) mod watermark;
