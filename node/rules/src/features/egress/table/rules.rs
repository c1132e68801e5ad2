//! Sets and chains of the filter. Containers and their rules are only elements, and each lookup is one in a hash table.
//!
//! ```text
//! bridge   from_port ─┬─ the interlock has compared the sources: its claim becomes the ticket
//!                     ├─ own MAC and address: the frame gets the container's ticket
//!                     └─ any other frame of an enforced port ─► unowned: only ARP and neighbour discovery pass
//!
//! inet     entry ───┬─ ticket and destination in @passed, or a reply ─► admit: the proof for the interlock, ACCEPT
//!                   ├─ unknown port of a held bridge ─► hold: DROP
//!                   ├─ ticket of a binding that has just ended, or of other tables: DROP
//!                   └─► judge ─┬─ learned address ─────────────────────────┬─► ports ─► pass: into @passed ─► admit
//!                              ├─► label, command: prefix, host, internet ─┘
//!                              └─► refuse: record; then ACCEPT in an audit, or REJECT
//! ```
//!
//! A rule hands a number to the next rule in the packet's priority, because the mark belongs to the host's firewall.
//! A veth clears the priority, so a container cannot choose a number. The host's own rules can set any priority, so a
//! ticket counts only with its address. The numbers are:
//!
//! - A *ticket*: one container with its present rights. A new ticket ends the container's verdicts in `@passed`.
//! - A *list*: the targets of a label, or of the commands that select a container.
//! - A *grant*: the ports and protocols at a target.
//!
//! A range of addresses or ports is a series of *blocks*. The size of a block is a power of 16, and a chain has one
//! lookup for each size. The key of a block is its first and its last member. Prefixes have a map for each size
//! instead: nft cannot read its own listing of a map with two masks in the key.

use std::borrow::Borrow;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::dataplane::backstop::RESTORE_CHECKSUM;
use crate::dataplane::gateway::DOCKER_GATEWAY;
use crate::dataplane::naming::KernelNames;
use crate::dataplane::nft::Type::{Ifname, Ipv4, Ipv6, Mac, Port, Protocol, Slot};
use crate::dataplane::nft::{Element, Family, Set, Table};
use crate::dataplane::object::Place;
use crate::features::policy::MAX_REFUSALS;

/// Options of the sets of refusals. The timeout must equal [`crate::features::policy::REFUSAL_LIFE`].
/// Without `counter`, nft 0.9.8 crashes when it loads its own listing of the elements.
const REFUSAL_OPTIONS: &str = "flags dynamic, timeout; timeout 1h; counter";
/// Maximum number of remembered verdicts of a family. Further packets are judged one by one.
const MAX_PASSED: usize = 16_384;
/// Options of the remembered verdicts. A changed address of the host takes effect after the timeout at the latest.
const PASSED_OPTIONS: &str = "flags dynamic, timeout; timeout 2s";
/// Condition for replies. No other packet passes by its flow, so a removed rule ends its connections.
const IS_REPLY: &str = "ct direction reply ct state established";
/// Priority of the frames of a released port, and of neighbour discovery from a link-local address.
const RELEASED_PRIORITY: &str = "5054:3";
/// Priority that the interlock gives to the unusual frames of an enforced port, until the table for frames replaces it.
const UNBOUND_PRIORITY: &str = "5054:2";
/// Lowest ticket, list or grant. Administrators number their traffic classes below `8000:0`.
pub(super) const FIRST_NUMBER: u32 = 0x8000_0000;
/// Lowest byte of each ticket, by which the rules tell most other priorities without a lookup. An admitted packet can
/// keep its priority, and the lowest four bits choose the band of a queue.
pub(super) const TICKET_END: u32 = 0x60;
/// Bit that turns a ticket into the interlock's claim that a frame has the sources of its port.
pub(super) const CLAIMED: u32 = 0x01;
/// Bit that turns a ticket into the proof of a verdict.
const JUDGED: u32 = 0x10;
/// Stands for all link-local addresses of a container.
pub(super) const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);
/// Sources of a container's two lists, which are also the names of their chains.
const LISTS: [&str; 2] = ["label", "command"];

