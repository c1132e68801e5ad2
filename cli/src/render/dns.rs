//! `pontoon dns`.

use jiff::Timestamp;
use pontoon_proto::v1::QueryNameResponse;

use super::{ago, block, list, table};

/// Formats the result of a name query: one row for each address, and the index of the state. For a service, the
/// rows are the backends.
pub(crate) fn query(answer: &QueryNameResponse, now: Timestamp) -> String {
    let rows = answer.matches.iter().flat_map(|found| {
        let view = found.endpoint.clone().unwrap_or_default();
        let endpoint = view.endpoint.unwrap_or_default();
        found.leases.iter().map(move |lease| {
            [
                lease.address.clone(),
                endpoint.name.clone(),
                list(&endpoint.aliases),
                view.node_name.clone(),
                ago(lease.since_ms, now),
                endpoint.epoch.to_string(),
                lease.epoch.to_string(),
            ]
        })
    });
    let found = table(&["ADDRESS", "CONTAINER", "ALIASES", "NODE", "SINCE", "INDEX", "LEASE EPOCH"], rows);

    let index = answer.freshness.as_ref().map_or(0, |freshness| freshness.applied_index);
    let as_of = [
        ("Network", answer.network_name.clone()),
        ("As of index", index.to_string()),
        ("TTL", format!("{} s", answer.ttl_s)),
    ];

    let service = answer.service.as_ref().map_or_else(String::new, |service| {
        block(&[("Service", service.name.clone()), ("Address", list(&service.addresses))]) + "\nBackends:\n"
    });
    format!("{service}{found}\n{}", block(&as_of))
}
