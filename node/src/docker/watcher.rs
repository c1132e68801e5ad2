//! Scans the engine after its events, and at regular intervals. A scan never waits for the cluster. The sync loop
//! writes its result into the rows.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use jiff::Timestamp;
use pontoon_rules::containers::compose::renamed_predecessor;
use pontoon_rules::containers::seen::{Observation, SeenEngine};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::networks::NetworkEvent;
use pontoon_rules::engine::{detail_changes, detail_changes_of, has_lost_health, is_name};
use pontoon_store::model::container::Health;
use pontoon_store::model::state::State;
use pontoon_store::rt::{Instant, sleep, sleep_until, timeout, watch};
use tokio::sync::{Mutex, Notify};

use super::context::EngineSync;
use super::engine::{Engine, EngineError, ScanScope};
use super::exits::{ExitQueue, ended_backends};
use super::inspections::Inspections;
use super::listed::Event;
use super::scan::{Part, Runs, Scan, complete};
use super::{foreign, ignored, inventory};

/// Interval between full scans of the engine. The engine drops events for a slow subscriber.
pub(super) const SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after an event to collect further events.
pub(super) const DEBOUNCE: Duration = Duration::from_millis(15);
/// Delay of the warnings about ignored settings after a scan. Containers that end within this time need no inspection.
const WARNING_DELAY: Duration = Duration::from_secs(1);

/// Watcher of one engine, for the time of one connection.
pub(super) struct EngineWatcher<'a> {
    sync: &'a EngineSync,
    engine: &'a Engine,
    latest: watch::Sender<Scan>,
    /// Locked during a scan, so that an older result never replaces a newer result.
    scanning: Mutex<()>,
    pending: PendingEvents,
    exits: ExitQueue,
    /// Begin of the connection. The engine's log of health checks before this time can be outdated.
    connected: Timestamp,
}

impl<'a> EngineWatcher<'a> {
    /// Creates a watcher, and runs the first scan.
    pub(super) async fn new(sync: &'a EngineSync, engine: &'a Engine) -> Result<Self, EngineError> {
        let empty = Scan {
            observed: Arc::default(),
            inspections: Arc::default(),
            last_full: Instant::now(),
            runs: Arc::default(),
        };
        let watcher = Self {
            sync,
            engine,
            latest: watch::Sender::new(empty),
            scanning: Mutex::new(()),
            pending: PendingEvents::default(),
            exits: ExitQueue::default(),
            connected: Timestamp::now(),
        };

        watcher.scan(ScanScope::Everything).await?;
        Ok(watcher)
    }

    /// Returns the results of the scans.
    pub(super) fn scans(&self) -> watch::Receiver<Scan> {
        self.latest.subscribe()
    }

    /// Scans the engine now.
    pub(super) async fn scan(&self, scope: ScanScope) -> Result<(), EngineError> {
        let _scanning = self.scanning.lock().await;
        let begun = Instant::now();
        let before = self.latest.borrow().clone();
        let member = &self.sync.member;
        let copies = self.copy_ids();
        let runs = self.pending.runs.lock().clone();

        let listed = self.engine.list_after(&before.observed, &scope).await?;
        let mut inspections = Inspections::clone(&before.inspections);
        inspections.follow(&listed.seen.containers, &scope);

        let is_full = scope == ScanScope::Everything;
        let signalled = self.pending.signalled();
        let mut part = Part::of(listed, scope, &before.observed, |id| signalled.contains(id));

        let reported = |id: &str| self.sync.facts.reported_labels(&member.view(), id);
        complete(&mut part, &before.observed, self.engine, &inspections, reported).await;
        self.pending.mark_stopping(&mut part.observed);
        self.keep_health(&mut part.observed.seen).await;

        if is_full {
            member.table().record_network(NetworkEvent::Listed(part.observed.seen.networks.clone())).await;
        }

        let last_full = if is_full { begun } else { before.last_full };
        drop(before);
        self.latest.send_modify(|scan| {
            self.publish(part, &mut scan.observed, copies);
            scan.inspections = Arc::new(inspections);
            scan.last_full = last_full;
            scan.runs = runs;
        });
        Ok(())
    }

