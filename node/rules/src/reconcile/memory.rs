//! Kernel in memory, for tests. Deletes dependent objects together with an object, and refuses objects without their
//! parent.

use std::collections::BTreeMap;

use pontoon_model::object::Sandbox;

use crate::dataplane::desired::Desired;
use crate::dataplane::object::{BridgeUse, Flood, Key, Object, Place, Veth, device_name, slot_named};
use crate::dataplane::observed::{HostFacts, Observed, SandboxState};
use crate::reconcile::diff::{Effect, Step};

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
    fn leave(self, object: &mut Object, before: Option<&Object>) {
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

fn peer_of(veth: &Veth) -> Option<(Place, String)> {
    Some((Place::Sandbox(veth.sandbox.clone()?), veth.peer.as_ref()?.ifname.clone()))
}

impl Memory {
    /// Returns the observation of the whole state, as for the reconcile loop.
    pub fn observed(&self, desired: &Desired) -> Observed {
        let state = |s: &Sandbox| self.absent.get(s).cloned().unwrap_or(SandboxState::Present);
        let sandboxes =
            desired.sandboxes.keys().chain(desired.extent.clients.keys()).map(|s| (s.clone(), state(s))).collect();
        Observed { objects: self.objects.clone(), sandboxes, disturbed: false }
    }

    /// Removes an object and its dependent objects.
    pub fn remove(&mut self, key: &Key) {
        let Some(object) = self.objects.remove(key) else { return };
        match object {
            Object::Namespace(_) => {
                let inside = |k: &&Key| {
                    matches!(
                        k,
                        Key::Guard
                            | Key::Table(Place::Overlay, _)
                            | Key::WireGuard(_)
                            | Key::Vxlan(..)
                            | Key::Bridge(BridgeUse::Overlay(_))
                            | Key::Veth(false, _)
                    )
                };
                let keys: Vec<Key> = self.objects.keys().filter(inside).cloned().collect();
                keys.iter().for_each(|k| self.remove(k));
            }
            Object::Vxlan(v) => {
                self.objects.retain(|_, object| object.fast_port() != Some(&v.name));
                self.objects.retain(|k, _| !matches!(k, Key::Fdb(vni, of, _) | Key::Neighbour(vni, of, _) | Key::Flood(Flood { vni, transport: of, .. }) if Key::Vxlan(*vni, *of) == *key));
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
            Object::Address(address) => self.objects.retain(|_, o| match o {
                Object::TunnelRoute(r) => device_name(r.slot) != address.ifname,
                Object::SubnetRoute(c) => c.place != address.place || c.ifname != address.ifname,
                Object::Route(r) => Place::Sandbox(r.sandbox.clone()) != address.place || r.ifname != address.ifname,
                _ => true,
            }),
            _ => {}
        }
    }

    fn lose_bridge(&mut self, name: &str, purpose: BridgeUse) {
        if purpose == BridgeUse::Gateway {
            self.objects.retain(|key, _| !matches!(key, Key::Station(_)));
            self.lose_interface(&Place::Host, name);
        }
        for object in self.objects.values_mut() {
            match object {
                Object::Vxlan(v) if v.bridge.as_deref() == Some(name) => v.bridge = None,
                Object::Veth(v) if v.port.bridge.as_deref() == Some(name) => v.port.bridge = None,
                Object::Fdb(f) if purpose == BridgeUse::Overlay(f.vni) => f.on_bridge = false,
                _ => {}
            }
        }
    }

    fn lose_interface(&mut self, place: &Place, ifname: &str) {
        self.objects.retain(|_, o| match o {
            Object::WireGuardPeer(p) => device_name(p.slot) != ifname,
            Object::TunnelRoute(r) => device_name(r.slot) != ifname,
            Object::Address(a) => a.place != *place || a.ifname != ifname,
            Object::SubnetRoute(c) => c.place != *place || c.ifname != ifname,
            Object::Route(r) => Place::Sandbox(r.sandbox.clone()) != *place || r.ifname != ifname,
            Object::Forwarding(f) => *place != Place::Host || f.ifname != ifname,
            _ => true,
        });
    }

    fn has_interface(&self, place: &Place, ifname: &str) -> bool {
        self.objects.values().any(|o| match o {
            Object::Bridge(b) => *place == Place::Host && b.purpose == BridgeUse::Gateway && b.name == ifname,
            Object::WireGuard(w) => slot_named(ifname) == Some(w.slot),
            Object::Veth(v) => peer_of(v).is_some_and(|(p, name)| p == *place && name == ifname),
            _ => false,
        })
    }

    fn has_parent(&self, object: &Object) -> bool {
        match object {
            Object::Bridge(b) => b.purpose == BridgeUse::Gateway || self.objects.contains_key(&Key::Namespace),
            Object::Vxlan(v) => {
                self.objects.contains_key(&Key::Namespace)
                    && self.objects.contains_key(&Key::Bridge(BridgeUse::Overlay(v.vni)))
            }
            Object::Veth(v) => {
                let bridge = v.network.map_or(BridgeUse::Gateway, BridgeUse::Overlay);
                self.objects.contains_key(&Key::Bridge(bridge))
            }
            Object::Address(a) => self.has_interface(&a.place, &a.ifname),
            Object::SubnetRoute(c) => self.has_interface(&c.place, &c.ifname),
            Object::Route(r) => {
                let place = Place::Sandbox(r.sandbox.clone());
                let connected = |key: &Key| match key {
                    Key::SubnetRoute(p, ifname, subnet) => {
                        (p, ifname) == (&place, &r.ifname) && r.gateway.is_none_or(|gateway| subnet.contains(&gateway))
                    }
                    _ => false,
                };
                self.has_interface(&place, &r.ifname) && self.objects.keys().any(connected)
            }
            Object::Accelerator(_) | Object::Shortcut(_) => self.objects.values().any(|port| match port {
                Object::Vxlan(vxlan) => object.fast_port() == Some(&vxlan.name),
                Object::Veth(veth) => object.fast_port() == Some(&veth.port.name),
                _ => false,
            }),
            Object::WireGuardPeer(p) => self.objects.contains_key(&Key::WireGuard(p.slot)),
            Object::TunnelRoute(r) => self.objects.contains_key(&Key::WireGuard(r.slot)),
            Object::Guard(_) | Object::WireGuard(_) => self.objects.contains_key(&Key::Namespace),
            Object::Table(t) => t.place != Place::Overlay || self.objects.contains_key(&Key::Namespace),
            Object::Fdb(f) => self.objects.contains_key(&Key::Vxlan(f.vni, f.transport)),
            Object::Flood(f) => self.objects.contains_key(&Key::Vxlan(f.vni, f.transport)),
            Object::Neighbour(n) => self.objects.contains_key(&Key::Vxlan(n.vni, n.transport)),
            Object::Station(s) => self.objects.contains_key(&Key::Veth(true, s.endpoint)),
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
        if self.refuse_attribute.as_ref().is_some_and(|(of, what)| (of, *what) == (&key, Attribute::Every)) {
            return Err("every step about it is refused".into());
        }
        match step {
            Step::Remove(_) => {
                if !self.objects.contains_key(&key) {
                    return Ok(Effect::Unchanged);
                }
                self.remove(&key);
            }
            Step::Create(object) => {
                if self.objects.contains_key(&key) {
                    return Err(format!("{step}: it is there"));
                }
                self.put(step, None, object)?;
            }
            Step::Change { from: Object::Table(from), to: Object::Table(to) }
                if from.altered.is_none() && from.rules == to.rules =>
            {
                let Some(Object::Table(table)) = self.objects.get_mut(&key) else {
                    return Err(format!("{step}: no table"));
                };
                if from.elements.iter().any(|(element, value)| table.elements.get(element) != Some(value)) {
                    return Err(format!("{step}: it is not so"));
                }
                table.elements.retain(|element, _| !from.elements.contains_key(element));
                table.elements.extend(to.elements.clone());
            }
            Step::Change { from, to } => {
                let old = from.key();
                if self.objects.get(&old) != Some(from) {
                    return Err(format!("{step}: it is not so"));
                }
                if old != key {
                    self.objects.remove(&old);
                }
                let put = self.put(step, Some(from), to);
                if let (Object::Vxlan(old), Some(Object::Vxlan(new))) = (from, self.objects.get(&key).cloned())
                    && old.bridge != new.bridge
                {
                    for object in self.objects.values_mut() {
                        if let Object::Fdb(fdb) = object {
                            fdb.on_bridge &= Key::Vxlan(fdb.vni, fdb.transport) != key;
                        }
                    }
                }
                put?;
            }
        }
        Ok(Effect::Changed)
    }

    fn put(&mut self, step: &Step, before: Option<&Object>, object: &Object) -> Result<(), String> {
        if !self.has_parent(object) {
            return Err(format!("{step}: nothing to hang it on"));
        }
        let mut made = object.clone();
        if let Some((_, attribute)) = self.refuse_attribute.as_ref().filter(|(key, _)| *key == object.key()) {
            attribute.leave(&mut made, before);
        }
        let whole = made == *object;
        self.objects.insert(object.key(), made);
        if whole { Ok(()) } else { Err(format!("{step}: an attribute was refused")) }
    }
}
