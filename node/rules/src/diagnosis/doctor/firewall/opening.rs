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
        let rules = rules(dropped, names);
        let hook = dropped.spot.hook.name().to_ascii_uppercase();
        let in_iptables =
            |insert: ShellCommand| rules.iter().map(|terms| with_iptables(insert.clone(), terms)).collect();

        // nftables has not dropped the packets, so iptables-legacy is the suspect.
        let Some(chain) = &dropped.chain else { return in_iptables(legacy(dropped).option("-I", hook)) };
        let Some([family, table, name]) = parts(chain) else { return Vec::new() };
        if let Some(command) = self.with_own_tool(dropped, table, name, &rules[0]) {
            return vec![command];
        }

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
    fn with_own_tool(&self, dropped: &Dropped, table: &str, chain: &str, terms: &[Term]) -> Option<ShellCommand> {
        if dropped.spot.is_reply && !dropped.spot.is_wrapped {
            return None;
        }

        let is_of_ufw = dropped.handle.is_none() || chain.starts_with("ufw") && !chain.contains("-before-");
        match self.tool {
            HostFirewall::Ufw if table == "filter" && is_of_ufw && !dropped.chain.as_ref()?.starts_with("inet") => {
                with_ufw(dropped.spot.hook, terms, chain.contains("-user-"))
            }
            HostFirewall::Firewalld if table == "firewalld" => self.with_firewalld(dropped, chain, terms),
            _ => None,
        }
    }

    fn with_firewalld(&self, dropped: &Dropped, chain: &str, terms: &[Term]) -> Option<ShellCommand> {
        let Headers { source, destination, protocol, incoming, .. } = &dropped.headers;
        let mut rule = rich_family(source.ip()).to_owned();
        for term in terms {
            rule += &match term {
                Term::ToPort(port) => format!(" port port={} protocol={}", port.number, port.protocol),
                Term::Ping(icmp) => format!(" protocol value={icmp}"),
                // A rich rule knows no interfaces.
                Term::In(_) if dropped.spot.hook == Hook::Forward => format!(" source address={}", source.ip()),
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
            (Hook::Input, Term::In(link), _) if before_ports.is_none() => Some(trust(link)),
            (Hook::Input, _, Some(protocol)) if before_ports.is_none() => {
                Some(reloaded(zone.value(format!("--add-port={}/{protocol}", destination.port()))))
            }
            (Hook::Input, ..) => Some(reloaded(with_rich_rule(zone, &rule))),
            _ => None,
        }
    }
}

/// Returns narrow rules that survive a new address of a container, where that is safe.
fn rules(Dropped { spot, headers, .. }: &Dropped, names: &KernelNames) -> Vec<Vec<Term>> {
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

    if spot.hook == Hook::Forward {
        // The rules name the interface towards the containers.
        let is_inner = |name: &str| names.is_host_link(name) || name == names.gateway || name.starts_with("docker");
        let (there, back) = if is_inner(incoming) && !names.is_host_link(outgoing) {
            (Term::In(incoming.clone()), Term::Out(incoming.clone()))
        } else {
            (Term::Out(outgoing.clone()), Term::In(outgoing.clone()))
        };

        if spot.is_reply {
            return vec![vec![there, Term::Established]];
        }
        return vec![vec![there, to_port], vec![back, Term::Established]];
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
    } else if is_inbound && names.is_host_link(incoming) {
        vec![Term::In(incoming.clone()), to_port]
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
            Term::From(_) | Term::FromPort(_) | Term::Ping(_) | Term::Established => return None,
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
