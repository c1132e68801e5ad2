//! Warnings about settings in this host's engine that never reach the cluster.

use std::collections::BTreeSet;

use pontoon_model::container::HealthAndPorts;
use pontoon_model::object::{Endpoint, Labels};
use pontoon_proto::value::trimmed;

use crate::cluster::notice::Notice;
use crate::containers::labels::keys::{KeyPlace, PREFIX, is_empty_by_mistake, is_meant_for_pontoon};
use crate::containers::labels::limits;
use crate::containers::seen::{Observation, SeenContainer, SeenEngine, SeenNetwork};

/// Maximum length of a quoted name, in characters.
const MAX_QUOTED: usize = 80;

/// Settings of a container that may be without effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerSettings {
    /// Labels that are meant for Pontoon, as the user has written them.
    pub labels: Labels,
    /// Value of `--network`, such as `host` or `container:ID`.
    pub network_mode: String,
    /// Number of exposed ports of TCP and UDP.
    pub exposed_ports: usize,
    /// Keys of the driver options of the container's connections to networks.
    pub options: BTreeSet<String>,
    /// Name and aliases that the cluster cannot store.
    pub lost_names: BTreeSet<String>,
}

/// Returns a warning for each label and option without effect, and for each cut list. `settings` takes the id of a
/// container.
#[doc(hidden)]
pub fn engine_notices<'a>(
    observed: &Observation,
    settings: impl Fn(&str) -> Option<&'a ContainerSettings>,
) -> Vec<Notice> {
    let seen = &observed.seen;
    let mut warnings: Vec<Notice> = seen.networks.iter().flat_map(of_network).collect();

    for container in observed.running() {
        let Some(settings) = settings(&container.id) else { continue };

        warnings.extend(of_keys(seen, container, settings));
        if is_on_pontoon(seen, container) {
            warnings.extend(of_values(observed, container));
            warnings.extend(of_options("container", &container.name, settings.options.iter()));
            warnings.extend(of_cut_lists(&container.name, settings));
        }
    }

    // The engine's lists have no fixed order.
    warnings.sort();
    warnings
}

/// Returns whether a container is connected to a network with Pontoon's driver.
fn is_on_pontoon(seen: &SeenEngine, container: &SeenContainer) -> bool {
    let mut ours = seen.networks.iter().filter(|network| network.ours);
    ours.any(|network| {
        container
            .attachments
            .iter()
            .any(|attachment| attachment.network == network.id || attachment.name == network.name)
    })
}

/// Returns the warnings about the labels and the options of a network.
fn of_network(network: &SeenNetwork) -> impl Iterator<Item = Notice> {
    // The labels of Pontoon's networks are in the cluster's state, and get their warnings there.
    let labels = network.labels.keys().filter(|key| !network.ours && is_meant_for_pontoon(key));
    let of_labels = labels.map(|key| {
        Notice::new(
            format!("label {key} of network {} has no effect, because the network has another driver", network.name),
            "create the network with the driver pontoon and the IPAM driver pontoon",
        )
    });

    let options = network.written.options.keys().chain(network.written.ipam_options.keys());
    of_labels.chain(of_options("network", &network.name, options))
}

/// Returns a warning for each driver option that looks like a label of Pontoon. `kind`: `network` or `container`.
fn of_options<'a>(kind: &str, name: &str, keys: impl Iterator<Item = &'a String>) -> impl Iterator<Item = Notice> {
    keys.filter(|key| is_meant_for_pontoon(key))
        .map(move |key| Notice::new(format!("option {key} of {kind} {name} has no effect"), KeyPlace::Other.cure(key)))
}

/// Returns a warning for each label of a container that never reaches the cluster.
fn of_keys(seen: &SeenEngine, container: &SeenContainer, settings: &ContainerSettings) -> impl Iterator<Item = Notice> {
    settings.labels.iter().filter_map(move |(key, value)| {
        let is_empty = trimmed(value).is_empty();
        let is_switched_off = is_empty && !is_empty_by_mistake(key);
        let reaches_cluster = !is_empty && key.starts_with(PREFIX) && is_on_pontoon(seen, container);
        if is_switched_off || reaches_cluster {
            return None;
        }

        let cure = match KeyPlace::Container.knows(key) {
            true if is_empty => format!("write the label as {key}=true"),
            true => cure_without_network(seen, &settings.network_mode),
            false => KeyPlace::Container.cure(key),
        };
        Some(Notice::new(format!("label {key} of container {} has no effect", container.name), cure))
    })
}

/// Returns the cure for a correct label of a container without a network of Pontoon. Docker refuses to connect a
/// container with the mode `host`, `none` or `container:…` to a network.
fn cure_without_network(seen: &SeenEngine, mode: &str) -> String {
    const NETWORK: &str = "a network with the driver pontoon";

    let Some(reference) = mode.strip_prefix("container:") else {
        return match mode {
            "host" | "none" => format!("replace the container's network mode {mode} with {NETWORK}"),
            _ => format!("connect the container to {NETWORK}"),
        };
    };

    let by_name = seen.containers.iter().find(|other| other.name == reference);
    let by_id = || seen.containers.iter().find(|other| other.id.starts_with(reference));
    let Some(owner) = by_name.or_else(by_id) else {
        return "the container shares the network of another container; move the label to that container".to_owned();
    };

    let name = &owner.name;
    let cure = format!("the container shares the network of container {name}; move the label to {name}");
    if is_on_pontoon(seen, owner) { cure } else { format!("{cure}, and run {name} on {NETWORK}") }
}

/// Returns a warning for each label of a container whose value the cluster cannot use.
fn of_values(observed: &Observation, container: &SeenContainer) -> Vec<Notice> {
    // All endpoints of a container have the same labels.
    let inspected = container.attachments.iter().find_map(|attachment| observed.inspected.get(&attachment.endpoint));
    let unusable = inspected.into_iter().flat_map(|found| limits::unusable(&container.name, &found.labels.effective));

    unusable.map(|(key, reason)| limits::warning(&container.name, key, &reason)).collect()
}

/// Returns the warnings about the names and ports of a container that exceed the cluster's limits.
fn of_cut_lists(container: &str, settings: &ContainerSettings) -> Vec<Notice> {
    let mut warnings = Vec::new();

    if let Some(first) = settings.lost_names.first() {
        let example: String = first.chars().take(MAX_QUOTED).collect();
        warnings.push(Notice::without_cure(format!(
            "other hosts cannot resolve {} of the names of container {container}, such as {example:?}: use at \
             most {} aliases on a network, and printable names of at most 255 bytes",
            settings.lost_names.len(),
            Endpoint::MAX_ALIASES
        )));
    }

    if settings.exposed_ports > HealthAndPorts::MAX_PORTS {
        warnings.push(Notice::new(
            format!(
                "container {container} exposes {} ports, and only the first {} get SRV records: expose fewer ports \
                 if clients need the records",
                settings.exposed_ports,
                HealthAndPorts::MAX_PORTS
            ),
            "connections reach all ports",
        ));
    }
    warnings
}
