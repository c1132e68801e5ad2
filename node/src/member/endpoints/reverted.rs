//! Changes that an engine had accepted and the cluster refused later, and starts that have failed unseen.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Time for which `pontoon status` shows a warning.
const WARNING_AGE: Duration = Duration::from_secs(3600);
/// Maximum number of warnings. The oldest are dropped first.
const MAX_WARNINGS: usize = 20;

/// Recently undone changes.
#[derive(Debug, Default)]
pub(crate) struct RevertedChanges {
    changes: Mutex<VecDeque<(Instant, String)>>,
    /// Warnings about containers that could not start, by container id.
    unstarted: Mutex<BTreeMap<String, String>>,
}

impl RevertedChanges {
    /// Adds the warning about a container that could not start.
    pub(crate) fn add_unstarted(&self, container: &str, text: String) {
        self.unstarted.lock().insert(container.to_owned(), text);
    }

    /// Removes the warnings about containers that have started or are gone.
    pub(crate) fn keep_unstarted(&self, is_stopped: impl Fn(&str) -> bool) {
        self.unstarted.lock().retain(|container, _| is_stopped(container));
    }

    /// Adds a warning, which names the object, the host, the reason and the cure.
    pub(crate) fn add(&self, text: String) {
        let mut all = self.changes.lock();
        all.retain(|(_, known)| *known != text);
        all.push_back((Instant::now(), text));
        if all.len() > MAX_WARNINGS {
            all.pop_front();
        }
    }

    /// Returns the warnings of the last hour, oldest first.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.warnings_at(Instant::now())
    }

    fn warnings_at(&self, now: Instant) -> Vec<String> {
        let mut all = self.changes.lock();
        all.retain(|(at, _)| now.saturating_duration_since(*at) < WARNING_AGE);
        all.iter().map(|(_, text)| text).chain(self.unstarted.lock().values().take(MAX_WARNINGS)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_about_undone_changes_expire_and_are_limited() {
        let undone = RevertedChanges::default();
        (0..MAX_WARNINGS + 5).for_each(|n| undone.add(n.to_string()));
        let shown = undone.warnings();
        assert_eq!((shown.len(), shown[0].as_str()), (MAX_WARNINGS, "5"));
        assert_eq!(undone.warnings_at(Instant::now() + WARNING_AGE), [""; 0]);
    }
}