/// Ports that may send only from their own addresses.
pub(super) const ENFORCED: Set = Set::new("enforced", &[Ifname]);
/// Ports that pass a hold with any address.
pub(super) const RELEASED: Set = Set::new("released", &[Ifname]);
/// Known ports during a hold. They get no frames from a held port.
pub(super) const BESIDE_HELD: Set = Set::new("beside_held", &[Ifname]);
/// MAC and [`LINK_LOCAL`] of each port with IPv6.
pub(super) const ON_LINK: Set = Set::new("on_link", &[Ifname, Mac, Ipv6]);
/// Ticket for each claim of the interlock. A map with a size is faster, and both bridges have fewer ports.
pub(super) const CLAIMS: Set = Set { size: Some(4096), ..Set::map("claims", &[Slot], Slot) };
/// Held bridges.
pub(super) const HELD: Set = Set::new("held", &[Ifname]);
/// Grant of each list for the target `host`.
pub(super) const TO_HOST: Set = Set::map("to_host", &[Slot], Slot);
/// Grant of each list for the target `internet`.
pub(super) const TO_INTERNET: Set = Set::map("to_internet", &[Slot], Slot);
/// Blocks of ports of each grant.
pub(super) const PORTS: Set = Set::new("granted_ports", &[Slot, Protocol, Port, Port]);
/// Protocols without ports of each grant.
pub(super) const PROTOCOLS: Set = Set::new("granted_protocols", &[Slot, Protocol]);
/// Grants of all protocols.
pub(super) const EVERYTHING: Set = Set::new("granted_all", &[Slot]);

/// Sets of the packets without a rule. [`super::Refused::decode`] reads their keys.
pub const REFUSAL_SETS: [Set; 4] = [
    Set::new("refused_ports4", &[Ipv4, Ipv4, Protocol, Port]).filled_by_rules(MAX_REFUSALS, REFUSAL_OPTIONS),
    Set::new("refused_ports6", &[Ipv6, Ipv6, Protocol, Port]).filled_by_rules(MAX_REFUSALS, REFUSAL_OPTIONS),
    Set::new("refused_protocols4", &[Ipv4, Ipv4, Protocol]).filled_by_rules(MAX_REFUSALS, REFUSAL_OPTIONS),
    Set::new("refused_protocols6", &[Ipv6, Ipv6, Protocol]).filled_by_rules(MAX_REFUSALS, REFUSAL_OPTIONS),
];
/// Protocols of the packets for which the [`REFUSAL_SETS`] had no room.
pub const OVERFLOWED: Set = Set::new("overflowed", &[Protocol]).filled_by_rules(256, "flags dynamic");

/// Sets of the table for frames.
const FRAME_SETS: [Set; 7] = [ENFORCED, RELEASED, BESIDE_HELD, CLAIMS, ON_LINK, V4.own, V6.own];
/// Sets of the grants and lists that both versions of IP share.
const GROUP_SETS: [Set; 5] = [TO_HOST, TO_INTERNET, PORTS, PROTOCOLS, EVERYTHING];

/// Declares the maps of [`IpVersion::prefixes`], for these lengths of a prefix.
macro_rules! prefix_maps {
    ($v:literal, $address:ident: $($length:literal)+) => {
        &[$(Set::map(concat!("prefixes", $v, "_", $length), &[$address, Slot], Slot)),+]
    };
}

