//! Outer ports on Docker's gateway bridge, and the gateway interfaces for which they stand in.
//!
//! Docker's interface stays in its container, down and without an address, because Docker reads its statistics by its
//! name. The alias of Docker's port keeps the MAC and the addresses: it ends with the port, and no container can change it.

use std::fmt;
use std::os::fd::AsRawFd;

use ipnet::IpNet;
use netlink_packet_route::address::AddressFlags;
use netlink_packet_route::link::InfoBridgePort;
use pontoon_rules::dataplane::gateway::DOCKER_GATEWAY;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::object::Route;
use pontoon_rules::dataplane::outer::{docker_port_of, inner_end, name_beside};
use pontoon_rules::features::one_interface::OuterPort;
use pontoon_store::model::id::Mac;
use pontoon_store::model::object::Family;

use super::error::{KernelError, Refusal};
use super::facts::is_local;
use super::link::{self, Link, Settings};
use super::netns::Namespace;
use super::socket::Netlink;
use super::{address, netns};

/// Start of the alias of a replaced port.
const ALIAS_PREFIX: &str = "pontoon: ";

/// The settings that Docker has given to a gateway interface. The text is the alias of Docker's port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) mac: Mac,
    /// At most one address of each family.
    pub(super) prefixes: Vec<IpNet>,
}

impl Record {
    /// Reads the alias of Docker's port. `None`: no outer port stands in for the port.
    pub(super) fn of_port(port: &Link) -> Option<Self> {
        let mut words = port.alias.strip_prefix(ALIAS_PREFIX)?.split(' ');
        let mac = words.next()?.parse().ok()?;

        Some(Self { mac, prefixes: words.map(str::parse).collect::<Result<_, _>>().ok()? })
    }

    /// Reads an interface in a container. `None`: the interface has no address.
    pub(super) fn of_interface(inside: &mut Netlink, interface: &Link) -> Result<Option<Self>, Refusal> {
        let listed = address::list_on(inside, interface.index)?;
        let usable = || listed.iter().filter(|seen| seen.index == interface.index && !is_local(seen.address));
        let first = |is_ipv4| usable().map(|seen| seen.address).find(|prefix| prefix.addr().is_ipv4() == is_ipv4);

        let prefixes: Vec<IpNet> = [true, false].into_iter().filter_map(first).collect();
        Ok(interface.mac.filter(|_| !prefixes.is_empty()).map(|mac| Self { mac, prefixes }))
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ALIAS_PREFIX}{}", self.mac)?;
        self.prefixes.iter().try_for_each(|prefix| write!(f, " {prefix}"))
    }
}

/// Docker's port of a container on its gateway bridge.
#[derive(Debug, Clone)]
pub(crate) struct DockerPort {
    /// The end on the bridge.
    port: Link,
    /// The end in the container.
    interface: Link,
    /// Present settings of that end.
    present: Option<Record>,
    /// Settings in the port's alias.
    replaced: Option<Record>,
    /// True if the container has Docker's default route, which Docker adds last.
    has_route: bool,
}

impl DockerPort {
    /// Finds the port among the links of a container.
    pub(super) fn find(host: &mut Netlink, inside: &mut Namespace, links: &[Link]) -> Result<Option<Self>, Refusal> {
        let Some(bridge) = link::find(host, DOCKER_GATEWAY)? else { return Ok(None) };
        // A container can forge the indexes of its links, but not the host's id of its namespace.
        let Some(id) = netns::id_of(host, &inside.file) else { return Ok(None) };

        for interface in links {
            let port = interface.peer_index.map(|index| link::at(host, index)).transpose()?.flatten();
            let is_its_port = |port: &Link| port.master == Some(bridge.index) && port.peer_netns == Some(id);
            let Some(port) = port.filter(|port| is_its_port(port) && port.is_pair(interface)) else { continue };

            let routes = address::list_routes(&mut inside.netlink, Some(interface.index))?;
            return Ok(Some(Self {
                present: Record::of_interface(&mut inside.netlink, interface)?,
                replaced: Record::of_port(&port),
                has_route: routes.iter().any(|route| route.destination.is_none()),
                interface: interface.clone(),
                port,
            }));
        }
        Ok(None)
    }

    pub(crate) fn name(&self) -> &str {
        &self.port.name
    }

    /// Returns whether an outer port stands in for this port.
    pub(crate) fn is_replaced(&self) -> bool {
        self.replaced.is_some()
    }

    /// Returns the present or the future outer port. `None`: Docker still sets the interface up.
    pub(crate) fn outer_port(&self) -> Option<OuterPort> {
        let Record { mac, prefixes } = self.record()?;
        let addresses = prefixes.iter().map(IpNet::addr).collect();

        Some(OuterPort::new(name_beside(self.name()), DOCKER_GATEWAY.to_owned(), *mac, addresses))
    }

    fn record(&self) -> Option<&Record> {
        self.replaced.as_ref().or(self.present.as_ref().filter(|_| self.has_route))
    }

