//! Transport between members: HTTP/2 over TLS over TCP.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::Status;
use tonic::transport::Endpoint;
use tower::service_fn;

use super::channel::Purpose;
use super::types::RaftPeer;
use crate::rt::wall_clock;
use crate::tls::{NodeKey, public_key};

/// Idle time after which a connection is checked with a keepalive ping.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(4);
/// Timeout for the answer to a keepalive ping.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// Flow-control windows of one stream and of the whole connection, for connections that many watchers share. Unread
/// data of thousands of slow watchers must not block the other watchers (RFC 9113, section 6.9.1).
const STREAM_WINDOW: u32 = 64 << 10;
const CONNECTION_WINDOW: u32 = 1 << 30;

/// Connection to another daemon.
pub(crate) use tonic::transport::Channel as Link;
/// Error of an invalid address.
pub(crate) use tonic::transport::Error as Unusable;

/// Returns a connection that opens on first use and reopens after a break. The server must have the member's key and a
/// valid certificate.
pub(crate) fn lazy(key: &NodeKey, member: u64, peer: &RaftPeer, purpose: Purpose) -> Result<Link, Unusable> {
    let (key, peer) = (key.clone(), peer.clone());
    let endpoint = match (endpoint(&peer.address)?, purpose) {
        (endpoint, Purpose::Watch) => {
            endpoint.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW)
        }
        (endpoint, _) => endpoint,
    };
    let connector = service_fn(move |_| {
        let (key, peer) = (key.clone(), peer.clone());
        async move {
            let (stream, shown) = key.connect(&peer.address).await?;
            let own = shown.first().map_or(&[][..], Vec::as_slice);
            if !public_key(own).is_ok_and(|shown| shown == peer.key) {
                return Err(io::Error::other(format!(
                    "the daemon at {} does not have the key of member {member}: another daemon uses the address now",
                    peer.address
                )));
            }
            key.verify(&shown).map_err(|error| {
                let (address, now) = (&peer.address, wall_clock());
                io::Error::other(format!(
                    "the certificate of member {member} at {address} is not trusted: {error}; the clock of this host \
                     shows {now}"
                ))
            })?;
            Ok(TokioIo::new(stream))
        }
    });
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Connects to an address. `check` gets the server's certificate chain before any call is sent.
pub(crate) async fn dial<T, E: From<Status>>(
    key: &NodeKey,
    address: SocketAddr,
    check: impl FnOnce(&[Vec<u8>]) -> Result<T, E>,
) -> Result<(Link, T), E> {
    let unavailable = |error: &dyn std::error::Error| Status::unavailable(crate::error_chain(error));
    let endpoint = endpoint(&address.to_string()).map_err(|error| unavailable(&error))?;
    let (stream, shown) = key.connect(&address.to_string()).await.map_err(|error| unavailable(&error))?;
    let checked = check(&shown)?;
    let mut stream = Some(TokioIo::new(stream));
    // Only the checked connection may be used: a new connection could reach another server.
    let once = service_fn(move |_| {
        std::future::ready(stream.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    let channel = endpoint.connect_with_connector(once).await.map_err(|error| unavailable(&error))?;
    Ok((channel, checked))
}

/// Returns the settings of a connection. The URI has the scheme `http`, so that tonic adds no TLS. The module `tls`
/// encrypts the connection.
fn endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}
