//! The setting that stops probes behind their last sighting.

use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{ArpRequest, BridgePort, NamespaceTrace, NotableRule, RuleDrop, RuleEffect, Sighting};

use super::Hook;
use crate::dataplane::gateway::{DOCKER_GATEWAY, enable_forwarding};
use crate::diagnosis::way::{self, GUESS, Obstacle};

/// Explains probes that have passed a hook, and no further one. `is_unanswered`: the probes have reached their server.
pub(super) fn behind(hook: Hook, sighting: &Sighting, is_unanswered: bool, is_host: bool) -> Option<Obstacle> {
    let Sighting { way_on, way_back, incoming, .. } = sighting;

    match hook {
        Hook::Prerouting if sighting.forwarding_off && is_host => Some(match way_on {
            Some(way) if way.forwards_nothing => Obstacle::no_forwarding(),
            _ => Obstacle::new(
                format!("forwarding is off on {incoming}"),
                "switch forwarding on, also in the settings of the program that manages the interface",
                enable_forwarding(incoming),
            ),
        }),
        // The kernel's lookup also fails for a source that the filter refuses, so the filter comes first.
        Hook::Prerouting => way::reverse_path(way_back.as_ref()?, incoming, sighting.reverse_path_filter)
            .or_else(|| way::obstacle(way_on.as_ref().filter(|way| way.taken.is_empty())?, "")),
        Hook::Input if is_unanswered => way::obstacle(way_back.as_ref().filter(|way| way.taken.is_empty())?, ""),
        Hook::Postrouting => way::obstacle(way_on.as_ref()?, &sighting.interface),
        _ => None,
    }
}

/// Explains a drop of packets that the routing has sent the wrong way. An accepting rule would not bring them back.
pub(super) fn before_drop(trace: &NamespaceTrace, drop: &RuleDrop) -> Option<Obstacle> {
    let mut ways = trace.sightings.iter().filter_map(|sighting| sighting.way_on.as_ref());
    way::wrong_turn(ways.find(|way| way.address == drop.destination && !drop.interface.is_empty())?, &drop.interface)
}

/// Explains probes that leave through an interface whose queue has held packets back.
pub(super) fn in_queue(hook: Hook, sighting: &Sighting) -> Option<Obstacle> {
    let Sighting { limiting_queue: queue, interface, way_on, .. } = sighting;
    let way = way_on.as_ref().filter(|_| hook == Hook::Postrouting && !queue.is_empty())?;

    let remove = way::inside(way, "tc qdisc del").option("dev", interface).words("root");
    let evidence = format!("the queue {queue} of {interface} delays or drops packets");
    Some(Obstacle::new(evidence, "raise its limit, or remove the queue", remove))
}

/// Explains probes that leave a host for another machine with their source on `docker_gwbridge`.
pub(super) fn without_nat(sighting: &Sighting) -> Option<Obstacle> {
    let Sighting { way_on, way_back, interface, source, .. } = sighting;
    let route = way::route_through(way_on.as_ref()?, interface)?;
    let back = way_back.as_ref()?;
    let leaves_host = !route.own && !way::is_bridge(interface);

    (leaves_host && back.link == DOCKER_GATEWAY && back.taken != "lo")
        .then(|| Obstacle::of_docker(format!("no NAT rule translates their source {source} of {DOCKER_GATEWAY}")))
}

/// Explains probes that a host has given the source of another machine. `original`: their source at the client.
pub(super) fn with_foreign_source(sighting: &Sighting, original: &str) -> Option<Obstacle> {
    let Sighting { way_back, source, .. } = sighting;
    let back = way_back.as_ref().filter(|_| source != original)?;

    (back.taken != "lo" && back.link != DOCKER_GATEWAY).then(|| {
        let evidence = format!("a NAT rule has set the source {source}, which this host does not have");
        Obstacle::new(evidence, format!("{GUESS}: no answer returns to that address, so correct the rule"), None)
    })
}

/// Returns the obstacle of a rule with an effect, which the probes have matched. `does`: the effect in words.
fn of_rule(trace: &NamespaceTrace, effect: RuleEffect, does: &str, cure: &str) -> Option<Obstacle> {
    let NotableRule { chain, rule, handle, .. } = trace.rules.iter().find(|rule| rule.effect() == effect)?;
    let delete = ShellCommand::new("nft delete rule").args(chain.split(' ')).option("handle", handle);

    Some(Obstacle::new(format!("chain {chain} {does} ({rule})"), cure, delete))
}

/// Explains packets that a rule has kept from NAT.
pub(super) fn skipped_nat(trace: &NamespaceTrace) -> Option<Obstacle> {
    let cure = "exempt the containers from that rule, or remove it, also in the firewall's files";
    of_rule(trace, RuleEffect::SkipsNat, "keeps the packets from NAT", cure)
}

/// Returns the first of some counters that has risen during the trace. Each row has a name, a meaning and a cure.
fn counted(trace: &NamespaceTrace, counters: &[[&str; 3]]) -> Option<Obstacle> {
    let [name, meaning, cure] =
        counters.iter().find(|[name, ..]| trace.risen_counters.iter().any(|own| own == name))?;
    Some(Obstacle::new(format!("the kernel has counted {meaning} ({name})"), *cure, None))
}

