//! A member with an old copy of the state resolves names by the current state of the cluster.

use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, run};
use pontoon_tests::wait_for;
use serde_json::Value;

/// Number of rounds: the order of the request and the update is random.
const ROUNDS: usize = 5;

/// Sends a request to a paused member, and resumes the member when the request waits at the socket.
fn request_late(cluster: &mut Cluster, host: usize, line: &str) -> Result<Value> {
    let mut command = cluster.cli(host).command(line)?;
    let client = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("cannot run pontoon")?;
    let waits = wait_for("the request to be sent", Duration::from_secs(20), || is_connected(&client));
    cluster.daemon(host).resume()?;
    let output = client.wait_with_output()?;
    waits?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`pontoon {line}`: {stderr}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Checks that a process has a connected socket.
fn is_connected(process: &Child) -> Result<()> {
    let open = std::fs::read_dir(format!("/proc/{}/fd", process.id()))?;
    let sockets = open.filter_map(|fd| std::fs::read_link(fd.ok()?.path()).ok());
    let sockets: Vec<_> = sockets.filter(|target| target.to_string_lossy().starts_with("socket:")).collect();
    ensure!(!sockets.is_empty(), "it has no socket");
    Ok(())
}

/// Creates a network that a member knows, pauses the member, and replaces the network by a new network of the same
/// name. Returns the id of the new network.
fn replaced_behind_its_back(cluster: &mut Cluster, host: usize, by: usize) -> Result<Value> {
    cluster.cli(by).run("network create web")?;
    cluster.cli(host).run("network inspect web")?;
    cluster.daemon(host).pause()?;
    cluster.cli(by).run("network rm web")?;
    Ok(cluster.cli(by).run("network create web")?["network"]["id"].clone())
}

#[test]
fn a_member_that_lags_writes_to_what_has_the_name_now() -> Result<()> {
    run(|cluster| {
        let leader = cluster.leader()?;
        let host = (leader + 1) % 3;
        let container = cluster.container(host, "c1")?;
        for _ in 0..ROUNDS {
            let new = replaced_behind_its_back(cluster, host, leader)?;
            let removed = request_late(cluster, host, "network rm web")?;
            ensure!(removed["network"]["id"] == new, "{new} has the name: {removed}");
            cluster.cli(leader).refuses("network inspect web", "NETWORK_NOT_FOUND", &[])?;

            let new = replaced_behind_its_back(cluster, host, leader)?;
            let attached = request_late(cluster, host, &container.attach_line("web", ""))?;
            ensure!(attached["endpoint"]["endpoint"]["network"] == new, "{new} has the name: {attached}");
            cluster.cli(host).run("detach --network web --name c1")?;
            cluster.cli(leader).run("network rm web")?;

            // The paused member does not know the new network yet.
            cluster.daemon(host).pause()?;
            let new = cluster.cli(leader).run("network create web")?["network"]["id"].clone();
            let removed = request_late(cluster, host, "network rm web")?;
            ensure!(removed["network"]["id"] == new, "{new} is new: {removed}");

            // A number is an id only if no network has the number as name.
            let old = cluster.cli(leader).run("network create old")?["network"]["id"].clone();
            cluster.cli(host).run("network inspect old")?;
            cluster.daemon(host).pause()?;
            let new = cluster.cli(leader).run(&format!("network create {old}"))?["network"]["id"].clone();
            let removed = request_late(cluster, host, &format!("network rm {old}"))?;
            ensure!(removed["network"]["id"] == new, "{new} has the name {old}: {removed}");
            cluster.cli(leader).run("network rm old")?;
        }
        cluster.wait_same_state()
    })
}

/// A node can send, but receives nothing from the other nodes, so the node's copy of the state does not advance.
#[test]
fn a_node_that_does_not_hear_says_so_and_leaves_nothing_half_done() -> Result<()> {
    run(|cluster| {
        let leader = cluster.leader()?;
        let (deaf, name) = ((leader + 1) % 3, format!("h{}", (leader + 1) % 3 + 1));
        cluster.cli(leader).run("network create web")?;
        cluster.cli(deaf).run("network inspect web")?;
        let container = cluster.container(deaf, "c1")?;
        let host = cluster.hosts()[deaf].netns.clone();
        host.run(
            "nft",
            &["add table inet deaf; add chain inet deaf in { type filter hook input priority -10; }; \
                           add rule inet deaf in tcp dport 7300 drop"],
        )?;
        cluster.cli(deaf).refuses(
            &container.attach_line("web", ""),
            "NOT_HEARD",
            &["has carried out the command", "has not received the entry"],
        )?;
        wait_for("the cut to be reported", Duration::from_secs(20), || {
            let status = cluster.cli(deaf).run("status")?;
            ensure!(
                status["warnings"].to_string().contains("received nothing from the cluster"),
                "{}",
                status["warnings"]
            );
            let own = status["members"].as_array().context("no members")?.iter().find(|m| m["node"]["name"] == *name);
            ensure!(own.is_some_and(|own| own["missing"].as_u64() > Some(0)), "{own:?}");
            Ok(())
        })?;
        let output = cluster.cli(deaf).command("doctor")?.output()?;
        let found = String::from_utf8_lossy(&output.stdout);
        ensure!(found.contains("TCP port 7300 of this host"), "{found}");
        let before = cluster.cli(leader).run("status")?["last_index"].as_u64();
        cluster.cli(deaf).refuses("network create later", "NOT_HEARD", &["nothing was written", "received nothing"])?;
        cluster.cli(leader).refuses("network inspect later", "NETWORK_NOT_FOUND", &[])?;
        let after = cluster.cli(leader).run("status")?["last_index"].as_u64();
        ensure!(after <= before.map(|before| before + 1), "the log grows: {before:?}, {after:?}");

        host.run("nft", &["delete table inet deaf"])?;
        wait_for("all to be well again", Duration::from_secs(40), || {
            let status = cluster.cli(deaf).run("status")?;
            ensure!(!status["warnings"].to_string().contains("received nothing"), "{}", status["warnings"]);
            let leases = cluster.cli(leader).run("lease ls")?;
            ensure!(!leases.to_string().contains("pending"), "{leases}");
            Ok(())
        })?;
        cluster.cli(deaf).run(&container.attach_line("web", ""))?;
        cluster.wait_same_state()
    })
}
