//! Objects of the engine's API. Only the fields that Pontoon needs are read, and keywords are plain text: an unusual
//! value of one container must not make the whole list unreadable.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use jiff::Timestamp;
use nix::sys::signal::Signal;
use pontoon_proto::one_line;
use pontoon_proto::v1::{ContainerRun, FailedCheck};
use pontoon_rules::containers::ineffective::ContainerSettings;
use pontoon_rules::containers::inventory::Binding;
use pontoon_rules::containers::labels::keys::is_meant_for_pontoon;
use pontoon_rules::containers::seen::{Inspected, Links, SeenAttachment, SeenContainer, SeenNetwork};
use pontoon_rules::containers::volumes::may_have_data;
use pontoon_rules::engine::is_name;
use pontoon_rules::features::dns::StoredNetwork;
use pontoon_store::model::container::{Health, HealthAndPorts};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Endpoint, EngineSpec, Family, Labels, WrittenSubnet};
use pontoon_store::model::port::Protocol;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::ports::{Port, exposed, published};
use super::wire::none_is_empty;
use super::{CLUSTER_LABEL, CLUSTER_OPTION, DRIVER, NETWORK_LABEL, NETWORK_OPTION};

/// Number of `SIGRTMIN` in the engine (moby: sys/signal).
const SIGRTMIN: i32 = 34;
/// Number of `SIGRTMAX` in the engine.
const SIGRTMAX: i32 = 64;
/// Maximum length of an alias that the cluster accepts, in bytes.
const MAX_ALIAS_BYTES: usize = 255;
/// Maximum length of a health check's output in an answer, in characters.
const MAX_CHECK_OUTPUT: usize = 300;

/// `GET /version`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Version {
    pub(super) version: String,
    pub(super) api_version: String,
    #[serde(deserialize_with = "readable")]
    pub(super) components: Vec<Named>,
}

/// Object of which only the name matters.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Named {
    pub(super) name: String,
}

/// Entry of `GET /networks`, and body of `POST /networks/create`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Network {
    #[serde(skip_serializing)]
    pub(super) id: String,
    #[serde(skip_serializing)]
    pub(super) scope: String,
    pub(super) name: String,
    pub(super) driver: String,
    pub(super) internal: bool,
    pub(super) attachable: bool,
    #[serde(rename = "EnableIPv4")]
    pub(super) enable_ipv4: bool,
    #[serde(rename = "EnableIPv6")]
    pub(super) enable_ipv6: bool,
    #[serde(rename = "IPAM", deserialize_with = "none_is_empty")]
    pub(super) ipam: Ipam,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) options: Labels,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) labels: Labels,
}

/// Address management of a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Ipam {
    pub(super) driver: String,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) config: Vec<IpamConfig>,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) options: Labels,
}

/// Subnet of a network. An empty field is not given.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct IpamConfig {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) subnet: String,
    #[serde(rename = "IPRange", skip_serializing_if = "String::is_empty")]
    pub(super) ip_range: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) gateway: String,
    #[serde(deserialize_with = "none_is_empty", skip_serializing_if = "Labels::is_empty")]
    pub(super) auxiliary_addresses: Labels,
}

/// Entry of `GET /containers/json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Container {
    pub(super) id: String,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) labels: Labels,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) names: Vec<String>,
    #[serde(rename = "ImageID")]
    pub(super) image: String,
    #[serde(rename = "Image")]
    pub(super) image_name: String,
    pub(super) state: String,
    status: String,
    #[serde(deserialize_with = "readable")]
    ports: Vec<Port>,
    #[serde(deserialize_with = "readable")]
    pub(super) mounts: Vec<Mount>,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) network_settings: NetworkSettings,
}

/// Networks of a container, by name.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct NetworkSettings {
    /// File of the container's network namespace; empty in a list, and while the container does not run.
    pub(super) sandbox_key: String,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) networks: BTreeMap<String, Option<EndpointSettings>>,
    /// Empty in a list. A port that is only exposed has no bindings.
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) ports: BTreeMap<String, Option<Vec<Binding>>>,
}

