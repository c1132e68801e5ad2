//! Certificate authority of a cluster, which issues the nodes' certificates.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm,
};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::PrivatePkcs8KeyDer;
use sha2::{Digest, Sha256};
use thiserror::Error;
use time::OffsetDateTime;
use zeroize::Zeroizing;

use super::PublicKey;
use crate::model::id::{ClusterId, NodeId};
use crate::model::time::Timestamp;

/// Validity of a node's certificate.
pub(super) const LIFE: Duration = Duration::from_secs(90 * 24 * 3_600);
/// Time by which certificates are backdated, so that a host whose clock is behind can join (docker/for-linux#400). A
/// day also covers a clock that is set to a wrong time zone.
pub(super) const BACKDATE: Duration = Duration::from_secs(24 * 3_600);

/// Length of a cluster key, in bytes.
const KEY: usize = 32;

/// Key that encrypts the authority's private key (ChaCha20-Poly1305, RFC 8439). The key is wiped from memory after use,
/// and its `Debug` output hides the bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey(Zeroizing<[u8; KEY]>);

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey")
    }
}

impl ClusterKey {
    /// Creates a key from random bytes.
    pub fn new(bytes: [u8; KEY]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Generates a new key.
    ///
    /// # Errors
    ///
    /// The system gave no random numbers.
    pub fn random() -> Result<Self, AuthorityError> {
        let mut key = Self::new([0; KEY]);
        SystemRandom::new().fill(&mut *key.0).map_err(|_| AuthorityError::NoRandom)?;
        Ok(key)
    }

    /// Returns the bytes of the key, for the disk and for members.
    pub fn bytes(&self) -> &[u8; KEY] {
        &self.0
    }

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &*self.0);
        LessSafeKey::new(key.expect("a key of this cipher has 32 bytes"))
    }
}

/// Cluster key held in memory while a daemon runs. Clones share the key.
#[derive(Debug, Clone, Default)]
pub struct HeldKey(Arc<RwLock<Option<ClusterKey>>>);

impl From<Option<ClusterKey>> for HeldKey {
    fn from(key: Option<ClusterKey>) -> Self {
        Self(Arc::new(RwLock::new(key)))
    }
}

impl HeldKey {
    /// Returns the key, if this node knows the key.
    pub fn get(&self) -> Option<ClusterKey> {
        self.0.read().clone()
    }

    /// Replaces or removes the key.
    pub fn set(&self, key: Option<ClusterKey>) {
        *self.0.write() = key;
    }
}

/// Returns the DNS name in the certificate of every node of a cluster, for clients that require a name. The domain
/// `.internal` is reserved for private use.
pub fn server_name(cluster: ClusterId) -> String {
    format!("{cluster}.pontoon.internal")
}

/// Error of an authority or its key.
#[derive(Debug, Error)]
pub enum AuthorityError {
    /// The system gave no random numbers.
    #[error("the system returned no random numbers")]
    NoRandom,
    /// The private key was encrypted with another cluster key.
    #[error("cannot decrypt the key of the cluster's authority: the key was encrypted with another key")]
    OtherKey,
    /// The certificate cannot be created.
    #[error("cannot create a certificate")]
    Certificate(#[from] rcgen::Error),
}

/// Certificate authority of a cluster. The `Debug` output hides the private key.
pub struct Authority {
    cluster: ClusterId,
    certificate: Vec<u8>,
    key: KeyPair,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a new authority.
    ///
    /// # Errors
    ///
    /// The system gave no random numbers.
    pub fn found(cluster: ClusterId) -> Result<Self, AuthorityError> {
        Self::with_key(cluster, KeyPair::generate_for(&PKCS_ED25519)?)
    }

    /// Creates an authority from an existing key (Ed25519, PKCS #8).
    ///
    /// # Errors
    ///
    /// The document is not an Ed25519 key in PKCS #8 format.
    pub fn of_pkcs8(cluster: ClusterId, document: &[u8]) -> Result<Self, AuthorityError> {
        Self::with_key(cluster, key_pair(document)?)
    }

