//! Two hosts that shut down in order: the only voter first hands over its vote. The scenarios of the packages do the
//! same with systemd.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::{Signal, kill};
use pontoon_tests::lab::{Cluster, Docker, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::wait_for;

use super::{CHANGE, hosts, voters, wait_voters};
use crate::docker::appears;

/// Number of containers that start while the other host is off: more than a host has spare addresses.
const RUNS_WHILE_OFF: usize = 5;

/// Stops the daemons of hosts that shut down at the same time, and disconnects the hosts.
fn shut_down(cluster: &mut Cluster, hosts: &[usize]) -> Result<()> {
    for &host in hosts {
        kill(cluster.daemon(host).pid().context("the daemon does not run")?, Signal::SIGUSR1)?;
    }
    for &host in hosts {
        wait_for("the daemon to stop", CHANGE, || cluster.status(host).err().context("the daemon answers"))?;
        cluster.daemon(host).term()?;
        cluster.cut(host)?;
        // A reboot empties `/run`.
        fs::remove_file(cluster.daemon(host).socket().with_extension("confirmed"))?;
    }
    Ok(())
}

fn boot(cluster: &mut Cluster, host: usize) -> Result<()> {
    cluster.heal(host)?;
    cluster.daemon(host).up()
}

fn only_voter_is(cluster: &Cluster, host: usize) -> Result<()> {
    let voters = voters(cluster, host)?;
    ensure!(voters.iter().eq([&cluster.hosts()[host].name]), "{voters:?} vote");
    Ok(())
}

/// Reboots a host, while a client starts one container after the other on the other host.
fn reboot_under_load(cluster: &mut Cluster, host: usize) -> Result<()> {
    let docker = Docker::clone(cluster.engine(1 - host));
    let (runs, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                docker.docker(&format!("run -d --stop-timeout 0 --net app {IMAGE}"))?;
                runs.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        let more_runs = |count: usize| {
            let wanted = runs.load(Ordering::Relaxed) + count;
            let is_over = || runs.load(Ordering::Relaxed) >= wanted || client.is_finished();
            wait_for("more containers", CHANGE * 2, || is_over().then_some(()).context("too few have started"))
        };
        let mut reboot = || {
            more_runs(1)?;
            cluster.engine_mut(host).stop()?;
            shut_down(cluster, &[host])?;
            more_runs(RUNS_WHILE_OFF)?;
            boot(cluster, host)?;
            cluster.engine_mut(host).start()?;
            more_runs(1)
        };
        let rebooted = reboot();
        done.store(true, Ordering::Relaxed);
        println!("{runs:?} containers have started during the reboot of h{}", host + 1);
        client.join().unwrap_or_else(|_| Err(anyhow!("the client has panicked"))).and(rebooted)
    })
}

#[test]
fn a_reboot_of_the_voters_host_fails_no_docker_run_on_the_other_host() -> Result<()> {
    run_with(Options { engines: vec![EngineKind::NEWEST; 2], ..hosts(2) }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app")?;
        (0..2).try_for_each(|host| appears(cluster, host, "app"))?;
        for host in 0..2 {
            // Only a node that answers and has the whole log can take over the vote.
            cluster.wait_all_ready()?;
            cluster.wait_same_state()?;
            only_voter_is(cluster, host)?;
            reboot_under_load(cluster, host)?;
        }
        only_voter_is(cluster, 0)?;
        cluster.wait_same_state()
    })
}

#[test]
fn two_hosts_come_back_after_they_have_shut_down_together_or_in_turn() -> Result<()> {
    run_with(hosts(2), |cluster| {
        cluster.form()?;
        // A restart of the daemon does not move the vote.
        cluster.daemon(0).term()?;
        cluster.daemon(0).up()?;
        cluster.wait_same_state()?;
        only_voter_is(cluster, 0)?;

        // The host that stops last has the vote, and needs no other host after its boot.
        shut_down(cluster, &[0])?;
        shut_down(cluster, &[1])?;
        let log = fs::read_to_string(cluster.daemon(1).log())?;
        ensure!(log.contains("this node keeps the only vote"), "{log}");
        boot(cluster, 1)?;
        wait_for("a write", CHANGE, || cluster.cli(1).run("node label h1 round=alone"))?;
        boot(cluster, 0)?;

        for (round, order) in [[1, 0], [0, 1]].into_iter().enumerate() {
            cluster.wait_same_state()?;
            cluster.cli(0).run(&format!("network create n{round}"))?;
            shut_down(cluster, &order)?;
            order.into_iter().try_for_each(|host| boot(cluster, host))?;
            wait_for("a write", CHANGE, || cluster.cli(0).run(&format!("node label h1 round={round}")))?;
            cluster.wait_same_state()?;
            cluster.cli(1).run(&format!("network inspect n{round}"))?;
        }
        cluster.wait_same_state()
    })
}

/// The old daemon does not know of the shutdown, and prefers the promoted node as the voter.
#[test]
fn an_old_daemon_takes_over_the_only_vote_until_the_promoted_node_is_back_before_release() -> Result<()> {
    run_with(hosts(2), |cluster| {
        cluster.daemon(1).term()?;
        std::fs::remove_dir_all(cluster.daemon(1).data_dir())?;
        cluster.daemon(1).options_mut().program = Some(crate::upgrade::WITHOUT_TABLE);
        cluster.daemon(1).up()?;
        // The founder is old, because a cluster refuses daemons below its feature level.
        let created = cluster.cli(1).run(&format!("init --advertise {} --name h2", cluster.advertise(1)))?;
        cluster.set_token(created["join_token"].as_str().unwrap_or_default());
        cluster.join(0, 1)?;
        cluster.wait_all_ready()?;
        cluster.cli(0).run("node promote h1")?;
        wait_voters(cluster, 0, "h1 to vote alone", |voters| voters.iter().eq(["h1"]))?;
        shut_down(cluster, &[0])?;
        wait_for("h1 to be down", CHANGE, || {
            let nodes = cluster.cli(1).run("node ls")?.to_string();
            ensure!(nodes.contains("\"down\""), "{nodes}");
            Ok(())
        })?;
        cluster.cli(1).run("network create meanwhile")?;
        boot(cluster, 0)?;
        wait_voters(cluster, 0, "the vote to return", |voters| voters.iter().eq(["h1"]))?;
        // The old daemon still leads.
        shut_down(cluster, &[0])?;
        cluster.cli(1).run("network create later")?;
        only_voter_is(cluster, 1)
    })
}
