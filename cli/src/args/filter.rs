//! `--filter` of the lists.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_proto::value::keyword;
use regex_lite::Regex;

use super::docker;
use super::value::Pair;

/// Keys of a list's filters, with the possible values. An empty list of values allows any value.
pub(crate) type Keys = &'static [(&'static str, &'static [&'static str])];

/// Values of one object, each with the key of its filter. A key can occur several times.
pub(crate) type Facts = Vec<(&'static str, String)>;

/// Key of the labels. An object must have all labels of the filters.
pub(crate) const LABEL: &str = "label";

/// Keys for which a part of the value is enough, as for names in Docker.
const PARTIAL: [&str; 5] = ["name", "from", "to", "who", "what"];

/// Maximum number of values that a note lists.
const MAX_LISTED: usize = 10;

/// Signs that make a name a regular expression in [`Matching::Plain`].
const PATTERN_SIGNS: &str = r"^$*+?|()[]{}\";

/// The way in which a list compares the values of its filters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Matching {
    /// Any text is valid, and matches itself. A name with one of [`PATTERN_SIGNS`] is also a regular expression.
    Plain,
    /// As in `docker ps`.
    Docker,
}

/// Returns the help of `--filter`.
pub(super) fn help(keys: Keys) -> String {
    let form = |&(key, values): &(&str, &[&str])| match values {
        _ if key == LABEL => "label=KEY, label=KEY=VALUE".to_owned(),
        [] => format!("{key}={}", if PARTIAL.contains(&key) { "TEXT".to_owned() } else { key.to_uppercase() }),
        // The error for a wrong value lists them all.
        _ if values.len() > MAX_LISTED => format!("{key}={}", key.to_uppercase()),
        _ => format!("{key}={}", values.join("|")),
    };
    let forms = Vec::from_iter(keys.iter().map(form)).join(", ");
    format!("List only matching rows: {forms}; may be repeated")
}

/// Returns a parser that accepts only these filters.
pub(super) fn parser(
    keys: Keys,
    matching: Matching,
) -> impl Fn(&str) -> Result<Pair, String> + Clone + Send + Sync + 'static {
    move |text| {
        let filter: Pair = text.parse()?;
        if matching == Matching::Docker {
            docker::check(&keyword(&filter.key), &filter.value)?;
        }

        let Some((key, values)) = keys.iter().find(|(key, _)| *key == keyword(&filter.key)) else {
            let known: Vec<&str> = keys.iter().map(|(key, _)| *key).collect();
            return Err(format!("unknown key: use {}", known.join(", ")));
        };

        let value = if values.is_empty() { filter.value } else { keyword(&filter.value) };
        if values.is_empty() || values.contains(&value.as_str()) {
            return Ok(Pair { key: (*key).to_owned(), value });
        }
        Err(format!("{key} must be one of {}", values.join(", ")))
    }
}

/// Returns the facts for labels: each key alone, and each key with its value.
pub(crate) fn label_facts(labels: &BTreeMap<String, String>) -> Facts {
    labels.iter().flat_map(|(key, value)| [(LABEL, key.clone()), (LABEL, format!("{key}={value}"))]).collect()
}

/// Returns the facts for a port such as `443/tcp`: the port, and its number alone.
pub(crate) fn port_facts(port: &str) -> Facts {
    port.split('/').take(1).chain([port]).map(|text| ("port", text.to_owned())).collect()
}

/// Applies the filters of a command to the objects of a list.
#[derive(Debug)]
pub(crate) struct Sieve<'a> {
    keys: Keys,
    matching: Matching,
    filters: &'a [Pair],
    /// Regular expressions, by their texts.
    patterns: BTreeMap<&'a str, Result<Regex, regex_lite::Error>>,
    /// Values of all objects so far, for the keys of the filters.
    seen: BTreeMap<&'static str, BTreeSet<String>>,
}

impl<'a> Sieve<'a> {
    pub(super) fn new(keys: Keys, matching: Matching, filters: &'a [Pair]) -> Self {
        let names = filters.iter().filter(|filter| filter.key == "name").map(|filter| filter.value.as_str());
        let is_pattern = |name: &&str| matching == Matching::Docker || name.contains(|c| PATTERN_SIGNS.contains(c));
        let patterns = names.filter(is_pattern).map(|name| (name, Regex::new(name))).collect();

        Self { keys, matching, filters, patterns, seen: BTreeMap::new() }
    }

