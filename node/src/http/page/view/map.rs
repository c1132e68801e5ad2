//! The map, below its connections. A few hosts are columns, and each network is a band across the columns, with its services and containers.
//! Many hosts are a ring, and the bands then count their containers.

use maud::{Markup, Render, html};

use super::PageView;
use super::lists::{conditions, options};
use super::parts::{To, counted, joined, section};
use crate::http::page::inventory::{Badge, ContainerItem, Fill, HostItem, NetworkItem, ServiceItem, Tone};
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
        let mut networks = Vec::from_iter(&self.all.networks);
        if networks.len() > MAX_BANDS {
            networks.sort_by_cached_key(|network| self.worst_on(network));
        }
        let map = html! {
            @if !self.all.containers.is_empty() { (self.talk(None)) }
            (self.fleet())
            (self.bad_paths())
            @for network in networks.iter().take(MAX_BANDS) { (self.band(network)) }
            @if networks.is_empty() { p.more.quiet { (NO_NETWORK) } }
            @if networks.len() > MAX_BANDS {
                p.more { a href=(Screen::Networks.link(&[])) { (counted(networks.len() - MAX_BANDS, "more network")) } }
            }
        };
        section("Map", map)
    }

    fn has_columns(&self) -> bool {
        self.all.hosts.len() <= MAX_COLUMNS
    }

    fn worst_on(&self, network: &NetworkItem) -> Tone {
        let containers = self.all.containers_on(network).into_iter().map(|item| item.badge.tone);
        let services = self.all.services_on(network).into_iter().map(|item| item.badge.tone);
        let shortages = network.fills.iter().filter_map(Fill::shortage).map(|badge| badge.tone);
        containers.chain(services).chain(shortages).min().unwrap_or(Tone::Idle)
    }

    /// Renders the hosts, and the paths between them.
    fn fleet(&self) -> Markup {
        let mut hosts = Vec::from_iter(&self.all.hosts);
        if self.has_columns() {
            return html! { (self.wires()) ul.columns { @for host in hosts { (host_chip(host)) } } };
        }
        hosts.sort_by_key(|host| host.badge.tone);
        let chips = chips(hosts.into_iter().map(host_chip), MAX_CHIPS, "more host", &Screen::Hosts.link(&[]));
        html! { div.fleet { (self.ring()) (chips) } }
    }

    fn band(&self, item: &NetworkItem) -> Markup {
        let (name, containers) = (&item.network.name, self.all.containers_on(item));
        let is_large = !self.has_columns() && containers.len() > MAX_CHIPS;
        let (page, most) = (To::Network(name).address(), if is_large { MAX_EXAMPLES } else { MAX_CHIPS });
        let group = |is_wanted: &dyn Fn(&ContainerItem) -> bool| {
            let wanted = Vec::from_iter(containers.iter().filter(|container| is_wanted(container)));
            chips(
                wanted.into_iter().map(|container| self.container_chip(container, name)),
                most,
                "more container",
                &page,
            )
        };
        html! {
            div.band id={ "network-" (item.network.id) } {
                div.row {
                    h3 { (To::Network(name)) }
                    @for fill in &item.fills { (fill) }
                    small { (options(item)) }
                    @if containers.len() > MAX_CHIPS { (conditions(&containers)) }
                }
                (chips(self.all.services_on(item).into_iter().map(service_chip), most, "more service", &page))
                (chips(self.address_chips(item).into_iter(), most, "more item", &page))
                @if !self.has_columns() {
                    (group(&|container| !is_large || container.badge.tone.is_trouble()))
                } @else if !containers.is_empty() {
                    div.columns {
                        @for host in &self.all.hosts {
                            div role="group" aria-label={ "On " (host.node.name) } { (group(&|container| container.host == host.node.name)) }
                        }
                    }
                }
            }
        }
    }

    /// Renders the movable addresses, and the exposed hosts.
    fn address_chips(&self, item: &NetworkItem) -> Vec<Markup> {
        let movables = item.movables.iter().map(|movable| {
            let badge = self.holding(movable.id);
            html! { li { span.chip.service.(badge.tone) { b { (joined(&movable.addresses)) } " " (badge) " " small { "movable address" } } } }
        });
        let hosts = item.exposed.iter().filter_map(|view| {
            let host = self.all.hosts.iter().find(|host| host.node.name == view.node_name)?;
            Some(chip(
                "service",
                To::Host(&view.node_name),
                &host.badge,
                html! { "exposed host " (joined(view.addresses.first())) },
            ))
        });
        movables.chain(hosts).collect()
    }

    fn holding(&self, movable: u64) -> Badge {
        let Some(survey) = &self.reports.survey else { return Tone::Idle.says("holder unknown") };
        let holds = |endpoint: u64| survey.holders.iter().any(|of| of.movable == movable && of.endpoint == endpoint);
        let holders = self.all.containers.iter().filter(|item| item.interfaces.iter().any(|of| holds(of.endpoint.id)));

        match Vec::from_iter(holders)[..] {
            [] => Tone::Impaired.says("no holder"),
            [only] => Tone::Up.says(format!("{} on {}", only.name, only.host)),
            ref several => Tone::Down.says(counted(several.len(), "holder")),
        }
    }

    fn container_chip(&self, container: &ContainerItem, network: &str) -> Markup {
        let interface = container.interfaces.iter().find(|interface| interface.network == network);
        let note = html! {
            (joined(interface.and_then(|interface| interface.endpoint.addresses.first())))
            @if !self.has_columns() { " on " (container.host) }
        };
        let badge = interface.map_or(&container.badge, |interface| &interface.badge);
        chip("container", To::Container(&container.host, &container.name), badge, note)
    }
}

fn host_chip(host: &HostItem) -> Markup {
    chip("host", To::Host(&host.node.name), &host.badge, format!("{} · {}", host.node.data_addr, host.role))
}

fn service_chip(ServiceItem { service, view, badge }: &ServiceItem) -> Markup {
    let note = html! {
        "service " (joined(service.addresses.first()))
        @if let Some(published) = service.published.first() { " · " (published.port) }
    };
    chip("service", To::Service(&view.network_name, &service.name), badge, note)
}

fn chip(kind: &str, to: To<'_>, badge: &Badge, note: impl Render) -> Markup {
    html! { li { a.chip.(kind).(badge.tone) href=(to.address()) { b { (to.name()) } " " (badge) " " small { (note) } } } }
}

/// Renders the first chips, and a link to the page with the others.
fn chips(chips: impl ExactSizeIterator<Item = Markup>, most: usize, others: &str, page: &str) -> Markup {
    let count = chips.len();
    html! {
        @if count > 0 {
            ul.chips {
                @for chip in chips.take(most) { (chip) }
                @if count > most { li.others { a href=(page) { (counted(count - most, others)) } } }
            }
        }
    }
}
