//! `pontoon ps`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_proto::short_name;
use pontoon_proto::v1::{BackendState, ContainerDescription, Health, LeaseState, LeaseView, ServiceView};
use serde::Serialize;

use super::service::port_ranges;
use super::{Listing, NONE, ago, container, docker_labels, docker_time, list, or_none, quoted};
use crate::args::{Facts, label_facts, lists};

/// Number of a container's exposed ports that the cluster stores.
const MAX_EXPOSED: usize = 64;

/// Containers of all hosts.
#[derive(Debug, Serialize)]
pub(crate) struct Listed {
    /// Containers, by name and node.
    pub(crate) containers: Vec<Container>,
}

/// A container with its networks.
#[derive(Debug, Serialize)]
pub(crate) struct Container {
    /// Name of the container.
    pub(crate) name: String,
    node: String,
    state: String,
    /// Addresses, by the name of the network.
    networks: BTreeMap<String, Vec<String>>,
    /// Result of the health check: `none` without a check, and `unknown` on a dead host.
    health: String,
    services: Vec<Selection>,
    /// The engine's id. Empty without an engine, and if the host has not answered, as is the image.
    id: String,
    image: String,
    /// Creation time, in milliseconds since the Unix epoch. Without the host's answer, the age of an address stands in.
    created_ms: u64,
    /// Ports of `-p`, and then the published ports of the container's services.
    ports: Vec<String>,
    /// The other facts from the container's host, with the labels that the filters and the template name.
    #[serde(skip)]
    described: ContainerDescription,
}

impl Container {
    /// Returns a container without its networks and services.
    fn new(view: &LeaseView, state: String, described: ContainerDescription) -> Self {
        let ContainerDescription { id, image, created_ms, ports, .. } = described.clone();
        let lease = view.lease.clone().unwrap_or_default();

        Self {
            name: container(&lease.name),
            node: view.node_name.clone(),
            state,
            networks: BTreeMap::new(),
            health: health(view),
            services: Vec::new(),
            id,
            image,
            created_ms: if created_ms == 0 { lease.since_ms } else { created_ms },
            ports,
            described,
        }
    }

    /// Returns Pontoon's state without the health.
    fn bare_state(&self) -> &str {
        self.state.split(" (").next().unwrap_or_default()
    }

    /// Returns Docker's word for the state. Without Docker's answer, the word follows from Pontoon's state.
    fn docker_state(&self) -> &str {
        match self.bare_state() {
            _ if !self.described.state.is_empty() => &self.described.state,
            "pending" => "created",
            "active" | "waiting" => "running",
            "stopped" => "exited",
            _ => "unknown",
        }
    }

    /// Returns Docker's status. Without Docker's answer, the status lacks the duration and the exit code.
    fn docker_status(&self) -> String {
        match (self.docker_state(), self.health.as_str()) {
            _ if !self.described.status.is_empty() => self.described.status.clone(),
            ("running", "starting") => "Up (health: starting)".to_owned(),
            ("running", health @ ("healthy" | "unhealthy")) => format!("Up ({health})"),
            ("running", _) => "Up".to_owned(),
            ("created", _) => "Created".to_owned(),
            ("exited", _) => "Exited".to_owned(),
            _ => format!("Unknown ({})", self.state),
        }
    }

    /// Returns the values for `--filter`.
    pub(crate) fn facts(&self) -> Facts {
        let ContainerDescription { labels, status, image_id, exposed_ports, .. } = &self.described;
        let exit_code = status.strip_prefix("Exited (").and_then(|rest| rest.split(')').next());

        let mut facts = label_facts(labels);
        facts.extend([
            ("ancestor", self.image.clone()),
            ("ancestor", image_id.clone()),
            ("health", self.health.clone()),
            ("id", self.id.clone()),
            ("image", self.image.clone()),
            ("name", self.name.clone()),
            ("node", self.node.clone()),
            ("state", self.bare_state().replace(' ', "-")),
            ("status", self.docker_state().to_owned()),
        ]);
        facts.extend(exit_code.map(|code| ("exited", code.to_owned())));
        facts.extend(self.networks.keys().map(|name| ("network", name.clone())));
        facts.extend(self.services.iter().map(|service| ("service", service.name.clone())));
        facts.extend(exposed_ports.iter().map(|port| ("expose", port.clone())));
        facts.extend(self.ports.iter().filter_map(|mapping| mapping_facts(mapping)).flatten());
        facts
    }

