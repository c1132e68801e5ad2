//! The answers of the discovery socket, in Docker's JSON. Each served field is named here, so nothing else can leak.
//! A constant stands for a field that programs expect, and that discovery does not read.

use std::collections::BTreeMap;

use ipnet::IpNet;
use jiff::Timestamp;
use pontoon_model::discovery::ListedContainer;
use serde_json::{Value, json};

use super::call::{ContainerQuery, ImageRead, NANOS_PER_SECOND, Read};
use super::container::Container;
use super::error::ApiError;
use super::images;
use super::view::View;
use crate::containers::inventory::{Attachment, NetworkDescription};

/// Version of Docker's API that the socket announces. The command of Docker 29 accepts no older one.
pub const API_VERSION: &str = "1.44";
/// Version that Traefik 2 uses.
const OLDEST_API_VERSION: &str = "1.24";

/// Returns the answer to `/version`.
pub fn version() -> Vec<u8> {
    line(&json!({
        "Platform": { "Name": "Pontoon discovery" },
        "Version": env!("CARGO_PKG_VERSION"),
        "ApiVersion": API_VERSION,
        "MinAPIVersion": OLDEST_API_VERSION,
        "Os": "linux",
    }))
}

/// Returns the answer to a request for objects. `now_ns`: the present time, in nanoseconds since 1970.
///
/// # Errors
///
/// The view lacks the object, or a filter does not fit the view.
pub fn read(view: &View, read: &Read, now_ns: u64) -> Result<Vec<u8>, ApiError> {
    Ok(match read {
        Read::Info => line(&info(view)),
        Read::Containers(query) => list(view, query, now_ns)?,
        Read::Container(wanted) => line(&inspection(view.find(wanted)?)),
        Read::Networks(filters) => line(&filters.select(view)?.into_iter().map(|found| network(view, found)).collect()),
        Read::Network(wanted) => line(&network_inspection(view, find_network(view, wanted)?)),
    })
}

/// Returns the answer to a request for an image.
///
/// # Errors
///
/// No container of the view has the image.
pub fn image(view: &View, read: &ImageRead) -> Result<Vec<u8>, ApiError> {
    let image = images::find(view, &read.0)?;
    Ok(line(&json!({ "Id": image.id, "RepoTags": image.tags, "RepoDigests": [], "Config": { "Labels": {} } })))
}

/// Returns a value as a line of JSON.
pub(super) fn line(value: &Value) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(value).expect("each value has a form in JSON");
    bytes.push(b'\n');
    bytes
}

fn info(view: &View) -> Value {
    let count = |status: &str| view.containers.iter().filter(|found| found.listed().status == status).count();
    let running = count("running");
    let paused = count("paused");

    json!({
        "ID": "",
        "Name": view.node,
        "Containers": view.containers.len(),
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": view.containers.len() - running - paused,
        "OSType": "linux",
        "OperatingSystem": "",
        "KernelVersion": "",
        "Architecture": "",
        "Labels": [],
        "ServerVersion": env!("CARGO_PKG_VERSION"),
        // Tools ask for Swarm's services only if the node is active.
        "Swarm": { "LocalNodeState": "inactive" },
    })
}

fn find_network<'a>(view: &'a View, wanted: &str) -> Result<&'a NetworkDescription, ApiError> {
    if let Some(named) = view.networks.iter().find(|network| network.name == wanted) {
        return Ok(named);
    }

    let found: Vec<_> = view.networks.iter().filter(|network| network.id.starts_with(wanted)).collect();
    match found[..] {
        [only] => Ok(only),
        [] => Err(ApiError::new(ApiError::NOT_FOUND, format!("network {wanted} not found"))),
        _ => Err(ApiError::bad_request(format!("several networks have an id that begins with {wanted}"))),
    }
}

