//! Commands that open a port, in the terms of the host's own firewall. A packet must pass every table of nftables, so a
//! rule of iptables opens nothing behind firewalld or another table.

use pontoon_model::object::Family;

/// Start of the command in `open_port`.
const IPTABLES: &str = "iptables -I INPUT -p ";
/// End of the command in `open_port`.
const ACCEPT: &str = " -j ACCEPT";

/// Returns the command of iptables that opens a port. [`HostFirewall::translate`] adapts the command.
pub(super) fn open_port(protocol: &str, port: u16) -> String {
    format!("{IPTABLES}{protocol} --dport {port}{ACCEPT}")
}

/// Tool that manages the filter for the host's incoming packets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum HostFirewall {
    /// iptables, or no firewall.
    #[default]
    Iptables,
    /// ufw.
    Ufw,
    /// firewalld.
    Firewalld,
    /// Chains of nftables for incoming packets, each as family, table and name.
    Nftables(Vec<String>),
}

impl HostFirewall {
    /// Returns whether a text has a command from `open_port`.
    pub fn is_needed_for(text: &str) -> bool {
        text.contains(IPTABLES)
    }

    /// Recognises the firewall by the host's chains: family, table and name, and true for a filter of incoming packets.
    pub fn of(chains: &[(String, bool)]) -> Self {
        let has = |part: &str| chains.iter().any(|(chain, _)| chain.contains(part));
        // The names become part of a command for a shell.
        let is_plain = |chain: &&String| chain.chars().all(|c| c.is_ascii_alphanumeric() || " _-.".contains(c));
        let inputs = chains
            .iter()
            .filter(|(chain, is_input)| *is_input && !chain.contains(" pontoon"))
            .map(|(chain, _)| chain)
            .filter(is_plain);
        let is_of_iptables = |chain: &&String| chain.starts_with("ip") && chain.ends_with(" INPUT");
        if has(" firewalld ") || has(" INPUT_ZONES") {
            Self::Firewalld
        } else if has(" ufw-user-input") {
            Self::Ufw
        } else if inputs.clone().all(|chain| is_of_iptables(&chain)) {
            Self::Iptables
        } else {
            Self::Nftables(inputs.cloned().collect())
        }
    }

    /// Returns the command that opens a UDP port.
    pub fn open_udp(&self, port: u16, family: Family) -> String {
        self.translate(&open_port("udp", port), family)
    }

    /// Replaces the command from `open_port` in a text. `family`: the family of the packets between the hosts.
    pub fn translate(&self, text: &str, family: Family) -> String {
        let Some((before, rest)) = text.split_once(IPTABLES) else { return text.to_owned() };
        let Some((rule, after)) = rest.split_once(ACCEPT) else { return text.to_owned() };
        let Some((protocol, port)) = rule.split_once(" --dport ") else { return text.to_owned() };
        let command = match self {
            Self::Iptables if family == Family::V4 => return text.to_owned(),
            Self::Iptables => format!("ip6tables -I INPUT -p {rule}{ACCEPT}"),
            Self::Ufw => format!("ufw allow {port}/{protocol}"),
            Self::Firewalld => {
                format!("firewall-cmd --permanent --add-port={port}/{protocol} && firewall-cmd --reload")
            }
            Self::Nftables(chains) => {
                let insert = |chain| format!("nft insert rule {chain} {protocol} dport {port} accept");
                chains.iter().map(insert).collect::<Vec<_>>().join(" && ")
            }
        };
        format!("{before}{command}{after}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_fits_the_firewall_of_the_host() {
        let (input, docker) = (("ip filter INPUT", true), ("ip filter DOCKER", false));
        for (chains, family, command) in [
            (&[][..], Family::V4, "iptables -I INPUT -p udp --dport 4789 -j ACCEPT"),
            (
                &[input, docker, ("ip pontoon input", true)],
                Family::V6,
                "ip6tables -I INPUT -p udp --dport 4789 -j ACCEPT",
            ),
            (&[input, ("ip filter ufw-user-input", false)], Family::V4, "ufw allow 4789/udp"),
            (
                &[docker, ("inet firewalld filter_INPUT", true)],
                Family::V4,
                "firewall-cmd --permanent --add-port=4789/udp && firewall-cmd --reload",
            ),
            (
                &[("inet filter input", true), ("inet $(x) input", true), docker],
                Family::V4,
                "nft insert rule inet filter input udp dport 4789 accept",
            ),
        ] {
            let chains: Vec<_> = chains.iter().map(|(chain, is_input)| ((*chain).to_owned(), *is_input)).collect();
            let advice = HostFirewall::of(&chains).translate(&format!("run {} here", open_port("udp", 4789)), family);
            assert_eq!(advice, format!("run {command} here"));
        }
    }
}
