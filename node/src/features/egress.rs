//! Egress rules: the connections that a container may make to the outside (docs/decisions/egress.md).
//! `pontoon_rules::features::egress` decides.
//!
//! The filter has its own passes, because a DNS answer must not wait for the reconcile loop. A pass derives the bound,
//! closed and held ports from the view and from the host's links. The filter has tables, sockets and a timer only until a
//! minute after the host's last restricted container. The reconcile loop ignores these tables.
//!
//! Starts, link events and changes of the view cause a pass, and so does the reconcile loop before it creates a gateway
//! port. `kernel::nft::outbound` writes the tables. `kernel::interlock` stops the frames of enforced ports that the
//! present tables have not judged.
//!
//! A start that the filter cannot confine fails in `admit`. `guarded` refuses its port before that, and DNS refuses a
//! container whose resolver stays open.
//!
//! - `api`: the refusals of all hosts, for `pontoon policy drops`; `drops` keeps those of this host
//! - `gateway`: learns the ports on Docker's gateway bridge
//! - `task`: makes passes after events, while the host has a restricted container
//! - `guarded`: binds the ports that the reconcile loop is about to create
//! - `pass`: derives the filter, and writes it
//! - `known`: the result of the latest pass, and the received addresses
//! - `files`: the facts that the next daemon needs
//!
//! The order of the locks: `progress`, `writer`, the view, `known`.

pub(crate) mod api;
pub(crate) mod drops;
mod files;
mod gateway;
mod guarded;
mod known;
mod pass;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_proto::v1::{CallRequest, ListEgressDropsRequest};
use pontoon_rules::containers::seen::Observation;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::observed::HostFacts;
use pontoon_rules::diagnosis::verdict::Reach;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::features::egress::aliases::Alias;
use pontoon_rules::features::egress::idle;
use pontoon_rules::features::egress::learned::Received;
use pontoon_rules::features::egress::ports::{SeenPort, Sender, has_restricted};
use pontoon_rules::features::egress::rights::{Rights, mode_of};
use pontoon_rules::features::egress::surroundings::Surroundings;
use pontoon_store::NodeMethod;
use pontoon_store::model::id::{ClusterId, EndpointId};
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::state::State;
use pontoon_store::rt::wall_clock;
use prost::Message;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use self::drops::EgressDrops;
use self::files::{AnswerFile, Predecessor, Record, Saved};
use self::guarded::GuardedKernel;
use self::known::{Known, Problem};
use self::pass::{Extent, Progress};
use crate::config::Config;
use crate::engine::EngineFacts;
use crate::error::{DaemonError, ErrorKind};
use crate::identity::EGRESS_DROPS;
use crate::kernel::{self, HostKernel, OutboundFilter};
use crate::member::Member;
use crate::member::feature::{Concern, Feature, Start, on_thread};
use crate::member::tasks::Tasks;
use crate::member::warnings::coded;
use crate::requests::request_of;

/// Folder of the files, in the data folder. It outlasts a rejoin, as Docker's containers and their ports do.
const FOLDER: &str = "egress";
/// Maximum time for which a request waits for the first pass of the reconcile loop, for the engine, or for the disk.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The feature: the egress filter of this host. It continues after a change of the node's role.
#[derive(Debug)]
pub(crate) struct Egress {
    names: KernelNames,
    folder: PathBuf,
    engine: Arc<EngineFacts>,
    pub(crate) drops: EgressDrops,
    member: Mutex<Weak<Member>>,
    /// True while the kernel may have the tables.
    is_active: AtomicBool,
    /// Facts of the reconcile loop, which waits until the replica is fit for a first pass.
    facts: watch::Sender<Option<Arc<HostFacts>>>,
    inbox: Mutex<Inbox>,
    /// Wakes the task after a change of the inbox.
    wake: Notify,
    /// Docker's ports whose senders the engine must confirm, with the ids of their containers.
    unconfirmed: watch::Sender<BTreeMap<String, String>>,
    /// Docker's sandboxes that are enforced or still closed, with the engine's ids of their latest enforced endpoints.
    pub(crate) confined: watch::Sender<BTreeMap<String, BTreeSet<String>>>,
    progress: Mutex<Progress>,
    writer: Mutex<Option<Writer>>,
    known: Mutex<Known>,
}

/// Inputs of the next pass from other tasks.
#[derive(Debug, Default)]
struct Inbox {
    confirmed: BTreeMap<String, Sender>,
    /// Ports of Docker whose other ends are not yet in their sandboxes.
    announced: BTreeMap<String, SeenPort>,
    /// Ports that the reconcile loop is creating.
    creating: BTreeSet<String>,
    /// True if the host's addresses or routes may have changed.
    has_host_changed: bool,
}

