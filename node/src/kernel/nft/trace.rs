//! A trace of nftables in one namespace: `nft monitor trace`, with temporary tables that mark the probes.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use netlink_packet_netfilter::NetfilterProtoFamily;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::if_indextoname;
use nix::sys::socket::{setsockopt, sockopt};
use pontoon_proto::v1::{NamespaceTrace, RuleDrop, TraceRequest};
use pontoon_proto::{ShellCommand, one_line};
use pontoon_rules::desired::KernelNames;
use pontoon_rules::doctor::{Filters, HostFirewall};
use pontoon_rules::trace::{Dropped, Headers, TraceLog, TraceMessage, TraceScript};
use pontoon_store::model::object::Sandbox;
use tracing::{debug, warn};

use super::listing::nested;
use super::socket::{Answer, Netfilter};
use super::{failed, program};
use crate::kernel::KernelError;
use crate::kernel::netns::{self, DIRECTORY};

/// NFNLGRP_NFTRACE (linux/netfilter/nfnetlink.h).
const GROUP: u32 = 9;
/// Room for unread messages, in bytes. Under ufw, a packet causes about a hundred.
const BUFFER_BYTES: usize = 16 << 20;
/// Maximum number of interfaces, and of dropping rules.
const MAX_ITEMS: usize = 16;
/// Maximum length of a rule in an answer, in characters.
const MAX_RULE: usize = 160;

/// Attributes of a message (`enum nft_trace_attributes` in linux/netfilter/nf_tables.h).
mod attribute {
    pub(super) const TABLE: u16 = 1;
    pub(super) const CHAIN: u16 = 2;
    pub(super) const HANDLE: u16 = 3;
    pub(super) const VERDICT: u16 = 5;
    pub(super) const PACKET: u16 = 6;
    pub(super) const NETWORK_HEADER: u16 = 8;
    pub(super) const TRANSPORT_HEADER: u16 = 9;
    pub(super) const INCOMING: u16 = 10;
    pub(super) const OUTGOING: u16 = 12;
    pub(super) const POLICY: u16 = 16;
}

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
    fn path(&self, names: &KernelNames) -> Option<PathBuf> {
        match self {
            Self::Host(_) => None,
            Self::Overlay => Some(Path::new(DIRECTORY).join(&names.netns)),
            Self::Container(sandbox) => Some(PathBuf::from(&sandbox.netns)),
        }
    }

    fn open(&self, names: &KernelNames) -> Result<File, KernelError> {
        match self {
            Self::Container(sandbox) => Ok(netns::open_sandbox(sandbox)?.file),
            _ => self.path(names).map_or_else(netns::current, |path| netns::open(&path)),
        }
    }

    /// Deletes the tables of a daemon that has ended during a trace.
    pub(crate) fn sweep(&self, names: &KernelNames) -> Result<(), KernelError> {
        delete(&self.open(names)?, &prefix(names)).map_err(failed("delete the tables of a trace"))
    }
}

/// No table of another daemon has a dot in this place.
fn prefix(names: &KernelNames) -> String {
    format!("{}.trace", names.table())
}

fn delete(namespace: &File, start: &str) -> io::Result<()> {
    netns::socket_in(namespace, Netfilter::open)?.delete_tables(start)
}

/// A running trace. Its tables go with this value.
pub(crate) struct Trace {
    site: Site,
    names: KernelNames,
    namespace: File,
    table: String,
    messages: Netfilter,
}

impl Trace {
    pub(crate) fn start(site: Site, names: &KernelNames, request: &TraceRequest) -> Result<Self, KernelError> {
        let namespace = site.open(names)?;
        let messages = netns::socket_in(&namespace, subscribe).map_err(failed("subscribe to traces"))?;
        let table = format!("{}{}", prefix(names), request.tag);
        let trace = Self { site, names: names.clone(), namespace, table, messages };

        netns::run_in(&trace.namespace, || trace.mark(request)).map_err(failed("enter a namespace"))??;
        Ok(trace)
    }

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
            answers.iter().for_each(|answer| log.add(decode(answer)));

            let mut drops = log.drops();
            drops.retain(|dropped| dropped.chain.is_some() || program::has_legacy());
            drops.truncate(MAX_ITEMS);