/// The words and the sets of one version of IP.
pub(super) struct IpVersion {
    /// Name of the header in a rule.
    ip: &'static str,
    /// Number of the version, with which the names of its sets and chains end.
    v: u8,
    /// Length of an address.
    bits: u32,
    /// Ticket for a port with its MAC and its address.
    pub(super) own: Set,
    /// Addresses of restricted containers, each twice: a rule can compare two fields only through a lookup.
    pub(super) restricted: Set,
    /// Addresses of audited containers.
    pub(super) audited: Set,
    /// Ticket of each address.
    pub(super) tickets: Set,
    /// Tickets with their addresses: the present ones, and those that the latest change has ended.
    pub(super) issued: Set,
    /// List of each address, for each of the [`LISTS`].
    pub(super) lists: [Set; 2],
    /// Grant for a container and a learned address.
    pub(super) opened: Set,
    /// Grant for the first address of a block and a list, for each of the [`block_spans`].
    pub(super) prefixes: &'static [Set],
    /// Blocks of addresses that are not on the internet.
    pub(super) excluded: Set,
    /// Tickets and their addresses, with the destinations that a rule has just allowed.
    passed: Set,
    /// Tickets and destinations of `passed`.
    reached: Set,
}

const V4: IpVersion = IpVersion {
    ip: "ip",
    v: 4,
    bits: Ipv4Addr::BITS,
    own: Set::map("own4", &[Ifname, Mac, Ipv4], Slot),
    restricted: Set::new("restricted4", &[Ipv4, Ipv4]),
    audited: Set::new("audited4", &[Ipv4]),
    tickets: Set::map("tickets4", &[Ipv4], Slot),
    issued: Set::new("issued4", &[Slot, Ipv4]),
    lists: [Set::map("label_lists4", &[Ipv4], Slot), Set::map("command_lists4", &[Ipv4], Slot)],
    opened: Set::map("opened4", &[Ipv4, Ipv4], Slot),
    prefixes: prefix_maps!(4, Ipv4: 32 28 24 20 16 12 8 4),
    excluded: Set::new("excluded4", &[Ipv4, Ipv4]),
    passed: Set::new("passed4", &[Slot, Ipv4, Ipv4, Protocol, Port]).filled_by_rules(MAX_PASSED, PASSED_OPTIONS),
    reached: Set::new("reached4", &[Slot, Ipv4]).filled_by_rules(MAX_PASSED, PASSED_OPTIONS),
};

const V6: IpVersion = IpVersion {
    ip: "ip6",
    v: 6,
    bits: Ipv6Addr::BITS,
    own: Set::map("own6", &[Ifname, Mac, Ipv6], Slot),
    restricted: Set::new("restricted6", &[Ipv6, Ipv6]),
    audited: Set::new("audited6", &[Ipv6]),
    tickets: Set::map("tickets6", &[Ipv6], Slot),
    issued: Set::new("issued6", &[Slot, Ipv6]),
    lists: [Set::map("label_lists6", &[Ipv6], Slot), Set::map("command_lists6", &[Ipv6], Slot)],
    opened: Set::map("opened6", &[Ipv6, Ipv6], Slot),
    prefixes: prefix_maps!(6, Ipv6:
        128 124 120 116 112 108 104 100 96 92 88 84 80 76 72 68 64 60 56 52 48 44 40 36 32 28 24 20 16 12 8 4),
    excluded: Set::new("excluded6", &[Ipv6, Ipv6]),
    passed: Set::new("passed6", &[Slot, Ipv6, Ipv6, Protocol, Port]).filled_by_rules(MAX_PASSED, PASSED_OPTIONS),
    reached: Set::new("reached6", &[Slot, Ipv6]).filled_by_rules(MAX_PASSED, PASSED_OPTIONS),
};

