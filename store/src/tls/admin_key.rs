//! ECDSA keys of remote admins. The TLS library of Python's grpcio cannot sign with Ed25519.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::{AuthorityError, PublicKey};

/// Key pair of an admin, on the curve P-256.
#[derive(Debug)]
pub struct AdminKey(pub(crate) KeyPair);

impl AdminKey {
    /// Creates a key pair.
    ///
    /// # Errors
    ///
    /// The system returns no random numbers.
    pub fn generate() -> Result<Self, AuthorityError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Returns the bytes that stand for the public key in the state.
    pub fn digest(&self) -> PublicKey {
        digest(&self.0.subject_public_key_info())
    }

    /// Returns the private key (PKCS #8).
    pub fn pkcs8(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.0.serialize_der())
    }
}

/// Returns the SHA-256 of a `SubjectPublicKeyInfo`. Nobody can choose a key whose digest is another's Ed25519 key.
pub(super) fn digest(info: &[u8]) -> PublicKey {
    Sha256::digest(info).into()
}
