//! Tests of the reconcile loop with a real Linux kernel and the kernel's events.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_node::kernel::{Linux, watch::mark_scopes};
use pontoon_node::reconcile::{self, DataPlaneStatus, Reconciler, StateSource};
use pontoon_store::model::id::{EndpointId, NodeId, Vni};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::state::State;
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::TaskBoard;
use pontoon_timing::bench_bound;
use tokio::sync::{Notify, watch as watch_channel};
use tokio_util::sync::CancellationToken;

use crate::lab::{Host, enter, run};
use crate::repair::{Pair, Traffic};

struct Source {
    me: NodeId,
    state: Mutex<State>,
}

impl StateSource for Source {
    fn node(&self) -> Option<NodeId> {
        Some(self.me)
    }

    fn is_known(&self, _: &State) -> bool {
        true
    }

    fn with_state<R>(&self, look: impl FnOnce(&State, &BTreeSet<EndpointId>) -> R) -> R {
        look(&self.state.lock(), &BTreeSet::new())
    }
}

/// Reconcile loop of a daemon on a test host.
struct Daemon {
    runtime: tokio::runtime::Runtime,
    reconciler: Reconciler,
    changes: watch_channel::Sender<LogIndex>,
    source: Arc<Source>,
    stop: CancellationToken,
}

impl Daemon {
    fn start(host: &mut Host, state: &State) -> Self {
        host.stop();
        let path = host.netns.path();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .on_thread_start(move || enter(&path))
            .build()
            .unwrap();
        let source = Arc::new(Source { me: host.id, state: Mutex::new(state.clone()) });
        let (changes, seen) = watch_channel::channel(state.applied_index);
        let (names, stop, wake) = (host.names.clone(), CancellationToken::new(), Arc::new(Notify::new()));
        let (kernel, names2) = (names.clone(), names.clone());
        let kernel =
            runtime.block_on(async { tokio::task::spawn_blocking(|| Linux::open(kernel)).await }).unwrap().unwrap();
        let tasks = TaskBoard::new(wall_clock);
        let task = tasks.task("reconcile");
        let (reconciler, looping) = reconcile::new(kernel, names, source.clone(), seen, wake, task);
        runtime.spawn(looping.run(stop.clone()));
        let marked = reconciler.clone();
        let watching = mark_scopes(names2, move |mark| marked.mark(mark), tasks.task("watch"), stop.clone());
        let mut status = reconciler.status();
        runtime.spawn(async move {
            // A late first pass would take the watcher's first mark, and no second pass would follow.
            let has_passed = status.wait_for(|status| status.first_pass_done).await.is_ok();
            if has_passed {
                watching.await;
            }
        });
        Self { runtime, reconciler, changes, source, stop }
    }

    fn status(&self) -> DataPlaneStatus {
        self.reconciler.status().borrow().clone()
    }

    /// Waits for a status and returns the waiting time.
    #[track_caller]
    fn wait(&self, what: &str, condition: impl FnMut(&DataPlaneStatus) -> bool) -> Duration {
        let begin = Instant::now();
        let mut status = self.reconciler.status();
        let waited = self.runtime.block_on(async {
            tokio::time::timeout(Duration::from_secs(10), status.wait_for(condition)).await.is_ok()
        });
        assert!(waited, "waited in vain: {what}; status {:?}", self.status());
        begin.elapsed()
    }

