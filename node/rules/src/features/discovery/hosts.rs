//! The address at which a tool reaches another host, and the ports that containers publish there.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use pontoon_model::container::HealthAndPorts;
use pontoon_model::id::NetworkId;
use pontoon_model::object::Node;
use pontoon_model::state::State;

use crate::containers::inventory::Binding;

/// Returns the address at which the containers of a network reach a host. `None`: the host is behind NAT, and is not
/// exposed on the network. Its own address can then belong to another machine near the tool.
pub(super) fn address(state: &State, network: NetworkId, node: &Node) -> Option<IpAddr> {
    if !node.behind_nat {
        return Some(node.advertise.ip());
    }

    let link = state.host_links.get(&(network, node.id)).filter(|link| link.exposure.is_some())?;
    state.endpoints.get(&link.endpoint)?.addresses.first().copied()
}

/// Returns the published ports of another host's container, by the port of the container. `texts`: the ports of its
/// endpoint. `host`: the [`address`] of its host.
pub(super) fn published(texts: &[String], host: IpAddr) -> BTreeMap<String, Vec<Binding>> {
    // A wildcard or a loopback address would lead a tool to its own host.
    bindings(texts, |address| match address {
        any if any.is_unspecified() && any.is_ipv4() == host.is_ipv4() => Some(host),
        local if local.is_unspecified() || local.is_loopback() => None,
        address => Some(address),
    })
}

/// Returns the published ports of this host's container, with the addresses that the user has chosen.
pub(super) fn published_here(texts: &[String]) -> BTreeMap<String, Vec<Binding>> {
    bindings(texts, Some)
}

/// Returns the bindings by the port of the container. `served` replaces the address of a binding, or omits the binding.
fn bindings(texts: &[String], served: impl Fn(IpAddr) -> Option<IpAddr>) -> BTreeMap<String, Vec<Binding>> {
    let mut published = BTreeMap::<String, Vec<Binding>>::new();

    for mapping in texts.iter().filter_map(|text| Mapping::parse(text)) {
        let Some(address) = served(mapping.address) else { continue };

        for (public, private) in mapping.public.zip(mapping.private) {
            if published.len() == HealthAndPorts::MAX_PORTS {
                return published;
            }
            let binding = Binding { host_ip: address.to_string(), host_port: public.to_string() };
            published.entry(format!("{private}/{}", mapping.protocol)).or_default().push(binding);
        }
    }
    published
}

/// Published ports, as `docker ps` shows them: `0.0.0.0:8080-8081->80-81/tcp`.
struct Mapping<'a> {
    address: IpAddr,
    public: RangeInclusive<u16>,
    private: RangeInclusive<u16>,
    protocol: &'a str,
}

impl<'a> Mapping<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (outside, inside) = text.split_once("->")?;
        let (address, public) = outside.rsplit_once(':')?;
        let (private, protocol) = inside.split_once('/')?;

        let address = address.trim_matches(['[', ']']).parse().ok()?;
        Some(Self { address, public: parse_range(public)?, private: parse_range(private)?, protocol })
    }
}

/// Parses a port such as `80`, or a range such as `80-89`.
pub(super) fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}
