//! Deletes the tracking entries that lead to former backends, so that the next packet draws a new backend. The numbers
//! are attributes in linux/netfilter/nfnetlink_conntrack.h.
//!
//! Each listing walks the table of the whole kernel for milliseconds, so the work has its own thread.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use netlink_packet_core::{DefaultNla, NLA_F_NESTED, NLM_F_DUMP};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::conntrack::{ConntrackMessage, ConntrackMessageType};
use parking_lot::Mutex;
use pontoon_rules::object::Place;
use pontoon_rules::services::{Flow, Translations};
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::port::Port;
use pontoon_store::model::service::Protocol;
use tracing::warn;

use super::listing::nested;
use super::socket::{Answer, Netfilter, encode, number};
use crate::kernel::netns;

/// Time after which a SYN counts as lost. The client repeats the SYN after a second.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);

/// IPS_SEEN_REPLY.
const SEEN_REPLY: u64 = 0x2;

/// Handle of the thread, which runs only while there is work.
#[derive(Default)]
pub(in crate::kernel) struct FlowCleaner(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    work: Option<Translations>,
    is_running: bool,
}

impl FlowCleaner {
    pub(in crate::kernel) fn add(&self, work: Translations) {
        let (mut queue, shared) = (self.0.lock(), self.0.clone());
        queue.work = Some(work.after(queue.work.take().unwrap_or_default()));
        let next = move || {
            let mut queue = shared.lock();
            queue.is_running = queue.work.is_some();
            queue.work.take()
        };
        let run = move || std::iter::from_fn(next).for_each(|work| clean_all(&work));
        queue.is_running = queue.is_running || thread::Builder::new().name("flows".into()).spawn(run).is_ok();
    }
}

/// Deletes the entries of UDP at once. An entry of TCP goes only if it stays unanswered: a backend that has just left
/// may still accept the connection.
fn clean_all(work: &Translations) {
    let clean = |place: &Place, with_tcp| {
        let failed = |error: &io::Error| warn!(%place, %error, "cannot move the flows of former backends");
        clean(work, place, with_tcp).inspect_err(failed).unwrap_or_default()
    };
    let waiting: Vec<&Place> = work.places.iter().filter(|place| clean(place, false)).collect();
    if !waiting.is_empty() {
        thread::sleep(ANSWER_TIMEOUT);
        waiting.into_iter().for_each(|place| _ = clean(place, true));
    }
}

/// `conntrack -L`, then `conntrack -D` for each stale entry. Returns whether stale entries of TCP remain.
fn clean(work: &Translations, place: &Place, with_tcp: bool) -> io::Result<bool> {
    let sandbox = if let Place::Sandbox(sandbox) = place { sandbox } else { &Sandbox::host() };
    let Ok(file) = netns::open(Path::new(&sandbox.netns)) else { return Ok(false) };
    let open = || Ok((Netfilter::open()?, fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count")?));
    let ((mut socket, count), mut remains) = (netns::socket_in(&file, open)?, false);
    if count.trim() == "0" || netns::check_key(sandbox, &file, &socket.0).is_err() {
        return Ok(false);
    }
    let stale = |entry: Answer| Some((movable(&entry).filter(|flow| work.is_stale(place, *flow))?, entry));
    let listing = encode(NetfilterProtoFamily::Unspec, NLM_F_DUMP, ConntrackMessage::Get(Vec::new()).into());
    for (flow, entry) in socket.exchange_with(&listing, stale)? {
        if flow.port.protocol == Protocol::Tcp && !with_tcp {
            remains = true;
            continue;
        }
        let family = if flow.address.is_ipv4() { NetfilterProtoFamily::IPv4 } else { NetfilterProtoFamily::IPv6 };
        // With its id, the request cannot hit a newer entry.
        let attributes =
            vec![DefaultNla::new(1 | NLA_F_NESTED, entry.bytes(1).into()), DefaultNla::new(12, entry.bytes(12).into())];
        let deletion = ConntrackMessage::Other { message_type: ConntrackMessageType::Delete.into(), attributes };
        match socket.exchange(&encode(family, 0, deletion.into())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(remains)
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
