//! The leader turns the labels of containers into services and ports.

mod ports;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_model::command::Command;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::port::Port;
use pontoon_model::service::{CreateService, RemoveService, VirtualService};
use pontoon_model::state::{ObjectKey, State};
use pontoon_proto::ShellCommand;

use self::ports::Request;
use super::holders::Ports;
use super::projects::{may_carry_ports, port_networks};
use crate::cluster::notice::Notice;
use crate::containers::compose;
use crate::containers::declarations::{Comparison, Declarations, GRACE};
use crate::containers::labels::keys::{PUBLISH_NETWORK_LABEL, SERVICE_LABEL};
use crate::containers::labels::meaning::{Parsed, parse, selector_of_service};
use crate::containers::published::lost_ports;
use crate::containers::workloads::{describe, labelled, on_all_networks};

/// Describes a container whose label declares a service of this name.
pub fn declarer(state: &State, service: &VirtualService) -> Option<String> {
    let declares = |(endpoint, labels): &(&Endpoint, &Labels)| {
        endpoint.network == service.network && labels.get(SERVICE_LABEL) == Some(&service.name)
    };
    labelled(state).into_iter().find(declares).map(|(endpoint, _)| describe(state, endpoint))
}

/// Compares the labels of all containers, running or stopped, with the services.
pub fn declarations(state: &State) -> Declarations {
    compare(state).into_declarations()
}

/// Returns the [`declarations`] with the evidence and the cure of each warning.
pub(super) fn compare(state: &State) -> Comparison {
    let services: BTreeMap<_, _> =
        state.services.values().map(|service| ((service.network, service.name.as_str()), service)).collect();
    let mut found = Comparison::default();
    let mut declared = BTreeSet::new();
    let mut requests = BTreeMap::<Port, Vec<Request<'_>>>::new();
    let mut lost = Vec::new();
    let holders = Ports::of(state);

    for (endpoint, labels) in labelled(state) {
        let Parsed { service: name, ports, problems } = parse(labels);
        let service = name.and_then(|name| services.get(&(endpoint.network, name)).copied());
        for wrong in &problems {
            found.warn(state, endpoint, service, Notice::new(wrong.to_string(), &wrong.hint));
        }

        let Some(name) = name else { continue };
        if compose::is_job(&endpoint.aliases, labels) {
            continue;
        }

        let is_first = declared.insert((endpoint.network, name));
        let Some(service) = service else {
            if is_first {
                found.commands.push((creation(endpoint.network, name), Duration::ZERO));
            }
            continue;
        };

        if !service.selector.matches(&endpoint.name, &endpoint.aliases, labels) {
            found.warn(state, endpoint, Some(service), not_selected(state, service));
        } else if found.check_port_network(state, endpoint, labels) {
            let recorded = lost_ports(labels);
            for port in ports {
                let is_lost = recorded.contains(&port.port) || holders.is_taken_over(endpoint.id, port.port);
                let list = if is_lost { &mut lost } else { requests.entry(port.port).or_default() };
                list.push(Request { endpoint, labels, service, port });
            }
        }
    }

    for (key, service) in &services {
        if service.is_only_declared() && !declared.contains(key) {
            let removal = RemoveService { network: service.network, service: service.id, declared: true };
            found.commands.push((Command::RemoveService(removal), GRACE));
        }
    }

    found.add_ports(state, requests, lost);
    found
}

/// Publishes the ports of node `me`'s labels in its view, as the leader will. Returns the keys of the changed objects.
pub fn anticipate_ports(view: &mut State, me: NodeId) -> BTreeSet<ObjectKey> {
    let mut changed = BTreeSet::new();

    // A port leaves its old service in the first round, and reaches its new service in the second.
    for _ in 0..2 {
        for (command, grace) in compare(view).commands {
            if grace.is_zero() && may_anticipate(view, me, &command) {
                changed.extend(view.anticipate(&command));
            }
        }
    }
    changed
}

/// Returns whether node `me` applies a command before the log. The labels of other hosts may be outdated, and open nothing.
fn may_anticipate(view: &State, me: NodeId, command: &Command) -> bool {
    match command {
        Command::UnpublishPorts(_) => true,
        Command::PublishPorts(new) => {
            let workloads = view.reported_endpoints(new.network, me).filter_map(|own| view.workload(own));
            let own: BTreeSet<Port> =
                workloads.flat_map(|workload| parse(&workload.labels).ports).map(|requested| requested.port).collect();
            new.ports.iter().all(|published| own.contains(&published.port))
        }
        _ => false,
    }
}

/// Returns the command that creates the service of a label.
fn creation(network: NetworkId, name: &str) -> Command {
    Command::CreateService(CreateService {
        network,
        name: name.to_owned(),
        selector: selector_of_service(name),
        addresses: Vec::new(),
        sticky: false,
        declared: true,
    })
}

/// Returns the warning for a container whose label names a service that does not select the container.
fn not_selected(state: &State, service: &VirtualService) -> Notice {
    let name = state.full_name(service);
    let selector = &service.selector;
    let remove = ShellCommand::new("pontoon service rm").arg(&name);

    Notice::new(
        format!("label {SERVICE_LABEL} has no effect: service {name} selects {selector}"),
        format!("change the label, or run {remove}"),
    )
}

impl Comparison {
    /// Returns whether the network of an endpoint may carry the container's ports. Warns if no network may.
    fn check_port_network(&mut self, state: &State, endpoint: &Endpoint, labels: &Labels) -> bool {
        if state.networks.get(&endpoint.network).is_none_or(|network| may_carry_ports(network, labels)) {
            return true;
        }

        // A container gets one warning, not one for each of its networks.
        let is_first = on_all_networks(state, endpoint).all(|other| other.id >= endpoint.id);
        if is_first && endpoint.is_placed() && port_networks(state, endpoint, labels).is_empty() {
            let notice = Notice::new(
                format!("label {PUBLISH_NETWORK_LABEL} names none of its Pontoon networks, so its ports stay closed"),
                "use a name from pontoon network ls, or remove the label",
            );
            self.warn(state, endpoint, None, notice);
        }
        false
    }
}
