//! The page of one object. Each function returns `None` if the object does not exist.

use maud::{Markup, html};
use pontoon_proto::v1;

use super::PageView;
use super::lists::{options, ports};
use super::parts::{LinkTo, cells, facts, joined, lines, pairs, section, time};
use crate::http::page::inventory::{HostItem, ServiceItem, Tone};

impl PageView<'_> {
    pub(super) fn host(&self, name: &str) -> Option<Markup> {
        let host = self.inventory.hosts.iter().find(|host| host.node.name == name)?;
        let HostItem { node, role, badge } = host;
        let facts = facts(&[
            ("State", badge),
            ("Role", role),
            ("Address", &node.advertise),
            ("Address for containers", &node.data_addr),
            ("MTU", &joined(Some(node.underlay_mtu).filter(|mtu| *mtu > 0))),
            ("Version", &node.version),
            ("Engine", &node.engine),
            ("Labels", &lines(pairs(&node.labels))),
            ("Joined", &time(node.joined_ms)),
            ("Certificate until", &time(node.certificate_until_ms)),
            ("Id", &node.id),
        ]);

        // The status has only the data plane of this node.
        let own_plane = self.status.data_plane.as_ref().filter(|_| node.id == self.status.node_id);

        Some(html! {
            (head("Host", name, facts))
            (self.roles())
            (self.containers(self.inventory.containers_of(host)))
            (self.paths(Some(node.id)))
            (self.events())
            @if let Some(plane) = own_plane { (data_plane(plane)) }
            (self.other_addresses(|lease| lease.node_name == name))
        })
    }

    pub(super) fn network(&self, name: &str) -> Option<Markup> {
        let item = self.inventory.networks.iter().find(|item| item.network.name == name)?;
        let network = &item.network;
        let facts = facts(&[
            ("Description", &network.description),
            ("Subnets", &lines(&item.usage)),
            ("Options", &options(item)),
            ("MTU", &network.mtu),
            ("VXLAN id", &network.vni),
            ("Labels", &lines(pairs(&network.labels))),
            ("Created", &time(network.created_ms)),
            ("Id", &network.id),
        ]);

        let rules = item.policy.rules.iter().filter_map(|view| Some((view, view.rule.as_ref()?)));
        let rules = self.list("Policy rules", ["From", "To", "Ports", "Origin"], rules, |(view, rule)| {
            cells![joined(&rule.from), joined(&rule.to), joined(&rule.ports), view.origin]
        });

        let egress = item.policy.egress_rules.iter().filter_map(|view| Some((view, view.rule.as_ref()?)));
        let egress = self.list("Egress rules", ["From", "Out", "Ports", "Origin"], egress, |(view, rule)| {
            // The selector of a label's rule does not tell the containers apart.
            let has_more = view.clients as usize > view.client_names.len();
            let names = view.client_names.iter().map(String::as_str).chain(has_more.then_some("…"));
            let from = if view.origin == "label" { joined(names) } else { joined(&rule.from) };
            cells![from, rule.out, joined(&rule.ports), view.origin]
        });

        Some(html! {
            (head("Network", name, facts))
            @if self.diagnostics.survey.is_some() { (section("Connections", self.talk(Some(name)))) }
            (self.services(self.inventory.services_on(item)))
            (self.containers(self.inventory.containers_on(item)))
            (rules)
            (egress)
            (self.drops(|network| network == name, |_| true))
            (self.events())
            (self.other_addresses(|lease| lease.network_name == name))
        })
    }

    pub(super) fn service(&self, network: &str, name: &str) -> Option<Markup> {
        let is_wanted = |item: &&ServiceItem| item.service.name == name && item.view.network_name == network;
        let ServiceItem { service, view, badge } = self.inventory.services.iter().find(is_wanted)?;
        let facts = facts(&[
            ("State", badge),
            ("Network", &LinkTo::Network(network)),
            ("Addresses", &lines(&service.addresses)),
            ("Selector", &lines(&service.selector)),
            ("Sticky", &joined(service.sticky.then_some("yes"))),
            ("Created", &time(service.created_ms)),
        ]);

        let headings = ["Name", "State", "Host", "Addresses", "Reason"];
        let backends = self.list("Backends", headings, &view.backends, |backend| {
            let container = LinkTo::Container { host: &backend.node_name, name: &backend.name };
            let badge = backend_tone(backend.state()).badge_of(&backend.state());
            cells![container, badge, LinkTo::Host(&backend.node_name), lines(&backend.addresses), backend.reason]
        });

        let headings = ["Port", "Target", "Open on", "Taken on", "Missing on"];
        let published = service.published.iter().zip(&view.ports);
        let ports = self.list("Published ports", headings, published, |(port, view)| {
            let place = if port.addresses.is_empty() {
                port.port.clone()
            } else {
                format!("{} at {}", port.port, port.addresses.join(", "))
            };
            cells![
                place,
                port.target,
                host_links(&view.open_on),
                host_links(&view.taken_on),
                host_links(&view.missing_on)
            ]
        });

        Some(html! { (head("Service", name, facts)) (backends) (ports) (self.events()) })
    }

    pub(super) fn container(&self, host: &str, name: &str) -> Option<Markup> {
        let item = self.inventory.containers.iter().find(|item| item.name == name && item.host == host)?;
        let endpoint = &item.interfaces.first()?.endpoint;
        let service = endpoint.service.clone().unwrap_or_default();

        let is_healthy = item.badge.tone == Tone::Up && service.health() == v1::Health::Healthy;
        let tcp = service.tcp_ports.iter().map(|port| format!("{port}/tcp"));
        let udp = service.udp_ports.iter().map(|port| format!("{port}/udp"));
        let runtime = match endpoint.runtime() {
            v1::Runtime::Podman => Some("podman"),
            v1::Runtime::Cni => Some("CNI"),
            _ => None,
        };
        let facts = facts(&[
            ("State", &item.badge),
            ("Health check", &joined(is_healthy.then_some("passes"))),
            ("Host", &LinkTo::Host(host)),
            ("Engine", &joined(runtime)),
            ("Published", &ports(item)),
            ("Exposed", &joined(tcp.chain(udp))),
            ("Labels", &lines(pairs(&item.labels))),
            ("Id", &endpoint.container_id),
        ]);

        let headings = ["Network", "State", "Addresses", "MAC", "Interface", "Aliases"];
        let interfaces = self.list("Networks", headings, &item.interfaces, |interface| {
            let v1::Endpoint { addresses, mac, ifname, aliases, .. } = &interface.endpoint;
            cells![LinkTo::Network(&interface.network), interface.badge, lines(addresses), mac, ifname, joined(aliases)]
        });

        let is_backend_of = |service: &&ServiceItem| {
            service.view.backends.iter().any(|backend| backend.name == name && backend.node_name == host)
        };
        let is_on = |network: &str| item.interfaces.iter().any(|interface| interface.network == network);
        Some(html! {
            (head("Container", name, facts))
            (interfaces)
            (self.services(self.inventory.services.iter().filter(is_backend_of)))
            (self.drops(is_on, |party| party.name == name && party.node_name == host))
            (self.events())
        })
    }
}

fn host_links(names: &[String]) -> Markup {
    joined(names.iter().map(|name| LinkTo::Host(name)))
}

/// Renders the heading of an object's page, and the object's facts.
fn head(kind: &str, name: &str, facts: Markup) -> Markup {
    html! { h1 { span.quiet { (kind) } " " (name) } section id="facts" { (facts) } }
}

fn data_plane(plane: &v1::DataPlane) -> Markup {
    let facts = facts(&[
        ("Passes", &plane.passes),
        ("Failed steps", &lines(&plane.failures)),
        ("Repairs", &joined(pairs(&plane.drift))),
        ("Latest repair", &plane.last_drift),
        ("Forged frames", &joined(pairs(&plane.forged))),
    ]);
    section("Data plane", facts)
}

fn backend_tone(state: v1::BackendState) -> Tone {
    match state {
        v1::BackendState::Ready => Tone::Up,
        v1::BackendState::Unhealthy | v1::BackendState::HostDown => Tone::Down,
        v1::BackendState::Starting | v1::BackendState::Standby | v1::BackendState::Unreachable => Tone::Impaired,
        _ => Tone::Idle,
    }
}
