//! The temporary tables that mark probes for the trace of nftables. They accept every packet.

use std::net::SocketAddr;

use pontoon_model::port::{Port, Protocol};
use pontoon_proto::v1::TraceRequest;

use super::{DESTINATION_PORT_OFFSET, Hook, IpHeader, Marker, SOURCE_PORT_OFFSET, Spot, TAG_PORTS};
use crate::dataplane::ip_protocol;
use crate::dataplane::nft::nft_interface;
use crate::dataplane::probe;

/// Priority behind all usual chains. Its negative lies before them.
const LAST: i32 = 2_000_000_000;
/// Bytes of UDP, VXLAN and Ethernet before the packet in a tunnel.
const WRAPPING: usize = 30;
/// Keeps a busy tunnel, or a stranger's flow on a port of the tag, from filling the trace.
const LIMIT: &str = "limit rate 20/second burst 64 packets";

/// Offset of the inner frame's EtherType in a VXLAN packet: the last two bytes of the wrapping.
const ETHERTYPE_OFFSET: usize = WRAPPING - 2;
const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_IPV6: u16 = 0x86dd;

/// Offset of the identifier in an echo message, in bytes. The type is the first byte.
const ECHO_ID_OFFSET: usize = 4;
const ICMP_ECHO_REQUEST: u8 = 8;
const ICMP_ECHO_REPLY: u8 = 0;
const ICMPV6_ECHO_REQUEST: u8 = 128;
const ICMPV6_ECHO_REPLY: u8 = 129;

/// Offset of the flags in the header of TCP, in bytes.
const TCP_FLAGS_OFFSET: usize = 13;
const TCP_SYN: u8 = 0x02;
const TCP_RST: u8 = 0x04;

/// Tables for one namespace.
#[derive(Debug)]
pub struct TraceScript {
    table: String,
    selections: Vec<Selection>,
}

/// Packets of one kind.
#[derive(Debug)]
struct Selection {
    is_reply: bool,
    is_wrapped: bool,
    /// Condition in nft's language.
    condition: String,
}

impl TraceScript {
    /// Selects the packets of a request. `vxlan_port` also selects them inside VXLAN.
    pub fn new(table: &str, request: &TraceRequest, vxlan_port: Option<u16>) -> Self {
        let tunnel: Vec<SocketAddr> = request.tunnel.iter().flat_map(|end| end.parse()).collect();
        let mut selections = Vec::new();

        for is_reply in [false, true] {
            let mut add = |is_wrapped, condition| selections.push(Selection { is_reply, is_wrapped, condition });
            match tunnel[..] {
                [first, second] if is_reply => add(true, in_tunnel(second, first, request.encrypted)),
                [first, second] => add(true, in_tunnel(first, second, request.encrypted)),
                _ => {
                    add(false, format!("meta l4proto {} {}", protocol(request), tagged(request, is_reply, 0)));
                    if let Some(port) = vxlan_port {
                        add(true, wrapped(request, is_reply, port));
                    }
                }
            }
        }
        Self { table: table.to_owned(), selections }
    }

    /// Returns the table for the hooks of IP.
    pub fn of_ip(&self) -> String {
        let mut chains = String::new();

        for hook in Hook::OF_IP {
            for (has_passed, priority) in [(false, -LAST), (true, LAST)] {
                chains += &self.chains(hook, has_passed, &[format!("{} priority {priority}", hook.name())]);
            }
        }
        self.table("inet", &chains)
    }

    /// Returns the table for the frames that interfaces receive. A frame on its way out keeps its mark from IP.
    pub fn of_devices(&self, devices: &[String]) -> String {
        let devices = devices.iter().filter_map(|name| nft_interface(name));
        let places: Vec<String> = devices.map(|device| format!("ingress device {device} priority -{LAST}")).collect();

        self.table("netdev", &self.chains(Hook::Ingress, false, &places))
    }

    /// Returns the table for the frames on bridges.
    pub fn of_bridges(&self) -> String {
        self.table("bridge", &self.chains(Hook::Ingress, false, &[format!("prerouting priority -{LAST}")]))
    }

