//! The steps for containers that wait because another copy may serve.

use pontoon_model::object::Endpoint;
use pontoon_proto::v1::StepKind;

use super::hosts::stopped;
use super::{ClusterFacts, Question, WalkStep};
use crate::containers::single::{SHARED_NAME_CURE, WaitReason, shared_name_of, waiting_for};

impl ClusterFacts<'_> {
    /// Returns the failure for a container that waits.
    pub(super) fn waits(&self, endpoint: &Endpoint) -> Option<WalkStep> {
        let reason = WaitReason::of(self.state, endpoint, self.names.dead)?;
        let cure = reason.cure_or("choose it");

        Some(WalkStep::failure(StepKind::Container, reason.evidence, cure).run(&reason.node, reason.choice))
    }

    /// Returns the failure for a container that has a name, but is not found by that name.
    pub(super) fn waits_or_stopped(&self, endpoint: &Endpoint) -> WalkStep {
        self.waits(endpoint).unwrap_or_else(|| stopped(endpoint, self.node(endpoint)))
    }

    /// Returns the warning about another copy of a server: one that has the called name too, or a rival that the user
    /// may have expected behind the name.
    pub(super) fn other_copy(&self, question: &Question, server: &Endpoint) -> Option<WalkStep> {
        if let Some(evidence) = shared_name_of(self.state, server, &question.to.name) {
            return Some(WalkStep::failure(StepKind::Container, evidence, SHARED_NAME_CURE).tolerated(true));
        }

        let rival = waiting_for(self.state, server).find(|rival| !self.is_dead(rival.node))?;
        Some(self.waits(rival)?.tolerated(true))
    }
}
