//! Invariants of the state. Tests check the invariants after every entry; other callers check on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::id::NodeId;
use super::index::Index;
use super::object::{Endpoint, Lease, LeaseState, Network};
use super::state::{Session, State};
use super::subnet::{is_host, overlap};

/// Description of a violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(pub String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl State {
    /// Returns all violated invariants. The list is empty if only [`State::apply`] has changed the state.
    pub fn check(&self) -> Vec<Violation> {
        let mut found = Violations::default();
        self.check_nodes(&mut found);
        self.check_networks(&mut found);
        self.check_endpoints(&mut found);
        self.check_sandboxes(&mut found);
        self.check_leases(&mut found);
        self.check_engines(&mut found);
        self.check_blocks(&mut found);
        self.check_services(&mut found);
        self.check_policies(&mut found);
        for (id, token) in &self.tokens {
            found.unless(*id == token.id(), || format!("token {} is kept as {id}", token.id()));
            found.unless(token.used <= token.uses, || format!("token {id} was used {} times", token.used));
        }
        for (node, session) in &self.sessions {
            found.unless(session.answers.len() <= Session::MAX_ANSWERS, || format!("session {node} keeps too many"));
        }
        found.unless(self.index == Index::of(self), || "what is derived differs from the objects".to_owned());
        found.0
    }

    fn check_nodes(&self, found: &mut Violations) {
        let founded = self.cluster.is_some();
        found.unless(founded || self.nodes.is_empty(), || "there are nodes without a cluster".to_owned());
        found.unique("node name", self.nodes.values().map(|node| &node.name));
        let public = || self.nodes.values().filter(|node| !node.behind_nat);
        found.unique("advertise address", public().map(|node| node.advertise));
        // Only nodes in clouds, which advertise another address, may share their data address.
        for node in public().filter(|node| node.advertise.ip() == node.data_addr) {
            let same = public().filter(|other| other.data_addr == node.data_addr);
            found.unique("data address", same.map(|other| other.data_addr));
        }
        found.unique("public key", self.nodes.values().map(|node| node.public_key));
        found.unique("Raft id", self.nodes.values().map(|node| node.raft_id));
        found.unique("tunnel number", self.tunnels().map(|(_, tunnel)| tunnel.number));
        found.unique("tunnel key", self.tunnels().map(|(_, tunnel)| tunnel.key));
        for (_, switch) in self.switches() {
            found.unless(!switch.waiting.is_empty(), || format!("{switch:?} waits for no node"));
            let known = switch.waiting.iter().all(|node| self.nodes.contains_key(node));
            found.unless(known, || format!("{switch:?} waits for a removed node"));
        }
        for (id, node) in &self.nodes {
            found.unless(*id == node.id, || format!("node {} is kept as {id}", node.id));
            for network in self.networks.values() {
                let own = [node.data_addr, node.advertise.ip()];
                let inside = network.subnets.iter().any(|s| own.iter().any(|address| s.cidr.contains(address)));
                found.unless(!inside, || format!("an address of node {id} is in network {}", network.name));
            }
        }
    }

    fn check_networks(&self, found: &mut Violations) {
        found.unique("network name", self.networks.values().map(|network| &network.name));
        found.unique("VNI", self.networks.values().map(|network| network.vni));
        let mut cidrs = Vec::new();
        for (id, network) in &self.networks {
            found.unless(*id == network.id, || format!("network {} is kept as {id}", network.id));
            for subnet in &network.subnets {
                let gateway = self.leases.get(&(*id, subnet.gateway));
                let reserved = gateway.is_some_and(|l| l.state == LeaseState::Reserved && l.reserved_for.is_none());
                found.unless(reserved, || format!("gateway {} is not reserved", subnet.gateway));
                found.unless(is_host(subnet.cidr, subnet.gateway), || format!("gateway {} is no host", subnet.gateway));
                let other = cidrs.iter().find(|other| overlap(**other, subnet.cidr));
                found.unless(other.is_none(), || format!("{} overlaps {other:?}", subnet.cidr));
                cidrs.push(subnet.cidr);
            }
            let families = network.subnets.iter().map(|subnet| subnet.cidr.addr().is_ipv4());
            let families: Vec<bool> = families.collect();
            let right = matches!(families.as_slice(), [_] | [true, false]);
            found.unless(right, || format!("network {} has wrong subnets", network.name));
        }
    }

    fn check_endpoints(&self, found: &mut Violations) {
        let of_engines = self.endpoints.values().filter_map(|e| Some((e.node, e.engine_id.as_ref()?)));
        found.unique("endpoint of an engine", of_engines);
        found.unique("container", self.endpoints.values().map(|e| (e.network, e.node, &e.name)));
        found.unique("MAC", self.endpoints.values().map(|e| (e.network, e.mac)));
        let addresses = self.endpoints.values().flat_map(|e| e.addresses.iter().map(|a| (e.network, *a)));
        found.unique("address", addresses);
        for (id, endpoint) in &self.endpoints {
            found.unless(*id == endpoint.id, || format!("endpoint {} is kept as {id}", endpoint.id));
            found.unless(self.nodes.contains_key(&endpoint.node), || format!("endpoint {id} is on no node"));
            match self.networks.get(&endpoint.network) {
                Some(network) => self.check_addresses(found, endpoint, network),
                None => found.unless(false, || format!("endpoint {id} is on no network")),
            }
        }
    }

    fn check_addresses(&self, found: &mut Violations, endpoint: &Endpoint, network: &Network) {
        let id = endpoint.id;
        let one_each = endpoint.addresses.len() == network.subnets.len()
            && network.subnets.iter().zip(&endpoint.addresses).all(|(subnet, a)| is_host(subnet.cidr, *a));
        found.unless(one_each, || format!("endpoint {id} has not one address of each subnet"));
        let state = endpoint.state.of_leases();
        for address in &endpoint.addresses {
            let lease = self.leases.get(&(network.id, *address));
            let holds = |l: &Lease| l.endpoint == Some(id) && l.state == state && l.epoch == endpoint.epoch;
            found.unless(lease.is_some_and(holds), || format!("endpoint {id} has no lease of {address}"));
        }
        let egress = endpoint.egress.is_some();
        found.unless(!(egress && network.internal), || format!("endpoint {id} has a way out of an internal network"));
    }

    fn check_sandboxes(&self, found: &mut Violations) {
        let placed = || self.endpoints.values().filter_map(|endpoint| Some((endpoint, endpoint.placement.as_ref()?)));
        let egress = || placed().filter_map(|(e, at)| Some((e.node, &at.sandbox.key, e.egress.as_ref()?)));
        found.unique("egress host", egress().map(|(node, _, way)| (node, way.host)));
        found.unique("sandbox with egress", egress().map(|(node, key, _)| (node, key)));
        found.unique("sandbox on network", placed().map(|(e, at)| (e.node, &at.sandbox.key, e.network)));
        let own = placed().map(|(e, at)| (e.node, &at.sandbox.key, &at.ifname));
        found.unique("interface", own.chain(egress().map(|(node, key, way)| (node, key, &way.ifname))));
        let with: BTreeSet<(NodeId, &String)> = egress().map(|(node, key, _)| (node, key)).collect();
        for endpoint in self.endpoints.values() {
            let owner = endpoint.owner();
            found.unless(owner.moves_interface() || endpoint.is_placed(), || {
                format!("endpoint {} is nowhere", endpoint.id)
            });
            found.unless(!owner.gives_egress() || endpoint.egress.is_none(), || {
                format!("endpoint {} has a way out besides its engine's", endpoint.id)
            });
        }
        for (endpoint, at) in placed().filter(|(endpoint, _)| !endpoint.owner().gives_egress()) {
            let internal = self.networks.get(&endpoint.network).is_none_or(|network| network.internal);
            let out = internal || with.contains(&(endpoint.node, &at.sandbox.key));
            found.unless(out, || format!("the sandbox of endpoint {} has no way out", endpoint.id));
        }
    }

    fn check_leases(&self, found: &mut Violations) {
        for ((network, address), lease) in &self.leases {
            let what = || format!("lease {address} of network {network}");
            found
                .unless((*network, *address) == (lease.network, lease.address), || format!("{} is kept wrong", what()));
            let inside =
                self.networks.get(network).is_some_and(|n| n.subnets.iter().any(|s| is_host(s.cidr, *address)));
            found.unless(inside, || format!("{} is no host address of it", what()));
            let held = !matches!(lease.state, LeaseState::Reserved | LeaseState::Cooling { .. });
            let holder = lease.endpoint.and_then(|id| self.endpoints.get(&id));
            let right = holder.is_some_and(|e| e.network == *network && e.addresses.contains(address));
            let right = if lease.held_for().is_some() { lease.endpoint.is_none() } else { held == right };
            found.unless(right, || format!("{} has no holder", what()));
            found.unless(held || lease.endpoint.is_none(), || format!("{} has a holder", what()));
            let known = lease.held_for().is_none_or(|node| self.nodes.contains_key(&node));
            found.unless(known, || format!("{} is held for no node", what()));
            let same = holder.is_none_or(|e| lease.node == Some(e.node) && lease.name == e.name);
            found.unless(same, || format!("{} tells of another holder", what()));
            found.unless(lease.since <= self.clock, || format!("{} is of the future", what()));
            found.unless(lease.previous.len() <= Lease::MAX_PREVIOUS, || format!("{} keeps too much", what()));
        }
    }
}

