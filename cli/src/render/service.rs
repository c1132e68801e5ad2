//! `pontoon service` and `publish`.

mod ranges;

use jiff::Timestamp;
use pontoon_proto::v1::{BackendState, BackendView, PortView, PublishedPort, ServiceView};
use pontoon_proto::{one_line, short_name};

use self::ranges::PortRange;
use super::{Listing, ago, block, container, list as join, or_none, quoted, section, since, table, unique_names};
use crate::args::lists;

/// Maximum number of nodes that a list of ports names in one cell. `inspect` names all nodes.
const MAX_NAMED_NODES: usize = 5;

/// Returns the name of a service.
pub(crate) fn name(view: &ServiceView) -> &str {
    view.service.as_ref().map_or("", |service| &service.name)
}

/// Returns a name for each service: NAME, or NAME.NETWORK if several services have the name.
pub(crate) fn names(services: &[ServiceView]) -> Vec<String> {
    unique_names(services, |view| (name(view), &view.network_name))
}

/// Formats all services.
pub(crate) fn list(services: &[ServiceView], now: Timestamp) -> Listing {
    let rows = services.iter().map(|view| {
        let service = view.service.clone().unwrap_or_default();
        let network = quoted(&view.network_name);
        let ready = format!("{}/{}", view.ready, view.selected);
        let ports = mappings(&service.published);
        let created = ago(service.created_ms, now);
        [service.id.to_string(), service.name, network, join(&service.addresses), ready, ports, created]
    });
    Listing::new(lists::SERVICES, rows, names(services))
}

/// Formats a service with its backends and ports.
pub(crate) fn inspect(view: &ServiceView, now: Timestamp) -> String {
    let service = view.service.clone().unwrap_or_default();
    let facts = block(&[
        ("Name", service.name),
        ("Id", service.id.to_string()),
        ("Network", quoted(&view.network_name)),
        ("Address", join(&service.addresses)),
        ("Selector", join(&service.selector)),
        ("Sticky", if service.sticky { "yes" } else { "no" }.to_owned()),
        ("Ready", format!("{} of {}", view.ready, view.selected)),
        ("Source", source(service.declared)),
        ("Created", since(service.created_ms, now)),
    ]);

    let ports: String = ranges::of(&view.ports).iter().map(port_section).collect();
    facts + &section("Backends", &backends(&view.backends)) + &ports
}

/// Formats the published ports of services.
pub(crate) fn ports(services: &[ServiceView]) -> Listing {
    let mut rows = Vec::new();
    for service in services {
        for range in ranges::of(&service.ports) {
            rows.push([
                join(&range.ports()),
                range.targets(),
                name(service).to_owned(),
                quoted(&service.network_name),
                names_or_count(&range.first.open_on),
                names_or_count(&range.first.taken_on),
                names_or_count(&range.first.missing_on),
            ]);
        }
    }

    let published = services.iter().flat_map(|view| &view.ports).flat_map(|view| &view.port);
    Listing::new(lists::PORTS, rows, published.map(|published| published.port.clone()))
}

/// Joins the names of a few nodes for one cell, or counts many nodes.
fn names_or_count(nodes: &[String]) -> String {
    if nodes.len() <= MAX_NAMED_NODES { join(nodes) } else { format!("{} nodes", nodes.len()) }
}

/// Joins ports for one cell.
pub(super) fn mappings(ports: &[PublishedPort]) -> String {
    join(&port_ranges(ports))
}

/// Formats ports as `publish add` takes them, with adjacent ports as a range.
pub(super) fn port_ranges(ports: &[PublishedPort]) -> Vec<String> {
    let views: Vec<PortView> =
        ports.iter().map(|port| PortView { port: Some(port.clone()), ..PortView::default() }).collect();
    ranges::of(&views).iter().flat_map(PortRange::mappings).collect()
}

