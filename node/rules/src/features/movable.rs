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

use crate::cluster::notice::Notice;
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::declarations::{Comparison, Declarations, GRACE};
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
    compare(state).into_declarations()
}

/// Returns a warning for each label of a movable address that has no effect.
#[doc(hidden)]
pub fn notices(state: &State) -> Vec<Notice> {
    compare(state).notices.into_iter().map(|(_, notice)| notice).collect()
}

fn compare(state: &State) -> Comparison {
    let mut found = Comparison::default();
    let mut wanted = BTreeSet::new();

    for (endpoint, labels) in labelled(state) {
        for address in declared(labels) {
            match missing_reservation(state, endpoint, labels, address) {
                // The other networks of a starting container are not known yet.
                Err(_) if endpoint.is_up() && !endpoint.is_placed() => {}
                Err(why) => {
                    let label = format!("label {MOVABLE_LABEL}={address} has no effect:");
                    found.warn(state, endpoint, None, why.after(&label));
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
) -> Result<Option<CreateMovable>, Notice> {
    let has_address = |network: &&Network| network.subnets.iter().any(|subnet| subnet.cidr.contains(&address));
    let mut networks = on_all_networks(state, endpoint).filter_map(|own| state.networks.get(&own.network));
    let network = networks
        .find(has_address)
        .ok_or_else(|| Notice::new("no network of the container has the address", "see pontoon network ls"))?;
    network.check_multicast().map_err(|refused| Notice::new(refused.to_string(), refused.hint))?;

    // The container's endpoint on that network asks for the reservation.
    if network.id != endpoint.network {
        return Ok(None);
    }

    match state.movables_of(network.id).find(|movable| movable.addresses.contains(&address)) {
        Some(known) if known.selector.matches(&endpoint.name, &endpoint.aliases, labels) => Ok(None),
        Some(MovableAddress { name, selector, .. }) => Err(Notice::new(
            format!("movable address {name} selects {selector}"),
            format!("remove the label, or run {}", ShellCommand::new("pontoon address rm").arg(address)),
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

#[cfg(test)]
mod tests {
    use pontoon_model::id::{MovableId, NetworkId};
    use pontoon_model::time::Timestamp;
    use pontoon_model::workload::Workload;

    use super::*;
    use crate::containers::facts::ContainerFacts;
    use crate::tests::small_state;

    /// Returns a state in which a user has reserved 10.0.1.200 for container c13.
    fn reserved() -> (State, MovableAddress) {
        let movable = MovableAddress {
            id: MovableId(1),
            network: NetworkId(1),
            name: "vip".into(),
            selector: Selector(vec![Term::Name("c13".into())]),
            addresses: vec![[10, 0, 1, 200].into()],
            declared: false,
            created: Timestamp(0),
        };

        let mut state = small_state();
        state.networks.get_mut(&movable.network).unwrap().multicast = true;
        state.movables.insert((movable.network, movable.id), movable.clone());
        (state, movable)
    }

    fn label(state: &mut State, id: u64, address: &str) {
        let labels = [(MOVABLE_LABEL.into(), address.into())].into();
        let workload = Workload::of(&state.endpoints[&EndpointId(id)], labels, false);
        state.workloads.insert((workload.network, workload.endpoint), workload);
    }

    #[test]
    fn a_declared_address_selects_by_label_and_a_manual_address_by_selector() {
        let (mut state, movable) = reserved();
        label(&mut state, 11, "10.0.1.200");
        label(&mut state, 12, "10.0.1.201");
        let facts = ContainerFacts::default();
        let containers = Candidates::of(&state, movable.network, &facts, &BTreeSet::new());

        for (declared, expected) in [(true, "c11"), (false, "c13")] {
            let found = selected(&containers, &MovableAddress { declared, ..movable.clone() });
            assert_eq!(Vec::from_iter(found.iter().map(|container| container.name)), [expected]);
        }
    }

    #[test]
    fn a_label_with_the_address_of_another_container_is_a_warning_after_the_start() {
        let (mut state, _) = reserved();
        for id in 11..=13 {
            label(&mut state, id, "10.0.1.200");
        }
        state.endpoints.get_mut(&EndpointId(11)).unwrap().placement = None;

        let warnings = declarations(&state).warnings;
        let [only] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(only.text.starts_with("container c12") && only.text.contains("vip selects name=c13"), "{only:?}");
        assert_eq!(Vec::from_iter(notices(&state).iter().map(Notice::to_string)), [only.text.as_str()]);
    }

    #[test]
    fn only_several_holders_of_one_address_are_rivals() {
        let (state, movable) = reserved();
        let holders = [(1, 11), (2, 12), (1, 13)].map(|(movable, endpoint)| MovableHolder { movable, endpoint });

        assert_eq!(rivals(&state, &movable, &holders), ["c11 on node1", "c13 on node2"]);
        assert_eq!(rivals(&state, &movable, &holders[..2]), [""; 0]);
    }
}
