//! Events of networks, containers, services and backends.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::mem;
use std::net::IpAddr;

use pontoon_model::container::Health;
use pontoon_model::id::{EndpointId, NetworkId, NodeId, ServiceId};
use pontoon_model::service::VirtualService;
use pontoon_model::state::{ObjectKey, State};
use pontoon_proto::v1::{BackendState, Event, Level};

use super::addresses::{EndedRuns, Run};
use super::hosts::KnownHosts;
use super::{Situation, event};
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::compose::lasting_name;
use crate::containers::former::{Successors, absent_hosts};
use crate::containers::single;

/// Networks, containers and services, as of the previous situation.
#[derive(Debug, Default)]
pub(super) struct KnownContainers {
    networks: BTreeMap<NetworkId, String>,
    running: BTreeMap<EndpointId, KnownContainer>,
    ended: EndedRuns,
    services: BTreeMap<ServiceId, KnownService>,
    /// Networks whose containers an observer knows.
    followed: BTreeSet<NetworkId>,
}

#[derive(Debug, Clone)]
struct KnownContainer {
    name: Box<str>,
    network: NetworkId,
    node: NodeId,
    health: Option<Health>,
    /// True if the container waits for a rival.
    waits: bool,
    is_on_draft: bool,
    addresses: Box<[IpAddr]>,
    /// Hash of the engine's id of the endpoint. Each start has a new id.
    start: u64,
}

#[derive(Debug)]
struct KnownService {
    name: String,
    network: NetworkId,
    /// Backends that are ready or stand by.
    backends: BTreeMap<EndpointId, BackendState>,
}

/// A container whose endpoint or service has changed.
#[derive(Clone)]
struct ComparedContainer<'a> {
    /// The container as it runs, or as it ran last.
    container: KnownContainer,
    /// Present form of the container. `None`: the container does not run.
    backend: Option<Backend<'a>>,
}

/// Compared containers by their endpoint.
type Compared<'a> = BTreeMap<EndpointId, ComparedContainer<'a>>;

/// Collects events, and adds the names.
struct Report<'a> {
    now: &'a Situation<'a>,
    hosts: &'a KnownHosts,
    /// Names of the networks that have just been removed.
    removed: BTreeMap<NetworkId, String>,
    /// Drafts that have just given way to a network with their name. For users, nothing was removed.
    merged: BTreeSet<NetworkId>,
    /// Networks that an observer has just entered or left. The containers of other nodes have not changed there.
    muted: BTreeSet<NetworkId>,
    events: &'a mut Vec<Event>,
}

impl KnownContainers {
    pub(super) fn keys(&self) -> impl Iterator<Item = ObjectKey> {
        let services = self.services.iter().map(|(id, known)| ObjectKey::VirtualService(known.network, *id));
        let networks = self.networks.keys().copied().map(ObjectKey::Network);
        networks.chain(self.running.keys().copied().map(ObjectKey::Endpoint)).chain(services)
    }

