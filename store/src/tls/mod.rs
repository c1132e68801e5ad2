//! Connections between nodes: TLS 1.3 (RFC 8446) with a certificate at both ends.
//!
//! The handshake proves only that each end has the private key of its certificate. Trust is checked afterwards: by the
//! client after connecting, and by the server for each call of a member. A trusted certificate has a current authority,
//! names a current node, and contains the node's known key.

mod admin_key;
mod authority;
mod certificate;
mod connection;
#[cfg_attr(feature = "plaintext", path = "plaintext.rs")]
mod stream;
#[cfg(test)]
mod tests;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard};
use pontoon_proto::v1;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::ring::sign::{any_ecdsa_type, any_eddsa_type};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, PeerIncompatible, ServerConfig, SignatureScheme};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub use admin_key::AdminKey;
pub use authority::{Authority, AuthorityError, ClusterKey, HeldKey, server_name};
pub use certificate::{CertificateError, Certified};
pub use connection::{Connection, PresentedChain};
use stream::{Accepted, OutgoingConnection};

use crate::rt::wall_clock;

/// Timeout for setting up a connection, including the handshake, at either end.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// An Ed25519 public key (RFC 8032).
pub type PublicKey = [u8; 32];

/// Key pair of a node, its certificate and its trusted authorities. Clones share all of them. The `Debug` output hides
/// the private key.
#[derive(Clone)]
pub struct NodeKey {
    public: PublicKey,
    /// Self-signed certificate for a node outside a cluster.
    own: Vec<u8>,
    credentials: Arc<Credentials>,
    #[cfg_attr(feature = "plaintext", allow(dead_code, reason = "nobody shakes hands"))]
    acceptor: TlsAcceptor,
    #[cfg_attr(feature = "plaintext", allow(dead_code, reason = "nobody shakes hands"))]
    connector: TlsConnector,
}

impl std::fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeKey").field("public", &self.public).finish_non_exhaustive()
    }
}

/// Certificate of a node, with the certificates of the authorities (X.509, DER).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// Certificate of the node.
    pub own: Vec<u8>,
    /// Certificates of the trusted authorities. The last authority issues new certificates.
    pub authorities: Vec<Vec<u8>>,
    /// Certificate of the issuing authority, cross-signed by the previous authority. Empty if the cluster has had only
    /// one authority.
    pub cross_signed: Vec<u8>,
    /// Number of the authority that issued the node's certificate.
    pub authority: u32,
}

impl From<Certificate> for v1::Certificate {
    fn from(certificate: Certificate) -> Self {
        let Certificate { own, authorities, cross_signed, authority } = certificate;
        Self { own, authorities, crossed: cross_signed, authority }
    }
}

impl From<v1::Certificate> for Certificate {
    fn from(certificate: v1::Certificate) -> Self {
        let v1::Certificate { own, authorities, crossed, authority } = certificate;
        Self { own, authorities, cross_signed: crossed, authority }
    }
}

/// Presented certificate and trusted authorities. Both can change while connections are open.
#[derive(Debug)]
struct Credentials {
    key: Arc<dyn SigningKey>,
    now: RwLock<Now>,
    /// Counts the changes.
    generation: watch::Sender<u64>,
}

#[derive(Debug)]
struct Now {
    shown: Arc<CertifiedKey>,
    /// Parsed certificate of the node, and the encoded certificate. `None`: the node is in no cluster.
    certified: Option<(Certified, Certificate)>,
    authorities: Vec<Vec<u8>>,
    /// Certificate for clients without Ed25519, and the address in the certificate.
    for_clients: Option<(IpAddr, Arc<CertifiedKey>)>,
}

impl Credentials {
    fn now(&self) -> RwLockReadGuard<'_, Now> {
        self.now.read()
    }

    fn set(&self, chain: &[&[u8]], certified: Option<(Certified, Certificate)>, authorities: Vec<Vec<u8>>) {
        let chain = chain.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
        let shown = Arc::new(CertifiedKey::new(chain, Arc::clone(&self.key)));
        *self.now.write() = Now { shown, certified, authorities, for_clients: None };
        self.generation.send_modify(|count| *count += 1);
    }
}

impl ResolvesServerCert for Credentials {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let now = self.now();
        // The gRPC libraries of Python, C++ and Ruby use BoringSSL, which accepts no server with an Ed25519 key.
        let other = now.for_clients.as_ref().filter(|_| !hello.signature_schemes().contains(&SignatureScheme::ED25519));
        Some(Arc::clone(other.map_or(&now.shown, |(_, certificate)| certificate)))
    }
}

