//! Client of Docker's engine API.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{
    ContainerSummaryStateEnum, EndpointSettings, EventMessage, Ipam, IpamConfig, NetworkConnectRequest,
    NetworkCreateRequest,
};
use bollard::query_parameters::{EventsOptions, ListContainersOptions, ListNetworksOptions};
use futures::Stream;
use ipnet::IpNet;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Endpoint, Labels, LeaseState, Network, Written, WrittenSubnet};
use pontoon_store::model::service::{Health, Service};
use pontoon_store::model::state::State;
use thiserror::Error;
use tracing::warn;

use super::ports::{exposed, published};
use super::{CLUSTER_LABEL, CLUSTER_OPTION, DRIVER, NETWORK_LABEL, NETWORK_OPTION};
use crate::plan::egress::{DOCKER_GATEWAY, host_of};
use crate::plan::engine::{Links, SeenAttachment, SeenContainer, SeenEngine, SeenNetwork, is_name};

/// Timeout of a request, in seconds. The engine may be busy starting many containers.
const TIMEOUT_S: u64 = 60;

/// Request to the engine that failed.
#[derive(Debug, Error)]
#[error("cannot {operation}: {source}")]
pub(super) struct EngineError {
    operation: String,
    #[source]
    source: Error,
}

fn failed(operation: impl Into<String>) -> impl FnOnce(Error) -> EngineError {
    let operation = operation.into();
    move |source| EngineError { operation, source }
}

/// Objects that a check of the engine lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckScope {
    /// Networks and containers.
    Everything,
    /// Only containers. A check without a network event lists no networks, because engines such as 20.10 reopen their
    /// network file for each list. A container that starts meanwhile waits 50 ms before the next attempt to open the
    /// file (bbolt: flock in `bolt_unix.go`).
    Containers,
}

/// Connection to an engine.
#[derive(Debug, Clone)]
pub(super) struct Engine(Docker);

impl Engine {
    /// Connects, and negotiates the API version.
    pub(super) async fn connect(socket: &Path) -> Result<Self, EngineError> {
        let path = socket.display().to_string();
        let what = || format!("reach Docker at {path}");
        let docker =
            Docker::connect_with_unix(&path, TIMEOUT_S, bollard::API_DEFAULT_VERSION).map_err(failed(what()))?;
        Ok(Self(docker.negotiate_version().await.map_err(failed(what()))?))
    }

    /// Returns a stream of network and container events.
    pub(super) fn events(&self) -> impl Stream<Item = Result<EventMessage, Error>> + use<> {
        let kinds = ["network", "container"].map(str::to_owned).to_vec();
        let filters = HashMap::from([("type".to_owned(), kinds)]);
        self.0.events(Some(EventsOptions { filters: Some(filters), ..EventsOptions::default() }))
    }

    /// Returns the version of the engine, and the newest version of its API.
    pub(super) async fn version(&self) -> Result<(String, String), EngineError> {
        let version = self.0.version().await.map_err(failed("read the engine's version"))?;
        // The package podman-docker links Docker's socket to Podman's.
        if version.components.iter().flatten().any(|component| component.name.starts_with("Podman")) {
            let why = "the socket belongs to Podman, which has no network plugins of Docker; start pontoond with \
                       --docker off, and use pontoon attach";
            return Err(failed("use the engine")(std::io::Error::other(why).into()));
        }
        Ok((version.version.unwrap_or_default(), version.api_version.unwrap_or_default()))
    }

    /// Returns the firewall backend, such as `nftables` or `iptables+firewalld`. `None` before version 28.1 (API 1.49).
    pub(super) async fn firewall(&self) -> Result<Option<String>, EngineError> {
        if !self.has_api(49) {
            return Ok(None);
        }
        let info = self.0.info().await.map_err(failed("read the engine's firewall backend"))?;
        Ok(info.firewall_backend.and_then(|backend| backend.driver))
    }

    /// Returns whether the engine has at least version 1.`minor` of the API.
    fn has_api(&self, minor: usize) -> bool {
        self.0.client_version().minor_version >= minor
    }

    /// Lists the networks.
    pub(super) async fn networks(&self) -> Result<Vec<SeenNetwork>, EngineError> {
        let networks = self.0.list_networks(None::<ListNetworksOptions>).await.map_err(failed("list networks"))?;
        Ok(networks.into_iter().map(network).collect())
    }

