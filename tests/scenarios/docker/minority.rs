//! The only voter is down. Running containers continue, known containers start again, and addresses outside the host's block are
//! refused.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, OUTSIDE};
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;

use super::restarts::{TWO, address, pinger, placed, two_containers};
use super::{CREATE, SOON, appears, interface, loses_nothing, on_engines, run_on};

/// Checks that a container with a new address is refused in time, with the reason. `more` are options of `docker run`.
fn what_is_new_is_refused(cluster: &Cluster, more: &str) -> Result<()> {
    let begin = Instant::now();
    cluster.engine(1).refuses(&format!("run -d --net app --name new {more} {IMAGE}"), &["no answer from h1"])?;
    bench_bound(begin.elapsed(), Duration::from_secs(10));
    cluster.engine(1).docker("rm -f new").map(drop)
}

/// Restarts the voter, and checks that a new container starts with a free address.
fn goes_on(cluster: &mut Cluster, taken: &[IpAddr]) -> Result<()> {
    cluster.daemon(0).up()?;
    wait_for("new containers to be taken again", SOON, || {
        cluster.engine(1).docker("rm -f new")?;
        run_on(cluster, 1, "app", "new", "")
    })?;
    let new = address(cluster, 1, "new")?;
    ensure!(!taken.contains(&new), "{new} is given twice");
    Ok(())
}

#[test]
fn an_engine_that_leaves_its_containers_alone() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.engine_mut(1).stop()?;
        cluster.engine_mut(1).args_mut().push("--live-restore".into());
        cluster.engine_mut(1).start()?;
        let [first, second] = two_containers(cluster, "")?;
        ensure!(cluster.leader()? == 0, "the second of two does not vote");
        let pinger = pinger(cluster, second)?;
        cluster.daemon(0).kill9()?;
        cluster.engine_mut(1).kill9()?;
        cluster.engine_mut(1).start()?;
        ensure!(address(cluster, 1, "c2")? == second);
        loses_nothing(cluster, 1, "c2", first)?;
        what_is_new_is_refused(cluster, "--ip 10.0.0.60")?;
        goes_on(cluster, &[first, second])?;
        pinger.lost_nothing(20)?;
        placed(cluster, 3)
    })
}

/// Waits until a container is up, and returns the address.
fn up(cluster: &Cluster, container: &str) -> Result<IpAddr> {
    wait_for(&format!("{container} to be up"), SOON * 3, || interface(cluster, 1, container, "eth0"))?;
    address(cluster, 1, container)
}

/// Containers on the second host keep their addresses through every kind of restart without a majority. `c3` has a
/// fixed address.
fn containers_start_again(kinds: &[EngineKind]) -> Result<()> {
    on_engines(kinds, |cluster| {
        let [first, second] = two_containers(cluster, "")?;
        cluster.engine(1).docker("update --restart always c2")?;
        let third: IpAddr = "10.0.0.50".parse()?;
        run_on(cluster, 1, "app", "c3", "--ip 10.0.0.50 --restart always")?;
        // `c4` stops while the cluster has a majority: the address is kept for `c4`.
        run_on(cluster, 1, "app", "c4", "")?;
        placed(cluster, 4)?;
        let fourth = address(cluster, 1, "c4")?;
        cluster.engine(1).docker("stop -t 0 c4")?;
        let keeps = |state: &str| {
            let lease = cluster.cli(0).run(&format!("lease inspect {fourth}"))?;
            ensure!(lease.to_string().contains(&format!("\"{state}\"")), "{lease}");
            Ok(())
        };
        wait_for("the address to be kept", SOON, || keeps("kept"))?;
        cluster.daemon(0).kill9()?;

        let begin = Instant::now();
        cluster.engine(1).docker("start c4")?;
        println!("a container starts without a majority in {:?}", begin.elapsed());
        cluster.engine(1).docker("restart -t 0 c3")?;
        let all = |cluster: &Cluster| -> Result<()> {
            for (container, had) in [("c2", second), ("c3", third), ("c4", fourth)] {
                let now = up(cluster, container)?;
                ensure!(now == had, "{container} had {had} and has {now}");
                loses_nothing(cluster, 1, container, third)?;
            }
            // The first host knows `c4` as stopped, and learns nothing without its daemon.
            for (container, had) in [("c2", second), ("c3", third)] {
                loses_nothing(cluster, 1, container, first)?;
                loses_nothing(cluster, 0, "c1", had)?;
            }
            loses_nothing(cluster, 1, "c4", OUTSIDE.into())
        };
        all(cluster)?;
        // Names on the other host resolve to the last known addresses.
        for container in ["c2", "c3"] {
            wait_for("c1 to be found", SOON, || cluster.engine(1).exec(container, "ping -c 1 -W 1 c1"))?;
        }
        // The daemon restores the state from disk.
        cluster.daemon(1).kill9()?;
        cluster.daemon(1).up()?;
        all(cluster)?;
        what_is_new_is_refused(cluster, "--ip 10.0.0.60")?;
        cluster.engine(1).docker("stop -t 0 c4")?;
        the_engine_restarts(cluster, first, third, fourth)?;

        goes_on(cluster, &[first, second, third, fourth])?;
        cluster.engine(1).docker("start c4")?;
        placed(cluster, 5)?;
        loses_nothing(cluster, 1, "c4", first)?;
        for container in ["c2", "c3", "c4"] {
            loses_nothing(cluster, 0, "c1", address(cluster, 1, container)?)?;
        }
        cluster.wait_same_state()
    })
}

