//! Steps that keep a container engine and the cluster's state in agreement.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::MAX_COMMAND_BYTES;
use pontoon_model::command::{AS_WRITTEN, Command, HEALTH};
use pontoon_model::id::{ClusterId, EndpointId, Epoch, NetworkId, NodeId};
use pontoon_model::object::{
    Endpoint, EngineContainer, EngineNetwork, EngineSpec, Labels, Lease, LeaseState, Network, PastHolder, Subnet,
};
use pontoon_model::owner::Owner;
use pontoon_model::service::HealthAndPorts;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use crate::dataplane::egress;
use crate::dataplane::observed::HostFacts;

mod cut_off;
mod health;
mod leaving;
mod recreation;
mod removal;
mod requests;
mod twins;
mod waiting;

#[cfg(test)]
mod tests;

pub use health::has_lost_health;
pub use leaving::{leaving, left_behind};
pub use recreation::{Amendment, Creation};
pub use removal::{Removal, absence, is_of_compose, is_of_older_compose, survives_prune};
pub use requests::{
    AddressRequest, Chosen, chosen, is_cooling, is_left_over, is_unused, may_have_again, waits_for_name,
};
pub use requests::{is_idle, is_kept_elsewhere, name_decides};
pub use twins::{is_copy, is_placeholder, is_twin, stands_for, withheld};
pub use waiting::{GivenUp, Waiting, is_given_up};

pub use crate::containers::seen::{Links, SeenAttachment, SeenContainer, SeenEngine, SeenNetwork};

/// Maximum size of the container list in one report, in bytes. The rest of the command needs the remaining quarter.
const REPORT_BYTES: usize = MAX_COMMAND_BYTES * 3 / 4;
/// Size of a container in a command without its strings, in bytes.
const CONTAINER_BYTES: usize = 16;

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
    /// Creates the spares that this node lacks on a network.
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
    /// An endpoint, with its epoch and the engine's id. Without a majority, the engine can reuse the endpoint under
    /// another engine id while the epoch stays the same.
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
    Command::ReportEngineNetwork(EngineNetwork { network, node, id: String::new(), containers: Vec::new() })
}

/// Plans the steps of node `me` from the networks and containers of its engine.
pub fn plan(state: &State, me: NodeId, seen: &SeenEngine) -> EnginePlan {
    let mut plan = EnginePlan::default();
    let networks = state.networks.values();
    let here = networks.filter_map(|network| Some((network.id, counterpart(state, me, seen, network)?))).collect();
    let view = EngineView { state, me, seen, here };
    for network in state.networks.values() {
        view.plan_network(&mut plan, network);
    }
    for net in seen.networks.iter().filter(|net| view.is_orphan(net)) {
        view.plan_orphan(&mut plan, net);
    }
    view.plan_cut_off(&mut plan);
    plan_endpoints(&mut plan, state, me, seen);
    plan.steps.extend(state.networks.values().flat_map(|network| view.spares(network)));
    plan.steps.extend(view.forgotten());
    let held = state.leases.values().filter(|lease| lease.held_for() == Some(me));
    plan.orphans.extend(held.map(|lease| Orphan::Address(lease.network, lease.address, lease.epoch)));
    plan
}

/// Returns the engine's copy of a network of the cluster: the copy that this node has reported, else a copy whose
/// options contain the network's id. The names must match, because a user can write any id into the options.
fn counterpart<'a>(state: &State, me: NodeId, seen: &'a SeenEngine, network: &Network) -> Option<&'a SeenNetwork> {
    let known = state.engine_networks.get(&(network.id, me));
    let own = || seen.networks.iter().filter(|net| net.ours);
    let mut known = own().filter(|net| known.is_some_and(|known| known.id == net.id));
    if network.provisional {
        return known.next();
    }
    known.chain(own().filter(|net| net.is_for(state, network.id))).find(|net| net.name == network.name)
}

/// The state of the cluster and the content of an engine.
struct EngineView<'a> {
    state: &'a State,
    me: NodeId,
    seen: &'a SeenEngine,
    /// The engine's network for each network of the cluster.
    here: BTreeMap<NetworkId, &'a SeenNetwork>,
}

