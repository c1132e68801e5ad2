//! A user's settings for a new network, until the engine tells the network's name.

use ipnet::IpNet;
use pontoon_model::command::{CreateNetwork, WantedSubnet};
use pontoon_model::id::Vni;
use pontoon_model::object::Network;
use serde::{Deserialize, Serialize};

/// The settings that containers keep when their network in the cluster is replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// True if the policy is enforced.
    pub is_enforced: bool,
    /// True if the egress rules are enforced.
    #[serde(default)]
    pub is_egress_enforced: bool,
    /// True if the traffic is encrypted.
    pub is_encrypted: bool,
}

/// The settings that a [`crate::engine::Creation`] compares with an existing network. The names of the fields are on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRequest {
    /// Only the subnets that the user has given.
    subnets: Vec<IpNet>,
    mtu: Option<u32>,
    vni: Option<u32>,
    internal: bool,
    ipv6: bool,
    no_ipv4: bool,
    encrypted: Option<bool>,
    multicast: bool,
    discover: Vec<String>,
}

impl NetworkRequest {
    /// Returns whether the user has left the subnets and the VNI to Pontoon.
    pub fn is_automatic(&self) -> bool {
        self.subnets.is_empty() && self.vni.is_none()
    }

    /// Asks for the encryption that the network's containers have had.
    #[must_use]
    pub fn keeping(self, protection: Protection) -> Self {
        if protection.is_encrypted { Self { encrypted: Some(true), ..self } } else { self }
    }

    /// Replaces a request whose row was lost. The subnets count as the user's, so that no given subnet is dropped in
    /// silence.
    pub fn assumed(provisional: &Network) -> Self {
        let subnets: Vec<IpNet> = provisional.subnets.iter().map(|subnet| subnet.cidr).collect();
        let is_ipv6 = |subnet: &IpNet| subnet.addr().is_ipv6();

        Self {
            mtu: None,
            vni: None,
            internal: provisional.internal,
            ipv6: subnets.iter().any(is_ipv6),
            no_ipv4: subnets.iter().all(is_ipv6),
            encrypted: None,
            multicast: provisional.multicast,
            discover: provisional.discover.clone(),
            subnets,
        }
    }
}

impl From<&CreateNetwork> for NetworkRequest {
    fn from(wanted: &CreateNetwork) -> Self {
        Self {
            subnets: wanted.subnets.iter().map(|subnet| subnet.cidr).collect(),
            mtu: wanted.mtu,
            vni: wanted.vni.map(Vni::get),
            internal: wanted.internal,
            ipv6: wanted.ipv6,
            no_ipv4: wanted.no_ipv4,
            encrypted: wanted.encrypted,
            multicast: wanted.multicast,
            discover: wanted.discover.clone(),
        }
    }
}

impl From<&NetworkRequest> for CreateNetwork {
    fn from(request: &NetworkRequest) -> Self {
        let wanted = |cidr: &IpNet| WantedSubnet { cidr: *cidr, gateway: None, ip_range: None };

        Self {
            subnets: request.subnets.iter().map(wanted).collect(),
            mtu: request.mtu,
            vni: request.vni.and_then(Vni::new),
            internal: request.internal,
            ipv6: request.ipv6,
            no_ipv4: request.no_ipv4,
            encrypted: request.encrypted,
            multicast: request.multicast,
            discover: request.discover.clone(),
            ..Self::default()
        }
    }
}
