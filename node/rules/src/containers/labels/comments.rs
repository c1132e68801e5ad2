//! Comments in labels with lists. Folded YAML joins lines, so a comment can swallow the entries of the next lines.

use std::collections::BTreeSet;

use pontoon_proto::value::trimmed;

/// Characters between the entries of a list.
pub(super) const SEPARATORS: [char; 2] = [',', ';'];
/// Starts of a comment, which reaches to the end of its line.
const MARKS: [&str; 2] = ["#", "//"];

/// Label that the daemon adds if a comment may have swallowed an entry. The value is `KEY ENTRY`.
pub(crate) const SWALLOWED_LABEL: &str = "comment.pontoon";
/// Maximum length of the entry in [`SWALLOWED_LABEL`], in characters.
const MAX_ENTRY_CHARS: usize = 100;

/// Returns the lines of a text without their comments.
pub(super) fn lines(text: &str) -> Vec<String> {
    text.replace(['\r', '\t'], " ").split('\n').map(|line| without_comment(line).to_owned()).collect()
}

fn without_comment(line: &str) -> &str {
    for (position, _) in line.char_indices() {
        let (before, rest) = line.split_at(position);
        if has_mark(rest) && may_precede_comment(before) {
            return before.trim_end();
        }
    }
    line
}

fn has_mark(text: &str) -> bool {
    MARKS.iter().any(|mark| text.starts_with(mark))
}

/// Returns whether a comment can begin after a text. A comment begins neither within a word, nor within a selector such
/// as `label=room=hall #2`.
fn may_precede_comment(text: &str) -> bool {
    let term = text.rsplit(SEPARATORS).next().unwrap_or_default();
    let is_in_selector = || term.contains('=') && !term.contains(':');

    trimmed(term).is_empty() || term.ends_with(char::is_whitespace) && !is_in_selector()
}

/// Returns the first entry that a comment may have swallowed. Such an entry stays without effect: its writer may as
/// well have meant the comment.
pub(super) fn swallowed(text: &str, is_entry: impl Fn(&str) -> bool) -> Option<String> {
    let lines = Vec::from_iter(text.lines().map(trimmed).filter(|line| !line.is_empty()));
    let entries = Vec::from_iter(lines.iter().map(|line| without_comment(line)));
    let may_be_folded = lines.len() == 1 || entries.iter().all(|entry| entry.is_empty());

    let mut suspects = lines.iter().zip(&entries).flat_map(|(line, before)| {
        let comments = comments_in(&line[before.len()..]);
        let at_ends = Vec::from_iter(comments.iter().flat_map(|words| last_entries(words, &is_entry)));

        // Folded YAML keeps a line for each paragraph. Among such lines, one entry is more likely a remark.
        let has_remark = comments.iter().flatten().next().is_some_and(|word| !is_entry(word));
        let is_paragraph = has_remark && at_ends.len() > 1 && (before.is_empty() || comments.len() > 1);
        if may_be_folded || is_paragraph { at_ends } else { Vec::new() }
    });

    let counted = BTreeSet::from_iter(entries.iter().flat_map(|line| line.split([' ', '\t', ';'])).map(bare));
    let entry = suspects.find(|word| !counted.contains(word))?;
    Some(entry.chars().filter(|c| !c.is_control()).take(MAX_ENTRY_CHARS).collect())
}

/// Returns the entries with which a comment ends. The first word is an entry that its writer has switched off.
fn last_entries<'a>(words: &[&'a str], is_entry: impl Fn(&str) -> bool) -> Vec<&'a str> {
    let may_be_port = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    let end = words.iter().copied().skip(1).rev().take_while(|word| is_entry(word) || may_be_port(word));
    end.filter(|word| is_entry(word)).collect()
}

/// Returns the words of each comment in the rest of a line.
fn comments_in(rest: &str) -> Vec<Vec<&str>> {
    let words = Vec::from_iter(rest.split_whitespace());
    let comments = words.chunk_by(|_, next| !has_mark(next));

    comments.map(|words| words.iter().copied().map(bare).filter(|word| !word.is_empty()).collect()).collect()
}

/// Returns a word without the marks and separators at its ends.
fn bare(word: &str) -> &str {
    word.trim_matches(['#', '/', ',', ';'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn among_several_lines_only_a_folded_paragraph_swallows_entries() {
        for (line, expected) in [
            ("# servers web:80 api:81", Some("api:81")),
            ("# like web:80", None),
            ("db:5432 # like web:80 api:81", None),
            ("db:5432 # front web:80 # back api:81", Some("web:80")),
        ] {
            let found = swallowed(&format!("cache:6379\n{line}"), |word| word.contains(':'));
            assert_eq!(found.as_deref(), expected, "{line}");
        }
    }
}
