//! Takeovers: a user vouches that a host is off, and another node gets its fixed addresses
//! (docs/decisions/ownership.md).

use std::borrow::Cow;
use std::net::IpAddr;

use pontoon_proto::v1;

use crate::apply::{Changing, list};
use crate::audit::Origin;
use crate::codec::field::message;
use crate::id::{Mac, NetworkId, NodeId};
use crate::name::MAX_CONTAINER_NAME;
use crate::object::{Endpoint, LeaseState, Network};
use crate::owner::Owner;
use crate::state::State;
use crate::subnet::is_host;

/// The move of one address from a host that is off to another node. Each node that knows a takeover may report it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Takeover {
    /// Network.
    pub network: NetworkId,
    /// Address.
    pub address: IpAddr,
    /// Number of this takeover among those of the address, from 1. The log takes each number once, in rising order.
    pub round: u64,
    /// Node that gets the address.
    pub node: NodeId,
    /// Node whose host is off.
    pub from: NodeId,
    /// Name of the container that had the address; empty if there was none.
    pub container: String,
    /// MAC that a user had chosen for that container. No other node may use the MAC until the taker's next report.
    pub mac: Option<Mac>,
    /// User who has asked for the takeover. Only the audit log keeps the user, so blocks have `None`.
    pub origin: Option<Origin>,
}

message!(Takeover = v1::Takeover, "takeover" { network, address, round, node, from, container, mac, origin });

impl Takeover {
    /// Maximum number of takeovers in one report. With the longest names, they fill a half of a command.
    pub const MAX_IN_REPORT: usize = 200;

    /// Returns whether the log can store this takeover for a network.
    pub fn fits(&self, network: &Network) -> bool {
        self.network == network.id
            && network.subnets.iter().any(|subnet| is_host(subnet.cidr, self.address))
            && self.container.len() <= MAX_CONTAINER_NAME
    }
}

/// The party that may use an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AddressOwner {
    /// The address is free, cooling, or reserved for a container that does not exist.
    Nobody,
    /// The address is in the node's block, or belongs to a container of its engine.
    Engine(NodeId),
    /// The address belongs to a gateway, a service, a host link, or a container of `pontoon attach`.
    Other,
}

impl State {
    /// Returns the party that may use an address.
    pub fn owner_of(&self, network: NetworkId, address: IpAddr) -> AddressOwner {
        if let Some(holder) = self.endpoint_with_address(network, address) {
            let is_of_engine = holder.owner() == Owner::Engine;
            return if is_of_engine { AddressOwner::Engine(holder.node) } else { AddressOwner::Other };
        }
        if let Some(block) = self.block_with(network, address) {
            return AddressOwner::Engine(block.node);
        }

        let Some(lease) = self.leases.get(&(network, address)) else { return AddressOwner::Nobody };
        match lease.state {
            LeaseState::Cooling { .. } => AddressOwner::Nobody,
            LeaseState::Reserved if lease.reserved_for.is_some() => AddressOwner::Nobody,
            _ => AddressOwner::Other,
        }
    }

    /// Returns the takeovers on a network. Several blocks can have the same takeover.
    pub fn takeovers_of(&self, network: NetworkId) -> impl Iterator<Item = &Takeover> {
        self.blocks_of(network).flat_map(|block| &block.takeovers)
    }

    /// Returns the latest takeover of an address.
    pub fn latest_takeover(&self, network: NetworkId, address: IpAddr) -> Option<&Takeover> {
        self.takeovers_of(network).filter(|known| known.address == address).max_by_key(|known| known.round)
    }

    /// Returns whether a takeover can still have an effect: its node exists, and the state lacks its round.
    pub fn awaits(&self, takeover: &Takeover) -> bool {
        let latest = self.latest_takeover(takeover.network, takeover.address);

        self.nodes.get(&takeover.node).is_some_and(|node| !node.voter_only)
            && latest.is_none_or(|latest| latest.round < takeover.round)
    }

    /// Returns whether a takeover has left an endpoint without one of its addresses, or without its MAC.
    pub fn is_displaced(&self, endpoint: &Endpoint) -> bool {
        let Endpoint { network, node, .. } = *endpoint;

        self.takeovers_of(network).any(|takeover| {
            let has_lost_address =
                endpoint.addresses.contains(&takeover.address) && !self.may_use(network, node, takeover.address);
            has_lost_address || (takeover.mac == Some(endpoint.mac) && self.check_own_mac(endpoint).is_err())
        })
    }

