//! Objects of a state as the page shows them, with their conditions. Has no side effects.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use pontoon_proto::{ShortName, v1};
use pontoon_rules::containers::facts::ContainerFacts;
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::named_networks;
use pontoon_rules::features::policy::Policy;
use pontoon_rules::features::services::PortBackend;
use pontoon_store::codec::lease_state;
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::{Endpoint, Lease, Network, Subnet};
use pontoon_store::model::state::State;

use crate::features::services::api::view::Viewer;
use crate::features::services::exposure;
use crate::member::objects;

/// Severity of a condition. Lists begin with the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tone {
    Down,
    Impaired,
    Up,
    /// Out of use on purpose, or unknown.
    Idle,
}

impl From<v1::Level> for Tone {
    fn from(level: v1::Level) -> Self {
        match level {
            v1::Level::Failure => Self::Down,
            v1::Level::Warning => Self::Impaired,
            v1::Level::Ok => Self::Up,
            v1::Level::Unspecified => Self::Idle,
        }
    }
}

/// Condition of an object, in words.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Badge {
    pub(super) tone: Tone,
    pub(super) text: String,
}

impl Tone {
    /// Returns a badge of this tone.
    pub(super) fn badge(self, text: impl Into<String>) -> Badge {
        Badge { tone: self, text: text.into() }
    }

    /// Returns a badge with the name of a value.
    pub(super) fn badge_of(self, value: &impl ShortName) -> Badge {
        self.badge(value.short_name().replace('_', " "))
    }

    pub(super) fn is_trouble(self) -> bool {
        self < Self::Up
    }
}

/// Objects of the cluster. Hosts and networks are sorted by name, and the others first by their tone.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) hosts: Vec<HostItem>,
    pub(super) networks: Vec<NetworkItem>,
    pub(super) services: Vec<ServiceItem>,
    pub(super) containers: Vec<ContainerItem>,
    /// Addresses that no container has, with the names of their networks and hosts.
    pub(super) leases: Vec<v1::LeaseView>,
}

/// A node with its condition.
#[derive(Debug)]
pub(super) struct HostItem {
    pub(super) node: v1::Node,
    pub(super) role: &'static str,
    pub(super) badge: Badge,
}

/// A network with its policy and the use of its addresses.
#[derive(Debug)]
pub(super) struct NetworkItem {
    pub(super) network: v1::Network,
    pub(super) usage: Vec<SubnetUsage>,
    pub(super) policy: v1::PolicyView,
    pub(super) movables: Vec<v1::MovableAddress>,
    pub(super) exposed: Vec<v1::ExposureView>,
    /// Positions of the network's containers in [`Inventory::containers`].
    containers: Vec<usize>,
}

/// Use of a subnet's allocation range. Spares count as free.
#[derive(Debug)]
pub(super) struct SubnetUsage {
    pub(super) cidr: IpNet,
    /// Addresses of running and stopped containers.
    pub(super) containers: usize,
    /// All addresses that are not free, with those of the gateway, of services and of hosts.
    pub(super) used: u128,
    pub(super) size: u128,
}

/// A service with the condition of its backends.
#[derive(Debug)]
pub(super) struct ServiceItem {
    pub(super) service: v1::VirtualService,
    /// The view, without its service.
    pub(super) view: v1::ServiceView,
    pub(super) badge: Badge,
}

/// Endpoints with the same name on one host.
#[derive(Debug)]
pub(super) struct ContainerItem {
    pub(super) name: String,
    pub(super) host: String,
    /// Worst condition of the interfaces.
    pub(super) badge: Badge,
    pub(super) interfaces: Vec<InterfaceItem>,
    pub(super) labels: BTreeMap<String, String>,
}

/// An endpoint of a container.
#[derive(Debug)]
pub(super) struct InterfaceItem {
    /// Name of the network.
    pub(super) network: String,
    pub(super) endpoint: v1::Endpoint,
    pub(super) badge: Badge,
}

impl Inventory {
    /// Lists the objects. `stopped`: endpoints of this host that have stopped without the cluster's knowledge.
    pub(super) fn of(
        state: &State,
        members: &[v1::Member],
        facts: &ContainerFacts,
        stopped: &BTreeSet<EndpointId>,
    ) -> Self {
        let mut hosts: Vec<_> = members.iter().filter_map(host).collect();
        hosts.sort_by_cached_key(|host| natural_order(&host.node.name));

        let containers = containers(state, facts, stopped);
        let networks = networks(state, facts, stopped, &containers);

        let mut services: Vec<_> =
            Viewer::of(state, facts, stopped).all(None).into_iter().filter_map(service).collect();
        services.sort_by_key(|service| service.badge.tone);

        let leases = leases_without_container(state);
        Self { hosts, networks, services, containers, leases }
    }

