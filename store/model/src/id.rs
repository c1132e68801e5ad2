//! Ids and small values with checked types.

use std::convert::Infallible;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::str::FromStr;

use thiserror::Error;

use super::codec::field::field;
use super::log_index::LogIndex;

macro_rules! index_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the value that the entry at `index` assigns.
            pub fn at(index: LogIndex) -> Self {
                Self(index.0)
            }

            /// Returns the index of the entry that assigned the value.
            pub fn index(self) -> LogIndex {
                LogIndex(self.0)
            }
        }

        field!($name as u64, Infallible, |id| id.0, |number| Ok(Self(number)));

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

index_id! {
    /// Id of a node: the log index of the admission, never reused.
    NodeId
}
index_id! {
    /// Id of a member in the Raft membership. A member that lost its log could vote twice in a term. A wiped node is
    /// therefore admitted again under a new id.
    RaftId
}
index_id! {
    /// Id of a network: the log index of the creation, or a number that a node has drawn.
    NetworkId
}
index_id! {
    /// Id of an endpoint: the log index of the creation, or a number that its node has drawn.
    EndpointId
}

impl EndpointId {
    /// Ids that nodes draw at random. No log grows that long. In base 62, these ids have eight digits and begin with one
    /// of G to Z, so they fit into the name of an interface, and never look like a hexadecimal index.
    pub const DRAWN: Range<u64> = 16 * 62_u64.pow(7)..36 * 62_u64.pow(7);

    /// Returns the id for a random number.
    pub fn drawn(random: u64) -> Self {
        Self(Self::DRAWN.start + random % (Self::DRAWN.end - Self::DRAWN.start))
    }
}

index_id! {
    /// Id of an admin: the log index of the creation.
    AdminId
}

index_id! {
    /// Id of a service: the log index of the creation, or a number that a node has drawn.
    ServiceId
}
index_id! {
    /// Id of a rule: the log index of the creation.
    RuleId
}
index_id! {
    /// Id of a movable address: the log index of the creation.
    MovableId
}
index_id! {
    /// Epoch of an endpoint or a lease: the log index at which the current use began. A later use has a greater epoch.
    Epoch
}

impl NetworkId {
    /// Returns the id for a random number, from the range of [`EndpointId::DRAWN`].
    pub fn drawn(random: u64) -> Self {
        Self(EndpointId::drawn(random).0)
    }
}

impl ServiceId {
    /// Returns the id for a random number, from the range of [`EndpointId::DRAWN`].
    pub fn drawn(random: u64) -> Self {
        Self(EndpointId::drawn(random).0)
    }

    /// Returns whether the id is no log index.
    pub fn is_drawn(self) -> bool {
        EndpointId::DRAWN.contains(&self.0)
    }
}

/// Raft id of the node that founds a cluster. Every later Raft id is the log index of the entry that assigns the id,
/// and is greater because this entry follows the founding entry.
pub const FOUNDER: RaftId = RaftId(1);

/// Id of a join token: the first 8 bytes of the secret's hash, printed as 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub u64);

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TokenId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let digits = text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| digits);
        // A longer text may be a secret token: quote only the start.
        let shown = || {
            if text.len() > 16 { format!("{}…", text.chars().take(4).collect::<String>()) } else { text.to_owned() }
        };
        number.map(Self).ok_or_else(|| ParseError::new(&shown(), "token id", "16 hexadecimal digits"))
    }
}

/// A text that cannot be parsed as the expected type.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{text:?} is not a {what}: {expected}")]
pub struct ParseError {
    /// The text.
    pub text: String,
    /// Expected type.
    pub what: &'static str,
    /// Expected format.
    pub expected: &'static str,
}

impl ParseError {
    pub(crate) fn new(text: &str, what: &'static str, expected: &'static str) -> Self {
        let text = text.chars().take(80).collect();
        Self { text, what, expected }
    }
}

