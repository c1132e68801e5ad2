//! Catches the DNS queries of a container without Docker's resolver, whatever its name servers are.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, DelRule, NewRoute, NewRule};
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteScope, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use parking_lot::Mutex;
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::port::Protocol;
use rtnetlink::LinkUnspec;
use socket2::{Domain, Socket, Type};

use super::{LISTENER_ADDRESS, failed};
use crate::kernel::address::{PROTOCOL, family_of, list_routes};
use crate::kernel::client::namespace_inode;
use crate::kernel::error::{KernelError, Refusal};
use crate::kernel::netns::{self, Namespace};
use crate::kernel::nft::dns_catch::{CatchListener, CatchTable, DNS_PORT, DnsProcess, FORWARDED_MARK};
use crate::kernel::return_path::unless;
use crate::kernel::socket::Netlink;

/// Index of the interface `lo`.
const LOOPBACK: u32 = 1;
/// Routing table for the queries that have no other route.
const FALLBACK_TABLE: u32 = FORWARDED_MARK;
/// Priority of the rule for that table: after the kernel's own rules, and before the last rule of a return path.
const FALLBACK_PRIORITY: u32 = 32_790;
/// Maximum number of routes that the search for a default route reads.
const MAX_ROUTES: usize = 256;

/// The catch in one namespace. Keeps the namespace alive. Dropping the value ends the catch, and blocks.
pub(crate) struct Catch {
    namespace: File,
    table: Mutex<CatchTable>,
    /// Loopback address of each family that the container has.
    loopbacks: Vec<IpAddr>,
    /// True if the namespace may have the fallback route.
    has_fallback: Mutex<bool>,
}

/// The sockets that receive the caught queries of one family.
pub(crate) struct CatchSockets {
    pub(crate) udp: UdpSocket,
    pub(crate) tcp: TcpListener,
}

impl Catch {
    /// Begins the catch. Returns `None` if the namespace is gone.
    pub(crate) fn begin(
        sandbox: &Sandbox,
        process: DnsProcess,
    ) -> Result<Option<(Self, Vec<CatchSockets>)>, KernelError> {
        let path = Path::new(&sandbox.netns);
        let Namespace { file, mut netlink } = match netns::open_sandbox(sandbox) {
            Err(KernelError::NoNamespace { .. } | KernelError::OtherNamespace { .. }) => return Ok(None),
            Err(_) if !path.exists() => return Ok(None),
            opened => opened?,
        };

        // CNI leaves `lo` to another plugin, which can run later or never.
        let up = netlink.handle.link().change(LinkUnspec::new_with_index(LOOPBACK).up().build()).execute();
        netlink.run(up).map_err(failed("start the interface lo in", path))?;

        let sockets = netns::socket_in(&file, open_sockets).map_err(failed("open sockets in", path))?;
        let table =
            netns::socket_in(&file, || write_table(&sockets, process)).map_err(failed("catch DNS queries in", path))?;

        let loopbacks = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()][..sockets.len()].to_vec();
        Ok(Some((
            Self { namespace: file, table: Mutex::new(table), loopbacks, has_fallback: Mutex::new(false) },
            sockets,
        )))
    }

    /// Returns whether the file of a sandbox still names this namespace.
    pub(crate) fn is_in(&self, sandbox: &Sandbox) -> bool {
        netns::is_at(&self.namespace, Path::new(&sandbox.netns))
    }

    /// Removes the table of a killed daemon, which leads the queries to closed sockets. Only for the standby resolver.
    pub(crate) fn remove_abandoned_table(&self) {
        self.table.lock().remove_abandoned();
    }

    /// Adds or removes the route for queries without another route. The kernel refuses such a query before the table sees
    /// the query. `ip route add local default dev lo table N`, `ip rule add iif lo fwmark 0 dport 53 lookup N`.
    pub(crate) fn set_fallback(&self, is_wanted: bool) -> Result<(), KernelError> {
        let mut has_fallback = self.has_fallback.lock();
        if !is_wanted && !*has_fallback {
            return Ok(());
        }

        *has_fallback = is_wanted;
        self.write_fallback(is_wanted).map_err(KernelError::netlink("change the route of DNS queries"))
    }

    fn write_fallback(&self, is_wanted: bool) -> Result<(), Refusal> {
        let mut netlink = netns::socket_in(&self.namespace, Netlink::open)?;

        for &loopback in &self.loopbacks {
            if is_wanted {
                for message in [NewRoute(route(loopback)), NewRule(rule(loopback))] {
                    unless(&[libc::EEXIST], netlink.request(message, NLM_F_CREATE | NLM_F_EXCL))?;
                }
            } else {
                for message in [DelRule(rule(loopback)), DelRoute(route(loopback))] {
                    unless(&[libc::ENOENT, libc::ESRCH], netlink.request(message, 0))?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether the container has neither a default route, nor a route to the server that a client has called.
    pub(crate) fn is_isolated(&self, listener: CatchListener, client: SocketAddr) -> io::Result<bool> {
        let server = self.server_of(listener, client)?;
        let mut netlink = netns::socket_in(&self.namespace, Netlink::open)?;
        netlink.limit(MAX_ROUTES);

        let routes = list_routes(&mut netlink, None).map_err(io::Error::other)?;
        let has_route = routes.iter().any(|route| route.destination.is_none_or(|subnet| subnet.contains(&server)));
        Ok(!has_route && !server.is_loopback())
    }

    /// Returns the server that a client has called.
    pub(crate) fn server_of(&self, listener: CatchListener, client: SocketAddr) -> io::Result<IpAddr> {
        self.table.lock().server_of(listener, client)
    }

    /// Returns the place to which the container's own NAT rules lead the queries for a server, if any. A probe finds the
    /// rules of nftables and of both kinds of iptables.
    pub(crate) fn redirection(&self, server: IpAddr) -> io::Result<Option<SocketAddr>> {
        let server = SocketAddr::new(server, DNS_PORT);
        let socket = UdpSocket::from(self.socket(Domain::for_address(server), Type::DGRAM)?);
        socket.connect(server)?;
        socket.send(&[])?;

        self.table.lock().end_of_probe(socket.local_addr()?, server)
    }

    /// Opens a non-blocking socket whose packets pass the catch.
    pub(crate) fn socket(&self, domain: Domain, kind: Type) -> io::Result<Socket> {
        let socket = netns::socket_in(&self.namespace, || Socket::new(domain, kind.nonblocking(), None))?;
        socket.set_mark(FORWARDED_MARK)?;
        Ok(socket)
    }

    /// Returns an unconnected [`Self::socket`] for a client, and the server that the client has called.
    pub(crate) fn upstream(&self, listener: CatchListener, client: SocketAddr) -> io::Result<(Socket, SocketAddr)> {
        let server = SocketAddr::new(self.server_of(listener, client)?, DNS_PORT);
        let kind = if listener.protocol == Protocol::Udp { Type::DGRAM } else { Type::STREAM };

        let socket = self.socket(Domain::for_address(server), kind)?;

        // A server may admit only the address that the client has chosen.
        if !client.ip().is_loopback() {
            socket.bind(&SocketAddr::new(client.ip(), 0).into())?;
        }
        Ok((socket, server))
    }
}

impl Drop for Catch {
    fn drop(&mut self) {
        // A remaining route only changes the error of a query that cannot leave.
        let _ = self.set_fallback(false);
    }
}

/// Opens the sockets in the calling thread's namespace: for IPv4, and then for IPv6 unless the namespace lacks IPv6.
fn open_sockets() -> io::Result<Vec<CatchSockets>> {
    let open = |address: IpAddr| -> io::Result<CatchSockets> {
        let sockets = CatchSockets { udp: UdpSocket::bind((address, 0))?, tcp: TcpListener::bind((address, 0))? };
        sockets.udp.set_nonblocking(true)?;
        sockets.tcp.set_nonblocking(true)?;
        Ok(sockets)
    };

    let mut sockets = vec![open(LISTENER_ADDRESS.into())?];
    match open(Ipv6Addr::LOCALHOST.into()) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT)) => {}
        opened => sockets.push(opened?),
    }
    Ok(sockets)
}

