//! Reads how full the tables of a namespace are. The numbers are from linux/netfilter/nfnetlink_conntrack.h.

use std::io;
use std::path::Path;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::conntrack::ConntrackMessage;
use pontoon_rules::nft::Family;
use pontoon_rules::services::{OVERFLOW_COUNTER, TableUse};
use pontoon_store::model::object::Sandbox;

use super::failed;
use super::listing::counters;
use super::socket::{Answer, Netfilter, encode};
use crate::kernel::{KernelError, netns};

const GET_STATS_CPU: u8 = 4;
const GET_STATS: u8 = 5;
const GLOBAL_ENTRIES: u16 = 1;
const GLOBAL_MAX_ENTRIES: u16 = 2;
const DROP: u16 = 10;
const EARLY_DROP: u16 = 11;

/// `conntrack --count`, `conntrack --stats`, `nft list counters`. `table`: the name of our tables in containers.
pub(crate) fn table_use(sandbox: &Sandbox, table: &str) -> Result<TableUse, KernelError> {
    let file = netns::open(Path::new(&sandbox.netns))?;
    let mut socket = netns::socket_in(&file, Netfilter::open).map_err(failed("open a netfilter socket"))?;
    netns::check_key(sandbox, &file, &socket.0)?;

    read(&mut socket, table).map_err(failed("read the figures of connection tracking"))
}

fn read(socket: &mut Netfilter, table: &str) -> io::Result<TableUse> {
    let mut ask = |message_type: u8, flags: u16| {
        let request = ConntrackMessage::Other { message_type, attributes: Vec::new() };
        socket.exchange(&encode(NetfilterProtoFamily::Unspec, flags, request.into()))
    };
    let totals = ask(GET_STATS, 0)?;
    let processors = ask(GET_STATS_CPU, NLM_F_DUMP)?;

    let mut unnoted = 0;
    for family in [Family::Ip, Family::Ip6] {
        unnoted += counters(socket, family, table)?.remove(OVERFLOW_COUNTER).unwrap_or_default();
    }

    let sum = |answers: &[Answer], attribute: u16| answers.iter().map(|answer| answer.number(attribute)).sum();
    Ok(TableUse {
        tracked: sum(&totals, GLOBAL_ENTRIES),
        limit: sum(&totals, GLOBAL_MAX_ENTRIES),
        evicted: sum(&processors, EARLY_DROP),
        dropped: sum(&processors, DROP),
        unnoted,
    })
}
