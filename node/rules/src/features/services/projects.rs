//! Keeps Compose projects apart, although they share a network and the name of a service.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use pontoon_model::object::{Endpoint, Labels, Network};
use pontoon_model::port::PortMapping;
use pontoon_model::service::{PublishedPort, VirtualService};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;
use pontoon_proto::value::trimmed;

use crate::cluster::notice::Notice;
use crate::containers::candidates::{Backend, with_last_resort};
use crate::containers::compose;
use crate::containers::labels::keys::{PUBLISH_LABEL, PUBLISH_NETWORK_LABEL, SERVICE_LABEL};
use crate::containers::labels::lists;
use crate::containers::published::lost_ports;
use crate::containers::workloads::{describe, on_all_networks};

/// Cure for a service or a port without a ready backend.
const BACKENDS_CURE: &str = "make a backend ready; pontoon service inspect shows the state of each one";

/// Returns the networks that may carry a container's ports, the best one first. On a network outside the container's
/// project, a second project can share the port, as in a blue-green deployment.
pub(super) fn port_networks<'a>(state: &'a State, endpoint: &'a Endpoint, labels: &Labels) -> Vec<&'a Network> {
    let project = compose::project(labels);
    let mut networks = networks_of(state, endpoint);

    networks.retain(|network| may_carry_ports(network, labels));
    networks.sort_by_key(|network| {
        let is_private = project.is_some() && compose::project(&network.labels) == project;
        (is_private, Reverse(network.subnets.len()), &network.name)
    });
    networks
}

/// Returns the networks of a container. An engine lists a container on all its networks before the first endpoint
/// exists.
pub(super) fn networks_of<'a>(state: &'a State, endpoint: &'a Endpoint) -> Vec<&'a Network> {
    let attached: BTreeSet<_> = on_all_networks(state, endpoint).map(|own| own.network).collect();
    let is_listed = |network: &Network| {
        let Some(in_engine) = state.engine_networks.get(&(network.id, endpoint.node)) else { return false };
        in_engine.containers.iter().any(|listed| Some(&listed.id) == endpoint.container_id.as_ref())
    };

    state.networks.values().filter(|network| attached.contains(&network.id) || is_listed(network)).collect()
}

/// Returns whether [`PUBLISH_NETWORK_LABEL`] is missing, or has a network's name in Docker or in the compose file.
pub(super) fn may_carry_ports(network: &Network, labels: &Labels) -> bool {
    let Some(wanted) = labels.get(PUBLISH_NETWORK_LABEL).map(|name| trimmed(name)) else { return true };

    network.name == wanted
        || compose::project(labels).is_some_and(|project| network.name == format!("{project}_{wanted}"))
}

/// Returns the backends behind a port. A port from a label leaves out the projects that have not asked for the port.
pub(crate) fn behind_port<'a>(published: &PublishedPort, backends: &[Backend<'a>]) -> Vec<Backend<'a>> {
    let asking_projects = projects_with_port(published, backends);
    if asking_projects.is_empty() && !published.declared {
        return backends.to_vec();
    }

    // Other hosts know the project only of a container with the service's label.
    let is_foreign = |backend: &Backend<'_>| {
        backend.labels.contains_key(SERVICE_LABEL)
            && compose::project(backend.labels).is_some_and(|project| !asking_projects.contains(project))
    };
    with_last_resort(backends.iter().filter(|backend| !is_foreign(backend)).copied().collect())
}

/// Returns the Compose projects whose labels ask for a published port with its target.
fn projects_with_port<'a>(published: &PublishedPort, backends: &[Backend<'a>]) -> BTreeSet<&'a str> {
    // The replicas of a project have the same label, and the set lets that label be parsed once.
    let lists_of_projects: BTreeSet<(&str, &String)> = backends
        .iter()
        .filter(|backend| !lost_ports(backend.labels).contains(&published.port))
        .filter_map(|backend| compose::project(backend.labels).zip(backend.labels.get(PUBLISH_LABEL)))
        .collect();

    let has_port = |list: &str| {
        let mut mappings = lists::parse(list, str::parse::<PortMapping>).into_iter().flatten();
        mappings.any(|mapping| mapping.target_of(published.port) == Some(published.target))
    };
    lists_of_projects.into_iter().filter(|(_, list)| has_port(list)).map(|(project, _)| project).collect()
}

/// Returns the reason why a port refuses connections although its service has a ready backend.
pub(crate) fn port_refusal(state: &State, published: &PublishedPort, backends: &[Backend<'_>]) -> Option<Notice> {
    let best = behind_port(published, backends).into_iter().min_by_key(|backend| backend.state)?;
    if best.is_ready() || !backends.iter().any(Backend::is_ready) {
        return None;
    }

    let refusal =
        format!("refuses connections to port {} until a backend of that port's project is ready", published.port);
    Some(unready(state, &refusal, &best))
}

/// Returns the warning about a `refusal` that lasts until a backend is ready.
pub(super) fn unready(state: &State, refusal: &str, best: &Backend<'_>) -> Notice {
    let Notice { evidence: reason, cure: advice } = best.notice();
    let cure = if advice.is_empty() { BACKENDS_CURE.to_owned() } else { format!("{advice}; {BACKENDS_CURE}") };

    Notice::new(format!("{refusal}, and the best one is {}: {reason}", describe(state, best.endpoint)), cure)
}

/// Returns the command after which several projects may share a service and its ports.
pub(super) fn sharing_command(state: &State, service: &VirtualService) -> Option<ShellCommand> {
    let command = ShellCommand::new("pontoon service create").arg(&service.name);
    Some(command.option("--network", &state.networks.get(&service.network)?.name).option("--select", &service.selector))
}

/// Returns the warning about a declared service with running containers of several projects.
pub(super) fn mixture(state: &State, service: &VirtualService, backends: &[Backend<'_>]) -> Option<Notice> {
    let running = backends.iter().filter(|backend| backend.endpoint.is_up());
    let projects: BTreeSet<&str> = running.filter_map(|backend| compose::project(backend.labels)).collect();
    if !service.declared || projects.len() < 2 {
        return None;
    }

    let names: Vec<String> = projects.iter().map(|project| format!("{project:?}")).collect();
    let confirm = sharing_command(state, service)?;

    Some(Notice::new(
        format!("mixes the Compose projects {}", names.join(", ")),
        format!("give each project its own value of {SERVICE_LABEL}, or keep the mixture with {confirm}"),
    ))
}
