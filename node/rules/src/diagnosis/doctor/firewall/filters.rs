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
        let fits = |word: &str| {
            let word = word.trim_matches(['"', ',']);
            word.strip_suffix('*').map_or(word == interface, |start| interface.starts_with(start))
                || word.parse() == Ok(source)
                || word.parse::<IpNet>().is_ok_and(|subnet| subnet.contains(&source))
        };

        self.zones.lines().find_map(|rule| {
            let (start, zone) = rule.trim().rsplit_once(" filter_IN_")?;
            let applies = !start.contains(' ') || start.split(' ').any(fits);
            (applies && !zone.starts_with("policy_")).then_some(zone)
        })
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
        let names: Vec<String> = ports.iter().map(Port::to_string).collect();
        let commands: Vec<String> = ports.iter().map(|port| self.open(*port, underlay)).collect();

        let evidence = format!(
            "this host's firewall refuses by default, and has no rule for {}: other hosts probably cannot join",
            names.join(" and ")
        );
        let cure = format!("open the ports: {}", commands.join(" && "));
        (!ports.is_empty()).then(|| Finding::warning(Check::Ports, evidence, cure))
    }

    /// Returns the warning about a link with `--allow-in` that the `closed` chains do not name. The daemon's own table
    /// lets only the allowed ports through the link.
    pub fn for_allow_in(&self, link: &str, closed: &[String]) -> Option<Finding> {
        let terms = [Term::In(link.to_owned())];
        let in_chain = |chain: &String| match iptables_for(chain, self.has_legacy) {
            Some(iptables) => Some(with_iptables(iptables.words("-I INPUT"), &terms)),
            None => with_nft(nft_insert(chain)?, &terms),
        };
        let command = match self.tool {
            _ if closed.is_empty() => return None,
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
        let accept = rules.into_iter().fold(in_policy(policy), |command, rule| with_rich_rule(command, &rule));
        if self.has_policy(policy) {
            return reloaded(accept);
        }

        // firewall-cmd takes one of these settings at a time.
        let settings = ["--add-ingress-zone ANY", "--add-egress-zone ANY", "--set-priority=-30000"];
        let settings = settings.into_iter().map(|setting| in_policy(policy).words(setting));
        reloaded(settings.fold(in_zone(None).option("--new-policy", policy), ShellCommand::and).and(accept))
    }
}

pub(super) fn trust(link: &str) -> ShellCommand {
    reloaded(in_zone(Some("trusted")).option("--add-interface", link))
}

pub(super) fn in_policy(name: &str) -> ShellCommand {
    in_zone(None).option("--policy", name)
}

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
}
