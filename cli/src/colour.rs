//! Colours for terminals. The environment variables `NO_COLOR`, `CLICOLOR` and `CLICOLOR_FORCE` change the default.

use std::borrow::Cow;

use anstream::stream::RawStream;
use anstream::{AutoStream, ColorChoice};
use clap::builder::styling::AnsiColor;

/// First words of a line, with their colours.
const PREFIXES: [(&str, AnsiColor); 5] = [
    ("ok:", AnsiColor::Green),
    ("warning:", AnsiColor::Yellow),
    ("failure:", AnsiColor::Red),
    ("error:", AnsiColor::Red),
    ("hint:", AnsiColor::Cyan),
];

/// Headings of the columns that have colours.
const HEADINGS: [&str; 2] = ["STATE", "RESULT"];

/// Cells of these columns, with their colours. The first match counts, and other cells have no colour.
const CELLS: [(&str, AnsiColor); 21] = [
    ("ok", AnsiColor::Green),
    ("ready", AnsiColor::Green),
    ("active (unhealthy)", AnsiColor::Red),
    ("active (starting)", AnsiColor::Yellow),
    ("active", AnsiColor::Green),
    ("joining", AnsiColor::Yellow),
    ("pending", AnsiColor::Yellow),
    ("cooling", AnsiColor::Yellow),
    ("waiting", AnsiColor::Yellow),
    ("warning", AnsiColor::Yellow),
    ("starting", AnsiColor::Yellow),
    ("stopping", AnsiColor::Yellow),
    ("drained", AnsiColor::Yellow),
    ("standby", AnsiColor::Yellow),
    ("unhealthy", AnsiColor::Red),
    ("host down", AnsiColor::Red),
    ("down", AnsiColor::Red),
    ("node down", AnsiColor::Red),
    ("older disk", AnsiColor::Red),
    ("failing", AnsiColor::Red),
    ("failure", AnsiColor::Red),
];

/// Adds colours to a text for people, if the stream is a terminal with colours.
pub(crate) fn for_stream<'a>(text: &'a str, stream: &impl RawStream) -> Cow<'a, str> {
    if AutoStream::choice(stream) == ColorChoice::Never { Cow::Borrowed(text) } else { Cow::Owned(coloured(text)) }
}

fn coloured(text: &str) -> String {
    let mut column = None;
    let lines = text.split_inclusive('\n').map(|line| {
        if let Some(at) = HEADINGS.iter().find_map(|heading| position(line, heading)) {
            column = Some(at);
            return line.to_owned();
        }
        if line.trim().is_empty() {
            column = None;
        }
        if let Some((word, colour)) = PREFIXES.iter().find(|(word, _)| line.starts_with(word)) {
            return paint(line, 0, word, *colour);
        }
        let Some(at) = column else { return line.to_owned() };
        // A wide character moves the cells of its line. Such a line gets no colour.
        let Some((before, cell)) = line.split_at_checked(at) else { return line.to_owned() };
        let known = CELLS.iter().find(|(word, _)| {
            before.ends_with(' ') && cell.strip_prefix(word).is_some_and(|rest| rest.starts_with(['\n', ' ', ',']))
        });
        known.map_or_else(|| line.to_owned(), |(word, colour)| paint(line, at, word, *colour))
    });
    lines.collect()
}

/// Returns the position of a column with this heading.
fn position(line: &str, heading: &str) -> Option<usize> {
    let at = line.find(&format!("  {heading}"))? + 2;
    line[at + heading.len()..].starts_with([' ', '\n']).then_some(at)
}

fn paint(line: &str, at: usize, word: &str, colour: AnsiColor) -> String {
    let style = colour.on_default().bold();
    format!("{}{style}{word}{style:#}{}", &line[..at], &line[at + word.len()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts_and_states_have_colours() {
        let red = |word: &str| format!("\x1b[1m\x1b[31m{word}\x1b[0m");
        let text = "failure: no leader\n\nNAME   STATE   ROLE\ndown   down    voter\nddd    up\n\ndown   down    x\n";
        let expected = text.replacen("failure:", &red("failure:"), 1).replacen(
            "down   down ",
            &format!("down   {} ", red("down")),
            1,
        );
        assert_eq!(coloured(text), expected);
        for state in ["active (unhealthy)", "node down"] {
            assert_eq!(
                coloured(&format!("NAME   STATE\nweb    {state}\n")),
                format!("NAME   STATE\nweb    {}\n", red(state))
            );
        }
        // The state is the last column, and the name has wide characters.
        let text = "NAME     STATE\n\u{4f60}\u{4f60}\u{4f60}   down\nh1       down\n";
        assert_eq!(coloured(text), text.replace("h1       down", &format!("h1       {}", red("down"))));
    }
}
