//! Gathers the facts for all open pages. Each question to another node runs in the background, so a silent node delays
//! no other fact. Without requests, no work runs, and the facts are dropped.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::OptionFuture;
use parking_lot::Mutex;
use pontoon_proto::v1;
use pontoon_rules::services::ServiceFacts;
use pontoon_store::rt::wall_clock;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::cached::Cached;
use super::inventory::Inventory;
use super::route::{Location, Screen};
use super::view::{DropReport, Examination, Reports, Snapshot};
use crate::api::connections::{self, Survey};
use crate::api::{doctor, events, policy, status, warnings};
use crate::daemon::Daemon;
use crate::diagnosis::advice;
use crate::member::Member;
use crate::member::monitors::{hosts, probe};
use crate::member::read::{ReadBasis, ReadExtent, ReadState};

/// Time without a request after which a session ends. A hidden tab asks every five seconds.
const LINGER: Duration = Duration::from_secs(15);
/// Maximum age of a snapshot: a little less than the interval of `page.js`.
const SNAPSHOT_AGE: MaxAge = MaxAge { least_ms: 400, each_us: 160 };
/// Maximum age of the search for silent hosts.
const PROBE_AGE: MaxAge = MaxAge { least_ms: 900, each_us: 20_000 };
/// Maximum age of the tests of the paths, and of the objects that an observer fetches during changes.
const TEST_AGE: MaxAge = MaxAge { least_ms: 1900, each_us: 20_000 };
/// Maximum age of the drops, and of the events of other nodes. Each question opens a connection.
const INQUIRY_AGE: MaxAge = MaxAge { least_ms: 5000, each_us: 200_000 };
/// Maximum age of the connections, by the containers of a host. A question to a node costs as much as 25 containers.
const SURVEY_AGE: MaxAge = MaxAge { least_ms: 1900, each_us: 8000 };
/// Maximum age of the findings of `doctor`.
const DOCTOR_AGE: MaxAge = MaxAge { least_ms: 20_000, each_us: 200_000 };
/// Maximum number of events on all pages of a list.
const MAX_EVENTS: u32 = 500;

/// Maximum age of a result. The age grows with the work, which limits the load in a large cluster.
struct MaxAge {
    least_ms: u64,
    /// Time for each container in a snapshot, or for each question to a node.
    each_us: u64,
}

impl MaxAge {
    fn of(&self, count: usize) -> Duration {
        Duration::from_millis(self.least_ms).max(Duration::from_micros(self.each_us * count as u64))
    }
}

/// Source of the session.
pub(super) struct Sessions {
    daemon: Arc<Daemon>,
    current: Mutex<Weak<Session>>,
}

impl Sessions {
    pub(super) fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon, current: Mutex::default() }
    }

    /// Returns the session of the open pages, or begins a session.
    pub(super) fn current(&self) -> Arc<Session> {
        let mut current = self.current.lock();
        if let Some(session) = current.upgrade() {
            session.used.notify_one();
            return session;
        }
        let session = Arc::new(Session { daemon: self.daemon.clone(), used: Notify::new(), kept: Results::default() });
        *current = Arc::downgrade(&session);
        let held = session.clone();
        tokio::spawn(async move {
            let in_use = async { while timeout(LINGER, held.used.notified()).await.is_ok() {} };
            held.daemon.stop.run_until_cancelled(in_use).await;
        });
        session
    }
}

/// Time during which pages are open.
pub(super) struct Session {
    daemon: Arc<Daemon>,
    used: Notify,
    kept: Results,
}

#[derive(Default)]
struct Results {
    snapshot: Cached<Snapshot>,
    answers: Cached<status::Answers>,
    probes: Cached<()>,
    tests: Cached<()>,
    fetched: Cached<ReadBasis>,
    events: Cached<v1::StreamEventsResponse>,
    drops: Cached<DropReport>,
    survey: Cached<Survey>,
    examination: Cached<Examination>,
    /// Latest warnings, before and after their translation for the host's firewall. The translation starts programs.
    warnings: Mutex<(Vec<String>, Vec<String>)>,
}

impl Session {
    /// Returns the status and the objects. Without a majority, the objects come from the local replica.
    pub(super) async fn snapshot(self: &Arc<Self>) -> Arc<Snapshot> {
        let containers = self.kept.snapshot.latest().map_or(0, |latest| latest.inventory.containers.len());
        self.kept.snapshot.refresh(SNAPSHOT_AGE.of(containers), self.clone().take_snapshot()).finished().await
    }

