//! Kernel in memory, for tests. Deletes dependent objects together with an object, and refuses objects without their
//! parent.

use std::collections::BTreeMap;

use pontoon_model::object::Sandbox;

use super::diff::{Effect, Step};
use crate::dataplane::desired::Desired;
use crate::dataplane::nft::Table;
use crate::dataplane::object::{Address, BridgeUse, Flood, Key, Object, Place, Route, Veth, device_name, slot_named};
use crate::dataplane::observed::{HostFacts, Observed, SandboxState};
use crate::dataplane::relay::is_transit;

/// State of the kernel.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// Facts about the host.
    pub facts: HostFacts,
    /// Objects of Pontoon.
    pub objects: BTreeMap<Key, Object>,
    /// Sandboxes that are not present, with their state.
    pub absent: BTreeMap<Sandbox, SandboxState>,
    /// Number of observations.
    pub observations: u64,
    /// Makes each step fail whose description contains this text.
    pub refuse: Option<&'static str>,
    /// Object and the attribute that no step can set on this object. With [`Attribute::Every`], every step for the
    /// object fails.
    pub refuse_attribute: Option<(Key, Attribute)>,
    /// Number of successful and failed steps.
    pub steps: u64,
    /// Makes each step succeed without a change if the step's description contains this text.
    pub ignore: Option<&'static str>,
}

/// Attribute of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attribute {
    /// MTU of a bridge, a VXLAN device, or of both ends of a veth pair.
    Mtu,
    /// Administratively up.
    Up,
    /// Bridge of a port. On a bridge itself: the setting for the link-local address.
    Bridge,
    /// All attributes: the object is never created, changed or removed.
    Every,
}

impl Attribute {
    /// Undoes the change of this attribute in `object`, to simulate a kernel that ignores the change. Without `before`,
    /// uses a wrong value.
    fn undo(self, object: &mut Object, before: Option<&Object>) {
        match (self, object, before) {
            (Self::Mtu, Object::Bridge(new), Some(Object::Bridge(old))) => new.mtu = old.mtu,
            (Self::Mtu, Object::Bridge(new), _) => new.mtu += 1,
            (Self::Mtu, Object::Vxlan(new), Some(Object::Vxlan(old))) => new.mtu = old.mtu,
            (Self::Mtu, Object::Vxlan(new), _) => new.mtu += 1,
            (Self::Mtu, Object::Veth(new), Some(Object::Veth(old))) => new.port.mtu = old.port.mtu,
            (Self::Mtu, Object::Veth(new), _) => new.port.mtu += 1,
            (Self::Up, Object::Bridge(new), _) => new.up = false,
            (Self::Up, Object::Vxlan(new), _) => new.up = false,
            (Self::Up, Object::Veth(new), _) => new.port.up = false,
            (Self::Bridge, Object::Bridge(new), _) => new.silent = !new.silent,
            (Self::Bridge, Object::Vxlan(new), _) => new.bridge = None,
            (Self::Bridge, Object::Veth(new), _) => new.port.bridge = None,
            _ => {}
        }
    }
}

/// Returns the namespace and the name of the container's end of a veth pair.
fn peer_of(veth: &Veth) -> Option<(Place, String)> {
    Some((Place::Sandbox(veth.sandbox.clone()?), veth.peer.as_ref()?.ifname.clone()))
}

/// Returns whether an object is a table or a device in the daemon's own namespace.
fn is_in_our_namespace(key: &Key) -> bool {
    matches!(
        key,
        Key::Guard
            | Key::Table(Place::Overlay, _)
            | Key::WireGuard(_)
            | Key::Vxlan(..)
            | Key::Bridge(BridgeUse::Overlay(_))
            | Key::Veth(false, _)
    )
}

/// Returns the key of the VXLAN device that has an entry. `None`: the object is no such entry.
fn vxlan_of_entry(key: &Key) -> Option<Key> {
    match *key {
        Key::Fdb(vni, transport, _) | Key::Neighbour(vni, transport, _) | Key::Flood(Flood { vni, transport, .. }) => {
            Some(Key::Vxlan(vni, transport))
        }
        _ => None,
    }
}

impl Memory {
    /// Returns the observation of the whole state, as for the reconcile loop.
    pub fn observed(&self, desired: &Desired) -> Observed {
        let mut sandboxes = BTreeMap::new();
        for sandbox in desired.sandboxes.keys().chain(desired.extent.clients.keys()) {
            let state = self.absent.get(sandbox).cloned().unwrap_or(SandboxState::Present);
            sandboxes.insert(sandbox.clone(), state);
        }

        Observed { objects: self.objects.clone(), sandboxes, disturbed: false }
    }

