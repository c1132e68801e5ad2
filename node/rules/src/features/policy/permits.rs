//! Permits: the parts of a grant, one for each element in the kernel. A network can have thousands, so a permit is
//! cheap to derive and to compare, and a pass handles only the permits that have changed.

use pontoon_model::policy::Traffic;
use pontoon_model::port::Protocol;

use super::classes::Compiled;
use crate::dataplane::ip_protocol::{ICMP, ICMPV6, VRRP};

/// A port or a protocol of a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Permit {
    /// Number of the grant.
    pub(super) grant: u32,
    pub(super) covered: Covered,
}

/// Traffic that one lookup finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Covered {
    Everything,
    /// A protocol without ports, by its number in IP.
    Protocol(u8),
    /// 256 ports, from this multiple of 256 on.
    Block(Protocol, u16),
    Port(Protocol, u16),
}

impl Compiled {
    /// Returns the permits of all grants. Overlapping ranges repeat a permit.
    pub(crate) fn permits(&self) -> Vec<Permit> {
        let mut permits = Vec::new();

        for (&grant, ports) in &self.grants {
            let permit = |covered| Permit { grant, covered };
            for &traffic in ports {
                match traffic {
                    Traffic::All => permits.push(permit(Covered::Everything)),
                    Traffic::Icmp => permits.extend([ICMP, ICMPV6].map(Covered::Protocol).map(permit)),
                    Traffic::Vrrp => permits.push(permit(Covered::Protocol(VRRP))),
                    Traffic::Ports(protocol, first, last) => permits.extend(split(protocol, first, last).map(permit)),
                }
            }
        }
        permits
    }
}

/// Splits a range into whole blocks and single ports.
fn split(protocol: Protocol, first: u16, last: u16) -> impl Iterator<Item = Covered> {
    // The high byte of a port is the number of its block.
    (first >> 8..=last >> 8).flat_map(move |block| {
        let low = first.max(block << 8);
        let high = last.min(block << 8 | 0xff);

        let is_whole = high - low == 0xff;
        let ports = if is_whole { low..=low } else { low..=high };
        ports.map(move |port| if is_whole { Covered::Block(protocol, port) } else { Covered::Port(protocol, port) })
    })
}
