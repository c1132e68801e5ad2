//! The unused addresses of a node on one network, and the timers of the table.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::object::{Lease, LeaseState, Network, NodeState};
use pontoon_model::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Context, DisplacedContainer, Holding, Step};
use crate::containers::compose::lasting_name;

/// Every period that a decision of the table depends on.
#[derive(Debug, Clone, Copy)]
pub(super) enum Timer {
    /// From the engine's request for an address until the engine has given the container up.
    Offer,
    /// From the release of an address until no cached DNS answer has the address.
    Settling,
    /// From the arrival of an address until its return as surplus. The request that has caused a grant needs this time.
    Surplus,
    /// From the release of an address that a user has chosen until its return. Covers `docker compose down` and `up`.
    Chosen,
}

impl Timer {
    /// Returns whether the period is over. A clock that was set back ends the period, and does not lengthen it.
    pub(super) fn is_over(self, since: u64, now: Timestamp) -> bool {
        let period = match self {
            Self::Offer => Duration::from_secs(20),
            Self::Settling => Lease::SETTLING,
            Self::Surplus => Duration::from_secs(1),
            Self::Chosen => Lease::COOLING,
        };

        Duration::from_millis(now.0.abs_diff(since)) >= period
    }
}

/// The unused addresses of a node on one network, and the progress of its reports. The names of the fields are on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stock {
    /// Log index of the latest change from the log. An older replica can still show a returned address, and is ignored.
    pub index: u64,
    /// Number of reports that the log had taken at that index.
    pub reports: u64,
    /// True if other nodes may have got the rows directly. Only the next report makes them drop these rows.
    pub is_shared: bool,
    /// True if the network is to go with its stopped containers, or at the end of an outage.
    #[serde(default)]
    pub is_unwanted: bool,
    /// First addresses of the handles in a copy that an earlier release has recorded. The rows of networks have them now.
    pub handles: BTreeSet<IpAddr>,
    /// Addresses for containers. The first address has been free longest.
    pub(super) free: Vec<FreeAddress>,
    /// Addresses, free or used, that a user has chosen. Other containers get them only as a last resort.
    pub(super) chosen: BTreeSet<IpAddr>,
    /// Addresses that the log may have taken back already.
    pub(super) returned: BTreeSet<IpAddr>,
    /// Containers that have lost their endpoints in a takeover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) displaced: Vec<DisplacedContainer>,
    /// Time at which the node has created the network as a draft, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) drafted: Option<u64>,
}

/// An address that the node may give to a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FreeAddress {
    pub(super) address: IpAddr,
    /// Time of the grant or of the release.
    pub(super) since: u64,
    /// `None`: no container has had the address since the grant.
    pub(super) last: Option<LastHolder>,
}

/// The container that has released an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastHolder {
    pub(super) name: String,
    pub(super) had_usual_mac: bool,
    /// Index of the replica at the release.
    #[serde(default)]
    pub(super) index: u64,
}

impl FreeAddress {
    /// Returns whether no cached DNS answer can have the address any more.
    pub(super) fn is_settled(&self, now: Timestamp) -> bool {
        self.last.is_none() || Timer::Settling.is_over(self.since, now)
    }

    pub(super) fn was_held_by(&self, name: Option<&str>) -> bool {
        self.last.as_ref().is_some_and(|last| Some(lasting_name(&last.name)) == name.map(lasting_name))
    }
}

impl Stock {
    pub(super) fn get(&self, address: IpAddr) -> Option<&FreeAddress> {
        self.free.iter().find(|free| free.address == address)
    }

    /// Adds an address from the log. The address has been free longer than those that containers have released.
    pub(super) fn add_granted(&mut self, address: IpAddr, now: Timestamp) {
        let position = self.free.partition_point(|free| free.last.is_none());
        self.free.insert(position, FreeAddress { address, since: now.0, last: None });
    }
}

impl Holding {
    /// Returns the addresses that are recalled, reserved, chosen and long unused, granted in vain, or beyond the node's share.
    pub(super) fn due_for_return(&self, context: Context<'_>, network: &Network) -> BTreeSet<IpAddr> {
        let Context { replica, me, now, .. } = context;
        let Some(block) = replica.blocks.get(&(network.id, me)) else { return BTreeSet::new() };

        let idle = || self.stock.free.iter().filter(|free| !self.offers.contains_key(&free.address));

        let mut due = BTreeSet::new();
        for free in idle() {
            // The next container with the name of a reservation can start on any host.
            let lease = replica.leases.get(&(network.id, free.address));
            let is_reserved = lease.is_some_and(|lease| lease.reserved_for.is_some())
                && (free.last.is_some() || Timer::Surplus.is_over(free.since, now));
            let is_long_unused = self.stock.chosen.contains(&free.address) && Timer::Chosen.is_over(free.since, now);

            // A failed `pontoon attach` has left the last address of its name, which the log keeps for that name.
            let is_kept = |lease: &Lease| matches!(lease.state, LeaseState::Cooling { until } if until > replica.clock);
            let is_unclaimed =
                free.last.is_none() && lease.is_some_and(is_kept) && Timer::Surplus.is_over(free.since, now);

            if block.recalled.contains(&free.address) || is_reserved || is_long_unused || is_unclaimed {
                due.insert(free.address);
            }
        }

        let needs = self.needs(context, network.id);
        for subnet in &network.subnets {
            // A removed container may come back, and the latest ones most likely do. The low address leads the unused ones.
            let unused = idle().rev().filter(|free| free.last.is_none());
            let ranked = unused.chain(idle().filter(|free| free.last.is_some()));
            let of_subnet = ranked.filter(|free| subnet.cidr.contains(&free.address));
            let old_enough = of_subnet.filter(|free| Timer::Surplus.is_over(free.since, now));

            let mut addresses: Vec<IpAddr> = old_enough.map(|free| free.address).collect();
            addresses.sort_by_key(|address| needs.get(address));
            due.extend(addresses.into_iter().take(replica.surplus(network.id, subnet, me)));
        }

        // An address from a takeover waits for its container while the old host is down.
        let is_down = |node| replica.nodes.get(node).is_some_and(|node| node.state == NodeState::Down);
        for taken in block.takeovers.iter().filter(|takeover| takeover.node == me && is_down(&takeover.from)) {
            if !block.recalled.contains(&taken.address) {
                due.remove(&taken.address);
            }
        }
        due
    }
}

impl Step<'_> {
    /// Stops the use of the addresses that are due. The next report returns them to the log.
    pub(super) fn return_addresses(&mut self) {
        let due = self.holding.due_for_return(self.context, self.network);

        self.holding.stock.free.retain(|free| !due.contains(&free.address));
        self.holding.stock.returned.extend(due);
    }
}
