//! Egress rules in the label of a container: `TARGET:PORTS; TARGET:PORTS`.

use std::net::Ipv6Addr;

use pontoon_model::policy::{Target, Traffic};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_proto::value::trimmed;

use super::rules;

/// An egress rule of the label. The clients of the rule are the containers with the label.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OutRule {
    /// Destinations.
    pub(crate) target: Target,
    /// Ports and protocols of the destinations.
    pub(crate) ports: Vec<Traffic>,
}

/// Returns each rule of a label in its stored form, or the rule's error with its place.
pub(crate) fn parse(label: &str) -> impl Iterator<Item = Result<OutRule, Rejection>> {
    rules::parse(label, parse_rule)
}

/// Parses one rule. A rule needs its ports, so that a wrong separator cannot open all ports.
pub(super) fn parse_rule(text: &str) -> Result<OutRule, Rejection> {
    let refusal = |why: &str| {
        let hint = "write rules as TARGET:PORTS between semicolons, such as \"example.com:80,443; [2001:db8::1]:all\"";
        Rejection::new(Reason::InvalidLabel, why, hint)
    };

    if text.contains("://") {
        return Err(refusal("a URL is no target"));
    }
    let Some((target, ports)) = text.rsplit_once(':').filter(|(_, ports)| !ports.contains(']')) else {
        return Err(refusal("the ports are missing"));
    };

    if let Some(word) = stray_word(text, target) {
        return Err(refusal(&format!("{word:?} has no ports, so no rule beside this word counts")));
    }

    // Without brackets, the last group of an IPv6 address would count as a port of another address.
    let target = trimmed(target);
    let outside_brackets =
        target.strip_prefix('[').and_then(|rest| rest.split_once(']')).map_or(target, |(_, rest)| rest);
    if outside_brackets.contains(':') {
        let is_ipv6 = |text: &str| text.split('/').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
        let why = if is_ipv6(target) || is_ipv6(text) { "IPv6 needs brackets" } else { "a semicolon is missing" };
        return Err(refusal(why));
    }

    Ok(OutRule { target: target.parse()?, ports: Traffic::parse_list(ports)? })
}

/// Returns the first word that belongs to no rule. Behind the last colon, only a target is no mistyped port.
fn stray_word(text: &str, before_ports: &str) -> Option<String> {
    let has_several_words = rules::words(before_ports).nth(1).is_some();
    let is_stray = |word: &&str| {
        !word.contains(':') && !rules::is_port(word) && (has_several_words || word.parse::<Target>().is_ok())
    };

    let joined = Vec::from_iter(text.split(':').map(trimmed)).join(":");
    rules::words(&joined).find(is_stray).map(str::to_owned)
}
