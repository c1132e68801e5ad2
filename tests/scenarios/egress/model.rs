//! The meaning of egress rules, as docs/egress.md states it. The model shares no code with the product.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_tests::lab::OUTSIDE;
use pontoon_tests::lab::far_side::{PORTS, Transport, private, public};
use rand::prelude::*;

/// Name for the addresses of the judged host.
pub(super) const HOST_NAME: &str = "self.example.com";
/// Names of calls.
const NAMES: [&str; 12] = [
    "pay.example.com",
    "other.example.com",
    "www.example.com",
    "cdn.example.net",
    "db.example.com",
    "large.example.com",
    "pkg.example.org",
    "a.pkg.example.org",
    "deep.b.pkg.example.org",
    "lan.pkg.example.org",
    "notpkg.example.org",
    HOST_NAME,
];
/// Wildcards of rules.
const WILDCARDS: [&str; 4] = ["*.example.com", "*.example.net", "*.pkg.example.org", "*.b.pkg.example.org"];
/// Prefixes of rules. The prefixes overlap, and their ends are at and beside the addresses of [`NAMES`].
const PREFIXES: [&str; 14] = [
    "0.0.0.0/0",
    "198.51.100.0/24",
    "198.51.100.8/30",
    "198.51.100.10",
    "198.51.100.30/31",
    "192.168.0.0/16",
    "192.168.77.20",
    "192.168.140.0/24",
    "[::/0]",
    "[2001:db8:100::/64]",
    "[2001:db8:100::8/126]",
    "[2001:db8:100::b]",
    "[fd00:77::/64]",
    "[fd00:77::15]",
];
/// Ports of rules, with their ends at and beside [`PORTS`].
const RANGES: [&str; 12] = [
    "80",
    "443/tcp",
    "80-443",
    "81-5431",
    "443-8080/tcp",
    "5433-65535",
    "443/udp",
    "1-5432/udp",
    "444-8080/udp",
    "icmp",
    "all",
    "all",
];

pub(super) fn pick<T: Clone>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())].clone()
}

/// A rule as a user writes it.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub(super) target: &'static str,
    pub(super) ports: Vec<&'static str>,
}

impl Rule {
    pub(super) fn random(rng: &mut StdRng) -> Self {
        let kinds: [&[&str]; 6] = [&NAMES, &NAMES, &WILDCARDS, &PREFIXES, &PREFIXES, &["internet", "host"]];
        let targets = pick(rng, &kinds);
        let ports = (0..rng.random_range(1..=3)).map(|_| pick(rng, &RANGES)).collect();
        Self { target: pick(rng, targets), ports }
    }

    fn is_wildcard_for(&self, name: &str) -> bool {
        self.target.strip_prefix('*').is_some_and(|suffix| name.ends_with(suffix))
    }

    fn is_prefix_of(&self, address: IpAddr) -> bool {
        let bare = self.target.trim_matches(['[', ']']);
        let (start, length) = bare.split_once('/').unwrap_or((bare, "128"));
        let common_bits = match (start.parse::<IpAddr>(), address) {
            (Ok(start), _) if address == start => return true,
            (Ok(IpAddr::V4(start)), IpAddr::V4(address)) => (start.to_bits() ^ address.to_bits()).leading_zeros(),
            (Ok(IpAddr::V6(start)), IpAddr::V6(address)) => (start.to_bits() ^ address.to_bits()).leading_zeros(),
            _ => return false,
        };
        length.parse().is_ok_and(|length: u32| common_bits >= length)
    }

    fn has_port(&self, transport: Transport, port: u16) -> bool {
        self.ports.iter().any(|text| match text.split_once('/').unwrap_or((text, "tcp")) {
            ("all", _) => true,
            ("icmp", _) => transport == Transport::Icmp,
            (range, protocol) => {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                protocol == word(transport) && (first.parse().ok()..=last.parse().ok()).contains(&Some(port))
            }
        })
    }
}

/// Returns `tcp`, `udp` or `icmp`.
pub(super) fn word(transport: Transport) -> String {
    format!("{transport:?}").to_lowercase()
}

/// A restricted container.
#[derive(Debug, Clone, Default)]
pub(super) struct Client {
    /// Values of `--from` that select the container.
    pub(super) selectors: Vec<String>,
    /// Rules of the container's label.
    pub(super) label: Vec<Rule>,
    /// Names whose addresses the container has received.
    pub(super) received: BTreeSet<&'static str>,
}

/// A connection, a datagram or a ping.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    /// Index of the container.
    pub(super) client: usize,
    pub(super) name: &'static str,
    /// False: the container calls an address of the name without a query.
    pub(super) resolves: bool,
    pub(super) v6: bool,
    pub(super) transport: Transport,
    pub(super) port: u16,
}

/// A network with its containers and rules.
#[derive(Debug, Clone)]
pub(super) struct Model {
    /// IPv4 and IPv6 address of the host.
    pub(super) host: [IpAddr; 2],
    pub(super) is_audit: bool,
    pub(super) clients: Vec<Client>,
    /// Rules of commands by id, each with its selector.
    pub(super) commands: BTreeMap<u64, (String, Rule)>,
}

