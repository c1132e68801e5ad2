//! Listeners for the caught queries of one container. Each message without an answer in the view goes to the server that
//! the client has called, from a socket in the container. Egress rules take precedence.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use pontoon_rules::features::dns::own_servers::Redirect;
use pontoon_rules::features::dns::without_search_domain;
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::model::port::Protocol;
use socket2::{Socket, Type};
use tokio::io::{AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::SemaphorePermit;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::fallback::{after_denial, host_server, on_bridges};
use crate::features::dns::answer::{
    Query, Reaction, Transport, answer, answer_addresses, is_for_its_server, read, read_caught, refusal, server_failure,
};
use crate::features::dns::counts::{AnswerKind, Counts};
use crate::features::dns::forwarder::QUERY_TIMEOUT;
use crate::features::dns::lookup::Lookups;
use crate::features::dns::restricted::{OutsideNames, OutsideQuery};
use crate::features::dns::server::{Connection, NameServer, Received, serve_tcp, serve_udp};
use crate::features::dns::transport::{
    IDLE_TIMEOUT, Relays, UPSTREAM_SOCKETS, exchange, host_socket, receive_datagram, send_datagram, write,
};
use crate::features::dns::{cookie, redirect_error};
use crate::kernel::{Catch, CatchListener, CatchSockets, DnsProcess, KernelError};
use crate::periodic::changed;

/// Maximum time to connect to a name server. TCP sends its third SYN after 3 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// A catch with its sockets.
pub(super) struct OpenCatch {
    /// `None` only during the drop.
    catch: Option<Catch>,
    families: Vec<FamilySockets>,
    runtime: Handle,
    /// Cancelled when the namespace is free for another catch.
    pub(super) ended: CancellationToken,
}

/// A forwarded datagram that waits for its response.
struct SentDatagram {
    socket: UdpSocket,
    _permit: SemaphorePermit<'static>,
}

/// The destination of a restricted container's query. [`OutsideQuery`] explains the fields.
#[derive(Clone, Copy, Default)]
struct CalledServer {
    called: Option<IpAddr>,
    redirected: Option<Redirect>,
}

/// The sockets of one address family.
struct FamilySockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

impl OpenCatch {
    /// Begins a catch, and blocks. Returns `None` if the namespace is gone.
    pub(super) fn begin(sandbox: &Sandbox) -> Result<Option<Self>, KernelError> {
        let Some((catch, sockets)) = Catch::begin(sandbox, DnsProcess::Daemon)? else { return Ok(None) };
        let register = |CatchSockets { udp, tcp }| {
            Ok(FamilySockets { udp: UdpSocket::from_std(udp)?, tcp: TcpListener::from_std(tcp)? })
        };

        let families: io::Result<Vec<_>> = sockets.into_iter().map(register).collect();
        let families = families.map_err(|error| redirect_error(&sandbox.netns, error))?;
        Ok(Some(Self { catch: Some(catch), families, runtime: Handle::current(), ended: CancellationToken::new() }))
    }

    pub(super) fn catch(&self) -> &Catch {
        self.catch.as_ref().expect("only the drop takes the catch")
    }
}

impl Drop for OpenCatch {
    fn drop(&mut self) {
        // The end of a catch blocks. A runtime that shuts down drops the closure at once, with the same effect.
        let in_order = (self.catch.take(), self.ended.clone().drop_guard());
        self.runtime.spawn_blocking(move || drop(in_order));
    }
}

/// Serves the sockets of a catch, until the result is dropped.
pub(super) fn spawn(open: &Arc<OpenCatch>, lookups: &Arc<Lookups>) -> JoinSet<()> {
    let inside = open.clone();
    let open_inside = Arc::new(move |domain, kind| inside.catch().socket(domain, kind));
    let outside = Arc::new(OutsideNames::new(lookups.clone(), open_inside));

    let mut tasks = JoinSet::new();
    for family in 0..open.families.len() {
        let server = CaughtDns { open: open.clone(), lookups: lookups.clone(), outside: outside.clone(), family };
        tasks.spawn(async move {
            let server = Arc::new(server);
            let FamilySockets { udp, tcp } = server.sockets();
            tokio::join!(serve_udp(&server, udp), serve_tcp(&server, tcp));
        });
    }
    tasks
}

/// Answers a container's queries of one address family.
struct CaughtDns {
    open: Arc<OpenCatch>,
    lookups: Arc<Lookups>,
    outside: Arc<OutsideNames>,
    /// Position in [`OpenCatch::families`].
    family: usize,
}

impl CaughtDns {
    fn sockets(&self) -> &FamilySockets {
        &self.open.families[self.family]
    }

    fn count(&self, kind: AnswerKind, since: Instant) {
        self.lookups.names.counts.answered(kind, since.elapsed());
    }

    /// Returns the response from the view; `None` if the query must be forwarded.
    async fn respond(&self, mut query: Query, transport: Transport) -> Option<Reaction> {
        let lookups = &self.lookups;
        let _permit = lookups.permit.acquire().await.ok()?;
        lookups.names.wait_recent().await;
        let endpoints = lookups.endpoints().ids;
        lookups.wait_named(&query, &endpoints).await;

        let lookup = lookups.look_up(&query, &endpoints);
        let records = lookups.usable_records(lookup, &mut query, &endpoints).await?;
        Some(answer(&query, transport, records))
    }

    /// Returns the reaction to a message that the view does not answer, for a restricted container. `None`: the
    /// message must be forwarded. Under enforced rules, it then leaves from the container, and so meets the filter.
    async fn respond_restricted(
        &self,
        message: &[u8],
        transport: Transport,
        CalledServer { called, redirected }: CalledServer,
    ) -> Option<Reaction> {
        let rights = self.lookups.rights()?;
        let is_enforced = rights.mode == PolicyMode::Enforce;
        let may_call = |server| self.outside.may_call(server, &rights);
        if is_for_its_server(message) && (!is_enforced || called.is_some_and(may_call)) {
            return None;
        }

        let query = match read(message) {
            Ok(query) if is_enforced || query.message.metadata.recursion_desired => query,
            Err(reaction) if is_enforced => return Some(reaction),
            _ => return None,
        };

        // Podman's search domain exists on no outside server, and a query for it is no drop.
        let searched = query.name().and_then(without_search_domain);
        if let Some(name) = searched.or(query.name().filter(|name| !name.contains('.')))
            && let Some(addresses) = on_bridges(&self.lookups, name).await
        {
            return Some(answer_addresses(&query, transport, addresses));
        }
        if searched.is_some() {
            return Some(refusal(&query, ResponseCode::NXDomain));
        }

        self.outside
            .resolve(OutsideQuery { message, query: &query, transport, rights: &rights, called, redirected })
            .await
    }

    /// Returns the server that a client has called.
    async fn called(&self, protocol: Protocol, client: SocketAddr) -> CalledServer {
        let Ok(from) = self.about_flow(protocol, client, Catch::server_of).await else {
            return CalledServer::default();
        };
        let called = host_server(&self.lookups, from).await.is_none().then_some(from);

        // The daemon asks such a server from the container, where each NAT rule holds. A service's rule is one of them.
        if called.is_some_and(|server| self.outside.is_inside(server)) {
            return CalledServer { called, redirected: None };
        }
        CalledServer { called, redirected: self.redirection(from).await.map(|to| Redirect { from, to }) }
    }

    /// Returns the place to which the container's own NAT leads the queries for a server.
    async fn redirection(&self, server: IpAddr) -> Option<SocketAddr> {
        let open = self.open.clone();
        // A query could not take the way of a probe that has failed.
        spawn_blocking(move || open.catch().redirection(server)).await.ok()?.ok()?
    }

    fn is_enforced(&self) -> bool {
        self.lookups.rights().is_some_and(|rights| rights.mode == PolicyMode::Enforce)
    }

    /// Returns the server to ask from the host after a denial. The filter would not see that query.
    async fn after_denial(&self, called: IpAddr, query: &[u8], response: &[u8]) -> Option<SocketAddr> {
        after_denial(&self.lookups, called, query, response).await.filter(|_| !self.is_enforced())
    }

    async fn wait_enforced(&self) {
        let mut changes = self.lookups.member.changes();
        while !self.is_enforced() {
            changed(&mut changes).await;
        }
    }

    /// Asks the catch about the flow of a client, on a thread that may block.
    async fn about_flow<T: Send + 'static>(
        &self,
        protocol: Protocol,
        client: SocketAddr,
        ask: fn(&Catch, CatchListener, SocketAddr) -> io::Result<T>,
    ) -> io::Result<T> {
        let FamilySockets { udp, tcp } = self.sockets();
        let address = if protocol == Protocol::Udp { udp.local_addr()? } else { tcp.local_addr()? };

        let open = self.open.clone();
        spawn_blocking(move || ask(open.catch(), CatchListener { protocol, address }, client)).await?
    }

    /// Returns the server for a client's queries, with a socket in the namespace that reaches the server.
    async fn upstream(&self, protocol: Protocol, client: SocketAddr) -> io::Result<(Socket, SocketAddr)> {
        let (inside, called) = self.about_flow(protocol, client, Catch::upstream).await?;
        let Some(server) = host_server(&self.lookups, called.ip()).await else { return Ok((inside, called)) };
        if self.is_enforced() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if self.redirection(called.ip()).await.is_some() {
            return Ok((inside, called));
        }
        Ok((host_socket(server, inside.r#type()?)?, server))
    }

    /// Returns the response to a query that cannot be sent. An isolated container gets "no such name", because musl
    /// tries no further search domain after SERVFAIL.
    async fn unsent(&self, message: &[u8], protocol: Protocol, client: SocketAddr) -> Reaction {
        let is_isolated = self.about_flow(protocol, client, Catch::is_isolated).await.unwrap_or(false);

        match read(message) {
            Ok(query) if is_isolated => refusal(&query, ResponseCode::NXDomain),
            _ => server_failure(message, AnswerKind::Failed),
        }
    }

    /// Forwards a datagram, or else tells the client of the failure.
    async fn pass_on(&self, message: &[u8], client: SocketAddr, since: Instant) -> Option<SentDatagram> {
        let reaction = match UPSTREAM_SOCKETS.try_acquire() {
            Ok(permit) => match self.forward_datagram(message, client).await {
                Ok(socket) => return Some(SentDatagram { socket, _permit: permit }),
                Err(_) => self.unsent(message, Protocol::Udp, client).await,
            },
            Err(_) => server_failure(message, AnswerKind::Busy),
        };

        self.send(reaction, client, since).await;
        None
    }

    /// Sends a query from a socket of its own. The random port protects against forged responses (RFC 5452).
    async fn forward_datagram(&self, message: &[u8], client: SocketAddr) -> io::Result<UdpSocket> {
        let (socket, server) = self.upstream(Protocol::Udp, client).await?;
        send_datagram(socket, server, message)
    }

    /// Returns the server's response to the client. A silent server stays silent.
    async fn relay(self: Arc<Self>, sent: SentDatagram, query: Vec<u8>, client: SocketAddr, since: Instant) {
        let response = async {
            let called = sent.socket.peer_addr()?;
            let mut bytes = receive_datagram(&sent.socket).await?;

            if let Some(server) = self.after_denial(called.ip(), &query, &bytes).await {
                bytes = receive_datagram(&send_datagram(host_socket(server, Type::DGRAM)?, server, &query)?).await?;
            }
            io::Result::Ok(Reaction::Answer(bytes, AnswerKind::PassedOn))
        };

        match timeout(QUERY_TIMEOUT, response).await {
            Ok(response) => {
                self.send(response.unwrap_or_else(|_| server_failure(&query, AnswerKind::Failed)), client, since).await
            }
            Err(_) => self.count(AnswerKind::Failed, since),
        }
    }

    async fn send(&self, reaction: Reaction, client: SocketAddr, since: Instant) {
        if let Reaction::Answer(bytes, kind) = reaction {
            // A response that the kernel rejects is lost, like any datagram.
            let _ = self.sockets().udp.send_to(&bytes, client).await;
            self.count(kind, since);
        }
    }

    /// Forwards a query. `kept` has the connection of the previous query, which the server may have closed.
    async fn forward_by_tcp(
        &self,
        kept: &mut Option<TcpStream>,
        message: &[u8],
        client: SocketAddr,
    ) -> io::Result<Vec<u8>> {
        if let Some(mut server) = kept.take()
            && let Ok(bytes) = self.exchange(&mut server, message).await
        {
            *kept = Some(server);
            return Ok(bytes);
        }

        let mut server = self.connect(client).await?;
        let bytes = self.exchange(&mut server, message).await?;
        *kept = Some(server);
        Ok(bytes)
    }

    /// Asks a server, and after the denial of an internal bridge the outside server.
    async fn exchange(&self, server: &mut TcpStream, query: &[u8]) -> io::Result<Vec<u8>> {
        let called = server.peer_addr()?;
        let bytes = exchange(server, query).await?;
        let Some(outside) = self.after_denial(called.ip(), query, &bytes).await else { return Ok(bytes) };

        let mut outside = timeout(CONNECT_TIMEOUT, TcpStream::connect(outside)).await??;
        exchange(&mut outside, query).await
    }

    async fn connect(&self, client: SocketAddr) -> io::Result<TcpStream> {
        let (socket, server) = self.upstream(Protocol::Tcp, client).await?;
        timeout(CONNECT_TIMEOUT, TcpSocket::from_std_stream(socket.into()).connect(server)).await?
    }
}

impl NameServer for CaughtDns {
    fn counts(&self) -> Option<&Counts> {
        Some(&self.lookups.names.counts)
    }

    /// Answers a datagram from the view, or starts the task that asks a name server.
    async fn serve_datagram(self: &Arc<Self>, received: Received<'_>, relays: &mut Relays) {
        let Received { message, client, since } = received;
        if let Some(query) = read_caught(message)
            && let Some(reaction) = self.respond(query, Transport::Udp).await
        {
            return self.send(reaction, client, since).await;
        }

        let own = self.clone();
        let message = cookie::without_request(message).into_owned();
        if self.lookups.rights().is_some() {
            // Outside the task, so that a flood of one container occupies only one thread.
            let called = self.called(Protocol::Udp, client).await;
            relays.spawn(&self.lookups.names.counts, async move {
                if let Some(reaction) = own.respond_restricted(&message, Transport::Udp, called).await {
                    own.send(reaction, client, since).await;
                } else if let Some(sent) = own.pass_on(&message, client, since).await {
                    own.relay(sent, message, client, since).await;
                }
            });
        } else if let Some(sent) = self.pass_on(&message, client, since).await {
            relays.spawn(&self.lookups.names.counts, own.relay(sent, message, client, since));
        }
    }

    /// A message that no stub resolver sends, such as a zone transfer, gives the rest of the connection to the server.
    async fn serve_message(&self, received: Received<'_>, connection: &mut Connection) -> io::Result<Reaction> {
        let Received { message, client, since } = received;
        let query = read_caught(message);
        let is_of_stub = query.is_some();

        let mut reaction = match query {
            Some(query) => self.respond(query, Transport::Tcp).await,
            None => None,
        };
        if reaction.is_none() && self.lookups.rights().is_some() {
            let called = self.called(Protocol::Tcp, client).await;
            reaction = self.respond_restricted(message, Transport::Tcp, called).await;
        }
        if let Some(reaction) = reaction {
            return Ok(reaction);
        }

        if is_of_stub {
            let query = cookie::without_request(message);
            return Ok(match self.forward_by_tcp(&mut connection.upstream, &query, client).await {
                Ok(bytes) => Reaction::Answer(bytes, AnswerKind::PassedOn),
                Err(_) => self.unsent(message, Protocol::Tcp, client).await,
            });
        }

        let mut server = self.connect(client).await?;
        write(&mut server, message).await?;
        self.count(AnswerKind::PassedOn, since);

        // The socket can be one of the host, which the filter does not see.
        let is_of_host = self.called(Protocol::Tcp, client).await.called != Some(server.peer_addr()?.ip());
        tokio::select! {
            ended = splice(&mut connection.stream, server) => ended?,
            () = self.wait_enforced(), if is_of_host => {}
        }
        Ok(Reaction::Nothing)
    }
}

/// Copies both directions until the server closes. After the client's end, the server has [`IDLE_TIMEOUT`] for that.
async fn splice(client: &mut TcpStream, mut server: TcpStream) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        copy(&mut from_client, &mut to_server).await?;
        to_server.shutdown().await?;
        sleep(IDLE_TIMEOUT).await;
        io::Result::Ok(())
    };

    tokio::select! {
        ended = requests => ended,
        copied = copy(&mut from_server, &mut to_client) => copied.map(drop),
    }
}