    /// Returns whether the cluster may know only a part of the exposed ports.
    pub(crate) fn may_expose_more(&self) -> bool {
        self.described.exposed_ports.len() >= MAX_EXPOSED
    }

    /// Returns the exposed ports to which no mapping leads, with adjacent ports as a range.
    fn only_exposed(&self) -> Vec<String> {
        let mapped = self.ports.iter().filter_map(|mapping| mapping_facts(mapping)?.into_iter().next());
        let mapped = Vec::from_iter(mapped.filter_map(|(_, ports)| span(&ports)));
        let is_mapped = |(protocol, port, _): &Span| {
            mapped.iter().any(|(other, first, last)| other == protocol && (first..=last).contains(&port))
        };

        let mut spans = Vec::<Span>::new();
        for next in self.described.exposed_ports.iter().filter_map(|port| span(port)).filter(|own| !is_mapped(own)) {
            match spans.last_mut() {
                Some((protocol, _, last)) if *protocol == next.0 && *last + 1 == next.1 => *last = next.1,
                _ => spans.push(next),
            }
        }

        let texts = spans.iter().map(|(protocol, first, last)| match first == last {
            true => format!("{first}/{protocol}"),
            false => format!("{first}-{last}/{protocol}"),
        });
        texts.chain(self.may_expose_more().then(|| "…".to_owned())).collect()
    }

    /// Returns the cells for [`lists::CONTAINERS`].
    fn cells(&self, now: Timestamp, has_whole_id: bool) -> Vec<String> {
        let Self { name, node, state, networks, health, services, id, image, created_ms, .. } = self;
        let ports = [self.only_exposed(), self.ports.clone()].concat();
        let names: Vec<String> = networks.keys().map(|name| quoted(name)).collect();
        let addresses: Vec<String> = networks.values().flatten().cloned().collect();
        let services: Vec<String> = services.iter().map(Selection::text).collect();
        let health = if health == "none" { NONE } else { health }.to_owned();
        let age = ago(*created_ms, now);

        let place = [name.clone(), node.clone(), state.clone(), list(&names), list(&addresses)];
        let details = [health, list(&services), or_none(image), age.clone(), list(&ports)];
        let id = if has_whole_id { id.clone() } else { container(id) };
        let extras = [id, name.clone(), self.docker_status(), docker_time(*created_ms), age];
        let labels = docker_labels(&self.described.labels);
        let more = [self.docker_state().to_owned(), state.clone(), names.join(","), labels];
        place.into_iter().chain(details).chain(extras).chain(more).collect()
    }
}

/// Protocol, first port and last port.
type Span = (String, u32, u32);

/// Parses `80/tcp` or `8000-8080/tcp`.
fn span(text: &str) -> Option<Span> {
    let (numbers, protocol) = text.split_once('/')?;
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    Some((protocol.to_owned(), first.parse().ok()?, last.parse().ok()?))
}

/// Returns the facts for both sides of `0.0.0.0:8080->80/tcp`, or of a service's `443:8443/tcp`.
fn mapping_facts(mapping: &str) -> Option<Facts> {
    let (ports, protocol) = mapping.rsplit_once('/')?;
    let ports = ports.replace("->", ":");

    // The address, if there is one, comes first.
    let sides = ["expose", "publish"].into_iter().zip(ports.rsplit(':'));
    Some(sides.map(|(key, numbers)| (key, format!("{numbers}/{protocol}"))).collect())
}

/// A service that selects a container.
#[derive(Debug, Serialize)]
struct Selection {
    name: String,
    network: String,
    /// State of the container as a backend.
    state: String,
    /// Published ports of the service.
    #[serde(skip)]
    ports: Vec<String>,
}

