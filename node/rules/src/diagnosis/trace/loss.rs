//! The place at which traced probes end.

use std::collections::BTreeMap;

use pontoon_model::id::NodeId;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{CureCommand, NamespaceTrace, RuleDrop, Sighting};

use super::{Hook, Stage, TracePlan, Waypoint, cause};
use crate::containers::labels::keys::GUEST_BRIDGES_LABEL;
use crate::dataplane::gateway::DOCKER_GATEWAY;
use crate::diagnosis::way::{self, GUESS, Obstacle, SERVER_DOWN, is_bridge};

/// Words in the cure that opens all ports between two hosts.
pub(crate) const ALL_PORTS: &str = "accept all packets of the other host";

/// Results of a trace, for each node that has answered.
pub type Traces = BTreeMap<NodeId, Vec<NamespaceTrace>>;

/// A place that loses probes.
#[derive(Debug, Clone, PartialEq)]
pub struct Loss {
    /// What the trace has seen.
    pub evidence: String,
    /// Remedy. A cause that the trace has not seen begins with "a guess".
    pub cure: String,
    /// Command of the remedy.
    pub command: Option<CureCommand>,
}

impl Loss {
    /// Returns the loss at an obstacle of a waypoint. `fate`: the observation of the trace.
    fn at(waypoint: &Waypoint, fate: &str, Obstacle { evidence, cure, command }: Obstacle) -> Self {
        let command = command.map(|line| CureCommand { node_name: waypoint.node_name.clone(), line });
        Self { evidence: format!("{fate}; on {}, {evidence}", waypoint.name), cure, command }
    }
}

/// Meaning of a trace.
#[derive(Debug, Clone, PartialEq)]
pub enum Located {
    /// Probes end at these places.
    Lost(Vec<Loss>),
    /// The probes pass each stage.
    Passed,
    /// A host could not trace, or has seen no probe.
    Unknown,
}

/// Finds the rules that drop the probes, or else the last place that has seen them.
pub fn locate(plan: &TracePlan, traces: &Traces) -> Located {
    let mut losses = Vec::new();
    let mut is_complete = true;

    for leg in &plan.legs {
        // Behind a stage without a trace, missing probes prove nothing.
        let stages: Vec<Vec<Point<'_>>> = leg.iter().map_while(|stage| points(traces, stage)).collect();
        let points = stages.concat();

        is_complete &= stages.len() == leg.len() && points.iter().all(|point| point.packets > 0);
        let by_rule = by_rule(plan, traces, leg).map(|loss| at_first_port(traces, &points).unwrap_or(loss));
        losses.extend(by_rule.or_else(|| by_counts(plan, traces, &points)));
    }

    if losses.is_empty() && plan.is_refused {
        losses.extend(redirection(plan, traces));
    }

    if !losses.is_empty() {
        Located::Lost(losses)
    } else if is_complete {
        Located::Passed
    } else {
        Located::Unknown
    }
}

