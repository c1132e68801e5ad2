//! The endpoints that a node no longer keeps for stopped containers.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use pontoon_model::object::{Endpoint, EndpointState, Network, Subnet};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

use super::{EngineStep, EngineView};
use crate::containers::seen::SeenAttachment;

/// Maximum number of stopped containers of one node that keep their endpoints on a network.
const MAX_RETAINED: usize = 64;
/// Maximum number of host bits of a range that [`max_retained`] counts. The size of an IPv6 range would overflow.
const MAX_HOST_BITS: u32 = 16;

impl EngineView<'_> {
    /// Removes stopped endpoints without a container, and the spares that an earlier release has created.
    pub(super) fn forget_steps(&self) -> Vec<EngineStep> {
        let spares = self.state.endpoints_of_node(self.me).filter(|endpoint| endpoint.is_spare());
        let stopped = self.state.networks.values().flat_map(|network| self.unneeded_endpoints(network));
        spares.chain(stopped).map(forget).collect()
    }

    /// Returns the stopped endpoints on a network that this node gives up. A container keeps at most one endpoint, and
    /// only the [`max_retained`] containers that stopped last keep a stopped endpoint.
    fn unneeded_endpoints(&self, network: &Network) -> Vec<&Endpoint> {
        let own = || self.state.endpoints_of_node_on(self.me, network.id).filter(|own| own.runtime.is_none());
        let mut stopped: Vec<&Endpoint> = own().filter(|endpoint| endpoint.state == EndpointState::Stopped).collect();
        if stopped.is_empty() {
            return stopped;
        }

        // The endpoint that stopped last comes first.
        stopped.sort_by_key(|endpoint| Reverse((stop_time(self.state, endpoint), endpoint.id)));

        let running = own().filter(|endpoint| endpoint.is_up());
        let mut with_endpoint: BTreeSet<&str> =
            running.filter_map(|endpoint| endpoint.container_id.as_deref()).collect();
        let limit = max_retained(self.state, network);

        let mut retained = 0;
        let mut unneeded = Vec::new();
        for endpoint in stopped {
            let may_stay = self.has_container(endpoint, network) && retained < limit;
            if may_stay && endpoint.container_id.as_deref().is_some_and(|id| with_endpoint.insert(id)) {
                retained += 1;
            } else {
                unneeded.push(endpoint);
            }
        }
        unneeded
    }

    /// Returns whether the engine has the endpoint's container on the network. A lost network counts, because the
    /// engine will get the network again.
    fn has_container(&self, endpoint: &Endpoint, network: &Network) -> bool {
        let copy_id = self.copies.get(&network.id).map(|copy| copy.id.as_str());
        let is_on_network = |attachment: &SeenAttachment| {
            Some(attachment.network.as_str()) == copy_id
                || (attachment.name == network.name && self.lacks_network(attachment))
        };

        let mut containers =
            self.seen.containers.iter().filter(|container| Some(&container.id) == endpoint.container_id.as_ref());
        containers.any(|container| container.attachments.iter().any(is_on_network))
    }
}

fn forget(endpoint: &Endpoint) -> EngineStep {
    EngineStep::Forget { endpoint: endpoint.id, epoch: endpoint.epoch, name: endpoint.name.clone() }
}

/// Returns the time when a stopped endpoint stopped.
pub(crate) fn stop_time(state: &State, endpoint: &Endpoint) -> Option<Timestamp> {
    let lease = endpoint.addresses.first().and_then(|address| state.leases.get(&(endpoint.network, *address)));
    lease.map(|lease| lease.since)
}

/// Returns the maximum number of stopped containers per node that keep their addresses on a network. All nodes together
/// keep at most a quarter of the addresses, but every node keeps at least one.
pub(super) fn max_retained(state: &State, network: &Network) -> usize {
    let addresses = network.subnets.iter().map(host_bits).min().map_or(0, |bits| 1 << bits);
    // The host of a runtime has a block, but no copy.
    let blocks = state.blocks.values().filter(|block| block.network == network.id && !block.without_engine);
    let engines = state.engines_of_network(network.id).count().max(blocks.count()).max(1);
    (addresses / 4 / engines).clamp(1, MAX_RETAINED)
}

/// Returns the number of host bits of the range from which containers get addresses, up to [`MAX_HOST_BITS`].
fn host_bits(subnet: &Subnet) -> u32 {
    let range = subnet.ip_range.unwrap_or(subnet.cidr);
    u32::from(range.max_prefix_len() - range.prefix_len()).min(MAX_HOST_BITS)
}
