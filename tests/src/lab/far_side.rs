//! The world behind the router, as the judge of egress rules: stand-in servers, a real dnsmasq, and a record of all
//! packets and queries that arrive there.
//!
//! | name | answer, in both families |
//! |---|---|
//! | `pay.example.com` | [`public`] 10 |
//! | `other.example.com` | [`public`] 11 |
//! | `www.example.com` | the aliases `edge.example.net` and `cdn.example.net`, then [`public`] 12 |
//! | `db.example.com` | [`private`] 20 |
//! | `pkg.example.org` | [`public`] 30 |
//! | `lan.pkg.example.org` | [`private`] 21 |
//! | any other name below `pkg.example.org` | [`public`] 31 |
//! | `large.example.com` | [`public`] 100 to 199, which needs TCP |
//! | all others | NXDOMAIN |

use std::fs;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType,
    SockaddrIn6, recvfrom, recvmsg, sendmsg, setsockopt, socket, sockopt,
};
use parking_lot::Mutex;

use super::{Lab, Netns, OUTSIDE, OUTSIDE6};
use crate::wait_for;

/// Ports of the stand-in servers, for TCP and UDP.
pub const PORTS: [u16; 4] = [80, 443, 5432, 8080];
/// Prefixes of [`public`] and [`private`].
const PREFIXES: [&str; 4] = ["198.51.100.0/24", "2001:db8:100::/64", "192.168.77.0/24", "fd00:77::/64"];
/// Kernel memory for the packets between two looks at the record, in bytes: enough for 200,000 small packets.
const RECORD_SIZE: usize = 256 << 20;
/// Timeout until the router can look for its IPv6 neighbours.
const ROUTER_READY: Duration = Duration::from_secs(10);

/// Returns an address on the lab's internet: 198.51.100.N (RFC 5737), or 2001:db8:100::N with N in hexadecimal.
pub const fn public(last: u8, v6: bool) -> IpAddr {
    if v6 {
        IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0x100, 0, 0, 0, 0, last as u16))
    } else {
        IpAddr::V4(Ipv4Addr::new(198, 51, 100, last))
    }
}

/// Returns a private address behind the router: 192.168.77.N, or fd00:77::N with N in hexadecimal.
pub const fn private(last: u8, v6: bool) -> IpAddr {
    if v6 {
        IpAddr::V6(Ipv6Addr::new(0xfd00, 0x77, 0, 0, 0, 0, 0, last as u16))
    } else {
        IpAddr::V4(Ipv4Addr::new(192, 168, 77, last))
    }
}

/// Protocol of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// ICMP of both families.
    Icmp,
    /// Any other protocol, with its number.
    Other(u8),
}

/// A packet that has reached the far side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrival {
    /// Source, which is a host's address after masquerading.
    pub from: IpAddr,
    /// Source port of TCP and UDP, and else 0.
    pub from_port: u16,
    /// Destination. The port is 0, except for TCP and UDP.
    pub to: SocketAddr,
    /// Protocol.
    pub transport: Transport,
    /// Start of the payload, as text.
    pub text: String,
}

/// The servers in the lab's outside host. Each [`public`] and [`private`] address answers pings, and has the servers of
/// [`serve`]. dnsmasq listens on [`OUTSIDE`], which is the name server of each host with an engine, and on [`OUTSIDE6`].
#[derive(Debug)]
pub struct FarSide {
    /// Packet socket. The kernel queues a packet there before a server gets the packet.
    tap: OwnedFd,
    arrivals: Mutex<Vec<Arrival>>,
    query_log: PathBuf,
}

impl FarSide {
    /// Starts the servers and the record. The servers run until the test ends.
    ///
    /// # Errors
    ///
    /// dnsmasq is not installed, or a port is in use.
    pub fn start(lab: &Lab) -> Result<Self> {
        Self::start_with(lab, &[])
    }

    /// As [`FarSide::start`], with more options for dnsmasq, such as `--host-record=NAME,ADDRESS`.
    ///
    /// # Errors
    ///
    /// As [`FarSide::start`].
    pub fn start_with(lab: &Lab, dnsmasq: &[&str]) -> Result<Self> {
        let query_log = log_of(lab);
        start_unrecorded(lab, &[dnsmasq, &["--log-queries"]].concat())?;

        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let open = || Ok(socket(AddressFamily::Packet, SockType::Datagram, flags, SockProtocol::EthAll)?);
        let tap = lab.outside().enter(open)?;
        setsockopt(&tap, sockopt::RcvBufForce, &RECORD_SIZE)?;

        Ok(Self { tap, arrivals: Mutex::default(), query_log })
    }

