//! The plugin API 1.0.0 of netavark, podman's network program.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_proto::UNANSWERED;
use pontoon_proto::v1::{
    ContainerInterface, CreatePodmanNetworkRequest, ForwardedPorts, Runtime, StartContainerRequest,
    StartContainerResponse, StopContainerRequest,
};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::{may_pass, nullable, protocol_or_tcp};

/// Error for podman.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetavarkError(String);

impl NetavarkError {
    /// Creates an error. The cure may be empty.
    pub fn new(message: &str, cure: &str) -> Self {
        Self(if cure.is_empty() { message.to_owned() } else { format!("{message}; {cure}") })
    }

    /// Creates the error for a reason of docs/api.md. After a marked error, pontoond repeats the start.
    pub fn of_reason(reason: &str, message: &str, cure: &str) -> Self {
        let mark = if may_pass(reason) { UNANSWERED } else { "" };
        Self::new(&format!("{mark}{message}"), cure)
    }

    /// Returns the output of the plugin.
    pub fn output(&self) -> Value {
        json!({ "error": self.0 })
    }
}

/// Input of `setup` and `teardown`.
#[derive(Deserialize)]
struct Container {
    container_id: String,
    #[serde(default, deserialize_with = "nullable")]
    container_name: String,
    #[serde(default, deserialize_with = "nullable")]
    port_mappings: Vec<PortRange>,
    network: Network,
    network_options: NetworkOptions,
}

#[derive(Deserialize)]
struct Network {
    name: String,
    #[serde(default, deserialize_with = "nullable")]
    subnets: Vec<Subnet>,
    #[serde(default, deserialize_with = "nullable")]
    routes: Vec<IgnoredAny>,
    #[serde(default, deserialize_with = "nullable")]
    network_dns_servers: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
struct Subnet {
    gateway: Option<IpAddr>,
}

/// Settings of the container on this network.
#[derive(Deserialize)]
struct NetworkOptions {
    interface_name: String,
    #[serde(default, deserialize_with = "nullable")]
    aliases: Vec<String>,
    /// `podman network reload` repeats a fixed address.
    #[serde(default, deserialize_with = "nullable")]
    static_ips: BTreeSet<String>,
    #[serde(default, deserialize_with = "nullable")]
    static_mac: String,
    /// Options of `--network NAME:KEY=VALUE` without a meaning for podman.
    #[serde(default, deserialize_with = "nullable")]
    options: BTreeMap<String, IgnoredAny>,
}

#[derive(Deserialize)]
struct PortRange {
    host_port: u16,
    container_port: u16,
    #[serde(default, deserialize_with = "nullable")]
    host_ip: String,
    /// Protocols, with commas.
    #[serde(default, deserialize_with = "nullable")]
    protocol: String,
    #[serde(default, deserialize_with = "nullable")]
    range: u16,
}

impl PortRange {
    fn forwarded(&self) -> impl Iterator<Item = ForwardedPorts> {
        let protocols: BTreeSet<String> = self.protocol.split(',').map(protocol_or_tcp).collect();

        protocols.into_iter().map(|protocol| ForwardedPorts {
            address: self.host_ip.clone(),
            port: self.host_port.into(),
            target: self.container_port.into(),
            count: self.range.into(),
            protocol,
        })
    }
}

impl Container {
    fn interface(&self) -> ContainerInterface {
        ContainerInterface {
            runtime: Runtime::Podman.into(),
            network: self.network.name.clone(),
            container_id: self.container_id.clone(),
            ifname: self.network_options.interface_name.clone(),
        }
    }

    /// Refuses the settings that would have no effect.
    fn check_supported(&self) -> Result<(), NetavarkError> {
        let refuse = |what: &str, cure: &str| {
            Err(NetavarkError::new(
                &format!("Pontoon does not support {what} on network {:?}", self.network.name),
                cure,
            ))
        };

        if let Some(key) = self.network_options.options.keys().next() {
            let cure = "--network takes alias, ip, ip6, mac and interface_name, and labels need --label";
            return refuse(&format!("the option {key:?}"), cure);
        }
        if !self.network.network_dns_servers.is_empty() {
            return refuse(
                "name servers",
                "remove them with podman network update --dns-drop, and use podman run --dns",
            );
        }
        if !self.network.routes.is_empty() {
            return refuse("routes", "remove them from the network's file in /etc/containers/networks");
        }
        Ok(())
    }
}

/// Returns the output of `info`.
pub fn info() -> Value {
    json!({ "version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0" })
}

/// Returns the request for `create`.
///
/// # Errors
///
/// The input is no JSON.
pub fn create(input: &[u8]) -> Result<CreatePodmanNetworkRequest, NetavarkError> {
    Ok(CreatePodmanNetworkRequest { network: decode::<Value>(input)?.to_string() })
}

/// Returns the request for `setup`.
///
/// # Errors
///
/// The input is malformed, or has an unsupported setting.
pub fn setup(netns: &str, input: &[u8]) -> Result<StartContainerRequest, NetavarkError> {
    let container: Container = decode(input)?;
    container.check_supported()?;

    Ok(StartContainerRequest {
        interface: Some(container.interface()),
        netns: netns.to_owned(),
        name: container.container_name,
        aliases: container.network_options.aliases.into_iter().filter(|alias| !alias.is_empty()).collect(),
        labels: BTreeMap::new(),
        addresses: container.network_options.static_ips.into_iter().collect(),
        mac: container.network_options.static_mac,
        ports: container.port_mappings.iter().flat_map(PortRange::forwarded).collect(),
    })
}

/// Returns the output of `setup`. With a name server in the output, podman would drop the servers of `--dns`.
///
/// # Errors
///
/// The input is malformed.
pub fn status(input: &[u8], started: &StartContainerResponse) -> Result<Value, NetavarkError> {
    let Container { network, network_options, .. } = decode(input)?;

    // Podman only prints the gateway. Its Docker API prints a missing gateway as `<nil>`, and Compose then fails.
    let with_gateway = |address: &String| {
        let mut gateways = network.subnets.iter().filter_map(|subnet| subnet.gateway);
        json!({ "ipnet": address, "gateway": gateways.find(|gateway| gateway.is_ipv6() == address.contains(':')) })
    };
    let subnets: Vec<Value> = started.addresses.iter().map(with_gateway).collect();

    Ok(json!({
        "dns_search_domains": [pontoon_proto::PODMAN_DOMAIN],
        "dns_server_ips": [],
        "interfaces": { network_options.interface_name: { "mac_address": started.mac, "subnets": subnets } },
    }))
}

/// Returns the request for `teardown`.
///
/// # Errors
///
/// The input is malformed.
pub fn teardown(input: &[u8]) -> Result<StopContainerRequest, NetavarkError> {
    Ok(StopContainerRequest { interface: Some(decode::<Container>(input)?.interface()) })
}

fn decode<T: DeserializeOwned>(input: &[u8]) -> Result<T, NetavarkError> {
    serde_json::from_slice(input).map_err(|error| {
        NetavarkError::new(&format!("cannot read podman's call: {error}"), "use the plugin through podman 4.5 or later")
    })
}

#[cfg(test)]
mod tests;
