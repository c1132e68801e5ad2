//! An address of this host, with its interface.

use std::net::IpAddr;

use ipnet::IpNet;

/// An address of this host, with its interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    /// Address and prefix length.
    pub address: IpNet,
    /// Name of the interface.
    pub interface: String,
    /// True if the interface is up.
    pub up: bool,
    /// True if the interface is a bridge, such as Docker's.
    pub bridge: bool,
}

impl HostAddress {
    /// Returns whether other hosts may reach the address.
    pub fn is_reachable(&self) -> bool {
        self.up && !self.address.addr().is_loopback() && !is_link_local(self.address.addr())
    }
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}
