//! A view: a copy of a replica with reports that the log has not taken yet.

use std::collections::BTreeSet;

use crate::apply::Changing;
use crate::command::Command;
use crate::report::ReportContainers;
use crate::state::{ObjectKey, State};

impl State {
    /// Makes some objects equal to those of a replica, and takes its index. The audit log stays out: it can be larger than
    /// all other objects together.
    pub fn copy_from(&mut self, replica: &Self, keys: impl IntoIterator<Item = ObjectKey>) {
        let keys: BTreeSet<ObjectKey> = keys.into_iter().filter(|key| !matches!(key, ObjectKey::Audited(_))).collect();
        let objects = keys.iter().filter_map(|key| replica.object(*key)).collect();

        self.observe(replica.applied_index, replica.clock, objects, keys);
    }

    /// Returns a copy for a view.
    pub fn without_audit(&self) -> Self {
        let mut copy = Self::default();
        copy.copy_from(self, self.objects());
        copy
    }

    /// Applies a command that the leader has yet to propose. Returns the keys of the changed objects.
    pub fn anticipate(&mut self, command: &Command) -> BTreeSet<ObjectKey> {
        let mut change = Changing::of(self, self.applied_index);

        // A refused command changes nothing.
        let _ = command.with_action(|action| action.apply(&mut change));
        change.changes
    }

    /// Applies a report without the checks of the log: the replica can be older than the node's block. Returns the keys
    /// of the changed objects.
    pub fn lay_over(&mut self, report: &ReportContainers) -> BTreeSet<ObjectKey> {
        let mut change = Changing::of(self, self.applied_index);
        for takeover in &report.takeovers {
            change.take_over(takeover);
        }

        if let Some(declaration) = &report.declaration {
            change.lay_declaration_over(report.network, report.node, declaration);
            if !change.state.networks.contains_key(&report.network) {
                return change.changes;
            }
        }

        // A node sends its rows until it hears of a takeover, and a receiver keeps them even longer.
        let mut report = report.clone();
        report.rows.retain(|row| !change.state.is_displaced(&row.endpoint));

        change.put_containers(&report);
        change.changes
    }
}