    /// Adds the events of the changed networks, containers and services, and then those of the backends.
    pub(super) fn follow(
        &mut self,
        now: &Situation<'_>,
        hosts: &KnownHosts,
        changed: &BTreeSet<ObjectKey>,
        events: &mut Vec<Event>,
    ) {
        let report = &mut Report {
            now,
            hosts,
            removed: BTreeMap::new(),
            merged: BTreeSet::new(),
            muted: BTreeSet::new(),
            events,
        };
        if now.observes && !changed.is_empty() {
            let before = mem::replace(&mut self.followed, now.state.networks_of_node(now.me));
            report.muted = &before ^ &self.followed;
        }

        let mut touched = BTreeMap::<NetworkId, Compared<'_>>::new();
        for key in stops_first(now, changed) {
            match key {
                ObjectKey::Network(id) => self.follow_network(id, report),
                ObjectKey::Endpoint(id) | ObjectKey::Workload(_, id) => {
                    let backend = running(now, id);
                    let Some(container) = self.follow_container(id, backend.as_ref(), report) else { continue };
                    touched.entry(container.network).or_default().insert(id, ComparedContainer { container, backend });
                }
                ObjectKey::VirtualService(network, id) => {
                    self.follow_service(network, id, report);
                    touched.entry(network).or_default();
                }
                _ => {}
            }
        }

        for (network, compared) in &touched {
            let mut candidates = None;
            for service in now.state.services_of(*network) {
                // A changed service can also gain or lose containers that have not changed.
                if changed.contains(&ObjectKey::VirtualService(*network, service.id)) {
                    let all =
                        candidates.get_or_insert_with(|| Candidates::of(now.state, *network, now.facts, now.stopped));
                    let concerned = self.concerned(now, service, all, compared);
                    self.follow_backends(service, &concerned, report);
                } else {
                    self.follow_backends(service, compared, report);
                }
            }
        }
    }

    fn follow_network(&mut self, id: NetworkId, report: &mut Report<'_>) {
        let (name, action) = match report.now.state.networks.get(&id) {
            Some(network) if network.provisional || self.networks.contains_key(&id) => return,
            Some(network) => (self.networks.entry(id).or_insert(network.name.clone()), "create"),
            None => {
                let Some(name) = self.networks.remove(&id) else { return };
                if self.networks.values().any(|other| *other == name) {
                    report.merged.insert(id);
                }
                (report.removed.entry(id).or_insert(name), "remove")
            }
        };

        if report.merged.contains(&id) {
            return;
        }

        let event = event("network", action, Level::Ok, format!("network {name} was {action}d"));
        report.events.push(Event { network: name.clone(), ..event });
    }

    fn follow_service(&mut self, network: NetworkId, id: ServiceId, report: &mut Report<'_>) {
        let (service, action) = match report.now.state.services.get(&(network, id)) {
            Some(_) if self.services.contains_key(&id) => return,
            Some(VirtualService { name, .. }) => {
                self.services.insert(id, KnownService { name: name.clone(), network, backends: BTreeMap::new() });
                (name.clone(), "create")
            }
            None => {
                let Some(known) = self.services.remove(&id).filter(|_| !report.merged.contains(&network)) else {
                    return;
                };
                (known.name, "remove")
            }
        };

        let network = report.network(network);
        let event = event("service", action, Level::Ok, format!("service {service}.{network} was {action}d"));
        report.events.push(Event { service, network, ..event });
    }

    /// Returns the container that runs on an endpoint, or that has just stopped.
    fn follow_container(
        &mut self,
        id: EndpointId,
        backend: Option<&Backend<'_>>,
        report: &mut Report<'_>,
    ) -> Option<KnownContainer> {
        // When two containers swap their names, one of them has no name for a moment, and keeps running.
        let endpoint = report.now.state.endpoints.get(&id).filter(|_| !report.now.stopped.contains(&id));
        if endpoint.is_some_and(|endpoint| endpoint.is_placed() && !endpoint.is_named()) {
            return None;
        }

        let mut before = self.running.remove(&id);
        let after = backend.map(|backend| KnownContainer::of(report.now.state, backend));

        // A container with another start has stopped in between.
        let stopped = before.take_if(|before| after.as_ref().is_none_or(|after| after.start != before.start));
        if let Some(stopped) = &stopped {
            report.container(stopped, "stop", Level::Ok, "has stopped");
            self.ended.add(report.run(stopped));
        }

        let Some(after) = after else { return stopped };
        match &before {
            None => {
                report.container(&after, "start", Level::Ok, "has started");

                let run = report.run(&after);
                let predecessor = self.ended.take_predecessor(&run).or_else(|| self.on_dead_host(&after, report));
                let change = |old: Run| run.change_from(&old, former_addresses(report.now, &after).as_deref());
                if let Some((level, change)) = predecessor.and_then(change) {
                    report.container(&after, "move", level, &change);
                }
            }
            Some(before) if before.name == after.name => {}
            Some(before) => report.container(&after, "rename", Level::Ok, &format!("was named {}", before.name)),
        }

        match (before.as_ref().is_some_and(|before| before.waits), after.waits) {
            (false, true) => report.container(&after, "wait", Level::Warning, "waits because another copy may serve"),
            (true, false) => report.container(&after, "serve", Level::Ok, "serves, and no longer waits"),
            _ => {}
        }

        match (before.and_then(|before| before.health), after.health) {
            (before, after) if before == after => {}
            (_, Some(Health::Unhealthy)) => {
                report.container(&after, "unhealthy", Level::Warning, "is unhealthy or paused")
            }
            (_, Some(Health::Healthy)) | (Some(Health::Unhealthy), None) => {
                report.container(&after, "healthy", Level::Ok, "is healthy");
            }
            _ => {}
        }

        self.running.insert(id, after.clone());
        Some(after)
    }

