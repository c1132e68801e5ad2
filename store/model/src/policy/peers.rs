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
        let refuse = |message: String, hint: &str| Err(Rejection::new(Reason::InvalidSelector, message, hint));
        let syntax = "use name=NAME, alias=ALIAS, label=KEY[=VALUE], any, host or outside";

        if terms.is_empty() {
            return refuse("the selector is empty".to_owned(), syntax);
        }
        // The parser of selectors would take an address for the name of a container.
        if let Some(term) = terms.iter().find(|term| is_address_or_prefix(term)) {
            return refuse(format!("a rule cannot select the address {}", crate::name::shown(term)), syntax);
        }

        match terms.iter().find_map(|term| Self::from_keyword(term)) {
            Some(word) if terms.len() == 1 => Ok(word),
            Some(word) => refuse(format!("{word} cannot stand beside other terms"), "make two rules"),
            None => Selector::parse(terms).map(Self::Selected),
        }
    }

    fn from_keyword(term: &str) -> Option<Self> {
        match keyword(term).as_str() {
            "any" | "*" => Some(Self::Any),
            "host" => Some(Self::Host),
            "outside" => Some(Self::Outside),
            _ => None,
        }
    }

    /// Returns the keys of the labels in the selector.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        let selector = match self {
            Self::Selected(selector) => Some(selector),
            Self::Any | Self::Host | Self::Outside => None,
        };
        selector.into_iter().flat_map(|selector| selector.keys())
    }
}

fn is_address_or_prefix(term: &str) -> bool {
    let address = term.split('/').next().unwrap_or(term);
    pontoon_proto::value::address(address).is_some()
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