    async fn take_snapshot(self: Arc<Self>) -> Snapshot {
        let (daemon, node) = (&self.daemon, self.daemon.name());
        let Some(member) = daemon.try_member() else {
            return Snapshot { node, status: status::status(daemon), ..Snapshot::default() };
        };
        let nodes = member.store().state().nodes.len();
        let asker = || Asker { daemon: daemon.clone(), member: member.clone() };
        self.kept.probes.refresh(PROBE_AGE.of(nodes), asker().find_silent_hosts());
        let (answers, _, fetched) = tokio::join!(
            self.kept.answers.refresh(Duration::ZERO, asker().ask_leader()).any(),
            self.kept.tests.refresh(TEST_AGE.of(nodes), asker().test_paths()).soon(),
            OptionFuture::from(member.store().observes().then(|| self.fetch(member.clone(), nodes))),
        );
        let mut status = status::describe(daemon, Some(&member), &answers).0;
        status.warnings = self.fit_to_firewall(&member, std::mem::take(&mut status.warnings)).await;
        status.warnings.extend(warnings::of_tasks(&status.tasks));
        let gap = fetched.as_ref().map(|basis| basis.of(&basis.look(&member)).reason).filter(|why| !why.is_empty());
        let gap = gap.or_else(|| (status.leader == 0).then(|| "no leader answers".to_owned()));
        Snapshot {
            node,
            inventory: list_objects(&self.daemon, &member, fetched.as_deref(), &status.members),
            status,
            gap,
        }
    }

    /// Returns all objects on an observer. Fetches the objects again only after a write.
    async fn fetch(&self, member: Arc<Member>, nodes: usize) -> Arc<ReadBasis> {
        let applied = member.store().state().applied_index.0;
        let is_current = |basis: &Arc<ReadBasis>| {
            let freshness = basis.of(&basis.look(&member));
            freshness.linearizable && freshness.applied_index >= applied
        };
        if let Some(basis) = self.kept.fetched.latest().filter(is_current) {
            return basis;
        }
        let read = async move { member.read(None, ReadExtent::Everything).await };
        self.kept.fetched.refresh(TEST_AGE.of(nodes), read).any().await
    }

    async fn fit_to_firewall(&self, member: &Member, plain: Vec<String>) -> Vec<String> {
        if self.kept.warnings.lock().0 != plain {
            let mut fitted = plain.clone();
            advice::fit_to_firewall(member, fitted.iter_mut().collect()).await;
            *self.kept.warnings.lock() = (plain, fitted);
        }
        self.kept.warnings.lock().1.clone()
    }

    /// Returns the reports that a page shows, as far as they are ready.
    pub(super) async fn reports(&self, location: &Location) -> Reports {
        let (daemon, member) = (self.daemon.clone(), self.daemon.try_member());
        let nodes = member.as_ref().map_or(0, |member| member.store().state().nodes.len());
        if location.screen == Screen::Doctor {
            let examination = self.kept.examination.refresh(DOCTOR_AGE.of(nodes), examine(daemon)).soon().await;
            return Reports { examination, ..Reports::default() };
        }
        let Some((member, filter)) = member.zip(event_filter(location)) else { return Reports::default() };
        let drops = matches!(location.screen, Screen::Overview | Screen::Network | Screen::Container).then(|| {
            let state = member.store().state();
            let policed = state.networks.values().filter(|network| network.is_policed());
            let names: Vec<_> = policed.map(|network| network.name.clone()).collect();
            self.kept.drops.refresh(INQUIRY_AGE.of(nodes * names.len()), list_drops(daemon.clone(), names)).soon()
        });
        let asker = || Asker { daemon: daemon.clone(), member: member.clone() };
        let others = matches!(location.screen, Screen::Overview | Screen::Events | Screen::Host).then(|| {
            let filter = v1::EventFilter::default();
            self.kept.events.refresh(INQUIRY_AGE.of(nodes), asker().list_events(filter, false)).soon()
        });
        let survey = matches!(location.screen, Screen::Overview | Screen::Network).then(|| {
            let containers = self.kept.snapshot.latest().map_or(0, |latest| latest.inventory.containers.len());
            self.kept.survey.refresh(SURVEY_AGE.of(containers / nodes.max(1) + 25 * nodes), asker().survey()).soon()
        });
        let own = asker().list_events(filter.clone(), true);
        let (mut events, others, drops, survey) =
            tokio::join!(own, OptionFuture::from(others), OptionFuture::from(drops), OptionFuture::from(survey));
        if let Some(others) = others.flatten() {
            add_events(&mut events, &others, &filter.nodes);
        }
        Reports { events, drops: drops.flatten(), survey: survey.flatten(), examination: None }
    }
}