    /// Puts a part into the observation, and passes on the results that are not for the rows.
    fn publish(&self, part: Part, observed: &mut Arc<Observation>, copies: BTreeSet<String>) {
        let EngineSync { facts, member, .. } = self.sync;
        let details = &member.local_endpoints.details;

        let changes = match &part.ids {
            Some(ids) => detail_changes_of(&details.borrow(), &part.observed, ids),
            None => detail_changes(&details.borrow(), observed, &part.observed),
        };
        // A scan of containers repeats an earlier list of networks, which can be older than that of an inquiry.
        let has_new_networks = observed.seen.networks != part.observed.seen.networks;

        facts.observed.send_modify(|shared| {
            // A second reference would cause a copy.
            *shared = None;
            part.put_into(observed, copies);
            *shared = Some(observed.clone());
        });
        if has_new_networks {
            foreign::record(facts, member, &observed.seen.networks);
        }

        details.send_if_modified(|details| {
            let is_news = !changes.is_empty() || !details.has_answered();
            if is_news {
                Arc::make_mut(details).apply(changes);
            }
            is_news
        });

        let is_stopped = |id: &str| observed.seen.containers.iter().any(|own| own.id == id && own.stopped);
        member.warnings.retain(Code::ContainerUnstarted, is_stopped);
    }

    /// Returns the engine's ids of the cluster's networks, also of the removed copies that will return.
    fn copy_ids(&self) -> BTreeSet<String> {
        self.sync.member.table().networks(|rows, context| {
            let copies = context.view.engine_networks.values().filter(|copy| copy.node == context.me);
            copies.map(|copy| &copy.id).chain(rows.vacated_ids()).cloned().collect()
        })
    }

    /// Keeps containers healthy through a restart of the engine, until a check fails.
    async fn keep_health(&self, seen: &mut SeenEngine) {
        let member = &self.sync.member;
        // Unlike this watcher, the facts also have the last scan of the previous connection.
        let last = self.sync.facts.observed.borrow().clone().unwrap_or_default();

        for container in &mut seen.containers {
            if !has_lost_health(container, &last.seen, &member.view(), member.node()) {
                continue;
            }

            // Within the start period, failed checks show only in the log, and have no event. After an error, the next scan asks again.
            let inspection = self.engine.inspect(&container.id).await.ok().flatten();
            if !inspection.is_some_and(|found| found.state.health.has_failed_since(self.connected)) {
                container.service.health = Some(Health::Healthy);
            }
        }
    }

    /// Keeps the scans, the warnings about the engine's settings, the exits of containers and the inventory current.
    pub(super) async fn follow(&self) -> Result<Infallible, EngineError> {
        let ended = ended_backends(&self.latest.borrow().observed.seen);

        tokio::select! {
            biased;
            failure = self.keep_scanning() => failure,
            failure = inventory::follow(self.sync, self.engine, self.scans()) => failure,
            never = self.warn_of_ignored_settings() => Ok(never),
            never = self.exits.follow(self.engine, &self.sync.member, ended) => Ok(never),
        }
    }

    async fn warn_of_ignored_settings(&self) -> Infallible {
        let mut scans = self.scans();

        loop {
            sleep(WARNING_DELAY).await;
            let scan = scans.borrow_and_update().clone();
            let warnings = ignored::warnings(self.engine, &scan).await;
            drop(scan);
            self.sync.member.warnings.set_notices(Code::SettingIgnored, warnings);

            // The sender lives as long as this watcher.
            let _ = scans.changed().await;
        }
    }

    /// Scans the engine after events, and every [`SCAN_INTERVAL`].
    async fn keep_scanning(&self) -> Result<Infallible, EngineError> {
        loop {
            let due = self.latest.borrow().last_full + SCAN_INTERVAL;

            tokio::select! {
                // The full scan comes first, so that a stream of events cannot postpone the full scan.
                biased;
                () = sleep_until(due) => {
                    self.engine.ping().await?;
                    self.scan(ScanScope::Everything).await?;
                }
                () = self.sync.facts.unannounced.notified() => self.scan(ScanScope::Containers).await?,
                () = self.pending.arrived.notified() => {
                    // A new network ends the delay: a user may be waiting for the network on another host.
                    let mut has_new_network = self.pending.has_new_network.subscribe();
                    let _ = timeout(DEBOUNCE, has_new_network.wait_for(|is_new| *is_new)).await;

                    self.scan(self.pending.take_scope()).await?;
                }
            }
        }
    }

