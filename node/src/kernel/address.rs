//! Addresses and routes.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, AddressProtocol};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteNextHop, RouteProtocol, RouteScope,
    RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use pontoon_rules::dataplane::object::{Route, SubnetRoute};
use pontoon_store::model::object::Family;
use rtnetlink::{AddressAddRequest, RouteMessageBuilder};

use super::error::Refusal;
use super::link::ANY_INDEX;
use super::socket::Netlink;

/// Protocol number that marks our addresses and routes (IFA_PROTO, rtm_protocol). Not registered in linux/rtnetlink.h
/// or iproute2's rt_protos.
pub(super) const PROTOCOL: u8 = 0x70;

/// Metric of the kernel's routes to the IPv6 subnets of an interface (linux/ipv6_route.h).
const IP6_RT_PRIO_ADDRCONF: u32 = 256;

// Sizes of the headers of IP and TCP without options, in bytes.
const TCP_IPV4_HEADERS: u32 = 40;
const TCP_IPV6_HEADERS: u32 = 60;

/// Address as reported by the kernel.
#[derive(Debug, Clone)]
pub(super) struct SeenAddress {
    pub(super) index: u32,
    pub(super) address: IpNet,
    pub(super) broadcast: Option<std::net::Ipv4Addr>,
    /// True if the address has our [`PROTOCOL`].
    pub(super) ours: bool,
}

/// Route as reported by the kernel.
#[derive(Debug, Clone)]
pub(super) struct SeenRoute {
    pub(super) family: Family,
    /// Number of the table. `None`: the main table.
    pub(super) table: Option<u32>,
    /// MTU of the route, if lower than the MTU of its interface.
    pub(super) mtu: Option<u32>,
    /// Destination subnet. `None` for a default route.
    pub(super) destination: Option<IpNet>,
    pub(super) metric: u32,
    pub(super) gateway: Option<IpAddr>,
    pub(super) source: Option<IpAddr>,
    /// Index of the outgoing interface.
    pub(super) index: Option<u32>,
    /// True if the route has our [`PROTOCOL`].
    pub(super) ours: bool,
    /// True if the kernel created the route from a router advertisement or a redirect.
    pub(super) advertised: bool,
}

impl SeenRoute {
    /// Returns whether a route of the host is ours, and leads to a container with one interface or to its gateway.
    pub(super) fn is_to_container(&self) -> bool {
        self.ours && self.destination.is_some_and(is_single_address)
    }
}

pub(super) fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// Converts the 4 bytes of an IPv4 address, or the 16 bytes of an IPv6 address.
pub(super) fn ip_from_bytes(bytes: &[u8]) -> Option<IpAddr> {
    match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => Some(v4.into()),
        Err(_) => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}

/// Lists all addresses: `ip address show`.
pub(super) fn list(netlink: &mut Netlink) -> Result<Vec<SeenAddress>, Refusal> {
    list_on(netlink, ANY_INDEX)
}

/// Lists the addresses of an interface, or with [`ANY_INDEX`] of all interfaces.
pub(super) fn list_on(netlink: &mut Netlink, index: u32) -> Result<Vec<SeenAddress>, Refusal> {
    let mut message = AddressMessage::default();
    message.header.index = index;
    let answers = netlink.dump(&RouteNetlinkMessage::GetAddress(message))?;

    let seen = answers.into_iter().filter_map(|answer| match answer {
        RouteNetlinkMessage::NewAddress(message) => parse(message),
        _ => None,
    });
    Ok(seen.collect())
}

pub(super) fn parse(message: AddressMessage) -> Option<SeenAddress> {
    let mut address = None;
    let mut local = None;
    let mut broadcast = None;
    let mut ours = false;
    for attribute in message.attributes {
        match attribute {
            AddressAttribute::Address(value) => address = Some(value),
            AddressAttribute::Local(value) => local = Some(value),
            AddressAttribute::Broadcast(value) => broadcast = Some(value),
            AddressAttribute::Protocol(protocol) => ours = u8::from(protocol) == PROTOCOL,
            _ => {}
        }
    }

    // On a point-to-point interface, IFA_ADDRESS is the other end, and IFA_LOCAL the interface's own address.
    let address = IpNet::new(local.or(address)?, message.header.prefix_len).ok()?;
    Some(SeenAddress { index: message.header.index, address, broadcast, ours })
}

fn request(netlink: &Netlink, index: u32, address: IpNet) -> AddressAddRequest {
    netlink.handle.address().add(index, address.addr(), address.prefix_len())
}

/// `ip address replace ADDRESS/PREFIX brd + dev NAME nodad proto 112`. IPv6 duplicate address detection is not
/// necessary, because the cluster leases each address to a single container. `flags` are further flags.
pub(super) fn add(netlink: &mut Netlink, index: u32, address: IpNet, mut flags: AddressFlags) -> Result<(), Refusal> {
    flags.set(AddressFlags::Nodad, address.addr().is_ipv6());

    let mut request = request(netlink, index, address).replace();
    let attributes = &mut request.message_mut().attributes;
    attributes.push(AddressAttribute::Protocol(AddressProtocol::from(PROTOCOL)));
    attributes.push(AddressAttribute::Flags(flags));
    netlink.run(request.execute())
}

