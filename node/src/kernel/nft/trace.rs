//! A trace of nftables in one namespace: `nft monitor trace`, with temporary tables that mark the probes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};

use netlink_packet_netfilter::NetfilterProtoFamily;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::if_indextoname;
use nix::sys::socket::{setsockopt, sockopt};
use pontoon_proto::v1::{NamespaceTrace, NotableRule, RuleDrop, RuleEffect, Sighting, TraceRequest, Way};
use pontoon_proto::{ShellCommand, one_line};
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::diagnosis::doctor::{Filters, HostFirewall};
use pontoon_rules::diagnosis::trace::{Dropped, Headers, TraceLog, TraceMessage, TraceScript, legacy_rules};
use pontoon_store::model::object::Family;
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::port::{Port, Protocol};
use tracing::{debug, warn};

use super::listing::nested;
use super::socket::{Answer, Netfilter};
use super::{failed, program};
use crate::kernel::KernelError;
use crate::kernel::arp_watch::ArpWatch;
use crate::kernel::bridge_ports::PortWatch;
use crate::kernel::drop_counters::DropCounters;
use crate::kernel::netns::{self, DIRECTORY};
use crate::kernel::queues::QueueWatch;
use crate::kernel::sysctl;
use crate::kernel::uapi::{
    NFNLGRP_NFTRACE, NFTA_TRACE_CHAIN, NFTA_TRACE_ID, NFTA_TRACE_IIF, NFTA_TRACE_NETWORK_HEADER, NFTA_TRACE_OIF,
    NFTA_TRACE_POLICY, NFTA_TRACE_RULE_HANDLE, NFTA_TRACE_TABLE, NFTA_TRACE_TRANSPORT_HEADER, NFTA_TRACE_VERDICT,
    NFTA_VERDICT_CODE,
};
use crate::kernel::ways::{FAR_AWAY, Routing, Selectors};

/// Room for unread messages, in bytes. Under ufw, a packet causes about a hundred.
const BUFFER_BYTES: usize = 16 << 20;
/// Maximum number of interfaces, and of dropping rules.
const MAX_ITEMS: usize = 16;
/// Maximum length of a rule in an answer, in characters.
const MAX_RULE: usize = 160;

/// A namespace that probes pass.
#[derive(Debug, Clone)]
pub(crate) enum Site {
    /// The host, with the UDP port of VXLAN.
    Host(u16),
    /// The daemon's own namespace, with the bridges.
    Overlay,
    Container(Sandbox),
}

impl Site {
    /// Returns the file of the namespace. `None`: the host's namespace.
    fn path(&self, names: &KernelNames) -> Option<PathBuf> {
        match self {
            Self::Host(_) => None,
            Self::Overlay => Some(Path::new(DIRECTORY).join(&names.netns)),
            Self::Container(sandbox) => Some(PathBuf::from(&sandbox.netns)),
        }
    }

    fn open(&self, names: &KernelNames) -> Result<File, KernelError> {
        if let Self::Container(sandbox) = self {
            return Ok(netns::open_sandbox(sandbox)?.file);
        }

        match self.path(names) {
            Some(path) => netns::open(&path),
            None => netns::current(),
        }
    }

    /// Deletes the tables of a daemon that has ended during a trace.
    pub(crate) fn sweep(&self, names: &KernelNames) -> Result<(), KernelError> {
        delete(&self.open(names)?, &prefix(names)).map_err(failed("delete the tables of a trace"))
    }
}

/// Returns the prefix for the tables of traces. No table of another daemon has a dot in this place.
fn prefix(names: &KernelNames) -> String {
    format!("{}.trace", names.table())
}

/// Deletes the tables whose names have this prefix.
fn delete(namespace: &File, prefix: &str) -> io::Result<()> {
    netns::socket_in(namespace, Netfilter::open)?.delete_tables(prefix)
}

/// Returns whether the kernel forwards no packet that arrives as those of a sighting do. Runs in the namespace.
fn is_forwarding_off(sighting: &Sighting) -> bool {
    // Only IPv4 decides by the incoming interface alone.
    let Ok(destination) = sighting.destination.parse::<Ipv4Addr>() else { return false };
    // A packet for an own address needs no forwarding.
    let is_own = UdpSocket::bind((destination, 0)).is_ok();

    !is_own && !sighting.incoming.is_empty() && matches!(sysctl::forwards(Family::V4, &sighting.incoming), Ok(false))
}

