//! Permanent loss of machines: the remaining nodes continue, and a lost node that comes back is refused.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Options, Pinger, run, run_with};
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;

use crate::docker::{NEWEST, appears, on_engines, reaches, run_on};

const SOON: Duration = Duration::from_secs(20);

/// Copies a folder with all attributes.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(copied.success(), "cannot copy {}", from.display());
    Ok(())
}

/// Kills a daemon and deletes the data folder.
fn destroy(cluster: &mut Cluster, host: usize) -> Result<()> {
    cluster.daemon(host).kill9()?;
    Ok(fs::remove_dir_all(cluster.daemon(host).data_dir())?)
}

#[test]
fn two_of_three_voters_are_destroyed() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        let (c1, _) = cluster.attached(2, "c1", "n")?;
        let (_, second) = cluster.attached(2, "c2", "n")?;
        let (_, third) = cluster.attached(0, "c3", "n")?;
        cluster.pinger(&c1, &third)?.lost_nothing(0)?;
        cluster.cli(2).refuses("recover --force", "NOT_RECOVERABLE", &["majority", "node rm"])?;
        let networks = cluster.cli(2).run("network ls")?["networks"].clone();
        let old = cluster.status(2)?;
        let pings = cluster.pinger(&c1, &second)?;
        for host in [0, 1] {
            // The copy of a running daemon's folder can be torn.
            cluster.daemon(host).kill9()?;
            copy(&cluster.daemon(host).data_dir(), &cluster.file(&format!("old-{host}")))?;
            fs::remove_dir_all(cluster.daemon(host).data_dir())?;
        }
        let start = Instant::now();
        let answer = wait_for("the leader to be gone", SOON, || cluster.cli(2).run("recover"))?;
        ensure!(answer["done"] == false && answer["removed"] == serde_json::json!(["h1", "h2"]), "{answer}");
        ensure!(answer["warnings"].to_string().contains("are lost"), "{answer}");
        ensure!(cluster.status(2)?["cluster_id"] == old["cluster_id"], "it was done without --force");
        let done = cluster.cli(2).run("recover --force")?;
        wait_for("writes", SOON, || cluster.cli(2).run("network create after").map(drop))?;
        bench_bound(start.elapsed(), Duration::from_secs(60));
        ensure!(done["done"] == true && done["cluster_id"] != old["cluster_id"], "{done}");
        // The state is complete, except for the containers of the lost hosts, and the traffic has continued.
        let now = cluster.cli(2).run("network ls")?["networks"].clone();
        ensure!(now[0]["network"]["id"] == networks[0]["network"]["id"], "{now}");
        let leases = cluster.cli(2).run("lease ls --network n --state active")?;
        ensure!(leases["leases"].as_array().map(Vec::len) == Some(2), "{leases}");
        // The other hosts join as new nodes.
        cluster.set_token(done["join_token"].as_str().context("no token")?);
        for host in [0, 1] {
            cluster.daemon(host).up()?;
            if host == 1 {
                let more = cluster.cli(2).run("token create")?;
                cluster.set_token(more["join_token"].as_str().context("no token")?);
            }
            cluster.join(host, 2)?;
        }
        cluster.wait_all_ready()?;
        cluster.wait_same_state()?;
        pings.lost_nothing(0)?;
        let (c4, _) = cluster.attached(1, "c4", "n")?;
        cluster.pinger(&c4, &second)?.lost_nothing(0)?;
        the_old_disk_is_refused(cluster)
    })
}

/// Restores the old disk of a lost node, and checks that the members refuse the node.
fn the_old_disk_is_refused(cluster: &mut Cluster) -> Result<()> {
    cluster.daemon(1).term()?;
    let (data, new) = (cluster.daemon(1).data_dir(), cluster.file("new-1"));
    fs::rename(&data, &new)?;
    fs::rename(cluster.file("old-1"), &data)?;
    cluster.daemon(1).up()?;
    let address = cluster.advertise(1);
    wait_for("the refusal in the log", SOON, || {
        for host in [0, 2] {
            let log = fs::read_to_string(cluster.daemon(host).log())?;
            let is_refused =
                log.lines().any(|line| line.contains(&address) && line.contains("no authority of this cluster"));
            if is_refused {
                return Ok(());
            }
        }
        anyhow::bail!("nobody has refused it")
    })?;
    wait_for("the old node to know", SOON, || {
        let warnings = cluster.status(1)?["warnings"].to_string();
        ensure!(warnings.contains("in another cluster") && warnings.contains("token create on h3"), "{warnings}");
        Ok(())
    })?;
    let error = cluster.cli(1).refused("network create never")?;
    ensure!(error.reason == "NO_QUORUM", "{error}");
    cluster.daemon(1).term()?;
    fs::remove_dir_all(&data)?;
    fs::rename(new, data)?;
    cluster.daemon(1).up()?;
    cluster.wait_all_ready()
}

