//! Redirects DNS queries for Docker's resolver to our own sockets in the container's network namespace. The kernel runs
//! a BPF program (`node/bpf/steer.c`) for each socket lookup; see docs/decisions/names.md.

pub(super) mod catch;
mod program;

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, SockaddrIn, bind, sendmsg, socket,
};
use pontoon_store::model::port::Protocol;
use socket2::{Domain, Socket, Type};

pub use program::Program;
pub(crate) use program::Seal;

use super::error::KernelError;
use super::netns::{self, run_in};
use super::nft::dns_catch::{Detour, DnsProcess};
use super::ports::{LOCAL_ADDRESS_COLUMN, STATE_COLUMN};

/// Address of Docker's resolver in a container's namespace.
const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Source address of queries that we forward to Docker's resolver. The BPF program does not redirect these queries.
const FORWARDER_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);
/// Address on which the daemon's sockets receive the redirected queries.
const LISTENER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 13);
/// Address of the standby resolver's sockets. They have the same ports as those of the next daemon.
const STANDBY_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 14);

/// Ports of Docker's resolver in a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ports {
    udp: u16,
    tcp: u16,
}

/// Redirection of DNS queries in a container's namespace. See [`Program`] for the end of the redirection.
#[derive(Debug)]
pub struct Redirection {
    /// Receives queries by UDP. Send the answers with [`answer_from_docker`].
    pub udp: UdpSocket,
    /// Accepts queries by TCP.
    pub tcp: TcpListener,
    /// Socket for forwarded queries, connected to Docker's resolver.
    pub forwarder: UdpSocket,
    /// Opens TCP sockets to Docker's resolver.
    pub resolver: ResolverAccess,
    /// Attached BPF program.
    pub program: Program,
}

/// Access to Docker's resolver in a namespace.
#[derive(Debug)]
pub struct ResolverAccess {
    path: PathBuf,
    namespace: File,
    ports: Ports,
}

impl Redirection {
    /// Starts the redirection in the namespace at `path`. Returns `None` if Docker has no resolver there (yet).
    ///
    /// # Errors
    ///
    /// The namespace cannot be entered, or the kernel refuses the sockets or the program.
    pub(crate) fn begin(path: &Path, process: DnsProcess) -> Result<Option<Self>, KernelError> {
        let address = if process == DnsProcess::Daemon { LISTENER_ADDRESS } else { STANDBY_ADDRESS };
        let namespace = netns::open(path)?;
        let sockets =
            run_in(&namespace, || Sockets::open(address)).flatten().map_err(failed("open sockets in", path))?;
        let Some(Sockets { ports, udp, tcp, forwarder }) = sockets else { return Ok(None) };

        let program =
            Program::attach(&namespace, ports, &udp, &tcp).map_err(failed("redirect DNS queries in", path))?;
        let resolver = ResolverAccess { path: path.to_owned(), namespace, ports };
        Ok(Some(Self { udp, tcp, forwarder, resolver, program }))
    }

    /// Lets the redirection outlive this process, and ends the redirection of a previous process.
    pub(crate) fn pinned(self) -> Result<Self, KernelError> {
        let path = &self.resolver.path;
        let program = self.program.pinned(path).map_err(failed("pin the redirection of DNS queries in", path))?;
        Ok(Self { program, ..self })
    }
}

impl ResolverAccess {
    /// Returns whether the file still names this namespace and Docker's resolver still has its port. Tries to bind the
    /// UDP port, because a listing scans the sockets of all namespaces.
    pub fn is_there(&self) -> bool {
        if !netns::is_at(&self.namespace, &self.path) {
            return false;
        }

        let Ok(probe) = netns::socket_in(&self.namespace, unbound_udp_socket) else { return false };
        let address = SockaddrIn::from(SocketAddrV4::new(DOCKER_RESOLVER, self.ports.udp));
        bind(probe.as_raw_fd(), &address) == Err(Errno::EADDRINUSE)
    }

    /// Opens an unconnected TCP socket for queries to Docker's resolver. Returns the socket and the resolver's address.
    ///
    /// # Errors
    ///
    /// The namespace cannot be entered.
    pub fn open(&self) -> io::Result<(TcpStream, SocketAddrV4)> {
        let opened = run_in(&self.namespace, || -> io::Result<TcpStream> {
            let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
            let fd = socket(AddressFamily::Inet, SockType::Stream, flags, None)?;
            bind(fd.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(FORWARDER_SOURCE, 0)))?;
            Ok(TcpStream::from(fd))
        });
        Ok((opened??, SocketAddrV4::new(DOCKER_RESOLVER, self.ports.tcp)))
    }

    /// Returns the address of Docker's resolver, with an unconnected socket that reaches the resolver.
    pub(crate) fn upstream(&self, protocol: Protocol) -> io::Result<(Socket, SocketAddr)> {
        let is_udp = protocol == Protocol::Udp;
        let socket = self.socket(Domain::IPV4, if is_udp { Type::DGRAM } else { Type::STREAM })?;
        socket.bind(&SocketAddrV4::new(FORWARDER_SOURCE, 0).into())?;

        let port = if is_udp { self.ports.udp } else { self.ports.tcp };
        Ok((socket, (DOCKER_RESOLVER, port).into()))
    }

    /// Leads each datagram for Docker's resolver to the daemon's socket, until the result is dropped.
    pub(crate) fn detour(&self) -> io::Result<Detour> {
        netns::socket_in(&self.namespace, || Detour::create(DOCKER_RESOLVER, LISTENER_ADDRESS))
    }

    /// Opens a non-blocking socket in the namespace.
    pub(crate) fn socket(&self, domain: Domain, kind: Type) -> io::Result<Socket> {
        netns::socket_in(&self.namespace, || Socket::new(domain, kind.nonblocking(), None))
    }
}