/// A running trace. Its tables go with this value.
pub(crate) struct Trace {
    site: Site,
    names: KernelNames,
    namespace: File,
    table: String,
    messages: Netfilter,
    /// The kernel's counters at the start.
    counters: DropCounters,
    /// Ports of a container on its host.
    ports: Vec<PortWatch>,
    arp: Option<ArpWatch>,
    is_ipv6: bool,
    /// Queues by their interface.
    queues: BTreeMap<String, QueueWatch>,
    /// `None`: the probes are pings.
    protocol: Option<Protocol>,
}

impl Trace {
    pub(crate) fn start(site: Site, names: &KernelNames, request: &TraceRequest) -> Result<Self, KernelError> {
        let namespace = site.open(names)?;
        let messages = netns::socket_in(&namespace, subscribe).map_err(failed("subscribe to traces"))?;
        let table = format!("{}{}", prefix(names), request.tag);
        let watch = |name: String| (name.clone(), QueueWatch::begin(&name));
        let counters = || (DropCounters::read(), devices().into_iter().map(watch).collect());
        let (counters, queues) = netns::run_in(&namespace, counters).map_err(failed("enter a namespace"))?;
        let protocol = request.port.parse().ok().map(|port: Port| port.protocol);

        let ports =
            matches!(site, Site::Container(_)).then(|| PortWatch::begin(&namespace)).flatten().unwrap_or_default();
        let arp = matches!(site, Site::Host(_)).then(|| ArpWatch::begin(devices())).flatten();
        let names = names.clone();
        let is_ipv6 = request.ipv6;
        let trace = Self { site, names, namespace, table, messages, counters, ports, arp, is_ipv6, queues, protocol };

        netns::run_in(&trace.namespace, || trace.mark(request)).map_err(failed("enter a namespace"))??;
        Ok(trace)
    }

    /// Writes the tables that mark the probes. Runs in the namespace.
    fn mark(&self, request: &TraceRequest) -> Result<(), KernelError> {
        let vxlan_port = if let Site::Host(port) = self.site { Some(port) } else { None };
        let script = TraceScript::new(&self.table, request, vxlan_port);
        let run = |tables: &str| program::run("mark the probes", tables);

        let with_devices = || script.of_ip() + &script.of_devices(&devices());
        let marked = match self.site {
            Site::Overlay => return run(&script.of_bridges()),
            Site::Host(_) => run(&(with_devices() + &script.of_bridges())).or_else(|_| run(&with_devices())),
            Site::Container(_) => run(&with_devices()),
        };

        // A kernel can lack the families bridge and netdev, and an interface can go meanwhile.
        marked.or_else(|error| {
            debug!(%error, "tracing without the interfaces");
            run(&script.of_ip())
        })
    }

    /// Ends the trace. Fails if the kernel has lost messages, because the counts would then be wrong.
    pub(crate) fn finish(mut self) -> io::Result<NamespaceTrace> {
        let answers = self.messages.unread(Some)?;
        let host_has_legacy = program::has_legacy();
        let ports = self.ports.iter().map(PortWatch::finish).collect();

        netns::run_in(&self.namespace, || {
            let mut log = TraceLog::new(&self.table);
            for answer in &answers {
                log.add(decode(answer));
            }

            let mut drops = log.drops();
            let has_culprit = drops.iter().any(|dropped| dropped.chain.is_some());
            let rules = if has_culprit { Vec::new() } else { self.notable_rules(&log) };

            // A drop without a chain is a guess. Only iptables-legacy and a queue drop without a trace.
            let is_queued = rules.iter().any(|rule| rule.effect() == RuleEffect::Queues);
            drops.retain(|dropped| dropped.chain.is_some() || program::has_legacy() && !is_queued);
            drops.truncate(MAX_ITEMS);

            let mut filters = if drops.is_empty() { Filters::default() } else { program::filters() };
            if !matches!(self.site, Site::Host(_)) {
                // The commands for a container run the host's programs.
                filters = Filters { tool: HostFirewall::Iptables, has_legacy: host_has_legacy, ..filters };
            }
            let drops = drops.iter().map(|dropped| self.describe(dropped, &filters, log.called_port())).collect();

            let translator = match &log.translator {
                Some(found) if !self.names.is_own_table(&found.table) => {
                    let chain = found.full_chain();
                    format!("{} ({})", one_line(&chain), rule(&chain, found.handle))
                }
                _ => String::new(),
            };

            let mut sightings = log.sightings();
            for sighting in &mut sightings {
                self.add_surroundings(sighting);
            }
            self.with_settings(NamespaceTrace {
                sightings,
                drops,
                translator,
                rules,
                ports,
                ..NamespaceTrace::default()
            })
        })
    }

