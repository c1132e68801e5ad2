//! The command that lets a dropped probe pass, in the chain that has dropped it.

use pontoon_model::port::Port;
use pontoon_proto::ShellCommand;

use super::filters::{in_policy, rich_family, trust, with_rich_rule};
use super::terms::{Term, with_iptables, with_nft};
use super::{Filters, HostFirewall, in_zone, nft_insert, parts, reloaded};
use crate::dataplane::naming::KernelNames;
use crate::diagnosis::trace::{Dropped, Headers, Hook};

impl Filters {
    /// Returns the commands that accept packets like the dropped probes. Empty: no tool can name the chain.
    pub fn opening(&self, dropped: &Dropped, names: &KernelNames) -> Vec<ShellCommand> {
        self.opening_behind_nat(dropped, names, None)
    }

    /// As [`Self::opening`]. `called`: the port of the probes before NAT has changed their destination.
    #[doc(hidden)]
    pub fn opening_behind_nat(&self, dropped: &Dropped, names: &KernelNames, called: Option<u16>) -> Vec<ShellCommand> {
        let terms = rules(dropped, names, called);
        let is_filtered_link = names.is_host_link(&dropped.headers.incoming);
        self.accepting(dropped, &terms, is_filtered_link)
    }

    /// Returns the commands for rules. `is_filtered_link`: the daemon's own table guards the incoming interface.
    fn accepting(&self, dropped: &Dropped, rules: &[Vec<Term>], is_filtered_link: bool) -> Vec<ShellCommand> {
        let by_tool = dropped.chain.as_deref().and_then(parts);

        match by_tool.and_then(|[_, table, name]| self.with_own_tool(dropped, table, name, &rules[0], is_filtered_link))
        {
            Some(command) => vec![command],
            None => self.insertions(dropped, rules),
        }
    }

    /// Returns the commands that accept all packets between this host and the other end of the dropped probes.
    /// For an incoming request, they accept its port from all sources.
    #[doc(hidden)]
    pub fn wide_opening(&self, dropped: &Dropped) -> Vec<ShellCommand> {
        let Headers { source, destination, .. } = dropped.headers;
        let is_inbound = dropped.spot.hook.is_inbound();
        let table = dropped.chain.as_deref().and_then(parts).map(|[_, table, _]| table);

        match self.tool {
            _ if is_inbound && !dropped.spot.is_reply && !dropped.spot.is_wrapped => match dropped.headers.protocol {
                Some(protocol) if dropped.headers.incoming != "lo" => {
                    let port = Term::ToPort(Port { number: destination.port(), protocol });
                    self.accepting(dropped, &[vec![port]], false)
                }
                _ => Vec::new(),
            },
            // firewalld lets no other program change its table.
            _ if table == Some("firewalld") => Vec::new(),
            HostFirewall::Ufw if table == Some("filter") && is_inbound => {
                let [prepend, allow] = ["ufw prepend allow from", "ufw allow from"].map(ShellCommand::new);
                vec![prepend.value(source.ip()), allow.value(source.ip())]
            }
            HostFirewall::Ufw if table == Some("filter") => {
                let [prepend, allow] = ["ufw prepend allow out to", "ufw allow out to"].map(ShellCommand::new);
                vec![prepend.value(destination.ip()), allow.value(destination.ip())]
            }
            _ if is_inbound => self.insertions(dropped, &[vec![Term::From(source.ip())]]),
            _ => self.insertions(dropped, &[vec![Term::To(destination.ip())]]),
        }
    }

