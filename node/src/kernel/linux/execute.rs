//! Execution of steps. Each step has the object's old and new state, so no decisions are necessary here.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressFlags;
use pontoon_rules::dataplane::firewall::forward::Passage;
use pontoon_rules::dataplane::naming::vxlan_name;
use pontoon_rules::dataplane::nft::Family;
use pontoon_rules::dataplane::object::{
    Accelerator, Address, Bridge, BridgeUse, Flood, LinkRoute, Object, Place, Route, Shortcut, Station, SubnetRoute,
    Veth, device_name,
};
use pontoon_rules::reconcile::diff::Step;
use pontoon_store::model::encryption::Transport;
use pontoon_store::model::id::{EndpointId, Vni};
use pontoon_store::model::object::Sandbox;
use rtnetlink::{Handle, NeighbourAddRequest};

use super::Linux;
use crate::kernel::error::{KernelError, Refusal};
use crate::kernel::link::{self, Link};
use crate::kernel::netns::{self, Namespace};
use crate::kernel::socket::Netlink;
use crate::kernel::wireguard::WireGuardSocket;
use crate::kernel::{Effect, address, link_route, neighbour, return_path, sysctl};

mod links;
mod tunnels;

type Outcome = Result<Effect, KernelError>;

/// Execution of the steps of one pass. Caches open sandboxes and device indexes. Closes the sandboxes at the end,
/// because an open file keeps a namespace alive.
pub(super) struct Run<'a> {
    linux: &'a mut Linux,
    sandboxes: BTreeMap<Sandbox, Namespace>,
    /// Indexes of the ports that shortcuts lead to. A plan creates shortcuts after all ports.
    ports: BTreeMap<String, u32>,
    /// Names of the ports that this pass creates.
    new_ports: BTreeSet<String>,
    /// Socket in our namespace. The first step for a tunnel opens the socket.
    wireguard: Option<WireGuardSocket>,
}

/// Treats the removal of a missing object as success.
fn absent_is_fine(result: Result<(), Refusal>) -> Result<Effect, Refusal> {
    match result {
        Err(Refusal { errno: libc::ENODEV | libc::ENOENT | libc::ESRCH | libc::EADDRNOTAVAIL, .. }) => {
            Ok(Effect::Unchanged)
        }
        other => other.map(|()| Effect::Changed),
    }
}

/// Returns `None` if the interface is missing, or if another program's interface has the name now. In both cases, the
/// kernel has already removed the objects on our interface.
fn unless_gone<T>(found: Result<T, KernelError>) -> Result<Option<T>, KernelError> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(KernelError::NoInterface { .. } | KernelError::NotOurs { .. } | KernelError::GatewayTaken { .. }) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

impl<'a> Run<'a> {
    pub(super) fn new(linux: &'a mut Linux) -> Self {
        Self { linux, sandboxes: BTreeMap::new(), ports: BTreeMap::new(), new_ports: BTreeSet::new(), wireguard: None }
    }

    /// Carries out all steps and returns the result of each step. Continues after a failed step.
    pub(super) fn all(&mut self, steps: &[Step]) -> Vec<Outcome> {
        self.new_ports = steps.iter().filter_map(new_port).cloned().collect();

        let mut outcomes = Vec::with_capacity(steps.len());
        let mut rest = steps;
        while let Some(step) = rest.first() {
            // Consecutive steps for forwarding entries and neighbours go to the kernel in batches.
            let batched = rest.iter().take_while(|step| device_of(step).is_some()).count();
            if batched > 0 {
                outcomes.extend(self.entries(&rest[..batched]));
                rest = &rest[batched..];
            } else {
                outcomes.push(self.step(step));
                rest = &rest[1..];
            }
        }
        outcomes
    }

    fn step(&mut self, step: &Step) -> Outcome {
        match step {
            Step::Create(object) => self.put(None, object),
            Step::Change { from, to } => self.put(Some(from), to),
            Step::Remove(object) => self.remove(object),
        }
    }

