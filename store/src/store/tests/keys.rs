//! Authentication of the two ends of a connection.

use std::collections::BTreeSet;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

use super::*;
use crate::AdmitError;
use crate::model::encryption::ReportTunnel;
use crate::model::fixtures::tunnel;
use crate::raft::channel::Purpose;

fn channels(me: RaftId, key: &NodeKey) -> Channels {
    Channels::new(CLUSTER, me, key.clone())
}

async fn read_index(channels: &Channels, to: &Daemon, peer: &RaftPeer) -> Result<(), tonic::Status> {
    let id = to.store().id().0;
    let mut client = channels.peer(id, peer).unwrap();
    client.read_index(channels.request(id, v1::ReadIndexRequest {})).await.map(drop)
}

/// Calls every method for members, and returns the answers.
async fn call_everything(channels: &Channels, to: &Daemon) -> Vec<(&'static str, tonic::Status)> {
    let id = to.store().id().0;
    let mut peer = channels.peer(id, &to.peer()).unwrap();
    let mut raft = channels.raft(id, &to.peer(), Purpose::Control).unwrap();
    let appended = raft.append(channels.request(id, futures::stream::empty())).await.map(drop);
    let installed = raft.install_snapshot(channels.request(id, futures::stream::empty())).await.map(drop);
    let answers = [
        ("append", appended),
        ("install_snapshot", installed),
        ("vote", raft.vote(channels.request(id, v1::VoteRequest::default())).await.map(drop)),
        ("pre_vote", raft.pre_vote(channels.request(id, v1::VoteRequest::default())).await.map(drop)),
        ("transfer", raft.transfer_leader(channels.request(id, v1::TransferLeaderRequest::default())).await.map(drop)),
        ("propose", peer.propose(channels.request(id, v1::ProposeRequest::default())).await.map(drop)),
        ("read_index", peer.read_index(channels.request(id, v1::ReadIndexRequest {})).await.map(drop)),
        ("expel", peer.expel(channels.request(id, v1::ExpelRequest { raft_id: id })).await.map(drop)),
        ("key_of", peer.key_of(channels.request(id, v1::KeyOfRequest { raft_id: id })).await.map(drop)),
    ];
    answers.map(|(method, answer)| (method, answer.unwrap_err())).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admission_needs_the_key() {
    let daemons = [Daemon::start(1).await, Daemon::start(2).await];
    daemons[0].found().await;
    let node = daemons[1].admission();
    let error = admit(&new_key(), daemons[0].address, &node, DEADLINE).await.unwrap_err().to_string();
    assert!(error.contains("does not have the key of the node"), "{error}");
    let named = AdmitNode { name: "host-1".into(), ..node };
    let error = admit(&daemons[1].key, daemons[0].address, &named, DEADLINE).await.unwrap_err();
    assert!(matches!(&error, AdmitError::Rejected(rejection) if rejection.reason == Reason::NodeNameTaken));
}

/// Any caller can write any sender into a call. The cases are two members, a member that may be newer than the local
/// state, and a Raft id that no member has.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_needs_the_key_of_the_member_that_it_is_from() {
    let daemons = three().await;
    let leader = &daemons[leader(&daemons)];
    let other = daemons.iter().find(|daemon| daemon.address != leader.address).unwrap();
    let me = other.store().id();
    read_index(&channels(me, &other.key), leader, &leader.peer()).await.unwrap();
    for named in [me, leader.store().id(), RaftId(u64::MAX), RaftId(2)] {
        for (method, status) in call_everything(&channels(named, &certified_key(named.0)), leader).await {
            assert_eq!(status.code(), Code::PermissionDenied, "{method} as {named}: {status}");
        }
    }
    let status = read_index(&channels(me, &certified_key(me.0)), leader, &leader.peer()).await.unwrap_err();
    assert!(status.message().contains(&format!("does not have the key of member {me}")), "{status}");
}

