//! Endpoints: `attach`, `detach`, and the containers in an `inspect`.

use pontoon_proto::v1::{AttachResponse, DetachResponse, EndpointView};

use super::{list, or_none, table};

/// Formats the interfaces of an attached namespace.
pub(crate) fn attached(answer: &AttachResponse) -> String {
    let EndpointView { endpoint, network_name, .. } = answer.endpoint.clone().unwrap_or_default();
    let endpoint = endpoint.unwrap_or_default();
    let mut rows =
        vec![[endpoint.name.clone(), network_name, endpoint.ifname, list(&endpoint.addresses), or_none(&endpoint.mac)]];
    if !answer.egress_addresses.is_empty() {
        let ifname = endpoint.egress.unwrap_or_default().ifname;
        let addresses = list(&answer.egress_addresses);
        rows.push([endpoint.name, "(egress)".to_owned(), or_none(&ifname), addresses, or_none("")]);
    }
    table(&["NAME", "NETWORK", "INTERFACE", "ADDRESS", "MAC"], rows)
}

/// Formats the detached endpoints, one line with container and network for each.
pub(crate) fn detached(answer: &DetachResponse) -> String {
    let lines = answer.endpoints.iter().map(|view| {
        let endpoint = view.endpoint.clone().unwrap_or_default();
        format!("{} {}\n", endpoint.name, view.network_name)
    });
    lines.collect()
}

/// Formats the containers of a network.
pub(super) fn on_network(endpoints: &[EndpointView]) -> String {
    let rows = endpoints.iter().map(|view| {
        let endpoint = view.endpoint.clone().unwrap_or_default();
        let address = list(&endpoint.addresses);
        let state = view.condition();
        let ports = list(&endpoint.ports);
        [endpoint.name, address, endpoint.mac, view.node_name.clone(), view.vtep.clone(), state, ports]
    });
    table(&["NAME", "ADDRESS", "MAC", "NODE", "VTEP", "STATE", "PORTS"], rows)
}

/// Formats the containers of a node.
pub(super) fn on_node(endpoints: &[EndpointView]) -> String {
    let rows = endpoints.iter().map(|view| {
        let endpoint = view.endpoint.clone().unwrap_or_default();
        let address = list(&endpoint.addresses);
        let state = view.condition();
        let netns = endpoint.sandbox.unwrap_or_default().netns;
        [endpoint.name, view.network_name.clone(), address, endpoint.mac, endpoint.ifname, state, or_none(&netns)]
    });
    table(&["NAME", "NETWORK", "ADDRESS", "MAC", "INTERFACE", "STATE", "NAMESPACE"], rows)
}
