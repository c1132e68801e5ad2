//! The files that give podman the cluster's networks. A file belongs to Pontoon if it names Pontoon's driver.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_model::object::{Labels, Network};
use pontoon_model::rejection::Rejection;
use pontoon_proto::ShellCommand;

use super::networks::PodmanNetwork;
use crate::cluster::notice::{Notice, texts};
use crate::containers::projects;
use crate::engine::{absence, is_name};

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
    let mut plan = FilePlan { warnings: texts(lack_notices(networks, files)), ..FilePlan::default() };

    for network in networks.iter().filter(|network| !network.provisional && obstacle(network, files).is_none()) {
        // Compose's next settings reach the plugin only while the name is free.
        let is_vacant = |time| time < absence(network);

        match files.get(&network.name) {
            Some(Some(file)) if file.clone().completed(network) == *file => {}
            // podman-compose takes any network with the right name, so it must create its own.
            None if projects::has_generated_name(network) => {}
            None if absent_for(network).is_some_and(is_vacant) => plan.has_vacancy = true,
            _ => plan.write.push(PodmanNetwork::of(network)),
        }
    }

    let ours = files.iter().filter(|(_, file)| file.is_some()).map(|(name, _)| name);
    plan.remove = ours.filter(|name| networks.iter().all(|network| network.name != **name)).cloned().collect();
    plan
}

/// Returns a warning for each network that podman cannot have.
#[doc(hidden)]
pub fn lack_notices(networks: &[Network], files: &NetworkFiles) -> Vec<Notice> {
    networks.iter().filter(|network| !network.provisional).filter_map(|network| obstacle(network, files)).collect()
}

/// Returns the reason why podman cannot have a network.
fn obstacle(network: &Network, files: &NetworkFiles) -> Option<Notice> {
    let name = &network.name;
    let lack = |why: &str| format!("podman lacks the cluster's network {name:?}, because {why}");
    if !is_name(name) || RESERVED_NAMES.contains(&name.as_str()) {
        return Some(Notice::new(lack("podman forbids the name"), "use a network with another name"));
    }

    files.get(name)?.is_none().then(|| {
        let remove = ShellCommand::new("podman network rm").arg(name);
        let cure = format!("run {remove}, or remove a damaged file from /etc/containers/networks");
        Notice::new(lack("podman has another file with that name"), cure)
    })
}

/// Checks that Compose has compared its file with a network whose file the daemon has written.
///
/// # Errors
///
/// See [`projects::check_compared`].
pub fn check_compared(file: &PodmanNetwork, container: &Labels) -> Result<(), Rejection> {
    let remove = ShellCommand::new("podman network rm").arg(&file.name);
    let fix = format!("run compose down, then {remove} if podman still lists the network, and directly afterwards up");

    projects::check_compared(&file.name, &file.labels, container, &fix)
}
