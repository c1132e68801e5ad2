//! `pontoon policy`.

use jiff::Timestamp;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{
    EgressDrop, ListDropsResponse, Party, PolicyDrop, PolicyMode, PolicyRule, PolicyView, RuleView, SuggestedLabel,
};

use super::{Listing, NONE, ago, container, list as join, name, or_none, quoted, table};
use crate::args::lists;

/// Headings for the cells of a rule.
const RULE_HEADINGS: [&str; 7] = ["ID", "FROM", "TO", "PORTS", "CLIENTS", "SERVERS", "SOURCE"];
/// Headings for the cells of an egress rule.
const EGRESS_HEADINGS: [&str; 6] = ["ID", "FROM", "OUT", "PORTS", "CLIENTS", "SOURCE"];

/// Returns the name of a mode.
pub(crate) fn mode(number: i32) -> String {
    name::<PolicyMode>(number)
}

fn is_on(mode: PolicyMode) -> bool {
    matches!(mode, PolicyMode::Audit | PolicyMode::Enforce)
}

/// Returns the id of a rule. Only the rules of commands have ids.
pub(crate) fn id(view: &RuleView) -> Option<String> {
    view.rule.as_ref().filter(|rule| rule.id != 0).map(|rule| rule.id.to_string())
}

/// Formats the rules of networks.
pub(crate) fn list(policies: &[PolicyView]) -> Listing {
    let mut rows = Vec::new();
    for policy in policies {
        let row = |mode_number, cells: [String; RULE_HEADINGS.len()], kind: &str| {
            let start = [quoted(&policy.network_name), mode(mode_number)];
            Vec::from_iter(start.into_iter().chain(cells).chain([kind.to_owned()]))
        };

        rows.extend(policy.rules.iter().map(|view| row(policy.mode, cells(view), "policy")));
        rows.extend(policy.egress_rules.iter().map(|view| {
            let [id, from, out, ports, clients, source] = egress_cells(view);
            row(policy.egress_mode, [id, from, out, ports, clients, String::new(), source], "egress")
        }));
    }

    let ids = policies.iter().flat_map(|policy| policy.rules.iter().chain(&policy.egress_rules)).filter_map(id);
    Listing::new(lists::RULES, rows, ids).with_text(tables(policies))
}

/// Formats a table for each kind of rules in use.
fn tables(policies: &[PolicyView]) -> String {
    let mut within = Vec::new();
    let mut outside = Vec::new();

    for policy in policies {
        let has_egress = is_on(policy.egress_mode()) || !policy.egress_rules.is_empty();
        if has_egress {
            outside.extend(rows(&policy.network_name, policy.egress_mode, &policy.egress_rules, egress_cells));
        }
        if !has_egress || is_on(policy.mode()) || !policy.rules.is_empty() {
            within.extend(rows(&policy.network_name, policy.mode, &policy.rules, cells));
        }
    }

    let mut tables = Vec::new();
    if !within.is_empty() || outside.is_empty() {
        tables.push(table(&[&["NETWORK", "MODE"][..], &RULE_HEADINGS].concat(), within));
    }
    if !outside.is_empty() {
        tables.push(table(&[&["NETWORK", "EGRESS"][..], &EGRESS_HEADINGS].concat(), outside));
    }
    tables.join("\n")
}

/// Returns the rows of a network's rules. A network without rules has one row for its mode.
fn rows<const N: usize>(
    network: &str,
    mode_number: i32,
    rules: &[RuleView],
    cells: fn(&RuleView) -> [String; N],
) -> Vec<Vec<String>> {
    let placeholder = rules.is_empty().then(|| [NONE; N].map(str::to_owned));
    let rules = rules.iter().map(cells).chain(placeholder);
    rules.map(|cells| [quoted(network), mode(mode_number)].into_iter().chain(cells).collect()).collect()
}

