//! Deletes the tracking entries that lead to former backends, so that the next packet draws a new backend. The numbers
//! are attributes in linux/netfilter/nfnetlink_conntrack.h.
//!
//! Each listing walks the table of the whole kernel for milliseconds. So the work has its own thread, and skips the
//! containers that have never called the service.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use netlink_packet_core::{DefaultNla, NLA_F_NESTED, NLM_F_DUMP};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::conntrack::{ConntrackMessage, ConntrackMessageType};
use pontoon_rules::nft::{Family, Value};
use pontoon_rules::object::Place;
use pontoon_rules::services::{CALLED, Flow, Translations};
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::port::Port;
use pontoon_store::model::service::Protocol;
use tracing::warn;

use super::elements::bytes;
use super::listing::{elements, key_of, nested};
use super::socket::{Answer, Get, Netfilter, encode, number};
use crate::kernel::netns;

/// Time after which a SYN counts as lost. The client repeats the SYN after a second.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);

/// IPS_SEEN_REPLY.
const SEEN_REPLY: u64 = 0x2;

/// Handle of the thread, which starts with the first work and ends with this value.
#[derive(Default)]
pub(in crate::kernel) struct FlowCleaner(Option<Sender<Translations>>);

impl FlowCleaner {
    pub(in crate::kernel) fn add(&mut self, work: Translations, table: String) {
        let start = || {
            let (sender, queue) = channel();
            // Without the thread, the queue is closed.
            let _ = thread::Builder::new()
                .name("flows".into())
                .spawn(move || run(&queue, Cleaner { table, busy: BTreeSet::new() }));
            sender
        };
        if self.0.get_or_insert_with(start).send(work).is_err() {
            warn!("cannot start the thread that moves the flows of former backends");
            self.0 = None;
        }
    }
}

