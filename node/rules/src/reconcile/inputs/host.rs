//! Objects of the host as a whole: the tables, the gateway bridge, and forwarding.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pontoon_model::encryption::Transport;
use pontoon_model::id::{Mac, Vni};
use pontoon_model::object::{Family, Network};

use super::endpoint::Endpoints;
use super::services::has_routed_clients;
use super::{Part, Site};
use crate::cluster::notice::Notice;
use crate::dataplane::firewall::guests;
use crate::dataplane::gateway::{closed_port_notes, gateway_mtu, host_of, runtime_subnets};
use crate::dataplane::guard::CURE;
use crate::dataplane::naming::KernelNames;
use crate::dataplane::object::{Bridge, BridgeUse, DockerUser, Firewall, Forwarding, Object, Place};
use crate::dataplane::observed::{Forwarding6, HostFacts};
use crate::dataplane::runtime_ports::RuntimePorts;
use crate::dataplane::{guard, probe, wireguard};
use crate::features::preflight;

/// Returns the objects of the host, except the tunnels and the objects of services.
pub(super) fn objects(site: &Site<'_>, endpoints: &Endpoints, ports: &RuntimePorts) -> Part {
    let mut part = Part::default();
    add_guard(&mut part, site);

    let egress = endpoints.values().filter_map(|endpoint| endpoint.egress());
    let egress_subnets = egress.flat_map(|interface| interface.addresses.keys().copied()).collect();
    add_firewall(&mut part, site, &egress_subnets);

    add_ports(&mut part, site, ports);
    part.notes.extend(closed_port_notes(site.state, site.node.id, &site.shared_egress));

    part
}

/// Adds the objects for the ports of podman and CNI. A node without Docker gets the tables ahead, because their creation
/// would delay a container. Beside Docker, an installed podman may never run one.
fn add_ports(part: &mut Part, site: &Site<'_>, ports: &RuntimePorts) {
    let Site { state, node, names, facts, .. } = *site;

    // A node reports no engine while its Docker is down.
    let is_ahead = site.has_only_runtimes() && !site.has_engine() && !facts.docker_user && !facts.gateway_taken;
    let ahead = is_ahead.then(|| BTreeSet::from_iter(runtime_subnets(state, node, facts)));
    for table in ports.tables(ahead.as_ref(), names, facts.unguarded.is_none()) {
        part.insert(Object::Table(Box::new(table)));
    }

    if let Some(address) = ports.further_address() {
        part.add_address(Place::Host, &names.gateway, address, None, gateway_mtu(facts));
    }
}

/// Adds the anti-spoofing tables, and notes about them. A node with an engine gets the tables ahead, because their
/// creation would delay a container.
fn add_guard(part: &mut Part, site: &Site<'_>) {
    let Site { state, node, facts, .. } = *site;
    let has_engine = || site.has_engine() || site.has_only_runtimes();
    if site.local_networks.is_empty() && !has_engine() && wireguard::own(state, node.id).is_none() {
        return;
    }

    part.insert(Object::Table(Box::new(guard::socket_table())));
    match &facts.unguarded {
        None => {
            let with_targets = facts.guard_gap.is_none();
            let can_police = facts.unpoliced.is_none();
            let policies = can_police && state.networks.values().any(Network::is_policed);
            let multicast = can_police && state.networks.values().any(|network| network.multicast);

            part.insert(Object::Table(Box::new(super::guard_table(with_targets, policies, multicast))));
        }
        Some(reason) => part.notes.push(Notice::new(
            format!("containers of this node can forge the addresses of other containers on their networks: {reason}"),
            CURE,
        )),
    }

    for network in &site.local_networks {
        if let Err(error) = preflight::check_labels(&network.labels) {
            part.notes.push(Notice::new(format!("network {}: {error}, and counts as off", network.name), &error.hint));
        }
    }

    let forged: Vec<String> =
        facts.forged.iter().filter(|(_, count)| **count > 0).map(|(kind, count)| format!("{kind} {count}")).collect();
    if !forged.is_empty() {
        part.notes.push(Notice::new(
            format!("pontoond has dropped forged frames of containers: {}", forged.join(", ")),
            "see \"Forged frames\" in docs/docker.md",
        ));
    }
}

