//! Client of Docker's engine API.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, stream};
use hyper::{Method, StatusCode};
use ipnet::IpNet;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pontoon_rules::containers::inventory::NetworkDescription;
use pontoon_rules::containers::labels::keys::SERVICE_LABEL;
use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::seen::{NetworkKind, Observation, SeenContainer, SeenEngine, SeenNetwork};
use pontoon_rules::dataplane::gateway::{DOCKER_GATEWAY, host_of};
use pontoon_rules::dataplane::observed::HostFacts;
use pontoon_rules::diagnosis::doctor::EngineSettings;
use pontoon_store::model::object::{EngineSpec, Labels, LeaseState, Network, Subnet, WrittenSubnet};
use pontoon_store::model::state::State;
use pontoon_store::rt::{timeout, wall_clock};
use serde_json::{Value, json};
use thiserror::Error;

use super::activation::leads_to_podman;
use super::api::{Api, ApiError};
use super::listed::{self, EndpointSettings, Event, Inspection, Ipam, IpamConfig};
use super::{CLUSTER_LABEL, DRIVER, DRIVER_MTU, NETWORK_LABEL, mounts};

/// Time after which an engine without an answer to a ping counts as hung.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of images whose labels pontoond remembers.
const MAX_IMAGES: usize = 512;
/// Pools of an engine without `default-address-pools` (moby: libnetwork/ipamutils).
const DEFAULT_POOLS: [&str; 5] = ["172.17.0.0/16", "172.18.0.0/15", "172.20.0.0/14", "172.24.0.0/13", "192.168.0.0/16"];
/// Minor version of the API of Docker 25, whose internal bridges have no gateway.
const API_INTERNAL_WITHOUT_GATEWAY: u32 = 44;
/// Minor version of the API of Docker 26, whose aliases lack the short id and the host name.
const API_ONLY_GIVEN_ALIASES: u32 = 45;
/// Minor version of the API of Docker 26, the oldest tested engine that counts endpoints correctly.
const API_EXACT_ENDPOINT_COUNT: u32 = 45;
/// Minor version of the API of Docker 28, whose networks need no IPv4 subnet.
const API_OPTIONAL_IPV4: u32 = 48;
/// Minor version of the API of Docker 28.1, which names its firewall backend.
const API_FIREWALL_BACKEND: u32 = 49;

/// Request to the engine that failed.
#[derive(Debug, Error)]
#[error("cannot {operation}: {source}")]
pub(super) struct EngineError {
    operation: String,
    #[source]
    source: ApiError,
}

/// Returns a function that adds the failed operation to an error of the API.
fn failed(operation: impl Into<String>) -> impl FnOnce(ApiError) -> EngineError {
    let operation = operation.into();
    move |source| EngineError { operation, source }
}

/// Objects that a scan of the engine lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ScanScope {
    /// Networks and containers.
    Everything,
    /// Only containers. A scan without a network event lists no networks, because engines such as 20.10 reopen their
    /// network file for each list. A container that starts meanwhile waits 50 ms before the next attempt to open the
    /// file (bbolt: flock in `bolt_unix.go`).
    Containers,
    /// Only the containers with these ids.
    Only(BTreeSet<String>),
}

impl Default for ScanScope {
    fn default() -> Self {
        Self::Only(BTreeSet::new())
    }
}

impl ScanScope {
    /// Maximum number of ids in a request.
    const MAX_IDS: usize = 32;

    /// Returns the scope of one container; of all containers if the id is empty.
    pub(super) fn of(container: &str) -> Self {
        if container.is_empty() { Self::Containers } else { Self::Only([container.to_owned()].into()) }
    }

    /// Returns the scope that covers both scopes.
    pub(super) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Everything, _) | (_, Self::Everything) => Self::Everything,
            (Self::Only(ids), Self::Only(more)) if ids.len() + more.len() <= Self::MAX_IDS => Self::Only(&ids | &more),
            _ => Self::Containers,
        }
    }
}

