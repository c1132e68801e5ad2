//! Encryption of networks, tunnel keys, and the steps of switches.

use std::collections::BTreeSet;

use pontoon_proto::v1;

use super::{Changing, list};
use crate::codec::field::message;
use crate::command::{Action, AdmitNode, Outcome};
use crate::encryption::{Encryption, NO_TUNNEL_HINT, Tunnel};
use crate::id::{NetworkId, NodeId};
use crate::level::{ENCRYPTION, RELAYS};
use crate::log_index::LogIndex;
use crate::object::{Cluster, Network, Node};
use crate::rejection::{Reason, Rejection};
use crate::switch::{Switch, SwitchStep};

/// Rejects an action if some nodes lack WireGuard.
fn require_tunnels<'a>(action: &str, nodes: impl IntoIterator<Item = &'a Node>) -> Result<(), Rejection> {
    let lacking = list(nodes.into_iter().filter(|node| node.tunnel.is_none()).map(|node| node.name.clone()));
    if lacking.is_empty() {
        return Ok(());
    }
    Err(Rejection::new(Reason::NoTunnel, format!("cannot {action}: no WireGuard on node {lacking}"), NO_TUNNEL_HINT))
}

/// Checks that a node can have a container on a network.
pub(crate) fn check_transport(network: &Network, node: &Node) -> Result<(), Rejection> {
    if !network.needs_tunnel() {
        return Ok(());
    }
    require_tunnels(&format!("connect a container to the encrypted network {}", network.name), [node])
}

/// Checks that a joining host can follow the cluster's rule.
pub(super) fn check_admission(admit: &AdmitNode, cluster: &Cluster) -> Result<(), Rejection> {
    if cluster.encryption != Encryption::Required || admit.wireguard || admit.voter_only {
        return Ok(());
    }
    let message =
        format!("node {} cannot be admitted: the host has no WireGuard, and encryption is required", admit.name);
    Err(Rejection::new(Reason::NoTunnel, message, NO_TUNNEL_HINT))
}

/// Arguments of [`crate::command::Command::ReportTunnel`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportTunnel {
    /// Node.
    pub node: NodeId,
    /// Keys, port and address. `number` is ignored: the cluster chooses the number.
    pub tunnel: Tunnel,
}

message!(ReportTunnel = v1::ReportTunnel, "report_tunnel" { node, tunnel });

impl Action for ReportTunnel {
    fn feature_level(&self) -> u32 {
        if self.tunnel.inner_key.or(self.tunnel.next_inner_key).is_some() { RELAYS } else { ENCRYPTION }
    }

    fn author(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node, tunnel } = *self;
        let old = change.working_node(node)?;
        let others = || change.state.tunnels().filter(|(other, _)| other.id != node);

        let shares_key = |other: &Tunnel| other.keys().any(|key| tunnel.keys().any(|own| own == key));
        if let Some((other, _)) = others().find(|(_, other)| shares_key(other)) {
            let message = format!("node {} reports the tunnel key of node {}", old.name, other.name);
            return Err(Rejection::new(Reason::NodeKeyTaken, message, "remove the folder `tunnel` in its data folder"));
        }

        let used: BTreeSet<u32> = others().map(|(_, other)| other.number).collect();
        let number = match old.tunnel {
            Some(known) => known.number,
            None => (1..).find(|number| !used.contains(number)).expect("a cluster has fewer nodes than numbers"),
        };

        // A node has a next key only during a rotation.
        let next_key = tunnel.next_key.filter(|_| change.state.switch_of(None).is_some());
        let next_inner_key = next_key.and(tunnel.next_inner_key);
        let node = Node { tunnel: Some(Tunnel { number, next_key, next_inner_key, ..tunnel }), ..old.clone() };
        if node != *old {
            change.put(node);
        }
        Ok(Outcome::Done)
    }
}

/// Arguments of [`crate::command::Command::ConfirmStep`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfirmStep {
    /// Node.
    pub node: NodeId,
    /// Network of the switch. `None`: the switch is the key rotation.
    pub network: Option<NetworkId>,
    /// Start of the step. The confirmation of an earlier step has no effect.
    pub since: LogIndex,
}

message!(ConfirmStep = v1::ConfirmStep { node, network, since });

impl Action for ConfirmStep {
    fn feature_level(&self) -> u32 {
        ENCRYPTION
    }

    fn author(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { node, network, since } = *self;
        if change.state.switch_of(network).is_some_and(|switch| switch.since == since) {
            change.stop_waiting(network, node);
        }
        Ok(Outcome::Done)
    }
}

/// Arguments of [`crate::command::Command::RotateKeys`].
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RotateKeys {
    /// Nodes that need a new key.
    pub nodes: BTreeSet<NodeId>,
    /// Nodes that the rotation does not wait for.
    pub skip: BTreeSet<NodeId>,
}

message!(RotateKeys = v1::RotateKeys { nodes, skip });

impl Action for RotateKeys {
    fn feature_level(&self) -> u32 {
        ENCRYPTION
    }

    fn audit(&self, _: &Outcome) -> Option<String> {
        Some("rotated tunnel keys".to_owned())
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { nodes, skip } = self;
        let Some(mut cluster) = change.state.cluster.clone() else { return Ok(Outcome::Done) };
        let named = nodes.difference(skip).map(|id| change.working_node(*id)).collect::<Result<Vec<_>, _>>()?;
        require_tunnels("rotate the tunnel key", named.iter().copied())?;

        let switch = match cluster.rotations.switch.take() {
            Some(switch) => {
                check_rotating(&switch, &named)?;
                switch
            }
            None if named.is_empty() => return Ok(Outcome::Done),
            None => {
                cluster.rotations.generation = cluster.rotations.generation.wrapping_add(1);
                if change.state.tunnels().all(|(node, _)| nodes.contains(&node.id)) {
                    cluster.rotations.latest = Some(change.now);
                }
                Switch::at(SwitchStep::Preparing, change.entry_index, nodes.clone())
            }
        };
        change.put_rotation(cluster, switch.skipping(skip));
        Ok(Outcome::Done)
    }
}

