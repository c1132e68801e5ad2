//! Client side of joining a cluster.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_proto::{JoinToken, v1};
use thiserror::Error;
use tonic::{Code, Request, Status};

use crate::model::command::AdmitNode;
use crate::model::id::{ClusterId, NodeId, RaftId};
use crate::model::object::Node;
use crate::model::rejection::Rejection;
use crate::model::time::Timestamp;
use crate::raft::channel::{JoinServiceClient, dial, greet};
use crate::raft::convert::{Malformed, peer_in};
use crate::raft::types::RaftPeer;
use crate::rt::{now, timeout, timeout_at, wall_clock};
use crate::status::{ADVERTISE_UNREACHABLE, NO_QUORUM, UNKNOWN_OUTCOME, reason_of, rejection_of};
use crate::store::Store;
use crate::tls::{Certificate, CertificateError, Certified, ClusterKey, NodeKey, PublicKey, public_key};

/// Identity of the daemon at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DaemonIdentity {
    /// Cluster of the daemon. `None`: the daemon is in no cluster.
    pub cluster: Option<ClusterId>,
    /// Node id. 0: none.
    pub node: NodeId,
    /// Node name.
    pub name: String,
    /// Public key. The daemon has proven the possession of the private key.
    pub public_key: PublicKey,
    /// Time on the daemon's clock.
    pub time: Timestamp,
}

/// Result of an admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Node id.
    pub node: NodeId,
    /// Raft id.
    pub raft_id: RaftId,
    /// Members of the cluster.
    pub members: BTreeMap<RaftId, RaftPeer>,
    /// True if the node begins as an observer.
    pub observer: bool,
    /// Certificate of the node, and the trusted authorities.
    pub certificate: Certificate,
    /// Key that encrypts the authority's private key, if the asked member has the key.
    pub cluster_key: Option<ClusterKey>,
}

/// Error of a request to another daemon.
#[derive(Debug, Error)]
pub enum AdmitError {
    /// No daemon answers.
    #[error("no pontoond answers at {address}: {reason}")]
    Unreachable {
        /// Address of the daemon.
        address: SocketAddr,
        /// Cause.
        reason: String,
    },
    /// The cluster rejects the node.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The cluster has no majority of voters, and nothing was written.
    #[error("{message}")]
    NoQuorum {
        /// Missing voters, as reported by the asked member.
        message: String,
    },
    /// The outcome is unknown: the node may have been admitted.
    #[error("it is unknown whether {address} admitted this node: {message}")]
    Unknown {
        /// Address of the asked member.
        address: SocketAddr,
        /// Cause.
        message: String,
    },
    /// The asked member cannot reach the node at its advertise address. Nothing was written.
    #[error("{message}")]
    AdvertiseUnreachable {
        /// Address and cause, as reported by the asked member.
        message: String,
    },
    /// The daemon does not belong to the cluster of the token.
    #[error(
        "the daemon at {address} does not belong to the cluster of the join token: another cluster uses the address \
         now, or an attacker intercepts the connection"
    )]
    OtherCluster {
        /// Address of the daemon.
        address: SocketAddr,
    },
    /// The daemon is in no cluster, so no node can join through it.
    #[error("{address} is in no cluster yet")]
    NoCluster {
        /// Address of the daemon.
        address: SocketAddr,
        /// Public key of the daemon.
        key: PublicKey,
    },
    /// The daemon's certificate is not valid.
    #[error("the certificate of {address} is not trusted: {problem}; the clocks: {ours} here, {theirs} there")]
    Certificate {
        /// Address of the daemon.
        address: SocketAddr,
        /// Cause.
        problem: CertificateError,
        /// Time on the clock of this host.
        ours: String,
        /// Time on the daemon's clock.
        theirs: String,
    },
    /// The daemon cannot answer the request now.
    #[error("{address} cannot answer the request now: {reason}")]
    Failed {
        /// Address of the daemon.
        address: SocketAddr,
        /// Cause.
        reason: String,
    },
    /// The answer cannot be decoded.
    #[error("cannot decode the {what} in the answer of {address}: compare the versions of pontoond")]
    Malformed {
        /// Address of the daemon.
        address: SocketAddr,
        /// Malformed part of the answer.
        what: &'static str,
    },
}

/// Asks the daemon at an address for its identity.
///
/// # Errors
///
/// No daemon answers by the deadline, or the answer is malformed.
pub fn hello(
    key: &NodeKey,
    address: SocketAddr,
    deadline: Duration,
) -> BoxFuture<'_, Result<DaemonIdentity, AdmitError>> {
    Box::pin(async move {
        let answer = timeout(deadline, greet(key, address)).await;
        let (response, public_key) =
            answer.map_err(|_| late(address, deadline))?.map_err(|status| failed(address, &status))?;
        identified_as(address, response, public_key)
    })
}