    /// Returns the commands of iptables or nft that put rules at the start of the dropping chain.
    fn insertions(&self, dropped: &Dropped, rules: &[Vec<Term>]) -> Vec<ShellCommand> {
        let hook = dropped.spot.hook.name().to_ascii_uppercase();
        let in_iptables =
            |insert: ShellCommand| rules.iter().map(|terms| with_iptables(insert.clone(), terms)).collect();

        // nftables has not dropped the packets, so iptables-legacy is the suspect.
        let Some(chain) = &dropped.chain else { return in_iptables(legacy(dropped).option("-I", hook)) };
        let Some([family, table, name]) = parts(chain) else { return Vec::new() };

        // A table of iptables has a base chain with the hook's name in capitals.
        let has_base_chain = self.chains.contains(&format!("{family} {table} {hook}"));
        match self.iptables(family, table) {
            Some(iptables) if has_base_chain => in_iptables(iptables.option("-I", name)),
            _ => rules.iter().filter_map(|terms| with_nft(nft_insert(chain)?, terms)).collect(),
        }
    }

    /// Returns the start of a command for a table. `None`: iptables has no filters in such a table.
    fn iptables(&self, family: &str, table: &str) -> Option<ShellCommand> {
        let program = super::iptables_for(&format!("{family} filter INPUT"), self.has_legacy)?;

        match table {
            "filter" => Some(program),
            "raw" | "mangle" | "security" => Some(program.option("-t", table)),
            _ => None,
        }
    }

    /// Returns the command of ufw or of firewalld, if its rules precede the drop. Both accept answers by themselves.
    fn with_own_tool(
        &self,
        dropped: &Dropped,
        table: &str,
        chain: &str,
        terms: &[Term],
        is_filtered_link: bool,
    ) -> Option<ShellCommand> {
        if dropped.spot.is_reply && !dropped.spot.is_wrapped {
            return None;
        }

        let is_of_ufw = dropped.handle.is_none() || chain.starts_with("ufw") && !chain.contains("-before-");
        match self.tool {
            HostFirewall::Ufw if table == "filter" && is_of_ufw && !dropped.chain.as_ref()?.starts_with("inet") => {
                with_ufw(dropped.spot.hook, terms, chain.contains("-user-"))
            }
            HostFirewall::Firewalld if table == "firewalld" => {
                self.with_firewalld(dropped, chain, terms, is_filtered_link)
            }
            _ => None,
        }
    }

    fn with_firewalld(
        &self,
        dropped: &Dropped,
        chain: &str,
        terms: &[Term],
        is_filtered_link: bool,
    ) -> Option<ShellCommand> {
        let Headers { source, destination, protocol, incoming, .. } = &dropped.headers;
        let mut rule = rich_family(source.ip()).to_owned();
        for term in terms {
            rule += &match term {
                Term::ToPort(port) => format!(" port port={} protocol={}", port.number, port.protocol),
                Term::Ping(icmp) => format!(" protocol value={icmp}"),
                // A rich rule knows no interfaces.
                Term::In(_) | Term::From(_) => format!(" source address={}", source.ip()),
                Term::Out(_) => format!(" destination address={}", destination.ip()),
                _ => String::new(),
            };
        }

        // The chains `_pre` and `_deny` precede the open ports of a zone, so only a rich rule can precede them.
        let before_ports = ["_pre", "_deny"].into_iter().find_map(|part| chain.strip_suffix(part));
        let stem = before_ports.unwrap_or(chain.trim_end_matches("_post"));
        if let Some((_, policy)) = stem.split_once("_policy_") {
            return Some(reloaded(with_rich_rule(in_policy(policy), &rule)));
        }

        let zone = in_zone(self.zone(incoming, source.ip()));
        match (dropped.spot.hook, terms.first()?, protocol) {
            (Hook::Forward, ..) => Some(self.forward("pontoon", [rule])),
            (Hook::Input, Term::In(link), _) if before_ports.is_none() && (is_filtered_link || link == "lo") => {
                Some(trust(link))
            }
            (Hook::Input, Term::ToPort(_), Some(protocol)) if before_ports.is_none() => {
                Some(reloaded(zone.value(format!("--add-port={}/{protocol}", destination.port()))))
            }
            (Hook::Input, ..) => Some(reloaded(with_rich_rule(zone, &rule))),
            _ => None,
        }
    }
}