impl Model {
    /// Returns an address of the far side's answer for a name. The rules treat all addresses of an answer alike.
    pub(super) fn address(&self, name: &str, v6: bool) -> Option<IpAddr> {
        self.answer(name, v6).pop()
    }

    pub(super) fn answer(&self, name: &str, v6: bool) -> Vec<IpAddr> {
        match name {
            "pay.example.com" => vec![public(10, v6)],
            "other.example.com" => vec![public(11, v6)],
            "www.example.com" | "cdn.example.net" => vec![public(12, v6)],
            "db.example.com" => vec![private(20, v6)],
            "lan.pkg.example.org" => vec![private(21, v6)],
            "pkg.example.org" => vec![public(30, v6)],
            "a.pkg.example.org" | "deep.b.pkg.example.org" => vec![public(31, v6)],
            "large.example.com" => (100..200).map(|last| public(last, v6)).collect(),
            HOST_NAME => vec![self.host[usize::from(v6)]],
            _ => Vec::new(),
        }
    }

    fn rules_of(&self, client: usize) -> impl Iterator<Item = &Rule> {
        let client = &self.clients[client];
        let commands = self.commands.values().filter(|(from, _)| client.selectors.contains(from));
        commands.map(|(_, rule)| rule).chain(&client.label)
    }

    /// Returns whether a container's query may reach the name server.
    pub(super) fn may_ask(&self, client: usize, name: &str) -> bool {
        self.allows_name(client, name) || self.stands_for(client, name).is_some()
    }

    /// For a name without a rule, returns the allowed name whose aliases have led the container there (docs/names.md).
    pub(super) fn stands_for(&self, client: usize, name: &str) -> Option<&'static str> {
        let alias = *self.clients[client].received.get("www.example.com")?;
        let is_target = name == "cdn.example.net" && !self.allows_name(client, name);
        (is_target && self.allows_name(client, alias)).then_some(alias)
    }

    fn allows_name(&self, client: usize, name: &str) -> bool {
        let allows = |rule: &Rule| rule.target == "internet" || rule.target == name || rule.is_wildcard_for(name);
        self.is_audit || self.rules_of(client).any(allows)
    }

    /// Returns whether the container of a call may send a packet, after the call's query.
    pub(super) fn may_send(&self, call: Call, address: IpAddr, transport: Transport, port: u16) -> bool {
        let v6 = address.is_ipv6();
        let is_host = self.host.contains(&address);
        // The name server gets an error of ICMP if an answer finds its socket closed.
        let is_public = (public(0, v6)..=public(255, v6)).contains(&address) || address == OUTSIDE;

        let asked = (call.resolves && self.may_ask(call.client, call.name)).then_some(&call.name);
        let received = self.clients[call.client].received.iter().chain(asked).copied();
        let names: Vec<&str> = received.filter(|name| self.answer(name, v6).contains(&address)).collect();

        let opens = |rule: &Rule| match rule.target {
            "host" => is_host,
            "internet" => is_public,
            name if names.contains(&name) => !is_host,
            _ => rule.is_prefix_of(address) || (is_public && names.iter().any(|name| rule.is_wildcard_for(name))),
        };
        self.is_audit || self.rules_of(call.client).any(|rule| rule.has_port(transport, port) && opens(rule))
    }

    /// Returns the address that a call tries. `None`: the name does not resolve.
    pub(super) fn destination(&self, call: Call) -> Option<IpAddr> {
        self.address(call.name, call.v6).filter(|_| !call.resolves || self.may_ask(call.client, call.name))
    }

    pub(super) fn works(&self, call: Call) -> bool {
        self.destination(call).is_some_and(|address| self.may_send(call, address, call.transport, call.port))
    }

    pub(super) fn random_call(&self, rng: &mut StdRng) -> Call {
        let name = pick(rng, &NAMES);
        Call {
            client: rng.random_range(0..self.clients.len()),
            name,
            resolves: rng.random_bool(0.5) || self.address(name, false).is_none(),
            v6: rng.random_bool(0.4),
            transport: pick(rng, &[Transport::Tcp, Transport::Tcp, Transport::Udp, Transport::Udp, Transport::Icmp]),
            port: pick(rng, &PORTS),
        }
    }

    /// Returns a call that differs slightly from a working call. Such calls find the edges of a rule.
    pub(super) fn similar_call(&self, rng: &mut StdRng, call: Call) -> Call {
        let other = self.random_call(rng);
        let choices = [
            Call { client: other.client, resolves: false, ..call },
            Call { name: other.name, resolves: other.resolves, ..call },
            Call { resolves: !call.resolves, ..call },
            Call { v6: !call.v6, ..call },
            Call { transport: other.transport, ..call },
            Call { port: other.port, ..call },
        ];
        pick(rng, &choices)
    }
}
