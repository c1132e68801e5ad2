//! Conditions of the fast path, which forwards frames between the ports of a bridge without the bridge. Its objects
//! only repeat the forwarding entries and the endpoints, so the bridge can take over at any moment.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use pontoon_model::id::{NodeId, Vni};
use pontoon_model::object::Network;
use pontoon_model::state::State;

use super::observed::{HostFacts, Support};
use crate::cluster::local::local_networks;

/// Maximum number of shortcuts on a node: the size of the map in `node/bpf/forward.c`.
pub const MAX_SHORTCUTS: usize = 32_768;

/// Time for which the fast path repeats a verdict of the guard table on a network with a policy.
pub const VERDICT_LIFE: Duration = Duration::from_millis(100);

/// Reason why the frames of a network take the bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle<'a> {
    /// The cluster's setting is off.
    OffInCluster,
    /// The daemon's option is off.
    OffOnHost,
    /// The host lacks a feature, or a step has failed.
    Refused(&'a str),
}

/// Returns the reason why no network of this node takes the fast path.
fn obstacle<'a>(state: &State, facts: &'a HostFacts) -> Option<Obstacle<'a>> {
    if state.cluster.as_ref().is_some_and(|cluster| !cluster.fast_path) {
        return Some(Obstacle::OffInCluster);
    }

    match &facts.fast_path {
        Support::Off => Some(Obstacle::OffOnHost),
        Support::Refused(reason) => Some(Obstacle::Refused(reason)),
        Support::Loaded => None,
    }
}

/// Returns the networks with a container on node `me`, each with its obstacle. A network without an obstacle takes the
/// fast path. `failed` has the errors of the fast path's steps.
pub fn data_paths<'a>(
    state: &'a State,
    me: NodeId,
    facts: &'a HostFacts,
    failed: &'a BTreeMap<Vni, String>,
) -> impl Iterator<Item = (&'a Network, Option<Obstacle<'a>>)> {
    local_networks(state, me).map(|network| {
        let failure = failed.get(&network.vni).map(|error| Obstacle::Refused(error));
        (network, obstacle(state, facts).or(failure))
    })
}

/// Returns whether the cluster and the host allow the fast path.
pub(crate) fn is_possible(state: &State, facts: &HostFacts) -> bool {
    obstacle(state, facts).is_none()
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OffInCluster => "the cluster has the setting fast-path=off",
            Self::OffOnHost => "pontoond runs with --fast-path off",
            Self::Refused(reason) => reason,
        })
    }
}
