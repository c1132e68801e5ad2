//! Servers and clients, as threads of the test with sockets in the lab's namespaces.
//!
//! A request is `GET /SIZE` in HTTP, so that nginx can be the server too. The answer ends with the line
//! `from SERVER CLIENT PADDING`, with SIZE bytes of padding.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::panic::Location;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::socket::{Backlog, Shutdown, listen, shutdown};
use parking_lot::Mutex;
use pontoon_tests::lab::Netns;
use pontoon_tests::refusal::{UNREACHABLE, fails_as};
use pontoon_tests::{bind_next_port, elapse, time_limit, wait_for};

use super::SOON;

/// Port of the backends.
pub(crate) const PORT: u16 = 8080;
/// Timeout of a probe. A lost SYN is repeated only after 1 s, and therefore fails the probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout of a request that must succeed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of probes for each protocol and family. A sample misses a given backend of three once in 190,000 times.
const SAMPLE: usize = 30;
/// Pause between the requests of a [`Load`]: 200 requests a second.
const LOAD_INTERVAL: Duration = Duration::from_millis(5);
/// Least time after which a client repeats its SYN: 1 s, less the error of the kernel's clock.
const SYN_REPEAT: Duration = Duration::from_millis(950);

/// Server for TCP and UDP on the wildcard address of both families. Open connections outlast the server.
pub(crate) struct Server {
    sockets: [OwnedFd; 2],
    threads: Vec<JoinHandle<()>>,
    datagrams: Arc<AtomicUsize>,
}

impl Server {
    pub(crate) fn start(netns: &Netns, name: &str, port: u16) -> Result<Self> {
        Self::at(netns, name, ([0_u16; 8], port).into())
    }

    pub(crate) fn at(netns: &Netns, name: &str, address: SocketAddr) -> Result<Self> {
        let (tcp, udp) = netns.enter(|| Ok((TcpListener::bind(address)?, UdpSocket::bind(address)?)))?;
        // A load that has waited for the processor catches up at once, and would overflow the default queue of 128.
        listen(&tcp, Backlog::MAXCONN)?;

        let sockets = [tcp.try_clone()?.into(), udp.try_clone()?.into()];
        let datagrams = Arc::new(AtomicUsize::new(0));
        let (tcp_name, udp_name, count) = (name.to_owned(), name.to_owned(), datagrams.clone());
        let accept = thread::spawn(move || {
            while let Ok((stream, client)) = tcp.accept() {
                let name = tcp_name.clone();
                thread::spawn(move || {
                    let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
                    let mut answers = std::iter::from_fn(|| {
                        let request = lines.next()?;
                        lines.find(String::is_empty)?;
                        answer(&request, &name, client)
                    });
                    answers.try_for_each(|answer| (&stream).write_all(answer.as_bytes()))
                });
            }
        });
        let receive = thread::spawn(move || {
            let mut buffer = [0; 64];
            // After a shutdown, `recv_from` would get no address, and panic.
            while let Ok(1..) = udp.peek(&mut buffer)
                && let Ok((length, client)) = udp.recv_from(&mut buffer)
            {
                count.fetch_add(1, Relaxed);
                if let Some(answer) = answer(&String::from_utf8_lossy(&buffer[..length]), &udp_name, client) {
                    // The client reports a missing answer.
                    let _ = udp.send_to(answer.as_bytes(), client);
                }
            }
        });
        Ok(Self { sockets, threads: vec![accept, receive], datagrams })
    }

    /// Returns the number of received datagrams. A datagram without a request gets no answer.
    pub(crate) fn datagrams(&self) -> usize {
        self.datagrams.load(Relaxed)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for (socket, thread) in self.sockets.iter().zip(self.threads.drain(..)) {
            // The call fails for a UDP socket without a peer, but still wakes the thread.
            let _ = shutdown(socket.as_raw_fd(), Shutdown::Both);
            let _ = thread.join();
        }
    }
}

fn answer(request: &str, server: &str, client: SocketAddr) -> Option<String> {
    let size = request.strip_prefix("GET /")?.split(' ').next()?.parse().ok()?;
    Some(format!("from {server} {} {}\n", client.ip().to_canonical(), "x".repeat(size)))
}

