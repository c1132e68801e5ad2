//! The sockets of the standby resolver in one container.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use hickory_proto::op::Message;
use parking_lot::Mutex;
use pontoon_rules::features::dns::{ClientKind, StandbyClient, StandbyNames, Treatment};
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::port::Protocol;
use socket2::Socket;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::OnceCell;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout};

use crate::features::dns::answer::{Query, Reaction, read, read_caught, server_failure};
use crate::features::dns::client::ResolverFiles;
use crate::features::dns::cookie;
use crate::features::dns::counts::{AnswerKind, Counts};
use crate::features::dns::forwarder::QUERY_TIMEOUT;
use crate::features::dns::server::{Connection, NameServer, Received, serve_tcp, serve_udp};
use crate::features::dns::transport::{
    IDLE_TIMEOUT, Relays, UPSTREAM_SOCKETS, exchange, receive_datagram, send_datagram, write,
};
use crate::kernel::container_files::ContainerRoot;
use crate::kernel::{
    Catch, CatchListener, CatchSockets, DnsProcess, Program, Redirection, ResolverAccess, answer_from_docker,
    newest_process,
};

/// Maximum number of failed names that the resolver remembers for one container.
const MAX_FAILED_NAMES: usize = 1024;

/// The listeners of one container. Dropping the value closes the sockets.
pub(super) struct StandbyListeners {
    container: Arc<Container>,
    _tasks: JoinSet<()>,
}

/// The way in which the queries of a container reach the listeners.
enum Interception {
    Docker { resolver: ResolverAccess, _program: Box<Program> },
    Catch(Catch),
}

/// Shared state of the listeners of one container.
struct Container {
    names: Arc<StandbyNames>,
    client: StandbyClient,
    interception: Interception,
    hold_until: Instant,
    /// Names whose queries have failed.
    failed: Mutex<BTreeSet<String>>,
    search_domains: OnceCell<Vec<String>>,
}

/// Serves a container's queries of one address family.
struct StandbyDns {
    container: Arc<Container>,
    udp: UdpSocket,
    tcp: TcpListener,
    /// Counters that nothing reads. The shared loops need them.
    counts: Counts,
}

impl StandbyListeners {
    /// Starts the listeners; `None` if the namespace or Docker's resolver is gone, or if the kernel refuses.
    pub(super) async fn start(names: &Arc<StandbyNames>, client: &StandbyClient, hold_until: Instant) -> Option<Self> {
        let sandbox = client.sandbox();
        let kind = client.kind;
        let (interception, sockets) = spawn_blocking(move || intercept(&sandbox, kind)).await.ok()??;

        let container = Arc::new(Container {
            names: names.clone(),
            client: client.clone(),
            interception,
            hold_until,
            failed: Mutex::default(),
            search_domains: OnceCell::new(),
        });

        let mut tasks = JoinSet::new();
        for CatchSockets { udp, tcp } in sockets {
            let udp = UdpSocket::from_std(udp).ok()?;
            let tcp = TcpListener::from_std(tcp).ok()?;
            let server = Arc::new(StandbyDns { container: container.clone(), udp, tcp, counts: Counts::default() });
            tasks.spawn(async move {
                tokio::join!(serve_udp(&server, &server.udp), serve_tcp(&server, &server.tcp));
            });
        }
        Some(Self { container, _tasks: tasks })
    }

    /// Returns whether the listeners still get the container's queries. Removes the table of a killed daemon.
    pub(super) fn check(&self) -> bool {
        match &self.container.interception {
            Interception::Docker { resolver, .. } => resolver.is_there(),
            Interception::Catch(catch) => {
                catch.remove_abandoned_table();
                catch.is_in(&self.container.client.sandbox())
            }
        }
    }
}

/// Leads the queries of a container to new sockets. Blocks.
fn intercept(sandbox: &Sandbox, kind: ClientKind) -> Option<(Interception, Vec<CatchSockets>)> {
    if kind == ClientKind::Caught {
        let (catch, sockets) = Catch::begin(sandbox, DnsProcess::Standby).ok()??;
        catch.remove_abandoned_table();
        return Some((Interception::Catch(catch), sockets));
    }

    let redirection = Redirection::begin(Path::new(&sandbox.netns), DnsProcess::Standby).ok()??;
    let Redirection { udp, tcp, resolver, program, .. } = redirection;
    Some((Interception::Docker { resolver, _program: Box::new(program) }, vec![CatchSockets { udp, tcp }]))
}

impl Container {
    /// Returns the treatment of a message.
    async fn treatment(&self, message: &[u8]) -> Treatment<'_> {
        let query = if self.client.kind == ClientKind::Caught { read_caught(message) } else { read(message).ok() };
        let Some(subject) = query.as_ref().and_then(subject_of) else { return Treatment::Forward };

