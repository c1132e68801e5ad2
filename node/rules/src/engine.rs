//! Steps that keep a container engine and the cluster's state in agreement.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::MAX_COMMAND_BYTES;
use pontoon_model::command::{AS_WRITTEN, Command, HEALTH};
use pontoon_model::container::HealthAndPorts;
use pontoon_model::id::{ClusterId, EndpointId, Epoch, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EngineContainer, EngineNetwork, EngineSpec, Labels, Network, Subnet};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use crate::dataplane::gateway;
use crate::dataplane::observed::HostFacts;

mod conflicts;
mod cut_off;
mod details;
mod health;
mod leaving;
#[doc(hidden)]
pub mod nerdctl;
#[doc(hidden)]
pub mod networks;
#[doc(hidden)]
pub mod podman;
mod recreation;
mod removal;
mod requests;
mod stopped;
mod twins;
mod unconnected;

#[cfg(test)]
mod tests;

use conflicts::Planning;
#[doc(hidden)]
pub use conflicts::{Conflict, ConflictKind};
pub use details::detail_changes;
#[doc(hidden)]
pub use details::detail_changes_of;
pub use health::has_lost_health;
pub use leaving::{leaving, left_behind};
pub use recreation::{Creation, DISCOVER_OPTION, original_prefixes};
pub use removal::{
    Removal, absence, has_containers_of, is_named_by_container, is_of_compose, removal_command, survives_prune,
};
pub use requests::{Chosen, chosen, is_cooling, is_left_over, is_unused, may_have_again, waits_for_name};
pub use requests::{is_idle, is_kept_elsewhere, kept_address, name_decides};
pub(crate) use stopped::stop_time;
pub use twins::{is_placeholder, named_networks, placeholder_of, stands_for, withheld};
pub use unconnected::{Unconnected, unconnected};

#[doc(hidden)]
pub use crate::compat::texts::Amendment;
#[doc(hidden)]
pub use crate::compat::twins::{is_copy, is_twin};
#[doc(hidden)]
pub use crate::compat::waiting::{AddressRequest, GivenUp, Waiting, is_given_up, likeliest};
pub use crate::containers::seen::{Links, SeenAttachment, SeenContainer, SeenEngine, SeenNetwork};

/// Maximum size of the container list in one report, in bytes. The rest of the command needs the remaining quarter.
const REPORT_BYTES: usize = MAX_COMMAND_BYTES * 3 / 4;
/// Size of a container in a command without its strings, in bytes.
const CONTAINER_BYTES: usize = 16;
/// Maximum length of a container's name that the cluster accepts at every feature level, in bytes.
const MAX_NAME_BYTES: usize = 255;

/// A step that changes the engine or the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineStep {
    /// Reports to the cluster the name of a network that the engine has created.
    Name {
        /// Network.
        network: NetworkId,
        /// The engine's id.
        id: String,
        /// Name.
        name: String,
        /// Labels.
        labels: Labels,
        /// Settings as the user wrote them. `None`: some node of the cluster does not support these settings yet.
        written: Option<EngineSpec>,
    },
    /// Creates a network of the cluster in the engine.
    Create(Network),
    /// Removes a network from the engine if the cluster has no such network.
    Remove {
        /// The engine's id.
        id: String,
        /// Name.
        name: String,
        /// The cluster for which the network was created.
        cluster: Option<ClusterId>,
    },
    /// Reconnects a stopped container to a network. The container's old network was removed, and the cluster's network
    /// has the same name.
    Reconnect {
        /// Name of the network.
        name: String,
        /// The engine's id of the container.
        container_id: String,
        /// Name of the container.
        container: String,
    },
    /// Reports the engine's id and the containers of a network to the cluster.
    Report(EngineNetwork),
    /// Reports the sandbox of an endpoint and the name of its container to the cluster.
    Place {
        /// Endpoint.
        endpoint: Box<Endpoint>,
        /// Name of the container.
        name: String,
        /// The engine's id of the container.
        container_id: String,
        /// Aliases.
        aliases: Vec<String>,
        /// Published ports.
        ports: Vec<String>,
        /// Health and exposed ports.
        service: HealthAndPorts,
    },
    /// A step of earlier releases. No plan has it.
    #[doc(hidden)]
    Spares(NetworkId),
    /// Removes a spare, or the endpoint of a stopped container. The container is gone or runs on another endpoint, or
    /// the node keeps too many addresses of stopped containers.
    Forget {
        /// Endpoint.
        endpoint: EndpointId,
        /// Epoch of the endpoint.
        epoch: Epoch,
        /// Name of the container.
        name: String,
    },
}

