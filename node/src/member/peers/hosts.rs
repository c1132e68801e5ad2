//! Tells a dead host from a dead daemon. The kernel of a living host answers a connection to the peer port, or an echo
//! request. The tests need no majority.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::{self, FuturesUnordered};
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use pontoon_proto::v1::InquireRequest;
use pontoon_rules::cluster::hosts::{MAX_TESTS, Outage, Suspicion, suspects};
use pontoon_store::model::id::{ClusterId, NodeId};
use pontoon_store::model::object::{Node, NodeState};
use pontoon_store::rt::{sleep, sleep_until, spawn_blocking, timeout};
use pontoon_store::{Cadence, PublicKey, StoreSlot};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use super::paths::{self, SMALLEST_PROBE};
use super::returns;
use crate::kernel;
use crate::member::Member;

/// Interval of the rounds of tests.
const PERIOD: Duration = Duration::from_secs(1);
/// Maximum time for a connection. The kernel repeats the first packet after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time without a connection after which the echo requests begin. Their tries take a second.
const ECHO_DELAY: Duration = Duration::from_millis(500);
/// Maximum time for an answer of a daemon.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Idle time before the first keepalive probe, and the interval of the probes, in seconds.
const KEEPALIVE_SECONDS: u32 = 1;
/// Time without an answer of the other host after which a connection ends, in milliseconds. Covers two keepalive probes.
const SILENCE_TIMEOUT_MS: u32 = 3000;

/// MACs that the advertise addresses in this host's LAN had when their nodes last answered.
#[derive(Debug, Default)]
pub(crate) struct KnownMacs(Mutex<BTreeMap<IpAddr, [u8; 6]>>);

impl KnownMacs {
    /// Remembers the MACs of the addresses at which the right daemons have just answered.
    pub(super) fn note(&self, answered: impl Iterator<Item = IpAddr>) {
        let present = kernel::macs_on_host();
        self.0.lock().extend(answered.filter_map(|address| Some((address, *present.get(&address)?))));
    }

    /// Returns whether an address has another MAC than at the last answer of its node.
    fn has_changed(&self, address: IpAddr) -> bool {
        let Some(known) = self.0.lock().get(&address).copied() else { return false };
        kernel::macs_on_host().get(&address).is_some_and(|present| *present != known)
    }
}

/// Tests the suspect hosts until the member stops.
pub(crate) async fn run(member: Arc<Member>, slot: StoreSlot) {
    member.unless_stopped(async { tokio::join!(rounds(&member), confirm_returns(&member, &slot)) }).await;
}

/// Asks each host that was dead and answers again to confirm its containers, until the host does.
async fn confirm_returns(member: &Member, slot: &StoreSlot) {
    let confirm = |node: NodeId| async move {
        if returns::confirms(member, slot, node).await {
            paths::record(member, |table| table.confirm(node));
        }
    };

    loop {
        sleep_until(Cadence::default().after(PERIOD)).await;
        let returned = member.paths().returned();
        stream::iter(returned).for_each_concurrent(MAX_TESTS, confirm).await;
    }
}

/// Starts tests of the suspect hosts every [`PERIOD`]. A test can outlast its round.
async fn rounds(member: &Member) {
    let me = member.node();
    let mut testing = BTreeSet::new();
    let mut tests = FuturesUnordered::new();
    let mut last = me;

    let mut leader = None;
    let mut former_leader = None;
    // A daemon that has just started cannot have heard a leader yet.
    let mut has_leader = true;

    loop {
        let outages = member.paths().outages();
        let chosen = {
            let state = member.replica();
            for removed in outages.keys().filter(|id| !state.nodes.contains_key(id)) {
                paths::record(member, |table| table.note_outage(*removed, None));
            }
            suspects(&state, &Suspicion { me, has_leader, former_leader, outages: &outages, testing: &testing, last })
        };

        for node in chosen {
            testing.insert(node);
            last = node;
            tests.push(async move {
                // Further connections would fill the queue of a hung daemon, and its kernel would stop answering.
                if let Some(mut waiting) = test(member, node).await {
                    closed(&mut waiting).await;
                }
                node
            });
        }

        // The tests make progress only while this loop polls them.
        let mut round_end = pin!(sleep_until(Cadence::default().after(PERIOD)));
        loop {
            tokio::select! {
                biased;
                () = &mut round_end => break,
                Some(node) = tests.next() => {
                    testing.remove(&node);
                }
            }
        }
        member.events.check_soon();

        let previous_leader = std::mem::replace(&mut leader, member.store().live_leader());
        has_leader = leader.is_some();
        former_leader = if previous_leader == leader { None } else { previous_leader };
    }
}

/// Tests these nodes at once, unless their outage is known. Takes two seconds at most.
pub(crate) async fn test_new(member: &Member, nodes: impl IntoIterator<Item = NodeId>) {
    let known = member.paths().outages();
    let untested = nodes.into_iter().filter(|id| *id != member.node() && !known.contains_key(id)).collect();
    test_all(member, untested).await;
}

/// Tests the first [`MAX_TESTS`] of these nodes at once. Takes two seconds at most.
pub(crate) async fn test_all(member: &Member, nodes: Vec<NodeId>) {
    let tests: Vec<_> = nodes.into_iter().take(MAX_TESTS).map(|id| test(member, id)).collect();
    let _ = timeout(2 * ANSWER_TIMEOUT, join_all(tests)).await;
}

