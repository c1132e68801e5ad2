//! Required contents of docs/api.md.

use std::fs;

const DOCS: &str = include_str!("../../docs/api.md");

/// Files with the services that nodes call on each other.
const PEER_FILES: [&str; 3] = ["inquiry.proto", "peer.proto", "warnings.proto"];

/// Returns the word after `keyword` in each line that begins with `keyword`.
fn declared<'a>(api: &'a str, keyword: &str) -> Vec<&'a str> {
    let lines = api.lines().filter_map(|line| line.trim_start().strip_prefix(keyword));
    lines.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric()).next()).collect()
}

#[test]
fn every_service_and_method_is_listed() {
    let files = fs::read_dir("../proto/pontoon/v1").unwrap().map(|file| file.unwrap().path());
    let files = files.filter(|file| !PEER_FILES.iter().any(|name| file.ends_with(name)));
    let api: String = files.map(|file| fs::read_to_string(file).unwrap()).collect();
    let (services, methods) = (declared(&api, "service "), declared(&api, "rpc "));
    assert!(services.len() >= 11 && methods.len() >= 16, "{services:?} {methods:?}");
    for name in services.into_iter().chain(methods) {
        assert!(DOCS.contains(&format!("| `{name}` |")), "docs/api.md does not list {name}");
    }
}

#[test]
fn the_commands_own_reasons_are_listed() {
    for reason in ["CONNECTION_LOST", "DAEMON_DENIED", "DAEMON_UNREACHABLE", "LOCAL", "TIMEOUT"] {
        assert!(DOCS.contains(&format!("| `{reason}` | none |")), "docs/api.md does not list {reason}");
    }
}

#[test]
fn no_reason_is_listed_twice() {
    let reasons = DOCS.lines().filter_map(|line| {
        let (reason, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        let is_reason = reason.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        (is_reason && rest.starts_with(['`', 'n'])).then_some(reason)
    });
    let mut reasons: Vec<_> = reasons.collect();
    assert!(reasons.len() > 50, "{reasons:?}");
    reasons.sort_unstable();
    for pair in reasons.windows(2) {
        assert_ne!(pair[0], pair[1]);
    }
}
