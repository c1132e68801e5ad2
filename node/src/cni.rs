//! The adapter for the engines that use CNI. The daemon writes no CNI file: `ctr` takes the first file of the folder,
//! so a file of Pontoon could replace the default network of a host.
//!
//! - `containerd`: reads containerd's records
//! - `image`: finds the labels in the documents of an image
//! - `inherited`: remembers these labels for a container's later starts
//! - `names`: the chosen name servers and host entries

mod containerd;
mod image;
mod inherited;
mod names;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_store::model::object::Labels;
use serde_json::Value;
use tokio::time::timeout;
use tonic::Status;

use self::containerd::{Container, Namespace};
pub(crate) use self::names::add_servers;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::runtime::Described;

/// Usual folders of CNI's plugins. packaging/cni-links.sh has the same list.
const PLUGIN_FOLDERS: [&str; 5] =
    ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni", "/usr/local/lib/cni", "/usr/local/libexec/cni"];
/// Usual folders of CNI files: containerd's, and Nomad's.
const FILE_FOLDERS: [&str; 2] = ["/etc/cni/net.d", "/opt/cni/config"];
/// Name of the plugin's link, and so the plugin's `type`.
const PLUGIN: &str = "pontoon";

/// Maximum time for the record of a container, and again for the labels of the image.
const CONTAINERD_TIMEOUT: Duration = Duration::from_secs(3);
/// Label and annotation with the value of `nerdctl run --name`.
const NERDCTL_NAME: &str = "nerdctl/name";

/// Settings of a chained plugin that would fail, or that the reconcile loop would undo.
#[derive(Debug, PartialEq, Eq)]
struct ChainConflict {
    plugin: &'static str,
    keys: &'static [&'static str],
    why: &'static str,
    cure: &'static str,
}

const CHAIN_CONFLICTS: &[ChainConflict] = &[
    ChainConflict {
        plugin: "tuning",
        keys: &["mac", "mtu"],
        why: "the other hosts must know the MAC and the MTU",
        cure: "remove both keys; use MAC in CNI_ARGS, and the MTU of the network",
    },
    ChainConflict {
        plugin: "bandwidth",
        keys: &["ingressRate", "egressRate"],
        why: "the interface has no peer in the host's namespace",
        cure: "remove that plugin from the file",
    },
];

impl ChainConflict {
    fn is_in(&self, file: &Value) -> bool {
        let mut plugins = file["plugins"].as_array().into_iter().flatten();
        plugins.any(|plugin| plugin["type"] == self.plugin && self.keys.iter().any(|key| !plugin[key].is_null()))
    }
}

/// A CNI file that names the plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NetworkFile {
    pub(crate) path: PathBuf,
    /// Name of Pontoon's network.
    pub(crate) network: String,
    /// True with the capability `portMappings`. Without the capability, an engine drops all ports in silence.
    pub(crate) gets_ports: bool,
    /// A setting of a chained plugin that cannot work.
    conflict: Option<&'static ChainConflict>,
}

/// Returns the folders that [`is_set_up`] reads.
pub(crate) fn folders() -> Vec<&'static str> {
    [&PLUGIN_FOLDERS[..], &FILE_FOLDERS].concat()
}

/// Returns whether an engine of this host can use the plugin.
pub(crate) fn is_set_up() -> bool {
    !network_files().is_empty() && has_link()
}

/// Returns whether a usual folder has the plugin.
pub(crate) fn has_link() -> bool {
    PLUGIN_FOLDERS.iter().any(|folder| Path::new(folder).join(PLUGIN).exists())
}

/// Returns the files in the usual folders that name the plugin.
pub(crate) fn network_files() -> Vec<NetworkFile> {
    let entries = FILE_FOLDERS.iter().filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
    entries.filter_map(|entry| NetworkFile::read(entry.path())).collect()
}

/// Refuses a start if each file of the network chains a setting that cannot work. A plugin sees only its own part of
/// the file, and the call does not name the file.
fn check_chain(files: &[NetworkFile], network: &str) -> Result<(), DaemonError> {
    let best = files.iter().filter(|file| file.network == network).min_by_key(|file| file.conflict.is_some());
    let Some(NetworkFile { path, conflict: Some(conflict), .. }) = best else { return Ok(()) };

    let message = format!("{} cannot chain these settings of {}: {}", path.display(), conflict.plugin, conflict.why);
    Err(DaemonError::new(ErrorKind::OfEngine, message, conflict.cure))
}

impl NetworkFile {
    fn read(path: PathBuf) -> Option<Self> {
        if !matches!(path.extension()?.to_str()?, "conf" | "conflist" | "json") || !path.is_file() {
            return None;
        }

        let file: Value = serde_json::from_slice(&fs::read(&path).ok()?).ok()?;
        let mut plugins = file["plugins"].as_array().into_iter().flatten().chain([&file]);
        let plugin = plugins.find(|plugin| plugin["type"] == PLUGIN)?;

        let network = plugin["network"].as_str().or(file["name"].as_str()).unwrap_or_default().to_owned();
        let conflict = CHAIN_CONFLICTS.iter().find(|conflict| conflict.is_in(&file));
        Some(Self { path, network, conflict, gets_ports: plugin["capabilities"]["portMappings"] == true })
    }
}

