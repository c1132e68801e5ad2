//! Published ports that answer only at some addresses of the host.

use std::net::IpAddr;

use pontoon_model::object::Family;
use pontoon_model::service::PublishedPort;

use crate::dataplane::nft::{Set, Table, Type, Value};
use crate::features::services::table::Dialect;

/// Ports without a wildcard among their addresses.
const LIMITED: Set = Set::new("limited", &[Type::Protocol, Type::Port]);

/// Returns the sets of the limited ports, and of the addresses that users have named.
pub(super) fn sets(dialect: &Dialect) -> [Set; 2] {
    [LIMITED, named(dialect)]
}

/// Returns the set of the addresses that users have named, each with its port.
fn named(dialect: &Dialect) -> Set {
    dialect.sockets("named")
}

/// Returns the rule that leaves a connection to another address to the host's own programs.
pub(super) fn exception(ip: &str) -> String {
    format!("meta l4proto . th dport @limited {ip} daddr . meta l4proto . th dport != @named return")
}

/// Adds the elements for the addresses of a published port.
pub(super) fn add(table: &mut Table, dialect: &Dialect, published: &PublishedPort) {
    let protocol = Value::from(published.port.protocol);
    let port = Value::Port(published.port.number);
    let mut has_wildcard = false;

    for address in dialect.only(published.addresses.listed()) {
        if address.is_unspecified() {
            has_wildcard = true;
        } else {
            table.extend(&named(dialect), [[Value::Address(address), protocol.clone(), port.clone()]]);
        }
    }

    if !has_wildcard {
        table.extend(&LIMITED, [[protocol, port]]);
    }
}

/// Returns the chains for ports on loopback. Their clients appear with `source`, which is another address of the host.
///
/// The kernel routes no loopback address through a link, unless `route_localnet` opens the host's private servers to
/// that link. The rules therefore exchange the client's address before the routing of a request, and after that of a
/// reply.
///
/// - `loopback_requests` gives a request the address `source`, before the tracking sees the request.
/// - `loopback` marks and translates a new connection, as chain `own` does for the other addresses of the host.
/// - `loopback_replies` runs after the NAT, and gives a reply the client's loopback address again.
pub(super) fn loopback_chains(dialect: &Dialect, source: IpAddr) -> String {
    let ip = dialect.ip;
    let (client, loopback) = if dialect.family == Family::V4 { ("127.0.0.1", "127.0.0.0/8") } else { ("::1", "::1") };
    let is_request = format!("{ip} daddr {loopback} {ip} daddr . meta l4proto . th dport @named");

    format!(
        "
    chain loopback_requests {{
        type filter hook output priority -300; policy accept;
        {ip} saddr {client} {is_request} {ip} saddr set {source}
    }}
    chain loopback {{
        type nat hook output priority -89; policy accept;
        {is_request} jump steer
        {is_request} goto published
    }}
    chain loopback_replies {{
        type filter hook input priority 110; policy accept;
        {ip} saddr {loopback} {ip} saddr . meta l4proto . th sport @named {ip} daddr set {client}
    }}"
    )
}
