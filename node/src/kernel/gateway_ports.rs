//! Reads the ports of the gateway bridges, and the other facts that the egress filter needs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::{fs, io};

use ipnet::IpNet;
use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};
use pontoon_rules::dataplane::gateway::DOCKER_GATEWAY;
use pontoon_rules::dataplane::outer::docker_port_of;
use pontoon_rules::features::egress::ports::{SeenPort, SeenPorts, Sender, WayOut};
use pontoon_store::model::object::Sandbox;
use rtnetlink::MulticastGroup;
use tokio::io::unix::AsyncFd;

use super::address;
use super::error::{KernelError, Refusal};
use super::facts::{is_default, is_local};
use super::link::{self, Link};
use super::netns::{self, Namespace, SANDBOX_ENTRIES, open_sandbox};
use super::outer_port::Record;
use super::socket::{MAX_DATAGRAM_BYTES, Netlink};
use super::watch::{changed_links, register};

fn open_host() -> Result<Netlink, KernelError> {
    Netlink::open().map_err(|error| KernelError::netlink("open a netlink socket")(error.into()))
}

/// `ip link show master BRIDGE`. A missing bridge has no ports.
fn ports_of(host: &mut Netlink, bridge: &str) -> Result<Vec<Link>, KernelError> {
    let ports = link::find(host, bridge).and_then(|found| found.map(|own| link::ports(host, own.index)).transpose());
    Ok(ports.map_err(KernelError::netlink(format!("list the ports of {bridge}")))?.unwrap_or_default())
}

/// Returns whether the host has Docker's gateway bridge under its usual name.
pub(crate) fn has_docker_bridge() -> Result<bool, KernelError> {
    let found = link::find(&mut open_host()?, DOCKER_GATEWAY);
    Ok(found.map_err(KernelError::netlink(format!("find interface {DOCKER_GATEWAY}")))?.is_some())
}

/// Returns the name of the other end of a veth, if both ends are in the host's namespace.
pub(crate) fn peer_on_host(name: &str) -> Option<String> {
    let mut host = open_host().ok()?;
    let end = link::find(&mut host, name).ok()?.filter(|end| end.peer_netns.is_none())?;
    Some(link::at(&mut host, end.peer_index?).ok()??.name)
}

/// Reads the ports of the daemon's bridge `gateway`, and of Docker's bridge. `restricted`: the files of Docker's sandboxes
/// whose senders are needed. A port keeps the facts that `before` has.
pub(crate) fn read(gateway: &str, restricted: &BTreeSet<String>, before: &SeenPorts) -> Result<SeenPorts, KernelError> {
    let mut host = open_host()?;
    let own = ports_of(&mut host, gateway)?.into_iter().map(|port| port.name).collect();
    let links = ports_of(&mut host, DOCKER_GATEWAY)?;

    let taken: BTreeSet<&String> =
        links.iter().filter_map(|link| before.docker.get(&link.name)?.netns.as_ref()).collect();
    let mut free = None;
    let mut docker = BTreeMap::new();
    for link in &links {
        let SeenPort { mut netns, mut sender } = before.docker.get(&link.name).cloned().unwrap_or_default();

        // The host's kernel tells the namespace of the other end. A container could forge an index or a MAC.
        if let (None, Some(id), None) = (&netns, link.peer_netns, docker_port_of(&link.name)) {
            netns = free.get_or_insert_with(|| sandboxes_by_id(&mut host, restricted, &taken)).get(&id).cloned();
        }
        if let Some(netns) = netns.as_ref().filter(|netns| sender.is_none() && restricted.contains(*netns)) {
            sender = Record::of_port(link).or_else(|| read_sender(netns, link)).map(unconfirmed);
        }
        docker.insert(link.name.clone(), SeenPort { netns, sender });
    }
    Ok(SeenPorts { own, docker })
}

/// Returns the sandboxes in the folders of the `restricted` ones, except the `taken` ones.
fn sandboxes_by_id(
    host: &mut Netlink,
    restricted: &BTreeSet<String>,
    taken: &BTreeSet<&String>,
) -> BTreeMap<i32, String> {
    let folders: BTreeSet<&Path> = restricted.iter().filter_map(|netns| Path::new(netns).parent()).collect();
    let files = folders.into_iter().flat_map(fs::read_dir).flatten().flatten();
    let others = files.filter_map(|file| file.path().into_os_string().into_string().ok());

    // Of two paths to one namespace, the restricted one must count.
    let all = others.filter(|netns| !restricted.contains(netns)).chain(restricted.iter().cloned());
    all.filter(|netns| !taken.contains(netns)).filter_map(|netns| Some((namespace_id(host, &netns)?, netns))).collect()
}

fn namespace_id(host: &mut Netlink, path: &str) -> Option<i32> {
    netns::id_of(host, &netns::open(Path::new(path)).ok()?)
}

