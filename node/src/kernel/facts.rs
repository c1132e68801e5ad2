//! Facts about the host that Pontoon does not control.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::link::InfoKind;
use pontoon_rules::dataplane::firewall::SidePaths;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::observed::HostFacts;
use pontoon_store::model::object::{Family, HostRoute};

use super::address::{self, SeenAddress, SeenRoute};
use super::error::{KernelError, Refusal};
use super::link::{self, Link};
use super::socket::Netlink;
use super::sysctl;

/// Files with the host's name servers. With a local resolver, /etc/resolv.conf has only a loopback address.
const RESOLVER_FILES: [&str; 4] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
    "/run/dnsmasq/resolv.conf",
];

/// Longest prefix of a route that counts as a part of a default route.
const MAX_DEFAULT_PREFIX: u8 = 3;

/// Number of digits of a network's id in the name of Docker's bridge.
const DOCKER_ID_DIGITS: usize = 12;

/// Returns the current facts about the host without waiting for a running pass of the reconcile loop. The function
/// reads no firewall rules: `opened`, `docker_user`, `unguarded`, `guard_gap` and `forged` are copied from `before`.
/// `unpoliced`, `awaits_engine`, `fast_path` and `fast_frames` have their default values. Read these four facts from
/// the status of the reconcile loop.
///
/// # Errors
/// When the kernel cannot be read.
pub fn facts_now(names: &KernelNames, before: &HostFacts, vtep: Option<IpAddr>) -> Result<HostFacts, KernelError> {
    let mut host = Netlink::open().map_err(|error| KernelError::netlink("open a netlink socket")(error.into()))?;
    let (facts, _) = gather(&mut host, names, before.opened.clone(), before.docker_user, vtep)?;

    let HostFacts { unguarded, guard_gap, forged, .. } = before.clone();
    Ok(HostFacts { unguarded, guard_gap, forged, ..facts })
}

/// Collects facts about the calling thread's host. `opened`: interfaces on which we enabled forwarding. `vtep`: data
/// address, to find the underlay's interface. Omits the daemon's own routes.
pub(super) fn gather(
    host: &mut Netlink,
    names: &KernelNames,
    opened: BTreeSet<(Family, String)>,
    docker_user: bool,
    vtep: Option<IpAddr>,
) -> Result<(HostFacts, SidePaths), KernelError> {
    let addresses = address::list(host).map_err(KernelError::netlink("list the host's addresses"))?;
    let mut routes = address::list_all_routes(host, None).map_err(KernelError::netlink("list the host's routes"))?;
    routes.retain(|route| route.table != Some(names.group()) && !route.is_to_container());
    let (mut main_routes, other_routes): (Vec<_>, Vec<_>) = routes.into_iter().partition(|route| route.table.is_none());

    // The host has an interface with a link-local address and route for each container of Docker.
    main_routes.retain(|route| !route.destination.is_some_and(is_on_link));
    let addressed = addresses.iter().filter(|seen| !is_on_link(seen.address) || is_vtep(seen, vtep));
    let used = main_routes.iter().filter_map(|route| route.index).chain(addressed.map(|seen| seen.index)).collect();
    let links = links_of_interest(host, names, &used).map_err(KernelError::netlink("list the host's links"))?;

    let namesake = links.values().find(|link| link.name == names.gateway);
    let gateway_taken = namesake.is_some_and(|link| !link.is_bridge_of(names.group()));
    let gateway = if gateway_taken { None } else { namesake.map(|link| link.index) };
    let interfaces = HostInterfaces { names, links, gateway };

    let mut facts = HostFacts {
        forwarding4: sysctl::forwarding4()?,
        forwarding6: sysctl::forwarding6()?,
        opened,
        docker_user,
        gateway_taken,
        ..HostFacts::default()
    };
    interfaces.add_addresses(&mut facts, &addresses, vtep);
    let Uplinks { routed, default } = interfaces.add_main_routes(&mut facts, &main_routes);

    let other_routes = other_routes.iter().filter(|route| gateway.is_none() || route.index != gateway);
    facts.routes.extend(advisory(&facts, other_routes));
    facts.routes.sort();
    facts.routes.dedup();
    facts.gateway_subnets.sort();

    let mut underlay = default;
    underlay.extend(addresses.iter().filter(|seen| is_vtep(seen, vtep)).map(|seen| seen.index));
    facts.inside = interfaces.inside_bridges(&underlay).map(|bridge| bridge.name.clone()).collect();
    facts.openable = openable(&facts, routed)?;

    let paths = side_paths(host, &facts.routes, &interfaces.links);
    Ok((facts, paths.map_err(KernelError::netlink("find the card of a macvlan"))?))
}

