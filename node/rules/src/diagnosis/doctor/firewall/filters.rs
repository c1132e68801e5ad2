//! The firewall of one namespace, and the advice that needs no probe.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::object::Family;
use pontoon_model::port::Port;
use pontoon_proto::ShellCommand;

use super::terms::{Term, with_iptables, with_nft};
use super::{HostFirewall, in_zone, iptables_for, nft_insert, open_port, reloaded};
use crate::diagnosis::doctor::{Check, Finding, HostAddress};

/// The firewall of a host or of a container. All commands for a firewall come from this type.
#[derive(Debug, Clone, Default)]
pub struct Filters {
    /// Tool that manages the firewall.
    pub tool: HostFirewall,
    /// All chains, each as family, table and name.
    pub chains: Vec<String>,
    /// nft's listing of the chain in which firewalld chooses the zone.
    pub zones: String,
    /// True if the namespace has tables of iptables-legacy.
    pub has_legacy: bool,
}

impl Filters {
    /// Returns firewalld's zone for packets from an address. The rules for sources precede those for interfaces.
    pub(super) fn zone(&self, interface: &str, source: IpAddr) -> Option<&str> {
        for rule in self.zones.lines() {
            let Some((start, zone)) = rule.trim().rsplit_once(" filter_IN_") else { continue };

            // A rule with only `jump` or `goto` has no condition, and leads to the default zone.
            let applies = !start.contains(' ') || start.split(' ').any(|word| matches_packet(word, interface, source));
            if applies && !zone.starts_with("policy_") {
                return Some(zone);
            }
        }
        None
    }

    /// Adapts the command in the cure of a finding. `underlay`: the address at which the other hosts call.
    pub fn fit(&self, text: &str, underlay: &HostAddress) -> String {
        let address = underlay.address.addr();
        self.tool.translate_for(text, Family::of(address), self.zone(&underlay.interface, address))
    }

    /// Returns the command that opens a port for the other hosts.
    pub fn open(&self, port: Port, underlay: &HostAddress) -> String {
        self.fit(&open_port(&port.protocol.to_string(), port.number), underlay)
    }

    /// Returns the warning about the ports of a first host that its firewall does not name.
    pub fn before_join(&self, ports: &[Port], underlay: &HostAddress) -> Option<Finding> {
        if ports.is_empty() {
            return None;
        }

        let names: Vec<String> = ports.iter().map(Port::to_string).collect();
        let commands: Vec<String> = ports.iter().map(|port| self.open(*port, underlay)).collect();

        let evidence = format!(
            "this host's firewall refuses by default, and has no rule for {}: other hosts probably cannot join",
            names.join(" and ")
        );
        let cure = format!("open the ports: {}", commands.join(" && "));
        Some(Finding::warning(Check::Ports, evidence, cure))
    }

    /// Returns the warning about a link with `--allow-in` that the `closed` chains do not name. The daemon's own table
    /// lets only the allowed ports through the link.
    pub fn for_allow_in(&self, link: &str, closed: &[String]) -> Option<Finding> {
        if closed.is_empty() {
            return None;
        }

        let terms = [Term::In(link.to_owned())];
        let in_chain = |chain: &String| match iptables_for(chain, self.has_legacy) {
            Some(iptables) => Some(with_iptables(iptables.words("-I INPUT"), &terms)),
            None => with_nft(nft_insert(chain)?, &terms),
        };
        let command = match self.tool {
            HostFirewall::Ufw => ShellCommand::new("ufw allow in on").value(link),
            HostFirewall::Firewalld => trust(link),
            _ => closed.iter().filter_map(in_chain).reduce(ShellCommand::and)?,
        };

        let evidence = format!(
            "this host's firewall refuses by default, and has no rule for {link}: --allow-in probably has no effect"
        );
        Some(Finding::warning(Check::Ports, evidence, format!("open the interface: {command}")))
    }

    /// Returns the warning about a link with `--route-for` under firewalld, which forwards only translated packets.
    pub fn for_route_for(&self, link: &str, subnets: &[IpNet]) -> Option<Finding> {
        if self.tool != HostFirewall::Firewalld || self.has_policy(link) {
            return None;
        }

        let rules = subnets.iter().map(|subnet| format!("{} destination address={subnet}", rich_family(subnet.addr())));
        let evidence = format!("firewalld has no policy {link}: --route-for probably has no effect");
        Some(Finding::warning(Check::Forwarding, evidence, format!("add the policy: {}", self.forward(link, rules))))
    }

    fn has_policy(&self, name: &str) -> bool {
        self.chains.iter().any(|chain| chain.ends_with(&format!("_policy_{name}")))
    }

    /// Returns the commands that accept forwarded packets in a policy of firewalld.
    pub(super) fn forward(&self, policy: &str, rules: impl IntoIterator<Item = String>) -> ShellCommand {
        let mut accept = in_policy(policy);
        for rule in rules {
            accept = with_rich_rule(accept, &rule);
        }
        if self.has_policy(policy) {
            return reloaded(accept);
        }

        // firewall-cmd takes one of these settings at a time.
        let mut create = in_zone(None).option("--new-policy", policy);
        for setting in ["--add-ingress-zone ANY", "--add-egress-zone ANY", "--set-priority=-30000"] {
            create = create.and(in_policy(policy).words(setting));
        }
        reloaded(create.and(accept))
    }
}