/// Returns narrow rules that survive a new address of a container, where that is safe.
fn rules(Dropped { spot, headers, .. }: &Dropped, names: &KernelNames, called: Option<u16>) -> Vec<Vec<Term>> {
    let Headers { source, destination, incoming, outgoing, .. } = headers;
    let (from_port, to_port) = match headers.protocol {
        Some(protocol) => (
            Term::FromPort(Port { number: source.port(), protocol }),
            Term::ToPort(Port { number: destination.port(), protocol }),
        ),
        None => {
            let icmp = if source.is_ipv4() { "icmp" } else { "ipv6-icmp" };
            (Term::Ping(icmp), Term::Ping(icmp))
        }
    };

    let is_bridge = |name: &str| ["docker", "br-", "podman"].iter().any(|start| name.starts_with(start));
    let is_inner = |name: &str| names.is_host_link(name) || name == names.gateway || is_bridge(name);

    if spot.hook == Hook::Forward {
        // The rules name the interface towards the containers.
        let (there, back) = if is_inner(incoming) && !names.is_host_link(outgoing) {
            (Term::In(incoming.clone()), Term::Out(incoming.clone()))
        } else {
            (Term::Out(outgoing.clone()), Term::In(outgoing.clone()))
        };

        if spot.is_reply {
            return vec![vec![there, Term::Established]];
        }

        // Other containers on an engine's bridge can have the same port behind another `-p`, which must stay closed.
        let published = called.filter(|_| headers.protocol.is_some() && is_bridge(outgoing) && !is_inner(incoming));
        let request = [there, to_port].into_iter().chain(published.map(Term::Called)).collect();
        return vec![request, vec![back, Term::Established]];
    }

    let is_inbound = spot.hook.is_inbound();
    let terms = if is_inbound && incoming == "lo" {
        vec![Term::In(incoming.clone())]
    } else if !is_inbound && outgoing == "lo" {
        vec![Term::Out(outgoing.clone())]
    } else if spot.is_wrapped {
        // The rule must also serve the next host. The daemon's own table refuses strangers.
        vec![to_port]
    } else if spot.is_reply && spot.hook == Hook::Input {
        vec![from_port, Term::Established]
    } else if spot.is_reply && is_inbound {
        // Earlier hooks can precede connection tracking.
        vec![Term::From(source.ip()), from_port]
    } else if spot.is_reply {
        vec![from_port]
    } else if is_inbound && is_inner(incoming) {
        vec![Term::In(incoming.clone()), to_port]
    } else if is_inbound {
        // Such an interface may face the internet.
        vec![Term::From(source.ip()), to_port]
    } else {
        vec![to_port]
    };
    vec![terms]
}

/// Returns the program, with the usual table for filters at the hook.
fn legacy(dropped: &Dropped) -> ShellCommand {
    let program =
        ShellCommand::new(if dropped.headers.source.is_ipv4() { "iptables-legacy" } else { "ip6tables-legacy" });

    match dropped.spot.hook {
        Hook::Prerouting => program.words("-t raw"),
        Hook::Postrouting => program.words("-t mangle"),
        _ => program,
    }
}

/// Returns the command of ufw. `is_denied`: a rule of the user drops the packets, and not the default.
fn with_ufw(hook: Hook, terms: &[Term], is_denied: bool) -> Option<ShellCommand> {
    let mut words: Vec<String> = Vec::new();

    for term in terms {
        match term {
            Term::In(name) => words.extend(["in", "on", name].map(str::to_owned)),
            Term::Out(name) => words.extend(["out", "on", name].map(str::to_owned)),
            Term::ToPort(port) => words.extend(
                ["to", "any", "port", &port.number.to_string(), "proto", &port.protocol.to_string()].map(str::to_owned),
            ),
            Term::From(address) => words.extend(["from".to_owned(), address.to_string()]),
            Term::To(_) | Term::FromPort(_) | Term::Called(_) | Term::Ping(_) | Term::Established => return None,
        }
    }

    let starts = match hook {
        Hook::Forward => ["ufw route prepend allow", "ufw route allow"],
        Hook::Output => ["ufw prepend allow out", "ufw allow out"],
        _ => ["ufw prepend allow", "ufw allow"],
    };
    let [prepend, allow] = starts.map(|start| words.iter().fold(ShellCommand::new(start), ShellCommand::value));

    // `prepend` skips a rule if the denial has the same conditions. `allow` then replaces the denial.
    Some(if is_denied { prepend.and(allow) } else { allow })
}

