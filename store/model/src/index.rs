//! Lookup tables derived from the objects, so that commands need no search. The tables are never stored, and are not
//! part of the state hash.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::block::Block;
use super::id::{EndpointId, Mac, NetworkId, NodeId};
use super::object::{Endpoint, Family, Lease, LeaseState};
use super::state::State;
use super::subnet::{address, number};
use super::time::Timestamp;

/// Lookup tables for endpoints and leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Index {
    names: BTreeMap<(NetworkId, NodeId, String), EndpointId>,
    /// Endpoints by the container's DNS names: [`Endpoint::called`].
    called: BTreeSet<(NetworkId, String, EndpointId)>,
    networks: BTreeSet<(NetworkId, EndpointId)>,
    nodes: BTreeSet<(NodeId, EndpointId)>,
    nodes_and_networks: BTreeSet<(NodeId, NetworkId, EndpointId)>,
    sandboxes: BTreeSet<(NodeId, String, EndpointId)>,
    macs: BTreeMap<(NetworkId, Mac), EndpointId>,
    engine_ids: BTreeSet<(NodeId, String, EndpointId)>,
    egress_hosts: Runs<NodeId>,
    /// Released addresses by last holder, with the time of the release.
    released: BTreeSet<(NetworkId, NodeId, String, Timestamp, IpAddr)>,
    /// Reserved addresses, by the name that may use the address.
    reserved: BTreeSet<(NetworkId, String, IpAddr)>,
    /// Cooling addresses, by the end of the cooling period.
    cooling: BTreeSet<(Timestamp, NetworkId, IpAddr)>,
    /// Addresses that are not available.
    busy: Runs<(NetworkId, Family)>,
    /// Addresses of all blocks. Such an address can also be cooling or reserved.
    in_blocks: Runs<(NetworkId, Family)>,
    blocks: BTreeSet<(NodeId, NetworkId)>,
}

impl Index {
    /// Builds the index of a state.
    pub(super) fn of(state: &State) -> Self {
        let mut index = Self::default();
        state.endpoints.values().for_each(|endpoint| index.add_endpoint(endpoint));
        state.leases.values().for_each(|lease| index.add_lease(lease, state.clock));
        state.blocks.values().for_each(|block| index.add_block(block));
        index
    }

    pub(super) fn add_block(&mut self, block: &Block) {
        self.blocks.insert((block.node, block.network));
        for &address in &block.addresses {
            self.in_blocks.insert((block.network, Family::of(address)), number(address));
        }
    }

    pub(super) fn remove_block(&mut self, block: &Block) {
        self.blocks.remove(&(block.node, block.network));
        for &address in &block.addresses {
            self.in_blocks.remove((block.network, Family::of(address)), number(address));
        }
    }

    /// Returns the networks on which a node has a block.
    pub(super) fn blocks_of_node(&self, node: NodeId) -> impl Iterator<Item = NetworkId> {
        self.blocks.range((node, NetworkId(0))..=(node, NetworkId(u64::MAX))).map(|&(_, network)| network)
    }

    pub(super) fn is_in_block(&self, network: NetworkId, address: IpAddr) -> bool {
        self.in_blocks.run((network, Family::of(address)), number(address)).is_some()
    }

    /// Returns the number of the lowest address from `first` that is neither busy nor in a block.
    pub(super) fn next_free(&self, network: NetworkId, family: Family, mut first: u128) -> Option<u128> {
        loop {
            let unleased = self.busy.free((network, family), first)?;
            first = self.in_blocks.free((network, family), unleased)?;
            if first == unleased {
                return Some(first);
            }
        }
    }

    pub(super) fn add_endpoint(&mut self, endpoint: &Endpoint) {
        let Endpoint { id, network, node, .. } = *endpoint;
        self.names.insert((network, node, endpoint.name.clone()), id);
        self.called.extend(endpoint.called().map(|name| (network, name, id)));
        self.networks.insert((network, id));
        self.nodes.insert((node, id));
        self.nodes_and_networks.insert((node, network, id));
        if let Some(sandbox) = endpoint.sandbox() {
            self.sandboxes.insert((node, sandbox.key.clone(), id));
        }
        self.macs.insert((network, endpoint.mac), id);
        self.engine_ids.extend(endpoint.engine_id.clone().map(|of_engine| (node, of_engine, id)));
        if let Some(egress) = &endpoint.egress {
            self.egress_hosts.insert(node, egress.host.into());
        }
    }

