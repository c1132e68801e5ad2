//! Acceptance of connections from other daemons and remote admins. Clients that send nothing cannot keep a member out.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncBufReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::StoreSlot;
use super::denials::DenialReason;
use crate::tls::{CONNECT_TIMEOUT, CertificateError, Connection, NodeKey};

/// Maximum number of concurrent handshakes.
pub(crate) const MAX_HANDSHAKES: usize = 256;
/// Maximum number of connected strangers: clients that are neither nodes nor admins.
pub(crate) const MAX_STRANGERS: usize = 64;
/// Maximum number of connected remote admins.
pub(crate) const MAX_ADMINS: usize = 128;
/// Pause after a failed accept, for example while no file descriptor is free.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Queues for connections that have sent their first bytes.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionQueues {
    /// Connections of the cluster's nodes.
    pub(crate) nodes: mpsc::Sender<Connection>,
    /// Connections of remote admins. `None`: admins are treated as strangers.
    pub(crate) admins: Option<mpsc::Sender<Connection>>,
    /// All other connections.
    pub(crate) strangers: mpsc::Sender<Connection>,
}

/// Accepts connections. After the handshake and the first bytes, a connection goes to the queue for its kind of client.
/// The loop never waits for a handshake: at the limit, a new handshake ends an older handshake. At the limits for
/// admins and strangers, a new connection closes an older connection.
pub(crate) async fn accept(listener: TcpListener, slot: StoreSlot, queues: ConnectionQueues) -> Infallible {
    // Dropping the set aborts the handshakes.
    let mut tasks = JoinSet::new();
    let mut under_way: Vec<(IpAddr, AbortHandle)> = Vec::new();
    let (strangers, admins) = (Arc::default(), Arc::default());
    let listener = &listener;
    loop {
        let (stream, address) = next(|| listener.accept()).await;
        while tasks.try_join_next().is_some() {}
        under_way.retain(|(_, task)| !task.is_finished());
        if under_way.len() >= MAX_HANDSHAKES {
            let addresses: Vec<_> = under_way.iter().map(|(address, _)| *address).collect();
            let (address, task) = under_way.remove(crowding(&addresses));
            slot.denials().note(
                address,
                DenialReason::Handshake,
                &"too many handshakes are in progress: closed this handshake for a newer one",
            );
            task.abort();
        }
        let (slot, queues) = (slot.clone(), queues.clone());
        let (strangers, admins) = (Arc::clone(&strangers), Arc::clone(&admins));
        let task = tasks.spawn(async move {
            let denials = slot.denials();
            // A connection without a single byte only tests whether this host is alive.
            let end = Instant::now() + CONNECT_TIMEOUT;
            if matches!(timeout_at(end, stream.peek(&mut [0])).await, Ok(Ok(0))) {
                return;
            }
            match timeout_at(end, shake(stream, address, slot.key())).await {
                // An untrusted or expired certificate is logged even if the client sends nothing. The results of `send`
                // below do not matter: `send` fails only while the port is being closed.
                Ok(Ok((connection, false))) => match connection.certified() {
                    Ok(_) | Err(CertificateError::NoNode) => debug!(
                        %address,
                        "a client has connected without a request"
                    ),
                    Err(error) => denials.note(
                        address.ip(),
                        DenialReason::Certificate,
                        &format!("the certificate is not trusted: {error}"),
                    ),
                },
                Ok(Ok((connection, true))) if connection.certified().is_ok_and(|it| slot.may_be_node(&it.key)) => {
                    drop(queues.nodes.send(connection).await)
                }
                Ok(Ok((connection, true)))
                    if let Some((queue, removed)) = queues.admins.zip(slot.without_admin(connection.key())) =>
                {
                    let end = take_in(&admins, connection.key(), MAX_ADMINS);
                    let connection = connection.end_with(end, removed);
                    drop(queue.send(connection).await)
                }
                Ok(Ok((connection, true))) => {
                    let connection = connection.end_soon(take_in(&strangers, address.ip(), MAX_STRANGERS));
                    drop(queues.strangers.send(connection).await);
                }
                Ok(Err(error)) => {
                    denials.note(address.ip(), DenialReason::Handshake, &format!("the handshake failed: {error}"))
                }
                Err(_) => denials.note(
                    address.ip(),
                    DenialReason::Handshake,
                    &format!("the handshake was not complete within {CONNECT_TIMEOUT:?}"),
                ),
            }
        });
        under_way.push((address.ip(), task));
    }
}

/// Open connections: the key or address of each client, and a token that closes the connection.
type OpenConnections<K> = Mutex<Vec<(K, CancellationToken)>>;

/// Adds a connection. At the limit, closes an older connection.
fn take_in<K: PartialEq + Clone>(connected: &OpenConnections<K>, who: K, most: usize) -> CancellationToken {
    let mut connected = connected.lock();
    connected.retain(|(_, end)| !end.is_cancelled());
    if connected.len() >= most {
        let all: Vec<_> = connected.iter().map(|(who, _)| who.clone()).collect();
        connected.remove(crowding(&all)).1.cancel();
    }
    let end = CancellationToken::new();
    connected.push((who, end.clone()));
    end
}

