//! Ports of `-p` for the containers of podman and CNI. The ports lead to the container's address on the gateway bridge.
//! A host with Docker has the two tables only while a container has a port.
//!
//! ```text
//! from another place ──────────────────► routed ───┐
//! from this host ──────────────────────► own ──────┼─► translate ─► hairpin
//! to loopback ─► requests ─► loopback ─► private ──┘
//! reply to loopback ─► replies
//! ```

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use pontoon_model::port::Port;

use super::gateway::{Egress, host_of};
use super::naming::KernelNames;
use super::nft::{Family, Set, Table, Type, Value};
use super::object::{Key, Place};
use crate::containers::engine_ports::EnginePorts;

/// Families of the tables.
pub const FAMILIES: [Family; 2] = [Family::Inet, Family::Bridge];
/// Key of the table that translates the ports.
pub const KEY: Key = Key::Table(Place::Host, Family::Inet);

/// Words for the tables in messages.
const TITLES: [&str; 2] = ["port", "isolation"];

/// Length above which a range becomes a rule, unless its ports change their numbers. Every pass compares all elements.
const MAX_LISTED_RANGE: usize = 128;

/// Returns whether the daemon's table of a family in a namespace is a table of this module.
pub fn has_table_at(place: &Place, family: Family) -> bool {
    *place == Place::Host && FAMILIES.contains(&family)
}

/// Returns whether a step writes a table of this module. The report of a pass has its failed steps only as text.
pub fn is_written_by(step: &str) -> bool {
    TITLES.iter().any(|title| step.contains(&format!(" {title} table (")))
}

/// Returns the address of the gateway bridge that stands for a client on loopback.
///
/// The IPv6 address adds as much to a checksum as `::1` does. After any other write to the header of a reassembled
/// packet, Linux takes the checksum for wrong.
fn loopback_substitute(gateway: IpAddr) -> IpAddr {
    let IpAddr::V6(gateway) = gateway else { return gateway };
    let add = |sum: u16, word: &u16| {
        let (sum, carry) = sum.overflowing_add(*word);
        sum + u16::from(carry)
    };

    // The subnet has four words, and containers use only the last three.
    let mut words = gateway.segments();
    words[4] = !words[..4].iter().fold(0, add);
    Ipv6Addr::from(words).into()
}

/// All ports of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RuntimePorts {
    /// Subnets of the gateway bridge. Empty without a port.
    subnets: BTreeSet<IpNet>,
    bindings: Vec<PortBinding>,
}

/// Ports with the address of their container.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PortBinding {
    ports: EnginePorts,
    container: IpAddr,
}

/// The maps from a port of the host to a container, and to the container's port.
struct BindingMaps {
    /// Key in the language of nft.
    key: &'static str,
    containers: Set,
    targets: Set,
}

impl BindingMaps {
    /// Returns the maps for the ports at one address, or at the wildcard.
    fn of(is_ipv4: bool, is_wildcard: bool) -> Self {
        use Type::{Ipv4, Ipv6, Port, Protocol};

        let (key, parts, [containers, targets]): (_, &[Type], _) = match (is_ipv4, is_wildcard) {
            (true, true) => ("meta l4proto . th dport", &[Protocol, Port], ["containers4", "targets4"]),
            (false, true) => ("meta l4proto . th dport", &[Protocol, Port], ["containers6", "targets6"]),
            (true, false) => {
                ("ip daddr . meta l4proto . th dport", &[Ipv4, Protocol, Port], ["named4", "named_targets4"])
            }
            (false, false) => {
                ("ip6 daddr . meta l4proto . th dport", &[Ipv6, Protocol, Port], ["named6", "named_targets6"])
            }
        };

        let containers = Set::map(containers, parts, if is_ipv4 { Ipv4 } else { Ipv6 });
        Self { key, containers, targets: Set::map(targets, parts, Port) }
    }
}

impl PortBinding {
    fn is_rule(&self) -> bool {
        self.ports.ports.len() > MAX_LISTED_RANGE && self.ports.ports == self.ports.targets
    }