impl State {
    fn check_blocks(&self, found: &mut Violations) {
        found.unique("address of a block", self.blocks.values().flat_map(|block| &block.addresses));
        for block in self.blocks.values() {
            let what = format!("the block of node {} on network {}", block.node, block.network);
            let has_network = self.networks.contains_key(&block.network);
            found.unless(has_network != block.removed.is_some(), || format!("{what} is wrong about its network"));
            found.unless(self.nodes.contains_key(&block.node), || format!("{what} is of no node"));
            found.unless(block.recalled.is_subset(&block.addresses), || format!("{what} lacks a recalled address"));

            for lease in block.addresses.iter().filter_map(|address| self.leases.get(&(block.network, *address))) {
                let is_for_a_name = lease.state == LeaseState::Reserved && lease.reserved_for.is_some();
                let is_unused = is_for_a_name || matches!(lease.state, LeaseState::Cooling { .. });
                found.unless(is_unused, || format!("{what} has {}, which is in use", lease.address));
            }
        }
    }

    fn check_services(&self, found: &mut Violations) {
        found.unique("service name", self.services.values().map(|service| (service.network, &service.name)));
        found.unique("service address", self.services.values().flat_map(|service| service.all_addresses()));
        found.unique("published port", self.published().map(|(_, published)| published.port));
        found.unique("number of a host link", self.host_links.values().map(|link| link.number));
        for service in self.services.values() {
            let lease = |address| self.leases.get(&(service.network, address)).map(|lease| lease.state);
            let reserved = service.all_addresses().all(|address| lease(*address) == Some(LeaseState::Reserved));
            found.unless(reserved, || format!("service {} lacks a lease", service.name));
        }
        for (_, id) in self.workloads.keys() {
            found.unless(self.endpoints.contains_key(id), || format!("workload {id} has no endpoint"));
        }
        for ((network, id), listing) in &self.listings {
            let is_shared = self.networks.get(network).is_some_and(|network| !network.discover.is_empty());
            let has_subject = self.endpoints.contains_key(id) || self.listed_host(listing).is_some();
            found.unless(is_shared && has_subject, || format!("listing {id} is left over"));
        }
        let linked: BTreeSet<_> = self.host_links.values().map(|link| link.endpoint).collect();
        let hosts = self.endpoints.values().filter(|endpoint| endpoint.is_host()).map(|endpoint| endpoint.id);
        found.unless(hosts.eq(linked), || "the host links differ from the endpoints of hosts".to_owned());
    }

