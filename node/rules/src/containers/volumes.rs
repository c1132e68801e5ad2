//! Compose services that have data on several hosts. The clients of such a service write to each copy in turn.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::state::State;
use pontoon_proto::value::switch;

use super::labels::keys::{REPLICAS_LABEL, SINGLE_LABEL};
use super::{compose, single};
use crate::cluster::notice::Notice;
#[doc(hidden)]
pub use crate::compat::texts::volume_warnings as warnings;

/// Key of a label that the daemon gives to a container with a writable volume. The value is the Compose service. No path
/// leaves its host.
pub const DATA_LABEL: &str = "data.pontoon";

/// Folders of a host with sockets, devices and the kernel's files.
const FOLDERS_WITHOUT_DATA: [&str; 5] = ["/run", "/var/run", "/dev", "/proc", "/sys"];
/// Files that users mount for the time zone, mostly without `:ro`.
const FILES_WITHOUT_DATA: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// Returns whether a writable mount can have data. `kind`: the engine's type of the mount. `source`: its path on the host.
pub fn may_have_data(kind: &str, source: &str) -> bool {
    let is_within =
        |path: &&str| source.strip_prefix(*path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let is_of_system = || FOLDERS_WITHOUT_DATA.iter().chain(&FILES_WITHOUT_DATA).any(is_within);
    // Desktops mount their disks below /run/media.
    kind == "volume" || kind == "bind" && (!is_of_system() || is_within(&"/run/media"))
}

/// Adds [`DATA_LABEL`] to the labels of a container with data, if the container is a Compose service and no replica.
pub fn add_mark(labels: &mut Labels) {
    if let Some(service) = compose::group(labels).filter(|_| !is_replica(labels) && !compose::is_one_off(labels)) {
        labels.insert(DATA_LABEL.to_owned(), service);
    }
}

/// Returns whether the labels mark a container as one of several replicas, each with data of its own.
pub(super) fn is_replica(labels: &Labels) -> bool {
    labels.get(REPLICAS_LABEL).is_some_and(|value| switch(value) == Ok(true))
}

/// Returns a warning for each Compose service that runs with data on several hosts of a network. `dead`: the hosts that
/// answer nothing. Their containers start again at the next boot.
#[doc(hidden)]
pub fn notices(state: &State, dead: &BTreeSet<NodeId>) -> BTreeSet<Notice> {
    let mut services = BTreeMap::<(&String, NetworkId), Vec<(&Endpoint, &Labels)>>::new();
    for workload in state.workloads.values() {
        let running = state.endpoints.get(&workload.endpoint).filter(|endpoint| endpoint.is_up());
        if let Some((service, endpoint)) = workload.labels.get(DATA_LABEL).zip(running) {
            services.entry((service, workload.network)).or_default().push((endpoint, &workload.labels));
        }
    }

    let mut warnings = BTreeSet::new();
    for ((service, _), copies) in services {
        let hosts: BTreeSet<NodeId> = copies.iter().map(|(endpoint, _)| endpoint.node).collect();
        let all_can_wait = copies.iter().all(|(endpoint, labels)| single::has_label(&endpoint.aliases, labels));
        if hosts.len() < 2 || all_can_wait {
            continue;
        }

        let node = |id: &NodeId| state.nodes.get(id).map_or("?", |node| &node.name);
        let names: BTreeSet<String> =
            copies.iter().map(|(endpoint, _)| format!("{} on {}", endpoint.name, node(&endpoint.node))).collect();
        let away = hosts.intersection(dead).next().filter(|_| hosts.difference(dead).count() < 2);
        let when = away.map(|id| format!(" once {} is back", node(id))).unwrap_or_default();

        warnings.insert(Notice::new(
            format!(
                "the Compose service {service} has a writable volume on several hosts ({}), so its clients can write to \
                 different data{when}",
                Vec::from_iter(names).join(", ")
            ),
            format!(
                "stop a copy and keep its volume, give each copy the label {SINGLE_LABEL}=true so that only one \
                 serves, or mark replicas with {REPLICAS_LABEL}=true; a VOLUME of the image counts too"
            ),
        ));
    }
    warnings
}
