//! Keys of the objects on disk: a tag for the kind, then the fields of the key.

use std::net::IpAddr;

use ipnet::IpNet;

use super::error::CodecError;
use super::field::Field;
use crate::state::ObjectKey;

/// Tags of the objects that are not in the list of kinds.
pub(crate) const CLUSTER: u8 = 1;
pub(crate) const ANSWER: u8 = 6;
pub(crate) const SEALED_KEY: u8 = 10;

/// Size of the longest key: a tag, a network's id and an IPv6 address.
const MAX_KEY_BYTES: usize = 1 + 8 + 16;
/// Maximum number of a malformed key's bytes in an error.
const MAX_REPORTED_BYTES: usize = 32;

/// A field of a key. The bytes sort as the values do. An address or a prefix must be the last field.
pub(crate) trait Part {
    /// Appends the field to a key.
    fn write(&self, key: &mut Vec<u8>);

    /// Takes the field from the start of `rest`. Returns `None` if the bytes are malformed.
    fn read(rest: &mut &[u8]) -> Option<Self>
    where
        Self: Sized;
}

impl<T: Field<u64>> Part for T {
    fn write(&self, key: &mut Vec<u8>) {
        key.extend(self.encode().to_be_bytes());
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        Self::decode(u64::from_be_bytes(rest.split_off(..8)?.try_into().ok()?)).ok()
    }
}

impl Part for IpAddr {
    fn write(&self, key: &mut Vec<u8>) {
        match self {
            Self::V4(address) => key.extend(address.octets()),
            Self::V6(address) => key.extend(address.octets()),
        }
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        let bytes = std::mem::take(rest);
        match <[u8; 4]>::try_from(bytes) {
            Ok(octets) => Some(Self::from(octets)),
            Err(_) => <[u8; 16]>::try_from(bytes).ok().map(Self::from),
        }
    }
}

impl Part for IpNet {
    fn write(&self, key: &mut Vec<u8>) {
        key.push(self.prefix_len());
        self.addr().write(key);
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        let prefix = *rest.split_off_first()?;
        Self::new(IpAddr::read(rest)?, prefix).ok()
    }
}

/// Returns the key with this tag and these fields.
pub(crate) fn encode(tag: u8, parts: &[&dyn Part]) -> Vec<u8> {
    let mut key = Vec::with_capacity(MAX_KEY_BYTES);
    key.push(tag);
    for part in parts {
        part.write(&mut key);
    }
    key
}

impl ObjectKey {
    /// Decodes the key under which an object is stored on disk.
    ///
    /// # Errors
    ///
    /// The key was not made by [`ObjectKey::key`].
    pub fn from_key(key: &[u8]) -> Result<Self, CodecError> {
        let mut rest = key;
        let decoded = rest.split_off_first().and_then(|tag| Self::of_parts(*tag, &mut rest));

        match decoded {
            Some(decoded) if rest.is_empty() => Ok(decoded),
            _ => Err(CodecError::Key { key: key.iter().take(MAX_REPORTED_BYTES).copied().collect() }),
        }
    }
}
