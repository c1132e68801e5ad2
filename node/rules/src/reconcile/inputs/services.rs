//! Inputs of the services. A service is a scope of its own: its objects are its elements in the tables of all clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::host_link::HostLink;
use pontoon_model::id::{EndpointId, NetworkId, ServiceId};
use pontoon_model::object::{Endpoint, Family, Network, Sandbox};
use pontoon_model::port::Port;
use pontoon_model::service::Protocol;
use pontoon_model::virtual_service::VirtualService;
use pontoon_proto::v1::BackendState;

use super::{MIN_MTU_V6, Part, Site};
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::facts::ServiceFacts;
use crate::dataplane::desired::Desired;
use crate::dataplane::object::{LinkInterface, LinkRoute, Object, Place, Scope};
use crate::dataplane::observed::Forwarding6;
use crate::features::services::client::{Client, Interface, Pools};
use crate::features::services::host::{Host, Link};
use crate::features::services::inbound::{Inbound, Ingress};
use crate::features::services::table::{MAX_BACKENDS, Pool, slots_for};
use crate::features::services::{PortTarget, Translations, behind_port};
use crate::reconcile::diff::Step;

const AWAITS_ENGINE_NOTE: &str = "published ports and routed clients wait for Docker, because the firewall of this host \
                                  may be incomplete before Docker's start: start Docker, or set docker = \"off\" in \
                                  pontoon.toml and restart pontoond";

/// Everything that the objects of the services depend on. Empty on a node without services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ServiceInputs {
    pub(super) pools: Pools,
    pub(super) clients: BTreeMap<Sandbox, Client>,
    /// Pools of the published ports on the networks of this node.
    port_pools: BTreeMap<Port, Pool>,
    /// Ports that the host serves.
    ports: BTreeMap<Port, PortTarget>,
    /// Addresses of a host that serves ports.
    local: Vec<IpAddr>,
}

pub(super) fn routes(link: &HostLink) -> bool {
    link.exposure.as_ref().is_some_and(|exposure| !exposure.route_for.is_empty())
}

impl ServiceInputs {
    /// Derives the inputs, and adds the tables of the host to `host`.
    pub(super) fn of(site: &Site<'_>, own: &ServiceFacts, ended: &BTreeSet<EndpointId>, host: &mut Part) -> Self {
        let (mut inputs, state, mut most) = (Self::default(), site.state, 0);
        // Two paths can lead to one namespace.
        let mut clients = BTreeMap::<&str, (Sandbox, Client)>::new();
        for network in &site.local {
            let is_routed = state.links_of(network.id).any(routes);
            if !is_routed && state.services_of(network.id).next().is_none() {
                continue;
            }
            let (largest, mut published) =
                inputs.add_pools(site, network, &Candidates::of(state, network.id, own, ended));
            let hosts = ingresses(site, network);
            most = most.max(largest);
            let here = state.containers_of_network(network.id).filter(|of| of.node == site.node.id && of.is_up());
            for endpoint in here.filter(|endpoint| !ended.contains(&endpoint.id)) {
                let Some(sandbox) = endpoint.sandbox().or(own.sandboxes.get(&endpoint.id)) else { continue };
                // A return path needs the interface, which the engine may not have moved yet.
                let is_reported = own.containers.iter().zip(&endpoint.engine_id).any(|(all, id)| all.contains_key(id));
                let is_open = is_routed && (endpoint.is_placed() || is_reported);
                let inbound = published.remove(&endpoint.id).or(is_open.then(BTreeSet::new)).map(|targets| Inbound {
                    hosts: admitted(&hosts, endpoint, own),
                    mtu: network.mtu,
                    udp: is_open || targets.iter().any(|port| port.protocol == Protocol::Udp),
                    lacks_rules: own.backends.lacks_rules,
                    targets,
                    addresses: own.backends.addresses.get(&endpoint.id).cloned().unwrap_or_default(),
                });
                let (_, client) = clients.entry(&sandbox.key).or_insert_with(|| (sandbox.clone(), Client::default()));
                client.0.push(Interface {
                    endpoint: endpoint.id,
                    network: network.id,
                    addresses: endpoint.addresses.clone(),
                    slots: slots_for(largest),
                    inbound,
                });
            }
        }
        inputs.clients = clients.into_values().collect();
        inputs.add_host(site, own, slots_for(most), host);
        add_link_routes(site, ended, host);
        inputs
    }