/// Reads the other end of a port. Docker sets that end up after its MAC and its addresses.
fn read_sender(netns: &str, port: &Link) -> Option<Record> {
    let mut inside = Namespace::open(Path::new(netns)).ok()?.netlink;
    inside.limit(SANDBOX_ENTRIES);

    let peer = link::at(&mut inside, port.peer_index?).ok()?.filter(|peer| peer.up)?;
    Record::of_interface(&mut inside, &peer).ok()?
}

fn unconfirmed(Record { mac, prefixes }: Record) -> Sender {
    Sender { mac: mac.bytes(), addresses: prefixes.iter().map(IpNet::addr).collect(), is_confirmed: false }
}

/// The addresses of a host and of its neighbours, without the link-local ones.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostAddresses {
    pub(crate) own: BTreeSet<IpAddr>,
    pub(crate) on_link: Vec<IpNet>,
}

/// `ip address show; ip route show`.
pub(crate) fn host_addresses() -> Result<HostAddresses, KernelError> {
    let mut host = open_host()?;
    let addresses = address::list(&mut host).map_err(KernelError::netlink("list the host's addresses"))?;
    let routes = address::list_routes(&mut host, None).map_err(KernelError::netlink("list the host's routes"))?;

    let own = || addresses.iter().map(|seen| seen.address).filter(|address| !is_local(*address));
    let direct = routes.iter().filter(|route| route.gateway.is_none() && !route.is_to_container());
    let direct = direct.filter_map(|route| route.destination);
    let on_link = own().map(|address| address.trunc()).chain(direct).filter(|net| !is_local(*net) && !is_default(*net));

    Ok(HostAddresses { own: own().map(|address| address.addr()).collect(), on_link: on_link.collect() })
}

/// Returns the interfaces of a sandbox that lead to a gateway in another namespace. A container's own tunnel is none.
pub(crate) fn ways_out(sandbox: &Sandbox) -> Result<Vec<WayOut>, KernelError> {
    let mut inside = open_sandbox(sandbox)?.netlink;
    let mut host = open_host()?;

    let mut list = || -> Result<Vec<WayOut>, Refusal> {
        let routes = address::list_routes(&mut inside, None)?.into_iter();
        let leading_out = routes.filter(|route| route.gateway.is_some() || route.destination.is_none());

        let mut ways = Vec::new();
        for index in leading_out.filter_map(|route| route.index).collect::<BTreeSet<u32>>() {
            if let Some(link) = link::at(&mut inside, index)?.filter(|link| link.peer_netns.is_some()) {
                ways.push(WayOut { bridge: bridge_behind(&mut host, &link), ifname: link.name });
            }
        }
        Ok(ways)
    };
    list().map_err(KernelError::netlink(format!("list the routes in {}", sandbox.netns)))
}

fn bridge_behind(host: &mut Netlink, inside: &Link) -> Option<String> {
    let port = link::at(host, inside.peer_index?).ok()?.filter(|port| port.is_pair(inside))?;
    Some(link::at(host, port.master?).ok()??.name)
}

/// Returns a socket with the changes of the host's links: `ip monitor link`.
pub(super) fn link_events() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    socket.bind(&SocketAddr::new(0, 0))?;
    socket.add_membership(MulticastGroup::Link as u32)?;
    Ok(socket)
}

/// Changes of the host's links, for a task.
#[derive(Debug)]
pub(crate) struct LinkEvents(AsyncFd<OwnedFd>);

impl LinkEvents {
    pub(crate) fn open() -> io::Result<Self> {
        Ok(Self(register(link_events()?.as_fd().try_clone_to_owned()?)?))
    }

    /// Waits for an event, and discards all queued events. Cancel-safe.
    pub(crate) async fn changed(&self) -> io::Result<()> {
        self.drain(&mut [0], |_| {}).await.map(drop)
    }

    /// Waits for an event, and returns the names of the links in all queued events. `None`: the socket has lost events.
    /// Cancel-safe.
    pub(crate) async fn changed_names(&self) -> io::Result<Option<BTreeSet<String>>> {
        let mut names = BTreeSet::new();
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];

        let is_complete = self.drain(&mut buffer, |datagram| names.extend(changed_links(datagram))).await?;
        Ok(is_complete.then_some(names))
    }

    /// Waits for an event, and passes all queued datagrams to `take`. Returns false if the socket has lost events.
    async fn drain(&self, buffer: &mut [u8], mut take: impl FnMut(&[u8])) -> io::Result<bool> {
        let mut ready = self.0.readable().await?;
        let mut is_complete = true;
        loop {
            match recv(self.0.as_raw_fd(), buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => take(&buffer[..length]),
                Err(Errno::ENOBUFS) => is_complete = false,
                Err(Errno::EAGAIN) => break,
                Err(errno) => return Err(errno.into()),
            }
        }

        ready.clear_ready();
        Ok(is_complete)
    }
}
