//! Joining a cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::{JoinToken, v1};
use pontoon_rules::diagnosis::doctor::{Finding, MAX_SKEW_MS, plain_across_nat, pools, wireguard};
use pontoon_store::model::command::AdmitNode;
use pontoon_store::model::object::Node;
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::state::State;
use pontoon_store::rt::wall_clock;
use pontoon_store::{AdmitError, Admitted, JoinClient, NodeKey, StoreOptions};
use tokio::time::{Instant, sleep};
use tracing::info;

use super::{
    admit_command, advertise_address, entrant, listening_port, lock_data_dir, lock_outside_cluster, open_store,
    peer_addresses, rejoin, require_space, start_member,
};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::features::diagnosis::advice;
use crate::features::encryption::switching;
use crate::identity::{Credentials, DataDir, Membership};
use crate::member::Member;
use crate::member::peers::clock;
use crate::{docker, host};

/// Timeout for one address. Then the next address is tried.
const HELLO_DEADLINE: Duration = Duration::from_secs(3);
/// Maximum number of tries for a connection to the cluster, and for its call back. A handshake ends after a second, which
/// an overloaded host or a lost packet can exceed.
const HANDSHAKE_TRIES: usize = 3;
/// Timeout for an admission.
const ADMIT_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time of the retries while the cluster still considers the replaced node alive.
const DOWN_DEADLINE: Duration = Duration::from_secs(15);
/// Delay between these retries.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout for the first log entries on the new node.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(30);
/// Free space with which a store opens: one segment of the log, and as much for the other files.
const START_BYTES: u64 = 2 * StoreOptions::SEGMENT_BYTES;

/// Joins a cluster through any of its nodes. A member may join only the cluster that was recovered from its own.
pub async fn join(daemon: &Arc<Daemon>, request: v1::JoinRequest) -> Result<v1::JoinResponse, DaemonError> {
    let old = superseded_member(daemon, &request).await?;
    let (mut data, request) = match &old {
        Some(old) => (lock_data_dir(daemon).await?, rejoin::with_old_settings(old, request)),
        None => (lock_outside_cluster(daemon).await?, request),
    };

    // A refusal must leave an old host as it was, and an admission cannot be taken back.
    require_space(daemon, START_BYTES)?;
    let admission = ask_for_admission(daemon, &mut data, request).await?;
    if let Some(old) = old {
        rejoin::depart(daemon, &mut data, &old, admission.admitted.cluster).await?;
    }
    let arrived = arrive(daemon, &mut data, admission).await;

    // The containers also come along if the node catches up after the error.
    let finishing = tokio::spawn(rejoin::finish(daemon.clone()));
    let mut response = arrived?;
    if daemon.member()?.own_node().is_some() {
        response.warnings.extend(finishing.await.unwrap_or_default());
    }
    Ok(response)
}

/// Returns this daemon's member, if the request's cluster was recovered from the member's cluster.
async fn superseded_member(daemon: &Daemon, request: &v1::JoinRequest) -> Result<Option<Arc<Member>>, DaemonError> {
    let Some(member) = daemon.try_member() else { return Ok(None) };
    let successors = rejoin::successors(&member).await;
    if successors.is_empty() {
        return Ok(None);
    }

    let (token, peers) = destination(request).await?;
    let (client, _) = first_client(&peers, member.store().key(), &token).await?;
    let is_successor = client.host.cluster.is_some_and(|cluster| successors.contains(&cluster));
    Ok(is_successor.then_some(member))
}

/// Returns the token of a request, and the addresses to try.
async fn destination(request: &v1::JoinRequest) -> Result<(JoinToken, Vec<SocketAddr>), DaemonError> {
    let token: JoinToken = request.token.parse().map_err(|error| {
        let hint = "create a token with pontoon token create on a node of the cluster";
        DaemonError::new(ErrorKind::MalformedToken, format!("{error}"), hint)
    })?;

    let mut peers = Vec::new();
    let mut unusable = None;
    for text in &request.peers {
        match peer_addresses(text).await {
            Ok(addresses) => peers.extend(addresses),
            Err(error) => unusable = unusable.or(Some(error)),
        }
    }

    // The name of a former node must not spoil a list that has another node.
    if let Some(error) = unusable.filter(|_| peers.is_empty()) {
        return Err(error);
    }
    peers.extend(&token.addresses);
    Ok((token, peers))
}

