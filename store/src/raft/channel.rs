//! Connections to other members, and the metadata of every call.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pontoon_proto::{MAX_MESSAGE_BYTES, metadata, v1};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Code, Request, Status};

use crate::model::id::{ClusterId, RaftId};
use crate::rt::{self, Instant};
use crate::tls::{NodeKey, PresentedChain, PublicKey, public_key};

#[cfg(not(feature = "sim"))]
use super::link;
use super::types::RaftPeer;
#[cfg(feature = "sim")]
use crate::rt::sim::link;

/// Purpose of a connection. Each purpose has its own connection, so that entries and snapshots do not delay heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Log entries.
    Append,
    /// Heartbeats, votes and requests.
    Control,
    /// Snapshots.
    Snapshot,
    /// Changes for an observer.
    Follow,
    /// Events for the watchers of an observer.
    Watch,
}

/// Connections to the other members, opened on first use.
#[derive(Debug, Clone)]
pub(crate) struct Channels {
    cluster: ClusterId,
    me: RaftId,
    key: NodeKey,
    open: Arc<Mutex<BTreeMap<(u64, Purpose), OpenChannel>>>,
    /// Addresses and keys from the latest membership. The address of a member can change.
    book: Arc<Mutex<BTreeMap<u64, RaftPeer>>>,
    standing: Arc<Mutex<PeerStanding>>,
}

/// Knowledge about this node from the calls with other members.
#[derive(Debug, Default)]
struct PeerStanding {
    /// Removal notice: message of a member that no longer knows this node. `None` after a successful call, or after a
    /// message from a leader.
    removed: Option<String>,
    /// Generation of this node's certificate at the latest rejection by a member.
    rejected: Option<u64>,
    /// New Raft id of this node, reported by a member after the old id was retired.
    renewed: Option<RaftId>,
    /// Time of the last message from a leader.
    heard: Option<Instant>,
}

pub(crate) use link::{Link, Unusable};

/// Peer, generation of this node's certificate at connect time, and the connection.
type OpenChannel = (RaftPeer, u64, Link);

impl Channels {
    pub(crate) fn new(cluster: ClusterId, me: RaftId, key: NodeKey) -> Self {
        Self { cluster, me, key, open: Arc::default(), book: Arc::default(), standing: Arc::default() }
    }

    /// Returns the connection to a member for a purpose.
    ///
    /// # Errors
    ///
    /// The address is invalid.
    pub(crate) fn to(&self, member: u64, peer: &RaftPeer, purpose: Purpose) -> Result<Link, Unusable> {
        let shown = self.key.generation();
        let mut open = self.open.lock();
        // A connection made with an earlier certificate would expire with the certificate.
        if let Some((known, generation, link)) = open.get(&(member, purpose))
            && (known, *generation) == (peer, shown)
        {
            return Ok(link.clone());
        }
        let link = link::lazy(&self.key, member, peer, purpose)?;
        open.insert((member, purpose), (peer.clone(), shown, link.clone()));
        Ok(link)
    }

    /// Returns a new connection to any node. The connection ends with its last user.
    pub(crate) fn temporary(&self, node: u64, peer: &RaftPeer) -> Result<Link, Unusable> {
        link::lazy(&self.key, node, peer, Purpose::Control)
    }

