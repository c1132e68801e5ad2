//! Checks of the encryption: WireGuard in the kernel, the tunnels, and switches in progress.

use pontoon_model::command::ENCRYPTION;
use pontoon_model::encryption::{Encryption, NO_TUNNEL_HINT, Transport};
use pontoon_model::id::NodeId;
use pontoon_model::object::{Network, Node, NodeState};
use pontoon_model::state::State;
use pontoon_model::switch::Switch;
use pontoon_proto::{ShellCommand, value};

use super::firewall::open_port;
use super::{Check, Finding, count};
use crate::containers::labels::keys::RELAY_LABEL;
use crate::dataplane::object::device_name;
use crate::dataplane::wireguard::{TunnelTest, own};
use crate::engine::named_networks;
use crate::features::encryption::missing_handshakes;

/// Returns the names of the nodes. `None`: there are no nodes.
fn names<'a>(nodes: impl Iterator<Item = &'a Node>) -> Option<String> {
    let names = nodes.map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ");
    if names.is_empty() { None } else { Some(names) }
}

/// Reports whether this host's kernel has WireGuard. `needed`: the cluster uses tunnels.
pub fn wireguard(present: bool, needed: bool) -> Finding {
    let evidence = "the kernel has no WireGuard: no container of this host can use an encrypted network";
    match (present, needed) {
        (true, _) => Finding::ok(Check::Encryption, "the kernel has WireGuard"),
        (false, true) => Finding::failure(Check::Encryption, evidence, NO_TUNNEL_HINT),
        (false, false) => Finding::ok(Check::Encryption, format!("not in use; {evidence}; {NO_TUNNEL_HINT}")),
    }
}

/// Returns warnings about the encryption of the whole cluster.
pub fn encryption(state: &State) -> Vec<Finding> {
    let mut found: Vec<Finding> = state.switches().map(|(network, current)| switch(state, network, current)).collect();
    let mut warn = |evidence, cure: &str| found.push(Finding::warning(Check::Encryption, evidence, cure));

    if let Some(old) = names(state.nodes.values().filter(|node| node.feature_level < ENCRYPTION)) {
        let evidence = format!("all networks stay in clear: pontoond on node {old} is too old to encrypt");
        warn(evidence, "upgrade pontoond there");
    }

    let lacking = names(state.nodes_without_tunnel().filter(|node| node.state == NodeState::Ready));
    if let Some(lacking) = lacking
        && state.uses_tunnels()
    {
        warn(format!("no WireGuard on node {lacking}: containers there cannot use encrypted networks"), NO_TUNNEL_HINT);
    }

    let is_unclear = |node: &&Node| node.labels.get(RELAY_LABEL).is_some_and(|text| value::switch(text).is_err());
    if let Some(unclear) = names(state.nodes.values().filter(is_unclear)) {
        let evidence = format!("the label {RELAY_LABEL} of node {unclear} is neither on nor off, and counts as off");
        warn(evidence, "correct the value with pontoon node label");
    }

    let remote: Vec<&Node> = state.nodes.values().filter(|node| !node.is_direct()).collect();
    for network in named_networks(state).filter(|network| !network.encrypted) {
        let is_on = |node: &&Node| state.networks_of_node(node.id).contains(&network.id);
        if let Some(finding) = plain_across_nat(state, network, remote.iter().copied().filter(is_on)) {
            found.push(finding);
        } else if state.encryption() == Encryption::Wanted {
            let evidence =
                format!("network {} is plain, although the cluster has the setting encryption=wanted", network.name);
            found.push(Finding::warning(Check::Encryption, evidence, format!("run {}", encrypt(network))));
        }
    }
    found
}

/// Returns the command that encrypts a network.
pub(in crate::diagnosis) fn encrypt(network: &Network) -> ShellCommand {
    ShellCommand::new("pontoon network set").arg(&network.name).words("--encrypted on")
}

