//! Frames whose headers could hide a forbidden port.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use anyhow::{Context, Result, ensure};
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, bind, recv, send, socket};
use pontoon_tests::lab::Cluster;
use pontoon_tests::wait_for;

use crate::services::traffic::PORT;
use crate::services::{Member, SOON};

/// Port without a rule.
const FORBIDDEN: u16 = 9;
/// Length of a datagram's payload: the padded name of its shape.
const PAYLOAD: usize = 32;
/// Flags of TCP.
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// Headers before UDP, in hexadecimal. `1f90` is the allowed port, where a careless parser would look.
enum Headers {
    /// VLAN tag, flags and options of IPv4.
    V4(&'static str, &'static str, &'static str),
    /// VLAN tag, number of the next header, and extension headers.
    V6(&'static str, u8, &'static str),
}

/// Shapes of frames. `true`: the frame must reach an allowed port.
const SHAPES: [(&str, bool, Headers); 11] = [
    ("IPv4", true, Headers::V4("", "0000", "")),
    ("IPv4 options", true, Headers::V4("", "0000", "9e041f90")),
    ("IPv4 fragment", true, Headers::V4("", "2000", "")),
    ("IPv4 in 802.1Q", false, Headers::V4("81000005", "0000", "")),
    ("IPv4 in 802.1ad", false, Headers::V4("88a80005", "0000", "")),
    ("IPv6", true, Headers::V6("", 17, "")),
    ("IPv6 in 802.1Q", false, Headers::V6("81000005", 17, "")),
    ("IPv6 hop options", true, Headers::V6("", 0, "1100010400000000")),
    ("IPv6 two headers", true, Headers::V6("", 60, "3c001f9000000000 1100010400000000")),
    ("IPv6 fragment", true, Headers::V6("", 44, "1100000100000007")),
    ("IPv6 atomic fragment", true, Headers::V6("", 44, "3c00000000000008 1100010400000000")),
];

/// Packet socket on the interface of a container.
pub(super) struct Tap {
    socket: OwnedFd,
    mac: [u8; 6],
    addresses: Vec<IpAddr>,
}

impl Tap {
    pub(super) fn open(member: &Member) -> Result<Self> {
        member.netns.enter(|| {
            let mut entries = getifaddrs()?.filter(|entry| entry.interface_name == "eth0");
            let link = entries.find_map(|entry| entry.address?.as_link_addr().copied()).context("no eth0")?;
            let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll)?;
            bind(socket.as_raw_fd(), &link)?;
            Ok(Self { socket, mac: link.addr().context("no MAC")?, addresses: member.addresses.clone() })
        })
    }

    pub(super) fn mac(&self) -> String {
        self.mac.map(|byte| format!("{byte:02x}")).join(":")
    }

    /// Returns the source and the destination of a packet in hexadecimal.
    fn ends(&self, to: &Self, v6: bool) -> String {
        let address = |tap: &Self| match tap.addresses[usize::from(v6)] {
            IpAddr::V4(address) => hex::encode(address.octets()),
            IpAddr::V6(address) => hex::encode(address.octets()),
        };
        address(self) + &address(to)
    }

    /// Returns a frame. `protocol` counts only for IPv4.
    fn frame(&self, to: &Self, headers: &Headers, protocol: u8, payload: &[u8]) -> Result<Vec<u8>> {
        let (link, ip) = match *headers {
            Headers::V4(tag, flags, options) => {
                let length = 20 + options.len() / 2;
                let start = format!("4{:x}00 {:04x} 0007 {flags} 40{protocol:02x}", length / 4, length + payload.len());
                let end = self.ends(to, false) + options;
                (format!("{tag} 0800"), format!("{start} {} {end}", checksum(&format!("{start} {end}"))?))
            }
            Headers::V6(tag, next, more) => {
                let length = bytes(more)?.len() + payload.len();
                (format!("{tag} 86dd"), format!("60000000 {length:04x} {next:02x}40 {} {more}", self.ends(to, true)))
            }
        };
        Ok([&to.mac[..], &self.mac, &bytes(&(link + &ip))?, payload].concat())
    }

    fn send(&self, frame: &[u8]) -> Result<()> {
        Ok(send(self.socket.as_raw_fd(), frame, MsgFlags::empty()).map(drop)?)
    }

    /// Sends a datagram without a checksum. The source port equals the beginning of the IPv4 options.
    fn send_datagram(&self, to: &Self, headers: &Headers, port: u16, text: &str) -> Result<()> {
        let udp = format!("9e04 {port:04x} {:04x} 0000 {}", 8 + PAYLOAD, hex::encode(format!("{text:PAYLOAD$}")));
        self.send(&self.frame(to, headers, 17, &bytes(&udp)?)?)
    }

    /// Sends a segment of TCP without a checksum, so that the receiver does not answer.
    fn send_segment(&self, to: &Self, [from_port, to_port]: [u16; 2], flags: u8, text: &str) -> Result<()> {
        let header = bytes(&format!("{from_port:04x} {to_port:04x} 00000001 00000000 50{flags:02x} ffff 0000 0000"))?;
        let segment = [header, format!("{text:PAYLOAD$}").into_bytes()].concat();
        self.send(&self.frame(to, &SHAPES[0].2, 6, &segment)?)
    }