    /// Returns the IP packets since the start or since [`FarSide::take_arrivals`], in order. Only neighbour discovery
    /// and multicast are left out.
    ///
    /// # Errors
    ///
    /// The packet socket fails.
    pub fn arrivals(&self) -> Result<Vec<Arrival>> {
        self.record()?;
        Ok(self.arrivals.lock().clone())
    }

    /// Returns the [`FarSide::arrivals`], and forgets them.
    ///
    /// # Errors
    ///
    /// The packet socket fails.
    pub fn take_arrivals(&self) -> Result<Vec<Arrival>> {
        self.record()?;
        Ok(std::mem::take(&mut *self.arrivals.lock()))
    }

    /// Returns whether one of the [`FarSide::arrivals`] is for an address.
    ///
    /// # Errors
    ///
    /// The packet socket fails.
    pub fn was_reached(&self, address: IpAddr) -> Result<bool> {
        Ok(self.arrivals()?.iter().any(|arrival| arrival.to.ip() == address))
    }

    /// Returns the names of all queries that dnsmasq has logged: in order, in lower case, and without a final dot.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn queries(&self) -> Result<Vec<String>> {
        let log = fs::read_to_string(&self.query_log).context("cannot read the log of dnsmasq")?;
        let names = log.lines().filter_map(|line| line.split_once(" query[")?.1.split(' ').nth(1));
        Ok(names.map(str::to_lowercase).collect())
    }

    /// Moves the packets from the kernel's queue into the record.
    fn record(&self) -> Result<()> {
        let mut arrivals = self.arrivals.lock();
        let mut buffer = [0; 512];
        loop {
            match recvfrom::<LinkAddr>(self.tap.as_raw_fd(), &mut buffer) {
                Ok((_, Some(link))) if link.pkttype() != libc::PACKET_HOST => {}
                Ok((size, _)) => arrivals.extend(parse(&buffer[..size])),
                Err(Errno::EAGAIN) => return Ok(()),
                Err(error) => bail!("cannot read the far side's packets: {error}"),
            }
        }
    }
}

fn log_of(lab: &Lab) -> PathBuf {
    lab.dir().join("dnsmasq.log")
}

/// Starts the servers of a [`FarSide`] without the cost of a record, for measurements.
///
/// # Errors
///
/// As [`FarSide::start`].
pub fn start_unrecorded(lab: &Lab, dnsmasq: &[&str]) -> Result<()> {
    let outside = lab.outside();
    for prefix in PREFIXES {
        let gateway: IpAddr = if prefix.contains(':') { OUTSIDE6.into() } else { OUTSIDE.into() };
        lab.router().ip(&format!("route add {prefix} via {gateway}"))?;
        outside.ip(&format!("route add local {prefix} dev lo"))?;
    }
    // An answer's source is an address of such a route, and of no interface.
    outside.run("sysctl", &["-qw", "net.ipv6.ip_nonlocal_bind=1"])?;
    serve(outside, &PORTS)?;

    let options = dnsmasq_options(lab);
    let options: Vec<&str> = options.iter().map(String::as_str).chain(dnsmasq.iter().copied()).collect();
    outside.run("dnsmasq", &options).context("cannot start dnsmasq, which `tests/setup.sh test` installs")?;

    wait_for("the router's link-local addresses", ROUTER_READY, || {
        let tentative = lab.router().run("ip", &["-6", "addr", "show", "tentative"])?;
        ensure!(tentative.is_empty(), "{tentative}");
        Ok(())
    })
}

/// Returns the options of a dnsmasq that reads no file of this machine, and has no upstream server.
fn dnsmasq_options(lab: &Lab) -> Vec<String> {
    let fixed = "--conf-file=/dev/null --no-resolv --no-hosts --address=/#/ --pid-file --user=root --local-ttl=60 \
        --bind-interfaces --cname=www.example.com,edge.example.net --cname=edge.example.net,cdn.example.net";
    let mut options: Vec<String> = fixed.split_whitespace().map(str::to_owned).collect();
    options.push(format!("--listen-address={OUTSIDE},{OUTSIDE6}"));
    options.push(format!("--log-facility={}", log_of(lab).display()));

    for v6 in [false, true] {
        let hosts = [
            ("pay.example.com", public(10, v6)),
            ("other.example.com", public(11, v6)),
            ("cdn.example.net", public(12, v6)),
            ("db.example.com", private(20, v6)),
            ("pkg.example.org", public(30, v6)),
            ("lan.pkg.example.org", private(21, v6)),
        ];
        let large = (100..200).map(|last| ("large.example.com", public(last, v6)));

        options.extend(hosts.into_iter().chain(large).map(|(name, address)| format!("--host-record={name},{address}")));
        options.push(format!("--address=/pkg.example.org/{}", public(31, v6)));
    }
    options
}

