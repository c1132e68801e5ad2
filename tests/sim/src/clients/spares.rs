//! Spares: a node creates them, starts containers on them with or without a majority, and gives them back. The decisions
//! are the daemon's own, on the node's local state, which can be old.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_node::plan::engine::{AddressRequest, GivenUp, Waiting, is_given_up};
use pontoon_store::ProposeError;
use pontoon_store::model::command::{Command, CreateEndpoint, Outcome, RebindEndpoint};
use pontoon_store::model::id::{EndpointId, NetworkId, NodeId};
use pontoon_store::model::object::{Endpoint, Family};
use pontoon_store::model::state::State;

use super::{Attached, Clients};
use crate::bug::Bug;
use crate::daemon::{DEADLINE, Daemon};

/// The journals of all nodes, which survive every crash (node/src/member/journal.rs).
#[derive(Debug, Default)]
pub(super) struct Journals {
    given_up: GivenUp,
    /// Spares that containers have taken.
    taken: BTreeSet<EndpointId>,
    /// Address that a node has most recently asked to get from a spare.
    pub(super) wanted: Option<(NetworkId, IpAddr)>,
}

async fn propose(daemon: &Daemon, command: Command) -> Option<Result<Outcome, ProposeError>> {
    daemon.on(|store| async move { store.propose(command, DEADLINE).await }).await
}

impl Clients {
    /// Carries out one step of the sync loop for the spares of a node.
    pub(super) async fn keep_spares(&self, daemon: &Daemon, network: NetworkId) {
        let (Some((_, store)), Some(node)) = (daemon.up(), daemon.node()) else { return };
        let Some(command) = self.spare_step(&store.state(), node, network) else { return };
        drop(store);
        propose(daemon, command).await;
    }

    fn spare_step(&self, state: &State, node: NodeId, id: NetworkId) -> Option<Command> {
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
        let is_unused = |spare: &&Endpoint| !journals.taken.contains(&spare.id);
        let bug = self.bug == Some(Bug::SpareGivenBackInUse);
        let Some(spare) = state.surplus_spares(network, node).find(|spare| bug || is_unused(spare)) else {
            return state.lacks_spare(network, node).then_some(Command::CreateSpare { network: id, node });
        };
        journals.given_up.insert(spare.id, spare.epoch);
        self.notes.count("spares that were given back");
        Some(Command::RemoveEndpoint { endpoint: spare.id, epoch: spare.epoch })
    }

    /// Starts a container on the node's next spare, like node/src/docker/rebind.rs.
    pub(super) async fn start_on_spare(&self, daemon: &Daemon, network: NetworkId) {
        let (Some((_, store)), Some(node)) = (daemon.up(), daemon.node()) else { return };
        let Some(spare) = self.take_spare(&store.state(), node, network) else { return };
        let may_be_older = store.may_be_older();
        drop(store);
        let engine_id = format!("c{}", self.number());
        let rebound =
            RebindEndpoint { endpoint: spare.id, epoch: spare.epoch, engine_id: engine_id.clone(), mac: None };
        let endpoint = match propose(daemon, Command::RebindEndpoint(rebound)).await {
            Some(Ok(Outcome::Endpoint(endpoint))) => endpoint,
            Some(Ok(_) | Err(ProposeError::Rejected(_))) | None => return,
            Some(Err(_)) if may_be_older || is_given_up(&self.known().journals.given_up, spare.id, spare.epoch) => {
                return;
            }
            Some(Err(_)) => {
                self.notes.count("starts without a majority");
                spare.rebound(engine_id)
            }
        };
        // The node may have lost its disk meanwhile, and with the disk its containers.
        if daemon.node() == Some(node) {
            self.notes.count("starts on spares");
            self.notes.event(format!("{} has the spare {:?} on {}", endpoint.name, endpoint.addresses, daemon.number));
            self.check_addresses(&endpoint);
            self.known().endpoints.insert(endpoint.id, Attached { endpoint, ending: false });
        }
    }

    fn take_spare(&self, state: &State, me: NodeId, network: NetworkId) -> Option<Endpoint> {
        let journals = &mut self.known().journals;
        let taken = state.spares(network, me).filter(|spare| journals.taken.contains(&spare.id));
        let handed = taken.map(|spare| (network, spare.addresses[0])).collect();
        let waiting = Waiting { state, me, ended: &BTreeSet::new(), given_up: &journals.given_up, handed: &handed };
        let request = AddressRequest { network, family: Family::V4, address: None, name: None, has_fresh: true };
        let spare = waiting.with_addresses(network, &[waiting.spare_address(request, "")?])?.clone();
        journals.taken.insert(spare.id);
        Some(spare)
    }

    /// Recalls a spare of any node, preferably a spare that a container has taken. A later attach requests the address.
    pub(super) async fn recall_spare(&self, daemon: &Daemon, network: NetworkId) {
        let address = daemon.up().and_then(|(_, store)| {
            let (state, known) = (store.state(), self.known());
            let spares = state.endpoints_of_network(network).filter(|endpoint| endpoint.is_spare());
            let is_taken = |spare: &&Endpoint| known.journals.taken.contains(&spare.id);
            spares.max_by_key(is_taken).map(|spare| spare.addresses[0])
        });
        let Some(address) = address else { return };
        if let Some(Ok(_)) = propose(daemon, Command::RecallSpare { network, address }).await {
            self.known().journals.wanted = Some((network, address));
        }
    }
}