/// An object of the cluster that the engine does not list. The engine may be about to list the object, so the object is
/// removed only after a grace period.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Orphan {
    /// A network that the engine began to create and has not finished.
    Network(NetworkId),
    /// A network that the engine no longer lists. When a user removes a network, the engine stops listing the network
    /// before the engine calls the driver. If the driver gets no call, the network is lost, and is created again.
    /// Also an unused copy that lists other subnets than the cluster's network.
    Lost(NetworkId),
    /// An endpoint, with its epoch and the engine's id. The table can reuse the endpoint under another engine id while
    /// the epoch stays the same.
    Endpoint(EndpointId, Epoch, String),
    /// An endpoint that the engine lists with a container that does not run. Engines such as 20.10 list such an
    /// endpoint while the container starts, and forever if the start has failed.
    Unstarted(EndpointId, Epoch, String),
    /// An address that is held for a container of this node, but has no endpoint yet, with the epoch of the lease.
    Address(NetworkId, IpAddr, Epoch),
}

/// Result of a comparison between an engine and the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnginePlan {
    /// Steps, in order.
    pub steps: Vec<EngineStep>,
    /// Objects of the cluster that the engine does not list.
    pub orphans: BTreeSet<Orphan>,
    /// Conflicts that only the administrator can resolve.
    pub problems: Vec<String>,
}

impl EngineStep {
    fn remove(net: &SeenNetwork) -> Self {
        Self::Remove { id: net.id.clone(), name: net.name.clone(), cluster: net.cluster }
    }

    /// Returns whether the step may add or remove networks of the engine.
    pub fn changes_networks(&self) -> bool {
        // `Name` may remove the new network, if its name is taken in the cluster.
        matches!(self, Self::Name { .. } | Self::Create(_) | Self::Remove { .. })
    }
}

impl fmt::Display for EngineStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name { name, .. } => write!(f, "report network {name} of the engine to the cluster"),
            Self::Create(network) => write!(f, "create network {} in the engine", network.name),
            Self::Remove { name, cluster: None, .. } => write!(f, "remove network {name} from the engine"),
            Self::Remove { name, cluster: Some(cluster), .. } => {
                write!(f, "remove network {name} of cluster {cluster} from the engine")
            }
            Self::Reconnect { name, container, .. } => {
                write!(f, "connect container {container} to network {name} again")
            }
            Self::Report(known) => write!(f, "report the containers on network {} to the cluster", known.network),
            Self::Place { name, .. } => write!(f, "report the placement of container {name} to the cluster"),
            Self::Spares(network) => write!(f, "reserve spare addresses of network {network}"),
            Self::Forget { name, .. } => write!(f, "release the address of container {name}"),
        }
    }
}

/// Returns the command that reports the removal of a network from a node's engine.
pub fn gone(network: NetworkId, node: NodeId) -> Command {
    Command::ReportEngineNetwork(EngineNetwork::removed(network, node))
}

/// Plans the steps of node `me` from the networks and containers of its engine.
pub fn plan(state: &State, me: NodeId, seen: &SeenEngine) -> EnginePlan {
    plan_with_conflicts(state, me, seen).0
}

/// Returns the [`plan`], and its problems with their kinds.
fn plan_with_conflicts(state: &State, me: NodeId, seen: &SeenEngine) -> (EnginePlan, Vec<Conflict>) {
    let mut copies = BTreeMap::new();
    for network in state.networks.values() {
        if let Some(copy) = find_copy(state, me, seen, network) {
            copies.insert(network.id, copy);
        }
    }
    let view = EngineView { state, me, seen, copies };

    let mut plan = Planning::default();
    for network in state.networks.values() {
        view.plan_network(&mut plan, network);
    }
    for net in seen.networks.iter().filter(|net| view.is_orphan(net)) {
        view.plan_orphan(&mut plan, net);
    }
    view.plan_cut_off(&mut plan);

    plan_endpoints(&mut plan, state, me, seen);
    plan.steps.extend(view.forget_steps());

    let held = state.leases.values().filter(|lease| lease.held_for() == Some(me));
    plan.orphans.extend(held.map(|lease| Orphan::Address(lease.network, lease.address, lease.epoch)));
    plan.finish()
}

