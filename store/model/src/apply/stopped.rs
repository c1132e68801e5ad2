//! Endpoints of stopped containers, which the node's engine can reuse.

use pontoon_proto::v1;

use super::Changing;
use super::engine::check_engine_id;
use crate::audit;
use crate::codec::field::message;
use crate::command::{Action, Outcome, PlaceEndpoint, StopEndpoint};
use crate::id::{EndpointId, Epoch, Mac};
use crate::level::ENGINES;
use crate::object::{Endpoint, EndpointState};
use crate::owner::Owner;
use crate::rejection::{Reason, Rejection};

message!(StopEndpoint = v1::StopEndpoint { endpoint, epoch });

impl Action for StopEndpoint {
    fn feature_level(&self) -> u32 {
        ENGINES
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("stopped", outcome)
    }

    /// Marks an endpoint as stopped and keeps the addresses and the MAC. Only the node removes the endpoint later. A
    /// node without contact to the cluster can therefore still reuse the endpoint.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { endpoint: id, epoch } = *self;
        let endpoint = change.endpoint_of_epoch(id, epoch)?;
        if endpoint.owner() != Owner::Engine {
            return Err(not_of_an_engine(&endpoint));
        }
        if endpoint.is_spare() {
            return Ok(Outcome::Endpoint(endpoint));
        }

        let stopped = Endpoint { state: EndpointState::Stopped, ..endpoint.unplaced() };
        change.put_with_leases(stopped.clone());
        Ok(Outcome::Endpoint(stopped))
    }
}

/// Arguments of [`crate::command::Command::RebindEndpoint`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebindEndpoint {
    /// Endpoint.
    pub endpoint: EndpointId,
    /// Expected epoch of the endpoint. The command is rejected if the endpoint has another epoch, unless the endpoint
    /// already runs under this engine id.
    pub epoch: Epoch,
    /// The engine's new id of the endpoint.
    pub engine_id: String,
    /// New MAC. `None` keeps the MAC.
    pub mac: Option<Mac>,
}

message!(RebindEndpoint = v1::RebindEndpoint, "rebind_endpoint" { endpoint, epoch, engine_id, mac });

impl Action for RebindEndpoint {
    fn feature_level(&self) -> u32 {
        ENGINES
    }

    /// Reuses an endpoint for a container that an engine starts. The endpoint gets a new epoch, so that late commands
    /// for the previous use have no effect.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let known = change.endpoint(self.endpoint)?;
        if known.engine_id.as_ref() == Some(&self.engine_id) && known.is_up() {
            return Ok(Outcome::Endpoint(known.clone()));
        }

        let endpoint = change.endpoint_of_epoch(self.endpoint, self.epoch)?;
        check_engine_id("endpoint", &self.engine_id)?;
        if endpoint.owner() != Owner::Engine {
            return Err(not_of_an_engine(&endpoint));
        }
        let other = change.state.endpoint_of_engine(endpoint.node, &self.engine_id);
        if let Some(other) = other.filter(|other| other.id != endpoint.id) {
            let message = format!("endpoint {} of the engine is container {}'s already", self.engine_id, other.name);
            return Err(Rejection::new(Reason::AlreadyAttached, message, "make each endpoint once"));
        }

        let mac = self.mac.unwrap_or(endpoint.mac);
        if mac != endpoint.mac {
            let network = change.network(endpoint.network)?;
            change.check_mac(&endpoint.name, network, mac, Some(endpoint.node))?;
        }
        let former = change.state.stopped_with_mac(endpoint.network, endpoint.node, mac);
        let former = former.filter(|former| former.id != endpoint.id).cloned();
        // The stopped endpoint with the requested MAC gets the old MAC of the reused endpoint.
        let former = former.map(|former| Endpoint { mac: endpoint.mac, ..former });

        let was_spare = endpoint.is_spare();
        let mut rebound =
            Endpoint { mac, epoch: Epoch::at(change.entry_index), ..endpoint.rebound(self.engine_id.clone()) };
        if was_spare {
            let network = change.network(rebound.network)?;
            let node = change.node(rebound.node)?;
            change.check_name_free(network, node, &rebound.name, Some(rebound.id))?;
            rebound.created = change.now;
        }

        change.put_with_leases(rebound.clone());
        if let Some(former) = former {
            change.put(former);
        }
        Ok(Outcome::Endpoint(rebound))
    }
}

impl Changing<'_> {
    /// Writes an endpoint, and updates the endpoint's leases to match.
    pub(crate) fn put_with_leases(&mut self, endpoint: Endpoint) {
        let state = endpoint.state.of_leases();
        for &address in &endpoint.addresses {
            if let Some(mut lease) = self.state.leases.get(&(endpoint.network, address)).cloned() {
                if lease.state != state {
                    lease.state = state;
                    lease.since = self.now;
                }
                lease.name.clone_from(&endpoint.name);
                lease.epoch = endpoint.epoch;
                self.put(lease);
            }
        }
        self.put(endpoint);
    }

    /// Returns the stopped endpoint of a container, on the network and node of `me`.
    pub(super) fn stopped_endpoint_of(&self, me: &Endpoint, container_id: &str) -> Option<&Endpoint> {
        let mut others = self.state.endpoints_of_node(me.node).filter(|other| other.id != me.id && !other.is_up());
        others.find(|other| other.network == me.network && other.container_id.as_deref() == Some(container_id))
    }

    /// Returns the stopped endpoint of a container that started on another endpoint. An engine reports only after the
    /// start which container has started, so the choice of the endpoint can be wrong. The returned endpoint is now kept
    /// for the container that `endpoint` belonged to, or for no container.
    pub(super) fn handed_over(&self, endpoint: &Endpoint, placed: &PlaceEndpoint) -> Option<Endpoint> {
        let stopped = self.stopped_endpoint_of(endpoint, &placed.container_id)?.clone();
        let Endpoint { container_id, aliases, name, .. } = endpoint.clone();

        let mut others = self.state.endpoints_of_node(endpoint.node).filter(|other| other.network == endpoint.network);
        let has_successor = container_id.as_ref().is_some_and(|id| *id != placed.container_id)
            && name != placed.name
            && others.all(|other| other.id == endpoint.id || other.container_id != container_id);

        Some(if has_successor {
            Endpoint { container_id, aliases, name, ..stopped }
        } else {
            let name = stopped.engine_id.clone().unwrap_or_default();
            Endpoint { container_id: None, aliases: Vec::new(), name, ..stopped }
        })
    }
}

fn not_of_an_engine(endpoint: &Endpoint) -> Rejection {
    let message = format!("endpoint {} of container {} is no engine's", endpoint.id, endpoint.name);
    Rejection::new(Reason::AlreadyAttached, message, "detach the container instead")
}
