//! Discovery: a read-only part of Docker's API that shows a caller the containers of its networks on all hosts.
//!
//! ```text
//! inventory ──> listings ──> table ──> log, or directly ──> other hosts
//!     │                                                          │
//!     └─────────> view <── scope of the caller                   │
//!                  │ ^───────────────────────────────────────────┘
//!                  ├──> answers to a call
//!                  └──> events: the difference to an earlier view
//! ```
//!
//! - `labels`: the shared labels of a container
//! - `ids`: the ids that tools get
//! - `runtimes`: the part of podman and CNI in the inventory
//! - [`listings`]: what this host shares
//! - `hosts`: the address at which tools reach another host
//! - `conflicts`: labels that contradict each other
//! - [`local`]: containers of this host that lack a network with discovery
//! - [`scope`]: the networks that a caller may see
//! - [`view`]: the networks of a scope, each `container` on them, and their `images`
//! - [`call`]: requests, with their [`filters`]
//! - [`answers`]: Docker's JSON
//! - [`events`]: changes between two views
//! - [`error`]: refusals, in Docker's form

pub mod answers;
pub mod call;
mod conflicts;
mod container;
pub mod error;
pub mod events;
pub mod filters;
mod hosts;
pub(super) mod ids;
mod images;
mod labels;
pub mod listings;
pub mod local;
#[doc(hidden)]
pub mod runtimes;
pub mod scope;
#[cfg(test)]
mod tests;
pub mod view;