    /// Returns whether an object passes. As in Docker, a repeated key needs only one of its values, except for labels.
    pub(crate) fn passes(&mut self, facts: Facts) -> bool {
        let holds = |filter: &Pair| facts.iter().any(|(key, value)| *key == filter.key && self.matches(filter, value));
        let passes = self.filters.iter().all(|filter| {
            let mut alternatives = self.filters.iter().filter(|other| are_alternatives(&filter.key, &other.key));
            holds(filter) || alternatives.any(holds)
        });

        for (key, value) in facts {
            if self.filters.iter().any(|filter| filter.key == key) && !value.is_empty() {
                self.seen.entry(key).or_default().insert(value);
            }
        }
        passes
    }

    /// Formats a note for each free value that no object has: a misspelt name must not look like an empty list.
    pub(crate) fn notes(&self) -> String {
        let is_free = |filter: &&Pair| self.keys.iter().any(|(key, values)| *key == filter.key && values.is_empty());
        let note = |filter: &Pair| {
            let Pair { key, value } = filter;
            let mut seen = Vec::from_iter(self.seen.get(key.as_str()).into_iter().flatten().map(String::as_str));
            if seen.iter().any(|known| self.matches(filter, known)) {
                return None;
            }

            seen.retain(|known| !known.starts_with(docker::IMAGE_ID));
            let listed = seen[..seen.len().min(MAX_LISTED)].join(", ");
            let more = if seen.len() > MAX_LISTED { ", …" } else { "" };
            let known = if seen.is_empty() { String::new() } else { format!("; the list has {listed}{more}") };
            Some(format!("note: nothing matches {key}={value}{}{known}\n", self.reason(filter)))
        };
        self.filters.iter().filter(is_free).filter_map(note).collect()
    }

    /// Explains why a filter may match less than its author expects.
    fn reason(&self, filter: &Pair) -> String {
        match (filter.key.as_str(), self.patterns.get(filter.value.as_str())) {
            ("name", Some(Err(error))) => format!(" (no valid regular expression: {error})"),
            ("ancestor", _) => {
                " (use the image's id, or its name in docker run: no other tag, digest or base image)".into()
            }
            _ => String::new(),
        }
    }

    /// Returns whether a value matches a filter. In a part of a value, `^` and `$` stand for its start and its end.
    fn matches(&self, filter: &Pair, value: &str) -> bool {
        let pattern = self.patterns.get(filter.value.as_str()).filter(|_| filter.key == "name");
        let pattern = pattern.and_then(|compiled| compiled.as_ref().ok());

        match self.matching {
            Matching::Docker => docker::matches(filter, pattern, value),
            Matching::Plain if PARTIAL.contains(&filter.key.as_str()) => {
                format!("^{value}$").contains(&filter.value) || pattern.is_some_and(|pattern| pattern.is_match(value))
            }
            Matching::Plain => value == filter.value,
        }
    }
}

/// Returns whether one of two filters with these keys is enough. Docker treats its two filters for ports as one.
fn are_alternatives(key: &str, other: &str) -> bool {
    (key == other && key != LABEL) || [key, other].iter().all(|key| ["publish", "expose"].contains(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: Keys = crate::args::lists::NODES.filters;

    #[test]
    fn objects_pass_all_filters() {
        let labels = BTreeMap::from([("rack", "a"), ("zone", ""), ("x", "a=b")].map(|(k, v)| (k.into(), v.into())));
        let parse = parser(NODES, Matching::Plain);
        for (filters, passes) in [
            ("", true),
            ("state=ready", true),
            ("state=down", false),
            ("State=READY name=st2 id=12", true),
            ("state=down state=ready", true),
            ("name=^host2$", true),
            ("name=^st2", false),
            ("name=db|h.*2", true),
            ("name=h.st", false),
            ("name=host(", false),
            ("name=ready", false),
            ("id=1", false),
            ("label=rack", true),
            ("label=rack=a label=zone state=ready", true),
            ("label=rack=a label=zone=b", false),
            ("label=rack=", false),
            ("label=zone=", true),
            ("label=x=a=b", true),
            ("label=row", false),
        ] {
            let parsed: Vec<Pair> = filters.split_whitespace().map(|filter| parse(filter).unwrap()).collect();
            let mut facts = label_facts(&labels);
            facts.extend([("state", "ready"), ("name", "host2"), ("id", "12")].map(|(key, value)| (key, value.into())));
            assert_eq!(Sieve::new(NODES, Matching::Plain, &parsed).passes(facts), passes, "{filters}");
        }
    }

    #[test]
    fn a_refused_filter_names_the_alternatives() {
        let refused = |text: &str| parser(NODES, Matching::Plain)(text).unwrap_err();
        assert_eq!(refused("network=a"), "unknown key: use id, label, name, role, state");
        assert_eq!(refused("state=up"), "state must be one of joining, ready, down, waiting, older-disk");
        assert_eq!(refused("ready"), "the = is missing");
    }
}
