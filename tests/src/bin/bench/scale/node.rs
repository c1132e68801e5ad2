//! Nodes in this process. Each node has its own store, gRPC server and reconcile loop, with a kernel in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use pontoon_node::kernel::memory::Memory;
use pontoon_node::plan::dataplane::naming::KernelNames;
use pontoon_node::reconcile::{self, Reconciler, StateSource};
use pontoon_proto::{JoinToken, Secret};
use pontoon_store::model::command::{AdmitNode, Command, CreateToken, FEATURE_LEVEL, Outcome, ReportNode};
use pontoon_store::model::fixtures;
use pontoon_store::model::hash::TokenHash;
use pontoon_store::model::id::{ClusterId, EndpointId, FOUNDER, NodeId, RaftId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::{Cluster, Token, TokenRole};
use pontoon_store::model::state::State;
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::TaskBoard;
use pontoon_store::{
    Authority, ClusterKey, JoinClient, NodeKey, PeerServer, RaftPeer, Requests, Store, StoreOptions, StoreSlot, Timing,
};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Timeout for a request.
pub(super) const DEADLINE: Duration = Duration::from_secs(20);
/// Timeout until all nodes reach an expected state. Leaders and nodes may be silent for this time, because all nodes share
/// the processors.
pub(super) const PATIENCE: Duration = Duration::from_secs(600);
/// Id of the cluster.
const CLUSTER: ClusterId = ClusterId(0x5ca1e);

/// A node in this process.
pub(super) struct Node {
    pub(super) number: usize,
    pub(super) runtime: Runtime,
    pub(super) slot: StoreSlot,
    pub(super) store: Store,
    pub(super) id: NodeId,
    pub(super) reconciler: Reconciler,
    _dir: tempfile::TempDir,
}

struct Source {
    store: Store,
    node: NodeId,
}

impl StateSource for Source {
    fn node(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn is_known(&self, _: &State) -> bool {
        true
    }

    fn unaffected_until(&self, index: LogIndex) -> Option<LogIndex> {
        self.store.unaffected_until(self.node, index)
    }

    fn with_state<R>(&self, look: impl FnOnce(&State, &BTreeSet<EndpointId>) -> R) -> R {
        look(&self.store.state(), &BTreeSet::new())
    }
}

fn cluster_key() -> ClusterKey {
    ClusterKey::new([7; 32])
}

fn authority() -> Result<Authority> {
    Ok(Authority::of_pkcs8(CLUSTER, &document(usize::MAX))?)
}

/// Returns the join token for all nodes.
fn token() -> Result<JoinToken> {
    let digest = JoinToken::digest_of(authority()?.certificate());
    Ok(JoinToken { digest, secret: Secret::new([7; 16]), addresses: Vec::new() })
}

/// Returns an Ed25519 key pair in PKCS #8 (RFC 8410, section 7).
fn document(number: usize) -> Vec<u8> {
    let mut document = vec![0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    document.extend((0..32).map(|at| number.to_be_bytes()[at % 8]));
    document
}

/// Returns the name of a node's threads.
fn thread_name(number: usize) -> String {
    format!("scale-{number}")
}

/// Node that the cluster has admitted, and whose store is not open yet.
pub(super) struct Newcomer {
    host: Host,
    options: StoreOptions,
    /// True if the node is outside the Raft membership.
    observes: bool,
}

/// Threads, port and folder of a node.
struct Host {
    number: usize,
    runtime: Runtime,
    slot: StoreSlot,
    key: NodeKey,
    admission: AdmitNode,
    dir: tempfile::TempDir,
}

impl Host {
    fn start(number: usize) -> Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name(thread_name(number)).enable_all().build()?;
        let key = NodeKey::from_pkcs8(&document(number))?;
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let admission = AdmitNode {
            name: format!("n{number}"),
            advertise: listener.local_addr()?,
            data_addr: Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() + u32::try_from(number)?).into(),
            public_key: key.public(),
            raft_id: None,
            voter_only: number == 1,
            ..fixtures::admission(0)
        };
        let slot = StoreSlot::new(admission.name.clone(), key.clone(), wall_clock);
        runtime.spawn(PeerServer::new(slot.clone()).serve(listener, std::future::pending()));
        Ok(Self { number, runtime, slot, key, admission, dir: tempfile::tempdir()? })
    }

    fn options(&self, raft_id: RaftId, node: NodeId, members: BTreeMap<RaftId, RaftPeer>) -> StoreOptions {
        StoreOptions {
            dir: self.dir.path().to_owned(),
            cluster: CLUSTER,
            raft_id,
            node,
            key: self.key.clone(),
            cluster_key: Some(cluster_key()).into(),
            members,
            begun: false,
            requests: Requests::of_run(rand::random()),
            timing: Timing {
                election_min: PATIENCE / 2,
                election_max: PATIENCE,
                down_after: PATIENCE,
                ..Timing::default()
            },
            clock: wall_clock,
            fatal: Arc::new(|reason| eprintln!("a log cannot be written: {reason}")),
            snapshot_every: StoreOptions::SNAPSHOT_EVERY,
            keep_entries: StoreOptions::KEEP_ENTRIES,
            segment_bytes: StoreOptions::SEGMENT_BYTES,
            reserve: 0,
            witness: None,
            tasks: TaskBoard::new(wall_clock),
        }
    }

    /// Starts the reconcile loop.
    fn run(self, store: Store, id: NodeId) -> Node {
        let source = Arc::new(Source { store: store.clone(), node: id });
        let kernel: Arc<Mutex<Memory>> = Arc::default();
        let task = TaskBoard::new(wall_clock).task("reconcile");
        let (reconciler, run) =
            reconcile::new(kernel, KernelNames::default(), source, store.applied(), Arc::new(Notify::new()), task);
        self.runtime.spawn(run.run(CancellationToken::new()));
        Node { number: self.number, runtime: self.runtime, slot: self.slot, store, id, reconciler, _dir: self.dir }
    }
}

impl Newcomer {
    /// Lets the cluster admit a node. The founder reports the node as ready.
    pub(super) fn admit(number: usize, founder: &Node) -> Result<Self> {
        let host = Host::start(number)?;
        let through = founder.store.state().nodes.values().next().context("no founder")?.advertise;
        let (key, token) = (&host.key, token()?);
        let admitted = host.runtime.block_on(async {
            JoinClient::connect(key, through, &token, DEADLINE).await?.admit(&host.admission, &token, DEADLINE).await
        })?;
        key.certify(admitted.certificate)?;
        founder.report(admitted.node)?;
        let options = host.options(admitted.raft_id, admitted.node, admitted.members);
        Ok(Self { host, options, observes: admitted.observer })
    }

    /// Returns the id of the node.
    pub(super) fn id(&self) -> NodeId {
        self.options.node
    }

    /// Opens the store, and waits for the first state.
    pub(super) fn open(self) -> Result<Node> {
        let Self { host, options, observes } = self;
        let id = options.node;
        let store = host.runtime.block_on(async {
            let store = if observes { Store::observe(options, None).await? } else { Store::open(options).await? };
            host.slot.set(Some(store.clone()));
            let known = || store.state().nodes.contains_key(&id);
            timeout(DEADLINE, store.applied().wait_for(|_| known())).await.context("the node gets no state")??;
            anyhow::Ok(store)
        })?;
        Ok(host.run(store, id))
    }
}

impl Node {
    /// Starts the first node, which creates the cluster.
    pub(super) fn found() -> Result<Self> {
        let host = Host::start(1)?;
        let options = host.options(FOUNDER, NodeId(0), BTreeMap::new());
        let (store, id) = host.runtime.block_on(found(options, host.admission.clone(), &host.slot))?;
        let node = host.run(store, id);
        node.report(id)?;
        Ok(node)
    }

    fn report(&self, node: NodeId) -> Result<()> {
        let report = ReportNode {
            node,
            version: "0.1.0".into(),
            feature_level: FEATURE_LEVEL,
            routes: Vec::new(),
            underlay_mtu: Some(1500),
            egress_subnets: Vec::new(),
            engine: None,
        };
        self.runtime.block_on(self.store.propose(Command::ReportNode(report), DEADLINE))?;
        Ok(())
    }

    /// Returns the processor time of the node's threads so far.
    pub(super) fn processor(&self) -> Result<Duration> {
        let name = thread_name(self.number);
        let mut ticks = 0;
        for task in fs::read_dir("/proc/self/task")? {
            // The thread may have ended meanwhile.
            let Ok(stat) = fs::read_to_string(task?.path().join("stat")) else { continue };
            // The thread's name is in brackets and may contain any character. Numbers follow (proc_pid_stat(5)).
            let Some((head, rest)) = stat.rsplit_once(')') else { continue };
            if head.split_once('(').is_some_and(|(_, found)| found == name) {
                ticks +=
                    rest.split_whitespace().skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>();
            }
        }
        // USER_HZ is 100 on every current architecture of Linux (time(7)).
        Ok(Duration::from_millis(ticks * 10))
    }
}

async fn found(options: StoreOptions, admission: AdmitNode, slot: &StoreSlot) -> Result<(Store, NodeId)> {
    let store = Store::open(options).await?;
    store.initialize(admission.advertise).await?;
    slot.set(Some(store.clone()));
    let cluster = Cluster {
        id: CLUSTER,
        feature_level: FEATURE_LEVEL,
        authorities: vec![authority()?.certificate().to_vec()],
        ..fixtures::settings()
    };
    let node = AdmitNode { raft_id: Some(FOUNDER), ..admission };
    let sealed_key = authority()?.seal(&cluster_key());
    let node =
        match store.propose(Command::FoundCluster { cluster: cluster.into(), node, sealed_key }, DEADLINE).await? {
            Outcome::Node(node) => node,
            other => bail!("founding made {other:?}"),
        };
    let certificate = store.certify(node.id)?;
    store.key().certify(certificate)?;
    let hash = TokenHash(token()?.secret.hash());
    let token = CreateToken { hash, role: TokenRole::Voter, uses: 1_000, life: Token::DEFAULT_LIFE };
    store.propose(Command::CreateToken(token), DEADLINE).await?;
    Ok((store, node.id))
}
