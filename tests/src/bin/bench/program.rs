//! Time until the kernel has the entries for 10,000 remote endpoints, after the attachment of the first local endpoint.
//! For comparison, `bridge -batch` and `ip -batch`, and then rtnetlink, write the same entries.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use pontoon_proto::v1::endpoint_service_client::EndpointServiceClient;
use pontoon_proto::v1::{AttachRequest, DetachRequest};
use pontoon_tests::lab::{Cluster, Netns, run};
use pontoon_tests::wait_closely;
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::{Handle, NeighbourAddRequest};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use crate::fill;
use crate::stats::{median, ms, number, ratio_of_medians};
use pontoon_tests::Section;
use pontoon_tests::socket;

/// Number of remote endpoints.
const ENDPOINTS: usize = 10_000;
/// Number of measurements.
const ROUNDS: usize = 5;
/// Maximum number of unanswered rtnetlink requests.
const IN_FLIGHT: usize = 128;
/// Timeout for each step of the measurement.
const DEADLINE: Duration = Duration::from_secs(60);
/// Prefix of the endpoints' MACs.
const MAC_PREFIX: &str = "02:42:";

/// A network, and the node that gets the network's first local endpoint.
struct Field {
    client: EndpointServiceClient<Channel>,
    container: Netns,
    overlay: Netns,
    network: &'static str,
    device: String,
}

/// Entries of a VXLAN device.
struct Tables {
    fdb: Vec<String>,
    neighbours: Vec<String>,
}

/// Runs the benchmark and returns the results.
pub(crate) fn measure(runtime: &Runtime) -> Result<Section> {
    let (mut attached, mut complete, mut empty) = (Vec::new(), Vec::new(), Vec::new());
    let (mut by_hand, mut by_rtnetlink) = (Vec::new(), Vec::new());
    let mut entries = 0;
    run(|cluster| {
        let [full, nobody] = prepare(cluster, runtime)?;
        let bare = cluster.netns("by-hand")?;
        for round in 0..ROUNDS {
            empty.push(ms(measure_attach(&nobody, 0, runtime)?.0));
            let (answer, whole, tables) = measure_attach(&full, ENDPOINTS, runtime)?;
            attached.push(ms(answer));
            complete.push(ms(whole));
            let batches = tables.batches(cluster, round)?;
            by_hand.push(ms(write(&bare, &tables, || write_by_hand(&bare, &batches))?));
            by_rtnetlink.push(ms(write(&bare, &tables, || write_by_rtnetlink(&bare, &tables, runtime))?));
            entries = tables.fdb.len() + tables.neighbours.len();
        }
        Ok(())
    })?;
    let row = |what: &str, values: &[f64]| {
        let value = median(values);
        let peers = [&by_hand, &by_rtnetlink]
            .into_iter()
            .flat_map(|peer| [number(median(peer)), ratio_of_medians(values, peer)]);
        [what.to_owned(), number(value)].into_iter().chain(peers).collect()
    };
    Ok(Section {
        title: "First local endpoint on a network with 10,000 remote endpoints",
        how: format!(
            "A network has {ENDPOINTS} endpoints on another node (only in the store), and none on this node. Then one \
             endpoint is attached on this node, and the kernel gets {entries} forwarding and neighbour entries. By \
             hand: `bridge -batch` and `ip -batch` with the same entries, for an existing VXLAN device and bridge. \
             rtnetlink: a request for each of these entries, with {IN_FLIGHT} requests in flight. {ROUNDS} times in \
             turn; medians, milliseconds. On a network without other endpoints, the answer takes {} ms.",
            number(median(&empty))
        ),
        header: vec!["from the request to attach", "Pontoon", "by hand", "ratio", "rtnetlink", "ratio"],
        rows: vec![row("until the kernel has all entries", &complete), row("until the answer", &attached)],
    })
}