/// A container's connection to a network. Only the user's settings are serialised: the others describe one run.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct EndpointSettings {
    #[serde(rename = "IPAMConfig")]
    ipam_config: Value,
    #[serde(deserialize_with = "none_is_empty")]
    links: Vec<String>,
    /// Discovery repeats the engine's choice between `null` and an empty list.
    pub(super) aliases: Option<Vec<String>>,
    driver_opts: Value,
    gw_priority: i64,
    /// All names, since version 25. From version 26 on, only this field has the host name.
    #[serde(rename = "DNSNames", deserialize_with = "none_is_empty", skip_serializing)]
    dns_names: Vec<String>,
    #[serde(rename = "NetworkID", skip_serializing)]
    pub(super) network_id: String,
    #[serde(rename = "EndpointID", skip_serializing)]
    pub(super) endpoint_id: String,
    #[serde(rename = "IPAddress", skip_serializing)]
    pub(super) address: String,
    #[serde(rename = "IPPrefixLen", skip_serializing)]
    pub(super) prefix_length: u8,
    #[serde(skip_serializing)]
    pub(super) gateway: String,
    #[serde(rename = "GlobalIPv6Address", skip_serializing)]
    pub(super) address_ipv6: String,
    #[serde(rename = "GlobalIPv6PrefixLen", skip_serializing)]
    pub(super) prefix_length_ipv6: u8,
    #[serde(rename = "IPv6Gateway", skip_serializing)]
    pub(super) gateway_ipv6: String,
    /// The MAC of the present run. [`Inspection::take_settings`] leaves only a MAC that the user has chosen.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) mac_address: String,
}

impl EndpointSettings {
    /// Returns the addresses of the present run.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        [&self.address, &self.address_ipv6].into_iter().filter_map(|text| text.parse().ok()).collect()
    }

    /// Returns the addresses that the user has chosen.
    pub(super) fn chosen_addresses(&self) -> impl Iterator<Item = IpAddr> {
        ["IPv4Address", "IPv6Address"].into_iter().filter_map(|key| self.ipam_config[key].as_str()?.parse().ok())
    }
}

/// `GET /containers/ID/json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Inspection {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) created: String,
    pub(super) restart_count: u64,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) state: ContainerState,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) host_config: HostConfig,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) network_settings: NetworkSettings,
    /// Id of the image.
    pub(super) image: String,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) config: Config,
    #[serde(deserialize_with = "readable")]
    pub(super) mounts: Vec<Mount>,
}

/// Mount of a container.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Mount {
    /// A word such as `volume`, `bind` or `tmpfs`.
    #[serde(rename = "Type")]
    kind: String,
    /// Name of a volume.
    pub(super) name: String,
    /// Path on the host. The engine's files lack the path of some volumes.
    pub(super) source: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

impl Mount {
    /// Returns whether the container can write data to the mount.
    pub(super) fn has_data(&self) -> bool {
        self.is_writable && may_have_data(&self.kind, &self.source)
    }
}

/// Returns the host's paths of the mounts to which a container can write data.
pub(super) fn data_sources(mounts: &[Mount]) -> impl Iterator<Item = PathBuf> {
    mounts.iter().filter(|mount| mount.has_data()).map(|mount| PathBuf::from(&mount.source))
}

/// `GET /images/ID/json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Image {
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) config: Config,
}

/// Settings of a container, or of an image.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Config {
    pub(super) hostname: String,
    /// The MAC of `--mac-address`, for the network of `--network`. Version 29 lacks the field.
    mac_address: String,
    /// Name of the image.
    pub(super) image: String,
    /// In seconds. Negative: no limit.
    pub(super) stop_timeout: Option<i64>,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) labels: Labels,
    #[serde(deserialize_with = "none_is_empty")]
    stop_signal: String,
    /// The keys are ports such as `80/tcp`.
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) exposed_ports: BTreeMap<String, IgnoredAny>,
}

/// Returns the number of a stop signal such as `SIGQUIT`, `quit`, `3` or `SIGRTMIN+3` (moby: sys/signal).
fn signal_number(text: &str) -> i32 {
    let name = text.to_ascii_uppercase();
    let name = name.trim_start_matches("SIG");

    if let Ok(number) = name.parse() {
        return number;
    }
    if let Ok(signal) = format!("SIG{name}").parse::<Signal>() {
        return signal as i32;
    }
    for (prefix, base) in [("RTMIN", SIGRTMIN), ("RTMAX", SIGRTMAX)] {
        if let Some(offset) = name.strip_prefix(prefix) {
            return base + i32::from(offset.parse().unwrap_or(0_i8));
        }
    }

    // The engine stops a container without a stop signal with SIGTERM.
    libc::SIGTERM
}

