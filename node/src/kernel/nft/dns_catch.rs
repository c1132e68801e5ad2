//! The table that leads a container's DNS queries to the daemon's sockets. The table belongs to its netlink socket, so
//! the program nft cannot write it. Each listener has these two rules:
//!
//! ```text
//! select:    FAMILY PROTOCOL dport 53, not forwarded, a stub resolver's query: ct original zone set PORT
//! translate: FAMILY PROTOCOL dport 53, ct original zone PORT:                  dnat to ADDRESS:PORT
//! ```
//!
//! NAT decides once for each flow, and a client such as nginx keeps one flow for ever. With the zone, the same flow has
//! one tracking entry for its caught packets, and another one for the times without the table.
//!
//! A *probe* shows where the container's own NAT would lead a query. It is an empty datagram with the mark of a forwarded
//! query. The last chain keeps a probe that no rule has translated in the container:
//!
//! ```text
//! probe:     FAMILY udp dport 53, forwarded, empty:                            dnat to ADDRESS:9
//! ```
//!
//! An answer for a closed socket causes an ICMP error. The error is in no zone, so NAT would not lead it to the daemon.
//! It would go to a name server that has never seen the query:
//!
//! ```text
//! select:    FAMILY port unreachable, about a datagram from port 53:           drop
//! ```

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use netlink_packet_core::{DefaultNla, Emitable, NLA_F_NESTED, NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::conntrack::{ConntrackMessage, ConntrackMessageType};
use netlink_packet_netfilter::nftables::NfTablesMessage;
use netlink_packet_netfilter::none::ControlMessage;
use pontoon_rules::dataplane::naming::{NAMES_TABLE, STANDBY_NAMES_TABLE};
use pontoon_rules::dataplane::nft::{Family, Value};
use pontoon_store::model::port::Protocol;

use super::elements::bytes;
use super::listing::nested;
use super::socket::{Netfilter, encode};
use crate::kernel::address::ip_from_bytes;
use crate::kernel::uapi::{
    CTA_IP_V4_DST, CTA_IP_V4_SRC, CTA_IP_V6_DST, CTA_IP_V6_SRC, CTA_PROTO_DST_PORT, CTA_PROTO_NUM, CTA_PROTO_SRC_PORT,
    CTA_TUPLE_IP, CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, CTA_TUPLE_REPLY, NFTA_CHAIN_HOOK, NFTA_CHAIN_NAME, NFTA_CHAIN_TYPE,
    NFTA_DATA_VALUE, NFTA_EXPR_DATA, NFTA_EXPR_NAME, NFTA_RULE_CHAIN, NFTA_RULE_EXPRESSIONS, NFTA_TABLE_FLAGS,
    NFTA_TABLE_NAME,
};

/// Port of a name server.
pub(in crate::kernel) const DNS_PORT: u16 = 53;
/// Mark of the queries that the daemon forwards. It avoids the bits of Tailscale and of kube-proxy.
pub(in crate::kernel) const FORWARDED_MARK: u32 = 0x5000_0035;

const SELECT: &str = "select";
const TRANSLATE: &str = "translate";
const PROBE: &str = "probe";
const DETOUR: &str = "detour";
/// Before the container's own rules, which could remove the mark or switch the tracking off.
const SELECT_PRIORITY: i32 = -310;
/// Before the container's own NAT, and before the services. Both then translate the forwarded query.
const TRANSLATE_PRIORITY: i32 = -110;
/// Port of the service "discard", at which an untranslated probe ends.
const DISCARD_PORT: u16 = 9;
/// Value of the field "length" in an empty datagram.
const EMPTY_LENGTH: u16 = 8;

// Offsets in bytes: in an IP header, and from the start of a UDP or TCP header.
const IPV4_CHECKSUM: i32 = 10;
const IPV4_DESTINATION: i32 = 16;
const IPV6_DESTINATION: i32 = 24;
const DESTINATION_PORT: i32 = 2;
const UDP_LENGTH: i32 = 4;
const DNS_FLAGS: i32 = 10;
// Offsets of the quoted source port in an ICMP error. The daemon's answers have no IP options.
const QUOTED_IPV4_PORT: i32 = 8 + 20;
const QUOTED_IPV6_PORT: i32 = 8 + 40;

// Type and code of the error "port unreachable".
const ICMP_NO_PORT: [u8; 2] = [3, 3];
const ICMPV6_NO_PORT: [u8; 2] = [1, 4];

/// Selects the response bit, the opcode, "recursion desired", and the numbers of questions and answers in a DNS header.
const STUB_QUERY_MASK: [u8; 6] = [0xf9, 0, 0xff, 0xff, 0xff, 0xff];
const STUB_QUERY: [u8; 6] = [0x01, 0, 0, 1, 0, 0];
/// Start of a link-local address. A socket to such a server is bound to its interface, and cannot reach loopback.
const LINK_LOCAL: [u8; 2] = [0xfe, 0x80];

// linux/netfilter/nf_tables.h and nf_conntrack_tuple_common.h
const NFT_TABLE_F_OWNER: i32 = 2;
const NFT_TABLE_F_PERSIST: i32 = 4;
const NFT_PAYLOAD_L4CSUM_PSEUDOHDR: i32 = 1;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_HOOK_HOOKNUM: u16 = 1;
const NFTA_HOOK_PRIORITY: u16 = 2;
const NFTA_DATA_VERDICT: u16 = 2;
const NFTA_VERDICT_CODE: u16 = 1;
const NFTA_CT_DREG: u16 = 1;
const NFTA_CT_SREG: u16 = 4;
const IP_CT_DIR_ORIGINAL: u8 = 0;

/// A socket of the daemon that receives caught queries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CatchListener {
    pub(crate) protocol: Protocol,
    pub(crate) address: SocketAddr,
}

