//! The daemon's rules in the chain `FORWARD` of iptables, for the gateway bridge and for the host links.
//!
//! Two jumps lead to the administrator's filters in `DOCKER-USER` while Docker's own jump is missing: before Docker's
//! start, and for IPv6 before Docker 27. Beside Docker's jump, they would make a rate limit count each packet twice.
//!
//! Two accepts undo the policy `DROP` that Docker sets. Without Docker's jump, the policy is the administrator's, and
//! the daemon adds no accept.

use super::PortClients;
use crate::dataplane::nft::Family;
use crate::dataplane::object::DockerUser;

/// Chain of the administrator's filters.
pub const DOCKER_USER: &str = "DOCKER-USER";

/// Interfaces that have a group of rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Passage {
    /// The gateway bridge, through which containers reach the outside.
    Gateway,
    /// The host links, through which outside clients reach containers.
    Links,
}

/// One rule of a passage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardRule {
    /// Jumps to `DOCKER-USER` with the packets from containers.
    FilterOutbound,
    /// Jumps to `DOCKER-USER` with the packets to containers.
    FilterInbound,
    /// Accepts the packets from containers.
    AcceptOutbound,
    /// Accepts the packets to containers.
    AcceptInbound,
}

impl ForwardRule {
    /// All rules, in their order in the chain.
    pub const ALL: [Self; 4] = [Self::FilterOutbound, Self::FilterInbound, Self::AcceptOutbound, Self::AcceptInbound];

    /// Returns the rule in the syntax of nft, with the comment `mark`. iptables can read each of its expressions.
    pub fn text(self, interfaces: &DockerUser, mark: &str) -> String {
        let jump = |key| format!("{key} \"{}\" jump {DOCKER_USER} comment \"{mark}\"", interfaces.gateway);
        let [outbound, inbound] = interfaces.rules(mark);

        match self {
            Self::FilterOutbound => jump("iifname"),
            Self::FilterInbound => jump("oifname"),
            Self::AcceptOutbound => outbound,
            Self::AcceptInbound => inbound,
        }
    }

    /// Returns whether the rule belongs at the end of the chain, where rules such as `ufw route deny` come first. Only
    /// a last refusal of all packets comes later. The other rules belong directly behind Docker's jump, or at the top.
    pub fn comes_last(self, passage: Passage) -> bool {
        passage == Passage::Links && matches!(self, Self::AcceptOutbound | Self::AcceptInbound)
    }
}

/// Facts about the table `filter` of one family.
#[derive(Debug, Clone, Copy)]
pub struct HostFilter {
    /// Family.
    pub family: Family,
    /// True if the chain `DOCKER-USER` exists.
    pub has_user_chain: bool,
    /// True if `FORWARD` has Docker's jump to `DOCKER-USER`.
    pub has_docker_jump: bool,
    /// True if `FORWARD` already has an accept of the passage.
    pub has_accepts: bool,
    /// True if `INPUT` has the policy `DROP`, which Docker never sets.
    pub drops_input: bool,
}

impl HostFilter {
    /// Returns the rules that a passage needs, in order.
    pub fn rules(self, passage: Passage) -> Vec<ForwardRule> {
        // Docker serves `-p` over IPv6 through a proxy, which a closed `INPUT` protects. An administrator who relies on
        // that protection has no filters for IPv6 in `DOCKER-USER`.
        let is_closed = passage == Passage::Links && self.family == Family::Ip6 && self.drops_input;

        // Docker deletes its jump for a moment to move it to the top, and traffic must continue.
        let accepts = self.has_docker_jump || (self.has_user_chain && self.has_accepts);

        let is_needed = |rule: &ForwardRule| match rule {
            ForwardRule::FilterOutbound | ForwardRule::FilterInbound => self.has_user_chain && !self.has_docker_jump,
            ForwardRule::AcceptOutbound => accepts,
            ForwardRule::AcceptInbound => accepts && !is_closed,
        };

        ForwardRule::ALL.into_iter().filter(is_needed).collect()
    }

    /// Returns the clients of the ports of podman and CNI, from the facts about IPv6. Beside Docker, the replies to
    /// containers need our accept. On a host that closes IPv6, that accept must not open the ports too.
    #[doc(hidden)]
    pub fn port_clients(self, has_last_refusal: bool) -> PortClients {
        let accepts = self.rules(Passage::Gateway).contains(&ForwardRule::AcceptInbound);
        if accepts && (self.drops_input || has_last_refusal) { PortClients::Ipv4 } else { PortClients::All }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKERS: HostFilter = HostFilter {
        family: Family::Ip,
        has_user_chain: true,
        has_docker_jump: true,
        has_accepts: false,
        drops_input: true,
    };

    #[test]
    fn accepts_wait_for_dockers_jump_and_outlast_it() {
        let without_jump = HostFilter { has_docker_jump: false, ..DOCKERS };
        let (jumps, accepts) = ForwardRule::ALL.split_at(2);

        for passage in [Passage::Gateway, Passage::Links] {
            assert_eq!(without_jump.rules(passage), jumps);
            assert_eq!(DOCKERS.rules(passage), accepts);
            assert_eq!(HostFilter { has_accepts: true, ..without_jump }.rules(passage), ForwardRule::ALL);
        }
    }

    #[test]
    fn a_closed_input_closes_only_the_way_in_over_ipv6() {
        let ipv6 = HostFilter { family: Family::Ip6, ..DOCKERS };
        let both = [ForwardRule::AcceptOutbound, ForwardRule::AcceptInbound];

        assert!(!ipv6.rules(Passage::Links).contains(&ForwardRule::AcceptInbound));
        assert_eq!(ipv6.rules(Passage::Gateway), both);
        assert_eq!(DOCKERS.rules(Passage::Links), both);
        assert_eq!(HostFilter { drops_input: false, ..ipv6 }.rules(Passage::Links), both);
    }

    #[test]
    fn each_rule_has_the_mark_and_only_the_accepts_of_links_come_last() {
        let interfaces = DockerUser { gateway: "gw".into(), complete: true };

        for (rule, text, is_last) in [
            (ForwardRule::FilterOutbound, r#"iifname "gw" jump DOCKER-USER comment "ours""#, false),
            (ForwardRule::FilterInbound, r#"oifname "gw" jump DOCKER-USER comment "ours""#, false),
            (ForwardRule::AcceptOutbound, r#"iifname "gw" accept comment "ours""#, true),
            (ForwardRule::AcceptInbound, r#"oifname "gw" accept comment "ours""#, true),
        ] {
            assert_eq!(rule.text(&interfaces, "ours"), text);
            assert_eq!([Passage::Gateway, Passage::Links].map(|passage| rule.comes_last(passage)), [false, is_last]);
        }
    }

    #[test]
    fn our_accept_opens_no_ipv6_port_on_a_closed_host() {
        for (has_docker_jump, drops_input, has_last_refusal, expected) in [
            (true, true, false, PortClients::Ipv4),
            (true, false, true, PortClients::Ipv4),
            (true, false, false, PortClients::All),
            (false, true, true, PortClients::All),
        ] {
            let filter = HostFilter { family: Family::Ip6, has_docker_jump, drops_input, ..DOCKERS };
            assert_eq!(filter.port_clients(has_last_refusal), expected, "{filter:?}");
        }
    }
}
