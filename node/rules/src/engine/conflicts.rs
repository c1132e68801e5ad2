//! The problems of a plan, which only the administrator can resolve.

use std::collections::BTreeSet;

use super::{EnginePlan, EngineStep, Orphan};
use crate::cluster::notice::Notice;

/// Kind of a conflict between an engine and the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConflictKind {
    /// A network of another driver has the name of a network of the cluster.
    NetworkName,
    /// The engine keeps the subnet of a network for another network.
    SubnetKept,
    /// The engine is too old for a network without IPv4.
    NeedsIpv4,
    /// A network outside the cluster still has containers.
    LeftOver,
    /// A stopped container refers to a removed network of another driver.
    CutOff,
    /// A container of another owner has the name of a container.
    ContainerName,
}

impl ConflictKind {
    /// All kinds.
    pub const ALL: [Self; 6] =
        [Self::NetworkName, Self::SubnetKept, Self::NeedsIpv4, Self::LeftOver, Self::CutOff, Self::ContainerName];

    pub(super) fn with(self, evidence: impl Into<String>, cure: impl Into<String>) -> Conflict {
        Conflict { kind: self, notice: Notice::new(evidence, cure) }
    }
}

/// A conflict between an engine and the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// Kind.
    pub kind: ConflictKind,
    /// Evidence and cure.
    pub notice: Notice,
}

impl Conflict {
    /// Returns the entry of [`EnginePlan::problems`].
    pub(super) fn text(&self) -> String {
        format!("{}: {}", self.notice.evidence, self.notice.cure)
    }
}

/// An [`EnginePlan`] in the making, whose problems still have their kinds.
#[derive(Default)]
pub(super) struct Planning {
    pub(super) steps: Vec<EngineStep>,
    pub(super) orphans: BTreeSet<Orphan>,
    pub(super) conflicts: Vec<Conflict>,
}

impl Planning {
    pub(super) fn finish(self) -> (EnginePlan, Vec<Conflict>) {
        let Self { steps, orphans, conflicts } = self;
        (EnginePlan { steps, orphans, problems: conflicts.iter().map(Conflict::text).collect() }, conflicts)
    }
}