/// A cluster's consent to this node.
struct Admission {
    /// Ids and credentials that the cluster has assigned.
    admitted: Admitted,
    /// Name that this node has asked for.
    name: String,
    /// Address of the node that has answered.
    peer: SocketAddr,
    /// Warning about the clocks.
    warning: Option<String>,
    /// True if this node can run containers, but its kernel has no WireGuard.
    lacks_wireguard: bool,
}

async fn ask_for_admission(
    daemon: &Daemon,
    data: &mut DataDir,
    request: v1::JoinRequest,
) -> Result<Admission, DaemonError> {
    let (token, peers) = destination(&request).await?;
    let (mut client, peer) = first_client(&peers, data.key(), &token).await?;
    let warning = compare_clocks(&client, peer)?;

    let port = listening_port(daemon);
    let advertise = match request.advertise.as_str() {
        "" => SocketAddr::new(host::source_address(peer)?, port),
        given => advertise_address(given, port).await?,
    };
    let mut entrant = entrant(&request.name, advertise, &request.data_addr)?;
    entrant.voter_only = request.voter_only;
    entrant.behind_nat = request.behind_nat || client.is_behind_nat && !request.voter_only;
    if request.name.is_empty() && !request.replaces.is_empty() {
        // The node takes over the name of the replaced node.
        entrant.name = String::new();
    }
    entrant.replaces = request.replaces;

    // The first report of this node must already have the engine's pools.
    docker::read_pools(daemon).await;
    let attempt = data.attempt()?;
    let node = admit_command(data, &entrant, None, attempt);
    let lacks_wireguard = !node.wireguard && !node.voter_only;
    let admitted = admit(&mut client, data.key(), node, &token).await?;
    Ok(Admission { admitted, name: entrant.name, peer, warning, lacks_wireguard })
}

/// Starts the member of an admitted node.
async fn arrive(
    daemon: &Arc<Daemon>,
    data: &mut DataDir,
    admission: Admission,
) -> Result<v1::JoinResponse, DaemonError> {
    let Admission { admitted, name, peer, warning, lacks_wireguard } = admission;
    let Admitted { cluster, node, raft_id, members, observer, certificate, cluster_key } = admitted;
    let membership = Membership { cluster, node, raft_id, observer };

    data.remove_store()?;
    data.enter(membership, members, Credentials { certificate, cluster_key })?;
    info!(%cluster, %node, through = %peer, "joined a cluster");

    let store = open_store(daemon, data, membership).await?;
    let member = start_member(daemon, data, store)?;
    let mut warnings: Vec<String> = warning.into_iter().collect();

    let node = match (caught_up(&member).await, member.full_disk()) {
        (Err(_), Some(space)) => {
            warnings.push(format!("this node has joined, but takes no entries: {}; free some space", space.text()));
            let node = v1::Node { id: node.0, name, ..v1::Node::default() };
            return Ok(v1::JoinResponse { cluster_id: cluster.to_string(), node: Some(node), warnings });
        }
        (node, _) => node?,
    };

    switching::first_key(&member).await;
    if lacks_wireguard && member.replica().uses_tunnels() {
        warnings.push(wireguard(false, true).warning_text());
    }
    let node = member.ready().await.unwrap_or(node);
    warnings.extend(advice::after_arrival(daemon, &member, false).await);
    warnings.extend(plain_networks(&member.replica(), &node));
    warnings.extend(pools(&member.replica()).map(Finding::warning_text));

    Ok(v1::JoinResponse { cluster_id: cluster.to_string(), node: Some((&node).into()), warnings })
}

/// Returns a warning for each network that does not cross the NAT of a new node.
fn plain_networks(state: &State, node: &Node) -> Vec<String> {
    let findings = state.networks.values().filter_map(|network| plain_across_nat(state, network, [node]));
    findings.map(Finding::warning_text).collect()
}

