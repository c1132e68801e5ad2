//! The map, below its connections. A few hosts are columns, and each network is a band across the columns, with its
//! services and containers. Many hosts are a ring, and the bands then count their containers.

use maud::{Markup, Render, html};
use pontoon_proto::v1;

use super::PageView;
use super::lists::{conditions, options};
use super::parts::{LinkTo, counted, joined, section};
use crate::http::page::inventory::{
    Badge, ContainerItem, HostItem, InterfaceItem, NetworkItem, ServiceItem, SubnetUsage, Tone,
};
use crate::http::page::route::Screen;

/// Maximum number of hosts with a column each. A screen of 390 pixels has no room for more.
const MAX_COLUMNS: usize = 3;
/// Maximum number of networks.
const MAX_BANDS: usize = 8;
/// Maximum number of objects in one group. Objects in trouble come first.
const MAX_CHIPS: usize = 12;
/// Maximum number of services, and of containers, in the band of a large network.
const MAX_EXAMPLES: usize = 4;

/// Text in place of the networks.
pub(super) const NO_NETWORK: &str = "There is no network yet. The command pontoon network create NAME creates one.";

impl PageView<'_> {
    pub(super) fn map(&self) -> Markup {
        let mut networks = Vec::from_iter(&self.inventory.networks);
        // If some networks must be left out, the networks in trouble stay.
        if networks.len() > MAX_BANDS {
            networks.sort_by_cached_key(|network| self.worst_on(network));
        }

        let map = html! {
            @if !self.inventory.containers.is_empty() { (self.talk(None)) }
            (self.fleet())
            (self.roles())
            (self.bad_paths())
            @for network in networks.iter().take(MAX_BANDS) { (self.band(network)) }
            @if networks.is_empty() { p.more.quiet { (NO_NETWORK) } }
            @if networks.len() > MAX_BANDS {
                p.more {
                    a href=(Screen::Networks.link(&[])) { (counted(networks.len() - MAX_BANDS, "more network")) }
                }
            }
        };
        section("Map", map)
    }

    fn has_columns(&self) -> bool {
        self.inventory.hosts.len() <= MAX_COLUMNS
    }

    /// Returns the worst tone of a network's containers, services and subnets.
    fn worst_on(&self, network: &NetworkItem) -> Tone {
        let containers = self.inventory.containers_on(network).into_iter().map(|item| item.badge.tone);
        let services = self.inventory.services_on(network).into_iter().map(|item| item.badge.tone);
        let shortages = network.usage.iter().filter_map(SubnetUsage::shortage).map(|badge| badge.tone);
        containers.chain(services).chain(shortages).min().unwrap_or(Tone::Idle)
    }

    /// Renders the hosts, and the paths between them.
    fn fleet(&self) -> Markup {
        let mut hosts = Vec::from_iter(&self.inventory.hosts);
        if self.has_columns() {
            return html! { (self.wires()) ul.columns { @for host in hosts { (host_chip(host)) } } };
        }

        hosts.sort_by_key(|host| host.badge.tone);
        let chips = chips(hosts.into_iter().map(host_chip), MAX_CHIPS, "more host", &Screen::Hosts.link(&[]));
        html! { div.fleet { (self.ring()) (chips) } }
    }

    /// Renders a network with its services and containers. A large network shows only its containers in trouble.
    fn band(&self, item: &NetworkItem) -> Markup {
        let name = &item.network.name;
        let page = LinkTo::Network(name).address();
        let containers = self.inventory.containers_on(item);
        let is_large = !self.has_columns() && containers.len() > MAX_CHIPS;
        let limit = if is_large { MAX_EXAMPLES } else { MAX_CHIPS };

        let group = |is_wanted: &dyn Fn(&ContainerItem) -> bool| {
            let wanted = Vec::from_iter(containers.iter().filter(|container| is_wanted(container)));
            let container_chips = wanted.into_iter().map(|container| self.container_chip(container, name));
            chips(container_chips, limit, "more container", &page)
        };

        html! {
            div.band id={ "network-" (item.network.id) } {
                div.row {
                    h3 { (LinkTo::Network(name)) }
                    @for subnet in &item.usage { (subnet) }
                    small { (options(item)) }
                    @if containers.len() > MAX_CHIPS { (conditions(&containers)) }
                }
                (chips(self.inventory.services_on(item).into_iter().map(service_chip), limit, "more service", &page))
                (chips(self.address_chips(item).into_iter(), limit, "more item", &page))
                @if !self.has_columns() {
                    (group(&|container| !is_large || container.badge.tone.is_trouble()))
                } @else if !containers.is_empty() {
                    div.columns {
                        @for host in &self.inventory.hosts {
                            div role="group" aria-label={ "On " (host.node.name) } {
                                (group(&|container| container.host == host.node.name))
                            }
                        }
                    }
                }
            }
        }
    }

    /// Renders the movable addresses, and the exposed hosts.
    fn address_chips(&self, item: &NetworkItem) -> Vec<Markup> {
        let movables = item.movables.iter().map(|movable| self.movable_chip(movable));
        let hosts = item.exposed.iter().filter_map(|view| self.exposed_host_chip(view));
        movables.chain(hosts).collect()
    }

    fn movable_chip(&self, movable: &v1::MovableAddress) -> Markup {
        let badge = self.holder_badge(movable.id);
        html! {
            li {
                span.chip.service.(badge.tone) {
                    b { (joined(&movable.addresses)) } " " (badge) " " small { "movable address" }
                }
            }
        }
    }

    fn exposed_host_chip(&self, view: &v1::ExposureView) -> Option<Markup> {
        let host = self.inventory.hosts.iter().find(|host| host.node.name == view.node_name)?;
        let note = html! { "exposed host " (joined(view.addresses.first())) };
        Some(chip("service", LinkTo::Host(&view.node_name), &host.badge, note))
    }

    /// Returns the condition of a movable address: exactly one container should hold the address.
    fn holder_badge(&self, movable: u64) -> Badge {
        let Some(survey) = &self.diagnostics.survey else { return Tone::Idle.badge("holder unknown") };
        let holds = |interface: &InterfaceItem| {
            survey.holders.iter().any(|holder| holder.movable == movable && holder.endpoint == interface.endpoint.id)
        };
        let holders = self.inventory.containers.iter().filter(|container| container.interfaces.iter().any(holds));

        match Vec::from_iter(holders)[..] {
            [] => Tone::Impaired.badge("no holder"),
            [only] => Tone::Up.badge(format!("{} on {}", only.name, only.host)),
            ref several => Tone::Down.badge(counted(several.len(), "holder")),
        }
    }

    fn container_chip(&self, container: &ContainerItem, network: &str) -> Markup {
        let interface = container.interfaces.iter().find(|interface| interface.network == network);
        let note = html! {
            (joined(interface.and_then(|interface| interface.endpoint.addresses.first())))
            @if !self.has_columns() { " on " (container.host) }
        };

        let badge = interface.map_or(&container.badge, |interface| &interface.badge);
        chip("container", LinkTo::Container { host: &container.host, name: &container.name }, badge, note)
    }
}

