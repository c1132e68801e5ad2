//! The adapter for podman (docs/decisions/runtimes.md). `pontoon_rules::engine::podman` decides.
//!
//! - `watcher`: keeps the rows equal to podman's containers
//! - `repair`: gives a running container its lost network back
//! - `revive`: repeats the starts that have got no answer
//! - `files`: gives podman the cluster's networks
//! - `creation`: `podman network create`
//! - `labels`: the labels of a starting container
//! - `settings`: the name servers in containers.conf
//! - `set_up`: the versions and settings of podman and netavark
//! - `client`: podman's API
//!
//! Podman holds the container's lock and the lock of all networks while it calls the plugin. A handler of such a call
//! therefore waits only for answers that need no lock, and never for the watcher.

mod client;
mod creation;
mod files;
mod labels;
mod repair;
mod revive;
mod set_up;
mod settings;
mod watcher;

use std::path::Path;
use std::sync::Arc;

use pontoon_rules::containers::{projects, volumes};
use pontoon_rules::engine::podman::files::check_compared;
use pontoon_store::model::container::Health;
use pontoon_store::model::object::{Endpoint, Labels, Network};

pub(crate) use self::creation::create_network;
pub(crate) use self::set_up::PodmanSetUp;
pub(crate) use self::settings::configured_servers;
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;
use crate::periodic::repeat;
use crate::runtime::search::wait_for_files;
use crate::runtime::{Described, known_record};

/// Name of the background task that fails while podman does not answer.
pub(crate) const TASK: &str = "podman";
/// Kind of the repairs, in the counters of drift.
const REPAIR: &str = "podman-container";
/// Folders of podman's program.
const PROGRAM_FOLDERS: [&str; 2] = ["/usr/bin", "/usr/local/bin"];
/// Default of `netavark_plugin_dirs` in containers.conf.
const PLUGIN_FOLDERS: [&str; 4] =
    ["/usr/libexec/netavark", "/usr/local/libexec/netavark", "/usr/lib/netavark", "/usr/local/lib/netavark"];

/// Returns the folders that [`is_set_up`] reads.
pub(crate) fn folders() -> Vec<&'static str> {
    [&PROGRAM_FOLDERS[..], &PLUGIN_FOLDERS].concat()
}

/// Returns whether podman is installed, and has the plugin. The daemon touches no other podman.
pub(crate) fn is_set_up() -> bool {
    is_installed() && PLUGIN_FOLDERS.iter().any(|folder| Path::new(folder).join("pontoon").exists())
}

fn is_installed() -> bool {
    PROGRAM_FOLDERS.iter().any(|folder| Path::new(folder).join("podman").exists())
}

/// Returns the facts about a starting container that podman's call lacks.
pub(crate) async fn describe(member: &Member, id: &str, name: &str) -> Described {
    let known = known_record(member, id).map(Arc::unwrap_or_clone);
    if !is_set_up() {
        return Described { record: known.unwrap_or_default(), ..Described::default() };
    }

    // Podman tells the mounts only after the start. Until then, the copy of a container with data counts as having data.
    let mut record = labels::record(id, name, known).await;
    let group = volumes::group(&record.labels, name);
    if !record.is_inspected && member.table().roles().knows_group(&member.view(), member.node(), &group) {
        volumes::add_mark(&mut record.labels, name);
    }

    // Each new row gets an inspection, and also a failed inspection ends this state.
    Described { record, health: Some(Health::Starting), ..Described::default() }
}

/// Refuses the first start of a container of Compose on a network that may not be the one of its file.
pub(crate) fn check_project(member: &Member, network: &Network, id: &str, labels: &Labels) -> Result<(), DaemonError> {
    let is_own = |old: &Endpoint| old.network == network.id && old.container_id.as_deref() == Some(id);
    let has_run = || member.table().current().runtime_rows().any(|row| is_own(&row.endpoint));
    if !projects::is_of_project(labels, network) || has_run() {
        return Ok(());
    }

    if let Some(file) = files::written_by_daemon(&network.name) {
        check_compared(&file, labels)?;
    }
    Ok(projects::check_folder(&member.view(), member.node(), network, labels)?)
}

/// Keeps podman's networks and the rows of its containers up to date, until the member is stopped.
pub(crate) async fn run(daemon: Arc<Daemon>, member: Arc<Member>) {
    let work = async {
        let _ = member.changes().wait_for(|_| member.own_node().is_some_and(|node| !node.voter_only)).await;
        wait_for_files(&folders(), is_set_up).await;

        let files = repeat(daemon.tasks.task("podman-files"), files::FileKeeper::new(&daemon, &member));
        tokio::join!(
            files,
            watcher::run(&daemon, &member, daemon.tasks.task(TASK)),
            revive::run(&daemon, &member),
            set_up::watch(&daemon, &member)
        );
    };
    member.unless_stopped(work).await;
}

/// Removes the cluster's networks from podman. Returns the remaining problems.
pub(crate) fn clean_up() -> Vec<String> {
    if is_set_up() { files::remove_all() } else { Vec::new() }
}