/// Returns the entry of a network in a list. As in Docker's list, the entry has no containers.
fn network(view: &View, description: &NetworkDescription) -> Value {
    // The subnets of a bridge show in the addresses of its containers.
    let mut gateways = BTreeMap::<IpNet, String>::new();
    match view.subnets.get(&description.id) {
        Some(subnets) => gateways.extend(subnets.iter().map(|subnet| (subnet.cidr, subnet.gateway.to_string()))),
        None => {
            for (_, attachment) in endpoints(view, description) {
                let both = prefixes(attachment).into_iter().zip([&attachment.gateway, &attachment.gateway_ipv6]);
                gateways.extend(both.filter_map(|(prefix, gateway)| Some((prefix?.trunc(), gateway.clone()))));
            }
        }
    }

    let subnets = gateways.iter().map(|(subnet, gateway)| json!({ "Subnet": subnet.to_string(), "Gateway": gateway }));
    let driver = if description.ours { &description.driver } else { "default" };

    let mut entry = json!(description);
    entry["IPAM"] = json!({ "Driver": driver, "Config": Vec::from_iter(subnets) });
    entry["Containers"] = json!({});
    entry["Options"] = json!({});
    entry
}

fn network_inspection(view: &View, description: &NetworkDescription) -> Value {
    let mut inspection = network(view, description);

    for (container, attachment) in endpoints(view, description) {
        let [ipv4, ipv6] = prefixes(attachment).map(|prefix| prefix.map(|found| found.to_string()).unwrap_or_default());
        inspection["Containers"][&container.id] = json!({
            "Name": container.name,
            "EndpointID": attachment.endpoint_id,
            "MacAddress": attachment.mac_address,
            "IPv4Address": ipv4,
            "IPv6Address": ipv6,
        });
    }
    inspection
}

/// Returns the containers with an endpoint on a network.
fn endpoints<'a>(view: &'a View, network: &NetworkDescription) -> Vec<(&'a ListedContainer, &'a Attachment)> {
    let on_network = |container: &'a Container| {
        let mut attachments = container.description.attachments.values();
        let attachment = attachments.find(|found| found.network_id == network.id && !found.endpoint_id.is_empty())?;
        Some((container.listed(), attachment))
    };
    view.containers.iter().filter_map(on_network).collect()
}

/// Returns the IPv4 and the IPv6 address of an endpoint, each with the length of its prefix.
fn prefixes(attachment: &Attachment) -> [Option<IpNet>; 2] {
    [(&attachment.address, attachment.prefix_length), (&attachment.address_ipv6, attachment.prefix_length_ipv6)]
        .map(|(address, length)| IpNet::new(address.parse().ok()?, length).ok())
}

fn list(view: &View, query: &ContainerQuery, now_ns: u64) -> Result<Vec<u8>, ApiError> {
    let includes_stopped = query.all || query.limit.is_some() || query.filters.has_status();
    let mut containers = query.filters.select(view)?;
    containers.retain(|container| includes_stopped || container.is_running());
    containers.truncate(query.limit.unwrap_or(usize::MAX));

    // One entry at a time: a tree of all entries would take several times the memory of the text.
    let mut bytes = vec![b'['];
    for (position, container) in containers.into_iter().enumerate() {
        if position > 0 {
            bytes.push(b',');
        }
        serde_json::to_writer(&mut bytes, &summary(view, container, now_ns))
            .expect("a vector takes all that is written");
    }
    bytes.extend(b"]\n");
    Ok(bytes)
}

/// Returns the entry of a container in a list.
fn summary(view: &View, container: &Container, now_ns: u64) -> Value {
    let listed = container.listed();

    // Dashboards look for a name in the list before they inspect the container.
    let mut names = vec![format!("/{}", listed.name)];
    if view.ambiguous_names.contains(&listed.name) {
        names.push(format!("/{}", container.qualified_name()));
    }

    json!({
        "Id": listed.id,
        "Names": names,
        "Image": listed.image,
        "ImageID": listed.image_id,
        "Created": listed.created_ns / NANOS_PER_SECOND,
        "Ports": container.ports(),
        "Labels": listed.labels,
        "State": listed.status,
        "Status": status_text(container, now_ns),
        "Health": { "Status": container.health().unwrap_or("none"), "FailingStreak": 0 },
        "Mounts": [],
        "HostConfig": { "NetworkMode": container.description.network_mode },
        "NetworkSettings": { "Networks": container.description.attachments },
    })
}