/// After a kill, the recovery either has not begun, or completes without a new command.
#[test]
fn a_recovery_that_is_cut_off() -> Result<()> {
    run_with(Options { hosts: 3, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        cluster.wait_same_state()?;
        destroy(cluster, 0)?;
        destroy(cluster, 1)?;
        let answer = wait_for("the leader to be gone", SOON, || cluster.cli(2).run("recover"))?;
        for moment in [20, 60, 100, 200] {
            let mut command = cluster.cli(2).command("recover --force")?;
            let mut recovering =
                command.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null()).spawn()?;
            pontoon_tests::elapse(Duration::from_millis(moment));
            cluster.daemon(2).kill9()?;
            recovering.wait()?;
            cluster.daemon(2).up()?;
            let status = cluster.status(2)?;
            let members = status["members"].as_array().map(Vec::len);
            ensure!(members == Some(3) || members == Some(1), "{status}");
            if members == Some(1) {
                break;
            }
        }
        if cluster.status(2)?["members"].as_array().map(Vec::len) == Some(3) {
            wait_for("the leader to be gone", SOON, || cluster.cli(2).run("recover --force").map(drop))?;
        }
        wait_for("writes", SOON, || cluster.cli(2).run("network create after").map(drop))?;
        let listed = cluster.cli(2).run("network ls")?;
        ensure!(listed["networks"].as_array().map(Vec::len) == Some(2), "{answer} {listed}");
        Ok(())
    })
}

/// Checks that a host refuses a write, and that its status has a failure whose fix has these words.
fn has_lost_its_folder(cluster: &Cluster, host: usize, fix: &[&str]) -> Result<()> {
    let cause = "deleted, moved or replaced";
    cluster.cli(host).refuses("network create never", "DATA_DIR", &[cause, "pontoon status"])?;

    let verdict = &cluster.status(host)?["verdict"];
    ensure!(verdict["level"] == "failure" && verdict["summary"].to_string().contains(cause), "{verdict}");
    ensure!(fix.iter().all(|words| verdict["cure"].to_string().contains(words)), "{verdict}");
    Ok(())
}

#[test]
fn the_only_node_confirms_no_write_without_its_data_folder_and_saves_its_state_from_memory() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.cli(0).run("network create n --subnet 10.9.0.0/24")?;
        appears(cluster, 0, "n")?;
        run_on(cluster, 0, "n", "client", "")?;
        run_on(cluster, 0, "n", "server", "--ip 10.9.0.99")?;
        let pings = Pinger::start(&cluster.engine(0).netns("client")?, "10.9.0.99".parse()?, cluster.file("pings"))?;

        // The daemon may create a file during the deletion.
        let data = cluster.daemon(0).data_dir();
        wait_for("the deletion", SOON, || Ok(fs::remove_dir_all(&data)?))?;
        has_lost_its_folder(cluster, 0, &["pontoon backup --stale FILE", "pontoon restore FILE"])?;
        cluster.engine(0).refuses(&format!("run -d --net n {IMAGE}"), &["deleted, moved or replaced"])?;

        fs::create_dir_all(&data)?;
        has_lost_its_folder(cluster, 0, &[])?;
        cluster.cli(0).refuses("recover --force", "DATA_DIR", &["pontoon status"])?;
        cluster.engine(0).exec("client", "ping -c 1 server")?;

        let backup = cluster.file("backup");
        cluster.cli(0).run(&format!("backup --stale {}", backup.display()))?;
        crate::upgrade::leave_nothing(cluster, 0)?;
        pings.lost_nothing(1)?;

        crate::upgrade::restore(cluster, &backup)?;
        cluster.cli(0).refuses("network inspect never", "NETWORK_NOT_FOUND", &[])?;

        let id_in_engine = || cluster.engine(0).docker("network inspect --format {{.Id}} n");
        let of_old_cluster = id_in_engine()?;
        cluster.engine(0).docker("rm -f client server")?;
        // The daemon's next scan may remove the old network first.
        let _ = cluster.engine(0).try_docker(&format!("network rm {of_old_cluster}"))?;
        wait_for("the network of the new cluster", SOON, || {
            ensure!(id_in_engine()? != of_old_cluster, "the engine has the old network");
            Ok(())
        })?;
        run_on(cluster, 0, "n", "client", "")?;
        run_on(cluster, 0, "n", "server", "")?;
        reaches(cluster, 0, "client", "server")
    })
}

