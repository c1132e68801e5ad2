//! Obstacles on the way to an address: interfaces, routes, routing rules and neighbours. `why`, `doctor` and `status`
//! share these explanations.

use ipnet::IpNet;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{CoveringRoute, Way};

use crate::dataplane::gateway::DOCKER_GATEWAY;

/// Start of a cure whose cause has no evidence.
pub(super) const GUESS: &str = "a guess";
/// Start of the guess for probes that have left the cluster without a suspect setting.
pub(super) const SERVER_DOWN: &str = "the server is down";

/// A setting that stops packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Obstacle {
    /// Observation, without the name of the host or container.
    pub(super) evidence: String,
    /// Remedy. Begins with [`GUESS`] if the setting may be intended.
    pub(super) cure: String,
    /// Command for the host.
    pub(super) command: Option<String>,
}

impl Obstacle {
    pub(super) fn new(evidence: String, cure: impl Into<String>, command: impl Into<Option<ShellCommand>>) -> Self {
        Self { evidence, cure: cure.into(), command: command.into().map(String::from) }
    }

    pub(super) fn is_guess(&self) -> bool {
        self.cure.starts_with(GUESS)
    }

    /// Returns the obstacle of a host whose `net.ipv4.ip_forward` is 0.
    pub(super) fn no_forwarding() -> Self {
        let cure = "switch forwarding on, and write the setting to a file in /etc/sysctl.d";
        Self::new("net.ipv4.ip_forward is 0".to_owned(), cure, ShellCommand::new("sysctl -w net.ipv4.ip_forward=1"))
    }

    /// Returns an obstacle that Docker removes at its start.
    pub(super) fn of_docker(evidence: String) -> Self {
        let cure = "restart Docker, which sets its bridges and rules up again, and then start the containers that have no \
                    restart policy; if daemon.json has \"iptables\": false, remove that setting first";
        Self::new(evidence, cure, ShellCommand::new("systemctl restart docker"))
    }
}

/// Returns whether an interface has the name of one of Docker's bridges.
pub(super) fn is_bridge(interface: &str) -> bool {
    interface.starts_with("br-") || interface.starts_with("docker")
}

/// Returns the start of a command in the namespace of a way.
pub(super) fn inside(way: &Way, program: &'static str) -> ShellCommand {
    match way.netns.as_str() {
        "" => ShellCommand::new(program),
        netns => ShellCommand::new("nsenter").value(format!("--net={netns}")).words(program),
    }
}

/// Returns the start of `ip` for the family of a way.
fn ip(way: &Way) -> ShellCommand {
    inside(way, if way.address.contains(':') { "ip -6" } else { "ip" })
}

fn prefix(route: &CoveringRoute) -> &str {
    if route.prefix.is_empty() { "default" } else { &route.prefix }
}

fn prefix_length(prefix: &str) -> u8 {
    prefix.parse().map_or(0, |prefix: IpNet| prefix.prefix_len())
}

fn in_main_table(way: &Way) -> impl Iterator<Item = &CoveringRoute> {
    way.routes.iter().filter(|route| route.table == 0)
}

/// Returns the route on which packets leave through an interface.
pub(super) fn route_through<'a>(way: &'a Way, interface: &str) -> Option<&'a CoveringRoute> {
    let best_main = in_main_table(way).next();
    let others = way.routes.iter().filter(|route| route.table > 0);
    best_main.into_iter().chain(others).find(|route| route.interface == interface)
}

/// Returns the command that puts the main table before all routing rules, for the address or its own subnet.
fn prefer_main_table(way: &Way) -> ShellCommand {
    let to = if way.link.is_empty() { &way.address } else { &way.subnet };
    ip(way).words("rule add to").value(to).words("lookup main")
}

fn add_subnet(way: &Way) -> ShellCommand {
    ip(way).words("route add").value(&way.subnet).option("dev", &way.link)
}

fn delete(way: &Way, route: &CoveringRoute) -> ShellCommand {
    let delete = ip(way).words("route del");
    match route.refusal.as_str() {
        "" => delete.value(prefix(route)).option("dev", &route.interface),
        refusal => delete.value(refusal).value(prefix(route)),
    }
}

