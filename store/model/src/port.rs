//! Ports of TCP and UDP, as users write them.

mod mapping;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use pontoon_proto::value::keyword;

pub use self::mapping::{HostAddresses, PortMapping};
use crate::codec::error::Invalid;
use crate::codec::field::field;
use crate::name::shown;
use crate::rejection::{Reason, Rejection};

/// Transport protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// A port with its protocol, such as `443/tcp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// Number, from 1.
    pub number: u16,
    /// Protocol.
    pub protocol: Protocol,
}

field!(BTreeSet<Port> as Vec<String>, Invalid, |ports| ports.iter().map(Port::encode).collect(), |ports| {
    ports.into_iter().map(Port::decode).collect()
});

impl Port {
    /// Parses `PORT[:TARGET][/tcp|/udp]`. Returns the port and the target.
    ///
    /// # Errors
    /// When the text has another form.
    pub fn with_target(text: &str) -> Result<(Self, u16), Rejection> {
        let hint = "use PORT[:TARGET][/tcp|/udp] with numbers from 1 to 65535, such as 443:8443/tcp, without an \
                    address or a range";
        parse(text).ok_or_else(|| refusal(text, hint))
    }
}

/// Parses `PORT[:TARGET][/tcp|/udp]` into the port and the target.
fn parse(text: &str) -> Option<(Port, u16)> {
    let text = keyword(text);
    let (numbers, protocol) = split_protocol(&text)?;
    let (port, target) = numbers.split_once(':').unwrap_or((numbers, numbers));

    let parse_number = |digits: &str| digits.parse().ok().filter(|number| *number != 0);
    Some((Port { number: parse_number(port)?, protocol }, parse_number(target)?))
}

/// Splits the protocol off the end of a text. The default is TCP.
fn split_protocol(text: &str) -> Option<(&str, Protocol)> {
    match text.split_once('/').unwrap_or((text, "tcp")) {
        (numbers, "tcp") => Some((numbers, Protocol::Tcp)),
        (numbers, "udp") => Some((numbers, Protocol::Udp)),
        _ => None,
    }
}

fn refusal(text: &str, hint: &str) -> Rejection {
    Rejection::new(Reason::InvalidPort, format!("{} is no port", shown(text)), hint)
}

impl FromStr for Port {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self, Rejection> {
        match parse(text) {
            Some((port, _)) if !text.contains(':') => Ok(port),
            _ => Err(refusal(text, "use PORT[/tcp|/udp] with a number from 1 to 65535, such as 9100/tcp")),
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Tcp { "tcp" } else { "udp" })
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}
