//! Multicast, broadcast and movable addresses. Related checks share a cluster, to save processor time.

mod addresses;
mod delivery;
mod engines;
mod failover;
mod flood;
pub(crate) mod groups;
pub(crate) mod peer;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::Cluster;
use pontoon_tests::wait_for;
use serde_json::json;

use crate::metrics::scrape;
use crate::tunnels::VNI;

/// Time limit for a change to take effect on all hosts.
const SOON: Duration = Duration::from_secs(15);
/// Maximum age of a counter. An idle daemon reads some counters only in its periodic pass.
const COUNTER_AGE: Duration = Duration::from_secs(30);
/// Time for a single packet to arrive, if a loss is expected or leads to another try.
const PROBE_TIMEOUT: Duration = Duration::from_millis(150);
/// Addresses of the movable address `db`.
pub(crate) const MOVABLE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(10, 9, 0, 200)), IpAddr::V6(Ipv6Addr::new(0xfd00, 9, 0, 0, 0, 0, 0, 0x200))];
/// Option of `pontoon attach` for a container that may take [`MOVABLE`].
pub(crate) const SELECTED: &str = "--label role=db";
/// Metric of the frames over a rate limit.
const LIMITED: &str = "pontoon_multicast_limited_frames_total";

/// Forms the cluster, and creates the network `n` with multicast and with the movable address `db`.
pub(crate) fn form(cluster: &mut Cluster) -> Result<()> {
    cluster.form()?;
    let (cli, [v4, v6]) = (cluster.cli(0), MOVABLE);
    cli.run(&format!("network create n --multicast --vni {VNI} --ipv6 --subnet 10.9.0.0/24 --subnet fd00:9::/64"))?;
    cli.run(&format!("address create db --network n --ip {v4} --ip {v6} --select label=role=db")).map(drop)
}

/// Waits until `address ls` shows one holder of `db`, as "NAME on NODE".
fn is_held_by(cluster: &Cluster, holder: &str) -> Result<()> {
    wait_for(&format!("{holder} to be the only holder"), SOON, || {
        let answer = cluster.cli(1).run("address ls")?;
        ensure!(answer["addresses"][0]["holders"] == json!([holder]), "{answer}");
        Ok(())
    })
}

/// Waits until a host's counter has reached a value.
fn counts(cluster: &Cluster, host: usize, sample: &str, at_least: usize) -> Result<()> {
    wait_for(&format!("{sample} to reach {at_least}"), COUNTER_AGE + SOON, || {
        let value = scrape(cluster, host)?.get(sample)?;
        ensure!(value >= at_least as f64, "the value is {value}");
        Ok(())
    })
}