/// Returns the fault at the client's port that sends the probes astray. A rule then drops them only as a consequence.
fn at_first_port(traces: &Traces, points: &[Point<'_>]) -> Option<Loss> {
    let first = points.first()?;
    let mut at_client = points.iter().take_while(|point| point.stage == first.stage).filter_map(|point| point.seen);
    let Seen { waypoint, sighting, .. } = at_client.find(|seen| seen.hook == Hook::Postrouting)?;
    let port = trace_of(traces, waypoint)?.ports.iter().find(|port| port.interface == sighting.interface)?;

    let fate = "the probes go astray, and are dropped";
    if port.has_left {
        return Some(Loss::at(&waypoint.its_host(), fate, cause::at_port(port, &waypoint.name)?));
    }
    Some(Loss::at(waypoint, fate, cause::past_port(sighting, &port.bridge_mac)?))
}

/// Returns the rule or the queue that has dropped some of the probes, whatever their counts are.
pub(crate) fn dropping_place(plan: &TracePlan, traces: &Traces) -> Option<Loss> {
    let in_queue = |waypoint: &Waypoint| {
        let trace = trace_of(traces, waypoint)?;
        let mut ports = trace.ports.iter().filter(|port| !port.limiting_queue.is_empty());
        let at_port = ports.find_map(|port| Some((waypoint.its_host(), cause::at_port(port, &waypoint.name)?)));
        let own = trace.sightings.iter().find_map(|seen| cause::in_queue(Hook::named(&seen.hook)?, seen));

        let (place, obstacle) = own.map(|obstacle| (waypoint.clone(), obstacle)).or(at_port)?;
        Some(Loss::at(&place, "a queue holds them back", obstacle))
    };

    by_rule(plan, traces, &[]).or_else(|| plan.waypoints().find_map(in_queue))
}

/// Returns whether a rule that is not Docker's has set the destination. Docker's rules lead to the right server.
pub(crate) fn is_foreign(translator: &str) -> bool {
    !translator.is_empty() && !translator.contains("DOCKER") && !translator.contains(" docker-")
}

/// Returns the NAT rule that has led refused probes to another server.
fn redirection(plan: &TracePlan, traces: &Traces) -> Option<Loss> {
    plan.waypoints().find_map(|waypoint| {
        let NamespaceTrace { translator, sightings, .. } = trace_of(traces, waypoint)?;
        let destination = &sightings.iter().rfind(|sighting| is_foreign(translator) && !sighting.reply)?.destination;

        Some(Loss {
            evidence: format!("chain {translator} of {} leads the probes to {destination}", waypoint.name),
            cure: "start the program behind that NAT rule, or remove the rule".to_owned(),
            command: None,
        })
    })
}

fn trace_of<'a>(traces: &'a Traces, waypoint: &Waypoint) -> Option<&'a NamespaceTrace> {
    traces.get(&waypoint.node)?.iter().find(|trace| trace.endpoint == waypoint.endpoint())
}

/// Returns the word for the packets in one direction. In a tunnel, both hosts send probes.
fn noun(plan: &TracePlan, is_reply: bool) -> &'static str {
    if is_reply && !plan.is_of_tunnel() { "the answers" } else { "the probes" }
}

/// Returns the rule with the most drops. A host counts also if only its containers are on the leg.
fn by_rule(plan: &TracePlan, traces: &Traces, leg: &[Stage]) -> Option<Loss> {
    let is_on_leg = |drop: &&RuleDrop| !plan.is_of_tunnel() || leg.iter().any(|stage| stage.is_reply == drop.reply);
    let waypoints: Vec<Waypoint> =
        plan.waypoints().flat_map(|waypoint| [waypoint.clone(), waypoint.its_host()]).collect();
    let drops = waypoints.iter().flat_map(|waypoint| {
        let drops = trace_of(traces, waypoint).into_iter().flat_map(|trace| &trace.drops);
        drops.filter(is_on_leg).map(move |drop| (waypoint, drop))
    });
    // A certain drop outranks a guess. On a tie, a request outranks an answer.
    let (waypoint, drop) = drops.max_by_key(|(_, drop)| (!drop.guessed, drop.packets, !drop.reply))?;

    let RuleDrop { chain, rule, .. } = drop;
    let packets = noun(plan, drop.reply);
    let evidence = if drop.guessed {
        format!("{packets} end in {}, probably in chain {chain}", waypoint.name)
    } else {
        format!("chain {chain} of {} drops {packets} ({rule})", waypoint.name)
    };
    if let Some(obstacle) = cause::before_drop(trace_of(traces, waypoint)?, drop) {
        return Some(Loss::at(
            waypoint,
            &format!("{packets} take {}, and are dropped there", drop.interface),
            obstacle,
        ));
    }
    if waypoint.container.is_none()
        && let Some(bridge) = protected_bridge(drop)
    {
        return Some(isolation(evidence, drop, bridge, &trace_of(traces, waypoint)?.translator));
    }

    if drop.own && rule.contains("@opened4") {
        return Some(Loss::at(waypoint, &evidence, Obstacle::no_forwarding()));
    }

    // A rule without a port also drops the packets of the tunnel.
    let opens_all = plan.is_to_daemon && !drop.wide_opening.is_empty() && !rule.contains("port ");
    let (cure, line) = if opens_all {
        (
            format!("change that rule, or {ALL_PORTS} before it; keep the change in the firewall's files"),
            &drop.wide_opening,
        )
    } else if plan.is_for_everyone && drop.wide_opening.contains("port") {
        // Only for an incoming request, the wide command names a port.
        (format!("{}; the command opens the port to all clients", cure_of_drop(waypoint, drop)), &drop.wide_opening)
    } else {
        (cure_of_drop(waypoint, drop), &drop.opening)
    };

    let command = (!line.is_empty()).then(|| CureCommand { node_name: waypoint.node_name.clone(), line: line.clone() });
    Some(Loss { evidence, cure, command })
}