/// Returns the engine's copy of a network of the cluster: the copy that this node has reported, else a copy whose
/// options contain the network's id. The names must match, because a user can write any id into the options.
fn find_copy<'a>(state: &State, me: NodeId, seen: &'a SeenEngine, network: &Network) -> Option<&'a SeenNetwork> {
    let known = state.engine_networks.get(&(network.id, me));
    let ours = || seen.networks.iter().filter(|net| net.ours);
    let mut by_report = ours().filter(|net| known.is_some_and(|known| known.id == net.id));

    // The cluster does not know the name of a provisional network yet.
    if network.provisional {
        return by_report.next();
    }

    let by_options = ours().filter(|net| net.is_for(state, network.id));
    by_report.chain(by_options).find(|net| net.name == network.name)
}

/// The state of the cluster and the content of an engine.
struct EngineView<'a> {
    state: &'a State,
    me: NodeId,
    seen: &'a SeenEngine,
    /// The engine's network for each network of the cluster.
    copies: BTreeMap<NetworkId, &'a SeenNetwork>,
}

impl EngineView<'_> {
    fn plan_network(&self, plan: &mut Planning, network: &Network) {
        if network.provisional {
            self.plan_provisional(plan, network);
            return;
        }

        let known = self.state.engine_networks.get(&(network.id, self.me));
        match self.copies.get(&network.id) {
            Some(copy) if known.is_some_and(|known| is_reported(known, self.seen, copy)) => {}
            Some(copy) => {
                let containers = containers_for_report(self.seen, copy);
                let current = EngineNetwork { network: network.id, node: self.me, id: copy.id.clone(), containers };
                if known != Some(&current) {
                    plan.steps.push(EngineStep::Report(current));
                }
            }
            None if known.is_some() => {
                plan.orphans.insert(Orphan::Lost(network.id));
            }
            None => self.plan_missing(plan, network),
        }
    }

    /// Plans a network whose name the cluster does not know yet.
    fn plan_provisional(&self, plan: &mut Planning, network: &Network) {
        match self.copies.get(&network.id) {
            Some(copy) => plan.steps.push(EngineStep::Name {
                network: network.id,
                id: copy.id.clone(),
                name: copy.name.clone(),
                labels: copy.labels.clone(),
                written: self.state.has_level(AS_WRITTEN).then(|| copy.written.clone()),
            }),
            None if network.engine == Some(self.me) => plan.orphans.extend(self.unfinished(network)),
            None => {}
        }
    }

    /// Returns the orphan for a provisional network of this node that the engine lacks. A placeholder stays while its
    /// copy has containers. An unused copy counts as lost, so that the engine gets a copy with the right subnets.
    fn unfinished(&self, network: &Network) -> Option<Orphan> {
        let Some(existing) = stands_for(self.state, network) else { return Some(Orphan::Network(network.id)) };
        let copy = self.copies.get(&existing.id)?;

        containers_on(self.seen, copy).is_empty().then_some(Orphan::Lost(existing.id))
    }

    /// Plans a network that the engine lacks.
    fn plan_missing(&self, plan: &mut Planning, network: &Network) {
        let same_name = || self.seen.networks.iter().filter(|net| net.name == network.name);

        if same_name().any(|net| !net.ours) {
            let evidence = format!(
                "the engine has a network {} that does not belong to the cluster and blocks the cluster's network of \
                 the same name",
                network.name
            );
            let removal = ShellCommand::new("docker network rm").arg(&network.name);
            let cure = format!(
                "remove one of the two networks; to use the cluster's, remove the containers of the local one, and run \
                 {removal}"
            );
            plan.conflicts.push(ConflictKind::NetworkName.with(evidence, cure));
        } else if self.seen.needs_ipv4 && network.subnets.iter().all(|subnet| subnet.cidr.addr().is_ipv6()) {
            let evidence = format!("network {} has no IPv4", network.name);
            plan.conflicts.push(ConflictKind::NeedsIpv4.with(evidence, "upgrade this host to Docker 28 or later"));
        } else if same_name().all(|net| self.is_removable(net)) {
            plan.steps.push(EngineStep::Create(network.clone()));
        }
        // Otherwise the creation waits: the network with the same name is renamed or removed in this pass, or has
        // containers.
    }

    /// Returns whether a network uses Pontoon's driver and belongs to no network of the cluster.
    fn is_orphan(&self, net: &SeenNetwork) -> bool {
        net.ours && self.copies.values().all(|copy| copy.id != net.id)
    }

    /// Returns whether a network is removed in this pass: an orphan that has no containers and was never reported to
    /// the cluster.
    fn is_removable(&self, net: &SeenNetwork) -> bool {
        let known = self.state.network_of_engine(self.me, &net.id);
        self.is_orphan(net) && known.is_none() && containers_on(self.seen, net).is_empty()
    }

    /// Plans an orphan: removes the network, or reports the containers that keep the network in use.
    fn plan_orphan(&self, plan: &mut Planning, net: &SeenNetwork) {
        if self.is_removable(net) {
            // The removal comes first, because another network may need the name.
            plan.steps.insert(0, EngineStep::remove(net));
            return;
        }

        let names = names_on(self.seen, net);
        if names.is_empty() {
            return;
        }

        let own_cluster = self.state.cluster.as_ref().map(|cluster| cluster.id);
        let owner = match net.cluster {
            Some(other) if Some(other) != own_cluster => format!("belongs to another cluster ({other})"),
            _ => "does not belong to the cluster".to_owned(),
        };
        let evidence =
            format!("network {} in the engine {owner}, but has the containers {}", net.name, names.join(", "));
        let remove = ShellCommand::new("docker network rm").arg(&net.name);
        let cure = format!("remove the containers or connect them to another network, and then run {remove}");
        plan.conflicts.push(ConflictKind::LeftOver.with(evidence, cure));
    }
}