/// The two places to which a received address goes.
#[derive(Debug)]
struct Writer {
    filter: OutboundFilter,
    answers: AnswerFile,
}

#[tonic::async_trait]
impl Feature for Egress {
    fn start(self: Arc<Self>, member: &Arc<Member>, tasks: &mut Tasks) {
        if !member.is_successor {
            self.open(member.cluster());
        }
        *self.member.lock() = Arc::downgrade(member);

        tasks.spawn(drops::keep_in(member.clone(), member.config.data_dir.join(EGRESS_DROPS)));
        tasks.spawn(task::run(self, member.clone(), tasks.board.clone()));
    }

    fn wrap_kernel(self: Arc<Self>, kernel: Box<dyn HostKernel>) -> Box<dyn HostKernel> {
        Box::new(GuardedKernel { kernel, egress: self })
    }

    /// Binds or holds the ports of a container. Fails if the container is enforced, and the kernel lacks its rules.
    async fn admit(self: Arc<Self>, _member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        let endpoint = start.endpoint.id;
        if let Some(joining) = start.joining.filter(|_| self.is_enforced(endpoint)) {
            gateway::check_bridge(&self.engine)?;

            // At a boot, the filter must open the sandboxes before the sync loop knows the engine.
            if let Some(process) = joining.engine_process {
                kernel::set_engine_process(process);
            }
        }

        match self.pass(Extent::Ports).await {
            Err(error) if self.is_enforced(endpoint) => Err(error),
            _ => Ok(()),
        }
    }

    async fn before_first_packet(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        let is_internal = member.view().networks.get(&start.endpoint.network).is_some_and(|network| network.internal);

        if let Some(joining) = start.joining.filter(|_| !is_internal) {
            gateway::announce_port(self, joining);
        }
        Ok(())
    }

    /// Docker gives the address on its gateway bridge to the next container at once.
    async fn after_stop(self: Arc<Self>, _member: &Member, _endpoints: &[EndpointId]) {
        self.refresh().await;
    }

    fn warnings(&self, _member: &Member, reach: &Reach<'_>, concern: Concern) -> Vec<Warning> {
        if concern == Concern::Cluster {
            return coded(Code::EgressRule, idle::notices(reach.place.state, |_| true)).collect();
        }

        let mut warnings = Vec::from_iter(self.problems().into_iter().map(|problem| problem.warning));
        for container in self.known.lock().containers.values() {
            warnings.extend(coded(Code::EgressRule, container.facts.idle_notices(&container.learned)));
        }
        warnings.sort_by_key(|warning| warning.code);
        warnings
    }

    async fn answer(self: Arc<Self>, member: &Member, call: &CallRequest) -> Result<Option<Vec<u8>>, DaemonError> {
        if call.method != ListEgressDropsRequest::NAME {
            return Ok(None);
        }
        Ok(Some(api::of_own_host(&self, member, request_of(call)?).await.encode_to_vec()))
    }

    async fn leave(self: Arc<Self>) -> Vec<String> {
        let failure = on_thread(&self, Self::remove).await.err();
        Vec::from_iter(failure.map(|error| format!("could not remove the egress filter from this host: {error}")))
    }
}

impl Egress {
    pub(super) fn new(config: &Config, engine: Arc<EngineFacts>) -> Self {
        Self {
            names: config.names(),
            folder: config.data_dir.join(FOLDER),
            engine,
            drops: EgressDrops::default(),
            member: Mutex::default(),
            is_active: AtomicBool::new(false),
            facts: watch::Sender::default(),
            inbox: Mutex::default(),
            wake: Notify::new(),
            unconfirmed: watch::Sender::default(),
            confined: watch::Sender::default(),
            progress: Mutex::default(),
            writer: Mutex::default(),
            known: Mutex::default(),
        }
    }

    /// Begins with the files of the previous daemon. Leaves the kernel as it is.
    fn open(&self, cluster: ClusterId) {
        let folder = &self.folder;
        let saved = Saved::read(folder, cluster);
        let mut progress = self.progress.lock();

        *self.writer.lock() = None;
        *self.known.lock() = Known { editions: saved.editions.clone(), ..Known::default() };
        *self.inbox.lock() = Inbox::default();
        self.facts.send_replace(None);
        self.unconfirmed.send_replace(BTreeMap::new());
        self.publish_confined(&saved);
        self.is_active.store(folder.exists(), Ordering::Relaxed);
        *progress = Progress::after(saved, AnswerFile::read(folder), Predecessor::read(folder));
    }

