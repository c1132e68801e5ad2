//! The way to a host that answers nothing.

use pontoon_model::id::NodeId;
use pontoon_proto::v1::{CureCommand, Finding, ProbeResult, WhyResponse};

use super::{Connection, Fault, assert_says};
use crate::cluster::hosts::Outage;
use crate::diagnosis::trace::{ALL_PORTS, Located, Loss};
use crate::diagnosis::why::{DaemonCall, FollowUp, NoAnswer, WalkStep, verdict};

impl Connection {
    fn to_dead_host() -> Self {
        Self { server: Err(NoAnswer::Outage(Outage::HostDown)), ..Self::unanswered() }
    }

    fn last_step(&self) -> WalkStep {
        self.steps().pop().unwrap()
    }

    fn daemon_call(&self) -> Option<DaemonCall> {
        self.knowing(|known| known.daemon_call(&self.last_step(), NodeId(1)))
    }
}

/// Returns the answer about a dead host, after a change of its step.
fn answer_after(change: impl FnOnce(&mut WalkStep)) -> WhyResponse {
    let connection = Connection::to_dead_host();
    let mut step = connection.last_step();
    change(&mut step);
    verdict(&connection.question(), vec![vec![step]])
}

fn step_of_call(result: &ProbeResult) -> Option<WalkStep> {
    Connection::to_dead_host().daemon_call().unwrap().step(result)
}

#[test]
fn a_daemon_is_called_only_if_its_host_is_silent_and_not_behind_nat() {
    let cases: [(Fault, _); 4] = [
        (|_| {}, true),
        (|c| c.server = Err(NoAnswer::Unexplained), true),
        (|c| c.server = Err(NoAnswer::Outage(Outage::DaemonDown)), false),
        (|c| c.node(2).behind_nat = true, false),
    ];

    for (change, is_called) in cases {
        let mut connection = Connection::to_dead_host();
        change(&mut connection);

        let address = connection.daemon_call().map(|call| call.probe().address);
        assert_eq!(address.as_deref(), is_called.then_some("192.168.140.202"));
    }
}

#[test]
fn a_call_without_an_answer_is_traced_as_the_way_of_the_tunnels_too() {
    assert_eq!(step_of_call(&ProbeResult { round_trip_us: Some(250), ..ProbeResult::default() }), None);

    let step = step_of_call(&ProbeResult::default()).unwrap();
    let Some(FollowUp::Trace(plan)) = step.follow_up() else { panic!("{step:?}") };
    assert_eq!(*plan, plan.clone().calling_daemon(true));
}

#[test]
fn a_lossy_line_replaces_the_guess_about_the_host() {
    let call = step_of_call(&ProbeResult { sent: 20, lost: 10, ..ProbeResult::default() }).unwrap();

    assert_says(&answer_after(|step| step.explain_silence(call)), "the way between the hosts loses packets: 10 of 20");
}

#[test]
fn a_cure_that_opens_only_the_daemons_port_mentions_the_tunnel() {
    for (cure, line, mentions_tunnel) in
        [("open it", "allow port 7300", true), (ALL_PORTS, "allow port any", false), ("add it", "ip route add", false)]
    {
        let command = Some(CureCommand { node_name: "node1".into(), line: line.into() });
        let mut call = step_of_call(&ProbeResult::default()).unwrap();
        call.locate(Located::Lost(vec![Loss { evidence: "a rule drops them".into(), cure: cure.into(), command }]));

        let step = answer_after(|step| step.explain_silence(call)).steps.remove(0);
        assert!(step.cure.starts_with(cure), "{step:?}");
        assert_eq!(step.cure.contains("the tunnel has a port of its own"), mentions_tunnel, "{step:?}");
    }
}

#[test]
fn a_lost_address_of_the_asking_host_can_explain_only_a_failure_between_hosts() {
    let cases: [(Fault, _); 4] = [
        (|c| c.server = Err(NoAnswer::Unexplained), true),
        (|c| c.server().path.as_mut().unwrap().hears = false, true),
        (|c| c.server().paused = true, false),
        (|c| c.server().listeners.clear(), false),
    ];
    for (fault, is_between_hosts) in cases {
        let mut connection = Connection::unanswered();
        fault(&mut connection);
        assert_eq!(connection.last_step().fails_between_hosts(), is_between_hosts);
    }

    let lost = Finding { evidence: "the address is gone".into(), cure: "add it".into(), ..Finding::default() };
    let answer = answer_after(|step| step.blame_address(&lost, "node1"));
    assert_says(&answer, "Failure Host: on node1, the address is gone | on node1: add it");
}
