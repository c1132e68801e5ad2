//! Inputs of the containers with ports of `docker run -p`. Their rules are in the same tables as those of services.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::EndpointId;
use pontoon_model::object::{Placement, Sandbox};

use super::Site;
use crate::containers::engine_ports::EnginePorts;
use crate::features::services::client::Client;
use crate::features::services::own_address::OwnInterface;

/// Adds the interfaces of the containers with ports. The key of `clients` is the key of the sandbox.
pub(super) fn add_clients<'a>(
    site: &Site<'a>,
    ending: &BTreeSet<EndpointId>,
    clients: &mut BTreeMap<&'a str, (Sandbox, Client)>,
) {
    let state = site.state;
    let running = || state.containers_of_node(site.node.id).filter(|own| own.is_up() && !ending.contains(&own.id));

    // An interface of `pontoon attach` has no ports, and may share the namespace of a container with ports.
    let with_ports: BTreeSet<&String> =
        running().filter(|own| !own.ports.is_empty()).filter_map(|own| Some(&own.sandbox()?.key)).collect();

    for endpoint in running() {
        let Some(Placement { sandbox, ifname }) = &endpoint.placement else { continue };
        let network = state.networks.get(&endpoint.network).filter(|_| with_ports.contains(&sandbox.key));
        let Some(network) = network else { continue };

        let own = Some(OwnInterface {
            ifname: ifname.clone(),
            addresses: if network.internal { Vec::new() } else { endpoint.used_addresses().collect() },
            ports: EnginePorts::of(endpoint).collect(),
        });

        let (_, client) = clients.entry(&sandbox.key).or_insert_with(|| (sandbox.clone(), Client::default()));
        client.interface_of(endpoint).own = own;
    }
}
