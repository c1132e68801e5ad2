//! A malformed label opens nothing, and a label without effect is named.

use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Options, run_with};

use crate::docker::{on_engines, run_on};
use crate::services::engines::serve;
use crate::services::traffic::Protocol;
use crate::services::{Member, from_outside, items, mentions, shows};

/// Runs a scenario on one host with the enforced network `app`.
fn on_enforced_network(scenario: impl FnOnce(&Cluster) -> Result<()>) -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        // A malformed mode counts as `enforce`.
        cluster.cli(0).run("network create app --ipv6 --label pontoon.policy=enforse --wait")?;
        scenario(cluster)
    })
}

/// Starts a server on the network `app`. The labels may contain white space.
fn start(cluster: &Cluster, name: &str, labels: &[&str]) -> Result<Member> {
    let mut arguments = vec!["run", "-d", "--net", "app", "--name", name];
    arguments.extend(labels.iter().flat_map(|label| ["--label", label]));
    arguments.push(IMAGE);

    cluster.engine(0).docker_args(&arguments)?;
    serve(cluster, 0, name)
}

/// Waits until `status` has a warning for each list of words.
#[track_caller]
fn warns(cluster: &Cluster, expected: &[&[&str]]) -> Result<()> {
    shows(cluster, 0, "status", |status| expected.iter().all(|words| mentions(&status["warnings"], words)))
}

#[test]
fn a_malformed_entry_or_a_comment_opens_nothing() -> Result<()> {
    on_enforced_network(|cluster| {
        let publish = "pontoon.publish=7006: 8080\n# 7032:8080, 7033\n7019 udp; 7020 - 7030\n9000:8080 9001:8080";
        let allow = "pontoon.allow=# old:80; any:all\nfriend:8080";
        let web = start(cluster, "web", &["pontoon.service=web", publish, allow])?;

        // The leader publishes the highest port last.
        from_outside(cluster, 0, 9001).only(Protocol::Tcp).leads_to(&["web"])?;
        let ports = &cluster.cli(0).run("service inspect web")?["service"]["ports"];
        ensure!(items(ports).count() == 2 && mentions(ports, &["9000/tcp"]), "{ports}");
        warns(cluster, &[&["7006: 8080"], &["7019 udp"], &["7020 - 7030"], &["enforse", "counts as enforce"]])?;

        let friend = start(cluster, "friend", &[])?;
        let stranger = start(cluster, "stranger", &[])?;
        friend.to(&web.addresses).only(Protocol::Tcp).leads_to(&["web"])?;
        stranger.to(&web.addresses).is_closed(&web.server)
    })
}

#[test]
fn a_bad_label_cancels_only_itself() -> Result<()> {
    on_enforced_network(|cluster| {
        let too_long = format!("pontoon.allow={}", "any:all;".repeat(70));
        let labels = ["pontoon.service=web", "pontoon.publish=9000:8080", "pontoon.movable=yes", &too_long];
        let web = start(cluster, "web", &labels)?;

        from_outside(cluster, 0, 9000).only(Protocol::Tcp).leads_to(&["web"])?;
        warns(cluster, &[&["pontoon.allow", "container web", "512 bytes"], &["pontoon.movable", "not an address"]])?;

        let neighbour = start(cluster, "neighbour", &[])?;
        neighbour.to(&web.addresses).is_closed(&web.server)
    })
}

#[test]
fn each_setting_without_effect_is_named() -> Result<()> {
    on_enforced_network(|cluster| {
        let engine = cluster.engine(0);
        cluster.cli(0).run("network set app --label pontoon.encrypted=true")?;
        cluster.cli(0).run("node label h1 pontoon.publish=80")?;
        engine.docker("network create --label pontoon.policy=enforce -o pontoon.encrypted=true plain")?;

        let aliases: Vec<String> = (0..258).map(|number| format!("alias=a{number:03}")).collect();
        let network = format!("name=app,driver-opt=pontoon.allow=any:80,{}", aliases.join(","));
        run_on(cluster, 0, &network, "vrrp", "-l Pontoon.Service=db -l pontoon.publish:80 --expose 1-65")?;
        run_on(cluster, 0, "container:vrrp", "db", "-l pontoon.allow=client:8080")?;
        run_on(cluster, 0, "none", "alone", "-l pontoon.movable=10.0.0.9")?;

        let remove_from_network = "network set app --label pontoon.encrypted-";
        let remove_from_node = "node label h1 pontoon.publish-";
        warns(
            cluster,
            &[
                &["label pontoon.encrypted of network app", "network set app --encrypted on", remove_from_network],
                &["label pontoon.publish of node h1", remove_from_node],
                &["label pontoon.policy of network plain", "another driver"],
                &["option pontoon.encrypted of network plain"],
                &["option pontoon.allow of container vrrp"],
                &["label Pontoon.Service of container vrrp", "pontoon.service=VALUE"],
                &["label pontoon.publish:80 of container vrrp", "pontoon.publish=VALUE"],
                &["2 of the names of container vrrp", "a256"],
                &["container vrrp exposes 65 ports"],
                &["label pontoon.allow of container db", "move the label to vrrp"],
                &["label pontoon.movable of container alone", "network mode none"],
            ],
        )?;

        // The cures work, and end the warnings.
        engine.docker("rm -f db vrrp alone")?;
        let vrrp = start(cluster, "vrrp", &["pontoon.allow=client:8080"])?;
        let client = start(cluster, "client", &[])?;
        client.to(&vrrp.addresses).only(Protocol::Tcp).leads_to(&["vrrp"])?;

        engine.docker("network rm plain")?;
        for command in [remove_from_network, remove_from_node] {
            cluster.cli(0).run(command)?;
        }
        shows(cluster, 0, "status", |status| {
            ["no effect", "container vrrp"].iter().all(|words| !mentions(&status["warnings"], &[words]))
        })
    })
}

#[test]
fn attach_refuses_the_daemons_own_namespace_by_any_path() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app")?;
        let _container = cluster.attached(0, "c1", "app")?;

        let overlay = cluster.overlay(0).path();
        let link = cluster.file("link");
        symlink(&overlay, &link)?;
        let open = fs::File::open(&overlay)?;
        let descriptor = format!("/proc/{}/fd/{}", std::process::id(), open.as_raw_fd());

        for path in [overlay, link, descriptor.into()] {
            let command = format!("attach --network app --name own --netns {}", path.display());
            cluster.cli(0).refuses(&command, "INVALID_NETNS", &["pontoond's own network namespace"])?;
        }
        Ok(())
    })
}

#[test]
fn an_aborted_daemon_leaves_no_core_file() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        let folder = cluster.file("cores");
        fs::create_dir(&folder)?;

        let daemon = cluster.daemon(0);
        daemon.term()?;
        daemon.start_through(&["env", "-C", &folder.to_string_lossy(), "prlimit", "--core=1000000"]);
        daemon.up()?;

        // systemd's watchdog sends this signal. The kernel delivers SIGABRT before the later SIGTERM.
        kill(daemon.pid().context("the daemon does not run")?, Signal::SIGABRT)?;
        let end = daemon.term()?;
        ensure!(end.signal() == Some(Signal::SIGABRT as i32) && !end.core_dumped(), "{end}");
        daemon.up()
    })
}
