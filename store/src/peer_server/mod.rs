//! Listener for the other members, and access control of its services.

mod accept;
pub(crate) mod denials;
pub(crate) mod inquiry;
pub(crate) mod methods;
mod reverse;
pub(crate) mod service;
pub(crate) mod warnings;

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::IpAddr;

#[cfg(feature = "sim")]
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;

#[cfg(feature = "sim")]
use futures::FutureExt;
use futures::stream::StreamExt;
use pontoon_proto::v1::inquiry_server::InquiryServer;
use pontoon_proto::v1::problem_board_server::ProblemBoardServer;
use pontoon_proto::v1::warning_board_server::WarningBoardServer;
use pontoon_proto::{MAX_MESSAGE_BYTES, metadata, v1};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
#[cfg(feature = "sim")]
use tonic::body::Body;
#[cfg(feature = "sim")]
use tonic::codegen::{Service as _, http};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::{Code, Request, Status};

use self::accept::ConnectionQueues;
use self::accept::MAX_HANDSHAKES;
use self::accept::accept;
use self::denials::DenialLog;
use self::denials::DenialReason;
use self::inquiry::{InquiryService, Responder};
use self::reverse::ReverseConnections;
use self::service::Service;
use self::warnings::Board;
use self::warnings::BoardService;
use crate::join::process;
use crate::model::id::NodeId;
use crate::model::time::Timestamp;
use crate::raft::channel::{Caller, shown};
#[cfg(feature = "sim")]
use crate::rt::sim::link;
use crate::rt::wall_clock;
use crate::store::Store;
use crate::tls::{CertificateError, Certified, Connection, NodeKey, PresentedChain, PublicKey};
use crate::watch::Watching;

/// Interval and timeout of HTTP/2 keepalive pings.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent requests on one connection, including the watch streams of an observer. Further
/// requests wait.
const MAX_STREAMS: u32 = 4_096;
/// Maximum size of a message to the public entrance service, in bytes.
const STRANGERS_BYTES: usize = 64 << 10;
/// Limits for one connection of a client that is not a node: concurrent requests, bytes in flight, and bytes of
/// headers.
const STRANGERS_STREAMS: u32 = 8;
const STRANGERS_WINDOW: u32 = 128 << 10;
const STRANGERS_HEADERS: u32 = 8 << 10;
/// Time for open requests to finish after the shutdown begins.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// Slot for the store, so that the port can be served before the store exists. Clones share the slot.
#[derive(Debug, Clone)]
pub struct StoreSlot {
    store: Arc<RwLock<Option<Store>>>,
    name: String,
    key: NodeKey,
    clock: fn() -> Timestamp,
    watching: Watching,
    denials: DenialLog,
    board: Board,
    responder: Responder,
    reverse: ReverseConnections,
    /// Nodes that this host reaches only through a relay.
    relayed: Arc<RwLock<BTreeSet<NodeId>>>,
}

impl StoreSlot {
    /// Creates an empty slot for a daemon with this name and key.
    pub fn new(name: String, key: NodeKey, clock: fn() -> Timestamp) -> Self {
        Self {
            store: Arc::default(),
            name,
            key,
            clock,
            watching: Watching::default(),
            denials: DenialLog::default(),
            board: Board::default(),
            responder: Responder::default(),
            reverse: ReverseConnections::default(),
            relayed: Arc::default(),
        }
    }

    /// Sets or removes the store.
    pub fn set(&self, store: Option<Store>) {
        *self.store.write() = store;
    }

    /// Returns the store, if there is one.
    pub fn get(&self) -> Option<Store> {
        self.store.read().clone()
    }

    /// Returns the metrics of the daemon's watchers, including observers.
    pub fn watching(&self) -> &Watching {
        &self.watching
    }

    /// Returns the recently denied callers.
    pub(crate) fn denials(&self) -> &DenialLog {
        &self.denials
    }

    /// Returns whether a key may belong to a node of the cluster. Without a store, every key may belong to a node.
    pub(crate) fn may_be_node(&self, key: &PublicKey) -> bool {
        self.get().is_none_or(|store| store.jobs.keys.knows(key))
    }

    /// Returns a future that ends when an admin loses remote access. `None`: the key has no remote access now.
    pub(crate) fn without_admin(&self, key: PublicKey) -> Option<impl Future<Output = ()> + Send + use<>> {
        self.get().and_then(|store| store.jobs.keys.without_admin(key))
    }

    pub(crate) fn key(&self) -> &NodeKey {
        &self.key
    }

