//! Rules of the daemon's table in the host's namespace: filter of VXLAN packets, forwarding, and NAT.

pub mod forward;

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_model::object::Family;

use crate::dataplane::guard::HOST_PRIORITY;
use crate::dataplane::nft::{self, Set, Table, Type, Value};
use crate::dataplane::object::{DockerUser, Firewall, Place};

/// Word for the table in messages.
pub const TITLE: &str = "firewall";
/// Sets of the interfaces on which the daemon has switched forwarding on, by family.
pub const OPENED: [(Family, Set); 2] =
    [(Family::V4, Set::new("opened4", &[Type::Ifname])), (Family::V6, Set::new("opened6", &[Type::Ifname]))];
/// Empty set that the host's service table has while outside clients wait for Docker's start. The kernel keeps this
/// record over a restart of the daemon, and forgets the table at a boot.
pub const AWAITS_ENGINE: Set = Set::new("awaits_engine", &[Type::Port]);
/// Sets that count the plain packets of encrypted networks for each member, and the counter for other hosts.
pub const CLEAR: ([&str; 2], &str) = (["clear4", "clear6"], "clear_strangers");

/// VNI of a VXLAN packet, with the reserved byte behind it (RFC 7348, section 5). The kernel has faster code for fields
/// of four bytes. The byte is 0 in usual packets.
const USUAL_VNI: &str = "@th,96,32";
/// VNI of any VXLAN packet.
const VNI: &str = "@th,96,32 & 0xffffff00";

impl Firewall {
    /// Returns the table with these properties.
    pub fn table(&self) -> Table {
        let rules = [self.incoming(), self.outgoing(), self.forwarded(), self.nat()].concat();
        let mut table = Table::new(Place::Host, nft::Family::Inet, TITLE, Vec::new(), rules);
        let mut add = |set: Set, keys: Vec<Vec<Value>>| {
            table.extend(&set, keys);
            table.sets.push(set);
        };
        let vnis = |vnis: &BTreeSet<u32>| vnis.iter().map(|vni| vec![Value::Word(vni << 8)]).collect();
        add(Set::new("vnis", &[Type::Word]).with_room_for(self.vnis.len()), vnis(&self.vnis));
        add(Set::new("cluster_vnis", &[Type::Word]), vnis(&self.cluster_vnis));
        add(Set::new("encrypted_vnis", &[Type::Word]), vnis(&self.encrypted_vnis));
        let ifname = |name: &String| vec![Value::Ifname(name.clone())];
        add(Set::new("inside", &[Type::Ifname]), self.inside.iter().map(ifname).collect());
        for (family, opened) in OPENED {
            let is_of = |address: &IpAddr| Family::of(*address) == family;
            let [members, peers, verified, clear] = self.sets_of(family);
            add(members, self.members.iter().copied().filter(is_of).map(|vtep| vec![Value::Address(vtep)]).collect());
            let of_family = self.peers.iter().filter(|peer| is_of(&peer.ip()));
            add(peers, of_family.map(|peer| vec![Value::Address(peer.ip()), Value::Port(peer.port())]).collect());
            add(opened, self.opened.iter().filter(|(of, _)| *of == family).map(|(_, name)| ifname(name)).collect());
            add(verified, Vec::new());
            add(clear, Vec::new());
        }
        table
    }

    /// Returns the sets of a family: VTEPs, peer ports, senders that have just passed all checks, and senders of clear
    /// packets. A changed route takes effect when a verified sender expires. Expired senders take room for a moment.
    fn sets_of(&self, family: Family) -> [Set; 4] {
        use Type::{Ifindex, Ipv4, Ipv6, Port};
        let ([members, peers, verified, clear], [address, peer, sender]): (_, [&[Type]; 3]) = match family {
            Family::V4 => (["members4", "peers4", "verified4", CLEAR.0[0]], [&[Ipv4], &[Ipv4, Port], &[Ipv4, Ifindex]]),
            Family::V6 => (["members6", "peers6", "verified6", CLEAR.0[1]], [&[Ipv6], &[Ipv6, Port], &[Ipv6, Ifindex]]),
        };
        let dynamic = |name, key, options| {
            Set { dynamic: Some(options), ..Set::new(name, key) }.with_room_for(self.members.len() * 2)
        };
        [
            Set::new(members, address),
            Set::new(peers, peer),
            dynamic(verified, sender, "flags dynamic, timeout; timeout 1s"),
            dynamic(clear, address, "flags dynamic"),
        ]
    }