/// `ip address del ADDRESS/PREFIX dev NAME`
pub(super) fn delete(netlink: &mut Netlink, index: u32, address: IpNet) -> Result<(), Refusal> {
    let message = request(netlink, index, address).message_mut().clone();
    netlink.run(netlink.handle.address().del(message).execute())
}

/// Lists the unicast routes of the main table: `ip route show table main [dev INDEX]`, for both families.
pub(super) fn list_routes(netlink: &mut Netlink, index: Option<u32>) -> Result<Vec<SeenRoute>, Refusal> {
    Ok(list_all_routes(netlink, index)?.into_iter().filter(|route| route.table.is_none()).collect())
}

/// Lists the unicast routes of all tables: `ip route show table all type unicast [dev INDEX]`.
pub(super) fn list_all_routes(netlink: &mut Netlink, index: Option<u32>) -> Result<Vec<SeenRoute>, Refusal> {
    let mut routes = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let mut message = RouteMessage::default();
        message.header.address_family = family;
        message.header.kind = RouteType::Unicast;
        message.attributes.extend(index.map(RouteAttribute::Oif));

        for answer in netlink.dump(&RouteNetlinkMessage::GetRoute(message))? {
            if let RouteNetlinkMessage::NewRoute(route) = answer {
                routes.extend(parse_route(&route).unwrap_or_default());
            }
        }
    }
    Ok(routes)
}

/// Returns the routes of a message: a separate route for each next hop.
pub(super) fn parse_route(route: &RouteMessage) -> Option<Vec<SeenRoute>> {
    let header = &route.header;
    if header.kind != RouteType::Unicast {
        return None;
    }

    let family = if header.address_family == AddressFamily::Inet { Family::V4 } else { Family::V6 };
    let mut seen = SeenRoute {
        family,
        table: None,
        mtu: None,
        destination: None,
        metric: 0,
        gateway: None,
        source: None,
        index: None,
        ours: u8::from(header.protocol) == PROTOCOL,
        advertised: matches!(header.protocol, RouteProtocol::Ra | RouteProtocol::IcmpRedirect),
    };

    let mut destination = None;
    let mut hops: &[RouteNextHop] = &[];
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = Some(ip(address)?),
            RouteAttribute::Gateway(address) => seen.gateway = ip(address),
            RouteAttribute::PrefSource(address) => seen.source = ip(address),
            RouteAttribute::Priority(metric) => seen.metric = *metric,
            RouteAttribute::Oif(index) => seen.index = Some(*index),
            RouteAttribute::Table(table) if header.table != RouteHeader::RT_TABLE_MAIN => seen.table = Some(*table),
            RouteAttribute::Metrics(metrics) => seen.mtu = mtu_in(metrics),
            RouteAttribute::MultiPath(list) => hops = list,
            _ => {}
        }
    }

    let network = destination.and_then(|address| IpNet::new(address, header.destination_prefix_length).ok());
    seen.destination = network.filter(|network| network.prefix_len() > 0);

    if hops.is_empty() {
        return Some(vec![seen]);
    }
    Some(hops.iter().map(|hop| via_hop(&seen, hop)).collect())
}

fn mtu_in(metrics: &[RouteMetric]) -> Option<u32> {
    metrics.iter().find_map(|metric| if let RouteMetric::Mtu(mtu) = metric { Some(*mtu) } else { None })
}

/// Returns the route through one next hop of a multipath route.
fn via_hop(route: &SeenRoute, hop: &RouteNextHop) -> SeenRoute {
    let gateway = hop.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(address) => ip(address),
        _ => None,
    });

    // For IPv6, the kernel reports only the protocol of the first next hop. The protocol therefore does not show who
    // created the other next hops.
    SeenRoute { gateway, index: Some(hop.interface_index), ours: false, ..route.clone() }
}

fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    }
}

/// Returns a route in the main table.
fn route(index: u32, family: AddressFamily, protocol: RouteProtocol, scope: RouteScope, metric: u32) -> RouteMessage {
    let route = RouteMessageBuilder::<IpAddr>::new().output_interface(index);
    let mut message = route.protocol(protocol).scope(scope).priority(metric).build();
    message.header.address_family = family;
    message
}