            let mut filters = if drops.is_empty() { Filters::default() } else { program::filters() };
            if !matches!(self.site, Site::Host(_)) {
                // The commands for a container run the host's programs.
                filters = Filters { tool: HostFirewall::Iptables, has_legacy: host_has_legacy, ..filters };
            }
            let drops = drops.iter().map(|dropped| self.describe(dropped, &filters)).collect();
            let translator = log.translator.iter().filter(|of| !self.is_own(&of.table));
            let translator =
                translator.map(|of| format!("{} ({})", one_line(&of.full_chain()), rule(&of.full_chain(), of.handle)));
            NamespaceTrace { endpoint: 0, sightings: log.sightings(), drops, translator: translator.collect() }
        })
    }

    fn is_own(&self, table: &str) -> bool {
        table == self.names.table() || table == self.names.client_table()
    }

    /// Runs in the namespace.
    fn describe(&self, dropped: &Dropped, filters: &Filters) -> RuleDrop {
        let of_legacy = || format!("{} of iptables-legacy", dropped.spot.hook.name().to_ascii_uppercase());
        let chain = dropped.chain.clone().unwrap_or_else(of_legacy);
        let own = chain.split(' ').nth(1).is_some_and(|table| self.is_own(table));

        let enter =
            self.site.path(&self.names).map(|at| ShellCommand::new("nsenter").value(format!("--net={}", at.display())));
        let inside =
            |command: ShellCommand| enter.as_ref().map_or(command.to_string(), |enter| format!("{enter} {command}"));
        let commands = if own { Vec::new() } else { filters.opening(dropped, &self.names) };

        RuleDrop {
            chain: one_line(&chain).to_string(),
            rule: rule(&chain, dropped.handle),
            reply: dropped.spot.is_reply,
            packets: dropped.packets,
            opening: Vec::from_iter(commands.into_iter().map(inside)).join(" && "),
            own,
            guessed: dropped.chain.is_none(),
            destination: dropped.headers.destination.ip().to_string(),
            interface: dropped.headers.outgoing.clone(),
        }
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

fn subscribe() -> io::Result<Netfilter> {
    let socket = Netfilter::open()?;
    // In a user namespace, the usual size must do.
    let _ = setsockopt(&socket.0, sockopt::RcvBufForce, &BUFFER_BYTES);
    socket.0.add_membership(GROUP)?;
    Ok(socket)
}

/// Returns the first interfaces with an address, which leaves out the ports of bridges.
fn devices() -> Vec<String> {
    let has_address = |found: &InterfaceAddress| {
        let is_global = |v6: &nix::sys::socket::SockaddrIn6| !v6.ip().is_unicast_link_local();
        found.address.is_some_and(|of| of.as_sockaddr_in().is_some() || of.as_sockaddr_in6().is_some_and(is_global))
    };

    let names = getifaddrs().into_iter().flatten().filter(has_address).map(|found| found.interface_name);
    // A name with a colon is the label of an address.
    let names: BTreeSet<String> = names.filter(|name| !name.contains(':')).take(MAX_ITEMS).collect();
    names.into_iter().collect()
}

/// Runs in the namespace.
fn decode(answer: &Answer) -> TraceMessage {
    let interface = |attribute| match answer.number(attribute) as u32 {
        0 => String::new(),
        index => if_indextoname(index).unwrap_or_default().to_string_lossy().into_owned(),
    };
    let headers = Headers::parse(answer.bytes(attribute::NETWORK_HEADER), answer.bytes(attribute::TRANSPORT_HEADER));
    let of_rule = nested(answer.bytes(attribute::VERDICT), &[1]);

    TraceMessage {
        packet: answer.number(attribute::PACKET),
        family: match answer.family() {
            NetfilterProtoFamily::IPv4 => "ip",
            NetfilterProtoFamily::IPv6 => "ip6",
            NetfilterProtoFamily::Inet => "inet",
            NetfilterProtoFamily::Bridge => "bridge",
            _ => "netdev",
        },
        table: answer.text(attribute::TABLE),
        chain: answer.text(attribute::CHAIN),
        handle: of_rule.map(|_| answer.number(attribute::HANDLE)),
        // NF_DROP is 0, and the upper bytes can have a reason.
        drops: of_rule.unwrap_or(answer.bytes(attribute::POLICY)).last() == Some(&0),
        headers: headers.map(|headers| Headers {
            incoming: interface(attribute::INCOMING),
            outgoing: interface(attribute::OUTGOING),
            ..headers
        }),
    }
}
