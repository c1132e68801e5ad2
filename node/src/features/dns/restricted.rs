//! The outside names of a container under egress rules, with any engine (docs/decisions/names.md).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{DNSClass, Name};
use pontoon_rules::features::dns::own_servers::Redirect;
use pontoon_rules::features::dns::restricted::servers;
use pontoon_rules::features::egress::rights::{Destination, Rights};
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::policy::{PolicyMode, Target};
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::task::spawn_blocking;

use super::answer::{Query, Reaction, Transport, refusal, server_failure};
use super::client;
use super::counts::AnswerKind;
use super::lookup::Lookups;
use super::servers::{HOST_FILE, addresses, chosen, is_of_host, only_forwards, provisional, servers_in};
use super::transport::{UPSTREAM_SOCKETS, host_socket};
use super::upstream::{AliasChain, Answered, FreshQuery, NEXT_SERVER_DELAY, UpstreamResponse, first_final, name_text};
use crate::error::DaemonError;
use crate::features::egress::drops;

/// Socket filter that drops the packets from the interface `lo`, whose index is 1. With a raw socket, a container could
/// otherwise answer the daemon's query itself.
const NOT_FROM_LOOPBACK: [SockFilter; 4] = [
    SockFilter::new((libc::BPF_LD | libc::BPF_ABS) as u16, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_IFINDEX) as u32),
    SockFilter::new((libc::BPF_JMP | libc::BPF_JEQ) as u16, 0, 1, 1),
    SockFilter::new(libc::BPF_RET as u16, 0, 0, 0),
    SockFilter::new(libc::BPF_RET as u16, 0, 0, u32::MAX),
];

/// Opens a non-blocking socket in the container's namespace, and blocks.
type OpenInside = Arc<dyn Fn(Domain, Type) -> io::Result<Socket> + Send + Sync>;

/// A query of a restricted container, for a name that the view lacks.
pub(super) struct OutsideQuery<'a> {
    pub(super) message: &'a [u8],
    /// Parsed form of `message`.
    pub(super) query: &'a Query,
    pub(super) transport: Transport,
    pub(super) rights: &'a Rights,
    /// Server that the client has called; `None` for Docker's resolver and for a fallback. It never gets the query.
    pub(super) called: Option<IpAddr>,
    /// Effect of the container's own NAT on a caught query.
    pub(super) redirected: Option<Redirect>,
}

/// Resolves the outside names of one container.
pub(super) struct OutsideNames {
    lookups: Arc<Lookups>,
    open_inside: OpenInside,
    /// Servers that the user has chosen. They stay while the container runs.
    chosen: OnceLock<Vec<SocketAddr>>,
}

/// A name server to ask.
#[derive(Clone, Copy)]
struct AskedServer {
    address: SocketAddr,
    /// True if the server is on a network of the container.
    is_inside: bool,
}

impl OutsideNames {
    pub(super) fn new(lookups: Arc<Lookups>, open_inside: OpenInside) -> Self {
        Self { lookups, open_inside, chosen: OnceLock::new() }
    }

    /// Returns the response. `None`, only in an audit: the query takes its usual way, and opens nothing.
    pub(super) async fn resolve(&self, asked: OutsideQuery<'_>) -> Option<Reaction> {
        let OutsideQuery { message, query, transport, rights, called, redirected } = asked;
        let is_enforced = rights.mode == PolicyMode::Enforce;
        let name = name_text(query.message.queries[0].name());
        let endpoint = self.lookups.with_endpoints(|_, own| own.iter().find(|own| own.is_up()).map(|own| own.id));
        let allowed = self.allowed_as(endpoint, query, &name, rights).await;

        let endpoint = endpoint.filter(|_| !client::is_own(message));
        if is_enforced && allowed.is_empty() {
            if let Some(endpoint) = endpoint {
                drops::add_query(&self.lookups.member, endpoint, &name, false);
            }
            return Some(refusal(query, ResponseCode::NXDomain));
        }

        let servers = self.servers(called, redirected, is_enforced).await;
        if servers.is_empty() {
            // musl tries no further search domain after SERVFAIL.
            return is_enforced.then(|| refusal(query, ResponseCode::NXDomain));
        }

        let failure = || server_failure(message, AnswerKind::Failed);
        let Some(response) = self.ask_all(query, transport, servers).await else { return Some(failure()) };
        if let Some(endpoint) = endpoint
            && let Some(answered) = response.answered()
        {
            if allowed.is_empty() {
                drops::add_query(&self.lookups.member, endpoint, &name, true);
                drops::add_shared(&self.lookups.member, endpoint, &name, &answered.chain.addresses, rights);
            }
            let names = if allowed.is_empty() { vec![name] } else { allowed };
            if self.learn_all(endpoint, &names, &answered, rights).await.is_err() && is_enforced {
                return Some(failure());
            }
        }
        Some(response.for_client(message).map_or_else(failure, |bytes| Reaction::Answer(bytes, AnswerKind::PassedOn)))
    }

