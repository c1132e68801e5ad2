//! The adapter for the engines that use CNI. The daemon writes no CNI file: `ctr` takes the first file of the folder,
//! so a file of Pontoon could replace the default network of a host.
//!
//! - `chain`: the chained plugins that cannot work
//! - `containerd`: reads containerd's records
//! - `image`: finds the labels in the documents of an image
//! - `inherited`: remembers these labels for a container's later starts
//! - `names`: the chosen name servers and host entries

mod chain;
mod containerd;
mod image;
mod inherited;
mod names;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_rules::diagnosis::doctor::{self, Check, CniSurvey, Finding, Severity};
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::engine::nerdctl::{self, NAME_LABEL as NERDCTL_NAME};
use pontoon_store::model::object::Labels;
use pontoon_store::model::state::State;
use serde_json::Value;
use tokio::time::timeout;
use tonic::Status;

use self::chain::{ChainConflict, field};
use self::containerd::{Container, Namespace};
pub(crate) use self::names::add_servers;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::member::warnings::{coded, found};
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

/// A CNI file that names the plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NetworkFile {
    pub(crate) path: PathBuf,
    /// Name of Pontoon's network.
    pub(crate) network: String,
    /// True with the capability `portMappings`. Without the capability, an engine drops all ports in silence.
    pub(crate) gets_ports: bool,
    /// The settings of chained plugins that cannot work.
    conflicts: Vec<&'static ChainConflict>,
    /// The conflict that fails a start.
    refusal: Option<&'static ChainConflict>,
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
fn has_link() -> bool {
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
    let best = files.iter().filter(|file| file.network == network).min_by_key(|file| file.refusal.is_some());
    let Some(file @ NetworkFile { refusal: Some(conflict), .. }) = best else { return Ok(()) };

    Err(DaemonError::new(ErrorKind::OfEngine, file.evidence(conflict), conflict.cure))
}

/// Returns the warnings about the CNI files, and about the names of nerdctl's containers.
pub(crate) fn warnings(member: &Member, state: &State) -> Vec<Warning> {
    if !member.containers.has_runtime.initialized() {
        return Vec::new();
    }

    let files = network_files();
    let hidden = nerdctl::hosts_notices(state, member.node(), &member.containers.records.all());
    found(Code::CniChain, files.iter().flat_map(NetworkFile::chain_findings))
        .chain(coded(Code::NameHidden, hidden))
        .collect()
}

impl NetworkFile {
    fn read(path: PathBuf) -> Option<Self> {
        if !matches!(path.extension()?.to_str()?, "conf" | "conflist" | "json") || !path.is_file() {
            return None;
        }

        let file: Value = serde_json::from_slice(&fs::read(&path).ok()?).ok()?;
        let plugins = file["plugins"].as_array().map_or(&[][..], Vec::as_slice);
        let plugin = plugins.iter().chain([&file]).find(|plugin| field(plugin, "type") == PLUGIN)?;

        Some(Self {
            path,
            network: field(plugin, "network").as_str().or(field(&file, "name").as_str()).unwrap_or_default().to_owned(),
            gets_ports: chain::gets_ports(plugin),
            conflicts: chain::conflicts(plugins),
            refusal: chain::refusal(plugins),
        })
    }

    /// Returns the findings of `pontoon doctor`. `state` is `None` outside a cluster.
    pub(crate) fn findings(&self, state: Option<&State>) -> Vec<Finding> {
        let survey = CniSurvey {
            path: self.path.display().to_string(),
            network: self.network.clone(),
            gets_ports: self.gets_ports,
            has_link: has_link(),
        };

        let own =
            Some(doctor::cni(&survey, state)).filter(|own| own.level != Severity::Ok || self.conflicts.is_empty());
        self.chain_findings().chain(own).collect()
    }

    fn chain_findings(&self) -> impl Iterator<Item = Finding> {
        self.conflicts.iter().map(|conflict| {
            if self.refusal == Some(conflict) {
                Finding::failure(Check::Driver, self.evidence(conflict), conflict.cure)
            } else {
                Finding::warning(Check::Driver, self.evidence(conflict), conflict.cure)
            }
        })
    }

    fn evidence(&self, ChainConflict { plugin, why, .. }: &ChainConflict) -> String {
        format!("{} cannot chain these settings of {plugin}: {why}", self.path.display())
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
            (
                "b.json",
                r#"{"Name": "b", "Type": "pontoon", "Capabilities": {"portMappings": true}}"#,
                Some(("b", true)),
            ),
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
