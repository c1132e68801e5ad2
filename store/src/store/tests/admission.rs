//! Errors for a newcomer that is not admitted.

use tokio::io::AsyncReadExt;
use tonic::Code;

use pontoon_timing::bench_bound;

use super::*;
use crate::AdmitError;
use crate::raft::channel::Channels;
use crate::store::membership::voter_probe::PROBE_TIME;

/// Maximum time for any answer of the daemon.
const LIMIT: Duration = Duration::from_secs(5);

async fn ask(newcomer: &Daemon, node: AdmitNode, through: &Daemon) -> AdmitError {
    let begun = Instant::now();
    let error = admit(&newcomer.key, through.address, &node, PATIENCE).await.unwrap_err();
    bench_bound(begun.elapsed(), LIMIT);
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_with_an_unreachable_address_is_refused() {
    let daemons = [Daemon::start(1).await, Daemon::start(2).await];
    daemons[0].found().await;
    // No process listens at this address.
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap().local_addr().unwrap();
    let error = ask(&daemons[1], AdmitNode { advertise: free, ..daemons[1].admission() }, &daemons[0]).await;
    assert!(matches!(error, AdmitError::AdvertiseUnreachable { .. }), "{error:?}");
    assert!(error.to_string().contains(&free.to_string()), "{error}");
    // The listener accepts connections and sends nothing.
    let silent = full_listener().await;
    let node = AdmitNode { advertise: silent.address, ..daemons[1].admission() };
    let error = ask(&daemons[1], node, &daemons[0]).await;
    assert!(matches!(error, AdmitError::AdvertiseUnreachable { .. }), "{error:?}");
    assert_eq!(daemons[0].store().state().nodes.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_quorum_the_error_states_whether_a_write_may_have_happened() {
    let newcomer = Daemon::start(9).await;
    for through_leader in [false, true] {
        let mut daemons = three().await;
        let first = leader(&daemons);
        let target = if through_leader { first } else { (first + 1) % 3 };
        for other in [(target + 1) % 3, (target + 2) % 3] {
            daemons[other].kill().await;
        }
        let error = ask(&newcomer, newcomer.admission(), &daemons[target]).await;
        let fits = match &error {
            AdmitError::NoQuorum { .. } => !through_leader,
            // The request may have reached the leader that was just killed.
            AdmitError::Unknown { .. } => true,
            _ => false,
        };
        assert!(fits, "{error:?}");
        assert!(error.to_string().contains(&daemons[(target + 1) % 3].name), "{error}");
    }
}

/// Listener with a full queue, so that no new connection succeeds.
struct FullListener {
    address: SocketAddr,
    _listener: TcpListener,
    _queue: Vec<tokio::net::TcpStream>,
}

async fn full_listener() -> FullListener {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap();
    let mut queue = Vec::new();
    let attempt = || tokio::time::timeout(Duration::from_millis(300), tokio::net::TcpStream::connect(address));
    while let Ok(stream) = attempt().await {
        queue.push(stream.unwrap());
    }
    FullListener { address, _listener: listener, _queue: queue }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_without_connection_was_not_sent() {
    let full = full_listener().await;
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap().local_addr().unwrap();
    let channels = Channels::new(CLUSTER, RaftId(1), new_key());
    for address in [full.address, free] {
        let mut client = channels.peer(2, &RaftPeer { address: address.to_string(), key: [0; 32] }).unwrap();
        let request = channels.request(2, pontoon_proto::v1::ReadIndexRequest {});
        let status = client.read_index(request).await.unwrap_err();
        assert!(was_not_sent(&status), "{address}: {status:?}");
    }
    assert!(was_not_sent(&tonic::Status::invalid_argument("it cannot be read")));
    for code in [Code::Unavailable, Code::Unknown, Code::Cancelled, Code::DeadlineExceeded] {
        assert!(!was_not_sent(&tonic::Status::new(code, "the connection broke")), "{code:?}");
    }
}

/// The deadline of a write passes while the last of many connections fails. No connection has succeeded, so the outcome
/// is known.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_no_leader_can_have_got_is_not_unknown() {
    let mut daemons = three().await;
    let first = leader(&daemons);
    let last = (first + 1) % 3;
    // The leader goes last, so that the remaining node cannot win an election in between.
    for gone in [(first + 2) % 3, first] {
        daemons[gone].kill().await;
    }
    // The process at the leader's address closes each connection late. The deadline passes before the close.
    let listener = TcpListener::bind(daemons[first].address).await.unwrap();
    // Other calls can queue on the same channel, so no connection lasts long after the last attempt has begun.
    let last_close = Instant::now() + DEADLINE - PROBE_TIME * 9 / 10;
    let hangs_up = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let close = last_close.min(Instant::now() + Duration::from_millis(300));
                let _ = tokio::time::timeout_at(close, stream.read_to_end(&mut Vec::new())).await;
            });
        }
    });
    // A write on an old connection, whose end has not arrived yet, is rightly unknown.
    daemons[last].store().jobs.proposer.route.forwarder.close();
    daemons[last].store().jobs.channels.close();
    let error = daemons[last].create("never").await.unwrap_err();
    assert!(matches!(&error, ProposeError::NoQuorum { missing } if missing.len() == 2), "{error:?}");
    hangs_up.abort();
}

/// A voter is missing even if another daemon answers at the voter's address.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_address_another_has_is_missing() {
    let mut daemons = three().await;
    let last = (leader(&daemons) + 1) % 3;
    let others = [(last + 1) % 3, (last + 2) % 3];
    for other in others {
        daemons[other].kill().await;
        let listener = TcpListener::bind(daemons[other].address).await.unwrap();
        daemons[other].serve(listener);
        hello(&daemons[last].key, daemons[other].address, DEADLINE).await.unwrap();
    }
    let text = daemons[last].create("never").await.unwrap_err().to_string();
    for other in others {
        assert!(text.contains(&daemons[other].name), "{text}");
    }
}