/// A process that takes the DNS queries of containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DnsProcess {
    Daemon,
    /// The child that serves while the daemon is down. Its table gets the queries that the daemon's table leaves.
    Standby,
}

impl DnsProcess {
    fn table(self) -> &'static str {
        match self {
            Self::Daemon => NAMES_TABLE,
            Self::Standby => STANDBY_NAMES_TABLE,
        }
    }

    /// Returns the flags of the table, the best first. A table has an owner since Linux 5.12, and can outlast its owner
    /// since Linux 6.9. The table of a killed daemon keeps the queries from the outside until the standby resolver has them.
    fn table_flags(self) -> &'static [i32] {
        match self {
            Self::Daemon => &[NFT_TABLE_F_OWNER | NFT_TABLE_F_PERSIST, NFT_TABLE_F_OWNER, 0],
            Self::Standby => &[NFT_TABLE_F_OWNER, 0],
        }
    }

    /// Returns the requests that replace the table, with the rules for these listeners.
    fn replacement(self, flags: i32, listeners: &[CatchListener]) -> Vec<Vec<u8>> {
        let table = self.table();
        let later = i32::from(self == Self::Standby);

        // The first request lets the deletion succeed without an old table.
        let mut changes = vec![
            change(table, libc::NFT_MSG_NEWTABLE, NLM_F_CREATE, Vec::new()),
            change(table, libc::NFT_MSG_DELTABLE, 0, Vec::new()),
            change(table, libc::NFT_MSG_NEWTABLE, NLM_F_CREATE, vec![number(NFTA_TABLE_FLAGS, flags)]),
            chain(table, SELECT, "filter", libc::NF_INET_LOCAL_OUT, SELECT_PRIORITY + later),
            chain(table, TRANSLATE, "nat", libc::NF_INET_LOCAL_OUT, TRANSLATE_PRIORITY + later),
            chain(table, PROBE, "nat", libc::NF_INET_LOCAL_OUT, i32::MAX),
        ];
        for listener in listeners {
            changes
                .extend([rule(table, SELECT, &listener.selection()), rule(table, TRANSLATE, &listener.translation())]);
            if listener.protocol == Protocol::Udp {
                changes
                    .extend([rule(table, PROBE, &listener.probe_end()), rule(table, SELECT, &listener.error_drop())]);
            }
        }
        changes
    }
}

/// The table in one namespace. Dropping the value removes the table, and waits for a grace period of RCU.
pub(in crate::kernel) struct CatchTable {
    socket: Netfilter,
    process: DnsProcess,
    /// False before Linux 5.12.
    has_owner: bool,
}

