//! The answers of podman's own API, with the fields that Pontoon reads.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::container::Health;
use pontoon_model::object::Labels;
use pontoon_model::port::Protocol;
use pontoon_proto::v1::ForwardedPorts;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

use crate::containers::volumes::may_have_data;

/// Attributes that podman mixes into the labels of an event.
const OWN_ATTRIBUTES: [&str; 4] = ["name", "image", "podId", "containerExitCode"];

/// Reads `null` as the empty value. Go writes an empty list or map in that way.
pub(super) fn nullable<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Line of `GET /libpod/events`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PodmanEvent {
    pub(super) action: String,
    actor: EventActor,
    pub(super) health_status: String,
    /// Seconds since 1970.
    #[serde(rename = "time")]
    pub time: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct EventActor {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Attributes", deserialize_with = "nullable")]
    attributes: Labels,
}

impl PodmanEvent {
    /// Returns the id of the container.
    pub fn container(&self) -> &str {
        &self.actor.id
    }

    /// Returns the name of the container's image; empty with `--rootfs`.
    pub fn image(&self) -> &str {
        self.actor.attributes.get("image").map_or("", String::as_str)
    }

    /// Returns whether the container's process has started or ended.
    pub fn is_start_or_end(&self) -> bool {
        matches!(self.action.as_str(), "start" | "died")
    }

    /// Returns the name of the container.
    #[doc(hidden)]
    pub fn name(&self) -> &str {
        self.actor.attributes.get("name").map_or("", String::as_str)
    }

    /// Returns the id of the container's pod; empty outside a pod.
    #[doc(hidden)]
    pub fn pod(&self) -> &str {
        self.actor.attributes.get("podId").map_or("", String::as_str)
    }

    /// Returns the labels of the container, with those of its image.
    pub fn labels(&self) -> Labels {
        let mut labels = self.actor.attributes.clone();
        labels.retain(|key, _| !OWN_ATTRIBUTES.contains(&key.as_str()));
        labels
    }
}

/// Entry of `GET /libpod/containers/json`. Podman reads the state before it waits for the container's lock, so an entry
/// can be outdated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PodmanEntry {
    pub(super) id: String,
    #[serde(deserialize_with = "nullable")]
    pub(super) names: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub(super) labels: Labels,
    /// Empty for a container in the namespace of another one. Podman's order changes from list to list.
    #[serde(deserialize_with = "nullable")]
    pub(super) networks: BTreeSet<String>,
    pub(super) pod: String,
    pub(super) is_infra: bool,
    pub(super) state: String,
    #[serde(rename = "Status")]
    health: String,
}

impl PodmanEntry {
    /// Returns whether the container holds the namespace of a pod.
    #[doc(hidden)]
    pub fn holds_pod(&self) -> bool {
        self.is_infra
    }

    /// Gives an infra container the labels of its pod.
    #[doc(hidden)]
    pub fn add_pod_labels(&mut self, pods: &[PodmanPod]) {
        let own = pods.iter().filter(|pod| self.is_infra && pod.id == self.pod);
        self.labels.extend(own.flat_map(|pod| pod.labels.clone()));
    }
}