    /// Removes an object and its dependent objects.
    pub fn remove(&mut self, key: &Key) {
        let Some(object) = self.objects.remove(key) else { return };

        match object {
            Object::Namespace(_) => {
                let contents: Vec<Key> = self.objects.keys().filter(|key| is_in_our_namespace(key)).cloned().collect();
                for key in &contents {
                    self.remove(key);
                }
            }
            Object::Vxlan(vxlan) => {
                self.objects.retain(|_, object| object.fast_port() != Some(&vxlan.name));
                self.objects.retain(|entry, _| vxlan_of_entry(entry).as_ref() != Some(key));
            }
            Object::WireGuard(device) => self.lose_interface(&Place::Overlay, device_name(device.slot)),
            Object::Bridge(bridge) => self.lose_bridge(&bridge.name, bridge.purpose),
            Object::Veth(veth) => {
                self.objects.retain(|_, object| object.fast_port() != Some(&veth.port.name));
                if veth.network.is_none() {
                    self.objects.remove(&Key::Station(veth.endpoint));
                }
                if let Some((place, ifname)) = peer_of(&veth) {
                    self.lose_interface(&place, &ifname);
                }
            }
            Object::Address(address) if is_transit(&address) => {
                self.objects.remove(&Key::SubnetRoute(address.place, address.ifname, address.address.trunc()));
            }
            Object::Address(address) => self.lose_address(&address),
            _ => {}
        }
    }

    /// Removes the routes through the interface of a removed address.
    fn lose_address(&mut self, Address { place, ifname, .. }: &Address) {
        self.objects.retain(|_, object| match object {
            Object::TunnelRoute(route) => device_name(route.slot) != ifname,
            Object::SubnetRoute(route) => route.place != *place || route.ifname != *ifname,
            Object::Route(route) => Place::Sandbox(route.sandbox.clone()) != *place || route.ifname != *ifname,
            _ => true,
        });
    }

    /// Removes the entries of a removed bridge, and detaches its ports.
    fn lose_bridge(&mut self, name: &str, purpose: BridgeUse) {
        if purpose == BridgeUse::Gateway {
            self.objects.retain(|key, _| !matches!(key, Key::Station(_)));
            self.lose_interface(&Place::Host, name);
        }

        for object in self.objects.values_mut() {
            match object {
                Object::Vxlan(vxlan) if vxlan.bridge.as_deref() == Some(name) => vxlan.bridge = None,
                Object::Veth(veth) if veth.port.bridge.as_deref() == Some(name) => veth.port.bridge = None,
                Object::Fdb(fdb) if purpose == BridgeUse::Overlay(fdb.vni) => fdb.on_bridge = false,
                _ => {}
            }
        }
    }

    /// Removes the peers, addresses, routes and settings of a removed interface.
    fn lose_interface(&mut self, place: &Place, ifname: &str) {
        self.objects.retain(|_, object| match object {
            Object::WireGuardPeer(peer) => device_name(peer.slot) != ifname,
            Object::TunnelRoute(route) => device_name(route.slot) != ifname,
            Object::Address(address) => address.place != *place || address.ifname != ifname,
            Object::SubnetRoute(route) => route.place != *place || route.ifname != ifname,
            Object::Route(route) => Place::Sandbox(route.sandbox.clone()) != *place || route.ifname != ifname,
            Object::Forwarding(forwarding) => *place != Place::Host || forwarding.ifname != ifname,
            _ => true,
        });
    }

    fn has(&self, key: &Key) -> bool {
        self.objects.contains_key(key)
    }

    fn has_interface(&self, place: &Place, ifname: &str) -> bool {
        self.objects.values().any(|object| match object {
            Object::Bridge(bridge) => {
                *place == Place::Host && bridge.purpose == BridgeUse::Gateway && bridge.name == ifname
            }
            Object::WireGuard(device) => slot_named(ifname) == Some(device.slot),
            Object::Veth(veth) => peer_of(veth).is_some_and(|(at, name)| at == *place && name == ifname),
            _ => false,
        })
    }

    /// Returns whether the interface of a default route exists, and has a route to the next hop.
    fn reaches_next_hop(&self, route: &Route) -> bool {
        let sandbox = Place::Sandbox(route.sandbox.clone());
        let leads_to_next_hop = |key: &Key| {
            let Key::SubnetRoute(place, ifname, subnet) = key else { return false };
            *place == sandbox && *ifname == route.ifname && route.gateway.is_none_or(|hop| subnet.contains(&hop))
        };

        self.has_interface(&sandbox, &route.ifname) && self.objects.keys().any(leads_to_next_hop)
    }

