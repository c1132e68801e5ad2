//! Follows probes through the hooks of netfilter, on several hosts at once (docs/decisions/diagnosis.md).
//!
//! - `plan`: the hosts that trace, the probes, and the places that the probes must pass
//! - `script`: the temporary tables that mark the probes
//! - `legacy`: the rules of iptables-legacy that depend on the source
//! - `log`: the kernel's messages of one namespace, summed up
//! - `visits`: the rules that the probes have passed
//! - `loss`: the place at which the probes end
//! - `cause`: the setting that stops the probes there

mod cause;
mod legacy;
mod log;
mod loss;
mod plan;
mod script;
mod visits;

use std::net::SocketAddr;

use pontoon_model::port::Protocol;

#[doc(hidden)]
pub use self::legacy::legacy_rules;
pub use self::log::{Dropped, TraceLog, TraceMessage};
pub(crate) use self::loss::{ALL_PORTS, checksum_offload_off, dropping_place, is_foreign};
pub use self::loss::{Located, Loss, Traces, locate};
pub use self::plan::TracePlan;
pub(crate) use self::plan::{Stage, Waypoint};
pub use self::script::TraceScript;

/// Number of source ports that belong to a tag.
pub const TAG_PORTS: u16 = 32;

/// Layout of the header of IP in one version. All numbers are in bytes.
struct IpHeader {
    /// Offset of the number of the next protocol.
    protocol: usize,
    /// Offset of the source address.
    source: usize,
    /// Offset of the destination address.
    destination: usize,
    /// Length without options.
    length: usize,
}

impl IpHeader {
    /// The layout of RFC 791.
    const V4: Self = Self { protocol: 9, source: 12, destination: 16, length: 20 };
    /// The layout of RFC 8200.
    const V6: Self = Self { protocol: 6, source: 8, destination: 24, length: 40 };
}

/// Offset of the source port in the header of TCP or UDP, in bytes.
const SOURCE_PORT_OFFSET: usize = 0;
/// Offset of the destination port in the header of TCP or UDP, in bytes.
const DESTINATION_PORT_OFFSET: usize = 2;

/// Returns a tag. Its ports lie above those that Linux gives to clients, so that other packets rarely have them.
pub fn tag(random: u16) -> u16 {
    /// `FIRST_TAG` of `node/bpf/card.c`.
    const FIRST: u16 = 61_024;

    FIRST + random % ((u16::MAX - FIRST) / TAG_PORTS) * TAG_PORTS
}

/// Hook of netfilter, in the order in which a packet can pass them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names are netfilter's")]
pub enum Hook {
    Ingress,
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
}

impl Hook {
    /// The hooks of the IP stack.
    const OF_IP: [Self; 5] = [Self::Prerouting, Self::Input, Self::Forward, Self::Output, Self::Postrouting];

    /// Returns the name in nft's language.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Prerouting => "prerouting",
            Self::Input => "input",
            Self::Forward => "forward",
            Self::Output => "output",
            Self::Postrouting => "postrouting",
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::OF_IP.into_iter().chain([Self::Ingress]).find(|hook| hook.name() == name)
    }

    /// Returns whether the hook lies before the forwarding and the sending of a packet.
    pub(crate) fn is_inbound(self) -> bool {
        self < Self::Forward
    }
}

/// A packet as a chain sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Headers {
    /// Source. The port of a ping has no meaning.
    pub source: SocketAddr,
    /// Destination.
    pub destination: SocketAddr,
    /// `None`: a ping.
    pub protocol: Option<Protocol>,
    /// Name of the incoming interface, if any.
    pub incoming: String,
    /// Name of the outgoing interface, if any.
    pub outgoing: String,
}

/// A kind of packet at a hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Spot {
    /// Hook.
    pub hook: Hook,
    /// True for an answer.
    pub is_reply: bool,
    /// True for a packet inside a tunnel.
    pub is_wrapped: bool,
}

/// Chain that marks packets. The kernel's messages have its name, which therefore tells everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Marker {
    spot: Spot,
    /// True behind all other chains of the hook, and false before them.
    has_passed: bool,
}

impl Marker {
    fn chain(self) -> String {
        let side = if self.has_passed { "passed" } else { "entered" };
        let direction = if self.spot.is_reply { "reply" } else { "request" };
        let form = if self.spot.is_wrapped { "wrapped" } else { "plain" };

        format!("{}_{side}_{direction}_{form}", self.spot.hook.name())
    }

    fn of_chain(name: &str) -> Option<Self> {
        let [hook, side, direction, form] = Vec::from_iter(name.split('_'))[..] else { return None };
        let spot = Spot { hook: Hook::named(hook)?, is_reply: direction == "reply", is_wrapped: form == "wrapped" };

        Some(Self { spot, has_passed: side == "passed" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tag_has_a_whole_block_of_high_ports() {
        assert_eq!([0, 1, 139, 140].map(tag), [61_024, 61_056, 65_472, 61_024]);
    }

    #[test]
    fn only_the_hooks_before_the_forwarding_are_inbound() {
        let inbound = Hook::OF_IP.into_iter().filter(|hook| hook.is_inbound());
        assert_eq!(Vec::from_iter(inbound), [Hook::Prerouting, Hook::Input]);
    }
}
