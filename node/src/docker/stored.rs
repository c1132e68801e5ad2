//! The engine's own files. They name a starting container also at a boot, while the engine's API is closed. The files
//! are no stable interface, so each reader returns `None` for a form that it does not know.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipnet::IpNet;
use memchr::memmem;
use pontoon_rules::features::dns::StoredNetwork;
use pontoon_store::model::object::Labels;
use serde::Deserialize;
use serde_json::Value;

use super::listed::{Mount, NetworkSettings};
use super::wire::none_is_empty;
use crate::engine::{EngineFacts, EngineFiles};

/// File below the engine's folder that the engine keeps open, from before the first start of a container.
const OPEN_FILE: &str = "volumes/metadata.db";
/// Database with the sandboxes. Each is a JSON object that begins with its own id and its container's id.
const SANDBOXES: &str = "network/files/local-kv.db";
/// Configuration of an engine without the option `--config-file`.
const DEFAULT_CONFIG: &str = "/etc/docker/daemon.json";
/// File with the id of the engine's process.
const PID_FILE: &str = "/run/docker.pid";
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
    /// Mounts by their paths in the container.
    #[serde(default, deserialize_with = "none_is_empty")]
    mount_points: BTreeMap<String, Mount>,
}

/// The user's settings of a [`StoredContainer`].
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct StoredConfig {
    hostname: String,
    /// Name of the image.
    #[serde(default)]
    pub(super) image: String,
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

    /// Returns the container's networks, each by its name or its id.
    pub(super) fn networks(&self) -> impl Iterator<Item = &String> {
        self.network_settings.networks.keys()
    }

    /// Returns the host's paths of the volumes to which the container can write data. `folder` is that of the engine.
    pub(super) fn data_sources(&self, folder: &Path) -> Vec<PathBuf> {
        let path = |mount: &Mount| match mount.source.as_str() {
            "" => folder.join("volumes").join(&mount.name).join("_data"),
            source => source.into(),
        };
        self.mount_points.values().filter(|mount| mount.has_data()).map(path).collect()
    }

    /// Returns whether the container has a name or an alias on a network, which is a name or the beginning of an id.
    fn is_called(&self, network: &str, name: &str) -> bool {
        let mut keys = self.network_settings.networks.iter().filter_map(|(key, settings)| {
            let has_id = settings.as_ref().is_some_and(|settings| settings.network_id.starts_with(network));
            (key == network || has_id).then_some(key)
        });
        let Some(key) = keys.next() else { return false };

        self.name.trim_start_matches('/').eq_ignore_ascii_case(name)
            || self.aliases([key, key]).iter().any(|alias| alias.eq_ignore_ascii_case(name))
    }

    /// Returns whether the container starts on a network. The user may have given the beginning of the network's id.
    pub(super) fn is_on(&self, name: &str, id: &str) -> bool {
        self.network_settings.networks.keys().any(|key| key == name || id.starts_with(key))
    }
}

/// The files of a running engine.
#[derive(Debug)]
pub(super) struct StoredEngine {
    facts: Arc<EngineFacts>,
    /// Id of the engine's process, or 1 if systemd has opened the engine's socket.
    process: i32,
}

impl StoredEngine {
    /// Gives the features access to the files of the engine with this process id.
    pub(super) fn publish(facts: &Arc<EngineFacts>, process: i32) {
        *facts.files.lock() = Some(Arc::new(Self { facts: facts.clone(), process }));
    }

    fn process(&self) -> i32 {
        let recorded = || fs::read_to_string(PID_FILE).ok()?.trim().parse().ok();
        if self.process == 1 { recorded().unwrap_or(1) } else { self.process }
    }

    fn container_file(&self, container: &str, name: &str) -> Option<Value> {
        let read = |folder: PathBuf| read_json(folder.join("containers").join(container).join(name));
        let known_folder = self.facts.root.lock().clone();
        known_folder.and_then(read).or_else(|| read(folder_of(self.process())?))
    }

