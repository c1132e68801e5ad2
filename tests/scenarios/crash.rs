//! Kills the daemon at various moments of an operation. The repeated command then completes the operation or reports
//! that the operation is done. Nothing is left over from the first attempt.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, Container, Options, run, run_with};
use pontoon_tests::{elapse, wait_for};

use super::members::is_clean;

/// Number of moments at which an operation is interrupted.
const MOMENTS: u32 = 11;
/// Maximum number of further moments, if the operation is slower than at its measurement.
const LATER: u32 = 5;
/// Number of extra moments for a kill close to the completion of the operation.
const CLOSER: u32 = 20;
/// Time limit for a restarted daemon to clean up.
const SETTLE: Duration = Duration::from_secs(20);

/// Results of the kills.
#[derive(Debug, Default)]
struct Sweep {
    /// Delays of the kills that came before the operation was done.
    before: Vec<Duration>,
    /// Delays of the kills that came after the operation was done, or could no longer be undone.
    after: Vec<Duration>,
}

impl Sweep {
    fn kills(&self) -> usize {
        self.before.len() + self.after.len()
    }

    /// Returns the number and the delay of the next kill. The moments spread over 1.5 times the duration `whole` of the
    /// command. On a busier machine, the command takes longer: the delay then doubles until a kill comes too late.
    fn next_moment(&self, whole: Duration) -> Option<(usize, Duration)> {
        let count = self.kills();
        let (n, last) = (u32::try_from(count).ok()?, whole * 3 / 2);
        if n < MOMENTS {
            return Some((count, last * n / (MOMENTS - 1)));
        }
        (self.after.is_empty() && n < MOMENTS + LATER).then(|| (count, last * (2 << (n - MOMENTS))))
    }

    /// Records whether the operation was done when the daemon was killed after this delay.
    fn note(&mut self, moment: Duration, done: bool) {
        if done { self.after.push(moment) } else { self.before.push(moment) }
    }

    /// Returns the `n`th extra moment. The extra moments lie between the last kill before the completion and the first
    /// kill after the completion.
    fn extra_moment(&self, n: u32) -> Duration {
        let last = self.before.iter().max().copied().unwrap_or_default();
        let first = self.after.iter().min().copied().unwrap_or(last);
        last.min(first) + last.abs_diff(first) * n / CLOSER
    }

    /// Fails unless some kills came before completion and some after. Otherwise the sweep proves nothing.
    fn ensure_midway(&self) -> Result<()> {
        eprintln!("{self:?}");
        ensure!(!self.before.is_empty() && !self.after.is_empty(), "no kill came midway: {self:?}");
        Ok(())
    }
}

/// Returns the duration of a command.
fn time(cluster: &Cluster, host: usize, line: &str) -> Result<Duration> {
    let start = Instant::now();
    cluster.cli(host).run(line)?;
    let whole = start.elapsed();
    eprintln!("uninterrupted it takes {whole:?}");
    Ok(whole)
}

/// Starts a command and kills the daemon after a delay.
fn cut_off(cluster: &mut Cluster, host: usize, line: &str, after: Duration) -> Result<()> {
    let mut command = cluster.cli(host).command(line)?;
    let mut client = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    elapse(after);
    cluster.daemon(host).kill9()?;
    client.wait()?;
    Ok(())
}

/// Repeats an interrupted command. Returns whether the command failed with the reason `done`: the operation was
/// complete.
fn again(cluster: &Cluster, host: usize, line: &str, done: &str) -> Result<bool> {
    match cluster.cli(host).try_run(line)? {
        Err(error) if error.reason != done => bail!("`{line}`, asked again: {error}"),
        answer => Ok(answer.is_err()),
    }
}

