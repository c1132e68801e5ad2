//! Snapshots over connections that break.

use std::sync::atomic::AtomicUsize;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::model::log_index::LogIndex;

/// Number of bytes that a connection carries to a member before the proxy closes the connection.
const LASTS: usize = 64 << 10;

/// Starts a proxy that closes each connection after [`LASTS`] bytes. Returns the address of the proxy, and the number
/// of closed connections.
async fn cutting(to: SocketAddr) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (address, cuts) = (listener.local_addr().unwrap(), Arc::<AtomicUsize>::default());
    let all_cuts = cuts.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let cuts = all_cuts.clone();
            tokio::spawn(async move {
                let Ok(server) = TcpStream::connect(to).await else { return };
                let ((mut from, mut back), (mut answers, mut on)) = (client.into_split(), server.into_split());
                let answering = tokio::spawn(async move { tokio::io::copy(&mut answers, &mut back).await });
                let (mut buffer, mut carried) = (vec![0; 4096], 0);
                while let Ok(length @ 1..) = from.read(&mut buffer).await {
                    carried += length;
                    if carried > LASTS {
                        cuts.fetch_add(1, Ordering::Relaxed);
                        break;
                    }
                    if on.write_all(&buffer[..length]).await.is_err() {
                        break;
                    }
                }
                answering.abort();
            });
        }
    });
    (address, cuts)
}

/// No connection lasts for a quarter of the snapshot. The transfer must therefore continue where the last connection
/// broke.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_cut_off_again_and_again_goes_on_where_it_was() {
    let mut daemons = [Daemon::start(1).await, Daemon::start(2).await];
    for daemon in &mut daemons {
        daemon.snapshot_every = 100;
    }
    daemons[0].found().await;
    daemons[0].create_many(800, 60).await;
    let first = daemons[0].store();
    until("the log is purged", || first.status().purged_index > LogIndex::ZERO).await;
    let size = first.jobs.local.shared().view().snapshot.as_ref().unwrap().1.data_bytes;
    assert!(size > 4 * LASTS as u64, "{size}");
    let real = daemons[1].address;
    let (address, cuts) = cutting(real).await;
    daemons[1].address = address;
    daemons[1].join(&daemons[0]).await;
    until("it has what was in the snapshot", || daemons[1].networks().len() == 800).await;
    assert_eq!(daemons[1].networks(), daemons[0].networks());
    // The number varies: a newer snapshot may replace the old snapshot, and is sent from the start.
    let cuts = cuts.load(Ordering::Relaxed);
    assert!(cuts >= 4, "{cuts} connections were cut, for a snapshot of {size} bytes");
}

/// With a limit only on the number of entries, large entries could fill gigabytes of memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_large_entries_is_shortened_early() {
    let daemon = Daemon::start(1).await;
    daemon.found().await;
    let store = daemon.store();
    for _ in 0..50 {
        let command = Command::LabelNode { node: store.node(), set: [].into(), remove: vec!["x".repeat(200_000)] };
        store.propose(command, Duration::from_secs(10)).await.unwrap();
    }
    until("a short log", || store.table_bytes().iter().any(|(table, bytes)| *table == "log" && *bytes < 4 << 20)).await;
}
