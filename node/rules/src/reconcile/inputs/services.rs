//! Inputs of the services. A service is a scope of its own: its objects are its elements in the tables of all clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::host_link::HostLink;
use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::object::{Family, Network, Sandbox};
use pontoon_model::port::{Port, Protocol};
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;
use pontoon_proto::v1::BackendState;

use super::{MIN_MTU_V6, Part, Site};
use crate::cluster::notice::Notice;
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::facts::ContainerFacts;
use crate::containers::former::{Successors, absent_hosts};
use crate::containers::single;
use crate::dataplane::desired::Desired;
use crate::dataplane::object::{LinkInterface, LinkRoute, Object, Place, Scope};
use crate::dataplane::observed::{Forwarding6, HostFacts};
use crate::dataplane::runtime_ports::{self, RuntimePorts};
use crate::features::services::client::{Client, Interface, PoolKey, Pools, pools_of};
use crate::features::services::host::{Host, Link};
use crate::features::services::inbound::{Inbound, Ingress};
use crate::features::services::table::{MAX_BACKENDS, Pool, slots_for};
use crate::features::services::{PortTarget, Translations, behind_port};
use crate::reconcile::diff::Step;

const AWAITS_ENGINE_NOTE: &str = "published ports and routed clients wait for Docker, because the firewall of this host \
                                  may be incomplete before Docker's start";
/// Cure for [`AWAITS_ENGINE_NOTE`].
const AWAITS_ENGINE_CURE: &str = "start Docker, or set docker = \"off\" in pontoon.toml and restart pontoond";

/// Everything that the objects of the services depend on. Empty on a node without services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ServiceInputs {
    /// Addresses and ready backends of the services, and former addresses, on the networks of this node.
    pub(super) pools: Pools,
    /// Containers of this node that need service tables.
    pub(super) clients: BTreeMap<Sandbox, Client>,
    /// Pools of the published ports on the networks of this node.
    port_pools: BTreeMap<Port, Pool>,
    /// Ports that the host serves.
    ports: BTreeMap<Port, PortTarget>,
    /// Ports of podman and CNI, whose flows move as those of published ports do.
    runtime_ports: RuntimePorts,
    /// Addresses of a host that serves ports.
    host_addresses: Vec<IpAddr>,
}

/// Summary of the backends of one network's services.
#[derive(Default)]
struct NetworkBackends {
    /// Number of backends of the largest service.
    largest: usize,
    /// Target ports of each local backend of a published port.
    local_targets: BTreeMap<EndpointId, BTreeSet<Port>>,
}

/// Returns whether a host link carries the packets of other machines, for which the host is a router.
pub(super) fn has_routed_clients(link: &HostLink) -> bool {
    link.exposure.as_ref().is_some_and(|exposure| !exposure.route_for.is_empty())
}

