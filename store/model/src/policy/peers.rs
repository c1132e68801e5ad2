//! The clients or the servers of a rule.

use std::fmt;

use pontoon_proto::value::keyword;

use crate::codec::error::Invalid;
use crate::codec::field::field;
use crate::rejection::{Reason, Rejection};
use crate::selector::Selector;

/// The clients or the servers of a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Peers {
    /// All containers of the network.
    Any,
    /// The processes of the hosts on the network.
    Host,
    /// Clients that enter the network through a host.
    Outside,
    /// The containers of a selector with at least one term.
    Selected(Selector),
}

field!(
    Peers as Vec<String>,
    Invalid,
    |peers| match peers {
        Self::Selected(selector) => selector.encode(),
        word => vec![word.to_string()],
    },
    |terms| Self::parse(&terms).map_err(|_| Invalid::new(terms.join(" "), "a selector such as name=web"))
);

impl Peers {
    /// Parses the terms of a selector, or one of the words `any`, `host` and `outside`.
    ///
    /// # Errors
    /// When a term is malformed, a word stands beside other terms, or there is no term.
    pub fn parse(terms: &[String]) -> Result<Self, Rejection> {
        let word = |term: &String| match keyword(term).as_str() {
            "any" | "*" => Some(Self::Any),
            "host" => Some(Self::Host),
            "outside" => Some(Self::Outside),
            _ => None,
        };
        let refuse = |message: String, hint: &str| Err(Rejection::new(Reason::InvalidSelector, message, hint));
        let is_address =
            |term: &&String| pontoon_proto::value::address(term.split('/').next().unwrap_or(term)).is_some();
        let hint = "use name=NAME, alias=ALIAS, label=KEY[=VALUE], any, host or outside";
        match (terms.iter().find_map(word), terms.len()) {
            (_, 0) => refuse("the selector is empty".to_owned(), hint),
            _ if let Some(term) = terms.iter().find(is_address) => {
                refuse(format!("a rule cannot select the address {}", crate::name::shown(term)), hint)
            }
            (Some(word), 1) => Ok(word),
            (Some(word), _) => refuse(format!("{word} cannot stand beside other terms"), "make two rules"),
            (None, _) => Selector::parse(terms).map(Self::Selected),
        }
    }

    /// Returns the keys of the labels in the selector.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        if let Self::Selected(selector) = self { Some(selector.keys()) } else { None }.into_iter().flatten()
    }
}

impl fmt::Display for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("any"),
            Self::Host => f.write_str("host"),
            Self::Outside => f.write_str("outside"),
            Self::Selected(selector) => selector.fmt(f),
        }
    }
}
