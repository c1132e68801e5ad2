//! The egress rules of one container. The kernel's filter, the resolver and `why` all follow this meaning.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{NetworkId, RuleId};
use pontoon_model::object::Endpoint;
use pontoon_model::policy::{PolicyMode, Target, Traffic};
use pontoon_model::state::State;

use super::surroundings::Zone;
use crate::containers::labels::allow_out;
use crate::containers::labels::keys::ALLOW_OUT_LABEL;
use crate::features::policy::Identity;

/// The ports that one rule opens at its target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Permit {
    /// Rule of a command. `None`: a rule of the container's label.
    pub rule: Option<RuleId>,
    /// Ports and protocols.
    pub ports: Vec<Traffic>,
}

/// A destination as one container knows it.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'a> {
    /// Address.
    pub address: IpAddr,
    /// Kind of the address.
    pub zone: Zone,
    /// Names for which the container has received the address.
    pub names: &'a [String],
}

/// The strictest mode of a container's networks, with the rules of all. Names are in lower case, without a final dot.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rights {
    /// Mode.
    pub mode: PolicyMode,
    /// Rules by their target.
    pub permits: BTreeMap<Target, BTreeSet<Permit>>,
}

/// Returns the strictest egress mode among the networks of a container's endpoints.
pub fn mode_of(state: &State, endpoints: &[&Endpoint]) -> PolicyMode {
    let networks = endpoints.iter().filter_map(|endpoint| state.networks.get(&endpoint.network));
    networks.map(|network| network.egress_mode()).max().unwrap_or_default()
}

/// Returns the identity of an endpoint's container.
pub fn identity_of(state: &State, endpoint: &Endpoint) -> Identity {
    // The row may still have the name and the labels of the address's previous holder.
    if endpoint.is_up() && !endpoint.is_identified() {
        return Identity::Container(String::new(), Vec::new(), BTreeMap::new());
    }

    let labels = state.workload(endpoint).map(|workload| workload.labels.clone()).unwrap_or_default();
    Identity::Container(endpoint.name.clone(), endpoint.aliases.clone(), labels)
}

impl Rights {
    /// Returns the rights of the container with these endpoints.
    pub fn of(state: &State, endpoints: &[&Endpoint]) -> Self {
        let mut rights = Self { mode: mode_of(state, endpoints), permits: BTreeMap::new() };
        for endpoint in endpoints {
            rights.add_rules(state, endpoint.network, &identity_of(state, endpoint));
        }
        rights
    }

    /// Adds the rules of a container's label, and the rules of a network that select the container.
    pub fn add_rules(&mut self, state: &State, network: NetworkId, container: &Identity) {
        for rule in state.rules_of(network).filter(|rule| container.is_in(&rule.from)) {
            if let Some(target) = &rule.out {
                let permit = Permit { rule: Some(rule.id), ports: rule.ports.clone() };
                self.permits.entry(target.clone()).or_default().insert(permit);
            }
        }

        if let Identity::Container(.., labels) = container
            && let Some(label) = labels.get(ALLOW_OUT_LABEL)
        {
            for rule in allow_out::parse(label).flatten() {
                self.permits.entry(rule.target).or_default().insert(Permit { rule: None, ports: rule.ports });
            }
        }
    }

    /// Returns whether a rule lets the container ask outside servers for a name, whatever the mode is.
    pub fn allows_name(&self, name: &str) -> bool {
        let mut targets = name_targets(name, Zone::Internet);
        self.permits.contains_key(&Target::Internet) || targets.any(|target| self.permits.contains_key(&target))
    }

    /// Returns the rules that have a name as their target, or a wildcard for the name.
    pub(super) fn rules_of_name(&self, name: &str) -> impl Iterator<Item = (&Target, &Permit)> {
        self.rules_with(name_targets(name, Zone::Internet))
    }

    /// Returns the traffic that the answer for a name opens at an address in `zone`.
    pub fn opened_by(&self, name: &str, zone: Zone) -> BTreeSet<Traffic> {
        let permits = name_targets(name, zone).filter_map(|target| self.permits.get(&target)).flatten();
        permits.flat_map(|permit| permit.ports.iter().copied()).collect()
    }

    /// Returns a rule that allows a connection, whatever the mode is.
    pub fn rule_for(&self, to: Destination<'_>, traffic: Traffic) -> Option<(&Target, &Permit)> {
        self.rules_at(to).find(|(_, permit)| permit.ports.iter().any(|ports| ports.covers(traffic)))
    }

    /// Returns the rules that open any port of a destination.
    pub fn rules_at(&self, to: Destination<'_>) -> impl Iterator<Item = (&Target, &Permit)> {
        let by_name = to.names.iter().flat_map(move |name| name_targets(name, to.zone));
        let prefixes = std::iter::successors(Some(to.address.into()), ipnet::IpNet::supernet).map(Target::Prefix);
        let by_zone = match to.zone {
            Zone::Host => Some(Target::Host),
            Zone::Internet => Some(Target::Internet),
            Zone::Reserved | Zone::Private => None,
        };

        self.rules_with(by_name.chain(prefixes).chain(by_zone))
    }

    fn rules_with(&self, targets: impl Iterator<Item = Target>) -> impl Iterator<Item = (&Target, &Permit)> {
        let ruled = targets.filter_map(|target| self.permits.get_key_value(&target));
        ruled.flat_map(|(target, permits)| permits.iter().map(move |permit| (target, permit)))
    }
}

/// Returns the targets with which the answer for a name opens an address in `zone`. A stranger may own a name below a
/// wildcard, and could point that name at the LAN.
fn name_targets(name: &str, zone: Zone) -> impl Iterator<Item = Target> {
    let exact = matches!(zone, Zone::Internet | Zone::Private).then(|| Target::Name(name.to_owned()));
    let dots = name.match_indices('.').filter(move |_| zone == Zone::Internet);

    exact.into_iter().chain(dots.map(|(dot, _)| Target::Wildcard(name[dot + 1..].to_owned())))
}
