//! The setting that explains why traced probes end at a place.

use pontoon_model::id::NodeId;
use pontoon_proto::v1::{
    ArpRequest, BridgePort, CoveringRoute, NamespaceTrace, NotableRule, ProbeQuestion, RuleDrop, RuleEffect, Sighting,
    Way,
};

use super::{Connection, DB, WEB};
use crate::dataplane::gateway::DOCKER_GATEWAY;
use crate::diagnosis::trace::{Located, Loss, Stage, TracePlan, Traces, Waypoint, dropping_place, locate};

/// The hooks of a call from the container `web` through its `host` to a server outside the cluster.
const OUTWARD: &str = "web output, web postrouting, host ingress, host prerouting, host forward, host postrouting, \
    host prerouting reply, host forward reply, host postrouting reply, web prerouting reply, web input reply";
/// The hooks of a request from `web` to the container `db`, whose host is the `peer`.
const OVERLAY: &str = "web output, web postrouting, host output, host postrouting, peer prerouting, peer input, \
    db prerouting, db input";

/// Probes that have passed some hooks.
pub(super) struct Trip {
    pub(super) plan: TracePlan,
    pub(super) traces: Traces,
    /// The last hook that has seen the probes.
    end: &'static str,
}

fn place(name: &str) -> Waypoint {
    match name {
        "web" => Connection::working().waypoint(WEB),
        "db" => Connection::working().waypoint(DB),
        "host" => Waypoint::host(NodeId(1), "node1"),
        _ => Waypoint::host(NodeId(2), "node2"),
    }
}

fn call(port: &str, further: Vec<Stage>) -> TracePlan {
    TracePlan::of_connection(&place("web"), ProbeQuestion { port: port.into(), ..ProbeQuestion::default() }, further)
}

impl Trip {
    /// Lets the probes pass the hooks up to `end`. `in_tunnel`: the hosts see the probes wrapped.
    fn new(plan: TracePlan, hooks: &str, end: &'static str, in_tunnel: bool) -> Self {
        let namespaces = |container| [container, 0].map(|endpoint| NamespaceTrace { endpoint, ..Default::default() });
        let traces = [(NodeId(1), namespaces(WEB.0).into()), (NodeId(2), namespaces(DB.0).into())].into();
        let mut trip = Self { plan, traces, end };

        let hooks = Vec::from_iter(hooks.split(", "));
        for words in &hooks[..=hooks.iter().position(|hook| *hook == end).unwrap()] {
            let (name, rest) = words.split_once(' ').unwrap();
            let hook = rest.trim_end_matches(" reply");
            let reply = hook != rest;
            let interface = match (name, hook, reply) {
                ("web", "postrouting", _) => "eth1",
                ("host", "postrouting", true) => DOCKER_GATEWAY,
                (_, "postrouting", _) => "wan",
                _ => "",
            };

            trip.trace(name).sightings.push(Sighting {
                hook: hook.into(),
                reply,
                wrapped: in_tunnel && place(name).is_host(),
                entered: 2,
                passed: 2,
                source: if reply { "B" } else { "A" }.into(),
                destination: if reply { "A" } else { "B" }.into(),
                interface: interface.into(),
                ..Sighting::default()
            });
        }
        trip
    }

    pub(super) fn outward(end: &'static str) -> Self {
        Self::new(call("80/tcp", vec![Stage::plain([place("host")])]), OUTWARD, end, false)
    }

    fn overlay(end: &'static str) -> Self {
        Self::overlay_to("80/tcp", end)
    }

    /// An empty port means pings.
    fn overlay_to(port: &str, end: &'static str) -> Self {
        let stages = vec![Stage::wrapped(place("host")), Stage::wrapped(place("peer")), Stage::plain([place("db")])];
        Self::new(call(port, stages), OVERLAY, end, true)
    }

    fn trace(&mut self, name: &str) -> &mut NamespaceTrace {
        let place = place(name);
        self.traces.get_mut(&place.node).unwrap().iter_mut().find(|own| own.endpoint == place.endpoint()).unwrap()
    }

    /// Changes the trace of a namespace.
    pub(super) fn at(mut self, name: &str, change: impl FnOnce(&mut NamespaceTrace)) -> Self {
        change(self.trace(name));
        self
    }

    /// Changes the last sighting of the probes.
    fn last(self, change: impl FnOnce(&mut Sighting)) -> Self {
        let (name, _) = self.end.split_once(' ').unwrap();
        self.at(name, |trace| change(trace.sightings.last_mut().unwrap()))
    }

    fn with_port(self, port: BridgePort) -> Self {
        let port = BridgePort { interface: "eth1".into(), name: "veth".into(), bridge: DOCKER_GATEWAY.into(), ..port };
        self.at("web", |web| web.ports.push(port))
    }

