//! The servers to ask for the outside names of a container under egress rules.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_model::id::NetworkId;
use pontoon_model::object::Endpoint;
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;

/// Maximum number of name servers, as in glibc and in Docker.
const MAX_SERVERS: usize = 3;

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
    fn only_the_egress_label_restricts_a_network() {
        let networks = [(1, PolicyMode::LABEL), (2, PolicyMode::EGRESS_LABEL)]
            .map(|(id, key)| Network { labels: [(key.into(), "enforce".into())].into(), ..network(id, false, false) });

        assert_eq!(enforcing(&state(networks.into(), Vec::new())), [NetworkId(2)].into());
    }
}
