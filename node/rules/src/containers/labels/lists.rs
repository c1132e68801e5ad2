//! Values of labels with several entries. A malformed entry has no effect at all: `7006: 5432` must not open port 5432.

use std::net::IpAddr;

use pontoon_model::rejection::Rejection;
use pontoon_proto::value::{keyword, trimmed};

use super::comments::{SEPARATORS, lines};
use super::forms;

/// Parser of one item of a list, such as a port.
pub(super) type ItemParser<T> = fn(&str) -> Result<T, Rejection>;

/// Returns the items of the well-formed entries, and an error for each other entry. An entry may have several items
/// between spaces.
pub(crate) fn parse<T>(list: &str, parse_item: ItemParser<T>) -> Vec<Result<T, Rejection>> {
    let mut found = Vec::new();

    for entry in entries(list) {
        let words = entry.split(' ').filter(|word| !word.is_empty());
        match words.map(parse_item).collect::<Result<Vec<T>, _>>() {
            Ok(items) => found.extend(items.into_iter().map(Ok)),
            Err(wrong) => {
                let wrong = forms::mistake(&entry).unwrap_or(wrong);
                let message = format!("{wrong}, so the entry {entry:?} has no effect");
                found.push(Err(Rejection::new(wrong.reason, message, wrong.hint)));
            }
        }
    }
    found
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