    /// Returns the engine's own name servers. The engine takes them from its arguments or from its file, never from both.
    fn default_servers(&self) -> Vec<String> {
        let process = self.process();
        let arguments = fs::read_to_string(format!("/proc/{process}/cmdline")).unwrap_or_default();
        let path = option_values(&arguments, "--config-file").pop().unwrap_or(DEFAULT_CONFIG);
        let start = if path.starts_with('/') { "root" } else { "cwd" };
        let config = read_json(format!("/proc/{process}/{start}/{path}")).or_else(|| read_json(path));

        let given = option_values(&arguments, "--dns").into_iter().flat_map(|list| list.split(','));
        given.map(str::to_owned).chain(texts_in(&config.unwrap_or_default()["dns"])).collect()
    }
}

impl EngineFiles for StoredEngine {
    fn name_servers(&self, container: &str) -> Option<Vec<String>> {
        let own = texts_in(&self.container_file(container, "hostconfig.json")?["Dns"]);
        Some(if own.is_empty() { self.default_servers() } else { own })
    }

    fn extra_hosts(&self, container: &str) -> Option<Vec<String>> {
        Some(Vec::deserialize(&self.container_file(container, "hostconfig.json")?["ExtraHosts"]).unwrap_or_default())
    }

    fn addresses(&self, container: &str, network: &str) -> Vec<IpAddr> {
        let stored = self.container_file(container, "config.v2.json").unwrap_or_default();
        let settings = &stored["NetworkSettings"]["Networks"][network];
        ["IPAddress", "GlobalIPv6Address"].iter().filter_map(|key| settings[key].as_str()?.parse().ok()).collect()
    }

    fn networks(&self, container: &str) -> Option<Vec<StoredNetwork>> {
        let stored = StoredContainer::deserialize(self.container_file(container, "config.v2.json")?).ok()?;
        let networks = stored.network_settings.networks.into_iter();
        Some(networks.map(|(key, settings)| settings.unwrap_or_default().for_names(key)).collect())
    }

    fn has_name(&self, network: &str, name: &str) -> Option<bool> {
        let search = |folder: PathBuf| {
            let ids = fs::read_dir(folder.join("containers")).ok()?.flatten().map(|entry| entry.file_name());
            // A container without a file is being created or removed.
            let mut containers = ids.filter_map(|id| container_with_id(&folder, id.to_str()?));
            Some(containers.any(|container| container.is_called(network, name)))
        };
        let known_folder = self.facts.root.lock().clone();
        known_folder.and_then(search).or_else(|| search(folder_of(self.process())?))
    }

    fn gateway_priorities(&self, container: &str) -> Option<BTreeMap<String, i64>> {
        let stored = self.container_file(container, "config.v2.json")?;
        let networks = stored["NetworkSettings"]["Networks"].as_object()?.iter();
        Some(networks.map(|(key, own)| (key.clone(), own["GwPriority"].as_i64().unwrap_or_default())).collect())
    }

    fn is_network_admin(&self, container: &str) -> Option<bool> {
        let stored = self.container_file(container, "hostconfig.json")?;
        let mut added = stored["CapAdd"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let is_admin = |name: &str| ["NET_ADMIN", "CAP_NET_ADMIN", "ALL"].contains(&name.to_uppercase().as_str());

        Some(stored["Privileged"] == true || added.any(is_admin))
    }
}

fn read_json(path: impl AsRef<Path>) -> Option<Value> {
    parse_json(&fs::read(path).ok()?)
}

/// Parses a file as the engine does. Editors of Windows write a byte order mark, which also tells the encoding.
fn parse_json(bytes: &[u8]) -> Option<Value> {
    let of_utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = Vec::from_iter(rest.as_chunks().0.iter().copied().map(unit));
        serde_json::from_str(&String::from_utf16_lossy(&units)).ok()
    };

    match bytes {
        [0xff, 0xfe, rest @ ..] => of_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => of_utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => serde_json::from_slice(rest).ok(),
    }
}

fn texts_in(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Returns the values of an option. A zero byte ends each argument.
fn option_values<'a>(arguments: &'a str, option: &str) -> Vec<&'a str> {
    let pairs = arguments.split('\0').zip(arguments.split('\0').skip(1));
    let values = pairs.filter_map(|(word, next)| match word.strip_prefix(option)? {
        "" => Some(next),
        rest => rest.strip_prefix('='),
    });
    values.collect()
}

