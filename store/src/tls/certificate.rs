//! Parsing and verification of certificates.

use rustls::pki_types::{CertificateDer, UnixTime};
use std::time::Duration;
use thiserror::Error;
use webpki::ring::ED25519;
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_EC_P256;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{PublicKey, admin_key, public_key_of_info};
use crate::model::id::{ClusterId, NodeId};
use crate::model::time::Timestamp;

/// Prefix of a node's URI in its certificate. The cluster id, `/node/` and the node id follow.
pub(super) const SCHEME: &str = "pontoon://";

/// Contents of a node's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certified {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Node id.
    pub node: NodeId,
    /// Public key of the node.
    pub key: PublicKey,
    /// Start of the validity.
    pub from: Timestamp,
    /// End of the validity.
    pub until: Timestamp,
}

/// Reason not to trust a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CertificateError {
    /// The certificate is malformed, or has no Ed25519 key.
    #[error("the certificate is malformed")]
    Malformed,
    /// The certificate names no node. Daemons outside a cluster present such self-signed certificates.
    #[error("the certificate belongs to a daemon that is in no cluster")]
    NoNode,
    /// No trusted authority has issued the certificate.
    #[error("no authority of this cluster has issued the certificate")]
    OtherAuthority,
    /// The certificate is not valid yet.
    #[error("the certificate is not valid before {from}")]
    NotYet {
        /// Start of the validity.
        from: Timestamp,
    },
    /// The certificate has expired.
    #[error("the certificate expired at {until}")]
    Ended {
        /// End of the validity.
        until: Timestamp,
    },
}

impl Certified {
    /// Reads a certificate without checking the issuer.
    ///
    /// # Errors
    ///
    /// The certificate is malformed or names no node.
    pub fn read(certificate: &[u8]) -> Result<Self, CertificateError> {
        let parsed = parse(certificate)?;
        let names = parsed.subject_alternative_name().ok().flatten().ok_or(CertificateError::NoNode)?;
        let ids = names.value.general_names.iter().find_map(|name| match name {
            GeneralName::URI(uri) => ids(uri),
            _ => None,
        });
        let (cluster, node) = ids.ok_or(CertificateError::NoNode)?;
        let time = |seconds: i64| Timestamp(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000));
        let (from, until) = (parsed.validity().not_before.timestamp(), parsed.validity().not_after.timestamp());
        Ok(Self { cluster, node, key: key_of(&parsed)?, from: time(from), until: time(until) })
    }

    /// Verifies a chain, leaf first. The issuer must be a trusted authority, or an authority that a trusted authority
    /// has cross-signed in the chain.
    ///
    /// # Errors
    ///
    /// The issuer is not trusted, the certificate is not valid at this time, or names no node.
    pub fn verify(shown: &[Vec<u8>], authorities: &[Vec<u8>], now: Timestamp) -> Result<Self, CertificateError> {
        let (certificate, issuers) = shown.split_first().ok_or(CertificateError::Malformed)?;
        let certified = Self::read(certificate)?;
        // Verify the issuer at a time within the validity, and check the real time last. A clock error is then reported
        // only for a trusted issuer.
        let valid = now.max(certified.from).min(certified.until);
        let time = UnixTime::since_unix_epoch(Duration::from_secs(valid.0 / 1_000));
        let der = CertificateDer::from(certificate.as_slice());
        // A node presents at most two issuers. More would only cost time.
        let between: Vec<_> = issuers.iter().take(2).map(|issuer| CertificateDer::from(issuer.as_slice())).collect();
        let end = EndEntityCert::try_from(&der).map_err(|_| CertificateError::Malformed)?;
        let issued = authorities.iter().any(|authority| {
            let authority = CertificateDer::from(authority.as_slice());
            let Ok(anchor) = anchor_from_trusted_cert(&authority) else { return false };
            end.verify_for_usage(&[ED25519], &[anchor], &between, time, KeyUsage::client_auth(), None, None).is_ok()
        });
        if !issued {
            return Err(CertificateError::OtherAuthority);
        }
        certified.check_time(now)?;
        Ok(certified)
    }

    /// Checks the validity at a time.
    ///
    /// # Errors
    ///
    /// The certificate is not valid yet, or has expired.
    pub fn check_time(&self, now: Timestamp) -> Result<(), CertificateError> {
        if now < self.from {
            return Err(CertificateError::NotYet { from: self.from });
        }
        if now > self.until {
            return Err(CertificateError::Ended { until: self.until });
        }
        Ok(())
    }
}

/// Returns the Ed25519 public key in a certificate.
pub(super) fn public_key(certificate: &[u8]) -> Result<PublicKey, CertificateError> {
    key_of(&parse(certificate)?)
}

/// Returns the Ed25519 public key in a client's certificate, or the digest of a key on the curve P-256.
pub(super) fn client_key(certificate: &[u8]) -> Result<PublicKey, CertificateError> {
    let parsed = parse(certificate)?;
    let info = parsed.public_key();
    let curve = info.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    if curve == Some(OID_EC_P256) { Ok(admin_key::digest(info.raw)) } else { key_of(&parsed) }
}

fn parse(certificate: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    X509Certificate::from_der(certificate).map(|(_, parsed)| parsed).map_err(|_| CertificateError::Malformed)
}

fn key_of(parsed: &X509Certificate<'_>) -> Result<PublicKey, CertificateError> {
    public_key_of_info(parsed.public_key().raw).ok_or(CertificateError::Malformed)
}

/// Reads the cluster id and the node id from a node's URI.
fn ids(uri: &str) -> Option<(ClusterId, NodeId)> {
    let (cluster, node) = uri.strip_prefix(SCHEME)?.split_once("/node/")?;
    Some((cluster.parse().ok()?, NodeId(node.parse().ok()?)))
}
