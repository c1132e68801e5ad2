//! DNS listeners of one container. Queries arrive by UDP and TCP, and are answered or forwarded to Docker's resolver.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Weak};
use std::time::Duration;

use pontoon_rules::features::dns::{Directory, StoredNetwork, aliases, engine_networks, is_known};
use pontoon_rules::features::egress::rights::Rights;
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::policy::PolicyMode;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::answer::{Query, Reaction, Transport, answer, answer_addresses, failure, read, server_failure};
use super::counts::{AnswerKind, Counts};
use super::forwarder::{Forwarder, NotForwarded, PendingQuery, QUERY_TIMEOUT};
use super::lookup::{Lookups, NameLookup};
use super::restricted::{OutsideNames, OutsideQuery};
use super::server::{Connection, NameServer, Received, serve_tcp, serve_udp};
use super::transport::{IDLE_TIMEOUT, MAX_MESSAGE_BYTES, Relays, exchange};
use super::{Dns, RETRY_DELAY, cookie};
use crate::engine::EngineFiles;
use crate::kernel::{Detour, Program, Redirection, ResolverAccess, answer_from_docker};
use crate::member::Member;
use crate::periodic::changed;

/// Interval between the searches for forwarded queries that are older than [`QUERY_TIMEOUT`].
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// DNS service of one container. Dropping the value closes the sockets.
pub(super) struct ServedContainer {
    dns: Arc<ContainerDns>,
    /// Program that redirects the queries.
    _program: Program,
    /// Result of the attempt to add a detour; `None` without a seal.
    detour: Option<io::Result<Detour>>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

/// Error for a query whose answer depends on Docker's report of the client, which has not arrived.
struct Unreported;

/// Shared state of the listeners of one container.
struct ContainerDns {
    lookups: Arc<Lookups>,
    outside: OutsideNames,
    udp: UdpSocket,
    forwarder: Forwarder,
    resolver: Arc<ResolverAccess>,
}

impl ServedContainer {
    /// Starts the DNS service of the container with these endpoints.
    pub(super) fn serve(
        member: Arc<Member>,
        names: Arc<Dns>,
        endpoints: BTreeSet<EndpointId>,
        redirection: Redirection,
    ) -> io::Result<Self> {
        let Redirection { udp, tcp, forwarder, resolver, program } = redirection;
        let tcp = TcpListener::from_std(tcp)?;
        let lookups = Arc::new(Lookups::new(member, names, endpoints));
        let resolver = Arc::new(resolver);
        let inside = resolver.clone();

        let dns = Arc::new(ContainerDns {
            outside: OutsideNames::new(lookups.clone(), Arc::new(move |domain, kind| inside.socket(domain, kind))),
            lookups,
            udp: UdpSocket::from_std(udp)?,
            forwarder: Forwarder::new(UdpSocket::from_std(forwarder)?),
            resolver,
        });

        let tasks = [tokio::spawn(listen(dns.clone(), tcp)), tokio::spawn(relay_responses(dns.clone()))];
        Ok(Self { dns, _program: program, detour: None, _tasks: tasks.map(AbortOnDropHandle::new) })
    }

    /// Replaces the endpoints of the container.
    pub(super) fn set_endpoints(&self, endpoints: &BTreeSet<EndpointId>) {
        self.dns.lookups.set_endpoints(endpoints);
    }

    /// Adds or removes the detour that completes a seal. The detour needs the daemon's socket, and ends with it.
    pub(super) async fn set_sealed(&mut self, is_sealed: bool) {
        if !is_sealed {
            self.detour = None;
        } else if self.detour.is_none() || self.detour_error().is_some_and(|error| !Detour::is_unsupported(error)) {
            let resolver = self.dns.resolver.clone();
            self.detour = Some(spawn_blocking(move || resolver.detour()).await.map_err(io::Error::other).flatten());
        }
    }

    /// Returns the reason why a sealed container has no detour.
    pub(super) fn detour_error(&self) -> Option<&io::Error> {
        self.detour.as_ref()?.as_ref().err()
    }