/// Writes the table in the calling thread's namespace.
fn write_table(sockets: &[CatchSockets], process: DnsProcess) -> io::Result<CatchTable> {
    let mut listeners = Vec::new();
    for CatchSockets { udp, tcp } in sockets {
        listeners.push(CatchListener { protocol: Protocol::Udp, address: udp.local_addr()? });
        listeners.push(CatchListener { protocol: Protocol::Tcp, address: tcp.local_addr()? });
    }

    CatchTable::create(process, &listeners)
}

fn route(loopback: IpAddr) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = family_of(loopback);
    route.header.kind = RouteType::Local;
    route.header.scope = RouteScope::Host;
    route.header.protocol = PROTOCOL.into();
    route.attributes = vec![
        RouteAttribute::Table(FALLBACK_TABLE),
        RouteAttribute::Oif(LOOPBACK),
        RouteAttribute::PrefSource(loopback.into()),
    ];
    route
}

fn rule(loopback: IpAddr) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family_of(loopback);
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![
        RuleAttribute::Priority(FALLBACK_PRIORITY),
        RuleAttribute::Table(FALLBACK_TABLE),
        RuleAttribute::Protocol(PROTOCOL.into()),
        RuleAttribute::Iifname("lo".to_owned()),
        RuleAttribute::FwMark(0),
        RuleAttribute::FwMask(u32::MAX),
        RuleAttribute::DestinationPortRange(RulePortRange { start: DNS_PORT, end: DNS_PORT }),
    ];
    rule
}

/// Returns the process with the highest id in a namespace, whose files show the container's name servers. The first
/// process often only holds the namespace.
pub(crate) fn newest_process(sandbox: &Sandbox) -> Option<u32> {
    let inode = fs::metadata(&sandbox.netns).ok().filter(|_| !sandbox.is_host())?.ino();
    let processes = fs::read_dir("/proc").ok()?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());

    processes.filter(|pid| namespace_inode(*pid) == Some(inode)).max()
}
