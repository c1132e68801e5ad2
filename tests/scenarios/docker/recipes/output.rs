//! Comparison of a command's output with the output on a page.

/// The only wildcard. Alone in a line, the wildcard stands for any lines. Otherwise it stands for any text of its line.
const WILDCARD: &str = "…";

/// Returns whether an output is as on the page.
pub(super) fn matches(page: &str, output: &str) -> bool {
    lines_match(&lines(page), &lines(output))
}

/// Returns the lines with single spaces, because the width of a column depends on the text behind the wildcards.
fn lines(text: &str) -> Vec<String> {
    text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

fn lines_match(page: &[String], output: &[String]) -> bool {
    let Some((expected, rest)) = page.split_first() else { return output.is_empty() };

    if expected == WILDCARD {
        return (0..=output.len()).any(|skipped| lines_match(rest, &output[skipped..]));
    }

    output.first().is_some_and(|found| line_matches(expected, found)) && lines_match(rest, &output[1..])
}

fn line_matches(page: &str, output: &str) -> bool {
    let Some((start, rest)) = page.split_once(WILDCARD) else { return page == output };
    let Some(output) = output.strip_prefix(start) else { return false };

    // `get` leaves out the positions inside a character.
    (0..=output.len()).filter_map(|skipped| output.get(skipped..)).any(|end| line_matches(rest, end))
}

#[test]
fn a_wildcard_stands_for_text_or_for_lines() {
    for (page, output) in [
        ("host1   ready   … ago", "host1 ready 8 seconds ago\n"),
        ("time=… ms", "time=0.512 ms"),
        (r#"[…,"3"]"#, r#"[17.5,"3"]"#),
        ("…\nb\n…", "a\n\nb"),
        ("…s", "5 µs"),
        ("", ""),
    ] {
        assert!(matches(page, output), "{page:?} does not match {output:?}");
    }
}

#[test]
fn every_other_difference_counts() {
    for (page, output) in [
        ("web1", "web2"),
        ("10.0.0.2", "10.0.0.20"),
        ("… 0% packet loss", "1 packet, 100% packet loss"),
        (r#"[…,"3"]"#, r#"[17.3,"2"]"#),
        ("packet", "packets"),
        ("host1 … ready", "host1 is down\nhost2 is ready"),
        ("web1", "web1\nweb2"),
        ("web1", ""),
        ("", "web1"),
    ] {
        assert!(!matches(page, output), "{page:?} matches {output:?}");
    }
}
