//! Keeps a file in podman's folder for each network of the cluster. Podman reads the folder at each command.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::podman::files::{NetworkFiles, lack_notices, plan_files};
use pontoon_rules::engine::podman::networks::{PodmanNetwork, option_notices};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::Network;
use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tracing::info;

use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::periodic::{PERIOD, Periodic, changed};

/// Default of `network_config_dir` in containers.conf.
const FOLDER: &str = "/etc/containers/networks";
/// File that becomes the file of a network. Podman reads only names that end with `.json`.
const UNFINISHED: &str = ".pontoon.new";
/// Interval of the checks of the folder's time, and of the runs with unfinished work.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Task that keeps the files.
pub(super) struct FileKeeper<'a> {
    daemon: &'a Daemon,
    member: &'a Member,
    /// Networks at the latest run.
    networks: Vec<Network>,
    /// Time of the folder at the latest run.
    modified: Option<SystemTime>,
    /// Networks that have had a file, each with the time at which the file went missing.
    missing_since: BTreeMap<NetworkId, Option<Instant>>,
}

impl Periodic for FileKeeper<'_> {
    async fn run(&mut self) -> Result<Duration, DaemonError> {
        // The files come first: podman writes a file after the cluster has got its network.
        self.modified = modified();
        let files = read(Path::new(FOLDER));
        self.networks = self.member.view().networks.values().cloned().collect();
        self.note_missing(&files);

        let absent_for = |network: &Network| self.missing_since.get(&network.id)?.map(|since| since.elapsed());
        let plan = plan_files(&self.networks, &files, absent_for);
        // A file that podman is just writing looks damaged.
        let is_settled = !plan.has_vacancy && plan.remove.is_empty() && plan.warnings.is_empty();
        let doubts = option_notices(&self.member.view(), self.member.node());
        self.member
            .warnings
            .set_notices(Code::PodmanNetwork, lack_notices(&self.networks, &files).into_iter().chain(doubts));

        for network in plan.write {
            let name = network.name.clone();
            info!(network = name, "giving podman a network of the cluster; pontoon network rm removes it everywhere");
            let written = spawn_blocking(|| write(Path::new(FOLDER), network)).await;
            written.map_err(io::Error::other).flatten().map_err(|error| failed("write", &name, &error))?;
        }

        // After a power cut, the replica can lack a network whose containers are about to start.
        if !plan.remove.is_empty() && self.daemon.engine.quorum.unless_lost(self.member.refresh()).await.is_ok() {
            let is_unknown = |name: &&String| self.member.view().network_named(name).is_none();
            plan.remove.iter().filter(is_unknown).try_for_each(|name| remove(Path::new(FOLDER), name))?;
        }
        Ok(if is_settled { PERIOD } else { POLL_INTERVAL })
    }

    async fn wake(&mut self) {
        let mut changes = self.member.changes();

        while self.is_current() {
            let _ = timeout(POLL_INTERVAL, changed(&mut changes)).await;
        }
    }
}

impl<'a> FileKeeper<'a> {
    pub(super) fn new(daemon: &'a Daemon, member: &'a Member) -> Self {
        Self { daemon, member, networks: Vec::new(), modified: None, missing_since: BTreeMap::new() }
    }

    fn is_current(&self) -> bool {
        modified() == self.modified && self.member.view().networks.values().eq(&self.networks)
    }

    fn note_missing(&mut self, files: &NetworkFiles) {
        let before = std::mem::take(&mut self.missing_since);

        for network in &self.networks {
            if files.get(&network.name).is_some_and(Option::is_some) {
                self.missing_since.insert(network.id, None);
            } else if let Some(since) = before.get(&network.id) {
                self.missing_since.insert(network.id, since.or(Some(Instant::now())));
            }
        }
    }
}

/// Returns the names of podman's networks with Pontoon's driver.
pub(super) fn own_networks() -> BTreeSet<String> {
    read(Path::new(FOLDER)).into_iter().filter_map(|(name, file)| file.and(Some(name))).collect()
}

