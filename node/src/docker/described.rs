//! The part of a container's inspection that discovery needs. The environment and the command are never read, and the
//! mounts stay out of the description.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_rules::containers::inventory::{Attachment, Description};
use pontoon_store::model::container::{Health, HealthAndPorts};
use pontoon_store::model::discovery::ListedContainer;

use super::listed::{EndpointSettings, Inspection};
use crate::engine::ContainerProcess;

/// Networks on which a container has no aliases.
const BUILT_IN_NETWORKS: [&str; 3] = ["bridge", "host", "none"];

/// A container of this host's engine.
#[derive(Default)]
pub(super) struct LocalContainer {
    pub(super) description: Description,
    pub(super) process: ContainerProcess,
}

/// Converts an inspection. `lacks_implicit_aliases`: the engine has answered in version 1.45 of the API, or later.
pub(super) fn describe(found: &Inspection, lacks_implicit_aliases: bool) -> LocalContainer {
    let Inspection { state, config, host_config, network_settings, .. } = found;
    let listed = listed(found);

    let mut attachments = BTreeMap::new();
    for (name, settings) in &network_settings.networks {
        let mut attachment = settings.as_ref().map(attachment).unwrap_or_default();
        if lacks_implicit_aliases && !BUILT_IN_NETWORKS.contains(&name.as_str()) {
            attachment.add_implicit_aliases(&listed.id, Some(&listed.hostname));
        }
        attachments.insert(name.clone(), attachment);
    }

    let published =
        network_settings.ports.iter().filter_map(|(port, bindings)| Some((port.clone(), bindings.clone()?)));
    let stop_seconds = u32::try_from(config.stop_timeout.unwrap_or_default()).unwrap_or(u32::MAX);
    let description = Description {
        listed,
        network_mode: host_config.network_mode.clone(),
        exposed: config.exposed_ports.keys().cloned().collect(),
        published: published.collect(),
        stop_timeout: Duration::from_secs(stop_seconds.into()),
        attachments,
    };

    let mounted = found.mounts.iter().map(|mount| mount.source.clone().into()).collect();
    LocalContainer { description, process: ContainerProcess { pid: state.pid, mounted } }
}

/// Returns the part of a container that other hosts can get.
fn listed(found: &Inspection) -> ListedContainer {
    let Inspection { state, config, .. } = found;
    let health = match &*state.health.status {
        "healthy" => Some(Health::Healthy),
        "starting" => Some(Health::Starting),
        "unhealthy" => Some(Health::Unhealthy),
        _ => None,
    };

    ListedContainer {
        id: found.id.clone(),
        name: found.name.trim_start_matches('/').to_owned(),
        image: config.image.clone(),
        image_id: found.image.clone(),
        labels: config.labels.clone(),
        status: state.status.clone(),
        service: HealthAndPorts { health, ports: found.exposed_ports() },
        created_ns: nanos(&found.created),
        started_ns: nanos(&state.started_at),
        finished_ns: nanos(&state.finished_at),
        exit_code: state.exit_code,
        hostname: config.hostname.clone(),
        restart_count: found.restart_count,
    }
}

fn attachment(settings: &EndpointSettings) -> Attachment {
    Attachment {
        network_id: settings.network_id.clone(),
        endpoint_id: settings.endpoint_id.clone(),
        gateway: settings.gateway.clone(),
        address: settings.address.clone(),
        prefix_length: settings.prefix_length,
        gateway_ipv6: settings.gateway_ipv6.clone(),
        address_ipv6: settings.address_ipv6.clone(),
        prefix_length_ipv6: settings.prefix_length_ipv6,
        mac_address: settings.mac_address.clone(),
        aliases: settings.aliases.clone(),
    }
}

/// Returns a time in nanoseconds since 1970; 0 for the year 1, with which the engine says "never".
fn nanos(text: &str) -> u64 {
    text.parse::<Timestamp>().ok().and_then(|time| time.as_nanosecond().try_into().ok()).unwrap_or(0)
}