    /// Creates an object, or changes the observed object `from`.
    fn put(&mut self, from: Option<&Object>, to: &Object) -> Outcome {
        let result = match to {
            Object::Namespace(_) => self.linux.put_namespace(),
            Object::Firewall(firewall) => self.linux.write_firewall(firewall),
            Object::DockerUser(rules) => self.linux.write_passage(Passage::Gateway, Some(rules)),
            Object::DockerForward(rules) => self.linux.write_passage(Passage::Links, Some(rules)),
            Object::ReturnPath(path) => return_path::put(open(&mut self.sandboxes, &path.sandbox)?, path),
            Object::LinkRoute(route) => self.put_link_route(route),
            Object::Guard(guard) => self.linux.write_guard(guard),
            Object::Table(table) => self.linux.write_table(from, table),
            Object::Bridge(bridge) => self.put_bridge(from, bridge),
            Object::Vxlan(vxlan) => self.put_vxlan(from, vxlan),
            Object::Forwarding(forwarding) => {
                // Fails if another program's interface has the name of the gateway bridge.
                if forwarding.ifname == self.linux.names.gateway {
                    self.gateway()?;
                }
                sysctl::set_forwarding(forwarding.family, &forwarding.ifname, true)
            }
            Object::Veth(veth) => self.put_veth(from, veth),
            Object::Address(address) => self.put_address(address),
            Object::SubnetRoute(route) => return self.put_connected(route),
            Object::Route(route) => self.put_route(route),
            Object::Station(station) => self.put_station(station),
            Object::Accelerator(accelerator) => self.put_accelerator(from, accelerator),
            Object::Shortcut(shortcut) => self.put_shortcut(shortcut),
            Object::WireGuard(device) => self.put_wireguard(from, device),
            Object::WireGuardPeer(peer) => self.put_peer(from, peer),
            Object::TunnelRoute(route) => self.put_tunnel_route(route),
            Object::Flood(flood) => self.put_flood(flood),
            // Already sent in batches by `all`.
            Object::Fdb(_) | Object::Neighbour(_) => Ok(()),
        };
        result.map(|()| Effect::Changed)
    }

    fn remove(&mut self, object: &Object) -> Outcome {
        let result = match object {
            Object::Namespace(_) => self.linux.remove_namespace(),
            Object::Firewall(_) => self.linux.remove_firewall(),
            Object::DockerUser(_) => self.linux.write_passage(Passage::Gateway, None),
            Object::DockerForward(_) => self.linux.write_passage(Passage::Links, None),
            Object::ReturnPath(path) => match open(&mut self.sandboxes, &path.sandbox) {
                Ok(namespace) => return_path::remove(&mut namespace.netlink, path),
                // The container has ended during the pass.
                Err(_) => return Ok(Effect::Unchanged),
            },
            Object::LinkRoute(route) => {
                link_route::remove(&mut self.linux.host, self.linux.names.group(), route.subnet)
            }
            Object::Guard(_) => self.linux.remove_table(&Place::Overlay, Family::Bridge),
            Object::Table(table) => self.linux.remove_table(&table.place, table.family),
            Object::Bridge(Bridge { purpose: BridgeUse::Gateway, name, .. }) => {
                return match unless_gone(self.gateway())? {
                    None => Ok(Effect::Unchanged),
                    Some(_) => self.delete(&Place::Host, name),
                };
            }
            Object::Bridge(Bridge { name, .. }) => return self.delete(&Place::Overlay, name),
            Object::Vxlan(vxlan) => return self.delete(&Place::Overlay, &vxlan.name),
            Object::Forwarding(forwarding) => {
                if forwarding.ifname == self.linux.names.gateway && unless_gone(self.gateway())?.is_none() {
                    return Ok(Effect::Unchanged);
                }
                sysctl::set_forwarding(forwarding.family, &forwarding.ifname, false)
            }
            Object::Veth(veth) => return self.delete(&place_of_port(veth), &veth.port.name),
            Object::Address(_) | Object::SubnetRoute(_) | Object::Route(_) => {
                return self.remove_from_interface(object);
            }
            Object::WireGuard(device) => return self.delete(&Place::Overlay, device_name(device.slot)),
            Object::WireGuardPeer(peer) => return self.remove_peer(peer),
            Object::TunnelRoute(route) => return self.remove_tunnel_route(route),
            Object::Flood(flood) => return self.remove_flood(flood),
            Object::Station(station) => return self.remove_station(station),
            Object::Accelerator(accelerator) => return self.remove_accelerator(accelerator),
            Object::Shortcut(shortcut) => {
                let (fast_path, _) = self.linux.fast_path()?;
                fast_path.remove_shortcut(shortcut)
            }
            // Already sent in batches by `all`.
            Object::Fdb(_) | Object::Neighbour(_) => Ok(()),
        };
        result.map(|()| Effect::Changed)
    }

