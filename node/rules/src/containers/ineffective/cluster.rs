//! Warnings about labels without effect in the cluster's state.

use pontoon_model::object::{Network, Node};
use pontoon_model::state::State;
use pontoon_proto::{ShellCommand, value};

use crate::cluster::notice::Notice;
use crate::containers::labels::keys::{ALLOW_ROUTERS, KeyPlace, ONE_INTERFACE, PREFIX, is_fulfilled};
use crate::containers::workloads::{describe, labelled};

/// Returns a warning for each mistyped or misplaced label. An engine tells a network's labels too late for a refusal.
#[doc(hidden)]
pub fn idle_label_notices(state: &State) -> impl Iterator<Item = Notice> {
    let of_networks = state.networks.values().flat_map(of_network);
    let of_nodes = state.nodes.values().flat_map(|node| of_node(state, node));

    of_networks.chain(of_nodes).chain(of_attached_containers(state))
}

/// Returns the warnings about the labels of a network.
fn of_network(network: &Network) -> impl Iterator<Item = Notice> {
    let name = &network.name;
    let place = KeyPlace::Network(name);

    network.labels.iter().filter_map(move |(key, text)| {
        let is_switch = key == ALLOW_ROUTERS || (key == ONE_INTERFACE && !value::trimmed(text).is_empty());
        if is_switch && value::switch(text).is_err() {
            return Some(Notice::new(
                format!("label {key}={text} of network {name} has no effect"),
                format!("use {key}=true or false"),
            ));
        }

        if !place.ignores(key) || is_fulfilled(network, key) {
            return None;
        }

        let cure = place.cure(key);
        let removal = ShellCommand::new("pontoon network set").arg(name).option("--label", format!("{key}-"));
        Some(Notice::new(
            format!("label {key} of network {name} has no effect"),
            format!("{cure}; remove this label with {removal}"),
        ))
    })
}

/// Returns the warnings about the labels of a node. Any key has an effect if a published port selects its hosts by it.
fn of_node(state: &State, node: &Node) -> impl Iterator<Item = Notice> {
    let selects_hosts = |key: &str| state.published().any(|(_, port)| port.nodes.keys().any(|used| used == key));
    let ignored = node.labels.keys().filter(move |key| KeyPlace::Node.ignores(key) && !selects_hosts(key));

    ignored.map(|key| {
        let cure = KeyPlace::Node.cure(key);
        let removal = ShellCommand::new("pontoon node label").arg(&node.name).arg(format!("{key}-"));
        Notice::new(
            format!("label {key} of node {} has no effect", node.name),
            format!("{cure}; remove this label with {removal}"),
        )
    })
}

/// Returns the warnings about the containers of `pontoon attach`. That command refuses an unknown key with the exact
/// prefix, but stores a key such as `Pontoon.Service`.
fn of_attached_containers(state: &State) -> impl Iterator<Item = Notice> {
    let attached = labelled(state).into_iter().filter(|(endpoint, _)| !endpoint.is_of_docker());

    attached.flat_map(move |(endpoint, labels)| {
        let ignored = labels.keys().filter(|key| !key.starts_with(PREFIX) && KeyPlace::Container.ignores(key));
        ignored.map(move |key| {
            Notice::new(
                format!("label {key} of {} has no effect", describe(state, endpoint)),
                KeyPlace::Container.cure(key),
            )
        })
    })
}
