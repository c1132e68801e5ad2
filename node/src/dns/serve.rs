//! DNS listeners of one container. Queries arrive by UDP and TCP, and are answered or forwarded to Docker's resolver.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hickory_proto::rr::RData;
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use pontoon_rules::dns::{Directory, aliases};
use pontoon_rules::object::Scope;
use pontoon_store::model::id::{EndpointId, ServiceId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Resolver;
use super::answer::{Query, Reaction, RoundRobin, Transport, answer, failure, find, for_addresses, is_of_engine, read};
use super::counts::AnswerKind;
use super::forwarder::{Forwarder, NotForwarded, PendingQuery, QUERY_TIMEOUT};
use crate::kernel::{Program, Redirection, ResolverAccess, answer_from_docker};
use crate::member::Member;
use crate::reconcile::DataPlaneStatus;

/// Maximum length of a message, in bytes (RFC 1035, section 4.2.2). A datagram has the same limit.
const MAX_MESSAGE_BYTES: usize = u16::MAX as usize;
/// Maximum number of connections per container.
const MAX_CONNECTIONS: usize = 64;
/// Idle timeout of a TCP connection to a client or to Docker's resolver. RFC 7766, section 6.2.3, leaves the value to
/// the server.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time to wait for the networks and links of a container that has just started. The engine reports them within
/// 100 ms, but only after its own start.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time for Docker's resolver to answer from its own names. The answer takes less than a millisecond.
const OWN_NAME_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum time to wait for the service tables of a container. Some clients keep their first answer for ever.
const TABLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a failed accept, for example because of too many open files.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// DNS service of one container. Dropping the value closes the sockets.
#[derive(Debug)]
pub(super) struct Container {
    dns: Arc<ContainerDns>,
    /// Program that redirects the queries.
    pub(super) program: Program,
    _tasks: [AbortOnDropHandle<()>; 3],
}

/// Shared state of the listeners of one container.
#[derive(Debug)]
struct ContainerDns {
    member: Arc<Member>,
    /// File of the container's network namespace.
    netns: String,
    /// Endpoints of the container, and the time of their latest change.
    endpoints: RwLock<(BTreeSet<EndpointId>, Instant)>,
    round_robin: RoundRobin,
    /// Permit for a lookup. A single permit keeps one container from using more than one core.
    looking: Semaphore,
    names: Arc<Resolver>,
    udp: UdpSocket,
    forwarder: Forwarder,
    resolver: Arc<ResolverAccess>,
}

impl Container {
    /// Starts the DNS service of the container with this namespace and these endpoints.
    pub(super) fn serve(
        member: Arc<Member>,
        names: Arc<Resolver>,
        (netns, endpoints): (String, BTreeSet<EndpointId>),
        redirection: Redirection,
    ) -> io::Result<Self> {
        let Redirection { udp, tcp, forwarder, resolver, program } = redirection;
        let tcp = TcpListener::from_std(tcp)?;
        let dns = Arc::new(ContainerDns {
            member,
            netns,
            endpoints: RwLock::new((endpoints, Instant::now())),
            round_robin: RoundRobin::default(),
            looking: Semaphore::new(1),
            names,
            udp: UdpSocket::from_std(udp)?,
            forwarder: Forwarder::new(UdpSocket::from_std(forwarder)?),
            resolver: Arc::new(resolver),
        });
        let tasks = [
            tokio::spawn(datagrams(dns.clone())),
            tokio::spawn(answers(dns.clone())),
            tokio::spawn(connections(dns.clone(), tcp)),
        ];
        Ok(Self { dns, program, _tasks: tasks.map(AbortOnDropHandle::new) })
    }

    /// Replaces the endpoints of the container.
    pub(super) fn is_now(&self, endpoints: &BTreeSet<EndpointId>) {
        if self.dns.endpoints.read().0 != *endpoints {
            *self.dns.endpoints.write() = (endpoints.clone(), Instant::now());
        }
    }

    pub(super) fn endpoints(&self) -> MappedRwLockReadGuard<'_, BTreeSet<EndpointId>> {
        RwLockReadGuard::map(self.dns.endpoints.read(), |(endpoints, _)| endpoints)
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
        let mut query = match read(message) {
            Ok(query) => query,
            Err(reaction) => return Some(reaction),
        };
        self.names.wait_recent().await;
        let (endpoints, since) = self.endpoints.read().clone();
        let (mut found, mut service, mut is_known) = self.find(&query, &endpoints);
        if !is_known && let Some(name) = query.name() {
            // An unknown name with a dot is external, unless the name ends with `.NETWORK`.
            let has_network = || aliases(&self.member.state(), &endpoints, name).len() > endpoints.len();
            if found.is_some() || !name.contains('.') || has_network() {
                self.names.wait_known(&self.netns, &endpoints, since + REPORT_TIMEOUT).await;
                (found, service, is_known) = self.find(&query, &endpoints);
            }
            // The container may have links, or a network of its own with the name.
            if !is_known && found.is_some() && service.is_none() && self.engine_has(&query).await {
                return None;
            }
        }
        if let Some(service) = service
            && !self.has_table(service).await
        {
            query.redirect(format!("tasks.{}", query.name().unwrap_or_default()));
            found = self.find(&query, &endpoints).0;
        }
        found.map(|found| answer(&query, by, found))
    }

    /// Waits until the container's kernel translates the address of a service on the network of an endpoint.
    async fn has_table(&self, (service, endpoint): (ServiceId, EndpointId)) -> bool {
        let has =
            |status: &DataPlaneStatus| status.reconciled_index >= service.index() && status.clients.contains(&endpoint);
        let mut passes = self.member.reconciler.status();
        let decided = passes.wait_for(|status| has(status) || status.failed_scopes.contains(&Scope::Services));
        timeout(TABLE_TIMEOUT, decided).await.is_ok() && has(&passes.borrow())
    }

    /// Returns the records for a query, the service that the query names, and whether the engine has reported the
    /// container with these endpoints.
    fn find(
        &self,
        query: &Query,
        endpoints: &BTreeSet<EndpointId>,
    ) -> (Option<Vec<RData>>, Option<(ServiceId, EndpointId)>, bool) {
        let services = self.member.own.services.facts();
        self.names.with_facts(&self.member, |own, ended| {
            let (state, is_known) = (self.member.state(), own.local.knows(&self.netns, endpoints));
            let directory = Directory::of_container(&state, endpoints, ended).with(own).with_services(&services);
            let directory = if is_known { directory.asked_in(&self.netns) } else { directory };
            let service = query.name().and_then(|name| directory.service(name)).and_then(|(service, tasks)| {
                let mut own = endpoints.iter().filter_map(|id| state.endpoints.get(id));
                own.find(|own| !tasks && own.network == service.network).map(|own| (service.id, own.id))
            });
            (find(query, &directory, &self.round_robin), service, is_known)
        })
    }

    /// Returns whether Docker's resolver has a container for the query's name.
    async fn engine_has(&self, query: &Query) -> bool {
        let Some(message) = for_addresses(query) else { return false };
        let response = timeout(OWN_NAME_TIMEOUT, self.pass_on(&mut None, &message)).await;
        response.is_ok_and(|response| response.is_ok_and(|response| is_of_engine(&response)))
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
    expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            answered = dns.forwarder.answer(&mut buffer) => match answered {
                Ok((length, waiting)) => dns.send(&buffer[..length], waiting.from, AnswerKind::PassedOn, waiting.since),
                Err(unanswered) => unanswered.iter().for_each(|waiting| dns.fail(waiting, AnswerKind::Failed)),
            },
            _ = async { dns.forwarder.wait_pending().await; expiry.tick().await } => dns.forwarder.expire(QUERY_TIMEOUT).iter().for_each(|waiting| dns.fail(waiting, AnswerKind::Failed)),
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
pub(super) async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    timeout(IDLE_TIMEOUT, async {
        let mut message = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut message).await?;
        Ok(message)
    })
    .await?
}

pub(super) async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let bytes = [&length.to_be_bytes()[..], message].concat();
    timeout(IDLE_TIMEOUT, stream.write_all(&bytes)).await?
}
