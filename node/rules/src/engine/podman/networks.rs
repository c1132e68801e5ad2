//! Podman's form of a network, and the meaning of `podman network create`.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::command::{CreateNetwork, WantedSubnet};
use pontoon_model::id::NodeId;
use pontoon_model::object::{Labels, Network, Subnet};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;
use pontoon_proto::value::{keyword, switch, trimmed};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::answers::nullable;
use crate::cluster::differences::check_network;
use crate::cluster::notice::Notice;
#[doc(hidden)]
pub use crate::compat::texts::option_warnings;
use crate::containers::labels::keys::{PREFIX, option_of_label};
use crate::engine::DISCOVER_OPTION;

/// Name of the plugin. As the name of the IPAM driver, it keeps podman from assigning addresses.
const DRIVER: &str = "pontoon";
/// Label of a network that may have lost its driver options. The value is the name of the node that warns. Compose
/// ignores labels that begin with `com.docker.`.
const DOUBT_LABEL: &str = "com.docker.pontoon.podman-api";

/// A network in podman's files, and in its call of the plugin (containers/common: libnetwork/types/network.go).
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct PodmanNetwork {
    /// Name.
    pub name: String,
    /// Id of 64 digits.
    pub id: String,
    driver: String,
    #[serde(deserialize_with = "nullable")]
    subnets: Vec<PodmanSubnet>,
    ipv6_enabled: bool,
    internal: bool,
    dns_enabled: bool,
    #[serde(deserialize_with = "nullable")]
    pub(super) labels: Labels,
    #[serde(deserialize_with = "nullable")]
    options: Labels,
    #[serde(deserialize_with = "nullable")]
    ipam_options: Labels,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
struct PodmanSubnet {
    subnet: String,
    gateway: Option<IpAddr>,
    #[serde(skip_serializing)]
    lease_range: Option<LeaseRange>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
struct LeaseRange {
    start_ip: IpAddr,
    end_ip: IpAddr,
}

impl PodmanNetwork {
    /// Returns the file for a network of the cluster, without an id.
    pub(super) fn of(network: &Network) -> Self {
        let created = jiff::Timestamp::from_millisecond(network.created.0.cast_signed()).unwrap_or_default();
        let named = Self {
            name: network.name.clone(),
            driver: DRIVER.to_owned(),
            labels: network.labels.clone(),
            options: network.written.clone().unwrap_or_default().options,
            others: Map::from_iter([("created".to_owned(), created.to_string().into())]),
            ..Self::default()
        };
        named.completed(network)
    }

    /// Returns this network with the settings that the cluster decides.
    pub fn completed(self, network: &Network) -> Self {
        let subnet =
            |own: &Subnet| PodmanSubnet { subnet: own.cidr.to_string(), gateway: Some(own.gateway), lease_range: None };

        Self {
            subnets: network.subnets.iter().map(subnet).collect(),
            ipv6_enabled: network.subnets.iter().any(|own| own.cidr.addr().is_ipv6()),
            internal: network.internal,
            dns_enabled: false,
            ipam_options: [("driver".to_owned(), DRIVER.to_owned())].into(),
            ..self
        }
    }

    /// Returns whether the network has Pontoon's driver.
    pub fn is_ours(&self) -> bool {
        self.driver == DRIVER
    }

    /// Returns the driver options, with those that have the form of a label.
    ///
    /// # Errors
    ///
    /// An option and its label differ.
    pub fn driver_options(&self) -> Result<Map<String, Value>, Rejection> {
        let mut options: Labels = self.options.iter().map(|(key, value)| (keyword(key), value.clone())).collect();
        let meaning =
            |text: &str| if trimmed(text).is_empty() { Ok(true) } else { switch(text).or(Err(keyword(text))) };

        for (key, value) in &self.labels {
            let Some(name) = option_of_label(key) else { continue };

            let given = options.insert(name.to_owned(), value.clone());
            if let Some(given) = given.filter(|given| meaning(given) != meaning(value)) {
                let message = format!("the option {name} is {given:?}, but the label {key} is {value:?}");
                return Err(Rejection::new(Reason::InvalidLabel, message, "give both the same value"));
            }
        }
        Ok(options.into_iter().map(|(name, value)| (name, value.into())).collect())
    }

    /// Returns the command for a new network. `settings` follow from the driver options, and `node` is this node's name.
    ///
    /// # Errors
    ///
    /// The network has a setting that Pontoon lacks.
    pub fn command(&self, settings: CreateNetwork, node: &str) -> Result<CreateNetwork, Rejection> {
        self.check_supported()?;
        let subnets = self.subnets.iter().map(PodmanSubnet::wanted).collect::<Result<Vec<_>, _>>()?;
        let has_ipv6 = subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv6());
        let has_ipv4 = subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv4());

        // Podman's Docker API passes no option but the MTU. Unlike podman's command, it asks for no DNS.
        let mut labels = settings.labels.clone();
        labels.extend(self.labels.clone());
        if !self.dns_enabled && self.options.keys().all(|name| name == "mtu") && settings.encrypted.is_none() {
            labels.insert(DOUBT_LABEL.to_owned(), node.to_owned());
        }

        Ok(CreateNetwork {
            name: self.name.clone(),
            subnets,
            internal: self.internal,
            labels,
            ipv6: self.ipv6_enabled || has_ipv6,
            // As on podman's bridges, `--ipv6` means both families.
            no_ipv4: has_ipv6 && !has_ipv4 && !self.ipv6_enabled,
            ..settings
        })
    }

    /// Checks that an existing network has all that the [command](Self::command) asks for.
    ///
    /// # Errors
    ///
    /// A setting or a label of Pontoon differs.
    pub fn check_fits(&self, view: &State, existing: &Network, mut wanted: CreateNetwork) -> Result<(), Rejection> {
        // A missing option is no wish, because podman may have dropped it.
        let options = self.driver_options()?;
        if !options.contains_key("multicast") {
            wanted.multicast = existing.multicast;
        }
        if !options.contains_key(DISCOVER_OPTION) {
            wanted.discover.clone_from(&existing.discover);
        }

        // Each Compose program has labels of its own, which only the file needs.
        wanted.labels.retain(|key, _| key.starts_with(PREFIX) && option_of_label(key).is_none());
        check_network(view, &Network { engine: None, ..existing.clone() }, &wanted, false, None)
    }

    fn check_supported(&self) -> Result<(), Rejection> {
        let is_set = |value: &Value| !value.is_null() && *value != "" && !value.as_array().is_some_and(Vec::is_empty);
        let has = |field: &str| self.others.get(field).is_some_and(is_set);
        let is_usual =
            |(key, value): (&String, &String)| key == "driver" && ["", "host-local", DRIVER].contains(&&**value);

        let settings = [
            (has("network_dns_servers"), "--dns", "give --dns to the containers"),
            (has("routes"), "--route", "add the route in the containers"),
            (has("network_interface"), "--interface-name", "omit it: the network has no interface on the host"),
            (!self.ipam_options.iter().all(is_usual), "--ipam-driver", "omit it: the cluster assigns the addresses"),
        ];
        let Some((_, flag, hint)) = settings.into_iter().find(|(is_given, ..)| *is_given) else { return Ok(()) };
        Err(Rejection::new(Reason::InvalidName, format!("a network of the driver {DRIVER} cannot have {flag}"), hint))
    }
}

