//! Limits of a pass over some scopes.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::object::Sandbox;

use super::Desired;
use crate::dataplane::nft::{Element, Elements};
use crate::dataplane::object::{BridgeUse, Key, Object, Place, Station};
use crate::dataplane::observed::Observed;

/// Part of the kernel that a pass observes. The default is everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Extent {
    /// True: the extent has only `keys` and `elements`, besides the host and the desired sandboxes. False: the extent
    /// has everything except `keys` and `elements`.
    pub only: bool,
    /// Keys of objects.
    pub keys: BTreeSet<Key>,
    /// Elements, by the key of their table.
    pub elements: BTreeMap<Key, Elements>,
    /// Present and former entries on the gateway bridge. A lookup needs their MACs and addresses, which the keys lack.
    pub stations: Vec<Station>,
    /// Containers whose objects of services are in the extent, whatever `only` is. True: all these objects. False: only
    /// the tables, with `elements`.
    pub clients: BTreeMap<Sandbox, bool>,
}

impl Extent {
    /// Returns the keys to look up. `None`: the kernel must list its objects.
    pub fn lookups(&self) -> Option<&BTreeSet<Key>> {
        self.only.then_some(&self.keys)
    }

    /// Returns whether the extent has an object outside of the desired sandboxes.
    fn has(&self, key: &Key) -> bool {
        let is_of_host = match key {
            Key::Table(Place::Sandbox(sandbox), _) => return self.clients.contains_key(sandbox),
            Key::ReturnPath(sandbox, ..) => return self.clients.get(sandbox) == Some(&true),
            Key::Namespace
            | Key::Firewall
            | Key::DockerUser
            | Key::DockerForward
            | Key::LinkRoute(_)
            | Key::Guard
            | Key::Forwarding(..) => true,
            Key::WireGuard(_) | Key::WireGuardPeer(..) | Key::TunnelRoute(_) => true,
            Key::Bridge(purpose) => *purpose == BridgeUse::Gateway,
            Key::Table(place, _) | Key::Address(place, ..) | Key::SubnetRoute(place, ..) => {
                !matches!(place, Place::Sandbox(_))
            }
            Key::Vxlan(..) | Key::Fdb(..) | Key::Neighbour(..) | Key::Accelerator(_) | Key::Shortcut(..) => false,
            Key::Veth(..) | Key::Route(..) | Key::Station(_) | Key::Flood(_) => false,
        };
        if is_of_host {
            return true;
        }

        let is_named = self.keys.contains(key);
        if self.only { is_named } else { !is_named }
    }

    /// Returns whether the extent has all elements of a table, except those in `elements`.
    pub fn has_all_elements(&self, table: &Key) -> bool {
        match table {
            Key::Table(Place::Sandbox(sandbox), _) => self.clients.get(sandbox).is_none_or(|whole| *whole),
            Key::Table(Place::Host, _) => true,
            _ => !self.only,
        }
    }

    fn has_element(&self, table: &Key, element: &Element) -> bool {
        let is_named = self.elements.get(table).is_some_and(|elements| elements.contains_key(element));
        if self.has_all_elements(table) { !is_named } else { is_named }
    }
}

impl Observed {
    /// Forgets the objects and elements outside of the extent of `desired`. A kernel may report more than it must.
    #[must_use]
    pub fn within(mut self, Desired { extent, sandboxes, .. }: &Desired) -> Self {
        self.objects.retain(|key, object| {
            if let Object::Table(table) = object {
                table.elements.retain(|element, _| extent.has_element(key, element));
            }
            extent.has(key) || object.sandbox().is_some_and(|sandbox| sandboxes.contains_key(sandbox))
        });
        self
    }
}
