//! DNS listeners of one container. Queries arrive by UDP and TCP, and are answered or forwarded to Docker's resolver.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hickory_proto::rr::RData;
use parking_lot::RwLock;
use pontoon_rules::dataplane::object::Scope;
use pontoon_rules::features::dns::{Directory, aliases, awaits_name, is_known};
use pontoon_store::model::id::{EndpointId, ServiceId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::answer::{Query, Reaction, RoundRobin, Transport, answer, failure, find, for_addresses, is_of_engine, read};
use super::counts::AnswerKind;
use super::forwarder::{Forwarder, NotForwarded, PendingQuery, QUERY_TIMEOUT};
use super::{Resolver, with_facts};
use crate::kernel::{Program, Redirection, ResolverAccess, answer_from_docker};
use crate::member::Member;
use crate::periodic::changed;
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
/// Maximum time to wait for the name of a starting container of another host. Clients repeat a query after 2 to 5 s.
const NAME_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum time to wait for the service tables of a container. Some clients keep their first answer for ever.
const TABLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a failed accept, for example because of too many open files.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval between the searches for forwarded queries that are older than [`QUERY_TIMEOUT`].
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// DNS service of one container. Dropping the value closes the sockets.
#[derive(Debug)]
pub(super) struct ServedContainer {
    dns: Arc<ContainerDns>,
    /// Program that redirects the queries.
    pub(super) program: Program,
    _tasks: [AbortOnDropHandle<()>; 3],
}

/// Shared state of the listeners of one container.
#[derive(Debug)]
struct ContainerDns {
    member: Arc<Member>,
    endpoints: RwLock<ClientEndpoints>,
    round_robin: RoundRobin,
    /// Permit for a lookup. A single permit keeps one container from using more than one core.
    lookup_permit: Semaphore,
    names: Arc<Resolver>,
    udp: UdpSocket,
    forwarder: Forwarder,
    resolver: Arc<ResolverAccess>,
}

/// Endpoints of a container.
#[derive(Debug, Clone)]
struct ClientEndpoints {
    ids: BTreeSet<EndpointId>,
    /// Time of the latest change of `ids`.
    changed: Instant,
}

/// Result of the lookup of a query.
struct NameLookup {
    /// Records of the response; `None` if the query must be forwarded.
    records: Option<Vec<RData>>,
    /// Service whose address the query asks for.
    service: Option<QueriedService>,
    /// True if the engine has reported the container with its present endpoints.
    is_client_known: bool,
    /// True if a container with the name waits for a rival. Docker's resolver would answer with that container.
    has_waiting: bool,
}

/// Service that a container asks for.
#[derive(Clone, Copy)]
struct QueriedService {
    id: ServiceId,
    /// Endpoint of the container on the network of the service.
    client: EndpointId,
}

impl QueriedService {
    /// Returns whether the reconcile loop has written the service into the tables of the client.
    fn is_translated(self, status: &DataPlaneStatus) -> bool {
        // A drawn id tells no time. Such a service enters the tables before its first backend runs.
        let has_service = self.id.is_drawn() || status.reconciled_index >= self.id.index();
        has_service && status.clients.contains(&self.client)
    }
}

impl ServedContainer {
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
            endpoints: RwLock::new(ClientEndpoints { ids: endpoints, changed: Instant::now() }),
            round_robin: RoundRobin::default(),
            lookup_permit: Semaphore::new(1),
            names,
            udp: UdpSocket::from_std(udp)?,
            forwarder: Forwarder::new(UdpSocket::from_std(forwarder)?),
            resolver: Arc::new(resolver),
        });

        let tasks = [
            tokio::spawn(serve_udp(dns.clone())),
            tokio::spawn(relay_responses(dns.clone())),
            tokio::spawn(serve_tcp(dns.clone(), tcp)),
        ];
        Ok(Self { dns, program, _tasks: tasks.map(AbortOnDropHandle::new) })
    }

    /// Replaces the endpoints of the container.
    pub(super) fn set_endpoints(&self, endpoints: &BTreeSet<EndpointId>) {
        if self.dns.endpoints.read().ids != *endpoints {
            *self.dns.endpoints.write() = ClientEndpoints { ids: endpoints.clone(), changed: Instant::now() };
        }
    }

    /// Returns a weak handle for checking that the container still exists.
    pub(super) fn resolver(&self) -> Weak<ResolverAccess> {
        Arc::downgrade(&self.dns.resolver)
    }
}

