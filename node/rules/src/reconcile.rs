//! The decisions of the reconcile loop: the desired objects of the kernel, and the steps towards them.
//!
//! - [`inputs`]: derives the desired objects from the cluster's state and the features
//! - [`diff`]: steps from the observed to the desired objects
//! - [`scope`]: parts of the kernel that a pass reads
//! - [`drift`]: repairs of changes by other programs
//! - [`announcement`]: frames that tell containers of a new MAC

pub mod announcement;
pub mod diff;
pub mod drift;
pub mod inputs;
#[cfg(any(test, feature = "memory-kernel"))]
pub mod memory;
pub mod scope;