    pub(super) fn remove_endpoint(&mut self, endpoint: &Endpoint) {
        let Endpoint { id, network, node, .. } = *endpoint;
        // After two endpoints have swapped a name or a MAC, the key may already belong to the second endpoint.
        remove_own(&mut self.names, &(network, node, endpoint.name.clone()), id);
        for name in endpoint.called() {
            self.called.remove(&(network, name, id));
        }
        self.networks.remove(&(network, id));
        self.nodes.remove(&(node, id));
        self.nodes_and_networks.remove(&(node, network, id));
        if let Some(sandbox) = endpoint.sandbox() {
            self.sandboxes.remove(&(node, sandbox.key.clone(), id));
        }
        remove_own(&mut self.macs, &(network, endpoint.mac), id);
        if let Some(of_engine) = &endpoint.engine_id {
            self.engine_ids.remove(&(node, of_engine.clone(), id));
        }
        if let Some(egress) = &endpoint.egress {
            self.egress_hosts.remove(node, egress.host.into());
        }
    }

    pub(super) fn add_lease(&mut self, lease: &Lease, clock: Timestamp) {
        let Lease { network, address, .. } = *lease;
        if let Some(name) = &lease.reserved_for {
            self.reserved.insert((network, name.clone(), address));
        }
        let LeaseState::Cooling { until } = lease.state else {
            return self.busy.insert((network, Family::of(address)), number(address));
        };
        self.released.extend(Self::release(lease));
        if until > clock {
            self.cooling.insert((until, network, address));
            self.busy.insert((network, Family::of(address)), number(address));
        }
    }

    pub(super) fn remove_lease(&mut self, lease: &Lease) {
        let Lease { network, address, .. } = *lease;
        if let Some(name) = &lease.reserved_for {
            self.reserved.remove(&(network, name.clone(), address));
        }
        if let LeaseState::Cooling { until } = lease.state {
            if let Some(release) = Self::release(lease) {
                self.released.remove(&release);
            }
            self.cooling.remove(&(until, network, address));
        }
        self.busy.remove((network, Family::of(address)), number(address));
    }

    fn release(lease: &Lease) -> Option<(NetworkId, NodeId, String, Timestamp, IpAddr)> {
        Some((lease.network, lease.node?, lease.name.clone(), lease.since, lease.address))
    }

    /// Frees the addresses whose cooling period has ended.
    pub(super) fn expire(&mut self, clock: Timestamp) {
        while let Some(&(until, network, address)) = self.cooling.first() {
            if until > clock {
                return;
            }
            self.cooling.pop_first();
            self.busy.remove((network, Family::of(address)), number(address));
        }
    }

    pub(super) fn named(&self, network: NetworkId, node: NodeId, name: &str) -> Option<EndpointId> {
        self.names.get(&(network, node, name.to_owned())).copied()
    }

    pub(super) fn called(&self, network: NetworkId, name: &str) -> impl Iterator<Item = EndpointId> {
        let of = |id| (network, name.to_owned(), EndpointId(id));
        self.called.range(of(0)..=of(u64::MAX)).map(|&(.., id)| id)
    }

    /// Returns the endpoints with a DNS name that has this prefix, together with the name.
    pub(super) fn called_like(&self, network: NetworkId, start: &str) -> impl Iterator<Item = (&str, EndpointId)> {
        let from = (network, start.to_owned(), EndpointId(0));
        let like = move |(of, name, _): &&(NetworkId, String, EndpointId)| *of == network && name.starts_with(start);
        self.called.range(from..).take_while(like).map(|(_, name, id)| (name.as_str(), *id))
    }

    pub(super) fn of_network(&self, network: NetworkId) -> impl Iterator<Item = EndpointId> {
        self.networks.range((network, EndpointId(0))..=(network, EndpointId(u64::MAX))).map(|&(_, id)| id)
    }

    pub(super) fn of_node(&self, node: NodeId) -> impl Iterator<Item = EndpointId> {
        self.nodes.range((node, EndpointId(0))..=(node, EndpointId(u64::MAX))).map(|&(_, id)| id)
    }

    pub(super) fn of_node_on(&self, node: NodeId, network: NetworkId) -> impl Iterator<Item = EndpointId> {
        let of = |id| (node, network, EndpointId(id));
        self.nodes_and_networks.range(of(0)..=of(u64::MAX)).map(|&(.., id)| id)
    }

    /// Returns the networks on which a node has endpoints, with one lookup for each network.
    pub(super) fn networks_of_node(&self, node: NodeId) -> impl Iterator<Item = NetworkId> {
        let first_from = move |network: u64| {
            let &(found, network, _) =
                self.nodes_and_networks.range((node, NetworkId(network), EndpointId(0))..).next()?;
            (found == node).then_some(network)
        };
        std::iter::successors(first_from(0), move |last| first_from(last.0.checked_add(1)?))
    }

