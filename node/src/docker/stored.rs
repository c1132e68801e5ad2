//! The engine's own files. They name a starting container also at a boot, while the engine's API is closed. The files
//! are no stable interface, so each reader returns `None` for a form that it does not know.

use std::fs;
use std::path::{Path, PathBuf};

use memchr::memmem;
use pontoon_store::model::object::Labels;
use serde::Deserialize;

use super::listed::NetworkSettings;
use super::wire::none_is_empty;

/// File below the engine's folder that the engine keeps open, from before the first start of a container.
const OPEN_FILE: &str = "volumes/metadata.db";
/// Database with the sandboxes. Each is a JSON object that begins with its own id and its container's id.
const SANDBOXES: &str = "network/files/local-kv.db";
/// Length of the id of a container or a sandbox, in hexadecimal digits.
pub(super) const ID_LENGTH: usize = 64;
/// Text between the two ids of a sandbox.
const BETWEEN_IDS: &[u8] = br#"","Cid":""#;

/// The file `config.v2.json` of a container.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct StoredContainer {
    #[serde(rename = "ID")]
    pub(super) id: String,
    /// Name, behind a slash.
    pub(super) name: String,
    /// Id of the image.
    pub(super) image: String,
    pub(super) config: StoredConfig,
    network_settings: NetworkSettings,
}

/// The user's settings of a [`StoredContainer`].
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct StoredConfig {
    hostname: String,
    #[serde(default, deserialize_with = "none_is_empty")]
    pub(super) labels: Labels,
}

impl StoredContainer {
    /// Returns the aliases on a network, which the file has under its name or its id. A running container that joins a
    /// network has none there yet.
    pub(super) fn aliases(&self, keys: [&str; 2]) -> Vec<String> {
        let settings = keys.iter().find_map(|key| self.network_settings.networks.get(*key)?.as_ref());
        let given = settings.into_iter().flat_map(|settings| settings.aliases.iter().flatten());

        // The engine makes the host name an alias during the start.
        given.chain([&self.config.hostname]).cloned().collect()
    }

    /// Returns whether the container starts on a network. The user may have given the beginning of the network's id.
    pub(super) fn is_on(&self, name: &str, id: &str) -> bool {
        self.network_settings.networks.keys().any(|key| key == name || id.starts_with(key))
    }
}

/// Returns the folder of the engine with a process id. Blocks.
pub(super) fn folder_of(pid: i32) -> Option<PathBuf> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let mut open_files = fs::read_dir(process.join("fd")).ok()?.filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
    let file = open_files.find(|file| file.ends_with(OPEN_FILE))?;

    // The engine may have its own mounts.
    let folder = file.parent()?.parent()?.strip_prefix("/").ok()?;
    Some(process.join("root").join(folder))
}

/// Reads the container of a sandbox. The name of the sandbox's file `netns` is the beginning of its id. Blocks.
pub(super) fn container(folder: &Path, netns: &str) -> Option<StoredContainer> {
    let sandbox = Path::new(netns).file_name()?.to_str()?;

    // The engine can move the sandbox to an earlier page of the database during a read.
    let search = || container_id(&fs::read(folder.join(SANDBOXES)).ok()?, sandbox);
    container_with_id(folder, &search().or_else(search)?)
}

/// Reads a container. Blocks.
pub(super) fn container_with_id(folder: &Path, id: &str) -> Option<StoredContainer> {
    serde_json::from_slice(&fs::read(folder.join("containers").join(id).join("config.v2.json")).ok()?).ok()
}

/// Finds the container's id in the bytes of the database. The engine locks the database, so no library could open it.
/// A sandbox never changes its container, so an outdated page is as good as a current one.
fn container_id(database: &[u8], sandbox: &str) -> Option<String> {
    let beginning = format!(r#"{{"ID":"{sandbox}"#);

    memmem::find_iter(database, &beginning).find_map(|start| {
        let after_own_id = database.get(start + beginning.len() - sandbox.len() + ID_LENGTH..)?;
        let id = after_own_id.strip_prefix(BETWEEN_IDS)?.get(..ID_LENGTH)?;

        id.iter().all(u8::is_ascii_hexdigit).then(|| String::from_utf8_lossy(id).into_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_record_of_the_sandbox_names_its_container() {
        let record = |sandbox: &str, container: &str| format!(r#"{{"ID":"{sandbox:0<64}","Cid":"{container:0<64}"}}"#);
        let database = [record("aa", "11"), record("bb", "../.."), record("bb", "22")].join("\0\0");

        assert_eq!(container_id(database.as_bytes(), "bb00"), Some(format!("{:0<64}", "22")));
        assert_eq!(container_id(database.as_bytes(), "cc00"), None);
        for length in 0..database.len() - 2 {
            assert_eq!(container_id(&database.as_bytes()[..length], "bb00"), None);
        }
    }
}
