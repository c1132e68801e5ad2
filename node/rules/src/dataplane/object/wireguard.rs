//! WireGuard devices, with their peers and routes.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use pontoon_model::encryption::{Slot, TunnelKey};

/// A WireGuard device. The UDP socket of an outer device is in the host's namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireGuard {
    /// Slot.
    pub slot: Slot,
    /// Public half of the device's key. `None`: the device has no key.
    pub key: Option<TunnelKey>,
    /// UDP port.
    pub port: u16,
    /// MTU.
    pub mtu: u32,
    /// True if the device is administratively up.
    pub up: bool,
}

/// Another node on a WireGuard device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireGuardPeer {
    /// Slot of the device.
    pub slot: Slot,
    /// Public key.
    pub key: TunnelKey,
    /// Configured address and port. `None`: the device answers at the source of the peer's packets.
    pub endpoint: Option<SocketAddr>,
    /// Source addresses that the peer may use.
    pub allowed: BTreeSet<IpNet>,
    /// Interval of keepalive packets, in seconds.
    pub keepalive: u16,
    /// True if another program has set a preshared key.
    pub preshared: bool,
}

/// Route through a WireGuard device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelRoute {
    /// Address of another node inside the tunnels.
    pub to: IpAddr,
    /// Slot of the device.
    pub slot: Slot,
}

/// Returns the name of a slot's device. Before Linux 6.15, no interface of the host may have the same name.
pub fn device_name(slot: Slot) -> &'static str {
    match slot {
        Slot::First => "pontoon_wg0",
        Slot::Second => "pontoon_wg1",
        Slot::FirstInner => "pontoon_wg0i",
        Slot::SecondInner => "pontoon_wg1i",
    }
}

/// Returns the slot of the device with this name.
pub fn slot_named(name: &str) -> Option<Slot> {
    Slot::ALL.into_iter().find(|slot| device_name(*slot) == name)
}

impl fmt::Display for WireGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WireGuard device {} (port {}, mtu {}", device_name(self.slot), self.port, self.mtu)?;
        if let Some(key) = self.key {
            write!(f, ", public key {key}")?;
        }
        f.write_str(if self.up { ", up)" } else { ", down)" })
    }
}

impl fmt::Display for WireGuardPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "peer {} of {} (keepalive {}", self.key, device_name(self.slot), self.keepalive)?;
        if let Some(endpoint) = self.endpoint {
            write!(f, ", at {endpoint}")?;
        }
        for allowed in &self.allowed {
            write!(f, ", from {allowed}")?;
        }
        f.write_str(if self.preshared { ", with a preshared key)" } else { ")" })
    }
}

impl fmt::Display for TunnelRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "route to {} dev {}", self.to, device_name(self.slot))
    }
}
