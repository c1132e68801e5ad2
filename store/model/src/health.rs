//! Signs of a node that does not work: a stalled replica, and failing background tasks.

use std::fmt;
use std::time::Duration;

use crate::log_index::LogIndex;
use crate::time::Timestamp;

/// Copy of the state that does not receive the cluster's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicationStall {
    /// Index of the last entry in the copy.
    pub applied: LogIndex,
    /// Index of the last entry in the cluster.
    pub committed: LogIndex,
    /// Time since the copy advanced, or since the latest message from a leader.
    pub since: Duration,
    /// True if the leader answers this node's calls, but none of the leader's own calls arrives.
    pub unheard: bool,
}

impl ReplicationStall {
    /// Returns the number of entries that the copy lacks.
    pub fn missing(&self) -> u64 {
        self.committed.since(self.applied)
    }
}

impl fmt::Display for ReplicationStall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.since.as_secs();
        if self.unheard {
            write!(
                f,
                "this node has received nothing from the cluster for {seconds} s, although the leader answers: the \
                 other nodes cannot reach the port of this node, or the address of this node has changed"
            )?;
        } else {
            write!(f, "the replica of this node has not advanced for {seconds} s")?;
        }

        let applied = self.applied;
        match self.missing() {
            0 => Ok(()),
            missing => write!(f, "; the replica ends at entry {applied}, and lacks {missing} entries of the cluster"),
        }
    }
}

/// Activity of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskState {
    /// The task waits for work.
    Idle,
    /// The task is working.
    Running,
    /// The last run failed, and the task will retry.
    Failing,
    /// The task has ended.
    Stopped,
}

/// Status of a background task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskReport {
    /// Name.
    pub name: String,
    /// Activity.
    pub state: TaskState,
    /// Number of runs.
    pub runs: u64,
    /// Number of failed runs.
    pub failures: u64,
    /// Error of the last run. `None` after a success.
    pub last_error: Option<String>,
    /// Start of the last run. `None`: no run yet.
    pub last_run: Option<Timestamp>,
    /// Time since when every run has failed.
    pub failing_since: Option<Timestamp>,
}

impl TaskReport {
    /// Returns how long the task has been failing. `None` if the current run has lasted for [`Self::FAILING`].
    pub fn failing(&self, now: Timestamp) -> Option<Duration> {
        let works = self.state == TaskState::Running && self.has_run_for(Self::FAILING, now);
        self.failing_since.filter(|_| !works).map(|since| now.since(since))
    }

    /// Returns whether the last run began at least `time` ago.
    pub fn has_run_for(&self, time: Duration, now: Timestamp) -> bool {
        self.last_run.is_some_and(|began| now.since(began) >= time)
    }

    /// Time after which a failing task needs attention. An election takes less time, so failures during an election are
    /// ignored.
    pub const FAILING: Duration = Duration::from_secs(10);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_names_its_cause_and_the_missing_entries() {
        let text = |committed, unheard| {
            let since = Duration::from_secs(30);
            ReplicationStall { applied: LogIndex(7), committed: LogIndex(committed), since, unheard }.to_string()
        };

        assert_eq!(text(7, false), "the replica of this node has not advanced for 30 s");
        assert!(text(7, true).starts_with("this node has received nothing from the cluster for 30 s"));
        assert!(text(12, false).ends_with("30 s; the replica ends at entry 7, and lacks 5 entries of the cluster"));
    }

    #[test]
    fn a_task_is_failing_until_a_run_has_lasted_ten_seconds() {
        let now = Timestamp(100_000);
        let minute = Duration::from_mins(1);

        for (state, run_ms, expected) in [
            (TaskState::Running, 9_999, Some(minute)),
            (TaskState::Running, 10_000, None),
            (TaskState::Failing, 10_000, Some(minute)),
        ] {
            let task = TaskReport {
                name: "engine".into(),
                state,
                runs: 2,
                failures: 1,
                last_error: None,
                last_run: Some(now - Duration::from_millis(run_ms)),
                failing_since: Some(now - minute),
            };
            assert_eq!(task.failing(now), expected, "{task:?}");
        }
    }
}
