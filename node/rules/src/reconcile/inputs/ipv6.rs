//! Containers of an engine that have switched IPv6 off. On a bridge, nobody switches IPv6 on again, and a VPN container
//! relies on that. So the kernel's setting decides, and the state only repeats the setting for the other hosts.

use std::collections::BTreeMap;

use pontoon_model::id::EndpointId;
use pontoon_model::object::Family;

use super::{Inputs, MIN_MTU_V6};
use crate::dataplane::desired::Desired;
use crate::dataplane::object::{Ipv6, Key, Object};
use crate::dataplane::observed::Observed;

/// Returns whether an observed interface has IPv6 switched off. `None`: the interface is missing, or its MTU has
/// removed the switch.
fn is_off(observed: &Observed, key: &Key) -> Option<bool> {
    let Object::Veth(veth) = observed.objects.get(key)? else { return None };
    let peer = veth.peer.as_ref().filter(|peer| peer.mtu >= MIN_MTU_V6)?;

    Some(peer.ipv6 == Ipv6::Off)
}

impl Inputs {
    /// Returns the endpoints whose observed switch differs from the state. The value is true if IPv6 is off.
    pub fn changed_ipv6_switches(&self, observed: &Observed) -> BTreeMap<EndpointId, bool> {
        let changed = self.ipv6_switches().filter_map(|(id, was_off)| {
            is_off(observed, &Key::Veth(false, id)).filter(|is_off| *is_off != was_off).map(|is_off| (id, is_off))
        });
        changed.collect()
    }

    /// Returns the endpoints that can switch IPv6 off, each with its switch according to the state.
    fn ipv6_switches(&self) -> impl Iterator<Item = (EndpointId, bool)> {
        self.endpoints.values().filter_map(|endpoint| Some((endpoint.id, endpoint.ipv6_off()?)))
    }

    /// Removes the IPv6 objects of the interfaces that have IPv6 switched off.
    pub(super) fn follow_ipv6_switches(&self, desired: &mut Desired, observed: &Observed) {
        for (id, was_off) in self.ipv6_switches() {
            let overlay = Key::Veth(false, id);
            let egress = Key::Veth(true, id);

            // An interface that a repair creates again gets the setting of the lost interface.
            let is_overlay_off = is_off(observed, &overlay).unwrap_or(was_off);
            if is_overlay_off {
                switch_off(desired, &overlay);
            }

            match (self.endpoints[&id].shares_egress(), is_overlay_off) {
                (true, true) => self.switch_shared_egress_off(desired, id),
                (false, true) => {
                    switch_off(desired, &egress);
                    desired.objects.remove(&egress);
                    desired.objects.remove(&Key::Station(id));
                }
                (false, false) if is_off(observed, &egress) == Some(true) => switch_off(desired, &egress),
                (_, false) => {}
            }
        }
    }

    /// Switches IPv6 off on the way out of a runtime's container. The interface stays for IPv4.
    fn switch_shared_egress_off(&self, desired: &mut Desired, id: EndpointId) {
        let sandbox = self.endpoints[&id].sandbox();
        for other in self.endpoints.values().filter(|other| other.shares_egress() && other.sandbox() == sandbox) {
            switch_off(desired, &Key::Veth(true, other.id));
        }
    }
}

/// Switches IPv6 off on a desired interface, and removes the IPv6 addresses and routes that need the interface.
fn switch_off(desired: &mut Desired, key: &Key) {
    let Some(Object::Veth(veth)) = desired.objects.get_mut(key) else { return };
    let Some(peer) = &mut veth.peer else { return };
    peer.ipv6 = Ipv6::Off;

    let endpoint = Some(veth.endpoint);
    let sandbox = veth.sandbox.clone();
    let ifname = peer.ifname.clone();
    let is_on_interface = |owner: Option<EndpointId>, name: &str| owner == endpoint && name == ifname;

    let mut subnets = Vec::new();
    desired.objects.retain(|_, object| match object {
        Object::Address(own) if own.address.addr().is_ipv6() && is_on_interface(own.endpoint, &own.ifname) => {
            subnets.push(own.address);
            false
        }
        Object::SubnetRoute(route) => route.subnet.addr().is_ipv4() || !is_on_interface(route.endpoint, &route.ifname),
        Object::Route(route) => route.family == Family::V4 || !is_on_interface(route.endpoint, &route.ifname),
        _ => true,
    });

    desired.objects.retain(|_, object| match object {
        Object::ReturnPath(path) if Some(&path.sandbox) == sandbox.as_ref() => {
            !path.gateway.is_some_and(|gateway| subnets.iter().any(|subnet| subnet.contains(&gateway)))
        }
        _ => true,
    });
}
