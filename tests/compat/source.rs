//! Interfaces that no short run of the programs shows completely. The facts come from the files of a commit.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::record::{Facts, Interface};

/// Returns the interfaces in a commit. `None`: in the working tree.
pub(crate) fn interfaces(commit: Option<&str>) -> Result<Vec<Interface>> {
    Ok(vec![("reasons", reasons(commit)?), ("labels", labels(commit)?), ("listed-metrics", metrics(commit)?)])
}

/// Returns the daemon's reasons with their gRPC codes, and the command's own reasons. `tidy/docs.rs` compares the
/// reasons in docs/api.md with the daemon.
fn reasons(commit: Option<&str>) -> Result<Facts> {
    let rows = grep(commit, &["-o", r"^\| `[A-Z_]+` \| `[A-Z_]+` \|"], "docs/api.md")?;
    let mut facts: Facts = rows.lines().map(|row| format!("pontoond {}", quoted(row).join(" has the code "))).collect();
    let calls = grep(commit, &["-A1", r"::local\("], "cli/src")?;
    let reasons = calls.split("::local(").filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next());
    facts.extend(reasons.map(|reason| format!("pontoon {reason}")));
    Ok(facts)
}

/// Returns Pontoon's own labels and options of Docker's networks. Only a Docker Engine would show the labels.
fn labels(commit: Option<&str>) -> Result<Facts> {
    let constants = grep(commit, &["-o", r#": &str = "(com\.docker\.)?pontoon\.[a-z.-]+""#], "node")?;
    Ok(constants.split('"').skip(1).step_by(2).map(str::to_owned).collect())
}

/// Returns the metrics in docs/pontoond.md, with their labels. A unit test of the daemon compares the names with the
/// served metrics. The list includes the metrics that appear only with WireGuard, or with DNS queries.
fn metrics(commit: Option<&str>) -> Result<Facts> {
    let mut facts = Facts::new();
    for row in grep(commit, &["-o", r"^\| `pontoon_[a-z_]+` \|[^|]*\|"], "docs/pontoond.md")?.lines() {
        let words = quoted(row);
        let (name, labels) = words.split_first().context("a row has no name")?;
        facts.insert((*name).to_owned());
        facts.extend(labels.iter().map(|label| format!("{name} has the label {label}")));
    }
    Ok(facts)
}

/// Returns the words in backquotes.
fn quoted(row: &str) -> Vec<&str> {
    row.split('`').skip(1).step_by(2).collect()
}

/// Runs `git grep` in a file or folder, without the files of tests.
fn grep(commit: Option<&str>, arguments: &[&str], path: &str) -> Result<String> {
    let mut command = Command::new("git");
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    command.args(["grep", "-hE", "--no-line-number", "--no-column", "--no-color"]).args(arguments).args(commit);
    let output = command.args(["--", path, ":!*tests*"]).output().context("cannot run git")?;
    ensure!(output.status.success(), "{command:?} found nothing: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
