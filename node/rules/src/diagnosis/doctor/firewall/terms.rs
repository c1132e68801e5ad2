//! The conditions of a rule that accepts packets, and their syntax in iptables and in nft.

use std::net::IpAddr;

use pontoon_model::port::Port;
use pontoon_proto::ShellCommand;

use crate::dataplane::nft::nft_interface;

/// One condition of a rule.
#[derive(Debug, Clone)]
pub(super) enum Term {
    In(String),
    Out(String),
    From(IpAddr),
    FromPort(Port),
    ToPort(Port),
    /// The name of ICMP in one family.
    Ping(&'static str),
    Established,
}

pub(super) fn with_iptables(insert: ShellCommand, terms: &[Term]) -> ShellCommand {
    let add = |command: ShellCommand, term: &Term| match term {
        Term::In(name) => command.option("-i", name),
        Term::Out(name) => command.option("-o", name),
        Term::From(address) => command.option("-s", address),
        Term::FromPort(port) => command.option("-p", port.protocol).option("--sport", port.number),
        Term::ToPort(port) => command.option("-p", port.protocol).option("--dport", port.number),
        Term::Ping(icmp) => command.option("-p", icmp),
        Term::Established => command.words("-m conntrack --ctstate ESTABLISHED,RELATED"),
    };
    terms.iter().fold(insert, add).words("-j ACCEPT")
}

pub(super) fn with_nft(insert: ShellCommand, terms: &[Term]) -> Option<ShellCommand> {
    let ip = |address: &IpAddr| if address.is_ipv4() { "ip" } else { "ip6" };
    let add = |command: ShellCommand, term: &Term| {
        Some(match term {
            Term::In(name) => command.option("iifname", nft_interface(name)?),
            Term::Out(name) => command.option("oifname", nft_interface(name)?),
            Term::From(address) => command.words(ip(address)).option("saddr", address),
            Term::FromPort(port) => command.value(port.protocol).option("sport", port.number),
            Term::ToPort(port) => command.value(port.protocol).option("dport", port.number),
            Term::Ping(icmp) => command.option("meta l4proto", icmp),
            Term::Established => command.words("ct state established,related"),
        })
    };
    Some(terms.iter().try_fold(insert, add)?.words("accept"))
}
