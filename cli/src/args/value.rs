//! Parsers for the values of options.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::ops::RangeBounds;
use std::str::FromStr;

use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Command, ValueEnum};
use pontoon_proto::value::{keyword, trimmed};

/// Parser that gets its text after a function has cleaned the text.
#[derive(Debug, Clone)]
struct Cleaned<P> {
    /// Parser of the cleaned text.
    parser: P,
    /// Function that cleans the text.
    clean: fn(&str) -> String,
}

impl<P: TypedValueParser> TypedValueParser for Cleaned<P> {
    type Value = P::Value;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<P::Value, clap::Error> {
        let text = (self.clean)(&value.to_string_lossy());
        self.parser.parse_ref(command, arg, OsStr::new(&text))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.parser.possible_values()
    }
}

/// Returns a parser for the keywords of an enumeration, in any case.
pub(super) fn one_of<E: ValueEnum + Clone + Send + Sync + 'static>() -> impl TypedValueParser<Value = E> {
    Cleaned { parser: EnumValueParser::new(), clean: keyword }
}

/// Returns a parser for a number in a range.
pub(super) fn number(range: impl RangeBounds<i64>) -> impl TypedValueParser<Value = u32> {
    Cleaned { parser: clap::value_parser!(u32).range(range), clean: |text| trimmed(text).to_owned() }
}

/// Parses an MTU. Returns 0 for `auto`, as the API expects.
pub(super) fn mtu(text: &str) -> Result<u32, &'static str> {
    match trimmed(text).parse() {
        Ok(mtu @ 1..) => Ok(mtu),
        _ if keyword(text) == "auto" => Ok(0),
        _ => Err("use a number of bytes, such as 1400, or auto"),
    }
}

/// Parses a text that must not be blank.
pub(super) fn not_empty(text: &str) -> Result<String, &'static str> {
    if trimmed(text).is_empty() { Err("is empty") } else { Ok(trimmed(text).to_owned()) }
}

/// Parses a label. A key alone has the empty value, as in Docker.
pub(super) fn label(text: &str) -> Result<Pair, String> {
    if text.contains('=') { text.parse() } else { format!("{text}=").parse() }
}

/// `KEY=VALUE`. The key is never empty, but the value may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pair {
    /// Text before the first `=`.
    pub(crate) key: String,
    /// Text after the first `=`.
    pub(crate) value: String,
}

impl FromStr for Pair {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok(Self { key: key.to_owned(), value: value.to_owned() }),
            Some(_) => Err("the key before the = is empty".to_owned()),
            None => Err("the = is missing".to_owned()),
        }
    }
}

/// Converts pairs to a map for an API request.
pub(crate) fn map(pairs: &[Pair]) -> BTreeMap<String, String> {
    pairs.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect()
}