/// Checks that the nodes on these hosts list exactly these nodes, and that every node accepts a write.
fn is_whole(cluster: &Cluster, hosts: &[usize]) -> Result<()> {
    let names: Vec<&str> = hosts.iter().map(|&host| cluster.hosts()[host].name.as_str()).collect();
    for &host in hosts {
        let answer = cluster.cli(host).run("node ls")?;
        let listed = answer["nodes"].as_array().context("no nodes")?;
        let mut listed: Vec<_> = listed.iter().map(|node| node["node"]["name"].as_str().unwrap_or_default()).collect();
        listed.sort_unstable();
        ensure!(listed == names, "h{} lists {listed:?}", host + 1);
        cluster.cli(host).run("network create once")?;
        cluster.cli(host).run("network rm once")?;
    }
    Ok(())
}

type Held = BTreeSet<(String, IpAddr)>;

/// Returns the names and addresses on the network `n`. Fails if endpoints and leases differ.
fn held(cluster: &Cluster, by: usize) -> Result<Held> {
    let entry = |object: &serde_json::Value, address: &serde_json::Value| -> Result<(String, IpAddr)> {
        let name = object["name"].as_str().context("no name")?;
        Ok((name.to_owned(), address.as_str().unwrap_or_default().parse()?))
    };
    // The last write of a killed daemon can commit between the two reads.
    let (inspected, listed) = wait_for("two answers from the same state", SETTLE, || {
        let inspected = cluster.cli(by).run("network inspect n")?;
        let listed = cluster.cli(by).run("lease ls --network n")?;
        let indices = [&inspected, &listed].map(|answer| answer["freshness"]["applied_index"].as_u64());
        ensure!(indices[0].is_some() && indices[0] == indices[1], "they have the indices {indices:?}");
        Ok((inspected, listed))
    })?;
    let mut endpoints = Held::new();
    for view in inspected["endpoints"].as_array().into_iter().flatten() {
        for address in view["endpoint"]["addresses"].as_array().into_iter().flatten() {
            endpoints.insert(entry(&view["endpoint"], address)?);
        }
    }
    let mut leases = Held::new();
    for view in listed["leases"].as_array().into_iter().flatten() {
        if ["active", "pending"].iter().any(|state| view["lease"]["state"] == **state) {
            leases.insert(entry(&view["lease"], &view["lease"]["address"])?);
        }
    }
    ensure!(endpoints == leases, "endpoints {endpoints:?}, leases {leases:?}");
    Ok(endpoints)
}

/// Returns a container's leased address and the address on the interface `eth0`, if any.
fn addresses(cluster: &Cluster, by: usize, container: &Container) -> Result<(Option<IpAddr>, Option<IpAddr>)> {
    let held = held(cluster, by)?;
    let leased = held.into_iter().find(|(name, _)| *name == container.name).map(|(_, address)| address);
    let Some(link) = container.interface("eth0")? else { return Ok((leased, None)) };
    let infos = link["addr_info"].as_array().context("no addr_info")?;
    let v4 = infos.iter().find(|info| info["family"] == "inet");
    let address = v4.and_then(|info| info["local"].as_str()).map(str::parse).transpose()?;
    Ok((leased, address))
}

/// Waits until the container has both a lease and an interface, or neither.
fn whole_or_gone(cluster: &Cluster, container: &Container) -> Result<Option<IpAddr>> {
    wait_for(&format!("{} to have its lease and its interface, or neither", container.name), SETTLE, || {
        let (leased, address) = addresses(cluster, container.host, container)?;
        ensure!(leased == address, "leased {leased:?}, on eth0 {address:?}");
        ensure!(leased.is_some() || container.interface("eth1")?.is_none(), "eth1 is left");
        Ok(leased)
    })
}

#[test]
fn init() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        let line = format!("init --advertise {} --name h1", cluster.advertise(0));
        let whole = time(cluster, 0, &line)?;
        let mut sweep = Sweep::default();
        while let Some((_, after)) = sweep.next_moment(whole) {
            cluster.cli(0).run("leave --force")?;
            cut_off(cluster, 0, &line, after)?;
            cluster.daemon(0).up()?;
            sweep.note(after, again(cluster, 0, &line, "ALREADY_IN_CLUSTER")?);
            is_whole(cluster, &[0])?;
        }
        sweep.ensure_midway()?;
        Ok(())
    })
}