    /// Records events, also during a scan. Ends when the connection fails.
    pub(super) async fn listen(&self, events: impl Stream<Item = Event>) {
        let mut unfinished = FuturesUnordered::new();
        tokio::pin!(events);

        loop {
            tokio::select! {
                biased;
                Some((scope, event)) = unfinished.next() => self.pending.add(scope, &event),
                event = events.next() => {
                    let Some(event) = event else { return };
                    let Some(scope) = self.note(&event) else { continue };

                    match still_changing(&event).map(str::to_owned) {
                        // The engine answers when the change is complete. After a failure, a scan fails too.
                        Some(container) => unfinished.push(async move {
                            drop(self.engine.inspect(&container).await);
                            (scope, event)
                        }),
                        None => self.pending.add(scope, &event),
                    }
                }
            }
        }
    }

    /// Records the start, the exit or the signal in an event. Returns the scope of the scan that the event needs.
    fn note(&self, event: &Event) -> Option<ScanScope> {
        let starts = &self.sync.facts.starts;
        note_start(self.sync, event);
        self.exits.note(event);
        self.pending.note_run(event);
        if event.action == "die" {
            self.sync.member.warnings.retain(Code::ContainerMoved, |container| container != event.actor.id);
        }

        // A scan of the empty scope lists nothing, but marks the stopping containers for services and discovery.
        let needs_signals = |state: &State| !state.services.is_empty() || state.has_discovery();
        if self.pending.note_signal(event) && needs_signals(&self.sync.member.view()) {
            self.pending.add(ScanScope::default(), event);
        }

        scope_of(event, |container| starts.is_fresh(container))
    }
}

impl Drop for EngineWatcher<'_> {
    /// Ends the warnings about containers, which may have stopped with the engine.
    fn drop(&mut self) {
        self.sync.member.warnings.set(Code::SettingIgnored, []);
    }
}

/// Engine events since the last scan.
#[derive(Debug, Default)]
struct PendingEvents {
    /// Wakes the task that scans.
    arrived: Notify,
    /// Objects of the events.
    changed: parking_lot::Mutex<ScanScope>,
    /// True if a network has been created.
    has_new_network: watch::Sender<bool>,
    /// Signals that the engine has sent to containers since their start.
    signals: parking_lot::Mutex<BTreeSet<SentSignal>>,
    runs: parking_lot::Mutex<Arc<Runs>>,
}

/// Signal that the engine has sent to a container.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SentSignal {
    /// Id of the container.
    container: String,
    /// Number of the signal.
    number: i32,
}

impl PendingEvents {
    /// Adds the scope of an event to the next scan.
    fn add(&self, scope: ScanScope, event: &Event) {
        if scope == ScanScope::Everything {
            self.has_new_network.send_modify(|is_new| *is_new |= event.action == "create");
        }

        let mut changed = self.changed.lock();
        *changed = mem::take(&mut *changed).and(scope);
        self.arrived.notify_one();
    }

    fn note_run(&self, Event { kind, action, actor }: &Event) {
        match (&**kind, &**action) {
            ("container", "start") => {
                *Arc::make_mut(&mut self.runs.lock()).entry(actor.id.as_str().into()).or_default() += 1
            }
            ("container", "destroy") => drop(Arc::make_mut(&mut self.runs.lock()).remove(actor.id.as_str())),
            _ => {}
        }
    }

    /// Follows the signals of containers. Returns true for a new signal.
    fn note_signal(&self, Event { action, actor, .. }: &Event) -> bool {
        match action.as_str() {
            "start" | "destroy" => {
                self.signals.lock().retain(|signal| signal.container != actor.id);
                false
            }
            "kill" => {
                let Some(number) = actor.attributes.get("signal").and_then(|text| text.parse().ok()) else {
                    return false;
                };
                self.signals.lock().insert(SentSignal { container: actor.id.clone(), number })
            }
            _ => false,
        }
    }

    /// Returns the ids of the containers that have got a signal.
    fn signalled(&self) -> BTreeSet<String> {
        self.signals.lock().iter().map(|signal| signal.container.clone()).collect()
    }

