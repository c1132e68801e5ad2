//! Queues of the host's interfaces that limit their traffic: `tc -s qdisc`.

use std::collections::BTreeMap;

use netlink_packet_route::RouteNetlinkMessage::{GetQueueDiscipline, NewQueueDiscipline};
use netlink_packet_route::tc::{TcAttribute, TcMessage};
use nix::net::if_::if_nametoindex;

use super::socket::Netlink;

/// Kinds of queues that limit a rate or a length, or imitate a bad line. The usual kinds drop packets of each fast
/// transfer.
const LIMITERS: [&str; 7] = ["tbf", "htb", "hfsc", "cake", "netem", "pfifo", "bfifo"];
/// Kinds of queues that only hold filters, and count their drops.
const FILTER_HOLDERS: [&str; 2] = ["ingress", "clsact"];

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
        self.risen(&LIMITERS)
    }

    /// Returns whether a filter of the interface has dropped packets since the start.
    pub(super) fn has_filtered(&self) -> bool {
        self.risen(&FILTER_HOLDERS).is_some()
    }

    /// Returns the first of some kinds whose count has risen.
    fn risen(&self, kinds: &[&str]) -> Option<String> {
        let mut now = held_back(&self.interface)?.into_iter().filter(|(kind, _)| kinds.contains(&kind.as_str()));
        now.find(|(kind, count)| self.before.get(kind).is_some_and(|before| before < count)).map(|(kind, _)| kind)
    }
}

/// Returns the number of delayed and dropped packets, for each kind of queue.
fn held_back(interface: &str) -> Option<BTreeMap<String, u64>> {
    let index = if_nametoindex(interface).ok()?.cast_signed();
    let answers = Netlink::open().ok()?.dump(&GetQueueDiscipline(TcMessage::with_index(index))).ok()?;

    let mut counts = BTreeMap::new();
    for answer in answers {
        let NewQueueDiscipline(queue) = answer else { continue };
        let (kind, count) = describe(&queue);
        if queue.header.index == index {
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
