//! Counts the objects in the cluster's state.

use std::collections::BTreeMap;

use pontoon_proto::{ShortName, v1};
use pontoon_store::codec::lease_state;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::model::state::State;

use crate::member::monitors::drops::Drops;

/// Number of objects, by network name and state.
pub(super) type ByNetwork = BTreeMap<(String, String), u64>;

/// Numbers of the objects in the cluster's state. `endpoints` and `leases` contain every state of every network, also
/// with the number 0, so that each series is continuous.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// Number of networks.
    pub(super) networks: usize,
    /// For each network name: true if the network is encrypted, and has finished its switch.
    pub(super) encrypted: BTreeMap<String, bool>,
    /// Number of endpoints.
    pub(super) endpoints: ByNetwork,
    /// Number of leases.
    pub(super) leases: ByNetwork,
}

impl Usage {
    /// Counts the objects in a state.
    pub(super) fn of(state: &State) -> Self {
        let endpoints = state.endpoints.values();
        let leases = state.leases.values();
        Self {
            networks: state.networks.len(),
            encrypted: state
                .networks
                .values()
                .map(|network| (network.name.clone(), network.encrypted && network.switch.is_none()))
                .collect(),
            endpoints: count(
                state,
                endpoints.map(|endpoint| (endpoint.network, v1::EndpointState::from(endpoint.state))),
            ),
            leases: count(state, leases.map(|lease| (lease.network, lease_state(lease, state.clock)))),
        }
    }
}

/// Counts objects by network and state.
fn count<S: TryFrom<i32> + Into<i32> + ShortName>(
    state: &State,
    things: impl Iterator<Item = (NetworkId, S)>,
) -> ByNetwork {
    // Use the numbers of networks and states as keys, and add the names later: there may be many objects.
    let mut counts = BTreeMap::<(NetworkId, i32), u64>::new();
    for (network, thing) in things {
        *counts.entry((network, thing.into())).or_default() += 1;
    }
    let of_network = |(id, name): (&NetworkId, &str)| {
        let of_state = |(number, state)| ((name.to_owned(), state), counts.get(&(*id, number)).copied().unwrap_or(0));
        states::<S>().map(of_state).collect::<Vec<_>>()
    };
    state.networks.iter().map(|(id, network)| (id, network.name.as_str())).flat_map(of_network).collect()
}

/// Returns the numbers and names of all values of a state type. 0 means unspecified.
pub(super) fn states<S: TryFrom<i32> + ShortName>() -> impl Iterator<Item = (i32, String)> {
    (1..).map_while(|number| Some((number, S::try_from(number).ok()?.short_name())))
}

/// Counts objects by state.
pub(super) fn by_state<S: TryFrom<i32> + ShortName>(things: impl Iterator<Item = i32>) -> BTreeMap<String, u64> {
    let mut counts: BTreeMap<i32, u64> = states::<S>().map(|(number, _)| (number, 0)).collect();
    for thing in things {
        *counts.entry(thing).or_default() += 1;
    }
    states::<S>().map(|(number, name)| (name, counts[&number])).collect()
}

/// Numbers of policies, multicast and movable addresses.
#[derive(Debug, Default)]
pub(super) struct AccessUsage {
    /// For the name of each network with a policy: its mode, its rules of commands, and the packets without a rule.
    pub(super) policies: Vec<(String, PolicyMode, u64, u64)>,
    pub(super) movables: u64,
    /// Multicast frames above a rate limit.
    pub(super) limited: u64,
}

impl AccessUsage {
    pub(super) fn of(drops: &Drops, state: &State) -> Self {
        let policies = state.networks.values().filter(|network| network.is_policed()).map(|network| {
            let refused = drops.log.totals.get(&network.id).copied().unwrap_or(0);
            (network.name.clone(), network.policy(), state.rules_of(network.id).count() as u64, refused)
        });
        Self { policies: policies.collect(), movables: state.movables.len() as u64, limited: drops.limited }
    }
}