/// A caller with the key of a member also needs a valid certificate. Without a certificate, the caller's message is not
/// read.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_needs_a_certificate_of_the_cluster_for_the_node_that_calls() {
    let daemons = three().await;
    let leader = &daemons[leader(&daemons)];
    let other = daemons.iter().find(|daemon| daemon.address != leader.address).unwrap();
    let (me, node) = (other.store().id(), other.store().node());
    // Use the member's own key with different certificates.
    let shows = async |certificate: Option<(&Authority, NodeId, Timestamp)>| {
        let key = NodeKey::from_pkcs8(&std::fs::read(other.dir.path().join(KEY)).unwrap()).unwrap();
        if let Some((authority, node, issued)) = certificate {
            let own = authority.issue(node, &key.public(), issued).unwrap();
            let authorities = vec![authority.certificate().to_vec()];
            key.certify(Certificate { own, authorities: authorities.clone(), cross_signed: Vec::new(), authority: 1 })
                .unwrap();
            // The caller trusts the peers, so that the peers are the side that refuses.
            key.trust(vec![authorities[0].clone(), super::authority().certificate().to_vec()]);
        } else {
            key.trust(vec![super::authority().certificate().to_vec()]);
        }
        let answers = call_everything(&channels(me, &key), leader).await;
        for (method, status) in &answers {
            assert!(was_not_sent(status), "{method}: {status}");
        }
        answers.into_iter().map(|(_, status)| (status.code(), status.message().to_owned())).next_back().unwrap()
    };
    let (ours, now) = (authority(), wall_clock());
    let day = Duration::from_secs(24 * 3_600);
    let theirs = authority_of(CLUSTER, 9);
    let foreign = authority_of(ClusterId(99), 255);
    let other_node = NodeId(node.0 + 1);
    let cases = [
        (None, Code::Unauthenticated, "in no cluster"),
        (Some((&theirs, node, now)), Code::Unauthenticated, "no authority of this cluster"),
        (Some((&foreign, node, now)), Code::Unauthenticated, "no authority of this cluster"),
        (Some((&ours, node, now - 91 * day)), Code::Unauthenticated, "the certificate expired at"),
        (Some((&ours, node, now + 2 * day)), Code::Unauthenticated, "the certificate is not valid before"),
        (Some((&ours, other_node, now)), Code::PermissionDenied, "but the member is node"),
    ];
    for (certificate, code, text) in cases {
        let (answered, message) = shows(certificate).await;
        assert_eq!(answered, code, "{text}: {message}");
        assert!(message.contains(text), "{text}: {message}");
        if text.starts_with("the certificate ") {
            let clocks = message.split("the clocks: ").nth(1).unwrap_or_default();
            // The next minute may have begun meanwhile.
            let minutes = BTreeSet::from([now, wall_clock()].map(|time| time.to_string()[..16].to_owned()));
            let count: usize = minutes.iter().map(|minute| clocks.matches(minute.as_str()).count()).sum();
            assert_eq!(count, 2, "both clocks: {message}");
        }
    }
    read_index(&channels(me, &other.key), leader, &leader.peer()).await.unwrap();
}

/// A caller without a certificate is refused before the message is read. The public entrance service accepts only small
/// messages.
#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_caller_is_refused_before_its_message_is_read() {
    let daemons = three().await;
    let leader = &daemons[leader(&daemons)];
    let stranger = new_key();
    stranger.trust(vec![authority().certificate().to_vec()]);
    let channels = channels(RaftId(2), &stranger);
    let id = leader.store().id().0;
    let mut raft = channels.raft(id, &leader.peer(), Purpose::Control).unwrap();
    let endless = futures::stream::repeat_with(|| v1::SnapshotChunk {
        part: Some(v1::snapshot_chunk::Part::Data(vec![0; 1 << 20])),
        offset: 0,
    });
    let request = channels.request(id, endless);
    let answer = tokio::time::timeout(DEADLINE, raft.install_snapshot(request)).await.expect("it is refused at once");
    assert_eq!(answer.unwrap_err().code(), Code::Unauthenticated);
    // Messages of members may have 8 MiB. Messages of strangers must be smaller.
    let mut join = channels.join_client(id, &leader.peer()).unwrap();
    let node = v1::AdmitNode { name: "x".repeat(70_000), ..v1::AdmitNode::default() };
    let status = join.admit(v1::AdmitRequest { node: Some(node), secret: Vec::new() }).await.unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange, "{status}");
}

/// A newcomer gets a list of the members at its admission. If the leader is not in the list, the newcomer asks the
/// listed members for the leader's key.
#[tokio::test(flavor = "multi_thread")]
async fn a_newer_member_is_trusted_if_a_known_member_confirms_its_key() {
    let daemons = three().await;
    let leader = &daemons[leader(&daemons)];
    let sponsor = daemons.iter().find(|daemon| daemon.address != leader.address).unwrap();
    let newcomer = Daemon::start(4).await;
    let admitted = admit(&newcomer.key, sponsor.address, &newcomer.admission(), DEADLINE).await.unwrap();
    // The leader may add the newcomer as a learner before the sponsor answers.
    assert_eq!(admitted.members.keys().filter(|id| **id != admitted.raft_id).count(), 3);
    newcomer.key.certify(admitted.certificate).unwrap();
    let only = |daemon: &Daemon| [(daemon.store().id(), daemon.peer())].into();
    let options = |members| StoreOptions { members, ..newcomer.options(admitted.raft_id) };
    newcomer.slot.set(Some(Store::open(options(only(sponsor))).await.unwrap()));
    until("it has the log", || newcomer.store().node() != NodeId(0)).await;
    // The sponsor does not vouch for an unknown member.
    assert_eq!(newcomer.store().jobs.keys.vouched_key_of(RaftId(u64::MAX)).await, None);
}

