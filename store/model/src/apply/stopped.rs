//! Endpoints of stopped containers, which the node's engine can reuse.

use crate::command::{Outcome, PlaceEndpoint, RebindEndpoint};
use crate::id::{EndpointId, Epoch};
use crate::object::{Endpoint, EndpointState};
use crate::rejection::{Reason, Rejection};

use super::Changing;
use super::engine::check_engine_id;

impl Changing<'_> {
    /// Marks an endpoint as stopped and keeps the addresses and the MAC. Only the node removes the endpoint later. A
    /// node without contact to the cluster can therefore still reuse the endpoint.
    pub(super) fn stop_endpoint(&mut self, id: EndpointId, epoch: Epoch) -> Result<Outcome, Rejection> {
        let endpoint = self.endpoint_of_epoch(id, epoch)?;
        if endpoint.engine_id.is_none() {
            return Err(not_of_an_engine(&endpoint));
        }
        if endpoint.is_spare() {
            return Ok(Outcome::Endpoint(endpoint));
        }
        let stopped = Endpoint { state: EndpointState::Stopped, ..endpoint.unplaced() };
        self.put_with_leases(stopped.clone());
        Ok(Outcome::Endpoint(stopped))
    }

    /// Reuses an endpoint for a container that an engine starts. The endpoint gets a new epoch, so that late commands
    /// for the previous use have no effect.
    pub(super) fn rebind_endpoint(&mut self, wanted: &RebindEndpoint) -> Result<Outcome, Rejection> {
        let known = self.endpoint(wanted.endpoint)?;
        if known.engine_id.as_ref() == Some(&wanted.engine_id) && known.is_up() {
            return Ok(Outcome::Endpoint(known.clone()));
        }
        let endpoint = self.endpoint_of_epoch(wanted.endpoint, wanted.epoch)?;
        check_engine_id("endpoint", &wanted.engine_id)?;
        if endpoint.engine_id.is_none() {
            return Err(not_of_an_engine(&endpoint));
        }
        let other = self.state.endpoint_of_engine(endpoint.node, &wanted.engine_id);
        if let Some(other) = other.filter(|other| other.id != endpoint.id) {
            let message = format!("endpoint {} of the engine is container {}'s already", wanted.engine_id, other.name);
            return Err(Rejection::new(Reason::AlreadyAttached, message, "make each endpoint once"));
        }
        let mac = wanted.mac.unwrap_or(endpoint.mac);
        if mac != endpoint.mac {
            let network = self.network(endpoint.network)?;
            self.check_mac(&endpoint.name, network, mac, Some(endpoint.node))?;
        }
        let former = self.state.stopped_with_mac(endpoint.network, endpoint.node, mac);
        let former = former.filter(|former| former.id != endpoint.id).cloned();
        // The stopped endpoint with the requested MAC gets the old MAC of the reused endpoint.
        let former = former.map(|former| Endpoint { mac: endpoint.mac, ..former });
        let was_spare = endpoint.is_spare();
        let mut rebound =
            Endpoint { mac, epoch: Epoch::at(self.entry_index), ..endpoint.rebound(wanted.engine_id.clone()) };
        if was_spare {
            let (network, node) = (self.network(rebound.network)?, self.node(rebound.node)?);
            self.check_name_free(network, node, &rebound.name, Some(rebound.id))?;
            rebound.created = self.now;
        }
        self.put_with_leases(rebound.clone());
        former.into_iter().for_each(|former| self.put_endpoint(former));
        Ok(Outcome::Endpoint(rebound))
    }

    /// Writes an endpoint, and updates the endpoint's leases to match.
    pub(super) fn put_with_leases(&mut self, endpoint: Endpoint) {
        let state = endpoint.state.of_leases();
        for &address in &endpoint.addresses {
            if let Some(mut lease) = self.state.leases.get(&(endpoint.network, address)).cloned() {
                if lease.state != state {
                    (lease.state, lease.since) = (state, self.now);
                }
                lease.name.clone_from(&endpoint.name);
                lease.epoch = endpoint.epoch;
                self.put_lease(lease);
            }
        }
        self.put_endpoint(endpoint);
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
