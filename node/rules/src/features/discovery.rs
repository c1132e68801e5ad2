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
//! - [`listings`]: what this host shares, and the warnings
//! - [`scope`]: the networks that a caller may see
//! - [`view`]: the networks of a scope, and each `container` on them
//! - [`call`]: requests, with their [`filters`]
//! - [`answers`]: Docker's JSON
//! - [`events`]: changes between two views
//! - [`error`]: refusals, in Docker's form

pub mod answers;
pub mod call;
mod container;
pub mod error;
pub mod events;
pub mod filters;
pub mod listings;
pub mod scope;
#[cfg(test)]
mod tests;
pub mod view;