/// Returns the folder of the engine with a process id. Blocks.
pub(crate) fn folder_of(pid: i32) -> Option<PathBuf> {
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

/// Returns whether the engine has mounted a container's root. Knows only the storage driver `overlay2`, which has the
/// folder `merged` only during a mount. Blocks.
pub(super) fn is_mounted(folder: &Path, id: &str) -> bool {
    let layer = fs::read_to_string(folder.join("image/overlay2/layerdb/mounts").join(id).join("mount-id"));
    layer.is_ok_and(|layer| folder.join("overlay2").join(layer).join("merged").is_dir())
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

/// The interface of a sandbox on the gateway bridge.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GatewayInterface {
    /// Name of the interface until the engine moves it into the sandbox.
    pub(crate) src_name: String,
    pub(crate) mac: String,
    pub(crate) addr: IpNet,
    pub(crate) addrv6: Option<IpNet>,
}

/// Reads the gateway interface of the sandbox with the file `netns`. Blocks.
pub(crate) fn gateway_interface(folder: &Path, netns: &str) -> Option<GatewayInterface> {
    let sandbox = Path::new(netns).file_name()?.to_str()?;

    // A read during a write could join the parts of two records.
    let search = || find_gateway_interface(&fs::read(folder.join(SANDBOXES)).ok()?, sandbox);
    search().filter(|found| search().as_ref() == Some(found))
}

/// An endpoint is a JSON object with sorted keys. The keys before `ep_iface` depend on the version.
fn find_gateway_interface(database: &[u8], sandbox: &str) -> Option<GatewayInterface> {
    #[derive(Deserialize)]
    struct StoredEndpoint {
        ep_iface: GatewayInterface,
        name: String,
        sandbox: String,
    }

    let owner = format!(r#""sandbox":"{sandbox}"#);
    memmem::find_iter(database, &owner).find_map(|position| {
        let start = memmem::rfind(&database[..position], br#""ep_iface":"#)?;
        let mut record = serde_json::Deserializer::from_reader(b"{".as_slice().chain(&database[start..]));

        let found = StoredEndpoint::deserialize(&mut record).ok()?;
        (found.name.strip_prefix("gateway_") == Some(sandbox) && found.sandbox.starts_with(sandbox))
            .then_some(found.ep_iface)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_record_of_the_sandbox_names_its_gateway_interface() {
        let record = |name: &str, sandbox: &str| {
            let interface = format!(r#"{{"addr":"172.18.0.2/16","mac":"02:42:ac:12:00:02","srcName":"{name}"}}"#);
            format!(r#"{{"anonymous":true,"ep_iface":{interface},"name":"{name}","sandbox":"{sandbox:0<64}"}}"#)
        };
        let database = [record("gateway_aa00", "aa"), record("web", "bb"), record("gateway_bb00", "bb")].join("\0\0");

        assert_eq!(find_gateway_interface(database.as_bytes(), "bb00").unwrap().src_name, "gateway_bb00");
        for length in 0..database.len() {
            assert_eq!(find_gateway_interface(&database.as_bytes()[..length], "bb00"), None);
        }
    }

    #[test]
    fn a_container_is_mounted_while_its_layer_has_a_merged_folder() {
        let engine = tempfile::tempdir().unwrap();
        let record = engine.path().join("image/overlay2/layerdb/mounts/web");
        fs::create_dir_all(&record).unwrap();
        fs::write(record.join("mount-id"), "layer").unwrap();

        fs::create_dir_all(engine.path().join("overlay2/layer/diff")).unwrap();
        assert!(!is_mounted(engine.path(), "web"));

        fs::create_dir(engine.path().join("overlay2/layer/merged")).unwrap();
        assert!(is_mounted(engine.path(), "web") && !is_mounted(engine.path(), "db"));
    }

    #[test]
    fn a_byte_order_mark_tells_the_encoding_of_a_file() {
        let text = "\u{feff}{\"dns\": [\"192.0.2.1\"]}";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(bytes));

        for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(texts_in(&parse_json(&bytes).unwrap()["dns"]), ["192.0.2.1"]);
        }
    }

    #[test]
    fn an_option_has_its_value_in_the_same_argument_or_in_the_next() {
        assert_eq!(option_values("dockerd\0--dns\0a\0--dns-search=b\0--dns=c\0", "--dns"), ["a", "c"]);
    }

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
