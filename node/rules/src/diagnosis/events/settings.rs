//! Events of a network's modes, of its rules, and of its movable addresses.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::encryption::Transport;
use pontoon_model::object::Network;
use pontoon_model::state::{ObjectKey, State};
use pontoon_proto::v1::{Event, Level};

use super::event;

/// Settings as of the previous situation.
#[derive(Debug, Default)]
pub(super) struct KnownSettings {
    /// Each object as the phrases that describe it.
    descriptions: BTreeMap<ObjectKey, Vec<String>>,
}

impl KnownSettings {
    pub(super) fn keys(&self) -> impl Iterator<Item = ObjectKey> {
        self.descriptions.keys().copied()
    }

    /// Returns the events of the changed objects. `is_complete`: the replica has the rules and the addresses of all
    /// networks.
    pub(super) fn follow(&mut self, state: &State, is_complete: bool, changed: &BTreeSet<ObjectKey>) -> Vec<Event> {
        let mut events = Vec::new();

        for key in changed {
            let (id, kind) = match *key {
                ObjectKey::Network(id) => (id, "network"),
                ObjectKey::PolicyRule(id, _) if is_complete => (id, "rule"),
                ObjectKey::MovableAddress(id, _) if is_complete => (id, "address"),
                _ => continue,
            };

            let before = self.descriptions.remove(key).unwrap_or_default();
            let Some(network) = state.networks.get(&id).filter(|network| !network.provisional) else { continue };
            let after = describe(state, network, *key).unwrap_or_default();

            let mut add = |action: &str, what: &str| {
                let text = format!("network {} {what}", network.name);
                events.push(Event { network: network.name.clone(), ..event(kind, action, Level::Ok, text) });
            };
            // A rule or an address has one phrase. A network has several, and its creation is an event of `containers`.
            match (&before[..], &after[..]) {
                ([], [new]) => add("create", &format!("has a new {new}")),
                ([old], []) => add("remove", &format!("no longer has the {old}")),
                _ => {
                    for (old, new) in before.iter().zip(&after).filter(|(old, new)| old != new) {
                        add("update", &format!("has {new}, after {old}"));
                    }
                }
            }

            if !after.is_empty() {
                self.descriptions.insert(*key, after);
            }
        }
        events
    }
}

/// Returns a phrase for each setting of an object. `None`: the object is gone.
fn describe(state: &State, network: &Network, key: ObjectKey) -> Option<Vec<String>> {
    let on = |is_on: bool| if is_on { "on" } else { "off" };

    Some(match key {
        ObjectKey::PolicyRule(_, id) => {
            let rule = state.rules.get(&(network.id, id))?;
            let (kind, to) = match &rule.out {
                Some(target) => ("egress rule", target.to_string()),
                None => ("rule", rule.to.to_string()),
            };
            vec![format!("{kind} {id}, from {} to {to} on {}", rule.from, listed(&rule.ports))]
        }
        ObjectKey::MovableAddress(_, id) => {
            vec![format!("movable address {}", listed(&state.movables.get(&(network.id, id))?.addresses))]
        }
        _ => vec![
            format!("policy mode {}", network.policy()),
            format!("egress mode {}", network.egress_mode()),
            format!("encryption {}", on(network.transports().sending != Transport::Plain)),
            format!("multicast {}", on(network.multicast)),
            format!("MTU {}", network.mtu),
            format!(
                "discovery {}",
                if network.discover.is_empty() { "off".into() } else { network.discover.join(",") }
            ),
        ],
    })
}

pub(super) fn listed(values: &[impl ToString]) -> String {
    Vec::from_iter(values.iter().map(ToString::to_string)).join(", ")
}
