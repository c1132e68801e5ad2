//! Many nodes in one process. Measures the cost of a new endpoint, and the delay until all affected nodes are up to date.

mod node;
mod picture;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{self, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use pontoon_store::model::command::{Command, CreateNetwork, Outcome};
use pontoon_store::model::fixtures;
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_tests::{Section, elapse, resident, wait_for};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::stats::{ms, number, percentile};
use node::{DEADLINE, Newcomer, Node, PATIENCE};

/// Numbers of nodes, with the most endpoints.
const NODES: [usize; 4] = [50, 200, 500, 1000];
/// Numbers of endpoints, on [`FIXED_NODES`] nodes.
const ENDPOINTS: [usize; 3] = [2_000, 10_000, MOST_ENDPOINTS];
const MOST_ENDPOINTS: usize = 20_000;
const FIXED_NODES: usize = 200;
/// Number of nodes in the Raft membership.
const MEMBERS: usize = 7;
/// Number of endpoints per network.
const OF_NETWORK: usize = 50;
/// Number of nodes per network.
const ON_NODES: usize = 10;
/// Number of endpoints that are created during the measurement, one after another.
const MEASURED: usize = 100;
/// Time between two of these endpoints. The same at every size, so that each figure has the same share of periodic work.
const PACE: Duration = Duration::from_millis(400);
/// Number of parallel requests before the measurement.
const AT_ONCE: usize = 64;
/// Path of the picture, from the folder of the report.
const PICTURE: &str = "pictures/scale.svg";

/// Size of a cluster before the measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Args)]
pub(crate) struct Size {
    /// Number of nodes, at least 11
    nodes: usize,
    /// Number of endpoints, a multiple of 50
    endpoints: usize,
}

/// Results for one size. Processor times and bytes are for one new endpoint.
#[derive(Debug, Serialize, Deserialize)]
struct Figures {
    p50_ms: f64,
    p99_ms: f64,
    leader_ms: f64,
    member_ms: f64,
    node_mib: f64,
    wire_kib: f64,
    served_by_leader: i64,
}

/// Runs the benchmark and returns the results. With the folder of the report, also draws the curves.
pub(crate) fn measure(folder: Option<&Path>) -> Result<Section> {
    let by_nodes = NODES.map(|nodes| Size { nodes, endpoints: MOST_ENDPOINTS });
    let by_endpoints = ENDPOINTS.map(|endpoints| Size { nodes: FIXED_NODES, endpoints });
    let sizes: BTreeSet<Size> = by_nodes.into_iter().chain(by_endpoints).collect();
    let results =
        sizes.into_iter().map(|size| Ok((size, in_new_process(size)?))).collect::<Result<BTreeMap<_, _>>>()?;
    if let Some(folder) = folder {
        let by_nodes = by_nodes.map(|size| (size.nodes as f64, &results[&size]));
        let by_endpoints = by_endpoints.map(|size| (size.endpoints as f64, &results[&size]));
        let titles = [format!("nodes, with {MOST_ENDPOINTS} endpoints"), format!("endpoints, on {FIXED_NODES} nodes")];
        picture::draw(&folder.join(PICTURE), [(&titles[0], &by_nodes), (&titles[1], &by_endpoints)])?;
    }
    Ok(Section {
        title: "A new endpoint in a large cluster",
        how: format!(
            "All nodes run in one process: 5 voters, 2 learners, and observers. Each node has its own threads, sled, \
             gRPC over TLS on loopback, and a reconcile loop with a kernel in memory. The timeouts for silent nodes are \
             {} s. Each network has {OF_NETWORK} endpoints on {ON_NODES} nodes. {MEASURED} more \
             endpoints are created through the leader, which only votes, {} ms apart. p50 and p99: the time from the leader's \
             answer until the reconcile loop of a node on the same network has carried out the change, over all \
             endpoints and nodes. Leader, a member: processor time from one endpoint to the next, of the leader's threads and \
             of the threads of the member that serves most observers. MiB: resident memory of the process for each \
             node. KiB: bytes on loopback for each new endpoint, of all nodes. Last column: observers that the leader \
             serves. [Large clusters](performance.md#large-clusters) explains the curves.\n\n![Curves]({PICTURE})",
            PATIENCE.as_secs(),
            PACE.as_millis()
        ),
        header: vec![
            "nodes",
            "endpoints",
            "p50 ms",
            "p99 ms",
            "leader ms",
            "a member ms",
            "MiB a node",
            "KiB on the wire",
            "served by the leader",
        ],
        rows: results.iter().map(|(size, figures)| row(*size, figures)).collect(),
    })
}

fn row(size: Size, figures: &Figures) -> Vec<String> {
    let Figures { p50_ms, p99_ms, leader_ms, member_ms, node_mib, wire_kib, served_by_leader } = *figures;
    let cells = [p50_ms, p99_ms, leader_ms, member_ms, node_mib, wire_kib].map(number);
    [&[size.nodes.to_string(), size.endpoints.to_string()][..], &cells, &[served_by_leader.to_string()]].concat()
}

/// Measures one size in a process of its own, so that the memory of earlier sizes does not count.
fn in_new_process(size: Size) -> Result<Figures> {
    let mut command = process::Command::new(env::current_exe()?);
    command.args(["one-size", &size.nodes.to_string(), &size.endpoints.to_string()]);
    let output = command.stderr(Stdio::inherit()).output()?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("no figures for {size:?}"))
}

