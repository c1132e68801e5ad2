//! Clients of the cluster. The clients read and write registers, and attach and detach containers, on random daemons.
//! The answers are checked immediately or at the end of the run.

mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use pontoon_store::model::command::{Command, CreateEndpoint, Outcome};
use pontoon_store::model::id::{EndpointId, NetworkId, NodeId};
use pontoon_store::model::object::{Endpoint, Sandbox};
use pontoon_store::model::state::State;
use pontoon_store::rt::sim::SimRng;
use pontoon_store::rt::{Instant, now, sleep};
use pontoon_store::{ProposeError, Store};

use crate::bug::Bug;
use crate::daemon::{DEADLINE, Daemon};
use crate::linear::{self, Failure, Operation};
use crate::notes::Notes;

/// Number of registers. A register is a label of the founder's node.
pub(crate) const REGISTERS: u64 = 4;
/// Maximum number of attached endpoints.
const ENDPOINTS: usize = 24;

/// Shared state of the clients. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct Clients {
    pub(crate) daemons: Vec<Arc<Daemon>>,
    pub(crate) notes: Notes,
    bug: Option<Bug>,
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    /// Logical clock: number of calls and answers so far.
    moment: u64,
    /// Counter for written values and container names.
    number: u64,
    histories: BTreeMap<u64, Vec<Operation>>,
    networks: Vec<NetworkId>,
    endpoints: BTreeMap<EndpointId, Attached>,
    /// Names of containers whose endpoints were refused. The cluster's state must never contain such an endpoint.
    refused: BTreeSet<String>,
    tables: tables::Tables,
}

/// Endpoint whose creation was acknowledged.
#[derive(Debug, Clone)]
struct Attached {
    endpoint: Endpoint,
    /// True after the first request to remove the endpoint, successful or not.
    ending: bool,
}

