//! The step of the real packets.

use std::net::IpAddr;

use pontoon_model::port::{Port, Protocol};
use pontoon_proto::v1::{ProbeQuestion, ProbeResult, StepKind, WhyStep};

use super::{Confirmation, ContainerPair, FollowUp, Question, WalkStep};
use crate::diagnosis::trace::{Stage, TracePlan, Waypoint};
use crate::diagnosis::way;

/// Number of probes that measure the loss.
const SAMPLES: u32 = 20;
/// Number of probes in a trace, if no probe has got an answer.
const FEW_SAMPLES: u32 = 2;
/// Loss from which a connection counts as failed, in percent.
const FATAL_LOSS: u32 = 80;

/// Error of a connection that has opened, and has ended before the client could notice.
const RESET: &str = "connection reset";

/// Words of the evidence for a measured loss.
const ARE_LOST: &str = " are lost (";

/// Returns whether a step has measured a loss.
pub(super) fn has_loss(step: &WhyStep) -> bool {
    step.evidence.contains(ARE_LOST)
}

/// Returns the probes to an address. Only a container gets many: a host's `ufw limit` would lock the client out, and a
/// foreign server has not asked for them.
pub(super) fn to(address: IpAddr, port: Option<Port>, is_container: bool) -> ProbeQuestion {
    let must_answer = port.is_none_or(|port| port.protocol == Protocol::Tcp);

    ProbeQuestion {
        address: address.to_string(),
        port: port.map(|port| port.to_string()).unwrap_or_default(),
        connects: true,
        samples: if is_container && must_answer { SAMPLES } else { 0 },
        ..ProbeQuestion::default()
    }
}

/// Returns whether any probe has got a positive answer.
pub(super) fn is_answered(result: &ProbeResult) -> bool {
    result.round_trip_us.is_some() || result.sent > result.lost + result.refused
}

/// Returns whether only some probes are lost.
pub(super) fn is_lossy(result: &ProbeResult) -> bool {
    is_answered(result) && result.lost > 0
}

/// Probes, and the places that they must pass.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Probing {
    /// Sender of the probes.
    pub(super) client: Waypoint,
    /// Question that makes the client's node send the probes.
    pub(super) probe: ProbeQuestion,
    /// Stages behind the client.
    pub(super) stages: Vec<Stage>,
    /// The server, for people.
    pub(super) server: String,
}

impl Probing {
    /// Returns the step for a result. `guess`: the likely cause of a failure that no trace explains.
    pub(super) fn step(&self, result: &ProbeResult, guess: &str) -> WalkStep {
        let protocol = self.probe.port.parse::<Port>().ok().map(|port| port.protocol);
        let probe = match protocol {
            Some(Protocol::Tcp) => "a connection",
            Some(Protocol::Udp) => "an empty datagram",
            None => "a ping",
        };
        let probe = if result.user == 0 || result.sent_as_root {
            probe.to_owned()
        } else {
            format!("{probe} of user {}", result.user)
        };

        let failure = |evidence: String| WalkStep::failure(StepKind::Probe, evidence, format!("a guess: {guess}"));
        let fails = |how: &str| failure(format!("{probe} to {} fails: {how}", self.server));
        let ProbeResult { sent, lost, .. } = *result;

        let step = match result.round_trip_us {
            _ if is_lossy(result) => {
                let percent = 100 * lost / sent.max(1);
                let evidence = format!("{lost} of {sent} probes to {}{ARE_LOST}{percent} %)", self.server);
                failure(evidence).tolerated(percent < FATAL_LOSS)
            }
            Some(_) if result.stalls => fails("it opens, but its next packet gets no answer"),
            Some(_) if result.sent_as_root => {
                let reason = "pontoond lacks CAP_SETUID or CAP_SETGID";
                let evidence = format!("{probe} of root works, but none of user {} was tried: {reason}", result.user);
                return WalkStep::untested(StepKind::Probe, evidence);
            }
            Some(_) if result.refused > 0 => {
                let evidence = format!("{} of {sent} probes to {} are refused", result.refused, self.server);
                WalkStep::failure(StepKind::Probe, evidence, "a guess: a rule limits the rate").tolerated(true)
            }
            Some(micros) => {
                let loss = if sent > 0 { format!(", and 0 of {sent} probes are lost") } else { String::new() };
                let evidence = format!("{probe} takes {:.2} ms{loss}", micros as f64 / 1000.0);
                return WalkStep::ok(StepKind::Probe, evidence)
                    .followed_by(result.is_reset.then(|| self.trace(result)));
            }
            None if result.error == RESET => fails("it opens, and gets a reset at once"),
            None if is_answered(result) => {
                failure(format!("the first probe to {} has failed", self.server)).tolerated(true)
            }
            None if result.error == "address not available" => {
                let cure = "close the client's unused connections, or widen its net.ipv4.ip_local_port_range";
                let evidence = format!("{} has no free source port or address for {}", self.client.name, self.server);
                return WalkStep::failure(StepKind::Probe, evidence, cure);
            }
            None if let Some(step) = self.unrouted(result) => return step,
            None if !result.error.is_empty() => fails(&result.error),
            None if protocol == Some(Protocol::Udp) => {
                WalkStep::untested(StepKind::Probe, "an empty datagram was not refused; UDP need not answer")
            }
            None => fails("no answer"),
        };
        step.followed_by(self.trace(result))
    }