/// Returns the table for frames and the table for packets, without elements.
pub fn tables(names: &KernelNames) -> [Table; 2] {
    let mut sets = [&GROUP_SETS[..], &REFUSAL_SETS, &[HELD, OVERFLOWED]].concat();
    let mut rules = neighbour_chain() + &chain("restore_checksum", &[RESTORE_CHECKSUM]);

    for version in IpVersion::ALL {
        let IpVersion { restricted, audited, tickets, issued, lists, opened, excluded, passed, reached, .. } = version;
        sets.extend([restricted, audited, tickets, issued, opened, excluded, passed, reached].into_iter().chain(lists));
        sets.extend(version.prefixes);

        // Each chain precedes its callers.
        rules += &chain(&format!("admit{}", version.v), &version.restored(&prove()));
        rules += &version.grant_chains();
        rules.extend(LISTS.map(|list| version.list_chains(list)));
        rules += &version.refusal_chains();
        rules += &version.judge_chains();
    }
    rules += &gateway_chains();
    rules += &entry_chains(&names.gateway);

    [
        Table::new(Place::Host, Family::Bridge, "egress port", FRAME_SETS.into(), frame_chains()),
        Table::new(Place::Host, Family::Inet, "egress", sets, rules),
    ]
}

/// Returns the family of an element's table.
pub fn family_of(element: &Element) -> Family {
    if FRAME_SETS.iter().any(|set| set.name == element.set) { Family::Bridge } else { Family::Inet }
}

/// Returns whether an element belongs to a grant or a list, and so has no effect until a container has that number.
pub(super) fn is_of_group(element: &Element) -> bool {
    element.set.starts_with("prefixes") || GROUP_SETS.iter().any(|set| set.name == element.set)
}

/// Returns whether an element belongs to the few with which new tables drop the frames of enforced and held ports.
pub fn closes(element: &Element) -> bool {
    [ENFORCED.name, RELEASED.name, BESIDE_HELD.name, HELD.name].contains(&element.set)
}

/// Returns whether an element is a ticket with its address.
pub(super) fn is_issued(element: &Element) -> bool {
    [V4.issued.name, V6.issued.name].contains(&element.set)
}

/// Returns the distance from the first to the last member for each size of a block, from the smallest size on.
pub(super) fn block_spans(bits: u32) -> impl Iterator<Item = u128> {
    (0..bits).step_by(4).map(|low_bits| (1 << low_bits) - 1)
}

fn chain(name: &str, rules: &[impl Borrow<str>]) -> String {
    format!("\n    chain {name} {{\n        {}\n    }}", rules.join("\n        "))
}

/// Returns the statements that accept a packet with a ticket. The interlock runs before this table, and has then
/// changed the packet's type. With `br_netfilter`, it runs afterwards, and demands the bit.
fn prove() -> String {
    format!("meta pkttype set host meta priority set meta priority | 0:{JUDGED:x} accept")
}

/// Returns the chains of the table for frames.
fn frame_chains() -> String {
    let unowned = [
        // The lookups only test the sender: nft 0.9.8 cannot search the keys of a map.
        "ether type arp meta priority set iifname . ether saddr . arp saddr ip map @own4 \
         meta priority set iifname . arp saddr ether . arp saddr ip map @own4 accept",
        // The types are reports of multicast listeners, and neighbour discovery. No router forwards this source.
        &format!(
            "ether type ip6 iifname . ether saddr . ip6 saddr & ffc0:: @on_link icmpv6 type {{ 131, 143, 135, 136 }} \
             meta priority set {RELEASED_PRIORITY} accept"
        ),
        "drop",
    ];

    let from_port = [
        // With `br_netfilter`, the table for packets runs at priority 0 of this hook.
        "type filter hook prerouting priority -190; policy accept;",
        // This priority is no claim, so an open port needs no lookup.
        &format!("meta priority {RELEASED_PRIORITY} accept"),
        // A saved copy of older tables lacks the claim, and the next rules give an outdated ticket.
        "meta priority != none meta priority set meta priority map @claims accept",
        // Options and routing headers can name a further destination. A frame with a VLAN tag has another type.
        "ether type ip ip hdrlength 5 meta priority set iifname . ether saddr . ip saddr map @own4 accept",
        "ether type ip6 exthdr rt missing meta priority set iifname . ether saddr . ip6 saddr map @own6 accept",
        "iifname @enforced goto unowned",
        &format!("iifname @released meta priority set {RELEASED_PRIORITY}"),
    ];

    let to_neighbour = [
        "type filter hook forward priority -200; policy accept;",
        // With `br_netfilter`, the kernel bridges a translated packet that was addressed to the host.
        "meta pkttype != host iifname @enforced drop",
        // A held port has no element, and `ibrname` needs a further module. So the receiver tells the bridge.
        "meta pkttype != host oifname @beside_held iifname != @released drop",
    ];

    [chain("unowned", &unowned), chain("from_port", &from_port), chain("to_neighbour", &to_neighbour)].concat()
}