    /// Removes an address or a route from an interface that we created.
    fn remove_from_interface(&mut self, object: &Object) -> Outcome {
        let (place, ifname, endpoint) = match object {
            Object::Address(address) => (address.place.clone(), &address.ifname, address.endpoint),
            Object::SubnetRoute(route) => (route.place.clone(), &route.ifname, route.endpoint),
            Object::Route(route) => (Place::Sandbox(route.sandbox.clone()), &route.ifname, route.endpoint),
            _ => return Ok(Effect::Unchanged),
        };
        let Some((netlink, index)) = unless_gone(self.ours(&place, ifname, endpoint))? else {
            return Ok(Effect::Unchanged);
        };

        let result = match object {
            Object::Address(address) => address::delete(netlink, index, address.address),
            Object::SubnetRoute(route) => address::delete_connected(netlink, index, route),
            Object::Route(route) => address::delete_route(netlink, index, route),
            _ => Ok(()),
        };
        absent_is_fine(result).map_err(KernelError::netlink(format!("remove {object}")))
    }

    fn netlink(&mut self, place: &Place) -> Result<&mut Netlink, KernelError> {
        match place {
            Place::Host => Ok(&mut self.linux.host),
            Place::Overlay => Ok(&mut self.linux.overlay()?.netlink),
            Place::Sandbox(sandbox) => Ok(&mut open(&mut self.sandboxes, sandbox)?.netlink),
        }
    }

    fn find(&mut self, place: &Place, ifname: &str) -> Result<Option<Link>, KernelError> {
        let link = link::find(self.netlink(place)?, ifname);
        link.map_err(KernelError::netlink(format!("find interface {ifname} {place}")))
    }

    /// Like [`Self::find`], but a missing interface is an error.
    fn need(&mut self, place: &Place, ifname: &str) -> Result<Link, KernelError> {
        let missing = || KernelError::NoInterface { ifname: ifname.to_owned(), place: place.to_string() };
        self.find(place, ifname)?.ok_or_else(missing)
    }

    /// Returns our gateway bridge.
    fn gateway(&mut self) -> Result<Link, KernelError> {
        let ifname = self.linux.names.gateway.clone();
        let group = self.linux.names.group();
        let link = self.need(&Place::Host, &ifname)?;
        if link.is_bridge_of(group) { Ok(link) } else { Err(KernelError::GatewayTaken { ifname }) }
    }

    /// Returns the index of an interface that we created, and a netlink socket in its namespace. The name is sufficient
    /// in our own namespace only. In a sandbox, the interface must be the veth peer of our port; on the host, a bridge
    /// with our mark.
    fn ours(
        &mut self,
        place: &Place,
        ifname: &str,
        endpoint: Option<EndpointId>,
    ) -> Result<(&mut Netlink, u32), KernelError> {
        let link = match place {
            Place::Host => self.gateway()?,
            Place::Overlay => self.need(place, ifname)?,
            Place::Sandbox(_) => {
                let link = self.need(place, ifname)?;
                if !self.is_peer_of_our_port(&link, endpoint)? {
                    return Err(KernelError::NotOurs { ifname: ifname.to_owned(), place: place.to_string() });
                }
                link
            }
        };
        Ok((self.netlink(place)?, link.index))
    }