/// Answer of a server.
#[derive(Debug, PartialEq)]
pub(crate) struct Reply {
    pub(crate) server: String,
    /// Address of the client, as the server sees the client.
    pub(crate) client: IpAddr,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Protocol {
    Tcp,
    Udp,
}

/// A connected socket. A UDP socket therefore ignores answers from a wrong address.
#[derive(Debug)]
pub(crate) enum Flow {
    Tcp(TcpStream),
    Udp(UdpSocket),
}

impl Flow {
    /// Connects from the namespace of the calling thread.
    pub(crate) fn open(protocol: Protocol, to: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let timeout = time_limit(timeout);
        Ok(match protocol {
            Protocol::Tcp => {
                let stream = TcpStream::connect_timeout(&to, timeout)?;
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                Self::Tcp(stream)
            }
            Protocol::Udp => {
                let socket = bind_next_port(to.ip())?;
                socket.connect(to)?;
                socket.set_read_timeout(Some(timeout))?;
                Self::Udp(socket)
            }
        })
    }

    pub(crate) fn send(&self, text: &str) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => (&*stream).write_all(text.as_bytes()),
            Self::Udp(socket) => socket.send(text.as_bytes()).map(drop),
        }
    }

    pub(crate) fn ask(&self) -> Result<Reply> {
        self.exchange(0).with_context(|| format!("{self:?}"))
    }

    /// Sends a request and reads the answer, each with `size` bytes of padding.
    fn exchange(&self, size: usize) -> Result<Reply> {
        self.send(&format!("GET /{size} HTTP/1.1\r\nHost: web\r\nPadding: {}\r\n\r\n", "x".repeat(size)))?;
        let line = match self {
            Self::Tcp(stream) => {
                let is_last = |line: &io::Result<String>| line.as_ref().map_or(true, |line| line.starts_with("from "));
                BufReader::new(stream).lines().find(is_last).context("the server has closed the connection")??
            }
            Self::Udp(socket) => {
                let mut buffer = vec![0; size + 128];
                let length = socket.recv(&mut buffer)?;
                String::from_utf8_lossy(&buffer[..length]).into_owned()
            }
        };
        let words: Vec<&str> = line.trim_end_matches('\n').splitn(4, ' ').collect();
        ensure!(words.len() == 4 && words[3].len() == size, "an incomplete answer of {} bytes", line.len());
        Ok(Reply { server: words[1].to_owned(), client: words[2].parse()? })
    }
}

/// Socket addresses, with the namespace of their client.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    from: Netns,
    to: Vec<SocketAddr>,
    protocols: Vec<Protocol>,
    /// Addresses that the servers must see. Empty: any address.
    sources: Vec<IpAddr>,
}

impl Target {
    pub(crate) fn new(from: &Netns, addresses: &[IpAddr], port: u16) -> Self {
        assert!(!addresses.is_empty(), "a target without an address passes every check");
        let to = addresses.iter().map(|&address| SocketAddr::new(address, port)).collect();
        Self { from: from.clone(), to, protocols: vec![Protocol::Tcp, Protocol::Udp], sources: Vec::new() }
    }

    /// Requires that the servers see the client with these addresses.
    pub(crate) fn seen_as(self, sources: &[IpAddr]) -> Self {
        Self { sources: sources.to_vec(), ..self }
    }

    pub(crate) fn only(self, protocol: Protocol) -> Self {
        Self { protocols: vec![protocol], ..self }
    }

    pub(crate) fn only_ipv4(mut self) -> Self {
        self.to.retain(SocketAddr::is_ipv4);
        self
    }

    /// Runs a function in the client's namespace, for each protocol and address.
    fn each<T: Send>(&self, work: impl Fn(Protocol, SocketAddr) -> Result<T> + Sync) -> Result<Vec<T>> {
        let pairs = self.to.iter().flat_map(|&to| self.protocols.iter().map(move |&protocol| (protocol, to)));
        let name = self.from.name();
        let work = |(protocol, to)| work(protocol, to).with_context(|| format!("{protocol:?} from {name} to {to}"));
        self.from.enter(|| pairs.map(work).collect())
    }

    /// Opens a flow for each protocol and address.
    pub(crate) fn open(&self) -> Result<Vec<Flow>> {
        self.each(|protocol, to| Ok(Flow::open(protocol, to, REQUEST_TIMEOUT)?))
    }

    /// Opens and closes a TCP connection to each address.
    pub(crate) fn connects(&self) -> Result<()> {
        self.clone().only(Protocol::Tcp).each(|tcp, to| Ok(Flow::open(tcp, to, PROBE_TIMEOUT)?)).map(drop)
    }