/// Returns the running and the stopped containers on a network of the engine, each with [`EngineContainer::fixed`].
fn listed_on<'a>(seen: &'a SeenEngine, net: &SeenNetwork) -> impl Iterator<Item = (&'a SeenContainer, bool)> {
    seen.containers.iter().filter_map(|container| {
        let attachments = container.attachments.iter().filter(|attachment| attachment.network == net.id);
        Some((container, attachments.map(|attachment| attachment.fixed).max()?))
    })
}

/// Returns the running and the stopped containers on a network of the engine, sorted.
fn containers_on(seen: &SeenEngine, net: &SeenNetwork) -> Vec<EngineContainer> {
    let mut containers = Vec::new();
    for (container, fixed) in listed_on(seen, net) {
        containers.push(EngineContainer { id: container.id.clone(), name: container.name.clone(), fixed });
    }

    containers.sort();
    containers
}

/// Returns whether a reported copy has exactly the containers of a network. Most passes find so, and copy no container.
fn is_reported(known: &EngineNetwork, seen: &SeenEngine, net: &SeenNetwork) -> bool {
    let mut listed = Vec::from_iter(listed_on(seen, net).map(|(own, fixed)| (&own.id, &own.name, fixed)));
    listed.sort_unstable();

    known.id == net.id && known.containers.iter().map(|own| (&own.id, &own.name, own.fixed)).eq(listed)
}

/// Returns the containers on a network for the report to the cluster. If a report cannot hold all containers, running
/// containers take precedence.
fn containers_for_report(seen: &SeenEngine, net: &SeenNetwork) -> Vec<EngineContainer> {
    let mut containers = containers_on(seen, net);
    if fitting(&containers) == containers.len() {
        return containers;
    }

    let stopped: BTreeSet<&str> =
        seen.containers.iter().filter(|container| container.stopped).map(|container| container.id.as_str()).collect();
    containers.sort_by_cached_key(|container| stopped.contains(container.id.as_str()));

    containers.truncate(fitting(&containers));
    containers.sort();
    containers
}

/// Returns the number of leading containers that fit into a report.
fn fitting(containers: &[EngineContainer]) -> usize {
    let mut bytes = 0;
    let fits = |container: &&EngineContainer| {
        bytes += container.id.len() + container.name.len() + CONTAINER_BYTES;
        bytes <= REPORT_BYTES
    };
    containers.iter().take(EngineNetwork::MAX_CONTAINERS).take_while(fits).count()
}

/// Returns the names of the running and the stopped containers on a network of the engine.
fn names_on(seen: &SeenEngine, net: &SeenNetwork) -> Vec<String> {
    containers_on(seen, net).into_iter().map(|container| container.name).collect()
}

/// Returns the links of node `me`'s containers by endpoint. The map is empty for an endpoint without links.
pub fn links(state: &State, me: NodeId, seen: &SeenEngine) -> BTreeMap<EndpointId, Links> {
    let mut links = BTreeMap::new();
    for attachment in seen.containers.iter().flat_map(|container| &container.attachments) {
        if attachment.endpoint.is_empty() || seen.unanswered.contains(&attachment.endpoint) {
            continue;
        }
        if let Some(endpoint) = state.endpoint_of_engine(me, &attachment.endpoint) {
            links.insert(endpoint.id, attachment.links.clone());
        }
    }
    links
}

/// A container of the engine on one of its networks.
struct AttachedContainer<'a> {
    /// The container.
    container: &'a SeenContainer,
    /// The container's attachment to the network.
    attachment: &'a SeenAttachment,
}

