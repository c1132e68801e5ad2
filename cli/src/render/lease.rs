//! `pontoon lease`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_proto::v1::{InspectLeaseResponse, LeaseView, PastHolder};

use super::{Listing, ago, block, container, or_none, quoted, section, since, table, time};
use crate::args::lists;

/// Formats all leases.
pub(crate) fn list(leases: &[LeaseView], now: Timestamp) -> Listing {
    let rows = leases.iter().map(|view| {
        let lease = view.lease.clone().unwrap_or_default();
        let state = view.condition();
        let holder = container(&lease.name);
        let node = or_none(&view.node_name);
        let mac = or_none(&view.mac);
        [quoted(&view.network_name), lease.address, state, holder, node, mac, ago(lease.since_ms, now)]
    });
    Listing::new(lists::LEASES, rows, leases.iter().filter_map(|view| Some(view.lease.as_ref()?.address.clone())))
}

/// Formats one address with its current and previous holders.
pub(crate) fn inspect(answer: &InspectLeaseResponse, now: Timestamp) -> String {
    let view = answer.lease.clone().unwrap_or_default();
    let state = view.condition();
    let lease = view.lease.unwrap_or_default();

    let mut lines = vec![
        ("Address", lease.address),
        ("Network", format!("{} (id {})", view.network_name, lease.network)),
        ("State", state),
        ("Since", since(lease.since_ms, now)),
    ];
    if lease.until_ms > 0 {
        lines.push(("Until", since(lease.until_ms, now)));
    }

    let node = match (lease.node, view.node_name.as_str()) {
        (0, _) => or_none(""),
        (id, "") => format!("id {id}, removed"),
        (id, name) => format!("{name} (id {id})"),
    };
    lines.extend([
        ("Name", container(&lease.name)),
        ("Node", node),
        ("MAC", or_none(&view.mac)),
        ("Reserved for", or_none(&lease.reserved_for)),
        ("Epoch", lease.epoch.to_string()),
    ]);
    block(&lines) + &section("Before", &previous(&lease.previous, &view.previous_nodes))
}

fn previous(holders: &[PastHolder], nodes: &BTreeMap<u64, String>) -> String {
    if holders.is_empty() {
        return String::new();
    }
    let rows = holders.iter().map(|holder| {
        let PastHolder { name, node, from_ms, to_ms } = holder;
        let node = nodes.get(node).cloned().unwrap_or_else(|| format!("id {node}, removed"));
        [container(name), node, time(*from_ms), time(*to_ms)]
    });
    table(&["NAME", "NODE", "FROM", "TO"], rows)
}
