//! Tables of objects.

use std::collections::BTreeSet;

use maud::{Markup, html};
use pontoon_proto::{ShortName, v1};

use super::PageView;
use super::parts::{To, cells, counted, fold, joined, lines, tally, time};
use crate::http::page::inventory::{ContainerItem, HostItem, NetworkItem, ServiceItem, Tone};

impl<'a> PageView<'a> {
    pub(super) fn hosts(&self, hosts: impl IntoIterator<Item = &'a HostItem>) -> Markup {
        let mut hosts = Vec::from_iter(hosts);
        hosts.sort_by_key(|host| host.badge.tone);
        self.list("Hosts", ["Name", "State", "Role", "Address", "VTEP", "Version", "Containers"], hosts, |host| {
            let (node, containers) = (&host.node, conditions(&self.all.containers_of(host)));
            cells![
                To::Host(&node.name),
                host.badge,
                host.role,
                node.advertise,
                node.data_addr,
                node.version,
                containers
            ]
        })
    }

    pub(super) fn networks(&self, networks: impl IntoIterator<Item = &'a NetworkItem>) -> Markup {
        self.list("Networks", ["Name", "Subnets", "VNI", "MTU", "Options", "Containers"], networks, |item| {
            let (network, containers) = (&item.network, conditions(&self.all.containers_on(item)));
            cells![To::Network(&network.name), lines(&item.fills), network.vni, network.mtu, options(item), containers]
        })
    }

    pub(super) fn services(&self, services: impl IntoIterator<Item = &'a ServiceItem>) -> Markup {
        self.list("Services", ["Name", "State", "Addresses", "Network", "Published"], services, |item| {
            let (service, network) = (&item.service, &item.view.network_name);
            let ports = joined(service.published.iter().map(|published| &published.port));
            cells![
                To::Service(network, &service.name),
                item.badge,
                lines(&service.addresses),
                To::Network(network),
                ports
            ]
        })
    }

    pub(super) fn containers(&self, containers: impl IntoIterator<Item = &'a ContainerItem>) -> Markup {
        self.list("Containers", ["Name", "State", "Host", "Addresses", "Ports"], containers, |item| {
            let addresses = item.interfaces.iter().map(|interface| {
                html! { (joined(&interface.endpoint.addresses)) small { " on " } (To::Network(&interface.network)) }
            });
            cells![
                To::Container(&item.host, &item.name),
                item.badge,
                To::Host(&item.host),
                lines(addresses),
                ports(item)
            ]
        })
    }

    pub(super) fn leases(&self, title: &str, leases: impl IntoIterator<Item = &'a v1::LeaseView>) -> Markup {
        let leases = leases.into_iter().filter_map(|view| Some((view, view.lease.as_ref()?)));
        self.list(title, ["Address", "State", "Name", "Network", "Host", "Since"], leases, |(view, lease)| {
            let (network, host) = (To::Network(&view.network_name), To::Host(&view.node_name));
            cells![lease.address, view.condition(), lease.name, network, host, time(lease.since_ms)]
        })
    }

    /// Renders the selected addresses without a container. The spares are folded away.
    pub(super) fn other_addresses(&self, is_wanted: impl Fn(&&v1::LeaseView) -> bool) -> Markup {
        let is_spare = |view: &&v1::LeaseView| view.lease.iter().any(|lease| lease.state() == v1::LeaseState::Spare);
        let (spares, others): (Vec<_>, Vec<_>) = self.all.leases.iter().filter(is_wanted).partition(is_spare);
        let summary = format!("{} for the next containers", counted(spares.len(), "spare"));
        html! { (self.leases("Other addresses", others)) (fold("spares", &summary, self.leases("Spares", spares))) }
    }

    pub(super) fn tunnels(&self) -> Markup {
        let tunnels = self.status.data_plane.iter().flat_map(|plane| &plane.tunnels);
        let headings = ["Host", "State", "Endpoint", "Handshake", "Bytes received", "Bytes sent", "Clear packets"];
        self.list("Tunnels of this host", headings, tunnels, |of| {
            let badge = if of.answers { Tone::Up.says("answers") } else { Tone::Down.says("silent") };
            let (host, handshake) = (To::Host(&of.node), time(of.handshake_ms));
            cells![host, badge, of.endpoint, handshake, of.received_bytes, of.sent_bytes, of.clear_packets]
        })
    }

    /// Renders the background tasks, folded away: the warnings name the failing tasks.
    pub(super) fn tasks(&self) -> Markup {
        let (tasks, headings) = (&self.status.tasks, ["Name", "State", "Runs", "Failures", "Last run", "Last error"]);
        let list = self.list("Tasks", headings, tasks, |task| {
            let tone = match task.state() {
                v1::TaskState::Failing | v1::TaskState::Stopped => Tone::Down,
                v1::TaskState::Running => Tone::Up,
                v1::TaskState::Idle | v1::TaskState::Unspecified => Tone::Idle,
            };
            cells![
                task.name,
                tone.names(&task.state()),
                task.runs,
                task.failures,
                time(task.last_run_ms),
                task.last_error
            ]
        });
        fold("tasks", &counted(tasks.len(), "background task"), list)
    }
}

/// Renders the number of containers in each condition.
pub(super) fn conditions(containers: &[&ContainerItem]) -> Markup {
    tally(containers.iter().map(|container| &container.badge))
}

/// Renders the published ports of a container.
pub(super) fn ports(container: &ContainerItem) -> Markup {
    joined(BTreeSet::from_iter(container.interfaces.iter().flat_map(|of| &of.endpoint.ports)))
}

/// Renders the settings of a network that differ from a plain network.
pub(super) fn options(NetworkItem { network, policy, .. }: &NetworkItem) -> Markup {
    let is_policed = matches!(policy.mode(), v1::PolicyMode::Audit | v1::PolicyMode::Enforce);
    let options = [
        (network.encrypted && network.switch.is_none(), "encrypted".to_owned()),
        (network.switch.is_some(), format!("encryption {}", network.encryption())),
        (network.internal, "internal".to_owned()),
        (network.multicast, "multicast".to_owned()),
        (is_policed, format!("policy: {}", policy.mode().short_name())),
    ];
    joined(options.into_iter().filter_map(|(is_set, text)| is_set.then_some(text)))
}
