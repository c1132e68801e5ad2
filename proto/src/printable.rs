//! Escaping of untrusted text for terminals, logs and web pages.

use std::borrow::Cow;

/// Returns the text with unsafe characters escaped as `\uXXXX`: control characters except line feed and tab, the
/// bidirectional and line separators of Unicode (UAX 9), and characters without a width.
///
/// A JSON parser reads an escape as the original character.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_hidden) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if is_hidden(c) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    Cow::Owned(escaped)
}

/// Returns the text like [`printable`], with line feeds and tabs escaped as well.
pub fn one_line(text: &str) -> String {
    printable(text).replace('\n', "\\n").replace('\t', "\\t")
}

pub(crate) fn is_hidden(c: char) -> bool {
    let is_control = c.is_control() && !matches!(c, '\n' | '\t');
    let is_order = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let has_no_width = matches!(
        c,
        '\u{ad}' | '\u{34f}' | '\u{115f}' | '\u{1160}' | '\u{180e}' | '\u{200b}'..='\u{200d}' | '\u{2060}'..='\u{2064}'
            | '\u{206a}'..='\u{206f}' | '\u{3164}' | '\u{feff}' | '\u{ffa0}' | '\u{e0000}'..='\u{e007f}'
    );
    is_control || is_order || has_no_width || matches!(c, '\u{2028}' | '\u{2029}')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Labels and ids are untrusted, and reach terminals and logs.
    #[test]
    fn control_characters_are_escaped() {
        for (text, shown) in [
            ("plain \u{e9} \u{4f60}\n\tline", "plain \u{e9} \u{4f60}\n\tline"),
            ("\x1b[31mred", "\\u001b[31mred"),
            ("a\rb\x07\x7f\u{9b}", "a\\u000db\\u0007\\u007f\\u009b"),
            ("d\u{200b}b \u{ad}\u{e0041}", "d\\u200bb \\u00ad\\ue0041"),
            ("abc\u{202e}fed\u{2066}\u{200f}", "abc\\u202efed\\u2066\\u200f"),
        ] {
            assert_eq!(printable(text), shown);
        }
        assert_eq!(one_line("a\nb\tc"), "a\\nb\\tc");
    }
}
