//! Tests for the rules of this repository. Each rule is a function from the repository's files to a list of violations.
//! Another test for every rule checks that the rule finds a violation.

#[path = "tidy/circles.rs"]
mod circles;
#[path = "tidy/commands.rs"]
mod commands;
#[path = "tidy/crates.rs"]
mod crates;
#[path = "tidy/docs.rs"]
mod docs;
#[path = "tidy/english.rs"]
mod english;
#[path = "tidy/files.rs"]
mod files;
#[path = "tidy/floors.rs"]
mod floors;
#[path = "tidy/fuzz.rs"]
mod fuzz;
#[path = "tidy/imports.rs"]
mod imports;
#[path = "tidy/length.rs"]
mod length;
#[path = "tidy/security.rs"]
mod security;
#[path = "tidy/words.rs"]
mod words;

use files::Tree;

/// Fails with a line for each violation.
fn expect_none(offences: &[String]) {
    assert!(offences.is_empty(), "\n{}\n", offences.join("\n"));
}

/// Checks that the rule finds exactly one violation in `bad`, and no violation in `good`.
fn expect_found(rule: fn(&Tree) -> Vec<String>, bad: (&str, &str), good: (&str, &str)) {
    let found = rule(&Tree::sample(&[bad]));
    assert_eq!(found.len(), 1, "in {bad:?}: {found:?}");
    assert!(found[0].starts_with(bad.0), "it does not name the file: {found:?}");
    let found = rule(&Tree::sample(&[good]));
    assert!(found.is_empty(), "in {good:?}: {found:?}");
}