/// Settings of an engine.
pub(super) struct Info {
    /// Ranges from which the engine takes the subnets of its own networks.
    pub(super) pools: Vec<IpNet>,
    /// Folder of the engine's data.
    pub(super) root: Option<PathBuf>,
}

/// Networks of an engine.
pub(super) struct NetworkList {
    /// Networks of all drivers.
    pub(super) networks: Vec<SeenNetwork>,
    /// Kinds of the networks, by id.
    kinds: BTreeMap<String, NetworkKind>,
}

/// Connection to an engine.
#[derive(Debug, Clone)]
pub(super) struct Engine {
    api: Api,
    /// Version of the engine.
    pub(super) version: String,
    /// Newest version of the engine's API, such as `1.41`.
    pub(super) api_version: String,
    /// Labels of the images of containers with Pontoon's labels, by id. A new build can remove an image that is in use.
    images: Arc<Mutex<BTreeMap<String, Labels>>>,
}

impl Engine {
    /// Connects, and reads the versions.
    pub(super) async fn connect(socket: &Path) -> Result<Self, EngineError> {
        let refuse_podman = || {
            let why = "the socket belongs to Podman, which has its own plugin and needs no --docker";
            Err(failed("use the engine")(std::io::Error::other(why).into()))
        };

        // Each attempt would keep podman's service alive.
        if leads_to_podman(socket) {
            return refuse_podman();
        }

        let api = Api::new(socket);
        let found: listed::Version =
            api.get("/version").await.map_err(failed(format!("reach Docker at {}", socket.display())))?;

        if found.components.iter().any(|component| component.name.starts_with("Podman")) {
            return refuse_podman();
        }

        Ok(Self { api, version: found.version, api_version: found.api_version, images: Arc::default() })
    }

