//! Looks at the engine after its events, and at regular intervals. A look never waits for the cluster, so the names of
//! local containers are current also without a majority.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use jiff::Timestamp;
use pontoon_rules::dns::Observation;
use pontoon_rules::engine::{SeenEngine, has_lost_health, is_name};
use pontoon_store::model::service::Health;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::engine::{CheckScope, Engine, EngineError};
use super::exits::{ExitQueue, ended_backends};
use super::ignored::IgnoredSettings;
use super::listed::Event;
use super::sync::EngineSync;
use crate::engine::Starts;

/// Interval between complete checks of the engine. The engine drops events for a slow subscriber.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after an event to collect further events.
pub(super) const DEBOUNCE: Duration = Duration::from_millis(15);
/// Source of the warnings about the engine's settings without effect.
const NOTES: &str = "engine";
/// Delay of those warnings after a look. Containers that end within this time need no inspection.
const NOTES_DELAY: Duration = Duration::from_secs(1);

/// Result of the latest look.
#[derive(Debug, Clone)]
pub(super) struct Look {
    /// Networks and containers.
    pub(super) observed: Arc<Observation>,
    /// Start of the latest look at everything.
    pub(super) complete: Instant,
}

/// Observer of one engine, for the time of one connection.
pub(super) struct Observer<'a> {
    sync: &'a EngineSync,
    engine: &'a Engine,
    latest: watch::Sender<Look>,
    /// Locked during a look, so that an older result never replaces a newer result.
    looking: Mutex<()>,
    happened: EngineEvents,
    exits: ExitQueue,
    /// Begin of the connection. The engine's log of health checks before this time can be outdated.
    connected: Timestamp,
}

impl<'a> Observer<'a> {
    /// Creates an observer, and takes the first look.
    pub(super) async fn new(sync: &'a EngineSync, engine: &'a Engine) -> Result<Self, EngineError> {
        let latest = watch::Sender::new(Look { observed: Arc::default(), complete: Instant::now() });
        let observer = Self {
            sync,
            engine,
            latest,
            looking: Mutex::new(()),
            happened: EngineEvents::default(),
            exits: ExitQueue::default(),
            connected: Timestamp::now(),
        };
        observer.look(CheckScope::Everything).await?;
        Ok(observer)
    }

    /// Returns the results of the looks.
    pub(super) fn looks(&self) -> watch::Receiver<Look> {
        self.latest.subscribe()
    }

    /// Looks at the engine now.
    pub(super) async fn look(&self, scope: CheckScope) -> Result<(), EngineError> {
        let _looking = self.looking.lock().await;
        let (begun, before, member) = (Instant::now(), self.latest.borrow().clone(), &self.sync.member);
        let known = {
            let state = member.state();
            let here = state.engine_networks.values().filter(|known| known.node == member.node());
            here.map(|known| known.id.clone()).collect()
        };
        let reported = |id: &str| self.sync.facts.reported_labels(&member.state(), id);
        let mut observed = self.engine.observe_after(&before.observed, &scope, &reported).await?;
        self.happened.mark_stopping(&mut observed);
        self.keep_health(&mut observed.seen).await;
        let observed = Arc::new(Observation { seen: observed.seen.after(&before.observed.seen, known), ..observed });
        self.sync.resolver.observed(observed.clone());
        member.undone.keep_unstarted(|id| observed.seen.containers.iter().any(|c| c.id == id && c.stopped));
        let complete = if scope == CheckScope::Everything { begun } else { before.complete };
        self.latest.send_replace(Look { observed, complete });
        Ok(())
    }

    /// Keeps containers healthy through a restart of the engine, until a check fails.
    async fn keep_health(&self, seen: &mut SeenEngine) {
        let member = &self.sync.member;
        // Unlike this observer, the resolver also has the last look of the previous connection.
        let last = self.sync.resolver.observations().borrow().clone().unwrap_or_default();

        for container in &mut seen.containers {
            if !has_lost_health(container, &last.seen, &member.state(), member.node()) {
                continue;
            }

            // Within the start period, failed checks show only in the log. After an error, the next look asks again.
            let inspection = self.engine.inspect(&container.id).await.ok().flatten();
            if !inspection.is_some_and(|found| found.state.health.has_failed_since(self.connected)) {
                container.service.health = Some(Health::Healthy);
            }
        }
    }

    /// Keeps the looks and the warnings about the engine's settings current.
    pub(super) async fn follow(&self) -> Result<Infallible, EngineError> {
        let ended = ended_backends(&self.latest.borrow().observed.seen);

        tokio::select! {
            biased;
            failure = self.keep_looking() => failure,
            never = self.warn_of_ignored_settings() => Ok(never),
            never = self.exits.follow(self.engine, &self.sync.member, ended) => Ok(never),
        }
    }

    async fn warn_of_ignored_settings(&self) -> Infallible {
        let mut looks = self.looks();
        let mut ignored = IgnoredSettings::default();

        loop {
            sleep(NOTES_DELAY).await;
            let observed = looks.borrow_and_update().observed.clone();
            let warnings = ignored.warnings(self.engine, &observed).await;
            self.sync.member.own.services.set_notes(NOTES, warnings);

            // The sender lives as long as this observer.
            let _ = looks.changed().await;
        }
    }