/// Explains probes that enter a hook, and do not leave it.
pub(super) fn within_hook(trace: &NamespaceTrace) -> Option<Obstacle> {
    let cure = "start the program that reads the queue, or remove the rule";
    let full = [
        "ConntrackDrop",
        "packets for which connection tracking has no room",
        "raise net.netfilter.nf_conntrack_max on the host",
    ];

    of_rule(trace, RuleEffect::Queues, "gives the packets to a program", cure).or_else(|| counted(trace, &[full]))
}

/// Explains probes that end behind a hook, by the kernel's own counters and by the rules that have changed the probes.
pub(super) fn by_kernel(trace: &NamespaceTrace, hook: Hook, is_unanswered: bool, is_ping: bool) -> Option<Obstacle> {
    let ipsec = "correct the policy of IPsec (ip xfrm policy lists it), or start its tunnel";
    let of_ipsec = ["XfrmInTmplMismatch", "XfrmInPolBlock", "XfrmOutPolBlock", "XfrmOutNoStates"]
        .map(|name| [name, "packets that a policy of IPsec refuses", ipsec]);

    let found = match hook {
        Hook::Input if is_unanswered && is_ping => trace.ignores_pings.then(|| {
            let evidence = "the sysctl icmp_echo_ignore_all keeps the kernel from answering pings".to_owned();
            Obstacle::new(evidence, "ask for TO:PORT, or remove that setting", None)
        }),
        Hook::Input if is_unanswered => {
            let cure = "the server hangs or is overloaded: read its log, and restart it or raise its backlog";
            counted(trace, &[["ListenOverflows", "connections for which the listener's queue has no room", cure]])
        }
        Hook::Input => skipped_nat(trace),
        Hook::Prerouting | Hook::Output => {
            let ttl = "raise net.ipv4.ip_default_ttl at the sender, or remove the rule that lowers the TTL";
            let mark = format!("{GUESS}: a routing rule refuses that mark (ip rule lists it), so correct one of both");
            counted(trace, &[["InHdrErrors", "packets with an expired TTL or a damaged header", ttl]])
                .or_else(|| of_rule(trace, RuleEffect::Marks, "marks the packets", &mark))
        }
        _ => None,
    };
    found.or_else(|| counted(trace, &of_ipsec))
}

/// Explains packets that do not cross the veth pair between a container and its host.
pub(super) fn at_port(port: &BridgePort, container: &str) -> Option<Obstacle> {
    let BridgePort { interface, name, bridge, limiting_queue: queue, .. } = port;
    let subject = format!("the port {name} of {container}");
    let set = ShellCommand::new("ip link set").value(name);

    Some(if port.is_interface_down {
        let cure = "restart the container, which restores its interfaces and routes";
        Obstacle::new(format!("the interface {interface} of {container} is down"), cure, None)
    } else if port.has_left {
        let cure = "put the port back, and keep the network's manager from Docker's interfaces";
        Obstacle::new(format!("{subject} has left its bridge {bridge}"), cure, set.option("master", bridge).words("up"))
    } else if port.is_down {
        Obstacle::new(format!("{subject} is down"), "set the port up", set.words("up"))
    } else if !queue.is_empty() {
        let remove = ShellCommand::new("tc qdisc del").option("dev", name).words("root");
        let evidence = format!("the queue {queue} of {subject} delays or drops packets");
        Obstacle::new(evidence, "raise its limit, or remove the queue", remove)
    } else {
        port.is_filtered.then(|| filter_of(name))?
    })
}

/// Explains probes that a static ARP entry leads past the other end of a port. `mac`: the MAC of that end.
pub(super) fn past_port(sighting: &Sighting, mac: &str) -> Option<Obstacle> {
    let way = sighting.way_on.as_ref()?;
    let route = way::route_through(way, &sighting.interface)?;
    if route.static_mac.is_empty() || route.static_mac == mac {
        return None;
    }

    let hop = if route.gateway.is_empty() { &way.address } else { &route.gateway };
    let evidence = format!("a static ARP entry leads {hop} to {}, and not to {mac}", route.static_mac);
    let delete = way::inside(way, "ip neigh del").value(hop).option("dev", &route.interface);
    Some(Obstacle::new(evidence, "remove the entry, and correct the program that has set it", delete))
}

/// Returns the obstacle of an interface whose filters have dropped packets. The daemon's own filters may be among them,
/// so no command removes all.
pub(super) fn filter_of(interface: &str) -> Obstacle {
    let show = ShellCommand::new("tc -s filter show").option("dev", interface);
    let cure = format!("remove or correct that filter; {show} lists the filters, with ingress or egress behind it");
    Obstacle::new(format!("a filter of tc on {interface} has dropped packets during the trace"), cure, None)
}

/// Explains answers that a router cannot deliver, because `rp_filter` refuses each of its ARP requests.
pub(super) fn refused_arp(trace: &NamespaceTrace) -> Option<Obstacle> {
    let refusal = |ArpRequest { incoming, reverse_path_filter, way_back }: &ArpRequest| {
        way::reverse_path(way_back.as_ref()?, incoming, *reverse_path_filter)
    };
    let refusals: Option<Vec<Obstacle>> = trace.arp_requests.iter().map(refusal).collect();

    let first = refusals?.into_iter().next()?;
    Some(Obstacle { evidence: format!("the ARP requests for the answers get no reply: {}", first.evidence), ..first })
}