    /// Creates the outer port with the options of Docker's port, unless it is in place. No frame passes a new one yet.
    pub(super) fn add_outer(&self, host: &mut Netlink, overlay: &Namespace, group: u32) -> Result<(), KernelError> {
        let name = name_beside(self.name());
        let failed = || KernelError::netlink(format!("create interface {name}"));
        if self.replaced.is_none() {
            self.set_alias(host, self.record().map(Record::to_string).unwrap_or_default())?;
        }

        let outer = match link::find(host, &name).map_err(failed())? {
            Some(outer) if outer.up && outer.master == self.port.master => return Ok(()),
            Some(outer) => Some(outer),
            None => link::add_outer_port(host, &inner_end(&name), self.port.mtu, group, overlay.file.as_raw_fd())
                .and_then(|()| link::find(host, &name))
                .map_err(failed())?,
        };
        let Some(outer) = outer else { return Ok(()) };

        let is_copied = |option: &&InfoBridgePort| {
            matches!(option, InfoBridgePort::HairpinMode(true) | InfoBridgePort::Isolated(true))
        };
        let settings = Settings {
            master: self.port.master,
            port: self.port.port.iter().filter(is_copied).cloned().collect(),
            no_link_local: true,
            up: Some(true),
            ..Settings::default()
        };
        link::set_all(host, &outer, settings)
    }

    fn set_alias(&self, host: &mut Netlink, alias: String) -> Result<(), KernelError> {
        link::set_all(host, &self.port, Settings { alias: Some(alias), ..Settings::default() })
    }

    /// Takes the interface down, and removes its addresses.
    pub(super) fn rest(&self, inside: &mut Netlink) -> Result<(), KernelError> {
        let Some(Record { prefixes, .. }) = &self.present else { return Ok(()) };
        link::set_all(inside, &self.interface, Settings { up: Some(false), ..Settings::default() })?;

        for &prefix in prefixes {
            match address::delete(inside, self.interface.index, prefix) {
                // An interface that goes down loses its addresses of IPv6.
                Ok(()) | Err(Refusal { errno: libc::EADDRNOTAVAIL, .. }) => {}
                Err(refusal) => return Err(KernelError::netlink(format!("remove address {prefix}"))(refusal)),
            }
        }
        Ok(())
    }

    /// Gives the resting interface its addresses. The interface stays down, so no packet uses them.
    pub(super) fn lend_addresses(&self, inside: &mut Netlink) -> Result<(), KernelError> {
        for &prefix in self.record().iter().flat_map(|record| &record.prefixes) {
            address::add(inside, self.interface.index, prefix, AddressFlags::empty())
                .map_err(KernelError::netlink(format!("set address {prefix}")))?;
        }
        Ok(())
    }

    /// Lets the interface serve again, and deletes the outer port.
    pub(super) fn restore(&self, host: &mut Netlink, inside: &mut Netlink) -> Result<(), KernelError> {
        let woken = self.wake(host, inside).and_then(|()| self.set_alias(host, String::new()));
        delete(host, &name_beside(self.name())).and(woken)
    }

    /// Gives the interface its addresses and its default routes back.
    fn wake(&self, host: &mut Netlink, inside: &mut Netlink) -> Result<(), KernelError> {
        link::set_all(inside, &self.interface, Settings { up: Some(true), ..Settings::default() })?;
        self.lend_addresses(inside)?;

        let failed = || KernelError::netlink(format!("set the default route via {}", self.interface.name));
        let of_bridge = address::list_on(host, self.port.master.unwrap_or_default()).map_err(failed())?;
        for prefix in self.record().iter().flat_map(|record| &record.prefixes) {
            let mut addresses = of_bridge.iter().map(|seen| seen.address.addr());
            let Some(gateway) = addresses.find(|address| prefix.contains(address)) else { continue };

            let metric = Route::metric_of(Family::of(gateway));
            address::set_default_route(inside, self.interface.index, gateway, metric, None).map_err(failed())?;
        }
        Ok(())
    }
}

/// Deletes an outer port, if it exists.
pub(super) fn delete(host: &mut Netlink, name: &str) -> Result<(), KernelError> {
    let deleted = link::find(host, name).and_then(|found| found.map(|port| link::delete(host, port.index)).transpose());

    match deleted {
        Ok(_) | Err(Refusal { errno: libc::ENODEV, .. }) => Ok(()),
        Err(refusal) => Err(KernelError::netlink(format!("delete interface {name}"))(refusal)),
    }
}

/// Returns the names of all outer ports of both bridges.
pub(super) fn list(overlay: &mut Netlink, names: &KernelNames) -> Result<Vec<String>, KernelError> {
    let links = link::list(overlay).map_err(KernelError::netlink("list the links in our namespace"))?;
    Ok(links.into_iter().filter(|link| link.is_outer_port(names.group())).map(|link| link.name).collect())
}

/// Deletes an outer port if Docker has removed the port for which it stands in. Returns whether the outer port stays.
pub(super) fn delete_if_orphan(host: &mut Netlink, name: &str) -> Result<bool, KernelError> {
    let Some(docker_port) = docker_port_of(name) else { return Ok(true) };
    let failed = KernelError::netlink(format!("find interface {docker_port}"));

    if link::find(host, docker_port).map_err(failed)?.is_some() { Ok(true) } else { delete(host, name).map(|()| false) }
}
