//! Our tc filters at a port. rtnetlink has no builder for the qdisc `clsact` or for BPF filters.

use std::os::fd::{AsFd, AsRawFd};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage::{
    DelTrafficFilter, GetTrafficFilter, NewQueueDiscipline, NewTrafficFilter,
};
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};

use crate::kernel::error::Refusal;
use crate::kernel::socket::Netlink;

/// Index of the loopback interface in every namespace.
pub(in crate::kernel) const LOOPBACK: u32 = 1;

/// Handle of the ingress qdisc, `ffff:`.
const QDISC: TcHandle = TcHandle { major: 0xffff, minor: 0 };

/// Side of a port, with the index of that port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::kernel) enum Hook {
    Ingress(u32),
    Egress(u32),
}

impl Hook {
    /// Returns the index of the port.
    pub(in crate::kernel) fn index(self) -> u32 {
        let (Self::Ingress(port) | Self::Egress(port)) = self;
        port
    }
}

/// One of our filters, whose value is its priority. `tc` chooses 49152 and the numbers just below. So the guards run
/// before the filters of other programs, which could end the list, and the fast path runs after them.
#[derive(Clone, Copy)]
pub(in crate::kernel) enum Filter {
    Backstop = 1_054,
    Interlock = 1_055,
    Swap = 1_056,
    FastPath = 60_000,
}

/// Returns a message that names our filter.
fn message(filter: Filter, hook: Hook) -> TcMessage {
    let (port, minor) = match hook {
        Hook::Ingress(port) => (port, TcHandle::MIN_INGRESS),
        Hook::Egress(port) => (port, TcHandle::MIN_EGRESS),
    };

    let mut message = TcMessage::with_index(port.cast_signed());
    message.header.parent = TcHandle { minor, ..QDISC };
    message.header.handle = TcHandle { major: 0, minor: 1 };
    // `tcm_info` has the priority in its upper half, and the protocol in network byte order in its lower half.
    message.header.info = (filter as u32) << 16 | u32::from((libc::ETH_P_ALL as u16).to_be());
    message.attributes.push(TcAttribute::Kind(TcFilterBpf::KIND.to_owned()));
    message
}

/// `tc qdisc add dev PORT clsact`, and then [`replace`]. Uses an existing qdisc. The port drops its outgoing frames while
/// the kernel adds the qdisc.
pub(in crate::kernel) fn set(
    netlink: &mut Netlink,
    filter: Filter,
    hook: Hook,
    program: impl AsFd,
) -> Result<(), Refusal> {
    let mut qdisc = TcMessage::with_index(hook.index().cast_signed());
    qdisc.header.parent = TcHandle::CLSACT;
    qdisc.header.handle = QDISC;
    qdisc.attributes.push(TcAttribute::Kind("clsact".to_owned()));
    match netlink.request(NewQueueDiscipline(qdisc), NLM_F_CREATE | NLM_F_EXCL) {
        Ok(()) | Err(Refusal { errno: libc::EEXIST, .. }) => replace(netlink, filter, hook, program),
        Err(refusal) => Err(refusal),
    }
}

/// `tc filter replace dev PORT ingress pref 60000 handle 1 bpf direct-action …`. Replaces the filter of an earlier daemon.
/// Fails at a port without a qdisc.
pub(super) fn replace(netlink: &mut Netlink, filter: Filter, hook: Hook, program: impl AsFd) -> Result<(), Refusal> {
    let mut request = message(filter, hook);
    let options = [
        TcFilterBpfOption::ProgFd(program.as_fd().as_raw_fd().cast_unsigned()),
        TcFilterBpfOption::ProgName("pontoon".to_owned()),
        TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
    ];
    request.attributes.push(TcAttribute::Options(options.map(TcOption::Bpf).into()));
    netlink.request(NewTrafficFilter(request), NLM_F_CREATE | NLM_F_REPLACE)
}

/// Returns the id of the program that our filter runs: `tc filter show dev PORT ingress pref 60000`.
pub(in crate::kernel) fn program(netlink: &mut Netlink, filter: Filter, hook: Hook) -> Result<Option<u32>, Refusal> {
    let id_in = |attribute: TcAttribute| {
        let TcAttribute::Options(options) = attribute else { return None };
        options.into_iter().find_map(|option| match option {
            TcOption::Bpf(TcFilterBpfOption::ProgId(id)) => Some(id),
            _ => None,
        })
    };

    Ok(netlink.dump(&GetTrafficFilter(message(filter, hook)))?.into_iter().find_map(|answer| match answer {
        NewTrafficFilter(filter) => filter.attributes.into_iter().find_map(id_in),
        _ => None,
    }))
}

/// Returns whether our filter runs the program with this id.
pub(super) fn runs(netlink: &mut Netlink, filter: Filter, hook: Hook, id: u32) -> Result<bool, Refusal> {
    Ok(program(netlink, filter, hook)? == Some(id))
}

/// Returns whether any program has a filter at a hook: `tc filter show dev PORT ingress`.
pub(super) fn has_any(netlink: &mut Netlink, hook: Hook) -> Result<bool, Refusal> {
    let mut any = message(Filter::FastPath, hook);
    any.header.info = 0;
    Ok(!netlink.dump(&GetTrafficFilter(any))?.is_empty())
}

/// `tc filter del dev PORT ingress pref 60000 handle 1 bpf`. The qdisc stays: other programs may use the qdisc, and a
/// port drops frames while its qdiscs change.
pub(in crate::kernel) fn delete(netlink: &mut Netlink, filter: Filter, hook: Hook) -> Result<(), Refusal> {
    netlink.request(DelTrafficFilter(message(filter, hook)), 0)
}
