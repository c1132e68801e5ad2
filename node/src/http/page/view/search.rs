//! Search for any name or address.

use std::net::{IpAddr, SocketAddr};

use maud::{Markup, html};
use pontoon_proto::v1;

use super::PageView;
use super::parts::pairs;
use crate::http::page::inventory::{ContainerItem, HostItem, NetworkItem, ServiceItem};

/// Quality of a match, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Whole,
    Part,
    No,
}

/// Text of a search, in lower case. An address has its shortest form.
struct Wanted {
    text: String,
    address: Option<IpAddr>,
}

impl PageView<'_> {
    /// Renders the matching objects, or nothing.
    pub(super) fn search(&self) -> Markup {
        let (all, wanted) = (self.all, Wanted::new(self.location.get("q")));
        html! {
            (self.hosts(best(&all.hosts, |item| wanted.host(item))))
            (self.services(best(&all.services, |item| wanted.service(item))))
            (self.containers(best(&all.containers, |item| wanted.container(item))))
            (self.leases("Other addresses", best(&all.leases, |item| wanted.lease(item))))
            (self.networks(best(&all.networks, |item| wanted.network(item))))
        }
    }
}

/// Returns the matching items, the best first.
fn best<T>(items: &[T], fit: impl Fn(&T) -> Fit) -> Vec<&T> {
    let mut found = Vec::from_iter(items.iter().map(|item| (fit(item), item)).filter(|(fit, _)| *fit != Fit::No));
    found.sort_by_key(|(fit, _)| *fit);
    found.into_iter().map(|(_, item)| item).collect()
}

impl Wanted {
    /// Also accepts an address with a port, as logs print it.
    fn new(text: &str) -> Self {
        let text = text.trim();
        let address = text.parse().or_else(|_| text.parse().map(|socket: SocketAddr| socket.ip())).ok();
        Self { text: address.map_or_else(|| text.to_lowercase(), |address: IpAddr| address.to_string()), address }
    }

    fn among(&self, texts: impl IntoIterator<Item = impl AsRef<str>>) -> Fit {
        let fits = texts.into_iter().map(|text| match text.as_ref().to_lowercase() {
            text if self.text.is_empty() || !text.contains(&self.text) => Fit::No,
            text if text == self.text => Fit::Whole,
            _ => Fit::Part,
        });
        fits.min().unwrap_or(Fit::No)
    }

    fn host(&self, HostItem { node, badge, .. }: &HostItem) -> Fit {
        self.among([&node.name, &node.advertise, &node.data_addr, &badge.text]).min(self.among(pairs(&node.labels)))
    }

    fn network(&self, NetworkItem { network, fills, .. }: &NetworkItem) -> Fit {
        if self.address.is_some_and(|address| fills.iter().any(|fill| fill.cidr.contains(&address))) {
            return Fit::Whole;
        }
        let subnets = network.subnets.iter().map(|subnet| &subnet.cidr);
        self.among(subnets.chain([&network.name, &network.description])).min(self.among(pairs(&network.labels)))
    }

    fn service(&self, ServiceItem { service, view, .. }: &ServiceItem) -> Fit {
        let ports = service.published.iter().map(|published| &published.port);
        let full_name = format!("{}.{}", service.name, view.network_name);
        self.among(ports.chain(&service.addresses).chain([&service.name, &full_name]))
    }

    fn container(&self, item: &ContainerItem) -> Fit {
        let endpoints = || item.interfaces.iter().map(|interface| &interface.endpoint);
        let texts = endpoints().flat_map(|of| of.addresses.iter().chain(&of.aliases).chain(&of.ports));
        // A short name such as `db` is a part of many ids, MACs and states.
        let ids = endpoints().flat_map(|of| [&of.container_id, &of.mac]).chain([&item.badge.text]);
        self.among(texts.chain(ids.filter(|_| self.text.len() > 3)).chain([&item.name]))
            .min(self.among(pairs(&item.labels)))
    }

    fn lease(&self, view: &v1::LeaseView) -> Fit {
        self.among(view.lease.iter().flat_map(|lease| [&lease.address, &lease.name]))
    }
}
