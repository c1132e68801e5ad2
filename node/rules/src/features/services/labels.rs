//! Labels of containers: each node reports the labels, and the leader turns the labels into services and ports.

mod ports;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_model::command::{BALANCING, Command};
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::port::{Port, PortMapping};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::selector::{Selector, Term};
use pontoon_model::state::State;
use pontoon_model::virtual_service::{CreateService, PublishedPort, RemoveService, VirtualService};
use pontoon_model::workload::Workload;
use pontoon_proto::ShellCommand;
use pontoon_proto::value::{keyword, trimmed};

use self::ports::Wish;
use super::projects::{PUBLISH_NETWORK_LABEL, may_carry_ports, port_networks};
use super::warnings::describe;
use super::{RunningContainer, Warning};
use crate::containers::compose;
use crate::containers::labels::keys::{KeyPlace, PREFIX};
use crate::containers::labels::{limits, lists};
use crate::features::movable::{self, MOVABLE_LABEL};
use crate::features::policy::{ALLOW_LABEL, label};

/// Label that declares a service, and makes the container a backend.
pub const SERVICE_LABEL: &str = "pontoon.service";
/// Label that publishes ports of the container's service.
pub const PUBLISH_LABEL: &str = "pontoon.publish";

/// Time for which a declared address stays after its last container, so that a deployment keeps the address.
pub(crate) const GRACE: Duration = Duration::from_secs(600);

/// Labels of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerLabels {
    /// Labels that count.
    pub effective: Labels,
    /// Keys of Pontoon's labels that may come from the image. An image must not publish a port on every host.
    pub inherited: Vec<String>,
}

impl ContainerLabels {
    /// Sorts out Pontoon's labels that are empty, or that `is_inherited` reports.
    pub fn new(mut effective: Labels, is_inherited: impl Fn(&str, &str) -> bool) -> Self {
        effective.retain(|key, value| !key.starts_with(PREFIX) || !trimmed(value).is_empty());
        let inherited = effective.extract_if(.., |key, value| key.starts_with(PREFIX) && is_inherited(key, value));
        let inherited = inherited.map(|(key, _)| key).collect();

        for (key, value) in &mut effective {
            *value = match key.as_str() {
                SERVICE_LABEL => keyword(value).replace(['\r', '\n', '\t'], " "),
                PUBLISH_LABEL => lists::list_on_one_line(value, str::parse::<PortMapping>),
                MOVABLE_LABEL => lists::list_on_one_line(value, movable::parse_address),
                ALLOW_LABEL => lists::rules_on_one_line(value),
                _ => continue,
            };
        }

        // A label with nothing but comments is empty by now.
        effective.retain(|key, value| !key.starts_with(PREFIX) || !value.is_empty());
        Self { effective, inherited }
    }

    /// Returns whether any of these labels is Pontoon's.
    pub fn concern_pontoon(labels: &Labels) -> bool {
        labels.keys().any(|key| key.starts_with(PREFIX))
    }
}

/// Returns the keys of the labels that the selectors on each network use.
fn used_keys(state: &State) -> BTreeMap<NetworkId, BTreeSet<String>> {
    let mut used = BTreeMap::<_, BTreeSet<_>>::new();
    let mut add = |network, keys: &mut dyn Iterator<Item = &str>| {
        used.entry(network).or_default().extend(keys.map(str::to_owned))
    };
    state.services.values().for_each(|service| add(service.network, &mut service.selector.keys()));
    state.movables.values().for_each(|movable| add(movable.network, &mut movable.selector.keys()));
    state.rules.values().for_each(|rule| add(rule.network, &mut rule.from.keys().chain(rule.to.keys())));
    let labels = state.workloads.values().filter_map(|of| Some((of.network, of.labels.get(ALLOW_LABEL)?)));
    for (network, text) in labels.collect::<BTreeSet<_>>() {
        label::parse(text).flatten().for_each(|(clients, _)| add(network, &mut clients.keys()));
    }
    used
}

/// Returns the workloads that node `me` must report, and notes about labels without effect.
pub fn reports(
    state: &State,
    me: NodeId,
    running: &BTreeMap<String, RunningContainer>,
) -> (Vec<Workload>, BTreeSet<String>) {
    let (used, mut reports, mut notes) = (used_keys(state), Vec::new(), BTreeSet::new());
    for (engine_id, RunningContainer { id, name, aliases, labels, stopping, .. }) in running {
        let is_known = |endpoint: &&Endpoint| endpoint.container_id.as_ref() == Some(id);
        let Some(endpoint) = state.endpoint_of_engine(me, engine_id).filter(is_known) else { continue };
        notes.extend(labels.inherited.iter().map(|key| {
            format!(
                "label {key:?} of container {name} declares nothing, because it may come from the image: remove the \
                 label from the image, or give the container another or an empty value"
            )
        }));
        let is_needed =
            |key: &str| key.starts_with(PREFIX) || used.get(&endpoint.network).is_some_and(|keys| keys.contains(key));
        let needed = labels.effective.iter().filter(|(key, _)| is_needed(key));
        let mut needed: Labels = needed.map(|(key, value)| (key.clone(), value.clone())).collect();
        add_compose_labels(&mut needed, &labels.effective);
        notes.extend(limits::cut_to_fit(name, &mut needed));
        if let Err(refused) = check_level(state, name, &needed) {
            notes.insert(format!("{refused}, so no label of the container counts; {}", refused.hint));
            needed.clear();
        }
        let selects = |service: &VirtualService| service.selector.matches(name, aliases, &needed);
        let stopping = *stopping && state.services_of(endpoint.network).any(selects);
        let workload = Workload::of(endpoint, needed, stopping);
        if state.workloads.get(&(endpoint.network, endpoint.id)).map_or(!workload.is_empty(), |old| *old != workload) {
            reports.push(workload);
        }
    }
    (reports, notes)
}

