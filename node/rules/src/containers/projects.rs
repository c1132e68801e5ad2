//! Keeps a Compose project off a network that its file does not describe, and off the network of an unrelated project with
//! the same name (docs/decisions/networks.md).

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Labels, Network};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;

use super::compose;
use crate::cluster::notice::Notice;

#[cfg(test)]
mod tests;

/// Key of a label that the daemon gives to a container whose project has the name of its folder. The value is a digest of
/// the folder's path. No path leaves its host.
pub const FOLDER_LABEL: &str = "folder.pontoon";

/// Label of a network with the digest of its settings. Compose 2.31 and later compares the digest with the file.
const HASH: &str = "com.docker.compose.config-hash";
/// Label of a network with its key in the file.
const NETWORK_KEY: &str = "com.docker.compose.network";
/// Label of a container with the version of Docker Compose.
const VERSION: &str = "com.docker.compose.version";
/// Label of a container with the path of its project's folder.
const WORKING_DIR: &str = "com.docker.compose.project.working_dir";
/// Label with which podman-compose marks its containers and networks.
const PODMAN_PROJECT: &str = "io.podman.compose.project";
/// First version of Docker Compose that compares an existing network with the file.
const FIRST_COMPARING: (u32, u32) = (2, 31);

/// Returns whether Compose has formed the name of a network from the name of the project, as in `shop_default`.
pub fn has_generated_name(network: &Network) -> bool {
    let Some(project) = compose::project(&network.labels) else { return false };
    let key = network.name.strip_prefix(project).and_then(|rest| rest.strip_prefix(['_', '-']));

    match network.labels.get(NETWORK_KEY) {
        Some(written) => key == Some(written),
        // podman-compose does not tell the key.
        None => key.is_some() && network.labels.contains_key(PODMAN_PROJECT),
    }
}

/// Returns whether a recent Compose can compare a network that has these labels with its file.
pub fn is_comparable(network: &Labels) -> bool {
    network.contains_key(HASH)
}

/// Returns whether the Compose of a container compares an existing network with the file.
pub fn compares_networks(container: &Labels) -> bool {
    let Some(text) = container.get(VERSION).filter(|_| !container.contains_key(PODMAN_PROJECT)) else { return false };
    let mut numbers = text.split('.').map_while(|number| number.parse::<u32>().ok());

    // Some recent builds lack their version, such as Compose 5 of conda-forge.
    text.is_empty() || numbers.next().zip(numbers.next()).is_some_and(|version| version >= FIRST_COMPARING)
}

/// Returns whether Compose has created a container for the project of a network. The label with the project is not
/// enough: an image that Compose has built passes that label on to each `docker run`.
pub fn is_of_project(container: &Labels, network: &Network) -> bool {
    let is_of_compose = [WORKING_DIR, compose::ONE_OFF, compose::HOOK].iter().any(|key| container.contains_key(*key));
    let project = compose::project(container);

    is_of_compose && project.is_some() && project == compose::project(&network.labels)
}

/// Returns the path of a container's project, if the project has the name that Compose derives from that path.
pub(super) fn naming_folder(container: &Labels) -> Option<&str> {
    // The client can run on Windows.
    const SEPARATORS: [char; 2] = ['/', '\\'];

    let path = container.get(WORKING_DIR)?.trim_end_matches(SEPARATORS);
    let mut name = path.rsplit(SEPARATORS).next()?.to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));

    // Only some versions remove these characters.
    let project = compose::project(container)?;
    (name.trim_start_matches(['_', '-']) == project.trim_start_matches(['_', '-'])).then_some(path)
}

/// Returns the value of [`FOLDER_LABEL`] for a container on a network. `None`: a user has typed the name of the project or
/// of the network, so the folder tells nothing.
pub(super) fn folder_digest(container: &Labels, network: &Network) -> Option<String> {
    let path = naming_folder(container).filter(|_| is_of_project(container, network) && has_generated_name(network))?;

    // FNV-1a with 64 bits. All versions of the daemon must get the same value.
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    Some(format!("{:016x}", path.bytes().fold(0xcbf2_9ce4_8422_2325, step)))
}

/// A running or stopped container with [`FOLDER_LABEL`].
struct Marked<'a> {
    endpoint: &'a Endpoint,
    digest: &'a str,
}

