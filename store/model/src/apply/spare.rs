//! Creation, recall and end of spares.

use pontoon_proto::v1;

use super::Changing;
use crate::codec::field::message;
use crate::command::{Action, CreateEndpoint, CreateSpare, Outcome, RecallSpare};
use crate::level::SPARES;
use crate::object::{Endpoint, EndpointState, Lease, LeaseState};
use crate::rejection::{Reason, Rejection};

message!(CreateSpare = v1::CreateSpare { network, node });

impl Action for CreateSpare {
    fn feature_level(&self) -> u32 {
        SPARES
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { network, node } = *self;
        let network = change.network(network)?;
        let Some(addresses) = change.state.next_spare(network, node, change.now) else {
            let message = format!("network {} has no further spare address for node {node}", network.name);
            return Err(Rejection::new(Reason::NetworkFull, message, "start containers without a spare"));
        };

        // The checks of a new endpoint need a valid name. No container can have the final name.
        let checked = format!("pontoon-spare-{}", change.entry_index);
        let endpoint = change.new_endpoint(&CreateEndpoint {
            network: network.id,
            node,
            name: checked.clone(),
            container_id: None,
            aliases: Vec::new(),
            mac: None,
            addresses,
            sandbox: None,
            ifname: None,
            engine_id: Some(checked),
        })?;

        let name = format!("(spare {})", endpoint.id);
        let spare = Endpoint { state: EndpointState::Spare, engine_id: Some(name.clone()), name, ..endpoint };
        for &address in &spare.addresses {
            change.take_lease(&spare, address);
        }
        change.put(spare.clone());
        Ok(Outcome::Endpoint(spare))
    }
}

message!(RecallSpare = v1::RecallSpare, "recall_spare" { network, address });

impl Action for RecallSpare {
    fn feature_level(&self) -> u32 {
        SPARES
    }

    /// Asks a node to give a spare back. Only the node can end the spare: a container may have started on the spare
    /// without a majority.
    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { network, address } = *self;
        let holder = change.state.leases.get(&(network, address)).and_then(|lease| lease.endpoint);
        let Some(spare) = holder.and_then(|id| change.state.endpoints.get(&id)).filter(|e| e.is_spare()) else {
            let message = format!("{address} of network {network} is no spare address");
            return Err(Rejection::new(Reason::EndpointNotFound, message, "see `pontoon lease inspect`"));
        };

        let recalled = Endpoint { state: EndpointState::Recalled, ..spare.clone() };
        change.put(recalled.clone());
        Ok(Outcome::Endpoint(recalled))
    }
}

impl Changing<'_> {
    /// Releases the address of a spare. For a moment, only a request for this very address gets the address: another
    /// spare must not take the address before the container that has caused a recall.
    pub(super) fn release_spare(&mut self, lease: Lease) {
        let state = LeaseState::Cooling { until: self.now + Lease::SETTLING };
        self.put(Lease { state, name: Lease::SPARE.to_owned(), endpoint: None, since: self.now, ..lease });
    }
}

/// Returns the endpoints to name in a refusal: spares only if no container is left.
pub(super) fn named_first<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Vec<&'a Endpoint> {
    let (spares, containers): (Vec<_>, Vec<_>) = endpoints.partition(|endpoint| endpoint.is_spare());
    if containers.is_empty() { spares } else { Endpoint::oldest_first(containers.into_iter()) }
}
