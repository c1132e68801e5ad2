//! Problems of services and of their ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_model::id::{NetworkId, ServiceId};
use pontoon_model::object::{Endpoint, Node};
use pontoon_model::port::{Port, PortMapping};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::{Selector, Term};
use pontoon_model::service::{PublishedPort, VirtualService};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::labels::compare;
use super::projects::{mixture, port_refusal, unready};
use super::table::MAX_BACKENDS;
use crate::cluster::notice::Notice;
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::facts::ContainerFacts;
use crate::containers::workloads::describe;

/// Returns the problems of all services, each with its service if that exists. `is_partial`: the state has the
/// containers of some networks only.
#[doc(hidden)]
pub fn notices(state: &State, facts: &ContainerFacts, is_partial: bool) -> Vec<(Option<ServiceId>, Notice)> {
    let mut found = compare(state).notices;

    let networks: BTreeSet<NetworkId> = state.services.keys().map(|(network, _)| *network).collect();
    for network in networks {
        let knows_containers = !is_partial || state.endpoints_of_network(network).next().is_some();
        let candidates = Candidates::of(state, network, facts, &BTreeSet::new());

        for service in state.services_of(network) {
            let mut problems =
                if knows_containers { backend_problems(state, &candidates, service) } else { Vec::new() };
            problems.extend(service.published.iter().flat_map(|published| port_problems(state, service, published)));

            let subject = format!("service {}", state.full_name(service));
            found.extend(problems.into_iter().map(|problem| (Some(service.id), problem.after(&subject))));
        }
    }
    found
}

/// Returns the problems of a service's backends. Each evidence continues `service NAME`.
fn backend_problems(state: &State, candidates: &Candidates<'_>, service: &VirtualService) -> Vec<Notice> {
    let backends = candidates.backends(service);
    let selector = &service.selector;
    let mut problems = Vec::new();

    // A stopped compose project is no problem, unless outside clients depend on it.
    let is_wanted = !service.declared || !service.published.is_empty() && !backends.is_empty();
    if !is_wanted && !backends.iter().any(|backend| backend.endpoint.is_up()) {
        return problems;
    }

    let best = backends.iter().min_by_key(|backend| backend.state);
    if let Some(best) = best.filter(|best| !best.is_ready()) {
        problems.push(unready(state, "refuses connections until one of its backends is ready", best));
    }
    if backends.is_empty() {
        problems.push(Notice::new(
            format!("refuses connections: the selector {selector} matches no container"),
            "start such a container on the network, or remove the service and create it with another --select",
        ));
    }
    if backends.iter().filter(|backend| backend.is_ready()).count() > MAX_BACKENDS {
        problems.push(Notice::new(format!("uses only its first {MAX_BACKENDS} backends"), "split the service"));
    }

    problems.extend(service.published.iter().filter_map(|published| port_refusal(state, published, &backends)));
    problems.extend(mixture(state, service, &backends));

    if let Some(other) = hidden(candidates, &service.name, selector) {
        let other = describe(state, other.endpoint);
        problems.push(Notice::new(
            format!("hides the name of {other}, which {selector} does not select"),
            "rename one of the two, or make the container match",
        ));
    }
    problems
}

/// Returns the problems of a published port. Each evidence continues `service NAME`.
fn port_problems(state: &State, service: &VirtualService, published: &PublishedPort) -> Vec<Notice> {
    let PublishedPort { port, nodes, addresses, .. } = published;
    let max_hosts = PublishedPort::MAX_HOSTS;

    let blocked_links = state.links_of(service.network).filter(|link| link.taken.contains(port));
    let blocked_nodes = blocked_links.filter_map(|link| state.nodes.get(&link.node));
    let mut problems: Vec<Notice> = blocked_nodes.map(|node| taken_port(state, node, *port)).collect();

    let count = published.selected(state).count();
    if count == 0 {
        problems.push(Notice::new(
            format!("publishes port {port} nowhere: {nodes} matches no node"),
            "see pontoon node ls",
        ));
    } else if count > max_hosts {
        problems.push(Notice::new(
            format!("publishes port {port} on the first {max_hosts} of {count} nodes only"),
            "use pontoon publish add --nodes",
        ));
    }

    for address in addresses.listed() {
        let is_on_every_host = address.is_unspecified() || address.is_loopback();
        if !is_on_every_host && !published.selected(state).any(|node| may_have(node, *address)) {
            problems.push(Notice::new(
                format!("publishes port {port} at {address}, which is in no subnet that its hosts have reported"),
                "if no host has this address, use one from ip address",
            ));
        }
    }
    problems
}

