//! Containers with many published ports, and short runs on a small network.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, IMAGE};
use pontoon_tests::{elapse, wait_for};

use super::restarts::TWO;
use super::{SOON, on_engines, run_on};

/// Time during which the log must not grow.
const WATCHED: Duration = Duration::from_secs(5);

fn last_index(cluster: &Cluster) -> Result<u64> {
    cluster.status(0)?["last_index"].as_u64().context("no index")
}

#[test]
fn a_container_with_many_published_ports_is_placed() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 0, "app", "rtp", "-p 10000-10149:10000-10149/udp")?;
        run_on(cluster, 1, "app", "other", "")?;
        let dns = DnsClient::in_container(cluster.engine(1), "other")?;
        wait_for("rtp to be found from the other host", SOON, || {
            ensure!(dns.addresses("rtp")?.len() == 1);
            Ok(())
        })?;
        let shown = cluster.cli(0).run("network inspect app")?.to_string();
        ensure!(shown.contains("10000-10149->10000-10149/udp"), "{shown}");
        wait_for("the log to stand still", SOON * 3, || {
            let before = last_index(cluster)?;
            elapse(WATCHED);
            let after = last_index(cluster)?;
            ensure!(before == after, "from {before} to {after}");
            Ok(())
        })
    })
}

#[test]
fn short_containers_follow_each_other_on_a_small_network() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create ci --subnet 10.60.0.0/29 --wait")?;
        let short = |host: usize, more: &str| -> Result<String> {
            let line = format!("run --rm --net ci {more} {IMAGE} ip -4 -o addr show dev eth0");
            cluster.engine(host).docker(&line).with_context(|| format!("docker {line} on h{}", host + 1))
        };
        // Containers can use only five addresses, so seven containers must reuse addresses.
        for _ in 0..7 {
            let address = short(0, "")?;
            ensure!(address.contains("10.60.0."), "{address}");
        }
        short(0, "--ip 10.60.0.4")?;
        let followed = short(1, "--ip 10.60.0.4")?;
        ensure!(followed.contains("10.60.0.4/29"), "{followed}");
        Ok(())
    })
}