    /// Returns whether the objects exist without which a real kernel would refuse this object.
    fn has_parent(&self, object: &Object) -> bool {
        match object {
            Object::Bridge(bridge) => bridge.purpose == BridgeUse::Gateway || self.has(&Key::Namespace),
            Object::Vxlan(vxlan) => self.has(&Key::Namespace) && self.has(&Key::Bridge(BridgeUse::Overlay(vxlan.vni))),
            Object::Veth(veth) => self.has(&Key::Bridge(veth.network.map_or(BridgeUse::Gateway, BridgeUse::Overlay))),
            Object::Address(address) => self.has_interface(&address.place, &address.ifname),
            Object::SubnetRoute(route) => self.has_interface(&route.place, &route.ifname),
            Object::Route(route) => self.reaches_next_hop(route),
            Object::Accelerator(_) | Object::Shortcut(_) => self.objects.values().any(|port| match port {
                Object::Vxlan(vxlan) => object.fast_port() == Some(&vxlan.name),
                Object::Veth(veth) => object.fast_port() == Some(&veth.port.name),
                _ => false,
            }),
            Object::WireGuardPeer(peer) => self.has(&Key::WireGuard(peer.slot)),
            Object::TunnelRoute(route) => self.has(&Key::WireGuard(route.slot)),
            Object::Guard(_) | Object::WireGuard(_) => self.has(&Key::Namespace),
            Object::Table(table) => table.place != Place::Overlay || self.has(&Key::Namespace),
            Object::Fdb(fdb) => self.has(&Key::Vxlan(fdb.vni, fdb.transport)),
            Object::Flood(flood) => self.has(&Key::Vxlan(flood.vni, flood.transport)),
            Object::Neighbour(neighbour) => self.has(&Key::Vxlan(neighbour.vni, neighbour.transport)),
            Object::Station(station) => self.has(&Key::Veth(true, station.endpoint)),
            Object::Namespace(_) | Object::Firewall(_) | Object::DockerUser(_) | Object::Forwarding(_) => true,
            Object::DockerForward(_) | Object::ReturnPath(_) | Object::LinkRoute(_) => true,
        }
    }

    /// Carries out a step.
    ///
    /// # Errors
    /// When the step is refused, or is impossible in this state.
    pub fn carry_out(&mut self, step: &Step) -> Result<Effect, String> {
        self.steps += 1;

        let text = step.to_string();
        if self.refuse.is_some_and(|refused| text.contains(refused)) {
            return Err("refused".into());
        }
        if self.ignore.is_some_and(|ignored| text.contains(ignored)) {
            return Ok(Effect::Changed);
        }

        let key = step.object().key();
        if self.refused_attribute(&key) == Some(Attribute::Every) {
            return Err("every step about it is refused".into());
        }

        match step {
            Step::Remove(_) => {
                if !self.has(&key) {
                    return Ok(Effect::Unchanged);
                }
                self.remove(&key);
            }
            Step::Create(object) => {
                if self.has(&key) {
                    return Err(format!("{step}: it is there"));
                }
                self.put(step, None, object)?;
            }
            Step::Change { from: Object::Table(from), to: Object::Table(to) }
                if from.altered.is_none() && from.rules == to.rules =>
            {
                self.change_elements(step, from, to)?;
            }
            Step::Change { from, to } => self.change(step, from, to)?,
        }
        Ok(Effect::Changed)
    }

    fn refused_attribute(&self, key: &Key) -> Option<Attribute> {
        let (refused_key, attribute) = self.refuse_attribute.as_ref()?;
        (refused_key == key).then_some(*attribute)
    }

    /// Replaces the elements of `from` by the elements of `to`. The elements of other scopes stay.
    fn change_elements(&mut self, step: &Step, from: &Table, to: &Table) -> Result<(), String> {
        let Some(Object::Table(table)) = self.objects.get_mut(&to.key()) else {
            return Err(format!("{step}: no table"));
        };
        if from.elements.iter().any(|(element, value)| table.elements.get(element) != Some(value)) {
            return Err(format!("{step}: it is not so"));
        }

        table.elements.retain(|element, _| !from.elements.contains_key(element));
        table.elements.extend(to.elements.clone());
        Ok(())
    }

    /// Replaces a whole object.
    fn change(&mut self, step: &Step, from: &Object, to: &Object) -> Result<(), String> {
        let old_key = from.key();
        let key = to.key();
        if self.objects.get(&old_key) != Some(from) {
            return Err(format!("{step}: it is not so"));
        }

        // The keys differ if one default route replaces another.
        if old_key != key {
            self.objects.remove(&old_key);
        }
        let result = self.put(step, Some(from), to);

        // A bridge drops the entries of a VXLAN device that leaves, also if the step has failed in another attribute.
        if let (Object::Vxlan(old), Some(Object::Vxlan(new))) = (from, self.objects.get(&key))
            && old.bridge != new.bridge
        {
            for object in self.objects.values_mut() {
                if let Object::Fdb(fdb) = object
                    && Key::Vxlan(fdb.vni, fdb.transport) == key
                {
                    fdb.on_bridge = false;
                }
            }
        }
        result
    }

    /// Stores an object. If an attribute is refused, stores the other attributes and fails.
    fn put(&mut self, step: &Step, before: Option<&Object>, object: &Object) -> Result<(), String> {
        if !self.has_parent(object) {
            return Err(format!("{step}: nothing to hang it on"));
        }

        let key = object.key();
        let mut stored = object.clone();
        if let Some(attribute) = self.refused_attribute(&key) {
            attribute.undo(&mut stored, before);
        }

        let is_complete = stored == *object;
        self.objects.insert(key, stored);
        if is_complete { Ok(()) } else { Err(format!("{step}: an attribute was refused")) }
    }
}