    fn drift(&self, kind: &str) -> u64 {
        self.status().drift.get(kind).copied().unwrap_or(0)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[test]
fn drift_is_back_within_a_second_of_the_kernels_event() {
    let mut pair = Pair::new();
    let state = pair.cluster.state.clone();
    let daemon = Daemon::start(&mut pair.one, &state);
    daemon.wait("the first pass", |s| s.first_pass_done);
    assert_eq!(daemon.status().first_pass_steps, 0, "a restart changes nothing");
    // The second pass begins when the sockets for kernel events are open.
    daemon.wait("the second pass", |s| s.passes >= 2);
    let overlay = format!("nsenter --net=/run/netns/{}", pair.one.names.netns);
    let host = format!("nsenter --net={}", pair.one.netns.path());
    let container = format!("nsenter --net={}", pair.c1.path());
    let table = pair.one.names.table();
    let damages = [
        ("neighbour", format!("{overlay} ip neigh del 10.0.0.3 dev vx65536")),
        ("fdb", format!("{overlay} bridge fdb del 02:42:0a:00:00:03 dev vx65536 self")),
        ("fdb", format!("{overlay} bridge fdb del 02:42:0a:00:00:03 dev vx65536 master")),
        ("link", format!("{overlay} ip link del vx65536")),
        ("link", format!("{container} ip link del eth0")),
        ("address", format!("{container} ip addr del 10.0.0.2/24 dev eth0")),
        ("route", format!("{container} ip route del default")),
        ("rule", format!("{host} nft delete table inet {table}")),
        ("link", format!("{host} ip link del pontoon_gw")),
        ("namespace", format!("ip netns del {}", pair.one.names.netns)),
        // The loop must still receive events from the overlay namespace after the repair of the namespace's file.
        ("neighbour", format!("{overlay} ip neigh del 10.0.0.3 dev vx65536")),
    ];
    for (kind, damage) in damages {
        let before = daemon.drift(kind);
        run(&damage);
        let took = daemon.wait(&damage, |s| s.drift.get(kind).copied().unwrap_or(0) > before && s.last_pass_steps == 0);
        bench_bound(took, Duration::from_secs(1));
    }
    pair.works("after all repairs");
}

#[test]
fn a_change_of_the_state_is_carried_out_and_a_request_is_answered() {
    let mut pair = Pair::new();
    let state = pair.cluster.state.clone();
    let daemon = Daemon::start(&mut pair.one, &state);
    daemon.wait("the first pass", |s| s.first_pass_done);
    let traffic = Traffic::start(&pair.c1, "10.0.0.3");

    pair.cluster.network(30, 65_600, &["10.0.5.0/24"], true);
    let sandbox = crate::lab::Netns::new("c");
    pair.cluster.endpoint(31, 30, NodeId(1), &["10.0.5.2"], &sandbox);
    *daemon.source.state.lock() = pair.cluster.state.clone();
    let index = pair.cluster.state.applied_index;
    daemon.changes.send(index).unwrap();
    let report = daemon.runtime.block_on(daemon.reconciler.pass_now()).unwrap();
    assert_eq!(report.index, index);
    assert_eq!(report.problem_of(EndpointId(31), Vni::new(65_600).unwrap(), false), None);
    assert!(sandbox.run("ip addr show eth0").contains("10.0.5.2/24"));
    assert_eq!(daemon.status().drift.values().sum::<u64>(), 0, "{}", daemon.status().last_drift);

    // The loop refuses an older copy of the state.
    *daemon.source.state.lock() = state;
    assert!(daemon.runtime.block_on(daemon.reconciler.pass_now()).is_err());
    assert!(sandbox.run("ip addr show eth0").contains("10.0.5.2/24"));

    // The status reports a vanished sandbox with its endpoint.
    *daemon.source.state.lock() = pair.cluster.state.clone();
    drop(sandbox);
    daemon.wait("the vanished endpoint", |s| s.vanished.keys().eq(&[EndpointId(31)]));
    drop(daemon);
    let (_, lost) = traffic.end();
    assert_eq!(lost, 0);
}

/// A container's second default route does not keep the loop busy either.
#[test]
fn a_step_that_the_kernel_refuses_does_not_keep_the_loop_busy() {
    let mut pair = Pair::new();
    pair.one.netns.run("ip link add theirs type vxlan id 65537 dstport 4789 dev ens33");
    let sandbox = crate::lab::Netns::new("c");
    pair.cluster.network(20, 65_537, &["10.0.1.0/24"], true);
    pair.cluster.endpoint(21, 20, pair.one.id, &["10.0.1.2"], &sandbox);
    let state = pair.cluster.state.clone();
    let daemon = Daemon::start(&mut pair.one, &state);
    daemon.wait("the failure", |s| s.failures.iter().any(|failure| failure.contains("VNI 65537")));
    pair.c1.run("ip route add default via 172.18.0.99 dev eth1 metric 77");
    let begin = Instant::now();
    let overlay = format!("nsenter --net=/run/netns/{}", pair.one.names.netns);
    for times in 1..=5 {
        run(&format!("{overlay} ip neigh del 10.0.0.3 dev vx65536"));
        let took = daemon.wait("the repair", |s| s.drift.get("neighbour") == Some(&times));
        bench_bound(took, Duration::from_secs(2));
        let report = daemon.runtime.block_on(daemon.reconciler.pass_now()).unwrap();
        assert_eq!(report.problem_of(EndpointId(11), Vni::new(65_536).unwrap(), true), None);
        assert!(report.problem_of(EndpointId(21), Vni::new(65_537).unwrap(), false).is_some());
    }
    let status = daemon.status();
    assert_eq!(status.drift.values().sum::<u64>(), 5, "{}", status.last_drift);
    // A repair takes two passes, plus passes for the kernel events. The failing steps cause three passes, with doubling
    // delays.
    let most = 60 + begin.elapsed().as_secs() * 2;
    assert!(status.passes < most, "{} passes in {:?}", status.passes, begin.elapsed());
    pair.one.netns.run("ip link del theirs");
    let report = || daemon.runtime.block_on(daemon.reconciler.pass_now()).unwrap();
    crate::lab::wait_for("the network", || report().failures.is_empty());
    assert!(sandbox.run("ip addr show eth0").contains("10.0.1.2/24"));
}
