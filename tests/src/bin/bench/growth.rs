//! Processor time of the daemon beside many containers, compared with few containers.

use std::time::Duration;

use anyhow::{Context, Result};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::{Section, elapse};

use crate::stats::{median, ms, number, ratio_of_medians};
use crate::usage::Usage;

/// Numbers of containers on the host.
const SIZES: [usize; 3] = [30, 300, 1000];
/// Number of measured starts and removals at each size.
const RUNS: usize = 21;
/// Time after a command, in which the daemon handles the kernel's and the engine's events.
const CALM: Duration = Duration::from_millis(500);
/// Interval of the periodic check, in seconds.
const PERIOD: u32 = 30;
/// Number of containers that the periodic check visits in one interval.
const CHECKED: usize = 96;

/// Origin of the containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Attach,
    Docker,
}

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Section> {
    let mut rows = Vec::new();
    for (kind, start, end) in
        [(Kind::Attach, "pontoon attach", "pontoon detach"), (Kind::Docker, "docker run", "docker rm")]
    {
        let engines = if kind == Kind::Docker { vec![EngineKind::Debian] } else { Vec::new() };
        run_with(Options { hosts: 1, engines, ..Options::default() }, |cluster| {
            cluster.form()?;
            cluster.cli(0).run("network create n --subnet 10.9.0.0/16 --wait")?;
            cluster.hosts()[0].netns.run("ip", &["link", "add", "foreign", "type", "bridge"])?;
            let few = at_size(cluster, kind, 0..SIZES[0])?;
            let many = at_size(cluster, kind, SIZES[0]..SIZES[1])?;
            let most = at_size(cluster, kind, SIZES[1]..SIZES[2])?;
            let names = [
                format!("`{start}`, ms"),
                format!("`{end}`, ms"),
                format!("idle after `{start}`, % of a core"),
                "one foreign event a second, % of a core more".to_owned(),
            ];
            rows.extend(names.into_iter().enumerate().map(|(at, name)| row(name, [&few[at], &many[at], &most[at]])));
            Ok(())
        })?;
    }
    Ok(Section {
        title: "Processor time beside 30, 300 and 1,000 containers",
        how: format!(
            "One host with one network. The figures are the processor time of pontoond, in user space and in the \
             kernel. A command counts until {} ms after its end, and has the median of {RUNS} runs. An idle row \
             covers a round of the periodic check, and a row with foreign events {PERIOD} s. A foreign event is a change \
             of the MTU of another program's bridge.",
            CALM.as_millis()
        ),
        header: vec!["", "30 containers", "300 containers", "ratio", "1,000 containers", "ratio"],
        rows,
    })
}

/// Returns a row. A single measurement has no spread, and so gets no ratio.
fn row(name: String, [few, many, most]: [&[f64]; 3]) -> Vec<String> {
    let ratio = |more| if few.len() > 1 { ratio_of_medians(more, few) } else { String::new() };
    vec![name, number(median(few)), number(median(many)), ratio(many), number(median(most)), ratio(most)]
}

/// Adds containers, and returns the measurements of each row.
fn at_size(cluster: &mut Cluster, kind: Kind, added: std::ops::Range<usize>) -> Result<[Vec<f64>; 4]> {
    let size = added.end;
    added.into_iter().try_for_each(|number| start(cluster, kind, &format!("c{number}")))?;
    elapse(CALM * 4);
    let mut times = [Vec::new(), Vec::new()];
    for name in (0..RUNS).map(|run| format!("r{size}-{run}")) {
        times[0].push(cost(cluster, CALM, |cluster| start(cluster, kind, &name))?);
        times[1].push(cost(cluster, CALM, |cluster| match kind {
            Kind::Attach => cluster.cli(0).run(&format!("detach --name {name}")).map(drop),
            Kind::Docker => cluster.engine(0).docker(&format!("rm -f {name}")).map(drop),
        })?);
    }
    let [started, ended] = times.map(|times| times.into_iter().map(ms).collect());
    let second = Duration::from_secs(1);
    let intervals = u32::try_from(size.div_ceil(CHECKED))?;
    let idle = cost(cluster, second * PERIOD * intervals, |_| Ok(()))? / intervals;
    let mut busy = Duration::ZERO;
    for mtu in (1400..1400 + PERIOD).map(|mtu| mtu.to_string()) {
        let event =
            |cluster: &mut Cluster| cluster.hosts()[0].netns.run("ip", &["link", "set", "foreign", "mtu", &mtu]);
        busy += cost(cluster, second, |cluster| event(cluster).map(drop))?;
    }
    let share = |time: Duration| time.div_duration_f64(second * PERIOD) * 100.0;
    Ok([started, ended, vec![share(idle)], vec![share(busy.saturating_sub(idle))]])
}

fn start(cluster: &mut Cluster, kind: Kind, name: &str) -> Result<()> {
    match kind {
        Kind::Attach => cluster.attached(0, name, "n").map(drop),
        Kind::Docker => cluster.engine(0).docker(&format!("run -d --net n --name {name} {IMAGE}")).map(drop),
    }
}

/// Returns the daemon's processor time during an action and a pause after the action.
fn cost(cluster: &mut Cluster, pause: Duration, action: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<Duration> {
    let daemon = [cluster.daemon(0).pid().context("the daemon does not run")?];
    let before = Usage::of(&daemon)?;
    action(cluster)?;
    elapse(pause);
    Ok((Usage::of(&daemon)? - before).time)
}