fn default_route(index: u32, family: Family, gateway: Option<IpAddr>, metric: u32) -> RouteMessage {
    let family = if family == Family::V4 { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let mut message = route(index, family, RouteProtocol::from(PROTOCOL), RouteScope::Universe, metric);
    message.attributes.extend(gateway.map(|gateway| RouteAttribute::Gateway(gateway.into())));
    message
}

/// `ip route replace default via GATEWAY dev NAME metric METRIC proto 112 [advmss N]`. `path_mtu`: the MTU behind the
/// gateway, if lower than that of the interface. Unlike a route's own MTU, the size of segments does no harm if the
/// interface shrinks later.
pub(super) fn set_default_route(
    netlink: &mut Netlink,
    index: u32,
    gateway: IpAddr,
    metric: u32,
    path_mtu: Option<u32>,
) -> Result<(), Refusal> {
    let headers = if gateway.is_ipv4() { TCP_IPV4_HEADERS } else { TCP_IPV6_HEADERS };
    let segment = path_mtu.map(|mtu| RouteMetric::Advmss(mtu.saturating_sub(headers)));

    let mut message = default_route(index, Family::of(gateway), Some(gateway), metric);
    message.attributes.extend(segment.map(|segment| RouteAttribute::Metrics(vec![segment])));
    netlink.run(netlink.handle.route().add(message).replace().execute())
}

/// `ip route del default dev NAME proto 112`. In a deletion, the metric 0 stands for any metric.
pub(super) fn delete_default_route(netlink: &mut Netlink, index: u32, family: Family) -> Result<(), Refusal> {
    netlink.run(netlink.handle.route().del(default_route(index, family, None, 0)).execute())
}

/// `ip route replace default via GATEWAY dev NAME metric METRIC proto 112`
pub(super) fn set_route(netlink: &mut Netlink, index: u32, route: &Route) -> Result<(), Refusal> {
    let message = default_route(index, route.family, route.gateway, route.metric);
    netlink.run(netlink.handle.route().add(message).replace().execute())
}

/// `ip route del default via GATEWAY dev NAME metric METRIC proto 112`
pub(super) fn delete_route(netlink: &mut Netlink, index: u32, route: &Route) -> Result<(), Refusal> {
    let message = default_route(index, route.family, route.gateway, route.metric);
    netlink.run(netlink.handle.route().del(message).execute())
}

/// Returns the metric that the kernel gives to a connected route.
pub(super) fn connected_metric(subnet: IpNet) -> u32 {
    match subnet {
        IpNet::V4(_) => 0,
        IpNet::V6(_) => IP6_RT_PRIO_ADDRCONF,
    }
}

/// Returns whether a prefix has only one address.
pub(super) fn is_single_address(subnet: IpNet) -> bool {
    subnet.prefix_len() == subnet.max_prefix_len()
}

fn connected_route(index: u32, wanted: &SubnetRoute, protocol: RouteProtocol, scope: RouteScope) -> RouteMessage {
    let subnet = wanted.subnet;
    let mut message = route(index, family_of(subnet.addr()), protocol, scope, connected_metric(subnet));
    message.header.destination_prefix_length = subnet.prefix_len();
    message.attributes.push(RouteAttribute::Destination(subnet.network().into()));
    message.attributes.extend(wanted.source.map(|source| RouteAttribute::PrefSource(source.into())));
    message
}

/// `ip route append SUBNET dev NAME proto kernel scope link src ADDRESS`. Equal to the kernel's own route, so the
/// kernel removes the route with the address. Appends, because another interface may have a route to the same subnet.
/// rtnetlink's own request cannot append (rust-netlink/rtnetlink#26).
/// A route to a single address has our protocol number, by which a later pass finds and removes it.
pub(super) fn add_connected(netlink: &mut Netlink, index: u32, route: &SubnetRoute) -> Result<(), Refusal> {
    let protocol = if is_single_address(route.subnet) { RouteProtocol::from(PROTOCOL) } else { RouteProtocol::Kernel };
    let message = connected_route(index, route, protocol, RouteScope::Link);
    netlink.request(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_APPEND)
}

/// `ip route del SUBNET dev NAME src ADDRESS`
pub(super) fn delete_connected(netlink: &mut Netlink, index: u32, route: &SubnetRoute) -> Result<(), Refusal> {
    // In a deletion, this protocol and this scope match any route.
    let message = connected_route(index, route, RouteProtocol::Unspec, RouteScope::NoWhere);
    netlink.run(netlink.handle.route().del(message).execute())
}

fn host_route(index: u32, to: IpAddr) -> RouteMessage {
    let mut message = route(index, family_of(to), RouteProtocol::from(PROTOCOL), RouteScope::Link, 0);
    message.header.destination_prefix_length = IpNet::from(to).prefix_len();
    message.attributes.push(RouteAttribute::Destination(to.into()));
    message
}

/// `ip route replace ADDRESS dev NAME proto 112`
pub(super) fn set_host_route(netlink: &mut Netlink, index: u32, to: IpAddr) -> Result<(), Refusal> {
    netlink.run(netlink.handle.route().add(host_route(index, to)).replace().execute())
}

/// `ip route del ADDRESS dev NAME proto 112`
pub(super) fn delete_host_route(netlink: &mut Netlink, index: u32, to: IpAddr) -> Result<(), Refusal> {
    netlink.run(netlink.handle.route().del(host_route(index, to)).execute())
}
