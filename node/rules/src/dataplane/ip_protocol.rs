//! Numbers of the protocols in the header of IP, from IANA's registry "Assigned Internet Protocol Numbers".

pub(crate) const ICMP: u8 = 1;
pub(crate) const IGMP: u8 = 2;
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMPV6: u8 = 58;
pub(crate) const VRRP: u8 = 112;
