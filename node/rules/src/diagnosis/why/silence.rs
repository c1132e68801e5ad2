//! The way to a host that answers nothing. A rule or a route of the asking host looks like a dead host.

use pontoon_model::id::NodeId;
use pontoon_model::port::{Port, Protocol};
use pontoon_proto::v1::{ProbeQuestion, ProbeResult};

use super::probes::{self, Probing};
use super::{ClusterFacts, WalkStep};
use crate::diagnosis::trace::Waypoint;
use crate::diagnosis::way::GUESS;

/// A connection from this host to the daemon of a silent node.
#[derive(Debug)]
pub struct DaemonCall(Probing);

impl ClusterFacts<'_> {
    /// Returns the call of the node `me` that can explain a step about a silent host.
    #[doc(hidden)]
    pub fn daemon_call(&self, step: &WalkStep, me: NodeId) -> Option<DaemonCall> {
        let node = self.state.node_named(step.silent_node.as_deref()?).filter(|node| !node.behind_nat)?;
        let me = self.state.nodes.get(&me)?;
        let port = Port { number: node.advertise.port(), protocol: Protocol::Tcp };

        Some(DaemonCall(Probing {
            client: Waypoint::host(me.id, &me.name),
            probe: probes::to(node.advertise.ip(), Some(port), false),
            stages: Vec::new(),
            server: format!("{} ({})", node.name, node.advertise),
        }))
    }
}

impl DaemonCall {
    /// Returns the probe, for this host.
    pub fn probe(&self) -> ProbeQuestion {
        self.0.probe.clone()
    }

    /// Returns the step of the probe, which may ask for a trace. `None`: the host has answered meanwhile.
    pub fn step(&self, result: &ProbeResult) -> Option<WalkStep> {
        (!probes::is_answered(result)).then(|| self.0.step(result, "a firewall refuses the packets"))
    }
}

impl WalkStep {
    /// Adds the result of a [`DaemonCall`] to the step about a silent host. Only a certain cause replaces the cure.
    #[doc(hidden)]
    pub fn explain_silence(&mut self, call: Self) {
        let found = call.message;

        self.message.evidence += &format!("; {}", found.evidence);
        self.message.cure =
            if found.cure.starts_with(GUESS) { format!("{}; {}", self.message.cure, found.cure) } else { found.cure };
        if !found.commands.is_empty() {
            self.message.cure += "; then ask again, because the tunnel has a port of its own";
        }
        self.message.commands = found.commands;
    }
}