    /// Returns a Raft client over the connection to a member.
    pub(crate) fn raft(&self, member: u64, peer: &RaftPeer, purpose: Purpose) -> Result<RaftClient, Unusable> {
        // openraft passes the address from the start of the replication, and the member may have a new address since
        // then.
        let now = self.book.lock().get(&member).cloned();
        let client = v1::raft_client::RaftClient::new(self.to(member, now.as_ref().unwrap_or(peer), purpose)?);
        Ok(client.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Returns a client of a member's peer service.
    pub(crate) fn peer(&self, member: u64, peer: &RaftPeer) -> Result<PeerClient, Unusable> {
        Ok(peer_client(self.to(member, peer, Purpose::Control)?))
    }

    /// Returns a client of a member's public entrance service.
    pub(crate) fn join_client(&self, member: u64, peer: &RaftPeer) -> Result<JoinServiceClient, Unusable> {
        Ok(v1::entrance_client::EntranceClient::new(self.to(member, peer, Purpose::Control)?))
    }

    /// Returns a client of a member's peer service for following changes.
    pub(crate) fn follow(&self, member: u64, peer: &RaftPeer) -> Result<PeerClient, Unusable> {
        Ok(peer_client(self.to(member, peer, Purpose::Follow)?))
    }

    /// Returns a client of a member's peer service for forwarding watch events.
    pub(crate) fn watch(&self, member: u64, peer: &RaftPeer) -> Result<PeerClient, Unusable> {
        Ok(peer_client(self.to(member, peer, Purpose::Watch)?))
    }

    /// Records information about this node from the result of a call: a rejected certificate, a new Raft id, or the
    /// removal from the cluster. Ignores all other refusals, because the other member may have an outdated state.
    pub(crate) fn note<T>(&self, answer: &Result<T, Status>) {
        let status = match answer {
            Ok(_) => {
                let mut standing = self.standing();
                return (standing.removed, standing.rejected) = (None, None);
            }
            Err(status) => status,
        };
        if status.code() == Code::Unauthenticated {
            self.standing().rejected = Some(self.key.generation());
        }
        let id = status.metadata().get(metadata::RAFT_ID).and_then(|id| id.to_str().ok()?.parse().ok());
        let mut standing = self.standing();
        if let Some(id) = id {
            standing.renewed = Some(RaftId(id));
        } else if status.metadata().contains_key(metadata::REMOVED) {
            standing.removed = Some(status.message().to_owned());
        }
    }

    /// Returns whether a member has rejected this node's current certificate, and no call has succeeded since then.
    pub(crate) fn is_certificate_rejected(&self) -> bool {
        self.standing().rejected == Some(self.key.generation())
    }

    /// Returns the new Raft id of this node, if a change is known.
    pub(crate) fn renewed(&self) -> Option<RaftId> {
        self.standing().renewed
    }

    /// Records the new Raft id of this node. Later requests carry the new id.
    pub(crate) fn renew(&self, id: RaftId) {
        self.standing().renewed = Some(id);
    }

    /// Records a message from a leader, and deletes the removal notice: a leader contacts only members.
    pub(crate) fn note_leader(&self) {
        let mut standing = self.standing();
        *standing = PeerStanding { removed: None, heard: Some(rt::now()), ..*standing };
    }

    /// Returns the removal notice, if any.
    pub(crate) fn removed(&self) -> Option<String> {
        self.standing().removed.clone()
    }

    /// Returns the removal notice, unless a leader sent a message within `time`.
    pub(crate) fn removed_and_alone_for(&self, time: Duration) -> Option<String> {
        self.removed().filter(|_| self.alone_for(time))
    }

    /// Returns whether no leader sent a message within `time`.
    pub(crate) fn alone_for(&self, time: Duration) -> bool {
        self.standing().heard.is_none_or(|heard| rt::now() - heard > time)
    }

    /// Returns the time since the last message from a leader. `None`: there was none.
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.standing().heard.map(|heard| rt::now() - heard)
    }

    /// Returns whether a new connection to a member fails.
    pub(super) async fn is_refused_by(&self, peer: &RaftPeer) -> bool {
        let Ok(address) = peer.address.parse() else { return false };
        greet(&self.key, address).await.is_err()
    }

    /// Closes all connections. After an address change of this host, the old connections no longer work.
    pub(crate) fn close(&self) {
        self.open.lock().clear();
    }

    /// Records the members' addresses, and closes the connections to removed members.
    pub(crate) fn keep(&self, members: BTreeMap<u64, RaftPeer>) {
        let mut open = self.open.lock();
        open.retain(|(member, _), _| members.contains_key(member));
        *self.book.lock() = members;
    }

    fn standing(&self) -> MutexGuard<'_, PeerStanding> {
        self.standing.lock()
    }

    /// Creates a request with the sender, the recipient and the cluster in its metadata.
    pub(crate) fn request<T>(&self, to: u64, message: T) -> Request<T> {
        self.request_from(self.renewed().unwrap_or(self.me), to, message)
    }

