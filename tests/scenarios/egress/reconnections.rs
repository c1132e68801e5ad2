//! A running container that loses its network and gets it back. Its programs keep the addresses of their names.

use std::net::IpAddr;

use anyhow::Result;
use pontoon_tests::lab::far_side::public;
use pontoon_tests::lab::{Docker, EngineKind, FarSide, Software};
use pontoon_tests::wait_for;

use super::{ENFORCE, SOON, create_network, is_refused, start, tcp, with_far_side};
use crate::runtimes::on_hosts;

const RULE: &str = "pay.example.com:443";
const PAY: IpAddr = public(10, false);

/// Checks that an address stays open through each of some series of commands, and closes at a restart.
fn keeps_addresses(far: &FarSide, engine: &Docker, series: &[&[&str]]) -> Result<()> {
    let api = start(engine, "api", "--net shop --stop-timeout 0", RULE)?;
    engine.exec("api", "nslookup -type=a pay.example.com")?;

    for commands in series {
        commands.iter().try_for_each(|command| engine.docker(command).map(drop))?;
        wait_for("the received address", SOON, || tcp(&api, PAY, 443))?;
    }

    engine.docker("stop api")?;
    engine.docker("start api")?;
    is_refused(far, &engine.netns("api")?, PAY, 443)
}

const RECONNECT: &[&str] = &["network disconnect shop api", "network connect shop api"];

#[test]
fn podmans_reload_keeps_the_received_addresses_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let far = FarSide::start(cluster)?;
        create_network(cluster, "shop", ENFORCE)?;
        keeps_addresses(&far, cluster.podman(0), &[&["network reload api"], &["network reload --all"], RECONNECT])
    })
}

#[test]
fn dockers_reconnection_keeps_the_received_addresses() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", ENFORCE)?;
        keeps_addresses(far, cluster.engine(0), &[RECONNECT])
    })
}
