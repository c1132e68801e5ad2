//! The further test of a TCP connection that has opened. A handshake has small packets, no data, and one source. So
//! this test sends packets of a transfer's size, and reads the rules that they pass.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::id::NodeId;
use pontoon_model::port::Protocol;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{
    Level, NamespaceTrace, NotableRule, ProbeResult, RuleEffect, StepKind, TestTransferRequest, TestTransferResponse,
};

use super::probes::Probing;
use super::{CallSource, ClusterFacts, Confirmation, ContainerPair, Ends, Question, WalkStep};
use crate::diagnosis::trace::{Located, TracePlan, Traces, Waypoint, dropping_place, is_foreign};
use crate::diagnosis::way;

/// Size of the packets that each path carries, in bytes (RFC 791). A lower limit is that of a filter.
const MIN_PATH_MTU: u32 = 576;
/// Maximum number of rules in a step.
const MAX_RULES: usize = 3;

impl ClusterFacts<'_> {
    /// Returns the further test of a call.
    pub(super) fn confirmation(
        &self,
        question: &Question,
        caller: &CallSource,
        probing: &Probing,
    ) -> Option<Confirmation> {
        match caller {
            CallSource::Outside => Confirmation::new(question, probing, Ends::Inbound, true),
            CallSource::Container(client) => {
                Confirmation::new(question, probing, Ends::Outbound, !self.is_restricted(client))
            }
        }
    }
}

impl Confirmation {
    fn new(question: &Question, probing: &Probing, ends: Ends, may_ping: bool) -> Option<Self> {
        // An audit would record the packets.
        let port = question.port.filter(|port| port.protocol == Protocol::Tcp && !probing.probe.excused)?;
        Some(Self { probing: probing.clone(), name: question.to.name.clone(), port: port.number, ends, may_ping })
    }

    pub(super) fn of_pair(question: &Question, pair: &ContainerPair, probing: &Probing) -> Option<Self> {
        Self::new(question, probing, Ends::Inside, !pair.network.is_policed())
    }

    /// Returns the trace that follows the packets.
    pub fn plan(&self) -> TracePlan {
        let mut plan = self.probing.plan(&ProbeResult::default());
        plan.is_for_everyone = self.ends == Ends::Inbound;
        plan
    }

    /// Returns the node that sends the packets, and its request.
    pub fn request(&self, tag: u32) -> (NodeId, TestTransferRequest) {
        let Probing { client, probe, .. } = &self.probing;
        let address = probe.address.clone();
        let port = self.port.into();

        (client.node, TestTransferRequest { endpoint: client.endpoint(), address, port, tag, pings: self.may_ping })
    }

    /// Returns the step for packets that the path does not carry.
    fn narrow_path(&self, test: &TestTransferResponse, traces: &Traces) -> Option<WalkStep> {
        let TestTransferResponse { full_size, largest_segment, largest_ping, .. } = *test;
        let server = &self.probing.server;

        if largest_segment < full_size {
            let evidence = format!(
                "large transfers stall: a connection to {server} opens, and TCP packets of {largest_segment} bytes \
                 arrive, but those of {full_size} bytes do not"
            );
            let mut step = self.with_smaller_packets(evidence, largest_segment);

            // The large packets are first packets of connections. Some firewalls refuse only such packets with data.
            return match dropping_place(&self.plan(), traces) {
                Some(loss) if loss.evidence.contains(" syn") => None,
                Some(loss) => {
                    step.locate(Located::Lost(vec![loss]));
                    Some(step)
                }
                None if largest_ping >= full_size => None,
                None => Some(step.tolerated(largest_segment < MIN_PATH_MTU)),
            };
        }

        let (evidence, size) = if (1..full_size).contains(&largest_ping) {
            let pings = format!(
                "pings of {largest_ping} bytes return from {server} in one piece, and those of {full_size} bytes do not"
            );
            (format!("large downloads can stall: {pings}"), largest_ping)
        } else if test.has_shrunk && self.ends == Ends::Outbound {
            let limit = format!("the path to {server} carries only packets of {full_size} bytes");
            (format!("{limit}: large downloads stall, unless the server gets the path's ICMP messages"), full_size)
        } else {
            return None;
        };
        Some(self.with_smaller_packets(evidence, size).tolerated(true))
    }

