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

    fn concerns((network, _): Self::Key, _: Option<&Self>, interest: Interest<'_>) -> bool {
        interest.networks.contains(&network)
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
        if self.multicast {
            return Ok(());
        }

        let hint =
            "create the network again with --multicast, -o multicast=true, or `multicast: \"true\"` in driver_opts";
        Err(Rejection::new(Reason::MulticastRequired, format!("network {} has no multicast", self.name), hint))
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
        describe("created", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let network = change.network(self.network)?;
        self.check(&change.state, network)?;

        let holder = format!("movable address {}", self.name);
        let requester = Requester::service(&holder);
        let replaced: Vec<MovableAddress> =
            change.state.movables_of(network.id).filter(|old| self.takes_over(old)).cloned().collect();

        // The addresses of the replaced objects are reserved, and would fail the check.
        for address in &self.addresses {
            if !replaced.iter().any(|old| old.addresses.contains(address)) {
                change.check_requested(requester, network, *address)?;
            }
        }
        let mut addresses = if self.addresses.is_empty() {
            change.choose_high_addresses(requester, &[], network, &[])?
        } else {
            self.addresses.clone()
        };
        addresses.sort();

        for old in &replaced {
            change.delete(ObjectKey::MovableAddress(old.network, old.id));
        }
        for &address in &addresses {
            change.keep_for(&holder, self.network, address);
        }

        let movable = MovableAddress {
            id: MovableId::at(change.entry_index),
            network: self.network,
            name: self.name.clone(),
            selector: self.selector.clone(),
            addresses,
            declared: self.declared,
            created: change.now,
        };
        change.put(movable.clone());
        Ok(Outcome::MovableAddress(movable))
    }
}

impl CreateMovable {
    /// Returns whether this is a user's command for all the addresses of a declared object.
    fn takes_over(&self, old: &MovableAddress) -> bool {
        old.declared && !self.declared && old.addresses.iter().all(|address| self.addresses.contains(address))
    }

    fn check(&self, state: &State, network: &Network) -> Result<(), Rejection> {
        check_named(network)?;
        network.check_multicast()?;
        if !self.declared {
            MovableAddress::check_name(&self.name)?;
        }

        let refuse = |reason: Reason, why: &str, hint: &str| {
            let message = format!("cannot create movable address {} on network {}: {why}", self.name, network.name);
            Err(Rejection::new(reason, message, hint))
        };

        // A user's address needs a selector, and a declared address has none.
        if self.selector.0.is_empty() != self.declared {
            return refuse(Reason::InvalidSelector, "it has no selector", "use --select name=NAME");
        }

        let ipv4_count = self.addresses.iter().filter(|address| address.is_ipv4()).count();
        let ipv6_count = self.addresses.len() - ipv4_count;
        if ipv4_count > 1 || ipv6_count > 1 {
            let hint = "give each address a name of its own";
            return refuse(Reason::InvalidAddress, "it has two addresses of one family", hint);
        }

        if state.movables_of(network.id).any(|other| other.name == self.name) {
            return refuse(
                Reason::AddressNameTaken,
                "the name is taken",
                "use another name, or see pontoon address ls",
            );
        }
        if state.movables_of(network.id).count() >= MAX_MOVABLES {
            return refuse(Reason::TooLarge, "the network has too many", "remove another one with pontoon address rm");
        }
        Ok(())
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
        describe("removed", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Some(movable) = change.state.movables.get(&(self.network, self.movable)).cloned() else {
            let message = format!("there is no movable address {}", self.movable);
            return Err(Rejection::new(Reason::AddressNotFound, message, "see pontoon address ls"));
        };

        for &address in &movable.addresses {
            change.cool(self.network, address);
        }
        change.delete(ObjectKey::MovableAddress(self.network, self.movable));
        Ok(Outcome::MovableAddress(movable))
    }
}

/// Describes a command for the audit log: the verb, and the movable address of the outcome.
fn describe(verb: &str, outcome: &Outcome) -> Option<String> {
    let Outcome::MovableAddress(movable) = outcome else { return None };
    Some(format!("{verb} movable address {} (network {})", movable.name, movable.network))
}
