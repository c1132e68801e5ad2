//! The way to a host that answers nothing. A rule or a route of the asking host looks like a dead host.

use pontoon_model::id::NodeId;
use pontoon_model::port::{Port, Protocol};
use pontoon_proto::v1::{Finding, ProbeQuestion, ProbeResult, StepKind};

use super::probes::{self, Probing};
use super::{ClusterFacts, FollowUp, WalkStep};
use crate::diagnosis::trace::{ALL_PORTS, Waypoint};
use crate::diagnosis::way::GUESS;

/// A connection from this host to the daemon of a silent node.
#[derive(Debug)]
pub struct DaemonCall {
    probing: Probing,
    /// True if the node's tunnels have the called address.
    has_one_address: bool,
}

impl ClusterFacts<'_> {
    /// Returns the call of the node `me` that can explain a step about a silent host.
    #[doc(hidden)]
    pub fn daemon_call(&self, step: &WalkStep, me: NodeId) -> Option<DaemonCall> {
        let node = self.state.node_named(&step.silent_node.as_ref()?.0).filter(|node| !node.behind_nat)?;
        let me = self.state.nodes.get(&me)?;
        let port = Port { number: node.advertise.port(), protocol: Protocol::Tcp };

        let probing = Probing {
            client: Waypoint::host(me.id, &me.name),
            // A lossy line looks like a closed port, so the call measures the loss.
            probe: probes::to(node.advertise.ip(), Some(port), true),
            stages: Vec::new(),
            server: format!("{} ({})", node.name, node.advertise),
        };
        Some(DaemonCall { probing, has_one_address: node.data_addr == node.advertise.ip() })
    }
}

impl DaemonCall {
    /// Returns the probe, for this host.
    pub fn probe(&self) -> ProbeQuestion {
        self.probing.probe.clone()
    }

    /// Returns the step of the probe, which may ask for a trace. `None`: the host has answered meanwhile.
    pub fn step(&self, result: &ProbeResult) -> Option<WalkStep> {
        let is_lossy = probes::is_lossy(result);
        if probes::is_answered(result) && !is_lossy {
            return None;
        }

        let lossy_line = "the line between the hosts is faulty or overloaded; see ip -s link and tc -s qdisc on both";
        let step = self.probing.step(result, if is_lossy { lossy_line } else { "a firewall refuses the packets" });
        let Some(FollowUp::Trace(plan)) = step.follow_up().cloned() else { return Some(step) };
        Some(step.followed_by(FollowUp::Trace(plan.calling_daemon(self.has_one_address))))
    }
}

impl WalkStep {
    /// Returns whether the step has failed on the way between two hosts.
    #[doc(hidden)]
    pub fn fails_between_hosts(&self) -> bool {
        self.fails() && (self.silent_node.is_some() || self.message.kind() == StepKind::Tunnel)
    }

    /// Replaces such a step with the finding of `doctor` about a lost address of the asking node. Without the address,
    /// each other host looks dead, and the tunnel's packets go astray.
    #[doc(hidden)]
    pub fn blame_address(&mut self, lost: &Finding, node: &str) {
        let evidence = format!("on {node}, {}", lost.evidence);
        *self = Self::failure(StepKind::Host, evidence, format!("on {node}: {}", lost.cure));
    }

    /// Adds the result of a [`DaemonCall`] to the step about a silent host. Only a certain cause replaces the cure.
    #[doc(hidden)]
    pub fn explain_silence(&mut self, call: Self) {
        let found = call.message;

        // The loss is the cause of the silence, and of each guess about the node.
        if probes::has_loss(&found) {
            let effect = self.message.evidence.split("node ").next().unwrap_or_default();
            self.message.evidence = format!("{effect}the way between the hosts loses packets: {}", found.evidence);
            self.message.cure = found.cure;
            self.message.commands = found.commands;
            return;
        }

        self.message.evidence += &format!("; {}", found.evidence);
        self.message.cure =
            if found.cure.starts_with(GUESS) { format!("{}; {}", self.message.cure, found.cure) } else { found.cure };
        if found.commands.is_empty() {
            self.message.cure +=
                "; if that host runs, it may have a new address or a firewall: repeat this command there";
        }

        let opens_port = found.commands.iter().any(|command| command.line.contains("port"));
        if opens_port && !self.message.cure.contains(ALL_PORTS) {
            self.message.cure += "; then ask again, because the tunnel has a port of its own";
        }
        self.message.commands = found.commands;
    }
}
