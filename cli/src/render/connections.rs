//! `pontoon connections`.

use pontoon_proto::v1::{Connection, Talker};

use super::{container, or_none, table};

/// What a sample of sockets misses.
pub(crate) const LIMITS: &str = "note: CLOSED counts the last minute. This sample misses connections that were reset, \
                                 most UDP, pings, and the way out\n";

pub(crate) fn list(connections: &[Connection]) -> String {
    let rows = connections.iter().map(|of| {
        let [from, to] = [&of.from, &of.to].map(|end| end.iter().map(talker).collect());
        let refused = if of.audited { format!("{} (audit)", of.refused) } else { of.refused.to_string() };

        [
            of.network.clone(),
            from,
            to,
            of.port.clone(),
            or_none(&of.service),
            of.open.to_string(),
            of.closed.to_string(),
            refused,
        ]
    });
    table(&["NETWORK", "FROM", "TO", "PORT", "SERVICE", "OPEN", "CLOSED", "REFUSED"], rows)
}

fn talker(Talker { kind, name, node_name, address, .. }: &Talker) -> String {
    match kind.as_str() {
        "container" => format!("{} on {node_name}", container(name)),
        "host" => format!("host {node_name}"),
        "service" => format!("service {name}"),
        _ if address.is_empty() => name.clone(),
        _ => format!("{name} {address}"),
    }
}
