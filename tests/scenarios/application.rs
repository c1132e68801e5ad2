//! An application that works on a bridge works on Pontoon.
//!
//! One Compose application runs in three [`Layout`]s, through the steps of a seeded [`Plan`]. After each step, every
//! [`Habit`] of its programs must work. The run on the bridge proves that the demands are fair. A bridge can swap the
//! addresses of containers, so clients there may learn a changed address anew. Pontoon has no such excuse.
//!
//! On Pontoon, each plan runs a second time with the option `one-interface`, which must also end the differences that a
//! second interface causes.
//!
//! With podman, all hosts have podman, and the bridge is podman's.
//!
//! `PONTOON_SEEDS=FIRST-LAST` selects the seeds; `make application` sets the variable.

mod files;
mod habits;
mod plan;
mod podman;
mod site;
mod survey;
mod trial;

use std::ops::RangeInclusive;
use std::time::Instant;
use std::{iter, panic, thread};

use anyhow::{Result, ensure};
use pontoon_tests::lab::dns::Resolver;
use pontoon_tests::lab::{Cluster, EngineKind, EnginesStart, OUTSIDE, Options, Software, run_with};

use crate::docker::knows_the_engines;
use habits::Habit;
use plan::{Part, Plan, Service, Step, Variant};
use podman::has_podman;
use site::{Layout, remove_pontoon};
use trial::Verdict;

const DOCKER_26: EngineKind = EngineKind::Suite("trixie");

/// The engine of all hosts.
#[derive(Debug, Clone, Copy)]
enum Engine {
    Docker(EngineKind),
    Podman,
}

/// The habits by which a layout is judged. Only podman's bridge and a network with two interfaces have fewer than all.
struct Demands {
    /// Habits that must work after each step.
    working: Vec<Habit>,
    /// Habits that each plan must put to the test.
    challenged: Vec<Habit>,
}

impl Demands {
    fn of(layout: Layout, cluster: &Cluster, plan: &Plan) -> Self {
        let mut working = Vec::from(Habit::ALL);
        if layout != Layout::Bridge && !plan.variant.one_interface {
            working.retain(|habit| *habit != Habit::HasOneInterface);
        }

        let mut demands = Self { challenged: working.clone(), working };
        if layout.is_podman_bridge(cluster) {
            // That bridge has one order for all DNS answers, and gives a new container a new address.
            demands.working.retain(|habit| *habit != Habit::CallsInTurn);
            demands.challenged.retain(|habit| demands.working.contains(habit) && !habit.keeps_address());
        }
        demands
    }
}

/// Does some work for each item, each in a thread. Returns the results in the order of the items.
fn side_by_side<I: Send, T: Send>(items: impl IntoIterator<Item = I>, work: impl Fn(I) -> T + Sync) -> Vec<T> {
    let work = &work;
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(move || work(item))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|cause| panic::resume_unwind(cause))).collect()
    })
}

/// Runs a scenario in the lab of a layout. Docker does not run yet.
fn in_lab(layout: Layout, engine: Engine, scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let hosts = layout.hosts();
    let mut options = Options { hosts, engines_start: EnginesStart::ByHand, ..Options::default() };
    match engine {
        Engine::Docker(kind) => options.engines = vec![kind; hosts],
        Engine::Podman => options.booted = vec![Software::PODMAN; hosts],
    }
    run_with(options, scenario)
}

fn start(layout: Layout, cluster: &mut Cluster) -> Result<()> {
    // As on a real host, an unknown name fails at once.
    Resolver::start(cluster.outside(), OUTSIDE.into())?;

    if has_podman(cluster) {
        return if layout == Layout::Bridge { podman::remove_pontoon(cluster) } else { cluster.form() };
    }
    if layout == Layout::Bridge {
        remove_pontoon(cluster)?;
        return cluster.start_engines();
    }
    cluster.form()?;
    cluster.start_engines()?;
    knows_the_engines(cluster)
}

fn judge(engine: Engine, default: RangeInclusive<u64>) -> Result<()> {
    let seeds = crate::seeds(default)?;
    in_lab(Layout::Bridge, engine, |bridge| {
        in_lab(Layout::OneHost, engine, |one| {
            in_lab(Layout::TwoHosts, engine, |two| {
                files::install(&[bridge, one, two])?;
                judge_seeds([(Layout::Bridge, bridge), (Layout::OneHost, one), (Layout::TwoHosts, two)], engine, seeds)
            })
        })
    })
}

/// Runs the plans of all seeds, also after a failure.
fn judge_seeds(mut labs: [(Layout, &mut Cluster); 3], engine: Engine, seeds: RangeInclusive<u64>) -> Result<()> {
    // The older engines keep two interfaces.
    let has_one_interface = matches!(engine, Engine::Podman | Engine::Docker(EngineKind::NEWEST));

    side_by_side(&mut labs, |(layout, cluster)| start(*layout, cluster)).into_iter().collect::<Result<()>>()?;
    let version = labs[0].1.client(0).version()?;
    let (engine, choice) = if has_podman(labs[0].1) { ("podman", " ENGINE=podman") } else { ("Docker", "") };

    let mut failed = Vec::new();
    for seed in seeds {
        let plan = Plan::generate(seed);
        println!("{engine} {version}, seed {seed}: {:?}\n  {:?}", plan.steps, plan.variant);

        let mut passed = judge_plan(&mut labs, &plan, "");
        if has_one_interface {
            passed.extend(judge_plan(&mut labs[1..], &plan.with_one_interface(), ", one interface"));
        }
        if passed.contains(&false) {
            failed.push(seed);
        }
    }

    ensure!(
        failed.is_empty(),
        "{engine} {version}: the seeds {failed:?} failed; `make application{choice} SEED=N` repeats a seed"
    );
    Ok(())
}