fn cells(view: &RuleView) -> [String; RULE_HEADINGS.len()] {
    let rule = view.rule.clone().unwrap_or_default();
    // The selector of such a rule repeats the whole label.
    let to = if view.origin == "label" { names(&view.server_names, view.servers) } else { join(&rule.to) };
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

fn egress_cells(view: &RuleView) -> [String; EGRESS_HEADINGS.len()] {
    let rule = view.rule.clone().unwrap_or_default();
    let from = if view.origin == "label" { names(&view.client_names, view.clients) } else { join(&rule.from) };
    let id = id(view).unwrap_or_default();

    [or_none(&id), from, rule.out, join(&rule.ports), view.clients.to_string(), view.origin.clone()]
}

/// Lists the containers of a rule. An ellipsis stands for the containers that the answer does not name.
fn names(named: &[String], count: u32) -> String {
    let mut names: Vec<_> = named.iter().map(|name| container(name)).collect();
    if count as usize > names.len() {
        names.push("…".to_owned());
    }
    join(&names)
}

/// Formats the connections that had no rule, with a table for each kind of rules in use.
pub(crate) fn drops(answer: &ListDropsResponse, now: Timestamp) -> Listing {
    let last = |age_ms| ago(now.as_millisecond().unsigned_abs().saturating_sub(age_ms), now);
    let yes_or_no = |allowed| if allowed { "yes" } else { "no" }.to_owned();
    let end = |end: &Option<Party>| end.as_ref().map(party).unwrap_or_default();

    let within = answer.drops.iter().map(|PolicyDrop { from, to, port, packets, age_ms, allowed }| {
        [end(from), end(to), port.clone(), packets.to_string(), last(*age_ms), yes_or_no(*allowed)]
    });
    let outside = answer.egress_drops.iter().map(|EgressDrop { from, out, port, packets, age_ms, allowed, .. }| {
        let port = if port.is_empty() { "lookup" } else { port }.to_owned();
        [end(from), out.clone(), port, packets.to_string(), last(*age_ms), yes_or_no(*allowed)]
    });

    let has_egress = is_on(answer.egress_mode()) || !answer.egress_drops.is_empty();
    let mut tables = Vec::new();
    // An empty table above the refusals of the egress rules would read as "nothing was refused".
    if !has_egress || !answer.drops.is_empty() || is_on(answer.mode()) && answer.egress_drops.is_empty() {
        tables.push(table(lists::DROPS.columns, within.clone()));
    }
    if has_egress {
        tables.push(table(&["FROM", "OUT", "PORT", "PACKETS", "LAST", "ALLOWED NOW"], outside.clone()));
    }

    let with_kind = |cells: [String; 6], kind: &str| [&cells[..], &[kind.to_owned()]].concat();
    let rows = within.map(|cells| with_kind(cells, "policy")).chain(outside.map(|cells| with_kind(cells, "egress")));
    let clients = answer.drops.iter().map(|drop| &drop.from).chain(answer.egress_drops.iter().map(|drop| &drop.from));
    let names = clients.flatten().map(|client| client.name.clone());
    Listing::new(lists::DROPS, rows, names).with_distinct_names().with_text(tables.join("\n"))
}

fn party(party: &Party) -> String {
    let name = container(&party.name);
    if party.node_name.is_empty() { name } else { format!("{name} on {}", party.node_name) }
}

/// Formats a shell command for each missing rule. `daemon_option` sends the commands to the daemon that has answered.
pub(crate) fn suggestions(answer: &ListDropsResponse, daemon_option: Option<&str>) -> String {
    let rules = answer.suggestions.iter().chain(&answer.egress_suggestions);
    rules.map(|rule| suggestion(&answer.network_name, rule, daemon_option)).collect()
}

/// Formats each suggested label as `KEY=VALUE`, below a comment with its containers. Commands follow for the other rules.
pub(crate) fn labels(answer: &ListDropsResponse, daemon_option: Option<&str>) -> String {
    let mut text =
        String::from_iter(answer.suggested_labels.iter().map(|SuggestedLabel { containers, key, value }| {
            let names = Vec::from_iter(containers.iter().map(|name| container(name)));
            format!("# {}\n{key}={value}\n", names.join(", "))
        }));

    let others = &answer.suggestions_beside_labels;
    if !others.is_empty() {
        text.push_str("# No label can hold these rules:\n");
        text.extend(others.iter().map(|rule| suggestion(&answer.network_name, rule, daemon_option)));
    }
    text
}

fn suggestion(network: &str, rule: &PolicyRule, daemon_option: Option<&str>) -> String {
    let mut allow = ShellCommand::new("pontoon policy allow").arg(network);
    for term in &rule.from {
        allow = allow.option("--from", term);
    }
    if rule.out.is_empty() {
        for term in &rule.to {
            allow = allow.option("--to", term);
        }
    } else {
        allow = allow.option("--out", &rule.out);
    }
    allow = allow.option("--port", rule.ports.join(","));
    if let Some(option) = daemon_option {
        allow = allow.value(option);
    }

    format!("{allow}\n")
}
