//! A user's `-o` options for a network.

use pontoon_proto::ShellCommand;
use pontoon_proto::value::{keyword, switch, trimmed};
use pontoon_rules::engine::DISCOVER_OPTION;
use pontoon_rules::features::one_interface;
use pontoon_store::model::command::CreateNetwork;
use pontoon_store::model::discovery::parse_prefixes;
use pontoon_store::model::id::Vni;
use pontoon_store::model::object::Network;
use pontoon_store::model::rejection::Reason;
use serde_json::{Map, Value};

use super::{DRIVER, DRIVER_MTU};
use crate::error::DaemonError;

/// Names of the user's `-o` options. docs/labels.md lists them.
const OPTIONS: [&str; 7] = ["mtu", DRIVER_MTU, "vni", "encrypted", "multicast", DISCOVER_OPTION, one_interface::OPTION];

/// Returns the settings that the options give to a new network.
pub(crate) fn settings(options: &Map<String, Value>) -> Result<CreateNetwork, DaemonError> {
    check_option_names(options)?;

    let vni = number_option(options, "vni")?;
    let mtu = match number_option(options, "mtu")? {
        Some(mtu) => Some(mtu),
        None => number_option(options, DRIVER_MTU)?,
    };

    let interfaces = switch_of(options, one_interface::OPTION)?;
    let label = interfaces.map(|is_on| (one_interface::LABEL.to_owned(), is_on.to_string()));

    Ok(CreateNetwork {
        labels: label.into_iter().collect(),
        mtu,
        vni: vni.map(parse_vni).transpose()?,
        encrypted: switch_of(options, "encrypted")?,
        multicast: switch_of(options, "multicast")?.unwrap_or(false),
        discover: prefixes_of(options)?,
        ..CreateNetwork::default()
    })
}

/// Returns an error if the options ask for encryption, multicast or discovery, and the existing network lacks the feature.
pub(super) fn check_switches(options: &Map<String, Value>, network: &Network) -> Result<(), DaemonError> {
    if switch_of(options, "encrypted")? == Some(true) && !network.encrypted {
        let message = format!("network {} is plain", network.name);
        let encrypt = ShellCommand::new("pontoon network set").arg(&network.name).option("--encrypted", "on");
        return Err(DaemonError::new(Reason::EncryptionRequired, message, format!("run {encrypt}")));
    }

    if switch_of(options, "multicast")? == Some(true) {
        network.check_multicast()?;
    }

    let prefixes = prefixes_of(options)?;
    if !prefixes.is_empty() && prefixes != network.discover {
        let list = prefixes.join(",");
        let message = format!("network {} does not have the discovery {list}", network.name);
        let change = ShellCommand::new("pontoon network set").arg(&network.name).option("--discover", list);
        return Err(DaemonError::new(Reason::InvalidLabel, message, format!("run {change}")));
    }
    Ok(())
}

/// Returns an error for the first option that the driver does not have.
fn check_option_names(options: &Map<String, Value>) -> Result<(), DaemonError> {
    let Some(unknown) = options.keys().find(|name| !OPTIONS.contains(&name.as_str())) else { return Ok(()) };

    let message = format!("the network driver {DRIVER} has no option {unknown:?}");
    let hint = "use -o one-interface, -o mtu=N, -o vni=N, -o encrypted, -o multicast, -o discover=PREFIX, or these keys \
                in driver_opts";
    Err(DaemonError::new(Reason::InvalidName, message, hint))
}

fn parse_vni(number: u32) -> Result<Vni, DaemonError> {
    Vni::new(number).ok_or_else(|| {
        let message = format!("{number} is not a valid VNI");
        DaemonError::new(Reason::InvalidName, message, "use a number from 1 to 16777215")
    })
}

/// Returns an option as text. An engine can send the value as a JSON number.
pub(super) fn option_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Parses an option that is on or off. The option needs no value, as `encrypted` with Swarm.
fn switch_of(options: &Map<String, Value>, name: &str) -> Result<Option<bool>, DaemonError> {
    let Some(text) = options.get(name).map(option_text) else { return Ok(None) };
    let value = if trimmed(&text).is_empty() { "on" } else { &text };

    switch(value).map(Some).map_err(|_| {
        let message = format!("the value {text:?} of the option {name} is neither true nor false");
        DaemonError::new(Reason::InvalidName, message, format!("use true or false, as in -o {name}=false"))
    })
}

/// Parses the label prefixes of the option `discover`. Empty if the option is missing or `off`.
fn prefixes_of(options: &Map<String, Value>) -> Result<Vec<String>, DaemonError> {
    let Some(text) = options.get(DISCOVER_OPTION).map(option_text) else { return Ok(Vec::new()) };

    // Other options are on without a value, so an empty value must not silently mean off.
    if trimmed(&text).is_empty() {
        let message = format!("the option {DISCOVER_OPTION} has no value");
        let hint =
            "name the beginnings of the labels to share, as in -o discover=traefik.,caddy, or use -o discover=off";
        return Err(DaemonError::new(Reason::InvalidLabel, message, hint));
    }

    parse_prefixes(&[text]).map_err(|refused| {
        DaemonError::new(refused.reason, format!("option {DISCOVER_OPTION}: {}", refused.message), refused.hint)
    })
}

/// Parses an option with a number; `None` if the option is missing or `auto`.
fn number_option(options: &Map<String, Value>, name: &str) -> Result<Option<u32>, DaemonError> {
    let Some(text) = options.get(name).map(option_text) else { return Ok(None) };
    if keyword(&text) == "auto" {
        return Ok(None);
    }

    trimmed(&text).parse().map(Some).map_err(|_| {
        let message = format!("the value {text:?} of the option {name} is not a number");
        DaemonError::new(Reason::InvalidName, message, "use a number")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_discover_takes_prefixes_and_is_no_switch() {
        let parse = |value: Value| prefixes_of(&Map::from_iter([(DISCOVER_OPTION.to_owned(), value)]));

        assert_eq!(parse("Traefik., caddy".into()).unwrap(), ["caddy", "traefik."]);
        for off in [prefixes_of(&Map::new()), parse("off".into()), parse(false.into())] {
            assert!(off.unwrap().is_empty());
        }

        for (value, reason) in [("", "has no value"), ("true", "no switch"), ("traefik.*", "no wildcard")] {
            let error = parse(value.into()).unwrap_err();
            assert!(error.message.contains("option discover") && error.message.contains(reason), "{error:?}");
            assert!(error.hint.contains("traefik."), "{error:?}");
        }
    }

    #[test]
    fn the_manual_lists_every_driver_option() {
        let manual = include_str!("../../../docs/labels.md");
        let rows = manual.lines().filter_map(|row| row.strip_prefix("| `")?.split_once("` | driver option |"));
        let listed: Vec<&str> = rows.map(|(key, _)| key).collect();

        assert_eq!(listed, OPTIONS);
    }
}