/// Runs a plan in these layouts at once. Returns for each layout whether it has passed.
fn judge_plan(labs: &mut [(Layout, &mut Cluster)], plan: &Plan, remark: &str) -> Vec<bool> {
    side_by_side(labs, |(layout, cluster)| {
        let begin = Instant::now();
        let Demands { working, challenged } = Demands::of(*layout, cluster, plan);
        let verdict = trial::run(*layout, cluster, plan, &working);
        report(&format!("  seed {}, {layout}{remark}", plan.seed), &verdict, &challenged, begin)
    })
}

/// Prints a verdict. Returns true if nothing has failed, and these habits were put to the test.
fn report(title: &str, verdict: &Verdict, challenged: &[Habit], begin: Instant) -> bool {
    let Verdict { failures, challenges, moves, longest_wait } = verdict;
    let untested: Vec<Habit> = challenged.iter().copied().filter(|habit| !challenges.contains_key(habit)).collect();

    let probes: usize = challenges.values().sum();
    let times = format!("longest wait {longest_wait:.1?}, in all {:.0?}", begin.elapsed());
    let mut lines = vec![format!("{title}: {probes} probes, {moves} changed addresses, {times}")];
    lines.extend(failures.iter().map(|failure| format!("{title}: FAILED {failure}")));
    lines.extend((!untested.is_empty()).then(|| format!("{title}: FAILED to test {untested:?}")));
    println!("{}", lines.join("\n"));

    failures.is_empty() && untested.is_empty()
}

/// Checks that each step puts a habit to the test on two hosts, and that the habit always works. nginx and `worker` are
/// on the first host, and `app` and `db` on the second.
fn always_works(kind: EngineKind, habit: Habit, steps: Vec<Step>) -> Result<()> {
    let count = steps.len();
    let variant = Variant {
        beside_app: Service::Db,
        back_votes: false,
        depends_on: false,
        hostname: false,
        subnet: false,
        one_interface: false,
    };
    let plan = Plan { seed: 0, variant, steps: iter::once(Step::Up).chain(steps).collect() };

    in_lab(Layout::TwoHosts, Engine::Docker(kind), |cluster| {
        files::install(&[cluster])?;
        start(Layout::TwoHosts, cluster)?;

        let Verdict { failures, challenges, .. } = trial::run(Layout::TwoHosts, cluster, &plan, &[habit]);
        ensure!(failures.is_empty(), "{} failures in {count} steps:\n{}", failures.len(), failures.join("\n"));
        ensure!(challenges.get(&habit) == Some(&count), "{count} steps have tested {challenges:?}");
        println!("{habit:?} has worked after {count} of {count} steps");
        Ok(())
    })
}

fn nginx_serves_after_deployments_and_boots(kind: EngineKind) -> Result<()> {
    let mut steps = vec![Step::Deploy(vec![Service::App]); 20];
    steps.extend([Step::PowerCut(Part::Back), Step::Reboot(Part::Back)]);
    always_works(kind, Habit::StaticUpstream, steps)
}

#[test]
fn works_as_on_a_bridge_with_20_10_before_release() -> Result<()> {
    judge(Engine::Docker(EngineKind::Debian), 1..=6)
}

#[test]
fn works_as_on_a_bridge_with_26_1_before_release() -> Result<()> {
    judge(Engine::Docker(DOCKER_26), 8..=8)
}

#[test]
fn works_as_on_a_bridge_with_newest_engine() -> Result<()> {
    judge(Engine::Docker(EngineKind::NEWEST), 7..=7)
}

#[test]
fn works_as_on_a_bridge_with_podman_before_release() -> Result<()> {
    judge(Engine::Podman, 7..=7)
}

#[test]
fn nginx_serves_after_20_deployments_and_boots_with_20_10_before_release() -> Result<()> {
    nginx_serves_after_deployments_and_boots(EngineKind::Debian)
}

#[test]
fn nginx_serves_after_20_deployments_and_boots_with_26_1_before_release() -> Result<()> {
    nginx_serves_after_deployments_and_boots(DOCKER_26)
}

#[test]
fn nginx_serves_after_20_deployments_and_boots_with_newest_engine_before_release() -> Result<()> {
    nginx_serves_after_deployments_and_boots(EngineKind::NEWEST)
}

#[test]
fn postgresql_admits_100_new_clients_of_the_other_host_before_release() -> Result<()> {
    always_works(EngineKind::NEWEST, Habit::LogsInAtOnce, vec![Step::Run; 100])
}