/// Adds the labels by which other hosts tell the projects of a service apart, and a job from a backend.
fn add_compose_labels(needed: &mut Labels, all: &Labels) {
    let project = needed.contains_key(SERVICE_LABEL).then_some(compose::PROJECT);
    let one_off = (!needed.is_empty() && compose::is_one_off(all)).then_some([compose::ONE_OFF, compose::SERVICE]);

    for key in project.into_iter().chain(one_off.into_iter().flatten()) {
        needed.extend(all.get(key).map(|value| (key.to_owned(), value.clone())));
    }
}

fn check_level(state: &State, container: &str, labels: &Labels) -> Result<(), Rejection> {
    if labels.is_empty() || state.has_level(BALANCING) {
        return Ok(());
    }
    let older = state.nodes.values().filter(|node| node.feature_level < BALANCING).map(|node| node.name.as_str());
    let message = format!("the labels of container {container} have no effect while a node lacks services");
    let hint = format!("upgrade pontoond on {}", older.collect::<Vec<_>>().join(", "));
    Err(Rejection::new(Reason::FeatureLevelTooLow, message, hint))
}

/// Checks the labels of a new container.
///
/// # Errors
/// When the cluster cannot store the labels, or one of Pontoon's labels is malformed.
pub fn check_labels(state: &State, container: &str, labels: &Labels) -> Result<(), Rejection> {
    Workload::check_labels(container, labels)?;
    check_level(state, container, labels)?;
    parse(labels).problems.into_iter().next().map_or(Ok(()), Err)
}

/// Meaning of the labels of one container.
#[derive(Default)]
struct Parsed<'a> {
    service: Option<&'a str>,
    ports: Vec<PublishedPort>,
    problems: Vec<Rejection>,
}

fn parse(labels: &Labels) -> Parsed<'_> {
    let mut parsed = Parsed::default();
    for (key, value) in labels.iter().filter(|(key, _)| key.starts_with(PREFIX)) {
        let mut refuse = |why: &str, hint: &str| {
            parsed.problems.push(Rejection::new(Reason::InvalidLabel, format!("label {key}: {why}"), hint));
        };
        match key.as_str() {
            SERVICE_LABEL => match VirtualService::check_name(value) {
                Ok(()) => parsed.service = Some(value),
                Err(wrong) => refuse(&wrong.message, &wrong.hint),
            },
            PUBLISH_LABEL if !labels.contains_key(SERVICE_LABEL) => {
                refuse("only a service has published ports", "add the label pontoon.service=NAME");
            }
            PUBLISH_LABEL => {
                let mut mappings = Vec::new();
                for mapping in lists::parse(value, str::parse) {
                    match mapping {
                        Ok(mapping) => mappings.push(mapping),
                        Err(wrong) => refuse(&wrong.message, &wrong.hint),
                    }
                }
                parsed.ports = PublishedPort::of_mappings(&mappings, &Selector::default(), true);
                if parsed.ports.len() > PortMapping::MAX_PORTS {
                    let why = format!("{} ports are too many, so none is published", parsed.ports.len());
                    refuse(&why, &format!("use {} at most", PortMapping::MAX_PORTS));
                    parsed.ports.clear();
                }
            }
            PUBLISH_NETWORK_LABEL if labels.contains_key(PUBLISH_LABEL) => {}
            PUBLISH_NETWORK_LABEL => refuse("the container publishes no port", "add the label pontoon.publish=PORT"),
            ALLOW_LABEL => label::parse(value).filter_map(Result::err).for_each(|of| refuse(&of.message, &of.hint)),
            MOVABLE_LABEL => movable::parse(value).filter_map(Result::err).for_each(|of| refuse(&of.message, &of.hint)),
            _ => refuse("the key is unknown for a container", &KeyPlace::Container.cure(key)),
        }
    }
    parsed
}

