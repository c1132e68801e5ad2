//! Simulation of an engine in memory, the driver with its table, and the cluster's state.

mod again;
mod check;
mod networks;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use pontoon_model::command::{Command, PlaceEndpoint};
use pontoon_model::id::{ClusterId, NetworkId};
use pontoon_model::object::{EngineSpec, Labels, Sandbox, WrittenSubnet};
use pontoon_model::rejection::Reason;

use super::{CLUSTER, World, container};
use crate::containers::seen::{SeenAttachment, SeenContainer, SeenEngine, SeenNetwork};
use crate::containers::table::{Event, Table};
use crate::engine::networks::{NetworkEvent, NetworkTable};
use crate::engine::{EngineStep, Orphan, is_placeholder};

/// Maximum number of rounds until no step is left. Each round plans the steps and executes the steps. The longest
/// way matches a new network, reports it, and replaces it because of its false pool.
const ROUNDS: usize = 7;

/// A network of the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Net {
    id: String,
    name: String,
    /// Corresponding network of the cluster, and true if this network was created for an existing network of the
    /// cluster.
    ours: Option<(NetworkId, bool)>,
    /// True if the network belongs to a previous cluster of the node.
    left: bool,
    /// Subnet in the engine.
    pool: Option<IpNet>,
}

/// A container's connection to a network.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Place {
    /// Name of the network.
    network: String,
    /// The engine's id of the network, once the container has run on it.
    network_id: Option<String>,
    /// The engine's id of the endpoint and the interface's name, while the container runs.
    running: Option<(String, String)>,
    aliases: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Container {
    id: String,
    name: String,
    places: Vec<Place>,
    /// Number of starts.
    starts: u32,
    runs: bool,
}

/// An engine with its networks and containers, and the cluster's state.
pub(super) struct Sim {
    world: World,
    table: Table,
    rows: NetworkTable,
    networks: Vec<Net>,
    containers: Vec<Container>,
    /// True if the driver answers.
    pub(super) listens: bool,
    count: u64,
    /// The engine's ids of networks that the loop has seen in the cluster.
    past: BTreeSet<String>,
    /// Containers that the loop has reconnected, with the name of the network.
    reconnected: BTreeSet<(String, String)>,
}

impl Sim {
    pub(super) fn new() -> Self {
        let (table, rows, networks, containers, past, reconnected) = Default::default();
        Self { world: World::new(), table, rows, networks, containers, listens: true, count: 0, past, reconnected }
    }

    fn id(&mut self) -> String {
        self.count += 1;
        format!("{:012x}{:052}", self.count, 0)
    }

    fn named(&self, name: &str) -> Option<&Net> {
        self.networks.iter().find(|net| net.name == name)
    }

    /// Returns the network to which a container refers.
    fn meant(&self, place: &Place) -> Option<&Net> {
        match &place.network_id {
            None => self.named(&place.network),
            Some(id) => self.networks.iter().find(|net| net.id == *id),
        }
    }

