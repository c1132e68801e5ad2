//! A host with links: its published ports, and the filter that keeps the links from opening their networks.

mod addresses;
mod steering;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::host_link::Exposure;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Family, Network};
use pontoon_model::port::Port;
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::service::Protocol;
use pontoon_model::state::State;
use pontoon_model::virtual_service::PublishedPort;
use pontoon_proto::HOST_DNS_PORT;

use super::client::{Pools, pools_of};
use super::table::{BUCKETS, Dialect, Pool};
use crate::dataplane::egress::overlaps;
use crate::dataplane::firewall::AWAITS_ENGINE;
use crate::dataplane::nft::{Set, Table, Type, Value};
use crate::dataplane::object::Place;
use crate::dataplane::observed::HostFacts;

/// Returns the published ports that select node `me`, by network.
pub fn wanted_ports(state: &State, me: NodeId) -> BTreeMap<NetworkId, BTreeSet<Port>> {
    let mut wanted = BTreeMap::<_, BTreeSet<_>>::new();
    for (service, published) in state.published() {
        if published.selected(state).take(PublishedPort::MAX_HOSTS).any(|node| node.id == me) {
            wanted.entry(service.network).or_default().insert(published.port);
        }
    }
    wanted
}

/// Checks that the address and the route of a new link take no traffic from the host's other interfaces.
///
/// # Errors
/// When a subnet of the network overlaps a route of the host.
pub fn check_routes(network: &Network, facts: &HostFacts) -> Result<(), Rejection> {
    let mut routes = facts.routes.iter().filter(|route| !route.is_advisory());
    let found = routes.find(|route| network.subnets.iter().any(|subnet| overlaps(subnet.cidr, route.destination)));
    let Some(route) = found else { return Ok(()) };
    let message = format!(
        "this host cannot be on network {}: the network overlaps its route to {} through {}",
        network.name, route.destination, route.device
    );
    Err(Rejection::new(Reason::RouteOverlap, message, "use a network with another subnet, or another host"))
}

/// A link of this host.
pub(crate) struct Link<'a> {
    pub(crate) network: &'a Network,
    pub(crate) ifname: String,
    pub(crate) addresses: &'a [IpAddr],
    pub(crate) exposure: Option<&'a Exposure>,
}

/// Everything that the tables of the host depend on.
pub(crate) struct Host<'a> {
    /// Pattern for the names of all links.
    pub(crate) pattern: String,
    pub(crate) links: Vec<Link<'a>>,
    pub(crate) pools: &'a Pools,
    /// Ports that the host serves.
    pub(crate) ports: Vec<(&'a PublishedPort, &'a Pool)>,
    pub(crate) slots: usize,
    /// Addresses with which the clients of a port on loopback can appear, the best first.
    pub(crate) own_addresses: Vec<IpAddr>,
    /// True if the host must not forward new connections into its links yet.
    pub(crate) awaits_engine: bool,
}

/// Rules that single links add to the chains of these names.
#[derive(Default)]
struct LinkRules {
    own: String,
    routed: String,
    input: String,
    from_link: String,
    transit: String,
    to_link: String,
}

/// Returns the maps of a protocol: the chain of each port, the backend of each slot, and the target of each port.
fn port_maps(dialect: &Dialect, protocol: Protocol) -> [Set; 3] {
    let [ports, backends, targets] = match protocol {
        Protocol::Tcp => ["tcp_ports", "tcp_backends", "tcp_targets"],
        Protocol::Udp => ["udp_ports", "udp_backends", "udp_targets"],
    };
    [
        Set::map(ports, &[Type::Port], Type::Verdict),
        Set::map(backends, &[Type::Port, Type::Slot], dialect.address[0]),
        Set::map(targets, &[Type::Port], Type::Port),
    ]
}