/// Id of a cluster: 128 random bits, printed as 32 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError::new(text, "cluster id", "32 hexadecimal digits");
        if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(wrong());
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| wrong())
    }
}

/// VXLAN network identifier (RFC 7348, section 5: 24 bits), never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vni(u32);

impl Vni {
    /// Largest VNI.
    pub const MAX: u32 = (1 << 24) - 1;
    /// First VNI for automatic allocation. Docker Swarm uses the same UDP port, and allocates VNIs from 4096.
    pub const FIRST_FREE: u32 = 65_536;

    /// Creates a VNI. Returns `None` outside the range.
    pub fn new(number: u32) -> Option<Self> {
        (1..=Self::MAX).contains(&number).then_some(Self(number))
    }

    /// Returns the number.
    pub fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Vni {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A unicast MAC address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac([u8; 6]);

impl Mac {
    /// First byte of a random MAC.
    const DRAWN_PREFIX: u8 = 0x12;

    /// Creates a unicast address. Returns `None` for a group address or all zeros.
    pub fn new(bytes: [u8; 6]) -> Option<Self> {
        (bytes[0] & 1 == 0 && bytes != [0; 6]).then_some(Self(bytes))
    }

    /// Returns the MAC for an IPv4 address: 02:42 and the four bytes of the address, as in Docker.
    pub fn of_ipv4(address: Ipv4Addr) -> Self {
        let [a, b, c, d] = address.octets();
        Self([0x02, 0x42, a, b, c, d])
    }

    /// Returns the usual MAC of an endpoint: 02:42, and the last four bytes of its first address. A network with IPv4 has
    /// its IPv4 subnet first.
    pub fn usual(addresses: &[IpAddr]) -> Self {
        let [.., a, b, c, d] = addresses.first().map_or([0; 16], |address| match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        });
        Self::of_ipv4([a, b, c, d].into())
    }

    /// Returns the MAC for a random number. No usual MAC and no device of Pontoon has its first byte.
    pub fn drawn(random: u64) -> Self {
        let [.., a, b, c, d, e] = random.to_be_bytes();
        Self([Self::DRAWN_PREFIX, a, b, c, d, e])
    }

    /// Returns whether [`Self::drawn`] can return this MAC.
    pub fn may_be_drawn(self) -> bool {
        self.0[0] == Self::DRAWN_PREFIX
    }

    /// Returns the bytes.
    pub fn bytes(self) -> [u8; 6] {
        self.0
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl FromStr for Mac {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError::new(text, "MAC address", "six bytes of one station, such as 02:42:0a:00:00:02");
        let mut bytes = [0; 6];
        let mut parts = text.split(':');
        for byte in &mut bytes {
            let part = parts.next().filter(|p| p.len() == 2).ok_or_else(wrong)?;
            *byte = u8::from_str_radix(part, 16).map_err(|_| wrong())?;
        }
        if parts.next().is_some() {
            return Err(wrong());
        }
        Self::new(bytes).ok_or_else(wrong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// G0000000 and Zzzzzzzz in base 62.
    const FIRST: u64 = 56_345_833_699_328;
    const LAST: u64 = 126_778_125_823_487;

    #[test]
    fn a_drawn_id_has_eight_digits_and_begins_with_g_to_z() {
        let ids = [0, LAST - FIRST, LAST - FIRST + 1].map(|random| EndpointId::drawn(random).0);

        assert_eq!(ids, [FIRST, LAST, FIRST]);
        assert_eq!([FIRST - 1, FIRST, LAST, LAST + 1].map(|id| ServiceId(id).is_drawn()), [false, true, true, false]);
    }

    #[test]
    fn a_usual_mac_does_not_look_drawn() {
        assert!(Mac::drawn(u64::MAX).may_be_drawn());
        assert!(!Mac::of_ipv4(Ipv4Addr::new(10, 0, 0, 2)).may_be_drawn());
    }
}
