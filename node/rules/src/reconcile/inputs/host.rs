//! Objects of the host as a whole: the tables, the gateway bridge, and forwarding.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pontoon_model::encryption::Transport;
use pontoon_model::id::{Mac, Vni};
use pontoon_model::object::{Family, Network};

use super::services::routes;
use super::{Part, Site};
use crate::dataplane::egress::{Egress, gateway_mtu, host_of};
use crate::dataplane::guard::{self, CURE};
use crate::dataplane::naming::KernelNames;
use crate::dataplane::object::{Bridge, BridgeUse, DockerUser, Firewall, Forwarding, Object, Place};
use crate::dataplane::observed::{Forwarding6, HostFacts};
use crate::dataplane::{probe, wireguard};
use crate::features::admission;

/// Cause and cure on a host that does not forward IPv6.
const NO_FORWARDING6: &str = "this kernel can forward IPv6 only for the whole host; set \
                              net.ipv6.conf.all.forwarding=1, or use Linux 6.17 or later";

pub(super) fn objects(site: &Site<'_>, egress: &[Egress]) -> Part {
    let mut part = Part::default();
    add_guard(&mut part, site);
    add_firewall(&mut part, site, &egress.iter().flat_map(|egress| egress.addresses.keys().copied()).collect());
    part
}

/// Adds the anti-spoofing tables, and notes about them. A node with an engine gets the tables ahead, because their
/// creation would delay a container.
fn add_guard(part: &mut Part, Site { state, node, facts, local, .. }: &Site<'_>) {
    let has_engine = || state.networks.keys().any(|network| state.engine_networks.contains_key(&(*network, node.id)));
    if local.is_empty() && !has_engine() && wireguard::own(state, node.id).is_none() {
        return;
    }
    part.insert(Object::Table(Box::new(guard::socket_table())));
    match &facts.unguarded {
        None => {
            let any = |has: fn(&Network) -> bool| facts.unpoliced.is_none() && state.networks.values().any(has);
            let table = super::guard_table(facts.guard_gap.is_none(), any(Network::is_policed), any(|of| of.multicast));
            part.insert(Object::Table(Box::new(table)));
        }
        Some(reason) => part.notes.push(format!(
            "containers of this node can forge the addresses of other containers on their networks: {reason}; {CURE}"
        )),
    }
    for network in local {
        let wrong = admission::check_labels(&network.labels).err();
        part.notes
            .extend(wrong.map(|wrong| format!("network {}: {wrong}, and counts as off; {}", network.name, wrong.hint)));
    }
    let forged = facts.forged.iter().filter(|(_, count)| **count > 0);
    let forged: Vec<String> = forged.map(|(kind, count)| format!("{kind} {count}")).collect();
    if !forged.is_empty() {
        part.notes.push(format!(
            "pontoond has dropped forged frames of containers: {}; see \"Forged frames\" in docs/docker.md",
            forged.join(", ")
        ));
    }
}

/// Adds the firewall, the gateway bridge and forwarding. `subnets`: the subnets of the gateway bridge that containers
/// use.
fn add_firewall(part: &mut Part, site: &Site<'_>, subnets: &BTreeSet<IpNet>) {
    let Site { state, node, names, facts, .. } = *site;
    // An engine may start a container at any moment on any of its networks. The rules must exist before the start.
    let may_be_here = |network: &&Network| {
        site.local.iter().any(|local| local.id == network.id)
            || state.engine_networks.contains_key(&(network.id, node.id))
    };
    let probes = probe::vni(state, node.id).map(Vni::get);
    let (plain, encrypted): (Vec<_>, Vec<_>) =
        state.networks.values().partition(|network| network.transports().has(Transport::Plain));
    let vnis = plain.into_iter().filter(may_be_here).map(|network| network.vni.get());
    let cluster_vnis = state.networks.values().map(|network| network.vni.get());
    let mut firewall = Firewall {
        vxlan_port: state.cluster.as_ref().map_or(0, |c| c.vxlan_port),
        vnis: vnis.chain(probes).collect(),
        cluster_vnis: cluster_vnis.chain(probes).collect(),
        encrypted_vnis: encrypted.iter().map(|network| network.vni.get()).collect(),
        members: state.nodes.values().filter(|n| !n.voter_only).map(|n| n.data_addr).collect(),
        inside: facts.inside.clone(),
        peer_port: node.advertise.port(),
        peers: state.nodes.values().map(|n| n.advertise).collect(),
        gateway: names.gateway.clone(),
        egress: BTreeSet::new(),
        opened: BTreeSet::new(),
        links: None,
        altered: None,
    };
    if !subnets.is_empty() {
        add_gateway(part, names, subnets, facts);
    }
    // If a foreign interface has the bridge's name, no rule may affect that interface.
    if !subnets.is_empty() && !facts.gateway_taken {
        firewall.inside.insert(names.gateway.clone());
        firewall.egress = subnets.clone();
        firewall.opened = opened(part, names, subnets, facts);
        for (family, ifname) in &firewall.opened {
            part.insert(Object::Forwarding(Forwarding { family: *family, ifname: ifname.clone() }));
        }
        if facts.forwarding4 && subnets.iter().any(|subnet| subnet.addr().is_ipv4()) {
            // On a host that forwards IPv4, the kernel enables forwarding on each new interface. The gateway bridge
            // must keep this setting.
            part.insert(Object::Forwarding(Forwarding { family: Family::V4, ifname: names.gateway.clone() }));
        }
        if facts.docker_user {
            part.insert(Object::DockerUser(DockerUser { gateway: names.gateway.clone(), complete: true }));
        }
    }
    add_links(part, site, &mut firewall);
    // The firewall is needed even on a node without endpoints. Without the firewall, a user or a container of this host
    // could send forged VXLAN packets, and the other members would accept the packets as packets from this node.
    if !firewall.cluster_vnis.is_empty() {
        part.insert(Object::Firewall(Box::new(firewall)));
    }
}