    /// Lists networks and containers. Containers on Pontoon's networks include their aliases and links. The engine's
    /// container list has neither, so each new endpoint needs one more request.
    pub(super) async fn observe_after(&self, before: &SeenEngine, look: CheckScope) -> Result<SeenEngine, EngineError> {
        let networks = match look {
            CheckScope::Everything => self.networks().await?,
            CheckScope::Containers => before.networks.clone(),
        };
        let mut seen = self.containers(networks).await?;
        let known = before.containers.iter().flat_map(|container| &container.attachments);
        let known = known.filter(|known| !before.unanswered.contains(&known.endpoint));
        let known: HashMap<&str, &SeenAttachment> = known.map(|known| (known.endpoint.as_str(), known)).collect();
        let ours: BTreeSet<&str> = seen.networks.iter().filter(|net| net.ours).map(|net| net.id.as_str()).collect();
        for container in &mut seen.containers {
            let mut response = None;
            let on_ours = |on: &&mut SeenAttachment| !on.endpoint.is_empty() && ours.contains(on.network.as_str());
            for on in container.attachments.iter_mut().filter(on_ours) {
                if let Some(known) = known.get(on.endpoint.as_str()) {
                    (on.aliases, on.links) = (known.aliases.clone(), known.links.clone());
                    continue;
                }
                if response.is_none() {
                    response = Some(self.other_names(&container.id).await);
                }
                match response.as_ref().and_then(Option::as_ref) {
                    Some(names) => (on.aliases, on.links) = names.get(&on.name).cloned().unwrap_or_default(),
                    None => drop(seen.unanswered.insert(on.endpoint.clone())),
                }
            }
        }
        Ok(seen)
    }

    /// Returns a container's aliases and links, by network name. The map is empty if the container is gone. `None` if
    /// the request failed.
    async fn other_names(&self, container: &str) -> Option<HashMap<String, (Vec<String>, Links)>> {
        let found = match self.0.inspect_container(container, None).await {
            Ok(found) => found,
            Err(Error::DockerResponseServerError { status_code: 404, .. }) => return Some(HashMap::new()),
            Err(error) => {
                // Continue without the aliases: the container's network matters more.
                warn!(container, %error, "cannot read the other names of a container");
                return None;
            }
        };
        let networks = found.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        let of = |(name, settings): (String, EndpointSettings)| {
            (name, (aliases_of(container, settings.aliases), links_of(settings.links)))
        };
        Some(networks.into_iter().map(of).collect())
    }

    /// Lists networks and containers.
    pub(super) async fn observe(&self) -> Result<SeenEngine, EngineError> {
        let networks = self.networks().await?;
        self.containers(networks).await
    }

    /// Lists the engine's containers. Returns the containers together with `networks`.
    async fn containers(&self, networks: Vec<SeenNetwork>) -> Result<SeenEngine, EngineError> {
        let all = ListContainersOptions { all: true, ..ListContainersOptions::default() };
        let containers = self.0.list_containers(Some(all)).await.map_err(failed("list containers"))?;
        let containers = containers.into_iter().map(|found| container(found, &networks)).collect();
        Ok(SeenEngine { networks, containers, needs_ipv4: !self.has_api(48), ..SeenEngine::default() })
    }

    /// Connects a stopped container again, after its network was removed and created again. The container keeps its
    /// `--ip`, aliases and options. The request contains the name of the network, not the id: if the network is
    /// replaced once more, the container starts on the latest network.
    pub(super) async fn reconnect(&self, container: &str, network: &str) -> Result<(), EngineError> {
        let found = self.0.inspect_container(container, None).await.map_err(failed(format!("inspect {container}")))?;
        let mut networks = found.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        let (stopped, was) = (found.state.and_then(|state| state.running) == Some(false), networks.remove(network));
        let Some(was) = was.filter(|_| stopped) else { return Ok(()) };
        // Copy only the user's settings. The other settings describe the previous run of the container.
        let settings = EndpointSettings {
            ipam_config: was.ipam_config,
            links: was.links,
            aliases: was.aliases,
            driver_opts: was.driver_opts,
            gw_priority: was.gw_priority,
            ..EndpointSettings::default()
        };
        let request = NetworkConnectRequest { container: container.to_owned(), endpoint_config: Some(settings) };
        let operation = format!("connect {container} to {network}");
        self.0.connect_network(network, request).await.map_err(failed(operation))
    }