impl ResolvesClientCert for Credentials {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.now().shown))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Error of a key pair that cannot be read.
#[derive(Debug, Error)]
pub enum KeyError {
    /// rustls rejects the key pair.
    #[error("not an Ed25519 key pair in PKCS #8")]
    Tls(#[source] rustls::Error),
    /// rcgen rejects the key pair.
    #[error("not an Ed25519 key pair in PKCS #8")]
    Certificate(#[from] rcgen::Error),
}

impl NodeKey {
    /// Reads a key pair from its PKCS #8 document (RFC 5958).
    ///
    /// # Errors
    ///
    /// Anything but an Ed25519 key pair, or the key of a context file. Such a key serves only a client.
    pub fn from_pkcs8(document: &[u8]) -> Result<Self, KeyError> {
        let der = PrivatePkcs8KeyDer::from(document);
        let key = any_eddsa_type(&der).or_else(|error| any_ecdsa_type(&der.clone_key().into()).map_err(|_| error));
        let key = key.map_err(KeyError::Tls)?;
        let own = authority::own(&rcgen::KeyPair::try_from(&der)?)?;
        let none = || KeyError::Tls(rustls::Error::General("the key pair has no public key".into()));
        let public = certificate::client_key(&own).map_err(|_| none())?;
        let shown = Arc::new(CertifiedKey::new(vec![CertificateDer::from(own.clone())], Arc::clone(&key)));
        let now = RwLock::new(Now { shown, certified: None, authorities: Vec::new(), for_clients: None });
        let credentials = Arc::new(Credentials { key, now, generation: watch::channel(0).0 });
        #[expect(deprecated, reason = "rustls prefers aws-lc-rs, whose C code each user would compile beside ring's")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let any = Arc::new(AnyKey(Arc::clone(&provider)));
        let mut accept = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(KeyError::Tls)?
            .with_client_cert_verifier(Arc::clone(&any) as Arc<dyn ClientCertVerifier>)
            .with_cert_resolver(Arc::clone(&credentials) as Arc<dyn ResolvesServerCert>);
        accept.send_tls13_tickets = 0;
        // Other gRPC libraries require ALPN (RFC 9113, section 3.2). Members offer no protocol.
        accept.alpn_protocols = vec![b"h2".to_vec()];
        let mut connect = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(KeyError::Tls)?
            .dangerous()
            .with_custom_certificate_verifier(any)
            .with_client_cert_resolver(Arc::clone(&credentials) as Arc<dyn ResolvesClientCert>);
        // A resumed session would prove only an earlier possession of the key.
        connect.resumption = Resumption::disabled();
        connect.enable_sni = false;
        Ok(Self { public, own, credentials, acceptor: Arc::new(accept).into(), connector: Arc::new(connect).into() })
    }

    /// Returns the public key.
    pub fn public(&self) -> PublicKey {
        self.public
    }

    /// Presents this certificate from now on, and trusts its authorities. An expired certificate is presented too, so
    /// that the node can renew the certificate.
    ///
    /// # Errors
    ///
    /// The certificate is malformed, contains another key, or was issued by another authority.
    pub fn certify(&self, certificate: Certificate) -> Result<(), CertificateError> {
        let Certificate { own, authorities, cross_signed, .. } = &certificate;
        let certified = Certified::read(own)?;
        if certified.key != self.public {
            return Err(CertificateError::Malformed);
        }
        let issued = |authority: &&Vec<u8>| {
            let (own, authority) = (std::slice::from_ref(own), std::slice::from_ref(*authority));
            Certified::verify(own, authority, certified.from).is_ok()
        };
        let issuer = authorities.iter().find(issued).ok_or(CertificateError::OtherAuthority)?;
        // The chain contains the cross-signed certificate for nodes that know only the previous authority.
        let chain: Vec<&[u8]> =
            [own.as_slice(), issuer, cross_signed].into_iter().filter(|der| !der.is_empty()).collect();
        self.credentials.set(&chain, Some((certified, certificate.clone())), authorities.clone());
        Ok(())
    }

    /// Trusts these authorities from now on.
    #[cfg(test)]
    pub(crate) fn trust(&self, authorities: Vec<Vec<u8>>) {
        self.credentials.now.write().authorities = authorities;
        self.credentials.generation.send_modify(|count| *count += 1);
    }

    /// Returns the address in the certificate for clients without Ed25519. Each new certificate of the node ends that
    /// certificate.
    pub(crate) fn address_for_clients(&self) -> Option<IpAddr> {
        self.credentials.now().for_clients.as_ref().map(|(address, _)| *address)
    }

    /// Sets the certificate for clients without Ed25519: its chain, and its ECDSA key (PKCS #8).
    pub(crate) fn certify_for_clients(&self, address: IpAddr, chain: Vec<Vec<u8>>, key: &[u8]) {
        let key = any_ecdsa_type(&PrivatePkcs8KeyDer::from(key).into()).ok();
        let chain = chain.into_iter().filter(|der| !der.is_empty()).map(CertificateDer::from).collect();
        self.credentials.now.write().for_clients = key.map(|key| (address, Arc::new(CertifiedKey::new(chain, key))));
    }

    /// Presents the self-signed certificate from now on, and trusts no authority.
    pub fn decertify(&self) {
        self.credentials.set(&[&self.own], None, Vec::new());
    }

    /// Returns the contents of the certificate. `None`: the node is in no cluster.
    pub fn certified(&self) -> Option<Certified> {
        self.credentials.now().certified.as_ref().map(|(certified, _)| certified.clone())
    }

    /// Returns the certificate with its authorities. `None`: the node is in no cluster.
    pub fn certificate(&self) -> Option<Certificate> {
        self.credentials.now().certified.as_ref().map(|(_, certificate)| certificate.clone())
    }

    /// Returns the number of changes of the certificate and the authorities.
    pub(crate) fn generation(&self) -> u64 {
        *self.credentials.generation.borrow()
    }

    /// Returns a receiver for the number of changes.
    fn changes(&self) -> watch::Receiver<u64> {
        self.credentials.generation.subscribe()
    }

    /// Returns the presented certificate chain.
    #[cfg(feature = "sim")]
    pub(crate) fn chain(&self) -> Vec<Vec<u8>> {
        self.credentials.now().shown.cert.iter().map(|certificate| certificate.to_vec()).collect()
    }

    /// Verifies a presented chain against the trusted authorities and the clock.
    pub(crate) fn verify(&self, shown: &[Vec<u8>]) -> Result<Certified, CertificateError> {
        Certified::verify(shown, &self.credentials.now().authorities, wall_clock())
    }

    /// Accepts a TLS connection. Returns the stream and the client's certificate chain.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<(Accepted, Vec<Vec<u8>>)> {
        stream::accept(self, stream).await
    }

    /// Connects to an address. Returns the stream and the server's certificate chain.
    #[cfg_attr(feature = "sim", allow(dead_code, reason = "simulated links have no handshake"))]
    pub(crate) async fn connect(&self, address: &str) -> io::Result<(OutgoingConnection, Vec<Vec<u8>>)> {
        timeout(CONNECT_TIMEOUT, self.shake(address)).await.map_err(|_| {
            io::Error::new(io::ErrorKind::TimedOut, format!("no connection to {address} within {CONNECT_TIMEOUT:?}"))
        })?
    }

    async fn shake(&self, address: &str) -> io::Result<(OutgoingConnection, Vec<Vec<u8>>)> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        stream::make(self, stream).await
    }

