//! Too many nodes are down: writes fail with a reason, reads and traffic continue.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use pontoon_tests::lab::{Cluster, run};
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;
use serde_json::json;

use super::environment::Environment;
use super::policy::in_parallel;

/// Maximum response time of a request without quorum.
const ANSWER: Duration = Duration::from_secs(5);

/// Creates a network with a new name as soon as a majority has a leader.
pub(crate) fn create_after_election(cluster: &Cluster, host: usize, network: &str) -> Result<()> {
    let mut may_exist = false;
    wait_for(&format!("the creation of {network}"), Duration::from_secs(30), || {
        let Err(error) = cluster.cli(host).try_run(&format!("network create {network}"))? else { return Ok(()) };
        may_exist |= !["NO_QUORUM", "NETWORK_NAME_TAKEN"].contains(&error.reason.as_str());
        ensure!(may_exist && error.reason == "NETWORK_NAME_TAKEN", "{error}");
        Ok(())
    })
}

/// Checks that every kind of write fails in time, and that the error names the missing nodes. Returns false if the
/// network `late` may still be created, because the outcome of the write is unknown.
fn writes_are_refused(cluster: &Cluster, host: usize, missing: &[&str]) -> Result<bool> {
    let certain = AtomicBool::new(true);
    let cli = cluster.cli(host);
    let container = cluster.container(host, "late")?;
    let attach = container.attach_line("my-overlay", "");
    let writes = [
        "network create late",
        "network rm my-overlay",
        "node label h1 a=b",
        "node rm h2 --force",
        "leave",
        attach.as_str(),
        "detach --network my-overlay --name c1",
    ];
    in_parallel(&writes, |&line| {
        let start = Instant::now();
        let error = cli.refused(line)?;
        let took = start.elapsed();
        bench_bound(took, ANSWER);
        ensure!(["NO_QUORUM", "UNKNOWN_OUTCOME"].contains(&error.reason.as_str()), "`{line}`: {error}");
        certain.fetch_and(line != "network create late" || error.reason == "NO_QUORUM", Ordering::Relaxed);
        for name in missing {
            ensure!(error.text().contains(name), "`{line}` does not say that {name} is missing: {error}");
        }
        Ok(())
    })?;
    ensure!(container.interface("eth0")?.is_none(), "a refused attach has left an interface");
    Ok(certain.into_inner())
}

#[test]
fn without_quorum_writes_are_refused_and_reads_are_old() -> Result<()> {
    Environment::Plain.run(|cluster, field| {
        let ways = field.pairs().map(|(from, to)| cluster.pinger(&from.container, &to.attached[0]));
        let ways = ways.collect::<Result<Vec<_>>>()?;
        cluster.daemon(1).kill9()?;
        cluster.daemon(2).kill9()?;
        // A leader that has just lost the other voters still writes to the local log: the outcome is unknown, not
        // refused.
        wait_for("the loss to be noticed", Duration::from_secs(20), || {
            let error = cluster.cli(0).refused("network create unsettled")?;
            ensure!(error.reason == "NO_QUORUM", "{error}");
            Ok(())
        })?;
        let certain = writes_are_refused(cluster, 0, &["h2", "h3"])?;
        for line in ["network ls", "network inspect my-overlay", "node ls", "lease ls", "lease inspect 10.0.0.2"] {
            let start = Instant::now();
            let answer = cluster.cli(0).run(line)?;
            bench_bound(start.elapsed(), ANSWER);
            let freshness = &answer["freshness"];
            ensure!(freshness["linearizable"] == false && freshness["reason"] != "", "`{line}`: {freshness}");
            ensure!(freshness["applied_index"].as_u64() > Some(0), "`{line}`: {freshness}");
        }
        cluster.status(0)?;
        for way in ways {
            way.lost_nothing(50)?;
        }
        cluster.daemon(1).up()?;
        create_after_election(cluster, 0, "again")?;
        let answer = cluster.cli(0).run("network ls")?;
        ensure!(answer["freshness"]["linearizable"] == true, "{answer}");
        let names = answer["networks"].to_string();
        ensure!(!certain || !names.contains("\"late\""), "a write that was refused was applied later: {names}");
        Ok(())
    })
}

/// A leader that is cut off acknowledges nothing, and the other nodes continue. After the cut, all nodes agree.
#[test]
fn a_leader_that_is_cut_off() -> Result<()> {
    Environment::Plain.run(|cluster, _| {
        let leader = cluster.leader()?;
        let name = cluster.hosts()[leader].name.clone();
        cluster.cut(leader)?;
        let others: Vec<usize> = (0..3).filter(|&host| host != leader).collect();
        let missing: Vec<String> = others.iter().map(|&host| cluster.hosts()[host].name.clone()).collect();
        create_after_election(cluster, others[0], "meanwhile")?;
        let missing: Vec<&str> = missing.iter().map(String::as_str).collect();
        let start = Instant::now();
        let error = cluster.cli(leader).refused("network create lonely")?;
        bench_bound(start.elapsed(), ANSWER);
        ensure!(missing.iter().all(|name| error.text().contains(name)), "{name} does not name {missing:?}: {error}");
        cluster.heal(leader)?;
        cluster.wait_all_ready()?;
        cluster.wait_same_state()?;
        cluster.cli(leader).run("network inspect meanwhile").map(drop)
    })
}