impl Selection {
    /// Returns the services of each endpoint.
    fn by_endpoint(services: &[ServiceView]) -> BTreeMap<u64, Vec<Self>> {
        let mut found = BTreeMap::<u64, Vec<Self>>::new();
        for view in services {
            let Some(service) = &view.service else { continue };
            let ports = port_ranges(&service.published);
            for backend in &view.backends {
                found.entry(backend.endpoint).or_default().push(Self {
                    name: service.name.clone(),
                    network: view.network_name.clone(),
                    state: short_name::<BackendState>(backend.state),
                    ports: ports.clone(),
                });
            }
        }
        found
    }

    fn text(&self) -> String {
        let Self { name, state, .. } = self;
        if state == "ready" { name.clone() } else { format!("{name} ({})", state.replace('_', " ")) }
    }
}

/// Identity of a row. The order of the fields is the order of the rows.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RowKey {
    /// Name of the container.
    name: String,
    /// Name of the node.
    node: String,
    /// State of the leases, as the number of a [`LeaseState`].
    lease_state: i32,
}

/// Returns the value of [`Container::health`].
fn health(view: &LeaseView) -> String {
    match view.health {
        health if health == i32::from(Health::Unspecified) => "none".to_owned(),
        _ if view.node_down => "unknown".to_owned(),
        health => short_name::<Health>(health),
    }
}

/// Returns a lease without the health that no check has found. The cluster counts each container as `starting` until its
/// engine has described it, and a paused container as `unhealthy`.
fn without_assumed_health(view: &LeaseView, described: &ContainerDescription) -> LeaseView {
    let is_running = view.lease.iter().any(|lease| lease.state() == LeaseState::Active);
    let is_new = view.health() == Health::Starting && (!is_running || described.lacks_health_check);
    let is_assumed = is_new || described.state == "paused";

    LeaseView { health: if is_assumed { Health::Unspecified.into() } else { view.health }, ..view.clone() }
}

impl Listed {
    /// Groups leases by their containers. With `all`, stopped containers are included.
    pub(crate) fn of(
        leases: &[LeaseView],
        services: &[ServiceView],
        descriptions: &[ContainerDescription],
        all: bool,
    ) -> Self {
        let mut containers = BTreeMap::new();
        let mut selections = Selection::by_endpoint(services);
        let descriptions = BTreeMap::from_iter(descriptions.iter().map(|own| ((&own.node_name, &own.name), own)));

        for view in leases.iter().filter(|view| !view.host) {
            let Some(lease) = &view.lease else { continue };
            let described = descriptions.get(&(&view.node_name, &lease.name)).copied().cloned().unwrap_or_default();
            let view = without_assumed_health(view, &described);
            let state = match lease.state() {
                LeaseState::Active | LeaseState::Pending => view.condition(),
                LeaseState::Kept if all => "stopped".to_owned(),
                _ => continue,
            };

            let key = RowKey { name: container(&lease.name), node: view.node_name.clone(), lease_state: lease.state };
            let row = containers.entry(key).or_insert_with(|| Container::new(&view, state, described));
            row.networks.entry(view.network_name.clone()).or_default().push(lease.address.clone());

            // An endpoint has a lease for each family. The first lease takes the services, so that they appear once.
            for selection in selections.remove(&lease.endpoint).unwrap_or_default() {
                row.ports.extend(selection.ports.iter().filter(|_| lease.state() != LeaseState::Kept).cloned());
                row.services.push(selection);
            }
        }

        Self { containers: containers.into_values().collect() }
    }

    /// Formats the containers.
    pub(crate) fn listing(&self, now: Timestamp, has_whole_ids: bool) -> Listing {
        let rows = self.containers.iter().map(|container| container.cells(now, has_whole_ids));
        Listing::new(lists::CONTAINERS, rows, self.containers.iter().map(|container| container.name.clone()))
            .with_labels(self.containers.iter().map(|container| container.described.labels.clone()))
    }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::{BackendView, Lease, VirtualService};

    use super::*;