/// Returns the remedy for a dropping rule.
fn cure_of_drop(waypoint: &Waypoint, drop: &RuleDrop) -> String {
    let RuleDrop { chain, rule, .. } = drop;

    match waypoint.container {
        _ if drop.own && (rule.contains("fib saddr") || chain.ends_with(" side_paths")) => {
            format!(
                "let {} route the sender's address through the interface on which its packets arrive",
                waypoint.node_name
            )
        }
        _ if drop.own && rule.contains("@inside") => {
            let label = format!("{GUEST_BRIDGES_LABEL}=BRIDGE");
            let open = ShellCommand::new("pontoon node label").arg(&waypoint.node_name).arg(label);
            format!("Pontoon keeps the guests of a bridge from the cluster; if they are nodes, run {open}")
        }
        _ if drop.own && chain.contains(".egress ") => format!(
            "this rule is Pontoon's, and applies the egress rules; {GUESS}, if a rule allows the call: a rule of the host \
             sets the packet's priority after mangle, so move that rule; also see pontoon status"
        ),
        _ if drop.own => format!("this rule is Pontoon's: pontoon status on {} shows its view", waypoint.node_name),
        Some(_) => "correct the container's own firewall, or accept the packets until its next start".to_owned(),
        None if drop.opening.contains("--ctorigdstport") => {
            "change that rule, or accept the packets before it; behind NAT, --dport means the container's port, and \
             --ctorigdstport the called port; keep the change in the firewall's files"
                .to_owned()
        }
        None => "change that rule, or accept the packets before it; keep the change in the firewall's files".to_owned(),
    }
}

/// Returns the bridge, if the rule is Docker's protection of one. An accept there would only hide a wrong destination.
fn protected_bridge(RuleDrop { chain, rule, interface, .. }: &RuleDrop) -> Option<&str> {
    // Since version 28, a rule before the routing keeps other interfaces from a container's own address.
    if chain.contains("raw") && chain.ends_with("PREROUTING") {
        let (_, from_name) = rule.split_once("iifname != \"")?;
        return from_name.split('"').next().filter(|name| is_bridge(name));
    }

    let is_of_docker = chain.contains(" filter DOCKER") || chain.contains(" docker-bridges ");
    (is_of_docker && !chain.ends_with(" DOCKER-USER")).then_some(interface)
}

/// Returns the loss at Docker's protection of a bridge. `translator`: the chain that has set the destination, if any.
fn isolation(evidence: String, drop: &RuleDrop, interface: &str, translator: &str) -> Loss {
    let RuleDrop { destination, chain, rule, .. } = drop;
    let is_unpublished = !chain.contains("raw") && rule.contains("iifname != ");
    let is_between_neighbours = interface == DOCKER_GATEWAY && !is_unpublished;

    let evidence = format!("{evidence}, on their way to {destination} through {interface}{}", translated(translator));
    let cure = match translator {
        "" => hidden_by(interface),
        _ if is_between_neighbours && translator.contains(" nat DOCKER (") => {
            "without its userland proxy, Docker keeps the containers of this bridge from each other's -p: call the \
             server by its name on a common network"
                .to_owned()
        }
        _ => format!("Docker publishes no such port at {destination}: remove or correct that NAT rule"),
    };
    Loss { evidence, cure, command: None }
}

/// Returns the clause about the chain that has set the destination, if any.
fn translated(translator: &str) -> String {
    if translator.is_empty() { String::new() } else { format!("; chain {translator} has set that destination") }
}

