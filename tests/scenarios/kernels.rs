//! Tests on the kernels of Debian releases. `make test-kernels` boots each kernel in QEMU, and runs all tests of this
//! module in the same boot (`tests/kernels/run.sh`).

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Lab, Options, run_with};

use crate::doctor::is_well;
use crate::fast_path::takes;

#[test]
fn containers_on_two_hosts_reach_each_other() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        // These kernels forward IPv6 only for the whole host, and the doctor would ask for this setting.
        for host in cluster.hosts() {
            host.netns.run("sysctl", &["-qw", "net.ipv6.conf.all.forwarding=1"])?;
        }
        cluster.form()?;
        cluster.cli(0).run("network create my-overlay --ipv6")?;
        let (one, first) = cluster.attached(0, "c1", "my-overlay")?;
        let (two, second) = cluster.attached(1, "c2", "my-overlay")?;
        let pings = [cluster.pinger(&one, &second)?, cluster.pinger(&two, &first)?];
        let (_, neighbour) = cluster.attached(0, "c3", "my-overlay")?;
        for address in second.addresses.iter().chain(&neighbour.addresses) {
            takes(cluster, true, &one, *address)?;
        }
        cluster.daemon(1).kill9()?;
        takes(cluster, false, &two, first.addresses[0])?;
        cluster.daemon(1).up()?;
        takes(cluster, true, &two, first.addresses[0])?;
        // The counter dates from the latest pass, and a detach causes a pass.
        cluster.cli(0).run("detach --name c3")?;
        let plane = &cluster.status(0)?["data_plane"];
        ensure!(plane["fast_frames"].as_u64() >= Some(80), "{plane}");
        pings.into_iter().try_for_each(|ping| ping.lost_nothing(100).map(drop))?;
        (0..2).try_for_each(|host| is_well(cluster, host).map(drop))
    })
}

#[test]
fn the_kernel_has_wireguard() -> Result<()> {
    let lab = Lab::new(1)?;
    lab.hosts()[0].netns.ip("link add wg0 type wireguard")
}
