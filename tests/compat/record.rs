//! Recorded interfaces: a folder for each release, a file for each interface, and a line for each fact.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};

/// Folder with the folders of the releases.
pub(crate) const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compat");

/// Recorded facts that no longer hold, as lines `INTERFACE: FACT`.
const LOST: &str = include_str!("lost.txt");

/// Statements about an interface. A compatible change only adds statements.
pub(crate) type Facts = BTreeSet<String>;

/// Name and facts of an interface.
pub(crate) type Interface = (&'static str, Facts);

/// Checks that the interfaces have the facts of every recorded release.
pub(crate) fn check(interfaces: &[Interface]) -> Result<()> {
    let mut problems = Vec::new();
    for (name, facts) in interfaces {
        let mut releases = 0;
        for entry in fs::read_dir(RECORDED)? {
            let entry = entry?;
            // A later release may have an interface that an earlier release lacks.
            let path = entry.path().join(format!("{name}.txt"));
            if path.exists() {
                releases += 1;
                let recorded = fs::read_to_string(path)?.lines().map(str::to_owned).collect();
                let place = format!("tests/compat/{}/{name}.txt", entry.file_name().display());
                problems.extend(missing(name, &recorded, facts).iter().map(|fact| format!("{place}: {fact}")));
            }
        }
        ensure!(releases > 0, "no release in tests/compat has {name}.txt");
        let restored = lost(name).find(|fact| facts.contains(*fact));
        ensure!(restored.is_none(), "{restored:?} holds again: remove the line from tests/compat/lost.txt");
    }
    problems.sort();
    let remedy = "restore them; or, if users gain from the break, give the changelog an upgrade step, and list the facts in \
                  tests/compat/lost.txt (docs/api.md#stability)";
    ensure!(problems.is_empty(), "these recorded facts no longer hold; {remedy}:\n{}", problems.join("\n"));
    Ok(())
}

/// Returns the facts of `old` that are neither in `new` nor in [`LOST`].
pub(crate) fn missing<'a>(name: &str, old: &'a Facts, new: &'a Facts) -> Vec<&'a str> {
    old.difference(new).map(String::as_str).filter(|fact| lost(name).all(|lost| lost != *fact)).collect()
}

fn lost(name: &str) -> impl Iterator<Item = &'static str> {
    LOST.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(": "))
}