/// Explains packets that leave through `taken`, and arrive nowhere. Empty: the routing refuses the packets.
pub(super) fn obstacle(way: &Way, taken: &str) -> Option<Obstacle> {
    if let Some(obstacle) = wrong_turn(way, taken) {
        return Some(obstacle);
    }
    if taken.is_empty() {
        return Some(refusal(way));
    }

    let route = route_through(way, taken)?;
    // Most addresses behind a bridge of Docker have no container, so silence there is no fault of the link.
    if is_bridge(taken) {
        return None;
    }
    dead_hop(way, route).or_else(|| suspect(way, route))
}

/// Explains packets that take `taken`, and not the interface with their subnet.
pub(super) fn wrong_turn(way: &Way, taken: &str) -> Option<Obstacle> {
    if way.is_link_down {
        return Some(link_down(way));
    }

    let route = route_through(way, taken).filter(|route| route.refusal.is_empty() && !route.own)?;
    (!way.link.is_empty() && way.link != taken).then(|| detour(way, route))
}

fn link_down(way: &Way) -> Obstacle {
    let evidence = format!("the interface {}, which has {}, is down", way.link, way.subnet);
    Obstacle::new(evidence, "set the interface up", inside(way, "ip link set").value(&way.link).words("up"))
}

fn lost_subnet(way: &Way) -> Obstacle {
    let evidence = format!("the route to {} through {} is missing", way.subnet, way.link);
    Obstacle::new(evidence, "add the route, and correct the program that has removed it", add_subnet(way))
}

fn refusal(way: &Way) -> Obstacle {
    let address = &way.address;

    match in_main_table(way).next() {
        Some(route) if !route.refusal.is_empty() => Obstacle::new(
            format!("the route \"{} {}\" refuses {address}", route.refusal, prefix(route)),
            "remove the route, and correct the program that has set it",
            delete(way, route),
        ),
        Some(route) => Obstacle::new(
            format!(
                "a routing rule refuses {address}, although the main table leads there through {}",
                route.interface
            ),
            "correct that rule (ip rule lists it), or put the main table before it",
            prefer_main_table(way),
        ),
        None if !way.link.is_empty() => lost_subnet(way),
        None => Obstacle::new(format!("no route leads to {address}"), "restore the default route", None),
    }
}

/// Explains a route that leads an address away from the interface with its subnet.
fn detour(way: &Way, route: &CoveringRoute) -> Obstacle {
    let Way { address, link, subnet, .. } = way;
    let taken = &route.interface;

    if route.table > 0 {
        return Obstacle::new(
            format!("a routing rule leads {address} to {taken} (table {}), but {subnet} is on {link}", route.table),
            "exempt the subnet from that rule, also in the program that has set it, such as a VPN",
            prefer_main_table(way),
        );
    }
    if prefix_length(&route.prefix) < prefix_length(subnet) {
        return lost_subnet(way);
    }

    let has_own_route = in_main_table(way).any(|other| other.interface == *link);
    Obstacle::new(
        format!("the route to {} through {taken} hides {subnet} of {link}", prefix(route)),
        "remove that route, also in the program that has set it, such as a VPN; or give one of both another subnet",
        if has_own_route { delete(way, route) } else { delete(way, route).and(add_subnet(way)) },
    )
}