/// Requests the admission. If the cluster cannot call this host back, the source address that the cluster sees tells
/// NAT from a closed port.
async fn admit(
    client: &mut JoinClient,
    me: &NodeKey,
    node: AdmitNode,
    token: &JoinToken,
) -> Result<Admitted, DaemonError> {
    let is_own = |address| host::require_local(address).is_ok();
    let is_hidden = client.seen_as.is_some_and(|seen| !is_own(seen)) && is_own(node.advertise.ip());
    let lacks_call_back = |error: &DaemonError| error.is(ErrorKind::AdvertiseUnreachable);

    // No further call back would pass a NAT without a forwarded port.
    let mut answer = admit_with_retries(client, &node, token).await;
    for _ in 1..HANDSHAKE_TRIES {
        if !is_hidden && answer.as_ref().is_err_and(lacks_call_back) {
            answer = admit_with_retries(client, &node, token).await;
        }
    }
    let error = match answer {
        Err(error) if lacks_call_back(&error) => error,
        answer => return answer,
    };

    let port = node.advertise.port();
    let hint = match client.seen_as {
        None => format!("{}; if this host is behind NAT, add --behind-nat", error.hint),
        Some(seen) if is_own(seen) => format!(
            "{}: no NAT hides this host, so a firewall may close {port}/tcp; to leave the port closed, add --behind-nat",
            error.hint
        ),
        Some(seen) if node.voter_only => format!(
            "this host is behind the NAT of {seen}, and a voter must accept connections: forward {port}/tcp to this \
             host, and set --advertise and --data-addr"
        ),
        // With a foreign advertise address, the user expects a forwarded port.
        Some(seen) if !is_own(node.advertise.ip()) => {
            format!("this host is behind the NAT of {seen}: forward {port}/tcp to this host, or omit --advertise")
        }
        // After the admission, the node would call only the advertise addresses.
        Some(seen) if !token.addresses.is_empty() && first_client(&token.addresses, me, token).await.is_err() => {
            format!(
                "this host is behind the NAT of {seen}, and reaches no address in the token: on {}, start pontoond with \
                 --tunnel-addr PUBLIC, run pontoon node move --advertise PUBLIC --data-addr PRIVATE, and join with a new \
                 token",
                client.host.name
            )
        }
        Some(seen) => {
            info!(public = %seen, private = %node.advertise.ip(), "this host is behind NAT");
            return admit_with_retries(client, &AdmitNode { behind_nat: true, ..node }, token).await;
        }
    };
    Err(DaemonError { hint, ..error })
}

/// Requests the admission to the cluster. Retries while the cluster still considers the replaced node alive: the
/// cluster notices a failure after a few seconds.
async fn admit_with_retries(
    client: &mut JoinClient,
    node: &AdmitNode,
    token: &JoinToken,
) -> Result<Admitted, DaemonError> {
    let end = Instant::now() + DOWN_DEADLINE;
    loop {
        match client.admit(node, token, ADMIT_DEADLINE).await {
            Err(AdmitError::Rejected(rejection)) if rejection.reason == Reason::NodeAlive && Instant::now() < end => {
                sleep(RETRY_DELAY).await;
            }
            Err(error @ AdmitError::NoQuorum { .. }) => {
                let hint = format!(
                    "bring the missing nodes back; if they are lost for good, run pontoon recover on {}, and join with \
                     the new token, without --replace",
                    client.host.name
                );
                return Err(DaemonError { hint, ..error.into() });
            }
            answer => return Ok(answer?),
        }
    }
}

/// Returns a client for the first address at which a node of the token's cluster answers. Tries again if no daemon has
/// answered at all.
async fn first_client(
    peers: &[SocketAddr],
    me: &NodeKey,
    token: &JoinToken,
) -> Result<(JoinClient, SocketAddr), DaemonError> {
    let is_silence = |error: &AdmitError| matches!(error, AdmitError::Unreachable { .. });

    let mut outcome = try_addresses(peers, me, token).await;
    for _ in 1..HANDSHAKE_TRIES {
        if outcome.as_ref().is_err_and(|errors| errors.iter().all(is_silence)) {
            outcome = try_addresses(peers, me, token).await;
        }
    }
    outcome.map_err(|errors| contact_error(peers, me, &errors))
}

