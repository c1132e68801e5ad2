//! Types that may get fields and variants: answers, and the log's own types (docs/api.md#rust).

use std::collections::{BTreeMap, BTreeSet};

use crate::record::Facts;

/// Types that contain everything that the log stores or answers.
const LOG: [&str; 6] = [
    "pontoon_model::apply::Applied",
    "pontoon_model::entry::Entry",
    "pontoon_model::state::State",
    "pontoon_proto::v1::Backup",
    "pontoon_proto::v1::Entry",
    "pontoon_proto::v1::Snapshot",
];

/// Returns the facts that later releases must keep.
pub(crate) fn promised(facts: &Facts) -> Facts {
    let growing = growing(facts);
    // The trait of a gRPC server gets a method with each new call.
    let may_grow = |path: &str| growing.contains(type_of(path, facts)) || path.contains("_server::");
    let is_open = |fact: &str| fact.strip_prefix("all ").and_then(|rest| paths(rest).next()).is_some_and(may_grow);

    facts.iter().filter(|fact| !is_open(fact)).cloned().collect()
}

/// Returns the types within answers and within the log, except those within a request of the public API.
fn growing(facts: &Facts) -> BTreeSet<&str> {
    let mut parts: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut requests = Vec::new();
    let mut answers = LOG.to_vec();

    for fact in facts {
        if let Some((field, content)) = fact.strip_prefix("field ").and_then(|rest| rest.split_once(": ")) {
            let owner = field.split_once('.').map_or(field, |(owner, _)| owner);
            parts.entry(type_of(owner, facts)).or_default().extend(paths(content));
        } else if let Some((call, answer)) = fact.split_once(" -> ").filter(|(call, _)| call.contains("_client::")) {
            answers.extend(paths(answer));
            if call.contains("_service_client::") {
                requests.extend(paths(call));
            }
        } else if let Some((getter, content)) = fact.strip_prefix("fn ").and_then(|rest| rest.split_once("(&self) -> "))
        {
            // A message stores an enumeration as a number, so only the field's getter names the type.
            let owner = getter.rsplit_once("::").map_or(getter, |(owner, _)| owner);
            if owner.starts_with("pontoon_proto::v1::") {
                parts.entry(owner).or_default().extend(paths(content));
            }
        }
    }

    &within(answers, &parts) - &within(requests, &parts)
}

/// Returns these types, and all types in their fields.
fn within<'a>(mut pending: Vec<&'a str>, parts: &BTreeMap<&str, Vec<&'a str>>) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if found.insert(name) {
            pending.extend(parts.get(name).into_iter().flatten());
        }
    }
    found
}

/// Returns the enum if the path names a variant, and otherwise the path.
fn type_of<'a>(path: &'a str, facts: &Facts) -> &'a str {
    let parent = path.rsplit_once("::").map(|(parent, _)| parent);
    parent.filter(|parent| facts.contains(&format!("enum {parent}"))).unwrap_or(path)
}

/// Returns the paths in a text.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').filter(|word| word.contains("::"))
}
