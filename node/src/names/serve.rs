//! DNS listeners of one container. Queries arrive by UDP and TCP, and are answered or forwarded to Docker's resolver.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::RwLock;
use pontoon_store::model::id::EndpointId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Resolver;
use super::answer::{Reaction, RoundRobin, Transport, answer, failure, find, find_linked, read};
use super::counts::AnswerKind;
use super::forwarder::{Forwarder, NotForwarded, PendingQuery, QUERY_TIMEOUT};
use crate::kernel::{Program, Redirection, ResolverAccess, answer_from_docker};
use crate::member::Member;
use crate::plan::names::{Directory, aliases};

/// Maximum length of a message, in bytes (RFC 1035, section 4.2.2). A datagram has the same limit.
const MAX_MESSAGE_BYTES: usize = u16::MAX as usize;
/// Maximum number of connections per container.
const MAX_CONNECTIONS: usize = 64;
/// Idle timeout of a TCP connection to a client or to Docker's resolver. RFC 7766, section 6.2.3, leaves the value to
/// the server.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time to wait for the link names of a container that has just started. The engine reports the links within
/// 100 ms.
const LINKS_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay after a failed accept, for example because of too many open files.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// DNS service of one container. Dropping the value ends the service.
#[derive(Debug)]
pub(super) struct Container {
    dns: Arc<ContainerDns>,
    _program: Program,
    _tasks: [AbortOnDropHandle<()>; 3],
}

/// Shared state of the listeners of one container.
#[derive(Debug)]
struct ContainerDns {
    member: Arc<Member>,
    /// Endpoints of the container.
    endpoints: RwLock<BTreeSet<EndpointId>>,
    round_robin: RoundRobin,
    /// Permit for a lookup. A single permit keeps one container from using more than one core.
    looking: Semaphore,
    names: Arc<Resolver>,
    udp: UdpSocket,
    forwarder: Forwarder,
    resolver: Arc<ResolverAccess>,
    /// Time until which queries wait for the link names of the container.
    links_until: Instant,
}

impl Container {
    /// Starts the DNS service of the container with these endpoints.
    pub(super) fn serve(
        member: Arc<Member>,
        names: Arc<Resolver>,
        endpoints: BTreeSet<EndpointId>,
        redirection: Redirection,
    ) -> io::Result<Self> {
        let Redirection { udp, tcp, forwarder, resolver, program } = redirection;
        let tcp = TcpListener::from_std(tcp)?;
        let dns = Arc::new(ContainerDns {
            member,
            endpoints: RwLock::new(endpoints),
            round_robin: RoundRobin::default(),
            looking: Semaphore::new(1),
            names,
            udp: UdpSocket::from_std(udp)?,
            forwarder: Forwarder::new(UdpSocket::from_std(forwarder)?),
            resolver: Arc::new(resolver),
            links_until: Instant::now() + LINKS_TIMEOUT,
        });
        let tasks = [
            tokio::spawn(datagrams(dns.clone())),
            tokio::spawn(answers(dns.clone())),
            tokio::spawn(connections(dns.clone(), tcp)),
        ];
        Ok(Self { dns, _program: program, _tasks: tasks.map(AbortOnDropHandle::new) })
    }

    /// Replaces the endpoints of the container.
    pub(super) fn is_now(&self, endpoints: &BTreeSet<EndpointId>) {
        if *self.dns.endpoints.read() != *endpoints {
            self.dns.endpoints.write().clone_from(endpoints);
        }
    }

    /// Returns a weak handle for checking that the container still exists.
    pub(super) fn resolver(&self) -> Weak<ResolverAccess> {
        Arc::downgrade(&self.dns.resolver)
    }
}

impl ContainerDns {
    /// Returns the reaction to a message; `None` if the query must be forwarded.
    async fn respond(&self, message: &[u8], by: Transport) -> Option<Reaction> {
        let _permit = self.looking.acquire().await.ok()?;
        let query = match read(message) {
            Ok(query) => query,
            Err(reaction) => return Some(reaction),
        };
        let endpoints = self.endpoints.read().clone();
        let found = self.look(&endpoints, |directory| find(&query, directory, &self.round_robin));
        // A Docker link of this container takes precedence over a name of the cluster.
        let linked = match query.name() {
            Some(name) => self.linked(&endpoints, name, found.is_some()).await,
            None => None,
        };
        let found = match linked {
            Some((endpoint, container)) => {
                let me = self.member.node();
                self.look(&BTreeSet::from([endpoint]), |directory| {
                    find_linked(&query, directory, &container, me, &self.round_robin)
                })
            }
            None => found,
        };
        found.map(|found| answer(&query, by, found))
    }

    /// Returns the name of the container to which the querying container has a Docker link with the alias `name`, and
    /// the endpoint with the link. `is_known`: true if the cluster has a container with the name `name`.
    async fn linked(
        &self,
        endpoints: &BTreeSet<EndpointId>,
        name: &str,
        is_known: bool,
    ) -> Option<(EndpointId, String)> {
        let aliases = aliases(&self.member.store().state(), endpoints, name);
        // An unknown name with a dot is external, unless the name ends with `.NETWORK`. A query for an external name
        // does not wait for the container's links.
        let may_wait = is_known || !name.contains('.') || aliases.len() > endpoints.len();
        self.names.linked(&aliases, if may_wait { self.links_until } else { Instant::now() }).await
    }