    fn add_elements(&self, table: &mut Table) {
        let EnginePorts { address, protocol, ports, targets } = self.ports.clone();
        let maps = BindingMaps::of(address.is_ipv4(), address.is_unspecified());

        for (port, target) in ports.zip(targets) {
            let named = (!address.is_unspecified()).then_some(Value::Address(address));
            let key: Vec<Value> = named.into_iter().chain([protocol.into(), Value::Port(port)]).collect();

            table.elements.insert(maps.containers.element(key.clone()), Some(Value::Address(self.container)));
            table.elements.insert(maps.targets.element(key), Some(Value::Port(target)));
        }
    }
}

impl RuntimePorts {
    /// Collects the ports of the interfaces on the gateway bridge.
    pub(crate) fn of<'a>(interfaces: impl IntoIterator<Item = &'a Egress> + Clone) -> Self {
        let mut bindings = Vec::new();
        for interface in interfaces.clone() {
            for ports in &interface.ports {
                let container = interface.address_for(ports);
                bindings.extend(container.map(|container| PortBinding { ports: ports.clone(), container }));
            }
        }
        if bindings.is_empty() {
            return Self::default();
        }

        let subnets =
            interfaces.into_iter().flat_map(|interface| interface.addresses.keys().map(IpNet::trunc)).collect();
        Self { subnets, bindings }
    }

    /// Adds the subnets of an earlier value, so that the flows to its containers count as stale.
    pub(crate) fn follow(&mut self, earlier: Self) {
        self.subnets.extend(earlier.subnets);
    }

    /// Returns whether a tracked flow misses the container of its port. `local`: the addresses of the host.
    pub(crate) fn is_stale(&self, called: IpAddr, port: Port, reached: SocketAddr, local: &[IpAddr]) -> bool {
        let mut at_address = self.bindings.iter().filter(|binding| binding.ports.answers_at(called));
        let wanted = at_address.find_map(|own| Some(SocketAddr::new(own.container, own.ports.target_of(port)?.number)));

        if reached.ip() == called {
            let is_gateway = self.subnets.iter().any(|subnet| host_of(*subnet, 1) == Some(called));
            return wanted.is_some() && (is_gateway || local.contains(&called));
        }
        // Another container can have the address by now. The translations of an engine's bridge stay.
        wanted != Some(reached) && self.subnets.iter().any(|subnet| subnet.contains(&reached.ip()))
    }

    /// Returns the further address that the gateway bridge needs for the clients at `::1`.
    pub(crate) fn further_address(&self) -> Option<IpNet> {
        let container = self.bindings.iter().map(|binding| binding.container).find(IpAddr::is_ipv6)?;
        let subnet = self.subnets.iter().find(|subnet| subnet.contains(&container))?;

        IpNet::new(loopback_substitute(host_of(*subnet, 1)?), subnet.prefix_len()).ok()
    }

    /// Returns the tables. `ahead`: the subnets of the gateway bridge, if they get their rules before the first port.
    /// `can_filter_frames`: the kernel has nftables for bridges.
    pub(crate) fn tables(
        &self,
        ahead: Option<&BTreeSet<IpNet>>,
        names: &KernelNames,
        can_filter_frames: bool,
    ) -> Vec<Table> {
        let subnets = ahead.unwrap_or(&self.subnets);
        if subnets.is_empty() {
            return Vec::new();
        }

        let mut rules = PortRules::default();
        for subnet in subnets {
            rules.add_family(*subnet, &self.bindings);
        }

        let mut table = rules.table();
        for binding in self.bindings.iter().filter(|binding| !binding.is_rule()) {
            binding.add_elements(&mut table);
        }
        [table].into_iter().chain(can_filter_frames.then(|| isolation(names))).collect()
    }
}

/// The sets of the translating table, and the rules of the chains with these names.
#[derive(Default)]
struct PortRules {
    sets: Vec<Set>,
    translate: Vec<String>,
    loopback: Vec<String>,
    replies: Vec<String>,
    hairpin: Vec<String>,
}