/// Adds the forwarding for published ports and routed clients, and tells the firewall about the host links.
fn add_links(part: &mut Part, &Site { state, node, names, facts, .. }: &Site<'_>, firewall: &mut Firewall) {
    for link in state.links_on(node.id) {
        let Some(network) = state.networks.get(&link.network) else { continue };
        let ifname = names.host_link(network.vni);
        firewall.links = Some(names.host_links());
        firewall.inside.insert(ifname.clone());
        // The jumps to the administrator's filters must outlast the link's last port.
        if facts.docker_user {
            part.insert(Object::DockerForward(DockerUser { gateway: names.host_links(), complete: true }));
        }
        if link.open.is_empty() && !routes(link) {
            continue;
        }
        for family in network.subnets.iter().map(|subnet| Family::of(subnet.cidr.addr())) {
            let uplinks = facts.openable.iter().filter(|(of, _)| *of == family).cloned();
            for (family, ifname) in
                uplinks.chain([(family, ifname.clone())]).filter(|_| facts.forwards_per_interface(family))
            {
                firewall.opened.insert((family, ifname.clone()));
                part.insert(Object::Forwarding(Forwarding { family, ifname }));
            }
            if family == Family::V6 && facts.forwarding6 == Forwarding6::Off {
                part.notes
                    .push(format!("outside clients cannot reach network {} over IPv6: {NO_FORWARDING6}", network.name));
            }
        }
    }
}

/// Returns the interfaces on which the daemon must enable forwarding, because the host as a whole does not forward.
/// Adds a note if the kernel cannot forward IPv6 on single interfaces.
fn opened(
    part: &mut Part,
    names: &KernelNames,
    subnets: &BTreeSet<IpNet>,
    facts: &HostFacts,
) -> BTreeSet<(Family, String)> {
    let mut opened = BTreeSet::new();
    for family in subnets.iter().map(|s| Family::of(s.addr())) {
        if facts.forwards_per_interface(family) {
            opened.insert((family, names.gateway.clone()));
            opened.extend(facts.openable.iter().filter(|(f, _)| *f == family).cloned());
        }
        if family == Family::V6 && facts.forwarding6 == Forwarding6::Off {
            part.notes.push(format!("containers cannot connect to the outside over IPv6: {NO_FORWARDING6}"));
        }
    }
    opened
}

fn add_gateway(part: &mut Part, names: &KernelNames, subnets: &BTreeSet<IpNet>, facts: &HostFacts) {
    let mut mac = Mac::of_ipv4(Ipv4Addr::new(172, 18, 0, 1));
    for subnet in subnets {
        let Some(address) = host_of(*subnet, 1) else { continue };
        if let IpAddr::V4(v4) = address {
            mac = Mac::of_ipv4(v4);
        }
        let Ok(with_prefix) = IpNet::new(address, subnet.prefix_len()) else { continue };
        part.add_address((Place::Host, &names.gateway), with_prefix, None, gateway_mtu(facts));
    }
    part.insert(Object::Bridge(Bridge {
        purpose: BridgeUse::Gateway,
        name: names.gateway.clone(),
        mac,
        mtu: gateway_mtu(facts),
        mcast_snooping: false,
        silent: false,
        obedient: false,
        deaf: false,
        up: true,
    }));
}