    /// Returns whether a server is on a network of the container, or has a rule. The filter still judges each packet.
    pub(super) fn may_call(&self, server: IpAddr, rights: &Rights) -> bool {
        let endpoint = self.lookups.with_endpoints(|_, own| own.iter().find(|own| own.is_up()).map(|own| own.id));
        self.is_inside(server) || endpoint.is_some_and(|endpoint| self.has_rule_for(endpoint, server, rights))
    }

    /// Returns whether a server is on a network of the container.
    pub(super) fn is_inside(&self, server: IpAddr) -> bool {
        self.lookups.with_endpoints(|view, own| servers(view, own, &[server], &[]).iter().any(|own| own.is_inside))
    }

    /// Returns the allowed names that a query stands for: its own name, and the names whose aliases lead there. The type
    /// has no influence, because musl forgets the addresses of one family after "no such name" for the other family.
    async fn allowed_as(
        &self,
        endpoint: Option<EndpointId>,
        query: &Query,
        name: &str,
        rights: &Rights,
    ) -> Vec<String> {
        // A server may end a name at an unusual byte, and then ask a domain without a rule.
        let is_unusual = name.contains('\\') || query.message.queries[0].query_class() != DNSClass::IN;
        if is_unusual && !rights.permits.contains_key(&Target::Internet) {
            return Vec::new();
        }

        let mut names = match endpoint {
            Some(endpoint) => self.allowed_origins(endpoint, name, rights).await,
            None => Vec::new(),
        };
        if rights.allows_name(name) || endpoint.is_some_and(|endpoint| self.names_open_address(endpoint, query, rights))
        {
            names.push(name.to_owned());
        }
        names
    }

    /// Returns the allowed names whose aliases lead to a name.
    async fn allowed_origins(&self, endpoint: EndpointId, name: &str, rights: &Rights) -> Vec<String> {
        let mut names = self.lookups.names.egress.origins_of(endpoint, name).await;
        names.retain(|name| rights.allows_name(name));
        names
    }

    /// Returns whether a query has the reverse name of an address that the container may call.
    fn names_open_address(&self, endpoint: EndpointId, query: &Query, rights: &Rights) -> bool {
        let name = query.message.queries[0].name();
        let Ok(address) = name.parse_arpa_name().map(|prefix| prefix.addr()) else { return false };

        // Any other spelling of the address could carry data.
        Name::from(address) == *name && self.has_rule_for(endpoint, address, rights)
    }

    fn has_rule_for(&self, endpoint: EndpointId, address: IpAddr, rights: &Rights) -> bool {
        let egress = &self.lookups.names.egress;
        let names = egress.names_of(endpoint, address);
        let to = Destination { address, zone: egress.surroundings().zone(address), names: &names };

        rights.rules_at(to).next().is_some()
    }

    /// Returns the servers to ask. In an audit, there are none if other servers would answer without the audit.
    async fn servers(
        &self,
        called: Option<IpAddr>,
        redirected: Option<Redirect>,
        is_enforced: bool,
    ) -> Vec<AskedServer> {
        // Podman describes a container after its start. A call to a server of the host need not wait for that.
        if self.chosen.get().is_none()
            && let Some(servers) = chosen(&self.lookups, !called.is_some_and(is_of_host)).await
        {
            self.chosen.get_or_init(|| servers);
        }

        let chosen = match self.chosen.get() {
            Some(servers) => servers.clone(),
            None => provisional(&self.lookups).await,
        };
        let listed = addresses(&chosen);
        let is_usual = |called: &IpAddr| if listed.is_empty() { is_of_host(*called) } else { listed.contains(called) };
        let unusual = called.filter(|called| !is_usual(called)).or(listed.iter().copied().find(IpAddr::is_loopback));
        if !is_enforced && (unusual.is_some() || redirected.is_some()) {
            return Vec::new();
        }

        let usable = self.usable(&chosen);
        match redirected.filter(|redirect| usable.iter().all(|server| server.address != redirect.to)) {
            Some(redirect) => self.note_redirect(redirect, &usable),
            None => self.note_replacement(called, unusual, &usable),
        }
        usable
    }