#[cfg(test)]
mod tests {
    use pontoon_model::port::Protocol;

    use super::*;
    use crate::diagnosis::trace::Hook::{Forward, Input, Output, Postrouting, Prerouting};
    use crate::diagnosis::trace::Spot;

    /// A host link under the default names.
    const LINK: &str = "ptb3fah1";

    /// Returns a request from 192.0.2.1 to port 80 of 192.0.2.2, which a rule has dropped.
    fn request(hook: Hook, incoming: &str, outgoing: &str) -> Dropped {
        let headers = Headers {
            source: "192.0.2.1:61024".parse().unwrap(),
            destination: "192.0.2.2:80".parse().unwrap(),
            protocol: Some(Protocol::Tcp),
            incoming: incoming.into(),
            outgoing: outgoing.into(),
        };
        let spot = Spot { hook, is_reply: false, is_wrapped: false };
        Dropped { spot, headers, chain: None, handle: Some(1), packets: 1 }
    }

    fn reply(hook: Hook, incoming: &str, outgoing: &str) -> Dropped {
        let mut dropped = request(hook, incoming, outgoing);
        dropped.spot.is_reply = true;
        std::mem::swap(&mut dropped.headers.source, &mut dropped.headers.destination);
        dropped
    }

    fn inbound() -> Dropped {
        request(Input, "eth0", "")
    }

    fn commands(tool: HostFirewall, chain: Option<&str>, dropped: Dropped) -> String {
        let chains = ["ip filter INPUT", "ip mangle INPUT", "ip t INPUT", "inet firewalld filter_FWD_policy_pontoon"];
        let filters = Filters { tool, chains: chains.map(String::from).into(), ..Filters::default() };
        let opening = filters.opening(&Dropped { chain: chain.map(String::from), ..dropped }, &KernelNames::default());

        Vec::from_iter(opening.into_iter().map(String::from)).join("; ")
    }

    #[test]
    fn a_rule_accepts_only_packets_like_the_probe() {
        for (dropped, rule) in [
            (inbound(), "-I INPUT -s 192.0.2.1 -p tcp --dport 80"),
            (request(Input, "docker_gwbridge", ""), "-I INPUT -i docker_gwbridge -p tcp --dport 80"),
            (request(Input, "lo", ""), "-I INPUT -i lo"),
            (request(Output, "", "lo"), "-I OUTPUT -o lo"),
            (request(Input, LINK, ""), "-I INPUT -i ptb3fah1 -p tcp --dport 80"),
            (request(Postrouting, LINK, "eth0"), "-t mangle -I POSTROUTING -p tcp --dport 80"),
            (reply(Input, "eth0", ""), "-I INPUT -p tcp --sport 80 -m conntrack --ctstate ESTABLISHED,RELATED"),
            (reply(Prerouting, "eth0", ""), "-t raw -I PREROUTING -s 192.0.2.2 -p tcp --sport 80"),
            (reply(Output, "", "eth0"), "-I OUTPUT -p tcp --sport 80"),
            (reply(Forward, "eth0", "docker0"), "-I FORWARD -o docker0 -m conntrack --ctstate ESTABLISHED,RELATED"),
        ] {
            assert_eq!(commands(HostFirewall::Iptables, None, dropped), format!("iptables-legacy {rule} -j ACCEPT"));
        }
    }

