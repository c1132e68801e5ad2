//! The anti-spoofing tables in the daemon's own namespace. The guard table drops frames that a container sends from a
//! forged address. Its elements are the MAC and the addresses of each port, and the leased addresses of each network.

mod text;

use std::net::IpAddr;

use pontoon_model::id::{Mac, Vni};
use pontoon_model::object::Network;

use crate::containers::labels::keys::ALLOW_ROUTERS;
use crate::dataplane::nft::{self, Elements, Family, Table, Type, Value};
use crate::dataplane::object::Place;

/// Cure for a host that cannot load the table.
pub(crate) const CURE: &str = "install nftables 0.9.8 or later, use a kernel with nftables for bridges (CONFIG_NF_TABLES_BRIDGE), and restart pontoond";

/// Kinds of forged frames, which the guard drops and counts.
pub const FORGERY_KINDS: [&str; 6] = ["mac", "arp", "source", "neighbour", "router", "dhcp"];

/// Priority of the frames from a host link. Their VXLAN packets still belong to the socket of a host's process, and the
/// firewall would take the packets for forged. Only a privileged process can set such a priority.
pub(crate) const HOST_PRIORITY: &str = "5054:1";

/// Condition for multicast and broadcast.
pub(crate) const GROUP_FRAME: &str = "ether daddr & 01:00:00:00:00:00 == 01:00:00:00:00:00";

/// Chain for the frames from each port.
const DISPATCH: nft::Set = nft::Set::map("doors", &[Type::Ifname], Type::Verdict);
/// VNI of each container's port.
const NETWORKS: nft::Set = nft::Set::map("networks", &[Type::Ifname], Type::Mark);
/// Ports from which router advertisements and DHCP replies are accepted.
const ROUTERS: nft::Set = nft::Set::new("routers", &[Type::Ifname]);
const STATIONS: nft::Set = nft::Set::new("stations", &[Type::Ifname, Type::Mac]);
const OWN4: nft::Set = nft::Set::new("own4", &[Type::Ifname, Type::Mac, Type::Ipv4]);
const OWN6: nft::Set = nft::Set::new("own6", &[Type::Ifname, Type::Mac, Type::Ipv6]);
const LEASED4: nft::Set = nft::Set::new("leased4", &[Type::Mark, Type::Ipv4]);
const LEASED6: nft::Set = nft::Set::new("leased6", &[Type::Mark, Type::Ipv6]);
/// IPv6 addresses that the container behind a port may advertise.
const OWN_TARGETS: nft::Set = nft::Set::new("own_targets", &[Type::Ifname, Type::Target]);
const TARGETS: nft::Set = nft::Set::new("targets", &[Type::Mark, Type::Target]);

/// Rules for neighbour advertisements.
const TARGET_RULES: &str = "
        icmpv6 type nd-neighbor-advert iifname . @th,64,128 @own_targets accept
        icmpv6 type nd-neighbor-advert meta mark . @th,64,128 @targets counter name forged_neighbour drop";

/// Returns the guard table without elements. `with_targets`: the table also checks neighbour advertisements, which nft
/// 1.0.2 cannot express.
///
/// In chain `guarded`, the second rule (IPv4) and the fourth rule (IPv6) accept most frames of a container. All rules
/// after the check of `@stations` see only frames with the MAC of their endpoint. The source address of such a frame
/// may lack a lease, because the container may be a router.
///
/// The kernel has already removed the outer VLAN tag of a frame. A frame that still has a tag was sent with two tags.
/// The receiver's kernel would remove the inner tag. The receiver's kernel also removes a tag of VLAN 0, which hides
/// the frame's content from these rules.
///
/// Chain `local` lets only probes (EtherType 0x88b5) reach a bridge itself. The namespace would otherwise answer ARP
/// requests for its address inside the tunnels.
pub fn table(with_targets: bool) -> Table {
    let mut sets = vec![DISPATCH, NETWORKS, ROUTERS, STATIONS, OWN4, OWN6, LEASED4, LEASED6];
    let (target_sets, target_rules) = match with_targets {
        true => ([OWN_TARGETS, TARGETS], TARGET_RULES),
        false => (
            [nft::Set { key: &[Type::Ifname, Type::Ipv6], ..OWN_TARGETS }, nft::Set { key: LEASED6.key, ..TARGETS }],
            "",
        ),
    };
    sets.extend(target_sets);
    let counters = FORGERY_KINDS.map(|kind| format!("    counter forged_{kind} {{ }}\n")).concat();
    let rules = format!(
        "{counters}    chain guarded {{
        udp dport {{ 68, 546 }} iifname != @routers counter name forged_dhcp drop
        iifname . ether saddr . ip saddr @own4 accept
        icmpv6 type {{ nd-router-advert, nd-redirect }} iifname != @routers counter name forged_router drop
        meta l4proto != ipv6-icmp iifname . ether saddr . ip6 saddr @own6 accept
        iifname . ether saddr != @stations counter name forged_mac drop
        meta protocol {{ 0x8100, 0x88a8 }} counter name forged_mac drop
        @ll,96,16 {{ 0x8100, 0x88a8 }} @ll,112,16 & 0xfff == 0 counter name forged_mac drop
        meta mark set iifname map @networks
        iifname . arp saddr ether . arp saddr ip @own4 accept
        meta mark . arp saddr ip @leased4 counter name forged_arp drop
        meta mark . ip saddr @leased4 counter name forged_source drop
        iifname . ether saddr . ip6 saddr != @own6 meta mark . ip6 saddr @leased6 counter name forged_source drop{target_rules}
    }}
    chain from_host {{
        meta priority set {HOST_PRIORITY} goto guarded
    }}
    chain wire {{
        udp dport {{ 68, 546 }} iifname != @routers counter name forged_dhcp drop
        icmpv6 type {{ nd-router-advert, nd-redirect }} iifname != @routers counter name forged_router drop
    }}
    chain local {{
        type filter hook input priority -300; policy accept;
        meta protocol != 0x88b5 drop
    }}
    chain gate {{
        type filter hook prerouting priority -300; policy accept;
        iifname vmap @doors
    }}"
    );
    Table::new(Place::Overlay, Family::Bridge, "guard", sets, rules)
}