    /// Returns the failure whose cure keeps packets within a size.
    fn with_smaller_packets(&self, evidence: String, size: u32) -> WalkStep {
        let repair = "correct the MTU on the path, or the firewall that drops large packets or their ICMP messages";
        if self.ends != Ends::Outbound || size < MIN_PATH_MTU {
            return WalkStep::failure(StepKind::Path, evidence, repair);
        }

        // The headers of IP and of TCP.
        let mss = size - if self.probing.probe.address.contains(':') { 60 } else { 40 };
        let rule = format!("tcp flags & syn != 0 tcp option maxseg size > {mss} tcp option maxseg size set {mss}");
        let table =
            format!("table inet mss {{ chain forward {{ type filter hook forward priority mangle; {rule}; }}; }}");
        let cure = format!("{repair}; or let the host announce smaller segments, also in the firewall's files");

        WalkStep::failure(StepKind::Path, evidence, cure)
            .run(&self.probing.client.node_name, ShellCommand::new("nft").value(table))
    }

    /// Returns the traces along the way, each with its place.
    fn places<'a>(&self, traces: &'a Traces) -> Vec<(Waypoint, &'a NamespaceTrace)> {
        let mut places: Vec<(Waypoint, &NamespaceTrace)> = Vec::new();

        for waypoint in self.plan().waypoints() {
            let is_stand_in = self.ends == Ends::Inbound && *waypoint == self.probing.client;
            let mut of_node = traces.get(&waypoint.node).into_iter().flatten();
            if !is_stand_in && places.iter().all(|(known, _)| known != waypoint) {
                places.extend(
                    of_node.find(|trace| trace.endpoint == waypoint.endpoint()).map(|trace| (waypoint.clone(), trace)),
                );
            }
        }
        places
    }

    /// Describes the rules with an effect. `does`: the effect in words.
    fn rules_with(&self, traces: &Traces, effect: RuleEffect, does: &str) -> Option<String> {
        let mut found = Vec::new();
        for (place, trace) in self.places(traces) {
            for NotableRule { chain, rule, .. } in trace.rules.iter().filter(|rule| rule.effect() == effect) {
                found.push(format!("chain {chain} of {} {does} ({rule})", place.name));
            }
        }
        found.dedup();

        let more = found.len().saturating_sub(MAX_RULES);
        found.truncate(MAX_RULES);
        found.extend((more > 0).then(|| format!("further such rules: {more}")));
        (!found.is_empty()).then(|| found.join("; "))
    }

    /// Returns the warning about a rule that the packets of this test cannot meet.
    fn filtered_data(&self, traces: &Traces) -> Option<WalkStep> {
        let rules = self.rules_with(traces, RuleEffect::FiltersData, "can drop its later packets")?;
        Some(warning(format!("only the start of a connection is tested, and {rules}"), "correct or remove that rule"))
    }

    /// Returns the warning about a NAT rule that leads a container's call to another server, which has answered.
    fn other_server(&self, traces: &Traces) -> Option<WalkStep> {
        // The rules of podman and of the CNI plugins lead to the container behind a `-p`.
        let diverts = |translator: &str| {
            let chain = translator.split(" (").next().unwrap_or_default().to_ascii_lowercase();
            is_foreign(translator) && !["netavark", " cni"].iter().any(|engine| chain.contains(engine))
        };
        let mut places = self.places(traces).into_iter().filter(|_| self.ends != Ends::Inbound);
        let (place, trace) = places.find(|(_, trace)| diverts(&trace.translator))?;
        let destination = &trace.sightings.iter().rfind(|seen| !seen.reply && !seen.wrapped)?.destination;

        let evidence = format!(
            "the answer comes from {destination}, because chain {} of {} has changed the destination of the call",
            trace.translator, place.name
        );
        Some(warning(
            evidence,
            "unless that is intended, limit that NAT rule to its interface or address, or remove it",
        ))
    }

    /// Returns the warning about clients that the called host treats differently from the node.
    fn other_clients(&self, traces: &Traces) -> Option<WalkStep> {
        let only = format!("only {} is tested as the client", self.probing.client.name);
        let places = self.places(traces);
        let (host, trace) = places.first().filter(|(host, _)| self.ends == Ends::Inbound && host.is_host())?;

        let arrival = trace.sightings.iter().find(|seen| !seen.reply && seen.hook == "prerouting");
        if let Some(obstacle) =
            trace.way_out.as_ref().zip(arrival).and_then(|(out, seen)| way::no_way_out(out, &seen.incoming))
        {
            let evidence =
                format!("{only}, and {} cannot answer clients on the internet: {}", host.name, obstacle.evidence);
            let step = warning(evidence, &obstacle.cure);
            return Some(obstacle.command.into_iter().fold(step, |step, line| step.run(&host.node_name, line)));
        }

        let routes = (!trace.refused_prefixes.is_empty())
            .then(|| format!("routes of {} refuse the answers to {}", host.name, trace.refused_prefixes.join(", ")));
        let bans = self.rules_with(traces, RuleEffect::BansSources, "refuses other clients");
        let trust = self.rules_with(traces, RuleEffect::TrustsSource, "lets the node pass because of its address");

        let found = Vec::from_iter([bans, routes, trust].into_iter().flatten());
        let cure = "compare the real client's address with that: lift its ban, also in a program such as fail2ban, or allow \
                    the address";
        (!found.is_empty()).then(|| warning(format!("{only}, and {}", found.join("; ")), cure))
    }

    /// Returns the warning about a client whose environment sends HTTP to a proxy.
    fn proxy(&self, test: &TestTransferResponse) -> Option<WalkStep> {
        let variable = match self.port {
            443 | 8443 => "https_proxy",
            80 | 3000 | 5000 | 8000..=9200 => "http_proxy",
            _ => return None,
        };
        let value = |name: &str| test.proxy_variables.get(name).filter(|value| !value.is_empty());
        let (variable, proxy) = [variable, "all_proxy"].into_iter().find_map(|name| Some((name, value(name)?)))?;

        let is_to_proxy = *proxy == format!("{}:{}", self.name, self.port);
        if is_to_proxy || value("no_proxy").is_some_and(|list| is_exempt(&self.name, self.port, list)) {
            return None;
        }

        let evidence = format!(
            "{} has the variable {variable}, so its HTTP clients call the proxy {proxy}, which this test has bypassed",
            self.probing.client.name
        );
        let cure = format!(
            "add {} to the container's no_proxy, or ask for the way to the proxy; BusyBox's wget \
             ignores no_proxy, and needs -Y off",
            self.name
        );
        Some(warning(evidence, &cure))
    }

    /// Returns the clause about the sizes that the test has shown.
    fn extent(&self, test: &TestTransferResponse) -> String {
        let size = test.full_size;

        match self.ends {
            // The step of the path has tested both directions.
            Ends::Inside => String::new(),
            _ if size > 0 && test.largest_ping >= size => format!("; packets of {size} bytes pass in both directions"),
            _ if size > 0 && test.largest_segment >= size => {
                format!("; packets of {size} bytes arrive, and large answers are untested")
            }
            _ => "; large packets are untested".to_owned(),
        }
    }
}