/// Warns about a plain network if NAT hides one of these nodes.
pub fn plain_across_nat<'a>(
    state: &State,
    network: &Network,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Option<Finding> {
    if network.encrypted {
        return None;
    }

    let remote = names(nodes.into_iter().filter(|node| !node.is_direct()))?;
    let evidence =
        format!("network {} is plain, and plain VXLAN does not cross the NAT of node {remote}", network.name);
    let cure = match names(state.nodes_without_tunnel()) {
        Some(lacking) => format!("run `modprobe wireguard` on {lacking}, and then run {}", encrypt(network)),
        None => format!("run {}", encrypt(network)),
    };
    Some(Finding::warning(Check::Encryption, evidence, cure))
}

/// Describes the switch of a network, or the key rotation.
pub fn switch(state: &State, network: Option<&Network>, switch: &Switch) -> Finding {
    let (subject, command) = match network {
        None => ("the rotation of tunnel keys".to_owned(), ShellCommand::new("pontoon node rotate-key")),
        Some(Network { name, encrypted, .. }) => {
            let (goal, value) = if *encrypted { ("encrypted", "on") } else { ("plain", "off") };
            let set = ShellCommand::new("pontoon network set").arg(name).option("--encrypted", value);
            (format!("the switch of network {name} to {goal}"), set)
        }
    };

    let waiting = || switch.waiting.iter().filter_map(|id| state.nodes.get(id));
    if switch.is_overdue() {
        let skipped = names(waiting()).unwrap_or_default();
        let evidence = format!("{subject} has skipped node {skipped}: containers there may still send in clear");
        let cure = "start pontoond there, or turn the host off and remove the node";
        return Finding::warning(Check::Encryption, evidence, cure);
    }

    // A node that is down can also fail the tests of the awaited nodes.
    let needed = network.map(|network| &state.nodes_of_network(network.id) - &switch.skipped).unwrap_or_default();
    let needed = needed.union(&switch.waiting).filter_map(|id| state.nodes.get(id));

    let in_clear = network.is_some_and(|network| network.transports().sending == Transport::Plain);
    let evidence = format!(
        "{subject} waits for node {} at the step {}{}",
        names(waiting()).unwrap_or_default(),
        switch.step,
        if in_clear { ", with the traffic in clear" } else { "" }
    );

    let cure = match names(needed.filter(|node| node.state == NodeState::Down)) {
        Some(down) => format!("start pontoond on {down}, or run {}", command.option("--force", down.replace(' ', ""))),
        None => format!("run pontoon doctor there; to skip a node, run {}", command.words("--force NODE")),
    };
    Finding::warning(Check::Encryption, evidence, cure)
}

/// Checks the tunnel from node `me` to another node. `None`: the nodes need no tunnel, or the other node is not ready.
pub fn tunnel(state: &State, me: NodeId, other: NodeId, tunnels: &TunnelTest) -> Option<Finding> {
    let cluster = state.cluster.as_ref()?;
    let own_tunnel = own(state, me)?;
    let node = state.nodes.get(&other).filter(|node| other != me && node.state == NodeState::Ready)?;
    let peer_tunnel = node.tunnel.as_ref()?;
    let name = &node.name;
    if tunnels.answered.contains(&other) {
        return Some(working_tunnel(state, me, node, tunnels).about(name));
    }

    let slot = cluster.rotations.slots().sending;
    let since = match tunnels.session(cluster, slot, peer_tunnel).handshake {
        Some(time) => format!("latest handshake at {time}"),
        None => "no handshake so far".to_owned(),
    };
    let evidence = format!("the tunnel to node {name} is silent: {since}");
    if node.behind_nat && state.nodes.get(&me)?.behind_nat {
        let cure = format!(
            "both nodes are behind NAT, and no relay connects them: they need tunnels to a public node without the label \
             {RELAY_LABEL}=off; or forward the tunnel ports to one node, and set --tunnel-addr there"
        );
        return Some(Finding::warning(Check::Encryption, evidence, cure).about(name));
    }

    let rotate = ShellCommand::new("pontoon node rotate-key").arg(name);
    let own_port = own_tunnel.port_of(slot);
    let there = format!("{} on {name}", peer_tunnel.port_of(slot));
    let here = format!("{own_port} on this host ({})", open_port("udp", own_port));
    // A host behind NAT receives only replies.
    let places = match (state.nodes.get(&me)?.behind_nat, node.behind_nat) {
        (true, _) => there,
        (_, true) => here,
        _ => format!("{there} and {here}"),
    };

    let cure = format!(
        "allow UDP port {places}, and the other tunnel port for key rotations; run pontoon doctor on {name}, which checks \
         the key there; if a clock was set back, WireGuard takes handshakes for replays: run {rotate}"
    );
    Some(Finding::failure(Check::Encryption, evidence, cure).about(name))
}