    /// Returns the file of a running container's network namespace, and whether the user has given the container a
    /// value for `tcp_mtu_probing`.
    pub(super) async fn sandbox(&self, container: &str) -> Result<Option<(String, bool)>, EngineError> {
        let found = self.0.inspect_container(container, None).await.map_err(failed(format!("inspect {container}")))?;
        let sysctls = found.host_config.and_then(|config| config.sysctls).unwrap_or_default();
        let file = found.network_settings.and_then(|settings| settings.sandbox_key).filter(|key| !key.is_empty());
        Ok(file.map(|file| (file, sysctls.contains_key("net.ipv4.tcp_mtu_probing"))))
    }

    /// Creates a network of the cluster, and returns the engine's id of the network.
    pub(super) async fn create(&self, request: NetworkCreateRequest) -> Result<String, EngineError> {
        let operation = format!("create network {}", request.name);
        self.0.create_network(request).await.map(|created| created.id).map_err(failed(operation))
    }

    /// Removes a network. A missing network is not an error.
    pub(super) async fn remove(&self, id: &str, name: &str) -> Result<(), EngineError> {
        match self.0.remove_network(id).await {
            Err(Error::DockerResponseServerError { status_code: 404, .. }) => Ok(()),
            result => result.map_err(failed(format!("remove network {name}"))),
        }
    }

    /// Creates the bridge for external traffic, unless the bridge exists.
    pub(super) async fn ensure_gateway_bridge(
        &self,
        seen: &SeenEngine,
        subnet: Option<IpNet>,
    ) -> Result<(), EngineError> {
        let is_among = |networks: &[SeenNetwork]| networks.iter().any(|network| network.name == DOCKER_GATEWAY);
        if is_among(&seen.networks) {
            return Ok(());
        }
        let options = [("name", DOCKER_GATEWAY), ("enable_icc", "false"), ("enable_ip_masquerade", "true")];
        let options = options.map(|(key, value)| (format!("com.docker.network.bridge.{key}"), value.to_owned()));
        let config = subnet.map(|subnet| IpamConfig {
            subnet: Some(subnet.to_string()),
            gateway: host_of(subnet, 1).map(|gateway| gateway.to_string()),
            ..IpamConfig::default()
        });
        let request = NetworkCreateRequest {
            name: DOCKER_GATEWAY.to_owned(),
            driver: Some("bridge".to_owned()),
            // Name the IPAM driver, as the docker command does. Otherwise the engine logs an error about a plugin
            // without a name.
            ipam: Some(Ipam {
                driver: Some("default".to_owned()),
                config: config.map(|config| vec![config]),
                ..Ipam::default()
            }),
            options: Some(options.into()),
            ..NetworkCreateRequest::default()
        };
        match self.0.create_network(request).await {
            // The engine has created the bridge for a container in the meantime.
            Err(_) if is_among(&self.networks().await?) => Ok(()),
            result => result.map(drop).map_err(failed(format!("create {DOCKER_GATEWAY}"))),
        }
    }
}

/// Returns the request that creates a network of the cluster in an engine. The request has the original settings of the
/// network's creator, and Pontoon's labels.
pub(super) fn request(state: &State, wanted: &Network) -> NetworkCreateRequest {
    let cluster = state.cluster.as_ref().map(|cluster| (CLUSTER_LABEL.to_owned(), cluster.id.to_string()));
    let network = (NETWORK_LABEL.to_owned(), wanted.id.to_string());
    let labels = wanted.labels.clone().into_iter().chain(cluster).chain([network]).collect();
    let has_all = |written: &&Written| {
        let prefixes = || written.subnets.iter().filter_map(|subnet| subnet.subnet.parse::<IpNet>().ok());
        wanted.subnets.iter().all(|subnet| prefixes().any(|prefix| prefix.trunc() == subnet.cidr))
    };
    let written = wanted.written.as_ref();
    let config = match written.filter(has_all) {
        Some(written) => written.subnets.iter().map(config_of).collect(),
        None => configs(state, wanted),
    };
    let options =
        |of: fn(&Written) -> &Labels| written.map(|written| of(written).clone().into_iter().collect::<HashMap<_, _>>());
    NetworkCreateRequest {
        name: wanted.name.clone(),
        driver: Some(DRIVER.to_owned()),
        internal: Some(wanted.internal),
        attachable: written.map(|written| written.attachable),
        enable_ipv4: Some(wanted.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv4())),
        enable_ipv6: Some(wanted.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv6())),
        ipam: Some(Ipam {
            driver: Some(DRIVER.to_owned()),
            config: Some(config),
            options: options(|written| &written.ipam_options),
        }),
        options: options(|written| &written.options),
        labels: Some(labels),
        ..NetworkCreateRequest::default()
    }
}