impl EngineView<'_> {
    fn plan_network(&self, plan: &mut EnginePlan, network: &Network) {
        let here = self.here.get(&network.id);
        if network.provisional {
            match here {
                Some(here) => plan.steps.push(EngineStep::Name {
                    network: network.id,
                    id: here.id.clone(),
                    name: here.name.clone(),
                    labels: here.labels.clone(),
                    written: self.state.has_level(AS_WRITTEN).then(|| here.written.clone()),
                }),
                None if network.engine == Some(self.me) => plan.orphans.extend(self.unfinished(network)),
                None => {}
            }
            return;
        }
        let known = self.state.engine_networks.get(&(network.id, self.me));
        match here {
            Some(here) => {
                let (id, containers) = (here.id.clone(), reported(self.seen, here));
                let now = EngineNetwork { network: network.id, node: self.me, id, containers };
                if known != Some(&now) {
                    plan.steps.push(EngineStep::Report(now));
                }
            }
            None if known.is_some() => drop(plan.orphans.insert(Orphan::Lost(network.id))),
            None => self.plan_missing(plan, network),
        }
    }

    /// Returns the orphan for a provisional network of this node that the engine lacks. A placeholder stays while its copy
    /// has containers. An unused copy counts as lost, so that the engine gets a copy with the right subnets.
    fn unfinished(&self, network: &Network) -> Option<Orphan> {
        let Some(twin) = stands_for(self.state, network) else { return Some(Orphan::Network(network.id)) };
        self.here.get(&twin.id).filter(|copy| containers_on(self.seen, copy).is_empty()).map(|_| Orphan::Lost(twin.id))
    }

    /// Plans a network that the engine lacks.
    fn plan_missing(&self, plan: &mut EnginePlan, network: &Network) {
        let in_the_way = || self.seen.networks.iter().filter(|net| net.name == network.name);
        if in_the_way().any(|net| !net.ours) {
            plan.problems.push(format!(
                "the engine has a network {} that does not belong to the cluster and blocks the cluster's network of \
                 the same name: remove one of the two networks",
                network.name
            ));
        } else if self.seen.needs_ipv4 && network.subnets.iter().all(|subnet| subnet.cidr.addr().is_ipv6()) {
            plan.problems
                .push(format!("network {} has no IPv4: upgrade this host to Docker 28 or later", network.name));
        } else if in_the_way().all(|net| self.can_go(net)) {
            plan.steps.push(EngineStep::Create(network.clone()));
        }
        // Otherwise the creation waits: the network with the same name is renamed or removed in this pass, or has
        // containers.
    }

    /// Returns whether a network uses Pontoon's driver and belongs to no network of the cluster.
    fn is_orphan(&self, net: &SeenNetwork) -> bool {
        net.ours && self.here.values().all(|here| here.id != net.id)
    }

    /// Returns whether a network is removed in this pass: an orphan that has no containers and was never reported to
    /// the cluster.
    fn can_go(&self, net: &SeenNetwork) -> bool {
        let known = self.state.network_of_engine(self.me, &net.id);
        self.is_orphan(net) && known.is_none() && containers_on(self.seen, net).is_empty()
    }

    /// Plans an orphan: removes the network, or reports the containers that keep the network in use.
    fn plan_orphan(&self, plan: &mut EnginePlan, net: &SeenNetwork) {
        if self.can_go(net) {
            // The removal comes first, because another network may need the name.
            plan.steps.insert(0, EngineStep::remove(net));
            return;
        }
        let names = names_on(self.seen, net);
        if !names.is_empty() {
            let here = self.state.cluster.as_ref().map(|cluster| cluster.id);
            let owner = match net.cluster.filter(|cluster| Some(*cluster) != here) {
                Some(other) => format!("belongs to another cluster ({other})"),
                None => "does not belong to the cluster".to_owned(),
            };
            plan.problems.push(format!(
                "network {} in the engine {owner}, but has the containers {}: remove the containers or connect them to \
                 another network, and then run {}",
                net.name,
                names.join(", "),
                ShellCommand::new("docker network rm").arg(&net.name)
            ));
        }
    }
}

fn containers_on(seen: &SeenEngine, net: &SeenNetwork) -> Vec<EngineContainer> {
    let on_it = |c: &&SeenContainer| c.attachments.iter().any(|attachment| attachment.network == net.id);
    let fixed =
        |c: &SeenContainer| c.attachments.iter().any(|attachment| attachment.network == net.id && attachment.fixed);
    let container = |c: &SeenContainer| EngineContainer { id: c.id.clone(), name: c.name.clone(), fixed: fixed(c) };
    let mut containers: Vec<EngineContainer> = seen.containers.iter().filter(on_it).map(container).collect();
    containers.sort();
    containers
}

/// Returns the containers on a network for the report to the cluster. If a report cannot hold all containers, running
/// containers take precedence.
fn reported(seen: &SeenEngine, net: &SeenNetwork) -> Vec<EngineContainer> {
    let stopped: BTreeSet<&str> =
        seen.containers.iter().filter(|container| container.stopped).map(|container| container.id.as_str()).collect();
    let mut containers = containers_on(seen, net);
    containers.sort_by_cached_key(|container| stopped.contains(container.id.as_str()));
    let mut bytes = 0;
    let fits = |container: &EngineContainer| {
        bytes += container.id.len() + container.name.len() + CONTAINER_BYTES;
        bytes <= REPORT_BYTES
    };
    let most = containers.iter().take(EngineNetwork::MAX_CONTAINERS).map(fits).take_while(|fits| *fits).count();
    containers.truncate(most);
    containers.sort();
    containers
}

fn names_on(seen: &SeenEngine, net: &SeenNetwork) -> Vec<String> {
    containers_on(seen, net).into_iter().map(|container| container.name).collect()
}

