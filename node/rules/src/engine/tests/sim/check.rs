//! Final state of an engine and the cluster, when no step is left.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::object::{Endpoint, EndpointState, EngineNetwork, Network};

use super::{Net, Sim};
use crate::engine::stands_for;

impl Sim {
    /// Asserts that the engine and the cluster agree, or that a problem explains the difference.
    pub(super) fn check(&self, problems: &[String]) {
        let is_reported = |name: &str| problems.iter().any(|problem| problem.contains(&format!("network {name} ")));
        let (state, me) = (&self.world.state, self.world.me);
        let mut mapped = BTreeSet::new();
        for network in state.networks.values() {
            if network.provisional {
                let is_needed = stands_for(state, network).is_some();
                assert!(network.engine != Some(me) || is_needed, "{network:?} was never named");
                continue;
            }
            match state.engine_networks.get(&(network.id, me)) {
                Some(known) => self.check_known(known, &network.name, &mut mapped),
                None if self.lacks_subnet(network, problems) => {}
                None => {
                    let there = self.named(&network.name).unwrap_or_else(|| panic!("no network {}", network.name));
                    let in_the_way = there.ours.is_none() || self.users(there).next().is_some();
                    assert!(in_the_way && is_reported(&network.name), "{there:?}, {problems:?}");
                }
            }
        }
        for net in self.networks.iter().filter(|net| net.ours.is_some() && !mapped.contains(net.id.as_str())) {
            assert!(self.users(net).next().is_some() && is_reported(&net.name), "{net:?} is left over: {problems:?}");
        }
        for (container, place) in self.containers.iter().flat_map(|c| c.places.iter().map(move |place| (c, place))) {
            let again = self.named(&place.network).filter(|net| mapped.contains(net.id.as_str()));
            let cut_off = !container.runs && self.meant(place).is_none() && again.is_some();
            let reported = problems.iter().any(|problem| problem.contains(&format!("container {} ", container.name)));
            assert!(!cut_off || reported, "{container:?} cannot be started: {problems:?}");
            let known = place.network_id.as_ref().is_some_and(|id| self.past.contains(id));
            assert!(!(cut_off && known), "{container:?} is not put on its network again");
        }
        let running = self.running();
        let known: BTreeMap<&str, &Endpoint> = state
            .endpoints_of_node(me)
            .filter(|e| e.is_up())
            .filter_map(|e| Some((e.engine_id.as_deref()?, e)))
            .collect();
        assert!(running.keys().eq(known.keys()), "{running:?} and {known:?}");
        for endpoint in state.endpoints_of_node(me).filter(|endpoint| endpoint.state == EndpointState::Stopped) {
            let its = self.containers.iter().find(|container| Some(&container.id) == endpoint.container_id.as_ref());
            assert!(its.is_some_and(|its| !its.runs), "{endpoint:?} waits for {its:?}");
        }
        for (endpoint, (container, place)) in known.values().zip(running.values()) {
            assert_eq!((&endpoint.name, endpoint.container_id.as_ref()), (&container.name, Some(&container.id)));
            assert_eq!((&endpoint.aliases, endpoint.state), (&place.aliases, EndpointState::Active));
        }
        assert!(state.leases.values().all(|lease| lease.held_for() != Some(me)), "an address is held for nobody");
    }

    /// Returns whether containers keep a subnet of a network as the pool of another one, and a problem says so.
    fn lacks_subnet(&self, network: &Network, problems: &[String]) -> bool {
        let is_in_the_way = |net: &Net| net.pool == Some(network.subnets[0].cidr) && self.users(net).next().is_some();
        let is_reported = |problem: &String| problem.contains(&format!("cannot get network {},", network.name));

        self.networks.iter().any(is_in_the_way) && problems.iter().any(is_reported)
    }

    /// Asserts that a network has the same name in the engine and in the cluster, and that the cluster knows its
    /// containers.
    fn check_known<'a>(&self, known: &'a EngineNetwork, name: &str, mapped: &mut BTreeSet<&'a str>) {
        let net = self.networks.iter().find(|net| net.id == known.id).unwrap_or_else(|| panic!("{known:?} is lost"));
        assert!(
            net.name == name && net.ours.is_some_and(|(network, _)| network == known.network),
            "{net:?}: {known:?}"
        );
        let users: BTreeSet<(&String, &String)> = self.users(net).map(|(c, _)| (&c.id, &c.name)).collect();
        assert!(known.containers.iter().map(|c| (&c.id, &c.name)).eq(users), "on network {name}: {known:?}");
        assert_eq!(self.network_of_pool(net), Some(known.network));

        let has_real_subnet = net.pool == Some(self.world.state.networks[&known.network].subnets[0].cidr);
        assert!(has_real_subnet || !known.containers.is_empty(), "{net:?} is unused, and has a false pool");
        mapped.insert(&known.id);
    }
}