    fn table(&self, family: &str, chains: &str) -> String {
        format!("table {family} {} {{\n{chains}}}\n", self.table)
    }

    /// Returns the markers of one side of a hook, and a base chain for each place.
    fn chains(&self, hook: Hook, has_passed: bool, places: &[String]) -> String {
        let mut chains = String::new();
        let mut rules = String::new();

        for &Selection { is_reply, is_wrapped, ref condition } in &self.selections {
            let marker = Marker { spot: Spot { hook, is_reply, is_wrapped }, has_passed }.chain();
            chains += &format!("chain {marker} {{ meta nftrace set 1 accept; }}\n");
            rules += &format!("{condition} {LIMIT} goto {marker}; ");
        }

        for (number, place) in places.iter().enumerate() {
            chains += &format!("chain {}_{has_passed}{number} {{ type filter hook {place}; {rules}}}\n", hook.name());
        }
        chains
    }
}

fn transport(request: &TraceRequest) -> Option<Protocol> {
    request.port.parse::<Port>().ok().map(|port| port.protocol)
}

/// Returns the number of the protocol in IP.
fn protocol(request: &TraceRequest) -> u8 {
    match transport(request) {
        Some(Protocol::Tcp) => ip_protocol::TCP,
        Some(Protocol::Udp) => ip_protocol::UDP,
        None if request.ipv6 => ip_protocol::ICMPV6,
        None => ip_protocol::ICMP,
    }
}

/// Returns the expression for some bytes behind the start of the outer transport header.
fn bytes(offset: usize, length: usize) -> String {
    format!("@th,{},{}", offset * 8, length * 8)
}

/// Returns the condition for a probe whose transport header begins at an offset.
fn tagged(request: &TraceRequest, is_reply: bool, start: usize) -> String {
    // A ping has no ports, and carries the tag as its identifier.
    let Some(protocol) = transport(request) else {
        let kind = match (request.ipv6, is_reply) {
            (false, false) => ICMP_ECHO_REQUEST,
            (false, true) => ICMP_ECHO_REPLY,
            (true, false) => ICMPV6_ECHO_REQUEST,
            (true, true) => ICMPV6_ECHO_REPLY,
        };
        return format!("{} {kind} {} {}", bytes(start, 1), bytes(start + ECHO_ID_OFFSET, 2), request.tag);
    };

    let port_offset = if is_reply { DESTINATION_PORT_OFFSET } else { SOURCE_PORT_OFFSET };
    let client_port = bytes(start + port_offset, 2);
    let has_tag = format!("{client_port} & {} == {}", !(TAG_PORTS - 1), request.tag);
    if protocol == Protocol::Udp || request.whole {
        return has_tag;
    }

    let flags = if is_reply { TCP_SYN | TCP_RST } else { TCP_SYN };
    format!("{has_tag} {} & {flags} != 0", bytes(start + TCP_FLAGS_OFFSET, 1))
}

/// Returns the condition for a probe inside VXLAN.
fn wrapped(request: &TraceRequest, is_reply: bool, port: u16) -> String {
    let (ethertype, header) =
        if request.ipv6 { (ETHERTYPE_IPV6, IpHeader::V6) } else { (ETHERTYPE_IPV4, IpHeader::V4) };

    format!(
        "udp dport {port} {} {ethertype} {} {} {}",
        bytes(ETHERTYPE_OFFSET, 2),
        bytes(WRAPPING + header.protocol, 1),
        protocol(request),
        tagged(request, is_reply, WRAPPING + header.length)
    )
}

