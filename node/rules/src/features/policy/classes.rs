//! Classes: endpoints that the same selectors match. The kernel has the ports for each pair of classes, so its lookups
//! do not depend on the number of rules.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::Endpoint;
use pontoon_model::policy::{Peers, PolicyRule, Traffic};
use pontoon_model::selector::{Selector, Term};

use super::{NetworkRule, Policy, RuleOrigin};

/// Bit that turns the class of a host link's outside clients into the class of the host's own processes.
pub(super) const HOST_BIT: u32 = 1;

/// Stands for the containers of this node that are not known yet. No rule has this selector, because a name is never
/// empty.
static UNKNOWN: LazyLock<Peers> = LazyLock::new(|| Peers::Selected(Selector(vec![Term::Name(String::new())])));

/// Even numbers for the classes and grants of all networks. A number follows from a content, so a new rule or container
/// changes no other number. The odd number after a class belongs to the processes of hosts.
#[derive(Debug, Default)]
pub(crate) struct Numbers {
    used: BTreeSet<u32>,
}

impl Numbers {
    /// Returns an unused number for a content.
    fn take(&mut self, content: impl Hash) -> u32 {
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let mut number = (hasher.finish() as u32) << 1;

        // In the kernel, 0 is the class of an unknown endpoint.
        while number == 0 || !self.used.insert(number) {
            number = number.wrapping_add(2);
        }
        number
    }
}

/// Classes of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Classes {
    /// Class of the endpoint as a client.
    pub(crate) client: u32,
    /// Class of the endpoint as a server.
    pub(crate) server: u32,
}

/// Classes of the two ends of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClassPair {
    /// Class of the end that opens the connection.
    pub(crate) client: u32,
    /// Class of the end that accepts the connection.
    pub(crate) server: u32,
}

/// The policy of a network in the form of the kernel.
#[derive(Debug, Default)]
pub(crate) struct Compiled {
    /// Classes of each endpoint of the network.
    pub(crate) endpoints: BTreeMap<EndpointId, Classes>,
    /// Class of the other hosts as receivers of multicast. The class has the rights of all servers.
    pub(crate) group: u32,
    /// Number of the grant for each pair of classes with an endpoint on this node.
    pub(crate) pairs: BTreeMap<ClassPair, u32>,
    /// Numbers of the grants.
    pub(crate) grants: BTreeMap<BTreeSet<Traffic>, u32>,
}

/// The classes of the clients, or of the servers.
#[derive(Default)]
struct Side<'a> {
    /// Class of each endpoint.
    endpoints: BTreeMap<EndpointId, u32>,
    /// Classes that each selector of a rule matches.
    matched: BTreeMap<&'a Peers, BTreeSet<u32>>,
    /// Classes with an endpoint on this node.
    local: BTreeSet<u32>,
}

impl<'a> Side<'a> {
    /// Records that these selectors match a class.
    fn add_matches(&mut self, class: u32, selectors: &[&'a Peers]) {
        for &peers in selectors {
            self.matched.entry(peers).or_default().insert(class);
        }
    }

    fn classes(&self, peers: &Peers) -> impl Iterator<Item = u32> {
        self.matched.get(peers).into_iter().flatten().copied()
    }
}

impl Policy<'_> {
    /// Compiles the rules for node `me`.
    pub(crate) fn compile(&self, me: NodeId, numbers: &mut Numbers) -> Compiled {
        let vni = self.network.vni.get();
        let mut clients = self.side(me, |rule| &rule.from, &Peers::Outside, numbers);
        let mut servers = self.side(me, |rule| &rule.to, &Peers::Host, numbers);

        // A host link has a second class as a client, for the host's own processes.
        let link_classes: Vec<u32> = clients.classes(&Peers::Outside).collect();
        for class in link_classes {
            clients.add_matches(class | HOST_BIT, &[&Peers::Host]);
            if clients.local.contains(&class) {
                clients.local.insert(class | HOST_BIT);
            }
        }

        let group = numbers.take(vni);
        for rule in self.all_rules() {
            servers.add_matches(group, &[&rule.to]);
        }

        // Pairs with the same ports share a grant.
        let mut pairs = BTreeMap::new();
        let mut grants = BTreeMap::new();
        for (pair, ports) in self.ports_between(&clients, &servers) {
            let grant = grants.entry(ports).or_insert_with_key(|ports| numbers.take((vni, ports)));
            pairs.insert(pair, *grant);
        }

        // Both sides have all endpoints of the network, in the same order.
        let both_sides = clients.endpoints.into_iter().zip(servers.endpoints.into_values());
        let endpoints = both_sides.map(|((id, client), server)| (id, Classes { client, server })).collect();

        Compiled { endpoints, group, pairs, grants }
    }