/// Adds the firewall, the gateway bridge and forwarding. `subnets`: the subnets of the gateway bridge that containers
/// use.
fn add_firewall(part: &mut Part, site: &Site<'_>, subnets: &BTreeSet<IpNet>) {
    let mut firewall = vxlan_firewall(site);

    if !subnets.is_empty() {
        add_gateway(part, site.names, subnets, site.facts);

        // If a foreign interface has the bridge's name, no rule may affect that interface.
        if !site.facts.gateway_taken {
            add_egress_forwarding(part, site, subnets, &mut firewall);
        }
    }
    add_links(part, site, &mut firewall);

    // The firewall is needed even on a node without endpoints. Without the firewall, a user or a container of this host
    // could send forged VXLAN packets, and the other members would accept the packets as packets from this node.
    if !firewall.cluster_vnis.is_empty() {
        part.insert(Object::Firewall(Box::new(firewall)));
    }
}

/// Returns the firewall that protects VXLAN and the peer ports, without the gateway bridge and the host links.
fn vxlan_firewall(site: &Site<'_>) -> Firewall {
    let Site { state, node, names, facts, .. } = *site;

    // An engine may start a container at any moment on any of its networks. The rules must exist before the start.
    let may_be_here = |network: &&Network| {
        site.local_networks.iter().any(|local| local.id == network.id)
            || state.engine_networks.contains_key(&(network.id, node.id))
    };
    let (plain, encrypted): (Vec<_>, Vec<_>) =
        state.networks.values().partition(|network| network.transports().has(Transport::Plain));

    let probe_vni = probe::vni(state, node.id).map(Vni::get);
    let local_vnis = plain.into_iter().filter(may_be_here).map(|network| network.vni.get());
    let cluster_vnis = state.networks.values().map(|network| network.vni.get());

    Firewall {
        vxlan_port: state.cluster.as_ref().map_or(0, |cluster| cluster.vxlan_port),
        vnis: local_vnis.chain(probe_vni).collect(),
        cluster_vnis: cluster_vnis.chain(probe_vni).collect(),
        encrypted_vnis: encrypted.iter().map(|network| network.vni.get()).collect(),
        members: state.nodes.values().filter(|member| !member.voter_only).map(|member| member.data_addr).collect(),
        inside: guests::closed_bridges(node, facts),
        peer_port: node.advertise.port(),
        peers: state.nodes.values().map(|member| member.advertise).collect(),
        gateway: names.gateway.clone(),
        egress: BTreeSet::new(),
        opened: BTreeSet::new(),
        links: None,
        altered: None,
    }
}

/// Adds the forwarding between the gateway bridge and the outside, and enters the bridge in the firewall.
fn add_egress_forwarding(part: &mut Part, site: &Site<'_>, subnets: &BTreeSet<IpNet>, firewall: &mut Firewall) {
    let Site { names, facts, .. } = *site;

    firewall.inside.insert(names.gateway.clone());
    firewall.egress = subnets.clone();

    // An attached container gets both families on the gateway bridge, also on a network without IPv6.
    let has_ipv6 = |network: &&Network| network.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv6());
    let needs_ipv6 = site.local_networks.iter().any(has_ipv6);

    for family in subnets.iter().map(|subnet| Family::of(subnet.addr())) {
        if facts.forwards_per_interface(family) {
            firewall.opened.insert((family, names.gateway.clone()));
            firewall.opened.extend(uplinks(facts, family).map(|ifname| (family, ifname.clone())));
        }
        if family == Family::V6 && needs_ipv6 && facts.forwarding6 == Forwarding6::Off {
            part.notes.push(no_forwarding6("containers cannot connect to the outside"));
        }
    }
    for (family, ifname) in &firewall.opened {
        part.insert(Object::Forwarding(Forwarding { family: *family, ifname: ifname.clone() }));
    }

    // On a host that forwards IPv4, the kernel enables forwarding on each new interface. The gateway bridge must keep
    // this setting.
    if facts.forwarding4 && subnets.iter().any(|subnet| subnet.addr().is_ipv4()) {
        part.insert(Object::Forwarding(Forwarding { family: Family::V4, ifname: names.gateway.clone() }));
    }

    if facts.docker_user {
        part.insert(Object::DockerUser(DockerUser { gateway: names.gateway.clone(), complete: true }));
    }
}

