//! The mounts of a container that can have data. Such a container has a [role](super::single) without any label.

use std::path::{Path, PathBuf};
use std::time::Duration;

use pontoon_model::object::Labels;
use pontoon_proto::value::switch;

use super::labels::keys::REPLICAS_LABEL;
use super::{compose, generated};

/// Key of a label that the daemon gives to a container with a writable volume. The value is the container's [`group`].
pub const DATA_LABEL: &str = "data.pontoon";
/// Key of a label with the paths of the mounts that outlast the container, as JSON. The label stays on its host.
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
    pub path: PathBuf,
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
    if sources.iter().any(|source| source.is_folder != Some(false)) {
        add_mark(labels, name);
    }

    // A path that the daemon cannot see would later pass for a deleted volume. So would a path through the engine's
    // process, which the daemon uses at a boot.
    let is_visible = |source: &MountSource| source.is_folder.is_some() && !source.path.starts_with("/proc");
    let lasting = sources.iter().filter(|source| !is_anonymous(&source.path));
    let paths: Option<Vec<&Path>> = lasting.map(|source| is_visible(source).then_some(&*source.path)).collect();

    labels.remove(LASTING_LABEL);
    if let Some(text) = paths.and_then(|paths| serde_json::to_string(&paths).ok()) {
        labels.insert(LASTING_LABEL.to_owned(), text);
    }
}

/// Adds [`DATA_LABEL`] to the labels of a container with data, unless the container is a replica or can have no copy.
pub fn add_mark(labels: &mut Labels, name: &str) {
    if !is_replica(labels) && !generated::is_random(name) {
        labels.insert(DATA_LABEL.to_owned(), group(labels, name));
    }
}

/// Returns the paths at which the data of a container outlasts the container; `None` if they are unknown.
pub(super) fn lasting_paths(labels: &Labels) -> Option<Vec<PathBuf>> {
    serde_json::from_str(labels.get(LASTING_LABEL)?).ok()
}

/// Returns whether a path is `…/volumes/ID/_data`. No later container gets such a volume, unless it is recreated.
fn is_anonymous(path: &Path) -> bool {
    let name = path.parent().and_then(Path::file_name).unwrap_or_default().as_encoded_bytes();
    path.ends_with("_data") && name.len() == ANONYMOUS_NAME_LENGTH && name.iter().all(u8::is_ascii_hexdigit)
}

/// Returns whether the labels mark a container as one of several replicas, each with data of its own.
pub(super) fn is_replica(labels: &Labels) -> bool {
    labels.get(REPLICAS_LABEL).is_some_and(|value| switch(value) == Ok(true))
}
