//! A host with links: its published ports, and the filter that keeps the links from opening their networks.
//!
//! ```text
//! NAT of a new connection
//!   from another place ─► routed ─┐  ┌─► @services ───────────────────────────┐
//!                                 ├──┤                                        ├─► pickN or sticky ─► translate
//!   from this host ─────► own ────┘  └─► published ─► @tcp_ports, @udp_ports ─┘
//!
//! filter
//!   link to any place ────► unpark ──► from_link
//!   link to this host ────► input ───► from_link
//!   link to another place ► forward ─► from_link
//!   another place to link ► forward ─► transit
//!   this host to link ────► output ──► to_link
//!   any place to link ────► release ─► released
//! ```
//!
//! The module `steering` routes the translated packets into a link, and `addresses` limits a port to some addresses.

mod addresses;
mod steering;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use pontoon_model::host_link::Exposure;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Family, Network};
use pontoon_model::port::{Port, Protocol};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::service::PublishedPort;
use pontoon_model::state::State;
use pontoon_proto::HOST_DNS_PORT;

use super::client::{Pools, pools_of};
use super::table::{BUCKETS, Dialect, Pool, PoolMaps};
use crate::containers::engine_ports::EnginePorts;
use crate::containers::former::is_in_subnets;
use crate::dataplane::backstop::{IS_PARKED, LAST_HOOK, PASS_TO_LINK, RESTORE_CHECKSUM, UNPARK};
use crate::dataplane::firewall::AWAITS_ENGINE;
use crate::dataplane::gateway::overlaps;
use crate::dataplane::nft::{Set, Table, Type, Value};
use crate::dataplane::object::Place;
use crate::dataplane::observed::HostFacts;

/// Protocols of published ports and of DNS.
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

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

/// Returns whether a container of podman or CNI on node `me` has a published port. An engine that uses CNI may bind no
/// socket that would show this.
#[doc(hidden)]
pub fn is_port_of_runtime(state: &State, me: NodeId, published: &PublishedPort) -> bool {
    let running = state.endpoints_of_node(me).filter(|own| own.egress_host.is_some() && own.is_up());
    let shares_address = |ports: &EnginePorts| {
        published.addresses.covers(ports.address) || published.addresses.listed().iter().any(|at| ports.answers_at(*at))
    };

    running.flat_map(EnginePorts::of).any(|ports| ports.target_of(published.port).is_some() && shares_address(&ports))
}

/// Checks that the address and the route of a new link take no traffic from the host's other interfaces.
///
/// # Errors
/// When a subnet of the network overlaps a route of the host.
pub fn check_routes(network: &Network, facts: &HostFacts) -> Result<(), Rejection> {
    let mut routes = facts.routes.iter().filter(|route| !route.is_advisory());
    let overlapping =
        routes.find(|route| network.subnets.iter().any(|subnet| overlaps(subnet.cidr, route.destination)));
    let Some(route) = overlapping else { return Ok(()) };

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
    /// Settings of `pontoon expose`. `None`: the link serves only published ports.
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
    /// Number of chains that the largest service needs.
    pub(crate) slots: usize,
    /// Addresses with which the clients of a port on loopback can appear, the best first.
    pub(crate) own_addresses: Vec<IpAddr>,
    /// True if the host must not forward new connections into its links yet.
    pub(crate) awaits_engine: bool,
}

/// Rules that single links add to the chains of these names.
#[derive(Default)]
struct LinkRules {
    names: String,
    routed: String,
    input: String,
    from_link: String,
    transit: String,
    to_link: String,
    released: String,
}

/// The maps for the published ports of one protocol.
struct PortMaps {
    /// Maps from a port to its backends.
    pool: PoolMaps,
    /// Port of the backends, for each published port.
    targets: Set,
}

impl PortMaps {
    fn of(dialect: &Dialect, protocol: Protocol) -> Self {
        let [ports, backends, targets] = match protocol {
            Protocol::Tcp => ["tcp_ports", "tcp_backends", "tcp_targets"],
            Protocol::Udp => ["udp_ports", "udp_backends", "udp_targets"],
        };

        let pool = PoolMaps {
            chains: Set::map(ports, &[Type::Port], Type::Verdict),
            backends: Set::map(backends, &[Type::Port, Type::Slot], dialect.address[0]),
        };
        Self { pool, targets: Set::map(targets, &[Type::Port], Type::Port) }
    }
}

/// Returns the rule of chain `translate` for published ports. The port and the slot give the backend, and the port
/// alone gives the backend's port.
fn port_translation(protocol: Protocol) -> String {
    let backend = format!("{protocol} dport . meta priority map @{protocol}_backends");
    format!("\n        meta l4proto {protocol} dnat to {backend} : {protocol} dport map @{protocol}_targets")
}