impl CatchTable {
    /// Creates the table in the calling thread's namespace, in place of an abandoned one:
    /// `nft add table inet NAME { flags owner, persist; }`. Fails with `EPERM` while another socket owns the table.
    pub(in crate::kernel) fn create(process: DnsProcess, listeners: &[CatchListener]) -> io::Result<Self> {
        let mut socket = Netfilter::open()?;
        let mut refusal = io::ErrorKind::Unsupported.into();

        for &flags in process.table_flags() {
            match commit(&mut socket, &process.replacement(flags, listeners)) {
                Ok(()) => return Ok(Self { socket, process, has_owner: flags != 0 }),
                Err(error) if error.raw_os_error() == Some(libc::EPERM) => return Err(error),
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
    }

    /// Removes the daemon's table, unless a daemon owns it. Without owners, a living daemon's table looks the same.
    pub(in crate::kernel) fn remove_abandoned(&mut self) {
        if self.has_owner {
            // The table is usually missing.
            let _ = self.socket.delete_table(Family::Inet, NAMES_TABLE);
        }
    }

    /// Returns the server that a client has called: `conntrack -G --reply-src LISTENER --reply-dst CLIENT`.
    pub(in crate::kernel) fn server_of(&mut self, listener: CatchListener, client: SocketAddr) -> io::Result<IpAddr> {
        let (_, server) = self.other_tuple(CTA_TUPLE_REPLY, listener.protocol_number(), listener.address, client)?;
        Ok(server.ip())
    }

    /// Returns the place to which the container's own NAT has led a probe; `None` if no rule has translated the probe.
    pub(in crate::kernel) fn end_of_probe(
        &mut self,
        from: SocketAddr,
        to: SocketAddr,
    ) -> io::Result<Option<SocketAddr>> {
        let (end, _) = self.other_tuple(CTA_TUPLE_ORIG, libc::IPPROTO_UDP as u8, from, to)?;
        let is_discarded = end.ip().is_loopback() && end.port() == DISCARD_PORT;
        Ok((end != to && !is_discarded).then_some(end))
    }

    /// Finds a flow by one of its two tuples, and returns the source and the destination of the other tuple.
    fn other_tuple(
        &mut self,
        known: u16,
        protocol: u8,
        from: SocketAddr,
        to: SocketAddr,
    ) -> io::Result<(SocketAddr, SocketAddr)> {
        let (family, source, destination) = match to {
            SocketAddr::V4(_) => (NetfilterProtoFamily::IPv4, CTA_IP_V4_SRC, CTA_IP_V4_DST),
            SocketAddr::V6(_) => (NetfilterProtoFamily::IPv6, CTA_IP_V6_SRC, CTA_IP_V6_DST),
        };
        let addresses = [raw(source, &octets(from)), raw(destination, &octets(to))];
        let ports = [
            raw(CTA_PROTO_NUM, &[protocol]),
            raw(CTA_PROTO_SRC_PORT, &from.port().to_be_bytes()),
            raw(CTA_PROTO_DST_PORT, &to.port().to_be_bytes()),
        ];

        let attributes = vec![nest(known, &[nest(CTA_TUPLE_IP, &addresses), nest(CTA_TUPLE_PROTO, &ports)])];
        let request = ConntrackMessage::Other { message_type: ConntrackMessageType::Get.into(), attributes };
        let entries = self.socket.exchange(&encode(family, 0, request.into()))?;

        let other = if known == CTA_TUPLE_ORIG { CTA_TUPLE_REPLY } else { CTA_TUPLE_ORIG };
        let end = |address, port| {
            let tuple = entries.first()?.bytes(other);
            let port = u16::from_be_bytes(nested(tuple, &[CTA_TUPLE_PROTO, port])?.try_into().ok()?);
            Some(SocketAddr::new(ip_from_bytes(nested(tuple, &[CTA_TUPLE_IP, address])?)?, port))
        };
        let ends = end(source, CTA_PROTO_SRC_PORT).zip(end(destination, CTA_PROTO_DST_PORT));
        ends.ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Drop for CatchTable {
    fn drop(&mut self) {
        // The container can have removed a table without an owner.
        let _ = self.socket.delete_table(Family::Inet, self.process.table());
    }
}

/// The table of a sealed container of Docker, which readdresses the datagrams for Docker's resolver. With a broadcast route
/// to that resolver, the kernel would deliver them without the lookup that the seal guards.
pub(crate) struct Detour(Option<Netfilter>);

impl Detour {
    /// Writes the table in the calling thread's namespace: `meta l4proto udp ip daddr FROM ip daddr set TO`. Fails before
    /// Linux 5.12, where the container could delete the table.
    pub(in crate::kernel) fn create(from: Ipv4Addr, to: Ipv4Addr) -> io::Result<Self> {
        let readdress = [
            meta(libc::NFT_META_NFPROTO),
            compare(libc::NFT_CMP_EQ, &[libc::NFPROTO_IPV4 as u8]),
            meta(libc::NFT_META_L4PROTO),
            compare(libc::NFT_CMP_EQ, &[libc::IPPROTO_UDP as u8]),
            payload(libc::NFT_PAYLOAD_NETWORK_HEADER, IPV4_DESTINATION, size_of::<Ipv4Addr>()),
            compare(libc::NFT_CMP_EQ, &from.octets()),
            constant(libc::NFT_REG_1, &to.octets()),
            set_destination(),
        ];
        // Without `NLM_F_EXCL`, an existing table would cause the same error as an old kernel.
        let table = change(
            NAMES_TABLE,
            libc::NFT_MSG_NEWTABLE,
            NLM_F_CREATE | NLM_F_EXCL,
            vec![number(NFTA_TABLE_FLAGS, NFT_TABLE_F_OWNER)],
        );
        // Among chains of one priority, the oldest runs last.
        let last_chain = chain(NAMES_TABLE, DETOUR, "filter", libc::NF_INET_LOCAL_IN, i32::MAX);

        let mut socket = Netfilter::open()?;
        commit(&mut socket, &[table, last_chain, rule(NAMES_TABLE, DETOUR, &readdress)])?;
        Ok(Self(Some(socket)))
    }

    /// Returns whether an error of the creation means that the kernel is too old.
    pub(crate) fn is_unsupported(error: &io::Error) -> bool {
        matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP))
    }
}

impl Drop for Detour {
    fn drop(&mut self) {
        let Some(mut socket) = self.0.take() else { return };

        // The deletion acts at once. Closing the socket would do the same, but waits for a grace period of RCU.
        let _ = socket.delete_table(Family::Inet, NAMES_TABLE);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || drop(socket));
        }
    }
}

