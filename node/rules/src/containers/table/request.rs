//! The address for a starting container.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EngineContainer, Family};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;

use super::{Answer, Step};
use crate::containers::compose::lasting_name;

/// Request of an engine for one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Family of the address.
    pub family: Family,
    /// Address that the user has chosen.
    pub address: Option<IpAddr>,
    /// Name of the container; `None` if unknown. May be [`Request::ONE_OF_SEVERAL`].
    pub name: Option<String>,
    /// True if the log has no further address. The container may then get an address that was released a moment ago, or
    /// that of a stopped container.
    pub is_last_resort: bool,
}

impl Request {
    /// Stands for the name of one of several new containers. No container has this name, so the request comes from no
    /// known container.
    pub const ONE_OF_SEVERAL: &str = "";
}

/// An address that the engine has got for a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Offer {
    /// Time of the offer.
    pub(super) since: u64,
    pub(super) basis: Basis,
}

/// Reason for the choice of an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// A user has chosen the address for the container.
    Chosen,
    /// A user has chosen an address that a host may still know as that of another container.
    Seized,
    /// The container, or its predecessor with the same name, has had the address.
    Own,
    /// The container has nothing to do with the last holder of the address.
    Any,
}

impl Basis {
    /// Returns whether the container may get the traffic for the last holder of the address.
    pub(super) fn is_successor(self) -> bool {
        matches!(self, Self::Chosen | Self::Own)
    }
}

/// Returns the containers of a node that can request an address at their next start. Empty if no stopped container has
/// an address: the identity of a starting container then changes nothing.
pub fn restartable(view: &State, me: NodeId, network: NetworkId) -> Vec<EngineContainer> {
    let endpoints = || view.reported_endpoints(network, me).filter(|own| own.runtime.is_none());
    if endpoints().all(Endpoint::is_up) {
        return Vec::new();
    }

    let running: BTreeSet<&String> = endpoints().filter(|own| own.is_up()).flat_map(|own| &own.container_id).collect();
    let containers = view.engine_networks.get(&(network, me)).into_iter().flat_map(|copy| &copy.containers);
    containers.filter(|container| !container.fixed && !running.contains(&container.id)).cloned().collect()
}