impl ContainerDns {
    /// Returns the reaction to a message; `None` if the query must be forwarded.
    async fn respond(&self, message: &[u8], transport: Transport) -> Option<Reaction> {
        let _permit = self.lookup_permit.acquire().await.ok()?;
        let mut query = match read(message) {
            Ok(query) => query,
            Err(reaction) => return Some(reaction),
        };

        self.names.wait_recent().await;
        let ClientEndpoints { ids: endpoints, changed: since } = self.endpoints.read().clone();
        if let Some(address) = query.address() {
            self.wait_named(&endpoints, address).await;
        }
        let mut lookup = self.look_up(&query, &endpoints);

        if !lookup.is_client_known
            && let Some(name) = query.name()
        {
            // An unknown name with a dot is external, unless the name ends with `.NETWORK`.
            let has_network = || aliases(&self.member.view(), &endpoints, name).len() > endpoints.len();
            if lookup.records.is_some() || !name.contains('.') || has_network() {
                let _ = timeout_at(since + REPORT_TIMEOUT, self.wait_known(&endpoints)).await;
                lookup = self.look_up(&query, &endpoints);
            }

            // The container may have links, or a network of its own with the name.
            let may_be_shadowed = !lookup.is_client_known && lookup.records.is_some() && lookup.service.is_none();
            if may_be_shadowed && !lookup.has_waiting && self.engine_has(&query).await {
                return None;
            }
        }

        // Without translation, the address of the service leads nowhere. Answer with the addresses of the backends.
        if let Some(service) = lookup.service
            && !self.wait_translated(service).await
        {
            query.redirect(format!("tasks.{}", query.name().unwrap_or_default()));
            lookup = self.look_up(&query, &endpoints);
        }

        lookup.records.map(|records| answer(&query, transport, records))
    }

    /// Waits until the rows and the details have the container with these endpoints.
    async fn wait_known(&self, endpoints: &BTreeSet<EndpointId>) {
        let mut rows = self.member.changes();
        let mut details = self.member.local_endpoints.details.subscribe();

        loop {
            rows.borrow_and_update();
            let latest = details.borrow_and_update().clone();
            if is_known(&self.member.view(), &latest, endpoints) {
                return;
            }

            tokio::select! {
                () = changed(&mut rows) => {}
                // The member has the sender.
                _ = details.changed() => {}
            }
        }
    }

    /// Waits for the name of a container that starts on another host. Its address arrives one report earlier, and a
    /// server may already have its first packet.
    async fn wait_named(&self, endpoints: &BTreeSet<EndpointId>, address: IpAddr) {
        let member = &self.member;
        let mut changes = member.changes();

        let is_named = changes.wait_for(|_| !awaits_name(&member.view(), member.node(), endpoints, address));
        let _ = timeout(NAME_TIMEOUT, is_named).await;
    }

    /// Waits until the container's kernel translates the address of a service. Returns false after a failure of the
    /// service tables, or after [`TABLE_TIMEOUT`].
    async fn wait_translated(&self, service: QueriedService) -> bool {
        let mut passes = self.member.reconciler.status();
        let decided =
            passes.wait_for(|status| service.is_translated(status) || status.failed_scopes.contains(&Scope::Services));
        timeout(TABLE_TIMEOUT, decided).await.is_ok() && service.is_translated(&passes.borrow())
    }

    /// Looks up a query in the present state, for the container with these endpoints.
    fn look_up(&self, query: &Query, endpoints: &BTreeSet<EndpointId>) -> NameLookup {
        let services = self.member.local_endpoints.services.facts();
        let details = self.member.local_endpoints.details();

        with_facts(&self.member, |own, ended| {
            let state = self.member.view();
            let is_client_known = is_known(&state, &details, endpoints);
            let mut directory = Directory::of_container(&state, endpoints, ended).with(own).with_services(&services);
            if is_client_known {
                directory = directory.with_details(&details);
            }

            let service = match query.name().and_then(|name| directory.service(name)) {
                // `tasks.NAME` gives the addresses of the backends, which need no translation.
                Some((service, is_tasks)) if !is_tasks => endpoints
                    .iter()
                    .filter_map(|id| state.endpoints.get(id))
                    .find(|endpoint| endpoint.network == service.network)
                    .map(|endpoint| QueriedService { id: service.id, client: endpoint.id }),
                _ => None,
            };

            let has_waiting = !is_client_known && query.name().is_some_and(|name| directory.has_waiting(name));
            NameLookup { records: find(query, &directory, &self.round_robin), service, is_client_known, has_waiting }
        })
    }

    /// Returns whether Docker's resolver has a container for the query's name.
    async fn engine_has(&self, query: &Query) -> bool {
        let Some(message) = for_addresses(query) else { return false };
        let response = timeout(OWN_NAME_TIMEOUT, self.forward_by_tcp(&mut None, &message)).await;
        matches!(response, Ok(Ok(response)) if is_of_engine(&response))
    }

    /// Sends a response by UDP. A response that the kernel rejects is lost, like any datagram.
    fn send(&self, bytes: &[u8], to: SocketAddrV4, kind: AnswerKind, since: Instant) {
        let _ = answer_from_docker(&self.udp, bytes, to);
        self.names.counts.answered(kind, since.elapsed());
    }

