//! Connection of a client, with the client's certificate.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::server::Connected;

use crate::rt::wall_clock;

use super::certificate::client_key;
use super::stream::Accepted;
use super::{CertificateError, Certified, NodeKey, PublicKey, no_key};

/// Certificate chain of a client. The client has proven the possession of the key in the handshake.
#[derive(Debug, Clone)]
pub struct PresentedChain {
    /// Address of the client.
    pub address: SocketAddr,
    /// Public key of the client.
    pub key: PublicKey,
    chain: Arc<[Vec<u8>]>,
    me: NodeKey,
    /// Verified certificate, and the credential generation at the time of the check.
    trusted: Arc<Mutex<Option<(u64, Certified)>>>,
}

impl PresentedChain {
    pub(crate) fn new(chain: Vec<Vec<u8>>, address: SocketAddr, me: &NodeKey) -> io::Result<Self> {
        let key = client_key(chain.first().ok_or_else(no_key)?).map_err(io::Error::other)?;
        Ok(Self { address, key, chain: chain.into(), me: me.clone(), trusted: Arc::default() })
    }

    /// Returns the client's certificate if the certificate is trusted now. Trust can change during a connection.
    pub(crate) fn certified(&self) -> Result<Certified, CertificateError> {
        let generation = self.me.generation();
        let mut trusted = self.trusted.lock();
        if let Some((known, certified)) = &*trusted
            && *known == generation
        {
            return certified.check_time(wall_clock()).map(|()| certified.clone());
        }
        let certified = self.me.verify(&self.chain)?;
        *trusted = Some((generation, certified.clone()));
        Ok(certified)
    }
}

/// Maximum duration of a connection from a client that is not a node of the cluster.
const STRANGER_TIMEOUT: Duration = Duration::from_secs(30);

/// Connection after its handshake.
pub struct Connection {
    stream: Accepted,
    shown: PresentedChain,
    /// Future that ends when the connection must be closed.
    end: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Guard that cancels the connection's token on close.
    _closed: Option<DropGuard>,
}

impl Connection {
    pub(crate) fn new(stream: Accepted, chain: Vec<Vec<u8>>, address: SocketAddr, me: &NodeKey) -> io::Result<Self> {
        let shown = PresentedChain::new(chain, address, me)?;
        Ok(Self { stream, shown, end: None, _closed: None })
    }

    /// Returns the client's certificate if the certificate is trusted now.
    pub(crate) fn certified(&self) -> Result<Certified, CertificateError> {
        self.shown.certified()
    }

    /// Closes the connection when `over` ends or the token is cancelled. Closing the connection cancels the token.
    pub(crate) fn end_with(self, now: CancellationToken, over: impl Future<Output = ()> + Send + 'static) -> Self {
        let _closed = Some(now.clone().drop_guard());
        let end = async move {
            tokio::select! {
                biased;
                () = now.cancelled() => {}
                () = over => {}
            }
        };
        Self { end: Some(Box::pin(end)), _closed, ..self }
    }

    /// Returns the public key of the client.
    pub(crate) fn key(&self) -> PublicKey {
        self.shown.key
    }

    /// Closes the connection after [`STRANGER_TIMEOUT`], when the token is cancelled, or when this daemon's credentials
    /// change: the client may then reconnect with more rights. Closing the connection cancels the token.
    pub(crate) fn end_soon(self, now: CancellationToken) -> Self {
        let _closed = Some(now.clone().drop_guard());
        let mut changes = self.shown.me.changes();
        changes.mark_unchanged();
        let end = async move {
            tokio::select! {
                biased;
                () = now.cancelled() => {}
                () = tokio::time::sleep(STRANGER_TIMEOUT) => {}
                _ = changes.changed() => {}
            }
        };
        Self { end: Some(Box::pin(end)), _closed, ..self }
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("shown", &self.shown).finish_non_exhaustive()
    }
}

impl Connected for Connection {
    type ConnectInfo = PresentedChain;

    fn connect_info(&self) -> PresentedChain {
        self.shown.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.end.as_mut().is_some_and(|end| end.as_mut().poll(context).is_ready()) {
            self.end = None;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
