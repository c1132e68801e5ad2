//! Reserves: the subnets and VNIs that a host uses for new networks without a majority (docs/decisions/networks.md).
//!
//! A reserve follows from the pools and from the age of the host, so the log stores nothing. The reserves of two hosts
//! overlap only if one host has missed a join or a removal. The log chooses from the bottom of a pool, and so reaches the
//! reserves only when three quarters are taken.

use std::collections::BTreeSet;

use ipnet::IpNet;

use crate::apply::Changing;
use crate::command::CreateNetwork;
use crate::id::{NodeId, Vni};
use crate::level::DECLARATIONS;
use crate::object::Family;
use crate::state::State;

/// Number of bits that divide a pool into eighths.
const EIGHTH_BITS: u8 = 3;
/// Position of the eighth with the reserves. The log takes subnets from the last one if an engine's pool covers all.
const RESERVED_EIGHTH: usize = 6;
/// First VNI of the oldest host.
const FIRST_VNI: u32 = 12_000_000;
/// Number of VNIs of each host.
const VNIS: u32 = 1_000;

impl State {
    /// Returns a free subnet of a node's reserve. Without `prefix`, the subnet has the usual size of its pool.
    /// `obstacles`: used prefixes that the state lacks.
    pub fn reserve_subnet(
        &self,
        node: NodeId,
        family: Family,
        prefix: Option<u8>,
        obstacles: &[IpNet],
    ) -> Option<IpNet> {
        let ranges = self.reserve(node, family).map(|(range, usual)| (range, prefix.unwrap_or(usual)));

        Changing::trial(self).free_prefix(&CreateNetwork::default(), &Vec::from_iter(ranges), obstacles).ok()
    }

    /// Returns whether a subnet lies in a node's reserve, and nothing in the state is in its way.
    pub fn is_free_in_reserve(&self, node: NodeId, subnet: IpNet) -> bool {
        let mut ranges = self.reserve(node, Family::of(subnet.addr()));
        let ignoring_routes = CreateNetwork { force: true, ..CreateNetwork::default() };

        ranges.any(|(range, _)| range.contains(&subnet))
            && Changing::trial(self).check_conflicts(&ignoring_routes, subnet).is_ok()
    }

    /// Returns a free VNI of a node's reserve.
    pub fn reserve_vni(&self, node: NodeId) -> Option<Vni> {
        let first = FIRST_VNI + VNIS * u32::try_from(self.rank(node)?).ok()?;
        let used: BTreeSet<Vni> = self.networks_on_hosts().map(|network| network.vni).collect();

        (first..first + VNIS).filter_map(Vni::new).find(|vni| !used.contains(vni))
    }

    /// Returns a node's range in each pool, with the pool's prefix length for subnets.
    fn reserve(&self, node: NodeId, family: Family) -> impl Iterator<Item = (IpNet, u8)> {
        let rank = self.rank(node);
        let host_bits = self.hosts().count().next_power_of_two().ilog2() as u8;

        Changing::trial(self).pools(family).into_iter().filter_map(move |(pool, prefix)| {
            let eighth = pool.subnets(pool.prefix_len() + EIGHTH_BITS).ok()?.nth(RESERVED_EIGHTH)?;
            let range = eighth.subnets(eighth.prefix_len() + host_bits).ok()?.nth(rank?)?;
            Some((range, prefix))
        })
    }

    /// Returns the number of older hosts; `None` if the node has no reserve.
    fn rank(&self, node: NodeId) -> Option<usize> {
        self.hosts().position(|host| host == node).filter(|_| self.has_level(DECLARATIONS))
    }
}
