//! The recipes for podman and Nomad.

use anyhow::{Context, Result};
use pontoon_tests::lab::{IMAGE, Software};

use super::{on_hosts, port_leads_to};
use crate::docker::recipes::{Reader, read};

#[test]
fn quadlet_also_after_a_power_cut_before_release() -> Result<()> {
    let page = read("recipes/quadlet.md")?;

    on_hosts(1, &[Software::PODMAN], |cluster| {
        for host in [0, 1] {
            cluster.client(host).docker(&format!("tag {IMAGE} docker.io/library/busybox"))?;
        }
        Reader::new(cluster)?.follow(&page)?;
        port_leads_to(cluster, "hello from podman")?;

        cluster.cut_power(1)?;
        cluster.boot(1)?;
        port_leads_to(cluster, "hello from podman")
    })
}

#[test]
fn a_nomad_job_before_release() -> Result<()> {
    let page = read("recipes/nomad.md")?;
    let (start, end) = page.split_once("\n## Stop the job\n").context("the job never stops")?;

    on_hosts(1, &[Software { containerd: false, ..Software::CONTAINERD }], |cluster| {
        cluster.engine(0).docker(&format!("tag {IMAGE} busybox"))?;
        let mut reader = Reader::new(cluster)?;
        cluster.booted(1).start_nomad()?;

        reader.follow(start)?;
        port_leads_to(cluster, "hello from Nomad")?;
        reader.follow(end)
    })
}
