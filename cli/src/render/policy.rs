//! `pontoon policy`.

use jiff::Timestamp;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{ListDropsResponse, Party, PolicyDrop, PolicyMode, PolicyRule, PolicyView, RuleView};

use super::{NONE, ago, container, list as join, name, or_none, quoted, table};

/// Headings for the cells of a rule.
const RULE_HEADINGS: [&str; 7] = ["ID", "FROM", "TO", "PORTS", "CLIENTS", "SERVERS", "SOURCE"];

/// Returns the name of a policy's mode.
pub(crate) fn mode(policy: &PolicyView) -> String {
    name::<PolicyMode>(policy.mode)
}

/// Returns the id of a rule. Only the rules of commands have ids.
pub(crate) fn id(view: &RuleView) -> Option<String> {
    view.rule.as_ref().filter(|rule| rule.id != 0).map(|rule| rule.id.to_string())
}

/// Formats the rules of networks. A network without rules has one row for its mode.
pub(crate) fn list(policies: &[PolicyView]) -> String {
    let rows = policies.iter().flat_map(|policy| {
        let placeholder = policy.rules.is_empty().then(|| RULE_HEADINGS.map(|_| NONE.to_owned()));
        let rules = policy.rules.iter().map(cells).chain(placeholder);
        rules.map(|cells| [quoted(&policy.network_name), mode(policy)].into_iter().chain(cells))
    });
    table(&[&["NETWORK", "MODE"][..], &RULE_HEADINGS].concat(), rows)
}

fn cells(view: &RuleView) -> [String; RULE_HEADINGS.len()] {
    let rule = view.rule.clone().unwrap_or_default();
    // The selector of such a rule repeats the whole label.
    let to = if view.origin == "label" { server_names(view) } else { join(&rule.to) };
    let id = id(view).unwrap_or_default();

    [
        or_none(&id),
        join(&rule.from),
        to,
        join(&rule.ports),
        view.clients.to_string(),
        view.servers.to_string(),
        view.origin.clone(),
    ]
}

/// Lists the servers of a rule. An ellipsis stands for the servers that the answer does not name.
fn server_names(view: &RuleView) -> String {
    let mut names: Vec<_> = view.server_names.iter().map(|name| container(name)).collect();
    if view.servers as usize > names.len() {
        names.push("…".to_owned());
    }
    join(&names)
}

/// Formats the connections that had no rule.
pub(crate) fn drops(drops: &[PolicyDrop], now: Timestamp) -> String {
    let rows = drops.iter().map(|drop| {
        let from = drop.from.as_ref().map(party).unwrap_or_default();
        let to = drop.to.as_ref().map(party).unwrap_or_default();
        let last = ago(now.as_millisecond().unsigned_abs().saturating_sub(drop.age_ms), now);
        let allowed = if drop.allowed { "yes" } else { "no" }.to_owned();
        [from, to, drop.port.clone(), drop.packets.to_string(), last, allowed]
    });
    table(&["FROM", "TO", "PORT", "PACKETS", "LAST", "ALLOWED NOW"], rows)
}

fn party(party: &Party) -> String {
    let name = container(&party.name);
    if party.node_name.is_empty() { name } else { format!("{name} on {}", party.node_name) }
}

/// Formats a shell command for each missing rule. `daemon_option` sends the commands to the daemon that has answered.
pub(crate) fn suggestions(answer: &ListDropsResponse, daemon_option: Option<&str>) -> String {
    answer.suggestions.iter().map(|rule| suggestion(&answer.network_name, rule, daemon_option)).collect()
}

fn suggestion(network: &str, rule: &PolicyRule, daemon_option: Option<&str>) -> String {
    let mut allow = ShellCommand::new("pontoon policy allow").arg(network);
    for term in &rule.from {
        allow = allow.option("--from", term);
    }
    for term in &rule.to {
        allow = allow.option("--to", term);
    }
    allow = allow.option("--port", rule.ports.join(","));
    if let Some(option) = daemon_option {
        allow = allow.value(option);
    }

    format!("{allow}\n")
}
