//! Flood entries of a network with multicast.

use std::fmt;
use std::net::IpAddr;

use pontoon_model::encryption::Transport;
use pontoon_model::id::Vni;

use crate::dataplane::naming::vxlan_name;

/// A VTEP that gets a copy of each multicast frame: `bridge fdb append 00:00:00:00:00:00 dev VXLAN dst VTEP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flood {
    /// Network.
    pub vni: Vni,
    /// Transport of the VXLAN device.
    pub transport: Transport,
    /// VTEP of the other node.
    pub vtep: IpAddr,
}

impl fmt::Display for Flood {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "flood entry of {} to {}", vxlan_name(self.vni, self.transport), self.vtep)
    }
}