/// Starts stand-in servers on all addresses of a namespace. The servers echo TCP and UDP. An HTTP request gets the line
/// `hello from ADDRESS` instead.
///
/// # Errors
///
/// A port is in use.
pub fn serve(netns: &Netns, ports: &[u16]) -> Result<()> {
    for port in ports {
        let address = (Ipv6Addr::UNSPECIFIED, *port);
        let (listener, socket) = netns.enter(|| Ok((TcpListener::bind(address)?, UdpSocket::bind(address)?)))?;
        setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;

        thread::spawn(move || echo_datagrams(&socket));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || echo_stream(&stream));
            }
        });
    }
    Ok(())
}

fn echo_stream(mut stream: &TcpStream) -> io::Result<()> {
    let mut buffer = [0; 4096];
    loop {
        let size = stream.read(&mut buffer)?;
        match &buffer[..size] {
            [] => return Ok(()),
            request if request.starts_with(b"GET /") => {
                let address = stream.local_addr()?.ip().to_canonical();
                return stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\nhello from {address}\n").as_bytes());
            }
            data => stream.write_all(data)?,
        }
    }
}

/// Answers each datagram from the address that the client has called.
fn echo_datagrams(socket: &UdpSocket) -> Result<()> {
    let mut buffer = [0; 8192];
    let mut control = nix::cmsg_space!(libc::in6_pktinfo);
    loop {
        let mut parts = [IoSliceMut::new(&mut buffer)];
        let message = recvmsg::<SockaddrIn6>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
        let Some(ControlMessageOwned::Ipv6PacketInfo(called)) = message.cmsgs()?.next() else { continue };
        let size = message.bytes;
        let client = message.address;

        let source = libc::in6_pktinfo { ipi6_ifindex: 0, ..called };
        let source = [ControlMessage::Ipv6PacketInfo(&source)];
        let answer = [IoSlice::new(&buffer[..size])];
        // A client with a forged address may have no route.
        let _ = sendmsg(socket.as_raw_fd(), &answer, &source, MsgFlags::empty(), client.as_ref());
    }
}

/// Reads the start of an IP packet. Returns `None` for ARP and for neighbour discovery.
fn parse(packet: &[u8]) -> Option<Arrival> {
    let v4 = |start: usize| packet.get(start..)?.first_chunk::<4>().map(|bytes| IpAddr::from(*bytes));
    let v6 = |start: usize| packet.get(start..)?.first_chunk::<16>().map(|bytes| IpAddr::from(*bytes));
    let (from, to, protocol, rest) = match packet.first()? >> 4 {
        4 => (v4(12)?, v4(16)?, packet[9], packet.get(usize::from(packet[0] & 0xf) * 4..)?),
        6 => (v6(8)?, v6(24)?, packet[6], &packet[40..]),
        _ => return None,
    };

    // A truncated packet still counts.
    let byte = |index: usize| rest.get(index).copied().unwrap_or_default();
    let ports = [0, 2].map(|start| u16::from_be_bytes([byte(start), byte(start + 1)]));
    let (transport, [from_port, port], header) = match i32::from(protocol) {
        libc::IPPROTO_TCP => (Transport::Tcp, ports, usize::from(byte(12) >> 4) * 4),
        libc::IPPROTO_UDP => (Transport::Udp, ports, 8),
        // Solicitations and advertisements of neighbours (RFC 4861, section 4).
        libc::IPPROTO_ICMPV6 if matches!(byte(0), 135 | 136) => return None,
        libc::IPPROTO_ICMP | libc::IPPROTO_ICMPV6 => (Transport::Icmp, [0; 2], 8),
        _ => (Transport::Other(protocol), [0; 2], 0),
    };

    let text = String::from_utf8_lossy(rest.get(header..).unwrap_or_default()).into_owned();
    Some(Arrival { from, from_port, to: SocketAddr::new(to, port), transport, text })
}