impl ServiceInputs {
    /// Derives the inputs, and adds the tables and the routes of the host to `host`.
    pub(super) fn of(site: &Site<'_>, facts: &ContainerFacts, ending: &BTreeSet<EndpointId>, host: &mut Part) -> Self {
        let state = site.state;
        let mut inputs = Self::default();
        let mut largest_service = 0;
        // The key identifies the namespace, because two paths can lead to one namespace.
        let mut clients = BTreeMap::<&str, (Sandbox, Client)>::new();
        let absent = absent_hosts(facts);

        for network in &site.local_networks {
            let is_routed = state.links_of(network.id).any(has_routed_clients);
            inputs.pools.extend(former_pools(state, network.id, &absent));
            let has_former = pools_of(&inputs.pools, network.id).next().is_some();
            if !is_routed && !has_former && state.services_of(network.id).next().is_none() {
                continue;
            }

            let mut backends = inputs.add_pools(site, network, &Candidates::of(state, network.id, facts, ending));
            largest_service = largest_service.max(backends.largest);
            let hosts = ingresses(site, network);

            let running_here = state
                .containers_of_network(network.id)
                .filter(|endpoint| endpoint.node == site.node.id && endpoint.is_up() && !ending.contains(&endpoint.id));
            for endpoint in running_here {
                let Some(sandbox) = endpoint.sandbox().or(facts.sandboxes.get(&endpoint.id)) else { continue };

                // A return path needs the interface, which the engine may not have moved yet.
                let has_interface = endpoint.is_placed();
                let serves_routed = is_routed && has_interface;
                // Routed clients can call any port, so such a container needs the rules also without a target port.
                let targets = backends.local_targets.remove(&endpoint.id).or(serves_routed.then(BTreeSet::new));
                let inbound = targets.map(|targets| Inbound {
                    hosts: if has_interface { hosts.clone() } else { Arc::default() },
                    mtu: network.mtu,
                    udp: serves_routed || targets.iter().any(|port| port.protocol == Protocol::Udp),
                    lacks_rules: facts.backends.lacks_rules,
                    targets,
                    addresses: facts.backends.addresses.get(&endpoint.id).cloned().unwrap_or_default(),
                });

                let (_, Client(interfaces)) =
                    clients.entry(&sandbox.key).or_insert_with(|| (sandbox.clone(), Client::default()));
                interfaces.push(Interface {
                    endpoint: endpoint.id,
                    network: network.id,
                    addresses: endpoint.used_addresses().collect(),
                    slots: slots_for(backends.largest),
                    inbound,
                    own: None,
                    waits: false,
                });
            }
        }
        if !facts.backends.lacks_rules {
            super::own_address::add_clients(site, ending, &mut clients);
        }
        add_waiting_clients(site, facts, ending, &mut clients);
        inputs.clients = clients.into_values().collect();

        inputs.add_host(site, facts, slots_for(largest_service), host);
        add_link_routes(site, ending, host);
        inputs
    }

    /// Adds the ports of podman and CNI.
    pub(super) fn with_runtime_ports(mut self, ports: RuntimePorts, facts: &HostFacts) -> Self {
        if ports != RuntimePorts::default() {
            self.host_addresses = facts.addresses.iter().map(|address| address.addr()).collect();
        }
        Self { runtime_ports: ports, ..self }
    }

    /// Adds the pools of a network's services and published ports.
    fn add_pools(&mut self, site: &Site<'_>, network: &Network, candidates: &Candidates<'_>) -> NetworkBackends {
        let mut summary = NetworkBackends::default();

        for service in site.state.services_of(network.id) {
            let backends = candidates.backends(service);
            summary.largest = summary.largest.max(backends.len());

            self.pools.insert((network.id, PoolKey::Service(service.id)), pool(service, &backends));
            for &address in &service.former_addresses {
                let former = Pool { addresses: vec![address], ..pool(service, &backends) };
                self.pools.insert((network.id, PoolKey::Former(address)), former);
            }

            if service.published.is_empty() {
                continue;
            }
            for published in &service.published {
                self.port_pools.insert(published.port, pool(service, &behind_port(published, &backends)));
            }

            let targets = service.published.iter().map(|published| Port { number: published.target, ..published.port });
            for backend in &backends {
                if backend.state != BackendState::Stopped && backend.endpoint.node == site.node.id {
                    summary.local_targets.entry(backend.endpoint.id).or_default().extend(targets.clone());
                }
            }
        }
        summary
    }