/// Returns the links of node `me`'s containers by endpoint. The map is empty for an endpoint without links.
pub fn links(state: &State, me: NodeId, seen: &SeenEngine) -> BTreeMap<EndpointId, Links> {
    let attachments = seen.containers.iter().flat_map(|container| &container.attachments);
    let answered = attachments.filter(|on| !on.endpoint.is_empty() && !seen.unanswered.contains(&on.endpoint));
    let of = |on: &SeenAttachment| Some((state.endpoint_of_engine(me, &on.endpoint)?.id, on.links.clone()));
    answered.filter_map(of).collect()
}

fn plan_endpoints(plan: &mut EnginePlan, state: &State, me: NodeId, seen: &SeenEngine) {
    let mut attachments = BTreeMap::new();
    for container in &seen.containers {
        for attachment in container.attachments.iter().filter(|attachment| !attachment.endpoint.is_empty()) {
            attachments.insert(attachment.endpoint.as_str(), (container, attachment));
        }
    }
    let up = state.endpoints_of_node(me).filter(|endpoint| endpoint.is_up());
    for (endpoint, id) in up.filter_map(|endpoint| Some((endpoint, endpoint.engine_id.as_ref()?))) {
        let Some((container, attachment)) = attachments.get(id.as_str()) else {
            plan.orphans.insert(Orphan::Endpoint(endpoint.id, endpoint.epoch, id.clone()));
            continue;
        };
        if container.idle {
            plan.orphans.insert(Orphan::Unstarted(endpoint.id, endpoint.epoch, id.clone()));
            continue;
        }
        let name = match attached_as(state, endpoint, &container.name) {
            None => container.name.clone(),
            Some(network) => {
                plan.problems.push(format!(
                    "container {} of the engine has the same name as a container of pontoon attach on network \
                     {network} of this host, and is listed as {}: rename one of the two containers",
                    container.name,
                    Endpoint::short_id(id),
                ));
                Endpoint::short_id(id)
            }
        };
        let aliases = usable_aliases(state, &attachment.aliases);
        let service = if state.has_level(HEALTH) { container.service.clone() } else { HealthAndPorts::default() };
        let placed = endpoint.is_placed()
            && endpoint.service == service
            && endpoint.name == name
            && endpoint.container_id.as_ref() == Some(&container.id)
            && endpoint.aliases == aliases
            && endpoint.ports == container.ports;
        if !placed {
            plan.steps.push(EngineStep::Place {
                endpoint: Box::new(endpoint.clone()),
                name,
                container_id: container.id.clone(),
                aliases,
                ports: container.ports.clone(),
                service,
            });
        }
    }
}

/// Returns the aliases of a container that the cluster can store.
fn usable_aliases(state: &State, aliases: &[String]) -> Vec<String> {
    let every = state.has_level(AS_WRITTEN);
    aliases.iter().filter(|alias| every || is_name(alias)).cloned().collect()
}

/// Returns whether the cluster accepts a container's name at every feature level, also below [`AS_WRITTEN`].
pub fn is_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    name.len() <= 255 && name.chars().all(plain) && name.starts_with(|c: char| c.is_ascii_alphanumeric())
}

/// Returns the name of the endpoint's network if a container of `pontoon attach` on this network and node already has
/// the name `name`.
fn attached_as<'a>(state: &'a State, endpoint: &Endpoint, name: &str) -> Option<&'a str> {
    let other = state.endpoint_named(endpoint.network, endpoint.node, name)?;
    let network = state.networks.get(&endpoint.network)?;
    (other.owner() != Owner::Engine).then_some(network.name.as_str())
}

/// Returns the container that most likely starts on a network: the stopped container that released its address last.
/// Used if no endpoint waits for a container.
pub fn likeliest(state: &State, me: NodeId, network: NetworkId) -> Option<String> {
    let known = state.engine_networks.get(&(network, me))?;
    let runs = |name: &str| state.endpoint_named(network, me, name).is_some();
    let stopped: BTreeSet<&str> =
        known.containers.iter().map(|container| container.name.as_str()).filter(|name| !runs(name)).collect();
    let released = |lease: &&Lease| matches!(lease.state, LeaseState::Cooling { .. }) && lease.node == Some(me);
    let last = state.leases_of_network(network).filter(released).filter(|lease| stopped.contains(lease.name.as_str()));
    let when = |lease: &&Lease| lease.previous.first().map(|PastHolder { to, .. }| *to);
    last.max_by_key(when).map(|lease| lease.name.clone())
}

/// Returns a subnet for `docker_gwbridge`, through which Docker's containers on overlay networks connect to the
/// outside. The subnet overlaps no route of the host, no network and no subnet of Pontoon's gateway bridge.
pub fn gateway_subnet(state: &State, facts: &HostFacts) -> Option<IpNet> {
    let taken = state.networks.values().flat_map(|network| network.subnets.iter().map(|subnet: &Subnet| subnet.cidr));
    let taken: Vec<IpNet> = taken.chain(state.claims.keys().chain(&facts.gateway_subnets).copied()).collect();
    egress::choose(facts, &[], &taken)
}
