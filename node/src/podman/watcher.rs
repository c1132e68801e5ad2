//! Keeps the rows and the records equal to podman's containers. Changed rows, events and lists mark a container, and
//! only its inspection changes the table.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use pontoon_rules::containers::labels::keys::is_meant_for_pontoon;
use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::table::Event;
use pontoon_rules::containers::volumes;
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::podman::answers::{PodmanContainer, PodmanEntry, PodmanEvent, PodmanPod};
use pontoon_rules::engine::podman::containers::{
    PodmanInspection, label_notices, surplus, without_answer, without_container,
};
use pontoon_rules::engine::podman::schedule::InspectionSchedule;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::owner::Runtime;
use pontoon_store::tasks::Task;
use tokio::sync::{Notify, SetOnce};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{client, files, repair, settings};
use crate::daemon::Daemon;
use crate::docker::mount_sources;
use crate::error::DaemonError;
use crate::member::{Member, life_cycle};
use crate::periodic::{PERIOD, Periodic, changed, repeat};
use crate::runtime::known_record;

/// Pause between two attempts to reach podman.
const RETRY_DELAY: Duration = Duration::from_secs(4);
/// Interval of the checks for a change in podman.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum pause between two lists.
const PAUSE: Duration = Duration::from_secs(1);
/// Further pause between two lists, for each container. The lists then cost the same on a host of any size.
const PAUSE_PER_CONTAINER: Duration = Duration::from_millis(100);

struct PodmanWatcher<'a> {
    daemon: &'a Daemon,
    member: &'a Member,
    schedule: Mutex<InspectionSchedule>,
    /// Containers whose repair has failed since the latest list. A failed repair can mark its container again.
    unrepaired: Mutex<BTreeSet<String>>,
    /// Wakes the inspections.
    marked: Notify,
    /// Requests an early list.
    unlisted: Notify,
    /// Set once podman has had a container on a network of Pontoon. Until then, podman's service may sleep.
    used: SetOnce<()>,
    /// True while the subscription works.
    has_events: AtomicBool,
}

/// Watches podman. Never returns.
pub(super) async fn run(daemon: &Daemon, member: &Member, task: Task) {
    let watcher = PodmanWatcher {
        daemon,
        member,
        schedule: Mutex::default(),
        unrepaired: Mutex::default(),
        marked: Notify::new(),
        unlisted: Notify::new(),
        used: SetOnce::new(),
        has_events: AtomicBool::new(false),
    };

    let follow_podman = async {
        // All rows may be lost. An unused podman needs no socket, so a failure is no problem yet.
        let _ = watcher.list().await;
        watcher.used.wait().await;
        tokio::join!(
            watcher.follow_events(),
            repeat(task, Lister { watcher: &watcher, graph_root: PathBuf::new(), last_change: None, pause: PAUSE })
        );
    };
    tokio::join!(watcher.follow_table(), watcher.inspect_marked(), follow_podman);
}

/// Returns the endpoints of podman's containers, running or stopped.
pub(super) fn rows(member: &Member) -> Vec<Endpoint> {
    rows_where(member, |_| true)
}

fn rows_where(member: &Member, is_selected: impl Fn(&Endpoint) -> bool) -> Vec<Endpoint> {
    let table = member.table().current();
    let endpoints = table.runtime_rows().map(|row| &row.endpoint);

    endpoints.filter(|own| own.runtime == Some(Runtime::Podman) && is_selected(own)).cloned().collect()
}

/// Task that lists the containers.
struct Lister<'a> {
    watcher: &'a PodmanWatcher<'a>,
    /// Folder of podman's database at the latest list.
    graph_root: PathBuf,
    /// Time of podman's latest change before the latest list.
    last_change: Option<SystemTime>,
    /// Minimum time until the next list.
    pause: Duration,
}

