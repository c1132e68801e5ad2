//! Movable addresses: the containers that may take an address, and the addresses that labels declare.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::command::Command;
use pontoon_model::id::EndpointId;
use pontoon_model::movable::{CreateMovable, MovableAddress, RemoveMovable};
use pontoon_model::object::{Endpoint, Labels, Network};
use pontoon_model::selector::{Selector, Term};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::MovableHolder;

use crate::containers::candidates::{Backend, Candidates};
use crate::containers::declarations::{Declarations, GRACE};
use crate::containers::labels::addresses;
use crate::containers::labels::keys::MOVABLE_LABEL;
use crate::containers::workloads::{labelled, on_all_networks};

/// Remedy for an address that several containers hold.
pub const RIVALS_CURE: &str = "their programs do not agree on one holder: compare the settings, such as \
                               virtual_router_id and the password, and allow vrrp in each policy and firewall";

/// Returns the well-formed addresses in a container's label.
fn declared(labels: &Labels) -> impl Iterator<Item = IpAddr> {
    labels.get(MOVABLE_LABEL).into_iter().flat_map(|label| addresses::parse(label).flatten())
}

/// Returns the containers that may take an address, running or stopped.
pub fn selected<'a>(containers: &Candidates<'a>, movable: &MovableAddress) -> Vec<Backend<'a>> {
    if !movable.declared {
        return containers.matching(&movable.selector);
    }

    let mut labelled = containers.matching(&Selector(vec![Term::Label(MOVABLE_LABEL.to_owned(), None)]));
    labelled.retain(|container| declared(container.labels).any(|address| movable.addresses.contains(&address)));
    labelled
}

/// Compares the labels of all containers, running or stopped, with the movable addresses.
pub fn declarations(state: &State) -> Declarations {
    let mut found = Declarations::default();
    let mut wanted = BTreeSet::new();

    for (endpoint, labels) in labelled(state) {
        for address in declared(labels) {
            match missing_reservation(state, endpoint, labels, address) {
                // The other networks of a starting container are not known yet.
                Err(_) if endpoint.is_up() && !endpoint.is_placed() => {}
                Err(why) => {
                    let text = format!("label {MOVABLE_LABEL}={address} has no effect: {why}");
                    found.warn(state, endpoint, None, &text);
                }
                Ok(creation) => {
                    let is_first = wanted.insert((endpoint.network, address));
                    if is_first && let Some(creation) = creation {
                        found.commands.push((Command::CreateMovable(creation), Duration::ZERO));
                    }
                }
            }
        }
    }

    for movable in state.movables.values().filter(|movable| movable.declared) {
        if !movable.addresses.iter().any(|address| wanted.contains(&(movable.network, *address))) {
            let removal = RemoveMovable { network: movable.network, movable: movable.id };
            found.commands.push((Command::RemoveMovable(removal), GRACE));
        }
    }
    found
}

/// Returns the reservation that an address of a label lacks on the endpoint's network, or the problem of the label.
fn missing_reservation(
    state: &State,
    endpoint: &Endpoint,
    labels: &Labels,
    address: IpAddr,
) -> Result<Option<CreateMovable>, String> {
    let has_address = |network: &&Network| network.subnets.iter().any(|subnet| subnet.cidr.contains(&address));
    let mut networks = on_all_networks(state, endpoint).filter_map(|own| state.networks.get(&own.network));
    let network =
        networks.find(has_address).ok_or("no network of the container has the address; see pontoon network ls")?;
    network.check_multicast().map_err(|refused| format!("{refused}; {}", refused.hint))?;

    // The container's endpoint on that network asks for the reservation.
    if network.id != endpoint.network {
        return Ok(None);
    }

    match state.movables_of(network.id).find(|movable| movable.addresses.contains(&address)) {
        Some(known) if known.selector.matches(&endpoint.name, &endpoint.aliases, labels) => Ok(None),
        Some(MovableAddress { name, selector, .. }) => Err(format!(
            "movable address {name} selects {selector}; remove the label, or run {}",
            ShellCommand::new("pontoon address rm").arg(address)
        )),
        None => Ok(Some(CreateMovable {
            network: network.id,
            name: address.to_string(),
            selector: Selector::default(),
            addresses: vec![address],
            declared: true,
        })),
    }
}

/// Returns the holders of an address by name, if there are several.
pub fn rivals(state: &State, movable: &MovableAddress, holders: &[MovableHolder]) -> Vec<String> {
    let name = |holder: &MovableHolder| {
        let endpoint = state.endpoints.get(&EndpointId(holder.endpoint))?;
        Some(format!("{} on {}", endpoint.name, state.nodes.get(&endpoint.node)?.name))
    };

    let names: Vec<String> = holders.iter().filter(|holder| holder.movable == movable.id.0).filter_map(name).collect();
    if names.len() > 1 { names } else { Vec::new() }
}
