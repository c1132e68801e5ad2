//! Steps for links: bridges, VXLAN devices and veth pairs.

use std::os::fd::AsRawFd;

use netlink_packet_route::link::{InfoBridge, InfoBridgePort};
use pontoon_rules::dataplane::object::{Bridge, BridgeUse, Ipv6, Object, Place, Port, Veth, VethPeer, Vxlan};
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::Sandbox;

use super::{Run, open, place_of_port};
use crate::kernel::error::{KernelError, Refusal};
use crate::kernel::link::{self, Link, NO_MASTER, Settings};
use crate::kernel::{neighbour, netns, sysctl};

/// Returns the options of a bridge port. `altered`: another program has changed other options, so all options are
/// reset.
fn options(altered: bool, learning: bool, isolated: bool) -> Vec<InfoBridgePort> {
    let others = if altered { link::new_port() } else { Vec::new() };
    let own = [InfoBridgePort::Learning(learning), InfoBridgePort::Isolated(isolated)];
    others.into_iter().chain(own).collect()
}

/// Returns the new value if it differs from the old value. Unchanged attributes must not be set again: setting a MAC
/// deletes all neighbours of the interface, even if the MAC stays the same.
fn changed<T: PartialEq>(old: Option<T>, new: T) -> Option<T> {
    if old.as_ref() == Some(&new) { None } else { Some(new) }
}

