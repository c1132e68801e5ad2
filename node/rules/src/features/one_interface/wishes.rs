//! The settings of a Docker container that concern its default route.

use std::collections::BTreeMap;

use pontoon_model::id::EndpointId;
use pontoon_model::object::{Endpoint, Family};
use pontoon_model::state::State;

use super::Container;
use crate::dataplane::gateway::BEHIND_BRIDGES;
use crate::dataplane::object::Route;

/// The settings. A container of another engine has the default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wishes {
    /// The option `gw-priority` of each network of the container, by the network's name or the beginning of its id.
    priorities: BTreeMap<String, i64>,
    /// True if the container may change its routes, and has only networks of this cluster.
    owns_routes: bool,
}

impl Wishes {
    /// Returns the settings of the container of an endpoint. `is_admin`: the container has `NET_ADMIN`.
    pub fn new(state: &State, endpoint: &Endpoint, priorities: BTreeMap<String, i64>, is_admin: bool) -> Self {
        let is_ours = |key: &String| {
            let mut copies = state.engine_networks.iter().filter(|((_, node), _)| *node == endpoint.node);
            state.network_named(key).is_some() || copies.any(|(_, copy)| copy.id.starts_with(key))
        };
        Self { owns_routes: is_admin && priorities.keys().all(is_ours), priorities }
    }

    /// Returns the metric of the default route. A VPN client replaces only a route with the usual metric, and another
    /// one would leak its traffic when the tunnel ends. But an engine fails to add a bridge's route if that metric is taken.
    pub fn metric(&self, family: Family) -> u32 {
        Route::metric_of(family) + if self.owns_routes { 0 } else { BEHIND_BRIDGES }
    }

    /// Returns the interface with the option that has the highest priority. `None`: all have the same.
    pub fn favourite(&self, state: &State, container: &Container) -> Option<EndpointId> {
        let wanted = container.interfaces.iter().filter(|interface| interface.is_wanted);
        let endpoints = wanted.filter_map(|interface| state.endpoints.get(&interface.endpoint));
        let ranked = Vec::from_iter(endpoints.map(|endpoint| (endpoint.id, self.priority_of(state, endpoint))));

        let highest = ranked.iter().map(|(_, priority)| *priority).max()?;
        let differ = ranked.iter().any(|(_, priority)| *priority != highest);
        ranked.into_iter().find(|(_, priority)| differ && *priority == highest).map(|(endpoint, _)| endpoint)
    }

    fn priority_of(&self, state: &State, endpoint: &Endpoint) -> i64 {
        let by_name = state.networks.get(&endpoint.network).and_then(|network| self.priorities.get(&network.name));
        let copy = state.engine_networks.get(&(endpoint.network, endpoint.node));
        let by_id = || self.priorities.iter().find(|(key, _)| copy.is_some_and(|copy| copy.id.starts_with(*key)));

        by_name.or_else(|| by_id().map(|(_, priority)| priority)).copied().unwrap_or_default()
    }
}