/// Returns the remedy for an address in the subnet of one of Docker's bridges.
fn hidden_by(bridge: &str) -> String {
    // Docker names a bridge after the first digits of its network's id.
    let network = match bridge.strip_prefix("br-") {
        Some(id) => ShellCommand::new("docker network ls").option("--filter", format!("id={id}")).to_string(),
        None => bridge.to_owned(),
    };

    format!(
        "a network of Docker on that host has the address ({network}): if the server is elsewhere, give that network \
         another subnet; otherwise connect both containers to one network"
    )
}

/// Number of probes at one place of a leg.
#[derive(Debug, Clone, Copy)]
struct Point<'a> {
    stage: &'a Stage,
    packets: u32,
    /// `None`: no probe has come this far.
    seen: Option<Seen<'a>>,
}

/// Probes on one side of a hook, in one waypoint.
#[derive(Debug, Clone, Copy)]
struct Seen<'a> {
    waypoint: &'a Waypoint,
    hook: Hook,
    /// True behind the hook's chains, and false before them.
    has_passed: bool,
    sighting: &'a Sighting,
    /// Chain that has changed the destination of the requests. Empty: there is none.
    translator: &'a str,
}

/// Returns both sides of each hook that the probes have taken in a stage. `None`: the stage has no trace.
fn points<'a>(traces: &'a Traces, stage: &'a Stage) -> Option<Vec<Point<'a>>> {
    let mut by_hook = BTreeMap::<Hook, Vec<Seen<'_>>>::new();
    for waypoint in &stage.waypoints {
        let trace = trace_of(traces, waypoint)?;
        let translator = if stage.is_reply { "" } else { &trace.translator };

        let is_of_stage =
            |sighting: &&Sighting| sighting.reply == stage.is_reply && sighting.wrapped == stage.is_wrapped;
        for sighting in trace.sightings.iter().filter(is_of_stage) {
            let Some(hook) = Hook::named(&sighting.hook) else { continue };
            // A packet takes only one of these three hooks.
            let rank = if matches!(hook, Hook::Forward | Hook::Output) { Hook::Input } else { hook };
            by_hook.entry(rank).or_default().push(Seen { waypoint, hook, has_passed: false, sighting, translator });
        }
    }

    let mut points = Vec::new();
    for at_hook in by_hook.values() {
        let busiest = at_hook.iter().max_by_key(|seen| seen.sighting.entered).copied();
        let entered = at_hook.iter().map(|seen| seen.sighting.entered).sum();
        let passed = at_hook.iter().map(|seen| seen.sighting.passed).sum();

        points.push(Point { stage, packets: entered, seen: busiest });
        points.push(Point { stage, packets: passed, seen: busiest.map(|seen| Seen { has_passed: true, ..seen }) });
    }

    // A packet's path through a namespace ends at input or at postrouting. Otherwise the probes have ended early.
    let last = points.last().and_then(|point| point.seen);
    if !last.is_some_and(|seen| matches!(seen.hook, Hook::Input | Hook::Postrouting)) {
        points.push(Point { stage, packets: 0, seen: None });
    }
    (!stage.waypoints.is_empty()).then_some(points)
}

