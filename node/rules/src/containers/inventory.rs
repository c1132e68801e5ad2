//! The containers and the networks of this host's engines, with the details that discovery serves. A node keeps an
//! inventory only while some network has discovery.
//!
//! The types with serde's attributes have the engine's own format. They have only the fields that are safe to show.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_model::discovery::ListedContainer;
use pontoon_model::object::Labels;
use serde::{Deserialize, Serialize};

/// The containers and the networks of an engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Containers in any state, with all their labels, by id.
    pub containers: BTreeMap<String, Arc<Description>>,
    /// Networks of all drivers, by the engine's id.
    pub networks: BTreeMap<String, NetworkDescription>,
}

/// A container with its networks and ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Description {
    /// The part that other hosts can get.
    pub listed: ListedContainer,
    /// Name or id of the first network, `default`, `host`, `none`, or `container:` with an id or a name.
    pub network_mode: String,
    /// Exposed ports, such as `80/tcp`.
    pub exposed: BTreeSet<String>,
    /// Published ports, by the port of the container.
    pub published: BTreeMap<String, Vec<Binding>>,
    /// The container's own stop timeout. Zero: the engine's default counts, which the API does not tell.
    pub stop_timeout: Duration,
    /// Connections to networks, by the name of the network.
    pub attachments: BTreeMap<String, Attachment>,
}

/// Port of the host that leads to a port of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Binding {
    /// Address of the host.
    pub host_ip: String,
    /// Number of the port.
    pub host_port: String,
}

/// A container's connection to a network. A container that does not run has no endpoint and no addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Attachment {
    /// The engine's id of the network. Can be empty before the container's first start.
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    /// The engine's id of the endpoint.
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    /// IPv4 gateway.
    pub gateway: String,
    /// IPv4 address.
    #[serde(rename = "IPAddress")]
    pub address: String,
    /// Length of the IPv4 prefix.
    #[serde(rename = "IPPrefixLen")]
    pub prefix_length: u8,
    /// IPv6 gateway.
    #[serde(rename = "IPv6Gateway")]
    pub gateway_ipv6: String,
    /// IPv6 address.
    #[serde(rename = "GlobalIPv6Address")]
    pub address_ipv6: String,
    /// Length of the IPv6 prefix.
    #[serde(rename = "GlobalIPv6PrefixLen")]
    pub prefix_length_ipv6: u8,
    /// MAC address.
    pub mac_address: String,
    /// Aliases. The engine has them in an inspection, and not in a list.
    #[serde(skip_serializing)]
    pub aliases: Option<Vec<String>>,
}

/// A network of the engine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkDescription {
    /// The engine's id.
    pub id: String,
    /// Name.
    pub name: String,
    /// Time of the creation, as the engine writes it.
    pub created: String,
    /// `local`, `global` or `swarm`.
    pub scope: String,
    /// Name of the driver.
    pub driver: String,
    /// True if the network has no way out.
    pub internal: bool,
    /// True for the routing mesh of Swarm.
    pub ingress: bool,
    /// True if the network has IPv6.
    #[serde(rename = "EnableIPv6")]
    pub enable_ipv6: bool,
    /// Labels.
    pub labels: Option<Labels>,
    /// True if the network uses Pontoon's driver.
    #[serde(skip)]
    pub ours: bool,
}

impl Inventory {
    /// Returns the containers without a network namespace of their own, by the id of the namespace's owner.
    pub(crate) fn sidecars(&self) -> BTreeMap<&str, Vec<&Description>> {
        let mut sidecars = BTreeMap::<&str, Vec<&Description>>::new();

        for container in self.containers.values() {
            let owner = self.owner_of(container);
            if owner.listed.id != container.listed.id {
                sidecars.entry(&owner.listed.id).or_default().push(container);
            }
        }
        sidecars
    }

    /// Returns the container whose network namespace a container uses. Mostly, that is the container itself.
    pub(crate) fn owner_of<'a>(&'a self, container: &'a Description) -> &'a Description {
        let Some(wanted) = container.network_mode.strip_prefix("container:") else { return container };

        // Older engines keep the text that the user has typed.
        let is_wanted =
            |other: &ListedContainer| other.name == wanted || !wanted.is_empty() && other.id.starts_with(wanted);
        self.containers.values().find(|other| is_wanted(&other.listed)).map_or(container, Arc::as_ref)
    }
}

impl Description {
    /// Returns whether the container was created with the host's network.
    pub(crate) fn has_host_network(&self) -> bool {
        self.network_mode == "host"
    }
}

impl Attachment {
    /// Adds a container's short id and its host name to the aliases. Version 1.44 of the API has both there, and the
    /// discovery socket announces that version. Later versions have only the user's aliases.
    pub fn add_implicit_aliases(&mut self, id: &str, hostname: Option<&str>) {
        let aliases = self.aliases.get_or_insert_default();

        for name in [id.get(..12), hostname].into_iter().flatten() {
            if !aliases.iter().any(|alias| alias == name) {
                aliases.push(name.to_owned());
            }
        }
    }

    /// Returns whether this connection, which the container lists under `name`, leads to a network. A container that
    /// does not run finds its network by name at the next start.
    pub(crate) fn leads_to(&self, name: &str, network: &NetworkDescription) -> bool {
        if self.endpoint_id.is_empty() { name == network.name } else { self.network_id == network.id }
    }
}