/// Describes a tunnel that answers. A relay is normal only between two nodes behind NAT.
fn working_tunnel(state: &State, me: NodeId, other: &Node, tunnels: &TunnelTest) -> Finding {
    let answers = format!("the tunnel to node {} answers", other.name);
    let Some(relay) = tunnels.relay_to(state, other.id) else { return Finding::ok(Check::Encryption, answers) };

    let evidence = format!("{answers} through {}", relay.name);
    if other.behind_nat && state.nodes.get(&me).is_some_and(|own| own.behind_nat) {
        return Finding::ok(Check::Encryption, evidence);
    }

    let cure = "repair the direct path, or allow the UDP ports of the tunnels there; the traffic returns 30 s later";
    Finding::warning(Check::Encryption, evidence, cure)
}

/// Checks the keys of this node's devices, and the handshakes that a rotation waits for.
pub fn tunnel_keys(state: &State, me: NodeId, tunnels: &TunnelTest) -> Vec<Finding> {
    let (Some(cluster), Some(own_tunnel)) = (&state.cluster, own(state, me)) else { return Vec::new() };
    let mut found = Vec::new();

    for (slot, key) in &tunnels.keys {
        if *key != cluster.rotations.key_of(own_tunnel, *slot) {
            let evidence =
                format!("device {} has the public key {key}, which the other nodes do not know", device_name(*slot));
            let cure = "stop the program that changes the key; pontoond restores the key";
            found.push(Finding::failure(Check::Encryption, evidence, cure));
        }
    }

    for (Node { name, .. }, port) in missing_handshakes(state, me, tunnels) {
        let evidence = format!("the key rotation waits for a handshake with the second device of node {name}");
        let cure = format!("allow UDP port {port} on {name}");
        found.push(Finding::warning(Check::Encryption, evidence, cure).about(name));
    }
    found
}

/// Reports the plain packets of encrypted networks that this node has dropped.
pub fn clear_packets(tunnels: &TunnelTest) -> Finding {
    let total: u64 = tunnels.clear.values().sum();
    let evidence =
        format!("{} of encrypted networks since the start of pontoond", count(total as usize, "clear packet"));
    if total == 0 {
        return Finding::ok(Check::Encryption, evidence);
    }

    let cure = "this node has dropped the packets; pontoon node inspect shows the node that a switch has skipped, or whose \
                address a stranger uses";
    Finding::warning(Check::Encryption, evidence, cure)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::doctor::Severity;
    use crate::fixtures::{ME, small_state};

    #[test]
    fn nat_decides_the_port_to_open_and_excuses_a_relay_only_at_both_ends() {
        let other = NodeId(2);

        for (behind_nat, cure_if_silent, level_if_relayed) in [
            ([false, false], "allow UDP port 51871 on node2 and 51871 on this host", Severity::Warning),
            ([true, false], "allow UDP port 51871 on node2, and the other", Severity::Warning),
            ([false, true], "allow UDP port 51871 on this host", Severity::Warning),
            ([true, true], "both nodes are behind NAT", Severity::Ok),
        ] {
            let mut state = small_state();
            for ((node, behind_nat), number) in state.nodes.values_mut().zip(behind_nat).zip(1..) {
                node.behind_nat = behind_nat;
                node.tunnel = Some(pontoon_model::fixtures::tunnel(number));
            }
            let cluster = state.cluster.as_mut().unwrap();
            cluster.encryption = Encryption::Wanted;
            let relays = [((cluster.rotations.slots().sending, other), NodeId(3))].into();
            let relayed = TunnelTest { answered: [other].into(), relays, ..TunnelTest::default() };

            let cure = tunnel(&state, ME, other, &TunnelTest::default()).unwrap().cure;

            assert!(cure.starts_with(cure_if_silent), "{cure}");
            assert_eq!(tunnel(&state, ME, other, &relayed).unwrap().level, level_if_relayed, "{behind_nat:?}");
        }
    }
}
