//! Movable addresses: the object, its messages and its commands.

use std::net::IpAddr;

use pontoon_proto::v1;

use crate::apply::Changing;
use crate::apply::address::Requester;
use crate::apply::engine::check_named;
use crate::codec::field::message;
use crate::command::{Action, Outcome};
use crate::id::{MovableId, NetworkId};
use crate::kind::{Interest, Kind};
use crate::level::POLICIES;
use crate::name;
use crate::object::Network;
use crate::rejection::{Reason, Rejection};
use crate::selector::Selector;
use crate::state::{ObjectKey, State};
use crate::time::Timestamp;

/// Maximum number of movable addresses on a network: the number of VRRP's router ids.
const MAX_MOVABLES: usize = 255;

/// Addresses that the selected containers pass between each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovableAddress {
    /// Log index of the creation.
    pub id: MovableId,
    /// Network.
    pub network: NetworkId,
    /// Name, unique on the network. The name of a declared address is the address.
    pub name: String,
    /// Selector of the containers. Empty for a declared address.
    pub selector: Selector,
    /// Addresses, at most one per family. Each address has a reserved lease.
    pub addresses: Vec<IpAddr>,
    /// True if a label has created the object. The containers with the address in that label may take the address.
    pub declared: bool,
    /// Creation time.
    pub created: Timestamp,
}

message!(MovableAddress = v1::MovableAddress, "movable_address" {
    id, network, name, selector, addresses, declared, created: created_ms
});

impl MovableAddress {
    /// Checks the name that a user gives.
    ///
    /// # Errors
    /// When the name is no label of DNS.
    pub fn check_name(name: &str) -> Result<(), Rejection> {
        name::check_undotted("movable address", name)
    }
}

impl Kind for MovableAddress {
    type Key = (NetworkId, MovableId);

    fn key(&self) -> Self::Key {
        (self.network, self.id)
    }

    fn concerns((network, _): Self::Key, _: Option<&Self>, of: Interest<'_>) -> bool {
        of.networks.contains(&network)
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }
}

impl State {
    /// Returns the movable addresses of a network, sorted by id.
    pub fn movables_of(&self, network: NetworkId) -> impl Iterator<Item = &MovableAddress> {
        self.movables.range((network, MovableId(0))..=(network, MovableId(u64::MAX))).map(|(_, movable)| movable)
    }
}

impl Network {
    /// Checks that the announcement of a move reaches the other hosts.
    ///
    /// # Errors
    /// When the network has no multicast.
    pub fn check_multicast(&self) -> Result<(), Rejection> {
        let hint =
            "create the network again with --multicast, -o multicast=true, or `multicast: \"true\"` in driver_opts";
        let refusal =
            || Rejection::new(Reason::MulticastRequired, format!("network {} has no multicast", self.name), hint);
        self.multicast.then_some(()).ok_or_else(refusal)
    }
}

/// Arguments of [`crate::command::Command::CreateMovable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateMovable {
    /// Network.
    pub network: NetworkId,
    /// Name.
    pub name: String,
    /// Selector of the containers.
    pub selector: Selector,
    /// Requested addresses. Empty: one address from each subnet.
    pub addresses: Vec<IpAddr>,
    /// True if a label declares the address. Otherwise the command takes over declared addresses.
    pub declared: bool,
}

message!(CreateMovable = v1::CreateMovable, "create_movable" { network, name, selector, addresses, declared });

impl Action for CreateMovable {
    fn feature_level(&self) -> u32 {
        POLICIES
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        did("created", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let network = change.network(self.network)?;
        self.check(&change.state, network)?;
        let is_taken_over = |old: &&MovableAddress| {
            old.declared && !self.declared && old.addresses.iter().all(|address| self.addresses.contains(address))
        };
        let old: Vec<MovableAddress> = change.state.movables_of(network.id).filter(is_taken_over).cloned().collect();
        let (holder, mut addresses) = (format!("movable address {}", self.name), self.addresses.clone());
        for address in addresses.iter().filter(|address| !old.iter().any(|old| old.addresses.contains(address))) {
            change.check_requested(Requester::service(&holder), network, *address)?;
        }
        if addresses.is_empty() {
            addresses = change.choose_high_addresses(Requester::service(&holder), &[], network, &[])?;
        }
        addresses.sort();
        old.iter().for_each(|old| change.delete(ObjectKey::MovableAddress(old.network, old.id)));
        addresses.iter().for_each(|address| change.keep_for(&holder, self.network, *address));
        let Self { network, name, selector, declared, .. } = self.clone();
        let (id, created) = (MovableId::at(change.entry_index), change.now);
        let movable = MovableAddress { id, network, name, selector, addresses, declared, created };
        change.put(movable.clone());
        Ok(Outcome::MovableAddress(movable))
    }
}

impl CreateMovable {
    fn check(&self, state: &State, network: &Network) -> Result<(), Rejection> {
        check_named(network)?;
        network.check_multicast()?;
        if !self.declared {
            MovableAddress::check_name(&self.name)?;
        }
        let has_two = |ipv4| self.addresses.iter().filter(|address| address.is_ipv4() == ipv4).count() > 1;
        let (reason, why, hint) = if self.selector.0.is_empty() != self.declared {
            (Reason::InvalidSelector, "it has no selector", "use --select name=NAME")
        } else if has_two(true) || has_two(false) {
            (Reason::InvalidAddress, "it has two addresses of one family", "give each address a name of its own")
        } else if state.movables_of(network.id).any(|other| other.name == self.name) {
            (Reason::AddressNameTaken, "the name is taken", "use another name, or see pontoon address ls")
        } else if state.movables_of(network.id).count() >= MAX_MOVABLES {
            (Reason::TooLarge, "the network has too many", "remove another one with pontoon address rm")
        } else {
            return Ok(());
        };
        let message = format!("cannot create movable address {} on network {}: {why}", self.name, network.name);
        Err(Rejection::new(reason, message, hint))
    }
}

/// Arguments of [`crate::command::Command::RemoveMovable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveMovable {
    /// Network.
    pub network: NetworkId,
    /// Movable address.
    pub movable: MovableId,
}

message!(RemoveMovable = v1::RemoveMovable { network, movable });

impl Action for RemoveMovable {
    fn feature_level(&self) -> u32 {
        POLICIES
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        did("removed", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Some(movable) = change.state.movables.get(&(self.network, self.movable)).cloned() else {
            let message = format!("there is no movable address {}", self.movable);
            return Err(Rejection::new(Reason::AddressNotFound, message, "see pontoon address ls"));
        };
        movable.addresses.iter().for_each(|address| change.cool(self.network, *address));
        change.delete(ObjectKey::MovableAddress(self.network, self.movable));
        Ok(Outcome::MovableAddress(movable))
    }
}

fn did(verb: &str, outcome: &Outcome) -> Option<String> {
    let Outcome::MovableAddress(movable) = outcome else { return None };
    Some(format!("{verb} movable address {} (network {})", movable.name, movable.network))
}