impl Step<'_> {
    /// Offers an address to the engine. The order of preference: the chosen or reserved address, the container's
    /// earlier address, the address that has been free longest, and a last resort.
    pub(super) fn request(&mut self, request: &Request) -> Result<Answer, Rejection> {
        let name = request.name.as_deref();

        if let Some(address) = request.address.or_else(|| self.reserved_address(request)) {
            if !self.can_give_chosen(address, name)? {
                return Ok(Answer::Lacks(Some(address)));
            }

            let basis = if self.is_seized(address, name) { Basis::Seized } else { Basis::Chosen };
            return Ok(self.offer(address, basis));
        }

        if let Some(address) = self.own_address(request) {
            return Ok(self.offer(address, Basis::Own));
        }

        if let Some(address) = self.longest_free(request.family) {
            return Ok(self.offer(address, Basis::Any));
        }

        if request.is_last_resort
            && let Some(address) = self.last_resort(request.family)
        {
            return Ok(self.offer(address, Basis::Any));
        }
        Ok(Answer::Lacks(None))
    }

    fn offer(&mut self, address: IpAddr, basis: Basis) -> Answer {
        self.holding.offers.insert(address, Offer { since: self.context.now.0, basis });
        Answer::Address(address)
    }

    /// Returns whether an absent host may still know an address as that of a container with another name.
    fn is_seized(&self, address: IpAddr, name: Option<&str>) -> bool {
        let Some(name) = name else { return false };
        self.context.has_absent_hosts && self.last_holder(address).is_some_and(|last| last != name)
    }

    /// Returns the name of the container that has an address, or else of the container that has released the address.
    fn last_holder(&self, address: IpAddr) -> Option<&str> {
        if let Some(row) = self.holding.row_with(address) {
            return Some(&row.endpoint.name);
        }

        let last = self.holding.stock.get(address)?.last.as_ref()?;
        Some(&last.name)
    }

    /// Returns whether the node can give a chosen address to a container without the log.
    fn can_give_chosen(&self, address: IpAddr, name: Option<&str>) -> Result<bool, Rejection> {
        let refuse = |reason: Reason, why: String| {
            let message = format!("a container cannot have {address} of network {}: {why}", self.network.name);
            Err(Rejection::new(reason, message, "ask for another one, or for none"))
        };

        match (self.holding.row_with(address), self.reservation(address)) {
            (Some(row), _) if row.endpoint.is_up() => {
                refuse(Reason::AddressTaken, format!("{} on {} has it", row.endpoint.name, self.node_name()))
            }
            (Some(_), _) => Ok(true),
            (None, Some(owner)) if Some(owner) != name => {
                refuse(Reason::AddressReserved, format!("it is kept for {owner}"))
            }
            (None, _) => Ok(self.holding.stock.get(address).is_some()),
        }
    }

    /// Returns the address that is reserved for the container's name, unless a namesake has the address.
    fn reserved_address(&self, request: &Request) -> Option<IpAddr> {
        let replica = self.context.replica;
        let is_unused = |address: &IpAddr| {
            let holder = replica.endpoint_with_address(self.network.id, *address);
            holder.is_none_or(|holder| holder.is_reported_by(self.network.id, self.context.me))
                && self.holding.row_with(*address).is_none_or(|row| !row.endpoint.is_up())
        };

        let reserved = replica.reserved_for(self.network.id, request.name.as_deref()?);
        reserved.filter(|address| Family::of(*address) == request.family).find(is_unused)
    }

    /// Returns the address that the container has had.
    fn own_address(&self, request: &Request) -> Option<IpAddr> {
        let name = request.name.as_deref();

        // An engine requests the addresses of one container in a row, so the first address identifies the container.
        let is_identified = |address| self.holding.offers.get(address).is_some_and(|offer| offer.basis.is_successor());
        let has_name = |own: &Endpoint| Some(lasting_name(&own.name)) == name.map(lasting_name);
        let stopped = self.stopped().filter(|own| has_name(own) || own.addresses.iter().any(is_identified));
        let released =
            self.holding.stock.free.iter().rev().filter(|free| free.was_held_by(name)).map(|free| free.address);

        let mut earlier = stopped.flat_map(|own| own.addresses.iter().copied()).chain(released);
        earlier.find(|address| self.is_assignable(*address, request.family))
    }

    /// Returns the address that has been free longest. The former addresses of present containers come last.
    fn longest_free(&self, family: Family) -> Option<IpAddr> {
        let stock = &self.holding.stock;
        let settled = stock.free.iter().filter(|free| free.is_settled(self.context.now)).map(|free| free.address);
        let usable = settled.filter(|address| self.is_assignable(*address, family) && !stock.chosen.contains(address));

        let needs = self.holding.needs(self.context, self.network.id);
        usable.min_by_key(|address| needs.get(address))
    }

    /// Returns a free address, even if it has not settled, or else the address of a stopped container. Free addresses
    /// that a user has chosen come last.
    fn last_resort(&self, family: Family) -> Option<IpAddr> {
        let stock = &self.holding.stock;
        let is_chosen = |address: &IpAddr| stock.chosen.contains(address);
        let free = || stock.free.iter().map(|free| free.address);
        let kept = self.stopped().flat_map(|own| own.addresses.iter().copied());

        let mut candidates = free().chain(kept).filter(|address| !is_chosen(address)).chain(free().filter(is_chosen));
        candidates.find(|address| self.is_assignable(*address, family))
    }

    /// Returns whether a container may get an address that it has not asked for.
    pub(super) fn is_assignable(&self, address: IpAddr, family: Family) -> bool {
        let mut ranges = self.network.subnets.iter().map(|subnet| subnet.ip_range.unwrap_or(subnet.cidr));

        Family::of(address) == family
            && ranges.any(|range| range.contains(&address))
            && !self.holding.offers.contains_key(&address)
            && self.reservation(address).is_none()
    }

    /// Returns the name for which an address is reserved.
    pub(super) fn reservation(&self, address: IpAddr) -> Option<&str> {
        self.context.replica.leases.get(&(self.network.id, address))?.reserved_for.as_deref()
    }

    fn stopped(&self) -> impl Iterator<Item = &Endpoint> {
        self.holding.rows().map(|row| &row.endpoint).filter(|endpoint| !endpoint.is_up())
    }

    pub(super) fn node_name(&self) -> &str {
        self.context.replica.nodes.get(&self.context.me).map_or("this host", |node| &node.name)
    }
}