    /// Returns the size of the largest service, and the target ports of each local backend of a published port.
    fn add_pools(
        &mut self,
        site: &Site<'_>,
        network: &Network,
        candidates: &Candidates<'_>,
    ) -> (usize, BTreeMap<EndpointId, BTreeSet<Port>>) {
        let mut largest = 0;
        let mut published = BTreeMap::<_, BTreeSet<_>>::new();

        for service in site.state.services_of(network.id) {
            let selected = candidates.backends(service);
            self.pools.insert((network.id, service.id), pool(service, &selected));
            for published in &service.published {
                self.port_pools.insert(published.port, pool(service, &behind_port(published, &selected)));
            }
            largest = largest.max(selected.len());
            let targets = service.published.iter().map(|published| Port { number: published.target, ..published.port });
            let running = selected.iter().filter(|backend| backend.state != BackendState::Stopped);
            for backend in
                running.filter(|backend| backend.endpoint.node == site.node.id && !service.published.is_empty())
            {
                published.entry(backend.endpoint.id).or_default().extend(targets.clone());
            }
        }
        (largest, published)
    }

    fn add_host(
        &mut self,
        Site { state, node, names, facts, .. }: &Site<'_>,
        own: &ServiceFacts,
        slots: usize,
        part: &mut Part,
    ) {
        // Many hosts add their filters only after Docker's start, because a port of `-p` is closed until then.
        let has_engine =
            || state.networks.keys().any(|network| state.engine_networks.contains_key(&(*network, node.id)));
        let awaits_engine = facts.awaits_engine && own.containers.is_none() && has_engine();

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
            let Some((network, endpoint)) = state.networks.get(&link.network).zip(state.endpoints.get(&link.endpoint))
            else {
                continue;
            };
            let (ifname, exposure) = (names.host_link(network.vni), link.exposure.as_ref());
            host.links.push(Link { network, ifname, addresses: &endpoint.addresses, exposure });
            for service in state.services_of(network.id) {
                let open =
                    service.published.iter().filter(|of| link.open.contains(&of.port) && !own.taken.contains(&of.port));
                host.ports
                    .extend(open.filter_map(|published| Some((published, self.port_pools.get(&published.port)?))));
            }
        }
        if host.links.is_empty() {
            return;
        }
        if awaits_engine && (!host.ports.is_empty() || state.links_on(node.id).any(routes)) {
            part.notes.push(AWAITS_ENGINE_NOTE.to_owned());
        }
        // An interface accepts IPv4 packets also without an IPv4 address.
        part.insert(Object::Table(Box::new(host.table(Family::V4, true))));
        if host.links.iter().any(|link| link.addresses.iter().any(IpAddr::is_ipv6)) {
            part.insert(Object::Table(Box::new(host.table(Family::V6, facts.forwarding6 != Forwarding6::Off))));
        }
        for (published, pool) in &host.ports {
            self.ports.insert(
                published.port,
                PortTarget {
                    port: published.target,
                    addresses: published.addresses.clone(),
                    backends: pool.backends.clone(),
                },
            );
        }
        self.local = facts.addresses.iter().map(|address| address.addr()).collect();
    }

    /// Adds all objects of the `whole` clients, and the elements of `services` in the other clients.
    pub(super) fn add_objects(
        &self,
        desired: &mut Desired,
        whole: &BTreeSet<Sandbox>,
        services: &BTreeSet<(NetworkId, ServiceId)>,
    ) {
        let some: Pools = services.iter().filter_map(|key| Some((*key, self.pools.get(key)?.clone()))).collect();
        let networks: BTreeSet<NetworkId> = services.iter().map(|(network, _)| *network).collect();
        for (sandbox, client) in &self.clients {
            let is_whole = whole.contains(sandbox);
            if is_whole || client.0.iter().any(|interface| networks.contains(&interface.network)) {
                let objects = client.objects(sandbox, if is_whole { &self.pools } else { &some }, is_whole);
                objects.into_iter().for_each(|object| desired.insert(object));
                desired.extent.clients.insert(sandbox.clone(), is_whole);
            }
        }
    }

    /// Returns the work on tracked flows that follows a pass with these steps. A new daemon examines all flows.
    pub(super) fn stale_flows(&self, old: &Self, steps: &[Step]) -> Option<Translations> {
        let has_shrunk = |(key, pool): &(_, &Pool)| {
            self.pools
                .get(*key)
                .is_none_or(|new| new != *pool && !pool.backends.iter().all(|of| new.backends.contains(of)))
        };
        let shrunk: BTreeSet<IpAddr> =
            old.pools.iter().filter(has_shrunk).flat_map(|(_, of)| &of.addresses).copied().collect();
        // A flow that is older than its service or its table has no translation.
        let has_new = self.pools.keys().any(|key| !old.pools.contains_key(key));
        let (mut places, mut callers) = (BTreeSet::new(), BTreeSet::new());
        for step in steps {
            let Some(Object::Table(table)) = step.target().filter(|_| step.scope() == Scope::Services) else {
                continue;
            };
            let is_edit = matches!(step, Step::Change { from: Object::Table(from), .. } if from.altered.is_none());
            if has_new || !is_edit || table.place == Place::Host {
                places.insert(table.place.clone());
            } else if !shrunk.is_empty() {
                callers.insert(table.place.clone());
            }
        }
        places.extend((self.ports != old.ports).then_some(Place::Host));
        if old.pools.is_empty() && !self.pools.is_empty() {
            places.extend(self.clients.keys().cloned().map(Place::Sandbox));
        }
        let has_work = !places.is_empty() || !callers.is_empty();
        has_work.then(|| Translations { places, callers, shrunk, ..self.translations() }.after(old.translations()))
    }

    fn translations(&self) -> Translations {
        let services =
            self.pools.values().flat_map(|pool| pool.addresses.iter().map(|own| (*own, pool.backends.clone())));
        let (ports, local) = (self.ports.clone(), self.local.clone());
        Translations { services: services.collect(), ports, local, ..Translations::default() }
    }
}

