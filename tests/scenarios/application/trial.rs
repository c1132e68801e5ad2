//! The run of one plan in one layout, and its verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pontoon_tests::lab::Cluster;

use super::habits::{Habit, Probe, probes, recognition};
use super::plan::{Plan, Service, Step, job_name};
use super::side_by_side;
use super::site::{Layout, Site};
use super::survey::{Survey, survey};

/// The result of a trial.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// A line for each failure, with the step and the habit.
    pub(super) failures: Vec<String>,
    /// Number of the probes that a step has put to the test, by habit. The first `up` does not count.
    pub(super) challenges: BTreeMap<Habit, usize>,
    /// Number of the starts at which a container got another address.
    pub(super) moves: usize,
    /// Longest time from the start of all programs to the result of the last probe.
    pub(super) longest_wait: Duration,
}

/// Runs a plan, judges these habits after each step, and removes the application.
pub(super) fn run(layout: Layout, cluster: &mut Cluster, plan: &Plan, habits: &[Habit]) -> Verdict {
    let mut verdict = Verdict::default();
    let outcome = Site::new(layout, cluster, plan).and_then(|site| {
        let mut trial = Trial { site, habits, before: Survey::new(), step: String::new(), verdict: &mut verdict };
        for (number, step) in plan.steps.iter().enumerate() {
            trial.step = format!("step {number}, {step:?}");
            if let Err(error) = trial.take(number, step) {
                trial.verdict.failures.push(format!("{}: {error:#}", trial.step));
                break;
            }
        }
        trial.site.clear()
    });

    verdict.failures.extend(outcome.err().map(|error| format!("outside the steps: {error:#}")));
    verdict
}

struct Trial<'a> {
    site: Site<'a>,
    habits: &'a [Habit],
    /// The containers before the present step.
    before: Survey,
    /// Description of the present step.
    step: String,
    verdict: &'a mut Verdict,
}

impl Trial<'_> {
    /// Carries out a step, and records the failed habits. An error ends the trial.
    fn take(&mut self, number: usize, step: &Step) -> Result<()> {
        self.site.apply(step)?;
        if matches!(step, Step::Run) {
            self.judge_job(&job_name(number))?;
        }

        let after = survey(&self.site)?;
        let started = self.started(step, &after)?;
        self.judge_probes(&after, &started)?;

        self.verdict.moves += after.keys().filter(|name| self.has_moved(name, &after)).count();
        self.before = after;
        Ok(())
    }

    /// Returns the containers that a step has started. Checks that the step has restarted the right containers.
    fn started<'s>(&self, step: &Step, after: &'s Survey) -> Result<BTreeSet<&'s str>> {
        let mut started = BTreeSet::new();
        for (name, container) in after {
            let has_restarted = self.before.get(name).map(|before| before.started != container.started);
            let must_restart = self.site.restarts(step, &container.project, container.service);
            ensure!(has_restarted != Some(true) || must_restart, "{name} has restarted without a reason");
            ensure!(has_restarted != Some(false) || !must_restart, "{name} has not restarted");

            started.extend((has_restarted != Some(false)).then_some(name.as_str()));
        }
        Ok(started)
    }

    fn has_moved(&self, name: &str, after: &Survey) -> bool {
        self.before.get(name).is_some_and(|before| before.address != after[name].address)
    }

    fn judge_probes(&mut self, after: &Survey, started: &BTreeSet<&str>) -> Result<()> {
        let mut probes = probes(after, started);
        probes.retain(|probe| self.habits.contains(&probe.habit));

        // A bridge can swap the addresses of containers. Only there is that an excuse, and the clients learn anew.
        let is_bridge = self.site.layout == Layout::Bridge;
        let is_excused =
            |probe: &Probe| is_bridge && probe.habit.keeps_address() && self.has_moved(&probe.server.name, after);
        probes.iter().filter(|probe| is_excused(probe)).try_for_each(|probe| probe.forget(&self.site))?;

        let counts = |probe: &&Probe| !self.before.is_empty() && probe.is_challenge(started) && !is_excused(probe);
        let challenged: Vec<Habit> = probes.iter().filter(counts).map(|probe| probe.habit).collect();
        challenged.into_iter().for_each(|habit| self.count(habit));

        let begin = Instant::now();
        let results = side_by_side(&probes, |probe| probe.check(&self.site, after));
        self.verdict.longest_wait = self.verdict.longest_wait.max(begin.elapsed());

        let mut lost = Vec::new();
        for (probe, result) in probes.iter().zip(results) {
            if let Err(error) = result {
                self.fail(probe.habit, &format!("{probe}: {error:#}"));
                lost.extend(probe.habit.keeps_address().then_some(probe));
            }
        }

        // A lost address must not count against the later steps.
        lost.iter().try_for_each(|probe| probe.forget(&self.site))?;
        side_by_side(lost, |probe| probe.check(&self.site, after)).into_iter().collect()
    }

    fn judge_job(&mut self, name: &str) -> Result<()> {
        let output = self.site.run_job(name)?;
        for server in [Service::App, Service::Db] {
            let habit = Habit::at_once(server);
            if !self.habits.contains(&habit) {
                continue;
            }

            self.count(habit);
            let answer = output.lines().find_map(|line| line.strip_prefix(server.name())).unwrap_or(&output).trim();
            if answer != recognition(&self.site, server, name, &self.site.files[0].project) {
                self.fail(habit, &format!("{name} to {}: {answer}", server.name()));
            }
        }
        Ok(())
    }

    fn count(&mut self, habit: Habit) {
        *self.verdict.challenges.entry(habit).or_default() += 1;
    }

    fn fail(&mut self, habit: Habit, reason: &str) {
        self.verdict.failures.push(format!("{}: {habit:?}: {reason}", self.step));
    }
}
