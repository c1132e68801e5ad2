//! Remains of other syntaxes in a label: JSON, YAML and the shell. They explain an error better than its parser does.

use std::net::IpAddr;

use pontoon_model::rejection::{Reason, Rejection};

/// Quotation marks of programs, and of word processors.
const QUOTES: [char; 7] = ['"', '\'', '`', '\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}'];

/// Returns the mistake of a malformed entry that has such remains.
pub(super) fn mistake(entry: &str) -> Option<Rejection> {
    let has_mark_in_word = entry.split_whitespace().any(|word| word.trim_start_matches('#').contains('#'));

    let (why, hint) = if is_in_brackets(entry) {
        ("the label is no JSON list", "remove the brackets and the quotes")
    } else if entry.starts_with(QUOTES) || entry.ends_with(QUOTES) {
        ("quotes are a part of the label's value", "remove the quotes, or put them around the whole KEY=VALUE")
    } else if entry.starts_with("- ") {
        ("the label is no YAML list", "remove the dashes")
    } else if entry.contains('\\') {
        ("a backslash neither ends nor continues a line", "put semicolons between the entries")
    } else if entry.contains('$') {
        ("nothing has expanded the variable", "write its value, or let Compose or the shell expand the variable")
    } else if has_mark_in_word {
        ("a # within a word starts no comment, and the rest of the line counts", "put a space before the #")
    } else if entry.ends_with(',') {
        ("nothing follows the last comma", "remove the comma")
    } else {
        return None;
    };
    Some(Rejection::new(Reason::InvalidLabel, why, hint))
}

/// Returns whether an entry begins or ends a list in brackets. Addresses have brackets too.
fn is_in_brackets(entry: &str) -> bool {
    let Some(rest) = entry.strip_prefix('[') else { return entry.ends_with(']') && !entry.contains('[') };
    let first = rest.split([']', '/']).next().unwrap_or_default();

    let is_like_ipv6 = first.matches(':').count() > 1 && first.chars().all(|c| c.is_ascii_hexdigit() || c == ':');
    !is_like_ipv6 && first.parse::<IpAddr>().is_err() && !rest.contains("]:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_ipv6_address_in_brackets_is_no_list() {
        assert!(!is_in_brackets("[fd00:::1]"));
        assert!(is_in_brackets("[db:80]"));
    }
}