    #[test]
    fn only_the_wide_opening_of_a_request_serves_all_sources() {
        let opening = Filters::default().wide_opening(&inbound());
        let lines = Vec::from_iter(opening.into_iter().map(String::from));
        assert_eq!(lines, ["iptables-legacy -I INPUT -p tcp --dport 80 -j ACCEPT"]);
    }

    #[test]
    fn the_wide_opening_of_other_packets_names_the_other_host() {
        let in_tunnel = Dropped { spot: Spot { hook: Input, is_reply: false, is_wrapped: true }, ..inbound() };
        let answer = || reply(Input, "eth0", "");
        let outbound = || request(Output, "", "eth0");

        for (chain, dropped, expected) in [
            ("ip filter INPUT", in_tunnel, "ufw prepend allow from 192.0.2.1"),
            ("ip filter INPUT", answer(), "ufw prepend allow from 192.0.2.2"),
            ("ip filter OUTPUT", outbound(), "ufw prepend allow out to 192.0.2.2"),
            ("inet t input", answer(), "nft insert rule inet t input ip saddr 192.0.2.2 accept"),
            ("inet t output", outbound(), "nft insert rule inet t output ip daddr 192.0.2.2 accept"),
            ("inet firewalld filter_INPUT", answer(), ""),
            ("ip filter INPUT", request(Input, "lo", ""), ""),
        ] {
            let filters = Filters { tool: HostFirewall::Ufw, ..Filters::default() };
            let opening = filters.wide_opening(&Dropped { chain: Some(chain.into()), ..dropped });
            assert_eq!(opening.first().map(ToString::to_string).unwrap_or_default(), expected, "{chain}");
        }
    }

    #[test]
    fn firewalld_opens_a_port_for_all_unless_a_rule_precedes_its_ports() {
        for (chain, change) in [("filter_IN_public", "--add-port=80/tcp"), ("filter_IN_public_deny", "--add-rich-rule")]
        {
            let filters = Filters { tool: HostFirewall::Firewalld, ..Filters::default() };
            let opening =
                filters.wide_opening(&Dropped { chain: Some(format!("inet firewalld {chain}")), ..inbound() });
            assert!(opening[0].to_string().contains(change), "{opening:?}");
        }
    }

    #[test]
    fn only_a_request_from_outside_to_an_engines_bridge_is_opened_by_its_called_port() {
        for (incoming, outgoing, names_port) in
            [("eth0", "docker0", true), ("eth0", LINK, false), (LINK, "docker0", false)]
        {
            let dropped = request(Forward, incoming, outgoing);
            let opening = Filters::default().opening_behind_nat(&dropped, &KernelNames::default(), Some(8080));
            assert_eq!(opening[0].to_string().contains("--ctorigdstport 8080"), names_port, "{opening:?}");
        }
    }

    #[test]
    fn forwarding_is_opened_in_both_directions_at_the_interface_towards_the_containers() {
        for (incoming, outgoing, there, back) in [
            (LINK, "eth0", "-i ptb3fah1", "-o ptb3fah1"),
            ("pontoon_gw", "eth0", "-i pontoon_gw", "-o pontoon_gw"),
            ("docker0", "eth0", "-i docker0", "-o docker0"),
            ("eth0", "docker0", "-o docker0", "-i docker0"),
            ("docker0", LINK, "-o ptb3fah1", "-i ptb3fah1"),
        ] {
            let expected = format!(
                "iptables-legacy -I FORWARD {there} -p tcp --dport 80 -j ACCEPT; \
                 iptables-legacy -I FORWARD {back} -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"
            );
            assert_eq!(commands(HostFirewall::Iptables, None, request(Forward, incoming, outgoing)), expected);
        }
    }

