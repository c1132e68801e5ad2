//! Spares: a node creates them, starts containers on them with or without a majority, and gives them back. The decisions
//! are the daemon's own, on the node's local state, which can be old.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_node::plan::engine::{AddressRequest, GivenUp, Waiting, is_given_up};
use pontoon_store::ProposeError;
use pontoon_store::model::command::{Command, CreateEndpoint, Outcome, RebindEndpoint};
use pontoon_store::model::id::{EndpointId, Epoch, NetworkId, NodeId};
use pontoon_store::model::object::{Endpoint, Family};
use pontoon_store::model::state::State;
use pontoon_store::rt::sim::SimRng;
use pontoon_store::rt::{Instant, now, sleep};

use super::{Attached, Clients};
use crate::bug::Bug;
use crate::daemon::Daemon;

/// Time for which the start of a container waits for the cluster. Most faults last longer.
const START_TIMEOUT: Duration = Duration::from_millis(200);

/// The journals of all nodes, which survive every crash (node/src/member/endpoints/journal.rs).
#[derive(Debug, Default)]
pub(super) struct Journals {
    given_up: GivenUp,
    /// Spares that containers have taken without a majority, until the cluster knows the containers.
    pub(super) rebound: BTreeMap<EndpointId, Endpoint>,
    /// Address that a node has most recently asked to get from a spare.
    pub(super) wanted: Option<(NetworkId, IpAddr)>,
}

impl Journals {
    fn give_up(&mut self, endpoint: EndpointId, epoch: Epoch) {
        let known = self.given_up.entry(endpoint).or_insert(epoch);
        *known = epoch.max(*known);
    }
}

fn rebinding(used: &Endpoint) -> Command {
    let engine_id = used.engine_id.clone().unwrap_or_default();
    Command::RebindEndpoint(RebindEndpoint { endpoint: used.id, epoch: used.epoch, engine_id, mac: None })
}

impl Clients {
    /// Runs the sync loop of a node until `end`. The steps come in any order.
    pub(crate) async fn keep_spares(self, daemon: Arc<Daemon>, mut rng: SimRng, end: Instant) {
        while now() < end && !self.notes.is_bad() {
            sleep(Duration::from_millis(1 + rng.below(200))).await;
            let network = self.some_network(&mut rng);
            if rng.once_in(4) {
                self.report(&daemon).await;
            } else if let Some(command) = self.spare_step(&daemon, network) {
                daemon.propose(command).await;
            }
        }
    }

    /// Runs the engine of a node until `end`.
    pub(crate) async fn start_containers(self, daemon: Arc<Daemon>, mut rng: SimRng, end: Instant) {
        while now() < end && !self.notes.is_bad() {
            sleep(Duration::from_millis(1 + rng.below(1000))).await;
            if !self.is_full() {
                self.start_on_spare(&daemon, self.some_network(&mut rng)).await;
            }
        }
    }

    fn spare_step(&self, daemon: &Daemon, id: NetworkId) -> Option<Command> {
        let ((_, store), node) = daemon.up().zip(daemon.node())?;
        let state = store.state();
        let network = state.networks.get(&id)?;
        // Only a node with a container of an engine gets spares.
        if !state.endpoints_of_node(node).any(|endpoint| endpoint.network == id && endpoint.container_id.is_some()) {
            return Some(Command::CreateEndpoint(CreateEndpoint {
                network: id,
                node,
                name: "first".to_owned(),
                container_id: Some("first".to_owned()),
                aliases: Vec::new(),
                mac: None,
                addresses: Vec::new(),
                sandbox: None,
                ifname: None,
                engine_id: Some(format!("first-{id}")),
            }));
        }
        let journals = &mut self.known().journals;
        let ignores_journal = self.bug == Some(Bug::SpareGivenBackInUse);
        let is_unused = |spare: &&Endpoint| ignores_journal || !journals.rebound.contains_key(&spare.id);
        let Some(spare) = state.surplus_spares(network, node).find(is_unused) else {
            return state.lacks_spare(network, node).then_some(Command::CreateSpare { network: id, node });
        };
        journals.give_up(spare.id, spare.epoch);
        self.notes.count("spares that were given back");
        Some(Command::RemoveEndpoint { endpoint: spare.id, epoch: spare.epoch })
    }

