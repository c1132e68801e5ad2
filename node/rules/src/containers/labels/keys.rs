//! The list of Pontoon's labels, and the cure for a key that only looks like a label of the list.

use pontoon_model::discovery::parse_prefixes;
use pontoon_model::object::Network;
use pontoon_model::policy::PolicyMode;
use pontoon_model::workload::Workload;
use pontoon_proto::ShellCommand;
use pontoon_proto::value::{keyword, switch, trimmed};

/// Label that declares a service, and makes the container a backend.
pub const SERVICE_LABEL: &str = "pontoon.service";
/// Label that publishes ports of the container's service.
pub const PUBLISH_LABEL: &str = "pontoon.publish";
/// Label with the network of a container's published ports.
pub const PUBLISH_NETWORK_LABEL: &str = "pontoon.publish-network";
/// Label with the clients that may connect to a container.
pub const ALLOW_LABEL: &str = "pontoon.allow";
/// Label with the targets outside its networks that a container may reach.
pub const ALLOW_OUT_LABEL: &str = Workload::ALLOW_OUT_LABEL;
/// Label with the movable addresses that a container may take.
pub const MOVABLE_LABEL: &str = "pontoon.movable";
/// Label of a container that must never serve beside a rival, if the value is `true`.
pub const SINGLE_LABEL: &str = "pontoon.single";
/// Label of a Compose service that is meant to have data on several hosts, if the value is `true`.
pub const REPLICAS_LABEL: &str = "pontoon.replicas";
/// Label that decides whether pontoond answers at port 53 in a container without Docker.
pub const DNS_LABEL: &str = "pontoon.dns";
/// Label of a network whose containers may serve as routers and DHCP servers, if the value is `true`.
pub const ALLOW_ROUTERS: &str = "pontoon.allow-routers";
/// Label of a network whose containers have one interface, if the value is `true` or empty.
#[doc(hidden)]
pub const ONE_INTERFACE: &str = "pontoon.one-interface";
/// Label with which a node refuses to relay.
pub const RELAY_LABEL: &str = "pontoon.relay";
/// Label of a node with the bridges whose virtual machines may be nodes, with commas between the names.
pub const GUEST_BRIDGES_LABEL: &str = "pontoon.guest-bridges";

/// Start of the keys of Pontoon's labels.
pub const PREFIX: &str = "pontoon.";

/// Maximum number of wrong, missing or swapped characters in a mistyped key.
const MAX_TYPOS: usize = 2;

/// Meaning of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyKind {
    /// A label of containers.
    Container,
    /// A label of networks.
    Network,
    /// A label of nodes.
    Node,
    /// No label, but a setting of a network. The text is the flag of `docker network create`.
    NetworkFlag(&'static str),
}

/// All labels, and the settings that users mistake for labels.
pub(crate) const KEYS: [(&str, KeyKind); 21] = [
    (SERVICE_LABEL, KeyKind::Container),
    (PUBLISH_LABEL, KeyKind::Container),
    (PUBLISH_NETWORK_LABEL, KeyKind::Container),
    (ALLOW_LABEL, KeyKind::Container),
    (ALLOW_OUT_LABEL, KeyKind::Container),
    (MOVABLE_LABEL, KeyKind::Container),
    (SINGLE_LABEL, KeyKind::Container),
    (REPLICAS_LABEL, KeyKind::Container),
    (DNS_LABEL, KeyKind::Container),
    (PolicyMode::LABEL, KeyKind::Network),
    (PolicyMode::EGRESS_LABEL, KeyKind::Network),
    (ALLOW_ROUTERS, KeyKind::Network),
    (ONE_INTERFACE, KeyKind::Network),
    (RELAY_LABEL, KeyKind::Node),
    (GUEST_BRIDGES_LABEL, KeyKind::Node),
    ("pontoon.discover", KeyKind::NetworkFlag(DISCOVER_FLAG)),
    ("pontoon.encrypted", KeyKind::NetworkFlag(ENCRYPTED_FLAG)),
    ("pontoon.internal", KeyKind::NetworkFlag("--internal")),
    ("pontoon.multicast", KeyKind::NetworkFlag("-o multicast=true")),
    ("pontoon.mtu", KeyKind::NetworkFlag("-o mtu=N")),
    ("pontoon.vni", KeyKind::NetworkFlag("-o vni=N")),
];

const DISCOVER_FLAG: &str = "-o discover=PREFIX";
const ENCRYPTED_FLAG: &str = "-o encrypted";

/// The place at which a user has written a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyPlace<'a> {
    /// Among the labels of a container.
    Container,
    /// Among the labels of the network with this name.
    Network(&'a str),
    /// Among the labels of a node.
    Node,
    /// Among the options of a driver.
    Other,
}