    fn with_rule(self, name: &str, effect: RuleEffect) -> Self {
        let rule = NotableRule { effect: effect.into(), chain: "ip t c".into(), ..NotableRule::default() };
        self.at(name, |trace| trace.rules.push(rule))
    }

    fn with_counter(self, name: &str, counter: &str) -> Self {
        self.at(name, |trace| trace.risen_counters.push(counter.into()))
    }

    #[track_caller]
    fn loss(&self) -> Loss {
        match locate(&self.plan, &self.traces) {
            Located::Lost(mut losses) => losses.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Asserts that the loss has a cause with this text, or no cause.
    #[track_caller]
    fn blames(&self, expected: Option<&str>) {
        let Loss { evidence, .. } = self.loss();
        let is_right = match evidence.split_once("; on ") {
            Some((_, cause)) => expected.is_some_and(|text| cause.contains(text)),
            None => expected.is_none(),
        };
        assert!(is_right, "{}: {evidence}, instead of {expected:?}", self.end);
    }
}

/// Returns the way to the server `B` on one route.
fn way_through(interface: &str, route: CoveringRoute) -> Option<Way> {
    let routes = vec![CoveringRoute { interface: interface.into(), ..route }];
    Some(Way { address: "B".into(), taken: interface.into(), routes, ..Way::default() })
}

fn way_back(taken: &str, link: &str) -> Option<Way> {
    Some(Way { address: "A".into(), taken: taken.into(), link: link.into(), ..Way::default() })
}

fn way_with_link_down() -> Option<Way> {
    Some(Way { address: "B".into(), link: "lan".into(), is_link_down: true, ..Way::default() })
}

#[test]
fn a_missing_gateway_bridge_explains_only_a_gap_between_a_container_and_its_own_host() {
    let hooks = "web output, web postrouting, peer prerouting, peer input, peer output reply, peer postrouting reply";
    let from_other_host =
        Trip::new(call("80/tcp", vec![Stage::plain([place("peer")])]), hooks, "peer postrouting reply", false);

    for (trip, is_blamed) in [
        (Trip::outward("web postrouting"), true),
        (Trip::outward("host ingress"), true),
        (Trip::outward("host postrouting reply"), true),
        (Trip::outward("host postrouting"), false),
        (Trip::overlay("web postrouting"), false),
        (Trip::overlay("peer input"), false),
        (from_other_host, false),
    ] {
        let lose_bridge = |host: &mut NamespaceTrace| host.docker_gateway = Some(Way::default());
        trip.at("host", lose_bridge).at("peer", lose_bridge).blames(is_blamed.then_some("docker_gwbridge is missing"));
    }
}

#[test]
fn the_way_to_a_destination_that_a_foreign_rule_has_set_explains_nothing() {
    for (translator, is_blamed) in
        [("", true), ("ip nat DOCKER", true), ("ip docker-bridges nat", true), ("ip nat PREROUTING", false)]
    {
        let trip = Trip::outward("host postrouting").last(|seen| seen.way_on = way_with_link_down());
        trip.at("host", |host| host.translator = translator.into()).blames(is_blamed.then_some("the interface lan"));
    }
}

#[test]
fn probes_lack_nat_if_they_leave_the_host_with_a_source_on_the_gateway_bridge() {
    let leaving = |trip: Trip, interface: &str, own: bool, back: Option<Way>| {
        trip.last(|seen| {
            seen.interface = interface.into();
            seen.way_on = way_through(interface, CoveringRoute { own, ..CoveringRoute::default() });
            seen.way_back = back;
        })
    };
    let outward = || Trip::outward("host postrouting");
    let on_bridge = || way_back(DOCKER_GATEWAY, DOCKER_GATEWAY);

    let untranslated = leaving(outward(), "wan", false, on_bridge());
    untranslated.blames(Some("no NAT rule translates their source A"));
    untranslated.with_rule("host", RuleEffect::SkipsNat).blames(Some("chain ip t c keeps the packets from NAT"));

    leaving(outward(), "wan", true, on_bridge()).blames(None);
    leaving(outward(), "docker0", false, on_bridge()).blames(None);
    leaving(outward(), "wan", false, way_back("lan", "lan")).blames(None);
    leaving(outward(), "wan", false, way_back("lo", DOCKER_GATEWAY)).blames(None);
    leaving(Trip::overlay("host postrouting"), "wan", false, on_bridge()).blames(None);
}

#[test]
fn probes_that_leave_the_cluster_need_a_source_that_the_host_has() {
    for (trip, source, taken, is_blamed) in [
        (Trip::outward("host postrouting"), "X", "wan", true),
        (Trip::outward("host postrouting"), "X", "lo", false),
        (Trip::outward("host postrouting"), "A", "wan", false),
        (Trip::overlay("host postrouting"), "X", "wan", false),
    ] {
        let trip = trip.last(|seen| seen.source = source.into()).last(|seen| seen.way_back = way_back(taken, ""));
        trip.blames(is_blamed.then_some("a NAT rule has set the source X"));
    }
}

#[test]
fn a_port_explains_only_a_gap_between_the_container_and_the_ip_stack_of_its_host() {
    let in_tunnel = Sighting {
        hook: "postrouting".into(),
        reply: true,
        wrapped: true,
        interface: "wan".into(),
        ..Default::default()
    };

    for (end, is_blamed) in [
        ("web postrouting", true),
        ("host ingress", true),
        ("host postrouting reply", true),
        ("host prerouting", false),
    ] {
        let trip = Trip::outward(end).with_port(BridgePort { is_down: true, ..BridgePort::default() });
        let trip = trip.at("host", |host| host.sightings.push(in_tunnel.clone()));
        trip.blames(is_blamed.then_some("the port veth of container web on node1 is down"));
    }
}

#[test]
fn a_static_arp_entry_is_wrong_unless_it_has_the_mac_of_the_bridge() {
    for (static_mac, is_blamed) in [("02:99", true), ("02:42", false), ("", false)] {
        let route = CoveringRoute { static_mac: static_mac.into(), own: true, ..CoveringRoute::default() };
        let trip = Trip::outward("web postrouting").last(|seen| seen.way_on = way_through("eth1", route));

        let trip = trip.with_port(BridgePort { bridge_mac: "02:42".into(), ..BridgePort::default() });
        trip.blames(is_blamed.then_some("a static ARP entry leads B to 02:99, and not to 02:42"));
    }
}

#[test]
fn a_rule_is_not_blamed_for_probes_that_went_astray_before_it() {
    let dropped = |interface: &str, destination: &str| {
        let drop = RuleDrop { interface: interface.into(), destination: destination.into(), ..RuleDrop::default() };
        let trip = Trip::outward("host forward").last(|seen| seen.way_on = way_with_link_down());
        trip.at("host", |host| host.drops.push(drop))
    };

    dropped("wan", "B").blames(Some("the interface lan"));
    dropped("wan", "C").blames(None);
    dropped("", "B").blames(None);

    let astray = dropped("", "B").with_port(BridgePort { has_left: true, ..BridgePort::default() });
    astray.blames(Some("has left its bridge"));
}

#[test]
fn the_routing_of_a_host_is_explained_by_its_settings() {
    let routed = |change: fn(&mut Sighting)| Trip::outward("host prerouting").last(change);

    for (forwards_nothing, cause) in [(true, "net.ipv4.ip_forward is 0"), (false, "forwarding is off on")] {
        let trip = routed(|seen| seen.forwarding_off = true);
        trip.last(|seen| seen.way_on = Some(Way { forwards_nothing, ..Way::default() })).blames(Some(cause));
    }

    let filtered = routed(|seen| seen.reverse_path_filter = 1).last(|seen| seen.way_back = way_back("vpn", ""));
    filtered.blames(Some("rp_filter refuses packets from A"));
    Trip::outward("host prerouting").with_counter("host", "InHdrErrors").blames(Some("an expired TTL"));
}

#[test]
fn only_the_server_needs_a_route_back() {
    for (end, is_blamed) in [("db input", true), ("peer input", false)] {
        let trip = Trip::overlay(end).last(|seen| seen.way_back = way_back("", ""));
        trip.blames(is_blamed.then_some("no route leads to A"));
    }
}

#[test]
fn a_silent_server_is_explained_by_the_setting_for_the_kind_of_the_probes() {
    for (port, cause) in [("", "icmp_echo_ignore_all"), ("80/tcp", "ListenOverflows")] {
        let trip = Trip::overlay_to(port, "db input").with_counter("db", "ListenOverflows");
        trip.at("db", |db| db.ignores_pings = true).blames(Some(cause));
    }
}

#[test]
fn a_notable_rule_explains_only_the_gap_that_its_effect_can_cause() {
    let within_hook = || Trip::overlay("peer input").last(|seen| seen.passed = 0);
    within_hook().with_rule("peer", RuleEffect::Queues).blames(Some("gives the packets to a program"));
    within_hook().with_rule("peer", RuleEffect::SkipsNat).blames(None);

    Trip::overlay("peer input").with_rule("peer", RuleEffect::SkipsNat).blames(Some("keeps the packets from NAT"));
}

#[test]
fn a_filter_of_tc_explains_only_a_gap_on_a_link() {
    for (trip, filtered, is_blamed) in [
        (Trip::outward("host postrouting"), "host", true),
        (Trip::outward("web postrouting"), "host", true),
        (Trip::overlay("peer input"), "db", true),
        (Trip::overlay("peer prerouting"), "peer", false),
    ] {
        let trip = trip.at(filtered, |trace| trace.filtered_interfaces.push("wan".into()));
        trip.blames(is_blamed.then_some("a filter of tc on wan"));
    }

    // The next host has no filter, so only the sender's counts.
    let trip = Trip::overlay("host postrouting").at("host", |host| host.filtered_interfaces.push("wan".into()));
    trip.blames(Some("host node1, a filter of tc on wan"));
}

#[test]
fn refused_arp_requests_explain_only_missing_answers_from_outside() {
    let request = ArpRequest { incoming: "wan".into(), reverse_path_filter: 1, way_back: way_back("vpn", "") };

    for (trip, is_blamed) in [(Trip::outward("host postrouting"), true), (Trip::overlay("host postrouting"), false)] {
        let trip = trip.at("host", |host| host.arp_requests.push(request.clone()));
        trip.blames(is_blamed.then_some("the ARP requests for the answers get no reply: rp_filter"));
    }
}

#[test]
fn a_queue_that_has_held_packets_back_is_blamed_although_all_probes_pass() {
    let place_of = |trip: Trip| dropping_place(&trip.plan, &trip.traces).map(|loss| loss.command.unwrap().line);
    let queued = |trip: Trip| {
        trip.last(|seen| seen.limiting_queue = "tbf".into()).last(|seen| seen.way_on = Some(Way::default()))
    };
    let at_port = BridgePort { limiting_queue: "tbf".into(), ..BridgePort::default() };

    assert_eq!(place_of(Trip::outward("web input reply").with_port(at_port)).unwrap(), "tc qdisc del dev veth root");
    assert_eq!(place_of(queued(Trip::outward("host postrouting"))).unwrap(), "tc qdisc del dev wan root");
    assert_eq!(place_of(queued(Trip::outward("host forward"))), None);
}

#[test]
fn a_refusal_is_blamed_on_a_foreign_rule_that_has_changed_the_destination() {
    let located = |is_refused, translator: &str| {
        let trip = Trip::outward("web input reply").at("host", |host| host.translator = translator.into());
        locate(&trip.plan.refused(is_refused), &trip.traces)
    };
    assert_eq!(located(false, "ip nat PREROUTING"), Located::Passed);
    assert_eq!(located(true, "ip nat DOCKER"), Located::Passed);

    let Located::Lost(losses) = located(true, "ip nat PREROUTING") else { panic!("the rule is not blamed") };
    assert_eq!(losses[0].evidence, "chain ip nat PREROUTING of host node1 leads the probes to B");
}

#[test]
fn the_wide_opening_is_for_another_daemon_and_for_the_port_of_all_clients() {
    for (is_to_daemon, is_for_everyone, rule, wide, expected) in [
        (true, false, "drop", "all", "all"),
        (true, false, "tcp dport 7300 drop", "all", "narrow"),
        (true, false, "drop", "", "narrow"),
        (false, false, "drop", "dport 80", "narrow"),
        (false, true, "drop", "dport 80", "dport 80"),
        (false, true, "drop", "all", "narrow"),
    ] {
        let drop =
            RuleDrop { rule: rule.into(), opening: "narrow".into(), wide_opening: wide.into(), ..Default::default() };
        let mut trip = Trip::outward("host forward").at("host", |host| host.drops.push(drop));
        trip.plan = trip.plan.calling_daemon(is_to_daemon);
        trip.plan.is_for_everyone = is_for_everyone;

        assert_eq!(trip.loss().command.unwrap().line, expected, "{is_to_daemon} {is_for_everyone} {rule} {wide}");
    }
}

#[test]
fn the_cure_explains_the_called_port_only_if_the_command_uses_it() {
    for opening in ["--ctorigdstport 8080", "--dport 80"] {
        let drop = RuleDrop { opening: opening.into(), ..RuleDrop::default() };
        let Loss { cure, .. } = Trip::outward("host forward").at("host", |host| host.drops.push(drop)).loss();
        assert_eq!(cure.contains("behind NAT"), opening.contains("ctorigdstport"), "{cure}");
    }
}

#[test]
fn only_a_tunnel_that_ends_between_the_hosts_has_a_closed_port_on_the_way() {
    for (end, is_closed) in [("host postrouting", true), ("peer prerouting", false)] {
        let plan = TracePlan::of_tunnel(&Connection::working().state, [NodeId(1), NodeId(2)], false).unwrap();
        let Loss { cure, .. } = Trip::new(plan, OVERLAY, end, true).loss();
        assert_eq!(cure.contains("4789/udp does not pass"), is_closed, "{cure}");
    }
}
