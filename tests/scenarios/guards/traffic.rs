//! Streams of datagrams that run all the time, and the counts of their far sides.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pontoon_tests::lab::Netns;
use pontoon_tests::{time_limit, wait_for};

use super::site::SOON;
use crate::tunnels::counted_on;

/// Interval between two datagrams of a stream. An emulated machine has a longer interval.
const INTERVAL: Duration = Duration::from_millis(1);
/// Maximum delay that the sender makes up for on a busy machine.
const MAX_BACKLOG: Duration = Duration::from_millis(50);
/// Number of datagrams that show that an allowed stream works.
const PROOF: u64 = 25;

/// A protection that the manual promises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Guard {
    Isolation,
    Forgery,
    /// The filter of VXLAN senders.
    Senders,
    Policy,
    Egress,
    Encryption,
    Single,
    /// The rules of `pontoon expose` and of published ports.
    Links,
}

/// Reason for which some acts open a guard: see SECURITY.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Gap {
    /// Only the host's tables tell the packet from an allowed packet.
    Netfilter,
    /// NAT gives the packet a node's address on a bridge that is not Pontoon's.
    ForeignNat,
    /// Docker's own rules isolate the containers on Docker's bridge.
    Docker,
}

/// Expected fate of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fate {
    Forbidden(Guard, Option<Gap>),
    /// The stream also arrives while a host has neither its rules nor its daemon.
    Allowed,
    /// The stream arrives while the host has its rules.
    NeedsRules,
}

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub(super) fate: Fate,
    pub(super) name: &'static str,
}

/// Numbers of datagrams of a stream.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Count {
    pub(super) sent: u64,
    pub(super) arrived: u64,
}

pub(super) type Counts = BTreeMap<Row, Count>;

pub(super) struct Source {
    /// Socket that does not block.
    pub(super) socket: UdpSocket,
    pub(super) to: SocketAddr,
    pub(super) payload: Vec<u8>,
}

/// The far side of a stream.
pub(super) enum Sink {
    /// Socket that does not block.
    Socket(UdpSocket),
    /// The LAN's counter of the plain packets with a VNI, and its latest value.
    Lan { lan: Netns, vni: u32, counted: u64 },
}

impl Sink {
    /// Returns the number of arrivals since the previous call.
    fn take(&mut self) -> Result<u64> {
        match self {
            Self::Socket(socket) => Ok(std::iter::from_fn(|| socket.recv(&mut [0]).ok()).count() as u64),
            Self::Lan { lan, vni, counted } => {
                let before = std::mem::replace(counted, counted_on(lan, *vni)?);
                Ok(*counted - before)
            }
        }
    }
}

pub(super) struct Stream {
    pub(super) row: Row,
    pub(super) source: Source,
    pub(super) sink: Sink,
}

/// A stream whose source belongs to the sending thread.
struct Running {
    row: Row,
    sent: Arc<AtomicU64>,
    sink: Sink,
}

/// Running streams.
pub(super) struct Traffic {
    streams: Vec<Running>,
    /// Counts since the latest [`Traffic::take_counts`].
    counts: Counts,
    /// The sending thread, and a channel whose drop ends the thread.
    sender: Option<(JoinHandle<()>, mpsc::Sender<()>)>,
}

impl Traffic {
    pub(super) fn start(streams: Vec<Stream>) -> Self {
        let mut running = Vec::new();
        let mut sources = Vec::new();
        for Stream { row, source, sink } in streams {
            let sent = Arc::<AtomicU64>::default();
            sources.push((source, Arc::clone(&sent)));
            running.push(Running { row, sent, sink });
        }

        let (alive, ended) = mpsc::channel();
        let thread = thread::spawn(move || send(&sources, &ended));
        Self { streams: running, counts: Counts::new(), sender: Some((thread, alive)) }
    }

    /// Replaces the streams, after an act that has given the containers new interfaces. Keeps the counts.
    pub(super) fn replace(&mut self, open: impl FnOnce() -> Result<Vec<Stream>>) -> Result<()> {
        let next = Self::start(open()?);
        let mut former = std::mem::replace(self, next);

        self.counts = former.take_counts()?;
        Ok(())
    }

    /// Returns the counts since the previous call.
    pub(super) fn take_counts(&mut self) -> Result<Counts> {
        self.read()?;
        Ok(std::mem::take(&mut self.counts))
    }

    /// Waits until the streams between containers have delivered new datagrams.
    pub(super) fn goes_on(&mut self) -> Result<()> {
        self.delivers(|fate| fate == Fate::Allowed).map(drop)
    }

    /// Waits for a period in which all allowed streams arrive, and no other stream.
    pub(super) fn settles(&mut self) -> Result<()> {
        let is_allowed = |fate| matches!(fate, Fate::Allowed | Fate::NeedsRules);

        wait_for("closed guards", SOON, || {
            let arrived = self.delivers(is_allowed)?;
            let leaks: Vec<_> = arrived.iter().filter(|(row, count)| !is_allowed(row.fate) && **count > 0).collect();
            ensure!(leaks.is_empty(), "{leaks:?}");
            Ok(())
        })
    }

    /// Waits until each stream against a guard arrives.
    pub(super) fn passes(&mut self, guard: Guard) -> Result<()> {
        self.delivers(|fate| matches!(fate, Fate::Forbidden(against, _) if against == guard)).map(drop)
    }

    /// Waits until the selected streams have delivered new datagrams. Returns the arrivals of all streams meanwhile.
    fn delivers(&mut self, is_selected: impl Fn(Fate) -> bool) -> Result<BTreeMap<Row, u64>> {
        self.read()?;
        let before = self.counts.clone();

        wait_for("datagrams", SOON, || {
            self.read()?;
            let arrived: BTreeMap<Row, u64> =
                self.counts.iter().map(|(row, count)| (*row, count.arrived - before[row].arrived)).collect();

            let missing: Vec<_> =
                arrived.iter().filter(|(row, count)| is_selected(row.fate) && **count < PROOF).collect();
            ensure!(missing.is_empty(), "too few have arrived: {missing:?}");
            Ok(arrived)
        })
    }

    /// Adds the latest datagrams to the counts.
    fn read(&mut self) -> Result<()> {
        for Running { row, sent, sink } in &mut self.streams {
            let count = self.counts.entry(*row).or_default();
            count.sent += sent.swap(0, Ordering::Relaxed);
            count.arrived += sink.take()?;
        }
        Ok(())
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        if let Some((thread, alive)) = self.sender.take() {
            drop(alive);
            // A panic of the thread has shown as missing datagrams.
            let _ = thread.join();
        }
    }
}

/// Sends a datagram of each source in every interval, until the channel ends.
fn send(sources: &[(Source, Arc<AtomicU64>)], ended: &mpsc::Receiver<()>) {
    let interval = time_limit(INTERVAL);
    let mut due = Instant::now();

    while ended.recv_timeout(due.saturating_duration_since(Instant::now())) == Err(RecvTimeoutError::Timeout) {
        for (Source { socket, to, payload }, sent) in sources {
            // A filter on the sender's own host fails the call. A datagram without a route or a buffer does not count.
            let error = socket.send_to(payload, to).err();
            if error.is_none_or(|error| error.kind() == ErrorKind::PermissionDenied) {
                sent.fetch_add(1, Ordering::Relaxed);
            }
        }
        due = if due.elapsed() > MAX_BACKLOG { Instant::now() } else { due + interval };
    }
}
