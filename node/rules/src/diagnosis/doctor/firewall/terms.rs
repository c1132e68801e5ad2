//! The conditions of a rule that accepts packets, and their syntax in iptables and in nft.

use std::net::IpAddr;

use pontoon_model::port::Port;
use pontoon_proto::ShellCommand;

use crate::dataplane::nft::nft_interface;

/// One condition of a rule.
#[derive(Debug, Clone)]
pub(super) enum Term {
    /// Incoming interface.
    In(String),
    /// Outgoing interface.
    Out(String),
    /// Source address.
    From(IpAddr),
    /// Destination address.
    To(IpAddr),
    /// Source port.
    FromPort(Port),
    /// Destination port.
    ToPort(Port),
    /// Destination port before NAT. It must follow a term with the protocol.
    Called(u16),
    /// The name of ICMP in one family.
    Ping(&'static str),
    /// The packet belongs to a tracked connection.
    Established,
}

/// Completes a command of iptables with the conditions and an accept.
pub(super) fn with_iptables(mut command: ShellCommand, terms: &[Term]) -> ShellCommand {
    for term in terms {
        command = match term {
            Term::In(name) => command.option("-i", name),
            Term::Out(name) => command.option("-o", name),
            Term::From(address) => command.option("-s", address),
            Term::To(address) => command.option("-d", address),
            Term::FromPort(port) => command.option("-p", port.protocol).option("--sport", port.number),
            Term::ToPort(port) => command.option("-p", port.protocol).option("--dport", port.number),
            Term::Called(port) => command.words("-m conntrack").option("--ctorigdstport", port),
            Term::Ping(icmp) => command.option("-p", icmp),
            Term::Established => command.words("-m conntrack --ctstate ESTABLISHED,RELATED"),
        };
    }
    command.words("-j ACCEPT")
}

/// Completes a command of nft with the conditions and an accept. `None`: nft's language cannot name an interface.
pub(super) fn with_nft(mut command: ShellCommand, terms: &[Term]) -> Option<ShellCommand> {
    for term in terms {
        command = match term {
            Term::In(name) => command.option("iifname", nft_interface(name)?),
            Term::Out(name) => command.option("oifname", nft_interface(name)?),
            Term::From(address) => command.words(if address.is_ipv4() { "ip" } else { "ip6" }).option("saddr", address),
            Term::To(address) => command.words(if address.is_ipv4() { "ip" } else { "ip6" }).option("daddr", address),
            Term::FromPort(port) => command.value(port.protocol).option("sport", port.number),
            Term::ToPort(port) => command.value(port.protocol).option("dport", port.number),
            Term::Called(port) => command.option("ct original proto-dst", port),
            Term::Ping(icmp) => command.option("meta l4proto", icmp),
            Term::Established => command.words("ct state established,related"),
        };
    }
    Some(command.words("accept"))
}
