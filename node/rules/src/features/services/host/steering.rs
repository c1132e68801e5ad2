//! Marks that steer the connections of published ports into a [`LinkRoute`].
//!
//! The mark is one bit, and a packet has the bit only while the kernel chooses its route. The host's firewall may
//! filter by marks of its own, and must find these marks unchanged.
//!
//! ```text
//! incoming packet ─► (NAT) ─► steer_incoming ─► (routing) ─► unmark_forwarded or unmark_incoming ─► (other filters)
//! own packet ─► steer_own ─► (NAT, routing) ─► unmark_own ─► (other filters)
//! ```

use pontoon_model::port::Protocol;

use crate::dataplane::nft::{Set, Type};
use crate::dataplane::object::LinkRoute;

/// Returns the set of the published ports. nft 0.9.8 cannot search the keys of a map instead.
pub(super) fn ports(protocol: Protocol) -> Set {
    match protocol {
        Protocol::Tcp => Set::new("tcp_published", &[Type::Port]),
        Protocol::Udp => Set::new("udp_published", &[Type::Port]),
    }
}

/// Returns the chains that set and clear the mark. `ip` is the family's word in a rule, `links` the pattern of the
/// links' names, and `subnets` the set of their subnets.
///
/// `steer` marks a packet of a published port. The rules read the port from the connection, so that ICMP errors take
/// the way of their connection.
///
/// `steer_incoming` runs after the translation:
/// 1. Drops a packet from a link whose source is not behind that link. A container could otherwise join any flow of the
///    host. Linux 5.10 can check the route only at this hook.
/// 2. Marks a reply from a link. A reply needs the mark only for filters of the reverse path, such as `rp_filter` and
///    firewalld's filter. The mark would misroute a reply that the host routes by another mark, or whose client has an
///    address in `subnets`.
/// 3. Sends a request to `steer` if its connection is translated to a backend.
///
/// `steer_own` does the same for the host's own requests. The first packet has no translation yet, and gets its mark in
/// the chain that translates the packet.
///
/// `unmark` clears the bit of a reply from a link, and of a packet of a published port. Any other packet has the bit
/// from another program, and keeps it.
///
/// `unmark_forwarded`:
/// 1. Drops a request that has missed its route. The request would leave for a foreign machine with the backend's
///    address.
/// 2. Goes to `unmark`, as `unmark_incoming` and `unmark_own` do for the packets to and from the host itself.
pub(super) fn chains(ip: &str, links: &str, subnets: &str) -> String {
    let mark = LinkRoute::MARK;
    let is_marked = format!("meta mark & {mark:#x} == {mark:#x}");
    let set = format!("meta mark set meta mark | {mark:#x}");
    let clear = format!("meta mark set meta mark & {:#x}", !mark);
    let is_request = format!("ct status dnat ct direction original ct reply {ip} saddr {subnets}");

    format!(
        r#"
    chain steer {{
        ct protocol tcp ct original proto-dst @tcp_published {set}
        ct protocol udp ct original proto-dst @udp_published {set}
    }}
    chain steer_incoming {{
        type filter hook prerouting priority -80; policy accept;
        iifname "{links}" {ip} saddr != {subnets} ct state new,established fib saddr . iif oif missing drop
        iifname "{links}" meta mark 0 {ip} daddr != {subnets} {set} accept
        {is_request} goto steer
    }}
    chain steer_own {{
        type route hook output priority -105; policy accept;
        {is_request} goto steer
    }}
    chain unmark {{
        iifname "{links}" {clear} accept
        ct protocol tcp ct original proto-dst @tcp_published {clear}
        ct protocol udp ct original proto-dst @udp_published {clear}
    }}
    chain unmark_forwarded {{
        type filter hook forward priority -400; policy accept;
        {is_marked} oifname != "{links}" {is_request} drop
        {is_marked} goto unmark
    }}
    chain unmark_incoming {{
        type filter hook input priority -400; policy accept;
        {is_marked} goto unmark
    }}
    chain unmark_own {{
        type filter hook output priority -80; policy accept;
        {is_marked} goto unmark
    }}"#
    )
}