/// Tests a node now. Returns whether its host answers nothing.
pub(crate) async fn is_silent(member: &Member, slot: &StoreSlot, id: NodeId) -> bool {
    // The usual test of a host behind NAT needs the verdict of a leader.
    let is_behind_nat = member.replica().nodes.get(&id).is_some_and(|node| node.behind_nat);
    if is_behind_nat {
        let has_tunnel = member.paths().tunnels.round_trips().contains_key(&id);
        return !has_tunnel && slot.inquire(id, InquireRequest::default(), CONNECT_TIMEOUT).await.is_err();
    }

    test(member, id).await;
    member.paths().dead_hosts().contains(&id)
}

/// Tests a node, and records the result. Returns the connection that a hung daemon has not taken yet.
async fn test(member: &Member, id: NodeId) -> Option<TcpStream> {
    let Node { name, advertise, public_key, behind_nat, state, .. } = member.replica().nodes.get(&id)?.clone();

    let (outage, waiting) = if behind_nat {
        // Only the tunnel reaches such a host. The kernel answers there.
        let is_dead = state == NodeState::Down && member.paths().tunnels.unreached().contains(&id);
        (is_dead.then_some(Outage::HostDown), None)
    } else {
        match connect(advertise).await {
            Ok(mut stream) => match timeout(ANSWER_TIMEOUT, closed(&mut stream)).await {
                Ok(()) => (identify(member, id, advertise, public_key).await, None),
                Err(_) => (Some(Outage::DaemonHung), Some(stream)),
            },
            // Only the direct path is cut.
            Err(Some(Outage::HostDown)) if member.paths().relays.contains_key(&id) => (None, None),
            // Any machine without pontoond refuses the connection.
            Err(Some(Outage::DaemonDown | Outage::PortBlocked)) if member.peers.macs.has_changed(advertise.ip()) => {
                (Some(Outage::OtherNode), None)
            }
            Err(outage) => (outage, None),
        }
    };

    if paths::record(member, |table| table.note_outage(id, outage)) {
        info!(node = name, ?outage, "the test of a host has a new result");
    }
    waiting
}

/// Opens a connection that sends nothing. A daemon closes such a connection at once. The error is `None` if this host
/// cannot make the test.
async fn connect(address: SocketAddr) -> Result<TcpStream, Option<Outage>> {
    use ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut};

    // The echo requests run beside the connection attempt, so that their result is ready at its timeout.
    let echo = AbortOnDropHandle::new(tokio::spawn(answers_echo(address.ip())));
    let connected = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(result) => result.map_err(|error| error.kind()),
        Err(_) => Err(TimedOut),
    };

    match connected {
        Ok(mut stream) => {
            keep_alive(&stream).map_err(|_| None)?;
            // After an error, the next read ends at once.
            let _ = stream.shutdown().await;
            Ok(stream)
        }
        Err(ConnectionRefused | ConnectionReset) => Err(Some(Outage::DaemonDown)),
        Err(TimedOut | HostUnreachable | NetworkUnreachable | NetworkDown) => {
            let is_alive = echo.await.unwrap_or(false);
            Err(Some(if is_alive { Outage::PortBlocked } else { Outage::HostDown }))
        }
        Err(_) => Err(None),
    }
}

/// Makes the connection end within seconds after the death of the other host.
fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;

    // The kernel sends no probes while the FIN is unanswered, and would repeat the FIN for 15 minutes.
    setsockopt(stream, sockopt::TcpUserTimeout, &SILENCE_TIMEOUT_MS)?;
    Ok(setsockopt(stream, sockopt::KeepAlive, &true)?)
}

/// Waits until the daemon closes the connection, or its host no longer answers.
async fn closed(stream: &mut TcpStream) {
    // The next test finds the reason of an error.
    let _ = copy(stream, &mut sink()).await;
}

/// Returns whether a host answers the smallest echo request. The requests begin after [`ECHO_DELAY`].
async fn answers_echo(to: IpAddr) -> bool {
    sleep(ECHO_DELAY).await;

    let from = if to.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let answered = spawn_blocking(move || kernel::answered(from, &[(to, [SMALLEST_PROBE].into())].into())).await;
    matches!(answered, Ok(Ok(sizes)) if sizes.values().any(|sizes| !sizes.is_empty()))
}

/// Asks the daemon at a node's address for its identity. Returns `None` if the node's own daemon answers.
async fn identify(member: &Member, node: NodeId, address: SocketAddr, key: PublicKey) -> Option<Outage> {
    let Ok(daemon) = pontoon_store::hello(member.store().key(), address, ANSWER_TIMEOUT).await else {
        return Some(Outage::DaemonHung);
    };

    match daemon.cluster {
        Some(cluster) if cluster == member.cluster() && daemon.node == node => None,
        Some(_) if recovered_cluster(member, node).await.is_some() => Some(Outage::Recovered),
        Some(_) => Some(Outage::OtherNode),
        // A daemon answers before it has opened its store.
        None if daemon.public_key == key => Some(Outage::DaemonDown),
        None => Some(Outage::DataLost),
    }
}

/// Returns the cluster that a node has created with `pontoon recover`.
pub(crate) async fn recovered_cluster(member: &Member, node: NodeId) -> Option<ClusterId> {
    let node = member.replica().nodes.get(&node)?.clone();
    pontoon_store::recovered_cluster(member.store().key(), member.cluster(), &node, ANSWER_TIMEOUT).await
}
