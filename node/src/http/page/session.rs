//! Gathers the facts for all open pages. Each question to another node runs in the background, so a silent node delays
//! no other fact. Without requests, no work runs, and the facts are dropped.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::OptionFuture;
use parking_lot::Mutex;
use pontoon_proto::v1;
use pontoon_rules::containers::facts::ContainerFacts;
use pontoon_rules::features::policy::RuleKind;
use pontoon_store::rt::wall_clock;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::cached::Cached;
use super::inventory::Inventory;
use super::route::{Location, Screen};
use super::view::{Examination, NetworkDrops, PageDiagnostics, Snapshot};
use crate::api::connections::Survey;
use crate::api::{connections, doctor, events, status, warnings};
use crate::daemon::Daemon;
use crate::features::diagnosis::advice;
use crate::features::policy::api;
use crate::member::Member;
use crate::member::peers::{hosts, probe};
use crate::member::read::{ReadBasis, ReadExtent};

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
/// Maximum age of the connections, by the containers of a host.
const SURVEY_AGE: MaxAge = MaxAge { least_ms: 1900, each_us: 8000 };
/// Number of containers that cost a survey as much as one question to a node.
const CONTAINERS_PER_QUESTION: usize = 25;
/// Maximum age of the findings of `doctor`.
const DOCTOR_AGE: MaxAge = MaxAge { least_ms: 20_000, each_us: 200_000 };
/// Maximum number of events on all pages of a list.
const MAX_EVENTS: u32 = 500;

/// Maximum age of a result. The age grows with the work, which limits the load in a large cluster.
struct MaxAge {
    /// Age for little work.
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

        let session =
            Arc::new(Session { daemon: self.daemon.clone(), used: Notify::new(), results: CachedResults::default() });
        *current = Arc::downgrade(&session);

        // This task keeps the session alive between the requests.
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
    /// Notified by each request.
    used: Notify,
    results: CachedResults,
}

/// Latest results of the work of a session.
#[derive(Default)]
struct CachedResults {
    snapshot: Cached<Snapshot>,
    answers: Cached<status::Answers>,
    probes: Cached<()>,
    tests: Cached<()>,
    fetched: Cached<ReadBasis>,
    events: Cached<v1::StreamEventsResponse>,
    drops: Cached<Vec<NetworkDrops>>,
    survey: Cached<Survey>,
    examination: Cached<Examination>,
    warnings: Mutex<TranslatedWarnings>,
}

/// Latest warnings, with their translation for the host's firewall. The translation starts programs.
#[derive(Default)]
struct TranslatedWarnings {
    /// Warnings as the status has them.
    plain: Vec<v1::Problem>,
    /// Warnings with the commands of this host's firewall.
    fitted: Vec<v1::Problem>,
}

impl Session {
    /// Returns the status and the objects. Without a majority, the objects come from the local replica.
    pub(super) async fn snapshot(self: &Arc<Self>) -> Arc<Snapshot> {
        let max_age = SNAPSHOT_AGE.of(self.container_count());
        self.results.snapshot.refresh(max_age, self.clone().take_snapshot()).finished().await
    }

    /// Returns the number of containers in the latest snapshot.
    fn container_count(&self) -> usize {
        self.results.snapshot.latest().map_or(0, |latest| latest.inventory.containers.len())
    }

    fn asker(&self, member: &Arc<Member>) -> Asker {
        Asker { daemon: self.daemon.clone(), member: member.clone() }
    }

    async fn take_snapshot(self: Arc<Self>) -> Snapshot {
        let daemon = &self.daemon;
        let node = daemon.name();
        let Some(member) = daemon.try_member() else {
            return Snapshot { node, status: status::status(daemon), ..Snapshot::default() };
        };

        let nodes = member.replica().nodes.len();
        self.results.probes.refresh(PROBE_AGE.of(nodes), self.asker(&member).find_silent_hosts());
        let (answers, _, fetched) = tokio::join!(
            self.results.answers.refresh(Duration::ZERO, self.asker(&member).ask_leader()).any(),
            self.results.tests.refresh(TEST_AGE.of(nodes), self.asker(&member).test_paths()).soon(),
            OptionFuture::from(member.store().observes().then(|| self.fetch(member.clone(), nodes))),
        );

        let (mut status, _) = status::describe(daemon, Some(&member), &answers);
        status.problems = self.fit_to_firewall(&member, std::mem::take(&mut status.problems)).await;

        let fetch_gap = fetched.as_ref().map(|basis| basis.of(&basis.state(&member)).reason);
        let gap = match fetch_gap {
            Some(reason) if !reason.is_empty() => Some(reason),
            _ if status.leader == 0 => Some("no leader answers".to_owned()),
            _ => None,
        };

        let mut inventory = list_objects(&member, fetched.as_deref(), &status.members);
        inventory.mark_refusals(&status.problems);
        Snapshot { node, status, inventory, gap }
    }

    /// Returns all objects on an observer. Fetches the objects again only after a write.
    async fn fetch(&self, member: Arc<Member>, nodes: usize) -> Arc<ReadBasis> {
        let applied = member.replica().applied_index.0;
        let is_current = |basis: &Arc<ReadBasis>| {
            let freshness = basis.of(&basis.state(&member));
            freshness.linearizable && freshness.applied_index >= applied
        };
        if let Some(basis) = self.results.fetched.latest().filter(is_current) {
            return basis;
        }

        let read = async move { member.read(None, ReadExtent::Everything).await };
        self.results.fetched.refresh(TEST_AGE.of(nodes), read).any().await
    }