    /// Returns the node that has taken a MAC over, and has not reported its containers since.
    pub(crate) fn taker_of_mac(&self, network: NetworkId, mac: Mac) -> Option<NodeId> {
        let mut own =
            self.blocks_of(network).flat_map(|block| block.takeovers.iter().filter(|of| of.node == block.node));
        own.find(|takeover| takeover.mac == Some(mac)).map(|takeover| takeover.node)
    }

    /// Returns this state as it will be when the log has the takeovers.
    pub fn with_takeovers(&self, takeovers: &[Takeover]) -> Cow<'_, Self> {
        if !takeovers.iter().any(|takeover| self.awaits(takeover)) {
            return Cow::Borrowed(self);
        }

        let mut state = self.without_audit();
        let mut change = Changing::of(&mut state, self.applied_index);
        for takeover in takeovers {
            change.take_over(takeover);
        }
        Cow::Owned(state)
    }
}

impl Changing<'_> {
    /// Applies the takeovers of a node's report. They have one taker and one user.
    pub(crate) fn put_takeovers(&mut self, network: &Network, reporter: NodeId, takeovers: &[Takeover]) {
        let mut moved = Vec::new();
        for takeover in takeovers {
            if self.take_over(takeover) {
                moved.push(takeover);
            }

            // An observer may get only its own block, and must see there that its report has ended the takeover.
            if let Some(latest) = self.state.latest_takeover(network.id, takeover.address).cloned() {
                self.note_takeover(reporter, &latest);
            }
        }

        if let Some(Takeover { node, from, origin: Some(origin), .. }) = moved.first() {
            let addresses = list(moved.iter().map(|takeover| takeover.address.to_string()));
            let from = self.state.nodes.get(from).map_or_else(|| from.to_string(), |from| from.name.clone());
            let what = format!("took over {addresses} (network {}) from node {from}", network.name);
            self.add_to_audit(*node, origin.sanitized(), what);
        }
    }

    /// Records a takeover, and moves its address unless a third party has got the address. Returns whether the address
    /// has moved.
    pub(crate) fn take_over(&mut self, takeover: &Takeover) -> bool {
        if !self.state.awaits(takeover) {
            return false;
        }

        let owner = self.state.owner_of(takeover.network, takeover.address);
        let is_granted = owner == AddressOwner::Nobody || owner == AddressOwner::Engine(takeover.from);
        if is_granted {
            self.move_to_taker(takeover);
        }

        let record = Takeover { mac: takeover.mac.filter(|_| is_granted), origin: None, ..takeover.clone() };
        self.note_takeover(takeover.node, &record);
        self.note_takeover(takeover.from, &record);
        is_granted
    }

    /// Ends the old node's endpoints with the address or the MAC, and puts the address into the taker's block.
    fn move_to_taker(&mut self, takeover: &Takeover) {
        let Takeover { network, address, node, from, mac, .. } = *takeover;

        let by_address = self.state.endpoint_with_address(network, address);
        let by_mac = mac.and_then(|mac| self.state.endpoint_with_mac(network, mac));
        let holders = by_address
            .into_iter()
            .chain(by_mac)
            .filter(|holder| holder.node == from && holder.owner() == Owner::Engine);
        let holders: Vec<_> = holders.map(|holder| holder.id).collect();
        let freed = self.end_all(holders);

        // The other addresses of these endpoints stay with the old node, which may still use them.
        if self.state.nodes.contains_key(&from) {
            let mut old = self.state.block(network, from);
            old.addresses.extend(freed);
            old.addresses.remove(&address);
            old.recalled.remove(&address);
            self.put(old);
        }

        let mut new = self.state.block(network, node);
        new.addresses.insert(address);
        self.put(new);
    }

    /// Writes a takeover into a node's block, in place of an earlier one of the address.
    fn note_takeover(&mut self, node: NodeId, takeover: &Takeover) {
        let mut block = self.state.block(takeover.network, node);
        let is_known = |known: &Takeover| known.address == takeover.address && known.round >= takeover.round;
        if !self.state.nodes.contains_key(&node) || block.takeovers.iter().any(is_known) {
            return;
        }

        block.takeovers.retain(|known| known.address != takeover.address);
        block.takeovers.push(takeover.clone());
        self.put(block);
    }
}

#[cfg(test)]
mod tests;