fn source(declared: bool) -> String {
    if declared { "label" } else { "command" }.to_owned()
}

fn backends(backends: &[BackendView]) -> String {
    if backends.is_empty() {
        return String::new();
    }

    let rows = backends.iter().map(|view| {
        let state = short_name::<BackendState>(view.state).replace('_', " ");
        let reason = one_line(&view.reason);
        [container(&view.name), or_none(&view.node_name), join(&view.addresses), state, or_none(&reason)]
    });
    table(&["CONTAINER", "NODE", "ADDRESS", "STATE", "REASON"], rows)
}

fn port_section(range: &PortRange<'_>) -> String {
    let view = range.first;
    let published = view.port.clone().unwrap_or_default();
    let nodes = if published.nodes.is_empty() { "all".to_owned() } else { join(&published.nodes) };

    let mut lines = vec![("Source", source(published.declared)), ("Nodes", nodes), ("Open on", join(&view.open_on))];
    if !view.taken_on.is_empty() {
        lines.push(("Taken on", join(&view.taken_on)));
    }
    if !view.missing_on.is_empty() {
        lines.push(("Missing on", join(&view.missing_on)));
    }

    section(&format!("Port {}", join(&range.mappings())), &block(&lines))
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::VirtualService;

    use super::super::tests::golden;
    use super::*;

    fn service(name: &str, network: &str) -> ServiceView {
        let port = PublishedPort { port: "443/tcp".into(), target: 8443, declared: true, ..Default::default() };
        let service = VirtualService {
            id: 17,
            name: name.into(),
            selector: vec!["label=tier=front".into()],
            addresses: vec!["10.0.0.200".into()],
            published: vec![port.clone()],
            ..Default::default()
        };
        let backend = |number: u64, state: BackendState, reason: &str| BackendView {
            endpoint: number,
            name: format!("web-{number}"),
            node_name: format!("h{number}"),
            addresses: vec![format!("10.0.0.{number}")],
            state: state.into(),
            reason: reason.into(),
        };
        let open_on = (1..=6).map(|number| format!("h{number}")).collect();
        ServiceView {
            service: Some(service),
            network_name: network.into(),
            ready: 1,
            selected: 2,
            backends: vec![backend(2, BackendState::Ready, ""), backend(8, BackendState::HostDown, "no answer")],
            ports: vec![PortView { port: Some(port), open_on, taken_on: vec!["h7".into()], missing_on: vec![] }],
        }
    }

    #[test]
    fn services_and_ports_have_tables() {
        let services = [service("web", "app")];
        golden(
            &(list(&services, Timestamp::UNIX_EPOCH).text() + &ports(&services).text()),
            "
ID   NAME   NETWORK   ADDRESS      READY   PORTS          CREATED
17   web    app       10.0.0.200   1/2     443:8443/tcp   -
PORT      TARGET   SERVICE   NETWORK   OPEN ON   TAKEN ON   MISSING ON
443/tcp   8443     web       app       6 nodes   h7         -
",
        );
    }

    #[test]
    fn inspect_explains_each_backend_and_port() {
        golden(
            &inspect(&service("web", "app"), Timestamp::UNIX_EPOCH),
            "
Name:     web
Id:       17
Network:  app
Address:  10.0.0.200
Selector: label=tier=front
Sticky:   no
Ready:    1 of 2
Source:   command
Created:  -

Backends:
CONTAINER   NODE   ADDRESS    STATE       REASON
web-2       h2     10.0.0.2   ready       -
web-8       h8     10.0.0.8   host down   no answer

Port 443:8443/tcp:
Source:   label
Nodes:    all
Open on:  h1, h2, h3, h4, h5, h6
Taken on: h7
",
        );
    }

    #[test]
    fn only_a_shared_name_gets_its_network() {
        assert_eq!(names(&[service("db", "a"), service("web", "a"), service("web", "b")]), ["db", "web.a", "web.b"]);
    }
}