/// Returns the file of a network, if the daemon has written it.
pub(super) fn written_by_daemon(name: &str) -> Option<PodmanNetwork> {
    read_own(Path::new(FOLDER), name).filter(|file| file.id == own_id(name))
}

/// Removes all files with Pontoon's driver. Returns the failures.
pub(super) fn remove_all() -> Vec<String> {
    let failures = own_networks().into_iter().filter_map(|name| remove(Path::new(FOLDER), &name).err());
    failures.map(|error| format!("{}; {}", error.message, error.hint)).collect()
}

fn modified() -> Option<SystemTime> {
    fs::metadata(FOLDER).ok()?.modified().ok()
}

/// Returns the id in a file that the daemon writes. Podman draws the ids of its own files.
fn own_id(name: &str) -> String {
    hex::encode(Sha256::digest(format!("pontoon/{name}")))
}

fn path_of(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.json"))
}

fn read(folder: &Path) -> NetworkFiles {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned()));

    names.map(|name| (name.clone(), read_own(folder, &name))).collect()
}

/// Reads a file, if it is a plain file with Pontoon's driver.
fn read_own(folder: &Path, name: &str) -> Option<PodmanNetwork> {
    let path = path_of(folder, name);
    fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file)?;

    let network: PodmanNetwork = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    (network.is_ours() && network.name == name).then_some(network)
}

/// Adds a file, or replaces one of Pontoon. The file appears at once, and outlasts a power cut.
fn write(folder: &Path, mut network: PodmanNetwork) -> io::Result<()> {
    network.id = own_id(&network.name);
    let unfinished = folder.join(UNFINISHED);
    let path = path_of(folder, &network.name);

    // After a crash, the name can still be a link to the file of a network.
    let _ = fs::remove_file(&unfinished);
    create_folder(folder)?;
    let mut file = File::create_new(&unfinished)?;
    file.write_all(&serde_json::to_vec_pretty(&network)?)?;
    file.sync_all()?;

    if read_own(folder, &network.name).is_some() {
        fs::rename(&unfinished, path)?;
    } else {
        // Unlike a rename, a link replaces no file that podman has created meanwhile.
        let linked = fs::hard_link(&unfinished, path);
        fs::remove_file(&unfinished)?;
        linked.or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) })?;
    }

    // Podman's service reads the folder only if its time has changed, and the kernel's own stamps are coarse.
    let folder = File::open(folder)?;
    folder.set_modified(SystemTime::now())?;
    folder.sync_all()
}

/// Creates the missing folders for all users to read, whatever the daemon's umask is. A rootless podman fails if it
/// cannot look into /etc/containers.
fn create_folder(folder: &Path) -> io::Result<()> {
    let missing = Vec::from_iter(folder.ancestors().take_while(|path| !path.exists()));

    fs::create_dir_all(folder)?;
    missing.into_iter().try_for_each(|path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)))
}

fn remove(folder: &Path, name: &str) -> Result<(), DaemonError> {
    if read_own(folder, name).is_none() {
        return Ok(());
    }
    fs::remove_file(path_of(folder, name)).map_err(|error| failed("remove", name, &error))
}

fn failed(action: &str, name: &str, error: &io::Error) -> DaemonError {
    let message = format!("cannot {action} podman's file {FOLDER}/{name}.json: {error}");
    DaemonError::new(ErrorKind::OfEngine, message, "make the folder writable")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_foreign_file_is_neither_replaced_nor_removed() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path();
        let foreign = [("bridged", r#"{"name": "bridged", "driver": "bridge"}"#), ("damaged", "{")];
        for (name, text) in foreign {
            fs::write(path_of(folder, name), text).unwrap();
        }

        for name in ["app", "bridged", "damaged"] {
            write(folder, serde_json::from_value(json!({ "name": name, "driver": "pontoon" })).unwrap()).unwrap();
            assert_eq!(read(folder)[name].is_some(), name == "app");
            remove(folder, name).unwrap();
        }

        assert_eq!(fs::read_dir(folder).unwrap().count(), foreign.len());
        for (name, text) in foreign {
            assert_eq!(fs::read_to_string(path_of(folder, name)).unwrap(), text);
        }
    }
}