/// Returns whether a word of a listed rule names the interface or the source of a packet.
fn matches_packet(word: &str, interface: &str, source: IpAddr) -> bool {
    let word = word.trim_matches(['"', ',']);
    let names_interface = match word.strip_suffix('*') {
        Some(prefix) => interface.starts_with(prefix),
        None => word == interface,
    };

    names_interface || word.parse() == Ok(source) || word.parse::<IpNet>().is_ok_and(|subnet| subnet.contains(&source))
}

/// Returns the command that moves an interface into firewalld's zone `trusted`, which accepts all packets.
pub(super) fn trust(link: &str) -> ShellCommand {
    reloaded(in_zone(Some("trusted")).option("--add-interface", link))
}

/// Returns the start of a command for a policy of firewalld.
pub(super) fn in_policy(name: &str) -> ShellCommand {
    in_zone(None).option("--policy", name)
}

/// Returns the condition of a rich rule for the family of an address.
pub(super) fn rich_family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "family=ipv4" } else { "family=ipv6" }
}

/// Adds a rule that precedes all other rules of its zone or policy.
pub(super) fn with_rich_rule(command: ShellCommand, condition: &str) -> ShellCommand {
    command.option("--add-rich-rule", format!("rule priority=-32768 {condition} accept"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zone_of_a_source_precedes_that_of_an_interface_and_the_default() {
        let zones = r#"chain filter_INPUT_POLICIES {
            ip saddr 10.1.0.0/16 goto filter_IN_work
            iifname "eth1" jump filter_IN_policy_allow-host-ipv6
            iifname "eth1" jump filter_IN_internal
            iifname "wg*" goto filter_IN_trusted
            jump filter_IN_public
        }"#;
        let filters = Filters { zones: zones.into(), ..Filters::default() };

        for (interface, second, zone) in
            [("eth1", 1, "work"), ("eth1", 2, "internal"), ("wg0", 2, "trusted"), ("eth10", 2, "public")]
        {
            assert_eq!(filters.zone(interface, [10, second, 0, 1].into()), Some(zone));
        }
    }

    fn managed_by(tool: HostFirewall) -> Filters {
        Filters { tool, ..Filters::default() }
    }

    #[test]
    fn the_first_host_gets_a_command_for_each_closed_port() {
        let address = "192.0.2.1/24".parse().unwrap();
        let underlay = HostAddress { address, interface: "eth0".into(), up: true, bridge: false };
        let ports = ["7300/tcp", "4789/udp"].map(|port| port.parse().unwrap());
        let ufw = managed_by(HostFirewall::Ufw);

        let cure = ufw.before_join(&ports, &underlay).unwrap().cure;

        assert_eq!(cure, "open the ports: ufw allow 7300/tcp && ufw allow 4789/udp");
        assert_eq!(ufw.before_join(&[], &underlay), None);
    }

    #[test]
    fn a_link_is_opened_with_the_tool_of_the_host() {
        let closed = ["ip filter INPUT", "inet site in"].map(String::from);
        let in_each_chain = "iptables -I INPUT -i h1 -j ACCEPT && nft insert rule inet site in iifname '\"h1\"' accept";
        let trusted = "firewall-cmd --permanent --zone trusted --add-interface h1 && firewall-cmd --reload";

        for (tool, command) in [
            (HostFirewall::Nftables(closed.to_vec()), in_each_chain),
            (HostFirewall::Ufw, "ufw allow in on h1"),
            (HostFirewall::Firewalld, trusted),
        ] {
            let filters = managed_by(tool);
            assert_eq!(filters.for_allow_in("h1", &closed).unwrap().cure, format!("open the interface: {command}"));
            assert_eq!(filters.for_allow_in("h1", &[]), None);
        }
    }

    #[test]
    fn routed_clients_need_a_policy_only_under_firewalld() {
        let subnets = ["10.0.1.0/24", "fd00::/64"].map(|subnet| subnet.parse().unwrap());
        let chains = vec!["inet firewalld filter_FWD_policy_h2".into()];
        let firewalld = Filters { chains, ..managed_by(HostFirewall::Firewalld) };

        let cure = firewalld.for_route_for("h1", &subnets).unwrap().cure;

        assert!(cure.starts_with("add the policy: firewall-cmd --permanent --new-policy h1 && "), "{cure}");
        assert!(cure.contains(" family=ipv4 destination address=10.0.1.0/24 accept"), "{cure}");
        assert!(cure.contains(" family=ipv6 destination address=fd00::/64 accept"), "{cure}");
        assert_eq!(firewalld.for_route_for("h2", &subnets), None);
        assert_eq!(managed_by(HostFirewall::Ufw).for_route_for("h1", &subnets), None);
    }
}