    /// Returns the allowed ports for each pair of classes with an endpoint on this node. This node sees no frames of
    /// the other pairs.
    fn ports_between(&self, clients: &Side<'_>, servers: &Side<'_>) -> BTreeMap<ClassPair, BTreeSet<Traffic>> {
        let mut ports = BTreeMap::<_, BTreeSet<_>>::new();

        for NetworkRule { origin, rule } in &self.rules {
            let mut receivers: Vec<u32> = servers.classes(&rule.to).collect();

            // A standby that hears no adverts while its engine starts would take the address from the living master.
            if *origin == RuleOrigin::MovableAddress {
                receivers.extend(servers.classes(&UNKNOWN));
            }

            for client in clients.classes(&rule.from) {
                let is_local = clients.local.contains(&client);
                for &server in receivers.iter().filter(|server| is_local || servers.local.contains(server)) {
                    ports.entry(ClassPair { client, server }).or_default().extend(&rule.ports);
                }
            }
        }
        ports
    }

    /// Gives each endpoint a class. `peers_of` picks the side of a rule, and `link_peers` selects a host link there.
    fn side<'a>(
        &'a self,
        me: NodeId,
        peers_of: fn(&PolicyRule) -> &Peers,
        link_peers: &'a Peers,
        numbers: &mut Numbers,
    ) -> Side<'a> {
        let mut matches = self.matches(me, peers_of);
        let mut side = Side::default();
        let mut class_by_selectors = BTreeMap::new();

        for endpoint in self.state.endpoints_of_network(self.network.id) {
            let mut selectors = matches.remove(&endpoint.id).unwrap_or_default();
            selectors.push(if endpoint.is_host() { link_peers } else { &Peers::Any });

            let class = *class_by_selectors.entry(selectors).or_insert_with_key(|selectors| {
                // `link_peers` differs between the sides, so equal selectors give each side its own number.
                let class = numbers.take((self.network.vni.get(), link_peers, selectors));
                side.add_matches(class, selectors);
                class
            });

            side.endpoints.insert(endpoint.id, class);
            if endpoint.node == me {
                side.local.insert(class);
            }
        }
        side
    }

    /// Returns the selectors that match each container. A stopped endpoint can pass to any container, and only its own
    /// node learns of that in time. So the endpoint loses its rights on that node, and keeps them on the other nodes.
    fn matches(&self, me: NodeId, peers_of: fn(&PolicyRule) -> &Peers) -> BTreeMap<EndpointId, Vec<&Peers>> {
        let mut matches = BTreeMap::<_, Vec<_>>::new();

        let distinct_peers: BTreeSet<&Peers> = self.all_rules().map(peers_of).collect();
        for peers in distinct_peers {
            let Peers::Selected(selector) = peers else { continue };

            let endpoints = self.containers.matching(selector).into_iter().map(|container| container.endpoint);
            for endpoint in endpoints.filter(|endpoint| endpoint.node != me || endpoint.is_up()) {
                matches.entry(endpoint.id).or_default().push(peers);
            }
        }

        let is_unknown = |endpoint: &&Endpoint| endpoint.node == me && endpoint.is_up() && !endpoint.is_identified();
        if self.rules.iter().any(|listed| listed.origin == RuleOrigin::MovableAddress) {
            for endpoint in self.state.containers_of_network(self.network.id).filter(is_unknown) {
                matches.entry(endpoint.id).or_default().push(&*UNKNOWN);
            }
        }
        matches
    }
}