impl Host<'_> {
    /// Returns the table of a family. `forwards`: the host can forward this family, and so can serve its ports.
    pub(crate) fn table(&self, family: Family, forwards: bool) -> Table {
        let dialect = Dialect::of(family);
        let mut table = self.empty_table(&dialect);

        // Only an exposed host reaches the addresses of services.
        for Link { network, .. } in self.links.iter().filter(|link| link.exposure.is_some()) {
            for pool in pools_of(self.pools, network.id) {
                // The host has never had a route to the addresses of a draft.
                let Some(address) = dialect.only(&pool.addresses).find(|own| is_in_subnets(network, *own)) else {
                    continue;
                };
                pool.add(&mut table, &dialect, dialect.services, &Value::Address(address), None);
            }
        }

        if forwards {
            self.add_ports(&mut table, &dialect);
        }
        table
    }

    /// Returns the table without elements, and without the chains for ports on loopback.
    fn empty_table(&self, dialect: &Dialect) -> Table {
        let subnets = self.subnets(dialect.family);
        let translations = PROTOCOLS.map(port_translation).concat();

        // A local backend that stops loses its return path, and then replies through the gateway bridge. So the
        // condition tests the address, and not the interface.
        let is_from_backend = format!("{} saddr {subnets}", dialect.ip);
        let mut table = dialect.table(Place::Host, self.slots, &translations, &is_from_backend);

        let mut link_rules = LinkRules::default();
        for link in &self.links {
            link_rules.add(dialect, link);
        }
        table.rules += &self.nat_chains(dialect, &link_rules);
        table.rules += &self.filter_chains(dialect, &link_rules);
        table.rules += &steering::chains(dialect.ip, &self.pattern, &subnets);
        table.rules += &unpark_chains(dialect.family);
        table.rules += &self.release_chains(&link_rules);

        for protocol in PROTOCOLS {
            let PortMaps { pool, targets } = PortMaps::of(dialect, protocol);
            table.sets.extend([pool.chains, pool.backends, targets]);
        }
        table.sets.extend(PROTOCOLS.map(steering::ports));
        if self.awaits_engine {
            table.sets.push(AWAITS_ENGINE);
        }
        table.sets.extend(addresses::sets(dialect));

        table
    }

    /// Adds the elements of the published ports, and the chains for loopback if a port needs them.
    fn add_ports(&self, table: &mut Table, dialect: &Dialect) {
        let mut has_loopback = false;

        for (published, pool) in self.ports.iter().filter(|(_, pool)| dialect.only(&pool.addresses).count() > 0) {
            let maps = PortMaps::of(dialect, published.port.protocol);
            let port = Value::Port(published.port.number);

            pool.add(table, dialect, maps.pool, &port, None);
            table.extend(&steering::ports(published.port.protocol), [[port.clone()]]);
            table.elements.insert(maps.targets.element([port]), Some(Value::Port(published.target)));

            addresses::add(table, dialect, published);
            has_loopback |= dialect.only(published.addresses.listed()).any(|address| address.is_loopback());
        }

        let link_addresses = self.links.iter().flat_map(|link| dialect.only(link.addresses));
        if has_loopback && let Some(source) = dialect.only(&self.own_addresses).chain(link_addresses).next() {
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

    /// Returns the chains that translate new connections. Loopback stays with the host's own programs.
    ///
    /// `sticky` takes the slot from the client's address. The seed is fixed, so all hosts choose alike.
    ///
    /// `published` returns for an address at which the port does not answer. Otherwise the chain sends a connection to
    /// the chain that draws a slot for its port.
    ///
    /// `own` gets the connections of the host's processes, after Docker's chains:
    /// 1. Translates the address of a service.
    /// 2. Marks a connection to a published port. The kernel routes the host's own packet within the translation, so
    ///    the mark comes first.
    /// 3. Translates that connection.
    ///
    /// `names` runs before Docker's chains, and leads the host's DNS queries to pontoond.
    ///
    /// `routed` gets the connections from other places, after Docker's chains:
    /// 1. Translates nothing that comes from a link.
    /// 2. Translates the address of a service for the clients of `--route-for`.
    /// 3. Translates a connection to a published port.
    fn nat_chains(&self, dialect: &Dialect, LinkRules { names, routed, .. }: &LinkRules) -> String {
        let ip = dialect.ip;
        let links = &self.pattern;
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
        type nat hook output priority -110; policy accept;{names}
    }}
    chain routed {{
        type nat hook prerouting priority -90; policy accept;
        iifname "{links}" accept{routed}
        {ip} daddr != {loopback} fib daddr type local goto published
    }}"#
        )
    }

    /// Returns the chains that let only replies, published ports and the settings of `pontoon expose` through a link.
    ///
    /// `input` and `forward` send each packet from a link to `from_link`. That chain accepts replies and the ports of
    /// `--allow-in`, and drops the rest. `input` also accepts neighbour discovery, and closes the address of each link
    /// to the other interfaces.
    ///
    /// A link must be no way past the egress rules. So `from_link` drops an error of ICMP about another flow of the
    /// host, and `steer_incoming` drops a foreign source.
    ///
    /// `forward` sends each packet towards a link to `transit`. That chain accepts open connections, translated
    /// connections and the clients of `--route-for`, and drops the rest. While the host awaits its engine, only open
    /// connections pass. Both directions accept open connections, so the second rule of `forward` only saves time.
    ///
    /// `output` sends each packet towards a link to `to_link`. That chain accepts translated connections, and
    /// everything through an exposed link. `pick0` refuses any other new connection.
    fn filter_chains(&self, dialect: &Dialect, link_rules: &LinkRules) -> String {
        let LinkRules { input, from_link, transit, to_link, .. } = link_rules;
        let links = &self.pattern;
        let admitted =
            if self.awaits_engine { String::new() } else { format!("\n        ct status dnat accept{transit}") };
        let neighbours = match dialect.family {
            Family::V4 => String::new(),
            Family::V6 => {
                format!(
                    "\n        iifname \"{links}\" icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept"
                )
            }
        };
        let ip = dialect.ip;
        let subnets = self.subnets(dialect.family);

        format!(
            r#"
    chain from_link {{
        ct state related ct original {ip} saddr != {subnets} ct reply {ip} saddr != {subnets} drop
        ct state established,related accept{from_link}
        drop
    }}
    chain input {{
        type filter hook input priority 0; policy accept;{neighbours}
        iifname "{links}" goto from_link{input}
    }}
    chain transit {{
        ct state established,related accept{admitted}
        drop
    }}
    chain forward {{
        type filter hook forward priority 0; policy accept;
        ct state established accept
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

    /// Returns the chains that release the packets of `transit` and `to_link` for the backstop. Connection tracking skips
    /// the reports of multicast listeners.
    fn release_chains(&self, LinkRules { released, .. }: &LinkRules) -> String {
        let links = &self.pattern;

        format!(
            r#"
    chain released {{
        ct state established,related,untracked {PASS_TO_LINK} accept
        ct status dnat {PASS_TO_LINK} accept{released}
    }}
    chain release {{
        {LAST_HOOK}
        oifname "{links}" goto released
    }}"#
        )
    }
}

/// Returns the chains that judge the packets that the backstop has parked, right after connection tracking. Neighbour
/// discovery also works with the type of a parked packet.
fn unpark_chains(family: Family) -> String {
    let hook = "type filter hook prerouting priority -199; policy accept;";
    let unpark = format!("{IS_PARKED} {UNPARK} goto from_link");

    match family {
        Family::V4 => format!(
            "
    chain unpark {{
        {hook}
        {unpark}
    }}"
        ),
        Family::V6 => format!(
            "
    chain restore_checksum {{
        {RESTORE_CHECKSUM}
    }}
    chain unpark {{
        {hook}
        {IS_PARKED} icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
        {IS_PARKED} meta l4proto udp jump restore_checksum
        {unpark}
    }}"
        ),
    }
}

impl LinkRules {
    fn add(&mut self, dialect: &Dialect, Link { network, ifname, addresses, exposure }: &Link<'_>) {
        let ip = dialect.ip;
        let Some(address) = dialect.only(addresses).next() else { return };

        // Linux accepts an address on every interface. Packets from the link itself have left chain `input` already.
        push_rule(&mut self.input, &format!("{ip} daddr {address} iifname != \"lo\" drop"));

        // All processes of an exposed host may connect to the network, and resolve its names at the link's address.
        let Some(Exposure { allow_in, route_for }) = exposure else { return };
        push_rule(&mut self.to_link, &format!("oifname \"{ifname}\" accept"));
        push_rule(&mut self.released, &format!("oifname \"{ifname}\" meta iif 0 {PASS_TO_LINK}"));
        let resolver = SocketAddr::new(address, HOST_DNS_PORT);
        for protocol in PROTOCOLS {
            push_rule(&mut self.names, &format!("{ip} daddr {address} {protocol} dport 53 dnat to {resolver}"));
        }

        // The original port also matches a port that Docker publishes with `-p`.
        for Port { number, protocol } in allow_in {
            let rule = format!(
                "iifname \"{ifname}\" ct original {ip} daddr {address} meta l4proto {protocol} \
                 ct original proto-dst {number} accept"
            );
            push_rule(&mut self.from_link, &rule);
        }

        // The clients of `--route-for` reach the services and the containers of this network only.
        let is_of_family = |prefix: &IpNet| Family::of(prefix.addr()) == dialect.family;
        let Some(subnet) = network.subnets.iter().map(|subnet| subnet.cidr).find(is_of_family) else { return };
        for clients in route_for.iter().map(IpNet::trunc).filter(is_of_family) {
            push_rule(&mut self.routed, &format!("{ip} saddr {clients} {ip} daddr {subnet} {ip} daddr vmap @services"));

            let is_routed = format!("{ip} saddr {clients} oifname \"{ifname}\"");
            push_rule(&mut self.transit, &format!("{is_routed} accept"));
            push_rule(&mut self.released, &format!("{is_routed} {PASS_TO_LINK}"));
        }
    }
}

/// Appends a rule on a line of its own.
fn push_rule(chain: &mut String, rule: &str) {
    chain.extend(["\n        ", rule]);
}