/// Tries each address once. A node behind NAT is the last choice.
async fn try_addresses(
    peers: &[SocketAddr],
    me: &NodeKey,
    token: &JoinToken,
) -> Result<(JoinClient, SocketAddr), Vec<AdmitError>> {
    let mut errors = Vec::new();
    let mut neighbour = None;
    for peer in peers {
        match JoinClient::connect(me, *peer, token, HELLO_DEADLINE).await {
            Ok(client) if client.is_behind_nat => neighbour = neighbour.or(Some((client, *peer))),
            Ok(client) => return Ok((client, *peer)),
            Err(error) => errors.push(error),
        }
    }

    neighbour.ok_or(errors)
}

/// Returns one error for the failed connections to all addresses.
fn contact_error(peers: &[SocketAddr], me: &NodeKey, errors: &[AdmitError]) -> DaemonError {
    let reasons: Vec<String> = errors.iter().map(|error| reason(error, me)).collect();
    let message = if reasons.is_empty() {
        "the token contains no node address, and no address was given".to_owned()
    } else {
        format!("cannot join: {}", reasons.join("; "))
    };

    // Look for errors from reachable nodes first, because they explain more than a missing answer.
    if errors.iter().any(|error| matches!(error, AdmitError::Certificate { .. })) {
        let hint = "correct the clocks of both hosts (timedatectl set-ntp true), then join again";
        return DaemonError::new(ErrorKind::Certificate, message, hint);
    }
    if errors.iter().any(|error| matches!(error, AdmitError::OtherCluster { .. })) {
        let hint = "this node has not sent the token; use a token of that cluster, or the address of a node in the \
                    token's cluster";
        return DaemonError::new(ErrorKind::TokenOtherCluster, message, hint);
    }

    let mut hint = "add the advertise address of a node of the cluster after the token; pontoon node ls on a node of \
                    the cluster shows the addresses"
        .to_owned();
    if let Some(peer) = peers.first()
        && errors.iter().any(|error| matches!(error, AdmitError::Unreachable { .. }))
    {
        hint = format!(
            "a firewall may close {}/tcp: pontoon doctor on that host prints the command that opens it, and so does \
             doctor on a node whose virtual machine this is; a ping must take less than 0.5 s; if the address is wrong, \
             {hint}",
            peer.port()
        );
    }
    if errors.iter().any(|error| matches!(error, AdmitError::NoCluster { key, .. } if *key == me.public())) {
        hint.push_str("; if this host was the only voter and has lost its data, run pontoon recover on another host");
    }
    DaemonError::new(ErrorKind::NoMember, message, hint)
}

/// Describes a failed connection. An answer with this node's own key comes from this daemon.
fn reason(error: &AdmitError, me: &NodeKey) -> String {
    match error {
        AdmitError::NoCluster { address, key } if *key == me.public() => {
            format!("{address} is the address of this node")
        }
        error => error.to_string(),
    }
}

/// Compares this host's clock with the clock of the contacted node. Returns a warning for a small difference. Returns
/// an error if certificates would be valid on only one of the hosts.
fn compare_clocks(client: &JoinClient, peer: SocketAddr) -> Result<Option<String>, DaemonError> {
    let theirs = client.host.time;
    let ours = wall_clock();
    let ahead_ms = clock::ahead(ours, theirs, ours);
    if ahead_ms.unsigned_abs() < MAX_SKEW_MS {
        return Ok(clock::warning(&client.host.name, ahead_ms).map(|warning| warning.text()));
    }

    let message = format!(
        "cannot join: the clock of {} at {peer} shows {}, but this host's clock shows {}: certificates would be valid \
         on only one of the two hosts",
        client.host.name, theirs, ours
    );
    let hint = "correct the wrong clock (timedatectl set-ntp true), then join again";
    Err(DaemonError::new(ErrorKind::ClockSkew, message, hint))
}

/// Waits until the local state contains this node.
async fn caught_up(member: &Member) -> Result<Node, DaemonError> {
    let mut applied = member.store().applied();
    let waiting = async {
        loop {
            if let Some(node) = member.own_node() {
                return node;
            }
            // Without further states, only the timeout ends the wait.
            if applied.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    };

    tokio::time::timeout(CATCH_UP_DEADLINE, waiting).await.map_err(|_| {
        DaemonError::new(
            ErrorKind::NotCaughtUp,
            format!(
                "this node has joined as node {}, but has not received the state from the leader yet",
                member.node()
            ),
            "the node keeps trying: run pontoon status here, and check whether the leader can reach the advertise \
             address",
        )
    })
}
