//! The workarounds of docs/known-issues.md that need a lab of their own.

use std::fs::File;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{ComposeVersion, Container, IMAGE, Project};
use pontoon_tests::wait_for;

use super::restarts::{TWO, placed, two_containers};
use super::{CREATE, NEWEST, SOON, appears, disappears, on_engines, reaches, run_on};
use crate::services::{items, shows};

#[test]
fn a_start_of_docker_ends_the_containers_that_a_new_daemon_has_missed_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.engine_mut(1).stop()?;
        cluster.engine_mut(1).args_mut().push("--live-restore".into());
        cluster.engine_mut(1).start()?;
        two_containers(cluster, "")?;
        let process = cluster.engine(1).docker("inspect -f {{.State.Pid}} c2")?;

        cluster.engine_mut(1).kill9()?;
        cluster.daemon(1).kill9()?;
        cluster.daemon(1).up()?;
        ensure!(Command::new("kill").args(["-KILL", &process]).status()?.success(), "cannot end c2");

        cluster.engine_mut(1).start()?;
        shows(cluster, 0, "ps", |answer| items(&answer["containers"]).map(|row| &row["name"]).eq(["c1"]))?;
        cluster.engine(1).docker("start c2")?;
        reaches(cluster, 0, "c1", "c2")
    })
}

#[test]
fn a_second_start_gets_the_address_of_a_namespace_that_the_kernel_has_removed_late_before_release() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.cli(0).run("network create app --subnet 10.7.0.0/24 --wait")?;
        run_on(cluster, 0, "none", "old", "")?;
        let old = Container { name: "old".to_owned(), netns: cluster.engine(0).netns("old")?, host: 0 };
        cluster.attach(&old, "app", "--ip 10.7.0.9")?;
        cluster.engine(0).docker(&format!("create --name new --net app --ip 10.7.0.9 {IMAGE}"))?;

        // The open file delays the teardown, as a busy kernel does.
        let last_user = old.netns.enter(|| Ok(File::open("/proc/thread-self/ns/net")?))?;
        cluster.engine(0).docker("rm --force old")?;
        cluster.engine(0).refuses("start new", &["10.7.0.9"])?;
        drop(last_user);

        wait_for("the second start", SOON * 6, || cluster.engine(0).docker("start new"))?;
        placed(cluster, 1)
    })
}

/// Before version 29, Docker refuses `--ip` on a network without an explicit subnet, and so on each draft. With such an
/// engine, the test runs the same commands without that option.
#[test]
fn down_and_up_bring_a_project_with_a_chosen_address_into_a_merged_network_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.drop_between(&[(0, 1), (1, 0)])?;
        for host in [0, 1] {
            cluster.engine(host).docker(&format!("{CREATE} app"))?;
            run_on(cluster, host, "app", &format!("c{host}"), "")?;
        }

        let engine = cluster.engine(1);
        let spare = cluster.cli(1).run("lease ls --state spare --stale")?;
        let chosen = spare["leases"][0]["lease"]["address"].as_str().with_context(|| spare.to_string())?;
        let major: u32 = engine.version()?.split('.').next().unwrap_or_default().parse()?;
        run_on(cluster, 1, "app", "fixed", &if major >= 29 { format!("--ip {chosen}") } else { String::new() })?;

        cluster.drop_between(&[])?;
        wait_for("the merge", SOON * 3, || engine.exec("c1", "ping -c 1 -W 1 c0"))?;

        for line in ["rm --force c1 fixed", "network rm app", &format!("{CREATE} app")] {
            // The daemon may be first with the new copy.
            if let Err(error) = engine.try_docker(line)? {
                ensure!(error.stderr.contains("already exists"), "{error:?}");
            }
        }
        run_on(cluster, 1, "app", "fixed", "")?;
        reaches(cluster, 0, "c0", "fixed")
    })
}

/// The test takes the two steps of Compose apart: the lookup of the network, and the start of the first container.
#[test]
fn a_second_up_creates_the_network_that_the_down_of_another_host_has_removed_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let services = format!("  web:\n    image: {IMAGE}\n    container_name: web\n");
        let project = |host| Project::new(ComposeVersion::Newest, cluster.engine(host), "shop", &services);
        project(0)?.run("up -d")?;
        appears(cluster, 1, "shop_default")?;
        let found = cluster.engine(1).docker("network inspect -f {{.Id}} shop_default")?;

        project(0)?.run("down")?;
        disappears(cluster, 1, "shop_default")?;
        cluster.engine(1).refuses(&format!("run --rm --net {found} {IMAGE} true"), &["not found"])?;

        project(1)?.run("up -d")?;
        shows(cluster, 0, "network inspect shop_default", |answer| answer["endpoints"][0]["node_name"] == "h2")
    })
}