    /// Returns the network and container events from now on. The stream ends when the connection fails.
    pub(super) async fn events(&self) -> Result<impl Stream<Item = Event> + use<>, EngineError> {
        // The engine answers before it subscribes. With `since`, the engine also sends the events in between.
        let now = wall_clock().0;
        let filters = encoded(r#"{"type":["network","container"]}"#);
        let path = format!("/events?since={}.{:03}&filters={filters}", now / 1000, now % 1000);
        let lines = self.api.lines(&path).await.map_err(failed("subscribe to events"))?;

        Ok(stream::unfold(lines, async |mut lines| {
            let line = lines.next_line().await.ok()??;
            // An unreadable event is an empty event, and causes a scan of everything.
            let event = serde_json::from_str(&line).unwrap_or_default();
            Some((event, lines))
        }))
    }

    /// Returns an error if the engine hangs. A ping needs none of the engine's locks, so a busy engine answers too.
    pub(super) async fn ping(&self) -> Result<(), EngineError> {
        let answer = timeout(PING_TIMEOUT, self.api.call(Method::GET, "/_ping", None)).await;
        answer.unwrap_or(Err(ApiError::Late(PING_TIMEOUT))).map(drop).map_err(failed("ping Docker"))
    }

    /// Returns the firewall backend, such as `nftables` or `iptables+firewalld`. `None` before version 28.1.
    pub(super) async fn firewall(&self) -> Result<Option<String>, EngineError> {
        if !self.has_api(API_FIREWALL_BACKEND) {
            return Ok(None);
        }

        let info: Value = self.api.get("/info").await.map_err(failed("read the engine's firewall backend"))?;
        Ok(info["FirewallBackend"]["Driver"].as_str().map(str::to_owned))
    }

    /// Returns the id of the engine's process, or of the supervisor that has opened its socket.
    pub(super) async fn process(&self) -> Option<i32> {
        self.api.process().await
    }

    /// Returns the engine's pools and its folder.
    pub(super) async fn info(&self) -> Result<Info, EngineError> {
        let info: Value = self.api.get("/info").await.map_err(failed("read the engine's address pools"))?;

        let configured = info["DefaultAddressPools"].as_array().into_iter().flatten();
        let mut bases: Vec<&str> = configured.filter_map(|pool| pool["Base"].as_str()).collect();
        if bases.is_empty() {
            bases = DEFAULT_POOLS.to_vec();
        }

        let pools = bases.into_iter().flat_map(str::parse).collect();
        Ok(Info { pools, root: info["DockerRootDir"].as_str().map(PathBuf::from) })
    }

    /// Returns the settings of the engine's own networks.
    pub(super) async fn settings(&self) -> Result<EngineSettings, EngineError> {
        let networks: Vec<listed::Network> = self.api.get("/networks").await.map_err(failed("list networks"))?;
        let has_only_ipam = |network: &&listed::Network| network.ipam.driver == DRIVER && network.driver != DRIVER;

        Ok(EngineSettings {
            mtu: mtu_of(&networks, "bridge"),
            gateway_mtu: mtu_of(&networks, DOCKER_GATEWAY),
            half: networks.iter().filter(has_only_ipam).map(|network| network.name.clone()).collect(),
        })
    }

    /// Returns whether the engine can miscount the endpoints that end at the same moment.
    pub(super) fn miscounts_endpoints(&self) -> bool {
        !self.has_api(API_EXACT_ENDPOINT_COUNT)
    }

    /// Returns whether the aliases in an inspection lack the short id and the host name.
    pub(super) fn lacks_implicit_aliases(&self) -> bool {
        self.has_api(API_ONLY_GIVEN_ALIASES)
    }

    /// Returns whether the engine has at least version 1.`minor` of the API. A version of another form counts as newer.
    fn has_api(&self, minor: u32) -> bool {
        let own_minor = self.api_version.strip_prefix("1.").and_then(|text| text.parse::<u32>().ok());
        own_minor.is_none_or(|own_minor| own_minor >= minor)
    }

    /// Lists the networks.
    pub(super) async fn networks(&self) -> Result<NetworkList, EngineError> {
        let mut networks: Vec<listed::Network> = self.api.get("/networks").await.map_err(failed("list networks"))?;
        // The engine's order changes from list to list, which would look like a change of all containers.
        networks.sort_by(|a, b| a.id.cmp(&b.id));

        let kind =
            |network: &listed::Network| NetworkKind { internal: network.internal, of_swarm: network.scope == "swarm" };
        let kinds = networks.iter().map(|network| (network.id.clone(), kind(network))).collect();
        Ok(NetworkList { networks: networks.into_iter().map(SeenNetwork::from).collect(), kinds })
    }

    /// Lists networks and containers, without aliases and links.
    pub(super) async fn observe(&self) -> Result<SeenEngine, EngineError> {
        let networks = self.networks().await?.networks;
        self.containers(networks).await
    }

    /// Lists the engine's containers. Returns the containers together with `networks`.
    async fn containers(&self, networks: Vec<SeenNetwork>) -> Result<SeenEngine, EngineError> {
        Ok(self.seen(networks, self.list().await?))
    }

    /// Lists all containers, the newest first.
    pub(super) async fn list(&self) -> Result<Vec<listed::Container>, EngineError> {
        self.api.get("/containers/json?all=true").await.map_err(failed("list containers"))
    }

    /// Converts the engine's list of containers.
    fn seen(&self, networks: Vec<SeenNetwork>, listed: Vec<listed::Container>) -> SeenEngine {
        let declares_service =
            |found: &&listed::Container| found.labels.get(SERVICE_LABEL).is_some_and(|name| !name.is_empty());
        let labelled = listed.iter().filter(declares_service).map(|found| found.id.clone()).collect();
        let containers = listed.into_iter().map(|found| found.seen(&networks)).collect();

        let needs_ipv4 = !self.has_api(API_OPTIONAL_IPV4);
        SeenEngine { networks, containers, labelled, needs_ipv4, ..SeenEngine::default() }
    }

    /// Lists the containers with these ids.
    async fn list_only(&self, ids: &BTreeSet<String>) -> Result<Vec<listed::Container>, EngineError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }

        let path = format!("/containers/json?all=true&filters={}", encoded(&json!({ "id": ids }).to_string()));
        let mut listed: Vec<listed::Container> = self.api.get(&path).await.map_err(failed("list containers"))?;
        listed.retain(|new| ids.contains(&new.id));
        Ok(listed)
    }

    /// Lists the objects in `scope`. The result has only the containers in `scope`, and no facts from inspections yet.
    /// Networks outside the scope come from `before`.
    pub(super) async fn list_after(&self, before: &Observation, scope: &ScanScope) -> Result<Observation, EngineError> {
        let NetworkList { networks, kinds } = match scope {
            ScanScope::Everything => self.networks().await?,
            _ => NetworkList { networks: before.seen.networks.clone(), kinds: before.kinds.clone() },
        };
        let seen = match scope {
            ScanScope::Only(ids) => self.seen(networks, self.list_only(ids).await?),
            _ => self.containers(networks).await?,
        };

        let internal_has_gateway = !self.has_api(API_INTERNAL_WITHOUT_GATEWAY);
        Ok(Observation { seen, inspected: BTreeMap::new(), kinds, internal_has_gateway })
    }

    /// Returns the labels of a container that count. `reported` returns the labels that the cluster has for the
    /// container. Only those count if the image is gone.
    pub(super) async fn labels_of(
        &self,
        container: &Inspection,
        reported: impl Fn() -> Labels,
    ) -> Result<Arc<ContainerLabels>, EngineError> {
        let mut labels = container.config.labels.clone();
        let name = container.name.trim_start_matches('/');
        let networks = container.network_settings.networks.keys().cloned();
        mounts::add_facts(&mut labels, name, &container.config.image, networks, container.data_sources().collect())
            .await;

        let image =
            if ContainerLabels::concern_pontoon(&labels) { self.image_labels(&container.image).await? } else { None };
        Ok(own_labels(labels, image.as_ref(), reported))
    }

    /// Returns the labels of an image; `None` if the image was gone at the first request.
    async fn image_labels(&self, image: &str) -> Result<Option<Labels>, EngineError> {
        if let Some(known) = self.images.lock().get(image) {
            return Ok(Some(known.clone()));
        }

        let found = read_image_labels(&self.api, image).await.map_err(failed(format!("inspect image {image}")))?;
        let Some(labels) = found else { return Ok(None) };

        let mut images = self.images.lock();
        if images.len() >= MAX_IMAGES {
            images.pop_first();
        }
        images.insert(image.to_owned(), labels.clone());
        Ok(Some(labels))
    }

    /// Inspects a container; `None` if the container is gone. The engine answers when a running change of the container
    /// is complete.
    pub(super) async fn inspect(&self, container: &str) -> Result<Option<Inspection>, EngineError> {
        match self.api.get(&format!("/containers/{}/json", encoded(container))).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some).map_err(failed(format!("inspect {container}"))),
        }
    }

    /// Inspects a network.
    pub(super) async fn inspect_network(&self, id: &str) -> Result<listed::Network, EngineError> {
        self.api.get(&format!("/networks/{}", encoded(id))).await.map_err(failed(format!("inspect network {id}")))
    }

    /// Lists the networks for discovery, by id.
    pub(super) async fn describe_networks(&self) -> Result<BTreeMap<String, NetworkDescription>, EngineError> {
        let networks: Vec<NetworkDescription> = self.api.get("/networks").await.map_err(failed("list networks"))?;

        let marked = networks.into_iter().map(|found| NetworkDescription { ours: found.driver == DRIVER, ..found });
        Ok(marked.map(|network| (network.id.clone(), network)).collect())
    }

    /// Starts a stopped container.
    pub(super) async fn start(&self, container: &SeenContainer) -> Result<(), EngineError> {
        let path = format!("/containers/{}/start", encoded(&container.id));
        self.api.call(Method::POST, &path, None).await.map(drop).map_err(failed(format!("start {}", container.name)))
    }

    /// Connects a stopped container again, after its network was removed and created again. The container keeps its
    /// `--ip`, aliases and options. The request contains the name of the network, not the id: if the network is
    /// replaced once more, the container starts on the latest network.
    pub(super) async fn reconnect(&self, container: &str, network: &str) -> Result<(), EngineError> {
        let Some(mut stopped) = self.inspect(container).await?.filter(|found| !found.state.running) else {
            return Ok(());
        };
        if !stopped.network_settings.networks.contains_key(network) {
            return Ok(());
        }

        self.attach(container, network, stopped.take_settings(network)).await
    }

    /// Takes a container off a network.
    pub(super) async fn detach(&self, container: &str, network: &str) -> Result<(), EngineError> {
        let path = format!("/networks/{}/disconnect", encoded(network));
        let request = json!({ "Container": container, "Force": true });
        let operation = format!("disconnect {container} from {network}");
        self.api.call(Method::POST, &path, Some(request)).await.map(drop).map_err(failed(operation))
    }

    /// Puts a container on a network.
    pub(super) async fn attach(
        &self,
        container: &str,
        network: &str,
        settings: Option<EndpointSettings>,
    ) -> Result<(), EngineError> {
        let path = format!("/networks/{}/connect", encoded(network));
        let request = json!({ "Container": container, "EndpointConfig": settings });
        let operation = format!("connect {container} to {network}");
        self.api.call(Method::POST, &path, Some(request)).await.map(drop).map_err(failed(operation))
    }

    /// Creates a network, and returns the engine's id of the network.
    pub(super) async fn create(&self, network: listed::Network) -> Result<String, EngineError> {
        let mut request = json!(network);
        // Engines before version 25 would otherwise create a second network with the name.
        request["CheckDuplicate"] = true.into();

        let created = async {
            let answer = self.api.call(Method::POST, "/networks/create", Some(request)).await?;
            Ok(serde_json::from_slice::<listed::Network>(&answer)?.id)
        };
        created.await.map_err(failed(format!("create network {}", network.name)))
    }

    /// Removes a network. A missing network is not an error.
    pub(super) async fn remove(&self, id: &str, name: &str) -> Result<(), EngineError> {
        match self.api.call(Method::DELETE, &format!("/networks/{}", encoded(id)), None).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result.map(drop).map_err(failed(format!("remove network {name}"))),
        }
    }

    /// Creates the bridge for external traffic, unless the bridge exists.
    pub(super) async fn ensure_gateway_bridge(
        &self,
        facts: &HostFacts,
        subnet: Option<IpNet>,
    ) -> Result<(), EngineError> {
        let settings = self.settings().await?;
        if settings.gateway_mtu.is_some() {
            return Ok(());
        }

        let mtu = Some(settings.wanted_mtu(facts)).filter(|mtu| *mtu != EngineSettings::DEFAULT_MTU);
        match self.create(gateway_bridge_request(subnet, mtu)).await {
            // The engine has created the bridge for a container in the meantime.
            Err(_) if self.settings().await?.gateway_mtu.is_some() => Ok(()),
            result => result.map(drop).map_err(|error| failed(format!("create {DOCKER_GATEWAY}"))(error.source)),
        }
    }
}

