//! Thousands of watchers, some of which never read, and the memory that they need.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::{join_all, try_join_all};
use pontoon_proto::v1::network_service_client::NetworkServiceClient;
use pontoon_proto::v1::watch_response::Event;
use pontoon_proto::v1::watch_service_client::WatchServiceClient;
use pontoon_proto::v1::{CreateNetworkRequest, ObjectKind, WatchRequest, WatchResponse, object};
use pontoon_tests::lab::{Cluster, run};
use pontoon_tests::{resident, socket};
use tokio::runtime::Runtime;
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

/// `READERS` watchers read their events, and `BEGINNERS` of them start with a snapshot. `DEAF` other watchers never
/// read.
const READERS: usize = 1_500;
const BEGINNERS: usize = 20;
const DEAF: usize = 500;
/// Number of watchers on a connection.
const SHARED: usize = 100;
/// Number of networks, and of 200-byte labels on every network. The snapshot is larger than 600 KB.
const NETWORKS: usize = 300;
const LABELS: usize = 10;
/// Number of networks that are created at a time. The 4 s of a write include its wait for the other writes.
const BATCH: usize = 25;
/// Maximum memory growth of the daemon, in bytes: 64 MiB of stored changes, 128 KiB in transit for every watcher that
/// never reads, and the memory for 2,000 requests in a debug build.
const GROWTH: u64 = 320 << 20;
/// Time limit for all watchers.
const PATIENCE: Duration = Duration::from_secs(60);

type Watch = WatchServiceClient<Channel>;

fn all() -> WatchRequest {
    WatchRequest::default()
}

/// Opens the connections for this many watchers.
async fn connections(socket: &Path, watchers: usize) -> Result<Vec<Watch>> {
    let channels = try_join_all((0..watchers.div_ceil(SHARED)).map(|_| socket::connect(socket))).await?;
    Ok(channels.into_iter().map(WatchServiceClient::new).collect())
}

/// Starts a watch. The daemon may refuse the watch, because other watchers use all memory for snapshots.
async fn begin(mut client: Watch, request: WatchRequest) -> Result<Streaming<WatchResponse>, Status> {
    client.watch(request).await.map(|response| response.into_inner())
}

/// Watches until a network is reported. Tries again while the daemon has no memory for another snapshot.
async fn until_reported(client: Watch, request: WatchRequest, network: &str) -> Result<()> {
    let is_it = |object: &object::Object| matches!(object, object::Object::Network(found) if found.name == network);
    loop {
        let mut events = match begin(client.clone(), request.clone()).await {
            Ok(events) => events,
            Err(status) if status.code() == Code::ResourceExhausted => {
                yield_now().await;
                continue;
            }
            Err(status) => return Err(status).context("a watcher is refused"),
        };
        while let Some(response) = events.message().await.context("a watcher that reads was cut off")? {
            let objects = match response.event {
                Some(Event::Snapshot(part)) => part.objects,
                Some(Event::Changes(part)) => part.put,
                _ => continue,
            };
            if objects.into_iter().filter_map(|found| found.object).any(|found| is_it(&found)) {
                return Ok(());
            }
        }
    }
}

async fn make(socket: &Path, names: Vec<String>) -> Result<()> {
    let client = NetworkServiceClient::new(socket::connect(socket).await?);
    try_join_all(names.into_iter().map(|name| {
        let labels = (0..LABELS).map(|number| (format!("label-{number}"), "x".repeat(200))).collect();
        let mut client = client.clone();
        async move { client.create_network(CreateNetworkRequest { name, labels, ..Default::default() }).await }
    }))
    .await
    .context("cannot make networks")
    .map(drop)
}

/// Returns the resident memory of a host's daemon, in bytes.
fn resident_at(cluster: &mut Cluster, host: usize) -> Result<u64> {
    let pid = cluster.daemon(host).pid().context("the daemon does not run")?;
    resident(pid.as_raw().cast_unsigned())
}

/// Readers receive changes, new readers receive a snapshot, writes continue, and memory stays within the limit.
#[test]
fn two_thousand_watchers_a_quarter_of_which_takes_nothing() -> Result<()> {
    run(|cluster| {
        let (near, far) = (cluster.daemon(0).socket(), cluster.daemon(1).socket());
        let runtime = Runtime::new()?;
        let names: Vec<String> = (0..NETWORKS).map(|number| format!("n{number}")).collect();
        for batch in names.chunks(BATCH) {
            runtime.block_on(make(&far, batch.to_vec()))?;
        }
        cluster.wait_same_state()?;
        let index = cluster.status(0)?["applied_index"].as_u64().context("no index")?;
        let before = resident_at(cluster, 0)?;
        let (results, started) = runtime.block_on(async {
            let deaf = connections(&near, DEAF).await?;
            let deaf = join_all((0..DEAF).map(|number| begin(deaf[number / SHARED].clone(), all()))).await;
            let started = deaf.iter().filter(|watch| watch.is_ok()).count();
            let kinds = vec![ObjectKind::Network.into()];
            let readers = connections(&near, READERS).await?;
            let mut tasks = JoinSet::new();
            for number in 0..READERS {
                let from_index = if number < BEGINNERS { 0 } else { index };
                let request = WatchRequest { from_index, kinds: kinds.clone(), ..all() };
                tasks.spawn(timeout(PATIENCE, until_reported(readers[number / SHARED].clone(), request, "the-last")));
            }
            make(&far, vec!["the-last".to_owned()]).await?;
            let results = tasks.join_all().await;
            drop(deaf);
            anyhow::Ok((results, started))
        })?;
        for result in results {
            result.context("a watcher was told nothing")??;
        }
        let grown = resident_at(cluster, 0)?.saturating_sub(before);
        eprintln!("{started} of {DEAF} that take nothing had begun; the daemon grew by {} MiB", grown >> 20);
        ensure!(started > 0 && grown < GROWTH, "the daemon grew by {} MiB, {started} had begun", grown >> 20);
        Ok(())
    })
}
