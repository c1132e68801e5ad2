//! The setting that stops probes behind their last sighting.

use pontoon_proto::v1::{NamespaceTrace, RuleDrop, Sighting};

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