    /// Returns whether a link is the veth peer of an endpoint's port, on its overlay bridge or on the gateway bridge.
    fn is_peer_of_our_port(&mut self, link: &Link, endpoint: Option<EndpointId>) -> Result<bool, KernelError> {
        let Some(endpoint) = endpoint else { return Ok(false) };

        for (egress, place) in [(false, Place::Overlay), (true, Place::Host)] {
            let name = self.linux.names.port(egress, endpoint);
            if self.find(&place, &name)?.is_some_and(|port| port.is_pair(link)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn delete(&mut self, place: &Place, name: &str) -> Outcome {
        let Some(Link { index, .. }) = self.find(place, name)? else { return Ok(Effect::Unchanged) };
        let result = absent_is_fine(link::delete(self.netlink(place)?, index));
        result.map_err(KernelError::netlink(format!("delete interface {name} {place}")))
    }

    fn put_address(&mut self, address: &Address) -> Result<(), KernelError> {
        let (netlink, index) = self.ours(&address.place, &address.ifname, address.endpoint)?;
        let failed = format!("set address {} of {} {}", address.address, address.ifname, address.place);

        // Only an exposed host has a route to the subnet of its link. A separate step adds that route.
        let is_of_link = matches!(&address.place, Place::Sandbox(sandbox) if sandbox.is_host());
        let flags = if is_of_link { AddressFlags::Noprefixroute } else { AddressFlags::empty() };
        address::add(netlink, index, address.address, flags).map_err(KernelError::netlink(failed))
    }

    fn put_link_route(&mut self, route: &LinkRoute) -> Result<(), KernelError> {
        let Some(interface) = &route.interface else { return Ok(()) };
        let link = self.need(&Place::Host, &interface.ifname)?;

        sysctl::check_reverse_path_by_mark(&link.name)?;
        link_route::put(&mut self.linux.host, self.linux.names.group(), route.subnet, link.index, interface.address)
    }

    /// Adds a connected route. The kernel may have created the route already, with the address or when the interface
    /// went up.
    fn put_connected(&mut self, route: &SubnetRoute) -> Outcome {
        let (netlink, index) = self.ours(&route.place, &route.ifname, route.endpoint)?;
        match address::add_connected(netlink, index, route) {
            Err(Refusal { errno: libc::EEXIST, .. }) => Ok(Effect::Unchanged),
            result => result.map(|()| Effect::Changed).map_err(KernelError::netlink(format!(
                "set the route to {} by {} {}",
                route.subnet, route.ifname, route.place
            ))),
        }
    }

    fn put_route(&mut self, route: &Route) -> Result<(), KernelError> {
        let place = Place::Sandbox(route.sandbox.clone());
        let (netlink, index) = self.ours(&place, &route.ifname, route.endpoint)?;
        let failed = format!("set the default route via {} {place}", route.ifname);
        address::set_route(netlink, index, route).map_err(KernelError::netlink(failed))
    }

    fn put_station(&mut self, station: &Station) -> Result<(), KernelError> {
        let gateway = self.gateway()?.index;
        let port = self.need(&Place::Host, &station.port)?.index;
        let Some(mac) = station.mac else { return Ok(()) };

        let netlink = &mut self.linux.host;
        let mut entries = vec![neighbour::on_bridge(&netlink.handle, port, mac)];
        for address in &station.addresses {
            entries.push(netlink.handle.neighbours().add(gateway, *address).link_layer_address(&mac.bytes()));
        }

        let mut errors = Vec::new();
        for entry in entries {
            if let Err(refusal) = neighbour::set(netlink, entry) {
                errors.push(KernelError::netlink(format!("set {station}"))(refusal));
            }
        }
        KernelError::all(errors)
    }

    /// Removes the static entries of a container from the gateway bridge. If the port is gone, the kernel has already
    /// removed its forwarding entry.
    fn remove_station(&mut self, station: &Station) -> Outcome {
        let Some(gateway) = unless_gone(self.gateway())? else { return Ok(Effect::Unchanged) };
        let port = self.find(&Place::Host, &station.port)?;

        let netlink = &mut self.linux.host;
        let mut entries = Vec::new();
        for address in &station.addresses {
            entries.push(netlink.handle.neighbours().add(gateway.index, *address));
        }
        if let Some(port) = port
            && let Some(mac) = station.mac
        {
            entries.push(neighbour::on_bridge(&netlink.handle, port.index, mac));
        }

        let mut effect = Effect::Unchanged;
        for entry in entries {
            let removal = absent_is_fine(neighbour::delete(netlink, entry));
            if removal.map_err(KernelError::netlink(format!("remove {station}")))? == Effect::Changed {
                effect = Effect::Changed;
            }
        }
        Ok(effect)
    }

    fn put_flood(&mut self, flood: &Flood) -> Result<(), KernelError> {
        let (netlink, device) = self.ours(&Place::Overlay, &vxlan_name(flood.vni, flood.transport), None)?;
        let entry = neighbour::flood(&netlink.handle, device, flood.vtep);
        neighbour::append(netlink, entry).map_err(KernelError::netlink(format!("add the {flood}")))
    }

    fn remove_flood(&mut self, flood: &Flood) -> Outcome {
        let found = unless_gone(self.ours(&Place::Overlay, &vxlan_name(flood.vni, flood.transport), None))?;
        let Some((netlink, device)) = found else { return Ok(Effect::Unchanged) };

        let entry = neighbour::flood(&netlink.handle, device, flood.vtep);
        absent_is_fine(neighbour::delete(netlink, entry)).map_err(KernelError::netlink(format!("remove the {flood}")))
    }

    fn put_accelerator(&mut self, from: Option<&Object>, accelerator: &Accelerator) -> Result<(), KernelError> {
        // A port in use gets its first accelerator after an upgrade, a restart, or a change of the setting.
        let is_in_use = from.is_none() && !self.new_ports.contains(&accelerator.port);

        let port = self.need(&Place::Overlay, &accelerator.port)?;
        let (fast_path, overlay) = self.linux.fast_path()?;
        fast_path.attach(overlay, port.index, accelerator, is_in_use)
    }

    fn remove_accelerator(&mut self, accelerator: &Accelerator) -> Outcome {
        let Some(port) = self.find(&Place::Overlay, &accelerator.port)? else { return Ok(Effect::Unchanged) };
        let (fast_path, overlay) = self.linux.fast_path()?;
        fast_path.detach(&mut overlay.netlink, port.index, accelerator).map(|()| Effect::Changed)
    }

    fn put_shortcut(&mut self, shortcut: &Shortcut) -> Result<(), KernelError> {
        if !self.ports.contains_key(&shortcut.port) {
            let port = self.need(&Place::Overlay, &shortcut.port)?;
            self.ports.insert(port.name, port.index);
        }

        let (fast_path, _) = self.linux.fast_path()?;
        fast_path.put_shortcut(self.ports[&shortcut.port], shortcut)
    }

    /// Carries out the steps for forwarding entries and neighbours in batches.
    fn entries(&mut self, steps: &[Step]) -> Vec<Outcome> {
        self.send_entries(steps).unwrap_or_else(|error| {
            let text = error.to_string();
            steps.iter().map(|_| Err(KernelError::Impossible(text.clone()))).collect()
        })
    }

    /// Like [`Self::entries`], but fails as a whole if our namespace cannot be read.
    fn send_entries(&mut self, steps: &[Step]) -> Result<Vec<Outcome>, KernelError> {
        let vxlans = self.vxlans(steps)?;
        let netlink = &mut self.linux.overlay()?.netlink;

        let mut messages = Vec::new();
        // Number of messages for each step. `None`: the step's device is missing.
        let mut counts = Vec::with_capacity(steps.len());
        for step in steps {
            match device_of(step).and_then(|device| vxlans.get(&device)) {
                Some(&index) => {
                    let of_step = entry_messages(step, index, &netlink.handle);
                    counts.push(Some(of_step.len()));
                    messages.extend(of_step);
                }
                None => counts.push(None),
            }
        }

        let mut answers = netlink.batch(messages).into_iter();
        let outcomes = steps.iter().zip(counts).map(|(step, count)| match count {
            Some(count) => entry_outcome(step, answers.by_ref().take(count)),
            None => outcome_without_device(step),
        });
        Ok(outcomes.collect())
    }

    /// Returns the indexes of the VXLAN devices of these steps.
    fn vxlans(&mut self, steps: &[Step]) -> Result<BTreeMap<(Vni, Transport), u32>, KernelError> {
        let devices: BTreeSet<(Vni, Transport)> = steps.iter().filter_map(device_of).collect();

        let mut indexes = BTreeMap::new();
        for (vni, transport) in devices {
            if let Some(link) = self.find(&Place::Overlay, &vxlan_name(vni, transport))? {
                indexes.insert((vni, transport), link.index);
            }
        }
        Ok(indexes)
    }
}

/// Combines the answers to the messages of a step. The first refusal is the step's error.
fn entry_outcome(step: &Step, answers: impl Iterator<Item = Result<(), Refusal>>) -> Outcome {
    let removes = step.target().is_none();
    let mut result = Ok(Effect::Unchanged);

    // The loop takes all answers, also after a refusal: the answers for the next step follow.
    for answer in answers {
        let answer = if removes { absent_is_fine(answer) } else { answer.map(|()| Effect::Changed) };
        result = match (result, answer) {
            (Ok(Effect::Changed), Ok(_)) => Ok(Effect::Changed),
            (Ok(_), answer) => answer,
            (failed, _) => failed,
        };
    }
    result.map_err(KernelError::netlink(step.to_string()))
}

/// Returns the outcome of a step for an entry whose VXLAN device is missing.
fn outcome_without_device(step: &Step) -> Outcome {
    // The kernel has removed the entry with the device.
    if step.target().is_none() {
        return Ok(Effect::Unchanged);
    }

    let ifname = device_of(step).map(|(vni, transport)| vxlan_name(vni, transport)).unwrap_or_default();
    Err(KernelError::NoInterface { ifname, place: Place::Overlay.to_string() })
}

/// Returns the namespace of a sandbox, and opens the namespace at its first use in the pass.
fn open<'s>(
    sandboxes: &'s mut BTreeMap<Sandbox, Namespace>,
    sandbox: &Sandbox,
) -> Result<&'s mut Namespace, KernelError> {
    match sandboxes.entry(sandbox.clone()) {
        Entry::Occupied(entry) => Ok(entry.into_mut()),
        Entry::Vacant(entry) => Ok(entry.insert(netns::open_sandbox(sandbox)?)),
    }
}

/// Returns the namespace with our end of a veth pair.
fn place_of_port(veth: &Veth) -> Place {
    if veth.network.is_some() { Place::Overlay } else { Place::Host }
}

/// Returns the name of the bridge port that a step creates.
fn new_port(step: &Step) -> Option<&String> {
    match step {
        Step::Create(Object::Veth(veth)) => Some(&veth.port.name),
        Step::Create(Object::Vxlan(vxlan)) => Some(&vxlan.name),
        _ => None,
    }
}

/// Returns the VXLAN device of a step for a forwarding entry or a neighbour.
fn device_of(step: &Step) -> Option<(Vni, Transport)> {
    match step.object() {
        Object::Fdb(fdb) => Some((fdb.vni, fdb.transport)),
        Object::Neighbour(neighbour) => Some((neighbour.vni, neighbour.transport)),
        _ => None,
    }
}

/// Returns the messages for a step. `index`: the network's VXLAN device.
fn entry_messages(step: &Step, index: u32, handle: &Handle) -> Vec<RouteNetlinkMessage> {
    let removes = step.target().is_none();
    let mut entries = Vec::new();

    match step.object() {
        Object::Fdb(fdb) => {
            if let Some(vtep) = fdb.vtep {
                let entry = neighbour::on_device(handle, index, fdb.mac);
                // Without a VTEP, the kernel removes the entry with all its VTEPs.
                entries.push(if removes { entry } else { entry.destination(vtep) });
            }
            if fdb.on_bridge {
                entries.push(neighbour::on_bridge(handle, index, fdb.mac));
            }
        }
        Object::Neighbour(neighbour) => {
            entries.push(handle.neighbours().add(index, neighbour.address).link_layer_address(&neighbour.mac.bytes()));
        }
        _ => {}
    }

    let message = |mut entry: NeighbourAddRequest| std::mem::take(entry.message_mut());
    let kind = if removes { RouteNetlinkMessage::DelNeighbour } else { RouteNetlinkMessage::NewNeighbour };
    entries.into_iter().map(message).map(kind).collect()
}