/// Returns whether another process with this daemon's key answers at an address. This daemon itself may answer there,
/// through an address translation.
pub fn has_same_key(key: &NodeKey, address: SocketAddr, deadline: Duration) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        let answer = timeout(deadline, greet(key, address)).await;
        matches!(answer, Ok(Ok((response, theirs))) if theirs == key.public() && response.process != process())
    })
}

/// Returns the new cluster of a node that has run `pontoon recover`. Such a node keeps its key and its id, and gets a
/// higher Raft id. A node that has left, and has created or joined another cluster, does not.
pub fn recovered_cluster<'a>(
    key: &'a NodeKey,
    old: ClusterId,
    node: &'a Node,
    deadline: Duration,
) -> BoxFuture<'a, Option<ClusterId>> {
    Box::pin(async move {
        let (response, theirs) = timeout(deadline, greet(key, node.advertise)).await.ok()?.ok()?;
        let has_stayed =
            theirs == node.public_key && response.node_id == node.id.0 && response.raft_id > node.raft_id.0;

        response.cluster_id.parse().ok().filter(|cluster| has_stayed && *cluster != old)
    })
}

/// Returns the random number of this process.
pub(crate) fn process() -> u64 {
    static NUMBER: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));
    *NUMBER
}

/// Asks for the identity of another member on the standing connection, which saves a TLS handshake. Returns `None` if this
/// node is an observer, no member has the address, or the member does not answer in time. [`hello`] may succeed then.
pub fn hello_member(store: &Store, address: SocketAddr, deadline: Duration) -> BoxFuture<'_, Option<DaemonIdentity>> {
    Box::pin(async move {
        let (id, peer) =
            store.peers().into_iter().find(|(_, peer)| !store.observes() && peer.address.parse() == Ok(address))?;
        let mut client = store.jobs.channels.join_client(id.0, &peer).ok()?;
        let response = timeout(deadline, client.hello(v1::HelloRequest {})).await.ok()?.ok()?;
        identified_as(address, response.into_inner(), peer.key).ok()
    })
}

fn identified_as(
    address: SocketAddr,
    response: v1::HelloResponse,
    public_key: PublicKey,
) -> Result<DaemonIdentity, AdmitError> {
    let cluster = match response.cluster_id.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| AdmitError::Malformed { address, what: "cluster id" })?),
    };
    Ok(DaemonIdentity {
        cluster,
        node: NodeId(response.node_id),
        name: response.name,
        public_key,
        time: Timestamp(response.time_ms),
    })
}

/// Connection to a node of the cluster that issued the join token. The node has proven its membership.
#[derive(Debug)]
pub struct JoinClient {
    client: JoinServiceClient,
    address: SocketAddr,
    /// Identity of the node.
    pub host: DaemonIdentity,
    /// Source address of this connection, as the node sees the address. `None`: the node has an earlier version.
    pub seen_as: Option<IpAddr>,
    /// True if the node is behind NAT. Its call back then does not show that the other nodes reach this host.
    pub is_behind_nat: bool,
}

/// Reason not to use an address.
enum UnusableAddress {
    Unreachable(Status),
    Other(AdmitError),
}

impl From<Status> for UnusableAddress {
    fn from(status: Status) -> Self {
        Self::Unreachable(status)
    }
}

impl From<AdmitError> for UnusableAddress {
    fn from(error: AdmitError) -> Self {
        Self::Other(error)
    }
}

/// Verifies that the token's authority has issued the node's certificate. An expired certificate passes, because
/// [`JoinClient::connect`] checks the time later.
fn issued(shown: &[Vec<u8>], token: &JoinToken, address: SocketAddr) -> Result<Certified, UnusableAddress> {
    let other = || AdmitError::OtherCluster { address };
    let own = shown.first().ok_or_else(other)?;
    let certified = match Certified::read(own) {
        Err(CertificateError::NoNode) => {
            let key = public_key(own).map_err(|_| other())?;
            return Err(AdmitError::NoCluster { address, key }.into());
        }
        read => read.map_err(|_| other())?,
    };
    let authority = shown.iter().find(|certificate| JoinToken::digest_of(certificate) == token.digest);
    let authority = authority.ok_or_else(other)?;
    Ok(Certified::verify(std::slice::from_ref(own), std::slice::from_ref(authority), certified.from)
        .map_err(|_| other())?)
}