/// Measures one size, and prints the figures as JSON.
pub(crate) fn print_figures(size: Size) -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    println!("{}", serde_json::to_string(&with(size)?)?);
    Ok(())
}

/// Runs the benchmark with one size. The observers start last, so that each observer gets one snapshot instead of all writes.
fn with(size: Size) -> Result<Figures> {
    let mut nodes = vec![Node::found()?];
    for number in 2..=MEMBERS {
        nodes.push(Newcomer::admit(number, &nodes[0])?.open()?);
        wait_for("the new member", PATIENCE, || {
            let status = nodes[0].store.status();
            ensure!(status.members.len() == number && (number < MEMBERS || status.voters.len() == 5), "{status:?}");
            Ok(())
        })?;
    }
    let observers = (MEMBERS + 1..=size.nodes).map(|number| Newcomer::admit(number, &nodes[0]));
    let observers = observers.collect::<Result<Vec<_>>>()?;
    let ids: Vec<NodeId> = nodes[1..].iter().map(|node| node.id).chain(observers.iter().map(Newcomer::id)).collect();
    let networks = fill(&nodes[0], &ids, size.endpoints)?;
    for observer in observers {
        nodes.push(observer.open()?);
    }
    let index = *nodes[0].store.applied().borrow();
    wait_for("the first passes", PATIENCE, || nodes.iter().try_for_each(|node| in_order(node, index)))?;
    let figures = one_more(&nodes, &networks, size);
    let entries = nodes[0].store.applied().borrow().0 - index.0;

    // Observers without members would search for members all the time.
    for node in nodes.into_iter().rev() {
        node.runtime.shutdown_background();
    }

    ensure!(entries <= MEASURED as u64, "idle nodes have written: {MEASURED} endpoints took {entries} entries");
    figures
}

fn in_order(node: &Node, index: LogIndex) -> Result<()> {
    let applied = node.reconciler.status().borrow().reconciled_index;
    ensure!(applied >= index, "node {} is at {applied} of {index}", node.number);
    Ok(())
}

/// Returns the indexes of an endpoint's network and node.
fn place(endpoint: usize, nodes: usize) -> (usize, usize) {
    let network = endpoint / OF_NETWORK;
    (network, (network * ON_NODES + endpoint % ON_NODES) % nodes)
}

fn endpoint(network: NetworkId, node: NodeId, number: usize) -> Command {
    Command::CreateEndpoint(fixtures::container(network, node, &format!("c{number}")))
}