impl PortRules {
    /// Adds the sets and the rules for the family of a subnet of the gateway bridge.
    fn add_family(&mut self, subnet: IpNet, bindings: &[PortBinding]) {
        let Some(gateway) = host_of(subnet, 1) else { return };
        let substitute = loopback_substitute(gateway);
        let is_ipv4 = gateway.is_ipv4();
        let (ip, family, client, loopback) = if is_ipv4 {
            ("ip", "meta nfproto ipv4", "127.0.0.1", "127.0.0.0/8")
        } else {
            ("ip6", "meta nfproto ipv6", "::1", "::1")
        };

        for is_wildcard in [false, true] {
            let BindingMaps { key, containers, targets } = BindingMaps::of(is_ipv4, is_wildcard);
            let container = format!("{key} map @{}", containers.name);
            let target = format!("{key} map @{}", targets.name);

            self.translate.push(format!("{family} meta l4proto {{ tcp, udp }} dnat {ip} to {container} : {target}"));
            // nft 0.9.8 cannot search the keys of a map. The first write ends the rule for any other port.
            self.loopback.push(format!("{family} {ip} saddr set {container} {ip} saddr set {substitute}"));
            self.sets.extend([containers, targets]);
        }

        for binding in bindings.iter().filter(|binding| binding.is_rule() && subnet.contains(&binding.container)) {
            let EnginePorts { address, protocol, ports, .. } = &binding.ports;
            let at = if address.is_unspecified() { family.to_owned() } else { format!("{ip} daddr {address}") };
            let condition = format!("{at} {protocol} dport {}-{}", ports.start(), ports.end());

            self.translate.push(format!("{condition} dnat {ip} to {}", binding.container));
            self.loopback.push(format!("{condition} {ip} saddr set {substitute}"));
        }

        self.replies
            .push(format!("{ip} saddr {loopback} {ip} daddr {substitute} ct status dnat {ip} daddr set {client}"));
        self.hairpin.push(format!("{ip} saddr {subnet} {ip} daddr {subnet} ct status dnat snat {ip} to {gateway}"));
    }

    /// Returns the table without elements.
    ///
    /// `routed` and `own` come after the engines' bridges. A container on such a bridge has its default route there, and
    /// so its ports too. Both chains skip loopback, which a neighbour could otherwise call through the translation.
    ///
    /// The kernel routes a loopback address through a bridge only with `route_localnet`, which would open the host's
    /// private servers to the containers. So `requests` gives a client on loopback an address of the bridge, before the
    /// tracking sees the packet, and `replies` restores the address. `private` comes before the engines' bridges, because
    /// the replies to that address take our bridge.
    ///
    /// `hairpin` hides a client on the gateway bridge, to which the server has no direct path.
    fn table(self) -> Table {
        let [translate, loopback, replies, hairpin] =
            [self.translate, self.loopback, self.replies, self.hairpin].map(|rules| rules.join("\n        "));

        let rules = format!(
            "
    chain translate {{
        {translate}
    }}
    chain routed {{
        type nat hook prerouting priority -85; policy accept;
        ip daddr != 127.0.0.0/8 fib daddr type local goto translate
        ip6 daddr != ::1 fib daddr type local goto translate
    }}
    chain own {{
        type nat hook output priority -85; policy accept;
        ip daddr != 127.0.0.0/8 fib daddr type local goto translate
        ip6 daddr != ::1 fib daddr type local goto translate
    }}
    chain loopback {{
        {loopback}
    }}
    chain requests {{
        type filter hook output priority -299; policy accept;
        ip saddr 127.0.0.1 ip daddr 127.0.0.0/8 goto loopback
        ip6 saddr ::1 ip6 daddr ::1 goto loopback
    }}
    chain private {{
        type nat hook output priority -101; policy accept;
        ip daddr 127.0.0.0/8 ip saddr != 127.0.0.0/8 goto translate
        ip6 daddr ::1 ip6 saddr != ::1 goto translate
    }}
    chain replies {{
        type filter hook input priority 110; policy accept;
        {replies}
    }}
    chain hairpin {{
        type nat hook postrouting priority 100; policy accept;
        {hairpin}
    }}"
        );
        Table::new(Place::Host, Family::Inet, TITLES[0], self.sets, rules)
    }
}

/// Returns the table that isolates the containers with ports from their neighbours on the gateway bridge.
///
/// With `br_netfilter`, the kernel bridges a translated packet between two containers instead of routing it. An isolated
/// port would lose that packet. Of all bridged frames, only these were addressed to the host.
fn isolation(names: &KernelNames) -> Table {
    let rules = format!(
        r#"
    chain forward {{
        type filter hook forward priority -200; policy accept;
        oifname "{}*" meta pkttype != host drop
    }}"#,
        names.port_prefix()
    );
    Table::new(Place::Host, Family::Bridge, TITLES[1], Vec::new(), rules)
}
