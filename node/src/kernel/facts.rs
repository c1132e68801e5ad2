//! Facts about the host that Pontoon does not control.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::link::InfoKind;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::observed::HostFacts;
use pontoon_store::model::object::{Family, HostRoute};

use super::error::{KernelError, Refusal};
use super::link::Link;
use super::socket::Netlink;
use super::{address, link, sysctl};

/// Files with the host's name servers. With a local resolver, /etc/resolv.conf has only a loopback address.
const RESOLVER_FILES: [&str; 4] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
    "/run/dnsmasq/resolv.conf",
];

/// Returns the current facts about the host without waiting for a running pass of the reconcile loop. Facts from the
/// firewall rules are copied from `before`.
///
/// # Errors
/// When the kernel cannot be read.
pub fn facts_now(names: &KernelNames, before: &HostFacts, vtep: Option<IpAddr>) -> Result<HostFacts, KernelError> {
    let mut host = Netlink::open().map_err(|e| KernelError::netlink("open a netlink socket")(e.into()))?;
    let facts = gather(&mut host, names, before.opened.clone(), before.docker_user, vtep)?;
    let HostFacts { unguarded, guard_gap, forged, .. } = before.clone();
    Ok(HostFacts { unguarded, guard_gap, forged, ..facts })
}

/// Collects facts about the calling thread's host. `opened`: interfaces on which we enabled forwarding. `vtep`: data
/// address, to find the underlay's interface. Omits the daemon's own routing table.
pub(super) fn gather(
    host: &mut Netlink,
    names: &KernelNames,
    opened: BTreeSet<(Family, String)>,
    docker_user: bool,
    vtep: Option<IpAddr>,
) -> Result<HostFacts, KernelError> {
    let addresses = address::list(host).map_err(KernelError::netlink("list the host's addresses"))?;
    let mut routes = address::list_all_routes(host, None).map_err(KernelError::netlink("list the host's routes"))?;
    routes.retain(|route| route.table != Some(names.group()));
    let (routes, elsewhere): (Vec<_>, Vec<_>) = routes.into_iter().partition(|route| route.table.is_none());
    // The host has an interface with a link-local address and route for each container of Docker.
    let routes: Vec<_> = routes.into_iter().filter(|route| !route.destination.is_some_and(is_on_link)).collect();
    let addressed = addresses.iter().filter(|seen| !is_on_link(seen.address) || Some(seen.address.addr()) == vtep);
    let used = routes.iter().filter_map(|route| route.index).chain(addressed.map(|seen| seen.index)).collect();
    let links = links_of_interest(host, names, &used).map_err(KernelError::netlink("list the host's links"))?;
    let name = |index: u32| links.get(&index).map_or("?", |l| l.name.as_str());
    let gateway = links.values().find(|l| l.name == names.gateway);
    let gateway_taken = gateway.is_some_and(|l| !l.is_bridge_of(names.group()));
    let gateway = gateway.filter(|_| !gateway_taken).map(|l| l.index);
    let mut facts = HostFacts {
        forwarding4: sysctl::forwarding4()?,
        forwarding6: sysctl::forwarding6()?,
        opened,
        docker_user,
        gateway_taken,
        ..HostFacts::default()
    };
    for seen in &addresses {
        let link = links.get(&seen.index);
        if Some(seen.address.addr()) == vtep {
            facts.underlay_mtu = link.map_or(0, |l| l.mtu);
        }
        if is_local(seen.address) || names.is_host_link(name(seen.index)) {
            continue;
        }
        if Some(seen.index) == gateway {
            facts.gateway_subnets.push(seen.address.trunc());
        } else if !link.is_some_and(|l| l.loopback) {
            facts.addresses.push(seen.address);
        }
    }
    let is_foreign = |index: &u32| Some(*index) != gateway && !names.is_host_link(name(*index));
    let (mut uplinks, mut default_routes) = (BTreeSet::new(), BTreeSet::new());
    for route in routes {
        let Some(index) = route.index.filter(is_foreign) else { continue };
        if !links.get(&index).is_some_and(|l| l.loopback) {
            uplinks.insert((route.family, name(index).to_owned()));
        }
        match route.destination.filter(|destination| !is_default(*destination)) {
            Some(destination) if is_local(destination) => {}
            Some(destination) => facts.routes.push(HostRoute { destination, device: name(index).to_owned() }),
            None => {
                default_routes.insert(index);
                let mtus = [facts.uplink_mtu, route.mtu, links.get(&index).map(|link| link.mtu)];
                facts.uplink_mtu = mtus.into_iter().flatten().min();
            }
        }
    }
    facts.routes.extend(advisory(&facts, elsewhere.iter().filter(|route| route.index != gateway || gateway.is_none())));
    facts.routes.sort();
    facts.routes.dedup();
    facts.gateway_subnets.sort();
    let has_vtep = |index| addresses.iter().any(|seen| seen.index == index && Some(seen.address.addr()) == vtep);
    let underlay = |index: u32| has_vtep(index) || default_routes.contains(&index);
    let inside = links.values().filter(|l| Some(l.index) != gateway && !underlay(l.index) && is_inside(l, &links));
    facts.inside = inside.map(|l| l.name.clone()).collect();
    facts.openable = openable(&facts, uplinks)?;
    Ok(facts)
}