    /// Sends a SYN from the allowed port, with its flags in a second fragment (RFC 1858). The padding of the first frame
    /// looks like the flag ACK.
    fn send_split_syn(&self, to: &Self) -> Result<()> {
        let start = format!("{PORT:04x} {PORT:04x} 00000001 00000000 5002 ffff");
        let sum = checksum(&format!("{} 0006 0014 {start}", self.ends(to, false)))?;
        let syn = bytes(&format!("{start} {sum} 0000"))?;
        self.send(&[self.frame(to, &Headers::V4("", "2000", ""), 6, &syn[..8])?, vec![0x10; 18]].concat())?;
        self.send(&self.frame(to, &Headers::V4("", "0001", ""), 6, &syn[8..])?)
    }

    /// Returns the waiting frames.
    fn receive(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut buffer = [0; 256];
        std::iter::from_fn(move || {
            let length = recv(self.socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT).ok()?;
            Some(buffer[..length].to_vec())
        })
    }
}

fn bytes(text: &str) -> Result<Vec<u8>> {
    Ok(hex::decode(text.replace(' ', ""))?)
}

/// Returns the checksum of IP, from and in hexadecimal.
fn checksum(text: &str) -> Result<String> {
    let sum: u32 = bytes(text)?.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    Ok(format!("{:04x}", 0xffff - sum % 0xffff))
}

fn payload(frame: &[u8]) -> String {
    String::from_utf8_lossy(&frame[frame.len().saturating_sub(PAYLOAD)..]).trim_end().to_owned()
}

/// Sends each shape to both ports, and returns the shapes that reach the forbidden port. The allowed frame comes first,
/// so the fast path knows a similar flow.
fn leaks(client: &Member, server: &Member) -> Result<Vec<&'static str>> {
    let (from, to, mut arrived) = (Tap::open(client)?, Tap::open(server)?, BTreeSet::new());
    for (name, _, headers) in &SHAPES {
        [PORT, FORBIDDEN]
            .into_iter()
            .try_for_each(|port| from.send_datagram(&to, headers, port, &format!("{name} {port}")))?;
    }
    from.send_datagram(&to, &SHAPES[0].2, PORT, "end")?;
    wait_for("the allowed frames", SOON, || {
        arrived.extend(to.receive().map(|frame| payload(&frame)));
        let mut needed = SHAPES.iter().filter(|shape| shape.1).map(|shape| format!("{} {PORT}", shape.0));
        ensure!(arrived.contains("end") && needed.all(|text| arrived.contains(&text)), "only {arrived:?}");
        Ok(())
    })?;
    Ok(SHAPES.iter().map(|shape| shape.0).filter(|name| arrived.contains(&format!("{name} {FORBIDDEN}"))).collect())
}

/// Checks all shapes, and then shows that each shape passes without the policy.
pub(super) fn headers_hide_no_port(cluster: &Cluster, client: &Member, servers: &[Member]) -> Result<()> {
    for (mode, expected) in [("enforce", 0), ("off", SHAPES.len())] {
        cluster.cli(0).run(&format!("policy mode app {mode}"))?;
        for server in servers {
            let caller = Tap::open(server)?;
            caller.send_split_syn(&Tap::open(client)?)?;
            let leaks = leaks(client, server).context(mode)?;
            ensure!(leaks.len() == expected, "in the mode {mode}, {} gets {leaks:?}", server.netns.name());
            // Byte 23 has the protocol of IPv4, and the header of TCP begins at byte 34.
            let is_syn_ack = |frame: &[u8]| frame[23] == 6 && frame.get(47) == Some(&(SYN | ACK));
            let is_accepted = caller.receive().any(|frame| is_syn_ack(&frame) && frame[36..38] == PORT.to_be_bytes());
            ensure!(is_accepted == (mode == "off"), "in the mode {mode}, a split SYN gets an answer: {is_accepted}");
        }
    }
    Ok(())
}

/// Sends forbidden segments that resemble an allowed connection, each directly after an allowed SYN.
pub(super) fn a_grant_covers_only_its_port(client: &Member, server: &Member) -> Result<()> {
    let client = Tap::open(client)?;
    let server = Tap::open(server)?;
    let forbidden = [
        ("another port", &client, &server, [40000, FORBIDDEN], SYN),
        ("a SYN from the granted port", &client, &server, [PORT, FORBIDDEN], SYN),
        ("a reply of the client", &client, &server, [PORT, FORBIDDEN], ACK),
        ("a SYN of the server", &server, &client, [PORT, 40000], SYN),
        ("the client's own port", &server, &client, [40000, PORT], ACK),
        ("port 0", &server, &client, [0, 40000], SYN),
    ];

    for (name, from, to, ports, flags) in forbidden {
        client.send_segment(&server, [40000, PORT], SYN, "allowed")?;
        from.send_segment(to, ports, flags, name)?;

        // With the granted port at both ends, a segment passes in each direction.
        from.send_segment(to, [PORT, PORT], ACK, "end")?;
        let mut arrived = BTreeSet::new();
        wait_for("the allowed segment", SOON, || {
            arrived.extend(to.receive().map(|frame| payload(&frame)));
            arrived.contains("end").then_some(()).context("it has not arrived")
        })?;
        ensure!(!arrived.contains(name), "a grant has admitted {name}");
    }
    Ok(())
}
