//! Description of a network, as given to an engine by the creator of the network.

use super::object::Labels;

/// Description of a network, as given to an engine by the creator of the network. Every engine gets the same
/// description, because Compose and Ansible compare the engine's network with their own file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EngineSpec {
    /// Options of the network driver.
    pub options: Labels,
    /// Options of the IPAM driver.
    pub ipam_options: Labels,
    /// Subnets, in the engine's format.
    pub subnets: Vec<WrittenSubnet>,
    /// `--attachable`.
    pub attachable: bool,
}

/// Description of a subnet, in the engine's format. An empty field means that the creator gave no value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WrittenSubnet {
    /// Prefix.
    pub subnet: String,
    /// Part of the prefix that addresses are allocated from.
    pub ip_range: String,
    /// Gateway.
    pub gateway: String,
    /// Reserved addresses, by the name that may use the address.
    pub aux_addresses: Labels,
}