    /// Returns the namesake of a container on a dead host. That host reports no stop.
    fn on_dead_host(&self, new: &KnownContainer, report: &Report<'_>) -> Option<Run> {
        let dead = &report.now.facts.dead;
        if dead.is_empty() || dead.contains(&new.node) {
            return None;
        }

        let is_namesake =
            |old: &KnownContainer| old.network == new.network && lasting_name(&old.name) == lasting_name(&new.name);
        self.running.values().find(|old| dead.contains(&old.node) && is_namesake(old)).map(|old| report.run(old))
    }

    /// Returns the present and the former backends of a service that has changed.
    fn concerned<'a>(
        &self,
        now: &Situation<'a>,
        service: &VirtualService,
        all: &Candidates<'_>,
        compared: &Compared<'a>,
    ) -> Compared<'a> {
        let former = self.services.get(&service.id).into_iter().flat_map(|known| known.backends.keys().copied());
        let ids = all.matching(&service.selector).into_iter().map(|backend| backend.endpoint.id).chain(former);

        let unchanged = |id: EndpointId| {
            Some(ComparedContainer { container: self.running.get(&id)?.clone(), backend: running(now, id) })
        };
        ids.filter_map(|id| Some((id, compared.get(&id).cloned().or_else(|| unchanged(id))?))).collect()
    }

    /// Adds the events of the backends that enter or leave a service.
    fn follow_backends(&mut self, service: &VirtualService, compared: &Compared<'_>, report: &mut Report<'_>) {
        let Some(KnownService { backends, .. }) = self.services.get_mut(&service.id) else { return };
        let mut leaving = Vec::new();

        for (id, ComparedContainer { container, backend }) in compared {
            match backend.filter(|backend| backend.serves(service)).map(|backend| backend.in_service(service)) {
                Some(selected) if backends.get(id) == Some(&selected.state) => {}
                Some(selected) if selected.is_ready() => {
                    backends.insert(*id, selected.state);
                    report.backend(service, container, "in", Level::Ok, selected.reason());
                }
                Some(selected) if selected.state == BackendState::Standby => {
                    backends.insert(*id, selected.state);
                    let reason = "its node is down, so it serves only if no other backend is ready";
                    report.backend(service, container, "standby", Level::Warning, reason);
                }
                _ if !backends.contains_key(id) => {}
                Some(selected) => leaving.push((id, container, selected.reason())),
                None if backend.is_some() => leaving.push((id, container, "the selector no longer matches")),
                None => leaving.push((id, container, "the container does not run")),
            }
        }

        // The new backends come first, so that a replaced backend does not count as the last one.
        for (id, container, reason) in leaving {
            backends.remove(id);
            // An observer that has left the network no longer knows the other backends.
            let is_last = backends.is_empty() && !report.muted.contains(&service.network);
            let (level, rest) = if is_last { (Level::Failure, "; no backend is left") } else { (Level::Warning, "") };
            report.backend(service, container, "out", level, &format!("{reason}{rest}"));
        }
    }
}

