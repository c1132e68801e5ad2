//! The outside names of a container under egress rules: the servers to ask, and the aliases of allowed names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::id::NetworkId;
use pontoon_model::object::Endpoint;
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;

/// Maximum number of name servers, as in glibc and in Docker.
const MAX_SERVERS: usize = 3;
/// Maximum number of aliases of a container. A further alias replaces the one that ends first.
const MAX_ALIASES: usize = 1024;
/// Time for which an alias outlasts its record. A client needs a moment to follow a record without a time to live.
const ALIAS_GRACE: Duration = Duration::from_secs(60);

/// Returns the networks that enforce egress rules.
pub fn enforcing(state: &State) -> BTreeSet<NetworkId> {
    let networks = state.networks.values().filter(|network| network.egress_mode() == PolicyMode::Enforce);
    networks.map(|network| network.id).collect()
}

/// A name server that the daemon asks for a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UpstreamServer {
    /// Address.
    pub address: IpAddr,
    /// True if the server is on a network of the container. The host reaches all other servers.
    pub is_inside: bool,
}

/// Returns the servers for the container with these endpoints: those that the user has chosen, or else the host's.
pub fn servers(state: &State, endpoints: &[&Endpoint], chosen: &[IpAddr], of_host: &[IpAddr]) -> Vec<UpstreamServer> {
    let networks = || endpoints.iter().filter_map(|own| state.networks.get(&own.network));
    let has_way_out = networks().any(|network| !network.internal);
    let is_inside = |address| networks().flat_map(|on| &on.subnets).any(|subnet| subnet.cidr.contains(&address));

    let listed = if chosen.is_empty() { of_host } else { chosen };
    // A chosen server on loopback is a program of the container, which could answer with any address.
    let is_own = |address: &IpAddr| !chosen.is_empty() && (address.is_loopback() || address.is_unspecified());

    let addresses = listed.iter().map(IpAddr::to_canonical).filter(|address| !is_own(address));
    let servers = addresses.map(|address| UpstreamServer { address, is_inside: is_inside(address) });
    servers.filter(|server| server.is_inside || has_way_out).take(MAX_SERVERS).collect()
}

/// The targets of the aliases that a container has received. Times count from any fixed moment.
#[derive(Debug, Default)]
pub struct AliasTargets {
    ends: BTreeMap<Alias, Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Alias {
    target: String,
    /// Name at the start of the chain.
    origin: String,
}

impl AliasTargets {
    /// Notes that the answer for `origin` leads to `target`.
    pub fn add(&mut self, origin: &str, target: &str, ttl: Duration, now: Duration) {
        self.ends.insert(Alias { target: target.to_owned(), origin: origin.to_owned() }, now + ttl + ALIAS_GRACE);

        if self.ends.len() > MAX_ALIASES
            && let Some(first) = self.ends.iter().min_by_key(|(_, end)| **end).map(|(alias, _)| alias.clone())
        {
            self.ends.remove(&first);
        }
    }

    /// Returns the names that lead to a target.
    pub fn origins(&self, target: &str, now: Duration) -> Vec<String> {
        let first = Alias { target: target.to_owned(), origin: String::new() };
        let aliases = self.ends.range(first..).take_while(|(alias, _)| alias.target == target);

        aliases.filter(|(_, end)| now < **end).map(|(alias, _)| alias.origin.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::fixtures::world::ip;
    use pontoon_model::object::Network;

    use super::*;
    use crate::tests::{endpoint, network, state};

    #[test]
    fn an_internal_network_has_only_its_own_servers_and_a_container_is_never_its_own() {
        let net = network(1, false, false);
        let own = endpoint(1, &net, 1, 1, None);
        let neighbour = endpoint(2, &net, 1, 2, None).addresses[0];
        let [stub, far] = ["127.0.0.53", "192.0.2.1"].map(ip);

        for (internal, chosen, expected) in [
            (false, vec![], vec![stub]),
            (false, vec![far, neighbour], vec![far, neighbour]),
            (false, vec![stub, ip("0.0.0.0"), ip("::ffff:127.0.0.1")], vec![]),
            (false, vec![far; 4], vec![far; 3]),
            (true, vec![], vec![]),
            (true, vec![far, neighbour], vec![neighbour]),
        ] {
            let state = state(vec![Network { internal, ..net.clone() }], vec![own.clone()]);
            let expected =
                expected.into_iter().map(|address| UpstreamServer { address, is_inside: address == neighbour });
            assert_eq!(servers(&state, &[&own], &chosen, &[stub]), Vec::from_iter(expected), "{internal} {chosen:?}");
        }
    }

    #[test]
    fn an_alias_ends_after_its_time_or_at_the_limit() {
        let ttl = Duration::from_secs(5);
        let mut aliases = AliasTargets::default();
        aliases.add("a.test", "cdn.test", ttl, Duration::ZERO);
        aliases.add("b.test", "cdn.test", ttl, ttl);

        assert_eq!(aliases.origins("cdn.test", ALIAS_GRACE), ["a.test", "b.test"]);
        assert_eq!(aliases.origins("cdn.test", ttl + ALIAS_GRACE), ["b.test"]);
        assert!(aliases.origins("cdn", ttl).is_empty());

        (1..MAX_ALIASES).for_each(|number| aliases.add("c.test", &number.to_string(), ttl, ttl));
        assert_eq!(aliases.origins("cdn.test", ttl), ["b.test"]);
    }
}