fn marked_on(state: &State, network: NetworkId) -> Vec<Marked<'_>> {
    let marked = state.endpoints_of_network(network).filter_map(|endpoint| {
        let digest = state.workload(endpoint)?.labels.get(FOLDER_LABEL)?;
        Some(Marked { endpoint, digest })
    });
    marked.collect()
}

/// Returns a container of another host, unless the network has a container of this host, or one from the folder with
/// this digest. On one host, Compose itself takes two folders with one name for one project.
fn of_other_folder<'a>(state: &'a State, me: NodeId, network: NetworkId, digest: &str) -> Option<&'a Endpoint> {
    let marked = marked_on(state, network);
    if marked.iter().any(|own| own.digest == digest || own.endpoint.node == me) {
        return None;
    }
    marked.first().map(|other| other.endpoint)
}

/// Checks that a new container of node `me` comes from the same folder as the network's other containers.
///
/// # Errors
///
/// The project has the name of its folder, and another host uses the network from a folder with another path.
pub fn check_folder(state: &State, me: NodeId, network: &Network, container: &Labels) -> Result<(), Rejection> {
    let other = folder_digest(container, network).and_then(|digest| of_other_folder(state, me, network.id, &digest));
    let Some(other) = other else { return Ok(()) };

    Err(folder_refusal(state, network, other, naming_folder(container).unwrap_or("its folder")))
}

/// Checks that the containers of node `me` on a draft may move to the log's network with the same name.
///
/// # Errors
///
/// As [`check_folder`].
pub fn check_merge(state: &State, me: NodeId, draft: NetworkId, network: &Network) -> Result<(), Rejection> {
    let other = marked_on(state, draft).iter().find_map(|own| of_other_folder(state, me, network.id, own.digest));
    other.map_or(Ok(()), |other| Err(folder_refusal(state, network, other, "this host's folder")))
}

fn folder_refusal(state: &State, network: &Network, other: &Endpoint, folder: &str) -> Rejection {
    let node = state.nodes.get(&other.node).map_or("?", |node| &node.name);
    let message = format!(
        "network {} may belong to another project: container {} on node {node} comes from a folder with the same name \
         as {folder}, but with another path",
        network.name, other.name
    );
    Rejection::new(Reason::NetworkInUse, message, folder_fix("here", network))
}

/// Returns the fix for two folders. The fix for one project keeps its name, which is a part of the names of its volumes.
fn folder_fix(place: &str, network: &Network) -> String {
    let project = compose::project(&network.labels).unwrap_or_default();
    format!(
        "run compose down {place}; then give an unrelated project another name; for the same project, use the same \
         path on each host, or rename the folder and add the line COMPOSE_PROJECT_NAME={project} to its file .env"
    )
}

/// Checks that Compose has compared its file with a network that the daemon has created in the engine. `copy` has the
/// labels of that network, and `fix` is the way to let Compose create the network.
///
/// # Errors
///
/// Compose has taken the network only because of its name.
pub fn check_compared(name: &str, copy: &Labels, container: &Labels, fix: &str) -> Result<(), Rejection> {
    if compares_networks(container) && is_comparable(copy) {
        return Ok(());
    }

    let message =
        format!("network {name} comes from the cluster, and Compose has not compared it with this host's file");
    let hint =
        format!("{fix}; for that, no other container here may use the network, and the file must not call it external");
    Err(Rejection::new(Reason::NetworkInUse, message, hint))
}

/// Returns a warning for each network whose hosts use it from different folders. Such containers have started at the same
/// moment, or with an earlier version of the daemon.
pub fn notices(state: &State) -> Vec<Notice> {
    let networks = state.networks.values().filter(|network| has_generated_name(network));
    networks.filter_map(|network| notice(state, network)).collect()
}

fn notice(state: &State, network: &Network) -> Option<Notice> {
    let mut digests = BTreeMap::<NodeId, BTreeSet<&str>>::new();
    for Marked { endpoint, digest } in marked_on(state, network.id) {
        digests.entry(endpoint.node).or_default().insert(digest);
    }

    let (first, own) = digests.first_key_value()?;
    let (second, _) = digests.iter().find(|(_, others)| others.is_disjoint(own))?;
    let [first, second] = [first, second].map(|id| state.nodes.get(id).map_or("?", |node| &node.name));

    let evidence = format!(
        "{first} and {second} use network {} from folders with different paths, so two unrelated projects may share it",
        network.name
    );
    Some(Notice::new(evidence, folder_fix("on one of these hosts", network)))
}