impl JoinClient {
    /// Connects to a node of the cluster that issued the token. Before the first request, the client verifies that the
    /// token's authority has issued the node's certificate.
    ///
    /// # Errors
    ///
    /// No daemon answers by the deadline, the daemon belongs to another cluster, or a clock is wrong.
    pub fn connect<'a>(
        key: &'a NodeKey,
        address: SocketAddr,
        token: &'a JoinToken,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Self, AdmitError>> {
        Box::pin(async move {
            let end = now() + deadline;
            let dialled = timeout_at(end, dial(key, address, |shown| issued(shown, token, address))).await;
            let (mut client, certified) = match dialled.map_err(|_| late(address, deadline))? {
                Ok(dialled) => dialled,
                Err(UnusableAddress::Unreachable(status)) => return Err(failed(address, &status)),
                Err(UnusableAddress::Other(error)) => return Err(error),
            };
            let answer =
                timeout_at(end, client.hello(v1::HelloRequest {})).await.map_err(|_| late(address, deadline))?;
            let response = answer.map_err(|status| failed(address, &status))?.into_inner();
            let is_behind_nat = response.behind_nat;
            let seen_as = response.caller_address.parse().ok();
            let host = identified_as(address, response, certified.key)?;
            match certified.check_time(wall_clock()) {
                Ok(()) => Ok(Self { client, address, host, seen_as, is_behind_nat }),
                Err(problem) => {
                    let (ours, theirs) = (wall_clock().to_string(), host.time.to_string());
                    Err(AdmitError::Certificate { address, problem, ours, theirs })
                }
            }
        })
    }

    /// Asks the cluster to admit the node. If the answer is lost, the node can repeat the request and gets the same
    /// answer. A repetition is possible until the node has sent its first report to the cluster.
    ///
    /// # Errors
    ///
    /// The cluster does not answer by the deadline, or rejects the node.
    pub fn admit<'a>(
        &'a mut self,
        node: &'a AdmitNode,
        token: &'a JoinToken,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Admitted, AdmitError>> {
        Box::pin(async move {
            let address = self.address;
            let secret = token.secret.bytes().to_vec();
            let mut request = Request::new(v1::AdmitRequest { node: Some(node.into()), secret });
            request.set_timeout(deadline);
            let answer = timeout(deadline, self.client.admit(request)).await;
            let answer = answer
                .map_err(|_| AdmitError::Unknown { address, message: format!("no answer within {deadline:?}") })?;
            let response = answer.map_err(|status| not_admitted(address, &status))?.into_inner();
            let malformed = |what| AdmitError::Malformed { address, what };
            let cluster = response.cluster_id.parse().map_err(|_| malformed("cluster id"))?;
            let member = |(id, member): (&u64, &v1::RaftMember)| Ok((RaftId(*id), peer_in(member)?));
            let members = response.members.iter().map(member).collect::<Result<_, Malformed>>();
            let cluster_key = match response.cluster_key.len() {
                0 => None,
                _ => Some(response.cluster_key.as_slice().try_into().map_err(|_| malformed("cluster's key"))?),
            };
            Ok(Admitted {
                cluster,
                node: NodeId(response.node_id),
                raft_id: RaftId(response.raft_id),
                members: members.map_err(|_| malformed("member's key"))?,
                observer: response.observer,
                certificate: response.certificate.ok_or(malformed("certificate"))?.into(),
                cluster_key: cluster_key.map(ClusterKey::new),
            })
        })
    }
}

/// Converts the status of a failed admission.
fn not_admitted(address: SocketAddr, status: &Status) -> AdmitError {
    let message = status.message().to_owned();
    match reason_of(status) {
        Some(NO_QUORUM) => return AdmitError::NoQuorum { message },
        Some(UNKNOWN_OUTCOME) => return AdmitError::Unknown { address, message },
        Some(ADVERTISE_UNREACHABLE) => return AdmitError::AdvertiseUnreachable { message },
        _ => {}
    }
    match failed(address, status) {
        // The connection worked before, so the member may have admitted the node.
        AdmitError::Unreachable { address, reason } => AdmitError::Unknown { address, message: reason },
        error => error,
    }
}

fn failed(address: SocketAddr, status: &Status) -> AdmitError {
    if let Some(rejection) = rejection_of(status) {
        return AdmitError::Rejected(rejection);
    }
    let reason = match std::error::Error::source(status) {
        Some(source) => format!("{}: {}", status.message(), crate::error_chain(source)),
        None => status.message().to_owned(),
    };
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled => {
            AdmitError::Unreachable { address, reason }
        }
        _ => AdmitError::Failed { address, reason },
    }
}

fn late(address: SocketAddr, deadline: Duration) -> AdmitError {
    AdmitError::Unreachable { address, reason: format!("no answer within {deadline:?}") }
}
