//! The size of a block, and the choice of its addresses.

use std::collections::BTreeSet;
use std::iter::successors;
use std::net::IpAddr;

use super::Block;
use crate::id::{NetworkId, NodeId};
use crate::level::FORMER_ADDRESSES;
use crate::object::{Family, LeaseState, Network, Subnet};
use crate::owner::Owner;
use crate::state::State;
use crate::subnet::{address, handed_out};

/// Number of addresses that a block gets from a subnet with enough room.
const FULL_BLOCK: usize = 56;
/// Number of addresses that a block gets even beyond its share.
const SMALLEST_SHARE: usize = 2;
/// Maximum number of nodes in a cluster in which hosts without a container get blocks.
const SMALL_CLUSTER: usize = 7;
/// Maximum number of addresses at the start of a range that blocks get last, because users choose them for `--ip`.
const LOW_ADDRESSES: u128 = 127;
/// Number of nodes whose first container gets one of the lowest addresses, as on Docker's own networks.
const LOW_STARTERS: usize = 2;
/// Largest size of a subnet in the computation of a share. The size of an IPv6 subnet would overflow.
const MAX_COUNTED_SIZE: u128 = 1 << 24;

/// A node's part of the unused addresses of a subnet.
struct Share {
    /// Number of addresses that the node's block should have.
    target: usize,
    /// Number of addresses in the node's block.
    held: usize,
    /// Number of unused addresses outside all blocks.
    common: usize,
}

/// The numbers of the addresses that the first blocks of a small cluster have.
#[derive(Default)]
struct Stripes {
    /// Stripe of the node that gets addresses.
    own: Vec<u128>,
    /// Stripes of the other hosts.
    others: Vec<u128>,
}

impl State {
    /// Returns the addresses that the next report adds to a node's block.
    pub fn refill(&self, network: &Network, node: NodeId) -> Vec<IpAddr> {
        let block = self.blocks.get(&(network.id, node));
        let is_first = block.is_none_or(|block| block.reports == 0 || block.without_engine);
        let mut added = Vec::new();

        for subnet in &network.subnets {
            let share = self.share(network.id, subnet, node);
            let missing = share.target.saturating_sub(share.held);
            if missing == 0 {
                continue;
            }

            let low = self.low_address(network.id, subnet, node).filter(|_| is_first);
            let stripes = self.stripes(subnet, node, share.target);
            let high = self.grantable(network.id, subnet, &stripes).filter(|address| Some(*address) != low);
            added.extend(low.into_iter().chain(high).take(missing));
        }
        added
    }

    /// Returns the addresses for the node that has created a network without the log. They depend only on the subnets, so
    /// the node and the log find the same addresses.
    pub(crate) fn first_block(&self, network: &Network) -> BTreeSet<IpAddr> {
        let mut addresses = BTreeSet::new();
        for subnet in &network.subnets {
            addresses.extend(self.grantable(network.id, subnet, &Stripes::default()).take(FULL_BLOCK));
        }
        addresses
    }

    /// Returns the number of a subnet's addresses that a node should return. While the subnet has room, a block may grow
    /// to twice its size, so that the removal of a container causes no further write.
    pub fn surplus(&self, network: NetworkId, subnet: &Subnet, node: NodeId) -> usize {
        let Share { target, held, common } = self.share(network, subnet, node);
        let has_room = common > target;

        if has_room && held <= 2 * target { 0 } else { held.saturating_sub(target) }
    }

    fn share(&self, network: NetworkId, subnet: &Subnet, node: NodeId) -> Share {
        let range = subnet.ip_range.unwrap_or(subnet.cidr);
        let mut held = 0;
        let mut in_blocks = 0;
        for block in self.blocks_of(network) {
            let count = block.addresses.iter().filter(|address| range.contains(*address)).count();
            in_blocks += count;
            if block.node == node {
                held += count;
            }
        }

        let Some(sharers) = self.sharers(network, node) else { return Share { target: 0, held, common: 0 } };
        let leases = self.leases_of_network(network).filter(|lease| range.contains(&lease.address));
        let taken = leases.filter(|lease| !matches!(lease.state, LeaseState::Cooling { .. })).count();
        let unused = (subnet.size().min(MAX_COUNTED_SIZE) as usize).saturating_sub(taken);

        // A quarter stays outside the blocks, for the nodes that still work while a holder is down. In a tiny
        // network, one address must do.
        let least = (unused.saturating_sub(1) / sharers).min(SMALLEST_SHARE);
        let target = (unused * 3 / 4 / sharers).clamp(least, FULL_BLOCK);
        Share { target, held, common: unused.saturating_sub(in_blocks) }
    }