fn inspection(container: &Container) -> Value {
    let listed = container.listed();
    let description = &container.description;

    let mut networks = BTreeMap::new();
    for (name, attachment) in &description.attachments {
        let mut settings = json!(attachment);
        settings["Aliases"] = json!(attachment.aliases);
        networks.insert(name, settings);
    }

    let mut config = json!({ "Hostname": listed.hostname, "Image": listed.image, "Labels": listed.labels });
    if !description.exposed.is_empty() {
        config["ExposedPorts"] = description.exposed.iter().map(|port| (port.clone(), json!({}))).collect();
    }

    json!({
        "Id": listed.id,
        "Name": format!("/{}", listed.name),
        "Created": time_text(listed.created_ns),
        "Image": listed.image_id,
        "State": state(container),
        "RestartCount": listed.restart_count,
        "Mounts": [],
        "Config": config,
        "HostConfig": { "NetworkMode": description.network_mode, "RestartPolicy": { "Name": "" } },
        "NetworkSettings": { "Ports": container.open_ports(), "Networks": networks },
    })
}

fn state(container: &Container) -> Value {
    let listed = container.listed();
    let mut state = json!({
        "Status": listed.status,
        "Running": container.is_running(),
        "Paused": listed.status == "paused",
        "Restarting": listed.status == "restarting",
        "Dead": listed.status == "dead",
        "OOMKilled": false,
        "Pid": 0,
        "Error": "",
        "ExitCode": listed.exit_code,
        "StartedAt": time_text(listed.started_ns),
        "FinishedAt": time_text(listed.finished_ns),
    });

    // Traefik ignores each container with a health other than "healthy".
    if let Some(health) = container.health() {
        state["Health"] = json!({ "Status": health, "FailingStreak": 0, "Log": [] });
    }
    state
}

/// Returns a time as RFC 3339. Go's zero time stands for none.
pub(super) fn time_text(nanos: u64) -> String {
    match Timestamp::from_nanosecond(nanos.into()) {
        Ok(time) if nanos > 0 => time.to_string(),
        _ => "0001-01-01T00:00:00Z".to_owned(),
    }
}

/// Returns the column STATUS of `docker ps`.
fn status_text(container: &Container, now_ns: u64) -> String {
    if let Some(reason) = container.withdrawn {
        return format!("Withdrawn ({reason})");
    }

    let ListedContainer { status, started_ns, finished_ns, exit_code, .. } = container.listed();
    let since = |time_ns: u64| age_text(now_ns.saturating_sub(time_ns) / NANOS_PER_SECOND);

    match (status.as_str(), container.health()) {
        ("running", None) => format!("Up {}", since(*started_ns)),
        ("running", Some("starting")) => format!("Up {} (health: starting)", since(*started_ns)),
        ("running", Some(health)) => format!("Up {} ({health})", since(*started_ns)),
        ("paused", _) => format!("Up {} (Paused)", since(*started_ns)),
        ("restarting", _) => format!("Restarting ({exit_code}) {} ago", since(*finished_ns)),
        ("created", _) => "Created".to_owned(),
        ("removing", _) => "Removal In Progress".to_owned(),
        ("dead", _) => "Dead".to_owned(),
        // The endpoint has ended, and the listing lacks the end. A listing of podman never gets the end.
        _ if finished_ns < started_ns => "Exited".to_owned(),
        _ => format!("Exited ({exit_code}) {} ago", since(*finished_ns)),
    }
}

/// Returns a duration in Docker's words.
pub(super) fn age_text(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = (seconds + 1800) / 3600;
    let days = hours / 24;

    match (seconds, minutes, hours, days) {
        (0, ..) => "Less than a second".to_owned(),
        (1, ..) => "1 second".to_owned(),
        (_, 0, ..) => format!("{seconds} seconds"),
        (_, 1, ..) => "About a minute".to_owned(),
        (_, 2..60, ..) => format!("{minutes} minutes"),
        (_, _, 1, _) => "About an hour".to_owned(),
        (.., 0..2) => format!("{hours} hours"),
        (.., 2..14) => format!("{days} days"),
        (.., 14..60) => format!("{} weeks", days / 7),
        (.., 60..730) => format!("{} months", days / 30),
        _ => format!("{} years", seconds / 3600 / 24 / 365),
    }
}