/// Explains a route whose link or next hop is dead.
fn dead_hop(way: &Way, route: &CoveringRoute) -> Option<Obstacle> {
    let CoveringRoute { interface, gateway, .. } = route;
    let evidence = match gateway.as_str() {
        _ if route.lacks_carrier => format!("{interface} has no carrier"),
        _ if !route.is_hop_silent => return None,
        "" => format!("no machine answers for {} on {interface}", way.address),
        _ => format!("the gateway {gateway} of the route to {} does not answer on {interface}", prefix(route)),
    };

    // A network manager can give a default route to each new interface, also to the port of a container.
    let has_gateway = |other: &CoveringRoute| !other.gateway.is_empty();
    if gateway.is_empty() && route.prefix.is_empty() && route.table == 0 && in_main_table(way).any(has_gateway) {
        let evidence = format!("a default route without a gateway leads to {interface}, and {evidence}");
        let cure = "remove that route, and let the network manager ignore the interface";
        return Some(Obstacle::new(evidence, cure, delete(way, route)));
    }

    let is_optional = !gateway.is_empty() && route.table == 0 && in_main_table(way).count() > 1;
    Some(if is_optional {
        let delete = delete(way, route).option("via", gateway);
        Obstacle::new(evidence, "start that gateway, or remove the route", delete)
    } else if way.netns.is_empty() {
        Obstacle::new(evidence, "start the machine at that address, or repair the link to it", None)
    } else if route.lacks_carrier {
        Obstacle::new(evidence, "restart the container, which then gets new interfaces", None)
    } else {
        let cure = format!(
            "{GUESS}: a route of this container is wrong, or the other end ignores ARP; a restart restores the routes"
        );
        Obstacle::new(evidence, cure, None)
    })
}

/// Returns a setting that is unusual, but may be intended.
fn suspect(way: &Way, route: &CoveringRoute) -> Option<Obstacle> {
    let CoveringRoute { interface, gateway, static_mac, table, .. } = route;
    let address = &way.address;
    if route.own {
        return None;
    }

    // The daemon itself gives static entries to containers.
    if !static_mac.is_empty() && way.netns.is_empty() {
        let hop = if gateway.is_empty() { address } else { gateway };
        return Some(Obstacle::new(
            format!("a static ARP entry leads {hop} to {static_mac}"),
            format!("{GUESS}: that MAC is outdated, so remove the entry"),
            ip(way).words("neigh del").value(hop).option("dev", interface),
        ));
    }

    let unless_behind = format!("{GUESS}: if {address} is not behind {interface}");
    let usual = in_main_table(way).find(|other| other.refusal.is_empty() && other.interface != *interface);
    match usual.filter(|_| way.link.is_empty())? {
        usual if *table > 0 => Some(Obstacle::new(
            format!("a routing rule leads {address} to {interface} (table {table}), and not to {}", usual.interface),
            format!("{unless_behind}, exempt it from that rule; otherwise check that link and the server"),
            prefer_main_table(way),
        )),
        usual if usual.prefix != route.prefix => Some(Obstacle::new(
            format!("the route to {} leads {address} to {interface}, and not to {}", prefix(route), usual.interface),
            format!("{unless_behind}, remove that route; otherwise check that link and the server"),
            delete(way, route),
        )),
        _ => None,
    }
}

/// Explains packets from the address of a way that `rp_filter` refuses on `incoming`. `mode`: 1 is strict, 2 is loose.
pub(super) fn reverse_path(back: &Way, incoming: &str, mode: u32) -> Option<Obstacle> {
    let is_refused = if back.taken.is_empty() { mode > 0 } else { mode == 1 && back.taken != incoming };
    if !is_refused {
        return None;
    }

    let filter = format!("rp_filter refuses packets from {} on {incoming}", back.address);
    Some(match obstacle(back, &back.taken).filter(|cause| !cause.is_guess()) {
        Some(cause) => Obstacle { evidence: format!("{filter}, because {}", cause.evidence), ..cause },
        None => Obstacle::new(
            format!("{filter}, because the route back takes {}", back.taken),
            "correct the route back, or loosen the filter",
            inside(back, "sysctl -w").arg(format!("net/ipv4/conf/{incoming}/rp_filter=2")),
        ),
    })
}