    /// Returns the number of nodes that share a network's addresses; `None` if this node gets no share.
    fn sharers(&self, network: NetworkId, node: NodeId) -> Option<usize> {
        self.check_usable(network, node).ok()?;

        if self.is_small() {
            // The block outlasts a `docker compose down`, which removes the network from the engine.
            let key = (network, node);
            let gets_share = self.engine_networks.contains_key(&key)
                || self.blocks.get(&key).is_some_and(|block| !block.without_engine);
            return gets_share.then(|| self.hosts().count());
        }

        // In a large cluster, only a node with a container on the network gets a share.
        if !self.endpoints_of_node(node).any(|own| own.network == network && own.owner() == Owner::Engine) {
            return None;
        }
        Some(self.block_holders(network).filter(|holder| *holder != node).count() + 1)
    }

    /// Returns the networks on which a node has addresses, or gets addresses as soon as there is room.
    pub(crate) fn shared_networks(&self, node: NodeId) -> impl Iterator<Item = NetworkId> {
        let is_shared = |block: &Block| !block.addresses.is_empty() || (self.is_small() && !block.without_engine);
        let networks = self.index.blocks_of_node(node);
        networks.filter(move |network| self.blocks.get(&(*network, node)).is_some_and(is_shared))
    }

    /// Returns whether the cluster has so few hosts that each gets a block before its first container.
    pub fn is_small(&self) -> bool {
        self.hosts().nth(SMALL_CLUSTER).is_none()
    }

    /// Returns the nodes that can run containers, oldest first.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.values().filter(|node| !node.voter_only).map(|node| node.id)
    }

    /// Returns the address for the first container of one of the oldest nodes. The order of their reports has no effect.
    fn low_address(&self, network: NetworkId, subnet: &Subnet, node: NodeId) -> Option<IpAddr> {
        let rank = self.hosts().take(LOW_STARTERS).position(|host| host == node)?;
        let family = Family::of(subnet.cidr.addr());
        let (first, last) = handed_out(subnet);

        let number = (first..=last).filter(|number| address(family, *number) != subnet.gateway).nth(rank)?;
        (self.index.next_free(network, family, number) == Some(number)).then(|| address(family, number))
    }

    /// Divides the addresses for blocks among the hosts by their age, so that the order of their reports has no effect. A
    /// network that Compose creates again then gives each host the same addresses. `size`: the size of a block.
    fn stripes(&self, subnet: &Subnet, node: NodeId, size: usize) -> Stripes {
        let mut stripes = Stripes::default();
        if !self.is_small() || !self.has_level(FORMER_ADDRESSES) {
            return stripes;
        }

        let mut numbers = in_order_of_blocks(subnet, Some);
        for (rank, host) in self.hosts().enumerate() {
            let length = if rank < LOW_STARTERS { size.saturating_sub(1) } else { size };
            let stripe = if host == node { &mut stripes.own } else { &mut stripes.others };
            stripe.extend(numbers.by_ref().take(length));
        }
        stripes
    }

    /// Returns the free addresses for a node's block: its own stripe first, and those of the other hosts last.
    fn grantable(&self, network: NetworkId, subnet: &Subnet, stripes: &Stripes) -> impl Iterator<Item = IpAddr> {
        let family = Family::of(subnet.cidr.addr());
        let next_free = move |from: u128| self.index.next_free(network, family, from);
        let is_free = move |number: &u128| next_free(*number) == Some(*number);

        let is_common = |number: &u128| !stripes.own.contains(number) && !stripes.others.contains(number);
        let common = in_order_of_blocks(subnet, next_free).filter(is_common);
        let own = stripes.own.iter().copied().filter(is_free);
        let others = stripes.others.iter().copied().filter(is_free);

        own.chain(common).chain(others).map(move |number| address(family, number))
    }
}

/// Returns the numbers of the addresses for blocks: from the middle of the range upwards, and then downwards. No block gets
/// the round and the last addresses of a /24, which users choose by hand. `next`: the first wanted number from a number on.
fn in_order_of_blocks(subnet: &Subnet, next: impl Fn(u128) -> Option<u128> + Copy) -> impl Iterator<Item = u128> {
    let (first, last) = handed_out(subnet);
    let middle = first + last.saturating_sub(first).div_ceil(2).min(LOW_ADDRESSES);

    let upper = successors(next(middle), move |number| next(number.checked_add(1)?));
    let upper = upper.take_while(move |number| *number <= last);
    let lower = (first..middle).rev().filter(move |number| next(*number) == Some(*number));

    let is_popular = |number: &u128| matches!(number % 256, 0 | 50 | 100 | 150 | 200 | 250..);
    upper.chain(lower).filter(move |number| !is_popular(number))
}

#[cfg(test)]
mod tests;