impl CatchListener {
    fn family(self) -> i32 {
        if self.address.is_ipv4() { libc::NFPROTO_IPV4 } else { libc::NFPROTO_IPV6 }
    }

    fn protocol_number(self) -> u8 {
        (if self.protocol == Protocol::Udp { libc::IPPROTO_UDP } else { libc::IPPROTO_TCP }) as u8
    }

    /// Returns the zone. The next daemon has other ports, and so finds no entry that leads to a closed socket.
    fn zone(self) -> [u8; 2] {
        self.address.port().to_ne_bytes()
    }

    /// `meta nfproto FAMILY meta l4proto PROTOCOL th dport 53`
    fn port_match(self) -> Vec<DefaultNla> {
        vec![
            meta(libc::NFT_META_NFPROTO),
            compare(libc::NFT_CMP_EQ, &[self.family() as u8]),
            meta(libc::NFT_META_L4PROTO),
            compare(libc::NFT_CMP_EQ, &[self.protocol_number()]),
            payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, DESTINATION_PORT, size_of::<u16>()),
            compare(libc::NFT_CMP_EQ, &DNS_PORT.to_be_bytes()),
        ]
    }

    fn selection(self) -> Vec<DefaultNla> {
        let mut rule = self.port_match();
        rule.extend([meta(libc::NFT_META_MARK), compare(libc::NFT_CMP_NEQ, &FORWARDED_MARK.to_ne_bytes())]);

        if self.address.is_ipv6() {
            rule.push(payload(libc::NFT_PAYLOAD_NETWORK_HEADER, IPV6_DESTINATION, LINK_LOCAL.len()));
            rule.push(compare(libc::NFT_CMP_NEQ, &LINK_LOCAL));
        }
        if self.protocol == Protocol::Udp {
            rule.push(payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, DNS_FLAGS, STUB_QUERY.len()));
            rule.extend([mask(&STUB_QUERY_MASK), compare(libc::NFT_CMP_EQ, &STUB_QUERY)]);
        }

        rule.extend([constant(libc::NFT_REG_1, &self.zone()), original_zone(NFTA_CT_SREG)]);
        rule
    }

    fn probe_end(self) -> Vec<DefaultNla> {
        let mut rule = self.port_match();
        rule.extend([
            meta(libc::NFT_META_MARK),
            compare(libc::NFT_CMP_EQ, &FORWARDED_MARK.to_ne_bytes()),
            payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, UDP_LENGTH, size_of::<u16>()),
            compare(libc::NFT_CMP_EQ, &EMPTY_LENGTH.to_be_bytes()),
            constant(libc::NFT_REG_1, &octets(self.address)),
            constant(libc::NFT_REG_2, &DISCARD_PORT.to_be_bytes()),
            dnat(self.family()),
        ]);
        rule
    }

    fn error_drop(self) -> Vec<DefaultNla> {
        let (protocol, no_port, quoted_port) = match self.address {
            SocketAddr::V4(_) => (libc::IPPROTO_ICMP, ICMP_NO_PORT, QUOTED_IPV4_PORT),
            SocketAddr::V6(_) => (libc::IPPROTO_ICMPV6, ICMPV6_NO_PORT, QUOTED_IPV6_PORT),
        };

        vec![
            meta(libc::NFT_META_L4PROTO),
            compare(libc::NFT_CMP_EQ, &[protocol as u8]),
            payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, 0, no_port.len()),
            compare(libc::NFT_CMP_EQ, &no_port),
            payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, quoted_port, size_of::<u16>()),
            compare(libc::NFT_CMP_EQ, &DNS_PORT.to_be_bytes()),
            drop_packet(),
        ]
    }

    fn translation(self) -> Vec<DefaultNla> {
        let mut rule = self.port_match();
        rule.extend([
            original_zone(NFTA_CT_DREG),
            compare(libc::NFT_CMP_EQ, &self.zone()),
            constant(libc::NFT_REG_1, &octets(self.address)),
            constant(libc::NFT_REG_2, &self.address.port().to_be_bytes()),
            dnat(self.family()),
        ]);
        rule
    }
}