    fn publish_confined(&self, saved: &Saved) {
        let confined = saved.bindings.confined();
        self.confined.send_if_modified(|known| std::mem::replace(known, confined) != *known);
    }

    /// Removes the filter and the files, after the host has left its cluster. Blocks.
    fn remove(&self) -> Result<(), DaemonError> {
        *self.writer.lock() = None;
        if !self.folder.exists() {
            return Ok(());
        }

        let removed = OutboundFilter::new(&self.names).and_then(|mut filter| filter.remove());
        removed.map_err(|error| DaemonError::new(ErrorKind::Kernel, error.to_string(), ""))?;
        files::remove(&self.folder)
    }

    /// Returns the latest scan of Docker.
    fn observed(&self) -> Arc<Observation> {
        self.engine.observed.borrow().clone().unwrap_or_default()
    }

    /// Returns the member, if the host has a filter or needs one.
    fn member_in_need(&self) -> Option<Arc<Member>> {
        let member = self.member.lock().upgrade()?;
        let is_needed = self.is_active() || has_restricted(&member.view(), member.node());
        is_needed.then_some(member)
    }

    /// Returns the rights of the container with these endpoints; `None` if the container is unrestricted.
    pub(crate) fn rights(&self, view: &State, endpoints: &[&Endpoint]) -> Option<Arc<Rights>> {
        if self.is_active()
            && let Some(known) = self.known.lock().rights(view, endpoints)
        {
            return Some(known);
        }
        (mode_of(view, endpoints) != PolicyMode::Off).then(|| Arc::new(Rights::of(view, endpoints)))
    }

    /// Records the answer for a name. Returns when the kernel passes the traffic that the rules allow at the addresses.
    pub(crate) async fn learn(
        self: &Arc<Self>,
        endpoint: EndpointId,
        name: &str,
        addresses: &[IpAddr],
        ttl: Duration,
    ) -> Result<(), DaemonError> {
        let now = wall_clock();
        let received = addresses.iter().map(|address| Received::new(name, *address, ttl, now));
        self.record(endpoint, received.map(Record::Address).collect()).await
    }

    /// Records the targets of the aliases in the answer for a name.
    pub(crate) async fn learn_aliases(
        self: &Arc<Self>,
        endpoint: EndpointId,
        name: &str,
        targets: &[String],
        ttl: Duration,
    ) -> Result<(), DaemonError> {
        let aliases = targets.iter().map(|target| Alias::new(name, target, ttl, wall_clock()));
        self.record(endpoint, aliases.map(Record::Alias).collect()).await
    }

    /// Returns the names whose aliases have led a container to a target.
    pub(crate) async fn origins_of(self: &Arc<Self>, endpoint: EndpointId, target: &str) -> Vec<String> {
        // After a failure, only the names of the rules resolve.
        let _ = self.wait_known(endpoint).await;

        let known = self.known.lock();
        known.container(endpoint).map(|known| known.aliases.origins(target, wall_clock())).unwrap_or_default()
    }

    /// Makes a pass if the latest one lacks a container, as after a start of the container or of the daemon.
    async fn wait_known(self: &Arc<Self>, endpoint: EndpointId) -> Result<(), DaemonError> {
        if self.known.lock().container(endpoint).is_some() {
            return Ok(());
        }

        self.wait_until_ready().await;
        self.pass(Extent::Ports).await
    }

    async fn record(self: &Arc<Self>, endpoint: EndpointId, answer: Vec<Record>) -> Result<(), DaemonError> {
        if answer.is_empty() {
            return Ok(());
        }
        self.wait_known(endpoint).await?;

        // The write takes less time than the way to another thread. Only the wait for a pass needs that thread.
        if let Some(mut writer) = self.writer.try_lock() {
            return self.open_addresses(writer.as_mut(), endpoint, answer);
        }
        on_thread(self, move |this| this.open_addresses(this.writer.lock().as_mut(), endpoint, answer)).await
    }

    fn open_addresses(
        &self,
        writer: Option<&mut Writer>,
        endpoint: EndpointId,
        answer: Vec<Record>,
    ) -> Result<(), DaemonError> {
        // The container may have ended, or have lost its mode, since the query.
        let Some(writer) = writer else { return Ok(()) };
        let Some(change) = self.known.lock().learn(endpoint, answer) else { return Ok(()) };

        writer.answers.append(&change.container, &change.news);
        change.ports.iter().try_for_each(|port| writer.filter.open(port, &change.openings)).map_err(unloadable)
    }

    /// Returns the names for which a container has received an address, the latest first.
    pub(crate) fn names_of(&self, endpoint: EndpointId, address: IpAddr) -> Vec<String> {
        self.known.lock().container(endpoint).map(|known| known.learned.names_of(address)).unwrap_or_default()
    }