    pub(crate) fn hello(&self, caller: Option<IpAddr>) -> v1::HelloResponse {
        let store = self.get();
        let name_in = |store: &Store| {
            let node = store.node();
            Some(store.state().nodes.get(&node)?.name.clone())
        };
        let is_behind_nat = |store: &Store| {
            let node = store.node();
            store.observes() && store.state().nodes.get(&node).is_some_and(|own| own.behind_nat)
        };
        v1::HelloResponse {
            cluster_id: store.as_ref().map(|store| store.cluster().to_string()).unwrap_or_default(),
            node_id: store.as_ref().map_or(0, |store| store.node().0),
            name: store.as_ref().and_then(name_in).unwrap_or_else(|| self.name.clone()),
            time_ms: (self.clock)().0,
            raft_id: store.as_ref().map_or(0, |store| store.id().0),
            process: process(),
            behind_nat: store.as_ref().is_some_and(is_behind_nat),
            caller_address: caller.map(|address| address.to_string()).unwrap_or_default(),
        }
    }

    /// Returns the store without a check of the caller.
    pub(crate) fn any(&self) -> Result<Store, Status> {
        self.get().ok_or_else(|| Status::failed_precondition("this daemon is in no cluster"))
    }

    /// Returns the store if the caller is a node of the cluster. A removed node that is still in the Raft membership
    /// may only make Raft calls.
    pub(crate) async fn current_member<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        let (store, caller) = self.meant(request)?;
        let shown = shown(request)?.clone();
        let store = self.identified(store, caller, &shown).await?;
        if store.jobs.keys.has_node(caller.from, &shown.key) {
            Ok(store)
        } else {
            Err(self.deny(&shown, no_member(&store, caller, &shown.key)))
        }
    }

    /// Returns the store if the caller is a member and has a valid certificate. The local state may not contain a new
    /// member yet. Such a member is accepted if a known member vouches for its key.
    pub(crate) async fn member<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        let (store, caller) = self.meant(request)?;
        self.identified(store, caller, &shown(request)?.clone()).await
    }

    /// Like `member`, but does not check that the call is for the current Raft id of this node. An observer that was
    /// away may still use an old Raft id.
    pub(crate) async fn any_member<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        let (store, caller) = self.of_cluster(request)?;
        self.identified(store, caller, &shown(request)?.clone()).await
    }

    /// Like `member`, but accepts only callers that this node knows. A node that is asked to vouch for a member must
    /// not ask further nodes.
    pub(crate) fn known_member<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        let (store, caller) = self.meant(request)?;
        let known = store.jobs.keys.key_of(caller.from);
        let shown = shown(request)?;
        admit_call(store, caller, shown, known).map_err(|status| self.deny(shown, status))
    }

    /// Checks the caller's certificate. The local state may not contain a new caller yet.
    async fn identified(&self, store: Store, caller: Caller, shown: &PresentedChain) -> Result<Store, Status> {
        let known = match store.jobs.keys.key_of(caller.from) {
            Some(known) => Some(known),
            None if store.jobs.keys.may_be_newer(caller.from) => {
                let vouched = store.jobs.keys.vouched_key_of(caller.from).await;
                if vouched.is_none() && shown.certified().is_ok_and(|shown| shown.cluster == store.cluster()) {
                    store.jobs.evidence.note_newer(caller.from);
                }
                vouched
            }
            None => None,
        };
        admit_call(store, caller, shown, known).map_err(|status| self.deny(shown, status))
    }

    /// Logs a denial, and returns its status.
    fn deny(&self, shown: &PresentedChain, status: Status) -> Status {
        let what =
            if status.code() == Code::Unauthenticated { DenialReason::Certificate } else { DenialReason::Caller };
        self.denials.note(shown.address.ip(), what, &status.message());
        status
    }

    /// Returns the store if the call is for the store's cluster. Does not check the caller's certificate.
    fn of_cluster<T>(&self, request: &Request<T>) -> Result<(Store, Caller), Status> {
        let store = self.any()?;
        let caller = Caller::of(request.metadata())?;
        let us = store.cluster();
        if caller.cluster != us {
            let message =
                format!("the caller is in cluster {}, but this node is a member of cluster {us}", caller.cluster);
            return Err(Status::permission_denied(message));
        }
        Ok((store, caller))
    }

    /// Returns the store if the call is for this member. Does not check the caller's certificate.
    fn meant<T>(&self, request: &Request<T>) -> Result<(Store, Caller), Status> {
        let (store, caller) = self.of_cluster(request)?;
        let me = store.id();
        if caller.to != me {
            let message = format!("the call is for member {}, but this node is member {me}", caller.to);
            return Err(Status::permission_denied(message));
        }
        Ok((store, caller))
    }
}