fn commit(socket: &mut Netfilter, changes: &[Vec<u8>]) -> io::Result<()> {
    let control = |message: ControlMessage| encode(NetfilterProtoFamily::Unspec, 0, message.into());
    let batch = [control(ControlMessage::BatchBegin), changes.concat(), control(ControlMessage::BatchEnd)];
    socket.exchange(&batch.concat()).map(drop)
}

/// Returns a request about a table, or about an object in the table.
fn change(table: &str, message_type: i32, flags: u16, mut attributes: Vec<DefaultNla>) -> Vec<u8> {
    attributes.push(text(NFTA_TABLE_NAME, table));
    let message = NfTablesMessage::Other { message_type: message_type as u8, attributes };
    encode(NetfilterProtoFamily::Inet, flags, message.into())
}

/// `add chain NAME { type KIND hook HOOK priority PRIORITY; }`
fn chain(table: &str, name: &str, kind: &str, hook: i32, priority: i32) -> Vec<u8> {
    let hook = [number(NFTA_HOOK_HOOKNUM, hook), number(NFTA_HOOK_PRIORITY, priority)];
    let attributes = vec![text(NFTA_CHAIN_NAME, name), text(NFTA_CHAIN_TYPE, kind), nest(NFTA_CHAIN_HOOK, &hook)];
    change(table, libc::NFT_MSG_NEWCHAIN, NLM_F_CREATE, attributes)
}