#[test]
fn a_voter_without_its_data_folder_counts_for_no_majority() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        let leader = cluster.leader()?;
        let follower = (leader + 1) % 3;
        let third = (leader + 2) % 3;
        let (client, _) = cluster.attached(leader, "client", "n")?;
        let (_, server) = cluster.attached(follower, "server", "n")?;
        let pings = cluster.pinger(&client, &server)?;

        // A copy takes the place of the follower's folder.
        cluster.daemon(third).kill9()?;
        let data = cluster.daemon(follower).data_dir();
        fs::rename(&data, cluster.file("original"))?;
        copy(&cluster.file("original"), &cluster.file("copy"))?;
        fs::rename(cluster.file("copy"), &data)?;
        let error = cluster.cli(leader).refused("network create uncertain")?;
        ensure!(["UNKNOWN_OUTCOME", "NO_QUORUM"].contains(&error.reason.as_str()), "{error}");

        let replace = format!("--replace h{}", follower + 1);
        has_lost_its_folder(cluster, follower, &[&replace])?;
        cluster.daemon(third).up()?;
        crate::upgrade::leave_nothing(cluster, follower)?;
        let join = format!("{} {replace}", cluster.join_line(follower, leader));
        wait_for("the replacement", SOON, || cluster.cli(follower).run(&join))?;
        wait_for("three voters", SOON, || {
            ensure!(cluster.status(follower)?["tolerates"] == 1, "a voter is missing");
            Ok(())
        })?;

        // The others elect a new leader, and the old one returns with its folder.
        let leader = cluster.leader()?;
        let data = cluster.daemon(leader).data_dir();
        fs::rename(&data, cluster.file("moved"))?;
        has_lost_its_folder(cluster, leader, &["put the folder back"])?;
        wait_for("a write", SOON, || cluster.cli((leader + 1) % 3).run("node label h1 written=yes"))?;

        cluster.daemon(leader).term()?;
        fs::rename(cluster.file("moved"), &data)?;
        cluster.daemon(leader).up()?;
        cluster.wait_all_ready()?;
        cluster.wait_same_state()?;
        pings.lost_nothing(20).map(drop)
    })
}

#[test]
fn a_backup_is_restored_into_a_new_cluster() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n --subnet 10.9.0.0/24 --reserve db=10.9.0.77 --label a=b")?;
        cluster.cli(0).run("network create m --ipv6")?;
        cluster.attached(1, "c1", "n")?;
        let file = cluster.file("backup");
        let answer = cluster.cli(1).run(&format!("backup {}", file.display()))?;
        ensure!(answer["linearizable"] == true, "{answer}");
        let before = cluster.cli(0).run("network ls")?["networks"].clone();
        let old = cluster.status(0)?["cluster_id"].clone();
        // The backup does not contain later changes.
        cluster.cli(0).run("network create later")?;
        for host in 0..3 {
            destroy(cluster, host)?;
            cluster.daemon(host).up()?;
        }
        let line = format!("restore {} --advertise {} --name h3 --token-uses 9", file.display(), cluster.advertise(2));
        let bytes = fs::read(&file)?;
        let damaged = cluster.file("damaged");
        fs::write(&damaged, &bytes[..bytes.len() - 9])?;
        let wrong = line.replace(&file.display().to_string(), &damaged.display().to_string());
        cluster.cli(2).refuses(&wrong, "INVALID_BACKUP", &["damaged or cut off", "another copy"])?;
        let answer = cluster.cli(2).run(&line)?;
        ensure!(answer["old_cluster_id"] == old && answer["cluster_id"] != old, "{answer}");
        ensure!(answer["networks"] == 2 && answer["nodes"] == 3, "{answer}");
        cluster.cli(2).refuses(&line, "ALREADY_IN_CLUSTER", &["pontoon leave"])?;
        cluster.set_token(answer["join_token"].as_str().context("no token")?);
        cluster.join(0, 2)?;
        cluster.join(1, 0)?;
        cluster.wait_all_ready()?;
        let after = cluster.cli(1).run("network ls")?["networks"].clone();
        let shown = |networks: &serde_json::Value| {
            let networks = networks.as_array().cloned().unwrap_or_default();
            networks.iter().map(|view| view["network"].to_string()).collect::<Vec<_>>()
        };
        ensure!(shown(&after) == shown(&before), "{after} is not {before}");
        let reserved = cluster.cli(0).run("lease inspect 10.9.0.77")?.to_string();
        ensure!(reserved.contains("db"), "{reserved}");
        let (c3, _) = cluster.attached(0, "c3", "n")?;
        let (_, second) = cluster.attached(2, "c2", "n")?;
        cluster.pinger(&c3, &second)?.lost_nothing(0).map(drop)
    })
}