/// Handles for a question in the background.
struct Asker {
    daemon: Arc<Daemon>,
    member: Arc<Member>,
}

impl Asker {
    async fn ask_leader(self) -> status::Answers {
        status::ask(&self.daemon, &self.member).await
    }

    async fn survey(self) -> Survey {
        connections::survey(&self.daemon, &self.member).await
    }

    async fn test_paths(self) {
        status::test_nodes(&self.daemon, &self.member).await;
    }

    /// Finds a dead host seconds before the leader and the periodic tests do.
    async fn find_silent_hosts(self) {
        // The task board reports probes that cannot be sent.
        let round = probe::round(&self.member, &self.daemon.config.names()).await.unwrap_or_default();
        hosts::test_new(&self.member, round.silent()).await;
    }

    async fn list_events(self, filter: v1::EventFilter, local: bool) -> v1::StreamEventsResponse {
        let request = v1::StreamEventsRequest { filter: Some(filter), limit: MAX_EVENTS, follow: false, local };
        events::list(&self.daemon, &self.member, request).await
    }
}

fn list_objects(daemon: &Daemon, member: &Member, fetched: Option<&ReadBasis>, members: &[v1::Member]) -> Inventory {
    let facts = ServiceFacts { dead: member.dead_hosts(), ..ServiceFacts::clone(&member.own.services.facts()) };
    if let Some(ReadState::Fetched(state)) = fetched.map(|basis| basis.look(member)) {
        return Inventory::of(state, members, &facts, &member.own.ended(member.store()));
    }
    if member.store().live_leader().is_none() {
        return Inventory::of(&daemon.names.own_state(member), members, &facts, &Default::default());
    }
    let view = member.view();
    Inventory::of(&view, members, &facts, &view.stopped())
}

/// Returns the selection of the events on a page. `None`: the page shows no events.
fn event_filter(location: &Location) -> Option<v1::EventFilter> {
    let (only, all) = (|key: &str| vec![location.get(key).to_owned()], v1::EventFilter::default());
    match location.screen {
        Screen::Overview | Screen::Events => Some(all),
        Screen::Host => Some(v1::EventFilter { nodes: only("name"), ..all }),
        Screen::Network => Some(v1::EventFilter { networks: only("name"), ..all }),
        Screen::Service => Some(v1::EventFilter { networks: only("network"), services: only("name"), ..all }),
        Screen::Container => Some(v1::EventFilter { nodes: only("host"), containers: only("name"), ..all }),
        _ => None,
    }
}

/// Adds the events of other nodes about these nodes, or about all nodes. `others` also repeats events of this node.
fn add_events(own: &mut v1::StreamEventsResponse, others: &v1::StreamEventsResponse, nodes: &[String]) {
    let known: BTreeSet<_> = own.events.iter().map(|event| (event.time_ms, &event.text)).collect();
    let new = others.events.iter().filter(|event| !known.contains(&(event.time_ms, &event.text)));
    let new = new.filter(|event| nodes.is_empty() || nodes.contains(&event.node) || nodes.contains(&event.peer));
    let new: Vec<_> = new.cloned().collect();
    own.events.extend(new);
    own.events.sort_by_key(|event| event.time_ms);
    own.warnings.extend(others.warnings.iter().cloned());
}

async fn list_drops(daemon: Arc<Daemon>, networks: Vec<String>) -> DropReport {
    let mut lists = Vec::new();
    for network in networks {
        let asked_ms = wall_clock().0;
        // The only errors are a removed network, and a node that has left.
        lists.extend(policy::drops(&daemon, &network).await.map(|list| (asked_ms, list)));
    }
    lists
}

async fn examine(daemon: Arc<Daemon>) -> Examination {
    let findings = doctor::examine(&daemon).await.into_iter().map(Into::into).collect();
    Examination { time_ms: wall_clock().0, findings }
}
