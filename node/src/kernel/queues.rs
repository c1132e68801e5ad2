//! Queues of the host's interfaces that limit their traffic: `tc -s qdisc`.

use std::collections::BTreeMap;

use netlink_packet_route::RouteNetlinkMessage::{GetQueueDiscipline, NewQueueDiscipline};
use netlink_packet_route::tc::{TcAttribute, TcMessage};
use nix::net::if_::if_nametoindex;

use super::socket::Netlink;

/// Counts of the packets that the queues of an interface have delayed or dropped, at the start of a test.
#[derive(Debug)]
pub(crate) struct QueueWatch {
    interface: String,
    before: BTreeMap<String, u64>,
}

impl QueueWatch {
    pub(crate) fn begin(interface: &str) -> Self {
        Self { interface: interface.to_owned(), before: held_back(interface).unwrap_or_default() }
    }

    /// Returns a queue that has delayed or dropped packets since the start, such as "tbf on eth0".
    pub(crate) fn limiting(&self) -> Option<String> {
        Some(format!("{} on {}", self.limiting_kind()?, self.interface))
    }

    /// Returns the kind of that queue.
    pub(super) fn limiting_kind(&self) -> Option<String> {
        let now = held_back(&self.interface)?;
        now.into_iter()
            .find(|(kind, count)| self.before.get(kind).is_some_and(|before| before < count))
            .map(|(kind, _)| kind)
    }
}

/// Returns the number of delayed and dropped packets, for each kind of queue that limits a rate or imitates a bad line.
/// The other kinds drop packets of each fast transfer.
fn held_back(interface: &str) -> Option<BTreeMap<String, u64>> {
    const LIMITERS: [&str; 5] = ["tbf", "htb", "hfsc", "cake", "netem"];

    let index = if_nametoindex(interface).ok()?.cast_signed();
    let answers = Netlink::open().ok()?.dump(&GetQueueDiscipline(TcMessage::with_index(index))).ok()?;

    let mut counts = BTreeMap::new();
    for answer in answers {
        let NewQueueDiscipline(queue) = answer else { continue };
        let (kind, count) = describe(&queue);
        if queue.header.index == index && LIMITERS.contains(&kind) {
            *counts.entry(kind.to_owned()).or_default() += count;
        }
    }
    Some(counts)
}

/// Returns the kind of a queue, and its number of delayed and dropped packets.
fn describe(queue: &TcMessage) -> (&str, u64) {
    let mut kind = "";
    let mut count = 0;
    for attribute in &queue.attributes {
        match attribute {
            TcAttribute::Kind(name) => kind = name,
            TcAttribute::Stats(stats) => count = u64::from(stats.drops) + u64::from(stats.overlimits),
            _ => {}
        }
    }
    (kind, count)
}
