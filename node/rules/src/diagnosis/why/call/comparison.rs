//! The same call from several hosts. No trace sees an outside server's firewall, but a comparison shows its effect.

use std::net::IpAddr;

use pontoon_model::id::NodeId;
use pontoon_model::object::{Node, NodeState};
use pontoon_model::port::Protocol;
use pontoon_proto::v1::{ProbeQuestion, ProbeResult};

use crate::diagnosis::way::{GUESS, SERVER_DOWN};
use crate::diagnosis::why::{CallSource, ClusterFacts, Comparison, Question, WalkStep, probes};

/// Maximum number of hosts beside the client's. A server may ban a site after many empty connections.
const MAX_OTHERS: usize = 2;

impl ClusterFacts<'_> {
    /// Returns the comparison for a call. A client under egress rules gets none, because its host has other rights.
    pub(super) fn comparison(&self, question: &Question, caller: &CallSource, address: IpAddr) -> Option<Comparison> {
        let CallSource::Container(client) = caller else { return None };
        let port = question.port.filter(|port| port.protocol == Protocol::Tcp)?;
        if self.is_restricted(client) || self.is_internal(client) || differs_by_host(address) {
            return None;
        }

        let own = self.state.nodes.get(&client.endpoint.node)?;
        let is_other = |node: &&Node| node.id != own.id && node.state == NodeState::Ready && !self.is_dead(node.id);
        let others = self.state.nodes.values().filter(is_other).take(MAX_OTHERS);
        let hosts = std::iter::once(own).chain(others).map(|node| (node.id, node.name.clone())).collect();

        Some(Comparison { hosts, own_address: own.advertise.ip(), probe: probes::to(address, Some(port), false) })
    }
}

/// Returns whether an address usually means another machine on each host, as on the bridges of Docker and podman.
fn differs_by_host(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            matches!(address.octets(), [127, ..] | [169, 254, ..] | [172, 17..=31, ..] | [10, 88, ..])
        }
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
    }
}

impl Comparison {
    /// Returns each host with its probe.
    pub fn probes(&self) -> Vec<(NodeId, ProbeQuestion)> {
        self.hosts.iter().map(|(id, _)| (*id, self.probe.clone())).collect()
    }
}

impl WalkStep {
    /// Returns the comparison of a failure whose cause is still a guess.
    #[doc(hidden)]
    pub fn comparison(&self) -> Option<&Comparison> {
        self.comparison.as_deref().filter(|_| self.fails() && self.message.cure.starts_with(GUESS))
    }

    /// Adds the results of [`Comparison::probes`], in their order. `None`: that host has not tested.
    #[doc(hidden)]
    pub fn compare(&mut self, results: &[Option<ProbeResult>]) {
        let Some(Comparison { hosts, own_address, .. }) = self.comparison.take().map(|own| *own) else { return };
        let tested = hosts.iter().zip(results).filter_map(|((_, name), result)| Some((name, result.as_ref()?)));
        let (reaching, failing): (Vec<_>, Vec<_>) = tested.partition(|(_, result)| probes::is_answered(result));
        let (Some((_, own)), Some(Some(own_result))) = (hosts.first(), results.first()) else { return };

        let is_local = |name: &str| name == "lo" || name.starts_with("docker") || name.starts_with("br-");
        if own_result.way.as_ref().is_some_and(|way| is_local(&way.taken)) {
            return;
        }

        if probes::is_answered(own_result) {
            self.message.evidence += &format!("; host {own} itself reaches the server");
        } else if let Some((other, _)) = reaching.first() {
            self.message.evidence += &format!("; host {other} reaches the server, and host {own} does not");
            let cure = format!(
                "an allow-list or a route lacks the address of {own} ({own_address}, or its public address behind \
                 NAT): allow it at the server and in the firewalls on the way, or run the client on {other}"
            );
            // The trace may have found a suspect setting on the client's host.
            let is_plain_guess = self.message.cure.starts_with(&format!("{GUESS}: {SERVER_DOWN}"));
            let has_suspect = !is_plain_guess || !self.message.commands.is_empty();
            self.message.cure = if has_suspect { format!("{}; otherwise {cure}", self.message.cure) } else { cure };
        } else {
            let names = Vec::from_iter(failing.iter().map(|(name, _)| name.as_str()));
            self.message.evidence += &format!("; the call also fails from the hosts themselves ({})", names.join(", "));
        }
    }
}
