//! Containers come and go on two hosts while daemons and engines are killed.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, Docker, EngineKind, IMAGE};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::{CREATE, appears, on_engines};
use crate::policy::in_parallel;

/// Number of containers between two kills.
const KILL_EVERY: usize = 30;
/// Number of containers at a time.
const AT_A_TIME: usize = 8;
/// VXLAN device of the network for probes between nodes.
const PROBES: &str = "vx16777215";
/// Time limit for the clean-up: unused leases end after a delay.
const TIDY: Duration = Duration::from_secs(60);

/// Names of the running containers, by address.
#[derive(Default)]
struct Running(Mutex<BTreeMap<String, String>>);

impl Running {
    fn enter(&self, address: &str, name: &str) -> Result<()> {
        let mut all = self.0.lock().ok().context("poisoned")?;
        let other = all.insert(address.to_owned(), name.to_owned());
        ensure!(other.is_none(), "{name} and {other:?} have {address} at the same time");
        Ok(())
    }

    fn leave(&self, address: &str) {
        if let Ok(mut all) = self.0.lock() {
            all.remove(address);
        }
    }
}

/// Starts, checks and removes a container. Returns the error message of `docker run` if the container did not start.
fn live(engine: &Docker, name: &str, running: &Running) -> Result<Option<String>> {
    let run = ["run", "-d", "--net", "churn", "--name", name, IMAGE];
    if let Err(error) = engine.try_docker_args(&run)? {
        // The engine keeps a container that was created and did not start.
        remove(engine, name)?;
        return Ok(Some(error.stderr));
    }
    let address = || engine.try_docker_args(&["exec", name, "hostname", "-i"]);
    // A container that ended with a killed engine has no address.
    if let Ok(first) = address()? {
        running.enter(&first, name)?;
        let second = address()?;
        // The address must be free in `running` before the removal of the container. Another container may get the
        // address at once.
        running.leave(&first);
        if let Ok(second) = second {
            ensure!(second == first, "{name} had {first} and has {second}");
        }
    }
    remove(engine, name)?;
    Ok(None)
}

/// Removes a container, with retries while the engine is down.
fn remove(engine: &Docker, name: &str) -> Result<()> {
    wait_for(&format!("{name} to be removed"), TIDY, || match engine.try_docker_args(&["rm", "-f", name])? {
        Err(error) if !error.stderr.contains("No such container") => bail!("{error}"),
        _ => Ok(()),
    })
}

/// Returns whether an error message gives one of the expected reasons.
fn is_explained(error: &str) -> bool {
    let engine_is_down = ["Cannot connect to the Docker daemon", "error during connect"];
    let daemon_was_killed = ["pontoond stopped before the answer; run the command again"];
    let cluster_is_busy = ["no majority of voters"];
    engine_is_down.iter().chain(&daemon_was_killed).chain(&cluster_is_busy).any(|words| error.contains(words))
}

/// Runs containers until the total number is reached.
fn work(
    engines: [Docker; 2],
    next: &AtomicUsize,
    total: usize,
    running: &Running,
    failures: &Mutex<Vec<String>>,
) -> Result<()> {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= total {
            return Ok(());
        }
        let failure = live(&engines[number % 2], &format!("c{number}"), running)?;
        if let (Some(failure), Ok(mut failures)) = (failure, failures.lock()) {
            failures.push(failure);
        }
    }
}

/// Kills and restarts a daemon and an engine after every [`KILL_EVERY`] containers, on varying hosts.
fn harm(cluster: &mut Cluster, next: &AtomicUsize, total: usize) -> Result<()> {
    for round in 1..total.div_ceil(KILL_EVERY) {
        wait_for("the containers to go on", Duration::from_secs(120), || {
            let started = next.load(Ordering::Relaxed);
            ensure!(started >= round * KILL_EVERY, "{started} are begun");
            Ok(())
        })?;
        let (daemon, engine) = (round % 2, round / 2 % 2);
        cluster.daemon(daemon).kill9()?;
        cluster.daemon(daemon).up()?;
        cluster.engine_mut(engine).kill9()?;
        cluster.engine_mut(engine).start()?;
    }
    Ok(())
}

