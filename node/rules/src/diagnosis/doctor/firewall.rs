//! Commands that open a port or allow forwarding, in the terms of the host's own firewall.
//!
//! A packet must pass every table of nftables, so a rule of iptables opens nothing behind firewalld or another table.
//! A rule of nft in a table of iptables does harm: `iptables-save` may then leave out the whole table.

mod filters;
mod opening;
mod terms;

use pontoon_model::object::Family;
use pontoon_proto::ShellCommand;

use crate::dataplane::nft::{is_nft_identifier, nft_interface};

pub use self::filters::Filters;

/// Start of the command in `open_port`.
const IPTABLES: &str = "iptables -I INPUT -p ";
/// End of the command in `open_port`.
const ACCEPT: &str = " -j ACCEPT";
/// Start of the commands from `open_forwarding` for the IPv4 filter of iptables.
const FORWARD: &str = "iptables -I FORWARD -i ";

/// Returns the command of iptables that opens a port. [`HostFirewall::translate`] adapts the command.
pub(super) fn open_port(protocol: &str, port: u16) -> String {
    open_with_iptables(ShellCommand::new("iptables"), protocol, port).to_string()
}

fn open_with_iptables(iptables: ShellCommand, protocol: &str, port: u16) -> ShellCommand {
    iptables.words("-I INPUT").option("-p", protocol).option("--dport", port).words("-j ACCEPT")
}

/// Returns the command that opens a port in one chain. `None`: no command can name the chain.
fn open_in_chain(chain: &str, protocol: &str, port: u16) -> Option<ShellCommand> {
    match iptables_for(chain, false) {
        Some(iptables) => Some(open_with_iptables(iptables, protocol, port)),
        None => Some(nft_insert(chain)?.value(protocol).option("dport", port).words("accept")),
    }
}

/// Returns the commands that let a gateway bridge's packets, and the answers, through a chain.
pub(super) fn open_forwarding(chain: &str, bridge: &str, has_legacy: bool) -> String {
    if let Some(iptables) = iptables_for(chain, has_legacy) {
        return forward_with_iptables(iptables, bridge);
    }
    let (Some(insert), Some(bridge)) = (nft_insert(chain), nft_interface(bridge)) else {
        return "use the program that has created the chain".to_owned();
    };

    let requests = insert.clone().option("iifname", &bridge).words("accept");
    let answers = insert.option("oifname", &bridge).words("ct state established,related accept");
    format!("{requests}; {answers}")
}

/// Returns the commands that let a gateway bridge's packets, and the answers, through the chain `FORWARD`.
pub(super) fn forward_with_iptables(iptables: ShellCommand, bridge: &str) -> String {
    let insert = iptables.words("-I FORWARD");
    let requests = insert.clone().option("-i", bridge).words("-j ACCEPT");
    let answers = insert.option("-o", bridge).words("-m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT");
    format!("{requests}; {answers}")
}

/// Replaces the commands for the IPv4 filter in a text with a rule of ufw, which survives a boot. ufw accepts the
/// answers by itself. The commands for IPv6 stay, because ufw with `IPV6=no` writes no rule for IPv6.
fn forward_with_ufw(text: &str) -> Option<String> {
    let (_, rest) = text.split_once(FORWARD)?;
    let (bridge, _) = rest.split_once(' ')?;

    let iptables = forward_with_iptables(ShellCommand::new("iptables"), bridge);
    let ufw = ShellCommand::new("ufw route allow in on").value(bridge);
    Some(text.replace(&iptables, &ufw.to_string()))
}

/// Returns the start of a command for a chain that iptables keeps in nftables. `None`: another tool owns the chain.
///
/// `has_legacy`: the host also has tables of iptables-legacy, so the plain `iptables` may write to those tables.
pub(super) fn iptables_for(chain: &str, has_legacy: bool) -> Option<ShellCommand> {
    let [family, table, "INPUT" | "FORWARD"] = parts(chain)? else { return None };
    let program = match (family, has_legacy) {
        ("ip", false) => "iptables",
        ("ip", true) => "iptables-nft",
        ("ip6", false) => "ip6tables",
        ("ip6", true) => "ip6tables-nft",
        _ => return None,
    };

    match table {
        "filter" => Some(ShellCommand::new(program)),
        "mangle" | "security" => Some(ShellCommand::new(program).option("-t", table)),
        _ => None,
    }
}

/// Returns the start of a command that inserts a rule into a chain. `None`: nft's language cannot name the chain.
///
/// nft joins its arguments and parses them again, so the shell's quotes do not protect a name such as `a;b`.
pub(super) fn nft_insert(chain: &str) -> Option<ShellCommand> {
    let parts = parts(chain)?;
    parts.into_iter().all(is_nft_identifier).then(|| ShellCommand::new("nft insert rule").args(parts))
}

/// Returns the start of a command for a zone of firewalld, or for its default zone.
fn in_zone(zone: Option<&str>) -> ShellCommand {
    let command = ShellCommand::new("firewall-cmd --permanent");
    match zone {
        Some(zone) => command.option("--zone", zone),
        None => command,
    }
}

/// Adds the reload, without which a permanent change of firewalld has no effect.
fn reloaded(change: ShellCommand) -> ShellCommand {
    change.and(ShellCommand::new("firewall-cmd --reload"))
}

