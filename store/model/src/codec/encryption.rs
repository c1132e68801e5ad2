//! Tunnels, switches, and their commands.

use std::collections::BTreeSet;

use pontoon_proto::v1;

use super::error::{ADDRESS, CodecError, invalid, parse_optional, required};
use super::object::public_key;
use crate::encryption::{ConfirmStep, Encryption, ReportTunnel, RotateKeys, Tunnel, TunnelKey};
use crate::id::{NetworkId, NodeId};
use crate::log_index::LogIndex;
use crate::switch::{Switch, SwitchStep};

pub(super) fn encode_nodes(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

pub(super) fn decode_nodes(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

pub(super) fn encode_rule(rule: Encryption) -> i32 {
    i32::from(match rule {
        Encryption::Off => v1::Encryption::Off,
        Encryption::Wanted => v1::Encryption::Wanted,
        Encryption::Required => v1::Encryption::Required,
    })
}

pub(super) fn decode_rule(rule: i32) -> Result<Encryption, CodecError> {
    match v1::Encryption::try_from(rule) {
        Ok(v1::Encryption::Off) => Ok(Encryption::Off),
        Ok(v1::Encryption::Wanted) => Ok(Encryption::Wanted),
        Ok(v1::Encryption::Required) => Ok(Encryption::Required),
        Err(_) => Err(invalid("cluster", "encryption", &rule.to_string(), "off, wanted or required")),
    }
}

impl From<&Switch> for v1::Switch {
    fn from(Switch { step, since, waiting, skipped }: &Switch) -> Self {
        let step = match step {
            SwitchStep::Preparing => v1::SwitchStep::Preparing,
            SwitchStep::Adding => v1::SwitchStep::Adding,
            SwitchStep::Sending => v1::SwitchStep::Sending,
            SwitchStep::Removing => v1::SwitchStep::Removing,
        };
        Self { step: step.into(), since: since.0, waiting: encode_nodes(waiting), skipped: encode_nodes(skipped) }
    }
}

impl TryFrom<v1::Switch> for Switch {
    type Error = CodecError;

    fn try_from(v1::Switch { step, since, waiting, skipped }: v1::Switch) -> Result<Self, CodecError> {
        let step = match v1::SwitchStep::try_from(step) {
            Ok(v1::SwitchStep::Preparing) => SwitchStep::Preparing,
            Ok(v1::SwitchStep::Adding) => SwitchStep::Adding,
            Ok(v1::SwitchStep::Sending) => SwitchStep::Sending,
            Ok(v1::SwitchStep::Removing) => SwitchStep::Removing,
            Err(_) => return Err(invalid("switch", "step", &step.to_string(), "a step")),
        };
        Ok(Self { step, since: LogIndex(since), waiting: decode_nodes(&waiting), skipped: decode_nodes(&skipped) })
    }
}

impl From<Tunnel> for v1::Tunnel {
    fn from(tunnel: Tunnel) -> Self {
        Self {
            number: tunnel.number,
            key: tunnel.key.0.to_vec(),
            next_key: tunnel.next_key.map(|key| key.0.to_vec()).unwrap_or_default(),
            port: tunnel.port.into(),
            public_addr: tunnel.public_addr.map(|address| address.to_string()).unwrap_or_default(),
        }
    }
}

impl TryFrom<v1::Tunnel> for Tunnel {
    type Error = CodecError;

    fn try_from(tunnel: v1::Tunnel) -> Result<Self, CodecError> {
        const WHAT: &str = "tunnel";
        let key = |bytes: &[u8]| public_key(WHAT, bytes).map(TunnelKey);
        Ok(Self {
            number: tunnel.number,
            key: key(&tunnel.key)?,
            next_key: (!tunnel.next_key.is_empty()).then(|| key(&tunnel.next_key)).transpose()?,
            port: tunnel.port.try_into().map_err(|_| invalid(WHAT, "port", &tunnel.port.to_string(), "a port"))?,
            public_addr: parse_optional(WHAT, "public_addr", &tunnel.public_addr, ADDRESS)?,
        })
    }
}

impl From<&ReportTunnel> for v1::ReportTunnel {
    fn from(report: &ReportTunnel) -> Self {
        Self { node: report.node.0, tunnel: Some(report.tunnel.into()) }
    }
}

impl TryFrom<v1::ReportTunnel> for ReportTunnel {
    type Error = CodecError;

    fn try_from(report: v1::ReportTunnel) -> Result<Self, CodecError> {
        Ok(Self { node: NodeId(report.node), tunnel: required("report_tunnel", "tunnel", report.tunnel)?.try_into()? })
    }
}

impl From<&ConfirmStep> for v1::ConfirmStep {
    fn from(ConfirmStep { node, network, since }: &ConfirmStep) -> Self {
        Self { node: node.0, network: network.map(|network| network.0), since: since.0 }
    }
}

impl From<v1::ConfirmStep> for ConfirmStep {
    fn from(v1::ConfirmStep { node, network, since }: v1::ConfirmStep) -> Self {
        Self { node: NodeId(node), network: network.map(NetworkId), since: LogIndex(since) }
    }
}

impl From<&RotateKeys> for v1::RotateKeys {
    fn from(wanted: &RotateKeys) -> Self {
        Self { nodes: encode_nodes(&wanted.nodes), skip: encode_nodes(&wanted.skip) }
    }
}

impl From<v1::RotateKeys> for RotateKeys {
    fn from(wanted: v1::RotateKeys) -> Self {
        Self { nodes: decode_nodes(&wanted.nodes), skip: decode_nodes(&wanted.skip) }
    }
}