/// Returns the place behind which the most probes are missing.
fn by_counts(plan: &TracePlan, traces: &Traces, points: &[Point<'_>]) -> Option<Loss> {
    // A packet passes a hook twice on stacked interfaces, so a count can rise.
    let mut left = points.first()?.packets;
    let mut most = 0;
    let mut worst = None;

    for (before, point) in points.iter().zip(&points[1..]) {
        // With unequal counts, only a place without any probe proves a loss.
        if !plan.has_equal_counts() && point.packets > 0 {
            continue;
        }

        let missing = left.saturating_sub(point.packets);
        left -= missing;
        if missing > most {
            most = missing;
            worst = Some((before, point));
        }
    }

    let (last, next) = worst?;
    let gap = Gap { seen: last.seen?, from: last.stage, to: next.stage, first: points.first()?.seen? };
    let some = if next.packets > 0 { "some of " } else { "" };
    let Explanation { fate, guess } = gap.explain();
    let evidence = format!("{some}{} {fate}{}", noun(plan, last.stage.is_reply), translated(gap.seen.translator));

    let Seen { waypoint, hook, sighting, .. } = gap.seen;
    let has_bad_checksums = trace_of(traces, waypoint).is_some_and(|trace| trace.bad_checksums > 0);
    if hook == Hook::Input && last.stage.is_wrapped && has_bad_checksums {
        return Some(damage(&evidence, last, points));
    }

    // An interface, a route or a missing rule stops all probes, and only a queue stops some.
    let in_queue = cause::in_queue(hook, sighting).map(|obstacle| (waypoint.clone(), obstacle));
    let setting = gap.obstacle(traces, points).filter(|_| next.packets == 0);
    let found = [in_queue, gap.at_port(traces), setting, gap.counted(traces, plan.is_of_pings())];
    Some(match found.into_iter().flatten().min_by_key(|(_, obstacle)| obstacle.is_guess()) {
        Some((place, obstacle)) => Loss::at(&place, &evidence, obstacle),
        None => {
            let is_between_hosts = hook == Hook::Postrouting && gap.seen.has_passed && next.packets == 0;
            let port = plan.tunnel_port(last.stage.is_reply).filter(|_| is_between_hosts);
            let cure = port.map_or_else(|| format!("{GUESS}: {guess}"), closed_on_the_way);
            Loss { evidence, cure, command: None }
        }
    })
}

/// Returns the remedy for a tunnel whose packets leave one host, and never reach the other. Both hosts have sent their
/// traces, so the way between them carries the daemons' own port.
fn closed_on_the_way(port: u16) -> String {
    format!(
        "the daemons reach each other, and {port}/udp does not pass: open that port in the firewall between the hosts, \
         such as the provider's security group; if it is open there, look for a filter of tc or XDP"
    )
}

/// Returns the command that lets the kernel compute the checksums in place of a card.
pub(crate) fn checksum_offload_off(interface: &str) -> ShellCommand {
    ShellCommand::new("ethtool -K").value(interface).words("tx-checksum-ip-generic off")
}

/// Returns the loss of tunnel packets that arrive at `last` with a wrong checksum, as VMware's vmxnet3 sends them.
fn damage(evidence: &str, last: &Point<'_>, points: &[Point<'_>]) -> Loss {
    let same_way = points.iter().filter(|point| point.stage.is_wrapped && point.stage.is_reply == last.stage.is_reply);
    let sender = same_way.filter_map(|point| point.seen).find(|seen| seen.hook == Hook::Postrouting);

    let command = sender.map(|Seen { waypoint, sighting, .. }| CureCommand {
        node_name: waypoint.node_name.clone(),
        line: checksum_offload_off(&sighting.interface).to_string(),
    });
    Loss {
        evidence: format!("{evidence}: that host has counted packets with a wrong UDP checksum"),
        cure: "switch the offload of checksums off on the sender, also in its network settings".to_owned(),
        command,
    }
}

/// The last sighting of lost probes, and the stage that lacks them.
struct Gap<'a> {
    /// The last sighting.
    seen: Seen<'a>,
    /// Stage of the last sighting.
    from: &'a Stage,
    /// Stage that lacks the probes.
    to: &'a Stage,
    /// Sighting at the sender.
    first: Seen<'a>,
}

/// A gap in words.
struct Explanation {
    /// Fate of the packets, as the predicate of a sentence.
    fate: String,
    /// Likely causes.
    guess: String,
}

