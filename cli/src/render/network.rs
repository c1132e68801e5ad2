//! `pontoon network`.

use jiff::Timestamp;
use pontoon_proto::v1::{DataPath, InspectNetworkResponse, Lease, Network, NetworkView, Subnet};
use pontoon_proto::{ShortName, one_line};

use super::{
    Listing, ago, block, docker_labels, docker_time, endpoint, labels, list as join, or_none, quoted, section, since,
    table,
};
use crate::args::{Facts, label_facts, lists};

/// Label of a network with the mode of its policy.
pub(crate) const POLICY_LABEL: &str = "pontoon.policy";
/// Label of a network with the mode of its egress rules.
pub(crate) const EGRESS_LABEL: &str = "pontoon.egress";

/// Driver of each network in Docker.
const DRIVER: &str = "pontoon";
/// Scope of each network in Docker: an engine has its own copy of the network.
const SCOPE: &str = "local";

/// Returns the values for `--filter`.
pub(crate) fn facts(view: &NetworkView) -> Facts {
    let Some(Network { id, name, labels, .. }) = &view.network else { return Vec::new() };
    let dangling = if view.endpoints == 0 { ["true", "1"] } else { ["false", "0"] };

    let mut facts = label_facts(labels);
    facts.extend([("id", id.to_string()), ("name", name.clone())]);
    facts
        .extend([("driver", DRIVER), ("scope", SCOPE), ("type", "custom")].map(|(key, value)| (key, value.to_owned())));
    facts.extend(dangling.map(|value| ("dangling", value.to_owned())));
    facts
}

/// Formats all networks.
pub(crate) fn list(networks: &[NetworkView], now: Timestamp) -> Listing {
    let rows = networks.iter().map(|view| {
        let network = view.network.clone().unwrap_or_default();
        let encrypted = network.encryption().to_owned();
        let Network { id, name, vni, subnets, mtu, internal, created_ms, labels, .. } = network;
        let subnets: Vec<_> = subnets.into_iter().map(|subnet| subnet.cidr).collect();
        let has_ipv6 = subnets.iter().any(|subnet| subnet.contains(':'));
        let containers = view.endpoints.to_string();
        let created = ago(created_ms, now);
        [
            id.to_string(),
            quoted(&name),
            vni.to_string(),
            join(&subnets),
            mtu.to_string(),
            if internal { "yes" } else { "no" }.to_owned(),
            encrypted,
            containers,
            created,
            DRIVER.to_owned(),
            SCOPE.to_owned(),
            internal.to_string(),
            has_ipv6.to_string(),
            docker_labels(&labels),
            docker_time(created_ms),
        ]
    });
    Listing::new(lists::NETWORKS, rows, networks.iter().filter_map(|view| Some(view.network.as_ref()?.name.clone())))
        .with_labels(networks.iter().map(|view| view.network.clone().unwrap_or_default().labels))
}

/// Formats a network with its containers on all hosts and its reserved addresses.
pub(crate) fn inspect(answer: &InspectNetworkResponse, now: Timestamp) -> String {
    let network = answer.network.clone().unwrap_or_default();
    let subnets: Vec<_> = network.subnets.iter().map(subnet).collect();
    let mut encrypted = network.encryption().to_owned();
    if let Some(switch) = &network.switch {
        encrypted += &format!(": step {}, waiting for {}", switch.step().short_name(), join(&answer.waiting_for));
    }
    let mut lines = vec![
        ("Name", quoted(&network.name)),
        ("Id", network.id.to_string()),
        ("VNI", network.vni.to_string()),
        ("Subnets", or_none(&subnets.join("\n"))),
        ("MTU", format!("{}{}", network.mtu, if network.mtu_auto { " (auto)" } else { "" })),
        ("Internal", if network.internal { "yes: no external traffic" } else { "no" }.to_owned()),
        ("Encrypted", encrypted),
        ("Labels", labels(&network.labels)),
        ("Created", since(network.created_ms, now)),
    ];
    lines.extend(answer.one_interface.then(|| ("One interface", "yes".to_owned())));
    lines.extend(network.multicast.then(|| ("Multicast", "yes".to_owned())));
    lines.extend((!network.discover.is_empty()).then(|| ("Discovery", join(&network.discover))));
    lines.extend(network.labels.get(POLICY_LABEL).map(|mode| ("Policy", one_line(mode))));
    lines.extend(network.labels.get(EGRESS_LABEL).map(|mode| ("Egress", one_line(mode))));
    lines.extend((!network.description.is_empty()).then_some(("Description", network.description)));
    lines.extend(answer.data_path.iter().map(|path| ("Path", data_path(path))));
    let containers = section("Containers", &endpoint::on_network(&answer.endpoints));
    block(&lines) + &containers + &section("Reserved", &reserved(&answer.reserved))
}

/// Formats the path of a network's frames through the answering node.
pub(super) fn data_path(path: &DataPath) -> String {
    if path.fast { "fast path".to_owned() } else { format!("bridge ({})", path.reason) }
}

fn subnet(subnet: &Subnet) -> String {
    let Subnet { cidr, gateway, ip_range } = subnet;
    let range = if ip_range.is_empty() { String::new() } else { format!(", container addresses from {ip_range}") };
    format!("{cidr}, gateway {gateway}{range}")
}

fn reserved(leases: &[Lease]) -> String {
    if leases.is_empty() {
        return String::new();
    }
    let rows = leases.iter().map(|lease| {
        let name = if lease.reserved_for.is_empty() { &lease.name } else { &lease.reserved_for };
        [lease.address.clone(), or_none(name)]
    });
    table(&["ADDRESS", "FOR"], rows)
}