impl Periodic for Lister<'_> {
    const MAX_RETRY_DELAY: Duration = RETRY_DELAY;

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        self.graph_root = settings::graph_root();
        self.last_change = client::last_change(&self.graph_root);
        let count = u32::try_from(self.watcher.list().await?).unwrap_or(u32::MAX);

        self.pause = PAUSE + PAUSE_PER_CONTAINER * count;
        Ok(PERIOD)
    }

    async fn wake(&mut self) {
        let Self { watcher, last_change, pause, .. } = *self;
        sleep(pause).await;

        // `podman stop` sends no event before the container has ended.
        let may_miss_events = || !watcher.has_events.load(Ordering::Relaxed) || watcher.may_have_backends();
        while timeout(POLL_INTERVAL, watcher.unlisted.notified()).await.is_err() {
            if client::last_change(&self.graph_root) != last_change && may_miss_events() {
                return;
            }
        }
    }
}

impl PodmanWatcher<'_> {
    fn mark(&self, change: impl FnOnce(&mut InspectionSchedule)) {
        change(&mut self.schedule.lock());
        self.marked.notify_one();
    }

    /// Returns whether a service or a proxy may send new connections to a container.
    fn may_have_backends(&self) -> bool {
        let running = rows_where(self.member, Endpoint::is_up);
        let view = self.member.view();

        let mut networks = running.iter().filter_map(|row| view.networks.get(&row.network));
        networks.any(|network| !network.discover.is_empty() || view.services_of(network.id).next().is_some())
    }

    async fn follow_table(&self) {
        let mut changes = self.member.changes();

        loop {
            let table = self.member.table().get();
            let rows = rows(self.member);
            self.mark(|schedule| schedule.note_rows(&rows));
            let runs = |id: &str| rows.iter().any(|row| row.is_up() && row.container_id.as_deref() == Some(id));
            self.member.warnings.retain(Code::PodmanAnnotation, runs);

            while self.member.table().get() == table {
                changed(&mut changes).await;
            }
        }
    }

    async fn follow_events(&self) {
        loop {
            // The lists report a failure, and find what has happened without a subscription.
            if let Ok(mut lines) = client::events().await {
                self.has_events.store(true, Ordering::Relaxed);
                self.unlisted.notify_one();

                while let Ok(Some(line)) = lines.next_line().await {
                    let Ok(event) = serde_json::from_str::<PodmanEvent>(&line) else { continue };
                    self.mark(|schedule| schedule.note_event(&event));

                    if event.is_start_or_end() && event.labels().keys().any(|key| is_meant_for_pontoon(key)) {
                        self.unlisted.notify_one();
                    }
                }
            }

            if self.has_events.swap(false, Ordering::Relaxed) {
                self.unlisted.notify_one();
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Lists the containers, and returns their number.
    async fn list(&self) -> Result<usize, DaemonError> {
        let mut list = client::containers().await?;
        if list.iter().any(PodmanEntry::holds_pod) {
            let pods = client::pods().await?;
            list.iter_mut().for_each(|entry| entry.add_pod_labels(&pods));
        }

        let count = list.len();
        let networks = files::own_networks();

        let warnings = &self.member.warnings;
        if self.used.initialized() {
            warnings.set_notices(Code::PodmanLabel, label_notices(&list, &networks));
        }
        self.unrepaired.lock().clear();
        self.mark(|schedule| {
            schedule.note_list(list, &networks);
            warnings.retain(Code::PodmanUnconnected, |id| schedule.was_running(id));
        });
        Ok(count)
    }

    async fn inspect_marked(&self) {
        let mut running = FuturesUnordered::new();

        loop {
            let due = Vec::from_iter(std::iter::from_fn(|| self.schedule.lock().begin()));
            running.extend(due.into_iter().map(|id| self.update_marked(id)));

            tokio::select! {
                Some(()) = running.next() => {}
                () = self.marked.notified() => {}
            }
        }
    }

    async fn update_marked(&self, id: String) {
        // A second call has no effect.
        let _ = self.used.set(());

        let result = self.update(&id).await;
        self.schedule.lock().end(&id, result.is_err());
        if let Err(error) = result {
            warn!(container = id, %error, "cannot update a container of podman: trying again after the next list");
            self.unlisted.notify_one();
        }
    }

    /// Inspects a container, and judges the rows from before the inspection. A later start has another engine id.
    async fn update(&self, id: &str) -> Result<(), DaemonError> {
        let member = self.member;
        let own_rows = || rows_where(member, |row| row.container_id.as_deref() == Some(id));
        let before = own_rows();
        let answer = self.inspect(id).await;
        let has_labels =
            matches!(&answer, Ok(Some(found)) if ContainerLabels::concern_pontoon(found.container.labels()));

        for row in &before {
            let event = match &answer {
                Ok(Some(found)) => found.event(&member.view(), row),
                Ok(None) => without_container(row),
                Err(_) => without_answer(row),
            };

            // A connection or its end decides whether the labels have an effect.
            if event.is_some() && has_labels {
                self.unlisted.notify_one();
            }
            match event {
                Some(Event::Stopped(_)) => life_cycle::stop(member, row).await?,
                Some(event) => drop(member.table().record(row.network, event).await?),
                None => {}
            }
        }

        let all = rows(member);
        let unneeded = surplus(&member.view(), &all);
        for row in unneeded {
            member.table().record(row.network, Event::Removed(row.id)).await?;
        }

        let known = [before, own_rows()].concat();
        let networks = files::own_networks();
        let found = answer?;
        let lost = found.as_ref().and_then(|found| found.lost_network(&member.view(), &networks, &known));
        match found.zip(lost) {
            Some((found, network)) => self.repair(id, &found, &network).await,
            None => member.warnings.retain(Code::PodmanUnconnected, |subject| subject != id),
        }
        Ok(())
    }

    /// Gives a container a lost network back, or warns.
    async fn repair(&self, id: &str, found: &PodmanInspection, network: &str) {
        if self.unrepaired.lock().contains(id) {
            return;
        }

        if let Err(error) = repair::reconnect(self.daemon, self.member, id, found, network).await {
            self.unrepaired.lock().insert(id.to_owned());
            let notice = found.loss_notice(network, &error.message);
            self.member.warnings.put(Code::PodmanUnconnected.of_notice(notice).about(id));
        }
    }

    /// Inspects a container with the members of its pod, and updates its record.
    async fn inspect(&self, id: &str) -> Result<Option<PodmanInspection>, DaemonError> {
        let Some(container) = client::container::<PodmanContainer>(id).await? else { return Ok(None) };

        let mut pod = PodmanPod::default();
        if let Some(held) = container.held_pod() {
            self.schedule.lock().note_pod(held, id);
            pod = client::pod(held).await?.unwrap_or_default();
        }

        let mut members = Vec::new();
        for other in pod.members().filter(|other| *other != id) {
            members.extend(client::container::<PodmanContainer>(other).await?);
        }

        let is_new = known_record(self.member, id).is_none_or(|known| !known.is_inspected);
        let needs_image = is_new && ContainerLabels::concern_pontoon(container.labels());
        let image = if needs_image { client::image_labels(&container.image).await? } else { None };

        let found = PodmanInspection { container, members };
        let sources = mount_sources(if is_new { found.data_sources() } else { Vec::new() }).await;
        if let Some(known) = known_record(self.member, id).filter(|known| is_new || known.is_inspected) {
            let mut record = found.record(&known, image.as_ref());
            record.add_labels(pod.labels);

            let name = if pod.name.is_empty() { &found.container.name } else { &pod.name };
            if is_new {
                volumes::add_mounts(&mut record.labels, name, &sources);
            }

            let notice = found.annotation_notice(name, &record.labels);
            self.member.warnings.retain(Code::PodmanAnnotation, |subject| subject != id);
            if let Some(notice) = notice {
                self.member.warnings.put(Code::PodmanAnnotation.of_notice(notice).about(id));
            }
            self.member.containers.records.put(id, record);
        }
        Ok(Some(found))
    }
}
