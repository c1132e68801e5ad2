//! Search for any name or address.

use std::net::{IpAddr, SocketAddr};

use maud::{Markup, html};
use pontoon_proto::v1;

use super::PageView;
use super::parts::pairs;
use crate::http::page::inventory::{ContainerItem, HostItem, NetworkItem, ServiceItem};

/// Minimum length of a text that is searched in ids, MACs and states, in bytes. A short name such as `db` is a part of
/// many of them.
const MIN_ID_BYTES: usize = 4;

/// Quality of a match, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MatchQuality {
    Whole,
    Part,
    Absent,
}

/// Text of a search, in lower case. An address has its shortest form.
struct SearchText {
    text: String,
    address: Option<IpAddr>,
}

impl PageView<'_> {
    /// Renders the matching objects, or nothing.
    pub(super) fn search(&self) -> Markup {
        let inventory = self.inventory;
        let wanted = SearchText::new(self.location.get("q"));

        html! {
            (self.hosts(best(&inventory.hosts, |item| wanted.host(item))))
            (self.services(best(&inventory.services, |item| wanted.service(item))))
            (self.containers(best(&inventory.containers, |item| wanted.container(item))))
            (self.leases("Other addresses", best(&inventory.leases, |item| wanted.lease(item))))
            (self.networks(best(&inventory.networks, |item| wanted.network(item))))
        }
    }
}

/// Returns the matching items, the best first.
fn best<T>(items: &[T], quality: impl Fn(&T) -> MatchQuality) -> Vec<&T> {
    let mut found = Vec::from_iter(
        items.iter().map(|item| (quality(item), item)).filter(|(quality, _)| *quality != MatchQuality::Absent),
    );
    found.sort_by_key(|(quality, _)| *quality);
    found.into_iter().map(|(_, item)| item).collect()
}

impl SearchText {
    /// Also accepts an address with a port, as logs print it.
    fn new(text: &str) -> Self {
        let text = text.trim();
        let address = text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip()));
        match address {
            Ok(address) => Self { text: address.to_string(), address: Some(address) },
            Err(_) => Self { text: text.to_lowercase(), address: None },
        }
    }

    /// Returns the best match among some texts.
    fn among(&self, texts: impl IntoIterator<Item = impl AsRef<str>>) -> MatchQuality {
        texts.into_iter().map(|text| self.quality(text.as_ref())).min().unwrap_or(MatchQuality::Absent)
    }

    fn quality(&self, text: &str) -> MatchQuality {
        let text = text.to_lowercase();
        if self.text.is_empty() || !text.contains(&self.text) {
            MatchQuality::Absent
        } else if text == self.text {
            MatchQuality::Whole
        } else {
            MatchQuality::Part
        }
    }

    fn host(&self, HostItem { node, badge, .. }: &HostItem) -> MatchQuality {
        self.among([&node.name, &node.advertise, &node.data_addr, &badge.text]).min(self.among(pairs(&node.labels)))
    }

    fn network(&self, NetworkItem { network, usage, .. }: &NetworkItem) -> MatchQuality {
        if self.address.is_some_and(|address| usage.iter().any(|subnet| subnet.cidr.contains(&address))) {
            return MatchQuality::Whole;
        }

        let subnets = network.subnets.iter().map(|subnet| &subnet.cidr);
        self.among(subnets.chain([&network.name, &network.description])).min(self.among(pairs(&network.labels)))
    }

    fn service(&self, ServiceItem { service, view, .. }: &ServiceItem) -> MatchQuality {
        let ports = service.published.iter().map(|published| &published.port);
        let full_name = format!("{}.{}", service.name, view.network_name);
        self.among(ports.chain(&service.addresses).chain([&service.name, &full_name]))
    }

    fn container(&self, item: &ContainerItem) -> MatchQuality {
        let endpoints = item.interfaces.iter().map(|interface| &interface.endpoint);
        let texts = endpoints
            .clone()
            .flat_map(|endpoint| endpoint.addresses.iter().chain(&endpoint.aliases).chain(&endpoint.ports));
        let quality = self.among(texts.chain([&item.name])).min(self.among(pairs(&item.labels)));
        if self.text.len() < MIN_ID_BYTES {
            return quality;
        }

        let ids = endpoints.flat_map(|endpoint| [&endpoint.container_id, &endpoint.mac]);
        quality.min(self.among(ids.chain([&item.badge.text])))
    }

    fn lease(&self, view: &v1::LeaseView) -> MatchQuality {
        self.among(view.lease.iter().flat_map(|lease| [&lease.address, &lease.name]))
    }
}