    /// Returns the notable rules of other programs. Runs in the namespace.
    fn notable_rules(&self, log: &TraceLog) -> Vec<NotableRule> {
        let is_own = |table: &str| self.names.is_own_table(table) || table.starts_with(&prefix(&self.names));
        let mut rules = log.notable_rules(|kind, name| match kind {
            _ if name.split(' ').nth(1).is_some_and(is_own) => String::new(),
            "table" => program::listing(kind, name, "-ast"),
            _ => program::listing(kind, name, "-s"),
        });

        let sightings = log.sightings();
        let arrival = sightings.iter().find(|seen| !seen.reply && !seen.wrapped && seen.hook == "prerouting");
        if matches!(self.site, Site::Host(_))
            && program::has_legacy()
            && let Some(source) = arrival.and_then(|seen| seen.source.parse().ok())
        {
            rules.extend(legacy_rules(&program::saved_legacy(self.is_ipv6), source));
        }

        rules.truncate(MAX_ITEMS);
        rules
    }

    /// Adds the counters and the settings of the whole namespace. Runs in the namespace.
    fn with_settings(&self, mut trace: NamespaceTrace) -> NamespaceTrace {
        let counters = DropCounters::read();
        trace.bad_checksums = counters.bad_checksums(&self.counters);
        trace.risen_counters = counters.risen(&self.counters);
        trace.ignores_pings = sysctl::ignores_pings(self.is_ipv6);

        let filtered = self.queues.iter().filter(|(_, queues)| queues.has_filtered());
        trace.filtered_interfaces = filtered.map(|(name, _)| name.clone()).collect();

        let far_away = FAR_AWAY[usize::from(self.is_ipv6)];
        if matches!(self.site, Site::Host(_))
            && let Some(mut routing) = Routing::read(far_away)
        {
            // A routing rule can choose the way by the source of the answers, as beside a VPN.
            let answer = trace.sightings.iter().find(|seen| seen.reply && !seen.wrapped && seen.hook == "prerouting");
            let arrival = answer.and_then(|seen| Some((seen.source.parse().ok()?, seen.incoming.as_str())));

            trace.way_out = Some(routing.way(far_away, Selectors { arrival, protocol: self.protocol }));
            trace.refused_prefixes = routing.refused_prefixes();
        }

        let is_unanswered = trace.drops.is_empty() && trace.sightings.iter().all(|seen| !seen.reply && !seen.wrapped);
        if let Some(arp) = self.arp.as_ref().filter(|_| is_unanswered)
            && let Some(sent) = trace.sightings.iter().find(|seen| seen.hook == "postrouting")
            && let Ok(source) = sent.source.parse()
        {
            trace.arp_requests = arp.requests_for(source, &sent.interface);
        }
        trace
    }

    /// Adds the settings that decide where the packets of a sighting go next. Runs in the namespace.
    fn add_surroundings(&self, sighting: &mut Sighting) {
        sighting.forwarding_off = is_forwarding_off(sighting);
        if !["prerouting", "input", "postrouting"].contains(&sighting.hook.as_str()) {
            return;
        }
        let (Ok(source), Ok(destination)) = (sighting.source.parse::<IpAddr>(), sighting.destination.parse()) else {
            return;
        };
        let Some(mut routing) = Routing::read(destination) else { return };

        let protocol = if sighting.wrapped { Some(Protocol::Udp) } else { self.protocol };
        let arrival = (sighting.hook == "prerouting").then_some((source, sighting.incoming.as_str()));
        let netns = self.site.path(&self.names).map(|path| path.display().to_string()).unwrap_or_default();
        let mut way = |to, arrival| Way { netns: netns.clone(), ..routing.way(to, Selectors { arrival, protocol }) };
        let ways = (Some(way(destination, arrival)), Some(way(source, None)));
        (sighting.way_on, sighting.way_back) = ways;

        if source.is_ipv4() {
            sighting.reverse_path_filter = sysctl::reverse_path_filter(&sighting.incoming);
        }
        sighting.limiting_queue =
            self.queues.get(&sighting.interface).and_then(QueueWatch::limiting_kind).unwrap_or_default();
    }

