//! Warnings about labels without effect in the cluster's state.

use std::collections::BTreeSet;

use pontoon_model::object::{Labels, Network, Node};
use pontoon_model::policy::Peers;
use pontoon_model::selector::{Selector, Term};
use pontoon_model::state::State;
use pontoon_proto::{ShellCommand, value};

use crate::cluster::notice::Notice;
use crate::containers::candidates::NO_LABELS;
use crate::containers::labels::allow;
use crate::containers::labels::comments::SWALLOWED_LABEL;
use crate::containers::labels::keys::{ALLOW_LABEL, ALLOW_ROUTERS, KeyPlace, ONE_INTERFACE, PREFIX, is_fulfilled};
use crate::containers::workloads::{describe, labelled};

/// Returns a warning for each mistyped or misplaced label. An engine tells a network's labels too late for a refusal.
#[doc(hidden)]
pub fn idle_label_notices(state: &State) -> impl Iterator<Item = Notice> {
    let of_networks = state.networks.values().flat_map(of_network);
    let of_nodes = state.nodes.values().flat_map(|node| of_node(state, node));

    of_networks.chain(of_nodes).chain(of_attached_containers(state)).chain(of_lists(state))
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

/// Returns the warnings about well-formed lists that may lack an entry of their writer.
fn of_lists(state: &State) -> BTreeSet<Notice> {
    let mut found = BTreeSet::new();

    for (endpoint, labels) in labelled(state).into_iter().filter(|(endpoint, _)| endpoint.is_up()) {
        let notices = of_comment(labels).into_iter().chain(of_doubtful_terms(state, labels));
        found.extend(notices.map(|notice| notice.after(&format!("{}:", describe(state, endpoint)))));
    }
    found
}

fn of_comment(labels: &Labels) -> Option<Notice> {
    let (key, entry) = labels.get(SWALLOWED_LABEL)?.split_once(' ')?;

    Some(Notice::new(
        format!("label {key}: {entry:?} has no effect, because the comment before it reaches to the end of the line"),
        "end each comment with a line break, in YAML with | in place of >; or remove that entry from the comment",
    ))
}

/// Returns a warning for each term of [`ALLOW_LABEL`] that looks like a mistake, and selects no container.
fn of_doubtful_terms(state: &State, labels: &Labels) -> Vec<Notice> {
    let selects = |term: &Term| {
        let selector = Selector(vec![term.clone()]);
        state.endpoints.values().any(|endpoint| {
            let labels = state.workload(endpoint).map_or(&NO_LABELS, |workload| &workload.labels);
            selector.matches(&endpoint.name, &endpoint.aliases, labels)
        })
    };

    let rules = labels.get(ALLOW_LABEL).into_iter().flat_map(|text| allow::parse(text).flatten());
    let terms =
        rules.flat_map(|rule| if let Peers::Selected(Selector(terms)) = rule.clients { terms } else { Vec::new() });
    let notices = terms.filter_map(|term| {
        let doubt = allow::doubt_about(&term).filter(|_| !selects(&term))?;
        let evidence = format!("label {ALLOW_LABEL}: {:?} selects no container: {doubt}", term.to_string());
        Some(Notice::new(evidence, doubt.hint))
    });
    notices.collect()
}
