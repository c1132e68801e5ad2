//! Containers of this host that end by themselves: restart loops, and services whose containers have all failed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_model::state::State;
use pontoon_model::time::Timestamp;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{BackendState, ContainerRun, Event, Level};

use super::event;
use crate::cluster::notice::Notice;
use crate::containers::candidates::Candidates;
use crate::containers::facts::ContainerFacts;

/// Number of ends in a row that make a loop.
const LOOP_ENDS: u32 = 3;
/// Longest time between two ends of a loop. Docker waits up to a minute before a restart.
const LOOP_GAP: Duration = Duration::from_secs(90);

/// Exit codes of a program that a signal has ended: 128 and the number of the signal.
const ENDED_BY_SIGINT: i64 = 130;
const ENDED_BY_SIGKILL: i64 = 137;
const ENDED_BY_SIGTERM: i64 = 143;

/// Returns whether a container has ended with an error. The codes of SIGINT, SIGKILL and SIGTERM mean a stop.
pub fn has_failed(run: &ContainerRun) -> bool {
    let is_stop = matches!(run.exit_code, 0 | ENDED_BY_SIGINT | ENDED_BY_SIGKILL | ENDED_BY_SIGTERM);
    run.out_of_memory || !run.error.is_empty() || !is_stop
}

/// An end of a container that nobody has asked for.
#[derive(Debug, Clone)]
pub struct Exit {
    /// The container after its end. Its restart policy may have started it again.
    pub run: ContainerRun,
    /// Value of the label `pontoon.service`.
    pub service: String,
    /// True for an error. An end by SIGKILL is one if no user of the engine has sent the signal.
    pub is_failure: bool,
    /// Time.
    pub at: Timestamp,
}

/// Ends of one container in a row.
#[derive(Debug)]
struct Series {
    /// The latest end.
    latest: Exit,
    /// Number of ends.
    ends: u32,
}

/// The latest ends, by the id of the container.
#[derive(Debug, Default)]
pub struct Exits {
    by_container: BTreeMap<String, Series>,
}

impl Exits {
    /// Notes an end on this node. Returns the event of a loop that begins, or of a failure without a restart.
    pub fn add(&mut self, id: &str, exit: Exit, node: &str) -> Option<Event> {
        let known = self.by_container.get(id);
        let continued = known.filter(|known| exit.at < known.latest.at + LOOP_GAP && exit.run.restarts > 0);
        let ends = continued.map_or(0, |known| known.ends) + 1;

        let Exit { run, is_failure, .. } = exit.clone();
        self.by_container.insert(id.to_owned(), Series { latest: exit, ends });

        let (action, predicate) = match run.status.as_str() {
            "exited" if is_failure => ("fail", "has failed"),
            _ if ends == LOOP_ENDS => ("loop", "is in a restart loop"),
            _ => return None,
        };
        let text = format!("container {} on {node} {predicate} ({})", run.name, cause(&run));
        Some(Event { node: node.to_owned(), container: run.name, ..event("container", action, Level::Failure, text) })
    }

    /// Forgets a container that a user has stopped or removed.
    pub fn forget(&mut self, id: &str) {
        self.by_container.remove(id);
    }

    /// Notes the new name of a container.
    #[doc(hidden)]
    pub fn rename(&mut self, id: &str, name: String) {
        if let Some(known) = self.by_container.get_mut(id) {
            known.latest.run.name = name;
        }
    }

    /// Forgets the failure of a container that runs again. A loop goes on.
    pub fn note_start(&mut self, id: &str) {
        if self.by_container.get(id).is_some_and(|known| known.latest.run.status == "exited") {
            self.forget(id);
        }
    }

    /// Returns the warnings about loops, and about services without a running container after a failure.
    #[doc(hidden)]
    pub fn notices(&self, state: &State, facts: &ContainerFacts, now: Timestamp) -> Vec<Notice> {
        let mut warnings = Vec::new();
        let mut services = BTreeSet::new();

        for Series { latest: Exit { run, service, is_failure, at }, ends } in self.by_container.values() {
            let logs = ShellCommand::new("docker logs --tail 20").arg(&run.name);
            let has_ended = run.status == "exited";

            if !has_ended && *ends >= LOOP_ENDS && now < *at + LOOP_GAP {
                warnings.push(Notice::new(
                    format!("container {} is in a restart loop ({})", run.name, cause(run)),
                    format!("see {logs}"),
                ));
            } else if has_ended && *is_failure && services.insert(service) && is_deserted(state, facts, service) {
                warnings.push(Notice::new(
                    format!("service {service} has no running container, and {} has failed ({})", run.name, cause(run)),
                    format!("see {logs}"),
                ));
            }
        }
        warnings
    }
}

fn cause(run: &ContainerRun) -> String {
    if run.out_of_memory { "out of memory".to_owned() } else { format!("exit code {}", run.exit_code) }
}

/// Returns whether no container runs for the services with a name.
fn is_deserted(state: &State, facts: &ContainerFacts, name: &str) -> bool {
    let named = state.services.values().filter(|service| service.name.eq_ignore_ascii_case(name.trim()));
    let mut backends =
        named.flat_map(|service| Candidates::of(state, service.network, facts, &BTreeSet::new()).backends(service));

    !name.is_empty() && backends.all(|backend| backend.state == BackendState::Stopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns three failures of the container c, and the event of the last failure.
    fn three_ends(status: &str, is_restarted: bool, gap_ms: u64) -> (Exits, Option<Event>) {
        let run = ContainerRun {
            name: "c".into(),
            status: status.into(),
            exit_code: 3,
            restarts: is_restarted.into(),
            ..ContainerRun::default()
        };
        let exit = |at| Exit { run: run.clone(), service: "db".into(), is_failure: true, at: Timestamp(at) };

        let mut exits = Exits::default();
        let [.., last] = [0, gap_ms, 2 * gap_ms].map(|at| exits.add("id", exit(at), "node1"));
        (exits, last)
    }

    fn warnings_at(exits: &Exits, now_ms: u64) -> usize {
        exits.warnings(&State::default(), &ContainerFacts::default(), Timestamp(now_ms)).len()
    }

    #[test]
    fn a_loop_needs_automatic_restarts_within_90_seconds() {
        let event = three_ends("restarting", true, 89_999).1.unwrap();

        assert_eq!(event.text, "container c on node1 is in a restart loop (exit code 3)");
        assert_eq!([event.node, event.container], ["node1", "c"]);
        assert_eq!(three_ends("restarting", true, 90_000).1, None);
        assert_eq!(three_ends("running", false, 1000).1, None);
    }

    #[test]
    fn a_start_ends_a_failure_and_90_quiet_seconds_end_a_loop() {
        for (status, before, after) in [("exited", [1, 1], 0), ("restarting", [1, 0], 1)] {
            let (mut exits, _) = three_ends(status, true, 0);
            assert_eq!([89_999, 90_000].map(|now| warnings_at(&exits, now)), before, "{status}");

            exits.note_start("id");
            assert_eq!(warnings_at(&exits, 0), after, "{status}");
        }
    }

    #[test]
    fn the_warning_has_the_present_name_of_a_container() {
        let (mut exits, _) = three_ends("restarting", true, 0);
        exits.rename("id", "renamed".into());

        let warnings = format!("{:?}", exits.warnings(&State::default(), &ContainerFacts::default(), Timestamp(0)));
        assert!(warnings.contains("container renamed"), "{warnings}");
    }
}