/// State of a container.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ContainerState {
    /// A word such as `created` or `exited`.
    pub(super) status: String,
    pub(super) running: bool,
    pub(super) pid: u32,
    pub(super) exit_code: i64,
    #[serde(rename = "OOMKilled")]
    out_of_memory: bool,
    pub(super) started_at: String,
    pub(super) finished_at: String,
    /// Reason why the latest start has failed; empty after a successful start.
    pub(super) error: String,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) health: HealthChecks,
}

/// Latest health checks of a container.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct HealthChecks {
    /// A word such as `healthy`; empty without a check.
    pub(super) status: String,
    #[serde(deserialize_with = "readable")]
    log: Vec<HealthCheck>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HealthCheck {
    end: String,
    exit_code: i64,
    #[serde(deserialize_with = "none_is_empty")]
    output: String,
}

impl HealthChecks {
    /// Returns the last check with its last line of output, if the check has failed.
    fn failed(&self) -> Option<FailedCheck> {
        let check = self.log.last().filter(|check| check.exit_code != 0)?;
        let line = one_line(check.output.trim().lines().last().unwrap_or_default());

        Some(FailedCheck { exit_code: check.exit_code, output: format!("{line:.MAX_CHECK_OUTPUT$}") })
    }

    /// Returns whether the last check has failed, and has ended after `time`.
    pub(super) fn has_failed_since(&self, time: Timestamp) -> bool {
        let failed = self.log.last().filter(|check| check.exit_code != 0);
        failed.is_some_and(|check| check.end.parse::<Timestamp>().is_ok_and(|end| end > time))
    }
}

/// Settings of a container on its host.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct HostConfig {
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) sysctls: Labels,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) restart_policy: Named,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) network_mode: String,
}

/// Line of `GET /events`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Event {
    #[serde(rename = "Type")]
    pub(super) kind: String,
    pub(super) action: String,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) actor: Actor,
}

/// Object of an event.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Actor {
    #[serde(rename = "ID")]
    pub(super) id: String,
    #[serde(deserialize_with = "none_is_empty")]
    pub(super) attributes: Labels,
}

/// Deserialises the entries of a list that have the expected form.
fn readable<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<Vec<T>, D::Error> {
    let entries: Vec<Value> = none_is_empty(deserializer)?;
    Ok(entries.into_iter().filter_map(|entry| serde_json::from_value(entry).ok()).collect())
}

impl From<Network> for SeenNetwork {
    fn from(found: Network) -> Self {
        let Network { id, name, driver, attachable, ipam, mut options, mut labels, .. } = found;
        let mut ipam_options = ipam.options;

        // Earlier versions stored the ids of the network and the cluster in options instead of labels.
        let mut take = |label: &str, option: &str| {
            let values = [labels.remove(label), options.remove(option), ipam_options.remove(option)];
            values.into_iter().flatten().next()
        };
        let made_for = take(NETWORK_LABEL, NETWORK_OPTION);
        let cluster = take(CLUSTER_LABEL, CLUSTER_OPTION);

        let subnets = ipam.config.into_iter().map(|config| WrittenSubnet {
            subnet: config.subnet,
            ip_range: config.ip_range,
            // For an IPv6 subnet chosen by a driver, the engine lists the gateway with a prefix length.
            gateway: config.gateway.split('/').next().unwrap_or_default().to_owned(),
            aux_addresses: config.auxiliary_addresses,
        });

        Self {
            made_for: made_for.and_then(|id| id.parse().ok()).map(NetworkId),
            cluster: cluster.and_then(|id| id.parse().ok()),
            ours: driver == DRIVER,
            id,
            name,
            written: EngineSpec { subnets: subnets.collect(), attachable, options, ipam_options },
            labels,
        }
    }
}

impl Container {
    /// Returns the name under which the cluster knows the container.
    pub(super) fn name(&self) -> String {
        // The engine also lists names from links, such as `/web/db`. In addition, an engine allows longer names than
        // the cluster. One such name would make the cluster reject the whole report.
        let name = self.names.iter().filter_map(|name| name.strip_prefix('/')).find(|name| is_name(name));
        name.map_or_else(|| Endpoint::short_id(&self.id), str::to_owned)
    }

