//! Reads how full the tables of a namespace are.

use std::io;
use std::path::Path;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::conntrack::ConntrackMessage;
use pontoon_rules::dataplane::nft::Family;
use pontoon_rules::features::services::{OVERFLOW_COUNTER, TableUse};
use pontoon_store::model::object::Sandbox;

use super::failed;
use super::listing::counters;
use super::socket::{Answer, Netfilter, encode};
use crate::kernel::uapi::{
    CTA_STATS_DROP, CTA_STATS_EARLY_DROP, CTA_STATS_GLOBAL_ENTRIES, CTA_STATS_GLOBAL_MAX_ENTRIES,
    IPCTNL_MSG_CT_GET_STATS, IPCTNL_MSG_CT_GET_STATS_CPU,
};
use crate::kernel::{KernelError, netns};

/// `conntrack --count`, `conntrack --stats`, `nft list counters`. `table`: the name of our tables in containers.
pub(crate) fn table_use(sandbox: &Sandbox, table: &str) -> Result<TableUse, KernelError> {
    let file = netns::open(Path::new(&sandbox.netns))?;
    let mut socket = netns::socket_in(&file, Netfilter::open).map_err(failed("open a netfilter socket"))?;
    netns::check_key(sandbox, &file, &socket.netlink)?;

    read(&mut socket, table).map_err(failed("read the figures of connection tracking"))
}

fn read(socket: &mut Netfilter, table: &str) -> io::Result<TableUse> {
    let totals = statistics(socket, IPCTNL_MSG_CT_GET_STATS, 0)?;
    let processors = statistics(socket, IPCTNL_MSG_CT_GET_STATS_CPU, NLM_F_DUMP)?;

    let mut unnoted = 0;
    for family in [Family::Ip, Family::Ip6] {
        unnoted += counters(socket, family, table)?.remove(OVERFLOW_COUNTER).unwrap_or_default();
    }

    Ok(TableUse {
        tracked: sum(&totals, CTA_STATS_GLOBAL_ENTRIES),
        limit: sum(&totals, CTA_STATS_GLOBAL_MAX_ENTRIES),
        evicted: sum(&processors, CTA_STATS_EARLY_DROP),
        dropped: sum(&processors, CTA_STATS_DROP),
        unnoted,
    })
}

/// Requests statistics of connection tracking.
fn statistics(socket: &mut Netfilter, message_type: u8, flags: u16) -> io::Result<Vec<Answer>> {
    let request = ConntrackMessage::Other { message_type, attributes: Vec::new() };
    socket.exchange(&encode(NetfilterProtoFamily::Unspec, flags, request.into()))
}

fn sum(answers: &[Answer], attribute: u16) -> u64 {
    answers.iter().map(|answer| answer.number(attribute)).sum()
}
