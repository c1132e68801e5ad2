//! Docker's bridge is the oracle for names. Each seeded [`Layout`] runs twice: on one engine with bridges only, and on
//! two hosts with Pontoon's networks. For each client and each name, both runs must lead to the same containers on the
//! same network.
//!
//! Two differences are intended. Pontoon ignores the case of links and networks, so no question depends on that case.
//! Pontoon takes the addresses of both families from one network: see [`expect`].
//!
//! `PONTOON_SEEDS=FIRST-LAST` selects the seeds; `make oracle` sets the variable.

mod layout;
mod site;

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use hickory_proto::rr::RecordType;
use pontoon_tests::lab::dns::Resolver;
use pontoon_tests::lab::{Cluster, EngineKind, EnginesStart, Options, run_with};
use pontoon_tests::wait_for;

use layout::{Layout, Question};
use site::{Answer, Site, Survey};

/// Time limit for a change to reach the other host.
const SPREAD: Duration = Duration::from_secs(10);
/// Index of the host that has no daemon.
const ALONE: usize = 2;
/// Address of the name server on each host. The server knows no name of a layout, and says so at once.
const UPSTREAM: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
/// First major version of Docker with `gw-priority` (API 1.48).
const PRIORITIES_SINCE: u32 = 28;
/// Maximum number of differences in the report of a seed.
const REPORTED: usize = 12;

/// Forms a cluster of the first two hosts, and starts all engines.
fn prepare(cluster: &mut Cluster) -> Result<()> {
    cluster.daemon(ALONE).term()?;
    cluster.init()?;
    cluster.join(1, 0)?;
    for host in 0..=ALONE {
        Resolver::start(&cluster.hosts()[host].netns, UPSTREAM.into())?;
        cluster.engine(host).set_name_servers(&[UPSTREAM.into()])?;
        // The host's firewall rules take much processor time, and have no effect on names.
        cluster.engine_mut(host).args_mut().extend(["--iptables=false".into(), "--ip6tables=false".into()]);
    }
    cluster.start_engines()
}

/// Runs the layouts of all seeds, also after a failure.
fn judge(kind: EngineKind, default: RangeInclusive<u64>) -> Result<()> {
    let seeds = crate::seeds(default)?;
    let options = Options { engines: vec![kind; 3], engines_start: EnginesStart::ByHand, ..Options::default() };
    run_with(options, |cluster| {
        prepare(cluster)?;
        let version = cluster.engine(0).version()?;
        let major: u32 = version.split('.').next().unwrap_or_default().parse()?;
        let mut bridges = Site::with_bridges(cluster.engine(ALONE));
        let mut pontoon = Site::with_pontoon([cluster.engine(0), cluster.engine(1)]);
        let mut failed = Vec::new();
        for seed in seeds {
            let layout = Layout::generate(seed, major >= PRIORITIES_SINCE);
            match run(&layout, &mut bridges, &mut pontoon) {
                Ok(answers) => println!("Docker {version}, seed {seed}: {answers} equal answers"),
                Err(error) => {
                    println!("Docker {version}, seed {seed} FAILED:\n{layout}{error:#}\n");
                    failed.push(seed);
                }
            }
            bridges.clear()?;
            pontoon.clear()?;
        }
        ensure!(
            failed.is_empty(),
            "Docker {version}: the seeds {failed:?} failed; `make oracle SEED=N` runs a seed again"
        );
        Ok(())
    })
}

/// Runs a layout on both sites, and compares the answers after each phase. Returns the number of compared answers.
fn run(layout: &Layout, bridges: &mut Site, pontoon: &mut Site) -> Result<usize> {
    let mut answers = 0;
    for (number, phase) in layout.phases.iter().enumerate() {
        for step in &phase.steps {
            bridges.apply(step).with_context(|| format!("with bridges: {step}"))?;
            pontoon.apply(step).with_context(|| format!("with Pontoon: {step}"))?;
        }
        compare(&phase.questions, &bridges.survey()?, &pontoon.survey()?)
            .with_context(|| format!("comparison {}", number + 1))?;
        answers += phase.questions.len();
    }
    Ok(answers)
}

/// Returns the answer of the bridges. Before version 28, Docker takes IPv6 addresses from a later network if the first
/// network with the name has no IPv6. Pontoon never mixes networks, so such addresses are not expected.
fn expect(question: &Question, bridges: &Survey) -> Result<Answer> {
    let mut answer = bridges.ask(question)?;
    if question.record == RecordType::AAAA && question.shared && !answer.is_empty() {
        let first = bridges.ask(&Question { record: RecordType::A, ..question.clone() })?;
        answer.retain(|owner| first.contains(owner));
    }
    Ok(answer)
}

/// Waits until Pontoon gives all the answers of the bridges in one pass.
fn compare(questions: &[Question], bridges: &Survey, pontoon: &Survey) -> Result<()> {
    let expected = questions.iter().map(|question| Ok((question, expect(question, bridges)?)));
    let expected: Vec<(&Question, Answer)> = expected.collect::<Result<_>>()?;
    ensure!(expected.iter().any(|(_, answer)| !answer.is_empty()), "the bridges have no name at all");
    let difference = |(question, expected): &(&Question, Answer)| match pontoon.ask(question) {
        Ok(answer) if answer == *expected => None,
        Ok(answer) => Some(format!("  {question}: with bridges {expected:?}, with Pontoon {answer:?}")),
        Err(error) => Some(format!("  {question}: with bridges {expected:?}, with Pontoon {error:#}")),
    };
    let mut suspect = 0;
    let agreed = wait_for("equal answers", SPREAD, || {
        // A full pass is costly, so the last difference must go first.
        ensure!(difference(&expected[suspect]).is_none());
        let Some(found) = expected.iter().position(|pair| difference(pair).is_some()) else { return Ok(()) };
        suspect = found;
        bail!("a difference")
    });
    if agreed.is_ok() {
        return Ok(());
    }
    let differences: Vec<String> = expected.iter().filter_map(difference).collect();
    let reported = differences[..differences.len().min(REPORTED)].join("\n");
    bail!("{} of {} answers differ after {SPREAD:?}:\n{reported}", differences.len(), expected.len())
}

#[test]
fn names_are_as_on_bridges_with_20_10_before_release() -> Result<()> {
    judge(EngineKind::Debian, 1..=1)
}

#[test]
fn names_are_as_on_bridges_with_26_1_before_release() -> Result<()> {
    judge(EngineKind::Suite("trixie"), 3..=3)
}

#[test]
fn names_are_as_on_bridges_with_newest_engine() -> Result<()> {
    judge(EngineKind::NEWEST, 4..=5)
}