    #[test]
    fn a_chain_outside_the_rules_of_ufw_and_firewalld_is_opened_directly() {
        for (chain, handle, command) in [
            ("ip filter INPUT", Some(1), "iptables -I INPUT -s 192.0.2.1 -p tcp --dport 80 -j ACCEPT"),
            (
                "ip filter ufw-before-input",
                Some(1),
                "iptables -I ufw-before-input -s 192.0.2.1 -p tcp --dport 80 -j ACCEPT",
            ),
            ("ip mangle INPUT", None, "iptables -t mangle -I INPUT -s 192.0.2.1 -p tcp --dport 80 -j ACCEPT"),
            ("ip raw input", None, "nft insert rule ip raw input ip saddr 192.0.2.1 tcp dport 80 accept"),
            ("ip t INPUT", None, "nft insert rule ip t INPUT ip saddr 192.0.2.1 tcp dport 80 accept"),
            ("inet filter input", None, "nft insert rule inet filter input ip saddr 192.0.2.1 tcp dport 80 accept"),
            ("inet a;b input", None, ""),
        ] {
            for tool in [HostFirewall::Ufw, HostFirewall::Firewalld] {
                assert_eq!(commands(tool, Some(chain), Dropped { handle, ..inbound() }), command);
            }
        }
    }

    #[test]
    fn ufw_opens_its_defaults_and_overrides_a_denial() {
        let ufw = |chain, dropped| commands(HostFirewall::Ufw, Some(&format!("ip filter {chain}")), dropped);
        let port = "to any port 80 proto tcp";
        let wrapped_reply = Dropped { spot: Spot { hook: Input, is_reply: true, is_wrapped: true }, ..inbound() };

        for (chain, dropped, start) in [
            ("INPUT", inbound(), "ufw allow from 192.0.2.1"),
            ("INPUT", wrapped_reply, "ufw allow"),
            ("OUTPUT", request(Output, "", "eth0"), "ufw allow out"),
            ("FORWARD", request(Forward, "eth0", LINK), "ufw route allow out on ptb3fah1"),
        ] {
            assert_eq!(ufw(chain, Dropped { handle: None, ..dropped }), format!("{start} {port}"));
        }
        let rule = format!("allow from 192.0.2.1 {port}");
        assert_eq!(ufw("ufw-user-input", inbound()), format!("ufw prepend {rule} && ufw {rule}"));
    }

    #[test]
    fn firewalld_gets_a_rich_rule_where_an_open_port_is_not_enough() {
        let rich = |condition: &str| format!("--add-rich-rule 'rule priority=-32768 family=ipv4 {condition} accept'");
        let port = "port port=80 protocol=tcp";
        let forwarded = |address| format!("--policy pontoon {}", rich(&format!("{address} {port}")));
        let from_client = rich(&format!("source address=192.0.2.1 {port}"));
        let mut ping = inbound();
        ping.headers.protocol = None;

        for (chain, dropped, change) in [
            ("IN_public", inbound(), from_client.clone()),
            ("IN_public", request(Input, "docker0", ""), from_client.clone()),
            ("IN_public", request(Input, LINK, ""), "--zone trusted --add-interface ptb3fah1".to_owned()),
            ("IN_public", ping, rich("source address=192.0.2.1 protocol value=icmp")),
            ("IN_public_deny", inbound(), from_client.clone()),
            ("IN_public_pre", request(Input, LINK, ""), from_client.clone()),
            ("IN_policy_site_deny", inbound(), format!("--policy site {from_client}")),
            ("FORWARD", request(Forward, LINK, "eth0"), forwarded("source address=192.0.2.1")),
            ("FORWARD", request(Forward, "eth0", LINK), forwarded("destination address=192.0.2.2")),
        ] {
            let found = commands(HostFirewall::Firewalld, Some(&format!("inet firewalld filter_{chain}")), dropped);
            assert_eq!(found, format!("firewall-cmd --permanent {change} && firewall-cmd --reload"));
        }
    }
}