/// Returns the table that lets only packets from the tunnels reach the namespace's sockets, and routes no packet into a
/// tunnel. Otherwise a container could reach the socket of the encrypted VXLAN devices, and so any encrypted network.
/// The guard table cannot prevent this: frames to the MAC of LLDP pass no hook of a bridge.
pub fn socket_table() -> Table {
    let rules = r#"    chain input {
        type filter hook input priority -300; policy drop;
        iifname "pontoon_wg*" accept
    }
    chain forward {
        type filter hook forward priority -300; policy accept;
        oifname "pontoon_wg*" drop
    }"#;
    Table::new(Place::Overlay, Family::Inet, "socket guard", Vec::new(), rules.to_owned())
}

pub(crate) fn allows_routers(network: &Network) -> bool {
    network.labels.get(ALLOW_ROUTERS).is_some_and(|text| pontoon_proto::value::switch(text) == Ok(true))
}

/// Adds a port of a bridge, whose frames take `chain`.
fn add_interface(elements: &mut Elements, port: &str, chain: &str, routers: bool) {
    let port = || [Value::Ifname(port.to_owned())];
    elements.insert(DISPATCH.element(port()), Some(Value::Goto(chain.to_owned())));
    elements.extend(routers.then(|| (ROUTERS.element(port()), None)));
}

/// Adds a VXLAN device. `routers`: containers on other hosts may be routers.
pub(crate) fn add_vxlan(elements: &mut Elements, device: &str, routers: bool) {
    add_interface(elements, device, "wire", routers);
}

/// Adds the port of a container.
pub(crate) fn add_port(
    elements: &mut Elements,
    port: &str,
    (vni, mac, addresses): (Vni, Mac, &[IpAddr]),
    routers: bool,
) {
    add_interface(elements, port, "guarded", routers);
    with_link_local(mac, addresses).for_each(|address| add_own(elements, port, mac, address));
    let port = || Value::Ifname(port.to_owned());
    elements.insert(NETWORKS.element([port()]), Some(Value::Mark(vni.get())));
    elements.insert(STATIONS.element([port(), Value::Mac(mac)]), None);
}

/// Adds an address that the container behind a port may use.
pub(crate) fn add_own(elements: &mut Elements, port: &str, mac: Mac, address: IpAddr) {
    let (port, own) = (|| Value::Ifname(port.to_owned()), if address.is_ipv4() { OWN4 } else { OWN6 });
    elements.insert(own.element([port(), Value::Mac(mac), Value::Address(address)]), None);
    elements.extend(address.is_ipv6().then(|| (OWN_TARGETS.element([port(), Value::Address(address)]), None)));
}

/// Turns a port that [`add_port`] has added into the port of a host link.
pub(crate) fn mark_host_port(elements: &mut Elements, port: &str) {
    add_interface(elements, port, "from_host", false);
}

/// Adds the leased addresses of an endpoint on any host.
pub(crate) fn add_leases(elements: &mut Elements, (vni, mac, addresses): (Vni, Mac, &[IpAddr])) {
    with_link_local(mac, addresses).for_each(|address| add_lease(elements, vni, address));
}

/// Adds an address that only its owners may use.
pub(crate) fn add_lease(elements: &mut Elements, vni: Vni, address: IpAddr) {
    let sets: &[nft::Set] = if address.is_ipv4() { &[LEASED4] } else { &[LEASED6, TARGETS] };
    elements.extend(sets.iter().map(|set| (set.element([Value::Mark(vni.get()), Value::Address(address)]), None)));
}

/// Adds the link-local address that an endpoint with IPv6 derives from its MAC (RFC 4291, appendix A).
fn with_link_local(mac: Mac, addresses: &[IpAddr]) -> impl Iterator<Item = IpAddr> {
    let [a, b, c, d, e, f] = mac.bytes();
    let link_local = IpAddr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    addresses.iter().copied().chain(addresses.iter().any(IpAddr::is_ipv6).then_some(link_local))
}
