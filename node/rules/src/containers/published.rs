//! The ports that a container asks for with the label `pontoon.publish`, and the ports that it has lost.
//!
//! A container *loses* a port if another service has the port while the container starts or runs. The container's host
//! records the loss in the row, and only the next start of the container ends the record. So no label waits for a port.

use std::collections::BTreeSet;

use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::port::{Port, PortMapping};
use pontoon_model::service::PublishedPort;
use pontoon_model::state::State;
use pontoon_model::workload::Workload;

use super::compose;
use super::labels::keys::{PUBLISH_LABEL, SERVICE_LABEL};
use super::labels::lists;
use super::labels::meaning::parse;

/// Key of a workload's label with the lost ports, in the syntax of [`PUBLISH_LABEL`].
pub(crate) const LOST_LABEL: &str = "lost-ports.pontoon";

/// Returns the ports that a container has lost.
pub(crate) fn lost_ports(labels: &Labels) -> BTreeSet<Port> {
    let entries = labels.get(LOST_LABEL).into_iter().flat_map(|list| lists::parse(list, str::parse::<PortMapping>));
    let mappings: Vec<PortMapping> = entries.flatten().collect();

    mappings.iter().flat_map(PortMapping::pairs).map(|(port, _)| port).collect()
}

/// Returns the ports that the container of an endpoint asks for, without the lost ports.
pub(crate) fn requested_ports(state: &State, endpoint: &Endpoint) -> Vec<PublishedPort> {
    let Some(Workload { labels, .. }) = state.workload(endpoint) else { return Vec::new() };
    if !labels.contains_key(PUBLISH_LABEL) || compose::is_job(&endpoint.aliases, labels) {
        return Vec::new();
    }

    let lost = lost_ports(labels);
    let mut ports = parse(labels).ports;
    ports.retain(|requested| !lost.contains(&requested.port));
    ports
}

/// Returns the requested ports that the container's service publishes on the endpoint's network.
pub(crate) fn held_ports(state: &State, endpoint: &Endpoint) -> Vec<Port> {
    let name = state.workload(endpoint).and_then(|workload| workload.labels.get(SERVICE_LABEL));
    let Some(service) = name.and_then(|name| state.service_named(endpoint.network, name)) else { return Vec::new() };

    let published: BTreeSet<Port> = service.published.iter().map(|published| published.port).collect();
    let requested = requested_ports(state, endpoint).into_iter().map(|requested| requested.port);
    requested.filter(|port| published.contains(port)).collect()
}

/// Returns the workload of an endpoint with exactly these lost ports; `None` if nothing changes.
pub fn with_lost_ports(state: &State, endpoint: &Endpoint, lost: &BTreeSet<Port>) -> Option<Workload> {
    let old = state.workload(endpoint)?;
    let mut new = old.clone();

    if lost.is_empty() {
        new.labels.remove(LOST_LABEL);
    } else {
        new.labels.insert(LOST_LABEL.to_owned(), ranges(lost));
    }

    // If the list is too long for a label, the container loses all its ports.
    if state.check_workload_labels(&endpoint.name, &new.labels).is_err() {
        new.labels.insert(LOST_LABEL.to_owned(), old.labels.get(PUBLISH_LABEL)?.clone());
    }
    (new != *old).then_some(new)
}

/// Writes ports as a list of ranges, such as `80/tcp,5000-5099/udp`.
fn ranges(ports: &BTreeSet<Port>) -> String {
    let mut sorted = Vec::from_iter(ports);
    sorted.sort_by_key(|port| (port.protocol, port.number));

    let runs = sorted.chunk_by(|last, next| last.protocol == next.protocol && last.number == next.number - 1);
    let entries = runs.filter_map(|run| match run {
        [first, .., last] => Some(format!("{}-{last}", first.number)),
        _ => run.first().map(ToString::to_string),
    });
    entries.collect::<Vec<_>>().join(",")
}