    /// Marks the services with a published port that refuses calls. Only the hosts of the backends know that.
    pub(super) fn mark_refusals(&mut self, problems: &[v1::Problem]) {
        let refusals = Vec::from_iter(problems.iter().filter(|problem| problem.code == Code::PortRefuses.name()));

        for item in self.services.iter_mut().filter(|item| item.view.ready > 0) {
            let subject = PortBackend::subject(&format!("{}.{}", item.service.name, item.view.network_name));
            let refusing = |published: &v1::PublishedPort| {
                let start = format!("{subject}{}:", published.port);
                refusals.iter().filter(|problem| problem.evidence.starts_with(&start)).count()
            };

            // Each backend has its own warning.
            let worst = item.service.published.iter().map(|published| (refusing(published), &published.port)).max();
            item.badge = match worst {
                None | Some((0, _)) => continue,
                Some((count, port)) if count < item.view.ready as usize => {
                    Tone::Impaired.badge(format!("{port} refuses some calls"))
                }
                Some((_, port)) => Tone::Down.badge(format!("{port} refuses calls")),
            };
        }
        self.services.sort_by_key(|service| service.badge.tone);
    }

    pub(super) fn host(&self, id: u64) -> Option<&HostItem> {
        self.hosts.iter().find(|host| host.node.id == id)
    }

    pub(super) fn containers_on(&self, network: &NetworkItem) -> Vec<&ContainerItem> {
        network.containers.iter().map(|position| &self.containers[*position]).collect()
    }

    pub(super) fn containers_of(&self, host: &HostItem) -> Vec<&ContainerItem> {
        self.containers.iter().filter(|container| container.host == host.node.name).collect()
    }

    pub(super) fn services_on(&self, network: &NetworkItem) -> Vec<&ServiceItem> {
        self.services.iter().filter(|item| item.service.network == network.network.id).collect()
    }
}

impl SubnetUsage {
    /// Returns a warning from 90 %.
    pub(super) fn shortage(&self) -> Option<Badge> {
        match self.size.saturating_sub(self.used) {
            0 => Some(Tone::Down.badge("no free address")),
            free if free <= self.size / 10 => Some(Tone::Impaired.badge("few free addresses")),
            _ => None,
        }
    }
}

/// Returns a key that sorts `web-2` before `web-10`.
fn natural_order(name: &str) -> (String, usize, String) {
    let (stem, number) = name.split_at(name.trim_end_matches(|c: char| c.is_ascii_digit()).len());
    (stem.to_owned(), number.len(), number.to_owned())
}

fn host(member: &v1::Member) -> Option<HostItem> {
    let node = member.node.clone()?;
    let badge = match (member.outage(), node.state()) {
        (v1::Outage::Unspecified, state @ v1::NodeState::Ready) => Tone::Up.badge_of(&state),
        (v1::Outage::Unspecified, state @ v1::NodeState::Down) => Tone::Down.badge_of(&state),
        (v1::Outage::Unspecified, state) => Tone::Impaired.badge_of(&state),
        (outage, _) => Tone::Down.badge_of(&outage),
    };
    Some(HostItem { node, role: member.role(), badge })
}

/// Lists the networks by name. `containers` is the list to which the networks refer by position.
fn networks(
    state: &State,
    facts: &ContainerFacts,
    stopped: &BTreeSet<EndpointId>,
    containers: &[ContainerItem],
) -> Vec<NetworkItem> {
    let mut positions = BTreeMap::<u64, Vec<usize>>::new();
    for (position, container) in containers.iter().enumerate() {
        let networks: BTreeSet<_> = container.interfaces.iter().map(|interface| interface.endpoint.network).collect();
        for network in networks {
            positions.entry(network).or_default().push(position);
        }
    }

    let mut networks = Vec::new();
    for network in named_networks(state) {
        let (policy, _warnings) = Policy::of(state, network, facts, stopped).view(|_| true);
        networks.push(NetworkItem {
            network: network.into(),
            usage: network.subnets.iter().map(|subnet| subnet_usage(state, network, subnet)).collect(),
            policy,
            movables: state.movables_of(network.id).map(Into::into).collect(),
            exposed: state.links_of(network.id).filter_map(|link| exposure::view(state, link)).collect(),
            containers: positions.remove(&network.id.0).unwrap_or_default(),
        });
    }

    networks.sort_by_cached_key(|item| natural_order(&item.network.name));
    networks
}

