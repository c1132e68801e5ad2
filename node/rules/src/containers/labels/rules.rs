//! The boundaries between the rules of a label, for both kinds of rules.
//!
//! The stored form has a semicolon between any two rules. So each node reads the same rules, whatever its release is.

use pontoon_model::policy::Traffic;
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_proto::value::{keyword, trimmed};

use super::comments::lines;
use super::forms;
use super::lists::ItemParser;

/// Maximum length of a line that is split at spaces and commas, in bytes: twice the limit of the longest label.
const MAX_SPLIT: usize = 8192;

/// Returns each rule between the semicolons of a label, or its error with its place.
pub(super) fn parse<T>(label: &str, parse_rule: ItemParser<T>) -> impl Iterator<Item = Result<T, Rejection>> {
    let rules = label.split(';').map(trimmed).filter(|text| !text.is_empty());

    rules.zip(1..).map(move |(text, number)| {
        parse_rule(text).map_err(|wrong| {
            let wrong = forms::mistake(text).or_else(|| spaced_ports(text)).unwrap_or(wrong);
            Rejection::new(wrong.reason, format!("rule {number} ({text:?}) allows nothing: {wrong}"), wrong.hint)
        })
    })
}

/// Returns the mistake of a rule such as `example.com:80 443`.
fn spaced_ports(rule: &str) -> Option<Rejection> {
    let ports = rule.rsplit_once(':')?.1;
    let is_spaced = ports.split(',').any(|port| trimmed(port).contains(' '));

    (is_spaced && words(ports).all(|word| word.parse::<Traffic>().is_ok()))
        .then(|| Rejection::new(Reason::InvalidPort, "a comma is missing", "put commas between the ports"))
}

/// Returns the rules of a label as the cluster stores them: between semicolons, and without comments.
pub(super) fn on_one_line<T>(text: &str, parse_rule: ItemParser<T>) -> String {
    let joined = join_lines(text);
    let pieces = joined.split(';').flat_map(|piece| split(piece, parse_rule).unwrap_or_else(|| vec![piece]));
    let mut rules = Vec::from_iter(pieces);

    // Among several rules, a comma is a separator. Behind the only rule, the comma stands for a missing port.
    if rules.iter().filter(|rule| !trimmed(rule).is_empty()).count() > 1 {
        for rule in &mut rules {
            let without_comma = trimmed(rule).strip_suffix(',').filter(|rest| parse_rule(rest).is_ok());
            *rule = without_comma.unwrap_or(rule);
        }
    }
    rules.join(";")
}

/// Puts semicolons between the lines, except within a rule.
fn join_lines(text: &str) -> String {
    let mut rules = String::new();

    for line in lines(trimmed(text)) {
        let last_rule = rules.rsplit(';').next().unwrap_or_default();
        if !rules.is_empty() && !is_wrapped(trimmed(last_rule), &line) {
            rules.push(';');
        }
        rules.push_str(&line);
    }
    rules
}

/// Returns whether a line continues the rule before it. The terms of a rule narrow each other, so the second half of a
/// wrapped rule would allow too much.
fn is_wrapped(rule: &str, line: &str) -> bool {
    let Some(rule) = rule.strip_suffix(',') else { return false };
    let Some((_, end)) = rule.rsplit_once(':') else { return true };

    end.contains('=') || words(line).next().is_some() && words(line).all(is_port)
}

/// Splits a text of several rules between spaces or commas. `None`: the text is one rule, or has a word that belongs to
/// no rule. Such a word can change the meaning of all rules behind it, as `except` does.
fn split<T>(text: &str, parse_rule: ItemParser<T>) -> Option<Vec<&str>> {
    let mut rest = Some(trimmed(text)).filter(|text| text.len() <= MAX_SPLIT)?;
    let mut rules = Vec::new();

    while let Some((rule, others)) = first_rule(rest) {
        rules.push(rule);
        rest = others;
    }
    rules.push(rest.trim_end_matches(is_gap));

    (rules.len() > 1 && rules.iter().all(|rule| is_whole(rule, parse_rule))).then_some(rules)
}

/// Cuts a text behind the ports of its first rule.
fn first_rule(text: &str) -> Option<(&str, &str)> {
    text.match_indices(is_gap).find_map(|(position, _)| {
        let (before, gap_and_rest) = text.split_at(position);
        let (head, ports) = before.rsplit_once(':').filter(|_| !before.ends_with(is_gap))?;
        let rest = gap_and_rest.trim_start_matches(is_gap);
        let next = words(rest).next()?;

        // The value of a label can have a colon, and a comma then leads to the next term of the same rule.
        let may_be_term = ends_with_label(head) && gap_and_rest.trim_start().starts_with(',');
        (!ports.is_empty() && !is_port(next) && !next.starts_with(':') && !may_be_term).then_some((before, rest))
    })
}

/// Returns whether a text is exactly one rule. A rule with a mistyped name or port counts, and cancels only itself.
fn is_whole<T>(rule: &str, parse_rule: ItemParser<T>) -> bool {
    let Some((head, _)) = rule.rsplit_once(':').filter(|_| forms::mistake(rule).is_none()) else { return false };

    match parse_rule(rule) {
        Ok(_) => head.split(',').all(|term| words(term).count() == 1),
        Err(_) => words(head).count() == 1 && !ends_with_label(head),
    }
}

fn ends_with_label(terms: &str) -> bool {
    words(terms).next_back().is_some_and(|term| keyword(term).starts_with("label="))
}

/// Returns whether a word belongs to the ports before it. A lone protocol does too: `53,udp` must not open TCP.
pub(super) fn is_port(word: &str) -> bool {
    word.parse::<Traffic>().is_ok() || ["tcp", "udp", "sctp"].contains(&keyword(word).trim_start_matches('/'))
}

fn is_gap(character: char) -> bool {
    character.is_whitespace() || character == ','
}

/// Returns the words between spaces and commas.
pub(super) fn words(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split(is_gap).filter(|word| !word.is_empty())
}