impl Run<'_> {
    /// Changes the settings of a link and returns the errors. Continues after a refused setting.
    pub(super) fn set(&mut self, place: &Place, name: &str, settings: Settings) -> Vec<KernelError> {
        match self.need(place, name) {
            Ok(link) => self.set_link(place, &link, settings),
            Err(error) => vec![error],
        }
    }

    fn set_link(&mut self, place: &Place, link: &Link, settings: Settings) -> Vec<KernelError> {
        let refused = match self.netlink(place) {
            Ok(netlink) => link::set(netlink, link.index, settings),
            Err(error) => return vec![error],
        };
        refused.into_iter().map(|refused| refused.into_error(format_args!("{} {place}", link.name))).collect()
    }

    pub(super) fn put_bridge(&mut self, from: Option<&Object>, bridge: &Bridge) -> Result<(), KernelError> {
        let place = if bridge.purpose == BridgeUse::Gateway { Place::Host } else { Place::Overlay };
        let old = from.and_then(|object| if let Object::Bridge(old) = object { Some(old) } else { None });

        if old.is_none() {
            if place == Place::Host && self.find(&place, &bridge.name)?.is_some() {
                return Err(KernelError::GatewayTaken { ifname: bridge.name.clone() });
            }
            let group = self.linux.names.group();
            let failed = KernelError::netlink(format!("create bridge {} {place}", bridge.name));
            link::add_bridge(self.netlink(&place)?, bridge, group).map_err(failed)?;
        } else if place == Place::Host {
            // Fails if another program's interface has the name now.
            self.gateway()?;
        }

        let settings = Settings {
            mac: changed(old.map(|old| old.mac), bridge.mac),
            mtu: changed(old.map(|old| old.mtu), bridge.mtu),
            bridge: vec![InfoBridge::MulticastSnooping(bridge.mcast_snooping)],
            no_link_local: bridge.silent,
            up: Some(bridge.up),
            ..Settings::default()
        };

        let mut errors = Vec::new();
        if bridge.purpose == BridgeUse::Gateway {
            // With `accept_ra`, a container could become the host's router.
            errors.extend(sysctl::set_ipv6(&bridge.name, Ipv6::Static).err());
        } else if old.is_some_and(|old| old.mtu < bridge.mtu) {
            // The bridge grows before its ports. At MTU 1280, each of these devices would get a link-local address.
            errors.extend(self.linux.overlay()?.enter(sysctl::forbid_link_local_addresses).err());
        }
        errors.extend(self.set(&place, &bridge.name, settings));

        let lacks_local_fdb_entry = old.is_some_and(|old| old.deaf);
        if lacks_local_fdb_entry {
            let index = self.gateway()?.index;
            let failed = KernelError::netlink(format!("set the entry of {} for its own MAC", bridge.name));
            let netlink = &mut self.linux.host;
            let local_entry = neighbour::on_device(&netlink.handle, index, bridge.mac);
            errors.extend(neighbour::set(netlink, local_entry).err().map(failed));
        }
        KernelError::all(errors)
    }

    pub(super) fn put_vxlan(&mut self, from: Option<&Object>, vxlan: &Vxlan) -> Result<(), KernelError> {
        if from.is_none() {
            self.linux.add_vxlan(vxlan)?;
        }

        let old = from.and_then(|object| if let Object::Vxlan(old) = object { Some(old) } else { None });
        let changes_bridge = old.is_none_or(|old| old.bridge != vxlan.bridge);
        let mut port = options(old.is_some_and(|old| old.port_altered), vxlan.port_learning, !vxlan.tunnel.proxy);
        port.retain(|option| !matches!(option, InfoBridgePort::UnicastFlood(_)));
        port.push(InfoBridgePort::UnicastFlood(vxlan.tunnel.gets_unknown_unicast()));

        let mut errors = Vec::new();
        let settings = Settings {
            mac: changed(old.map(|old| old.mac), vxlan.mac),
            mtu: changed(old.map(|old| old.mtu), vxlan.mtu),
            master: if changes_bridge {
                self.master(&Place::Overlay, vxlan.bridge.as_deref(), &mut errors)
            } else {
                None
            },
            port,
            learning: changed(Some(old.is_some_and(|old| old.tunnel.learning)), vxlan.tunnel.learning),
            no_link_local: vxlan.silent,
            up: Some(vxlan.up),
            ..Settings::default()
        };

        // The kernel binds the UDP port when the device goes up.
        let port_taken = |error| match error {
            KernelError::Netlink { source: Refusal { errno: libc::EADDRINUSE, .. }, .. } => {
                KernelError::PortTaken { device: vxlan.name.clone(), port: vxlan.tunnel.port }
            }
            other => other,
        };
        errors.extend(self.set(&Place::Overlay, &vxlan.name, settings).into_iter().map(port_taken));
        KernelError::all(errors)
    }

    /// Returns the index of the bridge `name`, or [`NO_MASTER`] if `name` is `None`. If the bridge is missing, adds an
    /// error and returns `None`: the link then keeps its current bridge.
    fn master(&mut self, place: &Place, name: Option<&str>, errors: &mut Vec<KernelError>) -> Option<u32> {
        let bridge = match (name, place) {
            (None, _) => return Some(NO_MASTER),
            (Some(_), Place::Host) => self.gateway(),
            (Some(name), _) => self.need(place, name),
        };

        match bridge {
            Ok(link) => Some(link.index),
            Err(error) => {
                errors.push(error);
                None
            }
        }
    }

    pub(super) fn put_veth(&mut self, from: Option<&Object>, veth: &Veth) -> Result<(), KernelError> {
        let old = from.and_then(|object| if let Object::Veth(old) = object { Some(old.as_ref()) } else { None });
        match (&veth.offer, veth.network) {
            (Some(offer), Some(_)) => return self.put_offered_veth(old, veth, offer),
            (Some(inner), None) => return self.put_outer_port(old, veth, inner),
            (None, _) => {}
        }

        let (Some(sandbox), Some(peer)) = (&veth.sandbox, &veth.peer) else {
            return Err(KernelError::Impossible(format!("endpoint {} has no sandbox", veth.endpoint)));
        };
        if sandbox.is_host() {
            self.linux.require_link_filter(peer.ipv6 != Ipv6::Off)?;
        }
        if old.is_none() {
            self.create_veth(veth, sandbox, peer)?;
        }
        // An interface with the name of the gateway bridge may belong to another program.
        if veth.network.is_some() || self.gateway().is_ok() {
            self.linux.backstop.complete(&mut self.linux.host, veth)?;
        }

        let port = old.map(|old| &old.port);
        let seen = old.and_then(|old| old.peer.as_ref());
        // Our end drops frames above its MTU, so the container's end shrinks first and grows last.
        let errors = if seen.is_some_and(|seen| seen.mtu > peer.mtu) {
            [self.set_peer(veth.endpoint, sandbox, seen, peer), self.set_port(port, veth)]
        } else {
            [self.set_port(port, veth), self.set_peer(veth.endpoint, sandbox, seen, peer)]
        };
        KernelError::all(errors.into_iter().flatten().collect())
    }

    /// Creates or changes a veth pair whose other end waits for an engine.
    fn put_offered_veth(&mut self, old: Option<&Veth>, veth: &Veth, offer: &VethPeer) -> Result<(), KernelError> {
        if old.is_none() {
            self.offer(&veth.port, offer)?;
        }
        let mut errors = self.set_port(old.map(|old| &old.port), veth);

        // The interface of a spare can wait for a long time.
        if old.is_some_and(|old| old.port.mtu != offer.mtu)
            && let Some(waiting) = self.find(&Place::Host, &offer.ifname)?
        {
            let settings = Settings { mtu: Some(offer.mtu), ..Settings::default() };
            errors.extend(self.set_link(&Place::Host, &waiting, settings));
        }
        KernelError::all(errors)
    }

    /// Creates or changes a port on the gateway bridge whose other end is in our namespace.
    fn put_outer_port(&mut self, old: Option<&Veth>, veth: &Veth, inner: &VethPeer) -> Result<(), KernelError> {
        if old.is_none() {
            // Another program can have renamed the port.
            self.delete(&Place::Overlay, &inner.ifname)?;

            let overlay = self.linux.overlay()?.file.as_raw_fd();
            let failed = KernelError::netlink(format!("create interface {}", inner.ifname));
            link::add_outer_port(&mut self.linux.host, inner, veth.port.mtu, self.linux.names.group(), overlay)
                .map_err(failed)?;
        }

        // An interface with the name of the gateway bridge may belong to another program.
        if self.gateway().is_ok() {
            self.linux.backstop.complete(&mut self.linux.host, veth)?;
        }
        KernelError::all(self.set_port(old.map(|old| &old.port), veth))
    }

    /// Creates a veth pair with one end in a sandbox. Keeps an existing pair whose port was only renamed.
    fn create_veth(&mut self, veth: &Veth, sandbox: &Sandbox, peer: &VethPeer) -> Result<(), KernelError> {
        if let Some(existing) = self.find(&Place::Sandbox(sandbox.clone()), &peer.ifname)? {
            if self.take_back(veth, &existing)? {
                return Ok(());
            }
            return Err(KernelError::NameTaken { ifname: peer.ifname.clone(), netns: sandbox.netns.clone() });
        }

        let namespace = open(&mut self.sandboxes, sandbox)?;
        let netlink = match &place_of_port(veth) {
            Place::Host => &mut self.linux.host,
            _ => &mut self.linux.overlay()?.netlink,
        };
        let failed = KernelError::netlink(format!("create interface {} in {}", peer.ifname, sandbox.netns));
        link::add_veth(netlink, &veth.port, peer, namespace.file.as_raw_fd()).map_err(failed)
    }

    /// Changes the settings of the container's end of a veth pair.
    fn set_peer(
        &mut self,
        endpoint: EndpointId,
        sandbox: &Sandbox,
        seen: Option<&VethPeer>,
        peer: &VethPeer,
    ) -> Vec<KernelError> {
        let inside = Place::Sandbox(sandbox.clone());
        let mut errors = Vec::new();
        if seen.map(|seen| seen.ipv6) != Some(peer.ipv6) {
            errors.extend(self.set_ipv6(sandbox, peer).err());
        }

        let settings = Settings {
            mac: changed(seen.map(|seen| seen.mac), peer.mac),
            mtu: changed(seen.map(|seen| seen.mtu), peer.mtu),
            up: Some(peer.up),
            ..Settings::default()
        };
        match self.ours(&inside, &peer.ifname, Some(endpoint)) {
            Ok((netlink, index)) => {
                for refused in link::set(netlink, index, settings) {
                    errors.push(refused.into_error(format_args!("{} {inside}", peer.ifname)));
                }
            }
            Err(error) => errors.push(error),
        }

        // When an MTU reaches 1280, the kernel switches IPv6 on with the defaults of the namespace.
        if seen.is_some_and(|seen| seen.mtu < peer.mtu) {
            errors.extend(self.set_ipv6(sandbox, peer).err());
        }
        errors
    }

    fn set_ipv6(&mut self, sandbox: &Sandbox, peer: &VethPeer) -> Result<(), KernelError> {
        open(&mut self.sandboxes, sandbox)?.enter(|| sysctl::set_ipv6(&peer.ifname, peer.ipv6))
    }

    /// Restores the name of our port after another program has renamed the port. `other` is the interface in the
    /// sandbox. Returns false if this interface is not the veth peer of a port of ours.
    fn take_back(&mut self, veth: &Veth, other: &Link) -> Result<bool, KernelError> {
        let place = place_of_port(veth);
        let links =
            link::list(self.netlink(&place)?).map_err(KernelError::netlink(format!("list the links {place}")))?;

        // The host also has the ports of other programs, such as those on Docker's bridges.
        let bridge = links.iter().find(|link| Some(&link.name) == veth.port.bridge.as_ref()).map(|link| link.index);
        let is_ours = |link: &Link| link.master.is_some() && (place != Place::Host || link.master == bridge);
        let Some(port) = links.iter().find(|link| link.is_pair(other) && is_ours(link)) else { return Ok(false) };

        let failed = KernelError::netlink(format!("rename {} {place} to {}", port.name, veth.port.name));
        link::rename(self.netlink(&place)?, port.index, &veth.port.name).map_err(failed)?;
        Ok(true)
    }

    /// Creates a veth pair for an engine. The engine takes its end from the host's namespace. Deletes an older
    /// interface with the same name, left by a deleted endpoint.
    fn offer(&mut self, port: &Port, offer: &VethPeer) -> Result<(), KernelError> {
        self.delete(&Place::Host, &offer.ifname)?;

        let host = netns::current()?;
        let failed = KernelError::netlink(format!("create interface {} for an engine", offer.ifname));
        link::add_veth(&mut self.linux.overlay()?.netlink, port, offer, host.as_raw_fd()).map_err(failed)
    }

    /// Changes the settings of our end of a veth pair.
    fn set_port(&mut self, old: Option<&Port>, veth: &Veth) -> Vec<KernelError> {
        let place = place_of_port(veth);
        let mut port = options(old.is_some_and(|old| old.altered), veth.port.learning, veth.port.isolated);
        if place == Place::Host {
            // A container with ports of `-p` can call them itself.
            port.retain(|option| !matches!(option, InfoBridgePort::HairpinMode(_)));
            port.push(InfoBridgePort::HairpinMode(!veth.port.isolated));
        }

        let mut errors = Vec::new();
        let settings = Settings {
            mtu: changed(old.map(|old| old.mtu), veth.port.mtu),
            master: self.master(&place, veth.port.bridge.as_deref(), &mut errors),
            port,
            no_link_local: veth.port.silent,
            up: Some(veth.port.up),
            ..Settings::default()
        };
        errors.extend(self.set(&place, &veth.port.name, settings));
        errors
    }
}
