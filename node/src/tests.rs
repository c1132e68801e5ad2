//! Tests of the daemon in one process: a real store, the core, the engines' handlers, and the kernel and the Docker of
//! [`crate::in_process`]. A test adds the features that it needs. The tests need no root.
//!
//! - `host`: the daemon, and a feature that records its calls
//! - `life_cycle`: the starts and the stops of each engine
//! - `roles`: the roles of `pontoon.single` after a loss of written data
//! - `view`: the changes that a reader of the view gets

mod host;
mod life_cycle;
mod roles;
mod view;
