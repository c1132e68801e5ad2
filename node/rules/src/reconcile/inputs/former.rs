//! Routes to the former addresses of a draft. The kernel chooses the route and the source of a connection before it
//! translates the address. The default route would give a source of another network, and an internal network has none.

use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::object::{Endpoint, Family, Network};

use super::{Inputs, MIN_MTU_V6, Site};
use crate::containers::former::outside_subnets;
use crate::dataplane::object::{Place, SubnetRoute};

impl Inputs {
    /// Gives each container of this node a route to each former address outside the subnets of its network.
    pub(super) fn add_former_routes(&mut self, site: &Site<'_>) {
        for network in &site.local_networks {
            let addresses = outside_subnets(site.state, network);
            if addresses.is_empty() {
                continue;
            }

            for client in site.state.endpoints_of_node_on(site.node.id, network.id).filter(|own| own.is_container()) {
                if let Some(inputs) = self.endpoints.get_mut(&client.id).map(Arc::make_mut) {
                    inputs.former_routes = addresses.iter().filter_map(|to| route(network, client, *to)).collect();
                }
            }
        }
    }
}

/// Returns a container's route to an address. `None`: the container has no interface with that family.
fn route(network: &Network, client: &Endpoint, to: IpAddr) -> Option<SubnetRoute> {
    let placement = client.placement.as_ref().filter(|_| to.is_ipv4() || network.mtu >= MIN_MTU_V6)?;
    let source = client.used_addresses().find(|own| Family::of(*own) == Family::of(to))?;

    Some(SubnetRoute {
        place: Place::Sandbox(placement.sandbox.clone()),
        ifname: placement.ifname.clone(),
        subnet: to.into(),
        source: Some(source).filter(IpAddr::is_ipv4),
        endpoint: Some(client.id),
    })
}
