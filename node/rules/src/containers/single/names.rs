//! The names of a container on a network. They make the same service of two Compose projects rivals.

use std::collections::BTreeSet;
use std::fmt;

use pontoon_model::object::Labels;
use pontoon_model::workload::Workload;

use crate::containers::compose;
use crate::containers::facts::RunningContainer;
use crate::containers::labels::keys::SINGLE_LABEL;
use crate::containers::volumes::DATA_LABEL;

/// Key of the label of a workload that has the container's [`Names`].
pub(super) const NAMES_LABEL: &str = "names.pontoon";
/// Key of a label that the daemon gives to a container on its own host: the names of all its networks, of any driver.
const NETWORKS_LABEL: &str = "networks.pontoon";
/// Key of a label that the daemon gives to a container on its own host: the name of its image, without the version.
const IMAGE_LABEL: &str = "image.pontoon";

/// Maximum length of a signature, in bytes. The value of a label has 512 bytes, also for the name of the network.
const MAX_SIGNATURE_BYTES: usize = 380;

/// The names of a container on one network. The names of the fields are on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct Names {
    /// Name of the network. Unlike the id, the name outlasts a merge and a `compose down`.
    pub(super) network: String,
    /// The Compose service with its aliases and all its networks. Only the project's name tells two containers with the
    /// same signature apart, so no client can mean just one of them. `None`: the container has a name of its own.
    pub(super) signature: Option<String>,
}

impl Names {
    pub(super) fn new(container: &RunningContainer, network: &str) -> Self {
        Self { network: network.to_owned(), signature: signature(container, network) }
    }

    /// Returns the names in a workload. They are empty for the row of an older daemon.
    pub(super) fn of(workload: &Workload) -> Self {
        let text = workload.labels.get(NAMES_LABEL).map_or("", String::as_str);

        match text.split_once(' ') {
            Some((network, signature)) => Self { network: network.to_owned(), signature: Some(signature.to_owned()) },
            None => Self { network: text.to_owned(), signature: None },
        }
    }

    pub(super) fn has_network_of(&self, other: &Self) -> bool {
        !self.network.is_empty() && self.network == other.network
    }

    pub(super) fn has_signature_of(&self, other: &Self) -> bool {
        self.signature.is_some() && self.signature == other.signature
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.signature {
            Some(signature) => write!(f, "{} {signature}", self.network),
            None => write!(f, "{}", self.network),
        }
    }
}

/// Adds the names of all networks of a container to its labels, if the container can have a role.
pub fn add_networks(labels: &mut Labels, networks: impl Iterator<Item = String>) {
    if labels.contains_key(SINGLE_LABEL) || labels.contains_key(DATA_LABEL) {
        labels.insert(NETWORKS_LABEL.to_owned(), Vec::from_iter(networks).join(" "));
    }
}

/// Adds the name of its image to the labels of a container with data, but without the label `pontoon.single`. Unrelated
/// projects behind one proxy often have the same name for their services, such as `app`.
pub fn add_image(labels: &mut Labels, image: &str) {
    if labels.contains_key(DATA_LABEL) && !labels.contains_key(SINGLE_LABEL) {
        let without_digest = image.split('@').next().unwrap_or_default();
        let without_registry = without_digest.rsplit('/').next().unwrap_or_default();
        let name = without_registry.split(':').next().unwrap_or_default();
        labels.insert(IMAGE_LABEL.to_owned(), name.to_owned());
    }
}

/// Returns a signature such as `db database @store #postgres`.
fn signature(container: &RunningContainer, network: &str) -> Option<String> {
    let labels = &container.labels.effective;
    let service = labels.get(compose::SERVICE)?;

    // Compose 1 joins the parts of a name with `_`, and later versions with `-`.
    let name = compose::lasting_name(&container.name);
    let project = compose::project(labels)?;
    if !['-', '_'].iter().any(|joint| compose::without_number(name) == format!("{project}{joint}{service}")) {
        return None;
    }

    let aliases = container.aliases.iter().filter(|alias| compose::lasting_name(alias) != name);
    let names: BTreeSet<String> = aliases.chain([service]).map(|name| name.to_ascii_lowercase()).collect();

    // A running container that joins a network lacks the network in its settings.
    let networks = labels.get(NETWORKS_LABEL)?.split_whitespace().chain([network]);
    let networks: BTreeSet<String> = networks.map(|network| format!("@{network}")).collect();

    let image = labels.get(IMAGE_LABEL).map(|image| format!("#{image}"));
    let signature = Vec::from_iter(names.into_iter().chain(networks).chain(image)).join(" ");
    (signature.len() <= MAX_SIGNATURE_BYTES && !signature.contains(char::is_control)).then_some(signature)
}