/// Returns the request that creates the bridge for external traffic. The engine chooses each missing value.
fn gateway_bridge_request(subnet: Option<IpNet>, mtu: Option<u32>) -> listed::Network {
    let settings = [("name", DOCKER_GATEWAY), ("enable_icc", "false"), ("enable_ip_masquerade", "true")];
    let mut options = Labels::new();
    for (key, value) in settings {
        options.insert(format!("com.docker.network.bridge.{key}"), value.to_owned());
    }
    if let Some(mtu) = mtu {
        options.insert(DRIVER_MTU.to_owned(), mtu.to_string());
    }

    let config = subnet.map(|subnet| IpamConfig {
        subnet: subnet.to_string(),
        gateway: host_of(subnet, 1).map(|gateway| gateway.to_string()).unwrap_or_default(),
        ..IpamConfig::default()
    });

    listed::Network {
        name: DOCKER_GATEWAY.to_owned(),
        driver: "bridge".to_owned(),
        enable_ipv4: true,
        // Name the IPAM driver, as the docker command does. Otherwise the engine logs an error about a plugin without a
        // name.
        ipam: Ipam { driver: "default".to_owned(), config: Vec::from_iter(config), ..Ipam::default() },
        options,
        ..listed::Network::default()
    }
}

/// Returns the MTU of the network with a name; `None` if the engine has no such network.
fn mtu_of(networks: &[listed::Network], name: &str) -> Option<u32> {
    let network = networks.iter().find(|network| network.name == name)?;
    let configured = network.options.get(DRIVER_MTU).and_then(|mtu| mtu.parse().ok()).filter(|mtu| *mtu != 0);
    Some(configured.unwrap_or(EngineSettings::DEFAULT_MTU))
}

