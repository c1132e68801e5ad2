//! Steps that repair changes by other programs.

use std::collections::BTreeMap;

use super::diff::Step;
use crate::dataplane::object::{Key, Kind, Object};
use crate::dataplane::observed::Observed;
use crate::dataplane::runtime_ports;

/// Returns the steps that repair drift. `established`: objects that an earlier pass created or found in place. A repair
/// restores an established object that is missing or changed, or removes an object that appeared after the earlier
/// pass.
pub fn drift<'a>(established: &BTreeMap<Key, Object>, observed: &Observed, steps: &'a [Step]) -> Vec<(Kind, &'a Step)> {
    // The first and the last port of a runtime change the rules behind these objects, but not the objects.
    let switches_ports = established.contains_key(&runtime_ports::KEY)
        == observed.objects.contains_key(&runtime_ports::KEY)
        && steps.iter().any(|step| !matches!(step, Step::Change { .. }) && step.object().key() == runtime_ports::KEY);

    steps
        .iter()
        .filter(|step| !(switches_ports && matches!(step.object(), Object::Firewall(_) | Object::DockerUser(_))))
        .filter(|step| is_repair(step, established, observed))
        .map(|step| (step.object().kind(), step))
        .collect()
}

fn is_repair(step: &Step, established: &BTreeMap<Key, Object>, observed: &Observed) -> bool {
    let key = step.object().key();
    let before = established.get(&key);

    match step.target() {
        Some(target) => before == Some(target) && observed.objects.get(&key) != before,
        // If a step removes an object and a later step creates the object again, only the creation counts as a repair.
        None => before.is_none(),
    }
}