    /// Starts a container on the node's next spare, like node/src/docker/rebind.rs.
    async fn start_on_spare(&self, daemon: &Daemon, network: NetworkId) {
        let (Some((_, store)), Some(node)) = (daemon.up(), daemon.node()) else { return };
        let Some(spare) = self.next_spare(&store.state(), node, network) else { return };
        let may_be_older = store.may_be_older();
        drop(store);
        let used = spare.rebound(format!("c{}", self.number()));
        let command = rebinding(&used);
        let answer = daemon.on(|store| async move { store.propose(command, START_TIMEOUT).await }).await;
        // The node may have lost its disk meanwhile, and with the disk its containers.
        let Some(answer) = answer.filter(|_| daemon.node() == Some(node)) else { return };
        let endpoint = match answer {
            Ok(Outcome::Endpoint(endpoint)) => {
                self.known().journals.give_up(used.id, used.epoch);
                endpoint
            }
            Ok(_) | Err(ProposeError::Rejected(_)) => return,
            Err(_) if may_be_older || is_given_up(&self.known().journals.given_up, used.id, used.epoch) => return,
            Err(_) => {
                self.notes.count("starts without a majority");
                self.known().journals.rebound.insert(used.id, used.clone());
                used
            }
        };
        self.notes.count("starts on spares");
        self.notes.event(format!("{} has the spare {:?} on {}", endpoint.name, endpoint.addresses, daemon.number));
        self.check_addresses(&endpoint);
        self.known().endpoints.insert(endpoint.id, Attached { endpoint, ending: false });
    }

    fn next_spare(&self, state: &State, me: NodeId, network: NetworkId) -> Option<Endpoint> {
        let journals = &self.known().journals;
        let own = journals.rebound.values().filter(|used| used.node == me);
        let handed = own.map(|used| (used.network, used.addresses[0])).collect();
        let waiting = Waiting { state, me, ended: &BTreeSet::new(), given_up: &journals.given_up, handed: &handed };
        let request = AddressRequest { network, family: Family::V4, address: None, name: None, has_fresh: true };
        waiting.with_addresses(network, &[waiting.spare_address(request, "")?]).cloned()
    }

    /// Reports a start without a majority to the cluster.
    async fn report(&self, daemon: &Daemon) {
        let used = daemon.up().and_then(|(_, store)| {
            let (state, known) = (store.state(), self.known());
            let mut own = known.journals.rebound.values().filter(|used| Some(used.node) == daemon.node());
            own.find_map(|used| Some(Endpoint { epoch: state.endpoints.get(&used.id)?.epoch, ..used.clone() }))
        });
        let Some(used) = used else { return };
        let Some(Ok(Outcome::Endpoint(endpoint))) = daemon.propose(rebinding(&used)).await else { return };
        self.notes.count("starts that were reported later");
        let mut known = self.known();
        known.journals.give_up(used.id, Epoch(endpoint.epoch.0 - 1));
        known.journals.rebound.remove(&used.id);
        known.endpoints.entry(used.id).and_modify(|attached| attached.endpoint = endpoint);
    }

    /// Recalls a spare of any node, preferably a spare that a container has taken. A later attach requests the address.
    pub(super) async fn recall_spare(&self, daemon: &Daemon, network: NetworkId) {
        let address = daemon.up().and_then(|(_, store)| {
            let (state, known) = (store.state(), self.known());
            let spares = state.endpoints_of_network(network).filter(|endpoint| endpoint.is_spare());
            let is_taken = |spare: &&Endpoint| known.journals.rebound.contains_key(&spare.id);
            spares.max_by_key(is_taken).map(|spare| spare.addresses[0])
        });
        let Some(address) = address else { return };
        if let Some(Ok(_)) = daemon.propose(Command::RecallSpare { network, address }).await {
            self.known().journals.wanted = Some((network, address));
        }
    }
}