/// Returns whether the engine at a socket is running a prune.
///
/// The engine tells a driver no cause of a removal. But the engine refuses a second prune with 409, before it reads the
/// filters, and without a lock (moby: `NetworksPrune`). This request removes nothing: the engine rejects the unknown
/// filter, and no network has the label.
pub(super) async fn is_pruning(socket: &Path) -> bool {
    let filters = json!({ "pontoon-test": ["true"], "label": [format!("{NETWORK_LABEL}=none")] });
    let path = format!("/networks/prune?filters={}", encoded(&filters.to_string()));

    let answer = Api::new(socket).call(Method::POST, &path, None).await;
    matches!(answer, Err(ApiError::Refused { status: StatusCode::CONFLICT, .. }))
}

/// Requests the labels of an image; `None` if a new build has removed the image.
pub(super) async fn read_image_labels(api: &Api, image: &str) -> Result<Option<Labels>, ApiError> {
    match api.get::<listed::Image>(&format!("/images/{}/json", encoded(image))).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => Ok(Some(found?.config.labels)),
    }
}

/// Sorts out Pontoon's labels that come from the image. Without the image, only the `reported` labels count.
pub(super) fn own_labels(
    labels: Labels,
    image: Option<&Labels>,
    reported: impl Fn() -> Labels,
) -> Arc<ContainerLabels> {
    Arc::new(ContainerLabels::new(labels, |key, value| match image {
        Some(image) => image.get(key).is_some_and(|of_image| of_image == value),
        None => !reported().contains_key(key),
    }))
}

/// Encodes a part of a request's path or query.
pub(crate) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Returns the request that creates a network of the cluster in an engine. The request has the original settings of the
/// network's creator, and Pontoon's labels.
pub(super) fn request(state: &State, wanted: &Network) -> listed::Network {
    let mut labels = wanted.labels.clone();
    if let Some(cluster) = &state.cluster {
        labels.insert(CLUSTER_LABEL.to_owned(), cluster.id.to_string());
    }
    labels.insert(NETWORK_LABEL.to_owned(), wanted.id.to_string());

    // The creator's form of the subnets counts only if that form names each subnet of the network.
    let EngineSpec { subnets, attachable, options, ipam_options } = wanted.written.clone().unwrap_or_default();
    let prefixes: Vec<IpNet> = subnets.iter().filter_map(|subnet| subnet.subnet.parse().ok()).collect();
    let has_all = wanted.subnets.iter().all(|subnet| prefixes.iter().any(|prefix| prefix.trunc() == subnet.cidr));
    let config = if has_all {
        subnets.into_iter().map(written_config).collect()
    } else {
        wanted.subnets.iter().map(|subnet| config_from_state(state, wanted, subnet)).collect()
    };

    listed::Network {
        id: String::new(),
        scope: String::new(),
        name: wanted.name.clone(),
        driver: DRIVER.to_owned(),
        internal: wanted.internal,
        attachable,
        enable_ipv4: wanted.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv4()),
        enable_ipv6: wanted.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv6()),
        ipam: Ipam { driver: DRIVER.to_owned(), config, options: ipam_options },
        options,
        labels,
    }
}

/// Converts a subnet to the engine's form, with exactly the values that the network's creator gave.
fn written_config(written: WrittenSubnet) -> IpamConfig {
    let WrittenSubnet { subnet, ip_range, gateway, aux_addresses } = written;
    IpamConfig { subnet, ip_range, gateway, auxiliary_addresses: aux_addresses }
}