/// Returns the names and labels from containerd's record, or the default for the container of another engine.
pub(crate) async fn describe(member: &Member, id: &str, network: &str) -> Result<Described, DaemonError> {
    check_chain(&network_files(), network)?;

    // Nomad's jobs must not depend on a containerd beside them.
    if is_uuid(id) {
        return Ok(Described::default());
    }

    // No later call would bring the labels, and a database would then ignore `pontoon.single`.
    let found = limited(Namespace::find(id)).await.map_err(|status| {
        let message = format!("cannot read the labels of container {id:?}: {}", status.message());
        DaemonError::new(ErrorKind::Busy, message, "see ctr containers ls, and start the container again")
    })?;
    let Some((namespace, container)) = found else { return Ok(Described::default()) };

    if !ContainerLabels::concern_pontoon(&container.labels) {
        let inherited = limited(namespace.inherited_labels(&container)).await;
        return Ok(described(container, inherited.ok().as_ref()));
    }

    let folder = member.containers.records.folder().with_file_name("inherited");
    let inherited = inherited::labels(folder, id, &namespace, &container).await.map_err(|status| {
        let message = format!("cannot tell the labels of container {id:?} from its image's: {}", status.message());
        DaemonError::new(ErrorKind::OfEngine, message, "create the container again")
    })?;
    Ok(described(container, Some(&inherited)))
}

fn is_uuid(id: &str) -> bool {
    id.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && id.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

async fn limited<T>(request: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(CONTAINERD_TIMEOUT, request).await.map_err(|_| Status::deadline_exceeded("containerd does not answer"))?
}

/// Describes a container. The labels of the image give no name, because a policy can trust a name.
fn described(container: Container, image_labels: Option<&Labels>) -> Described {
    let spec: Value = container.spec.and_then(|spec| serde_json::from_slice(&spec.value).ok()).unwrap_or_default();
    let mut record = ContainerRecord::new(container.labels, container.image, image_labels);
    names::add_options(&mut record, &spec["annotations"]);

    let is_own = |key: &str| !record.inherited.iter().any(|inherited| inherited == key);
    let labelled_name = record.labels.get(NERDCTL_NAME).filter(|_| is_own(NERDCTL_NAME)).cloned();
    let mut take = |key: &str| is_own(key).then(|| record.labels.remove(key)).flatten();
    let chosen_name = take("pontoon.name");
    let chosen_aliases = take("pontoon.aliases").unwrap_or_default();

    let names = [chosen_name.as_deref(), labelled_name.as_deref(), spec["annotations"][NERDCTL_NAME].as_str()];
    let name = names.into_iter().flatten().map(str::trim).find(|name| !name.is_empty()).unwrap_or(&container.id);
    let aliases = chosen_aliases.split(',').chain(spec["hostname"].as_str()).flat_map(str::split_whitespace);

    Described {
        name: Some(name.to_owned()),
        aliases: aliases.map(str::to_owned).collect(),
        record,
        ..Described::default()
    }
}

#[cfg(test)]
mod tests {
    use super::containerd::Spec;
    use super::*;

    #[test]
    fn only_a_file_with_the_plugin_counts() {
        let folder = tempfile::tempdir().unwrap();
        let list = r#"{"name": "app", "plugins": [{"type": "pontoon", "capabilities": {"portMappings": true}}]}"#;

        for (name, text, expected) in [
            ("a.conflist", list, Some(("app", true))),
            ("a.conflist.old", list, None),
            ("b.conf", r#"{"name": "b", "type": "pontoon", "network": "my net"}"#, Some(("my net", false))),
            ("c.conf", r#"{"name": "pontoon", "type": "bridge"}"#, None),
            ("d.json", "[", None),
        ] {
            fs::write(folder.path().join(name), text).unwrap();
            let file = NetworkFile::read(folder.path().join(name));
            assert_eq!(file.as_ref().map(|file| (file.network.as_str(), file.gets_ports)), expected, "{name}");
        }
    }

    #[test]
    fn a_chained_setting_that_cannot_work_fails_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let chain = |plugin: &str| {
            let path = folder.path().join("app.conflist");
            fs::write(&path, format!(r#"{{"name": "app", "plugins": [{{"type": "pontoon"}}, {plugin}]}}"#)).unwrap();
            NetworkFile::read(path).unwrap()
        };
        let files = [chain(r#"{"type": "tuning", "mtu": 1300}"#), chain(r#"{"type": "tuning", "sysctl": {}}"#)];

        assert!(check_chain(&files[..1], "app").unwrap_err().message.contains("settings of tuning"));
        check_chain(&files[..1], "other").unwrap();
        check_chain(&files, "app").unwrap();
    }

    #[test]
    fn an_image_names_no_container() {
        let labels =
            Labels::from([(NERDCTL_NAME, "db"), ("pontoon.aliases", "a, b")].map(|(k, v)| (k.into(), v.into())));
        let names = |spec: &str, image_labels: Option<&Labels>| {
            let spec = Some(Spec { value: spec.into() });
            let container = Container { id: "c1".into(), labels: labels.clone(), spec, ..Container::default() };
            let found = described(container, image_labels);
            Vec::from_iter(found.name.into_iter().chain(found.aliases))
        };

        assert_eq!(names(r#"{"hostname": "box"}"#, Some(&Labels::new())), ["db", "a", "b", "box"]);
        assert_eq!(names(r#"{"hostname": ""}"#, Some(&labels)), ["c1"]);
        assert_eq!(names("", None), ["c1"]);
        assert_eq!(names(r#"{"annotations": {"nerdctl/name": "web"}}"#, None), ["web"]);
    }
}