/// Returns the store if the certificate belongs to the member named by the caller.
fn admit_call(store: Store, caller: Caller, shown: &PresentedChain, known: Option<PublicKey>) -> Result<Store, Status> {
    match known {
        Some(known) if known == shown.key => {
            let certified = shown.certified().map_err(|error| untrusted(shown, &error, None))?;
            is_of(&store, caller, &certified)?;
            Ok(store)
        }
        Some(_) => {
            // A Raft id belongs to one key for ever: the caller is a former node, or never was a node.
            let message = format!("the caller does not have the key of member {}", caller.from);
            let mut status = Status::permission_denied(message);
            status.metadata_mut().insert(metadata::REMOVED, AsciiMetadataValue::from_static("true"));
            Err(status)
        }
        None => Err(no_member(&store, caller, &shown.key)),
    }
}

/// Status for a caller that is not, or no longer, a member.
fn no_member(store: &Store, caller: Caller, key: &PublicKey) -> Status {
    let message = format!("member {} is not, or no longer, a member of cluster {}", caller.from, caller.cluster);
    let mut status = Status::permission_denied(message);
    // The local state may be too old to contain the member: do not report the member as removed.
    let current = store.state().node_with_key(key).map(|node| node.raft_id);
    if let Some(current) = current.filter(|id| *id > caller.from) {
        status.metadata_mut().insert(metadata::RAFT_ID, current.0.into());
    } else if !store.jobs.keys.may_be_newer(caller.from) && !store.jobs.keys.needs_vote_of(caller.from) {
        status.metadata_mut().insert(metadata::REMOVED, AsciiMetadataValue::from_static("true"));
    }
    status
}

/// Checks that a certificate belongs to the node named by the caller.
fn is_of(store: &Store, caller: Caller, certified: &Certified) -> Result<(), Status> {
    let wrong = |what: String| {
        let message = format!("the certificate of the caller, member {}, is {what}", caller.from);
        Err(Status::permission_denied(message))
    };
    if certified.cluster != store.cluster() {
        return wrong(format!(
            "a certificate of cluster {}, but this node is a member of cluster {}",
            certified.cluster,
            store.cluster()
        ));
    }
    let node = store.state().node_with_raft_id(caller.from).map(|node| node.id);
    if let Some(node) = node.filter(|node| *node != certified.node) {
        return wrong(format!("a certificate of node {}, but the member is node {node}", certified.node));
    }
    Ok(())
}

/// Returns the status for a caller with an untrusted certificate. The message contains both clocks, because a wrong
/// clock can be the cause.
fn untrusted(shown: &PresentedChain, error: &CertificateError, theirs: Option<Timestamp>) -> Status {
    let address = shown.address;
    let theirs = theirs.map_or("unknown".to_owned(), |time| time.to_string());
    let now = wall_clock();
    let message =
        format!("the certificate of {address} is not trusted: {error}; the clocks: {now} here, {theirs} there");
    Status::unauthenticated(message)
}

/// Admits a call to the member services if the caller's certificate is trusted and its node was not removed. Runs
/// before the body is read.
#[derive(Debug, Clone)]
struct Check(StoreSlot);

impl Interceptor for Check {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let shown = shown(&request)?;
        if let Err(error) = shown.certified() {
            let theirs =
                request.metadata().get(metadata::TIME).and_then(|ms| ms.to_str().ok()?.parse().ok().map(Timestamp));
            return Err(self.0.deny(shown, untrusted(shown, &error, theirs)));
        }
        let (store, caller) = self.0.of_cluster(&request)?;
        let known = store.jobs.keys.key_of(caller.from);
        let has_key = store.jobs.keys.is_node(caller.from, &shown.key) || store.jobs.keys.knows(&shown.key);
        if has_key || known.is_none() && store.jobs.keys.may_be_newer(caller.from) {
            return Ok(request);
        }
        match admit_call(store, caller, shown, known) {
            Ok(_) => Ok(request),
            Err(status) => Err(self.0.deny(shown, status)),
        }
    }
}

type RaftServer = InterceptedService<v1::raft_server::RaftServer<Service>, Check>;
type MembersServer = InterceptedService<v1::peer_server::PeerServer<Service>, Check>;
type JoinServer = v1::entrance_server::EntranceServer<Service>;

