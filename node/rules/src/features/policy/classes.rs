//! Classes: endpoints that the same selectors match. The kernel has the ports for each pair of classes, so its lookups do
//! not depend on the number of rules.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::Endpoint;
use pontoon_model::policy::{Peers, PolicyRule, Traffic};
use pontoon_model::selector::{Selector, Term};

use super::{Policy, RuleOrigin};

/// Stands for the containers of this node that are not known yet. No rule has this selector, because a name is never empty.
static UNKNOWN: LazyLock<Peers> = LazyLock::new(|| Peers::Selected(Selector(vec![Term::Name(String::new())])));

/// Even numbers for the classes and grants of all networks. A number follows from a content, so a new rule or container
/// changes no other number. The odd number after a class belongs to the processes of hosts.
#[derive(Debug, Default)]
pub(crate) struct Numbers(BTreeSet<u32>);

impl Numbers {
    fn take(&mut self, content: impl Hash) -> u32 {
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let mut number = (hasher.finish() as u32) << 1;
        while number == 0 || !self.0.insert(number) {
            number = number.wrapping_add(2);
        }
        number
    }
}

/// Classes of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Classes {
    pub(crate) client: u32,
    pub(crate) server: u32,
}

/// The policy of a network in the form of the kernel.
#[derive(Debug, Default)]
pub(crate) struct Compiled {
    pub(crate) endpoints: BTreeMap<EndpointId, Classes>,
    /// Class of the other hosts as receivers of multicast. The class has the rights of all servers.
    pub(crate) group: u32,
    /// Number of the grant for each pair of classes with an endpoint on this node.
    pub(crate) pairs: BTreeMap<(u32, u32), u32>,
    /// Numbers of the grants.
    pub(crate) grants: BTreeMap<BTreeSet<Traffic>, u32>,
}

/// The classes of the clients, or of the servers.
#[derive(Default)]
struct Side<'a> {
    endpoints: BTreeMap<EndpointId, u32>,
    /// Classes that each selector of a rule matches.
    matched: BTreeMap<&'a Peers, BTreeSet<u32>>,
    /// Classes with an endpoint on this node.
    local: BTreeSet<u32>,
}

impl<'a> Side<'a> {
    fn add(&mut self, class: u32, selectors: &[&'a Peers], is_local: bool) {
        selectors.iter().for_each(|peers| _ = self.matched.entry(peers).or_default().insert(class));
        self.local.extend(is_local.then_some(class));
    }

    fn classes(&self, peers: &Peers) -> impl Iterator<Item = u32> {
        self.matched.get(peers).into_iter().flatten().copied()
    }
}

impl Policy<'_> {
    /// Compiles the rules for node `me`.
    pub(crate) fn compile(&self, me: NodeId, numbers: &mut Numbers) -> Compiled {
        let mut clients = self.side(me, |rule| &rule.from, &Peers::Outside, numbers);
        let mut servers = self.side(me, |rule| &rule.to, &Peers::Host, numbers);
        let links: Vec<u32> = clients.classes(&Peers::Outside).collect();
        links.into_iter().for_each(|class| clients.add(class | 1, &[&Peers::Host], clients.local.contains(&class)));
        let mut compiled = Compiled { group: numbers.take(self.network.vni.get()), ..Compiled::default() };
        self.rules.iter().for_each(|(_, rule)| servers.add(compiled.group, &[&rule.to], false));
        let mut pairs = BTreeMap::<(u32, u32), BTreeSet<Traffic>>::new();
        for (origin, rule) in &self.rules {
            // A standby that hears no adverts while its engine starts would take the address from the living master.
            let unknown = servers.classes(&UNKNOWN).filter(|_| *origin == RuleOrigin::MovableAddress);
            let receivers: Vec<u32> = servers.classes(&rule.to).chain(unknown).collect();

            for client in clients.classes(&rule.from) {
                let is_local = clients.local.contains(&client);
                for &server in receivers.iter().filter(|server| is_local || servers.local.contains(server)) {
                    pairs.entry((client, server)).or_default().extend(&rule.ports);
                }
            }
        }
        for (pair, ports) in pairs {
            let grant =
                compiled.grants.entry(ports).or_insert_with_key(|of| numbers.take((self.network.vni.get(), of)));
            compiled.pairs.insert(pair, *grant);
        }
        let both = clients.endpoints.into_iter().zip(servers.endpoints.into_values());
        Compiled {
            endpoints: both.map(|((id, client), server)| (id, Classes { client, server })).collect(),
            ..compiled
        }
    }

    /// Gives each endpoint a class. `of_link`: the word that selects the frames of a host link.
    fn side<'a>(
        &'a self,
        me: NodeId,
        peers: fn(&PolicyRule) -> &Peers,
        of_link: &'a Peers,
        numbers: &mut Numbers,
    ) -> Side<'a> {
        let (mut matches, mut side, mut known) = (self.matches(me, peers), Side::default(), BTreeMap::new());
        for endpoint in self.state.endpoints_of_network(self.network.id) {
            let mut selectors = matches.remove(&endpoint.id).unwrap_or_default();
            selectors.push(if endpoint.is_host() { of_link } else { &Peers::Any });
            let class = *known.entry(selectors).or_insert_with_key(|selectors| {
                let class = numbers.take((self.network.vni.get(), of_link, selectors));
                side.add(class, selectors, false);
                class
            });
            side.add(class, &[], endpoint.node == me);
            side.endpoints.insert(endpoint.id, class);
        }
        side
    }

    /// Returns the selectors that match each container. A stopped endpoint can pass to any container, and only its own
    /// node learns of that in time. So the endpoint loses its rights on that node, and keeps them on the other nodes.
    fn matches(&self, me: NodeId, peers: fn(&PolicyRule) -> &Peers) -> BTreeMap<EndpointId, Vec<&Peers>> {
        let mut matches = BTreeMap::<_, Vec<_>>::new();
        for peers in self.rules.iter().map(|(_, rule)| peers(rule)).collect::<BTreeSet<_>>() {
            let Peers::Selected(selector) = peers else { continue };
            let endpoints = self.containers.matching(selector).into_iter().map(|container| container.endpoint);
            for Endpoint { id, .. } in endpoints.filter(|endpoint| endpoint.node != me || endpoint.is_up()) {
                matches.entry(*id).or_default().push(peers);
            }
        }

        let is_unknown = |endpoint: &&Endpoint| endpoint.node == me && endpoint.is_up() && !endpoint.is_identified();
        if self.rules.iter().any(|(origin, _)| *origin == RuleOrigin::MovableAddress) {
            for endpoint in self.state.containers_of_network(self.network.id).filter(is_unknown) {
                matches.entry(endpoint.id).or_default().push(&*UNKNOWN);
            }
        }
        matches
    }
}