#[test]
fn join() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.init()?;
        let line = cluster.join_line(1, 0);
        let whole = time(cluster, 1, &line)?;
        let mut sweep = Sweep::default();
        while let Some((_, after)) = sweep.next_moment(whole) {
            cluster.wait_all_ready()?;
            cluster.cli(1).run("leave")?;
            cut_off(cluster, 1, &line, after)?;
            cluster.daemon(1).up()?;
            sweep.note(after, again(cluster, 1, &line, "ALREADY_IN_CLUSTER")?);
            cluster.wait_all_ready()?;
            is_whole(cluster, &[0, 1])?;
            cluster.wait_same_state()?;
        }
        sweep.ensure_midway()?;
        Ok(())
    })
}

#[test]
fn attach() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        let (_, peer) = cluster.attached(0, "peer", "n")?;
        let first = cluster.container(2, "first")?;
        let whole = time(cluster, 2, &first.attach_line("n", ""))?;
        let mut sweep = Sweep::default();
        while let Some((n, after)) = sweep.next_moment(whole) {
            let container = cluster.container(2, &format!("c{n}"))?;
            let line = container.attach_line("n", "");
            cut_off(cluster, 2, &line, after)?;
            cluster.daemon(2).up()?;
            sweep.note(after, again(cluster, 2, &line, "ALREADY_ATTACHED")?);
            let address = whole_or_gone(cluster, &container)?;
            ensure!(
                address.is_some(),
                "killed after {after:?}, attach was done and {} is not attached",
                container.name
            );
            wait_for("h1 to learn of the container", SETTLE, || container.netns.reaches(peer.addresses[0], 3))?;
        }
        sweep.ensure_midway()?;
        ensure!(held(cluster, 0)?.len() == sweep.kills() + 2, "{:?}", held(cluster, 0)?);
        cluster.wait_all_ready()?;
        is_whole(cluster, &[0, 1, 2])?;
        cluster.wait_same_state()
    })
}

#[test]
fn detach() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        cluster.attached(2, "first", "n")?;
        let whole = time(cluster, 2, "detach --name first")?;
        let mut sweep = Sweep::default();
        while let Some((n, after)) = sweep.next_moment(whole) {
            let (container, _) = cluster.attached(2, &format!("c{n}"), "n")?;
            let line = format!("detach --name {}", container.name);
            cut_off(cluster, 2, &line, after)?;
            // While the daemon is down, no process removes a leftover interface. The interface must still have a lease.
            let (leased, address) = addresses(cluster, 0, &container)?;
            ensure!(leased.is_some() || address.is_none(), "killed after {after:?}: {address:?} has no lease");
            cluster.daemon(2).up()?;
            whole_or_gone(cluster, &container)?;
            sweep.note(after, again(cluster, 2, &line, "ENDPOINT_NOT_FOUND")?);
            let left = whole_or_gone(cluster, &container)?;
            ensure!(left.is_none(), "killed after {after:?}, detach was done and {left:?} is there");
        }
        sweep.ensure_midway()?;
        ensure!(held(cluster, 0)?.is_empty(), "{:?}", held(cluster, 0)?);
        cluster.wait_all_ready()?;
        is_whole(cluster, &[0, 1, 2])?;
        cluster.wait_same_state()
    })
}

