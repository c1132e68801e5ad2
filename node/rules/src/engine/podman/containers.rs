//! The effect of an inspection on the rows and the record of a container.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::PathBuf;

use pontoon_model::command::PlaceEndpoint;
use pontoon_model::container::{Health, HealthAndPorts};
use pontoon_model::object::{Endpoint, Labels, Placement};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;
use pontoon_proto::value::trimmed;

use super::answers::{PodmanContainer, PodmanEntry};
use crate::cluster::notice::Notice;
#[doc(hidden)]
pub use crate::compat::texts::label_warnings;
use crate::containers::labels::keys::{KeyPlace, PREFIX, is_empty_by_mistake, is_meant_for_pontoon};
use crate::containers::labels::limits;
use crate::containers::labels::values::ContainerLabels;
use crate::containers::runtime::ContainerRecord;
use crate::containers::table::Event;
use crate::engine::stopped::{max_retained, stop_time};

/// Starts of the labels that podman itself gives to the containers of a pod.
const PODMAN_LABELS: [&str; 2] = ["PODMAN_SYSTEMD_UNIT", "io.containers.autoupdate"];

/// A container with a namespace of its own, as podman has described it.
#[derive(Debug)]
pub struct PodmanInspection {
    /// The container; for a pod, its infra container.
    pub container: PodmanContainer,
    /// The other containers of the pod.
    pub members: Vec<PodmanContainer>,
}

impl PodmanInspection {
    /// Returns the event that brings a row up to date. The row must be older than the inspection.
    pub fn event(&self, view: &State, row: &Endpoint) -> Option<Event> {
        let is_connected = self.container.is_on(&view.networks.get(&row.network)?.name);

        if !row.is_up() {
            return (!is_connected).then_some(Event::Removed(row.id));
        }
        if !is_connected || !self.container.has_namespace() {
            return row.engine_id.clone().map(Event::Stopped);
        }

        // The row of a pod has the pod's name, which never changes.
        let name = if self.container.held_pod().is_some() { &row.name } else { &self.container.name };
        let ports: BTreeSet<_> = self.all().flat_map(PodmanContainer::ports).collect();
        let ports = ports.into_iter().take(HealthAndPorts::MAX_PORTS).collect();
        placed(row, name, HealthAndPorts { health: self.health(), ports })
    }

    /// Returns the record that replaces `known`. `image` has the labels of the image, if they are known.
    pub fn record(&self, known: &ContainerRecord, image: Option<&Labels>) -> ContainerRecord {
        let is_stopping = self.all().any(PodmanContainer::is_stopping);
        let resolv_conf = self.container.resolv_conf_path.clone();
        if known.is_inspected {
            return ContainerRecord { is_stopping, resolv_conf, ..known.clone() };
        }

        let mut record =
            ContainerRecord::new(self.container.labels().clone(), self.container.image_name.clone(), image);
        record.add_labels(known.given.clone());
        record.name_servers.clone_from(&self.container.host_config.dns);
        record.extra_hosts.clone_from(&self.container.host_config.extra_hosts);
        ContainerRecord { is_stopping, resolv_conf, is_inspected: true, ..record }
    }

    /// Returns the host's paths of the mounts to which the container, or a member of its pod, can write data.
    pub fn data_sources(&self) -> Vec<PathBuf> {
        self.all().flat_map(PodmanContainer::data_sources).map(PathBuf::from).collect()
    }

    /// Returns one of the `networks` on which the container runs without a row.
    pub fn lost_network(&self, view: &State, networks: &BTreeSet<String>, rows: &[Endpoint]) -> Option<String> {
        let is_on = |row: &Endpoint, name| view.network_named(name).is_some_and(|network| network.id == row.network);
        let has_row = |name| rows.iter().any(|row| row.is_up() && is_on(row, name));
        let mut names = networks.iter().map(String::as_str);
        let lost = names.find(|name| self.container.is_running() && self.container.is_on(name) && !has_row(*name))?;

        Some(lost.to_owned())
    }

    /// Returns the warning for a lost network that the daemon cannot give back.
    #[doc(hidden)]
    pub fn loss_notice(&self, lost: &str, why: &str) -> Notice {
        let name = &self.container.name;
        let restart = match self.container.held_pod() {
            Some(pod) => ShellCommand::new("podman pod restart").arg(Endpoint::short_id(pod)),
            None => ShellCommand::new("podman restart").arg(name),
        };
        Notice::new(
            format!("container {name} of podman runs without its network {lost}: {why}"),
            format!("run {restart}"),
        )
    }

    /// Returns a warning if a running container has labels of Pontoon only as annotations, as is usual in Kubernetes.
    /// `name` and `labels` are those of the container, or of its pod.
    #[doc(hidden)]
    pub fn annotation_notice(&self, name: &str, labels: &Labels) -> Option<Notice> {
        let keys = self.all().filter(|own| own.is_running()).flat_map(|own| own.annotations().keys());
        let unread: BTreeSet<_> = keys.filter(|key| is_meant_for_pontoon(key) && !labels.contains_key(*key)).collect();

        (!unread.is_empty()).then(|| {
            let cure = "write them as labels: in metadata.labels of the pod, or with --label";
            Notice::new(
                format!("{name} has the annotations {:?}, which Pontoon does not read", Vec::from_iter(unread)),
                cure,
            )
        })
    }