/// Answer of `GET /libpod/pods/ID/json`, and entry of `GET /libpod/pods/json`.
#[doc(hidden)]
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PodmanPod {
    id: String,
    /// Name.
    pub name: String,
    /// Labels. `podman pod create` copies them to the infra container, and `podman kube play` to the other containers.
    #[serde(deserialize_with = "nullable")]
    pub labels: Labels,
    #[serde(deserialize_with = "nullable")]
    containers: Vec<PodMember>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct PodMember {
    id: String,
}

impl PodmanPod {
    /// Returns the ids of all containers.
    pub fn members(&self) -> impl Iterator<Item = &str> {
        self.containers.iter().map(|member| member.id.as_str())
    }
}

/// Answer of `GET /libpod/containers/ID/json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PodmanContainer {
    /// Name.
    pub name: String,
    /// Id of the image; empty with `--rootfs`.
    pub image: String,
    pub(super) image_name: String,
    pod: String,
    is_infra: bool,
    state: RunState,
    config: RunConfig,
    network_settings: RunNetworks,
    #[serde(deserialize_with = "nullable")]
    mounts: Vec<RunMount>,
    pub(super) resolv_conf_path: String,
    pub(super) host_config: RunHostConfig,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct RunHostConfig {
    #[serde(deserialize_with = "nullable")]
    pub(super) dns: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub(super) extra_hosts: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RunState {
    status: String,
    #[serde(deserialize_with = "nullable")]
    health: RunHealth,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RunHealth {
    status: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RunConfig {
    #[serde(deserialize_with = "nullable")]
    labels: Labels,
    #[serde(deserialize_with = "nullable")]
    annotations: Labels,
    #[serde(deserialize_with = "nullable")]
    exposed_ports: BTreeMap<String, IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RunNetworks {
    sandbox_key: String,
    #[serde(deserialize_with = "nullable")]
    ports: BTreeMap<String, Option<Vec<RunPort>>>,
    #[serde(deserialize_with = "nullable")]
    networks: BTreeMap<String, RunInterface>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RunPort {
    host_ip: String,
    host_port: String,
}

/// The interface of a running container, as podman has recorded it at the start.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RunInterface {
    /// IPv4 address, or empty.
    #[serde(rename = "IPAddress")]
    pub ipv4: String,
    /// IPv6 address, or empty.
    #[serde(rename = "GlobalIPv6Address")]
    pub ipv6: String,
    /// MAC.
    pub mac_address: String,
    /// Further names.
    #[serde(deserialize_with = "nullable")]
    pub aliases: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RunMount {
    r#type: String,
    source: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

impl PodmanContainer {
    /// Returns the id of the pod whose namespace this container holds.
    pub fn held_pod(&self) -> Option<&str> {
        self.is_infra.then_some(&self.pod)
    }

    /// Returns the labels, with those of the image.
    pub fn labels(&self) -> &Labels {
        &self.config.labels
    }

    /// Returns the path of the network namespace.
    pub fn netns(&self) -> &str {
        &self.network_settings.sandbox_key
    }

    /// Returns the interface on a network.
    pub fn interface(&self, network: &str) -> Option<&RunInterface> {
        self.network_settings.networks.get(network)
    }

    /// Returns the ports of `-p`. Podman 5 shows a port for both families as one at `0.0.0.0`.
    pub fn forwarded(&self) -> Vec<ForwardedPorts> {
        let parse = |inside: &str, outside: &RunPort| {
            let (target, protocol) = inside.split_once('/')?;
            Some(ForwardedPorts {
                address: outside.host_ip.clone(),
                port: outside.host_port.parse().ok()?,
                target: target.parse().ok()?,
                count: 1,
                protocol: protocol.to_owned(),
            })
        };

        let ports = self.network_settings.ports.iter();
        ports.flat_map(|(inside, all)| all.iter().flatten().filter_map(move |outside| parse(inside, outside))).collect()
    }

    pub(super) fn annotations(&self) -> &Labels {
        &self.config.annotations
    }

    pub(super) fn is_on(&self, network: &str) -> bool {
        self.network_settings.networks.contains_key(network)
    }

    pub(super) fn has_namespace(&self) -> bool {
        !self.network_settings.sandbox_key.is_empty()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.state.status == "stopping"
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.state.status.as_str(), "running" | "paused" | "stopping")
    }

    pub(super) fn has_health_check(&self) -> bool {
        !self.state.health.status.is_empty()
    }

    /// Returns the health. A container can have its namespace without a process: after `podman init`, or after the
    /// death of its monitor.
    pub(super) fn health(&self) -> Option<Health> {
        match (self.state.status.as_str(), self.state.health.status.as_str()) {
            ("running" | "stopping", "") => None,
            ("running" | "stopping", "healthy") => Some(Health::Healthy),
            ("running" | "stopping", "unhealthy") => Some(Health::Unhealthy),
            ("running" | "stopping" | "created" | "initialized", _) => Some(Health::Starting),
            _ => Some(Health::Unhealthy),
        }
    }

    /// Returns the exposed and the published ports, with their numbers inside the container.
    pub(super) fn ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        let texts = self.config.exposed_ports.keys().chain(self.network_settings.ports.keys());

        texts.filter_map(|text| match text.split_once('/')? {
            (number, "tcp") => Some((Protocol::Tcp, number.parse().ok()?)),
            (number, "udp") => Some((Protocol::Udp, number.parse().ok()?)),
            _ => None,
        })
    }

    pub(super) fn data_sources(&self) -> impl Iterator<Item = &String> {
        let with_data = self.mounts.iter().filter(|own| own.is_writable && may_have_data(&own.r#type, &own.source));
        with_data.map(|mount| &mount.source)
    }
}

/// Entry of `GET /libpod/images/json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PodmanImage {
    /// Labels.
    #[serde(deserialize_with = "nullable")]
    pub labels: Labels,
    /// Present and former names.
    #[serde(deserialize_with = "nullable")]
    pub history: Vec<String>,
}