fn host_chip(host: &HostItem) -> Markup {
    chip("host", LinkTo::Host(&host.node.name), &host.badge, format!("{} · {}", host.node.data_addr, host.role))
}

fn service_chip(ServiceItem { service, view, badge }: &ServiceItem) -> Markup {
    let note = html! {
        "service " (joined(service.addresses.first()))
        @if let Some(published) = service.published.first() { " · port " (published.port) }
    };
    chip("service", LinkTo::Service { network: &view.network_name, name: &service.name }, badge, note)
}

/// Renders a link to an object, with the object's condition and a note. `kind` is a CSS class.
fn chip(kind: &str, to: LinkTo<'_>, badge: &Badge, note: impl Render) -> Markup {
    html! {
        li { a.chip.(kind).(badge.tone) href=(to.address()) { b { (to.name()) } " " (badge) " " small { (note) } } }
    }
}

/// Renders the first chips, and a link to the page with the others.
fn chips(chips: impl ExactSizeIterator<Item = Markup>, limit: usize, others: &str, page: &str) -> Markup {
    let count = chips.len();
    html! {
        @if count > 0 {
            ul.chips {
                @for chip in chips.take(limit) { (chip) }
                @if count > limit { li.others { a href=(page) { (counted(count - limit, others)) } } }
            }
        }
    }
}