    /// Returns the warnings with the commands of this host's firewall. Translates only after a change of the warnings.
    async fn fit_to_firewall(&self, member: &Member, plain: Vec<v1::Problem>) -> Vec<v1::Problem> {
        if self.results.warnings.lock().plain != plain {
            let mut fitted = plain.clone();
            advice::fit_to_firewall(member, warnings::own_texts(&mut fitted).collect()).await;
            *self.results.warnings.lock() = TranslatedWarnings { plain, fitted };
        }
        self.results.warnings.lock().fitted.clone()
    }

    /// Returns the diagnostics that a page shows, as far as they are ready.
    pub(super) async fn diagnostics(&self, location: &Location) -> PageDiagnostics {
        let screen = location.screen;
        let member = self.daemon.try_member();
        let nodes = member.as_ref().map_or(0, |member| member.replica().nodes.len());

        // `doctor` also examines a node that is in no cluster.
        if screen == Screen::Doctor {
            let work = examine(self.daemon.clone());
            let examination = self.results.examination.refresh(DOCTOR_AGE.of(nodes), work).soon().await;
            return PageDiagnostics { examination, ..PageDiagnostics::default() };
        }
        let Some(member) = member else { return PageDiagnostics::default() };
        let Some(filter) = event_filter(location) else { return PageDiagnostics::default() };

        let shows_drops = matches!(screen, Screen::Overview | Screen::Network | Screen::Container);
        let shows_remote_events = matches!(screen, Screen::Overview | Screen::Events | Screen::Host);
        let shows_connections = matches!(screen, Screen::Overview | Screen::Network);

        let drops = OptionFuture::from(shows_drops.then(|| self.refresh_drops(&member, nodes).soon()));
        let remote_events = OptionFuture::from(shows_remote_events.then(|| self.refresh_events(&member, nodes).soon()));
        let survey = OptionFuture::from(shows_connections.then(|| self.refresh_survey(&member, nodes).soon()));
        let own_events = self.asker(&member).list_events(filter.clone(), true);
        let (mut events, remote_events, drops, survey) = tokio::join!(own_events, remote_events, drops, survey);

        if let Some(remote_events) = remote_events.flatten() {
            add_events(&mut events, &remote_events, &filter.nodes);
        }
        PageDiagnostics { events, drops: drops.flatten(), survey: survey.flatten(), examination: None }
    }

    /// Refreshes the drops of all networks with a policy or an egress mode, if they are too old.
    fn refresh_drops(&self, member: &Member, nodes: usize) -> &Cached<Vec<NetworkDrops>> {
        let state = member.view();
        let policed = state.networks.values().filter(|network| RuleKind::any_is_on(network));
        let names: Vec<_> = policed.map(|network| network.name.clone()).collect();

        self.results.drops.refresh(INQUIRY_AGE.of(nodes * names.len()), list_drops(self.daemon.clone(), names))
    }

    /// Refreshes the events of all nodes, if they are too old. All pages share the result, so the list is unfiltered.
    fn refresh_events(&self, member: &Arc<Member>, nodes: usize) -> &Cached<v1::StreamEventsResponse> {
        let work = self.asker(member).list_events(v1::EventFilter::default(), false);
        self.results.events.refresh(INQUIRY_AGE.of(nodes), work)
    }

    /// Refreshes the connections, if they are too old.
    fn refresh_survey(&self, member: &Arc<Member>, nodes: usize) -> &Cached<Survey> {
        let cost = self.container_count() / nodes.max(1) + CONTAINERS_PER_QUESTION * nodes;
        self.results.survey.refresh(SURVEY_AGE.of(cost), self.asker(member).survey())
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

    /// Lists the latest events. With `local`, asks no other node.
    async fn list_events(self, filter: v1::EventFilter, local: bool) -> v1::StreamEventsResponse {
        let request = v1::StreamEventsRequest { filter: Some(filter), limit: MAX_EVENTS, follow: false, local };
        events::list(&self.daemon, &self.member, request).await
    }
}

/// Lists the objects of the most complete state that this node has.
fn list_objects(member: &Member, fetched: Option<&ReadBasis>, members: &[v1::Member]) -> Inventory {
    let facts =
        ContainerFacts { dead: member.paths().dead_hosts(), ..ContainerFacts::clone(&member.container_facts()) };

    let ended = member.ended();
    match fetched.map(|basis| basis.state(member)) {
        Some(state) => Inventory::of(&state, members, &facts, &ended),
        None => Inventory::of(&member.view(), members, &facts, &ended),
    }
}

/// Returns the selection of the events on a page. `None`: the page shows no events.
fn event_filter(location: &Location) -> Option<v1::EventFilter> {
    let all = v1::EventFilter::default();
    let only = |key: &str| vec![location.get(key).to_owned()];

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
    let new: Vec<_> = others
        .events
        .iter()
        .filter(|event| !known.contains(&(event.time_ms, &event.text)))
        .filter(|event| nodes.is_empty() || nodes.contains(&event.node) || nodes.contains(&event.peer))
        .cloned()
        .collect();

    own.events.extend(new);
    own.events.sort_by_key(|event| event.time_ms);
    own.warnings.extend(others.warnings.iter().cloned());
}

async fn list_drops(daemon: Arc<Daemon>, networks: Vec<String>) -> Vec<NetworkDrops> {
    let mut lists = Vec::new();
    for network in networks {
        let asked_ms = wall_clock().0;
        // The only errors are a removed network, and a node that has left.
        if let Ok(list) = api::drops(&daemon, &network).await {
            lists.push(NetworkDrops { asked_ms, list });
        }
    }
    lists
}

async fn examine(daemon: Arc<Daemon>) -> Examination {
    let findings = doctor::examine(&daemon).await.into_iter().map(Into::into).collect();
    Examination { time_ms: wall_clock().0, findings }
}
