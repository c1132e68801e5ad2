//! Scopes of a pass. An event or a commit marks scopes, and a pass reads and plans only the marked scopes. Every pass
//! includes the objects of the host, whose number does not grow with the containers.
//!
//! Each kernel object belongs to one *scope*: the host, a network, an endpoint, a service, or an allowed port of a
//! policy. A pass covers the host, and these scopes:
//!
//! - Scopes whose inputs differ from the inputs of the last pass. A commit causes such a pass.
//! - Scopes that a kernel event or a request has marked. An event carries no data into the plan, so a lost event causes
//!   a delay, not an error.
//! - Scopes that a planned step affects. For example, a new VXLAN device needs the entries of all its endpoints.
//! - Scopes with a failed step.
//! - The next slice of the periodic check, which covers the host and up to 96 containers in 30 seconds.
//!
//! The same functions derive, observe and plan the objects of any selection. A full pass selects all scopes.

use std::net::IpAddr;

use pontoon_model::id::{EndpointId, Mac, Vni};

use super::diff::Step;
use crate::dataplane::object::{BridgeUse, Object, Place, Scope};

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
    /// The service tables and return paths of all containers.
    Clients,
    /// Bridge and VXLAN devices of a network.
    Devices(Vni),
    /// A network with all its endpoints.
    Network(Vni),
    /// An endpoint, and the other endpoints of its container.
    Endpoint(EndpointId),
    /// An entry on a network. True: the entry is permanent and new, so it is an orphan if no endpoint owns it.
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
        let object = step.object();
        if step.changes_only_elements() || step.scope() == Scope::Services || object.sandbox().is_some() {
            return None;
        }

        match object {
            // Every pass has all elements of the host's tables.
            Object::Table(table) if table.place == Place::Host => None,
            // A new table needs the elements of all scopes.
            Object::Namespace(_) | Object::Table(_) | Object::Guard(_) => Some(Self::Everything),
            Object::Bridge(bridge) => match bridge.purpose {
                BridgeUse::Gateway => Some(Self::Everything),
                BridgeUse::Overlay(vni) => Some(Self::Network(vni)),
            },
            Object::Vxlan(vxlan) => Some(Self::Network(vxlan.vni)),
            Object::Address(address) if address.place == Place::Host => Some(Self::Everything),
            _ => None,
        }
    }

    /// Returns the scopes in which a later pass finds the object of a step again.
    pub fn containing(step: &Step) -> Vec<Self> {
        match (step.scope(), step.object()) {
            (Scope::Services, _) if step.target().is_some() => vec![Self::Clients],
            (Scope::Services, _) | (_, Object::Table(_) | Object::Guard(_)) => vec![Self::Everything],
            (Scope::Endpoint(id), _) => vec![Self::Endpoint(id)],
            (Scope::Network(vni) | Scope::FastPath(vni), _) => vec![Self::Listing, Self::Network(vni)],
            // Every pass includes the objects of the host.
            (Scope::Node | Scope::Egress | Scope::Tunnel(_), _) => Vec::new(),
        }
    }
}