/// Returns the side paths of the routes, and of each macvlan among the links.
fn side_paths(host: &mut Netlink, routes: &[HostRoute], links: &BTreeMap<u32, Link>) -> Result<SidePaths, Refusal> {
    let mut paths = SidePaths::of(routes);

    for macvlan in links.values().filter(|link| link.is(&InfoKind::MacVlan) && link.peer_netns.is_none()) {
        if let Some(index) = macvlan.peer_index
            && let Some(card) = link::at(host, index)?
        {
            paths.add_pair([&macvlan.name, &card.name]);
        }
    }
    Ok(paths)
}

fn is_vtep(seen: &SeenAddress, vtep: Option<IpAddr>) -> bool {
    Some(seen.address.addr()) == vtep
}

/// Interfaces of the host that the facts depend on.
struct HostInterfaces<'a> {
    names: &'a KernelNames,
    /// Links by index.
    links: BTreeMap<u32, Link>,
    /// Index of our gateway bridge.
    gateway: Option<u32>,
}

/// Foreign interfaces with routes in the main table.
#[derive(Default)]
struct Uplinks {
    /// Family and interface of each route, except on loopback.
    routed: BTreeSet<(Family, String)>,
    /// Indexes of the interfaces with a default route.
    default: BTreeSet<u32>,
}

impl HostInterfaces<'_> {
    fn name(&self, index: u32) -> &str {
        self.links.get(&index).map_or("?", |link| link.name.as_str())
    }

    fn mtu(&self, index: u32) -> Option<u32> {
        self.links.get(&index).map(|link| link.mtu)
    }

    fn is_loopback(&self, index: u32) -> bool {
        self.links.get(&index).is_some_and(|link| link.loopback)
    }

    fn is_host_link(&self, index: u32) -> bool {
        self.names.is_host_link(self.name(index))
    }

    /// Adds the host's addresses, the subnets of the gateway bridge, and the MTU of the interface with the VTEP.
    fn add_addresses(&self, facts: &mut HostFacts, addresses: &[SeenAddress], vtep: Option<IpAddr>) {
        for seen in addresses {
            if is_vtep(seen, vtep) {
                facts.underlay_mtu = self.mtu(seen.index).unwrap_or(0);
            }
            if is_local(seen.address) || self.is_host_link(seen.index) {
                continue;
            }

            if Some(seen.index) == self.gateway {
                facts.gateway_subnets.push(seen.address.trunc());
            } else if !self.is_loopback(seen.index) {
                facts.addresses.push(seen.address);
            }
        }
    }

    /// Adds the routes on foreign interfaces, and the lowest MTU of the default routes.
    fn add_main_routes(&self, facts: &mut HostFacts, routes: &[SeenRoute]) -> Uplinks {
        let mut uplinks = Uplinks::default();
        for route in routes {
            let Some(index) = route.index else { continue };
            if Some(index) == self.gateway || self.is_host_link(index) {
                continue;
            }

            if !self.is_loopback(index) {
                uplinks.routed.insert((route.family, self.name(index).to_owned()));
            }
            match route.destination.filter(|destination| !is_default(*destination)) {
                Some(destination) if is_local(destination) => {}
                Some(destination) => facts.routes.push(HostRoute { destination, device: self.name(index).to_owned() }),
                None => {
                    uplinks.default.insert(index);
                    facts.uplink_mtu = [facts.uplink_mtu, route.mtu, self.mtu(index)].into_iter().flatten().min();
                }
            }
        }
        uplinks
    }

    /// Returns the foreign bridges of containers and virtual machines, except those with an index in `underlay`.
    fn inside_bridges(&self, underlay: &BTreeSet<u32>) -> impl Iterator<Item = &Link> {
        self.links.values().filter(move |link| {
            Some(link.index) != self.gateway && !underlay.contains(&link.index) && is_inside(link, &self.links)
        })
    }
}