    #[test]
    fn a_container_has_one_row_for_all_its_networks() {
        let mut leases = [
            ("web", "edge", "10.0.0.2", LeaseState::Active),
            ("old", "edge", "10.0.0.3", LeaseState::Kept),
            ("", "edge", "10.0.0.4", LeaseState::Spare),
            ("h1.pontoon", "edge", "10.0.0.200", LeaseState::Active),
            ("web", "edge ", "10.0.1.2", LeaseState::Active),
        ]
        .map(|(name, network, address, state)| LeaseView {
            lease: Some(Lease { name: name.into(), address: address.into(), state: state.into(), ..Lease::default() }),
            network_name: network.into(),
            node_name: "h1".into(),
            host: name == "h1.pontoon",
            ..LeaseView::default()
        });
        leases[0].set_health(Health::Healthy);
        let services =
            [("api", BackendState::Ready), ("shop", BackendState::Drained)].map(|(name, state)| ServiceView {
                service: Some(VirtualService { name: name.into(), ..VirtualService::default() }),
                backends: vec![BackendView { state: state.into(), ..BackendView::default() }],
                ..ServiceView::default()
            });
        let described = [ContainerDescription {
            node_name: "h1".into(),
            name: "web".into(),
            image: "nginx".into(),
            created_ms: 1000,
            ports: vec!["0.0.0.0:8080->80/tcp".into()],
            ..ContainerDescription::default()
        }];
        let expected = "\
NAME   NODE   STATE              NETWORKS        ADDRESSES            HEALTH    SERVICES              IMAGE   CREATED        PORTS
old    h1     stopped            edge            10.0.0.3             -         -                     -       -              -
web    h1     active (healthy)   edge, \"edge \"   10.0.0.2, 10.0.1.2   healthy   api, shop (drained)   nginx   1 minute ago   0.0.0.0:8080->80/tcp
";
        let now = Timestamp::from_second(61).unwrap();
        assert_eq!(Listed::of(&leases, &services, &described, true).listing(now, false).text(), expected);
        assert_eq!(Listed::of(&leases, &[], &[], false).containers.len(), 1);
        assert_eq!(health(&LeaseView { node_down: true, ..leases[0].clone() }), "unknown");
    }

    #[test]
    fn a_container_without_a_health_check_shows_no_health() {
        for (state, lacks_health_check, expected) in [
            (LeaseState::Active, true, ["active", "none"]),
            (LeaseState::Pending, false, ["pending", "none"]),
            (LeaseState::Active, false, ["active (starting)", "starting"]),
        ] {
            let lease = Some(Lease { state: state.into(), ..Lease::default() });
            let view = LeaseView { lease, health: Health::Starting.into(), ..LeaseView::default() };
            let described = ContainerDescription { lacks_health_check, ..ContainerDescription::default() };

            let listed = Listed::of(&[view], &[], &[described], false);
            assert_eq!([&listed.containers[0].state, &listed.containers[0].health], expected);
        }
    }

    #[test]
    fn state_and_status_have_the_words_of_docker() {
        for (state, health, in_docker, expected) in [
            (LeaseState::Active, Health::Healthy, ["", ""], ["running", "Up (healthy)", "healthy"]),
            (LeaseState::Kept, Health::Unspecified, ["", ""], ["exited", "Exited", "none"]),
            (LeaseState::Active, Health::Unhealthy, ["paused", "Up (Paused)"], ["paused", "Up (Paused)", "none"]),
        ] {
            let lease = Some(Lease { state: state.into(), ..Lease::default() });
            let view = LeaseView { lease, health: health.into(), ..LeaseView::default() };
            let [state, status] = in_docker.map(str::to_owned);
            let described = ContainerDescription { state, status, ..ContainerDescription::default() };

            let row = Listed::of(&[view], &[], &[described], true).containers.remove(0);
            assert_eq!([row.docker_state(), &row.docker_status(), &row.health], expected);
        }
    }

    #[test]
    fn a_mapping_exposes_its_target_and_publishes_its_port() {
        for mapping in ["[::]:80-81->90-91/udp", "80-81:90-91/udp", "192.0.2.1:80-81:90-91/udp"] {
            let expected = vec![("expose", "90-91/udp".to_owned()), ("publish", "80-81/udp".to_owned())];
            assert_eq!(mapping_facts(mapping), Some(expected), "{mapping}");
        }
    }
}