/// Splits a chain into family, table and name. `None`: a name has a blank.
fn parts(chain: &str) -> Option<[&str; 3]> {
    Vec::from_iter(chain.split(' ')).try_into().ok()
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
    /// Returns whether a text has a command that [`Self::translate`] may replace.
    pub fn is_needed_for(text: &str) -> bool {
        text.contains(IPTABLES) || text.contains(FORWARD)
    }

    /// Recognises the firewall by the host's chains: family, table and name, and true for a filter of incoming packets.
    pub fn of(chains: &[(String, bool)]) -> Self {
        let has = |part: &str| chains.iter().any(|(chain, _)| chain.contains(part));
        let inputs = chains
            .iter()
            .filter(|(chain, is_input)| *is_input && !chain.contains(" pontoon"))
            .map(|(chain, _)| chain)
            .filter(|chain| nft_insert(chain).is_some());

        if has(" firewalld ") || has(" INPUT_ZONES") {
            Self::Firewalld
        } else if has(" ufw-user-input") {
            Self::Ufw
        } else if inputs.clone().all(|chain| iptables_for(chain, false).is_some()) {
            Self::Iptables
        } else {
            Self::Nftables(inputs.cloned().collect())
        }
    }

    /// Returns the command that opens a UDP port.
    pub fn open_udp(&self, port: u16, family: Family) -> String {
        self.translate(&open_port("udp", port), family)
    }

    /// Replaces the command from `open_port` or `open_forwarding` in a text. `family`: the family of the packets
    /// between the hosts.
    pub fn translate(&self, text: &str, family: Family) -> String {
        self.translate_for(text, family, None)
    }

    /// As [`Self::translate`], for a zone of firewalld.
    fn translate_for(&self, text: &str, family: Family, zone: Option<&str>) -> String {
        let translated = match self {
            Self::Ufw if text.contains(FORWARD) => forward_with_ufw(text),
            _ => self.translate_port(text, family, zone),
        };
        translated.unwrap_or_else(|| text.to_owned())
    }

    /// Replaces the command from `open_port` in a text. `None`: the text stays as it is.
    fn translate_port(&self, text: &str, family: Family, zone: Option<&str>) -> Option<String> {
        let (before, rest) = text.split_once(IPTABLES)?;
        let (rule, after) = rest.split_once(ACCEPT)?;

        // A quoted name in the text may look like the command. New quotes inside that name would end its quotes.
        let (protocol @ ("tcp" | "udp"), port) = rule.split_once(" --dport ")? else { return None };
        let port: u16 = port.parse().ok()?;

        let command = match self {
            Self::Iptables if family == Family::V4 => return None,
            Self::Iptables => open_with_iptables(ShellCommand::new("ip6tables"), protocol, port),
            Self::Ufw => ShellCommand::new("ufw allow").arg(format!("{port}/{protocol}")),
            Self::Firewalld => reloaded(in_zone(zone).value(format!("--add-port={port}/{protocol}"))),
            Self::Nftables(chains) => {
                chains.iter().filter_map(|chain| open_in_chain(chain, protocol, port)).reduce(ShellCommand::and)?
            }
        };
        Some(format!("{before}{command}{after}"))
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
            (
                &[input, ("ip site INPUT", true)],
                Family::V4,
                "iptables -I INPUT -p udp --dport 4789 -j ACCEPT && nft insert rule ip site INPUT udp dport 4789 accept",
            ),
        ] {
            let chains: Vec<_> = chains.iter().map(|(chain, is_input)| ((*chain).to_owned(), *is_input)).collect();
            let advice = HostFirewall::of(&chains).translate(&format!("run {} here", open_port("udp", 4789)), family);
            assert_eq!(advice, format!("run {command} here"));
            assert_eq!(HostFirewall::of(&chains).open_udp(4789, family), command);
        }
    }

    #[test]
    fn forwarding_is_opened_with_the_tool_that_owns_the_chain() {
        for (chain, has_legacy, start) in [
            ("ip filter FORWARD", false, "iptables -I FORWARD -i gw -j ACCEPT; iptables -I FORWARD -o gw"),
            ("ip filter FORWARD", true, "iptables-nft -I FORWARD"),
            ("ip6 filter FORWARD", false, "ip6tables -I FORWARD"),
            ("ip6 filter FORWARD", true, "ip6tables-nft -I FORWARD"),
            ("ip mangle FORWARD", false, "iptables -t mangle -I FORWARD"),
            ("inet filter FORWARD", false, "nft insert rule inet filter FORWARD iifname '\"gw\"' accept;"),
            ("inet a;b forward", false, "use the program"),
            ("inet a b forward", false, "use the program"),
        ] {
            let cure = open_forwarding(chain, "gw", has_legacy);
            assert!(cure.starts_with(start), "{chain}: {cure}");
        }

        let cure = open_forwarding("ip filter FORWARD", "gw", false);
        assert!(HostFirewall::is_needed_for(&cure));
        assert!(!HostFirewall::is_needed_for("systemctl restart docker"));
        assert_eq!(HostFirewall::Ufw.translate(&cure, Family::V4), "ufw route allow in on gw");
    }

    #[test]
    fn a_name_that_looks_like_a_cure_keeps_its_quotes() {
        for name in [open_port("$(x)", 1), open_forwarding("ip filter FORWARD", "$(x)", false)] {
            let text = ShellCommand::new("pontoon expose").arg(name.replace('\'', "")).to_string();
            assert_eq!(HostFirewall::Ufw.translate(&text, Family::V4), text);
        }
    }
}