/// Creates a network with remote endpoints, and a network without endpoints.
fn prepare(cluster: &mut Cluster, runtime: &Runtime) -> Result<[Field; 2]> {
    cluster.cli(0).run("network create full --subnet 10.200.0.0/16 --vni 70000 --internal")?;
    cluster.cli(0).run("network create nobody --subnet 10.201.0.0/16 --vni 70001 --internal")?;
    let leader = cluster.leader()?;
    let (owner, local) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.daemon(owner).kill9()?;
    let name = cluster.hosts()[owner].name.clone();
    let (socket, netns) = (cluster.daemon(leader).socket(), cluster.hosts()[leader].netns.clone());
    let count = u64::try_from(ENDPOINTS)?;
    let owner = (name.as_str(), cluster.daemon(owner).node_key()?);
    runtime.block_on(fill::endpoints(count, owner, "full", &socket, &netns))?;
    let written = cluster.status(leader)?["applied_index"].as_u64().context("no applied_index")?;
    wait_closely("the other node to have applied it", DEADLINE, || {
        let applied = cluster.status(local)?["applied_index"].as_u64();
        ensure!(applied >= Some(written), "it has applied {applied:?} of {written}");
        Ok(())
    })?;
    let container = cluster.container(local, "first")?.netns;
    let socket = cluster.daemon(local).socket();
    let field = |network, vni: u32| -> Result<Field> {
        Ok(Field {
            client: EndpointServiceClient::new(runtime.block_on(socket::connect(&socket))?),
            container: container.clone(),
            overlay: cluster.overlay(local).clone(),
            network,
            device: format!("vx{vni}"),
        })
    };
    Ok([field("full", 70_000)?, field("nobody", 70_001)?])
}

/// Attaches a container, waits for the entries, and detaches the container. Returns the time until the answer, the time
/// until all entries exist, and the entries.
fn measure_attach(field: &Field, expected: usize, runtime: &Runtime) -> Result<(Duration, Duration, Tables)> {
    let netns = field.container.path().display().to_string();
    let mut client = field.client.clone();
    let network = field.network.to_owned();
    let request = AttachRequest { network: network.clone(), netns: netns.clone(), ..AttachRequest::default() };
    let start = Instant::now();
    runtime.block_on(client.attach(request)).context("attach")?;
    let answer = start.elapsed();
    let mut whole = answer;
    let tables = wait_closely("the entries", DEADLINE, || {
        // Take the time before the query: the query is slow, and shows only the entries that exist at its start.
        whole = start.elapsed();
        let tables = Tables::read(&field.overlay, &field.device)?;
        let seen = (tables.remotes(), tables.neighbours.len());
        if seen == (expected, expected) {
            return Ok(tables);
        }
        bail!("there are {seen:?} of {expected}")
    })?;
    runtime.block_on(client.detach(DetachRequest { network, netns, ..DetachRequest::default() })).context("detach")?;
    wait_closely("the device to be gone", DEADLINE, || {
        let gone = field.overlay.ip(&format!("link show {}", field.device)).is_err();
        ensure!(gone, "it is there");
        Ok(())
    })?;
    Ok((answer, whole, tables))
}

impl Tables {
    /// Reads a device's entries for endpoints, as `bridge` and `ip` print the entries.
    fn read(netns: &Netns, device: &str) -> Result<Self> {
        let lines = |program: &str, args: &[&str], wanted: &str| -> Result<Vec<String>> {
            let text = netns.run(program, args)?;
            Ok(text.lines().filter(|line| line.contains(wanted)).map(str::to_owned).collect())
        };
        Ok(Self {
            fdb: lines("bridge", &["fdb", "show", "dev", device], MAC_PREFIX)?,
            neighbours: lines("ip", &["neigh", "show", "nud", "permanent", "dev", device], MAC_PREFIX)?,
        })
    }

    /// Returns the number of forwarding entries with a VTEP: one per endpoint.
    fn remotes(&self) -> usize {
        self.fdb.iter().filter(|line| line.contains(" dst ")).count()
    }

