//! Objects that the cluster's state requires in this node's kernel.

mod extent;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{EndpointId, Mac};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::Sandbox;

pub use self::extent::Extent;
use super::object::{Firewall, Key, Object};

/// Objects that this node's kernel should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Desired {
    /// Index of the state from which the objects were derived.
    pub index: LogIndex,
    /// Objects.
    pub objects: BTreeMap<Key, Object>,
    /// The endpoints in each sandbox.
    pub sandboxes: BTreeMap<Sandbox, Vec<EndpointId>>,
    /// Notes for the administrator.
    pub notes: Vec<String>,
    /// Part of the kernel that the objects describe.
    pub extent: Extent,
}

impl Desired {
    /// Adds an object.
    pub fn insert(&mut self, object: Object) {
        self.objects.insert(object.key(), object);
    }

    /// Removes the overlay interfaces of `endpoints`, with the addresses and routes of the interfaces. The egress
    /// interfaces stay, because another endpoint of the sandbox may take over the egress interface.
    pub fn without_interfaces_of(mut self, endpoints: &BTreeSet<EndpointId>) -> Self {
        for endpoint in endpoints {
            let Some(Object::Veth(veth)) = self.objects.remove(&Key::Veth(false, *endpoint)) else { continue };
            let ifname = veth.peer.map(|peer| peer.ifname);
            let is_on_interface =
                |owner: Option<EndpointId>, name: &String| owner == Some(*endpoint) && Some(name) == ifname.as_ref();

            self.objects.retain(|_, object| match object {
                Object::Address(address) => !is_on_interface(address.endpoint, &address.ifname),
                Object::SubnetRoute(route) => !is_on_interface(route.endpoint, &route.ifname),
                _ => object.fast_port() != Some(&veth.port.name),
            });
        }
        self
    }

    /// Returns the interfaces that wait for an engine, with their MACs.
    pub fn offers(&self) -> impl Iterator<Item = (EndpointId, Mac)> {
        self.objects.values().filter_map(|object| match object {
            Object::Veth(veth) if veth.network.is_some() => Some((veth.endpoint, veth.offer.as_ref()?.mac)),
            _ => None,
        })
    }

    /// Returns the firewall table, if desired.
    pub fn firewall(&self) -> Option<&Firewall> {
        match self.objects.get(&Key::Firewall) {
            Some(Object::Firewall(firewall)) => Some(firewall),
            _ => None,
        }
    }
}