    /// Returns a weak handle for checking that the container still exists.
    pub(super) fn resolver(&self) -> Weak<ResolverAccess> {
        Arc::downgrade(&self.dns.resolver)
    }
}

impl ContainerDns {
    /// Returns the reaction to a message; `None` if the query must be forwarded.
    async fn respond(&self, message: &[u8], transport: Transport) -> Result<Option<Reaction>, Unreported> {
        let _permit = self.lookups.permit.acquire().await;
        let mut query = match read(message) {
            Ok(query) => query,
            Err(reaction) => return Ok(Some(reaction)),
        };

        self.lookups.names.wait_recent().await;
        let endpoints = self.lookups.endpoints().ids;
        self.lookups.wait_named(&query, &endpoints).await;

        let mut lookup = self.lookups.look_up(&query, &endpoints);
        if !lookup.is_client_known {
            lookup = self.look_up_with_files(&query, &endpoints, lookup).await?;
        }

        let records = self.lookups.usable_records(lookup, &mut query, &endpoints).await;
        Ok(records.map(|records| answer(&query, transport, records)))
    }

    /// Repeats a lookup with the links and the networks in Docker's files, for a client that Docker has not reported.
    async fn look_up_with_files(
        &self,
        query: &Query,
        endpoints: &BTreeSet<EndpointId>,
        first: NameLookup,
    ) -> Result<NameLookup, Unreported> {
        let Some(name) = query.name() else { return Ok(first) };
        let member = &self.lookups.member;

        let Some((files, stored)) = self.stored_networks().await else {
            // An unknown name with a dot is external, unless the name ends with `.NETWORK`.
            let has_network = aliases(&member.view(), endpoints, name).len() > endpoints.len();
            let is_external = first.records.is_none() && name.contains('.') && !has_network;

            // No report is on its way from an engine that has never answered.
            let is_final = first.records.is_some() && !member.local_endpoints.details().has_answered();
            return if is_external || is_final { Ok(first) } else { Err(Unreported) };
        };

        let lookup = self.lookups.look_up_with(query, endpoints, &stored);
        let others = engine_networks(&member.view(), endpoints, &stored);
        if lookup.is_client_known || lookup.records.is_none() || others.is_empty() {
            return Ok(lookup);
        }

        // If another network has the name too, the order of all networks decides. The files lack that order.
        let name = name.to_owned();
        let lacks_name =
            move |other: &StoredNetwork| files.has_name(&other.name, other.target_of(&name)) == Some(false);
        let is_unique = spawn_blocking(move || others.iter().all(lacks_name)).await.unwrap_or(false);
        if is_unique { Ok(lookup) } else { Err(Unreported) }
    }

    /// Returns Docker's files, and the client's networks in them; `None` if the files are unreadable.
    async fn stored_networks(&self) -> Option<(Arc<dyn EngineFiles>, Vec<StoredNetwork>)> {
        let files = self.lookups.names.engine_files()?;
        let id =
            self.lookups.with_endpoints(|_, own| own.iter().find(|own| own.is_identified())?.container_id.clone())?;

        let reader = files.clone();
        let mut stored = spawn_blocking(move || reader.networks(&id)).await.ok()??;

        let view = self.lookups.member.view();
        for network in &mut stored {
            if let Some(known) = view.network_of_engine(self.lookups.member.node(), &network.name) {
                network.name.clone_from(&known.name);
            }
        }
        Some((files, stored))
    }

    /// Repeats [`Self::respond`] after Docker's report of the client. Without the report, the response is SERVFAIL.
    async fn respond_after_report(&self, message: &[u8], transport: Transport) -> Option<Reaction> {
        let _ = timeout(QUERY_TIMEOUT, self.wait_known(&self.lookups.endpoints().ids)).await;

        let reaction = self.respond(message, transport).await;
        reaction.unwrap_or_else(|Unreported| Some(server_failure(message, AnswerKind::Failed)))
    }

    /// Completes the result of [`Self::respond`], with all steps that can wait long. `None`: the query must be forwarded.
    async fn complete(
        &self,
        first: Result<Option<Reaction>, Unreported>,
        message: &[u8],
        transport: Transport,
    ) -> Option<Reaction> {
        let reaction = match first {
            Ok(reaction) => reaction,
            Err(Unreported) => self.respond_after_report(message, transport).await,
        };
        if reaction.is_some() {
            return reaction;
        }

        let rights = self.lookups.rights()?;
        self.respond_restricted(message, transport, &rights).await
    }

