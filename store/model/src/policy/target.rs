//! The target of an egress rule.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use pontoon_proto::value::trimmed;

use crate::name::shown;
use crate::rejection::{Reason, Rejection};

/// Maximum length of a name without its final dot, in bytes (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;
/// Maximum length of a name's part between two dots, in bytes (RFC 1035, section 2.3.4).
const MAX_PART: usize = 63;

/// Destinations outside a network. Names are in lower case, without a final dot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// The addresses that a container has received for this name.
    Name(String),
    /// The addresses on the internet that a container has received for any name below this name.
    Wildcard(String),
    /// An address, or a prefix without host bits.
    Prefix(IpNet),
    /// All names, and all addresses on the internet.
    Internet,
    /// The container's own host.
    Host,
}

impl FromStr for Target {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self, Rejection> {
        let text = trimmed(text);

        parse(&text.to_ascii_lowercase()).map_err(|why| {
            let hint = "use a name such as example.com or *.example.com, an address or a prefix such as 192.168.1.0/24 \
                        or [2001:db8::/32], internet or host";
            Rejection::new(Reason::InvalidSelector, format!("{} is no target: {why}", shown(text)), hint)
        })
    }
}

/// Parses a target in lower case. The error is the reason.
fn parse(text: &str) -> Result<Target, String> {
    match text {
        "internet" => Ok(Target::Internet),
        "host" => Ok(Target::Host),
        "*" => Err("a star needs a domain, so write \"internet\" for all names".to_owned()),
        _ if let Some(Ok(name)) = text.strip_prefix('.').map(parse_name) => {
            Err(format!("a name cannot begin with a dot, so write \"*.{name}\" and \"{name}\" as two rules"))
        }
        _ if let Some(prefix) = parse_prefix(text) => check_prefix(prefix).map(Target::Prefix),
        _ if let Some(parent) = text.strip_prefix("*.") => parse_name(parent).map(Target::Wildcard),
        _ if text.contains('.') => parse_name(text).map(Target::Name),
        // A single word is more often a mistyped keyword, or the name of a container.
        _ => Err(format!("a name needs a dot, so write \"{}.\" for a name without a domain", parse_name(text)?)),
    }
}

/// Parses an address or a prefix. Brackets may enclose the whole text, or only the address.
fn parse_prefix(text: &str) -> Option<IpNet> {
    let bare = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((inside, length)) if length.is_empty() || length.starts_with('/') => format!("{inside}{length}"),
        _ => text.to_owned(),
    };

    // Unlike the parser of prefixes, this one refuses leading zeros, which other programs read as octal.
    let address: IpAddr = bare.split('/').next()?.parse().ok()?;
    match bare.split_once('/') {
        Some((_, length)) => IpNet::new(address, length.parse().ok()?).ok(),
        None => Some(address.into()),
    }
}

fn check_prefix(prefix: IpNet) -> Result<IpNet, String> {
    let address = prefix.addr();
    if prefix != prefix.trunc() {
        return Err(format!("it could mean the address {address} or the prefix {}", prefix.trunc()));
    }
    if address != address.to_canonical() {
        return Err(format!("packets carry that address as {}", address.to_canonical()));
    }
    Ok(prefix)
}

/// Returns a name without its final dot.
fn parse_name(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let last_part = name.rsplit('.').next().unwrap_or_default();

    let why = match name.chars().find(|c| !is_allowed(c)) {
        Some('*') => "a star can only be the whole first part of a name".to_owned(),
        Some(wrong) if wrong.is_alphabetic() => format!("a name with {wrong:?} needs its ASCII form, with xn--"),
        Some(wrong) => format!("it is neither an address nor a prefix, and a name cannot have {wrong:?}"),
        None if name.len() > MAX_NAME => format!("the name has more than {MAX_NAME} bytes"),
        None if name.split('.').any(|part| part.is_empty() || part.len() > MAX_PART) => {
            format!("each part of a name needs 1 to {MAX_PART} bytes")
        }
        None if !last_part.contains(char::is_alphabetic) => "the address is malformed".to_owned(),
        None => return Ok(name.to_owned()),
    };
    Err(why)
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) if name.contains('.') => f.write_str(name),
            Self::Name(word) => write!(f, "{word}."),
            Self::Wildcard(parent) => write!(f, "*.{parent}"),
            Self::Prefix(prefix) => {
                let is_address = prefix.prefix_len() == prefix.max_prefix_len();
                let bare = if is_address { prefix.addr().to_string() } else { prefix.to_string() };
                if prefix.addr().is_ipv6() { write!(f, "[{bare}]") } else { f.write_str(&bare) }
            }
            Self::Internet => f.write_str("internet"),
            Self::Host => f.write_str("host"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_has_one_stored_form() {
        for (written, stored) in [
            (" Pay.Example.COM. ", "pay.example.com"),
            ("*.lan", "*.lan"),
            ("host.", "host."),
            ("Host", "host"),
            ("Internet", "internet"),
            ("192.168.1.20/32", "192.168.1.20"),
            ("2001:DB8::1", "[2001:db8::1]"),
            ("[2001:db8::]/32", "[2001:db8::/32]"),
        ] {
            let target: Target = written.parse().unwrap();
            assert_eq!(target.to_string(), stored);
            assert_eq!(stored.parse::<Target>().unwrap(), target);
        }
    }

    #[test]
    fn a_doubtful_target_is_refused_with_its_reason() {
        for (written, reason) in [
            ("", "each part"),
            ("*", "write \"internet\""),
            (".example.com", "write \"*.example.com\" and \"example.com\""),
            ("*example.com", "a star"),
            ("intenet", "needs a dot"),
            ("https://example.com", "cannot have ':'"),
            ("bücher.example", "ASCII form"),
            ("192.168.1.20/24", "could mean"),
            ("192.168.1.1-20", "malformed"),
            ("010.0.0.0/8", "neither an address"),
            ("[10.0.0.1]0", "neither an address"),
            ("[::ffff:10.0.0.1]", "as 10.0.0.1"),
        ] {
            let refusal = written.parse::<Target>().unwrap_err().to_string();
            assert!(refusal.contains(reason), "{written}: {refusal}");
        }
    }
}