    /// Returns the worst health. An ended member counts only with a health check, because it may have been a job.
    fn health(&self) -> Option<Health> {
        let members = self.members.iter().filter(|member| member.is_running() || member.has_health_check());
        let is_idle_pod = self.container.held_pod().is_some() && !self.members.iter().any(PodmanContainer::is_running);

        let worst = members.chain([&self.container]).filter_map(PodmanContainer::health).max();
        worst.max(is_idle_pod.then_some(Health::Starting))
    }

    fn all(&self) -> impl Iterator<Item = &PodmanContainer> {
        self.members.iter().chain([&self.container])
    }
}

/// Returns the labels of a pod's member that may be copies of the pod's, and that the infra container lacks.
#[doc(hidden)]
pub fn possible_pod_labels(mut member: Labels, image: &Labels, infra: &Labels) -> Labels {
    let is_podmans = |key: &str| PODMAN_LABELS.iter().any(|start| key.starts_with(start));

    member.retain(|key, value| !is_podmans(key) && image.get(key) != Some(value) && !infra.contains_key(key));
    member
}

/// Returns the event for a row whose container podman does not know. A running container stays until its namespace is
/// gone: `podman build` and a podman with another `--root` call the same plugin.
pub fn without_container(row: &Endpoint) -> Option<Event> {
    if row.is_up() { without_answer(row) } else { Some(Event::Removed(row.id)) }
}

/// Returns the event for a row while podman does not answer. No health check would ever end the state "starting".
pub fn without_answer(row: &Endpoint) -> Option<Event> {
    let health = row.service.health.filter(|health| *health != Health::Starting);
    placed(row, &row.name, HealthAndPorts { health, ..row.service.clone() })
}

/// Returns the event that gives a running container a name, a health and ports, unless its row has them.
fn placed(row: &Endpoint, name: &str, service: HealthAndPorts) -> Option<Event> {
    if row.name == name && row.service == service {
        return None;
    }

    let Placement { sandbox, ifname } = row.placement.clone()?;
    let placed = PlaceEndpoint {
        endpoint: row.id,
        epoch: row.epoch,
        name: name.to_owned(),
        container_id: row.container_id.clone()?,
        aliases: row.aliases.clone(),
        sandbox,
        ifname,
        ports: row.ports.clone(),
        service,
    };
    Some(Event::Placed(row.engine_id.clone()?, Box::new(placed)))
}

/// Returns the rows of the stopped containers that exceed a host's share of their network. The newest ones stay.
pub fn surplus<'a>(view: &State, rows: &'a [Endpoint]) -> Vec<&'a Endpoint> {
    let mut stopped: Vec<&Endpoint> = rows.iter().filter(|row| !row.is_up()).collect();
    stopped.sort_by_key(|row| (row.network, Reverse((stop_time(view, row), row.created))));

    let limit = |row: &Endpoint| view.networks.get(&row.network).map_or(usize::MAX, |known| max_retained(view, known));
    let by_network = stopped.chunk_by(|one, next| one.network == next.network);
    by_network.flat_map(|rows| rows.iter().skip(limit(rows[0]))).copied().collect()
}

/// Returns a warning for each label of a running container that never reaches the cluster. `networks` are Pontoon's.
#[doc(hidden)]
pub fn label_notices(list: &[PodmanEntry], networks: &BTreeSet<String>) -> Vec<Notice> {
    let mut warnings = Vec::new();

    for entry in list.iter().filter(|entry| entry.state == "running") {
        let name = entry.names.first().unwrap_or(&entry.id);
        let is_connected = !entry.networks.is_disjoint(networks);
        let infra = list.iter().find(|other| other.is_infra && other.pod == entry.pod && other.id != entry.id);

        for (key, value) in entry.labels.iter().filter(|(key, _)| is_meant_for_pontoon(key)) {
            let is_empty = trimmed(value).is_empty();
            let cure = match infra {
                _ if is_empty && !is_empty_by_mistake(key) => continue,
                _ if !is_empty && is_connected && key.starts_with(PREFIX) => continue,
                // `podman kube play` copies the labels of a pod to its members.
                Some(infra) if infra.labels.get(key) == Some(value) => continue,
                _ if is_empty || !KeyPlace::Container.knows(key) => KeyPlace::Container.cure(key),
                Some(_) => "give the label to the container's pod".to_owned(),
                None => "run the container on a network with the driver pontoon".to_owned(),
            };
            warnings.push(Notice::new(format!("label {key:?} of container {name} has no effect"), cure));
        }

        let stored = ContainerLabels::new(entry.labels.clone(), |_, _| !is_connected).effective;
        warnings.extend(limits::unusable(name, &stored).map(|(key, reason)| limits::warning(name, key, &reason)));
    }
    warnings
}