    /// Returns the servers that the container may use: the chosen ones, or else the host's.
    fn usable(&self, chosen: &[SocketAddr]) -> Vec<AskedServer> {
        // The file is small and cached, so a thread would cost more than the read.
        let of_host = servers_in(HOST_FILE).unwrap_or_default();
        let usable =
            self.lookups.with_endpoints(|view, own| servers(view, own, &addresses(chosen), &addresses(&of_host)));

        // The rules know no zones.
        let with_zone = |address: &SocketAddr| {
            let server = usable.iter().find(|server| server.address == address.ip())?;
            Some(AskedServer { address: *address, is_inside: server.is_inside })
        };
        let listed = if chosen.is_empty() { &of_host } else { chosen };
        listed.iter().filter_map(with_zone).take(usable.len()).collect()
    }

    /// Tells the status whether the query goes to other servers than the container wants.
    fn note_replacement(&self, called: Option<IpAddr>, unusual: Option<IpAddr>, asked: &[AskedServer]) {
        let own_servers = &self.lookups.names.own_servers;
        let replaced = unusual.filter(|server| !only_forwards(*server));

        self.lookups.with_endpoints(|_, own| match (own.first(), replaced) {
            (Some(endpoint), Some(replaced)) => {
                own_servers.note_replaced(
                    endpoint,
                    replaced,
                    None,
                    asked.iter().map(|server| server.address.ip()).collect(),
                );
            }
            // Podman may have told the container's servers only after its first query.
            (Some(endpoint), None) => own_servers.note_asked(endpoint, called),
            (None, _) => {}
        });
    }

    /// Tells the status that the container's own NAT rule has no effect on the query.
    fn note_redirect(&self, Redirect { from, to }: Redirect, asked: &[AskedServer]) {
        let asked = asked.iter().map(|server| server.address.ip()).collect();

        self.lookups.with_endpoints(|_, own| {
            if let Some(endpoint) = own.first() {
                self.lookups.names.own_servers.note_replaced(endpoint, from, Some(to), asked);
            }
        });
    }

    async fn ask_all(
        &self,
        query: &Query,
        transport: Transport,
        servers: Vec<AskedServer>,
    ) -> Option<UpstreamResponse> {
        let fresh = FreshQuery::new(query, transport)?;
        let kind = if transport == Transport::Udp { Type::DGRAM } else { Type::STREAM };

        let attempts = servers.into_iter().map(|server| self.ask(&fresh, kind, server)).collect();
        first_final(attempts, NEXT_SERVER_DELAY).await
    }

    async fn ask(&self, query: &FreshQuery, kind: Type, server: AskedServer) -> io::Result<UpstreamResponse> {
        let _permit = UPSTREAM_SOCKETS.try_acquire().map_err(io::Error::other)?;
        let address = server.address;
        if !server.is_inside {
            return query.ask(host_socket(address, kind)?, address).await;
        }

        let open = self.open_inside.clone();
        let socket = spawn_blocking(move || open(Domain::for_address(address), kind)).await??;
        socket.attach_filter(&NOT_FROM_LOOPBACK)?;
        query.ask(socket, address).await
    }

    /// Opens the addresses of a response for these names. The additional addresses of a server count as its own answer.
    async fn learn_all(
        &self,
        endpoint: EndpointId,
        names: &[String],
        answered: &Answered,
        rights: &Rights,
    ) -> Result<(), DaemonError> {
        self.learn(endpoint, names, &answered.chain).await?;

        for (server, chain) in answered.of_servers.iter().filter(|(server, _)| !server.contains('\\')) {
            let mut names = self.allowed_origins(endpoint, server, rights).await;
            if names.is_empty() || rights.allows_name(server) {
                names.push(server.clone());
            }
            self.learn(endpoint, &names, chain).await?;
        }
        Ok(())
    }

    /// Opens the addresses of a chain, as the answer for each of these names.
    async fn learn(&self, endpoint: EndpointId, names: &[String], chain: &AliasChain) -> Result<(), DaemonError> {
        let egress = &self.lookups.names.egress;
        for name in names {
            egress.learn_aliases(endpoint, name, &chain.targets, chain.ttl).await?;
            egress.learn(endpoint, name, &chain.addresses, chain.ttl).await?;
        }
        Ok(())
    }
}