impl Gap<'_> {
    /// Returns whether the gap lies between the last stage of the requests and the first stage of the answers.
    fn is_at_turn(&self) -> bool {
        self.from.is_reply != self.to.is_reply
    }

    /// Returns the setting that explains the gap, with its place. `points`: the whole leg.
    fn obstacle(&self, traces: &Traces, points: &[Point<'_>]) -> Option<(Waypoint, Obstacle)> {
        let Seen { waypoint, hook, has_passed, sighting, translator } = self.seen;
        let host = waypoint.its_host();
        // The way to a wrong destination explains nothing.
        if !has_passed || hook == Hook::Postrouting && is_foreign(translator) {
            return None;
        }

        let misses_own_host = hook == Hook::Postrouting && !self.to.is_wrapped && self.to.waypoints == [host.clone()];
        let is_own_container = |next: &Waypoint| next.container.is_some() && next.node == host.node;
        let misses_client =
            hook == Hook::Postrouting && self.from.is_reply && self.to.waypoints.iter().any(is_own_container);
        let ends_on_bridge = hook == Hook::Ingress && self.first.waypoint.container.is_some() && !self.from.is_reply;
        let needs_gateway =
            if waypoint.container.is_some() { misses_own_host } else { misses_client || ends_on_bridge };
        if needs_gateway
            && let Some(obstacle) = trace_of(traces, &host)?.docker_gateway.as_ref().and_then(way::dead_gateway)
        {
            return Some((host, obstacle));
        }

        // Without NAT, the probes go on, and their answers get lost at a later place.
        let requests = points.iter().filter(|point| !point.stage.is_reply && !point.stage.is_wrapped);
        let of_own_host =
            |seen: &Seen<'_>| seen.hook == Hook::Postrouting && *seen.waypoint == self.first.waypoint.its_host();
        let untranslated = requests.filter_map(|point| point.seen).find(of_own_host).and_then(|seen| {
            let obstacle = cause::without_nat(seen.sighting).filter(|_| self.first.waypoint.container.is_some())?;
            let exemption = trace_of(traces, seen.waypoint).and_then(cause::skipped_nat);
            Some((seen.waypoint.clone(), exemption.unwrap_or(obstacle)))
        });

        let here = cause::behind(hook, sighting, self.is_at_turn(), waypoint.container.is_none());
        let has_left_cluster = hook == Hook::Postrouting && self.is_at_turn();
        let foreign = || cause::with_foreign_source(sighting, &self.first.sighting.source).filter(|_| has_left_cluster);
        untranslated.or_else(|| Some((waypoint.clone(), here.or_else(foreign)?)))
    }

    /// Returns the fault of the veth pair between a container and its host, if the gap lies there.
    fn at_port(&self, traces: &Traces) -> Option<(Waypoint, Obstacle)> {
        let Seen { waypoint, hook, sighting, .. } = self.seen;
        let host = waypoint.its_host();

        // A frame on a bridge has left the container, but has not reached the host's IP stack.
        let is_on_bridge = hook == Hook::Ingress && waypoint.container.is_none();
        let sender = if is_on_bridge { self.first } else { self.seen };
        if !is_on_bridge && hook != Hook::Postrouting {
            return None;
        }

        let in_container = sender.waypoint.container.is_some();
        let containers = if in_container { std::slice::from_ref(sender.waypoint) } else { &self.to.waypoints[..] };
        containers.iter().filter(|container| container.node == host.node).find_map(|container| {
            let sent = trace_of(traces, sender.waypoint)?
                .sightings
                .iter()
                .rfind(|own| own.hook == Hook::Postrouting.name() && own.reply == sighting.reply && !own.wrapped)?;
            let mut ports = trace_of(traces, container)?.ports.iter();
            let port =
                ports.find(|port| sent.interface == *if in_container { &port.interface } else { &port.bridge })?;

            let other_end = if in_container { &port.bridge_mac } else { &port.mac };
            let past = || Some((sender.waypoint.clone(), cause::past_port(sent, other_end)?));
            cause::at_port(port, &container.name).map(|obstacle| (host.clone(), obstacle)).or_else(past)
        })
    }

    /// Returns the cause that the kernel has counted or logged at the gap, with its place.
    fn counted(&self, traces: &Traces, is_ping: bool) -> Option<(Waypoint, Obstacle)> {
        let Seen { waypoint, hook, has_passed, sighting, .. } = self.seen;
        let trace = trace_of(traces, waypoint)?;

        let here = match hook {
            _ if !has_passed => cause::within_hook(trace),
            Hook::Postrouting if trace.filtered_interfaces.contains(&sighting.interface) => {
                Some(cause::filter_of(&sighting.interface))
            }
            Hook::Postrouting if self.is_at_turn() => cause::refused_arp(trace),
            _ => cause::by_kernel(trace, hook, self.is_at_turn(), is_ping),
        };

        // The filters of tc precede the first hook of the next place.
        let is_on_link = matches!(hook, Hook::Postrouting | Hook::Ingress) || hook == Hook::Input && sighting.wrapped;
        let at_next = self.to.waypoints.iter().filter(|_| is_on_link).find_map(|next| {
            Some((next.clone(), cause::filter_of(trace_of(traces, next)?.filtered_interfaces.first()?)))
        });
        here.map(|obstacle| (waypoint.clone(), obstacle)).or(at_next)
    }

    fn explain(&self) -> Explanation {
        let Seen { waypoint, hook, has_passed, sighting, .. } = self.seen;
        let here = &waypoint.name;
        let says = |fate: String, guess: &str| Explanation { fate, guess: guess.to_owned() };

        match hook {
            _ if !has_passed => says(
                format!("enter the hook {} of {here}, and do not leave it", hook.name()),
                "look there for a full table of connection tracking, a rule with queue, or iptables-legacy",
            ),
            Hook::Ingress => says(
                format!("reach an interface of {here}, but not its IP stack"),
                "look there for a changed MAC, a bridge with a filter, or an interface without IPv6",
            ),
            Hook::Prerouting | Hook::Forward | Hook::Output => says(
                format!(
                    "end in the routing of {here}, on their way from {} to {}",
                    sighting.source, sighting.destination
                ),
                "check there that forwarding is on, the routes to both addresses, and rp_filter",
            ),
            Hook::Input if self.is_at_turn() => says(
                format!("pass the firewall of {here}, which sends no answer"),
                "the server accepts no more connections, has no route back, or ignores pings",
            ),
            Hook::Input => says(
                format!("end in {here} at {}, and do not reach {}", sighting.destination, self.next()),
                "look for a filter of tc on the interfaces, or a foreign NAT rule, and run pontoon doctor there",
            ),
            Hook::Postrouting => self.after_leaving(),
        }
    }

    /// Explains probes that have left a namespace, and have not arrived anywhere.
    fn after_leaving(&self) -> Explanation {
        let Seen { waypoint, sighting, translator, .. } = self.seen;
        let Sighting { source, destination, interface, .. } = sighting;
        let is_last = self.is_at_turn();
        let stays_on_host = !is_last && self.to.waypoints.iter().all(|next| next.node == waypoint.node);
        let lacks_nat = self.first.waypoint.container.is_some() && *source == self.first.sighting.source;
        let route = format!("a wrong route or routing rule leads {destination} to {interface}");

        let guess = match waypoint.container {
            _ if !translator.is_empty() && interface == "lo" => {
                "that NAT rule leads to a local program, such as a proxy: start the program, or remove the rule"
                    .to_owned()
            }
            _ if !translator.is_empty() => format!("that NAT rule is outdated, its target is silent, or {route}"),
            Some(_) => {
                "check the container's neighbours with ip neigh, and look for a filter of ARP on its host".to_owned()
            }
            None if stays_on_host => format!("{route}, or a filter of tc drops them"),
            None if is_bridge(interface) => hidden_by(interface),
            None if is_last && lacks_nat => {
                "the host has lost its rule for NAT, which a restart of Docker restores".to_owned()
            }
            None if is_last => {
                format!(
                    "{SERVER_DOWN}, a firewall outside this host drops the packets, or no route leads back to {source}"
                )
            }
            None => {
                "look for a firewall or a lossy link between both, such as the provider's, and for tc or XDP".to_owned()
            }
        };

        let end = if is_last { "no answer returns".to_owned() } else { format!("do not reach {}", self.next()) };
        let fate = format!("leave {} through {interface} for {destination}, and {end}", waypoint.name);
        Explanation { fate, guess }
    }

    /// Returns the names of the waypoints that lack the probes.
    fn next(&self) -> String {
        Vec::from_iter(self.to.waypoints.iter().map(|waypoint| waypoint.name.as_str())).join(" or ")
    }
}