impl Clients {
    pub(crate) fn new(daemons: Vec<Arc<Daemon>>, notes: Notes, bug: Option<Bug>) -> Self {
        Self { daemons, notes, bug, known: Arc::default() }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Runs a client until `end`.
    pub(crate) async fn run(self, mut rng: SimRng, end: Instant) {
        while now() < end && !self.notes.is_bad() {
            sleep(Duration::from_millis(1 + rng.below(60))).await;
            let daemon = Arc::clone(&self.daemons[rng.below(self.daemons.len() as u64) as usize]);
            let network = self.some_network(&mut rng);
            match rng.below(13) {
                0..=3 => self.write(&daemon, rng.below(REGISTERS)).await,
                4..=6 => self.read(&daemon, rng.below(REGISTERS)).await,
                7..=8 => self.attach(&daemon, network, &mut rng).await,
                9 if rng.once_in(3) => self.recall(&daemon, network).await,
                _ => self.detach(&mut rng).await,
            }
        }
    }

    /// Writes all registers at once, so that the leader commits a group.
    pub(crate) async fn burst(&self, daemon: &Daemon) {
        join_all((0..REGISTERS).map(|register| self.write(daemon, register))).await;
    }

    fn moment(&self) -> u64 {
        let mut known = self.known();
        known.moment += 1;
        known.moment
    }

    fn number(&self) -> u64 {
        let mut known = self.known();
        known.number += 1;
        known.number
    }

    fn remember(&self, register: u64, operation: Operation) {
        self.known().histories.entry(register).or_default().push(operation);
    }

    fn founder(&self) -> NodeId {
        self.daemons[0].node().unwrap_or(NodeId(0))
    }

    async fn write(&self, daemon: &Daemon, register: u64) {
        let (number, called, founder) = (self.number(), self.moment(), self.founder());
        let set = BTreeMap::from([(label(register), number.to_string())]);
        let command = Command::LabelNode { node: founder, set, remove: Vec::new() };
        let written = daemon.propose(command).await;
        let answered = match &written {
            Some(Ok(_)) => Some(self.moment()),
            // The store has written nothing, so the history stays unchanged.
            Some(Err(ProposeError::NoQuorum { .. })) => return self.notes.count("writes that found no majority"),
            Some(Err(ProposeError::Rejected(rejection))) => {
                let message = format!("a label of the founder was refused: {}", rejection.message);
                return self.notes.violation(message);
            }
            Some(Err(_)) | None => None,
        };
        self.notes.count(if answered.is_some() { "writes" } else { "writes of unknown end" });
        let outcome = answered.map_or("unknown", |_| "done");
        self.notes.event(format!("write r{register}={number} on {}: {outcome}", daemon.number));
        self.remember(register, Operation { value: Some(number), writes: true, called, answered });
    }

    pub(crate) async fn read(&self, daemon: &Daemon, register: u64) {
        let (called, founder) = (self.moment(), self.founder());
        let stale = self.bug == Some(Bug::StaleRead);
        let look = move |store: Store| async move {
            let fresh = stale || store.read_barrier(DEADLINE).await.is_ok();
            fresh.then(|| register_in(&store.state(), founder, register))
        };
        let Some(Some(value)) = daemon.on(look).await else { return self.notes.count("reads that failed") };
        self.notes.count("reads");
        self.notes.event(format!("read r{register}={value:?} on {}", daemon.number));
        let answered = Some(self.moment());
        self.remember(register, Operation { value, writes: false, called, answered });
    }

    fn some_network(&self, rng: &mut SimRng) -> NetworkId {
        let known = self.known();
        known.networks[rng.below(known.networks.len() as u64) as usize]
    }

    fn is_full(&self) -> bool {
        self.known().endpoints.values().filter(|attached| !attached.ending).count() >= ENDPOINTS
    }

    async fn attach(&self, daemon: &Daemon, network: NetworkId, rng: &mut SimRng) {
        let Some(node) = daemon.node() else { return };
        if self.is_full() {
            return;
        }
        let name = format!("c{}", self.number());
        // Sometimes request the address of another container. The request is refused unless the other container has
        // gone.
        let taken = if rng.below(4) == 0 { self.some_address(network) } else { None };
        let wanted = CreateEndpoint {
            network,
            node,
            name: name.clone(),
            container_id: None,
            aliases: Vec::new(),
            mac: None,
            addresses: taken.into_iter().collect(),
            sandbox: Some(Sandbox { netns: format!("/run/netns/{name}"), key: name.clone() }),
            ifname: None,
            engine_id: None,
        };
        let command = Command::CreateEndpoint(wanted);
        let made = daemon.propose(command).await;
        if let Some(Err(ProposeError::Rejected(_))) = made {
            self.notes.count("attaches that were refused");
            self.known().refused.insert(name);
            return;
        }
        let Some(Ok(Outcome::Endpoint(endpoint))) = made else { return self.notes.count("attaches without success") };
        self.notes.count("attaches");
        self.notes.event(format!("{name} has {:?} on {}", endpoint.addresses, daemon.number));
        if endpoint.name != name {
            self.notes.violation(format!("{name} was answered what {} was given", endpoint.name));
        }
        self.check_addresses(&endpoint);
        self.known().endpoints.insert(endpoint.id, Attached { endpoint, ending: false });
    }

    fn some_address(&self, network: NetworkId) -> Option<IpAddr> {
        let mut known = self.known();
        if let Some((_, recalled)) = known.tables.wanted.take_if(|(of, _)| *of == network) {
            return Some(recalled);
        }
        let mut up = known.endpoints.values().filter(|it| !it.ending && it.endpoint.network == network);
        up.next_back().and_then(|attached| attached.endpoint.addresses.first().copied())
    }

    fn check_addresses(&self, endpoint: &Endpoint) {
        let has = |other: &Endpoint, address: &IpAddr| {
            other.network == endpoint.network && (other.addresses.contains(address) || other.mac == endpoint.mac)
        };
        let known = self.known();
        for address in &endpoint.addresses {
            let mut others = known.endpoints.values().filter(|attached| !attached.ending);
            if let Some(other) = others.find(|attached| has(&attached.endpoint, address)) {
                let (one, two) = (&other.endpoint.name, &endpoint.name);
                self.notes.violation(format!("{address} or its MAC was given to {one} and to {two}"));
            }
        }
    }

    async fn detach(&self, rng: &mut SimRng) {
        let chosen = {
            let mut known = self.known();
            let mut up: Vec<&mut Attached> = known.endpoints.values_mut().filter(|it| !it.ending).collect();
            if up.is_empty() {
                return;
            }
            let at = rng.below(up.len() as u64) as usize;
            let daemon = self.daemons.iter().find(|daemon| daemon.node() == Some(up[at].endpoint.node)).cloned();
            let Some(daemon) = daemon.filter(|daemon| daemon.is_on()) else { return };
            up[at].ending = true;
            (daemon, up[at].endpoint.clone())
        };
        let (daemon, endpoint) = chosen;
        if endpoint.engine_id.is_some() {
            return self.stop(&daemon, &endpoint);
        }

        let command = Command::RemoveEndpoint { endpoint: endpoint.id, epoch: endpoint.epoch };
        let ended = daemon.propose(command).await;
        self.notes.count(if matches!(ended, Some(Ok(_))) { "detaches" } else { "detaches without success" });
    }

    /// Marks all endpoints of a node as possibly removed.
    pub(crate) fn give_up(&self, node: NodeId) {
        let mut known = self.known();
        known.endpoints.values_mut().filter(|attached| attached.endpoint.node == node).for_each(|it| it.ending = true);
    }

    /// Adds a new network.
    pub(crate) fn add_network(&self, network: NetworkId) {
        self.known().networks.push(network);
    }

    /// Checks that the state contains all acknowledged endpoints, and no refused endpoint.
    pub(crate) fn check_endpoints(&self, state: &State) {
        let known = self.known();
        for endpoint in state.endpoints.values().filter(|endpoint| known.refused.contains(&endpoint.name)) {
            self.notes.violation(format!("endpoint {}, {}, was refused, and is there", endpoint.id, endpoint.name));
        }
        for Attached { endpoint, .. } in known.endpoints.values().filter(|attached| !attached.ending) {
            let found = state.endpoints.get(&endpoint.id);
            if found.is_none_or(|found| found.addresses != endpoint.addresses || found.mac != endpoint.mac) {
                let (name, id) = (&endpoint.name, endpoint.id);
                self.notes.violation(format!("endpoint {id}, {name}, was acknowledged, and is not there"));
            }
        }
    }

    /// Checks that the history of each register is linearizable.
    pub(crate) fn check_histories(&self) {
        for (register, history) in &self.known().histories {
            match linear::check(history) {
                Ok(()) => self.notes.count("histories"),
                Err(Failure::Impossible) => {
                    self.notes.violation(format!("the history of register {register} is not linearizable"));
                }
                Err(Failure::Unfinished) => self.notes.count("histories that take too long to check"),
            }
        }
    }
}

fn label(register: u64) -> String {
    format!("r{register}")
}

fn register_in(state: &State, founder: NodeId, register: u64) -> Option<u64> {
    state.nodes.get(&founder)?.labels.get(&label(register))?.parse().ok()
}