/// Returns the condition for the probes between two hosts. WireGuard hides them among its other packets.
fn in_tunnel(from: SocketAddr, to: SocketAddr, is_encrypted: bool) -> String {
    let ip = if to.is_ipv4() { "ip" } else { "ip6" };
    let between = format!("{ip} saddr {} {ip} daddr {} udp dport {}", from.ip(), to.ip(), to.port());

    if is_encrypted { between } else { format!("{between} {} {}", bytes(ETHERTYPE_OFFSET, 2), probe::ETHERTYPE) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(port: &str) -> TraceRequest {
        TraceRequest { tag: 61_024, port: port.into(), ..TraceRequest::default() }
    }

    /// Asserts that a rule with exactly this condition leads to the marker for a kind of packets.
    #[track_caller]
    fn assert_marks(request: &TraceRequest, kind: &str, condition: &str) {
        let table = TraceScript::new("t", request, Some(4789)).of_ip();
        assert!(table.contains(&format!("; {condition} {LIMIT} goto input_entered_{kind};")), "{condition}\n{table}");
    }

    #[test]
    fn a_ping_has_the_tag_as_its_identifier() {
        for (ipv6, kind, condition) in [
            (false, "request_plain", "meta l4proto 1 @th,0,8 8 @th,32,16 61024"),
            (false, "reply_plain", "meta l4proto 1 @th,0,8 0 @th,32,16 61024"),
            (true, "request_plain", "meta l4proto 58 @th,0,8 128 @th,32,16 61024"),
            (true, "reply_wrapped", "udp dport 4789 @th,224,16 34525 @th,288,8 58 @th,560,8 129 @th,592,16 61024"),
        ] {
            assert_marks(&TraceRequest { ipv6, ..request("") }, kind, condition);
        }
    }

    #[test]
    fn other_probes_have_the_tag_in_the_clients_port_and_only_a_handshake_needs_flags() {
        let in_vxlan = "udp dport 4789 @th,224,16 2048 @th,312,8 6 @th,416,16 & 65504 == 61024 @th,504,8 & 6 != 0";

        for (port, whole, kind, condition) in [
            ("80/tcp", false, "request_plain", "meta l4proto 6 @th,0,16 & 65504 == 61024 @th,104,8 & 2 != 0"),
            ("80/tcp", false, "reply_wrapped", in_vxlan),
            ("80/tcp", true, "reply_plain", "meta l4proto 6 @th,16,16 & 65504 == 61024"),
            ("53/udp", false, "request_plain", "meta l4proto 17 @th,0,16 & 65504 == 61024"),
        ] {
            assert_marks(&TraceRequest { whole, ..request(port) }, kind, condition);
        }
    }

    #[test]
    fn only_a_plain_tunnel_shows_the_ethertype_of_its_probes() {
        let plain = TraceRequest { tunnel: vec!["10.0.0.1:1".into(), "10.0.0.2:2".into()], ..request("") };
        assert_marks(&plain, "request_wrapped", "ip saddr 10.0.0.1 ip daddr 10.0.0.2 udp dport 2 @th,224,16 34997");

        let tunnel = vec!["[fd00::1]:1".into(), "[fd00::2]:2".into()];
        let encrypted = TraceRequest { tunnel, encrypted: true, ..plain };
        assert_marks(&encrypted, "reply_wrapped", "ip6 saddr fd00::2 ip6 daddr fd00::1 udp dport 1");
    }

    #[test]
    fn the_markers_lie_before_and_behind_all_usual_chains() {
        let script = TraceScript::new("t", &request(""), None);
        let devices = script.of_devices(&["eth0".into(), "eth1".into()]);

        for (table, family, hook, marker) in [
            (script.of_ip(), "inet", "forward priority -2000000000", "forward_entered"),
            (script.of_ip(), "inet", "forward priority 2000000000", "forward_passed"),
            (script.of_bridges(), "bridge", "prerouting priority -2000000000", "ingress_entered"),
            (devices, "netdev", "ingress device \"eth1\" priority -2000000000", "ingress_entered"),
        ] {
            let chain = table.lines().find(|line| line.contains(&format!("type filter hook {hook};"))).unwrap();

            assert!(table.starts_with(&format!("table {family} t {{\n")), "{table}");
            assert!(chain.contains(&format!("goto {marker}_reply_plain;")), "{chain}");
            assert!(table.contains(&format!("chain {marker}_reply_plain {{ meta nftrace set 1 accept; }}")), "{table}");
        }
    }
}
