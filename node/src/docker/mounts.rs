//! The mounts of running containers: those of the discovery socket, for `pontoon doctor`, and the volumes with data.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use futures::future::join_all;
use pontoon_rules::containers::single;
use pontoon_rules::containers::volumes::{self, MountSource};
use pontoon_rules::diagnosis::doctor::{Inode, SocketMount};
use pontoon_store::model::object::Labels;
use pontoon_store::rt::{spawn_blocking, timeout};
use serde::Deserialize;

use super::api::Api;

/// Maximum number of symbolic links in a path, as in Linux (path_resolution(7)).
const MAX_LINKS: usize = 40;
/// Maximum number of folders in volumes that count as empty.
const MAX_EMPTY_FOLDERS: usize = 64;
/// Maximum time for a look at the sources of mounts. A network file system can hang.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Entry of the engine's list of containers.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct MountingContainer {
    id: String,
    mounts: Option<Vec<Mount>>,
}

/// Mount of a container.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Mount {
    /// Path on the host.
    source: PathBuf,
    /// Path in the container.
    destination: PathBuf,
}

/// Returns the mounts of `socket` and of its folder. Omits the containers that the engine does not describe, or that
/// end meanwhile. `socket` must have no symbolic link in its folder.
pub(super) async fn of_socket(engine: &Path, socket: &Path) -> Vec<SocketMount> {
    let api = Api::new(engine);
    let running: Vec<MountingContainer> = api.get("/containers/json").await.unwrap_or_default();

    let mut examinations = Vec::new();
    for container in &running {
        for mount in container.mounts.iter().flatten() {
            if is_socket_mount(&mount.source, socket) {
                examinations.push(examine(&api, &container.id, mount, socket));
            }
        }
    }
    join_all(examinations).await.into_iter().flatten().collect()
}

/// Looks at the sources of mounts. A source that does not answer in time counts as invisible.
pub(crate) async fn sources(paths: Vec<PathBuf>) -> Vec<MountSource> {
    let paths: Vec<String> = paths.iter().map(|path| path.to_string_lossy().into_owned()).collect();
    let invisible: Vec<MountSource> =
        paths.iter().map(|path| MountSource { path: path.clone(), is_folder: None, birth: None }).collect();
    if paths.is_empty() {
        return invisible;
    }

    let read = move || paths.into_iter().map(source).collect();
    timeout(SOURCE_TIMEOUT, spawn_blocking(read)).await.ok().and_then(Result::ok).unwrap_or(invisible)
}

fn source(path: String) -> MountSource {
    let found = fs::metadata(&path).ok();
    let birth = found.as_ref().and_then(|found| found.created().ok()?.duration_since(UNIX_EPOCH).ok());

    MountSource { path, is_folder: found.map(|found| found.is_dir()), birth }
}

/// Adds the facts that decide on a container's role to its labels. `image` is the name of the image.
pub(super) async fn add_facts(
    labels: &mut Labels,
    name: &str,
    image: &str,
    networks: impl Iterator<Item = String>,
    paths: Vec<PathBuf>,
) {
    let sources = sources(paths).await;

    volumes::add_mounts(labels, name, &sources);
    single::add_volumes(labels, &sources);
    single::add_networks(labels, networks);
    single::add_image(labels, image);
}

/// Returns whether the sources of mounts have only folders in them. An image can bring folders into a new volume.
pub(super) async fn are_empty(sources: Vec<PathBuf>) -> bool {
    let search = move || {
        let mut unseen = sources;
        for _ in 0..MAX_EMPTY_FOLDERS {
            let Some(path) = unseen.pop() else { return true };
            let Ok(entries) = fs::read_dir(path) else { return false };
            unseen.extend(entries.flatten().take(MAX_EMPTY_FOLDERS).map(|entry| entry.path()));
        }
        false
    };
    matches!(timeout(SOURCE_TIMEOUT, spawn_blocking(search)).await, Ok(Ok(true)))
}

/// Returns whether a mount's source is the socket, or its folder.
pub(crate) fn is_socket_mount(source: &Path, socket: &Path) -> bool {
    socket.ancestors().take(2).any(|path| is_same_path(source, path))
}

/// Returns whether a mount's source is `path`, also behind a link such as `/var/run`.
fn is_same_path(source: &Path, path: &Path) -> bool {
    // The names come first: the source of another mount may be on a network file system that hangs.
    source.file_name() == path.file_name() && resolved(source) == resolved(path)
}

/// Returns the path with the links of its folder resolved: `/var/run` is `/run`.
pub(super) fn resolved(path: &Path) -> PathBuf {
    let folder = path.parent().and_then(|folder| folder.canonicalize().ok());
    match (folder, path.file_name()) {
        (Some(folder), Some(name)) => folder.join(name),
        _ => path.to_owned(),
    }
}

/// Reads the two ends of a container's mount: in the container, and on the host.
async fn examine(api: &Api, id: &str, mount: &Mount, socket: &Path) -> Option<SocketMount> {
    let inspection: serde_json::Value = api.get(&format!("/containers/{id}/json")).await.ok()?;
    let pid = inspection["State"]["Pid"].as_u64()?;
    let root = PathBuf::from(format!("/proc/{pid}/root"));

    Some(SocketMount {
        container: inspection["Name"].as_str()?.trim_start_matches('/').to_owned(),
        of_folder: resolved(&mount.source) != socket,
        mounted: inode(&resolve_in(&root, &mount.destination)?)?,
        present: inode(&mount.source),
    })
}

fn inode(path: &Path) -> Option<Inode> {
    let found = fs::metadata(path).ok()?;
    Some(Inode { device: found.dev(), number: found.ino(), is_folder: found.is_dir() })
}

/// Returns the host's path for a path of a container with this root. `None`: the path has too many links.
///
/// Many images link `/var/run` to `/run`, and the kernel would follow such a link to the host's `/run`. openat2(2) can
/// prevent that, but the unit's `RestrictSUIDSGID=` forbids the call.
fn resolve_in(root: &Path, path: &Path) -> Option<PathBuf> {
    let mut done = PathBuf::new();
    let mut rest = path.to_owned();
    let mut links = 0;

    while links <= MAX_LINKS {
        let mut components = rest.components();
        let Some(first) = components.next() else { return Some(root.join(done)) };
        let mut next = components.as_path().to_owned();

        match first {
            Component::RootDir => done.clear(),
            Component::ParentDir => _ = done.pop(),
            Component::CurDir | Component::Prefix(_) => {}
            Component::Normal(name) => match fs::read_link(root.join(&done).join(name)) {
                Ok(target) => {
                    links += 1;
                    next = target.join(next);
                }
                Err(_) => done.push(name),
            },
        }
        rest = next;
    }
    None
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_of_a_container_stay_below_its_root() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        fs::create_dir(root.join("var")).unwrap();
        for (link, target) in
            [("absolute", "/run"), ("relative", "../run"), ("above", "../../../run"), ("loop", "loop")]
        {
            symlink(target, root.join("var").join(link)).unwrap();
        }

        for path in ["/run/d.sock", "/var/absolute/d.sock", "/var/relative/d.sock", "/var/above/./d.sock"] {
            assert_eq!(resolve_in(root, Path::new(path)), Some(root.join("run/d.sock")), "{path}");
        }
        assert_eq!(resolve_in(root, Path::new("/var/loop/d.sock")), None);
    }
}
