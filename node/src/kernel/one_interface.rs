//! The kernel's side of the containers with one interface: [`OneInterfaceKernel`] for the host, and a [`Wiring`] for the
//! work on one container.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::{Duration, Instant};

use netlink_packet_route::link::{BridgePortState, InfoBridgePort};
use netlink_sys::Socket;
use nix::sys::socket::{MsgFlags, recv};
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::outer::name_beside;
use pontoon_rules::features::one_interface::{Container, OuterPort, Swap, Wishes};
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::Family;
use socket2::SockRef;

use super::bpf::Failure;
use super::error::{KernelError, Refusal};
use super::fast_path::filter::{Filter, Hook};
use super::gateway_ports::link_events;
use super::hooks::Hooks;
use super::link::{self, Link, Settings};
use super::netns::{self, DIRECTORY, Namespace, SANDBOX_ENTRIES};
pub(crate) use super::outer_port::DockerPort;
use super::socket::Netlink;
use super::swap::{Ends, Programs};
use super::{address, outer_port};

/// Maximum time for which a bridge may ignore a port that has gone up. The kernel tells the bridge in the background.
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(2);

fn refused(error: impl std::fmt::Display) -> KernelError {
    KernelError::Impossible(format!("cannot set up the BPF programs for one interface: {error}"))
}