fn rule(table: &str, chain: &str, expressions: &[DefaultNla]) -> Vec<u8> {
    let attributes = vec![text(NFTA_RULE_CHAIN, chain), nest(NFTA_RULE_EXPRESSIONS, expressions)];
    change(table, libc::NFT_MSG_NEWRULE, NLM_F_CREATE | NLM_F_APPEND, attributes)
}

// The expressions work on the first register. The numbers of their attributes are those of `enum nft_NAME_attributes`.

fn expression(name: &str, attributes: &[DefaultNla]) -> DefaultNla {
    nest(NFTA_LIST_ELEM, &[text(NFTA_EXPR_NAME, name), nest(NFTA_EXPR_DATA, attributes)])
}

fn meta(key: i32) -> DefaultNla {
    expression("meta", &[number(1, libc::NFT_REG_1), number(2, key)])
}

fn payload(header: i32, offset: i32, length: usize) -> DefaultNla {
    expression("payload", &[number(1, libc::NFT_REG_1), number(2, header), number(3, offset), number(4, length as i32)])
}

/// Writes the IPv4 destination, and corrects both checksums.
fn set_destination() -> DefaultNla {
    let place = [
        number(2, libc::NFT_PAYLOAD_NETWORK_HEADER),
        number(3, IPV4_DESTINATION),
        number(4, size_of::<Ipv4Addr>() as i32),
    ];
    let checksums =
        [number(6, libc::NFT_PAYLOAD_CSUM_INET), number(7, IPV4_CHECKSUM), number(8, NFT_PAYLOAD_L4CSUM_PSEUDOHDR)];
    expression("payload", &[&place[..], &[number(5, libc::NFT_REG_1)], &checksums].concat())
}

fn mask(bits: &[u8]) -> DefaultNla {
    let [source, destination] = [1, 2].map(|kind| number(kind, libc::NFT_REG_1));
    let flipped = vec![0; bits.len()];
    expression("bitwise", &[source, destination, number(3, bits.len() as i32), data(4, bits), data(5, &flipped)])
}

fn compare(operator: i32, value: &[u8]) -> DefaultNla {
    expression("cmp", &[number(1, libc::NFT_REG_1), number(2, operator), data(3, value)])
}

fn constant(register: i32, value: &[u8]) -> DefaultNla {
    expression("immediate", &[number(1, register), data(2, value)])
}

fn drop_packet() -> DefaultNla {
    let verdict = nest(NFTA_DATA_VERDICT, &[number(NFTA_VERDICT_CODE, libc::NF_DROP)]);
    expression("immediate", &[number(1, libc::NFT_REG_VERDICT), nest(2, &[verdict])])
}

/// Reads the zone with [`NFTA_CT_DREG`], and sets the zone with [`NFTA_CT_SREG`].
fn original_zone(access: u16) -> DefaultNla {
    expression("ct", &[number(access, libc::NFT_REG_1), number(2, libc::NFT_CT_ZONE), raw(3, &[IP_CT_DIR_ORIGINAL])])
}

/// Translates the destination to the address in the first register, and to the port in the second register.
fn dnat(family: i32) -> DefaultNla {
    let kind = number(1, libc::NFT_NAT_DNAT);
    expression("nat", &[kind, number(2, family), number(3, libc::NFT_REG_1), number(5, libc::NFT_REG_2)])
}

fn raw(kind: u16, value: &[u8]) -> DefaultNla {
    DefaultNla::new(kind, value.to_vec())
}

fn number(kind: u16, value: i32) -> DefaultNla {
    raw(kind, &value.to_be_bytes())
}

fn text(kind: u16, value: &str) -> DefaultNla {
    DefaultNla::new(kind, [value.as_bytes(), b"\0"].concat())
}

fn data(kind: u16, value: &[u8]) -> DefaultNla {
    nest(kind, &[raw(NFTA_DATA_VALUE, value)])
}

fn nest(kind: u16, inner: &[DefaultNla]) -> DefaultNla {
    let mut value = vec![0; inner.buffer_len()];
    inner.emit(&mut value);
    DefaultNla::new(kind | NLA_F_NESTED, value)
}

fn octets(address: SocketAddr) -> Vec<u8> {
    bytes(&Value::Address(address.ip()))
}
