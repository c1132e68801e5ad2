//! Assembles a member from the kernel, the tasks of the core, the features and the engines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use pontoon_rules::containers::facts::ContainerFacts;
use pontoon_rules::dataplane::observed::HostFacts;
use pontoon_rules::dataplane::relay::PathChoices;
use pontoon_rules::diagnosis::events::{LapseStart, of_lapse};
use pontoon_rules::features::encryption::may_have_missed_a_switch;
use pontoon_store::Store;
use pontoon_store::model::id::{EndpointId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::state::{ObjectKey, State};
use pontoon_store::rt::{spawn, wall_clock};

use crate::daemon::Daemon;
use crate::identity::lost::LostNodes;
use crate::identity::{EVENTS, JOURNAL, Membership, TunnelFolder};
use crate::kernel::{DirectKernel, DirectLinux, HostKernel, KernelError, Linux};
use crate::member::containers::creation::TableCreation;
use crate::member::containers::ipv6::Ipv6Switches;
use crate::member::containers::reporter::Reporter;
use crate::member::containers::view::with_ended;
use crate::member::containers::workloads::WorkloadWriter;
use crate::member::containers::{Containers, announcer, sharing};
use crate::member::endpoints::collector::Collector;
use crate::member::endpoints::local::LocalEndpoints;
use crate::member::peers::{Peers, clock, hosts, lost, nat, path_mtu, probe};
use crate::member::tasks::Tasks;
use crate::member::{Background, CarriedState, Host, Member, RECOVERY_TIMEOUT, events, report};
use crate::reconcile::{StatePosition, StateSource};
use crate::{cni, docker, kernel, podman, reconcile, runtime};

/// Source of the state for the reconcile loop.
struct Source {
    store: Store,
    node: NodeId,
    containers: Arc<Containers>,
    local_endpoints: Arc<LocalEndpoints>,
    peers: Arc<Peers>,
    ipv6_switches: Arc<Ipv6Switches>,
    events: Arc<events::Events>,
    /// Revision of the tables at the latest read of the state.
    revision: AtomicU64,
}

impl StateSource for Source {
    fn node(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn is_known(&self, state: &State) -> bool {
        self.store.is_known_in(state)
    }

    fn unaffected_until(&self, index: LogIndex) -> Option<LogIndex> {
        // The store finds this node's networks in the replica, which lacks the containers without a report.
        let containers = &self.containers;
        if containers.revision() != self.revision.load(Ordering::Relaxed) || !containers.overlaid().is_empty() {
            return None;
        }
        self.store.unaffected_until(self.node, index)
    }

    fn service_facts(&self) -> Arc<ContainerFacts> {
        self.local_endpoints.container_facts.get()
    }

    fn has_engine_answered(&self) -> bool {
        self.local_endpoints.details().has_answered()
    }

    fn path_choices(&self) -> Arc<PathChoices> {
        self.peers.choices.lock().clone()
    }

    fn note_ipv6_switches(&self, switches: BTreeMap<EndpointId, bool>) {
        self.ipv6_switches.add(switches);
    }

    fn note_lapse(&self, start: LapseStart) {
        let (view, _) = self.containers.view_with_ended(&self.store, &self.local_endpoints);
        let name = view.nodes.get(&self.node).map(|node| node.name.clone());
        drop(view);

        self.events.add(name.map(|name| of_lapse(&name, "the firewall", start, wall_clock())));
    }

    fn with_state<R>(&self, read: impl FnOnce(&State, &BTreeSet<EndpointId>) -> R) -> R {
        self.with_changes(&mut StatePosition::default(), |state, ending, _| read(state, ending))
    }

    fn with_changes<R>(
        &self,
        position: &mut StatePosition,
        read: impl FnOnce(&State, &BTreeSet<EndpointId>, Option<&[ObjectKey]>) -> R,
    ) -> R {
        self.revision.store(self.containers.revision(), Ordering::Relaxed);

        let mut changes = None;
        let (view, ended) = with_ended(&self.local_endpoints, || {
            let view;
            (view, changes) = self.containers.view_since(&self.store, position);
            view
        });
        read(&view, &ended, changes.as_deref())
    }
}

/// Starts a member on this host's kernel, with all its background tasks.
///
/// # Errors
///
/// When the connection to the kernel cannot be opened.
pub(crate) fn start(
    daemon: &Arc<Daemon>,
    membership: Membership,
    store: Store,
    carried: CarriedState,
) -> Result<Arc<Member>, KernelError> {
    let config = &daemon.config;
    let linux = Linux::open(config.names())?
        .with_underlay(daemon.card.clone(), daemon.vxlan_checksums)
        .with_fast_path(config.fast_path)
        .with_docker(config.docker.is_some())
        .with_tunnel_keys(TunnelFolder::of(&config.data_dir));

    if !carried.is_from_member {
        daemon.neighbours.raise();
    }

    let machine = Machine {
        kernel: Box::new(linux),
        direct_kernel: Arc::new(DirectLinux(config.names())),
        spawn: |daemon, member, tasks| {
            spawn_for_host(daemon, member, tasks);
            spawn_for_runtimes(daemon, member, tasks);
        },
    };
    Ok(start_on(machine, daemon, membership, store, carried))
}

/// The parts of a member that a test replaces, to run the daemon without root.
pub(crate) struct Machine {
    pub(crate) kernel: Box<dyn HostKernel>,
    pub(crate) direct_kernel: Arc<dyn DirectKernel>,
    /// Starts the tasks that watch the host and its network.
    pub(crate) spawn: fn(&Arc<Daemon>, &Arc<Member>, &mut Tasks),
}

/// Starts a member on a machine.
pub(crate) fn start_on(
    machine: Machine,
    daemon: &Arc<Daemon>,
    membership: Membership,
    store: Store,
    carried: CarriedState,
) -> Arc<Member> {
    let kernel = daemon.features.iter().fold(machine.kernel, |kernel, feature| feature.wrap_kernel(kernel));
    let source = Arc::new(Source {
        store: store.clone(),
        node: membership.node,
        containers: carried.containers.clone(),
        local_endpoints: carried.local_endpoints.clone(),
        peers: Arc::default(),
        ipv6_switches: Arc::default(),
        events: carried.events.clone(),
        revision: AtomicU64::new(0),
    });

    let changes = carried.containers.changes();
    let task = daemon.tasks.task("reconcile");
    let (reconciler, reconcile_loop) =
        reconcile::new(kernel, daemon.config.names(), source.clone(), changes, Arc::default(), task);
    // The replica can be older than the kernel, after a change of the role or a crash. The kernel must not go back.
    let confirmed = TunnelFolder::of(&daemon.config.data_dir).confirmed(membership.cluster);
    let reconcile_loop = reconcile_loop.not_before(carried.reached.max(confirmed));

    let host = Host {
        config: daemon.config.clone(),
        folder: daemon.folder.clone(),
        slot: daemon.slot.clone(),
        features: daemon.features.clone(),
        direct_kernel: machine.direct_kernel,
    };
    let member = Arc::new(Member::new(membership, store, carried, reconciler, source.peers.clone(), host));

    let mut tasks = Tasks::new(member.clone(), daemon.tasks.clone());
    for feature in daemon.features.iter() {
        feature.start(&member, &mut tasks);
    }
    tasks.run_reporting("ipv6", |task| source.ipv6_switches.clone().run(member.clone(), task));
    spawn_for_containers(daemon, &member, &mut tasks);
    spawn_for_docker(daemon, &member, &mut tasks);
    (machine.spawn)(daemon, &member, &mut tasks);

    let preparation = prepare_first_pass(member.clone(), tasks.take_preparations());
    let stop = member.stop.clone();
    let reconcile = spawn(async move {
        stop.run_until_cancelled(preparation).await;
        // The loop also runs after a stop, because the loop returns the handle of the kernel.
        reconcile_loop.run(stop).await
    });

    member.set_background(Background { reconcile, others: tasks.into_handles() });
    member
}

/// Starts the tasks that watch the kernel and test the network.
fn spawn_for_host(daemon: &Daemon, member: &Arc<Member>, tasks: &mut Tasks) {
    let names = daemon.config.names();
    let reconciler = member.reconciler.clone();
    let mark = move |mark| reconciler.mark(mark);
    let comparisons = clock::Comparisons { member: member.clone(), applied: member.changes(), nodes: BTreeMap::new() };

    tasks.run_reporting("watch", |task| kernel::watch::mark_scopes(names.clone(), mark, task, member.stop.clone()));
    tasks.run("announcer", announcer::run(member.clone(), names.clone()));
    tasks.repeat("clock", comparisons);
    tasks.repeat("path-mtu", path_mtu::PathProbes::new(member.clone(), names.clone()));
    tasks.run("nat", nat::run(member.clone(), daemon.slot.clone()));
    tasks.run_reporting("probe", |task| probe::run(member.clone(), names, task));
    tasks.run("hosts", hosts::run(member.clone(), daemon.slot.clone()));
    tasks.run("lost-hosts", lost::run(member.clone(), LostNodes::read(&daemon.config.data_dir)));
}

/// Starts the tasks for the table and the view, and those that report to the cluster.
fn spawn_for_containers(daemon: &Daemon, member: &Arc<Member>, tasks: &mut Tasks) {
    let forwarder = member.clone();
    tasks.run("changes", async move {
        forwarder.unless_stopped(forwarder.containers.forward_changes(forwarder.store())).await.unwrap_or_default()
    });

    tasks.repeat("table", TableCreation::new(member.clone(), daemon.config.data_dir.join(JOURNAL)));
    tasks.repeat("containers", Reporter::new(member.clone()));
    tasks.run_reporting("sharing", |task| sharing::run(member.clone(), daemon.slot.clone(), task));
    tasks.repeat("collect", Collector { member: member.clone(), passes: member.reconciler.status() });
    tasks.run("events", events::run(member.clone(), daemon.config.data_dir.join(EVENTS)));

    let engine = daemon.engine.clone();
    let reporter = member.clone();
    let reports = report::HostReporter {
        member: member.clone(),
        passes: member.reconciler.status(),
        engine: move |facts: &mut HostFacts| docker::foreign::describe(&engine, &reporter, facts),
        egress_subnet: daemon.config.egress_subnet,
        reported: None,
    };
    tasks.repeat("report", reports);

    let engine = daemon.engine.clone();
    let member = member.clone();
    tasks.with_engine(move |tasks| {
        tasks.repeat("labels", WorkloadWriter::new(member.clone()));
        tasks.run("quorum", async move { member.unless_stopped(engine.quorum.run(&member)).await.unwrap_or_default() });
    });
}

/// Starts the sync loop, if the host has Docker.
fn spawn_for_docker(daemon: &Arc<Daemon>, member: &Arc<Member>, tasks: &mut Tasks) {
    let Some(docker) = &daemon.config.docker else { return };

    tasks.run_reporting("docker", |task| {
        docker::run(docker::EngineSync {
            daemon: daemon.clone(),
            member: member.clone(),
            slot: daemon.slot.clone(),
            socket: docker.socket.clone(),
            facts: daemon.engine.clone(),
            task,
        })
    });
}

/// Starts the search for podman and CNI, and their tasks from the moment at which the host has one of them.
fn spawn_for_runtimes(daemon: &Arc<Daemon>, member: &Arc<Member>, tasks: &mut Tasks) {
    let seeker = member.clone();
    tasks.spawn(async move {
        let folders = [podman::folders(), cni::folders()].concat();
        let search = runtime::search::wait_for_runtime(&seeker, &folders, || podman::is_set_up() || cni::is_set_up());
        seeker.unless_stopped(search).await;
    });

    let daemon = daemon.clone();
    let member = member.clone();
    tasks.with_runtime(move |tasks| {
        tasks.spawn(podman::run(daemon, member.clone()));
        tasks.run("records", async move {
            member.unless_stopped(runtime::details::follow(&member)).await;
        });
    });
}

/// Waits until the replica is new enough for the first pass, or until the timeouts. Then lets the features prepare.
async fn prepare_first_pass(member: Arc<Member>, preparations: Vec<BoxFuture<'static, ()>>) {
    let store = member.store();
    store.recovered(RECOVERY_TIMEOUT).await;
    if may_have_missed_a_switch(&member.view(), member.node()) {
        // Without a majority, containers must still get their networks.
        let _ = store.read_barrier(RECOVERY_TIMEOUT).await;
    }

    for preparation in preparations {
        preparation.await;
    }
}