/// Creates the networks and the initial endpoints.
fn fill(through: &Node, ids: &[NodeId], endpoints: usize) -> Result<Vec<NetworkId>> {
    let leader = &through.store;
    through.runtime.block_on(async {
        let mut networks = Vec::new();
        for number in 0..endpoints / OF_NETWORK {
            let wanted = CreateNetwork { name: format!("n{number}"), ..CreateNetwork::default() };
            match leader.propose(Command::CreateNetwork(wanted), DEADLINE).await? {
                Outcome::Network(network) => networks.push(network.id),
                other => bail!("a network is {other:?}"),
            }
        }
        let mut under_way = JoinSet::new();
        for number in 0..endpoints {
            let (network, node) = place(number, ids.len());
            let (store, command) = (leader.clone(), endpoint(networks[network], ids[node], number));
            under_way.spawn(async move { store.propose(command, DEADLINE).await });
            if under_way.len() >= AT_ONCE
                && let Some(result) = under_way.join_next().await
            {
                result??;
            }
        }
        while let Some(result) = under_way.join_next().await {
            result??;
        }
        Ok(networks)
    })
}

/// Creates additional endpoints one after another, and measures delay and cost.
fn one_more(nodes: &[Node], networks: &[NetworkId], size: Size) -> Result<Figures> {
    let (leader, hosts) = nodes.split_first().context("no nodes")?;
    ensure!(leader.store.status().is_leader, "the founder no longer leads");
    let served = |node: &Node| node.slot.watching().now.get();
    let busiest = nodes.iter().filter(|node| node.number != leader.number).max_by_key(|node| served(node));
    let busiest = busiest.context("nobody serves")?;
    let (wire, before) = (bytes_on_loopback()?, [leader.processor()?, busiest.processor()?]);
    let mut times = Vec::new();
    for number in 0..MEASURED {
        let begun = Instant::now();
        let (network, node) = place(number * 37 % size.endpoints, hosts.len());
        let command = endpoint(networks[network], hosts[node].id, size.endpoints + number);
        leader.runtime.block_on(leader.store.propose(command, DEADLINE))?;
        let (index, committed) = (*leader.store.applied().borrow(), Instant::now());
        let concerned = (0..ON_NODES).map(|at| &hosts[(network * ON_NODES + at) % hosts.len()]);
        let mut waiting = JoinSet::new();
        for node in concerned {
            let mut status = node.reconciler.status();
            let carried_out = async move {
                status.wait_for(|status| status.reconciled_index >= index).await.map(|_| committed.elapsed())
            };
            waiting.spawn_on(carried_out, leader.runtime.handle());
        }
        times.extend(leader.runtime.block_on(all(waiting))?);
        elapse(PACE.saturating_sub(begun.elapsed()));
    }
    let after = [leader.processor()?, busiest.processor()?];
    let wire = bytes_on_loopback()? - wire;
    times.sort_unstable();
    let each = |at: usize| ms(after[at] - before[at]) / MEASURED as f64;
    Ok(Figures {
        p50_ms: ms(percentile(&times, 50)),
        p99_ms: ms(percentile(&times, 99)),
        leader_ms: each(0),
        member_ms: each(1),
        node_mib: resident(process::id())? as f64 / f64::from(1 << 20) / nodes.len() as f64,
        wire_kib: wire as f64 / 1024.0 / MEASURED as f64,
        served_by_leader: served(leader),
    })
}

async fn all<E: std::error::Error + Send + Sync + 'static>(
    mut waiting: JoinSet<Result<Duration, E>>,
) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    let ended = async {
        while let Some(time) = waiting.join_next().await {
            times.push(time??);
        }
        Ok::<_, anyhow::Error>(())
    };
    tokio::time::timeout(PATIENCE, ended).await.context("a node does not carry out the change")??;
    Ok(times)
}

/// Returns the number of bytes sent over loopback so far.
fn bytes_on_loopback() -> Result<u64> {
    let text = fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?;
    text.trim().parse().context("not a number")
}