    /// Returns the container without aliases and links, which the list lacks.
    pub(super) fn seen(self, networks: &[SeenNetwork]) -> SeenContainer {
        let name = self.name();
        let stopped = matches!(&*self.state, "created" | "exited");
        let connections = self.network_settings.networks.into_iter();

        SeenContainer {
            name,
            stopped,
            // A container in an unknown state counts as running, so that its endpoints are kept.
            idle: stopped || matches!(&*self.state, "restarting" | "removing" | "dead"),
            attachments: connections
                .map(|(name, settings)| attachment(name, settings.unwrap_or_default(), networks))
                .collect(),
            service: HealthAndPorts { health: health(&self.status), ports: exposed(&self.ports) },
            ports: published(self.ports),
            id: self.id,
        }
    }
}

/// Converts a container's connection to the network with a name.
fn attachment(name: String, settings: EndpointSettings, networks: &[SeenNetwork]) -> SeenAttachment {
    let is_given = |family: &str| settings.ipam_config[family].as_str().is_some_and(|text| !text.is_empty());
    let fixed = is_given("IPv4Address") || is_given("IPv6Address");

    // A container that has never run lists its networks only by name.
    let network = if settings.network_id.is_empty() { id_of(&name, networks) } else { settings.network_id };
    SeenAttachment { network, name, endpoint: settings.endpoint_id, fixed, ..SeenAttachment::default() }
}

/// Returns the id of the network with a name. Engines before version 25 can have several such networks, and then none.
fn id_of(name: &str, networks: &[SeenNetwork]) -> String {
    let named: Vec<&SeenNetwork> = networks.iter().filter(|network| network.name == name).collect();
    if let [only] = named[..] { only.id.clone() } else { String::new() }
}

impl Inspection {
    /// Returns the user's settings for a new connection to one of the container's networks.
    pub(super) fn take_settings(&mut self, network: &str) -> Option<EndpointSettings> {
        let mut settings = self.network_settings.networks.remove(network).flatten()?;

        // The MAC of a running container can be the driver's, and then belongs to the old address.
        if self.state.running {
            settings.mac_address.clear();
        }
        if settings.mac_address.is_empty() && self.host_config.network_mode == network {
            settings.mac_address.clone_from(&self.config.mac_address);
        }
        Some(settings)
    }

    /// Returns the latest run. `shares_with` is an id or a name.
    pub(super) fn run(&self) -> ContainerRun {
        let started = self.state.started_at.parse::<Timestamp>().unwrap_or_default();

        ContainerRun {
            name: self.name.trim_start_matches('/').to_owned(),
            status: self.state.status.clone(),
            exit_code: self.state.exit_code,
            out_of_memory: self.state.out_of_memory,
            error: self.state.error.clone(),
            restarts: self.restart_count,
            age_ms: Timestamp::now().as_millisecond().abs_diff(started.as_millisecond()),
            shares_with: self.host_config.network_mode.strip_prefix("container:").unwrap_or_default().to_owned(),
            networks: self.network_settings.networks.keys().cloned().collect(),
            local_networks: Vec::new(),
            has_old_namespace: false,
            failed_check: self.state.health.failed(),
            dropped_network: self.dropped_network().unwrap_or_default().to_owned(),
        }
    }

    /// Returns the network of the container's creation, if the container has no network any more.
    fn dropped_network(&self) -> Option<&str> {
        let mode = self.host_config.network_mode.as_str();
        let is_network = !["default", "host", "none"].contains(&mode) && !mode.starts_with("container:");

        (is_network && self.network_settings.networks.is_empty()).then_some(mode)
    }

    /// Returns whether this container still has the network namespace of `owner`, with which it was created. Each start
    /// of the owner makes a new namespace.
    pub(super) fn has_namespace_of(&self, owner: &Self) -> bool {
        owner.state.running && owner.run().age_ms >= self.run().age_ms
    }

    /// Returns the settings that may be without effect.
    pub(super) fn settings(&self) -> ContainerSettings {
        let endpoints = || self.network_settings.networks.values().flatten();
        let labels = self.config.labels.iter().filter(|(key, _)| is_meant_for_pontoon(key));
        let ports = self.config.exposed_ports.keys().filter(|port| !port.ends_with("/sctp"));
        let options = endpoints().filter_map(|endpoint| endpoint.driver_opts.as_object()).flatten();
        let lost_name = self.name.strip_prefix('/').filter(|name| !is_name(name)).map(str::to_owned);

        ContainerSettings {
            labels: labels.map(|(key, value)| (key.clone(), value.clone())).collect(),
            network_mode: self.host_config.network_mode.clone(),
            exposed_ports: ports.count(),
            options: options.map(|(key, _)| key.clone()).collect(),
            lost_names: endpoints().flat_map(|endpoint| self.lost_aliases(endpoint)).chain(lost_name).collect(),
        }
    }