/// Explains a host that cannot answer clients on the internet, whose packets arrive on `incoming`.
pub(super) fn no_way_out(way: &Way, incoming: &str) -> Option<Obstacle> {
    let taken = &way.taken;
    let is_default = |route: &&CoveringRoute| route.prefix.is_empty() && route.refusal.is_empty();
    let mut defaults = in_main_table(way).filter(is_default);

    if taken.is_empty() {
        let evidence = if defaults.next().is_some() { "its routing refuses them" } else { "it has no default route" };
        Some(Obstacle::new(evidence.to_owned(), "restore the default route, unless all clients are nearby", None))
    } else if taken != incoming && defaults.any(|route| route.interface == incoming) {
        let cure = format!("route the answers through {incoming}, unless the clients come through {taken}");
        Some(Obstacle::new(format!("their packets arrive on {incoming}, but its answers take {taken}"), cure, None))
    } else {
        dead_hop(way, route_through(way, taken)?)
    }
}

/// Explains a `docker_gwbridge` that receives nothing. `way`: the way to its containers.
pub(super) fn dead_gateway(way: &Way) -> Option<Obstacle> {
    if way.link.is_empty() {
        Some(Obstacle::of_docker(format!("the interface {DOCKER_GATEWAY} is missing")))
    } else if way.subnet.is_empty() {
        Some(Obstacle::of_docker(format!("{DOCKER_GATEWAY} has no IPv4 address")))
    } else {
        way.is_link_down.then(|| link_down(way))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a route from the words `PREFIX INTERFACE TABLE`. The interface `blackhole` refuses.
    fn route(words: &str) -> CoveringRoute {
        let [prefix, interface, table] = Vec::from_iter(words.split(' '))[..] else { panic!("{words}") };
        let route = CoveringRoute {
            prefix: prefix.replace("default", ""),
            table: table.parse().unwrap(),
            ..CoveringRoute::default()
        };
        match interface {
            "blackhole" => CoveringRoute { refusal: interface.into(), ..route },
            _ => CoveringRoute { interface: interface.into(), ..route },
        }
    }

    fn way(link: &str, routes: &[&str]) -> Way {
        Way {
            address: "10.1.0.2".into(),
            link: link.into(),
            subnet: "10.1.0.0/16".into(),
            routes: routes.iter().copied().map(route).collect(),
            ..Way::default()
        }
    }

    fn advice(obstacle: Option<Obstacle>) -> String {
        let Some(obstacle) = obstacle else { return String::new() };
        format!("{}{}", if obstacle.is_guess() { "? " } else { "" }, obstacle.command.unwrap_or(obstacle.cure))
    }

    #[test]
    fn only_a_way_against_the_own_subnets_is_certainly_wrong() {
        let [own, default] = ["10.1.0.0/16 lan 0", "default wan 0"];
        let to_main = "ip rule add to 10.1.0.2 lookup main";

        for (link, routes, taken, expected) in [
            ("lan", &[own, default][..], "lan", ""),
            ("", &[default], "wan", ""),
            ("", &[default, "default spare 0"], "wan", ""),
            ("lan", &["10.1.0.0/24 vpn 0", own], "vpn", "ip route del 10.1.0.0/24 dev vpn"),
            (
                "lan",
                &["10.1.0.0/16 vpn 0"],
                "vpn",
                "ip route del 10.1.0.0/16 dev vpn && ip route add 10.1.0.0/16 dev lan",
            ),
            ("lan", &[default], "wan", "ip route add 10.1.0.0/16 dev lan"),
            ("lan", &[own, "default vpn 7"], "vpn", "ip rule add to 10.1.0.0/16 lookup main"),
            ("", &[default, "default vpn 7"], "vpn", &format!("? {to_main}")),
            ("", &["10.1.0.0/24 vpn 0", default], "vpn", "? ip route del 10.1.0.0/24 dev vpn"),
            ("", &["10.1.0.0/24 blackhole 0", default], "", "ip route del blackhole 10.1.0.0/24"),
            ("", &[default, "default blackhole 7"], "", to_main),
            ("", &[], "", "restore the default route"),
            ("lan", &[], "", "ip route add 10.1.0.0/16 dev lan"),
        ] {
            assert_eq!(advice(obstacle(&way(link, routes), taken)), expected, "{routes:?}");
        }
    }

    #[test]
    fn a_route_of_the_daemon_is_no_detour() {
        let mut way = way("lan", &["10.1.0.0/16 link 9", "10.1.0.0/16 lan 0"]);
        way.routes[0].own = true;
        assert_eq!(obstacle(&way, "link"), None);
    }

    #[test]
    fn a_command_for_a_container_enters_its_namespace() {
        let way = Way { netns: "/run/c".into(), is_link_down: true, ..way("eth1", &[]) };
        assert_eq!(advice(obstacle(&way, "")), "nsenter --net=/run/c ip link set eth1 up");
    }

    #[test]
    fn only_the_strict_filter_refuses_another_way_back() {
        let back = Way { taken: "wan".into(), ..way("", &["default wan 0"]) };
        let loosen = "sysctl -w net/ipv4/conf/lan/rp_filter=2";

        for (incoming, mode, expected) in [("lan", 1, loosen), ("lan", 2, ""), ("lan", 0, ""), ("wan", 1, "")] {
            assert_eq!(advice(reverse_path(&back, incoming, mode)), expected);
        }
    }

    #[test]
    fn the_loose_filter_refuses_only_a_source_without_a_route() {
        let evidence = |mode| reverse_path(&way("", &[]), "lan", mode).map(|found| found.evidence);

        assert_eq!(evidence(0), None);
        assert_eq!(
            evidence(2).unwrap(),
            "rp_filter refuses packets from 10.1.0.2 on lan, because no route leads to 10.1.0.2"
        );
    }

    #[test]
    fn packets_take_only_the_best_route_of_the_main_table() {
        assert_eq!(route_through(&way("", &["10.1.0.0/24 vpn 0", "default wan 0"]), "wan"), None);
    }

    #[test]
    fn a_route_with_a_silent_hop_is_removed_only_if_another_one_remains() {
        let repair = "start the machine at that address, or repair the link to it";
        let [default, subnet] = ["default veth 0", "10.1.0.0/24 veth 0"];

        // Each route has its gateway. The first route is the taken one.
        for (routes, expected) in [
            (&[(default, ""), ("default wan 0", "192.0.2.1")][..], "ip route del default dev veth"),
            (&[(default, ""), ("default wan 0", "")], repair),
            (&[(default, "192.0.2.9")], repair),
            (&[(subnet, ""), ("default wan 0", "192.0.2.1")], repair),
            (
                &[(subnet, "192.0.2.9"), ("default wan 0", "192.0.2.1")],
                "ip route del 10.1.0.0/24 dev veth via 192.0.2.9",
            ),
        ] {
            let mut way = way("", &[]);
            way.routes
                .extend(routes.iter().map(|(words, hop)| CoveringRoute { gateway: (*hop).into(), ..route(words) }));
            way.routes[0].is_hop_silent = true;
            assert_eq!(advice(obstacle(&way, "veth")), expected, "{routes:?}");
        }
    }

    #[test]
    fn the_evidence_of_a_dead_hop_names_the_link_or_the_address() {
        let mut way = way("", &["default wan 0"]);
        way.routes[0].is_hop_silent = true;
        assert_eq!(obstacle(&way, "wan").unwrap().evidence, "no machine answers for 10.1.0.2 on wan");

        way.routes[0].lacks_carrier = true;
        assert_eq!(obstacle(&way, "wan").unwrap().evidence, "wan has no carrier");
    }

    #[test]
    fn the_answers_to_the_internet_need_the_default_route_on_which_its_packets_arrive() {
        for (routes, taken, expected) in [
            (&["default wan 0"][..], "wan", ""),
            (&["default vpn 0"], "vpn", ""),
            (&["default vpn 0", "default wan 0"], "vpn", "their packets arrive on wan, but its answers take vpn"),
            (&["default wan 0"], "", "its routing refuses them"),
            (&["default blackhole 0"], "", "it has no default route"),
        ] {
            let found = no_way_out(&Way { taken: taken.into(), ..way("", routes) }, "wan");
            assert_eq!(found.map(|found| found.evidence).unwrap_or_default(), expected, "{routes:?}");
        }
    }
}