    /// Returns the step for probes that the sender's own routing refuses. No trace sees such probes.
    fn unrouted(&self, result: &ProbeResult) -> Option<WalkStep> {
        let obstacle = way::obstacle(result.way.as_ref().filter(|way| way.taken.is_empty())?, "")?;
        let evidence = format!("{} cannot send to {}: {}", self.client.name, self.server, obstacle.evidence);

        let step = WalkStep::failure(StepKind::Probe, evidence, obstacle.cure);
        Some(obstacle.command.into_iter().fold(step, |step, line| step.run(&self.client.node_name, line)))
    }

    /// Returns the trace that repeats the probes which have failed.
    pub(super) fn trace(&self, result: &ProbeResult) -> FollowUp {
        FollowUp::Trace(self.plan(result))
    }

    /// Returns the trace for datagrams to a server that should have answered.
    pub(super) fn trace_with_answers(&self) -> FollowUp {
        FollowUp::Trace(self.plan(&ProbeResult::default()).with_answers())
    }

    pub(super) fn plan(&self, result: &ProbeResult) -> TracePlan {
        // A stall or a reset shows only in a whole connection. The other faults show in single packets.
        let is_reset = result.is_reset || result.error == RESET;
        let connects = (result.stalls || is_reset) && !is_lossy(result) && result.refused == 0;
        let samples = if connects {
            0
        } else if is_answered(result) {
            SAMPLES
        } else {
            FEW_SAMPLES
        };

        let probe = ProbeQuestion { connects, samples, ..self.probe.clone() };
        TracePlan::of_connection(&self.client, probe, self.stages.clone()).refused(result.error == "connection refused")
    }
}

/// Returns the step for the probes to the server, and then to its service.
pub(super) fn of_pair(question: &Question, pair: &ContainerPair, results: &[ProbeResult]) -> WalkStep {
    let [client, server] = &pair.ends;
    let Some(server_result) = results.first() else { return WalkStep::untested(StepKind::Probe, "not sent") };
    let direct = pair.probing(question);
    let guess = "look for an overloaded server or line, or for a firewall inside a container";
    let confirmation = Confirmation::of_pair(question, pair, &direct);
    let server_step = direct.step(server_result, guess).confirmed_by(confirmation);

    let (Some(service), Some(service_result)) = (&pair.service, results.get(1)) else { return server_step };
    let probe = ProbeQuestion { address: service.address.to_string(), ..direct.probe };
    // The service may choose any backend, so only the client is certain to see the probes.
    let through_service =
        Probing { probe, stages: vec![Stage::unknown()], server: "its service".to_owned(), client: direct.client };
    let guess =
        format!("another backend fails; see pontoon service inspect, and run pontoon doctor on {}", client.node);

    let mut service_step = through_service.step(service_result, &guess);
    service_step.message.evidence = format!("{server} answers, but {}", service_step.message.evidence);

    // Only a step with a problem has a cure.
    if server_step.message.cure.is_empty() && service_step.fails() { service_step } else { server_step }
}