    /// Creates a request for a Raft call. The sender is always the original Raft id, because Raft does not know the new
    /// Raft id of a retired member.
    pub(crate) fn raft_request<T>(&self, to: u64, message: T) -> Request<T> {
        self.request_from(self.me, to, message)
    }

    fn request_from<T>(&self, from: RaftId, to: u64, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let map = request.metadata_mut();
        put(map, metadata::CLUSTER, &self.cluster.to_string());
        put(map, metadata::FROM, &from.to_string());
        put(map, metadata::TO, &to.to_string());
        put(map, metadata::TIME, &rt::wall_clock().0.to_string());
        request
    }
}

pub(crate) type RaftClient = v1::raft_client::RaftClient<Link>;
pub(crate) type PeerClient = v1::peer_client::PeerClient<Link>;

pub(crate) type JoinServiceClient = v1::entrance_client::EntranceClient<Link>;

/// Connects to an address. `check` gets the server's certificate chain before any call is sent.
pub(crate) async fn dial<T, E: From<Status>>(
    key: &NodeKey,
    address: SocketAddr,
    check: impl FnOnce(&[Vec<u8>]) -> Result<T, E>,
) -> Result<(JoinServiceClient, T), E> {
    let (link, checked) = link::dial(key, address, check).await?;
    Ok((v1::entrance_client::EntranceClient::new(link), checked))
}

/// Returns the certificate chain that the caller presented.
pub(crate) fn shown<T>(request: &Request<T>) -> Result<&PresentedChain, Status> {
    let shown = request.extensions().get::<PresentedChain>();
    shown.ok_or_else(|| Status::unauthenticated("the caller has presented no certificate"))
}

fn peer_client(link: Link) -> PeerClient {
    v1::peer_client::PeerClient::new(link)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// Sender, recipient and cluster of a call, from its metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) cluster: ClusterId,
    pub(crate) from: RaftId,
    pub(crate) to: RaftId,
}

impl Caller {
    /// Reads the metadata of a call.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED` if an entry is missing or invalid: only members may make the call.
    pub(crate) fn of(map: &MetadataMap) -> Result<Self, Status> {
        Ok(Self {
            cluster: get(map, metadata::CLUSTER)?,
            from: RaftId(get(map, metadata::FROM)?),
            to: RaftId(get(map, metadata::TO)?),
        })
    }
}

fn put(map: &mut MetadataMap, key: &'static str, value: &str) {
    // Digits are ASCII.
    if let Ok(value) = AsciiMetadataValue::try_from(value) {
        map.insert(key, value);
    }
}

fn get<T: std::str::FromStr>(map: &MetadataMap, key: &str) -> Result<T, Status> {
    let value = map.get(key).and_then(|value| value.to_str().ok()).and_then(|value| value.parse().ok());
    value.ok_or_else(|| {
        Status::permission_denied(format!("the call has no valid {key}: only members may make this call"))
    })
}

pub(crate) async fn greet(key: &NodeKey, address: SocketAddr) -> Result<(v1::HelloResponse, PublicKey), Status> {
    let key_of = |shown: &[Vec<u8>]| {
        let shown = shown.first().and_then(|certificate| public_key(certificate).ok());
        shown.ok_or_else(|| Status::unavailable("the server has presented no certificate"))
    };
    let (mut client, shown) = dial(key, address, key_of).await?;
    Ok((client.hello(v1::HelloRequest {}).await?.into_inner(), shown))
}

/// Timeout for calling a joining node back.
pub(crate) const CALL_BACK_TIMEOUT: Duration = Duration::from_millis(1500);

/// Checks that the owner of a key answers at an address. The error is the cause.
pub(crate) async fn answers_at(me: &NodeKey, address: SocketAddr, key: &PublicKey) -> Result<(), String> {
    let answer = rt::timeout(CALL_BACK_TIMEOUT, greet(me, address)).await;
    let greeted = answer.map_err(|_| format!("no answer within {CALL_BACK_TIMEOUT:?}"))?;
    let (_, shown) = greeted.map_err(|status| status.message().to_owned())?;
    if shown == *key { Ok(()) } else { Err("another daemon answers there".to_owned()) }
}
