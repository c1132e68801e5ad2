//! Objects of the fast path.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use pontoon_model::id::{Mac, Vni};

/// The program of the fast path on one port of an overlay bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accelerator {
    /// Network.
    pub vni: Vni,
    /// Name of the port.
    pub port: String,
    /// MAC of the container behind the port. `None`: the port is the VXLAN device.
    pub mac: Option<Mac>,
    /// Addresses of the container, at most one per family. Frames from other addresses take the bridge.
    pub addresses: BTreeSet<IpAddr>,
    /// True if the network has a policy. Only the flows that the guard has just passed then take the fast path.
    pub policed: bool,
    /// True if the policy is enforced. A connection that the guard has just passed then admits further connections of
    /// its client to the same port.
    pub enforced: bool,
    /// Netmask of the IPv4 subnet, if the port belongs to a host link. The frames of a host link may have any source
    /// outside the subnets.
    pub link_mask: Option<Ipv4Addr>,
    /// True if the port has the tc filter, and the bridge has a static entry for `mac`. The bridge sees too few frames
    /// to learn the MAC, and would flood without the entry.
    pub attached: bool,
}

/// Outgoing port for the frames to one MAC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortcut {
    /// Network.
    pub vni: Vni,
    /// MAC of the receiver.
    pub mac: Mac,
    /// Name of the port.
    pub port: String,
    /// True if the port leads to a container, false for the VXLAN device.
    pub local: bool,
}

impl fmt::Display for Accelerator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fast path from {} (VNI {}", self.port, self.vni)?;
        if let Some(mac) = self.mac {
            write!(f, ", {mac}")?;
        }
        for address in &self.addresses {
            write!(f, ", {address}")?;
        }

        f.write_str(if self.policed { ", policed" } else { "" })?;
        f.write_str(if self.enforced { ", enforced" } else { "" })?;
        f.write_str(if self.attached { ")" } else { ", detached)" })
    }
}

impl fmt::Display for Shortcut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fast path to {} of VNI {} ({})", self.mac, self.vni, self.port)
    }
}