/// Converts a subnet of a network to the engine's form, with the values in the cluster's state.
fn config_from_state(state: &State, network: &Network, subnet: &Subnet) -> IpamConfig {
    // Pass unused reserved addresses as auxiliary addresses. The engine requests these addresses at once, and again
    // after each restart.
    let leases = state.leases_of_network(network.id).filter(|lease| subnet.cidr.contains(&lease.address));
    let reserved = leases.filter(|lease| lease.state == LeaseState::Reserved && lease.reserved_for.is_some());

    IpamConfig {
        subnet: subnet.cidr.to_string(),
        ip_range: subnet.ip_range.map(|range| range.to_string()).unwrap_or_default(),
        gateway: subnet.gateway.to_string(),
        auxiliary_addresses: reserved.map(|lease| (lease.name.clone(), lease.address.to_string())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_store::model::id::NetworkId;

    use super::*;
    use crate::docker::{CLUSTER_OPTION, NETWORK_OPTION};

    #[tokio::test]
    async fn podman_is_not_taken_for_docker() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let answer =
            async || r#"{"ApiVersion": "1.41", "Components": [{"Name": "Podman Engine", "Version": "4.3.1"}]}"#;
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
        let error = Engine::connect(&socket).await.unwrap_err();
        assert!(error.to_string().contains("belongs to Podman"), "{error}");
    }

    fn texts(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    /// Compose wants to recreate a network whose options have changed.
    #[test]
    fn a_network_is_made_elsewhere_as_its_maker_wrote_it() {
        let subnet = IpamConfig { subnet: "10.50.0.0/24".to_owned(), ..IpamConfig::default() };
        let ipam = Ipam { driver: DRIVER.to_owned(), config: vec![subnet], options: Labels::new() };
        let seen = SeenNetwork::from(listed::Network {
            driver: DRIVER.to_owned(),
            ipam: ipam.clone(),
            options: texts(&[("mtu", "1400")]),
            labels: texts(&[("com.docker.compose.project", "shop")]),
            attachable: true,
            ..listed::Network::default()
        });
        let state = pontoon_rules::fixtures::small_state();
        let mut wanted = state.networks.values().next().unwrap().clone();
        wanted.subnets.truncate(1);
        wanted.subnets[0].cidr = "10.50.0.0/24".parse().unwrap();
        let wanted = Network { labels: seen.labels.clone(), written: Some(seen.written.clone()), ..wanted };
        let made = request(&state, &wanted);
        assert_eq!((&made.ipam, made.attachable), (&ipam, true), "no gateway: none was written");
        assert_eq!(made.options, texts(&[("mtu", "1400")]));
        let foreign = |label: &&String| !label.starts_with("com.docker.");
        assert_eq!(made.labels.keys().find(foreign), None);
        let again = SeenNetwork::from(made);
        assert_eq!((again.labels, again.written), (seen.labels, seen.written));
        assert_eq!(again.made_for, Some(wanted.id));

        // `None`: a network of `pontoon network create`. `EngineSpec::default()`: a network without the subnets of its
        // creator.
        for written in [None, Some(EngineSpec::default())] {
            let made = request(&state, &Network { written, ..wanted.clone() });
            let config = made.ipam.config;
            assert_eq!(config[0].subnet, "10.50.0.0/24");
            assert!(!config[0].gateway.is_empty() && made.options.is_empty(), "{config:?}");
        }
    }

    #[test]
    fn a_network_that_an_earlier_version_has_made_is_known_still() {
        let ours = texts(&[(NETWORK_OPTION, "7"), (CLUSTER_OPTION, &"0".repeat(32))]);
        let ipam = Ipam { options: ours.clone(), ..Ipam::default() };
        let found = listed::Network { driver: DRIVER.to_owned(), ipam, options: ours, ..listed::Network::default() };
        let seen = SeenNetwork::from(found);
        assert_eq!((seen.made_for, seen.written), (Some(NetworkId(7)), EngineSpec::default()));
    }
}