/// Converts a subnet to the engine's form, with exactly the values that the network's creator gave.
fn config_of(written: &WrittenSubnet) -> IpamConfig {
    let given = |text: &String| (!text.is_empty()).then(|| text.clone());
    let aux: HashMap<String, String> = written.aux_addresses.clone().into_iter().collect();
    IpamConfig {
        subnet: given(&written.subnet),
        ip_range: given(&written.ip_range),
        gateway: given(&written.gateway),
        auxiliary_addresses: (!aux.is_empty()).then_some(aux),
    }
}

/// Returns the subnets of a network in the engine's form, from the values in the cluster's state.
fn configs(state: &State, wanted: &Network) -> Vec<IpamConfig> {
    let config = |subnet: &pontoon_store::model::object::Subnet| {
        let leases = state.leases_of_network(wanted.id).filter(|lease| subnet.cidr.contains(&lease.address));
        // Pass unused reserved addresses as auxiliary addresses. The engine requests these addresses at once, and again
        // after each restart.
        let reserved = leases.filter(|lease| lease.state == LeaseState::Reserved && lease.reserved_for.is_some());
        let reserved: HashMap<String, String> = reserved.map(|l| (l.name.clone(), l.address.to_string())).collect();
        IpamConfig {
            subnet: Some(subnet.cidr.to_string()),
            ip_range: subnet.ip_range.map(|range| range.to_string()),
            gateway: Some(subnet.gateway.to_string()),
            auxiliary_addresses: (!reserved.is_empty()).then_some(reserved),
        }
    };
    wanted.subnets.iter().map(config).collect()
}

fn network(found: bollard::models::Network) -> SeenNetwork {
    let mut labels: Labels = found.labels.unwrap_or_default().into_iter().collect();
    let mut options: Labels = found.options.unwrap_or_default().into_iter().collect();
    let ipam = found.ipam.unwrap_or_default();
    let mut ipam_options: Labels = ipam.options.unwrap_or_default().into_iter().collect();
    // Earlier versions stored the ids of the network and the cluster in options instead of labels.
    let mut take = |label: &str, option: &str| {
        let among = [labels.remove(label), options.remove(option), ipam_options.remove(option)];
        among.into_iter().flatten().next()
    };
    let (made_for, cluster) = (take(NETWORK_LABEL, NETWORK_OPTION), take(CLUSTER_LABEL, CLUSTER_OPTION));
    let subnets = ipam.config.unwrap_or_default().into_iter().map(|config| WrittenSubnet {
        subnet: config.subnet.unwrap_or_default(),
        ip_range: config.ip_range.unwrap_or_default(),
        // For an IPv6 subnet chosen by a driver, the engine lists the gateway with a prefix length.
        gateway: config.gateway.unwrap_or_default().split('/').next().unwrap_or_default().to_owned(),
        aux_addresses: config.auxiliary_addresses.unwrap_or_default().into_iter().collect(),
    });
    SeenNetwork {
        made_for: made_for.and_then(|id| id.parse().ok()).map(NetworkId),
        cluster: cluster.and_then(|id| id.parse().ok()),
        ours: found.driver.as_deref() == Some(DRIVER),
        id: found.id.unwrap_or_default(),
        name: found.name.unwrap_or_default(),
        written: Written {
            subnets: subnets.collect(),
            attachable: found.attachable.unwrap_or_default(),
            options,
            ipam_options,
        },
        labels,
    }
}