impl PodmanSubnet {
    fn wanted(&self) -> Result<WantedSubnet, Rejection> {
        let cidr = self.subnet.parse().map_err(|_| {
            let message = format!("{:?} is not a subnet", self.subnet);
            Rejection::new(Reason::InvalidSubnet, message, "use a value such as 10.0.0.0/24")
        })?;
        Ok(WantedSubnet {
            cidr,
            gateway: self.gateway,
            ip_range: self.lease_range.map(LeaseRange::prefix).transpose()?,
        })
    }
}

impl LeaseRange {
    /// Returns the prefix of `--ip-range`. Podman passes its second and its last address.
    fn prefix(self) -> Result<IpNet, Rejection> {
        let Self { start_ip, end_ip } = self;
        let pair = IpNet::from(start_ip).supernet().map(|pair| pair.network());
        let mut around = std::iter::successors(Some(IpNet::from(start_ip)), IpNet::supernet);

        around.find(|range| range.broadcast() == end_ip && Some(range.network()) >= pair).ok_or_else(|| {
            let message = format!("the range {start_ip}-{end_ip} is no prefix");
            Rejection::new(Reason::InvalidRange, message, "use a value such as --ip-range 10.0.0.128/25")
        })
    }
}

/// Returns a warning for each network that may have lost its driver options at its creation on node `me`.
#[doc(hidden)]
pub fn option_notices(view: &State, me: NodeId) -> Vec<Notice> {
    let Some(node) = view.nodes.get(&me) else { return Vec::new() };
    let doubtful = view.networks.values().filter(|network| network.labels.get(DOUBT_LABEL) == Some(&node.name));

    let warning = |network: &Network| {
        let name = &network.name;
        let protection = if network.encrypted { "encrypted" } else { "plain" };
        let remove = ShellCommand::new("pontoon network rm").arg(name);
        let confirm = ShellCommand::new("pontoon network set").arg(name).option("--label", format!("{DOUBT_LABEL}-"));
        Notice::new(
            format!("network {name} is {protection}, and podman's Docker API has dropped any driver_opts but the MTU"),
            format!(
                "write them as labels, such as pontoon.encrypted=true, and run {remove} between down and up; if the \
                 network is right, run {confirm}"
            ),
        )
    };
    doubtful.map(warning).collect()
}