    /// Marks the containers that have got their stop signal or SIGKILL. Other signals, such as SIGHUP, stop nothing.
    fn mark_stopping(&self, Observation { seen, inspected, .. }: &mut Observation) {
        let signals = self.signals.lock();

        for container in &seen.containers {
            // The test for an empty set saves the clone of each id.
            let has_got = |number| {
                !signals.is_empty() && signals.contains(&SentSignal { container: container.id.clone(), number })
            };

            for attachment in &container.attachments {
                if let Some(facts) = inspected.get_mut(&attachment.endpoint) {
                    facts.stopping = has_got(facts.stop_signal) || has_got(libc::SIGKILL);
                }
            }
        }
    }

    /// Returns the scope of the next scan, and resets the scope.
    fn take_scope(&self) -> ScanScope {
        self.has_new_network.send_replace(false);
        mem::take(&mut self.changed.lock())
    }
}

/// Returns the scope of the scan that an event needs, if any. Most events are irrelevant: each health check of a
/// container causes three events. A container that is about to start for the first time is scanned after its start.
fn scope_of(event: &Event, is_fresh: impl Fn(&str) -> bool) -> Option<ScanScope> {
    let action = event.action.as_str();

    if event.kind == "container" {
        let changes_health = action.starts_with("health_status") || matches!(action, "pause" | "unpause");
        let matters = changes_health || matches!(action, "create" | "start" | "die" | "destroy" | "rename");
        return matters.then(|| ScanScope::of(&event.actor.id));
    }

    if !matches!(action, "connect" | "disconnect") {
        return Some(ScanScope::Everything);
    }

    let container = event.actor.attributes.get("container").map_or("", String::as_str);
    if action == "connect" && is_fresh(container) { None } else { Some(ScanScope::of(container)) }
}

/// Returns the container of an event that the engine sends before its container list has the change (moby:
/// `ConnectToNetwork`, `containerPause`).
fn still_changing(event: &Event) -> Option<&str> {
    match (&*event.kind, &*event.action) {
        ("network", "connect" | "disconnect") => event.actor.attributes.get("container").map(String::as_str),
        ("container", "pause" | "unpause") => Some(&event.actor.id),
        _ => None,
    }
}

/// Updates the set of containers that were created but have not started.
fn note_start(sync: &EngineSync, event: &Event) {
    let starts = &sync.facts.starts;
    let name = event.actor.attributes.get("name").filter(|name| is_name(name)).map_or("", String::as_str);

    match &*event.action {
        "create" if event.kind == "container" => {
            let predecessor = renamed_predecessor(&sync.member.view(), sync.member.node(), name);
            starts.created(&event.actor.id, name, predecessor);
        }
        "rename" => starts.renamed(&event.actor.id, name),
        "start" | "die" | "destroy" => starts.started_or_gone(&event.actor.id),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docker::listed::Actor;

    #[test]
    fn irrelevant_events_trigger_no_check() {
        let (containers, everything) = (&Some(ScanScope::Containers), &Some(ScanScope::Everything));
        let only = |id| Some(ScanScope::of(id));
        for (kind, action, container, scope) in [
            ("container", "create", "", containers),
            ("container", "start", "", containers),
            ("container", "die", "", containers),
            ("container", "destroy", "", containers),
            ("container", "rename", "", containers),
            ("container", "exec_create: /bin/true", "", &None),
            ("container", "exec_start: /bin/true", "", &None),
            ("container", "exec_die", "", &None),
            ("container", "health_status: healthy", "", containers),
            ("container", "pause", "", containers),
            ("container", "attach", "", &None),
            ("network", "connect", "fresh", &None),
            ("network", "connect", "running", &only("running")),
            ("network", "disconnect", "fresh", &only("fresh")),
            ("network", "disconnect", "running", &only("running")),
            // The engine does not name the container.
            ("network", "connect", "", containers),
            ("network", "create", "", everything),
            ("network", "destroy", "", everything),
            ("network", "prune", "", everything),
            // The event is unreadable.
            ("", "", "", everything),
        ] {
            let attributes = (!container.is_empty()).then(|| ("container".to_owned(), container.to_owned()));
            let actor = Actor { id: String::new(), attributes: attributes.into_iter().collect() };
            let event = Event { kind: kind.to_owned(), action: action.to_owned(), actor };
            assert_eq!(scope_of(&event, |id| id == "fresh"), *scope, "{kind} {action} {container}");
        }
    }
}
