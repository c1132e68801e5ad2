//! The texts about containers that wait, and about labels that let no container wait.

use std::collections::BTreeSet;

use pontoon_model::id::NodeId;
use pontoon_model::object::Endpoint;
use pontoon_model::owner::Owner;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::rival::{Phase, Rival, has_label, waits};
use crate::containers::labels::keys::SINGLE_LABEL;

/// The reason why a container waits, with the cures.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitReason {
    /// The container and the reason, as a sentence.
    pub evidence: String,
    /// The cure that needs no choice.
    pub cure: String,
    /// Name of the container's node.
    pub node: String,
    /// Command that lets the container serve, for its node.
    pub choice: String,
}

impl WaitReason {
    /// Returns the reason of a container; `None` unless the container waits. `dead`: the hosts that answer nothing.
    pub fn of(state: &State, endpoint: &Endpoint, dead: &BTreeSet<NodeId>) -> Option<Self> {
        let own = Rival::of(state, endpoint).filter(|_| waits(state, endpoint))?;
        let node = node_name(state, own.node);

        let is_ahead = |rival: &Rival| match own.role.phase.holds() {
            true => rival.displaces(&own),
            false => rival.role.phase.holds() && rival.competes_with(&own),
        };
        let holder = Rival::all(state).filter(is_ahead).max_by(|a, b| a.rank().cmp(&b.rank()));
        let (why, cure) = match holder {
            Some(holder) => because_of(state, &holder, dead),
            None if own.role.phase == Phase::Waiting => (
                "the host of its rival has not confirmed the rival's end".to_owned(),
                "wait for that host, which keeps the role for some seconds after a removal".to_owned(),
            ),
            None => (
                "a host that may have taken over has not answered".to_owned(),
                "start the other hosts and their pontoond".to_owned(),
            ),
        };

        Some(Self {
            evidence: format!("{} on {node} waits ({SINGLE_LABEL}), because {why}", own.container),
            cure,
            node: node.to_owned(),
            choice: ShellCommand::new("pontoon choose").arg(&own.container).to_string(),
        })
    }

    /// Returns both cures as one text.
    pub fn cures(&self) -> String {
        format!("{}; if this container has the right data, run {} on {}", self.cure, self.choice, self.node)
    }
}

/// Returns the reason and the cure for a container whose rival holds the role.
fn because_of(state: &State, holder: &Rival, dead: &BTreeSet<NodeId>) -> (String, String) {
    let node = node_name(state, holder.node);
    let rival = format!("{} on {node}", holder.container);
    let runs = state.endpoint_named(holder.network, holder.node, &holder.container).is_some_and(Endpoint::is_up);

    if dead.contains(&holder.node) {
        (format!("{rival} has served last, and its host does not answer"), format!("start {node}"))
    } else if runs {
        (format!("{rival} serves"), "remove the container that you do not need".to_owned())
    } else {
        (format!("{rival} has served last, and is only stopped"), format!("start or remove {rival}"))
    }
}

fn node_name(state: &State, node: NodeId) -> &str {
    state.nodes.get(&node).map_or("?", |node| &node.name)
}

/// Returns a warning for each container that waits, and for each container whose label has no effect.
pub fn warnings(state: &State, dead: &BTreeSet<NodeId>) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();

    for workload in state.workloads.values() {
        let Some(endpoint) = state.endpoints.get(&workload.endpoint) else { continue };
        if !endpoint.is_up() || dead.contains(&endpoint.node) || !has_label(&endpoint.aliases, &workload.labels) {
            continue;
        }

        let without_effect = |why: &str| {
            let node = node_name(state, endpoint.node);
            format!("label {SINGLE_LABEL} cannot make container {} on {node} wait: {why}", endpoint.name)
        };
        if endpoint.owner() != Owner::Engine {
            warnings.insert(without_effect("only the containers of Docker can wait; remove the label"));
        } else if Rival::of(state, endpoint).is_some_and(|own| own.is_unmanaged()) {
            warnings.insert(without_effect("a pontoond is too old; see pontoon upgrade check"));
        } else if let Some(reason) = WaitReason::of(state, endpoint, dead) {
            warnings.insert(format!("container {}; {}", reason.evidence, reason.cures()));
        }
    }
    warnings
}