/// Restarts all containers except `c4`. A starting engine does not tell which container starts, so `c2`
/// gets a new address. `c3` requests its fixed address.
fn the_engine_restarts(cluster: &mut Cluster, first: IpAddr, third: IpAddr, fourth: IpAddr) -> Result<()> {
    for crash in [false, true] {
        if crash {
            cluster.daemon(1).kill9()?;
            cluster.engine_mut(1).kill9()?;
            cluster.daemon(1).up()?;
        } else {
            cluster.engine_mut(1).stop()?;
        }
        cluster.engine_mut(1).start()?;
        ensure!(up(cluster, "c3")? == third, "c3 has another address, crash: {crash}");
        let now = up(cluster, "c2")?;
        ensure!(now != fourth, "c2 has the address of c4, crash: {crash}");
        loses_nothing(cluster, 1, "c2", third)?;
        loses_nothing(cluster, 1, "c3", first)?;
    }
    Ok(())
}

#[test]
fn containers_start_again_on_the_oldest_engine_before_release() -> Result<()> {
    containers_start_again(&[EngineKind::Debian, EngineKind::Debian])
}

#[test]
fn containers_start_again_on_a_newer_engine() -> Result<()> {
    containers_start_again(&TWO)
}

/// The engine does not say which container starts.
#[test]
fn containers_that_start_in_turn_get_their_own_addresses() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} app"))?;
        appears(cluster, 1, "app")?;
        for container in ["c1", "c2"] {
            run_on(cluster, 1, "app", container, "")?;
        }
        placed(cluster, 2)?;
        let had = [address(cluster, 1, "c1")?, address(cluster, 1, "c2")?];
        for majority in [true, false] {
            for container in ["c1", "c2"] {
                cluster.engine(1).docker(&format!("stop -t 0 {container}"))?;
            }
            if !majority {
                cluster.daemon(0).kill9()?;
            }
            for container in ["c1", "c2"] {
                cluster.engine(1).docker(&format!("start {container}"))?;
            }
            let have = [address(cluster, 1, "c1")?, address(cluster, 1, "c2")?];
            ensure!(have == had, "they had {had:?} and have {have:?}, majority: {majority}");
            loses_nothing(cluster, 1, "c1", address(cluster, 1, "c2")?)?;
            if majority {
                placed(cluster, 2)?;
            }
        }
        goes_on(cluster, &had)?;
        placed(cluster, 3)?;
        let answer = cluster.cli(0).run("network inspect app")?;
        for container in ["c1", "c2"] {
            let own = format!("\"{}\"", address(cluster, 1, container)?);
            let known = answer["endpoints"].as_array().into_iter().flatten();
            let known = known.filter(|view| view["endpoint"]["name"] == container).map(serde_json::Value::to_string);
            ensure!(known.clone().count() == 1 && known.into_iter().all(|view| view.contains(&own)), "{answer}");
        }
        Ok(())
    })
}