    /// Returns the servers of many new flows, for each protocol and address. Every flow must get an answer.
    pub(crate) fn sample(&self) -> Result<Vec<BTreeSet<String>>> {
        self.each(|protocol, to| (0..SAMPLE).map(|_| self.request(protocol, to, PROBE_TIMEOUT)).collect())
    }

    /// Checks that one new flow of each protocol and address gets an answer.
    pub(crate) fn answers(&self) -> Result<()> {
        self.each(|protocol, to| self.request(protocol, to, REQUEST_TIMEOUT)).map(drop)
    }

    /// Checks that many new flows lose no SYN and no datagram. Unlike [`Target::sample`], waits for a slow server.
    pub(crate) fn answers_every_flow(&self) -> Result<()> {
        let request = |protocol: Protocol, to: SocketAddr| -> Result<()> {
            let flow = Flow::open(protocol, to, PROBE_TIMEOUT).context("cannot connect")?;
            let timeout = Some(time_limit(REQUEST_TIMEOUT));
            match &flow {
                Flow::Tcp(stream) => stream.set_read_timeout(timeout)?,
                Flow::Udp(socket) => socket.set_read_timeout(timeout)?,
            }
            flow.ask().map(drop)
        };
        self.each(|protocol, to| (0..SAMPLE).try_for_each(|_| request(protocol, to))).map(drop)
    }

    fn request(&self, protocol: Protocol, to: SocketAddr, timeout: Duration) -> Result<String> {
        let reply = Flow::open(protocol, to, timeout).context("cannot connect")?.exchange(0).context("no answer")?;
        ensure!(self.sources.is_empty() || self.sources.contains(&reply.client), "a wrong client: {reply:?}");
        Ok(reply.server)
    }

    /// Waits until new flows reach all these servers and no others. The names must be sorted.
    #[track_caller]
    pub(crate) fn leads_to(&self, servers: &[&str]) -> Result<()> {
        wait_for(&format!("answers of {servers:?} at {}", Location::caller()), SOON, || {
            let samples = self.sample()?;
            ensure!(samples.iter().all(|sample| sample.iter().eq(servers)), "answers of {samples:?}");
            Ok(())
        })
    }

    /// As [`Target::leads_to`], but also waits for the daemon's check of all objects, every 30 s.
    #[track_caller]
    pub(crate) fn is_repaired(&self, servers: &[&str]) -> Result<()> {
        wait_for(&format!("a repair at {}", Location::caller()), Duration::from_secs(40), || self.sample())?;
        self.leads_to(servers)
    }

    /// Waits until new flows fail at once.
    #[track_caller]
    pub(crate) fn is_refused(&self) -> Result<()> {
        let probe = |protocol, to| {
            let result = self.request(protocol, to, PROBE_TIMEOUT);
            let kind = result.as_ref().err().and_then(|error| error.downcast_ref().map(io::Error::kind));
            ensure!(matches!(kind, Some(ErrorKind::ConnectionRefused | ErrorKind::PermissionDenied)), "{result:?}");
            Ok(())
        };
        wait_for(&format!("a refusal at {}", Location::caller()), SOON, || self.each(probe)).map(drop)
    }

    /// Checks that no request gets an answer, and that no datagram reaches the server.
    pub(crate) fn is_closed(&self, server: &Server) -> Result<()> {
        let before = server.datagrams();
        let probe = |protocol, to| {
            fails_as(self.request(protocol, to, PROBE_TIMEOUT), UNREACHABLE)?;
            ensure!(server.datagrams() == before, "a datagram has arrived");
            Ok(())
        };
        self.each(probe).map(drop)
    }

    /// Exchanges 3 MB by TCP, and fragments by UDP.
    #[track_caller]
    pub(crate) fn carries_large_messages(&self) -> Result<()> {
        let result = self.each(|protocol, to| match protocol {
            Protocol::Tcp => Flow::open(protocol, to, REQUEST_TIMEOUT)?.exchange(3_000_000),
            // A sender loses a datagram before the sender knows the path's MTU.
            Protocol::Udp => wait_for("fragments", SOON, || Flow::open(protocol, to, PROBE_TIMEOUT)?.exchange(5_000)),
        });
        result.map(drop).context(format!("large messages at {}", Location::caller()))
    }
}

/// Open TCP connections that must keep their servers.
pub(crate) struct Connections(Vec<(Flow, Reply)>);