fn container(found: bollard::models::ContainerSummary, networks: &[SeenNetwork]) -> SeenContainer {
    let id = found.id.unwrap_or_default();
    let attachment = |(name, settings): (String, bollard::models::EndpointSettings)| {
        // A container that has never run lists its networks only by name.
        let by_name = || networks.iter().find(|network| network.name == name).map(|network| network.id.clone());
        let network = settings.network_id.filter(|id| !id.is_empty()).or_else(by_name).unwrap_or_default();
        let given = settings.ipam_config.unwrap_or_default();
        let fixed = [given.ipv4_address, given.ipv6_address].iter().flatten().any(|address| !address.is_empty());
        SeenAttachment {
            network,
            name,
            endpoint: settings.endpoint_id.unwrap_or_default(),
            aliases: Vec::new(),
            links: Links::new(),
            fixed,
        }
    };
    let attachments = found.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
    // The engine also lists names from links, such as `/web/db`. In addition, an engine allows longer names than the
    // cluster. One such name would make the cluster reject the whole report.
    let names = found.names.unwrap_or_default();
    let name = names.iter().filter_map(|name| name.strip_prefix('/')).find(|name| is_name(name));
    use ContainerSummaryStateEnum::{CREATED, EMPTY, EXITED, PAUSED, RUNNING, STOPPING};
    let ports = found.ports.unwrap_or_default();
    let stopped = [CREATED, EXITED];
    let runs = [RUNNING, PAUSED, STOPPING];
    SeenContainer {
        name: name.map_or_else(|| Endpoint::short_id(&id), str::to_owned),
        stopped: found.state.is_some_and(|state| stopped.contains(&state)),
        // A container without a known state counts as running, so that its endpoints are kept.
        idle: found.state.is_some_and(|state| state != EMPTY && !runs.contains(&state)),
        attachments: attachments.into_iter().map(attachment).collect(),
        service: Service { health: found.status.as_deref().and_then(health), ports: exposed(&ports) },
        ports: published(ports),
        id,
    }
}

/// Returns the health in a status such as `Up 3 minutes (healthy)`. Engines before version 29 list the health only there.
fn health(status: &str) -> Option<Health> {
    match status.rsplit_once(" (")?.1 {
        "healthy)" => Some(Health::Healthy),
        "health: starting)" => Some(Health::Starting),
        "unhealthy)" | "Paused)" => Some(Health::Unhealthy),
        _ => None,
    }
}

/// Returns the aliases that the cluster can store. Engines include the short container id, which is left out.
fn aliases_of(container: &str, aliases: Option<Vec<String>>) -> Vec<String> {
    let mut aliases = aliases.unwrap_or_default();
    aliases.retain(|alias| is_alias(alias) && *alias != Endpoint::short_id(container));
    aliases.sort();
    aliases.dedup();
    // With more aliases, the cluster would reject the report of the container.
    aliases.truncate(Endpoint::MAX_ALIASES);
    aliases
}

/// Returns the links of a container. A link is `NAME:ALIAS`, `NAME` or `/NAME:/ASKER/ALIAS`.
fn links_of(links: Option<Vec<String>>) -> Links {
    let parse = |link: String| {
        let link = link.to_ascii_lowercase();
        let (name, alias) = link.split_once(':').unwrap_or((&link, &link));
        let alias = alias.rsplit('/').next().unwrap_or_default();
        (alias.to_owned(), name.trim_start_matches('/').to_owned())
    };
    links.unwrap_or_default().into_iter().map(parse).filter(|(alias, _)| !alias.is_empty()).collect()
}

