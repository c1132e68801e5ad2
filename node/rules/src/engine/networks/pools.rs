//! The meaning of a pool. An engine names only the pool in a request for an address.
//!
//! The engine keeps the subnet with which it has created a network, also if the network has become the copy of a network
//! with another subnet. Such a *false pool* means the network whose copy has the pool. The engine lists the pool, so the
//! meaning needs no record in the log.

use ipnet::IpNet;
use pontoon_model::id::NetworkId;
use pontoon_model::object::Network;

use super::row::RowPhase;
use super::{NetworkContext, NetworkRefusal, NetworkRow, NetworkTable, PoolSource};
use crate::containers::seen::SeenNetwork;
use crate::engine::stands_for;

/// The owner of a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PoolMeaning {
    /// This network gives out the addresses.
    Network(NetworkId),
    /// A new network that the cluster refuses.
    Refused(NetworkRefusal),
    /// A new network whose name the cluster does not know yet.
    Unnamed,
    /// The engine is about to create a network, or has created one with another network driver.
    Offered,
    /// A network of Compose that the cluster has removed. A container brings the network back.
    Returning,
    /// A network of the engine that the cluster does not have.
    NotInCluster,
    /// Nothing has the pool.
    Unknown,
}

impl NetworkTable {
    /// Returns the owner of a pool.
    pub fn meaning(&self, context: NetworkContext<'_>, pool: IpNet) -> PoolMeaning {
        let view = context.view;
        if let Some(network) = self.copy_with(context, pool) {
            return PoolMeaning::Network(network.id);
        }

        let new_networks = || self.rows_with(pool).filter_map(|(_, row)| row.new_network());
        if let Some(refusal) = new_networks().find_map(|new| new.refusal(view)) {
            return PoolMeaning::Refused(refusal.clone());
        }

        // The log may have given the subnet of a lost draft to another network.
        if new_networks().any(|new| new.is_local() && new.original().is_none()) {
            return PoolMeaning::Unnamed;
        }

        if self.rows_with(pool).any(|(_, row)| row.may_return && row.phase == RowPhase::Settled) {
            return PoolMeaning::Returning;
        }

        // The placeholder serves an engine that starts before its first list, after an upgrade or the loss of the table.
        let in_log = view.network_with_subnet(pool);
        let by_log = in_log.and_then(|found| if found.provisional { stands_for(view, found) } else { Some(found) });
        if let Some(network) = by_log {
            return PoolMeaning::Network(network.id);
        }

        // A network that has relied on the subnet of a removed network will never get its name.
        let is_new = in_log.is_some() || new_networks().any(|new| new.is_local() || new.original().is_none());
        if is_new {
            PoolMeaning::Unnamed
        } else if self.source_of(pool) != PoolSource::Given || view.claims.contains_key(&pool) {
            PoolMeaning::Offered
        } else if self.has_pool(pool) {
            PoolMeaning::NotInCluster
        } else {
            PoolMeaning::Unknown
        }
    }

    /// Returns the origin of a pool that has no network yet.
    pub fn source_of(&self, pool: IpNet) -> PoolSource {
        match self.rows.get(&pool.to_string()).map(|row| &row.phase) {
            Some(RowPhase::Pooled { source, .. }) => *source,
            _ => PoolSource::Given,
        }
    }

    /// Returns whether a network of the engine has a pool.
    pub fn has_pool(&self, pool: IpNet) -> bool {
        self.rows_with(pool).next().is_some()
    }

    /// Returns whether the engine's network with this id has a pool.
    pub(super) fn is_pool_of(&self, id: &str, pool: IpNet) -> bool {
        self.rows.get(id).is_some_and(|row| row.is_live() && row.pools.contains(&pool))
    }

    /// Returns the network for which a subnet is a false pool. No other network of the engine may have the subnet,
    /// because a request for an address would fit both.
    pub fn with_false_pool<'a>(&self, context: NetworkContext<'a>, subnet: IpNet) -> Option<&'a Network> {
        self.copy_with(context, subnet).filter(|network| !has_subnet(network, subnet))
    }

    /// Returns whether the copy of a network has a false pool.
    pub fn has_false_pool(&self, context: NetworkContext<'_>, network: NetworkId) -> bool {
        let Some(network) = context.view.networks.get(&network) else { return false };
        let row = self.row_of_copy(context, network.id).filter(|row| row.is_live());

        row.is_some_and(|row| row.pools.iter().any(|pool| !has_subnet(network, *pool)))
    }

    /// Returns the network whose copy has a pool.
    fn copy_with<'a>(&self, context: NetworkContext<'a>, pool: IpNet) -> Option<&'a Network> {
        self.rows_with(pool).find_map(|(id, _)| context.named_network(id))
    }

    fn rows_with(&self, pool: IpNet) -> impl Iterator<Item = (&String, &NetworkRow)> {
        let rows = self.rows.iter().map(|(id, row)| (id, &**row));
        rows.filter(move |(_, row)| row.is_live() && row.pools.contains(&pool))
    }
}

pub(super) fn has_subnet(network: &Network, subnet: IpNet) -> bool {
    network.subnets.iter().any(|own| own.cidr == subnet)
}

/// Returns the subnets that an engine lists for a network.
pub fn listed_subnets(network: &SeenNetwork) -> impl Iterator<Item = IpNet> {
    let subnets = network.written.subnets.iter().flat_map(|written| written.subnet.parse::<IpNet>());

    // The IPAM driver `null` lists 0.0.0.0/0.
    subnets.filter(|subnet| !subnet.addr().is_unspecified()).map(|subnet| subnet.trunc())
}
