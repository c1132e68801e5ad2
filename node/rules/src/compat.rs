//! Types and functions of earlier releases that the daemon no longer uses.

pub(crate) mod paths;

use std::collections::BTreeSet;
use std::fmt;

use pontoon_model::id::NodeId;
use pontoon_model::state::State;

pub use crate::dataplane::desired::KernelNames as Names;
use crate::dataplane::desired::{KernelNames, desired};
use crate::dataplane::nft::{Table, Type, Value};
use crate::dataplane::object::{Key, Object};
pub use crate::dataplane::object::{VethPeer as Peer, VxlanSettings as Tunnel};
use crate::dataplane::observed::HostFacts;
pub use crate::diagnosis::doctor::{ClusterView as ClusterPlace, Severity as Level};
use crate::engine::{SeenAttachment, SeenEngine};

/// A set of the guard table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "`guard::table` describes the sets, in the same order")]
pub enum GuardSet {
    Interfaces,
    Networks,
    Routers,
    Stations,
    Own4,
    Own6,
    Leased4,
    Leased6,
    OwnTargets,
    Targets,
}

impl GuardSet {
    /// All sets.
    pub const ALL: [Self; 10] = {
        use GuardSet::{Interfaces, Leased4, Leased6, Networks, Own4, Own6, OwnTargets, Routers, Stations, Targets};
        [Interfaces, Networks, Routers, Stations, Own4, Own6, Leased4, Leased6, OwnTargets, Targets]
    };

    /// Returns the name in the table.
    pub fn name(self) -> &'static str {
        crate::dataplane::guard::table(true).sets[self as usize].name
    }
}

/// The guard table with its elements as text. [`Table`] replaces this type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Guard {
    /// Elements of the sets: the parts of the key, and then the value.
    pub elements: BTreeSet<(GuardSet, Vec<String>)>,
    /// Difference between the rules in the kernel and the desired rules. `None`: no difference.
    pub altered: Option<String>,
}

impl Guard {
    /// Returns the same table. `with_targets`: see [`crate::dataplane::guard::table`]. `None`: an element is malformed.
    pub fn table(&self, with_targets: bool) -> Option<Table> {
        let parse = |(kind, text): (&Type, &String)| match kind {
            Type::Ifname => Some(Value::Ifname(text.clone())),
            Type::Verdict => Some(Value::Goto(text.clone())),
            Type::Mac => text.parse().ok().map(Value::Mac),
            Type::Mark => text.parse().ok().map(Value::Mark),
            _ => text.parse().ok().map(Value::Address),
        };
        let mut table = Table { altered: self.altered.clone(), ..crate::dataplane::guard::table(with_targets) };
        for (set, parts) in &self.elements {
            let set = table.sets[*set as usize];
            let mut key = set.key.iter().chain(&set.value).zip(parts).map(parse).collect::<Option<Vec<_>>>()?;
            let value = set.value.and_then(|_| key.pop());
            table.elements.insert(set.element(key), value);
        }
        Some(table)
    }
}

/// Returns the guard table of a node. `None`: the node needs no such table.
pub fn guard(state: &State, me: NodeId, names: &KernelNames) -> Option<Guard> {
    let Object::Table(table) = desired(state, me, names, &HostFacts::default()).objects.remove(&Key::Guard)? else {
        return None;
    };
    let elements = table.elements.iter().filter_map(|(element, value)| {
        let set = *GuardSet::ALL.get(table.sets.iter().position(|set| set.name == element.set)?)?;
        Some((set, element.key.iter().chain(value).map(Value::to_string).collect()))
    });
    Some(Guard { elements: elements.collect(), altered: None })
}

impl fmt::Display for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.table(true).unwrap_or_else(|| crate::dataplane::guard::table(true)).fmt(f)
    }
}

/// Returns a note for each running container with the label `pontoon.service`, but without a network of Pontoon.
/// [`crate::containers::labels::engine_warnings`] covers all labels.
pub fn without_network(seen: &SeenEngine) -> impl Iterator<Item = String> {
    let is_ours = |on: &SeenAttachment| seen.networks.iter().any(|network| network.ours && network.name == on.name);
    let labelled = seen.containers.iter().filter(|container| !container.idle && seen.labelled.contains(&container.id));

    labelled.filter(move |container| !container.attachments.iter().any(is_ours)).map(|container| {
        let cure = "connect the container to a network with the driver pontoon";
        format!("label pontoon.service of container {} has no effect: {cure}", container.name)
    })
}