/// Returns the next connection. Errors of `accept` are temporary or concern one connection, so the port stays open.
async fn next<T, F>(accept: impl Fn() -> F) -> T
where
    F: Future<Output = io::Result<T>>,
{
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) => {
                warn!(%error, "cannot accept a connection of another node: trying again");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Returns the index of the handshake or connection to close: the oldest of the client with the most entries. A client
/// that opens many connections therefore closes only its own connections.
fn crowding<K: PartialEq>(all: &[K]) -> usize {
    let count = |one: &K| all.iter().filter(|other| *other == one).count();
    let most = all.iter().map(count).max();
    all.iter().position(|one| Some(count(one)) == most).unwrap_or(0)
}

/// Performs the handshake, and waits for the first data. Returns false if the client closes the connection without
/// sending data. A client with a request sends data at once.
async fn shake(stream: TcpStream, address: SocketAddr, key: &NodeKey) -> io::Result<(Connection, bool)> {
    stream.set_nodelay(true)?;
    let (mut stream, chain) = key.accept(stream).await?;
    let silent = match stream.fill_buf().await {
        Ok(data) => data.is_empty(),
        // After a read error, the connection is as useless as a closed connection.
        Err(_) => true,
    };
    Ok((Connection::new(stream, chain, address, key)?, !silent))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::net::Ipv4Addr;

    use ring::rand::SystemRandom;
    use ring::signature::Ed25519KeyPair;
    use tokio::io::AsyncReadExt;
    use tokio::time::timeout;

    use pontoon_proto::v1::HelloRequest;

    use super::*;
    use crate::model::time::Timestamp;
    use crate::raft::channel::dial;
    use crate::{PeerServer, StoreSlot, hello};

    fn key() -> NodeKey {
        NodeKey::from_pkcs8(Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap().as_ref()).unwrap()
    }

    async fn serving() -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(
            PeerServer::new(StoreSlot::new("a".into(), key(), || Timestamp(0))).serve(listener, std::future::pending()),
        );
        address
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn idle_connections_do_not_block_other_clients() {
        let address = serving().await;
        let mut silent = Vec::new();
        for round in 0..3 {
            // Each round opens more connections than the limit allows, and then closes the previous round's
            // connections.
            let before = std::mem::take(&mut silent);
            for _ in 0..MAX_HANDSHAKES + 44 {
                silent.push(TcpStream::connect(address).await.unwrap());
            }
            drop(before);
            let gave_way = timeout(CONNECT_TIMEOUT / 2, silent[0].read(&mut [0])).await;
            assert!(gave_way.is_ok_and(|read| read.unwrap_or(0) == 0), "the oldest is still under way");
            let answer = hello(&key(), address, CONNECT_TIMEOUT).await;
            assert_eq!(answer.map(|hello| hello.name).map_err(|error| (round, error.to_string())), Ok("a".into()));
        }
    }

    /// Tests silence before the handshake and after the handshake.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_idle_connection_is_closed() {
        let address = serving().await;
        let mut silent = TcpStream::connect(address).await.unwrap();
        let (mut shaken, _) = key().connect(&address.to_string()).await.unwrap();
        let ended = timeout(CONNECT_TIMEOUT * 5, async { (silent.read(&mut [0]).await, shaken.read(&mut [0]).await) });
        let (silent, shaken) = ended.await.expect("both end");
        assert_eq!(silent.unwrap_or(0), 0);
        assert_eq!(shaken.unwrap_or(0), 0);
    }

    /// Strangers that say hello and then stay silent do not keep other clients out.
    #[tokio::test(flavor = "multi_thread")]
    async fn unauthenticated_clients_do_not_block_other_clients() {
        let address = serving().await;
        let anybody = |_: &[Vec<u8>]| Ok::<_, tonic::Status>(());
        let mut strangers = Vec::new();
        for _ in 0..MAX_STRANGERS + 10 {
            let (mut client, ()) = dial(&key(), address, anybody).await.unwrap();
            client.hello(HelloRequest {}).await.unwrap();
            strangers.push(client);
        }
        let hung_up = async {
            while strangers[0].hello(HelloRequest {}).await.is_ok() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(CONNECT_TIMEOUT * 5, hung_up).await.expect("the first has made room");
        strangers[MAX_STRANGERS + 9].hello(HelloRequest {}).await.unwrap();
        // A closed connection does not count towards the limit.
        strangers.truncate(1);
        for _ in 0..MAX_STRANGERS {
            let answer = hello(&key(), address, CONNECT_TIMEOUT).await;
            assert_eq!(answer.map(|hello| hello.name).map_err(|error| error.to_string()), Ok("a".into()));
        }
    }

    #[tokio::test]
    async fn an_error_in_accepting_passes() {
        let tries = Cell::new(0);
        let accepted = next(|| {
            tries.set(tries.get() + 1);
            std::future::ready(match tries.get() {
                1 => Err(io::Error::from_raw_os_error(nix::libc::EMFILE)),
                2 => Err(io::ErrorKind::ConnectionAborted.into()),
                tries => Ok(tries),
            })
        });
        assert_eq!(accepted.await, 3);
    }

    #[test]
    fn the_oldest_of_the_address_that_has_the_most_gives_way() {
        let address = |last| IpAddr::V4(Ipv4Addr::new(192, 0, 2, last));
        let cases: [(&[u8], usize); 4] = [(&[1], 0), (&[1, 2, 3], 0), (&[1, 2, 3, 2], 1), (&[1, 2, 2, 3, 3, 3], 3)];
        for (addresses, expected) in cases {
            let given: Vec<_> = addresses.iter().copied().map(address).collect();
            assert_eq!(crowding(&given), expected, "{addresses:?}");
        }
    }
}