    /// Writes the entries to files for `bridge -batch` and `ip -batch`.
    fn batches(&self, cluster: &Cluster, round: usize) -> Result<[PathBuf; 2]> {
        let (mut fdb, mut neighbours) = (String::new(), String::new());
        for line in &self.fdb {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                [mac, "dst", vtep, ..] => writeln!(fdb, "fdb replace {mac} dev vx0 self permanent dst {vtep}")?,
                [mac, ..] => writeln!(fdb, "fdb replace {mac} dev vx0 master static")?,
                [] => {}
            }
        }
        for line in &self.neighbours {
            let words: Vec<&str> = line.split_whitespace().collect();
            let [address, "lladdr", mac, ..] = words[..] else { bail!("ip printed {line:?}") };
            writeln!(neighbours, "neigh replace {address} lladdr {mac} dev vx0 nud permanent")?;
        }
        let files = ["fdb", "neighbours"].map(|name| cluster.file(&format!("{name}-{round}")));
        fs::write(&files[0], fdb)?;
        fs::write(&files[1], neighbours)?;
        Ok(files)
    }

    /// Returns the entries as rtnetlink requests for the VXLAN device with the interface index `index`.
    fn requests(&self, handle: &Handle, index: u32) -> Result<Vec<NeighbourAddRequest>> {
        let entry = |line: &String| -> Result<_> {
            let words: Vec<&str> = line.split_whitespace().collect();
            let bytes = |mac: &str| hex::decode(mac.replace(':', ""));
            let neighbours = handle.neighbours();
            Ok(match words[..] {
                [address, "lladdr", mac, ..] => {
                    neighbours.add(index, address.parse()?).link_layer_address(&bytes(mac)?)
                }
                [mac, "dst", vtep, ..] => {
                    neighbours.add_bridge(index, &bytes(mac)?).flags(NeighbourFlags::Own).destination(vtep.parse()?)
                }
                [mac, ..] => {
                    let entry = neighbours.add_bridge(index, &bytes(mac)?).flags(NeighbourFlags::Controller);
                    entry.state(NeighbourState::Noarp)
                }
                [] => bail!("an empty line"),
            })
        };
        self.fdb.iter().chain(&self.neighbours).map(entry).collect()
    }
}

/// Creates a device, measures `work`, which writes the entries of the device, and checks the number of entries.
fn write(netns: &Netns, expected: &Tables, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
    netns.ip("link add br0 type bridge")?;
    netns.ip("link add vx0 type vxlan id 70000 dstport 4789 nolearning proxy")?;
    netns.ip("link set vx0 master br0 up")?;
    netns.ip("link set br0 up")?;
    let start = Instant::now();
    work()?;
    let elapsed = start.elapsed();
    let seen = Tables::read(netns, "vx0")?;
    let [fdb, neighbours] = [(&seen.fdb, &expected.fdb), (&seen.neighbours, &expected.neighbours)];
    for (seen, expected) in [fdb, neighbours] {
        ensure!(seen.len() == expected.len(), "there are {} entries of {}", seen.len(), expected.len());
    }
    netns.ip("link del vx0")?;
    netns.ip("link del br0")?;
    Ok(elapsed)
}

fn write_by_hand(netns: &Netns, [fdb, neighbours]: &[PathBuf; 2]) -> Result<()> {
    let text = |path: &Path| path.display().to_string();
    netns.run("bridge", &["-batch", &text(fdb)])?;
    netns.run("ip", &["-batch", &text(neighbours)])?;
    Ok(())
}

/// Sends one request for each entry through a single connection.
fn write_by_rtnetlink(netns: &Netns, tables: &Tables, runtime: &Runtime) -> Result<()> {
    let (connection, handle, _) = netns.enter(|| {
        let _entered = runtime.enter();
        Ok(rtnetlink::new_connection()?)
    })?;
    runtime.spawn(connection);
    runtime.block_on(async {
        let device = handle.link().get().match_name("vx0").execute().try_next().await?.context("no device")?;
        let requests = stream::iter(tables.requests(&handle, device.header.index)?);
        let answers = requests.map(|request| request.replace().execute()).buffer_unordered(IN_FLIGHT);
        Ok(answers.try_collect().await?)
    })
}