/// Returns whether the cluster accepts an alias. The cluster accepts fewer aliases until every node supports the names
/// that engines allow.
fn is_alias(name: &str) -> bool {
    !name.trim().is_empty() && name.len() <= 255 && !name.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use bollard::models::{ContainerSummary, ContainerSummaryNetworkSettings};

    use super::*;

    fn seen(names: &[&str]) -> SeenContainer {
        let networks = Some(HashMap::from([("web".to_owned(), EndpointSettings::default())]));
        let found = ContainerSummary {
            id: Some("0123456789abcdef".to_owned()),
            names: Some(names.iter().map(|&name| name.to_owned()).collect()),
            network_settings: Some(ContainerSummaryNetworkSettings { networks }),
            ..ContainerSummary::default()
        };
        container(found, &[SeenNetwork { id: "w".to_owned(), name: "web".to_owned(), ..SeenNetwork::default() }])
    }

    #[test]
    fn a_name_that_the_cluster_would_refuse_is_left_out() {
        let long = format!("/{}", "x".repeat(256));
        for (names, expected) in
            [(&["/c1"][..], "c1"), (&["/other/c1", "/c1"], "c1"), (&[&long], "0123456789ab"), (&[], "0123456789ab")]
        {
            assert_eq!(seen(names).name, expected, "{names:?}");
        }
        assert_eq!(seen(&["/c1"]).attachments[0].network, "w", "it has never run, and names its network only");
        // Report R4: the cluster accepts every alias that Docker accepts.
        let aliases = ["web", "a b", "", " ", "-x", "0123456789ab", "db", "web", "a\nb"].map(str::to_owned).to_vec();
        assert_eq!(aliases_of("0123456789abcdef", Some(aliases)), ["-x", "a b", "db", "web"]);
        assert_eq!(aliases_of("0123456789abcdef", None), [""; 0]);
        let links = ["mydb:DB", "web", "/mydb:/linked/db2"].map(str::to_owned).to_vec();
        let known = [("db", "mydb"), ("web", "web"), ("db2", "mydb")].map(|(alias, name)| (alias.into(), name.into()));
        assert_eq!(links_of(Some(links)), known.into());
        let many = (0..Endpoint::MAX_ALIASES + 8).map(|n| format!("alias{n:03}")).collect();
        assert_eq!(aliases_of("0123456789abcdef", Some(many)).len(), Endpoint::MAX_ALIASES);
    }

    #[tokio::test]
    async fn podman_is_not_taken_for_docker() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let answer =
            async || r#"{"ApiVersion": "1.41", "Components": [{"Name": "Podman Engine", "Version": "4.3.1"}]}"#;
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
        let error = Engine::connect(&socket).await.unwrap().version().await.unwrap_err();
        assert!(error.to_string().contains("belongs to Podman"), "{error}");
    }

    fn texts(pairs: &[(&str, &str)]) -> HashMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    /// Returns a created network as the engine lists it.
    fn listed(request: NetworkCreateRequest) -> bollard::models::Network {
        bollard::models::Network {
            name: Some(request.name),
            driver: request.driver,
            ipam: request.ipam,
            options: request.options,
            labels: request.labels,
            attachable: request.attachable,
            ..bollard::models::Network::default()
        }
    }

    /// Report R5: `Network "shop_back" needs to be recreated - option "pontoon.cluster" has changed`.
    #[test]
    fn a_network_is_made_elsewhere_as_its_maker_wrote_it() {
        let subnet = IpamConfig { subnet: Some("10.50.0.0/24".to_owned()), ..IpamConfig::default() };
        let ipam = Ipam { driver: Some(DRIVER.to_owned()), config: Some(vec![subnet]), options: Some(HashMap::new()) };
        let maker = bollard::models::Network {
            driver: Some(DRIVER.to_owned()),
            ipam: Some(ipam.clone()),
            options: Some(texts(&[("mtu", "1400")])),
            labels: Some(texts(&[("com.docker.compose.project", "shop")])),
            attachable: Some(true),
            ..bollard::models::Network::default()
        };
        let seen = network(maker);
        let state = crate::plan::tests::small_state();
        let mut wanted = state.networks.values().next().unwrap().clone();
        wanted.subnets.truncate(1);
        wanted.subnets[0].cidr = "10.50.0.0/24".parse().unwrap();
        let wanted = Network { labels: seen.labels.clone(), written: Some(seen.written.clone()), ..wanted };
        let made = request(&state, &wanted);
        assert_eq!((made.ipam.as_ref(), made.attachable), (Some(&ipam), Some(true)), "no gateway: none was written");
        assert_eq!(made.options, Some(texts(&[("mtu", "1400")])));
        let foreign = |label: &&String| !label.starts_with("com.docker.");
        assert_eq!(made.labels.as_ref().unwrap().keys().find(foreign), None);
        let again = network(listed(made));
        assert_eq!((again.labels, again.written), (seen.labels, seen.written));
        assert_eq!(again.made_for, Some(wanted.id));

        // `None`: a network of `pontoon network create`. `Written::default()`: a network without the subnets of its
        // creator.
        for written in [None, Some(Written::default())] {
            let made = request(&state, &Network { written, ..wanted.clone() });
            let config = made.ipam.unwrap().config.unwrap();
            assert_eq!(config[0].subnet.as_deref(), Some("10.50.0.0/24"));
            assert!(config[0].gateway.is_some() && made.options.unwrap_or_default().is_empty(), "{config:?}");
        }
    }

    #[test]
    fn a_network_that_an_earlier_version_has_made_is_known_still() {
        let ours = texts(&[(NETWORK_OPTION, "7"), (CLUSTER_OPTION, &"0".repeat(32))]);
        let ipam = Ipam { options: Some(ours.clone()), ..Ipam::default() };
        let found = bollard::models::Network {
            driver: Some(DRIVER.to_owned()),
            ipam: Some(ipam),
            options: Some(ours),
            ..bollard::models::Network::default()
        };
        let seen = network(found);
        assert_eq!((seen.made_for, seen.written), (Some(NetworkId(7)), Written::default()));
    }
}