/// Returns the problem of a port that a container or another program has on a node.
fn taken_port(state: &State, node: &Node, port: Port) -> Notice {
    let holder = state.containers_of_node(node.id).find(|endpoint| endpoint.is_up() && has_docker_port(endpoint, port));
    if let Some(holder) = holder {
        return Notice::new(
            format!(
                "does not get port {port} on node {}: container {} has the port through Docker, and loses it to the \
                 service at its next stop",
                node.name, holder.name
            ),
            "remove the port from that container's ports: or -p, or publish another port",
        );
    }

    let list = ShellCommand::new("ss -lnp")
        .value(format!("--{}", port.protocol))
        .option("sport =", format!(":{}", port.number));
    Notice::new(
        format!("does not get port {port} on node {}: another program uses the port", node.name),
        format!("end that program ({list} shows it), or publish another port or a single address"),
    )
}

/// Returns whether a host may have an address. A floating address can come to a host later, so its subnet is enough.
fn may_have(node: &Node, address: IpAddr) -> bool {
    [node.advertise.ip(), node.data_addr].contains(&address)
        || node.routes.iter().any(|route| !route.is_advisory() && route.destination.contains(&address))
}

/// Returns whether Docker's `-p` gives a port of the host to a container. The endpoint lists such ports in the form
/// `0.0.0.0:80-81->80-81/tcp`.
fn has_docker_port(endpoint: &Endpoint, port: Port) -> bool {
    let mut mappings = endpoint.ports.iter().filter_map(|text| text.replace("->", ":").parse::<PortMapping>().ok());
    mappings.any(|mapping| mapping.target_of(port).is_some())
}

/// Returns a running container that has a service's name, but is outside the service.
fn hidden<'a>(candidates: &Candidates<'a>, name: &str, selector: &Selector) -> Option<Backend<'a>> {
    let named = candidates.matching(&Selector(vec![Term::Name(name.to_ascii_lowercase())]));
    named.into_iter().find(|other| other.endpoint.is_up() && !other.is_in(selector))
}

/// Checks that a new service takes its name from no container outside the service. The cluster learns an engine's
/// labels only after a selector uses their keys, so such terms cannot exclude a container yet.
///
/// # Errors
/// When the service would hide a container.
pub fn check_name(state: &State, network: NetworkId, name: &str, selector: &Selector) -> Result<(), Rejection> {
    let known_keys: BTreeSet<&str> = state.services_of(network).flat_map(|service| service.selector.keys()).collect();
    let is_certain = |term: &&Term| match term {
        Term::Label(key, _) => known_keys.contains(key.as_str()),
        Term::Name(_) | Term::Alias(_) => true,
    };
    let certain = Selector(selector.0.iter().filter(is_certain).cloned().collect());

    let facts = ContainerFacts::default();
    let candidates = Candidates::of(state, network, &facts, &BTreeSet::new());

    // The cluster has all labels of a container of `pontoon attach`, so the whole selector counts there.
    let attached = hidden(&candidates, name, selector).filter(|other| other.endpoint.container_id.is_none());
    let Some(other) = attached.or_else(|| hidden(&candidates, name, &certain)) else { return Ok(()) };

    let message = format!("{} has the name {name}, and {selector} does not select it", describe(state, other.endpoint));
    Err(Rejection::new(Reason::ServiceNameTaken, message, format!("use another name, or --select name={name}")))
}