/// Returns the containers with labels: running containers first, then the oldest first.
pub(crate) fn labelled(state: &State) -> Vec<(&Endpoint, &Labels)> {
    let endpoints = state.workloads.keys().filter_map(|(_, id)| state.endpoints.get(id));
    let mut all: Vec<_> =
        endpoints.filter_map(|endpoint| Some((endpoint, &state.workload(endpoint)?.labels))).collect();
    all.sort_by_key(|(endpoint, _)| (!endpoint.is_up(), endpoint.created, endpoint.id));
    all
}

/// Returns all endpoints of an endpoint's container.
pub(crate) fn on_all_networks<'a>(state: &'a State, endpoint: &'a Endpoint) -> impl Iterator<Item = &'a Endpoint> {
    let all =
        endpoint.sandbox().into_iter().flat_map(|sandbox| state.endpoints_of_sandbox(endpoint.node, &sandbox.key));
    [endpoint].into_iter().chain(all.filter(|other| other.id != endpoint.id))
}

/// Describes a container whose label declares a service of this name.
pub fn declarer(state: &State, service: &VirtualService) -> Option<String> {
    let declares = |(endpoint, labels): &(&Endpoint, &Labels)| {
        endpoint.network == service.network && labels.get(SERVICE_LABEL) == Some(&service.name)
    };
    labelled(state).into_iter().find(declares).map(|(endpoint, _)| describe(state, endpoint))
}

/// Difference between the labels and the cluster's services.
#[derive(Debug, Default)]
pub struct Declarations {
    /// Commands, each with the time for which the command must be due before the leader proposes it.
    pub commands: Vec<(Command, Duration)>,
    /// Labels without effect.
    pub warnings: Vec<Warning>,
}

/// Compares the labels of all containers, running or stopped, with the services.
pub fn declarations(state: &State) -> Declarations {
    let services: BTreeMap<_, _> = state.services.values().map(|of| ((of.network, of.name.as_str()), of)).collect();
    let (mut found, mut declared) = (Declarations::default(), BTreeSet::new());
    let mut wishes = BTreeMap::<Port, Vec<Wish<'_>>>::new();
    for (endpoint, labels) in labelled(state) {
        let Parsed { service: name, ports, problems } = parse(labels);
        let service = name.and_then(|name| services.get(&(endpoint.network, name)).copied());
        problems.iter().for_each(|wrong| found.warn(state, endpoint, service, &format!("{wrong}; {}", wrong.hint)));
        let Some(name) = name.filter(|_| !compose::is_job(&endpoint.aliases, labels)) else {
            continue;
        };
        let is_first = declared.insert((endpoint.network, name));
        match service {
            None => found.commands.extend(is_first.then(|| (creation(endpoint.network, name), Duration::ZERO))),
            Some(service) if service.selector.matches(&endpoint.name, &endpoint.aliases, labels) => {
                if found.check_port_network(state, endpoint, labels) {
                    for port in ports {
                        wishes.entry(port.port).or_default().push(Wish { endpoint, labels, service, port });
                    }
                }
            }
            Some(other) => {
                let (name, selector) = (state.full_name(other), &other.selector);
                let remove = ShellCommand::new("pontoon service rm").arg(&name);
                let text = format!(
                    "label {SERVICE_LABEL} has no effect: service {name} selects {selector}; change the label, or run {remove}"
                );
                found.warn(state, endpoint, service, &text);
            }
        }
    }
    for (_, unused) in services.iter().filter(|(key, service)| service.is_only_declared() && !declared.contains(key)) {
        let removal = RemoveService { network: unused.network, service: unused.id, declared: true };
        found.commands.push((Command::RemoveService(removal), GRACE));
    }
    found.add_ports(state, wishes);
    found
}

fn creation(network: NetworkId, name: &str) -> Command {
    let selector = Selector(vec![Term::Label(SERVICE_LABEL.to_owned(), Some(name.to_owned()))]);
    let name = name.to_owned();
    Command::CreateService(CreateService {
        network,
        name,
        selector,
        addresses: Vec::new(),
        sticky: false,
        declared: true,
    })
}

impl Declarations {
    pub(crate) fn warn(&mut self, state: &State, endpoint: &Endpoint, service: Option<&VirtualService>, text: &str) {
        let text = format!("{}: {text}", describe(state, endpoint));
        self.warnings.extend(endpoint.is_up().then(|| Warning { service: service.map(|service| service.id), text }));
    }

    /// Returns whether the network of an endpoint may carry the container's ports. Warns if no network may.
    fn check_port_network(&mut self, state: &State, endpoint: &Endpoint, labels: &Labels) -> bool {
        if state.networks.get(&endpoint.network).is_none_or(|network| may_carry_ports(network, labels)) {
            return true;
        }

        let is_first = on_all_networks(state, endpoint).all(|other| other.id >= endpoint.id);
        if is_first && endpoint.is_placed() && port_networks(state, endpoint, labels).is_empty() {
            let text = format!(
                "label {PUBLISH_NETWORK_LABEL} names none of its Pontoon networks, so its ports stay closed; use a name \
                 from pontoon network ls, or remove the label"
            );
            self.warn(state, endpoint, None, &text);
        }
        false
    }
}
