//! The ports and protocols of a rule.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use pontoon_proto::value::{keyword, trimmed};

use crate::name::shown;
use crate::port::{Port, Protocol};
use crate::rejection::{Reason, Rejection};

/// Ports or a protocol that a rule allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Traffic {
    /// Every protocol of IP.
    All,
    /// The ports from the first to the last number.
    Ports(Protocol, u16, u16),
    /// Ping.
    Icmp,
    /// VRRP.
    Vrrp,
}

impl Traffic {
    /// Maximum number of ports and ranges in a rule.
    pub const MAX_IN_RULE: usize = 64;

    /// Parses ports between commas. Sorts the ports.
    ///
    /// # Errors
    /// When a port is malformed, or the ports are too many.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, Rejection> {
        let ports = text.split(',').map(str::parse).collect::<Result<BTreeSet<Self>, _>>()?;
        if ports.len() > Self::MAX_IN_RULE {
            let hint = format!("use {} at most, or a range such as 8000-8100", Self::MAX_IN_RULE);
            return Err(Rejection::new(Reason::InvalidPort, format!("the rule has {} ports", ports.len()), hint));
        }
        Ok(ports.into_iter().collect())
    }

    /// Returns whether this traffic includes all of the other traffic.
    pub fn covers(self, other: Self) -> bool {
        match (self, other) {
            (Self::Ports(protocol, first, last), Self::Ports(other_protocol, other_first, other_last)) => {
                protocol == other_protocol && first <= other_first && other_last <= last
            }
            _ => self == Self::All || self == other,
        }
    }
}

impl From<Port> for Traffic {
    fn from(Port { number, protocol }: Port) -> Self {
        Self::Ports(protocol, number, number)
    }
}

/// Parses `PORT[-PORT][/tcp|/udp]`.
fn parse_range(text: &str) -> Option<Traffic> {
    let Some((first, last)) = text.split_once('-') else {
        return text.parse::<Port>().ok().map(Traffic::from);
    };

    let first: u16 = trimmed(first).parse().ok()?;
    let Port { number: last, protocol } = last.parse().ok()?;
    (1..=last).contains(&first).then_some(Traffic::Ports(protocol, first, last))
}

impl FromStr for Traffic {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self, Rejection> {
        match keyword(text).as_str() {
            "all" | "any" | "*" => Ok(Self::All),
            "icmp" | "ping" => Ok(Self::Icmp),
            "vrrp" => Ok(Self::Vrrp),
            other => parse_range(other).ok_or_else(|| {
                let hint = "use PORT[-PORT][/tcp|/udp] with numbers from 1 to 65535, or icmp, vrrp or all";
                Rejection::new(Reason::InvalidPort, format!("{} is no port", shown(trimmed(text))), hint)
            }),
        }
    }
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Ports(protocol, first, last) if first == last => write!(f, "{first}/{protocol}"),
            Self::Ports(protocol, first, last) => write!(f, "{first}-{last}/{protocol}"),
            Self::Icmp => f.write_str("icmp"),
            Self::Vrrp => f.write_str("vrrp"),
        }
    }
}
