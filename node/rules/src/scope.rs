//! Scopes of a pass. An event or a commit marks scopes, and a pass reads and plans only the marked scopes. Every pass
//! includes the objects of the host, whose number does not grow with the containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, Mac, Vni};

use crate::desired::Inputs;
use crate::diff::Step;
use crate::nft::{Element, Elements};
use crate::object::{BridgeUse, Key, Object, Place, Scope, Station};

/// Part of the kernel that may have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    /// All scopes.
    Everything,
    /// All scopes except containers. Finds the objects that belong to no scope.
    Listing,
    /// Facts about the host: its interfaces, addresses, routes and rules.
    Host,
    /// Tables and tunnels in the daemon's own namespace, which every pass reads.
    Overlay,
    /// Bridge and VXLAN devices of a network.
    Devices(Vni),
    /// A network with all its endpoints.
    Network(Vni),
    /// An endpoint, and the other endpoints of its container.
    Endpoint(EndpointId),
    /// An entry on a network. True: the entry is permanent and new, so it is a stray if no endpoint owns it.
    Entry(Vni, Entry, bool),
}

/// Key of a forwarding entry or of a neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Entry {
    Mac(Mac),
    Address(IpAddr),
}

impl Mark {
    /// Returns the scopes whose objects a step affects besides its own object. For example, the kernel removes the
    /// entries of a VXLAN device together with the device.
    pub fn affected_by(step: &Step) -> Option<Self> {
        match (step, step.object()) {
            (Step::Change { from: Object::Table(from), .. }, _) if from.altered.is_none() => None,
            (_, Object::Namespace(_) | Object::Table(_) | Object::Guard(_)) => Some(Self::Everything),
            (_, Object::Bridge(bridge)) => match bridge.purpose {
                BridgeUse::Gateway => Some(Self::Everything),
                BridgeUse::Overlay(vni) => Some(Self::Network(vni)),
            },
            (_, Object::Vxlan(vxlan)) => Some(Self::Network(vxlan.vni)),
            (_, Object::Address(address)) if address.place == Place::Host => Some(Self::Everything),
            _ => None,
        }
        .filter(|_| step.object().sandbox().is_none())
    }

    /// Returns the scopes in which a later pass finds the object of a step again.
    pub fn containing(step: &Step) -> Vec<Self> {
        match (step.scope(), step.object()) {
            (_, Object::Table(_) | Object::Guard(_)) => vec![Self::Everything],
            (Scope::Endpoint(id), _) => vec![Self::Endpoint(id)],
            (Scope::Network(vni) | Scope::FastPath(vni), _) => vec![Self::Listing, Self::Network(vni)],
            (Scope::Node | Scope::Egress | Scope::Tunnel(_), _) => Vec::new(),
        }
    }
}

/// The periodic check, which finds changes without an event. A round has several slices, each with some containers.
#[derive(Debug, Default)]
pub struct Sweep {
    /// First endpoint of the next slice. `None`: a new round begins.
    next: Option<EndpointId>,
}

impl Sweep {
    /// Number of endpoints in a slice.
    const SLICE: usize = 32;

    /// Returns the number of slices in a round.
    pub fn slices(inputs: &Inputs) -> usize {
        inputs.placed().len().div_ceil(Self::SLICE).max(1)
    }

    /// Returns the marks of the next slice. The first slice of a round has all scopes besides containers.
    pub fn advance(&mut self, inputs: &Inputs) -> Vec<Mark> {
        let mut marks = if self.next.is_none() { vec![Mark::Host, Mark::Listing] } else { Vec::new() };
        let mut rest = inputs.placed().into_iter().filter(|id| Some(*id) >= self.next);
        marks.extend(rest.by_ref().take(Self::SLICE).map(Mark::Endpoint));
        self.next = rest.next();
        marks
    }
}

/// Part of the kernel that a pass observes. The default is everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Extent {
    /// True: the extent has only `keys` and `elements`, besides the host and the desired sandboxes. False: the extent has
    /// everything else.
    pub only: bool,
    /// Keys of objects.
    pub keys: BTreeSet<Key>,
    /// Elements, by the key of their table.
    pub elements: BTreeMap<Key, Elements>,
    /// Present and former entries on the gateway bridge, whose keys do not tell what to look up.
    pub stations: Vec<Station>,
}

impl Extent {
    /// Returns the keys to look up. `None`: the kernel must list its objects.
    pub fn lookups(&self) -> Option<&BTreeSet<Key>> {
        self.only.then_some(&self.keys)
    }

    /// Returns whether the extent has an object outside of the desired sandboxes.
    pub(crate) fn has(&self, key: &Key) -> bool {
        let is_of_host = match key {
            Key::Namespace | Key::Firewall | Key::DockerUser | Key::Guard | Key::Forwarding(..) => true,
            Key::WireGuard(_) | Key::WireGuardPeer(..) | Key::TunnelRoute(_) => true,
            Key::Bridge(purpose) => *purpose == BridgeUse::Gateway,
            Key::Table(place, _) | Key::Address(place, ..) | Key::SubnetRoute(place, ..) => {
                !matches!(place, Place::Sandbox(_))
            }
            Key::Vxlan(..) | Key::Fdb(..) | Key::Neighbour(..) | Key::Accelerator(_) | Key::Shortcut(..) => false,
            Key::Veth(..) | Key::Route(..) | Key::Station(_) => false,
        };
        is_of_host || self.keys.contains(key) == self.only
    }

    pub(crate) fn has_element(&self, table: &Key, element: &Element) -> bool {
        self.elements.get(table).is_some_and(|elements| elements.contains_key(element)) == self.only
    }
}