    fn with_key(cluster: ClusterId, key: KeyPair) -> Result<Self, AuthorityError> {
        let certificate = of_authority(cluster, key.public_key_raw(), 0).self_signed(&key)?.der().to_vec();
        Ok(Self { cluster, certificate, key })
    }

    /// Cross-signs the certificate of the next authority (DER). Nodes that trust only this authority then accept the
    /// certificates that the next authority issues.
    ///
    /// # Errors
    ///
    /// The certificate cannot be encoded or signed.
    pub fn cross(&self, next: &Self) -> Result<Vec<u8>, AuthorityError> {
        let key = next.key.public_key_raw();
        let subject: &PublicKey = key.try_into().map_err(|_| AuthorityError::OtherKey)?;
        Ok(of_authority(self.cluster, key, 1).signed_by(&Subject(subject), &self.issuer())?.der().to_vec())
    }

    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        let mut params = CertificateParams::default();
        params.distinguished_name = name(self.cluster);
        Issuer::new(params, &self.key)
    }

    /// Returns the authority's certificate (DER). The certificate does not expire; an admin can replace the authority.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Issues a certificate (DER) for a node's key. The certificate is valid from a day before now until 90 days after
    /// now.
    ///
    /// # Errors
    ///
    /// The certificate cannot be encoded or signed.
    pub fn issue(&self, node: NodeId, key: &PublicKey, now: Timestamp) -> Result<Vec<u8>, AuthorityError> {
        let mut params = self.leaf("node", &node.to_string(), key, now)?;
        params.not_after = at(now + LIFE);
        // The `pontoon` of a remote admin requires a DNS name, and ignores the URI.
        params.subject_alt_names.push(SanType::DnsName(Ia5String::try_from(server_name(self.cluster))?));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params.signed_by(&Subject(key), &self.issuer())?.der().to_vec())
    }

    /// Issues a certificate (DER) for an admin's key. The certificate is valid from a day before now until `until`.
    ///
    /// # Errors
    ///
    /// The name contains a character that a certificate cannot contain.
    pub fn issue_to_admin(
        &self,
        name: &str,
        key: &PublicKey,
        now: Timestamp,
        until: Timestamp,
    ) -> Result<Vec<u8>, AuthorityError> {
        self.issue_to_admins_key(name, (key, &Subject(key)), now, until)
    }

    /// Issues an admin's certificate for a key of any kind. `id` stands for the key in the state.
    pub(crate) fn issue_to_admins_key(
        &self,
        name: &str,
        (id, key): (&PublicKey, &impl PublicKeyData),
        now: Timestamp,
        until: Timestamp,
    ) -> Result<Vec<u8>, AuthorityError> {
        let mut params = self.leaf("admin", name, id, now)?;
        params.not_after = at(until);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params.signed_by(key, &self.issuer())?.der().to_vec())
    }

    /// Issues a server certificate with a new ECDSA key, for clients without Ed25519. Returns the certificate and the key
    /// (PKCS #8). The certificate names no node, so no member accepts it.
    pub(crate) fn issue_for_clients(
        &self,
        address: IpAddr,
        now: Timestamp,
    ) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new([server_name(self.cluster), address.to_string()])?;
        (params.not_before, params.not_after) = (at(now - BACKDATE), at(now + LIFE));
        params.serial_number = Some(serial(key.public_key_raw(), now.0));
        params.distinguished_name.push(DnType::CommonName, "admin API");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        Ok((params.signed_by(&key, &self.issuer())?.der().to_vec(), Zeroizing::new(key.serialize_der())))
    }

    /// Returns the parameters common to node and admin certificates.
    fn leaf(&self, kind: &str, id: &str, key: &PublicKey, now: Timestamp) -> Result<CertificateParams, AuthorityError> {
        // A URI has only ASCII. The key identifies an admin, not the name.
        let uri = format!(
            "{}{}/{kind}/{}",
            super::certificate::SCHEME,
            self.cluster,
            id.replace(|c: char| !c.is_ascii(), "_")
        );
        let mut subject = DistinguishedName::new();
        subject.push(DnType::OrganizationName, self.cluster.to_string());
        subject.push(DnType::CommonName, format!("{kind} {id}"));
        let mut params = CertificateParams::default();
        params.not_before = at(now - BACKDATE);
        params.serial_number = Some(serial(key, now.0));
        params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(uri)?)];
        params.distinguished_name = subject;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        Ok(params)
    }

    /// Encrypts the authority's private key. The nonce is derived from the plain text, so that different texts have
    /// different nonces.
    pub fn seal(&self, key: &ClusterKey) -> Vec<u8> {
        let plain = Zeroizing::new(self.key.serialize_der());
        let digest = Sha256::new().chain_update(key.bytes()).chain_update(&*plain).finalize();
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&digest[..NONCE_LEN]);
        let mut sealed = plain.to_vec();
        let about = Aad::from(self.cluster.0.to_be_bytes());
        let done = key.cipher().seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), about, &mut sealed);
        done.expect("a key of some dozen bytes is no longer than the cipher takes");
        [nonce.as_slice(), &sealed].concat()
    }

    /// Decrypts the private key of a cluster's authority.
    ///
    /// # Errors
    ///
    /// The private key was encrypted with another cluster key, or was changed since.
    pub fn open(cluster: ClusterId, sealed: &[u8], key: &ClusterKey) -> Result<Self, AuthorityError> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE_LEN>().ok_or(AuthorityError::OtherKey)?;
        let mut sealed = Zeroizing::new(sealed.to_vec());
        let about = Aad::from(cluster.0.to_be_bytes());
        let opened = key.cipher().open_in_place(Nonce::assume_unique_for_key(*nonce), about, &mut sealed);
        let plain = opened.map_err(|_| AuthorityError::OtherKey)?;
        Self::of_pkcs8(cluster, plain)
    }
}