    /// Calls `find` with the directory of names that the container with these endpoints can resolve.
    fn look<R>(&self, endpoints: &BTreeSet<EndpointId>, find: impl FnOnce(&Directory<'_>) -> R) -> R {
        let store = self.member.store();
        let ended = self.member.own.ended(store);
        find(&Directory::of_container(&store.state(), endpoints, &ended))
    }

    /// Sends a response by UDP. A response that the kernel rejects is lost, like any datagram.
    fn send(&self, bytes: &[u8], to: SocketAddrV4, kind: AnswerKind, since: Instant) {
        let _ = answer_from_docker(&self.udp, bytes, to);
        self.names.counts.answered(kind, since.elapsed());
    }

    /// Responds to a query with SERVFAIL.
    fn fail(&self, waiting: &PendingQuery, kind: AnswerKind) {
        if let Some(bytes) = failure(&waiting.query) {
            self.send(&bytes, waiting.from, kind, waiting.since);
        }
    }

    /// Forwards a query by TCP and returns the response. Docker's resolver closes idle connections, so a failure on an
    /// old connection leads to a new connection.
    async fn pass_on(&self, docker: &mut Option<TcpStream>, message: &[u8]) -> io::Result<Vec<u8>> {
        if let Some(mut before) = docker.take()
            && let Ok(bytes) = exchange(&mut before, message).await
        {
            *docker = Some(before);
            return Ok(bytes);
        }
        let mut stream = timeout(IDLE_TIMEOUT, self.connect()).await??;
        let bytes = exchange(&mut stream, message).await?;
        *docker = Some(stream);
        Ok(bytes)
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let resolver = self.resolver.clone();
        let opened = tokio::task::spawn_blocking(move || resolver.open()).await;
        let (socket, address) = opened.map_err(io::Error::other)??;
        TcpSocket::from_std_stream(socket).connect(address.into()).await
    }
}

/// Receives queries by UDP.
async fn datagrams(dns: Arc<ContainerDns>) {
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    while dns.forwarder.ready().await.is_err() {
        sleep(RETRY_DELAY).await;
    }
    loop {
        let Ok((length, SocketAddr::V4(from))) = dns.udp.recv_from(&mut buffer).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let (since, message) = (Instant::now(), &buffer[..length]);
        dns.names.counts.received_by_udp();
        match dns.respond(message, Transport::Udp).await {
            Some(Reaction::Answer(bytes, kind)) => dns.send(&bytes, from, kind, since),
            Some(Reaction::Nothing) => {}
            None => match dns.forwarder.forward(message, from) {
                Ok(()) => {}
                Err(NotForwarded::TooMany(waiting)) => dns.fail(&waiting, AnswerKind::Busy),
                Err(NotForwarded::Unsent(waiting)) => dns.fail(&waiting, AnswerKind::Failed),
            },
        }
    }
}

/// Returns the responses of Docker's resolver to the clients, and SERVFAIL for queries without a response.
async fn answers(dns: Arc<ContainerDns>) {
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    let mut expiry = interval(QUERY_TIMEOUT / 15);
    loop {
        tokio::select! {
            answered = dns.forwarder.answer(&mut buffer) => match answered {
                Ok((length, waiting)) => dns.send(&buffer[..length], waiting.from, AnswerKind::PassedOn, waiting.since),
                Err(unanswered) => unanswered.iter().for_each(|waiting| dns.fail(waiting, AnswerKind::Failed)),
            },
            _ = expiry.tick() => dns.forwarder.expire(QUERY_TIMEOUT).iter().for_each(|waiting| dns.fail(waiting, AnswerKind::Failed)),
        }
    }
}

/// Accepts TCP connections.
async fn connections(dns: Arc<ContainerDns>, listener: TcpListener) {
    // Dropping the set ends all connections.
    let mut under_way = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = under_way.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(_) if under_way.len() >= MAX_CONNECTIONS => dns.names.counts.answered(AnswerKind::Busy, Duration::ZERO),
                Ok((stream, _)) => drop(under_way.spawn(connection(dns.clone(), stream))),
                Err(_) => sleep(RETRY_DELAY).await,
            },
        }
    }
}

/// Answers the queries of a connection in order, until the connection ends or is idle for too long.
async fn connection(dns: Arc<ContainerDns>, mut stream: TcpStream) {
    let mut docker = None;
    while let Ok(message) = receive(&mut stream).await {
        let since = Instant::now();
        dns.names.counts.received_by_tcp();
        let (bytes, kind) = match dns.respond(&message, Transport::Tcp).await {
            Some(Reaction::Answer(bytes, kind)) => (bytes, kind),
            Some(Reaction::Nothing) => return,
            None => match dns.pass_on(&mut docker, &message).await {
                Ok(bytes) => (bytes, AnswerKind::PassedOn),
                Err(_) => {
                    let Some(bytes) = failure(&message) else { return };
                    (bytes, AnswerKind::Failed)
                }
            },
        };
        dns.names.counts.answered(kind, since.elapsed());
        if write(&mut stream, &bytes).await.is_err() {
            return;
        }
    }
}

/// Sends a query on a connection and returns the response.
async fn exchange(stream: &mut TcpStream, message: &[u8]) -> io::Result<Vec<u8>> {
    write(stream, message).await?;
    receive(stream).await
}

/// Reads a message with a length prefix (RFC 1035, section 4.2.2).
async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    timeout(IDLE_TIMEOUT, async {
        let mut message = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut message).await?;
        Ok(message)
    })
    .await?
}

async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let bytes = [&length.to_be_bytes()[..], message].concat();
    timeout(IDLE_TIMEOUT, stream.write_all(&bytes)).await?
}