    /// Returns the host's paths of the volumes to which the container can write data.
    pub(super) fn data_sources(&self) -> impl Iterator<Item = PathBuf> {
        data_sources(&self.mounts)
    }

    /// Returns the ports that the image and the user expose.
    pub(super) fn exposed_ports(&self) -> BTreeSet<(Protocol, u16)> {
        let ports: Vec<Port> = self.config.exposed_ports.keys().filter_map(|text| parse_port(text)).collect();
        exposed(&ports)
    }

    /// Returns the aliases and the further DNS names of an endpoint, without the name of the container.
    fn given_aliases(&self, endpoint: &EndpointSettings) -> Vec<String> {
        let further = endpoint.dns_names.iter().filter(|name| self.name.strip_prefix('/') != Some(name));
        endpoint.aliases.iter().flatten().chain(further).cloned().collect()
    }

    /// Returns the aliases of an endpoint that the cluster cannot store.
    fn lost_aliases(&self, endpoint: &EndpointSettings) -> Vec<String> {
        let mut aliases = self.given_aliases(endpoint);
        let kept = aliases_of(&self.id, aliases.clone());
        let short_id = Endpoint::short_id(&self.id);

        aliases.retain(|alias| !kept.contains(alias) && *alias != short_id && !alias.trim().is_empty());
        aliases
    }

    /// Adds the aliases and links to an endpoint of the container, and returns the endpoint's other facts, without
    /// the labels. Returns `None` if the container no longer has the endpoint.
    pub(super) fn complete(&self, attachment: &mut SeenAttachment) -> Option<Inspected> {
        let mut endpoints = self.network_settings.networks.values().flatten();
        let settings = endpoints.find(|settings| settings.endpoint_id == attachment.endpoint)?;

        attachment.aliases = aliases_of(&self.id, self.given_aliases(settings));
        attachment.links = links_of(&settings.links);

        let addresses = [(Family::V4, &settings.address), (Family::V6, &settings.address_ipv6)];
        let families = addresses.iter().filter(|(_, text)| !text.is_empty()).map(|(family, _)| *family).collect();
        Some(Inspected {
            netns: self.network_settings.sandbox_key.clone(),
            priority: settings.gw_priority,
            families,
            stop_signal: signal_number(&self.config.stop_signal),
            ..Inspected::default()
        })
    }
}

/// Parses an exposed port such as `53/udp` or `80`.
fn parse_port(text: &str) -> Option<Port> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    Some(Port { private_port: number.parse().ok()?, protocol: protocol.to_ascii_lowercase(), ..Port::default() })
}

/// Returns the health in a status such as `Up 3 minutes (healthy)`. Engines before version 29 list the health only
/// there.
fn health(status: &str) -> Option<Health> {
    let (_, remark) = status.rsplit_once(" (")?;
    match remark {
        "healthy)" => Some(Health::Healthy),
        "health: starting)" => Some(Health::Starting),
        "unhealthy)" | "Paused)" => Some(Health::Unhealthy),
        _ => None,
    }
}

/// Returns the aliases that the cluster can store. Engines include the short container id, which is left out.
pub(super) fn aliases_of(container: &str, mut aliases: Vec<String>) -> Vec<String> {
    aliases.retain(|alias| is_alias(alias) && *alias != Endpoint::short_id(container));
    aliases.sort();
    aliases.dedup();

    // With more aliases, the cluster would reject the report of the container.
    aliases.truncate(Endpoint::MAX_ALIASES);
    aliases
}

impl EndpointSettings {
    /// Returns the settings that decide about the container's DNS answers. `name` is that of the network.
    pub(super) fn for_names(&self, name: String) -> StoredNetwork {
        StoredNetwork { name, priority: self.gw_priority, links: links_of(&self.links) }
    }
}