    fn check_policies(&self, found: &mut Violations) {
        for (network, id) in self.rules.keys() {
            found.unless(self.networks.contains_key(network), || format!("rule {id} is on no network"));
        }
        for movable in self.movables.values() {
            let is_own = |lease: &Lease| lease.state == LeaseState::Reserved && lease.name.ends_with(&movable.name);
            let mut leases = movable.addresses.iter().map(|address| self.leases.get(&(movable.network, *address)));
            found.unless(leases.all(|lease| lease.is_some_and(is_own)), || format!("{} lacks a lease", movable.name));
        }
    }

    fn check_engines(&self, found: &mut Violations) {
        for endpoint in self.endpoints.values().filter(|endpoint| !endpoint.is_up()) {
            let nowhere = !endpoint.is_placed() && endpoint.owner().moves_interface();
            found.unless(nowhere, || format!("endpoint {} of a stopped container is placed", endpoint.id));
        }
        let subnets = || self.networks.values().flat_map(|n| n.subnets.iter().map(|s| s.cidr));
        for (cidr, claim) in &self.claims {
            found.unless(*cidr == claim.cidr, || format!("claim {} is kept as {cidr}", claim.cidr));
            let others = self.claims.keys().filter(|other| *other != cidr).copied();
            let other = others.chain(subnets()).find(|other| overlap(*other, *cidr));
            found.unless(other.is_none(), || format!("claim {cidr} overlaps {other:?}"));
            found.unless(self.nodes.contains_key(&claim.node), || format!("claim {cidr} is of no node"));
        }
        found.unique("network of an engine", self.engine_networks.values().map(|known| (known.node, &known.id)));
        for ((network, node), known) in &self.engine_networks {
            let what = || format!("network {network} of the engine of node {node}");
            found.unless((*network, *node) == (known.network, known.node), || format!("{} is kept wrong", what()));
            found.unless(self.networks.contains_key(network), || format!("{} is no network", what()));
            found.unless(self.nodes.contains_key(node), || format!("{} is of no node", what()));
        }
        for network in self.networks.values().filter(|network| network.provisional) {
            let used = self.endpoints_of_network(network.id).next().is_some()
                || self.leases_of_network(network.id).any(|lease| lease.held_for().is_some());
            found.unless(!used, || format!("network {} is used and has no name", network.name));
            let has_creator = network.engine.is_some_and(|node| self.nodes.contains_key(&node));
            found.unless(has_creator, || format!("nobody can tell the name of network {}", network.name));
        }
    }
}

#[derive(Default)]
struct Violations(Vec<Violation>);

impl Violations {
    fn unless(&mut self, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.0.push(Violation(text()));
        }
    }

    fn unique<T: Ord + fmt::Debug>(&mut self, what: &str, values: impl Iterator<Item = T>) {
        let mut counts = BTreeMap::new();
        for value in values {
            *counts.entry(value).or_insert(0) += 1;
        }
        for (value, count) in counts.into_iter().filter(|(_, count)| *count > 1) {
            self.unless(false, || format!("{what} {value:?} is there {count} times"));
        }
    }
}
