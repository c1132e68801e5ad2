//! The mounts of a container that can have data. Such a container has a [role](super::single) without any label.

use std::time::Duration;

use pontoon_model::object::Labels;
use pontoon_proto::value::switch;

use super::compose;
use super::labels::keys::REPLICAS_LABEL;

/// Key of a label that the daemon gives to a container with a writable volume. The value is the container's [`group`].
pub const DATA_LABEL: &str = "data.pontoon";
/// Key of a label with the paths of the named volumes, as JSON. The label stays on its host.
const LASTING_LABEL: &str = "lasting.pontoon";

/// Folders of a host with sockets, devices and the kernel's files.
const FOLDERS_WITHOUT_DATA: [&str; 5] = ["/run", "/var/run", "/dev", "/proc", "/sys"];
/// Files that users mount for the time zone, mostly without `:ro`.
const FILES_WITHOUT_DATA: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
/// Number of hexadecimal digits in the name of an anonymous volume.
const ANONYMOUS_NAME_LENGTH: usize = 64;

/// The source of a writable mount, on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountSource {
    /// Path on the host.
    pub path: String,
    /// `None`: the daemon does not see the path. Docker creates a missing folder only during the start.
    pub is_folder: Option<bool>,
    /// Birth time since the Unix epoch, if the file system has one.
    pub birth: Option<Duration>,
}

/// Returns whether a writable mount can have data. `kind`: the engine's type of the mount. `source`: its path on the host.
pub fn may_have_data(kind: &str, source: &str) -> bool {
    let is_within =
        |path: &&str| source.strip_prefix(*path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let is_of_system = || FOLDERS_WITHOUT_DATA.iter().chain(&FILES_WITHOUT_DATA).any(is_within);
    // Desktops mount their disks below /run/media.
    kind == "volume" || kind == "bind" && (!is_of_system() || is_within(&"/run/media"))
}

/// Returns the name that all copies of a container share: the Compose project and service, or else the container's name.
pub fn group(labels: &Labels, name: &str) -> String {
    compose::group(labels).unwrap_or_else(|| name.to_owned())
}

/// Adds the facts about its writable mounts to the labels of a container. A single file is mostly a configuration
/// without `:ro`, and does not count as a volume.
pub fn add_mounts(labels: &mut Labels, name: &str, sources: &[MountSource]) {
    let with_data: Vec<&MountSource> = sources.iter().filter(|source| source.is_folder != Some(false)).collect();
    if !with_data.is_empty() {
        add_mark(labels, name);
    }

    let lasting = with_data.into_iter().filter(|source| !is_anonymous(&source.path));
    let paths: Option<Vec<&String>> =
        lasting.map(|source| absence_is_deletion(source).then_some(&source.path)).collect();

    labels.remove(LASTING_LABEL);
    if let Some(text) = paths.and_then(|paths| serde_json::to_string(&paths).ok()) {
        labels.insert(LASTING_LABEL.to_owned(), text);
    }
}

/// Adds [`DATA_LABEL`] to the labels of a container with data, unless the container is a replica.
pub fn add_mark(labels: &mut Labels, name: &str) {
    if !is_replica(labels) {
        labels.insert(DATA_LABEL.to_owned(), group(labels, name));
    }
}

/// Returns the paths without which the data of a removed container is gone; `None` if no path can prove that.
pub(super) fn lasting_paths(labels: &Labels) -> Option<Vec<String>> {
    serde_json::from_str(labels.get(LASTING_LABEL)?).ok()
}

/// Returns whether the absence of a path would prove that the data is gone. That holds for a volume of the engine, but a
/// user can move or unmount a folder. At a boot, the daemon sees volumes only through the engine's process.
fn absence_is_deletion(source: &MountSource) -> bool {
    source.is_folder.is_some() && volume_name(&source.path).is_some() && !source.path.starts_with("/proc/")
}

/// Returns the name in a path such as `/var/lib/docker/volumes/NAME/_data`.
fn volume_name(path: &str) -> Option<&str> {
    path.strip_suffix("/_data")?.rsplit('/').next()
}

/// Returns whether a path is that of an anonymous volume. After a removal, no container gets such a volume again.
fn is_anonymous(path: &str) -> bool {
    let is_id = |name: &str| name.len() == ANONYMOUS_NAME_LENGTH && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    volume_name(path).is_some_and(is_id)
}

/// Returns whether the labels mark a container as one of several replicas, each with data of its own.
pub(super) fn is_replica(labels: &Labels) -> bool {
    labels.get(REPLICAS_LABEL).is_some_and(|value| switch(value) == Ok(true))
}