impl Connections {
    /// Opens enough connections to have some on each backend.
    pub(crate) fn open(target: &Target) -> Result<Self> {
        let target = target.clone().only(Protocol::Tcp);
        let flows = (0..12).map(|_| target.open()).collect::<Result<Vec<_>>>()?.into_iter().flatten();
        flows.map(|flow| flow.ask().map(|reply| (flow, reply))).collect::<Result<_>>().map(Self)
    }

    #[track_caller]
    pub(crate) fn go_on(&self) -> Result<()> {
        let caller = Location::caller();
        for (flow, first) in &self.0 {
            ensure!(flow.ask().with_context(|| format!("an old connection to {first:?} at {caller}"))? == *first);
        }
        Ok(())
    }
}

/// 200 requests a second to the first address of a target, each on a new TCP connection. A slow request delays no other
/// request.
pub(crate) struct Load {
    tally: Arc<Tally>,
    thread: JoinHandle<Result<()>>,
}

#[derive(Default)]
struct Tally {
    stopped: AtomicBool,
    requests: AtomicUsize,
    failures: Mutex<Vec<Failure>>,
    /// Time by which a backend without a listener has left the service.
    drained: Mutex<Option<Instant>>,
}

struct Failure {
    begun: Instant,
    ended: Instant,
    error: anyhow::Error,
}

impl Failure {
    /// Returns whether the request was refused after a second SYN, which was due before `time`.
    fn is_second_refusal_before(&self, time: Instant) -> bool {
        let kind = self.error.downcast_ref().map(io::Error::kind);
        kind == Some(ErrorKind::ConnectionRefused) && self.begun + SYN_REPEAT <= self.ended.min(time)
    }

    fn describe(&self, start: Instant) -> String {
        format!("from {:.3?} to {:.3?}: {:#}", self.begun - start, self.ended - start, self.error)
    }
}

impl Load {
    pub(crate) fn start(target: &Target) -> Self {
        let tally = Arc::new(Tally::default());
        let (target, shared) = (target.clone(), tally.clone());
        Self { tally, thread: thread::spawn(move || target.from.enter(|| Self::run(&target, &shared))) }
    }

    fn run(target: &Target, tally: &Tally) -> Result<()> {
        let (start, to) = (Instant::now(), target.to[0]);
        let request = || {
            let begun = Instant::now();
            if let Err(error) = target.request(Protocol::Tcp, to, REQUEST_TIMEOUT) {
                tally.failures.lock().push(Failure { begun, ended: Instant::now(), error });
            }
            tally.requests.fetch_add(1, Relaxed);
        };
        let join = |thread: ScopedJoinHandle<'_, ()>| thread.join().expect("a request does not panic");
        thread::scope(|scope| {
            // A dropped handle detaches its thread, and glibc can crash if the thread ends at that moment.
            let mut threads = Vec::new();
            for number in (1..).take_while(|_| !tally.stopped.load(Relaxed)) {
                threads.push(scope.spawn(request));
                threads.extract_if(.., |thread| thread.is_finished()).for_each(join);
                elapse((LOAD_INTERVAL * number).saturating_sub(start.elapsed()));
            }
            threads.into_iter().for_each(join);
        });
        let mut failures = tally.failures.lock();
        if let Some(drained) = *tally.drained.lock() {
            failures.retain(|failure| !failure.is_second_refusal_before(drained));
        }
        let first: Vec<String> = failures.iter().take(20).map(|failure| failure.describe(start)).collect();
        let summary = format!("{} of {} requests to {to} failed", failures.len(), tally.requests.load(Relaxed));
        ensure!(failures.is_empty(), "{summary}: {first:#?}");
        println!("{summary} in {:.1?}", start.elapsed());
        Ok(())
    }

    /// Waits for the requests of another second.
    pub(crate) fn advances(&self) -> Result<()> {
        let goal = self.tally.requests.load(Relaxed) + 200;
        wait_for("more requests", SOON, || (self.tally.requests.load(Relaxed) >= goal).then_some(()).context("too few"))
    }

    /// Records that a backend without a listener has just left the service. A client chooses only twice, so a request
    /// that has sent both SYNs by now may be refused.
    pub(crate) fn note_drain(&self) {
        *self.tally.drained.lock() = Some(Instant::now());
    }

    pub(crate) fn lost_nothing(self) -> Result<()> {
        self.advances()?;
        self.tally.stopped.store(true, Relaxed);
        self.thread.join().map_err(|_| anyhow!("the load's thread panicked"))?
    }
}
