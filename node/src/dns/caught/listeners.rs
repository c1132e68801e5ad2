//! Listeners for the caught queries of one container. Each message without an answer in the view goes unchanged to the
//! server that the client has called, from a socket in the container.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::port::Protocol;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncWriteExt, Interest, copy};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::fallback::{after_denial, host_server};
use crate::dns::answer::{Query, Reaction, Transport, answer, failure, read, read_caught, refusal};
use crate::dns::counts::AnswerKind;
use crate::dns::forwarder::QUERY_TIMEOUT;
use crate::dns::lookup::Lookups;
use crate::dns::serve::{IDLE_TIMEOUT, MAX_CONNECTIONS, MAX_MESSAGE_BYTES, exchange, receive, write};
use crate::dns::{RETRY_DELAY, redirect_error};
use crate::kernel::{Catch, CatchListener, CatchSockets, KernelError};

/// Maximum number of forwarded datagrams of a listener that wait for a response. A further query replaces the oldest
/// one, so that a silent server does not block the other servers.
const MAX_PENDING: usize = 512;
/// Maximum time to connect to a name server. TCP sends its third SYN after 3 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Permits for the sockets of forwarded datagrams in all containers: a quarter of the unit's limit of open files.
static UPSTREAM_SOCKETS: Semaphore = Semaphore::const_new(16_384);

/// A catch with its sockets.
pub(super) struct OpenCatch {
    /// `None` only during the drop.
    catch: Option<Catch>,
    families: Vec<FamilySockets>,
    runtime: Handle,
}

/// The sockets of one address family.
struct FamilySockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

impl OpenCatch {
    /// Begins a catch, and blocks. Returns `None` if the namespace is gone.
    pub(super) fn begin(sandbox: &Sandbox) -> Result<Option<Self>, KernelError> {
        let Some((catch, sockets)) = Catch::begin(sandbox)? else { return Ok(None) };
        let register = |CatchSockets { udp, tcp }| {
            Ok(FamilySockets { udp: UdpSocket::from_std(udp)?, tcp: TcpListener::from_std(tcp)? })
        };

        let families: io::Result<Vec<_>> = sockets.into_iter().map(register).collect();
        let families = families.map_err(|error| redirect_error(&sandbox.netns, error))?;
        Ok(Some(Self { catch: Some(catch), families, runtime: Handle::current() }))
    }

    pub(super) fn catch(&self) -> &Catch {
        self.catch.as_ref().expect("only the drop takes the catch")
    }
}

impl Drop for OpenCatch {
    fn drop(&mut self) {
        // The end of a catch blocks. A runtime that shuts down drops the closure at once, with the same effect.
        let catch = self.catch.take();
        self.runtime.spawn_blocking(move || drop(catch));
    }
}

/// Serves the sockets of a catch, until the result is dropped.
pub(super) fn spawn(open: &Arc<OpenCatch>, lookups: &Arc<Lookups>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for family in 0..open.families.len() {
        let server = CaughtDns { open: open.clone(), lookups: lookups.clone(), family };
        tasks.spawn(server.clone().serve_udp());
        tasks.spawn(server.serve_tcp());
    }
    tasks
}

/// Answers a container's queries of one address family.
#[derive(Clone)]
struct CaughtDns {
    open: Arc<OpenCatch>,
    lookups: Arc<Lookups>,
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
        let Some(of_host) = host_server(&self.lookups, called.ip()).await else { return Ok((inside, called)) };

        let server = SocketAddr::new(of_host, called.port());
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

    async fn serve_udp(self) {
        let mut buffer = vec![0; MAX_MESSAGE_BYTES];
        let mut pending = VecDeque::<AbortOnDropHandle<()>>::new();

        loop {
            let Ok((length, client)) = self.sockets().udp.recv_from(&mut buffer).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            self.lookups.names.counts.received_by_udp();
            let Some(relay) = self.serve_datagram(&buffer[..length], client).await else { continue };

            pending.retain(|earlier| !earlier.is_finished());
            if pending.len() >= MAX_PENDING {
                pending.pop_front();
                self.count(AnswerKind::Busy, Instant::now());
            }
            pending.push_back(relay);
        }
    }