#[test]
fn status_says_how_many_losses_the_cluster_stands() -> Result<()> {
    Environment::Plain.run(|cluster, _| {
        cluster.daemon(2).kill9()?;
        wait_for("the loss to be seen", Duration::from_secs(20), || {
            let status = cluster.status(cluster.leader()?)?;
            ensure!(status["tolerates"] == 0, "{status}");
            let members = status["members"].to_string();
            ensure!(members.contains("\"down\""), "{members}");
            Ok(())
        })
    })
}

/// Maximum number of attempts. The daemon reports a new interface to the cluster within milliseconds, so an attempt may
/// come too late.
const TRIES: usize = 24;

/// Quorum is lost after the cluster has assigned the lease, and before the cluster knows that the interface exists.
#[test]
fn quorum_is_lost_midway() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        for number in 0..TRIES {
            if attach_is_cut_off(cluster, &format!("c{number}"))? {
                return Ok(());
            }
        }
        bail!("none of {TRIES} attaches was cut off midway")
    })
}

#[test]
fn a_restart_does_not_undo_a_detach_that_has_lost_the_quorum() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        for number in 0..TRIES {
            if detach_is_cut_off(cluster, &format!("c{number}"))? {
                return Ok(());
            }
        }
        bail!("none of {TRIES} detaches was cut off midway")
    })
}

/// Pauses the other daemons when the interface of a detach is gone. Returns whether the detach was interrupted.
fn detach_is_cut_off(cluster: &mut Cluster, name: &str) -> Result<bool> {
    let container = cluster.container(0, name)?;
    cluster.cli(0).run(&container.attach_line("n", "--ifname early0"))?;
    let mut inside = container.netns.command("sleep").arg("60").spawn()?;
    let links = format!("/proc/{}/net/dev", inside.id());
    let has_interface = || fs::read_to_string(&links).is_ok_and(|links| links.contains("early0"));
    wait_for("the process to enter the namespace", ANSWER, || has_interface().then_some(()).context("not yet"))?;

    let cli = cluster.cli(0);
    let line = format!("detach --name {name}");
    let request = thread::spawn(move || cli.try_run(&line));
    while has_interface() && !request.is_finished() {
        thread::yield_now();
    }
    cluster.pause(&[1, 2])?;
    let is_interrupted = request.join().map_err(|_| anyhow!("the request panicked"))??.is_err();

    if is_interrupted {
        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;
        wait_for("the first pass", ANSWER * 6, || {
            let status = cluster.status(0)?;
            ensure!(status["data_plane"]["first_pass_done"] == true, "{status}");
            Ok(())
        })?;
    }
    let is_back = has_interface();
    inside.kill()?;
    inside.wait()?;
    ensure!(!is_back, "the interface is back");

    cluster.daemon(1).resume()?;
    cluster.daemon(2).resume()?;
    wait_for("the lease to be released", ANSWER * 6, || {
        let answer = cluster.cli(1).run("lease ls --state active")?;
        ensure!(answer["freshness"]["linearizable"] == true && answer["leases"] == json!([]), "{answer}");
        Ok(())
    })?;
    cluster.wait_all_ready()?;
    Ok(is_interrupted)
}

/// Pauses the other daemons when the interface of an attach appears. Returns whether the attach was interrupted.
fn attach_is_cut_off(cluster: &mut Cluster, name: &str) -> Result<bool> {
    let container = cluster.container(0, name)?;
    let mut inside = container.netns.command("sleep").arg("60").spawn()?;
    let links = format!("/proc/{}/net/dev", inside.id());
    let (cli, line) = (cluster.cli(0), container.attach_line("n", "--ifname late0"));
    let request = thread::spawn(move || cli.try_run(&line));
    let start = Instant::now();
    // Read without a pause, because the daemon reports the interface to the cluster within milliseconds.
    while !fs::read_to_string(&links)?.contains("late0") {
        ensure!(start.elapsed() < ANSWER * 6, "no interface after {:?}", start.elapsed());
        thread::yield_now();
    }
    cluster.pause(&[1, 2])?;
    let lost = Instant::now();
    let answer = request.join().map_err(|_| anyhow!("the request panicked"))??;
    let took = lost.elapsed();
    let left = [container.interface("late0")?, container.interface("eth1")?];
    inside.kill()?;
    inside.wait()?;
    cluster.daemon(1).resume()?;
    cluster.daemon(2).resume()?;
    let Err(error) = answer else {
        cluster.wait_all_ready()?;
        return Ok(false);
    };
    eprintln!("{name} was answered {took:?} after quorum was lost: {error}");
    bench_bound(took, ANSWER);
    ensure!(["NO_QUORUM", "UNKNOWN_OUTCOME"].contains(&error.reason.as_str()), "{error}");
    ensure!(left == [None, None], "interfaces are left: {left:?}");
    wait_for("the lease to be released", Duration::from_secs(20), || {
        for state in ["pending", "active"] {
            let answer = cluster.cli(0).run(&format!("lease ls --state {state}"))?;
            ensure!(answer["freshness"]["linearizable"] == true, "{answer}");
            let leases = answer["leases"].as_array().context("no leases")?;
            ensure!(leases.iter().all(|view| view["lease"]["name"] != name), "{answer}");
        }
        Ok(())
    })?;
    cluster.wait_all_ready()?;
    ensure!(container.interface("late0")?.is_none(), "the interface is back");
    Ok(true)
}