impl Changing<'_> {
    /// Checks that the nodes and the networks fit a new rule.
    pub(super) fn check_rule(&self, rule: Encryption) -> Result<(), Rejection> {
        if rule != Encryption::Required {
            return Ok(());
        }
        require_tunnels("require encryption", self.state.nodes_without_tunnel())?;

        let plain = self.state.networks.values().filter(|network| !network.encrypted || network.switch.is_some());
        let plain = list(plain.map(|network| network.name.clone()));
        if plain.is_empty() {
            return Ok(());
        }

        let message = format!("cannot require encryption: these networks are not encrypted yet: {plain}");
        Err(Rejection::new(Reason::EncryptionRequired, message, "run `pontoon network set NAME --encrypted on` first"))
    }

    /// Returns whether a network is to be encrypted. `name` is the network's name for messages.
    pub(super) fn choose_encrypted(&self, name: &str, wanted: Option<bool>) -> Result<bool, Rejection> {
        let rule = self.state.encryption();
        if (rule, wanted) == (Encryption::Required, Some(false)) {
            let message = format!("{name} cannot be plain: the cluster requires encryption");
            let hint = "allow plain networks with `pontoon cluster set encryption=wanted`";
            return Err(Rejection::new(Reason::EncryptionRequired, message, hint));
        }
        Ok(wanted.unwrap_or(rule != Encryption::Off))
    }

    /// Returns the switch of a network to plain or encrypted. A switch in the opposite direction turns around.
    pub(super) fn switch_to(
        &self,
        network: &Network,
        encrypted: bool,
        skip: &BTreeSet<NodeId>,
    ) -> Result<Option<Switch>, Rejection> {
        let nodes = self.state.nodes_of_network(network.id);
        let mut switch = network.switch.clone();
        if encrypted != network.encrypted {
            if encrypted {
                let needed = nodes.difference(skip).filter_map(|id| self.state.nodes.get(id));
                require_tunnels(&format!("encrypt network {}", network.name), needed)?;
            }
            let step = switch.map_or(SwitchStep::Adding, |switch| switch.step.reversed());
            switch = Some(Switch::at(step, self.entry_index, nodes));
        }
        Ok(switch.and_then(|switch| self.advance(switch.skipping(skip), network.id, encrypted)))
    }

    /// Advances the switch of a network. Skipped nodes may still send in clear, so an encryption stays at its last step
    /// until these nodes have confirmed.
    fn advance(&self, switch: Switch, network: NetworkId, encrypted: bool) -> Option<Switch> {
        let nodes = self.state.nodes_of_network(network);
        let skipped = &switch.skipped & &nodes;
        let last = Switch { skipped: skipped.clone(), ..Switch::at(SwitchStep::Removing, self.entry_index, skipped) };

        let must_wait = encrypted && !last.waiting.is_empty();
        switch.advanced(self.entry_index, &nodes).or(must_wait.then_some(last))
    }

    /// Lets all switches continue without a removed node.
    pub(super) fn leave_switches(&mut self, node: NodeId) {
        let networks: Vec<_> = self.state.switches().map(|(network, _)| network.map(|network| network.id)).collect();
        for network in networks {
            self.stop_waiting(network, node);
        }
    }

    /// Lets a switch continue without waiting for a node. Without a network, the switch is the key rotation.
    fn stop_waiting(&mut self, network: Option<NetworkId>, node: NodeId) {
        let Some(switch) = self.state.switch_of(network).filter(|switch| switch.waiting.contains(&node)) else {
            return;
        };
        let switch = switch.clone().without(node);

        if let Some(network) = network.and_then(|id| self.state.networks.get(&id)).cloned() {
            let switch = self.advance(switch, network.id, network.encrypted);
            self.put(Network { switch, ..network });
        } else if let Some(cluster) = self.state.cluster.clone() {
            self.put_rotation(cluster, switch);
        }
    }

    /// Advances the key rotation. At its end, the next keys replace the current keys.
    fn put_rotation(&mut self, mut cluster: Cluster, switch: Switch) {
        let nodes = self.state.tunnels().map(|(node, _)| node.id).collect();
        cluster.rotations.switch = switch.advanced(self.entry_index, &nodes);

        if cluster.rotations.switch.is_none() {
            let rotated = self.state.tunnels().filter_map(|(node, tunnel)| {
                let tunnel = Some(Tunnel {
                    key: tunnel.next_key?,
                    next_key: None,
                    inner_key: tunnel.next_inner_key,
                    next_inner_key: None,
                    ..*tunnel
                });
                Some(Node { tunnel, ..node.clone() })
            });
            for node in rotated.collect::<Vec<_>>() {
                self.put(node);
            }
        }
        self.put(cluster);
    }
}

/// Checks that the rotation in progress gives these nodes a new key.
fn check_rotating(switch: &Switch, nodes: &[&Node]) -> Result<(), Rejection> {
    let is_rotating = |node: &Node| {
        node.tunnel.is_some_and(|tunnel| tunnel.next_key.is_some())
            || switch.step == SwitchStep::Preparing && switch.waiting.contains(&node.id)
    };

    let Some(node) = nodes.iter().find(|node| !is_rotating(node)) else { return Ok(()) };
    let message = format!("cannot rotate the tunnel key of node {}: another rotation is in progress", node.name);
    Err(Rejection::new(Reason::RotationInProgress, message, "try again after its end; `pontoon status` shows its step"))
}