    /// Responds to a query with SERVFAIL.
    fn fail(&self, pending: &PendingQuery, kind: AnswerKind) {
        if let Some(bytes) = failure(&pending.query) {
            self.send(&bytes, pending.from, kind, pending.since);
        }
    }

    /// Responds with SERVFAIL to queries that Docker's resolver has not answered.
    fn fail_all(&self, unanswered: &[PendingQuery]) {
        for pending in unanswered {
            self.fail(pending, AnswerKind::Failed);
        }
    }

    /// Forwards a query by TCP and returns the response. `docker` keeps the connection for the next query. Docker's
    /// resolver closes idle connections, so a failure on an old connection leads to a new connection.
    async fn forward_by_tcp(&self, docker: &mut Option<TcpStream>, message: &[u8]) -> io::Result<Vec<u8>> {
        if let Some(mut old_stream) = docker.take()
            && let Ok(bytes) = exchange(&mut old_stream, message).await
        {
            *docker = Some(old_stream);
            return Ok(bytes);
        }

        let mut stream = timeout(IDLE_TIMEOUT, self.connect()).await??;
        let bytes = exchange(&mut stream, message).await?;
        *docker = Some(stream);
        Ok(bytes)
    }

    /// Connects to Docker's resolver in the container's namespace.
    async fn connect(&self) -> io::Result<TcpStream> {
        let resolver = self.resolver.clone();
        let opened = tokio::task::spawn_blocking(move || resolver.open()).await;
        let (socket, address) = opened.map_err(io::Error::other)??;
        TcpSocket::from_std_stream(socket).connect(address.into()).await
    }
}

/// Receives queries by UDP.
async fn serve_udp(dns: Arc<ContainerDns>) {
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    while dns.forwarder.ready().await.is_err() {
        sleep(RETRY_DELAY).await;
    }

    loop {
        let Ok((length, SocketAddr::V4(from))) = dns.udp.recv_from(&mut buffer).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let since = Instant::now();
        let message = &buffer[..length];
        dns.names.counts.received_by_udp();

        match dns.respond(message, Transport::Udp).await {
            Some(Reaction::Answer(bytes, kind)) => dns.send(&bytes, from, kind, since),
            Some(Reaction::Nothing) => {}
            None => match dns.forwarder.forward(message, from) {
                Ok(()) => {}
                Err(NotForwarded::TooMany(pending)) => dns.fail(&pending, AnswerKind::Busy),
                Err(NotForwarded::Unsent(pending)) => dns.fail(&pending, AnswerKind::Failed),
            },
        }
    }
}

/// Returns the responses of Docker's resolver to the clients, and SERVFAIL for queries without a response.
async fn relay_responses(dns: Arc<ContainerDns>) {
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    let mut expiry = interval(EXPIRY_INTERVAL);
    expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let next_expiry = async {
            dns.forwarder.wait_pending().await;
            expiry.tick().await;
        };
        tokio::select! {
            answered = dns.forwarder.answer(&mut buffer) => match answered {
                Ok((length, pending)) => dns.send(&buffer[..length], pending.from, AnswerKind::PassedOn, pending.since),
                Err(unanswered) => dns.fail_all(&unanswered),
            },
            () = next_expiry => dns.fail_all(&dns.forwarder.expire(QUERY_TIMEOUT)),
        }
    }
}

/// Accepts TCP connections.
async fn serve_tcp(dns: Arc<ContainerDns>, listener: TcpListener) {
    // Dropping the set ends all connections.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(_) if connections.len() >= MAX_CONNECTIONS => {
                    dns.names.counts.answered(AnswerKind::Busy, Duration::ZERO);
                }
                Ok((stream, _)) => {
                    connections.spawn(serve_connection(dns.clone(), stream));
                }
                Err(_) => sleep(RETRY_DELAY).await,
            },
        }
    }
}

/// Answers the queries of a connection in order, until the connection ends or is idle for too long.
async fn serve_connection(dns: Arc<ContainerDns>, mut stream: TcpStream) {
    let mut docker = None;
    while let Ok(message) = receive(&mut stream).await {
        let since = Instant::now();
        dns.names.counts.received_by_tcp();

        let (bytes, kind) = match dns.respond(&message, Transport::Tcp).await {
            Some(Reaction::Answer(bytes, kind)) => (bytes, kind),
            Some(Reaction::Nothing) => return,
            None => match dns.forward_by_tcp(&mut docker, &message).await {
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

/// Writes a message with a length prefix.
pub(super) async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let bytes = [&length.to_be_bytes()[..], message].concat();
    timeout(IDLE_TIMEOUT, stream.write_all(&bytes)).await?
}