    /// Adds the service tables of a host with links to `part`, and records the ports that the host serves.
    fn add_host(&mut self, site: &Site<'_>, service_facts: &ContainerFacts, slots: usize, part: &mut Part) {
        let Site { state, node, names, facts, .. } = *site;

        // Many hosts add their filters only after Docker's start, because a port of `-p` is closed until then.
        let awaits_engine = facts.awaits_engine && site.has_engine();

        let mut host = Host {
            pattern: names.host_links(),
            links: Vec::new(),
            pools: &self.pools,
            ports: Vec::new(),
            slots,
            own_addresses: [node.data_addr].into_iter().chain(facts.addresses.iter().map(|own| own.addr())).collect(),
            awaits_engine,
        };
        for link in state.links_on(node.id) {
            let Some(network) = state.networks.get(&link.network) else { continue };
            let Some(endpoint) = state.endpoints.get(&link.endpoint) else { continue };

            host.links.push(Link {
                network,
                ifname: names.host_link(network.vni),
                addresses: &endpoint.addresses,
                exposure: link.exposure.as_ref(),
            });

            for published in state.services_of(network.id).flat_map(|service| &service.published) {
                let is_open = link.open.contains(&published.port) && !service_facts.taken.contains(&published.port);
                if is_open && let Some(pool) = self.port_pools.get(&published.port) {
                    host.ports.push((published, pool));
                }
            }
        }
        if host.links.is_empty() {
            return;
        }

        if awaits_engine && (!host.ports.is_empty() || state.links_on(node.id).any(has_routed_clients)) {
            part.notes.push(Notice::new(AWAITS_ENGINE_NOTE, AWAITS_ENGINE_CURE));
        }

        // An interface accepts IPv4 packets also without an IPv4 address.
        part.insert(Object::Table(Box::new(host.table(Family::V4, true))));
        if host.links.iter().any(|link| link.addresses.iter().any(IpAddr::is_ipv6)) {
            part.insert(Object::Table(Box::new(host.table(Family::V6, facts.forwarding6 != Forwarding6::Off))));
        }

        for (published, pool) in &host.ports {
            let target = PortTarget {
                port: published.target,
                addresses: published.addresses.clone(),
                backends: pool.backends.clone(),
            };
            self.ports.insert(published.port, target);
        }
        self.host_addresses = facts.addresses.iter().map(|address| address.addr()).collect();
    }

    /// Adds all objects of the `whole` clients, and the elements of `services` in the other clients.
    pub(super) fn add_objects(
        &self,
        desired: &mut Desired,
        whole: &BTreeSet<Sandbox>,
        services: &BTreeSet<(NetworkId, PoolKey)>,
    ) {
        let selected_pools: Pools =
            services.iter().filter_map(|key| Some((*key, self.pools.get(key)?.clone()))).collect();
        let networks: BTreeSet<NetworkId> = services.iter().map(|(network, _)| *network).collect();

        for (sandbox, client) in &self.clients {
            let Client(interfaces) = client;
            let is_whole = whole.contains(sandbox);
            if !is_whole && !interfaces.iter().any(|interface| networks.contains(&interface.network)) {
                continue;
            }

            let pools = if is_whole { &self.pools } else { &selected_pools };
            for object in client.objects(sandbox, pools, is_whole) {
                desired.insert(object);
            }
            desired.extent.clients.insert(sandbox.clone(), is_whole);
        }
    }

    /// Returns the work on tracked flows that follows a pass with these steps. A new daemon examines all flows.
    pub(super) fn stale_flows(&self, old: &Self, steps: &[Step]) -> Option<Translations> {
        let shrunk = self.shrunk_services(old);
        // A flow that is older than its service or its table has no translation.
        let has_new_service = self.pools.keys().any(|key| !old.pools.contains_key(key));

        let mut places = BTreeSet::new();
        let mut callers = BTreeSet::new();
        for step in steps.iter().filter(|step| step.scope() == Scope::Services) {
            let Some(Object::Table(table)) = step.target() else { continue };

            if has_new_service || !step.changes_only_elements() || table.place == Place::Host {
                places.insert(table.place.clone());
            } else if !shrunk.is_empty() {
                callers.insert(table.place.clone());
            }
        }

        let writes_ports =
            |step: &Step| matches!(step.object(), Object::Table(table) if table.key() == runtime_ports::KEY);
        if self.ports != old.ports || steps.iter().any(writes_ports) {
            places.insert(Place::Host);
        }
        if old.pools.is_empty() && !self.pools.is_empty() {
            places.extend(self.clients.keys().cloned().map(Place::Sandbox));
        }

        if places.is_empty() && callers.is_empty() {
            return None;
        }
        let engine_ports = self.clients.iter().map(|(sandbox, client)| (sandbox.clone(), client.udp_engine_ports()));
        let engine_ports = engine_ports.filter(|(_, ports)| !ports.is_empty()).collect();
        Some(Translations { places, callers, shrunk, engine_ports, ..self.translations() }.after(old.translations()))
    }