/// Opens a namespace. `None`: its file does not exist, or is no namespace.
fn open_if_present(path: &Path) -> Result<Option<Namespace>, KernelError> {
    match Namespace::open(path) {
        Ok(namespace) => Ok(Some(namespace)),
        Err(KernelError::NoNamespace { .. }) => Ok(None),
        Err(KernelError::Namespace { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn open_overlay(names: &KernelNames) -> Result<Option<Namespace>, KernelError> {
    open_if_present(&Path::new(DIRECTORY).join(&names.netns))
}

/// Returns the names of all outer ports.
pub(crate) fn outer_ports(names: &KernelNames) -> Result<Vec<String>, KernelError> {
    open_overlay(names)?.map_or(Ok(Vec::new()), |mut overlay| outer_port::list(&mut overlay.netlink, names))
}

/// The programs, and the host's links.
pub(crate) struct OneInterfaceKernel {
    names: KernelNames,
    host: Netlink,
    programs: Programs,
}

impl OneInterfaceKernel {
    /// Loads the programs.
    pub(crate) fn new(names: &KernelNames) -> Result<Self, KernelError> {
        let host = Netlink::open().map_err(|error| KernelError::netlink("open a netlink socket")(error.into()))?;
        Ok(Self { names: names.clone(), host, programs: Programs::load().map_err(refused)? })
    }

    /// Reads the interfaces of a container. `None`: its namespace does not exist.
    pub(crate) fn wiring<'a>(
        &'a mut self,
        netns: &'a str,
        container: &Container,
    ) -> Result<Option<Wiring<'a>>, KernelError> {
        let Some(overlay) = open_overlay(&self.names)? else { return Ok(None) };
        let Some(mut inside) = open_if_present(Path::new(netns))? else { return Ok(None) };
        inside.netlink.limit(SANDBOX_ENTRIES);

        let failed = || KernelError::netlink(format!("read the interfaces in {netns}"));
        let links = link::list(&mut inside.netlink).map_err(failed())?;
        let docker = container.is_of_docker.then(|| DockerPort::find(&mut self.host, &mut inside, &links));
        let docker_port = docker.transpose().map_err(failed())?.flatten();

        let hooks = netns::socket_in(&overlay.file, || Hooks::open(Filter::Swap)).map_err(refused)?;
        let mut wiring = Wiring { kernel: self, netns, overlay, hooks, inside, pairs: BTreeMap::new(), docker_port };
        for interface in &container.interfaces {
            wiring.find_pair(interface.endpoint, &links)?;
        }
        Ok(Some(wiring))
    }

    /// Ends the swaps of a container that has left all networks.
    pub(crate) fn end_swaps(&mut self, netns: &str) -> Result<(), KernelError> {
        self.programs.retain(netns, &BTreeSet::new()).map_err(refused)
    }

    /// Lets Docker's gateway interface serve again, if the container still has it.
    pub(crate) fn restore(&mut self, netns: &str) -> Result<(), KernelError> {
        let Some(mut inside) = open_if_present(Path::new(netns))? else { return Ok(()) };
        inside.netlink.limit(SANDBOX_ENTRIES);

        let found = link::list(&mut inside.netlink).and_then(|all| DockerPort::find(&mut self.host, &mut inside, &all));
        match found.map_err(KernelError::netlink(format!("read the interfaces in {netns}")))? {
            Some(docker) if docker.is_replaced() => docker.restore(&mut self.host, &mut inside.netlink),
            _ => Ok(()),
        }
    }

    /// Deletes the outer port that stands in for a port of Docker.
    pub(crate) fn delete_outer_port(&mut self, docker_port: &str) -> Result<(), KernelError> {
        outer_port::delete(&mut self.host, &name_beside(docker_port))
    }

    /// Deletes an outer port if Docker has removed its port. Returns whether the outer port stays.
    pub(crate) fn delete_if_orphan(&mut self, name: &str) -> Result<bool, KernelError> {
        outer_port::delete_if_orphan(&mut self.host, name)
    }
}

/// The veth pair of a container on a network.
struct Pair {
    /// The end in the daemon's namespace.
    port: Link,
    /// The end in the container.
    interface: Link,
    /// True if the port had the program of any daemon.
    was_carrier: bool,
}

/// The interfaces of one container. Keeps its namespace alive.
pub(crate) struct Wiring<'a> {
    kernel: &'a mut OneInterfaceKernel,
    netns: &'a str,
    overlay: Namespace,
    hooks: Hooks,
    inside: Namespace,
    pairs: BTreeMap<EndpointId, Pair>,
    /// Docker's port of the container, as it was before any change.
    pub(crate) docker_port: Option<DockerPort>,
}

impl Wiring<'_> {
    fn find_pair(&mut self, endpoint: EndpointId, links: &[Link]) -> Result<(), KernelError> {
        let Some(port) = self.find(&self.kernel.names.port(false, endpoint))? else { return Ok(()) };
        let Some(interface) = links.iter().find(|link| link.is_pair(&port)).cloned() else { return Ok(()) };

        let was_carrier = self.with_hooks(|hooks, _| hooks.has_program(&port, Hook::Ingress(port.index)))?;
        self.pairs.insert(endpoint, Pair { port, interface, was_carrier });
        Ok(())
    }

    /// Returns a link in the daemon's namespace.
    fn find(&mut self, name: &str) -> Result<Option<Link>, KernelError> {
        link::find(&mut self.overlay.netlink, name).map_err(KernelError::netlink(format!("find interface {name}")))
    }

    fn find_on_host(&mut self, name: &str) -> Result<Link, KernelError> {
        let found = link::find(&mut self.kernel.host, name);
        let missing = || KernelError::NoInterface { ifname: name.to_owned(), place: "on the host".to_owned() };
        found.map_err(KernelError::netlink(format!("find interface {name}")))?.ok_or_else(missing)
    }

    fn with_hooks<T>(
        &mut self,
        work: impl FnOnce(&mut Hooks, &Programs) -> Result<T, Failure>,
    ) -> Result<T, KernelError> {
        let done = netns::socket_in(&self.overlay.file, || Ok(work(&mut self.hooks, &self.kernel.programs)));
        done.map_err(refused)?.map_err(refused)
    }

    /// Returns whether the interface of an endpoint is in the container.
    pub(crate) fn has(&self, endpoint: EndpointId) -> bool {
        self.pairs.contains_key(&endpoint)
    }

    /// Returns the endpoints whose ports had a swap.
    pub(crate) fn carriers(&self) -> BTreeSet<EndpointId> {
        self.pairs.iter().filter(|(_, pair)| pair.was_carrier).map(|(endpoint, _)| *endpoint).collect()
    }

    /// Returns whether a port on the daemon's bridge is an outer port. `None`: the port does not exist.
    pub(crate) fn is_outer(&mut self, port: &OuterPort) -> Option<bool> {
        self.find_on_host(&port.name).ok().map(|link| link.is_outer_port(self.kernel.names.group()))
    }

    /// Creates the outer port that stands in for Docker's port. No frame passes it before [`Self::lead`].
    pub(crate) fn add_outer_port(&mut self, docker: &DockerPort) -> Result<(), KernelError> {
        docker.add_outer(&mut self.kernel.host, &self.overlay, self.kernel.names.group())
    }

    /// Takes Docker's interface down. Its addresses go, unless `keeps_addresses` is set.
    pub(crate) fn rest(&mut self, docker: &DockerPort, keeps_addresses: bool) -> Result<(), KernelError> {
        let inside = &mut self.inside.netlink;
        if keeps_addresses && docker.is_replaced() { docker.lend_addresses(inside) } else { docker.rest(inside) }
    }

    /// Lets Docker's interface serve again, and deletes its outer port.
    pub(crate) fn restore(&mut self, docker: &DockerPort) -> Result<(), KernelError> {
        docker.restore(&mut self.kernel.host, &mut self.inside.netlink)
    }

    /// Leads the container's packets through an outer port. Returns when they pass.
    pub(crate) fn lead(&mut self, port: &OuterPort, swaps: &[Swap], wishes: &Wishes) -> Result<(), KernelError> {
        let Some(outer) = self.find(&port.name)? else { return Ok(()) };
        let bridge = self.find_on_host(&port.bridge)?;

        for swap in swaps {
            self.add_swap(swap, wishes.metric(Family::of(swap.gateway)), port, &outer, &bridge)?;
        }
        self.with_hooks(|hooks, programs| hooks.attach(&outer, Hook::Ingress(outer.index), &programs.inward))?;
        if outer.up {
            return Ok(());
        }

        let events = link_events()
            .and_then(|events| SockRef::from(&events).set_read_timeout(Some(FORWARDING_TIMEOUT)).map(|()| events))
            .map_err(|error| KernelError::netlink("listen to changes of links")(error.into()))?;

        let settings = Settings { no_link_local: true, up: Some(true), ..Settings::default() };
        link::set_all(&mut self.overlay.netlink, &outer, settings)?;
        self.wait_until_forwarding(&port.name, &events)
    }

    fn add_swap(
        &mut self,
        swap: &Swap,
        metric: u32,
        port: &OuterPort,
        outer: &Link,
        bridge: &Link,
    ) -> Result<(), KernelError> {
        let Some(Pair { port: own_port, interface, was_carrier }) = self.pairs.get(&swap.endpoint) else {
            return Ok(());
        };
        let (Some(own_mac), Some(bridge_mac)) = (interface.mac, bridge.mac) else { return Ok(()) };

        let mtu = interface.mtu;
        let ends =
            Ends { port: own_port.index, outer_port: outer.index, mtu, own_mac, outer_mac: port.mac, bridge_mac };
        let has_moved = self.kernel.programs.set(self.netns, swap, &ends).map_err(refused)?;

        // As on a bridge, nobody repairs the route: a VPN client removes it on purpose.
        if has_moved || !was_carrier || !outer.up {
            let narrower = Some(bridge.mtu).filter(|narrower| *narrower < mtu);
            address::set_default_route(&mut self.inside.netlink, interface.index, swap.gateway, metric, narrower)
                .map_err(KernelError::netlink(format!("set the default route via {}", interface.name)))?;
        }

        let own_port = own_port.clone();
        self.with_hooks(|hooks, programs| hooks.attach(&own_port, Hook::Ingress(own_port.index), &programs.outward))
    }

    /// Waits for the bridge to use a port. After the timeout, the container may lose its first packet.
    fn wait_until_forwarding(&mut self, name: &str, events: &Socket) -> Result<(), KernelError> {
        let deadline = Instant::now() + FORWARDING_TIMEOUT;
        let forwarding = InfoBridgePort::State(BridgePortState::Forwarding);

        while !self.find_on_host(name)?.port.contains(&forwarding) && Instant::now() < deadline {
            // The next look tells the result, whatever the event or the error is.
            let _ = recv(events.as_raw_fd(), &mut [0], MsgFlags::empty());
        }
        Ok(())
    }

    /// Ends each swap of the container, except these. Each has the name of its outer port.
    pub(crate) fn end_others(&mut self, kept: &[(String, Swap)]) -> Result<(), KernelError> {
        let mut keys = BTreeSet::new();
        for (name, swap) in kept {
            let ports = [self.find(name)?, self.pairs.get(&swap.endpoint).map(|pair| pair.port.clone())];
            keys.extend(ports.into_iter().flatten().map(|port| (port.index, swap.own.is_ipv6())));
        }
        self.kernel.programs.retain(self.netns, &keys).map_err(refused)?;

        for endpoint in self.carriers() {
            let Pair { port, interface, .. } = &self.pairs[&endpoint];
            let has = |family| keys.contains(&(port.index, family == Family::V6));

            for family in [Family::V4, Family::V6].into_iter().filter(|family| !has(*family)) {
                match address::delete_default_route(&mut self.inside.netlink, interface.index, family) {
                    Ok(()) | Err(Refusal { errno: libc::ESRCH | libc::ENODEV | libc::EOPNOTSUPP, .. }) => {}
                    Err(refusal) => return Err(KernelError::netlink("remove a default route")(refusal)),
                }
            }

            if !has(Family::V4) && !has(Family::V6) {
                let port = port.clone();
                self.with_hooks(|hooks, _| hooks.detach(&port, Hook::Ingress(port.index)))?;
            }
        }
        Ok(())
    }
}
