//! Check that the log of an idle cluster does not grow.

use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::{elapse, wait_for};
use tokio::runtime::Runtime;

use crate::client::Node;
use crate::sample::last_index;

/// Duration of the check.
pub(crate) const LENGTH: Duration = Duration::from_secs(30);
/// Timeout for background work after the last removal.
const SETTLE: Duration = Duration::from_secs(60);
/// Duration without a new entry after which the cluster counts as idle.
const STILL: Duration = Duration::from_secs(3);

/// Waits until the cluster is idle, then observes the log of every daemon. Returns the daemons whose log has grown.
pub(crate) fn watch(nodes: &[Node], runtime: &Runtime) -> Result<Vec<String>> {
    let look = || nodes.iter().map(|node| runtime.block_on(last_index(node))).collect::<Result<Vec<u64>>>();
    wait_for("the log to stand still", SETTLE, || {
        let before = look()?;
        elapse(STILL);
        let after = look()?;
        ensure!(before == after, "from {before:?} to {after:?} within {STILL:?}");
        Ok(())
    })?;
    let before = look()?;
    elapse(LENGTH);
    Ok(growth(nodes.iter().map(|node| node.name.as_str()), &before, &look()?))
}

fn growth<'a>(names: impl Iterator<Item = &'a str>, before: &[u64], after: &[u64]) -> Vec<String> {
    let indices = before.iter().zip(after);
    let grown = names.zip(indices).filter(|(_, (before, after))| before != after);
    grown
        .map(|(name, (before, after))| format!("{name}: the log of the idle cluster went from {before} to {after}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_growth_is_reported() {
        let names = || ["h1", "h2"].into_iter();
        assert!(growth(names(), &[7, 7], &[7, 7]).is_empty());
        assert_eq!(growth(names(), &[7, 7], &[7, 83]), ["h2: the log of the idle cluster went from 7 to 83"]);
    }
}