#[test]
fn leave() -> Result<()> {
    run(|cluster| {
        let joining = cluster.join_line(2, 0);
        cluster.cli(0).run("network create n")?;
        something_to_clean_up(cluster, "first")?;
        let whole = time(cluster, 2, "leave")?;
        let mut sweep = Sweep::default();
        while let Some((n, after)) = sweep.next_moment(whole) {
            cluster.cli(2).run(&joining)?;
            cluster.wait_all_ready()?;
            something_to_clean_up(cluster, &format!("c{n}"))?;
            cut_off(cluster, 2, "leave", after)?;
            let listed = cluster.cli(0).run("node ls")?.to_string().contains("\"h3\"");
            cluster.daemon(2).up()?;
            let left =
                again(cluster, 2, "leave", "NOT_IN_CLUSTER").with_context(|| format!("killed after {after:?}"))?;
            // Once the other nodes do not list the node, the node can only continue to leave.
            sweep.note(after, left || !listed);
            is_clean(cluster, 2)?;
            is_whole(cluster, &[0, 1])?;
        }
        sweep.ensure_midway()?;
        cluster.cli(2).run(&joining)?;
        cluster.wait_all_ready()?;
        cluster.wait_same_state()
    })
}

/// Attaches and detaches a container, which leaves bridges and devices on the third host.
fn something_to_clean_up(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.attached(2, name, "n")?;
    cluster.cli(2).run(&format!("detach --name {name}")).map(drop)
}

/// The cluster ends with the last node. If the daemon is killed after the end of the cluster, the node can leave
/// without `--force`: no data is left to lose.
#[test]
fn leave_of_the_last() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.init()?;
        let whole = time(cluster, 0, "leave --force")?;
        let (mut sweep, mut interrupted) = (Sweep::default(), false);
        while let Some((_, after)) = sweep.next_moment(whole) {
            interrupted |= the_last_leaves(cluster, after, &mut sweep)?;
        }
        for n in 0..CLOSER {
            if !interrupted {
                interrupted = the_last_leaves(cluster, sweep.extra_moment(n), &mut sweep)?;
            }
        }
        ensure!(interrupted, "no kill came when the cluster had ended and the node had not left: {sweep:?}");
        sweep.ensure_midway()
    })
}

/// Interrupts `leave --force` on the last node, and then runs `leave`. Returns true if the kill came after the end of
/// the cluster, but before the node had left.
fn the_last_leaves(cluster: &mut Cluster, after: Duration, sweep: &mut Sweep) -> Result<bool> {
    cluster.init()?;
    cut_off(cluster, 0, "leave --force", after)?;
    cluster.daemon(0).up()?;
    let answer = cluster.cli(0).try_run("leave")?;
    let whole = answer.as_ref().is_err_and(|error| error.message.starts_with("this is the last node"));
    match &answer {
        Err(_) if whole => drop(cluster.cli(0).run("leave --force")?),
        Err(error) if error.reason != "NOT_IN_CLUSTER" => bail!("killed after {after:?}: {error}"),
        _ => {}
    }
    sweep.note(after, !whole);
    is_clean(cluster, 0)?;
    Ok(answer.is_ok())
}

/// In a cluster of two, only the leader votes. The leader leaves, then the new leader, and so on. The leaving node must
/// not take itself for the last node.
#[test]
fn leave_of_the_leader_of_two_before_release() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let whole = time(cluster, 0, "leave")?;
        cluster.join(0, 1)?;
        let mut sweep = Sweep::default();
        while let Some((n, after)) = sweep.next_moment(whole) {
            let (stays, goes) = (n % 2, (n + 1) % 2);
            cluster.wait_all_ready()?;
            ensure!(cluster.leader()? == goes, "the one that voted when the other came is h{}", goes + 1);
            cut_off(cluster, goes, "leave", after)?;
            cluster.daemon(goes).up()?;
            sweep.note(
                after,
                again(cluster, goes, "leave", "NOT_IN_CLUSTER").with_context(|| format!("killed after {after:?}"))?,
            );
            is_clean(cluster, goes)?;
            is_whole(cluster, &[stays])?;
            cluster.join(goes, stays)?;
        }
        sweep.ensure_midway()?;
        cluster.wait_all_ready()?;
        cluster.wait_same_state()
    })
}