/// Compares the endpoints of node `me` that are up with the containers of its engine.
fn plan_endpoints(plan: &mut Planning, state: &State, me: NodeId, seen: &SeenEngine) {
    let attached = seen.containers.iter().flat_map(|container| {
        let with_endpoint = container.attachments.iter().filter(|attachment| !attachment.endpoint.is_empty());
        with_endpoint.map(move |attachment| (attachment.endpoint.as_str(), AttachedContainer { container, attachment }))
    });
    let by_engine_id = BTreeMap::from_iter(attached);

    for endpoint in state.endpoints_of_node(me).filter(|endpoint| endpoint.is_up() && endpoint.is_of_docker()) {
        let Some(engine_id) = &endpoint.engine_id else { continue };

        match by_engine_id.get(engine_id.as_str()) {
            None => {
                plan.orphans.insert(Orphan::Endpoint(endpoint.id, endpoint.epoch, engine_id.clone()));
            }
            Some(attached) if attached.container.idle => {
                plan.orphans.insert(Orphan::Unstarted(endpoint.id, endpoint.epoch, engine_id.clone()));
            }
            Some(attached) => plan_placement(plan, state, endpoint, attached),
        }
    }
}

/// Plans the report of a running container, unless its endpoint is up to date.
fn plan_placement(plan: &mut Planning, state: &State, endpoint: &Endpoint, attached: &AttachedContainer<'_>) {
    let AttachedContainer { container, attachment } = attached;

    let name = match name_conflict(state, endpoint, &container.name) {
        None => Cow::Borrowed(&container.name),
        Some((owner, network)) => {
            let short_id = Endpoint::short_id(&attachment.endpoint);
            let evidence = format!(
                "container {} of the engine has the same name as a container of {owner} on network \
                 {network} of this host, and is listed as {short_id}",
                container.name,
            );
            plan.conflicts.push(ConflictKind::ContainerName.with(evidence, "rename one of the two containers"));
            Cow::Owned(short_id)
        }
    };
    let aliases = || usable_aliases(state, &attachment.aliases);
    let service = if state.has_level(HEALTH) { &container.service } else { &HealthAndPorts::default() };

    let is_up_to_date = endpoint.is_placed()
        && endpoint.service == *service
        && endpoint.name == *name
        && endpoint.container_id.as_ref() == Some(&container.id)
        && endpoint.aliases.iter().eq(aliases())
        && endpoint.ports == container.ports;
    if !is_up_to_date {
        plan.steps.push(EngineStep::Place {
            endpoint: Box::new(endpoint.clone()),
            name: name.into_owned(),
            container_id: container.id.clone(),
            aliases: aliases().cloned().collect(),
            ports: container.ports.clone(),
            service: service.clone(),
        });
    }
}

/// Returns the aliases of a container that the cluster can store.
fn usable_aliases<'a>(state: &State, aliases: &'a [String]) -> impl Iterator<Item = &'a String> {
    let accepts_all = state.has_level(AS_WRITTEN);
    aliases.iter().filter(move |alias| accepts_all || is_name(alias))
}

/// Returns whether the cluster accepts a container's name at every feature level, also below [`AS_WRITTEN`].
pub fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    name.len() <= MAX_NAME_BYTES && name.chars().all(is_plain) && name.starts_with(|c: char| c.is_ascii_alphanumeric())
}

/// Returns the owner of the running container that has the name `name` beside an endpoint, unless the owner is Docker.
/// Also returns the name of the network.
fn name_conflict<'a>(state: &'a State, endpoint: &Endpoint, name: &str) -> Option<(&'static str, &'a str)> {
    // Nearly every endpoint has its container's name already, and so needs no lookup.
    if endpoint.name == name {
        return None;
    }

    let other = state.endpoint_named(endpoint.network, endpoint.node, name)?;
    let network = state.networks.get(&endpoint.network)?;
    (!other.is_of_docker() && other.is_up()).then_some((other.owner_name(), network.name.as_str()))
}

/// Returns a subnet for `docker_gwbridge`, through which Docker's containers on overlay networks connect to the
/// outside. The subnet overlaps no route of the host, no network and no subnet of Pontoon's gateway bridge.
pub fn gateway_subnet(state: &State, facts: &HostFacts) -> Option<IpNet> {
    let subnets = state.networks.values().flat_map(|network| &network.subnets);
    let mut taken: Vec<IpNet> = subnets.map(|subnet: &Subnet| subnet.cidr).collect();
    taken.extend(state.claims.keys());
    taken.extend(&facts.gateway_subnets);

    gateway::choose(facts, &[], &taken)
}
