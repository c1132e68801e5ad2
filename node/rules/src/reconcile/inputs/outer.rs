//! Ports on the gateway bridge that end in the daemon's namespace, for the containers with one interface.
//!
//! A running container keeps the kind of its port, whatever happens to the option of its networks. So the kernel decides,
//! and the option only chooses the kind of a new port.

use super::Inputs;
use crate::dataplane::desired::Desired;
use crate::dataplane::object::{Key, Object};
use crate::dataplane::observed::Observed;
use crate::dataplane::outer::inner_end;

impl Inputs {
    /// Turns the gateway interfaces of the containers with one interface into outer ports.
    pub(super) fn follow_outer_ports(&self, desired: &mut Desired, observed: &Observed) {
        let is_outer = |key: &&Key| match (key, observed.objects.get(key)) {
            (Key::Veth(true, _), Some(Object::Veth(present))) => present.offer.is_some(),
            (Key::Veth(true, id), _) => self.endpoints.get(id).is_some_and(|endpoint| endpoint.wants_outer_port()),
            _ => false,
        };

        for key in Vec::from_iter(desired.objects.keys().filter(is_outer).cloned()) {
            move_out_of_container(desired, &key);
        }
    }
}

/// Gives the end of a desired pair to the daemon's namespace, and removes the addresses and the routes of that end.
fn move_out_of_container(desired: &mut Desired, key: &Key) {
    let Some(Object::Veth(veth)) = desired.objects.get_mut(key) else { return };
    let Some(peer) = veth.peer.take() else { return };
    veth.offer = Some(inner_end(&veth.port.name));

    let interface = (Some(veth.endpoint), &peer.ifname);
    desired.objects.retain(|_, object| match object {
        Object::Address(own) => (own.endpoint, &own.ifname) != interface,
        Object::SubnetRoute(route) => (route.endpoint, &route.ifname) != interface,
        Object::Route(route) => (route.endpoint, &route.ifname) != interface,
        _ => true,
    });
}
