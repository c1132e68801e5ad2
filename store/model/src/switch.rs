//! Change from old devices to new devices, on many nodes and without a loss of packets. A network switches between its
//! plain and its encrypted VXLAN device. A key rotation switches between two WireGuard devices.
//!
//! A step begins when all nodes have confirmed the previous step. Two nodes are therefore at most one step apart, and
//! each node receives on the device on which the other node sends.

use std::collections::BTreeSet;
use std::fmt;

use super::id::NodeId;
use super::log_index::LogIndex;

/// Step of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwitchStep {
    /// The nodes have only the old device.
    Preparing,
    /// The nodes receive on both devices, and send on the old device.
    Adding,
    /// The nodes receive on both devices, and send on the new device.
    Sending,
    /// The nodes have only the new device.
    Removing,
}

impl SwitchStep {
    fn next(self) -> Option<Self> {
        match self {
            Self::Preparing => Some(Self::Adding),
            Self::Adding => Some(Self::Sending),
            Self::Sending => Some(Self::Removing),
            Self::Removing => None,
        }
    }

    /// Returns the step with the same devices in the opposite switch.
    pub(super) fn reversed(self) -> Self {
        match self {
            Self::Preparing => Self::Removing,
            Self::Adding => Self::Sending,
            Self::Sending => Self::Adding,
            Self::Removing => Self::Preparing,
        }
    }
}

impl fmt::Display for SwitchStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Preparing => "preparing",
            Self::Adding => "adding",
            Self::Sending => "sending",
            Self::Removing => "removing",
        })
    }
}

/// Switch in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Switch {
    /// Current step.
    pub step: SwitchStep,
    /// Log index of the step's start.
    pub since: LogIndex,
    /// Nodes that have not confirmed the step. Never empty in the state.
    pub waiting: BTreeSet<NodeId>,
    /// Nodes that hold up no step.
    pub skipped: BTreeSet<NodeId>,
}

impl Switch {
    /// Creates a switch that begins with this step.
    pub fn at(step: SwitchStep, since: LogIndex, waiting: BTreeSet<NodeId>) -> Self {
        Self { step, since, waiting, skipped: BTreeSet::new() }
    }

    /// Stops waiting for these nodes, in this step and in all later steps.
    pub(super) fn skipping(self, nodes: &BTreeSet<NodeId>) -> Self {
        Self { waiting: &self.waiting - nodes, skipped: &self.skipped | nodes, ..self }
    }

    /// Returns whether only skipped nodes are missing.
    pub fn is_overdue(&self) -> bool {
        self.waiting.is_subset(&self.skipped)
    }

    /// Stops waiting for a node in this step.
    pub(super) fn without(mut self, node: NodeId) -> Self {
        self.skipped.remove(&node);
        self.waiting.remove(&node);
        self
    }

    /// Passes each step that waits for no node. A new step begins at `now` and waits for `nodes`. Returns `None` after
    /// the last step.
    pub(super) fn advanced(mut self, now: LogIndex, nodes: &BTreeSet<NodeId>) -> Option<Self> {
        while self.waiting.is_empty() {
            self = Self { step: self.step.next()?, since: now, waiting: nodes - &self.skipped, ..self };
        }
        Some(self)
    }
}

/// Devices of a node at a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Devices<T> {
    /// Device that sends and receives.
    pub sending: T,
    /// Device that only receives.
    pub standby: Option<T>,
}

impl<T: PartialEq> Devices<T> {
    /// Returns the devices during a switch from `old` to `new`, or after the switch.
    pub(super) fn of(switch: Option<&Switch>, old: T, new: T) -> Self {
        let (sending, standby) = match switch.map(|switch| switch.step) {
            Some(SwitchStep::Preparing) => (old, None),
            Some(SwitchStep::Adding) => (old, Some(new)),
            Some(SwitchStep::Sending) => (new, Some(old)),
            Some(SwitchStep::Removing) | None => (new, None),
        };
        Self { sending, standby }
    }

    /// Returns all devices.
    pub fn all(self) -> impl Iterator<Item = T> {
        std::iter::once(self.sending).chain(self.standby)
    }

    /// Returns whether the node has this device.
    pub fn has(self, device: T) -> bool {
        self.all().any(|own| own == device)
    }
}
