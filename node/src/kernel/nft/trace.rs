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
use pontoon_proto::v1::{NamespaceTrace, RuleDrop, Sighting, TraceRequest, Way};
use pontoon_proto::{ShellCommand, one_line};
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::diagnosis::doctor::{Filters, HostFirewall};
use pontoon_rules::diagnosis::trace::{Dropped, Headers, TraceLog, TraceMessage, TraceScript};
use pontoon_store::model::object::Family;
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::port::{Port, Protocol};
use tracing::{debug, warn};

use super::listing::nested;
use super::socket::{Answer, Netfilter};
use super::{failed, program};
use crate::kernel::KernelError;
use crate::kernel::netns::{self, DIRECTORY};
use crate::kernel::queues::QueueWatch;
use crate::kernel::sysctl;
use crate::kernel::uapi::{
    NFNLGRP_NFTRACE, NFTA_TRACE_CHAIN, NFTA_TRACE_ID, NFTA_TRACE_IIF, NFTA_TRACE_NETWORK_HEADER, NFTA_TRACE_OIF,
    NFTA_TRACE_POLICY, NFTA_TRACE_RULE_HANDLE, NFTA_TRACE_TABLE, NFTA_TRACE_TRANSPORT_HEADER, NFTA_TRACE_VERDICT,
    NFTA_VERDICT_CODE,
};
use crate::kernel::ways::{Routing, Selectors};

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

/// Returns the number of UDP packets with a wrong checksum that the calling thread's namespace has received.
fn bad_checksums() -> u64 {
    let read = |file: &str| std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
    let [ipv4, ipv6] = ["snmp", "snmp6"].map(read);

    // IPv4 has a line with the names and a line with the numbers. IPv6 has a line for each pair.
    let mut udp = ipv4.lines().filter(|line| line.starts_with("Udp: ")).map(str::split_whitespace);
    let pairs = udp.next().into_iter().flatten().zip(udp.next().into_iter().flatten());
    let pairs = pairs.chain(ipv6.lines().filter_map(|line| line.split_once(char::is_whitespace)));

    let counts = pairs.filter(|(name, _)| ["InCsumErrors", "Udp6InCsumErrors"].contains(name));
    counts.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

/// A running trace. Its tables go with this value.
pub(crate) struct Trace {
    site: Site,
    names: KernelNames,
    namespace: File,
    table: String,
    messages: Netfilter,
    /// Result of [`bad_checksums`] at the start.
    bad_checksums: u64,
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
        let counters = || (bad_checksums(), devices().into_iter().map(watch).collect());
        let (bad_checksums, queues) = netns::run_in(&namespace, counters).map_err(failed("enter a namespace"))?;
        let protocol = request.port.parse().ok().map(|port: Port| port.protocol);
        let trace = Self { site, names: names.clone(), namespace, table, messages, bad_checksums, queues, protocol };

        netns::run_in(&trace.namespace, || trace.mark(request)).map_err(failed("enter a namespace"))??;
        Ok(trace)
    }

    /// Writes the tables that mark the probes. Runs in the namespace.
    fn mark(&self, request: &TraceRequest) -> Result<(), KernelError> {
        let vxlan_port = if let Site::Host(port) = self.site { Some(port) } else { None };
        let script = TraceScript::new(&self.table, request, vxlan_port);
        let run = |tables: &str| program::run("mark the probes", tables);

        match self.site {
            Site::Overlay => run(&script.of_bridges()),
            // A kernel can lack the family netdev, and an interface can go meanwhile.
            _ => run(&(script.of_ip() + &script.of_devices(&devices()))).or_else(|error| {
                debug!(%error, "tracing without the interfaces");
                run(&script.of_ip())
            }),
        }
    }

    /// Ends the trace. Fails if the kernel has lost messages, because the counts would then be wrong.
    pub(crate) fn finish(mut self) -> io::Result<NamespaceTrace> {
        let answers = self.messages.unread(Some)?;
        let host_has_legacy = program::has_legacy();

        netns::run_in(&self.namespace, || {
            let mut log = TraceLog::new(&self.table);
            for answer in &answers {
                log.add(decode(answer));
            }

            let mut drops = log.drops();
            // A drop without a chain is a guess, and only iptables-legacy drops without a trace.
            drops.retain(|dropped| dropped.chain.is_some() || program::has_legacy());
            drops.truncate(MAX_ITEMS);

            let mut filters = if drops.is_empty() { Filters::default() } else { program::filters() };
            if !matches!(self.site, Site::Host(_)) {
                // The commands for a container run the host's programs.
                filters = Filters { tool: HostFirewall::Iptables, has_legacy: host_has_legacy, ..filters };
            }
            let drops = drops.iter().map(|dropped| self.describe(dropped, &filters)).collect();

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
            let bad_checksums = bad_checksums().saturating_sub(self.bad_checksums);
            NamespaceTrace { endpoint: 0, sightings, drops, translator, bad_checksums, docker_gateway: None }
        })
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
    fn describe(&self, dropped: &Dropped, filters: &Filters) -> RuleDrop {
        let chain = match &dropped.chain {
            Some(chain) => chain.clone(),
            None => format!("{} of iptables-legacy", dropped.spot.hook.name().to_ascii_uppercase()),
        };
        // The name of a chain has three words: family, table and chain.
        let own = chain.split(' ').nth(1).is_some_and(|table| self.names.is_own_table(table));

        let commands = if own { Vec::new() } else { filters.opening(dropped, &self.names) };
        let commands: Vec<String> = commands.iter().map(|command| self.in_namespace(command)).collect();

        RuleDrop {
            chain: one_line(&chain).to_string(),
            rule: rule(&chain, dropped.handle),
            reply: dropped.spot.is_reply,
            packets: dropped.packets,
            opening: commands.join(" && "),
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