/// Returns the chain that accepts neighbour discovery, unless the host would forward the packet.
fn neighbour_chain() -> String {
    let rules = [
        "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 daddr { fe80::/10, ff02::/16 } accept",
        "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } fib daddr type local accept",
    ];
    chain("neighbours", &rules)
}

/// Returns a rule for each version of IP.
fn for_each_version(rule: impl Fn(&IpVersion) -> String) -> Vec<String> {
    IpVersion::ALL.iter().map(rule).collect()
}

/// Returns the chains for the packets of a gateway bridge that `@passed` lacks.
fn gateway_chains() -> String {
    let if_restricted = |IpVersion { ip, v, .. }: &IpVersion| format!("{ip} saddr . {ip} saddr @restricted{v}");
    let sort = for_each_version(|version| format!("{} goto judge{}", if_restricted(version), version.v));
    let unbound = for_each_version(|version| format!("{} drop", if_restricted(version)));

    // The address counts too, so a lost ticket opens nothing.
    let stranger = [vec!["iifname @held goto hold".to_owned()], sort.clone()].concat();

    // A ticket without its address: the port has lost its binding while the packet was between the two tables.
    let ticketed = ["jump sort", "drop"];

    let has_ticket = format!("meta priority & {0:x}:ff == {0:x}:{TICKET_END:x}", FIRST_NUMBER >> 16);
    let mut from_gateway = for_each_version(|version| {
        format!("{has_ticket} meta nfproto ipv{} {IS_REPLY} {}", version.v, version.admit())
    });
    from_gateway.extend(for_each_version(|IpVersion { ip, v, .. }| {
        format!("meta priority . {ip} saddr @issued{v} goto ticketed")
    }));
    from_gateway.extend([
        // One of the two tables is a saved copy, or the table for frames is missing.
        format!("{has_ticket} goto unbound"),
        format!("meta priority {UNBOUND_PRIORITY} goto unbound"),
        // Any other priority is the host's.
        "goto sort".to_owned(),
    ]);

    [
        chain("hold", &["jump neighbours", "drop"]),
        chain("sort", &sort),
        chain("unbound", &unbound),
        chain("stranger", &stranger),
        chain("ticketed", &ticketed),
        chain("from_gateway", &from_gateway),
    ]
    .concat()
}