    /// Describes a drop, with the commands that let the packets pass. Runs in the namespace.
    fn describe(&self, dropped: &Dropped, filters: &Filters, called_port: Option<u16>) -> RuleDrop {
        let chain = match &dropped.chain {
            Some(chain) => chain.clone(),
            None => format!("{} of iptables-legacy", dropped.spot.hook.name().to_ascii_uppercase()),
        };
        // The name of a chain has three words: family, table and chain.
        let own = chain.split(' ').nth(1).is_some_and(|table| self.names.is_own_table(table));

        let line = |commands: Vec<ShellCommand>| {
            Vec::from_iter(commands.iter().filter(|_| !own).map(|command| self.in_namespace(command))).join(" && ")
        };

        RuleDrop {
            chain: one_line(&chain).to_string(),
            rule: rule(&chain, dropped.handle),
            reply: dropped.spot.is_reply,
            packets: dropped.packets,
            opening: line(filters.opening_behind_nat(dropped, &self.names, called_port)),
            wide_opening: line(filters.wide_opening(dropped)),
            own,
            guessed: dropped.chain.is_none(),
            destination: dropped.headers.destination.ip().to_string(),
            interface: dropped.headers.outgoing.clone(),
        }
    }

    /// Returns the line that runs a command in the namespace of the trace, from the host.
    fn in_namespace(&self, command: &ShellCommand) -> String {
        let Some(path) = self.site.path(&self.names) else { return command.to_string() };
        let enter = ShellCommand::new("nsenter").value(format!("--net={}", path.display()));
        format!("{enter} {command}")
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        if let Err(error) = delete(&self.namespace, &self.table) {
            warn!(table = self.table, %error, "cannot delete the tables of a trace");
        }
    }
}

/// Returns a rule of the calling thread's namespace, for people.
fn rule(chain: &str, handle: Option<u64>) -> String {
    let Some(handle) = handle else { return "policy drop".to_owned() };
    let text = program::rule(chain, handle).unwrap_or_else(|| format!("handle {handle}"));

    format!("{:.MAX_RULE$}", one_line(&text))
}

/// Opens a socket that receives the traces of the calling thread's namespace.
fn subscribe() -> io::Result<Netfilter> {
    let socket = Netfilter::open()?;
    // In a user namespace, the usual size must do.
    let _ = setsockopt(&socket.netlink, sockopt::RcvBufForce, &BUFFER_BYTES);
    socket.netlink.add_membership(NFNLGRP_NFTRACE)?;
    Ok(socket)
}

/// Returns the first interfaces with an address, which leaves out the ports of bridges.
fn devices() -> Vec<String> {
    let names = getifaddrs().into_iter().flatten().filter(has_ip_address).map(|found| found.interface_name);
    // A name with a colon is the label of an address.
    let names: BTreeSet<String> = names.filter(|name| !name.contains(':')).take(MAX_ITEMS).collect();
    names.into_iter().collect()
}

/// Returns whether an entry has an IPv4 address, or an IPv6 address that is not link-local.
fn has_ip_address(entry: &InterfaceAddress) -> bool {
    let Some(address) = entry.address else { return false };
    address.as_sockaddr_in().is_some() || address.as_sockaddr_in6().is_some_and(|v6| !v6.ip().is_unicast_link_local())
}

/// Returns the name of the interface whose index is in an attribute, or an empty name. Runs in the namespace.
fn interface_name(answer: &Answer, attribute: u16) -> String {
    match answer.number(attribute) as u32 {
        0 => String::new(),
        index => if_indextoname(index).unwrap_or_default().to_string_lossy().into_owned(),
    }
}

/// Converts a message of the trace. Runs in the namespace.
fn decode(answer: &Answer) -> TraceMessage {
    let headers = Headers::parse(answer.bytes(NFTA_TRACE_NETWORK_HEADER), answer.bytes(NFTA_TRACE_TRANSPORT_HEADER));
    let rule_verdict = nested(answer.bytes(NFTA_TRACE_VERDICT), &[NFTA_VERDICT_CODE]);
    let verdict = rule_verdict.unwrap_or(answer.bytes(NFTA_TRACE_POLICY));

    TraceMessage {
        packet: answer.number(NFTA_TRACE_ID),
        family: match answer.family() {
            NetfilterProtoFamily::IPv4 => "ip",
            NetfilterProtoFamily::IPv6 => "ip6",
            NetfilterProtoFamily::Inet => "inet",
            NetfilterProtoFamily::Bridge => "bridge",
            _ => "netdev",
        },
        table: answer.text(NFTA_TRACE_TABLE),
        chain: answer.text(NFTA_TRACE_CHAIN),
        handle: rule_verdict.map(|_| answer.number(NFTA_TRACE_RULE_HANDLE)),
        // Only the lowest byte counts, because the upper bytes can have a reason for the drop.
        drops: verdict.last().is_some_and(|code| i32::from(*code) == libc::NF_DROP),
        headers: headers.map(|headers| Headers {
            incoming: interface_name(answer, NFTA_TRACE_IIF),
            outgoing: interface_name(answer, NFTA_TRACE_OIF),
            ..headers
        }),
    }
}
