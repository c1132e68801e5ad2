//! Selectors of containers and of nodes.

use std::fmt;
use std::str::FromStr;

use pontoon_proto::value::{keyword, trimmed};

use crate::codec::error::Invalid;
use crate::codec::field::{Field, field};
use crate::name::shown;
use crate::object::Labels;
use crate::rejection::{Reason, Rejection};

/// Maximum number of terms in a selector.
const MAX_TERMS: usize = 64;
/// Maximum length of a term, in bytes: room for the longest label.
const MAX_TERM: usize = 700;

/// One condition of a selector.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Term {
    /// A name or an alias, in lower case.
    Name(String),
    /// An alias, in lower case.
    Alias(String),
    /// A label with this value, or with any value.
    Label(String, Option<String>),
}

impl Term {
    fn is_label(&self) -> bool {
        matches!(self, Self::Label(..))
    }

    fn matches(&self, name: &str, aliases: &[String], labels: &Labels) -> bool {
        let is_alias = |wanted: &str| aliases.iter().any(|alias| alias.eq_ignore_ascii_case(wanted));
        match self {
            Self::Name(wanted) => name.eq_ignore_ascii_case(wanted) || is_alias(wanted),
            Self::Alias(wanted) => is_alias(wanted),
            Self::Label(key, Some(wanted)) => labels.get(key) == Some(wanted),
            Self::Label(key, None) => labels.contains_key(key),
        }
    }
}

/// Conditions that combine like Docker's filters: one of the names and aliases, and all labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Selector(pub Vec<Term>);

field!(Selector as Vec<String>, Invalid, |selector| selector.0.encode(), |terms| Field::decode(terms).map(Self));

impl Selector {
    /// Parses terms.
    ///
    /// # Errors
    /// When a term is malformed, or the terms are too many.
    pub fn parse(terms: &[String]) -> Result<Self, Rejection> {
        if terms.len() > MAX_TERMS {
            let message = format!("the selector has {} terms", terms.len());
            return Err(Rejection::new(Reason::InvalidSelector, message, format!("use {MAX_TERMS} at most")));
        }
        terms.iter().map(|term| term.parse()).collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether the selector matches. An empty selector matches everything.
    pub fn matches(&self, name: &str, aliases: &[String], labels: &Labels) -> bool {
        let holds = |term: &Term| term.matches(name, aliases, labels);
        let mut label_terms = self.0.iter().filter(|term| term.is_label());
        let mut name_terms = self.0.iter().filter(|term| !term.is_label()).peekable();

        label_terms.all(holds) && (name_terms.peek().is_none() || name_terms.any(holds))
    }

    /// Returns the keys of the labels in the selector.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|term| if let Term::Label(key, _) = term { Some(key.as_str()) } else { None })
    }
}

impl FromStr for Term {
    type Err = Rejection;

    /// A plain word is a name.
    fn from_str(text: &str) -> Result<Self, Rejection> {
        let refuse = |why: &str| {
            let hint = "use name=NAME, alias=ALIAS, label=KEY or label=KEY=VALUE";
            Err(Rejection::new(Reason::InvalidSelector, format!("{} is no selector: {why}", shown(text)), hint))
        };

        let (kind, rest) = text.split_once('=').unwrap_or(("name", text));
        match (keyword(kind).as_str(), trimmed(rest)) {
            (_, rest) if rest.len() > MAX_TERM => refuse("the text is too long"),
            (_, rest) if rest.contains(char::is_control) => refuse("the text has a control character"),
            (_, rest) if rest.is_empty() || rest.starts_with('=') => refuse("the name or key is empty"),
            ("name" | "alias", rest) if rest.contains([',', '=']) => refuse("each term needs an option of its own"),
            ("name", name) => Ok(Self::Name(name.to_ascii_lowercase())),
            ("alias", alias) => Ok(Self::Alias(alias.to_ascii_lowercase())),
            ("label", label) => Ok(match label.split_once('=') {
                Some((key, value)) => Self::Label(key.to_owned(), Some(value.to_owned())),
                None => Self::Label(label.to_owned(), None),
            }),
            _ => refuse(&format!("the kind {} is unknown", shown(kind))),
        }
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => write!(f, "name={name}"),
            Self::Alias(alias) => write!(f, "alias={alias}"),
            Self::Label(key, None) => write!(f, "label={key}"),
            Self::Label(key, Some(value)) => write!(f, "label={key}={value}"),
        }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.encode().join(" "))
    }
}
