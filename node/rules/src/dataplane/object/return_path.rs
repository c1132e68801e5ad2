//! The route of replies from a backend to an outside client.

use std::fmt;
use std::net::IpAddr;

use pontoon_model::object::{Family, Sandbox};

/// Routing of a container's replies to the host that has delivered the connection: a routing table with one default
/// route, a rule for the marked replies, and a last rule for a container without a default route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReturnPath {
    /// Namespace of the container.
    pub sandbox: Sandbox,
    /// Address family.
    pub family: Family,
    /// Mark of the replies, and number of the routing table.
    pub mark: u32,
    /// Address of the host on the network. `None`: the route or a rule is missing.
    pub gateway: Option<IpAddr>,
}

impl ReturnPath {
    /// Upper half of each mark. The lower half is the number of a host link.
    pub const MARKS: u32 = 0x5054_0000;

    /// Returns the priority of the rule for marked replies, which must precede the container's own rules.
    ///
    /// A new rule without a priority, as from wg-quick, lands just before the first rule. Some priorities therefore
    /// stay free: rules that share the priority 0 would lose their order.
    pub fn priority(foreign: impl Iterator<Item = u32>) -> u32 {
        const USUAL: u32 = 50;
        const LOWEST: u32 = 4;

        foreign.filter(|priority| *priority > LOWEST).map(|priority| priority - 1).fold(USUAL, u32::min)
    }
}

impl fmt::Display for ReturnPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let via = self.gateway.map_or("incomplete".to_owned(), |gateway| format!("via {gateway}"));
        write!(f, "return path {:#x} in {} ({via})", self.mark, self.sandbox.netns)
    }
}