/// Returns the chains at which packets enter.
fn entry_chains(own_gateway: &str) -> String {
    let at_gateways = |chain| [DOCKER_GATEWAY, own_gateway].map(|bridge| format!("iifname \"{bridge}\" goto {chain}"));
    // A frame to a link-local group (IEEE 802.1D) skips the bridge, and arrives through the port itself. A held port
    // has no element, so the rule covers each veth. No protocol of these groups uses IP.
    let to_groups = "meta pkttype multicast meta iifkind \"veth\" ether daddr 01:80:c2:00:00:00-01:80:c2:00:00:0f drop";

    let mut numbered = vec![format!("meta priority {RELEASED_PRIORITY} goto released")];
    numbered.extend(for_each_version(|version @ IpVersion { ip, v, .. }| {
        format!("meta priority . {ip} saddr . {ip} daddr . meta l4proto . th dport @passed{v} {}", version.admit())
    }));
    numbered.extend(at_gateways("from_gateway"));
    numbered.push(to_groups.to_owned());

    let mut entry = vec![
        // Connection tracking has joined the fragments, and no rule has translated the destination yet. The host's
        // rules of `mangle` come earlier, and so cannot overwrite the proof.
        "type filter hook prerouting priority -101; policy accept;".to_owned(),
        "meta priority != none goto numbered".to_owned(),
    ];
    entry.extend(at_gateways("stranger"));
    entry.push(to_groups.to_owned());

    // The translation of a published port leaves the number of a backend in the priority.
    let translated = [
        "type filter hook prerouting priority -99; policy accept;",
        "ct status dnat meta priority & ffff:0 == none goto reprove",
    ];

    let released = [to_groups, "meta priority set none goto sort"];

    [
        chain("released", &released),
        chain("numbered", &numbered),
        chain("entry", &entry),
        chain("prove", &for_each_version(IpVersion::admit_by_address)),
        chain("reprove", &at_gateways("prove")),
        chain("translated", &translated),
    ]
    .concat()
}

impl IpVersion {
    pub(super) const ALL: [Self; 2] = [V4, V6];