/// Returns the links of a container. A link is `NAME:ALIAS`, `NAME` or `/NAME:/ASKER/ALIAS`.
fn links_of(links: &[String]) -> Links {
    let mut names_by_alias = Links::new();

    for link in links {
        let link = link.to_ascii_lowercase();
        let (name, alias) = link.split_once(':').unwrap_or((&link, &link));
        let alias = alias.rsplit('/').next().unwrap_or_default();
        if !alias.is_empty() {
            names_by_alias.insert(alias.to_owned(), name.trim_start_matches('/').to_owned());
        }
    }

    names_by_alias
}

/// Returns whether the cluster accepts an alias. The cluster accepts fewer aliases until every node supports the names
/// that engines allow.
fn is_alias(name: &str) -> bool {
    !name.trim().is_empty() && name.len() <= MAX_ALIAS_BYTES && !name.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn seen(more: Value) -> SeenContainer {
        let mut listed = json!({ "Id": "0123456789abcdef", "NetworkSettings": { "Networks": { "web": {} } } });
        listed.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let web = SeenNetwork { id: "w".to_owned(), name: "web".to_owned(), ..SeenNetwork::default() };
        serde_json::from_value::<Container>(listed).unwrap().seen(&[web])
    }

    #[test]
    fn a_stop_signal_has_the_number_of_its_kill_event() {
        assert_eq!(["", "SIGQUIT", "winch", "2", "SIGRTMIN+3", "RTMAX-1"].map(signal_number), [15, 3, 28, 2, 37, 63]);
    }

    #[test]
    fn a_name_that_the_cluster_would_refuse_is_left_out() {
        let long = format!("/{}", "x".repeat(256));
        for (names, expected) in
            [(&["/c1"][..], "c1"), (&["/other/c1", "/c1"], "c1"), (&[&long], "0123456789ab"), (&[], "0123456789ab")]
        {
            assert_eq!(seen(json!({ "Names": names })).name, expected, "{names:?}");
        }
        assert_eq!(seen(json!({})).attachments[0].network, "w", "it has never run, and names its network only");
        // The cluster accepts every alias that Docker accepts.
        let aliases = ["web", "a b", "", " ", "-x", "0123456789ab", "db", "web", "a\nb"].map(str::to_owned).to_vec();
        assert_eq!(aliases_of("0123456789abcdef", aliases), ["-x", "a b", "db", "web"]);
        let links = ["mydb:DB", "web", "/mydb:/linked/db2"].map(str::to_owned);
        let known = [("db", "mydb"), ("web", "web"), ("db2", "mydb")].map(|(alias, name)| (alias.into(), name.into()));
        assert_eq!(links_of(&links), known.into());
        let many = (0..Endpoint::MAX_ALIASES + 8).map(|n| format!("alias{n:03}")).collect();
        assert_eq!(aliases_of("0123456789abcdef", many).len(), Endpoint::MAX_ALIASES);
    }

    #[test]
    fn a_container_with_unknown_keywords_is_readable() {
        let ports = json!([
            { "PrivatePort": 8080, "Type": "0" },
            { "PrivatePort": 0, "Type": "tcp" },
            { "PrivatePort": -1, "Type": "tcp" },
            { "PrivatePort": 80, "Type": "tcp" },
        ]);
        let odd = seen(json!({ "State": "hibernating", "Ports": ports, "Names": null, "Mounts": [{ "Type": "new" }] }));
        assert_eq!((odd.idle, odd.service.ports), (false, [(Protocol::Tcp, 80)].into()));
    }

    #[test]
    fn an_exposed_port_may_have_capitals_or_no_protocol() {
        let found = json!({ "Config": { "ExposedPorts": { "53/UDP": {}, "80": {}, "9/sctp": {} } } });
        let ports = serde_json::from_value::<Inspection>(found).unwrap().exposed_ports();

        assert_eq!(ports, [(Protocol::Tcp, 80), (Protocol::Udp, 53)].into());
    }

    #[test]
    fn the_host_name_is_an_alias_and_the_name_is_none() {
        let settings =
            json!({ "EndpointID": "e", "Aliases": ["mq"], "DNSNames": ["mq-a", "mq", "0123456789ab", "rabbit1"] });
        let found = json!({ "Id": "0123456789abcdef", "Name": "/mq-a", "NetworkSettings": { "Networks": { "app": settings } } });
        let mut on = SeenAttachment { endpoint: "e".to_owned(), ..SeenAttachment::default() };
        serde_json::from_value::<Inspection>(found).unwrap().complete(&mut on).unwrap();
        assert_eq!(on.aliases, ["mq", "rabbit1"]);
    }
}
