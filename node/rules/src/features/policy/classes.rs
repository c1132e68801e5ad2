//! Classes: endpoints that the same selectors match. The kernel has the ports for each pair of classes, so its lookups
//! do not depend on the number of rules.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::Endpoint;
use pontoon_model::policy::{Peers, Traffic};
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
    /// Ports of each grant.
    pub(crate) grants: BTreeMap<u32, BTreeSet<Traffic>>,
}

/// The clients and the servers of one or more rules.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Ends<'a> {
    from: &'a Peers,
    to: &'a Peers,
}

/// The content from which the number of a grant follows.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
enum GrantKey<'a> {
    /// A short list of ports. All pairs with these ports share the grant, and another port makes another grant.
    Ports(BTreeSet<Traffic>),
    /// The ends of the rules with a long list. The grant keeps its number, so a new rule writes only its own ports.
    Rules(Vec<Ends<'a>>),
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

/// Returns the ends of the rules for each pair of classes with an endpoint on this node. This node sees no frames of the
/// other pairs.
fn rules_between<'a>(
    all_ends: impl Iterator<Item = Ends<'a>>,
    clients: &Side<'_>,
    servers: &Side<'_>,
) -> BTreeMap<ClassPair, Vec<Ends<'a>>> {
    let mut rules = BTreeMap::<_, Vec<_>>::new();

    for ends in all_ends {
        for client in clients.classes(ends.from) {
            let is_local = clients.local.contains(&client);
            for server in servers.classes(ends.to).filter(|server| is_local || servers.local.contains(server)) {
                rules.entry(ClassPair { client, server }).or_default().push(ends);
            }
        }
    }
    rules
}

impl Policy<'_> {
    /// Compiles the rules for node `me`.
    pub(crate) fn compile(&self, me: NodeId, numbers: &mut Numbers) -> Compiled {
        let vni = self.network.vni.get();
        let ports = self.ports_by_ends();
        let mut clients = self.side(me, ports.keys().map(|ends| ends.from).collect(), &Peers::Outside, numbers);
        let mut servers = self.side(me, ports.keys().map(|ends| ends.to).collect(), &Peers::Host, numbers);

        // A host link has a second class as a client, for the host's own processes.
        let link_classes: Vec<u32> = clients.classes(&Peers::Outside).collect();
        for class in link_classes {
            clients.add_matches(class | HOST_BIT, &[&Peers::Host]);
            if clients.local.contains(&class) {
                clients.local.insert(class | HOST_BIT);
            }
        }

        let group = numbers.take(vni);
        for ends in ports.keys() {
            servers.add_matches(group, &[ends.to]);
        }

        let mut pairs = BTreeMap::new();
        let mut grants = BTreeMap::new();
        let mut grant_by_key = BTreeMap::new();
        let mut grant_by_rules = BTreeMap::new();
        for (pair, rules) in rules_between(ports.keys().copied(), &clients, &servers) {
            let grant = grant_by_rules.entry(rules).or_insert_with_key(|rules| {
                let granted: BTreeSet<Traffic> = rules.iter().flat_map(|ends| &ports[ends]).copied().collect();
                let is_short = granted.len() <= Traffic::MAX_IN_RULE;
                let key = if is_short { GrantKey::Ports(granted.clone()) } else { GrantKey::Rules(rules.clone()) };

                let grant = *grant_by_key.entry(key).or_insert_with_key(|key| numbers.take((vni, key)));
                grants.insert(grant, granted);
                grant
            });
            pairs.insert(pair, *grant);
        }

        // Both sides have all endpoints of the network, in the same order.
        let both_sides = clients.endpoints.into_iter().zip(servers.endpoints.into_values());
        let endpoints = both_sides.map(|((id, client), server)| (id, Classes { client, server })).collect();

        Compiled { endpoints, group, pairs, grants }
    }

    /// Merges the rules with the same clients and servers.
    fn ports_by_ends(&self) -> BTreeMap<Ends<'_>, Vec<Traffic>> {
        let mut ports = BTreeMap::<_, Vec<_>>::new();

        for NetworkRule { origin, rule } in &self.rules {
            let mut allow = |to| ports.entry(Ends { from: &rule.from, to }).or_default().extend(&rule.ports);
            allow(&rule.to);

            // A standby that hears no adverts while its engine starts would take the address from the living master.
            if *origin == RuleOrigin::MovableAddress {
                allow(&UNKNOWN);
            }
        }
        ports
    }

    /// Gives each endpoint a class. `named` has this side of all rules, and `link_peers` selects a host link there.
    fn side<'a>(
        &'a self,
        me: NodeId,
        named: BTreeSet<&'a Peers>,
        link_peers: &'a Peers,
        numbers: &mut Numbers,
    ) -> Side<'a> {
        let mut matches = self.matches(me, named);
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
    fn matches<'a>(&self, me: NodeId, named: BTreeSet<&'a Peers>) -> BTreeMap<EndpointId, Vec<&'a Peers>> {
        let mut matches = BTreeMap::<_, Vec<_>>::new();

        for peers in named.into_iter().filter(|peers| **peers != *UNKNOWN) {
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
