//! Tables of objects.

use std::collections::BTreeSet;

use maud::{Markup, html};
use pontoon_proto::{ShortName, v1};

use super::PageView;
use super::parts::{LinkTo, cells, counted, fold, joined, lines, tally, time};
use crate::http::page::inventory::{ContainerItem, HostItem, NetworkItem, ServiceItem, Tone};

/// Roles of the hosts, each with the words that explain the role.
const ROLES: [(&str, &str); 4] = [
    ("leader", "orders the changes of the cluster"),
    ("voter", "confirms each change"),
    ("learner", "has a copy of the cluster's data, but no vote"),
    ("observer", "has only the data that its containers need, and no vote"),
];

impl<'a> PageView<'a> {
    /// Explains the roles that the hosts have.
    pub(super) fn roles(&self) -> Markup {
        let present = ROLES.iter().filter(|(role, _)| self.inventory.hosts.iter().any(|host| host.role == *role));
        html! { p.more id="roles" { small { @for (role, meaning) in present { b { (role) } ": " (meaning) ". " } } } }
    }

    pub(super) fn hosts(&self, hosts: impl IntoIterator<Item = &'a HostItem>) -> Markup {
        let mut hosts = Vec::from_iter(hosts);
        hosts.sort_by_key(|host| host.badge.tone);

        self.list(
            "Hosts",
            ["Name", "State", "Role", "Address", "Address for containers", "Version", "Containers"],
            hosts,
            |host| {
                let node = &host.node;
                let containers = conditions(&self.inventory.containers_of(host));
                cells![
                    LinkTo::Host(&node.name),
                    host.badge,
                    host.role,
                    node.advertise,
                    node.data_addr,
                    node.version,
                    containers
                ]
            },
        )
    }

    pub(super) fn networks(&self, networks: impl IntoIterator<Item = &'a NetworkItem>) -> Markup {
        self.list("Networks", ["Name", "Subnets", "VXLAN id", "MTU", "Options", "Containers"], networks, |item| {
            let network = &item.network;
            let containers = conditions(&self.inventory.containers_on(item));
            cells![
                LinkTo::Network(&network.name),
                lines(&item.usage),
                network.vni,
                network.mtu,
                options(item),
                containers
            ]
        })
    }

    pub(super) fn services(&self, services: impl IntoIterator<Item = &'a ServiceItem>) -> Markup {
        self.list("Services", ["Name", "State", "Addresses", "Network", "Published"], services, |item| {
            let service = &item.service;
            let network = &item.view.network_name;
            let ports = joined(service.published.iter().map(|published| &published.port));
            cells![
                LinkTo::Service { network, name: &service.name },
                item.badge,
                lines(&service.addresses),
                LinkTo::Network(network),
                ports
            ]
        })
    }

    pub(super) fn containers(&self, containers: impl IntoIterator<Item = &'a ContainerItem>) -> Markup {
        self.list("Containers", ["Name", "State", "Host", "Addresses", "Ports"], containers, |item| {
            let addresses = item.interfaces.iter().map(|interface| {
                html! { (joined(&interface.endpoint.addresses)) small { " on " } (LinkTo::Network(&interface.network)) }
            });
            cells![
                LinkTo::Container { host: &item.host, name: &item.name },
                item.badge,
                LinkTo::Host(&item.host),
                lines(addresses),
                ports(item)
            ]
        })
    }

    pub(super) fn leases(&self, title: &str, leases: impl IntoIterator<Item = &'a v1::LeaseView>) -> Markup {
        let leases = leases.into_iter().filter_map(|view| Some((view, view.lease.as_ref()?)));
        self.list(title, ["Address", "State", "Name", "Network", "Host", "Since"], leases, |(view, lease)| {
            let network = LinkTo::Network(&view.network_name);
            let host = LinkTo::Host(&view.node_name);
            cells![lease.address, view.condition(), lease.name, network, host, time(lease.since_ms)]
        })
    }

    /// Renders the selected addresses without a container. The spares are folded away.
    pub(super) fn other_addresses(&self, is_wanted: impl Fn(&&v1::LeaseView) -> bool) -> Markup {
        let is_spare = |view: &&v1::LeaseView| view.lease.iter().any(|lease| lease.state() == v1::LeaseState::Spare);
        let (spares, others): (Vec<_>, Vec<_>) = self.inventory.leases.iter().filter(is_wanted).partition(is_spare);

        let summary = format!("{} for the next containers", counted(spares.len(), "spare"));
        html! { (self.leases("Other addresses", others)) (fold("spares", &summary, self.leases("Spares", spares))) }
    }

    pub(super) fn tunnels(&self) -> Markup {
        let tunnels = self.status.data_plane.iter().flat_map(|plane| &plane.tunnels);
        let headings = ["Host", "State", "Endpoint", "Handshake", "Bytes received", "Bytes sent", "Clear packets"];
        self.list("Tunnels of this host", headings, tunnels, |tunnel| {
            let badge = if tunnel.answers { Tone::Up.badge("answers") } else { Tone::Down.badge("silent") };
            cells![
                LinkTo::Host(&tunnel.node),
                badge,
                tunnel.endpoint,
                time(tunnel.handshake_ms),
                tunnel.received_bytes,
                tunnel.sent_bytes,
                tunnel.clear_packets
            ]
        })
    }

    /// Renders the background tasks, folded away: the warnings name the failing tasks.
    pub(super) fn tasks(&self) -> Markup {
        let tasks = &self.status.tasks;
        let headings = ["Name", "State", "Runs", "Failures", "Last run", "Last error"];
        let list = self.list("Tasks", headings, tasks, |task| {
            let tone = match task.state() {
                v1::TaskState::Failing | v1::TaskState::Stopped => Tone::Down,
                v1::TaskState::Running => Tone::Up,
                v1::TaskState::Idle | v1::TaskState::Unspecified => Tone::Idle,
            };
            cells![
                task.name,
                tone.badge_of(&task.state()),
                task.runs,
                task.failures,
                time(task.last_run_ms),
                task.last_error
            ]
        });

        fold("tasks", &format!("{} of pontoond", counted(tasks.len(), "task")), list)
    }
}

/// Renders the number of containers in each condition.
pub(super) fn conditions(containers: &[&ContainerItem]) -> Markup {
    tally(containers.iter().map(|container| &container.badge))
}

/// Renders the published ports of a container.
pub(super) fn ports(container: &ContainerItem) -> Markup {
    joined(BTreeSet::from_iter(container.interfaces.iter().flat_map(|interface| &interface.endpoint.ports)))
}

/// Renders the settings of a network that differ from a plain network.
pub(super) fn options(NetworkItem { network, policy, .. }: &NetworkItem) -> Markup {
    let mut options = Vec::new();
    if network.switch.is_some() {
        options.push(format!("encryption {}", network.encryption()));
    } else if network.encrypted {
        options.push("encrypted".to_owned());
    }
    if network.internal {
        options.push("internal".to_owned());
    }
    if network.multicast {
        options.push("multicast".to_owned());
    }
    if !network.discover.is_empty() {
        options.push("discovery".to_owned());
    }
    for (setting, mode) in [("policy", policy.mode()), ("egress", policy.egress_mode())] {
        if matches!(mode, v1::PolicyMode::Audit | v1::PolicyMode::Enforce) {
            options.push(format!("{setting}: {}", mode.short_name()));
        }
    }

    joined(options)
}