/// Server for the connections of other daemons.
#[derive(Debug, Clone)]
pub struct PeerServer {
    slot: StoreSlot,
    admins: Option<mpsc::Sender<Connection>>,
}

impl PeerServer {
    /// Creates a server for the slot's current and future store.
    pub fn new(slot: StoreSlot) -> Self {
        Self { slot, admins: None }
    }

    /// Creates a server that passes connections of remote admins to `admins`.
    pub fn with_admins(slot: StoreSlot, admins: mpsc::Sender<Connection>) -> Self {
        Self { slot, admins: Some(admins) }
    }

    /// Serves a listener until the future `until` ends. Open requests then have two seconds to finish.
    ///
    /// # Errors
    ///
    /// The server stops before `until` ends.
    pub async fn serve(self, listener: TcpListener, until: impl Future<Output = ()>) -> io::Result<()> {
        let ((nodes, of_nodes), (strangers, of_strangers)) =
            (mpsc::channel(MAX_HANDSHAKES), mpsc::channel(MAX_HANDSHAKES));
        let accepting =
            accept(listener, self.slot.clone(), ConnectionQueues { nodes, admins: self.admins.clone(), strangers });
        let board = WarningBoardServer::new(BoardService(self.slot.clone()));
        let board = InterceptedService::new(board, Check(self.slot.clone()));
        let problems = ProblemBoardServer::new(BoardService(self.slot.clone()));
        let problems = InterceptedService::new(problems, Check(self.slot.clone()));
        let inquiry = InquiryServer::new(InquiryService(self.slot.clone()));
        let inquiry = InterceptedService::new(inquiry, Check(self.slot.clone()));
        let (raft, peer, join) = self.services();
        let for_nodes = Server::builder()
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .max_concurrent_streams(Some(MAX_STREAMS));
        // With these limits, a stranger's connection buffers about one MiB of data at most.
        let for_strangers = Server::builder()
            .max_concurrent_streams(Some(STRANGERS_STREAMS))
            .initial_stream_window_size(Some(STRANGERS_WINDOW))
            .initial_connection_window_size(Some(STRANGERS_WINDOW))
            .http2_max_header_list_size(Some(STRANGERS_HEADERS));
        let stop = CancellationToken::new();
        let serve = |mut server: Server, incoming: mpsc::Receiver<Connection>| {
            let incoming = ReceiverStream::new(incoming).map(Ok::<_, io::Error>);
            let (raft, peer, join) = (raft.clone(), peer.clone(), join.clone());
            let server = server
                .add_service(raft)
                .add_service(peer)
                .add_service(join)
                .add_service(board.clone())
                .add_service(problems.clone())
                .add_service(inquiry.clone());
            server.serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned())
        };
        let served = futures::future::try_join(serve(for_nodes, of_nodes), serve(for_strangers, of_strangers));
        let late = async {
            until.await;
            stop.cancel();
            tokio::time::sleep(SHUTDOWN_GRACE).await;
        };
        tokio::select! {
            biased;
            served = served => served.map(drop).map_err(io::Error::other),
            () = late => Ok(()),
            never = accepting => match never {},
        }
    }

    /// Serves an address of a simulated host while the host runs.
    #[cfg(feature = "sim")]
    pub fn listen(self, address: SocketAddr) {
        let key = self.slot.key().clone();
        let (raft, peer, join) = self.services();
        let serve = move |request: http::Request<Body>| {
            let (mut raft, mut peer, mut join) = (raft.clone(), peer.clone(), join.clone());
            let answer = async move {
                let answered = match request.uri().path() {
                    path if path.starts_with("/pontoon.v1.Raft/") => {
                        raft.call(request).await.map(|answer| answer.map(Body::new))
                    }
                    path if path.starts_with("/pontoon.v1.Peer/") => {
                        peer.call(request).await.map(|answer| answer.map(Body::new))
                    }
                    _ => join.call(request).await,
                };
                answered.unwrap_or_else(|never| match never {})
            };
            answer.boxed()
        };
        link::listen(address, &key, Arc::new(serve));
    }

    fn services(self) -> (RaftServer, MembersServer, JoinServer) {
        let check = Check(self.slot.clone());
        let service = Service::new(self.slot);
        let raft = v1::raft_server::RaftServer::new(service.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let peer = v1::peer_server::PeerServer::new(service.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let join = v1::entrance_server::EntranceServer::new(service).max_decoding_message_size(STRANGERS_BYTES);
        (InterceptedService::new(raft, check.clone()), InterceptedService::new(peer, check), join)
    }
}
