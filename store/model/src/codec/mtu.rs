//! Commands that change a network and report path MTUs.

use std::collections::BTreeMap;

use pontoon_proto::v1;

use super::encryption::{decode_nodes, encode_nodes};
use crate::command::{ConfigureNetwork, ReportPaths, WantedMtu};
use crate::id::{NetworkId, NodeId};

impl From<&ConfigureNetwork> for v1::ConfigureNetwork {
    fn from(wanted: &ConfigureNetwork) -> Self {
        let ConfigureNetwork { network, mtu, set_labels, remove_labels, description, encrypted, skip } = wanted.clone();
        let mtu = mtu.map(|mtu| match mtu {
            WantedMtu::Auto => 0,
            WantedMtu::Fixed(mtu) => mtu,
        });
        Self { network: network.0, mtu, set_labels, remove_labels, description, encrypted, skip: encode_nodes(&skip) }
    }
}

impl From<v1::ConfigureNetwork> for ConfigureNetwork {
    fn from(
        v1::ConfigureNetwork { network, mtu, set_labels, remove_labels, description, encrypted, skip }: v1::ConfigureNetwork,
    ) -> Self {
        let mtu = mtu.map(|mtu| if mtu == 0 { WantedMtu::Auto } else { WantedMtu::Fixed(mtu) });
        Self {
            network: NetworkId(network),
            mtu,
            set_labels,
            remove_labels,
            description,
            encrypted,
            skip: decode_nodes(&skip),
        }
    }
}

impl From<&ReportPaths> for v1::ReportPaths {
    fn from(report: &ReportPaths) -> Self {
        Self { node: report.node.0, path_mtus: encode_paths(&report.path_mtus) }
    }
}

impl From<v1::ReportPaths> for ReportPaths {
    fn from(report: v1::ReportPaths) -> Self {
        Self { node: NodeId(report.node), path_mtus: decode_paths(&report.path_mtus) }
    }
}

pub(super) fn encode_paths(paths: &BTreeMap<NodeId, u32>) -> BTreeMap<u64, u32> {
    paths.iter().map(|(node, mtu)| (node.0, *mtu)).collect()
}

pub(super) fn decode_paths(paths: &BTreeMap<u64, u32>) -> BTreeMap<NodeId, u32> {
    paths.iter().map(|(node, mtu)| (NodeId(*node), *mtu)).collect()
}