/// A member talks only to the owner of a member's key, not to any process at the member's address.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_not_given_what_is_meant_for_the_owner_of_a_key() {
    let daemons = three().await;
    let leader = &daemons[leader(&daemons)];
    let other = daemons.iter().find(|daemon| daemon.address != leader.address).unwrap();
    let channels = channels(other.store().id(), &other.key);
    read_index(&channels, leader, &leader.peer()).await.unwrap();
    let mistaken = RaftPeer { key: other.key.public(), ..leader.peer() };
    let status = read_index(&channels, leader, &mistaken).await.unwrap_err();
    assert!(was_not_sent(&status), "{status:?}");
    let text = crate::error_chain(&status);
    assert!(text.contains("does not have the key of member"), "{text}");
    let greeted = hello(&other.key, leader.address, DEADLINE).await.unwrap();
    assert_eq!(greeted.public_key, leader.key.public());
}

/// A newcomer with the Raft id of a removed member could vote twice, because its log is empty. A future Raft id could
/// later belong to another member.
#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_does_not_choose_its_raft_id() {
    let daemons = [Daemon::start(1).await, Daemon::start(2).await];
    daemons[0].found().await;
    let node = AdmitNode { raft_id: Some(RaftId(99)), ..daemons[1].admission() };
    let admitted = admit(&daemons[1].key, daemons[0].address, &node, DEADLINE).await.unwrap();
    assert_eq!(admitted.raft_id.0, admitted.node.0);
}

/// Connections without a key are closed.
#[tokio::test(flavor = "multi_thread")]
async fn plain_http2_is_not_answered() {
    let daemon = Daemon::start(1).await;
    daemon.found().await;
    let mut stream = TcpStream::connect(daemon.address).await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut answer = Vec::new();
    // A reset of the connection is also a valid end.
    let _ = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut answer)).await.expect("the connection is closed");
    // A TLS alert: content type 21 (RFC 8446, section 5.1), 7 bytes. An HTTP/2 server would send its SETTINGS.
    assert!(answer.is_empty() || (answer[0] == 21 && answer.len() == 7), "{answer:?}");
}

/// A silent connection must not block other connections.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_connection_holds_up_no_other() {
    let daemon = Daemon::start(1).await;
    let mut silent = Vec::new();
    for _ in 0..32 {
        silent.push(TcpStream::connect(daemon.address).await.unwrap());
    }
    hello(&new_key(), daemon.address, Duration::from_secs(2)).await.unwrap();
}

/// Connections last for months. A connection with the old certificate locks the node out when the certificate expires.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_is_made_anew_once_the_certificate_is_another() {
    let daemons = three().await;
    let leader = &daemons[leader(&daemons)];
    let other = daemons.iter().find(|daemon| daemon.address != leader.address).unwrap();
    let (me, node) = (other.store().id(), other.store().node());
    let key = NodeKey::from_pkcs8(&std::fs::read(other.dir.path().join(KEY)).unwrap()).unwrap();
    let issued = |at| {
        let own = authority().issue(node, &key.public(), at).unwrap();
        let authorities = vec![authority().certificate().to_vec()];
        Certificate { own, authorities, cross_signed: Vec::new(), authority: 1 }
    };
    key.certify(issued(wall_clock())).unwrap();
    let channels = channels(me, &key);
    read_index(&channels, leader, &leader.peer()).await.unwrap();
    // The new certificate has expired. Only a new connection presents the new certificate.
    key.certify(issued(wall_clock() - Duration::from_secs(91 * 24 * 3_600))).unwrap();
    let refused = read_index(&channels, leader, &leader.peer()).await;
    assert_eq!(refused.as_ref().unwrap_err().code(), Code::Unauthenticated, "{refused:?}");
    channels.note(&refused);
    assert!(channels.is_certificate_rejected());
    key.certify(issued(wall_clock())).unwrap();
    assert!(!channels.is_certificate_rejected(), "it shows another");
    read_index(&channels, leader, &leader.peer()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reports_only_its_own_tunnel_key() {
    let daemons = three().await;
    let [first, second] = [1, 2].map(|after| daemons[(leader(&daemons) + after) % 3].store());
    let report = Command::ReportTunnel(ReportTunnel { node: first.node(), tunnel: tunnel(1) });
    let error = second.propose(report.clone(), DEADLINE).await.unwrap_err().to_string();
    assert!(error.contains("itself may propose"), "{error}");
    first.propose(report, DEADLINE).await.unwrap();
}