    /// Performs the TLS handshake over an existing connection. Returns the stream and the server's public key.
    ///
    /// # Errors
    ///
    /// The connection broke, or the other end is not a pontoond.
    pub async fn connect_over(&self, stream: TcpStream) -> io::Result<(OutgoingConnection, PublicKey)> {
        let (stream, shown) = stream::make(self, stream).await?;
        let key = public_key(shown.first().ok_or_else(no_key)?).map_err(io::Error::other)?;
        Ok((stream, key))
    }
}

fn no_key() -> io::Error {
    io::Error::other("the server has presented no certificate")
}

/// Returns the public key in a certificate.
pub(crate) fn public_key(certificate: &[u8]) -> Result<PublicKey, CertificateError> {
    certificate::public_key(certificate)
}

/// Bytes before the 32 bytes of an Ed25519 key in a SubjectPublicKeyInfo (RFC 8410, section 4).
const ED25519_HEAD: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// Returns the key in a SubjectPublicKeyInfo.
fn public_key_of_info(info: &[u8]) -> Option<PublicKey> {
    info.strip_prefix(&ED25519_HEAD)?.try_into().ok()
}

/// Accepts any certificate whose owner has signed the handshake: with an Ed25519 key, or as a client with an
/// [`AdminKey`].
#[derive(Debug)]
struct AnyKey(Arc<CryptoProvider>);

impl AnyKey {
    fn signed(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, shown, signature, &self.0.signature_verification_algorithms)
    }
}

/// Error for TLS 1.2, which is not offered.
fn too_old() -> rustls::Error {
    rustls::Error::PeerIncompatible(PeerIncompatible::Tls12NotOfferedOrEnabled)
}

fn malformed() -> rustls::Error {
    rustls::Error::InvalidCertificate(rustls::CertificateError::BadEncoding)
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        public_key(end_entity).map(|_| ServerCertVerified::assertion()).map_err(|_| malformed())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        certificate::client_key(end_entity).map(|_| ClientCertVerified::assertion()).map_err(|_| malformed())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519, SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}
