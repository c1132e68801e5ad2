//! No write is acknowledged before the write is on a majority's disks. The system calls of the daemons are counted.

use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Options, run_with};
use pontoon_tests::wait_for;

use crate::strace::Watched;

/// Number of consecutive writes. A member syncs two writes that arrive together only once, so every write is checked
/// separately.
const WRITES: usize = 20;

#[test]
fn each_acknowledged_write_was_synced_on_a_majority() -> Result<()> {
    run_with(Options::default(), |cluster| {
        cluster.form()?;
        // Every node must be a voter first, because the leader waits only for the disks of voters.
        wait_for("all three to vote", Duration::from_secs(20), || {
            let status = cluster.status(0)?;
            ensure!(status["quorum"] == 2, "{status}");
            Ok(())
        })?;
        let watched = (0..3).map(|host| Watched::start(cluster, host)).collect::<Result<Vec<_>>>()?;
        for number in 0..WRITES {
            // Waits for earlier writes: a late sync could be taken for the sync of this write.
            cluster.wait_same_state()?;
            let before = watched.iter().map(Watched::syncs).collect::<Result<Vec<_>>>()?;
            cluster.cli(0).run(&format!("node label h1 number={number}"))?;
            let after = watched.iter().map(Watched::syncs).collect::<Result<Vec<_>>>()?;
            let count = before.iter().zip(&after).filter(|(before, after)| after > before).count();
            ensure!(
                count >= 2,
                "write {number} was acknowledged with {count} of 3 disks synced: {before:?}, {after:?}"
            );
        }
        Ok(())
    })
}