        let treatment = self.names.treatment(&self.client, &subject);
        if treatment == Treatment::Forward && self.is_search_for_failed(&subject).await {
            return Treatment::Fail;
        }
        treatment
    }

    /// Returns whether a name is a failed name with a search domain. A stub resolver asks for that name next, and an
    /// outside server may have it.
    async fn is_search_for_failed(&self, name: &str) -> bool {
        let mut splits = name.match_indices('.').map(|(dot, _)| (&name[..dot], &name[dot + 1..]));
        let Some((_, domain)) = splits.rfind(|(start, _)| self.failed.lock().contains(*start)) else { return false };

        let sandbox = self.client.sandbox();
        let read = async || spawn_blocking(move || search_domains(&sandbox)).await.ok().flatten().unwrap_or_default();
        self.search_domains.get_or_init(read).await.iter().any(|own| own.eq_ignore_ascii_case(domain))
    }

    /// Returns the reaction to a query that only the daemon can answer.
    fn fail(&self, message: &[u8]) -> Reaction {
        let mut failed = self.failed.lock();
        if failed.len() < MAX_FAILED_NAMES {
            failed.extend(read(message).ok().and_then(|query| query.name().map(str::to_owned)));
        }

        if Instant::now() < self.hold_until { Reaction::Nothing } else { server_failure(message, AnswerKind::Failed) }
    }

    /// Returns the reaction to the response for a forwarded query.
    fn pass_back(&self, message: &[u8], treatment: Treatment<'_>, response: io::Result<Vec<u8>>) -> Reaction {
        let Ok(response) = response else { return server_failure(message, AnswerKind::Failed) };

        if let Treatment::ForwardWithin(subnets) = treatment {
            let records = Message::from_vec(&response).map(|parsed| parsed.answers).unwrap_or_default();
            let mut addresses = records.iter().filter_map(|record| record.data.ip_addr());
            if !addresses.all(|address| subnets.iter().any(|subnet| subnet.contains(&address))) {
                return self.fail(message);
            }
        }
        Reaction::Answer(response, AnswerKind::PassedOn)
    }
}

/// Returns the queried name, or the address of a reverse query.
fn subject_of(query: &Query) -> Option<String> {
    query.name().map(str::to_owned).or_else(|| Some(query.address()?.to_string()))
}

/// Reads the search domains of a container. Blocks.
fn search_domains(sandbox: &Sandbox) -> Option<Vec<String>> {
    let root = ContainerRoot::open(newest_process(sandbox)?, sandbox).ok()?;
    Some(ResolverFiles::read(&root).ok()?.search_domains().map(str::to_owned).collect())
}

impl StandbyDns {
    /// Returns the server that a client has called, with a socket that reaches the server.
    fn upstream(&self, protocol: Protocol, client: SocketAddr) -> io::Result<(Socket, SocketAddr)> {
        match &self.container.interception {
            Interception::Docker { resolver, .. } => resolver.upstream(protocol),
            Interception::Catch(catch) => {
                let address = if protocol == Protocol::Udp { self.udp.local_addr()? } else { self.tcp.local_addr()? };
                catch.upstream(CatchListener { protocol, address }, client)
            }
        }
    }

    async fn forward_datagram(&self, message: &[u8], client: SocketAddr) -> io::Result<Vec<u8>> {
        let _permit = UPSTREAM_SOCKETS.try_acquire().map_err(io::Error::other)?;
        let (socket, server) = self.upstream(Protocol::Udp, client)?;

        let socket = send_datagram(socket, server, &cookie::without_request(message))?;
        timeout(QUERY_TIMEOUT, receive_datagram(&socket)).await?
    }

    async fn connect(&self, client: SocketAddr) -> io::Result<TcpStream> {
        let (socket, server) = self.upstream(Protocol::Tcp, client)?;
        timeout(IDLE_TIMEOUT, TcpSocket::from_std_stream(socket.into()).connect(server)).await?
    }

    async fn answer_datagram(self: Arc<Self>, message: Vec<u8>, client: SocketAddr) {
        let reaction = match self.container.treatment(&message).await {
            Treatment::Fail => self.container.fail(&message),
            treatment => self.container.pass_back(&message, treatment, self.forward_datagram(&message, client).await),
        };
        let Reaction::Answer(bytes, _) = reaction else { return };

        // A response that the kernel rejects is lost, like any datagram.
        let _ = match (&self.container.interception, client) {
            (Interception::Docker { .. }, SocketAddr::V4(client)) => answer_from_docker(&self.udp, &bytes, client),
            _ => self.udp.send_to(&bytes, client).await.map(drop),
        };
    }
}

impl NameServer for StandbyDns {
    fn counts(&self) -> Option<&Counts> {
        None
    }

    async fn serve_datagram(self: &Arc<Self>, received: Received<'_>, relays: &mut Relays) {
        relays.spawn(&self.counts, self.clone().answer_datagram(received.message.to_vec(), received.client));
    }

    async fn serve_message(&self, received: Received<'_>, connection: &mut Connection) -> io::Result<Reaction> {
        let Received { message, client, .. } = received;
        let treatment = self.container.treatment(message).await;
        if treatment == Treatment::Fail {
            return Ok(self.container.fail(message));
        }

        let mut server = self.connect(client).await?;
        // A message that no stub resolver sends, such as a zone transfer, gives the rest of the connection to the server.
        if self.container.client.kind == ClientKind::Caught && read_caught(message).is_none() {
            write(&mut server, message).await?;
            copy_bidirectional(&mut connection.stream, &mut server).await?;
            return Ok(Reaction::Nothing);
        }

        let response = exchange(&mut server, &cookie::without_request(message)).await;
        Ok(self.container.pass_back(message, treatment, response))
    }
}