/// Waits until no lease, endpoint or interface is left, and removes the network.
fn is_tidy(cluster: &Cluster) -> Result<()> {
    wait_for("everything to be given back", TIDY, || {
        let leases = cluster.cli(0).run("lease ls --network churn")?;
        let used =
            |view: &&serde_json::Value| ["pending", "active", "kept"].iter().any(|s| view["lease"]["state"] == **s);
        let left: Vec<_> = leases["leases"].as_array().into_iter().flatten().filter(used).collect();
        ensure!(left.is_empty(), "{left:?}");
        let answer = cluster.cli(1).run("network inspect churn")?;
        ensure!(answer["endpoints"].as_array().is_none_or(Vec::is_empty), "{answer}");
        for host in [0, 1] {
            let overlay = cluster.overlay(host).run("ip", &["-o", "link"])?;
            let is_left = |line: &str| line.contains('@') && !line.contains(PROBES);
            ensure!(!overlay.lines().any(is_left), "h{}: {overlay}", host + 1);
            let own = cluster.hosts()[host].netns.run("ip", &["-o", "link"])?;
            // A killed engine may leave a device on the engine's own bridge. Only Pontoon's devices count.
            ensure!(!own.contains(": pt"), "h{}: {own}", host + 1);
        }
        Ok(())
    })?;
    cluster.cli(0).run("network rm churn").map(drop)
}

#[test]
fn nothing_is_left_of_50_containers() -> Result<()> {
    nothing_is_left_of(50)
}

#[test]
fn nothing_is_left_of_300_containers_before_release() -> Result<()> {
    nothing_is_left_of(300)
}

fn nothing_is_left_of(total: usize) -> Result<()> {
    on_engines(&[EngineKind::NEWEST; 2], |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} churn"))?;
        appears(cluster, 1, "churn")?;
        let (next, running, failures) = (AtomicUsize::new(0), Running::default(), Mutex::new(Vec::new()));
        let begin = Instant::now();
        let engines = || [0, 1].map(|host| Docker::clone(cluster.engine(host)));
        let workers: Vec<_> = (0..AT_A_TIME).map(|_| engines()).collect();
        thread::scope(|scope| {
            let work = |engines| scope.spawn(|| work(engines, &next, total, &running, &failures));
            let workers: Vec<_> = workers.into_iter().map(work).collect();
            let harm = harm(cluster, &next, total);
            let worked = workers.into_iter().try_for_each(|worker| worker.join().ok().context("a worker panicked")?);
            harm.and(worked)
        })?;
        println!("{total} containers in {:?}", begin.elapsed());
        let failures = failures.into_inner()?;
        println!("{} could not start: {failures:#?}", failures.len());
        for failure in &failures {
            ensure!(is_explained(failure), "the user was told {failure:?}");
        }
        ensure!(failures.len() < total / 3, "{} of {total} failed", failures.len());
        is_tidy(cluster)
    })
}

/// Docker 20.10 miscounts a network's endpoints if it gets many answers at the same moment, as in `docker compose down`.
#[test]
fn a_network_can_be_removed_after_twenty_containers_leave_at_once_before_release() -> Result<()> {
    on_engines(&[EngineKind::Debian], |cluster| {
        let engine: &Docker = cluster.engine(0);
        let names = Vec::from_iter((0..20).map(|number| format!("c{number}")));
        in_parallel(&names, |name| engine.docker(&format!("run -d --name {name} {IMAGE}")).map(drop))?;

        for round in 0..20 {
            let request = |verb: &str, name: &String| {
                engine.api(&format!("POST /networks/n{round}/{verb}"), &json!({ "Container": name })).map(drop)
            };
            engine.docker(&format!("{CREATE} --internal n{round}"))?;
            names.iter().try_for_each(|name| request("connect", name))?;

            in_parallel(&names, |name| request("disconnect", name))?;
            engine.api(&format!("DELETE /networks/n{round}"), &Value::Null)?;
        }
        Ok(())
    })
}
