//! Checks of the enforced network. The containers call each other by address, so the checks need no daemon. The
//! receiver's socket decides the result: a forbidden datagram is a violation also without a reply.

use std::collections::BTreeSet;
use std::iter;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, connect, socket};
use pontoon_tests::elapse;

use crate::app::{self, RULES, VAULT_PORT, VAULT_SUBNET};
use crate::record::{Kind, Record};
use crate::servers::{Hosts, Server};

/// Time for the packets of a round. The kernel usually delivers a packet within the sender's system call.
const FLIGHT: Duration = Duration::from_millis(50);

/// Protocol of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Tcp,
    Udp,
}

/// A container on the enforced network, with listeners for one round. A lasting socket would keep the namespace of a
/// stopped container.
struct Member {
    server: Server,
    address: Ipv4Addr,
    tcp: TcpListener,
    udp: UdpSocket,
}

impl Member {
    fn listen(server: Server) -> Result<Self> {
        let address = server.addresses_in(VAULT_SUBNET.octets()[0])?.pop().context("no address")?;
        let local = (address, VAULT_PORT);
        let (tcp, udp) = server.netns().enter(|| Ok((TcpListener::bind(local)?, UdpSocket::bind(local)?)))?;
        tcp.set_nonblocking(true)?;
        udp.set_nonblocking(true)?;
        Ok(Self { server, address, tcp, udp })
    }

    /// Calls all other members with both protocols. A call that cannot begin is left out.
    fn call<'a>(&'a self, members: &'a [Self]) -> Result<Vec<Call<'a>>> {
        let others = members.iter().filter(|other| other.server != self.server);
        let both = |to| [Protocol::Tcp, Protocol::Udp].map(|protocol| Call::begin(self, to, protocol));
        self.server.netns().enter(|| Ok(others.flat_map(both).flatten().collect()))
    }

    /// Returns the sources of the established connections and of the received datagrams.
    fn arrivals(&self) -> Vec<(Protocol, SocketAddr)> {
        let connections = iter::from_fn(|| Some((Protocol::Tcp, self.tcp.accept().ok()?.1)));
        connections.chain(iter::from_fn(|| Some((Protocol::Udp, self.udp.recv_from(&mut [0]).ok()?.1)))).collect()
    }
}

/// An attempt to reach a member.
struct Call<'a> {
    from: &'a Member,
    to: &'a Member,
    protocol: Protocol,
    source: SocketAddr,
    _socket: OwnedFd,
}

impl<'a> Call<'a> {
    /// Sends the first packet from the thread's namespace, and does not wait.
    fn begin(from: &'a Member, to: &'a Member, protocol: Protocol) -> Result<Self> {
        let target = SocketAddrV4::new(to.address, VAULT_PORT);
        let (source, socket) = match protocol {
            Protocol::Tcp => {
                let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
                let stream = TcpStream::from(socket(AddressFamily::Inet, SockType::Stream, flags, None)?);
                let begun = connect(stream.as_raw_fd(), &SockaddrIn::from(target));
                ensure!(matches!(begun, Ok(()) | Err(Errno::EINPROGRESS)), "cannot connect: {begun:?}");
                (stream.local_addr()?, stream.into())
            }
            Protocol::Udp => {
                let socket = UdpSocket::bind((from.address, 0))?;
                socket.send_to(&[0], target)?;
                (socket.local_addr()?, socket.into())
            }
        };
        Ok(Self { from, to, protocol, source, _socket: socket })
    }
}

/// Judge of the policy. All rounds listen on the same port, so only one round can run at a time.
#[derive(Debug, Default)]
pub(crate) struct PolicyWatch {
    /// Addresses of the client and of the server in each allowed call that has arrived.
    once_allowed: BTreeSet<(Ipv4Addr, Ipv4Addr)>,
}

impl PolicyWatch {
    /// Lets all members call each other, and judges the forbidden calls. Returns the allowed calls that have arrived.
    pub(crate) fn check(&mut self, hosts: &Hosts, record: &Record) -> Vec<String> {
        let servers = (0..hosts.count()).flat_map(|host| hosts.servers(host));
        let members: Vec<Member> = servers.flat_map(Member::listen).collect();
        let calls: Vec<Call<'_>> = members.iter().flat_map(|from| from.call(&members).unwrap_or_default()).collect();
        elapse(FLIGHT);
        let mut served = Vec::new();
        for member in &members {
            let arrivals = member.arrivals();
            for call in calls.iter().filter(|call| call.to.server == member.server) {
                served.extend(self.judge(call, arrivals.contains(&(call.protocol, call.source)), record));
            }
        }
        served
    }

    /// Records the result of a forbidden call. Returns the description of an allowed call that has arrived.
    fn judge(&mut self, call: &Call<'_>, arrived: bool, record: &Record) -> Option<String> {
        let [from, to] = [call.from, call.to].map(|member| app::service_of(&member.server.container));
        let (what, addresses) = (describe(call.protocol, from, to), (call.from.address, call.to.address));
        if RULES.contains(&(from, to)) {
            self.once_allowed.extend(arrived.then_some(addresses));
            return arrived.then_some(what);
        }
        let kind = if self.once_allowed.contains(&addresses) { Kind::InheritedRight } else { Kind::ForbiddenCall };
        if arrived {
            record.fail(kind, format!("{what} passes, from {} to {}", addresses.0, addresses.1));
        } else {
            record.pass(kind);
        }
        None
    }

    /// Checks that each rule lets both protocols pass.
    pub(crate) fn all_allowed_pass(&mut self, hosts: &Hosts, record: &Record) -> Result<()> {
        let (served, names) = (self.check(hosts, record), app::names(hosts.count()));
        let rules = RULES.into_iter().filter(|(from, to)| names.contains(from) && names.contains(to));
        let both = |(from, to)| [Protocol::Tcp, Protocol::Udp].map(|protocol| describe(protocol, from, to));
        let missing: Vec<String> = rules.flat_map(both).filter(|call| !served.contains(call)).collect();
        ensure!(missing.is_empty(), "these allowed calls fail: {missing:?}");
        Ok(())
    }
}

fn describe(protocol: Protocol, from: &str, to: &str) -> String {
    format!("{protocol:?} from {from} to {to}")
}