/// Returns the links with these indexes, a link with the gateway's name, all bridges, and the ports of unknown bridges.
fn links_of_interest(
    host: &mut Netlink,
    names: &KernelNames,
    used: &BTreeSet<u32>,
) -> Result<BTreeMap<u32, Link>, Refusal> {
    let mut links = link::bridges(host)?;
    let is_unknown = |bridge: &&Link| !is_docker_name(&bridge.name) && !bridge.is_bridge_of(names.group());
    for bridge in links.iter().filter(is_unknown).map(|bridge| bridge.index).collect::<Vec<_>>() {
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
fn is_default(destination: IpNet) -> bool {
    destination.prefix_len() <= 3
}

/// Returns the routes of the other tables, and the addresses of the host's name servers. Omits repetitions of the main
/// table, and addresses on the gateway bridge.
fn advisory<'a>(facts: &HostFacts, routes: impl Iterator<Item = &'a address::SeenRoute>) -> Vec<HostRoute> {
    let main: BTreeSet<IpNet> = facts.routes.iter().map(|route| route.destination).collect();
    let routes = routes.filter_map(|route| Some((route.destination?, HostRoute::table(route.table?))));
    let servers = RESOLVER_FILES.into_iter().flat_map(fs::read_to_string).flat_map(|text| name_servers(&text));
    let servers = servers.filter(|server| !facts.gateway_subnets.iter().any(|subnet| subnet.contains(server)));
    let all = routes.chain(servers.map(|server| (server.into(), HostRoute::NAME_SERVER.to_owned())));
    let kept = all.filter(|(prefix, _)| !is_default(*prefix) && !is_local(*prefix) && !main.contains(prefix));
    kept.map(|(destination, device)| HostRoute { destination, device }).collect()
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
    let is_theirs = |port: &Link| port.is(&InfoKind::Veth) || port.is(&InfoKind::Tun);
    let mut ports = links.values().filter(|l| l.master == Some(bridge.index)).peekable();
    bridge.is(&InfoKind::Bridge) && (is_docker_name(&bridge.name) || ports.peek().is_some() && ports.all(is_theirs))
}

/// Returns whether the name is a default name of Docker's bridges: `docker0`, `docker_gwbridge`, or `br-` and 12 digits
/// of the network's id.
pub(super) fn is_docker_name(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|b| b.is_ascii_hexdigit());
    matches!(name, "docker0" | "docker_gwbridge") || name.strip_prefix("br-").is_some_and(is_id)
}

/// Returns whether an address or subnet is link-local, multicast or loopback. Such addresses are not routed to other
/// hosts.
fn is_local(net: IpNet) -> bool {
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