fn pool(service: &VirtualService, backends: &[Backend<'_>]) -> Pool {
    let ready = backends.iter().filter(|backend| backend.is_ready()).take(MAX_BACKENDS);
    let backends = ready.flat_map(|backend| &backend.endpoint.addresses).copied().collect();

    Pool { addresses: service.addresses.clone(), sticky: service.sticky, backends }
}

/// Adds the routes of the links with published ports. An exposed link gets its routes too, so that the end of the exposure
/// interrupts no connection.
fn add_link_routes(Site { state, node, names, .. }: &Site<'_>, ended: &BTreeSet<EndpointId>, part: &mut Part) {
    for link in state.links_on(node.id).filter(|link| !link.open.is_empty() && !ended.contains(&link.endpoint)) {
        let Some(network) = state.networks.get(&link.network) else { continue };
        let Some(endpoint) = state.endpoints.get(&link.endpoint) else { continue };

        for &address in endpoint.addresses.iter().filter(|address| address.is_ipv4() || network.mtu >= MIN_MTU_V6) {
            let Some(subnet) = network.subnets.iter().find(|subnet| subnet.cidr.contains(&address)) else { continue };
            let interface = LinkInterface { ifname: names.host_link(network.vni), address };
            part.insert(Object::LinkRoute(LinkRoute { subnet: subnet.cidr.trunc(), interface: Some(interface) }));
        }
    }
}

/// Returns the hosts whose clients get replies from a container.
fn admitted(hosts: &Arc<[Ingress]>, endpoint: &Endpoint, own: &ServiceFacts) -> Arc<[Ingress]> {
    let is_among = |addresses: &[IpAddr], all: &BTreeSet<IpAddr>| addresses.iter().any(|address| all.contains(address));
    match own.fences.iter().find(|fence| is_among(&endpoint.addresses, &fence.fenced)) {
        Some(fence) => hosts.iter().filter(|host| is_among(&host.addresses, &fence.admitted)).cloned().collect(),
        None => hosts.clone(),
    }
}

fn ingresses(Site { state, .. }: &Site<'_>, network: &Network) -> Arc<[Ingress]> {
    let ingress = |link: &HostLink| {
        let endpoint = state.endpoints.get(&link.endpoint).filter(|_| !link.open.is_empty() || routes(link))?;
        Some(Ingress { number: link.number, mac: endpoint.mac, addresses: endpoint.addresses.clone() })
    };
    state.links_of(network.id).filter_map(ingress).collect()
}