    /// Answers or forwards a datagram. Returns the task that waits for the response to a forwarded datagram.
    async fn serve_datagram(&self, message: &[u8], client: SocketAddr) -> Option<AbortOnDropHandle<()>> {
        let since = Instant::now();
        let reaction = if let Some(query) = read_caught(message)
            && let Some(reaction) = self.respond(query, Transport::Udp).await
        {
            reaction
        } else if let Ok(permit) = UPSTREAM_SOCKETS.try_acquire() {
            match self.forward_datagram(message, client).await {
                Ok(socket) => {
                    let relay = self.clone().relay(socket, message.to_vec(), client, since);
                    return Some(AbortOnDropHandle::new(tokio::spawn(async move {
                        relay.await;
                        drop(permit);
                    })));
                }
                Err(_) => self.unsent(message, Protocol::Udp, client).await,
            }
        } else {
            server_failure(message, AnswerKind::Busy)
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
    async fn relay(self, socket: UdpSocket, query: Vec<u8>, client: SocketAddr, since: Instant) {
        let response = async {
            let called = socket.peer_addr()?;
            let mut bytes = receive_datagram(socket).await?;

            if let Some(outside) = after_denial(&self.lookups, called.ip(), &query, &bytes).await {
                let server = SocketAddr::new(outside, called.port());
                bytes = receive_datagram(send_datagram(host_socket(server, Type::DGRAM)?, server, &query)?).await?;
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

    async fn serve_tcp(self) {
        // Dropping the set ends all connections.
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = connections.join_next() => {}
                accepted = self.sockets().tcp.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, client)) => {
                        connections.spawn(self.clone().serve_connection(stream, client));
                    }
                    Err(_) => sleep(RETRY_DELAY).await,
                },
            }
        }
    }

    /// Answers the queries of a connection in order. Any other message, such as a zone transfer, gives the rest of the
    /// connection to the server.
    async fn serve_connection(self, mut stream: TcpStream, client: SocketAddr) -> io::Result<()> {
        let mut kept = None;
        loop {
            let message = receive(&mut stream).await?;
            let since = Instant::now();
            self.lookups.names.counts.received_by_tcp();

            let Some(query) = read_caught(&message) else {
                let mut server = self.connect(client).await?;
                write(&mut server, &message).await?;
                self.count(AnswerKind::PassedOn, since);
                return splice(stream, server).await;
            };

            let reaction = match self.respond(query, Transport::Tcp).await {
                Some(reaction) => reaction,
                None => match self.forward_by_tcp(&mut kept, &message, client).await {
                    Ok(bytes) => Reaction::Answer(bytes, AnswerKind::PassedOn),
                    Err(_) => self.unsent(&message, Protocol::Tcp, client).await,
                },
            };
            let Reaction::Answer(bytes, kind) = reaction else { return Ok(()) };
            self.count(kind, since);
            write(&mut stream, &bytes).await?;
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
        let Some(outside) = after_denial(&self.lookups, called.ip(), query, &bytes).await else { return Ok(bytes) };

        let mut outside = timeout(CONNECT_TIMEOUT, TcpStream::connect((outside, called.port()))).await??;
        exchange(&mut outside, query).await
    }

    async fn connect(&self, client: SocketAddr) -> io::Result<TcpStream> {
        let (socket, server) = self.upstream(Protocol::Tcp, client).await?;
        timeout(CONNECT_TIMEOUT, TcpSocket::from_std_stream(socket.into()).connect(server)).await?
    }
}

fn host_socket(server: SocketAddr, kind: Type) -> io::Result<Socket> {
    Socket::new(Domain::for_address(server), kind.nonblocking(), None)
}

fn send_datagram(socket: Socket, server: SocketAddr, message: &[u8]) -> io::Result<UdpSocket> {
    socket.connect(&server.into())?;
    socket.send(message)?;
    UdpSocket::from_std(socket.into())
}

async fn receive_datagram(socket: UdpSocket) -> io::Result<Vec<u8>> {
    // A waiting query needs no buffer.
    socket.ready(Interest::READABLE | Interest::ERROR).await?;
    let mut bytes = vec![0; MAX_MESSAGE_BYTES];

    let length = socket.recv(&mut bytes).await?;
    bytes.truncate(length);
    Ok(bytes)
}

fn server_failure(message: &[u8], kind: AnswerKind) -> Reaction {
    failure(message).map_or(Reaction::Nothing, |bytes| Reaction::Answer(bytes, kind))
}

/// Copies both directions until the server closes. After the client's end, the server has [`IDLE_TIMEOUT`] for that.
async fn splice(mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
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