    fn users<'a>(&'a self, net: &'a Net) -> impl Iterator<Item = (&'a Container, &'a Place)> {
        let places = self.containers.iter().flat_map(|c| c.places.iter().map(move |place| (c, place)));
        places.filter(|(_, place)| self.meant(place).is_some_and(|meant| meant.id == net.id))
    }

    // Actions of administrators.

    /// `pontoon network create NAME`.
    pub(super) fn cluster_makes(&mut self, name: &str) {
        if self.world.state.network_named(name).is_none() {
            self.world.network(name);
        }
    }

    /// `pontoon network rm`.
    pub(super) fn cluster_removes(&mut self, at: usize) {
        // A removal waits for the reports.
        self.reports();
        if let Some(network) = pick(&self.world.state.networks.keys().copied().collect::<Vec<_>>(), at) {
            let _ = self.world.apply(Command::RemoveNetwork { network });
        }
    }

    /// `docker network create -d pontoon --ipam-driver pontoon NAME`, on the other node.
    pub(super) fn other_makes(&mut self, name: &str) {
        let id = self.id();
        let Ok(made) = self.world.made(self.world.other, &id) else { return };
        let named =
            Command::NameNetwork { network: made.id, name: name.to_owned(), labels: Labels::default(), written: None };
        if self.world.apply(named).is_err() {
            self.world.ok(Command::RemoveNetwork { network: made.id });
        }
    }

    /// `docker network create -d pontoon --ipam-driver pontoon NAME`, on this node. The plan reports the name.
    pub(super) fn makes(&mut self, name: &str) {
        let id = self.id();
        if self.named(name).is_some() || !self.listens {
            return;
        }

        let made = self.world.made(self.world.me, &id).expect("there are subnets enough");
        let pool = made.subnets[0].cidr;
        if self.is_false_pool(pool) {
            self.world.ok(Command::RemoveNetwork { network: made.id });
            return;
        }

        let ours = Some((made.id, false));
        self.add_network(Net { id, name: name.to_owned(), ours, left: false, pool: Some(pool) }, false);
    }

    /// Creates a network in the engine for a network of the cluster: `docker network create -d pontoon --ipam-driver
    /// pontoon -o pontoon.network=ID NAME`. If the cluster has no network, the engine begins to create a new network,
    /// and gives up.
    pub(super) fn makes_for(&mut self, at: usize, name: &str) {
        let (id, known) = (self.id(), self.world.state.networks.values().filter(|net| !net.provisional));
        let Some(network) = pick(&known.cloned().collect::<Vec<_>>(), at) else {
            let _ = self.world.made(self.world.me, &id);
            return;
        };
        let pool = network.subnets[0].cidr;
        if self.named(name).is_none() && self.listens && !self.is_false_pool(pool) {
            self.copied(network.id, &id);
            let ours = Some((network.id, true));
            self.add_network(Net { id, name: name.to_owned(), ours, left: false, pool: Some(pool) }, false);
        }
    }

    /// `docker network create NAME`.
    pub(super) fn makes_foreign(&mut self, name: &str) {
        let id = self.id();
        if self.named(name).is_none() {
            self.networks.push(Net { id, name: name.to_owned(), ours: None, left: false, pool: None });
        }
    }

    /// `docker network rm`.
    pub(super) fn removes_network(&mut self, at: usize) {
        if let Some(net) = pick(&self.networks, at) {
            let _ = self.remove(&net.id);
        }
    }

    /// `docker network prune`.
    pub(super) fn prunes(&mut self) {
        let ids: Vec<String> = self.networks.iter().map(|net| net.id.clone()).collect();
        ids.iter().for_each(|id| drop(self.remove(id)));
    }

    /// `docker create --name NAME --net NET`.
    pub(super) fn creates(&mut self, name: &str, network: &str) {
        let id = self.id();
        if self.containers.iter().all(|container| container.name != name) && self.named(network).is_some() {
            let place = Place::on(network, Vec::new());
            let name = name.to_owned();
            self.containers.push(Container { id, name, places: vec![place], starts: 0, runs: false });
        }
    }

    /// `docker start NAME`.
    pub(super) fn starts_named(&mut self, name: &str) {
        if let Some(at) = self.containers.iter().position(|container| container.name == name) {
            self.starts(at);
        }
    }

    /// `docker start`. The container runs only if all its networks accept the container.
    pub(super) fn starts(&mut self, at: usize) {
        let Some(mut started) = pick(&self.containers, at).filter(|container| !container.runs) else { return };
        let before = started.clone();
        (started.runs, started.starts) = (true, started.starts + 1);
        for place in 0..started.places.len() {
            if self.joins(&mut started, place).is_none() {
                self.leaves(&started.places);
                started = before;
                break;
            }
        }
        self.put(started);
    }

    /// Stops a container as `docker stop` does. The daemon may be down.
    pub(super) fn stops(&mut self, at: usize) {
        let Some(mut stopped) = pick(&self.containers, at) else { return };
        self.leaves(&stopped.places);
        stopped.places.iter_mut().for_each(|place| place.running = None);
        stopped.runs = false;
        self.put(stopped);
    }

    /// `docker rm -f`.
    pub(super) fn removes(&mut self, at: usize) {
        self.stops(at);
        if let Some(gone) = pick(&self.containers, at) {
            self.containers.retain(|container| container.id != gone.id);
        }
    }

    /// `docker rename A tmp; docker rename B A; docker rename tmp B`.
    pub(super) fn swaps_names(&mut self, at: usize, with: usize) {
        if let (Some(mut a), Some(mut b)) = (pick(&self.containers, at), pick(&self.containers, with))
            && a.id != b.id
        {
            std::mem::swap(&mut a.name, &mut b.name);
            self.put(a);
            self.put(b);
        }
    }

    /// `docker network connect --alias ALIAS`.
    pub(super) fn connects(&mut self, at: usize, network: &str, alias: &str) {
        let Some(mut container) = pick(&self.containers, at) else { return };
        let Some(net) = self.named(network).cloned() else { return };
        if self.users(&net).any(|(user, _)| user.id == container.id) {
            return;
        }
        container.places.retain(|place| place.network != network);
        container.places.push(Place::on(network, vec![alias.to_owned()]));
        let last = container.places.len() - 1;
        if !container.runs || self.joins(&mut container, last).is_some() {
            self.put(container);
        }
    }

    /// `docker network disconnect`.
    pub(super) fn disconnects(&mut self, at: usize, place: usize) {
        let Some(mut container) = pick(&self.containers, at) else { return };
        let Some(gone) = pick(&container.places, place) else { return };
        self.leaves(std::slice::from_ref(&gone));
        container.places.retain(|place| *place != gone);
        self.put(container);
    }

    /// Empties the engine without a call to the driver.
    pub(super) fn resets(&mut self) {
        self.networks.clear();
        self.containers.clear();
    }

    /// Simulates an engine that dies after the request for an address, or after the creation of the endpoint.
    pub(super) fn dies_starting(&mut self, at: usize, made: bool) {
        let id = self.id();
        let Some(net) = pick(&self.networks, at).filter(|_| self.listens) else { return };
        let Some(network) = self.network_of_pool(&net) else { return };
        if let Some(address) = self.address(network, None)
            && made
        {
            self.start(network, address, &id);
        }
    }

    // Actions of the engine.

    fn put(&mut self, container: Container) {
        if let Some(old) = self.containers.iter_mut().find(|old| old.id == container.id) {
            *old = container;
        }
    }

    /// Connects a container to one of its networks.
    fn joins(&mut self, container: &mut Container, at: usize) -> Option<()> {
        let net = self.meant(&container.places[at])?.clone();
        let endpoint = self.id();
        if net.ours.is_some() {
            let network = self.network_of_pool(&net)?;
            self.endpoint(&net, network, &endpoint, &container.name)?;
        }
        let used: Vec<&str> =
            container.places.iter().filter_map(|place| place.running.as_ref()).map(|(_, name)| name.as_str()).collect();
        let ifname = (0..).map(|n| format!("eth{n}")).find(|name| !used.contains(&name.as_str()))?;
        let place = &mut container.places[at];
        (place.network_id, place.running) = (Some(net.id), Some((endpoint, ifname)));
        Some(())
    }

    /// `RequestAddress` and `CreateEndpoint`.
    fn endpoint(&mut self, net: &Net, network: NetworkId, endpoint: &str, name: &str) -> Option<()> {
        let address = self.listens.then(|| self.address(network, Some(name)))??;

        // The driver refuses each endpoint on an unknown network.
        if self.view().network_of_engine(self.world.me, &net.id).is_none_or(|known| known.id != network) {
            self.record(network, Event::Declined(address)).unwrap();
            return None;
        }
        self.start(network, address, endpoint);
        Some(())
    }

    /// `Leave` and `DeleteEndpoint`.
    fn leaves(&mut self, places: &[Place]) {
        let ids = places.iter().filter_map(|place| place.running.as_ref()).map(|(id, _)| id);
        let ids: Vec<&String> = ids.filter(|_| self.listens).collect();
        for id in ids {
            self.stopped(id);
        }
    }

    /// Removes a network and calls the driver, unless a container runs on the network.
    fn remove(&mut self, id: &str) -> Result<(), String> {
        let Some(net) = self.networks.iter().find(|net| net.id == id).cloned() else { return Ok(()) };
        if self.users(&net).any(|(_, place)| place.running.is_some()) {
            return Err(format!("network {} has active endpoints", net.name));
        }
        self.networks.retain(|other| other.id != net.id);
        if self.listens && net.ours.is_some() {
            self.record_network(NetworkEvent::Removing(net.id));
        }

        let Some(known) = self.view().network_of_engine(self.world.me, id).filter(|_| self.listens).cloned() else {
            return Ok(());
        };
        if known.engine.is_some() {
            self.reports();
            match self.world.apply(Command::RemoveNetwork { network: known.id }) {
                Err(refused) if refused.reason == Reason::NetworkInUse => {}
                removed => return removed.map(drop).map_err(|refused| refused.message),
            }
        }
        self.copied(known.id, "");
        Ok(())
    }

    fn observe(&self) -> SeenEngine {
        let written = |pool: IpNet| WrittenSubnet { subnet: pool.to_string(), ..WrittenSubnet::default() };
        let network = |net: &Net| SeenNetwork {
            id: net.id.clone(),
            name: net.name.clone(),
            ours: net.ours.is_some(),
            made_for: net.ours.filter(|(_, made_for)| *made_for).map(|(network, _)| network),
            cluster: net.ours.map(|_| if net.left { ClusterId(8) } else { CLUSTER }),
            written: EngineSpec { subnets: Vec::from_iter(net.pool.map(written)), ..EngineSpec::default() },
            ..SeenNetwork::default()
        };
        let attachment = |place: &Place| SeenAttachment {
            network: place.network_id.clone().or_else(|| Some(self.meant(place)?.id.clone())).unwrap_or_default(),
            name: place.network.clone(),
            endpoint: place.running.as_ref().map(|(id, _)| id.clone()).unwrap_or_default(),
            aliases: place.aliases.clone(),
            ..SeenAttachment::default()
        };
        let seen = |c: &Container| SeenContainer {
            id: c.id.clone(),
            stopped: !c.runs,
            idle: !c.runs,
            attachments: c.places.iter().map(attachment).collect(),
            ..container(&c.name, &[])
        };
        SeenEngine {
            networks: self.networks.iter().map(network).collect(),
            containers: self.containers.iter().map(seen).collect(),
            past: self.past.clone(),
            ..SeenEngine::default()
        }
    }

    // Actions of the loop.

    fn execute(&mut self, step: &EngineStep) -> Result<(), String> {
        let me = self.world.me;
        match step.clone() {
            EngineStep::Name { network, id, name, labels, written } => {
                match self.world.apply(Command::NameNetwork { network, name: name.clone(), labels, written }) {
                    Err(refused) if refused.reason == Reason::NetworkNameTaken => {
                        self.join_namesake(network, &id, &name);
                        Ok(())
                    }
                    named => named.map(drop).map_err(|refused| refused.message),
                }
            }
            EngineStep::Create(network) => {
                let id = self.id();
                if let Some(there) = self.named(&network.name) {
                    return Err(format!("network with name {} already exists", there.name));
                }
                self.copied(network.id, &id);

                let ours = Some((network.id, true));
                let pool = Some(network.subnets[0].cidr);
                self.add_network(Net { id, name: network.name, ours, left: false, pool }, false);
                Ok(())
            }
            // The cluster may have learned of the network since the plan.
            EngineStep::Remove { id, .. } if self.view().network_of_engine(me, &id).is_some() => Ok(()),
            EngineStep::Remove { id, .. } => self.remove_unused(&id),
            EngineStep::Reconnect { name, container_id, .. } => self.reconnect(&name, &container_id),
            EngineStep::Report(known) => {
                self.note_match(&known.id);
                self.carry_out(known.network, Event::Copied(known, [].into()))
            }
            EngineStep::Spares(_) => panic!("no plan creates spares"),
            EngineStep::Forget { endpoint, .. } => {
                self.carry_out(self.world.state.endpoints[&endpoint].network, Event::Removed(endpoint))
            }
            EngineStep::Place { endpoint, name, container_id, aliases, ports, service } => {
                let runs = |c: &&Container| c.id == container_id;
                let container = self.containers.iter().find(runs).expect("a container of the engine").clone();
                let running = container.places.iter().filter_map(|place| place.running.as_ref());
                let (_, ifname) =
                    running.clone().find(|(id, _)| Some(id) == endpoint.engine_id.as_ref()).expect("it runs").clone();
                let key = format!("{container_id}-{}", container.starts);
                let sandbox = Sandbox { netns: format!("/run/docker/netns/{key}"), key };
                let placed = PlaceEndpoint {
                    endpoint: endpoint.id,
                    epoch: endpoint.epoch,
                    name,
                    container_id,
                    aliases,
                    sandbox,
                    ifname,
                    ports,
                    service,
                };
                self.carry_out(endpoint.network, Event::Placed(endpoint.engine_id.unwrap(), Box::new(placed)))
            }
        }
    }

    fn carry_out(&mut self, network: NetworkId, event: Event) -> Result<(), String> {
        self.record(network, event).map(drop).map_err(|refused| format!("{}: {}", refused.reason, refused.message))
    }

    /// Removes a network for the plan. The network must use Pontoon's driver, and no container may refer to its id.
    fn remove_unused(&mut self, id: &str) -> Result<(), String> {
        let net = self.networks.iter().find(|net| net.id == id).expect("a network of the engine");
        assert!(net.ours.is_some(), "{net:?} is not ours");
        // A container that has never run finds its network by name.
        let missed: Vec<_> = self.users(net).filter(|(_, place)| place.network_id.is_some()).collect();
        assert!(missed.is_empty(), "{net:?} is removed although {missed:?}");
        self.remove(id)
    }

    fn end(&mut self, orphan: Orphan) {
        match orphan {
            Orphan::Network(network) => drop(self.world.ok(Command::RemoveNetwork { network })),
            Orphan::Lost(network) => self.copied(network, ""),
            Orphan::Endpoint(_, _, id) | Orphan::Unstarted(_, _, id) => {
                assert!(!self.running().contains_key(id.as_str()), "the endpoint {id} of a running container is ended");
                self.stopped(&id);
            }
            Orphan::Address(..) => panic!("a table holds no address in the log"),
        }
    }

    /// Returns the running containers on networks of Pontoon's driver, by endpoint.
    fn running(&self) -> BTreeMap<&str, (&Container, &Place)> {
        let ours = self.networks.iter().filter(|net| net.ours.is_some());
        let places = ours.flat_map(|net| self.users(net));
        places.filter_map(|(c, place)| Some((place.running.as_ref()?.0.as_str(), (c, place)))).collect()
    }

    /// Executes plans until no step is left, without grace periods. Asserts that foreign networks are unchanged, and
    /// checks the final state.
    pub(super) fn settle(&mut self) {
        self.listens = true;
        let foreign = |sim: &Self| sim.networks.iter().filter(|net| net.ours.is_none()).cloned().collect::<Vec<_>>();
        let (networks, containers) = (foreign(self), self.containers.clone());
        self.reconnected.clear();
        let mut done = Vec::new();
        for _ in 0..=ROUNDS {
            self.reports();
            let known = self.world.state.engine_networks.values().filter(|known| known.node == self.world.me);
            self.past.extend(known.map(|known| known.id.clone()));

            self.lists();
            let planned = self.rows.plan(self.context(&self.world.state), &self.observe(), true).due;
            if planned.steps.is_empty() && planned.orphans.is_empty() {
                assert_eq!(foreign(self), networks, "a network that is not ours was touched");
                assert_eq!(self.containers, self.with_reconnected(containers));
                return self.check(&planned.problems);
            }

            // A placeholder's grace period outlasts the report of its copy.
            let state = &self.world.state;
            let is_due = |orphan: &Orphan| match orphan {
                Orphan::Network(id) => planned.steps.is_empty() || !is_placeholder(state, &state.networks[id]),
                _ => true,
            };
            for orphan in Vec::from_iter(planned.orphans.iter().filter(|orphan| is_due(orphan)).cloned()) {
                self.end(orphan);
            }
            for step in planned.steps {
                let result = self.execute(&step);
                done.push(format!("{step}: {result:?}"));
                assert_eq!(result, Ok(()), "after {done:#?}");
            }
        }
        panic!("there is something to do after {ROUNDS} rounds: {done:#?}");
    }
}

/// Returns an element, if there is any. Larger indexes wrap around.
fn pick<T: Clone>(all: &[T], at: usize) -> Option<T> {
    (!all.is_empty()).then(|| all[at % all.len()].clone())
}