impl KeyPlace<'_> {
    /// Returns whether labels of a kind belong at this place.
    fn takes(self, kind: KeyKind) -> bool {
        matches!(
            (self, kind),
            (Self::Container, KeyKind::Container) | (Self::Network(_), KeyKind::Network) | (Self::Node, KeyKind::Node)
        )
    }

    /// Returns whether a key has an effect at this place.
    pub(crate) fn knows(self, key: &str) -> bool {
        KEYS.iter().any(|&(known, kind)| known == key && self.takes(kind))
    }

    /// Returns whether a key is meant for Pontoon, but has no effect at this place.
    pub(crate) fn ignores(self, key: &str) -> bool {
        !self.knows(key) && is_meant_for_pontoon(key)
    }

    /// Returns the cure for a key without effect at this place.
    pub(crate) fn cure(self, key: &str) -> String {
        let Some((meant, kind)) = closest(key) else {
            let known: Vec<&str> = KEYS.iter().map(|&(known, _)| known).filter(|known| self.knows(known)).collect();
            return match self {
                Self::Other => "Pontoon reads only labels of containers, networks and nodes".to_owned(),
                _ => format!("use one of {}", known.join(", ")),
            };
        };

        match (kind, self) {
            _ if self.takes(kind) => format!("write the label as {meant}=VALUE"),
            (KeyKind::Container, _) => format!("give containers the label {meant}"),
            (KeyKind::Network, _) => format!("give the network the label {meant}"),
            (KeyKind::Node, _) => format!("give the node the label {meant}"),
            (KeyKind::NetworkFlag(ENCRYPTED_FLAG), Self::Network(name)) => {
                format!("run {}", ShellCommand::new("pontoon network set").arg(name).option("--encrypted", "on"))
            }
            (KeyKind::NetworkFlag(DISCOVER_FLAG), Self::Network(name)) => {
                format!("run {}", ShellCommand::new("pontoon network set").arg(name).option("--discover", "PREFIX"))
            }
            (KeyKind::NetworkFlag(flag), _) => format!("create the network in Docker with {flag}"),
        }
    }
}

/// Returns whether the key of a label or an option begins with `pontoon.` in any case, or resembles a label of Pontoon.
pub fn is_meant_for_pontoon(key: &str) -> bool {
    keyword(key).starts_with(PREFIX) || closest(key).is_some()
}

/// Returns the driver option for which a network's label stands. Only podman tells the labels before the creation.
pub(crate) fn option_of_label(key: &str) -> Option<&str> {
    key.strip_prefix(PREFIX).filter(|name| ["discover", "encrypted", "mtu", "multicast", "vni"].contains(name))
}

/// Returns whether a network has the setting that one of its labels asks for in place of a driver option.
pub(crate) fn is_fulfilled(network: &Network, key: &str) -> bool {
    let Some(text) = network.labels.get(key) else { return false };
    let is_on = if trimmed(text).is_empty() { Some(true) } else { switch(text).ok() };
    let is_number = |number: String| keyword(text) == "auto" || trimmed(text) == number;

    match option_of_label(key) {
        Some("discover") => parse_prefixes(std::slice::from_ref(text)).is_ok_and(|wanted| wanted == network.discover),
        // An administrator may have encrypted the network since.
        Some("encrypted") => is_on.is_some_and(|is_on| network.encrypted || !is_on),
        Some("multicast") => is_on == Some(network.multicast),
        Some("mtu") => is_number(network.mtu.to_string()),
        Some("vni") => is_number(network.vni.to_string()),
        _ => false,
    }
}

/// Returns whether the empty value of a container's label is a mistake. Usually, an empty value switches off a label
/// of the image. But Docker also reads `KEY: VALUE` as a key with the empty value, and a flag seems to need no value.
pub(crate) fn is_empty_by_mistake(key: &str) -> bool {
    key.contains([':', ' ']) || key == SINGLE_LABEL || matches!(closest(key), Some((_, KeyKind::NetworkFlag(_))))
}

/// Returns the entry of [`KEYS`] that the user has probably meant.
fn closest(key: &str) -> Option<(&'static str, KeyKind)> {
    let key = keyword(key);
    let without_domain = key.find(PREFIX).map_or(key.as_str(), |start| &key[start..]);
    let without_value = without_domain.split([':', ' ']).next().unwrap_or_default();

    // The comparison of the lengths is cheap, and rules out most labels of other programs.
    let candidates = KEYS.into_iter().filter(|(known, _)| known.len().abs_diff(without_value.len()) <= MAX_TYPOS);
    let typos = |known: &str| strsim::osa_distance(known, without_value);
    candidates.min_by_key(|(known, _)| typos(known)).filter(|(known, _)| typos(known) <= MAX_TYPOS)
}