    pub(super) fn of_sandbox(&self, node: NodeId, key: &str) -> impl Iterator<Item = EndpointId> {
        let from = (node, key.to_owned(), EndpointId(0));
        let to = (node, key.to_owned(), EndpointId(u64::MAX));
        self.sandboxes.range(from..=to).map(|&(_, _, id)| id)
    }

    pub(super) fn of_engine(&self, node: NodeId, engine_id: &str) -> Option<EndpointId> {
        let of = |id| (node, engine_id.to_owned(), EndpointId(id));
        self.engine_ids.range(of(0)..=of(u64::MAX)).map(|&(.., id)| id).next()
    }

    pub(super) fn with_mac(&self, network: NetworkId, mac: Mac) -> Option<EndpointId> {
        self.macs.get(&(network, mac)).copied()
    }

    /// Returns the addresses that a container has released on this network and node, latest first.
    pub(super) fn released(&self, network: NetworkId, node: NodeId, name: &str) -> impl Iterator<Item = IpAddr> {
        let from = (network, node, name.to_owned(), Timestamp(0), address(Family::V4, 0));
        let to = (network, node, name.to_owned(), Timestamp(u64::MAX), address(Family::V6, u128::MAX));
        self.released.range(from..=to).rev().map(|&(.., address)| address)
    }

    /// Returns the addresses of a network that are reserved for a name.
    pub(super) fn reserved(&self, network: NetworkId, name: &str) -> impl Iterator<Item = IpAddr> {
        let from = (network, name.to_owned(), address(Family::V4, 0));
        let to = (network, name.to_owned(), address(Family::V6, u128::MAX));
        self.reserved.range(from..=to).map(|&(.., address)| address)
    }

    /// Returns the lowest host number, from 2, that is free in the egress subnets of the node.
    pub(super) fn free_egress_host(&self, node: NodeId) -> u32 {
        self.egress_hosts.free(node, 2).and_then(|free| free.try_into().ok()).unwrap_or(u32::MAX)
    }

    /// Returns the lowest free address with a number from `first` to `last`. Otherwise returns an address whose cooling
    /// period ended before `now`. During a trial of a command, [`Index::expire`] has not freed such an address yet.
    pub(super) fn free_address(
        &self,
        network: NetworkId,
        family: Family,
        first: u128,
        last: u128,
        now: Timestamp,
    ) -> Option<IpAddr> {
        let free = self.next_free(network, family, first).filter(|free| *free <= last);
        let cooled = || {
            let mut cooled = self.cooling.iter().take_while(|(until, ..)| *until <= now);
            let fits = |of: NetworkId, found: IpAddr| {
                of == network
                    && Family::of(found) == family
                    && (first..=last).contains(&number(found))
                    && !self.is_in_block(of, found)
            };
            cooled.find(|(_, of, found)| fits(*of, *found)).map(|&(.., found)| found)
        };
        free.map(|free| address(family, free)).or_else(cooled)
    }
}

fn remove_own<K: Ord>(owners: &mut BTreeMap<K, EndpointId>, key: &K, owner: EndpointId) {
    if owners.get(key) == Some(&owner) {
        owners.remove(key);
    }
}

/// Used numbers per group, stored as runs without gaps. The lowest free number is found in one step, regardless of the
/// number of entries.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Runs<G> {
    /// First number of a run → last number of the run. Runs of a group neither overlap nor touch.
    runs: BTreeMap<(G, u128), u128>,
}

impl<G> Default for Runs<G> {
    fn default() -> Self {
        Self { runs: BTreeMap::new() }
    }
}

impl<G: Ord + Copy> Runs<G> {
    /// Returns the first and last number of the run that contains a number.
    fn run(&self, group: G, number: u128) -> Option<(u128, u128)> {
        let (&(_, first), &last) = self.runs.range((group, 0)..=(group, number)).next_back()?;
        (last >= number).then_some((first, last))
    }

    /// Returns the lowest number from `first` that is in no run, or `None` after the last possible number.
    fn free(&self, group: G, first: u128) -> Option<u128> {
        match self.run(group, first) {
            Some((_, last)) => last.checked_add(1),
            None => Some(first),
        }
    }

    fn insert(&mut self, group: G, at: u128) {
        if self.run(group, at).is_some() {
            return;
        }
        let below = at.checked_sub(1).and_then(|below| self.run(group, below));
        let above = at.checked_add(1).and_then(|above| self.runs.remove(&(group, above)));
        let first = below.map_or(at, |(first, _)| first);
        self.runs.insert((group, first), above.unwrap_or(at));
    }

    fn remove(&mut self, group: G, at: u128) {
        let Some((first, last)) = self.run(group, at) else { return };
        self.runs.remove(&(group, first));
        if first < at {
            self.runs.insert((group, first), at - 1);
        }
        if at < last {
            self.runs.insert((group, at + 1), last);
        }
    }
}