/// Adds the forwarding for published ports and routed clients, and enters the host links in the firewall.
fn add_links(part: &mut Part, site: &Site<'_>, firewall: &mut Firewall) {
    let Site { state, node, names, facts, .. } = *site;

    for link in state.links_on(node.id) {
        let Some(network) = state.networks.get(&link.network) else { continue };
        let link_ifname = names.host_link(network.vni);

        firewall.links = Some(names.host_links());
        firewall.inside.insert(link_ifname.clone());

        // The jumps to the administrator's filters must outlast the link's last port.
        if facts.docker_user {
            part.insert(Object::DockerForward(DockerUser { gateway: names.host_links(), complete: true }));
        }

        // The host's own processes need no forwarding.
        if link.open.is_empty() && !has_routed_clients(link) {
            continue;
        }

        for family in network.subnets.iter().map(|subnet| Family::of(subnet.cidr.addr())) {
            if facts.forwards_per_interface(family) {
                for ifname in uplinks(facts, family).chain([&link_ifname]) {
                    firewall.opened.insert((family, ifname.clone()));
                    part.insert(Object::Forwarding(Forwarding { family, ifname: ifname.clone() }));
                }
            }
            if family == Family::V6 && facts.forwarding6 == Forwarding6::Off {
                part.notes.push(no_forwarding6(&format!("outside clients cannot reach network {}", network.name)));
            }
        }
    }
}

/// Returns the host's interfaces on which the daemon must enable forwarding if the host as a whole does not forward.
fn uplinks(facts: &HostFacts, family: Family) -> impl Iterator<Item = &String> {
    facts.openable.iter().filter(move |(other, _)| *other == family).map(|(_, ifname)| ifname)
}

/// Adds the gateway bridge, with the first address of each subnet.
fn add_gateway(part: &mut Part, names: &KernelNames, subnets: &BTreeSet<IpNet>, facts: &HostFacts) {
    let mtu = gateway_mtu(facts);
    // The MAC follows from the IPv4 address. A bridge without IPv4 takes the gateway of Docker's default subnet.
    let mut mac = Mac::of_ipv4(Ipv4Addr::new(172, 18, 0, 1));

    for subnet in subnets {
        let Some(address) = host_of(*subnet, 1) else { continue };
        if let IpAddr::V4(v4) = address {
            mac = Mac::of_ipv4(v4);
        }

        let Ok(with_prefix) = IpNet::new(address, subnet.prefix_len()) else { continue };
        part.add_address(Place::Host, &names.gateway, with_prefix, None, mtu);
    }

    part.insert(Object::Bridge(Bridge {
        purpose: BridgeUse::Gateway,
        name: names.gateway.clone(),
        mac,
        mtu,
        mcast_snooping: false,
        silent: false,
        obedient: false,
        deaf: false,
        up: true,
    }));
}

/// Returns the note about an effect of a host that does not forward IPv6.
fn no_forwarding6(effect: &str) -> Notice {
    let evidence = format!("{effect} over IPv6: this kernel can forward IPv6 only for the whole host");
    Notice::new(evidence, "set net.ipv6.conf.all.forwarding=1, or use Linux 6.17 or later")
}