    pub(super) fn of(address: IpAddr) -> &'static Self {
        if address.is_ipv4() { &V4 } else { &V6 }
    }

    /// Returns the address in the lowest bits of a number.
    pub(super) fn address(&self, number: u128) -> IpAddr {
        if self.v == 4 { Ipv4Addr::from(number as u32).into() } else { Ipv6Addr::from(number).into() }
    }

    /// Returns the end of a rule that accepts a packet with a ticket. IPv4 saves the jump.
    fn admit(&self) -> String {
        if self.v == 4 { prove() } else { format!("goto admit{}", self.v) }
    }

    /// Returns the end of a rule that accepts a packet whose priority may be no ticket.
    fn admit_by_address(&self) -> String {
        let Self { ip, v, .. } = self;
        format!("meta priority set {ip} saddr map @tickets{v} goto admit{v}")
    }

    /// Returns the rules that undo the interlock's change of a packet's bytes, followed by a verdict.
    fn restored(&self, verdict: &str) -> Vec<String> {
        let checksum = (self.v == 6).then_some("meta l4proto udp meta pkttype broadcast jump restore_checksum");
        checksum.into_iter().chain([verdict]).map(str::to_owned).collect()
    }

    /// Returns the chains for a packet whose priority is a grant. A packet outside the grant returns.
    fn grant_chains(&self) -> String {
        let Self { ip, v, .. } = self;

        let remember = format!(
            "meta l4proto {{ tcp, udp }} meta priority set {ip} saddr map @tickets{v} \
             update @reached{v} {{ meta priority . {ip} daddr }} \
             add @passed{v} {{ meta priority . {ip} saddr . {ip} daddr . meta l4proto . th dport }} goto admit{v}"
        );

        let mut ports = Vec::new();
        for span in block_spans(u16::BITS) {
            let block = format!("th dport & {:#x} . th dport | {span:#x}", !span as u16);
            ports.push(format!("meta priority . meta l4proto . {block} @granted_ports goto pass{v}"));
        }
        ports.push(format!("meta priority . meta l4proto @granted_protocols goto pass{v}"));
        ports.push(format!("meta priority @granted_all goto pass{v}"));

        let mut internet = vec!["fib daddr type local return".to_owned()];
        for span in block_spans(self.bits) {
            let block = format!("{ip} daddr & {} . {ip} daddr | {}", self.address(!span), self.address(span));
            internet.push(format!("{block} @excluded{v} return"));
        }
        internet.push(format!("goto ports{v}"));

        [
            chain(&format!("pass{v}"), &[remember, self.admit_by_address()]),
            chain(&format!("ports{v}"), &ports),
            chain(&format!("internet{v}"), &internet),
        ]
        .concat()
    }

    /// Returns the chains for a packet whose priority is a list. A lookup without a result keeps the priority.
    fn list_chains(&self, list: &str) -> String {
        let Self { ip, v, .. } = self;
        let loopback = if *v == 4 { "127.0.0.0/8" } else { "::1" };
        let attempt = format!("try_{list}{v}");

        // A shorter prefix may have the port, so the list returns into the priority.
        let try_grant = [format!("jump ports{v}"), format!("meta priority set {ip} saddr map @{list}_lists{v}")];

        let mut targets = Vec::new();
        for (span, Set { name, .. }) in block_spans(self.bits).zip(self.prefixes) {
            let mask = self.address(!span);
            targets.push(format!("meta priority set {ip} daddr & {mask} . meta priority map @{name} jump {attempt}"));
        }

        // With `route_localnet`, a container could call the host's loopback.
        let is_host = format!("{ip} daddr != {loopback} fib daddr type local");
        targets.push(format!("{is_host} meta priority set meta priority map @to_host goto ports{v}"));
        targets.push(format!("meta priority set meta priority map @to_internet goto internet{v}"));

        chain(&attempt, &try_grant) + &chain(&format!("{list}{v}"), &targets)
    }

    /// Returns the chains for a packet without a rule.
    fn refusal_chains(&self) -> String {
        let Self { ip, v, .. } = self;
        let key = format!("{ip} saddr . {ip} daddr . meta l4proto");

        let record = [
            // These packets begin no connection.
            "ct state invalid,related return",
            "meta l4proto igmp return",
            "tcp flags & rst == rst return",
            &format!("meta l4proto {{ tcp, udp }} update @refused_ports{v} {{ {key} . th dport counter }} return"),
            &format!("meta l4proto != {{ tcp, udp }} update @refused_protocols{v} {{ {key} counter }} return"),
            // An update of a full set ends its rule.
            "add @overflowed { meta l4proto }",
        ];

        let refuse = [
            &format!("meta priority set none jump record{v}"),
            &format!("{ip} saddr @audited{v} accept"),
            // A reply outside the window of TCP is invalid. A reset would end its connection.
            "ct state invalid drop",
            "meta l4proto tcp reject with tcp reset",
        ];
        // The kernel sends no error for a packet as the interlock has left it.
        let reject = self.restored("meta pkttype set host reject with icmpx type admin-prohibited");
        let refuse = Vec::from_iter(refuse.into_iter().chain(reject.iter().map(String::as_str)));

        chain(&format!("record{v}"), &record) + &chain(&format!("refuse{v}"), &refuse)
    }

    /// Returns the chains that decide about a packet of a restricted container.
    fn judge_chains(&self) -> String {
        let Self { ip, v, .. } = self;
        let icmp = if *v == 4 { "icmp" } else { "ipv6-icmp" };

        // An error of ICMP can quote any flow of the host, and carry data to the far end. So the container must be the
        // server of the flow, or have just reached that end under a rule.
        let as_client =
            format!("meta priority set {ip} saddr map @tickets{v} meta priority . {ip} daddr @reached{v} goto pass{v}");
        let admit = self.admit_by_address();
        let as_server = format!("ct direction reply {ip} saddr . ct reply {ip} saddr @restricted{v} {admit}");

        let [label, command] =
            LISTS.map(|list| format!("meta priority set {ip} saddr map @{list}_lists{v} jump {list}{v}"));
        let judge = [
            // A reply lacks its ticket if the port has just got its binding.
            &format!("{IS_REPLY} {admit}"),
            "meta l4proto ipv6-icmp jump neighbours",
            &format!("meta l4proto {icmp} ct state related jump errors{v}"),
            &format!("meta priority set {ip} saddr . {ip} daddr map @opened{v} jump ports{v}"),
            &label,
            &command,
            &format!("goto refuse{v}"),
        ];

        chain(&format!("errors{v}"), &[as_server, as_client]) + &chain(&format!("judge{v}"), &judge)
    }
}
