//! Values of labels with several entries. A malformed entry has no effect at all: `7006: 5432` must not open port 5432.

use std::net::IpAddr;

use pontoon_model::rejection::Rejection;
use pontoon_proto::value::{keyword, trimmed};

/// Characters between the entries of a list.
const SEPARATORS: [char; 2] = [',', ';'];
/// Starts of a comment, which reaches to the end of its line.
const COMMENT_MARKS: [&str; 2] = ["#", "//"];

/// Parser of one item of a list, such as a port.
type ItemParser<T> = fn(&str) -> Result<T, Rejection>;

/// Returns the items of the well-formed entries, and an error for each other entry. An entry may have several items
/// between spaces.
pub(crate) fn parse<T>(list: &str, parse_item: ItemParser<T>) -> Vec<Result<T, Rejection>> {
    let mut found = Vec::new();

    for entry in entries(list) {
        let words = entry.split(' ').filter(|word| !word.is_empty());
        match words.map(parse_item).collect::<Result<Vec<T>, _>>() {
            Ok(items) => found.extend(items.into_iter().map(Ok)),
            Err(wrong) => {
                let message = format!("{wrong}, so the entry {entry:?} has no effect");
                found.push(Err(Rejection::new(wrong.reason, message, wrong.hint)));
            }
        }
    }
    found
}

/// Returns each rule between the semicolons of a label, or its error with its place.
pub(super) fn parse_rules<T>(label: &str, parse_rule: ItemParser<T>) -> impl Iterator<Item = Result<T, Rejection>> {
    let rules = label.split(';').map(trimmed).filter(|text| !text.is_empty());

    rules.zip(1..).map(move |(text, number)| {
        parse_rule(text).map_err(|wrong| {
            Rejection::new(wrong.reason, format!("rule {number} ({text:?}) allows nothing: {wrong}"), wrong.hint)
        })
    })
}

/// Splits a list at its separators, and joins the pieces that belong to one entry.
fn entries(list: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();

    for piece in list.split(SEPARATORS).map(trimmed).filter(|piece| !piece.is_empty()) {
        match entries.last_mut() {
            Some(entry) if belong_together(entry, piece) => *entry = format!("{entry},{piece}"),
            _ => entries.push(piece.to_owned()),
        }
    }
    entries
}

/// Returns whether a separator stands in the middle of an entry, as in `7006:,5432` or `53,udp`.
fn belong_together(before: &str, after: &str) -> bool {
    // Nodes of earlier releases report a comment without the end of its line.
    let is_comment = before.contains('#');

    // Two colons can begin or end an IPv6 address.
    let is_unfinished = before.ends_with([':', '-', '>']) && !before.ends_with("::");
    let is_target = after.starts_with(':') && !after.starts_with("::") || after.starts_with("->");
    let is_protocol = after.starts_with('/') || ["udp", "sctp"].contains(&after);

    // The writer of `127.0.0.1,80` wants the port on one address only.
    let is_address = |piece: &str| piece.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_port = after.split([':', '/']).next().is_some_and(|number| number.parse::<u16>().is_ok())
        && !after.split(' ').any(is_address);
    let is_bound_port = is_port && (is_address(before) || before == "localhost");

    is_comment || is_unfinished || is_target || is_protocol || is_bound_port
}

/// Returns a list as the cluster stores it: on one line, in lower case, and without comments.
pub(crate) fn list_on_one_line<T>(text: &str, parse_item: ItemParser<T>) -> String {
    let lines = lines(&keyword(text));

    // A selector can compare the stored value, so a well-formed list keeps the spaces that earlier releases stored.
    let with_spaces = trimmed(&lines.join(" ")).to_owned();
    if parse(&with_spaces, parse_item).iter().all(Result::is_ok) {
        return with_spaces;
    }

    // With commas, a malformed line cancels no other line.
    lines.join(",")
}

/// Returns the rules of a label as the cluster stores them: on one line, and without comments.
pub(crate) fn rules_on_one_line(text: &str) -> String {
    let mut rules = String::new();

    for line in lines(trimmed(text)) {
        // The terms of a rule narrow each other, so the second half of a wrapped rule would allow too much.
        let last_rule = rules.rsplit(';').next().unwrap_or_default();
        let is_wrapped = trimmed(last_rule).ends_with(',') && !last_rule.contains(':');

        if !rules.is_empty() && !is_wrapped {
            rules.push(';');
        }
        rules.push_str(&line);
    }
    rules
}

/// Returns the lines of a text without their comments.
fn lines(text: &str) -> Vec<String> {
    text.replace(['\r', '\t'], " ").split('\n').map(|line| without_comment(line).to_owned()).collect()
}

fn without_comment(line: &str) -> &str {
    for (position, _) in line.char_indices() {
        let (before, rest) = line.split_at(position);
        if COMMENT_MARKS.iter().any(|mark| rest.starts_with(mark)) && may_precede_comment(before) {
            return before.trim_end();
        }
    }
    line
}

/// Returns whether a comment can begin after a text. A comment begins neither within a word, nor within a selector such
/// as `label=room=hall #2`.
fn may_precede_comment(text: &str) -> bool {
    let term = text.rsplit(SEPARATORS).next().unwrap_or_default();
    let is_in_selector = || term.contains('=') && !term.contains(':');

    trimmed(term).is_empty() || term.ends_with(char::is_whitespace) && !is_in_selector()
}