/// Deletes the entries of UDP at once. An entry of TCP goes only if it stays unanswered: a backend that has just left
/// may still accept the connection.
fn run(queue: &Receiver<Translations>, mut cleaner: Cleaner) {
    let mut waiting = VecDeque::<(Instant, Translations)>::new();
    loop {
        while let Some((_, work)) = waiting.pop_front_if(|(due, _)| *due <= Instant::now()) {
            cleaner.clean_all(work, true);
        }
        let pause = waiting.front().map_or(Duration::MAX, |(due, _)| due.saturating_duration_since(Instant::now()));
        match queue.recv_timeout(pause) {
            Ok(first) => {
                let work = queue.try_iter().fold(first, |earlier, next| next.after(earlier));
                waiting.push_back((Instant::now() + ANSWER_TIMEOUT, cleaner.clean_all(work, false)));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// State of the thread.
struct Cleaner {
    /// Name of the tables in containers.
    table: String,
    /// Containers whose latest listing had a flow to a service. Such a flow can be older than the set [`CALLED`].
    busy: BTreeSet<Sandbox>,
}

impl Cleaner {
    /// Returns the work that remains.
    fn clean_all(&mut self, mut work: Translations, with_tcp: bool) -> Translations {
        self.busy.retain(|sandbox| Path::new(&sandbox.netns).exists());
        let mut remaining = BTreeSet::new();
        for place in work.places.union(&work.callers) {
            match self.clean(&work, place, with_tcp) {
                Ok(remains) => remaining.extend(remains.then(|| place.clone())),
                Err(error) => warn!(%place, %error, "cannot move the flows of former backends"),
            }
        }
        (work.places, work.callers) = (remaining, BTreeSet::new());
        work
    }

    /// Lists the entries (`conntrack -L`), and deletes the stale ones. Returns whether stale entries of TCP remain.
    fn clean(&mut self, work: &Translations, place: &Place, with_tcp: bool) -> io::Result<bool> {
        let sandbox = if let Place::Sandbox(sandbox) = place { sandbox } else { &Sandbox::host() };
        let Ok(file) = netns::open(Path::new(&sandbox.netns)) else { return Ok(false) };
        let mut socket = netns::socket_in(&file, Netfilter::open)?;
        let is_due = self.busy.remove(sandbox) || work.places.contains(place) || self.has_called(&mut socket, work)?;
        let count = || fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count");
        if !is_due
            || netns::check_key(sandbox, &file, &socket.0).is_err()
            || netns::socket_in(&file, count)?.trim() == "0"
        {
            return Ok(false);
        }
        let is_stale = |(flow, entry): &(Flow, Answer)| {
            work.is_stale(place, *flow)
                || backend_port(entry).is_some_and(|port| work.has_other_target(place, *flow, port))
        };
        let matters = |found: &(Flow, Answer)| work.is_service(found.0.address) || is_stale(found);
        let listing = encode(NetfilterProtoFamily::Unspec, NLM_F_DUMP, ConntrackMessage::Get(Vec::new()).into());
        let flows = socket.exchange_with(&listing, |entry| Some((movable(&entry)?, entry)).filter(matters))?;
        self.busy.extend((!flows.is_empty()).then(|| sandbox.clone()));
        let stale = flows.iter().filter(|found| is_stale(found));
        let (now, later): (Vec<_>, Vec<_>) =
            stale.partition(|(flow, _)| with_tcp || flow.port.protocol == Protocol::Udp);
        now.iter().try_for_each(|(flow, entry)| delete(&mut socket, flow, entry))?;
        Ok(!later.is_empty())
    }

    /// Returns whether a container has called a service that has lost a backend.
    fn has_called(&self, socket: &mut Netfilter, work: &Translations) -> io::Result<bool> {
        let shrunk: BTreeSet<Vec<u8>> = work.shrunk.iter().map(|address| bytes(&Value::Address(*address))).collect();
        let mut called = socket.list(Get::Element, Family::Ip, &self.table, Some(CALLED))?;
        called.extend(socket.list(Get::Element, Family::Ip6, &self.table, Some(CALLED))?);
        Ok(elements(&called).any(|element| shrunk.contains(&key_of(element))))
    }
}

/// `conntrack -D`
fn delete(socket: &mut Netfilter, flow: &Flow, entry: &Answer) -> io::Result<()> {
    let family = if flow.address.is_ipv4() { NetfilterProtoFamily::IPv4 } else { NetfilterProtoFamily::IPv6 };
    // With its id, the request cannot hit a newer entry.
    let attributes =
        vec![DefaultNla::new(1 | NLA_F_NESTED, entry.bytes(1).into()), DefaultNla::new(12, entry.bytes(12).into())];
    let deletion = ConntrackMessage::Other { message_type: ConntrackMessageType::Delete.into(), attributes };
    match socket.exchange(&encode(family, 0, deletion.into())) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns the source port of an entry's replies.
fn backend_port(entry: &Answer) -> Option<u16> {
    number(nested(entry.bytes(2), &[2, 2])?).try_into().ok()
}

/// Returns the flow of an entry of UDP, or of an entry of TCP without a reply.
fn movable(entry: &Answer) -> Option<Flow> {
    let (request, reply) = (entry.bytes(1), entry.bytes(2));
    let protocol = match i32::from(*nested(request, &[2, 1])?.first()?) {
        libc::IPPROTO_UDP => Protocol::Udp,
        libc::IPPROTO_TCP if entry.number(3) & SEEN_REPLY == 0 => Protocol::Tcp,
        _ => return None,
    };
    let address = |tuple, v4, v6| {
        let v4 = nested(tuple, &[1, v4]).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok()).map(IpAddr::from);
        v4.or_else(|| <[u8; 16]>::try_from(nested(tuple, &[1, v6])?).ok().map(IpAddr::from))
    };
    let port = Port { number: number(nested(request, &[2, 3])?).try_into().ok()?, protocol };
    Some(Flow { address: address(request, 2, 4)?, port, backend: address(reply, 1, 3)? })
}