/// Reads a key pair from a PKCS #8 document.
fn key_pair(document: &[u8]) -> Result<KeyPair, rcgen::Error> {
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(document), &PKCS_ED25519)
}

/// Creates the self-signed certificate (DER) that a daemon outside a cluster presents. The certificate proves only the
/// possession of the key.
pub(super) fn own(key: &KeyPair) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "pontoond in no cluster");
    params.serial_number = Some(serial(key.public_key_raw(), 0));
    Ok(params.self_signed(key)?.der().to_vec())
}

/// Returns the certificate parameters of an authority with this key.
fn of_authority(cluster: ClusterId, key: &[u8], number: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(cluster);
    // A chain has at most this authority and the next authority.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.serial_number = Some(serial(key, number));
    params
}

fn name(cluster: ClusterId) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, cluster.to_string());
    name.push(DnType::CommonName, "authority");
    name
}

/// Returns a serial number of 16 bytes, unique in the cluster (RFC 5280, section 4.1.2.2).
fn serial(key: &[u8], number: u64) -> SerialNumber {
    let digest = Sha256::new().chain_update(key).chain_update(number.to_be_bytes()).finalize();
    let mut serial = [0; 16];
    serial.copy_from_slice(&digest[..16]);
    // Makes the number positive, and always 16 bytes long.
    serial[0] = serial[0] & 0x7f | 0x40;
    SerialNumber::from(serial.to_vec())
}

/// Returns a certificate's time, in whole seconds.
fn at(time: Timestamp) -> OffsetDateTime {
    let seconds = i64::try_from(time.0 / 1_000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Public key of a certificate's subject.
struct Subject<'a>(&'a PublicKey);

impl PublicKeyData for Subject<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}
