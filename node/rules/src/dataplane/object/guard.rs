//! The guard table with its elements as text. Programs of earlier releases pass such objects to the kernel's executor.

use std::collections::BTreeSet;

/// A set of the guard table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "`guard::table` describes the sets")]
pub enum GuardSet {
    Interfaces,
    Networks,
    Routers,
    Stations,
    Own4,
    Own6,
    Leased4,
    Leased6,
    OwnTargets,
    Targets,
}

/// The guard table with its elements as text. [`Table`](crate::dataplane::nft::Table) replaces this type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Guard {
    /// Elements of the sets: the parts of the key, and then the value.
    pub elements: BTreeSet<(GuardSet, Vec<String>)>,
    /// Difference between the rules in the kernel and the desired rules. `None`: no difference.
    pub altered: Option<String>,
}
