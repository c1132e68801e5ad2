//! Backends that the state has as running, but that a host cannot reach.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, run};
use pontoon_tests::{elapse, wait_for};
use pontoon_timing::bench_bound;

use super::engines::{resolves, serve};
use super::traffic::{Load, Target};
use super::{BOTH_PORTS, Member, PUBLISHED, SOON, create, from_outside, has_state};
use crate::docker::{on_engines, run_on};

const NAMES: [&str; 3] = ["w1", "w2", "w3"];
const BLOCK: &str = "table inet closed { chain input { type filter hook input priority 0; udp dport 4789 drop; }; }";
/// Time within which a broken path is the last choice.
const DETECTION: Duration = Duration::from_secs(10);

/// Publishes the containers with the alias `site`, and returns the port of each host.
fn publish(cluster: &Cluster) -> Result<[Target; 3]> {
    create(cluster, "web --network app --select alias=site")?;
    cluster.cli(0).run(&format!("publish add web {BOTH_PORTS}"))?;

    let entries = [0, 1, 2].map(|host| from_outside(cluster, host, PUBLISHED).only_ipv4());
    entries.iter().try_for_each(|entry| entry.leads_to(&NAMES))?;
    Ok(entries)
}

fn on_last_host(cluster: &Cluster, nft: &str) -> Result<()> {
    cluster.hosts()[2].netns.run("nft", &[nft]).map(drop)
}

#[test]
fn a_path_that_breaks_at_once_and_an_unconfirmed_host_are_the_last_choice() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create app")?;
        let attach = |host: usize| Member::attach(cluster, host, NAMES[host], "app", "--alias site");
        let _backends = [attach(0)?, attach(1)?, attach(2)?];
        let entries = publish(cluster)?;
        let comes_to = |cluster: &Cluster, state| wait_for(state, SOON * 2, || has_state(cluster, 0, "w3", state));

        // The hosts share their first network only now, and so are in the long pause between two probes.
        let begun = Instant::now();
        on_last_host(cluster, BLOCK)?;
        comes_to(cluster, "unreachable")?;
        entries[0].leads_to(&NAMES[..2])?;
        entries[2].leads_to(&NAMES[2..])?;
        bench_bound(begun.elapsed(), DETECTION);
        on_last_host(cluster, "delete table inet closed")?;
        entries[0].leads_to(&NAMES)?;

        cluster.daemon(2).kill9()?;
        cluster.cut(2)?;
        comes_to(cluster, "host_down")?;
        cluster.heal(2)?;
        comes_to(cluster, "unreachable")?;
        cluster.daemon(2).up()?;
        comes_to(cluster, "ready")
    })
}

#[test]
fn a_broken_path_stays_the_last_choice_while_the_daemon_behind_it_is_down() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create app")?;
        let attach = |host: usize| Member::attach(cluster, host, NAMES[host], "app", "--alias site");
        let _backends = [attach(0)?, attach(2)?];
        create(cluster, "web --network app --select alias=site")?;

        on_last_host(cluster, BLOCK)?;
        wait_for("the broken path", SOON * 2, || has_state(cluster, 0, "w3", "unreachable"))?;

        cluster.daemon(2).kill9()?;
        elapse(DETECTION);
        has_state(cluster, 0, "w3", "unreachable")?;

        on_last_host(cluster, "delete table inet closed")?;
        cluster.daemon(2).up()?;
        wait_for("the mended path", SOON * 2, || has_state(cluster, 0, "w3", "ready"))
    })
}

fn start_backends(cluster: &Cluster) -> Result<Vec<Member>> {
    cluster.cli(0).run("network create app --wait")?;
    let start = |host: usize| {
        run_on(cluster, host, "app", NAMES[host], "--network-alias site")?;
        serve(cluster, host, NAMES[host])
    };
    (0..cluster.hosts().len()).map(start).collect()
}

#[test]
fn a_broken_path_fails_no_request_and_no_name_after_10_s_before_release() -> Result<()> {
    on_engines(&[EngineKind::NEWEST; 3], |cluster| {
        let backends = start_backends(cluster)?;
        let entries = publish(cluster)?;

        on_last_host(cluster, BLOCK)?;
        elapse(DETECTION);
        let loads = entries.each_ref().map(Load::start);
        resolves(&backends[0], "site", &[backends[0].addresses[0], backends[1].addresses[0]])?;

        (0..15).try_for_each(|_| loads[0].advances())?;
        loads.into_iter().try_for_each(Load::lost_nothing)
    })
}

#[test]
fn the_boot_of_the_dead_voter_fails_no_request_before_release() -> Result<()> {
    on_engines(&[EngineKind::NEWEST; 2], |cluster| {
        let mut backends = start_backends(cluster)?;
        create(cluster, "web --network app --select alias=site")?;
        cluster.cli(0).run(&format!("publish add web {BOTH_PORTS}"))?;
        let entry = from_outside(cluster, 1, PUBLISHED).only_ipv4();
        entry.leads_to(&NAMES[..2])?;

        drop(backends.remove(0));
        cluster.cut_power(0)?;
        has_state(cluster, 1, "w1", "host_down")?;
        entry.leads_to(&["w2"])?;

        let load = Load::start(&entry);
        cluster.boot(0)?;
        cluster.wait_all_ready()?;
        (0..10).try_for_each(|_| load.advances())?;
        load.lost_nothing()?;

        ensure!(cluster.engine(0).docker("start w1")?.trim() == "w1");
        let _again = serve(cluster, 0, "w1")?;
        entry.leads_to(&NAMES[..2])
    })
}