    /// Returns the chains for incoming packets, which run before connection tracking. The first rules accept the usual
    /// packet with the fewest lookups (docs/decisions/fast-path.md), and without tracking: a reply has other ports than
    /// its request. A fragment that ends before the VNI counts as a packet of our networks.
    fn incoming(&self) -> String {
        let (Self { vxlan_port, peer_port, .. }, clear) = (self, clear("clear_in", "saddr"));
        format!(
            "
    counter {strangers} {{ }}{clear}
    chain vxlan_in {{
        ip saddr . iif @verified4 {USUAL_VNI} @vnis notrack accept
        ip6 saddr . iif @verified6 {USUAL_VNI} @vnis notrack accept
        iifname @inside drop
        {VNI} @encrypted_vnis goto clear_in
        {VNI} != @cluster_vnis return
        fib saddr . iif oif missing drop
        {VNI} != @vnis return
        ip saddr != @members4 drop
        ip6 saddr != @members6 drop
        {USUAL_VNI} @vnis notrack add @verified4 {{ ip saddr . iif }}
        {USUAL_VNI} @vnis notrack add @verified6 {{ ip6 saddr . iif }}
    }}
    chain vtep {{
        type filter hook prerouting priority -300; policy accept;
        udp dport {vxlan_port} goto vxlan_in
        iifname @inside tcp dport {peer_port} fib daddr type local drop
        iifname @inside ip daddr . tcp dport @peers4 drop
        iifname @inside ip6 daddr . tcp dport @peers6 drop
    }}",
            strangers = CLEAR.1
        )
    }

    /// Returns the chains for VXLAN packets that this host sends. `meta skuid` matches every packet of a process, also
    /// to a broadcast address. Packets from our VXLAN devices have no socket of this namespace.
    fn outgoing(&self) -> String {
        let (port, clear) = (self.vxlan_port, clear("clear_out", "daddr"));
        let of_link = format!("\n        meta priority {HOST_PRIORITY} meta priority set none notrack accept");
        let of_link = if self.links.is_some() { &of_link } else { "" };
        format!(
            "{clear}
    chain from_process {{
        {VNI} @encrypted_vnis goto clear_out
        {VNI} != @cluster_vnis return{of_link}
        drop
    }}
    chain vxlan_out {{
        meta skuid 0-4294967295 goto from_process
        {USUAL_VNI} @vnis notrack accept
        {VNI} @encrypted_vnis goto clear_out
    }}
    chain vtep_out {{
        type filter hook output priority -300; policy accept;
        udp dport {port} goto vxlan_out
    }}"
        )
    }

    /// Returns the chain for forwarded packets. NAT on this host would give a stranger's VXLAN packets the address of a
    /// member. Our rules in `FORWARD` can skip Docker's isolation of its bridges, so only published ports stay open.
    /// Without egress and host links, no rule makes the kernel track connections.
    fn forwarded(&self) -> String {
        let (port, gateway) = (self.vxlan_port, &self.gateway);
        let egress = format!(
            r#"
        iifname "{gateway}" oifname "{gateway}" drop
        iifname "{gateway}" ct status dnat accept
        iifname "{gateway}" oifname @inside meta nfproto ipv6 drop
        iifname "{gateway}" accept
        oifname "{gateway}" ct state established,related accept
        oifname "{gateway}" drop"#
        );
        let egress = if self.egress.is_empty() { "" } else { &egress };
        let accept = |links| format!("\n        iifname \"{links}\" accept\n        oifname \"{links}\" accept");
        let links = self.links.as_ref().map(accept).unwrap_or_default();
        let opened = "
        meta nfproto ipv4 iifname @opened4 ct state invalid,new,untracked drop
        meta nfproto ipv6 iifname @opened6 ct state invalid,new,untracked drop";
        let opened = if egress.is_empty() && links.is_empty() { "" } else { opened };
        format!(
            "
    chain forward {{
        type filter hook forward priority 0; policy accept;
        udp dport {port} ip daddr @members4 ip saddr != @members4 {VNI} @cluster_vnis drop
        udp dport {port} ip6 daddr @members6 ip6 saddr != @members6 {VNI} @cluster_vnis drop{egress}{links}{opened}
    }}"
        )
    }

    fn nat(&self) -> String {
        if self.egress.is_empty() {
            return String::new();
        }
        let rule = |subnet: &ipnet::IpNet| {
            let protocol = if subnet.addr().is_ipv4() { "ip" } else { "ip6" };
            format!("\n        {protocol} saddr {} oifname != \"{}\" masquerade", subnet.trunc(), self.gateway)
        };
        let rules: String = self.egress.iter().map(rule).collect();
        format!("\n    chain nat {{\n        type nat hook postrouting priority 100; policy accept;{rules}\n    }}")
    }
}

/// Returns a chain that drops plain packets of encrypted networks, and counts them by the address in `field`.
fn clear(chain: &str, field: &str) -> String {
    let ([v4, v6], strangers) = CLEAR;
    format!(
        "
    chain {chain} {{
        ip {field} @members4 add @{v4} {{ ip {field} counter }} drop
        ip6 {field} @members6 add @{v6} {{ ip6 {field} counter }} drop
        counter name {strangers} drop
    }}"
    )
}

impl DockerUser {
    /// Returns the accepts, with a comment that marks them. An accept ends only Docker's chain: the daemon's own table
    /// still filters packets to the gateway bridge.
    pub fn rules(&self, mark: &str) -> [String; 2] {
        ["iifname", "oifname"].map(|key| format!("{key} \"{}\" accept comment \"{mark}\"", self.gateway))
    }
}

#[cfg(test)]
mod tests;
