//! `pontoon events` and `pontoon ps`.

use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::drift::vxlan;
use super::services::{items, mentions};
use super::watch::Watcher;

/// Time limit for an event to appear.
const SOON: Duration = Duration::from_secs(30);

/// Waits until a host has exactly these actions for some options. Returns the answer.
pub(crate) fn has_events(cluster: &Cluster, host: usize, options: &str, actions: &str) -> Result<Value> {
    wait_for(&format!("`events {options}` on h{} to show {actions:?}", host + 1), SOON, || {
        let answer = cluster.cli(host).run(&format!("events {options}"))?;
        ensure!(items(&answer["events"]).map(|event| &event["action"]).eq(actions.split_whitespace()), "{answer}");
        Ok(answer)
    })
}

#[test]
fn the_second_host_tells_what_happened_to_the_first() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let follower = Watcher::of(cluster, 1, "events --follow")?;
        cluster.cli(0).run("network create n")?;
        cluster.cli(0).run("service create front --network n --select name=web")?;
        cluster.attached(0, "web", "n")?;
        follower.until("backend web on h1 of service front.n is in")?;
        let listed = cluster.cli(1).run("ps")?;
        let services = json!([{ "name": "front", "network": "n", "state": "ready" }]);
        ensure!(listed["containers"][0]["services"] == services, "{listed}");
        facts_of_one_host_reach_the_other(cluster, &follower)?;

        cluster.cut(0)?;
        cluster.daemon(0).kill9()?;
        follower.until("node h1 is down: its host does not answer")?;
        has_events(cluster, 1, "-f type=leader", "elect lost")?;
        let answer = has_events(cluster, 1, "-f container=web --since 1h", "start in out")?;
        ensure!(["node h1: no answer", "no leader"].iter().all(|of| mentions(&answer["warnings"], &[of])), "{answer}");

        cluster.daemon(0).up()?;
        cluster.heal(0)?;
        follower.until("node h1: pontoond has restarted")?;
        has_events(cluster, 1, "-f type=leader", "elect lost elect")?;
        let answer = has_events(cluster, 1, "-f service=front -n 1", "in")?;
        ensure!(answer["omitted"] == 3 && mentions(&answer["warnings"], &["was without a leader"]), "{answer}");

        let restarted = has_events(cluster, 0, "-f type=repair --local -n 1", "kernel")?;
        ensure!(restarted["known_since_ms"].as_u64() < answer["known_since_ms"].as_u64(), "{restarted}");
        Ok(())
    })
}

fn facts_of_one_host_reach_the_other(cluster: &Cluster, follower: &Watcher) -> Result<()> {
    cluster.overlay(0).run("ip", &["link", "set", &vxlan(cluster)?, "mtu", "1300"])?;
    follower.until("node h1 has made")?;
    has_events(cluster, 1, "-f type=repair --local", "")?;
    let block = "add table inet test; add chain inet test in { type filter hook input priority -10; }; \
                 add rule inet test in udp dport 4789 drop";
    for (rules, packets) in [(block, "no VXLAN packets"), ("delete table inet test", "VXLAN packets again")] {
        cluster.hosts()[0].netns.run("nft", &[rules])?;
        // The status sends probes at once.
        cluster.status(0)?;
        follower.until(&format!("the path from h1 to h2 carries {packets}"))?;
    }
    Ok(())
}
