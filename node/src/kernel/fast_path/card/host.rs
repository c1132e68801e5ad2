//! The settings of the host on which the fast card depends, and their changes.

use std::fs;
use std::io::{self, PipeReader};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};

use aya::programs::{ProgramError, SchedClassifier, TcAttachType};
use netlink_packet_core::{NLM_F_REQUEST, Nla};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{GetRoute, GetRule, NewRoute, NewRule};
use netlink_packet_route::link::InfoKind;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric};
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use netlink_sys::protocols::{NETLINK_ROUTE, NETLINK_XFRM};
use netlink_sys::{Socket, SocketAddr};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{MsgFlags, recv};
use pontoon_rules::dataplane::card::{CardFacts, CardObstacle, PeerRoute};
use rtnetlink::MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv4Rule, Link, Tc};

use crate::kernel::error::{KernelError, Refusal};
use crate::kernel::fast_path::failed;
use crate::kernel::fast_path::filter::{self, Hook};
use crate::kernel::socket::{HEADER_BYTES, Netlink, attribute, connect};
use crate::kernel::{bpf, link};

/// Time between two checks without an event, in milliseconds. A learned path MTU, a sysctl and a program of TCX have no
/// event.
const CHECK_INTERVAL_MS: u16 = 1000;
/// Minimum time between two checks in milliseconds, for a host whose routes change all the time.
const CHECK_PAUSE_MS: u16 = 20;

// From linux/fib_rules.h.
const FRA_DSCP: u16 = 25;

// From linux/xfrm.h.
const XFRM_MSG_GETSPDINFO: u16 = 0x25;
const XFRMA_SPD_INFO: u16 = 1;
const XFRMNLGRP_POLICY: u32 = 4;

/// Returns the facts about an interface. `None`: the interface is missing.
pub(super) fn card(netlink: &mut Netlink, name: &str) -> Result<Option<CardFacts>, KernelError> {
    let Some(card) = link::find(netlink, name).map_err(failed("find the card"))? else { return Ok(None) };
    // The driver of a real card names no kind. A host that is a container has a veth.
    let is_card = card.mac.is_some() && matches!(card.kind, None | Some(InfoKind::Veth));
    let rules = rules(netlink).map_err(failed("list the routing rules for the card"))?;
    let mark = |one: &RuleAttribute| if let RuleAttribute::FwMark(mark) = one { Some(*mark) } else { None };

    Ok(Some(CardFacts {
        index: card.index,
        mtu: card.mtu,
        is_plain: is_card && card.master.is_none(),
        has_filter: filter::has_any(netlink, Hook::Ingress(card.index)).map_err(failed("list the tc filters"))?,
        has_ipsec: has_ipsec().map_err(failed("count the IPsec policies for the card"))?,
        routes_by_header: rules.iter().any(reads_header),
        marks: rules.iter().flat_map(|rule| &rule.attributes).filter_map(mark).collect(),
    }))
}

/// `sysctl net.ipv4.ip_default_ttl`
pub(super) fn default_ttl() -> io::Result<u32> {
    fs::read_to_string("/proc/sys/net/ipv4/ip_default_ttl")?.trim().parse().map_err(io::Error::other)
}

/// Returns the id of the last program of TCX at the ingress of an interface: `bpftool net show dev NAME`.
pub(super) fn last_program(name: &str) -> Result<Option<u32>, CardObstacle> {
    let query = || SchedClassifier::query_tcx(&bpf::c_name(name)?, TcAttachType::Ingress);

    match query() {
        Ok((_, programs)) => Ok(programs.last().map(|program| program.id())),
        Err(ProgramError::SyscallError(error)) if error.io_error.raw_os_error() == Some(libc::EINVAL) => {
            Err(CardObstacle::OldKernel)
        }
        Err(error) => Err(CardObstacle::Failed(failed("list the programs at the card")(error).to_string())),
    }
}

/// Returns `None` on a kernel without IPsec.
fn if_supported(socket: io::Result<Socket>) -> io::Result<Option<Socket>> {
    match socket {
        Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => Ok(None),
        socket => socket.map(Some),
    }
}

/// Returns whether the host has a policy for incoming or outgoing packets: `ip xfrm policy count`.
fn has_ipsec() -> io::Result<bool> {
    /// Size of the request, and of the answer without its attributes: a header, and a word of flags.
    const BYTES: usize = HEADER_BYTES + 4;
    /// Size of the first two counters of `struct xfrmu_spdinfo`.
    const COUNTER_BYTES: usize = 8;

    let Some(socket) = if_supported(connect(NETLINK_XFRM))? else { return Ok(false) };
    let mut request = (BYTES as u32).to_ne_bytes().to_vec();
    request.extend([XFRM_MSG_GETSPDINFO, NLM_F_REQUEST].into_iter().flat_map(u16::to_ne_bytes));
    request.resize(BYTES, 0);
    socket.send(&request, 0)?;

    let (answer, _) = socket.recv_from_full()?;
    let counters = answer.get(BYTES..).and_then(|rest| attribute(rest, XFRMA_SPD_INFO)?.get(..COUNTER_BYTES));
    Ok(counters.ok_or(io::ErrorKind::InvalidData)?.iter().any(|byte| *byte != 0))
}