    /// Returns the addresses of the services that have lost a backend since the `old` inputs, or are gone.
    fn shrunk_services(&self, old: &Self) -> BTreeSet<IpAddr> {
        let mut addresses = BTreeSet::new();

        for (key, before) in &old.pools {
            let has_shrunk = match self.pools.get(key) {
                // The comparison spares an unchanged pool the quadratic search.
                Some(now) => now != before && !before.backends.iter().all(|backend| now.backends.contains(backend)),
                None => true,
            };
            if has_shrunk {
                addresses.extend(&before.addresses);
            }
        }
        addresses
    }

    /// Returns the ready backends of all services and ports, without any namespace to examine.
    fn translations(&self) -> Translations {
        let services =
            self.pools.values().flat_map(|pool| pool.addresses.iter().map(|address| (*address, pool.backends.clone())));

        let former = self.pools.keys().filter_map(|(_, key)| match key {
            PoolKey::Former(address) => Some(*address),
            PoolKey::Service(_) => None,
        });

        Translations {
            services: services.collect(),
            former: former.collect(),
            ports: self.ports.clone(),
            runtime_ports: self.runtime_ports.clone(),
            local: self.host_addresses.clone(),
            ..Translations::default()
        }
    }
}

/// Adds the containers of this host that wait. The key of `clients` is the key of the sandbox.
fn add_waiting_clients<'a>(
    Site { state, node, .. }: &Site<'a>,
    facts: &'a ContainerFacts,
    ending: &BTreeSet<EndpointId>,
    clients: &mut BTreeMap<&'a str, (Sandbox, Client)>,
) {
    let waiting =
        state.containers_of_node(node.id).filter(|own| !ending.contains(&own.id) && single::waits(state, own));

    for endpoint in waiting {
        let Some(sandbox) = endpoint.sandbox().or(facts.sandboxes.get(&endpoint.id)) else { continue };
        let (_, client) = clients.entry(&sandbox.key).or_insert_with(|| (sandbox.clone(), Client::default()));
        client.interface_of(endpoint).waits = true;
    }
}

/// Returns the pool of a service with the ready ones of these backends.
fn pool(service: &VirtualService, backends: &[Backend<'_>]) -> Pool {
    let ready = backends.iter().filter(|backend| backend.is_ready()).take(MAX_BACKENDS);
    let backends = ready.flat_map(|backend| backend.endpoint.used_addresses()).collect();

    Pool { addresses: service.addresses.clone(), sticky: service.sticky, backends }
}

/// Returns a pool for each former address on a network.
fn former_pools(state: &State, network: NetworkId, absent: &BTreeSet<NodeId>) -> Pools {
    let mut pools = Pools::new();
    for (address, successor) in Successors::of(state, network, absent).all() {
        let pool = Pool { addresses: vec![address], sticky: false, backends: successor.addresses.clone() };
        pools.insert((network, PoolKey::Former(address)), pool);
    }
    pools
}

/// Adds the routes of the links with published ports. An exposed link gets its routes too, so that the end of the
/// exposure interrupts no connection.
fn add_link_routes(Site { state, node, names, .. }: &Site<'_>, ending: &BTreeSet<EndpointId>, part: &mut Part) {
    for link in state.links_on(node.id).filter(|link| !link.open.is_empty() && !ending.contains(&link.endpoint)) {
        let Some(network) = state.networks.get(&link.network) else { continue };
        let Some(endpoint) = state.endpoints.get(&link.endpoint) else { continue };

        for &address in endpoint.addresses.iter().filter(|address| address.is_ipv4() || network.mtu >= MIN_MTU_V6) {
            let Some(subnet) = network.subnets.iter().find(|subnet| subnet.cidr.contains(&address)) else { continue };
            let interface = LinkInterface { ifname: names.host_link(network.vni), address };
            part.insert(Object::LinkRoute(LinkRoute { subnet: subnet.cidr.trunc(), interface: Some(interface) }));
        }
    }
}

/// Returns the host links through which outside clients enter a network.
fn ingresses(Site { state, .. }: &Site<'_>, network: &Network) -> Arc<[Ingress]> {
    state
        .links_of(network.id)
        .filter(|link| !link.open.is_empty() || has_routed_clients(link))
        .filter_map(|link| {
            let endpoint = state.endpoints.get(&link.endpoint)?;
            Some(Ingress { number: link.number, mac: endpoint.mac, addresses: endpoint.addresses.clone() })
        })
        .collect()
}