fn warning(evidence: String, cure: &str) -> WalkStep {
    WalkStep::failure(StepKind::Probe, evidence, cure).tolerated(true)
}

/// Returns whether the value of `no_proxy` covers a name or an address, as curl and Go read it.
fn is_exempt(name: &str, port: u16, no_proxy: &str) -> bool {
    let suffix = format!(":{port}");

    no_proxy.split([',', ' ']).filter(|entry| !entry.is_empty()).any(|entry| {
        let domain = entry.strip_suffix(&suffix).unwrap_or(entry).trim_start_matches(['*', '.']);
        let in_subnet =
            entry.parse::<IpNet>().is_ok_and(|net| name.parse().is_ok_and(|own: IpAddr| net.contains(&own)));
        entry == "*" || in_subnet || name == domain || name.ends_with(&format!(".{domain}"))
    })
}

impl WalkStep {
    pub(super) fn confirmed_by(self, confirmation: Option<Confirmation>) -> Self {
        Self { confirmation: confirmation.map(Box::new), ..self }
    }

    /// Returns the further test of a step that is ok so far.
    #[doc(hidden)]
    pub fn confirmation(&self) -> Option<&Confirmation> {
        self.confirmation.as_deref().filter(|_| self.message.level() == Level::Ok)
    }

    /// Adds the result of the further test. The default of `test` stands for a daemon that has not tested.
    #[doc(hidden)]
    pub fn confirm(&mut self, test: &TestTransferResponse, traces: &Traces) {
        let Some(own) = self.confirmation.take() else { return };
        let doubts = [
            own.narrow_path(test, traces),
            own.other_server(traces),
            own.proxy(test),
            own.filtered_data(traces),
            own.other_clients(traces),
        ];

        // A failure comes first, and then a warning with a rule, which is more exact than a size.
        match doubts.into_iter().flatten().min_by_key(|step| (!step.fails(), step.message.kind() == StepKind::Path)) {
            Some(step) => *self = step,
            None => self.message.evidence += &own.extent(test),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::why::probes;

    /// Returns the step of a container's call to port 80 of `pay.example`.
    fn confirmed(test: &TestTransferResponse) -> WalkStep {
        let question = Question::parse("web", "pay.example:80").unwrap();
        let probe = probes::to([192, 0, 2, 1].into(), question.port, false);
        let probing =
            Probing { client: Waypoint::host(NodeId(1), "h1"), probe, stages: Vec::new(), server: "pay".into() };

        let confirmation = Confirmation::new(&question, &probing, Ends::Outbound, true);
        let mut step = WalkStep::ok(StepKind::Probe, "opens").confirmed_by(confirmation);
        step.confirm(test, &Traces::new());
        step
    }

    #[test]
    fn only_lost_segments_of_a_paths_size_are_a_failure() {
        for (full_size, largest_segment, largest_ping, level, words) in [
            (1500, 1500, 1500, Level::Ok, "pass in both directions"),
            (1500, 1500, 0, Level::Ok, "large answers are untested"),
            (0, 0, 0, Level::Ok, "large packets are untested"),
            (1500, 64, 1500, Level::Ok, "pass in both directions"),
            (1500, 64, 0, Level::Warning, "those of 1500 bytes do not"),
            (1500, 1500, 1400, Level::Warning, "pings of 1400 bytes"),
            (1500, 1400, 0, Level::Failure, "those of 1500 bytes do not"),
        ] {
            let test = TestTransferResponse { full_size, largest_segment, largest_ping, ..Default::default() };
            let step = confirmed(&test).message;
            assert!(step.level() == level && step.evidence.contains(words), "{test:?}: {step:?}");
        }
    }

    #[test]
    fn a_proxy_is_a_warning_unless_the_name_is_exempt() {
        for (no_proxy, level) in [
            ("", Level::Warning),
            ("ay.example,pay.example:81", Level::Warning),
            ("db, .example", Level::Ok),
            ("pay.example:80", Level::Ok),
            ("*", Level::Ok),
        ] {
            let variables = [("http_proxy", "proxy:3128"), ("no_proxy", no_proxy)];
            let proxy_variables = variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
            let step = confirmed(&TestTransferResponse { proxy_variables, ..Default::default() });
            assert_eq!(step.message.level(), level, "{no_proxy}");
        }
    }
}
