//! Checks of the VXLAN path to the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::NodeId;
use pontoon_model::object::Node;
use pontoon_proto::ShellCommand;

use super::cluster::{ClusterView, Greeting};
use super::firewall::open_port;
use super::{Check, Finding, HostAddress};
use crate::dataplane::probe;
use crate::diagnosis::trace::{Loss, checksum_offload_off};

/// Response time of a daemon from which a probe can miss its deadline of a second, in milliseconds.
const SLOW_MS: u64 = 800;

/// Checks the answers to the VXLAN probes. `answered`: nodes that replied, or the error of the probes. `host`:
/// addresses of this host. [`super::peers`] reports the nodes whose daemon does not answer by TCP either.
pub fn vxlan(
    view: &ClusterView<'_>,
    answered: &Result<BTreeSet<NodeId>, String>,
    greetings: &BTreeMap<NodeId, Result<Greeting, String>>,
    host: &[HostAddress],
) -> Vec<Finding> {
    let greeted = |id: &NodeId| view.greeted(greetings, *id);
    let probed: BTreeSet<NodeId> = probe::targets(view.state, view.me).into_values().filter(greeted).collect();
    if probed.is_empty() {
        return Vec::new();
    }

    let answered = match answered {
        Ok(answered) => answered,
        Err(why) => {
            let evidence = format!("pontoond could not test the VXLAN path to the other nodes: {why}");
            let cure = "wait for the next pass of the reconcile loop; if the problem persists, see the log of pontoond";
            return vec![Finding::warning(Check::Vxlan, evidence, cure)];
        }
    };

    // The daemon of a node answers the probes, so the silence of a slow daemon proves no broken path.
    let is_slow = |id: &NodeId| matches!(greetings.get(id), Some(Ok(greeting)) if greeting.took_ms >= SLOW_MS);
    let (slow, silent): (BTreeSet<NodeId>, _) = probed.difference(answered).copied().partition(is_slow);

    let mut found = unreached(view, &silent, host);
    for Node { name, .. } in slow.iter().filter_map(|id| view.state.nodes.get(id)) {
        let evidence = format!("node {name} is slow, and has not answered the VXLAN probes in time");
        let cure = format!("check the load of {name} and of this host, and run pontoon doctor again");
        found.push(Finding::warning(Check::Vxlan, evidence, cure).about(name));
    }
    for node in probed.intersection(answered).filter_map(|id| view.state.nodes.get(id)) {
        let evidence = format!("VXLAN packets reach node {} ({}) and return", node.name, node.data_addr);
        found.push(Finding::ok(Check::Vxlan, evidence).about(&node.name));
    }
    found
}

/// Returns a failure for every ready node without an answer by VXLAN.
pub fn unreached(view: &ClusterView<'_>, silent: &BTreeSet<NodeId>, host: &[HostAddress]) -> Vec<Finding> {
    let Some(me) = view.state.nodes.get(&view.me) else { return Vec::new() };
    let interface = host.iter().find(|known| known.address.addr() == me.data_addr);
    // Without its data address, this node reaches no other node: `addresses` reports the loss.
    let Some(interface) = interface.filter(|known| known.up) else { return Vec::new() };

    let port = view.state.cluster.as_ref().map_or(0, |cluster| cluster.vxlan_port);
    let probed: BTreeSet<NodeId> = probe::targets(view.state, view.me).into_values().collect();
    let all_are_silent = probed.len() > 1 && probed.is_subset(silent);

    let mut found = Vec::new();
    for node in silent.intersection(&probed).filter_map(|id| view.state.nodes.get(id)) {
        let evidence = format!(
            "VXLAN packets do not reach node {}'s data address {} through {}: this host cannot reach the containers \
             there (UDP port {port})",
            node.name, node.data_addr, interface.interface
        );
        found.push(Finding::failure(Check::Vxlan, evidence, cure(me, node, all_are_silent, port)).about(&node.name));
    }
    found
}

/// Returns a failure if nodes answer plain probes, but none in TCP whose checksum was left to this host's card.
pub fn damaged_tcp(view: &ClusterView<'_>, losing: &BTreeSet<NodeId>, host: &[HostAddress]) -> Option<Finding> {
    let names: Vec<&str> = losing.iter().filter_map(|id| Some(view.state.nodes.get(id)?.name.as_str())).collect();
    let me = view.state.nodes.get(&view.me).filter(|_| !names.is_empty())?;
    let interface = &host.iter().find(|known| known.address.addr() == me.data_addr)?.interface;

    let evidence = format!(
        "VXLAN packets with TCP inside do not reach {}, although other VXLAN packets do: {interface} probably damages \
         their checksum",
        names.join(", ")
    );
    let cure = format!("run {}, and keep that in the host's network settings", checksum_offload_off(interface));
    Some(Finding::failure(Check::Vxlan, evidence, cure))
}

/// Addition to each cure that opens the VXLAN port. The daemon exempts these packets from connection tracking.
pub(crate) const UNTRACKED: &str = " (in and out, and without --state: the packets are untracked)";

/// Returns the command that most likely repairs the VXLAN path. `all_are_silent`: no other node answers either.
fn cure(me: &Node, other: &Node, all_are_silent: bool, port: u16) -> String {
    let has_separate_address = |node: &Node| node.data_addr != node.advertise.ip();
    let move_to = |address: IpAddr| ShellCommand::new("pontoon node move").option("--data-addr", address).to_string();
    let opening = open_port("udp", port);
    let name = &other.name;

    if let Some(hidden) = [me, other].into_iter().find(|node| is_translated(node)) {
        let public = hidden.advertise.ip();
        return format!(
            "NAT hides the data address of {}: start pontoond there with --tunnel-addr {public}, and encrypt the \
             networks; if a private network connects both hosts, allow UDP port {port} instead: {opening}",
            hidden.name
        );
    }

    // If only one of both nodes has a separate data address, that address is the suspect.
    match (has_separate_address(me), has_separate_address(other)) {
        (false, true) => format!("on {name}: {}", move_to(other.advertise.ip())),
        (true, false) => move_to(me.advertise.ip()),
        _ if all_are_silent => format!("allow UDP port {port} on this host{UNTRACKED}: {opening}"),
        _ => format!("allow UDP port {port} on {name} or on this host{UNTRACKED}: {opening}"),
    }
}

/// Returns whether the advertise address of a node lies in none of its host's subnets, as in many clouds.
fn is_translated(node: &Node) -> bool {
    let public = node.advertise.ip();
    let mut subnets = node.routes.iter().filter(|route| !route.is_advisory());

    public != node.data_addr && !node.routes.is_empty() && !subnets.any(|route| route.destination.contains(&public))
}

/// Adds the result of a trace to the finding of a broken path.
pub fn with_losses(finding: &mut Finding, losses: &[Loss]) {
    let mut cures = Vec::new();

    for Loss { evidence, cure, command } in losses {
        finding.evidence += &format!("; {evidence}");
        cures.push(match command {
            Some(command) => format!("on {}: {}", command.node_name, command.line),
            None => cure.clone(),
        });
    }
    cures.dedup();

    // A data address that the other host cannot reach looks like a firewall between both.
    if losses.iter().any(|loss| loss.command.is_some()) || finding.cure.contains(UNTRACKED) {
        finding.cure = cures.join("; ");
    }
}
