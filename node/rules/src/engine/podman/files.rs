//! The files that give podman the cluster's networks. A file belongs to Pontoon if it names Pontoon's driver.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_model::object::Network;
use pontoon_proto::ShellCommand;

use super::networks::PodmanNetwork;
use crate::containers::seen::SeenEngine;
use crate::engine::{Removal, absence, is_name};

/// The modes of `--network`, and the default network, which has no file: a file with its name would replace it.
const RESERVED_NAMES: [&str; 10] =
    ["podman", "bridge", "container", "default", "host", "none", "ns", "pasta", "private", "slirp4netns"];

/// Podman's files by the name of their network. `None`: the file is foreign or unreadable.
pub type NetworkFiles = BTreeMap<String, Option<PodmanNetwork>>;

/// The difference between podman's files and the cluster's networks.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FilePlan {
    /// Files to add or to replace, without their ids.
    pub write: Vec<PodmanNetwork>,
    /// Names of the networks that the cluster lacks.
    pub remove: Vec<String>,
    /// True if a removed file returns later.
    pub has_vacancy: bool,
    /// Warnings about the networks that podman cannot have.
    pub warnings: Vec<String>,
}

/// Plans the files. `absent_for` returns the time since a user has removed the file of a network.
pub fn plan_files(
    networks: &[Network],
    files: &NetworkFiles,
    absent_for: impl Fn(&Network) -> Option<Duration>,
) -> FilePlan {
    let mut plan = FilePlan::default();

    for network in networks.iter().filter(|network| !network.provisional) {
        let name = &network.name;
        let lack = |why: String| format!("podman lacks the cluster's network {name:?}, because {why}");
        // Compose's next settings reach the plugin only while the name is free.
        let is_vacant = |time| time < absence(network, Removal::Named, &SeenEngine::default());

        match files.get(name) {
            _ if !is_name(name) || RESERVED_NAMES.contains(&name.as_str()) => {
                plan.warnings.push(lack("podman forbids the name; use a network with another name".to_owned()));
            }
            Some(None) => {
                let remove = ShellCommand::new("podman network rm").arg(name);
                plan.warnings.push(lack(format!(
                    "podman has another file with that name; run {remove}, or remove a damaged file from \
                     /etc/containers/networks"
                )));
            }
            Some(Some(file)) if file.clone().completed(network) == *file => {}
            None if absent_for(network).is_some_and(is_vacant) => plan.has_vacancy = true,
            _ => plan.write.push(PodmanNetwork::of(network)),
        }
    }

    let ours = files.iter().filter(|(_, file)| file.is_some()).map(|(name, _)| name);
    plan.remove = ours.filter(|name| networks.iter().all(|network| network.name != **name)).cloned().collect();
    plan
}
