//! `pontoon connections`.

use pontoon_proto::v1::{Connection, Talker};

use super::{Listing, container, or_none};
use crate::args::{Facts, lists, port_facts};

/// Note on the traffic that a sample of sockets misses.
pub(crate) const LIMITS: &str = "note: CLOSED counts the last minute. This sample misses connections that were reset, \
                                 most UDP, pings, and the way out\n";

/// Formats the connections.
pub(crate) fn list(connections: &[Connection]) -> Listing {
    let clients = connections.iter().filter_map(|connection| Some(connection.from.as_ref()?.name.clone()));
    Listing::new(lists::CONNECTIONS, connections.iter().map(row), clients).with_distinct_names()
}

/// Returns the values for `--filter`.
pub(crate) fn facts(connection: &Connection) -> Facts {
    let [network, from, to, ..] = row(connection);
    let own = vec![("network", network), ("from", from), ("to", to), ("service", connection.service.clone())];
    [own, port_facts(&connection.port)].concat()
}

fn row(connection: &Connection) -> [String; 8] {
    let refused =
        if connection.audited { format!("{} (audit)", connection.refused) } else { connection.refused.to_string() };

    [
        connection.network.clone(),
        connection.from.as_ref().map(talker).unwrap_or_default(),
        connection.to.as_ref().map(talker).unwrap_or_default(),
        connection.port.clone(),
        or_none(&connection.service),
        connection.open.to_string(),
        connection.closed.to_string(),
        refused,
    ]
}

/// Describes an end of a connection.
fn talker(Talker { kind, name, node_name, address, .. }: &Talker) -> String {
    match kind.as_str() {
        "container" => format!("{} on {node_name}", container(name)),
        "host" => format!("host {node_name}"),
        "service" => format!("service {name}"),
        _ if address.is_empty() => name.clone(),
        _ => format!("{name} {address}"),
    }
}