/// Returns the former addresses that lead to a container, or to a namesake. `None`: the container waits.
fn former_addresses(now: &Situation<'_>, container: &KnownContainer) -> Option<Vec<IpAddr>> {
    if container.waits {
        return None;
    }

    let successors = Successors::of(now.state, container.network, &absent_hosts(now.facts));
    let own = successors.all().filter(|(_, successor)| lasting_name(&successor.name) == lasting_name(&container.name));
    Some(own.map(|(address, _)| address).collect())
}

/// Orders the changes, so that a container's stop comes before the start of its successor. Networks name both.
fn stops_first(now: &Situation<'_>, changed: &BTreeSet<ObjectKey>) -> Vec<ObjectKey> {
    let mut keys = Vec::from_iter(changed.iter().copied());
    keys.sort_by_cached_key(|key| match *key {
        ObjectKey::Network(_) => 0,
        ObjectKey::Endpoint(id) if running(now, id).is_none() => 1,
        _ => 2,
    });
    keys
}

/// Returns the container that runs on an endpoint, as soon as its name is known.
fn running<'a>(now: &Situation<'a>, id: EndpointId) -> Option<Backend<'a>> {
    let endpoint = now.state.endpoints.get(&id).filter(|endpoint| !endpoint.is_host())?;
    let backend = Backend::of(now.state, endpoint, now.facts, now.stopped.contains(&id))?;
    let is_about_to_start = endpoint.is_identified() && !endpoint.is_placed();

    (backend.state != BackendState::Stopped && endpoint.is_named() && !is_about_to_start).then_some(backend)
}

impl KnownContainer {
    fn of(state: &State, &Backend { endpoint, name, health, .. }: &Backend<'_>) -> Self {
        let start = BuildHasherDefault::<DefaultHasher>::default().hash_one(&endpoint.engine_id);
        Self {
            name: name.into(),
            network: endpoint.network,
            node: endpoint.node,
            health,
            waits: single::waits(state, endpoint),
            is_on_draft: state.networks.get(&endpoint.network).is_some_and(|network| network.draft),
            addresses: endpoint.addresses[..].into(),
            start,
        }
    }
}

impl Report<'_> {
    fn network(&self, id: NetworkId) -> String {
        let name = self.now.state.networks.get(&id).map(|network| &network.name).or(self.removed.get(&id));
        name.map_or_else(|| id.to_string(), Clone::clone)
    }

    fn run(&self, container: &KnownContainer) -> Run {
        let KnownContainer { name, network, node, addresses, is_on_draft, .. } = container.clone();
        Run { network: self.network(network), node, name, addresses, is_on_draft }
    }

    fn container(&mut self, container: &KnownContainer, action: &str, level: Level, predicate: &str) {
        let node = self.hosts.name(container.node);
        let network = self.network(container.network);
        let addresses = container.addresses.iter().map(IpAddr::to_string).collect();

        let text = format!("container {} on {node} {predicate} (network {network})", container.name);
        self.add(container, Event { node, network, addresses, ..event("container", action, level, text) });
    }

    fn backend(
        &mut self,
        service: &VirtualService,
        backend: &KnownContainer,
        action: &str,
        level: Level,
        reason: &str,
    ) {
        let node = self.hosts.name(backend.node);
        let network = self.network(backend.network);
        let service = service.name.clone();

        let text = format!("backend {} on {node} of service {service}.{network} is {action}: {reason}", backend.name);
        self.add(backend, Event { node, network, service, ..event("backend", action, level, text) });
    }

    fn add(&mut self, container: &KnownContainer, event: Event) {
        if container.node == self.now.me || !self.muted.contains(&container.network) {
            self.events.push(Event { container: container.name.to_string(), ..event });
        }
    }
}
