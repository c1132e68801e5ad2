//! Data folders that go back in time, like a virtual machine that is reverted to a snapshot.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, run};
use pontoon_tests::wait_for;

use crate::quorum::create_after_election;

const SOON: Duration = Duration::from_secs(30);
/// Warning of a node with an older data folder.
const OLDER: &str = "this data folder is older than the entries that this node has confirmed";

/// Stops a host's daemon and copies the data folder.
fn copy_data(cluster: &mut Cluster, host: usize, name: &str) -> Result<()> {
    cluster.daemon(host).term()?;
    let copied = Command::new("cp").arg("-a").arg(cluster.daemon(host).data_dir()).arg(cluster.file(name)).status()?;
    ensure!(copied.success(), "cannot copy the data folder of h{}", host + 1);
    Ok(())
}

/// Restores the copy of a data folder. The daemon must not run.
fn put_back(cluster: &mut Cluster, host: usize, name: &str) -> Result<()> {
    let data = cluster.daemon(host).data_dir();
    fs::remove_dir_all(&data)?;
    let moved = Command::new("cp").arg("-a").arg(cluster.file(name)).arg(&data).status()?;
    ensure!(moved.success(), "cannot put back the data folder of h{}", host + 1);
    Ok(())
}

fn raft_id(cluster: &Cluster, host: usize, by: usize) -> Result<u64> {
    let answer = cluster.cli(by).run(&format!("node inspect h{}", host + 1))?;
    answer["node"]["node"]["raft_id"].as_u64().context("no raft id")
}

/// Waits until all three nodes vote again.
fn all_vote(cluster: &Cluster) -> Result<()> {
    wait_for("all nodes to vote", SOON, || {
        let leader = cluster.leader()?;
        let status = cluster.status(leader)?;
        let votes = status["members"].as_array().into_iter().flatten().filter(|member| member["voter"] == true).count();
        ensure!(votes == 3 && status["tolerates"] == 1, "{votes} vote: {}", status["warnings"]);
        ensure!(!status["warnings"].to_string().contains("older"), "{}", status["warnings"]);
        Ok(())
    })?;
    cluster.wait_all_ready()?;
    cluster.wait_same_state()
}

/// After a reset of its data folder, h3 warns. The acknowledged network `acked` survives, and h2 is not fenced.
#[test]
fn a_voter_whose_disk_went_back_in_time() -> Result<()> {
    run(|cluster| {
        all_vote(cluster)?;
        cluster.cli(0).run("network create n")?;
        let (c1, _) = cluster.attached(0, "c1", "n")?;
        let (_, third) = cluster.attached(2, "c3", "n")?;
        let pings = cluster.pinger(&c1, &third)?;
        put_back_while_the_others_run(cluster)?;
        put_back_while_only_a_lagging_one_runs(cluster)?;
        pings.lost_nothing(0)?;
        let lease = cluster.cli(0).run("lease ls --network n --state active")?;
        ensure!(lease["leases"].as_array().map(Vec::len) == Some(2), "h3 has not kept its endpoint: {lease}");
        Ok(())
    })
}

/// Resets the data folder of h3 while the other nodes run. The record outside the data folder is missing, as after a
/// restart of the host.
fn put_back_while_the_others_run(cluster: &mut Cluster) -> Result<()> {
    copy_data(cluster, 2, "copy-a")?;
    cluster.daemon(2).up()?;
    for number in 0..15 {
        cluster.cli(0).run(&format!("network create n{number}"))?;
    }
    cluster.wait_same_state()?;
    let before = raft_id(cluster, 2, 0)?;
    cluster.daemon(2).term()?;
    put_back(cluster, 2, "copy-a")?;
    fs::remove_file(cluster.daemon(2).socket().with_extension("confirmed"))?;
    cluster.daemon(2).up()?;
    // Until the leader notices the older folder, h3 counts as a voter under its old id.
    wait_for("a new Raft id", SOON, || {
        ensure!(raft_id(cluster, 2, 0)? > before, "it has its old Raft id");
        Ok(())
    })?;
    all_vote(cluster)?;
    let log = fs::read_to_string(cluster.daemon(2).log())?;
    ensure!(log.contains(OLDER), "h3 has not said that its folder is older");
    Ok(())
}

/// Resets the data folder of h3, and starts h3 with h1, which lacks the network `acked`.
fn put_back_while_only_a_lagging_one_runs(cluster: &mut Cluster) -> Result<()> {
    copy_data(cluster, 2, "copy-b")?;
    cluster.daemon(2).up()?;
    cluster.wait_all_ready()?;
    cluster.daemon(0).term()?;
    create_after_election(cluster, 1, "acked")?;
    cluster.daemon(2).term()?;
    put_back(cluster, 2, "copy-b")?;
    fs::remove_file(cluster.daemon(2).socket().with_extension("confirmed"))?;
    cluster.daemon(1).term()?;
    cluster.daemon(0).up()?;
    cluster.daemon(2).up()?;
    // Only h2 certainly knows what h3 has confirmed. If h1 knows too, h3 reports an older folder. Otherwise, h3 waits
    // for h2.
    wait_for("h3 to say that it takes no part, and why", SOON, || {
        let warnings = cluster.status(2)?["warnings"].to_string();
        let nodes = cluster.cli(2).run("node ls")?.to_string();
        let waits = warnings.contains("a report from h2") && nodes.contains("\"standing\":\"waiting\"");
        let older = warnings.contains(OLDER) && nodes.contains("\"standing\":\"older\"");
        ensure!(waits || older, "{warnings} {nodes}");
        Ok(())
    })?;
    let refused = cluster.cli(0).refused("network create other")?;
    ensure!(refused.reason == "NO_QUORUM", "{refused}");
    let refused = cluster.cli(2).refused("network create other")?;
    ensure!(refused.reason == "NO_QUORUM" && refused.to_string().contains("h3 (this node"), "{refused}");
    let doctor = cluster.cli(2).command("doctor")?.output()?;
    ensure!(String::from_utf8_lossy(&doctor.stdout).contains("this data folder is"), "{doctor:?}");
    cluster.daemon(1).up()?;
    // h2 writes the confirmations of h3 to disk with a delay of up to a second. With this record, h3 votes under a new
    // Raft id. Without the record, h3 first catches up.
    all_vote(cluster)?;
    let networks = cluster.cli(2).run("network ls")?.to_string();
    ensure!(networks.contains("\"acked\""), "an acknowledged network is gone: {networks}");
    Ok(())
}