    /// Looks at the engine after events, and every [`CHECK_INTERVAL`].
    async fn keep_looking(&self) -> Result<Infallible, EngineError> {
        loop {
            let due = self.latest.borrow().complete + CHECK_INTERVAL;
            tokio::select! {
                biased;
                () = sleep_until(due) => self.look(CheckScope::Everything).await?,
                () = self.sync.facts.unannounced.notified() => self.look(CheckScope::Containers).await?,
                () = self.happened.something.notified() => {
                    // A new network ends the delay: a user may be waiting for the network on another host.
                    let _ = timeout(DEBOUNCE, self.happened.created.subscribe().wait_for(|created| *created)).await;
                    self.look(self.happened.scope()).await?;
                }
            }
        }
    }

    /// Records events, also during a look. Ends when the connection fails.
    pub(super) async fn listen(&self, events: impl Stream<Item = Event>) {
        let (starts, mut unfinished) = (&self.sync.facts.starts, FuturesUnordered::new());
        tokio::pin!(events);
        loop {
            tokio::select! {
                event = events.next() => {
                    let Some(event) = event else { return };
                    note(starts, &event);
                    self.exits.note(&event);
                    if self.happened.note_signal(&event) && !self.sync.member.state().services.is_empty() {
                        self.happened.note(CheckScope::default(), &event);
                    }
                    let Some(scope) = look_for(&event, |container| starts.is_fresh(container)) else { continue };
                    match still_changing(&event).map(str::to_owned) {
                        // The engine answers when the change is complete. After a failure, a look fails too.
                        Some(container) => unfinished.push(async move {
                            drop(self.engine.inspect(&container).await);
                            (scope, event)
                        }),
                        None => self.happened.note(scope, &event),
                    }
                }
                Some((scope, event)) = unfinished.next() => self.happened.note(scope, &event),
            }
        }
    }
}

impl Drop for Observer<'_> {
    /// Ends the warnings about containers, which may have stopped with the engine.
    fn drop(&mut self) {
        self.sync.member.own.services.set_notes(NOTES, []);
    }
}

/// Engine events since the last check.
#[derive(Debug, Default)]
struct EngineEvents {
    something: Notify,
    /// Objects of the events.
    changed: parking_lot::Mutex<CheckScope>,
    /// True if a network has been created.
    created: watch::Sender<bool>,
    /// Signals that the engine has sent to containers since their start.
    signals: parking_lot::Mutex<BTreeSet<(String, i32)>>,
}

impl EngineEvents {
    fn note(&self, scope: CheckScope, event: &Event) {
        if scope == CheckScope::Everything {
            self.created.send_modify(|created| *created |= event.action == "create");
        }
        let mut changed = self.changed.lock();
        *changed = mem::take(&mut *changed).and(scope);
        self.something.notify_one();
    }

    /// Follows the signals of containers. Returns true for a new signal.
    fn note_signal(&self, Event { action, actor, .. }: &Event) -> bool {
        if matches!(&**action, "start" | "destroy") {
            self.signals.lock().retain(|(id, _)| *id != actor.id);
        }
        let signal = actor.attributes.get("signal").filter(|_| action == "kill").and_then(|number| number.parse().ok());
        signal.is_some_and(|signal| self.signals.lock().insert((actor.id.clone(), signal)))
    }

    /// Marks the containers that have got their stop signal or SIGKILL. Other signals, such as SIGHUP, stop nothing.
    fn mark_stopping(&self, Observation { seen, inspected, .. }: &mut Observation) {
        let signals = self.signals.lock();
        for container in &seen.containers {
            let has_got = |signal| !signals.is_empty() && signals.contains(&(container.id.clone(), signal));
            for on in &container.attachments {
                if let Some(facts) = inspected.get_mut(&on.endpoint) {
                    facts.stopping = has_got(facts.stop_signal) || has_got(libc::SIGKILL);
                }
            }
        }
    }

    /// Returns the scope of the next check, and resets it.
    fn scope(&self) -> CheckScope {
        self.created.send_replace(false);
        mem::take(&mut self.changed.lock())
    }
}

/// Returns the scope of the check that an event needs, if any. Most events are irrelevant: each health check of a
/// container causes three events. A container that is about to start for the first time is checked after its start.
fn look_for(event: &Event, is_fresh: impl Fn(&str) -> bool) -> Option<CheckScope> {
    let action = event.action.as_str();
    if event.kind == "container" {
        let changes_health = action.starts_with("health_status") || matches!(action, "pause" | "unpause");
        let matters = changes_health || matches!(action, "create" | "start" | "die" | "destroy" | "rename");
        return matters.then(|| CheckScope::of(&event.actor.id));
    }
    if !matches!(action, "connect" | "disconnect") {
        return Some(CheckScope::Everything);
    }
    let container = event.actor.attributes.get("container").map_or("", String::as_str);
    (action != "connect" || !is_fresh(container)).then(|| CheckScope::of(container))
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
fn note(starts: &Starts, event: &Event) {
    match &*event.action {
        "create" if event.kind == "container" => {
            let name = event.actor.attributes.get("name").filter(|name| is_name(name));
            starts.created(&event.actor.id, name.map_or("", String::as_str));
        }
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
        let (containers, everything) = (&Some(CheckScope::Containers), &Some(CheckScope::Everything));
        let only = |id| Some(CheckScope::of(id));
        for (kind, action, container, look) in [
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
            assert_eq!(look_for(&event, |id| id == "fresh"), *look, "{kind} {action} {container}");
        }
    }
}