/// `ip -4 rule`
fn rules(netlink: &mut Netlink) -> Result<Vec<RuleMessage>, Refusal> {
    let mut request = RuleMessage::default();
    request.header.family = AddressFamily::Inet;

    let answers = netlink.dump(&GetRule(request))?.into_iter();
    Ok(answers.filter_map(|answer| if let NewRule(rule) = answer { Some(rule) } else { None }).collect())
}

/// Returns whether a rule names a protocol, a port or a type of service.
fn reads_header(rule: &RuleMessage) -> bool {
    use RuleAttribute::{DestinationPortRange, IpProtocol, SourcePortRange};

    let selects = |one: &RuleAttribute| {
        matches!(one, IpProtocol(_) | SourcePortRange(_) | DestinationPortRange(_)) || one.kind() == FRA_DSCP
    };
    rule.header.tos != 0 || rule.attributes.iter().any(selects)
}

/// Returns the route to a peer: `ip route get PEER from ADDRESS mark MARK`, with and without `fibmatch`. Only the first
/// answer shows several next hops, and only the second answer has what the kernel has learned. `None`: no route exists.
pub(super) fn route(netlink: &mut Netlink, from: Ipv4Addr, peer: Ipv4Addr, mark: u32) -> Option<PeerRoute> {
    let mut request = RouteMessage::default();
    request.header.address_family = AddressFamily::Inet;
    request.header.source_prefix_length = Ipv4Addr::BITS as u8;
    request.header.destination_prefix_length = Ipv4Addr::BITS as u8;
    request.attributes.push(RouteAttribute::Source(RouteAddress::Inet(from)));
    request.attributes.push(RouteAttribute::Destination(RouteAddress::Inet(peer)));
    request.attributes.push(RouteAttribute::Mark(mark));

    let mut route = PeerRoute::default();
    let mtu = |metric: RouteMetric| if let RouteMetric::Mtu(mtu) = metric { Some(mtu) } else { None };
    for flags in [RouteFlags::FibMatch, RouteFlags::empty()] {
        request.header.flags = flags | RouteFlags::LookupTable;
        let Ok(Some(NewRoute(answer))) = netlink.get(GetRoute(request.clone())) else { return None };

        route = PeerRoute { is_unusual: route.is_unusual, ..PeerRoute::default() };
        for attribute in answer.attributes {
            match attribute {
                RouteAttribute::Oif(index) => route.interface = Some(index),
                RouteAttribute::Gateway(RouteAddress::Inet(gateway)) => route.gateway = Some(gateway),
                RouteAttribute::Metrics(metrics) => {
                    route.is_unusual |= metrics.iter().any(|metric| matches!(metric, RouteMetric::Hoplimit(_)));
                    route.mtu = metrics.into_iter().find_map(mtu);
                }
                RouteAttribute::Table(table) => route.is_in_main_table = table == u32::from(libc::RT_TABLE_MAIN),
                RouteAttribute::MultiPath(_) | RouteAttribute::Via(_) | RouteAttribute::EncapType(_) => {
                    route.is_unusual = true;
                }
                _ => {}
            }
        }
    }
    Some(route)
}

/// Events of the host: `ip monitor`, `tc monitor` and `ip xfrm monitor policy`.
pub(super) struct HostEvents {
    sockets: Vec<Socket>,
    /// Pipe whose other end closes to end the wait.
    end: PipeReader,
}

impl HostEvents {
    pub(super) fn open(end: PipeReader) -> io::Result<Self> {
        let subscribe = |protocol, groups: &[u32]| -> io::Result<Socket> {
            let mut socket = Socket::new(protocol)?;
            socket.bind(&SocketAddr::new(0, 0))?;
            groups.iter().try_for_each(|group| socket.add_membership(*group))?;
            Ok(socket)
        };

        let groups = [Link, Ipv4Ifaddr, Ipv4Route, Ipv4Rule, Tc].map(|group| group as u32);
        let mut sockets = vec![subscribe(NETLINK_ROUTE, &groups)?];
        sockets.extend(if_supported(subscribe(NETLINK_XFRM, &[XFRMNLGRP_POLICY]))?);
        Ok(Self { sockets, end })
    }

    /// Waits until the next check is due. Returns false when the pipe has closed.
    pub(super) fn wait(&self) -> bool {
        let files = [self.end.as_fd()].into_iter().chain(self.sockets.iter().map(AsFd::as_fd));
        let mut files: Vec<_> = files.map(|file| PollFd::new(file, PollFlags::POLLIN)).collect();

        // Only the pipe ends the pause.
        let _ = poll(&mut files[..1], CHECK_PAUSE_MS);
        // An interrupted wait and lost events only cause a check, which reads everything.
        let _ = poll(&mut files, CHECK_INTERVAL_MS);
        for socket in &self.sockets {
            while recv(socket.as_raw_fd(), &mut [], MsgFlags::MSG_DONTWAIT).is_ok() {}
        }
        files[0].any() != Some(true)
    }
}