impl Host<'_> {
    /// Returns the table of a family. `forwards`: the host can forward this family, and so can serve its ports.
    pub(crate) fn table(&self, family: Family, forwards: bool) -> Table {
        let (dialect, protocols) = (Dialect::of(family), [Protocol::Tcp, Protocol::Udp]);
        let translate = protocols.map(|of| {
            format!("\n        meta l4proto {of} dnat to {of} dport . meta priority map @{of}_backends : {of} dport map @{of}_targets")
        });
        let subnets = self.subnets(family);
        // A local backend that stops loses its return path, and then replies through the gateway bridge.
        let of_backends = format!("{} saddr {subnets}", dialect.ip);
        let mut table = dialect.table(Place::Host, self.slots, &translate.concat(), &of_backends);
        let mut rules = LinkRules::default();
        self.links.iter().for_each(|link| rules.add(&dialect, link));
        table.rules += &(self.nat(&dialect, &rules) + &self.filter(&dialect, &rules));
        table.sets.extend(protocols.into_iter().flat_map(|protocol| port_maps(&dialect, protocol)));
        table.rules += &steering::chains(dialect.ip, &self.pattern, &subnets);
        table.sets.extend(protocols.map(steering::ports));
        table.sets.extend(self.awaits_engine.then_some(AWAITS_ENGINE));
        let exposed = self.links.iter().filter(|link| link.exposure.is_some());
        for pool in exposed.flat_map(|link| pools_of(self.pools, link.network.id)) {
            let Some(address) = dialect.only(&pool.addresses).next() else { continue };
            pool.add(&mut table, &dialect, dialect.maps(), &Value::Address(address), None);
        }
        table.sets.extend(addresses::sets(&dialect));
        if forwards {
            self.add_ports(&mut table, &dialect);
        }
        table
    }

    fn add_ports(&self, table: &mut Table, dialect: &Dialect) {
        let mut has_loopback = false;

        for (published, pool) in self.ports.iter().filter(|(_, pool)| dialect.only(&pool.addresses).count() > 0) {
            let [ports, backends, targets] = port_maps(dialect, published.port.protocol);
            let port = Value::Port(published.port.number);

            pool.add(table, dialect, [ports, backends], &port, None);
            table.extend(&steering::ports(published.port.protocol), [[port.clone()]]);
            table.elements.insert(targets.element([port]), Some(Value::Port(published.target)));
            addresses::add(table, dialect, published);
            has_loopback |= dialect.only(published.addresses.listed()).any(|address| address.is_loopback());
        }

        let of_links = self.links.iter().flat_map(|link| dialect.only(link.addresses));
        if has_loopback && let Some(source) = dialect.only(&self.own_addresses).chain(of_links).next() {
            table.rules += &addresses::loopback_chains(dialect, source);
        }
    }

    /// Returns the subnets of the links in one family, as a set in a rule.
    fn subnets(&self, family: Family) -> String {
        let all = self.links.iter().flat_map(|link| &link.network.subnets).map(|subnet| subnet.cidr);
        let of_family = all.filter(|subnet| Family::of(subnet.addr()) == family).collect();
        let subnets: Vec<String> = IpNet::aggregate(&of_family).iter().map(IpNet::to_string).collect();

        // nft has no empty set. No backend has the unspecified address.
        if subnets.is_empty() {
            return if family == Family::V4 { "0.0.0.0" } else { "::" }.to_owned();
        }
        format!("{{ {} }}", subnets.join(", "))
    }

    /// Returns the chains for new connections, which run after Docker's. Loopback stays with the host's own programs.
    /// The kernel routes the host's own packet within the translation, so chain `own` marks the packet first.
    fn nat(&self, dialect: &Dialect, LinkRules { own, routed, .. }: &LinkRules) -> String {
        let (ip, links) = (dialect.ip, &self.pattern);
        let loopback = if dialect.family == Family::V4 { "127.0.0.0/8" } else { "::1" };
        let other_address = addresses::exception(ip);
        format!(
            r#"
    chain sticky {{ meta priority set jhash {ip} saddr mod {BUCKETS} seed 0x5054 goto translate; }}
    chain published {{
        {other_address}
        tcp dport vmap @tcp_ports
        udp dport vmap @udp_ports
    }}
    chain own {{
        type nat hook output priority -90; policy accept;
        {ip} daddr vmap @services
        {ip} daddr != {loopback} fib daddr type local jump steer
        {ip} daddr != {loopback} fib daddr type local goto published
    }}
    chain names {{
        type nat hook output priority -110; policy accept;{own}
    }}
    chain routed {{
        type nat hook prerouting priority -90; policy accept;
        iifname "{links}" accept{routed}
        {ip} daddr != {loopback} fib daddr type local goto published
    }}"#
        )
    }

    /// Returns the chains that let only replies, published ports and the settings of `pontoon expose` through a link.
    fn filter(&self, dialect: &Dialect, LinkRules { input, from_link, transit, to_link, .. }: &LinkRules) -> String {
        let links = &self.pattern;
        let admitted =
            if self.awaits_engine { String::new() } else { format!("\n        ct status dnat accept{transit}") };
        let neighbours = match dialect.family {
            Family::V4 => "",
            Family::V6 => "\n        icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
        };
        format!(
            r#"
    chain from_link {{
        ct state established,related accept{neighbours}{from_link}
        drop
    }}
    chain input {{
        type filter hook input priority 0; policy accept;
        iifname "{links}" goto from_link{input}
    }}
    chain transit {{
        ct state established,related accept{admitted}
        drop
    }}
    chain forward {{
        type filter hook forward priority 0; policy accept;
        iifname "{links}" goto from_link
        oifname "{links}" goto transit
    }}
    chain to_link {{
        ct status dnat accept{to_link}
        ct state new goto pick0
    }}
    chain output {{
        type filter hook output priority 0; policy accept;
        oifname "{links}" goto to_link
    }}"#
        )
    }
}

impl LinkRules {
    fn add(&mut self, dialect: &Dialect, Link { network, ifname, addresses, exposure }: &Link<'_>) {
        let Some(address) = dialect.only(addresses).next() else { return };
        let (ip, line) = (dialect.ip, |rule: String| format!("\n        {rule}"));
        self.input += &line(format!("{ip} daddr {address} iifname != \"lo\" drop"));
        let Some(Exposure { allow_in, route_for }) = exposure else { return };
        self.to_link += &line(format!("oifname \"{ifname}\" accept"));
        let resolver = std::net::SocketAddr::new(address, HOST_DNS_PORT);
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            self.own += &line(format!("{ip} daddr {address} {protocol} dport 53 dnat to {resolver}"));
        }
        // The original port also matches a port that Docker publishes with `-p`.
        for Port { number, protocol } in allow_in {
            self.from_link += &line(format!(
                "iifname \"{ifname}\" ct original {ip} daddr {address} meta l4proto {protocol} ct original proto-dst {number} accept"
            ));
        }
        let is_of_family = |prefix: &IpNet| Family::of(prefix.addr()) == dialect.family;
        let Some(subnet) = network.subnets.iter().map(|subnet| subnet.cidr).find(is_of_family) else { return };
        for clients in route_for.iter().map(IpNet::trunc).filter(is_of_family) {
            self.routed += &line(format!("{ip} saddr {clients} {ip} daddr {subnet} {ip} daddr vmap @services"));
            self.transit += &line(format!("{ip} saddr {clients} oifname \"{ifname}\" accept"));
        }
    }
}
