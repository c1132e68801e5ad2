//! The containers that need an inspection. Rows, events and lists only mark containers, so their order has no meaning.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::object::Endpoint;

use super::answers::{PodmanEntry, PodmanEvent};

/// Maximum number of inspections at a time. An inspection can wait long for the lock of its container.
const MAX_BUSY: usize = 16;

/// The due and the running inspections, by the ids of the containers.
#[derive(Debug, Default)]
pub struct InspectionSchedule {
    due: BTreeSet<String>,
    busy: BTreeSet<String>,
    /// The containers with rows: the engine id of each row, and whether the row is up.
    rows: BTreeMap<String, BTreeMap<String, bool>>,
    /// Infra containers by the id of their pod.
    pods: BTreeMap<String, String>,
    /// Entries of the latest list, without the containers that something else has marked since.
    listed: BTreeMap<String, PodmanEntry>,
    /// Results of the latest health checks. Podman sends an event for each check.
    health: BTreeMap<String, String>,
}

impl InspectionSchedule {
    /// Marks the containers that have started or stopped, or have lost a running row.
    pub fn note_rows(&mut self, endpoints: &[Endpoint]) {
        let mut rows = BTreeMap::<String, BTreeMap<String, bool>>::new();
        for endpoint in endpoints {
            let of_container = rows.entry(endpoint.container_id.clone().unwrap_or_default()).or_default();
            of_container.insert(endpoint.engine_id.clone().unwrap_or_default(), endpoint.is_up());
        }

        let were_up = self.rows.iter().filter(|(_, own)| own.values().any(|is_up| *is_up));
        for (id, _) in were_up.chain(&rows).filter(|(id, _)| self.rows.get(*id) != rows.get(*id)) {
            self.listed.remove(id);
            self.due.insert(id.clone());
        }

        self.pods.retain(|_, infra| rows.contains_key(infra));
        self.rows = rows;
    }

    /// Marks the container of an event, and its pod.
    pub fn note_event(&mut self, event: &PodmanEvent) {
        let id = event.container();
        let is_news = match event.action.as_str() {
            "health_status" => {
                self.health.insert(id.to_owned(), event.health_status.clone()).as_ref() != Some(&event.health_status)
            }
            "start" | "remove" => {
                self.health.remove(id);
                true
            }
            // The plugin tells the end of any other container.
            "died" => !event.pod().is_empty(),
            action => matches!(action, "pause" | "unpause" | "rename" | "disconnect"),
        };

        if is_news {
            self.listed.remove(id);
            self.mark(id, event.pod());
        }
    }

    /// Marks the containers that differ from the previous list, and those that the list lacks. `networks` are Pontoon's.
    pub fn note_list(&mut self, list: Vec<PodmanEntry>, networks: &BTreeSet<String>) {
        let mut before = std::mem::take(&mut self.listed);

        for entry in list {
            if before.remove(&entry.id).as_ref() != Some(&entry) {
                self.mark(&entry.id, &entry.pod);
            }

            let up = self.rows.get(&entry.id).map_or(0, |own| own.values().filter(|is_up| **is_up).count());
            if entry.state == "running" && up < entry.networks.intersection(networks).count() {
                self.due.insert(entry.id.clone());
            }
            self.listed.insert(entry.id.clone(), entry);
        }

        for gone in before.values() {
            self.mark(&gone.id, &gone.pod);
        }
        self.due.extend(self.rows.keys().filter(|id| !self.listed.contains_key(*id)).cloned());
        self.health.retain(|id, _| self.listed.contains_key(id));
    }

    /// Records the infra container of a pod. The caller inspects the members afterwards, and so misses no event.
    pub fn note_pod(&mut self, pod: &str, infra: &str) {
        self.pods.insert(pod.to_owned(), infra.to_owned());
    }

    /// Returns whether the latest list has shown that a container runs.
    pub fn was_running(&self, id: &str) -> bool {
        self.listed.get(id).is_some_and(|entry| entry.state == "running")
    }

    /// Returns the next container to inspect. A container has one inspection at a time.
    pub fn begin(&mut self) -> Option<String> {
        let id = self.due.difference(&self.busy).next().filter(|_| self.busy.len() < MAX_BUSY)?.clone();

        self.due.remove(&id);
        self.busy.insert(id.clone());
        Some(id)
    }

    /// Ends an inspection. After a failure, the next list marks the container again.
    pub fn end(&mut self, id: &str, has_failed: bool) {
        self.busy.remove(id);
        if has_failed {
            self.listed.remove(id);
        }
    }

    fn mark(&mut self, id: &str, pod: &str) {
        self.due.extend(self.rows.contains_key(id).then(|| id.to_owned()));
        self.due.extend(self.pods.get(pod).cloned());
    }
}