/// Lists the addresses that are neither free nor held by a container, with the unused addresses of the blocks.
fn leases_without_container(state: &State) -> Vec<v1::LeaseView> {
    let is_listed = |lease: &&Lease| {
        let holder = lease.endpoint.and_then(|id| state.endpoints.get(&id));
        !holder.is_some_and(Endpoint::is_container) && lease_state(lease, state.clock) != v1::LeaseState::Free
    };

    let unused = objects::unused_leases(state);
    state.leases.values().filter(is_listed).chain(&unused).map(|lease| objects::lease(state, lease)).collect()
}

fn subnet_usage(state: &State, network: &Network, subnet: &Subnet) -> SubnetUsage {
    let range = subnet.ip_range.unwrap_or(subnet.cidr);
    let is_used = |lease: &&Lease| {
        range.contains(&lease.address)
            && !matches!(lease_state(lease, state.clock), v1::LeaseState::Free | v1::LeaseState::Spare)
    };
    let used = state.leases_of_network(network.id).filter(is_used).count();

    let addresses = state.containers_of_network(network.id).flat_map(|endpoint| &endpoint.addresses);
    let containers = addresses.filter(|address| subnet.cidr.contains(*address)).count();
    SubnetUsage { cidr: subnet.cidr, containers, used: used as u128, size: subnet.size() }
}

fn service(mut view: v1::ServiceView) -> Option<ServiceItem> {
    let badge = match (view.ready, view.selected) {
        (_, 0) => Tone::Down.badge("no backend"),
        (0, all) => Tone::Down.badge(format!("0 of {all} ready")),
        (ready, all) if ready < all => Tone::Impaired.badge(format!("{ready} of {all} ready")),
        (ready, all) => Tone::Up.badge(format!("{ready} of {all} ready")),
    };
    Some(ServiceItem { service: view.service.take()?, view, badge })
}

/// Lists the containers, the worst first. The endpoints with the same name on one host are one container.
fn containers(state: &State, facts: &ContainerFacts, stopped: &BTreeSet<EndpointId>) -> Vec<ContainerItem> {
    let mut groups = BTreeMap::<_, Vec<&Endpoint>>::new();
    for endpoint in Endpoint::oldest_first(state.endpoints.values().filter(|endpoint| endpoint.is_container())) {
        groups.entry((endpoint.node, &endpoint.name)).or_default().push(endpoint);
    }

    let containers = groups.into_iter().filter_map(|((node, name), endpoints)| {
        let interfaces: Vec<_> =
            endpoints.iter().filter_map(|endpoint| interface(state, facts, stopped, endpoint)).collect();
        let workloads = endpoints.iter().filter_map(|endpoint| state.workload(endpoint));
        Some(ContainerItem {
            name: name.clone(),
            host: state.nodes.get(&node)?.name.clone(),
            badge: interfaces.iter().map(|interface| &interface.badge).min()?.clone(),
            labels: workloads.flat_map(|workload| workload.labels.clone()).collect(),
            interfaces,
        })
    });

    let mut containers: Vec<_> = containers.collect();
    containers.sort_by_cached_key(|container| (container.badge.tone, natural_order(&container.name)));
    containers
}

fn interface(
    state: &State,
    facts: &ContainerFacts,
    stopped: &BTreeSet<EndpointId>,
    endpoint: &Endpoint,
) -> Option<InterfaceItem> {
    let message = v1::Endpoint::from(endpoint);
    let badge = condition(&message, stopped.contains(&endpoint.id), facts.dead.contains(&endpoint.node));
    Some(InterfaceItem { network: state.networks.get(&endpoint.network)?.name.clone(), endpoint: message, badge })
}

fn condition(endpoint: &v1::Endpoint, has_stopped: bool, is_host_down: bool) -> Badge {
    match endpoint.service.as_ref().map_or(v1::Health::Unspecified, v1::Service::health) {
        _ if has_stopped || endpoint.state() == v1::EndpointState::Stopped => Tone::Idle.badge("stopped"),
        _ if is_host_down => Tone::Down.badge("node down"),
        _ if endpoint.state() == v1::EndpointState::Pending => Tone::Impaired.badge("starting"),
        health @ v1::Health::Unhealthy => Tone::Down.badge_of(&health),
        health @ v1::Health::Starting => Tone::Impaired.badge_of(&health),
        v1::Health::Healthy | v1::Health::Unspecified => Tone::Up.badge("running"),
    }
}