fn unbound_udp_socket() -> io::Result<OwnedFd> {
    Ok(socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?)
}

/// Sends an answer from the address of Docker's resolver. Docker's NAT rules in the namespace then restore the address
/// that the container sent the query to.
///
/// # Errors
///
/// The kernel refuses the packet, or the send buffer is full.
pub fn answer_from_docker(socket: &impl AsRawFd, bytes: &[u8], to: SocketAddrV4) -> io::Result<()> {
    let source = libc::in_addr { s_addr: u32::from_ne_bytes(DOCKER_RESOLVER.octets()) };
    let info = libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: source, ipi_addr: libc::in_addr { s_addr: 0 } };
    let control = [ControlMessage::Ipv4PacketInfo(&info)];

    let parts = [io::IoSlice::new(bytes)];
    sendmsg(socket.as_raw_fd(), &parts, &control, MsgFlags::MSG_DONTWAIT, Some(&SockaddrIn::from(to)))?;
    Ok(())
}

/// Our sockets in a container's namespace. See [`Redirection`] for their purposes.
struct Sockets {
    /// Ports of Docker's resolver.
    ports: Ports,
    udp: UdpSocket,
    tcp: TcpListener,
    forwarder: UdpSocket,
}

impl Sockets {
    /// Opens the sockets in the calling thread's namespace. Returns `None` if Docker has no resolver there.
    fn open(address: Ipv4Addr) -> io::Result<Option<Self>> {
        let Some(ports) = ports()? else { return Ok(None) };

        let udp = UdpSocket::bind((address, ports.udp))?;
        let tcp = TcpListener::bind((address, ports.tcp))?;
        let forwarder = UdpSocket::bind((FORWARDER_SOURCE, 0))?;
        forwarder.connect((DOCKER_RESOLVER, ports.udp))?;

        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        forwarder.set_nonblocking(true)?;
        Ok(Some(Self { ports, udp, tcp, forwarder }))
    }
}

/// Socket states in the kernel's tables: a bound UDP socket (TCP_CLOSE) and a listening TCP socket (TCP_LISTEN), as in
/// net/tcp_states.h.
const STATE_CLOSE: &str = "07";
const STATE_LISTEN: &str = "0A";

/// Returns the ports of Docker's resolver in the calling thread's namespace, if the resolver listens there. Takes the
/// first port of each table: a container's program can also listen on this address, but the engine opens its sockets
/// before the container starts.
fn ports() -> io::Result<Option<Ports>> {
    let Some(&udp) = listening("udp", STATE_CLOSE)?.first() else { return Ok(None) };
    let Some(&tcp) = listening("tcp", STATE_LISTEN)?.first() else { return Ok(None) };
    Ok(Some(Ports { udp, tcp }))
}

/// Returns the ports of all sockets that have the address of Docker's resolver and this state. `table` is the name of a
/// file in `/proc/thread-self/net` (proc(5)), which lists the sockets in the calling thread's namespace.
fn listening(table: &str, state: &str) -> io::Result<Vec<u16>> {
    let address = format!("{:08X}:", u32::from_ne_bytes(DOCKER_RESOLVER.octets()));

    let mut ports = Vec::new();
    for line in fs::read_to_string(format!("/proc/thread-self/net/{table}"))?.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        if columns.get(STATE_COLUMN) == Some(&state)
            && let Some(port) = columns.get(LOCAL_ADDRESS_COLUMN).and_then(|local| local.strip_prefix(&address))
            && let Ok(port) = u16::from_str_radix(port, 16)
        {
            ports.push(port);
        }
    }
    Ok(ports)
}

/// Attaches the program to a namespace for a moment, to test whether this kernel supports the program.
///
/// # Errors
///
/// The kernel does not support the program.
pub(super) fn try_in(namespace: &File) -> Result<(), KernelError> {
    let path = Path::new("a network namespace");
    let sockets = || Ok((UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?, TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?));
    let (udp, tcp) = run_in(namespace, sockets).flatten().map_err(failed("open sockets in", path))?;

    Program::attach(namespace, Ports { udp: 0, tcp: 0 }, &udp, &tcp)
        .map_err(failed("redirect DNS queries in", path))?;
    Ok(())
}

fn failed<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(E) -> KernelError {
    let path = path.to_owned();
    move |source| KernelError::Redirect { operation, path, source: source.into() }
}