    /// Returns the reaction to a query that the view does not answer, for a restricted container. `None`, only in an
    /// audit: the query must be forwarded.
    async fn respond_restricted(&self, message: &[u8], transport: Transport, rights: &Rights) -> Option<Reaction> {
        let query = match read(message) {
            Ok(query) => query,
            Err(reaction) => return Some(reaction),
        };

        let name = query.name().unwrap_or_default();
        let (of_engine, has_engine_network) = {
            let details = self.lookups.member.local_endpoints.details();
            let ids = self.lookups.endpoints().ids;
            let (view, ended) = self.lookups.member.view_with_ended();
            let directory = Directory::of_container(&view, &ids, &ended).with_details(&details);
            (directory.of_engine(name), directory.has_engine_network())
        };

        // The details lack the reverse names of other networks, and the names of Swarm.
        let may_be_of_engine = of_engine.is_some() || !name.contains('.') || name.starts_with("tasks.");
        if rights.mode == PolicyMode::Audit && has_engine_network && may_be_of_engine {
            return None;
        }

        if let Some(((network, ids), files)) = of_engine.zip(self.lookups.names.engine_files()) {
            let addresses = spawn_blocking(move || ids.iter().flat_map(|id| files.addresses(id, &network)).collect());
            return Some(answer_addresses(&query, transport, addresses.await.unwrap_or_default()));
        }
        self.outside
            .resolve(OutsideQuery { message, query: &query, transport, rights, called: None, redirected: None })
            .await
    }

    /// Sends the reaction to a datagram, or else forwards the datagram.
    fn react(&self, reaction: Option<Reaction>, message: &[u8], from: SocketAddrV4, since: Instant) {
        match reaction {
            Some(Reaction::Answer(bytes, kind)) => self.send(&bytes, from, kind, since),
            Some(Reaction::Nothing) => {}
            None => match self.forwarder.forward(message, from) {
                Ok(()) => {}
                Err(NotForwarded::TooMany(pending)) => self.fail(&pending, AnswerKind::Busy),
                Err(NotForwarded::Unsent(pending)) => self.fail(&pending, AnswerKind::Failed),
            },
        }
    }

    /// Waits until the rows and the details have the container with these endpoints.
    async fn wait_known(&self, endpoints: &BTreeSet<EndpointId>) {
        let mut rows = self.lookups.member.changes();
        let mut details = self.lookups.member.local_endpoints.details.subscribe();

        loop {
            rows.borrow_and_update();
            let latest = details.borrow_and_update().clone();
            if is_known(&self.lookups.member.view(), &latest, endpoints) {
                return;
            }

            tokio::select! {
                () = changed(&mut rows) => {}
                // The member has the sender.
                _ = details.changed() => {}
            }
        }
    }

    /// Sends a response by UDP. A response that the kernel rejects is lost, like any datagram.
    fn send(&self, bytes: &[u8], to: SocketAddrV4, kind: AnswerKind, since: Instant) {
        let _ = answer_from_docker(&self.udp, bytes, to);
        self.lookups.names.counts.answered(kind, since.elapsed());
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
        let opened = spawn_blocking(move || resolver.open()).await;
        let (socket, address) = opened.map_err(io::Error::other)??;
        TcpSocket::from_std_stream(socket).connect(address.into()).await
    }
}

impl NameServer for ContainerDns {
    const CLOSES_SURPLUS: bool = true;

    fn counts(&self) -> Option<&Counts> {
        Some(&self.lookups.names.counts)
    }

    async fn serve_datagram(self: &Arc<Self>, received: Received<'_>, relays: &mut Relays) {
        let Received { message, client: SocketAddr::V4(from), since } = received else { return };

        match self.respond(message, Transport::Udp).await {
            Ok(reaction) if reaction.is_some() || self.lookups.rights().is_none() => {
                self.react(reaction, message, from, since);
            }
            first => {
                let own = self.clone();
                let message = message.to_vec();
                relays.spawn(&self.lookups.names.counts, async move {
                    own.react(own.complete(first, &message, Transport::Udp).await, &message, from, since);
                });
            }
        }
    }

    async fn serve_message(&self, received: Received<'_>, connection: &mut Connection) -> io::Result<Reaction> {
        let message = received.message;
        let first = self.respond(message, Transport::Tcp).await;
        if let Some(reaction) = self.complete(first, message, Transport::Tcp).await {
            return Ok(reaction);
        }

        Ok(match self.forward_by_tcp(&mut connection.upstream, &cookie::without_request(message)).await {
            Ok(bytes) => Reaction::Answer(bytes, AnswerKind::PassedOn),
            Err(_) => server_failure(message, AnswerKind::Failed),
        })
    }
}

/// Serves both sockets of a container.
async fn listen(dns: Arc<ContainerDns>, tcp: TcpListener) {
    let udp = async {
        while dns.forwarder.ready().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        serve_udp(&dns, &dns.udp).await;
    };
    tokio::join!(udp, serve_tcp(&dns, &tcp));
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
