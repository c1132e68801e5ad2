//! Hashes of the state and of join tokens.

use std::fmt;
use std::iter::Sum;
use std::ops::{AddAssign, SubAssign};

use super::id::TokenId;

/// Hash of a set of objects: the wrapping sum of the objects' hashes, printed as 32 hexadecimal digits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateHash(pub u128);

/// Adds objects to the set.
impl AddAssign for StateHash {
    fn add_assign(&mut self, objects: Self) {
        self.0 = self.0.wrapping_add(objects.0);
    }
}

/// Removes objects from the set.
impl SubAssign for StateHash {
    fn sub_assign(&mut self, objects: Self) {
        self.0 = self.0.wrapping_sub(objects.0);
    }
}

impl Sum for StateHash {
    fn sum<I: Iterator<Item = Self>>(hashes: I) -> Self {
        Self(hashes.map(|hash| hash.0).fold(0, u128::wrapping_add))
    }
}

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// SHA-256 hash of a join token's secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenHash(pub [u8; 32]);

impl TokenHash {
    /// Returns the id of the token.
    pub fn id(self) -> TokenId {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        TokenId(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_hash_wraps_around() {
        let mut hash: StateHash = [StateHash(u128::MAX), StateHash(11)].into_iter().sum();
        assert_eq!(hash.to_string(), "0000000000000000000000000000000a");
        hash -= StateHash(11);
        assert_eq!(hash, StateHash(u128::MAX));
        hash += StateHash(3);
        assert_eq!(hash, StateHash(2));
    }

    #[test]
    fn a_token_id_is_the_start_of_the_hash() {
        let mut bytes = [0xff; 32];
        bytes[..8].copy_from_slice(&[1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(TokenHash(bytes).id(), TokenId(0x0102_0304_0506_0708));
    }
}
