//! The settings of ADD. CNI's conventions allow three places for a setting: `runtimeConfig`, `args.cni` and `CNI_ARGS`.

use std::collections::BTreeSet;

use pontoon_proto::v1::{ForwardedPorts, StartContainerRequest};
use pontoon_proto::value;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::Config;
use super::args::Args;
use super::error::{CniError, ErrorCode};
use crate::{nullable, protocol_or_tcp};

/// Keys of a configuration with a meaning for the plugin or for the engine.
const KEYS: [&str; 14] = [
    "args",
    "capabilities",
    "cniVersion",
    "cniVersions",
    "disableCheck",
    "disableGC",
    "dns",
    "name",
    "nerdctlID",
    "nerdctlLabels",
    "network",
    "prevResult",
    "runtimeConfig",
    "type",
];

/// Start of the keys that the specification reserves for engines.
const RESERVED: &str = "cni.dev/";

/// Usual keys for a comment, for which JSON has no syntax.
const COMMENT_KEYS: [&str; 5] = ["comment", "comments", "description", "note", "notes"];

/// Values for the capabilities of the CNI file.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RuntimeConfig {
    #[serde(rename = "portMappings", deserialize_with = "nullable")]
    ports: Vec<PortMapping>,
    #[serde(deserialize_with = "nullable")]
    ips: Vec<String>,
    mac: Option<String>,
    #[serde(deserialize_with = "nullable")]
    aliases: Vec<String>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// A port of the host. Nomad and nerdctl send the keys with capitals. An ignored spelling of `hostIP` would open
/// the port at all addresses.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PortMapping {
    #[serde(rename = "hostPort", alias = "HostPort")]
    port: u32,
    #[serde(rename = "containerPort", alias = "ContainerPort")]
    target: u32,
    #[serde(alias = "Protocol", default, deserialize_with = "nullable")]
    protocol: String,
    #[serde(rename = "hostIP", alias = "HostIP", alias = "hostIp", default, deserialize_with = "nullable")]
    address: String,
}

/// Value of the key `args`. A plugin must ignore the unknown parts.
#[derive(Default, Deserialize)]
struct FileArgs {
    #[serde(default, deserialize_with = "nullable")]
    cni: ConventionalArgs,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ConventionalArgs {
    #[serde(deserialize_with = "nullable")]
    ips: Vec<String>,
    mac: Option<String>,
    #[serde(deserialize_with = "nullable")]
    labels: Vec<Label>,
}

#[derive(Deserialize)]
struct Label {
    key: String,
    value: String,
}

/// Returns the request without the interface and the namespace.
pub(super) fn request(config: &Config, cni_args: &str) -> Result<StartContainerRequest, CniError> {
    let runtime: RuntimeConfig = config.get("runtimeConfig")?;
    let file = config.get::<FileArgs>("args")?.cni;
    check_supported(config, &runtime)?;

    // The host's administrator writes the file, so the file's labels win over the labels of a job.
    let mut args = Args::parse(cni_args)?;
    args.0.extend(file.labels.into_iter().map(|label| (label.key, label.value)));

    let forwarded = |PortMapping { port, target, protocol, address }| ForwardedPorts {
        address,
        port,
        target,
        count: 1,
        protocol: protocol_or_tcp(&protocol),
    };
    Ok(StartContainerRequest {
        name: args.take_name().unwrap_or_default(),
        aliases: [args.take_aliases(), runtime.aliases].concat(),
        // nerdctl sends `--ip` as an argument, and `--ip6` as a capability.
        addresses: addresses(&[args.take_list("IP"), runtime.ips, file.ips].concat())?,
        mac: only_mac([args.take("MAC"), runtime.mac, file.mac])?,
        ports: runtime.ports.into_iter().map(forwarded).collect(),
        labels: args.0,
        ..StartContainerRequest::default()
    })
}

/// Refuses the settings that would have no effect, such as `ipam` or `encrypted`.
fn check_supported(config: &Config, runtime: &RuntimeConfig) -> Result<(), CniError> {
    let refuse = |(key, value): (&String, &Value), cure: &str| {
        Err(CniError::new(ErrorCode::Unsupported, format!("Pontoon does not support {key:?}: {value}"), cure))
    };
    let is_known = |key: &str| is_among(key, &KEYS) || key.starts_with(RESERVED) || is_comment(key);

    if let Some(setting) = config.0.iter().find(|(key, value)| !is_known(key) && !is_empty(value)) {
        return refuse(
            setting,
            "remove the key from the CNI file; a network gets its settings from pontoon network create",
        );
    }
    let is_unread = |key: &str| key != super::dns::KEY && !is_comment(key);
    if let Some(setting) = runtime.others.iter().find(|(key, value)| is_unread(key) && !is_empty(value)) {
        return refuse(setting, "keep only the capabilities portMappings, ips, mac, aliases and dns in the CNI file");
    }
    Ok(())
}

fn is_among(key: &str, keys: &[&str]) -> bool {
    keys.iter().any(|known| known.eq_ignore_ascii_case(key))
}

/// Returns whether a key marks a comment, as `_comment`, `//` and `#` do.
fn is_comment(key: &str) -> bool {
    key.chars().next().is_none_or(|first| "_/#$".contains(first)) || is_among(key, &COMMENT_KEYS)
}

/// Returns whether a value has no content. Programs in Go write `"ipam": {}` for a configuration without the key.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns the addresses without the lengths of their subnets.
fn addresses(texts: &[String]) -> Result<Vec<String>, CniError> {
    let parse = |text: &String| {
        value::address(text).map(|address| address.to_string()).ok_or_else(|| {
            CniError::new(ErrorCode::Config, format!("{text:?} is no IP address"), "use an address such as 10.0.0.5")
        })
    };
    texts.iter().map(parse).collect()
}

/// Returns the chosen MAC address, or an empty text.
fn only_mac(given: [Option<String>; 3]) -> Result<String, CniError> {
    let given = given.into_iter().flatten().filter(|mac| !mac.is_empty());
    let mut macs: BTreeSet<String> = given.map(|mac| mac.to_ascii_lowercase()).collect();

    if macs.len() > 1 {
        let message = format!("an interface cannot have the MAC addresses {macs:?}");
        return Err(CniError::new(ErrorCode::Config, message, "choose one MAC address"));
    }
    Ok(macs.pop_first().unwrap_or_default())
}