/// Returns the links with these indexes, a link with the gateway's name, all bridges, and the ports of unknown bridges.
fn links_of_interest(
    host: &mut Netlink,
    names: &KernelNames,
    used: &BTreeSet<u32>,
) -> Result<BTreeMap<u32, Link>, Refusal> {
    let mut links = link::bridges(host)?;
    let is_unknown = |bridge: &&Link| !is_docker_name(&bridge.name) && !bridge.is_bridge_of(names.group());
    let unknown_bridges: Vec<u32> = links.iter().filter(is_unknown).map(|bridge| bridge.index).collect();
    for bridge in unknown_bridges {
        links.extend(link::ports(host, bridge)?);
    }
    links.extend(link::find(host, &names.gateway)?);

    let mut links: BTreeMap<u32, Link> = links.into_iter().map(|link| (link.index, link)).collect();
    for index in used {
        if !links.contains_key(index) {
            links.extend(link::at(host, *index)?.map(|link| (*index, link)));
        }
    }
    Ok(links)
}

/// Returns whether an address or subnet is link-local in IPv6, as on nearly every interface.
pub(super) fn is_on_link(net: IpNet) -> bool {
    matches!(net, IpNet::V6(net) if net.addr().is_unicast_link_local())
}

/// Returns whether a route is a part of a default route, such as 0.0.0.0/1 of a VPN.
pub(super) fn is_default(destination: IpNet) -> bool {
    destination.prefix_len() <= MAX_DEFAULT_PREFIX
}

/// Returns the routes of the other tables, and the addresses of the host's name servers. Omits repetitions of the main
/// table, and addresses on the gateway bridge.
fn advisory<'a>(facts: &HostFacts, routes: impl Iterator<Item = &'a SeenRoute>) -> Vec<HostRoute> {
    let mut found = Vec::new();
    for route in routes {
        if let Some(destination) = route.destination
            && let Some(table) = route.table
        {
            found.push(HostRoute { destination, device: HostRoute::table(table) });
        }
    }

    for server in host_name_servers() {
        if !facts.gateway_subnets.iter().any(|subnet| subnet.contains(&server)) {
            found.push(HostRoute { destination: server.into(), device: HostRoute::NAME_SERVER.to_owned() });
        }
    }

    let main: BTreeSet<IpNet> = facts.routes.iter().map(|route| route.destination).collect();
    found.retain(|route| {
        !is_default(route.destination) && !is_local(route.destination) && !main.contains(&route.destination)
    });
    found
}

/// Returns the name servers of the host.
pub(super) fn host_name_servers() -> Vec<IpAddr> {
    RESOLVER_FILES.into_iter().flat_map(fs::read_to_string).flat_map(|text| name_servers(&text)).collect()
}

/// Returns the name servers in the text of a resolv.conf.
fn name_servers(text: &str) -> Vec<IpAddr> {
    text.lines()
        .filter_map(|line| line.trim().strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok())
        .collect()
}

/// Returns whether a bridge connects containers or virtual machines: Docker's bridges, and bridges with only veth and
/// tun ports.
fn is_inside(bridge: &Link, links: &BTreeMap<u32, Link>) -> bool {
    if !bridge.is(&InfoKind::Bridge) {
        return false;
    }
    if is_docker_name(&bridge.name) {
        return true;
    }

    let mut ports = links.values().filter(|link| link.master == Some(bridge.index)).peekable();
    ports.peek().is_some() && ports.all(|port| port.is(&InfoKind::Veth) || port.is(&InfoKind::Tun))
}

/// Returns whether the name is a default name of Docker's bridges: `docker0`, `docker_gwbridge`, or `br-` and 12 digits
/// of the network's id.
pub(super) fn is_docker_name(name: &str) -> bool {
    let is_id = |id: &str| id.len() == DOCKER_ID_DIGITS && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    matches!(name, "docker0" | "docker_gwbridge") || name.strip_prefix("br-").is_some_and(is_id)
}

/// Returns whether an address or subnet is link-local, multicast or loopback. Such addresses are not routed to other
/// hosts.
pub(super) fn is_local(net: IpNet) -> bool {
    match net {
        IpNet::V4(net) => net.addr().is_link_local() || net.addr().is_multicast() || net.addr().is_loopback(),
        IpNet::V6(net) => net.addr().is_unicast_link_local() || net.addr().is_multicast() || net.addr().is_loopback(),
    }
}

/// Returns the interfaces with routes on which forwarding is off, or was enabled by us.
fn openable(facts: &HostFacts, uplinks: BTreeSet<(Family, String)>) -> Result<BTreeSet<(Family, String)>, KernelError> {
    let mut openable = BTreeSet::new();
    for (family, ifname) in uplinks {
        let possible = facts.forwards_per_interface(family);
        if possible && (facts.opened.contains(&(family, ifname.clone())) || !sysctl::forwards(family, &ifname)?) {
            openable.insert((family, ifname));
        }
    }
    Ok(openable)
}