    /// Returns the addresses of a container at its filtered ports.
    pub(crate) fn sources(&self, endpoint: EndpointId) -> Vec<IpAddr> {
        let known = self.known.lock();
        known.keys.get(&endpoint).map(|key| known.plan.sources(key)).unwrap_or_default()
    }

    /// Returns the surroundings. They are current while the host has a restricted container.
    pub(crate) fn surroundings(&self) -> Arc<Surroundings> {
        self.known.lock().surroundings.clone()
    }

    /// Returns the problems of the filter.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let engine = self.observed();
        self.known.lock().problems(&engine, &self.names.gateway)
    }

    /// Returns when the kernel has the present view, and the log of the refusals is complete.
    pub(crate) async fn settle(self: &Arc<Self>) -> Result<(), DaemonError> {
        let Some(member) = self.member_in_need() else { return Ok(()) };
        self.wait_until_ready().await;
        self.inbox.lock().has_host_changed = true;
        self.pass(Extent::Everything).await?;

        // The filter holds without these two, so a silent engine or disk fails no command.
        let finish = async {
            member.store().sync_replica().await;
            drop(self.unconfirmed().wait_for(BTreeMap::is_empty).await);
        };
        let _ = timeout(WAIT_TIMEOUT, finish).await;
        Ok(())
    }

    /// Returns whether the view or the filter has the container of an endpoint in the mode `enforce`.
    fn is_enforced(&self, endpoint: EndpointId) -> bool {
        let Some(member) = self.member_in_need() else { return false };
        let view = member.view();
        let Some(endpoint) = view.endpoints.get(&endpoint) else { return false };

        let joined = member.local_endpoints.joined(&view);
        let netns = |own: &Endpoint| joined.get(&own.id).or(own.sandbox().map(|sandbox| &sandbox.netns)).cloned();
        let is_beside = |other: &&Endpoint| {
            other.sandbox().is_some_and(|sandbox| endpoint.is_in(&sandbox.key))
                || netns(other).is_some_and(|other| Some(other) == netns(endpoint))
        };
        let all: Vec<&Endpoint> = view.endpoints_of_node(member.node()).filter(is_beside).chain([endpoint]).collect();

        mode_of(&view, &all) == PolicyMode::Enforce
            || all.iter().any(|own| self.known.lock().editions.enforces(own.network))
    }

    /// Binds a port that has just appeared for a container. Fails if the container is enforced, and the port is not
    /// filtered. Blocks.
    pub(super) fn filter_new_port(
        &self,
        member: &Member,
        mut endpoints: impl Iterator<Item = EndpointId>,
    ) -> Result<(), DaemonError> {
        if self.member_in_need().is_none() {
            return Ok(());
        }

        match self.make_pass(member, Extent::Ports) {
            Err(error) if endpoints.any(|endpoint| self.is_enforced(endpoint)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Follows the kernel's ports now. The status shows a failure.
    async fn refresh(self: &Arc<Self>) {
        let _ = self.pass(Extent::Ports).await;
    }

    /// Returns Docker's ports whose senders the engine must confirm, with the ids of their containers.
    fn unconfirmed(&self) -> watch::Receiver<BTreeMap<String, String>> {
        self.unconfirmed.subscribe()
    }

    /// Takes the engine's word on the senders of ports.
    async fn confirm(self: &Arc<Self>, senders: BTreeMap<String, Sender>) {
        self.inbox.lock().confirmed.extend(senders);
        self.refresh().await;
    }

    /// Takes the engine's word on a port, before the kernel shows the port's container.
    async fn announce(self: &Arc<Self>, name: String, port: SeenPort) {
        self.inbox.lock().announced.insert(name, port);
        self.refresh().await;
    }

    /// Returns whether the kernel may have the filter.
    fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    fn wake_task(&self) {
        if self.is_active() {
            self.wake.notify_one();
        }
    }

    async fn wait_until_ready(&self) {
        let _ = timeout(WAIT_TIMEOUT, self.facts.subscribe().wait_for(Option::is_some)).await;
    }

    /// Makes a pass, if the host has a filter or needs one.
    async fn pass(self: &Arc<Self>, extent: Extent) -> Result<(), DaemonError> {
        let Some(member) = self.member_in_need() else { return Ok(()) };
        on_thread(self, move |this| this.make_pass(&member, extent)).await
    }
}

fn unloadable(reason: impl std::fmt::Display) -> DaemonError {
    let hint = "install nftables, and a kernel with its rules for bridges; see pontoon doctor";
    DaemonError::new(Reason::PolicyUnenforceable, format!("this host cannot load the egress rules: {reason}"), hint)
}
