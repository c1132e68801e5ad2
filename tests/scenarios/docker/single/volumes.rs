//! Containers with a writable volume, and without any label.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, IMAGE, Project};
use pontoon_tests::{time_limit, wait_for};

use super::switches::{database, db_leads_to, with_network_and_clients};
use super::{BOTH, LATER, warns};
use crate::docker::{NEWEST, on_engines};

/// Checks that a start has failed with a reason, and with both fixes.
fn is_refused<T>(started: Result<T>, reason: &str) -> Result<()> {
    let error = format!("{:#}", started.err().context("the second copy has started")?);

    for words in [reason, "pontoon.replicas=true", "pontoon choose "] {
        ensure!(error.contains(words), "{error}");
    }
    Ok(())
}

#[test]
fn a_second_copy_does_not_start_until_the_user_chooses_it() -> Result<()> {
    on_engines(&[EngineKind::Debian, NEWEST], |cluster| {
        with_network_and_clients(cluster)?;
        let first = database(cluster, 0, "shop", &["store"], "stop_signal: KILL")?;
        let second = database(cluster, 1, "shop", &["store"], "stop_signal: KILL")?;
        first.run("up -d")?;

        for _ in 0..2 {
            is_refused(second.run("up -d"), "shop-db-1 on h1 runs")?;
        }
        is_refused(database(cluster, 1, "staging", &["store"], "")?.run("up -d"), "shop-db-1 on h1 runs")?;
        db_leads_to(cluster, 1, &[(0, "shop-db-1")])?;

        first.run("down")?;
        is_refused(second.run("up -d"), "shop-db-1 on h1")?;
        cluster.cut_power(0)?;
        is_refused(second.run("up -d"), "that host does not answer")?;

        // The first host has the only vote.
        cluster.cli(1).run("choose shop-db-1")?;
        second.run("up -d --force-recreate")?;
        db_leads_to(cluster, 1, &[(1, "shop-db-1")])?;

        cluster.boot(0)?;
        db_leads_to(cluster, 0, &[(1, "shop-db-1")])?;
        is_refused(first.run("up -d"), "shop-db-1 on h2 runs")?;

        second.run("down --volumes")?;
        first.run("down --volumes")?;
        first.run("up -d")?;
        db_leads_to(cluster, 1, &[(0, "shop-db-1")])
    })
}

/// Returns a project with one member of a cluster for each host, and with services that may run on both hosts.
fn members(cluster: &Cluster, host: usize) -> Result<Project> {
    let services = [
        format!("member{host}: {{volumes: ['data:/data'], networks: {{default: {{aliases: [db]}}}}"),
        "replicas: {volumes: [/cache], labels: {pontoon.replicas: 'true'}".to_owned(),
        "reader: {volumes: ['/etc:/settings:ro', '/etc/passwd:/users']".to_owned(),
    ];
    let services = services.map(|start| format!("  {start}, image: {IMAGE}, restart: always}}\n")).concat();

    let rest = "volumes:\n  data:\nnetworks:\n  default: {external: true, name: store}\n";
    Project::with_file(ComposeVersion::Two, cluster.engine(host), "files", &format!("services:\n{services}{rest}"))
}

#[test]
fn members_and_replicas_run_on_both_hosts_also_after_a_lone_boot() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        with_network_and_clients(cluster)?;
        BOTH.into_iter().try_for_each(|host| members(cluster, host)?.run("up -d"))?;
        db_leads_to(cluster, 0, &[(0, "files-member0-1"), (1, "files-member1-1")])?;

        let run = |host: usize, options: &str| {
            cluster.engine(host).docker(&format!("run --name tool --net store -v /anonymous {options} {IMAGE} true"))
        };
        run(0, "")?;
        is_refused(run(1, "--rm"), "tool on h1")?;
        cluster.engine(0).docker("rm tool")?;
        wait_for("the end of a role without data", LATER, || run(1, "--rm"))?;

        BOTH.into_iter().try_for_each(|host| cluster.cut_power(host))?;
        cluster.boot(1)?;
        wait_for("the member", LATER, || cluster.engine(1).exec("client", "ping -c 1 -W 1 member1")).map(drop)
    })
}

#[test]
fn a_waiting_copy_gets_no_call_through_its_port_or_a_bridge() -> Result<()> {
    on_engines(&[EngineKind::Debian, NEWEST], |cluster| {
        cluster.cli(0).run("network create store --wait")?;
        for host in BOTH {
            let options = "--name db --net store -p 5432:80 -l pontoon.single=true";
            cluster.engine(host).docker(&format!("run -d {options} {IMAGE} httpd -f -p 80"))?;
            cluster.engine(host).docker("network create back")?;
        }

        let only_answers = |serving: usize| {
            wait_for("the port of the serving copy alone", LATER, || {
                for host in BOTH {
                    let port = SocketAddr::from((cluster.hosts()[host].address, 5432));
                    let connect = || Ok(TcpStream::connect_timeout(&port, time_limit(Duration::from_secs(2))).is_ok());
                    ensure!(cluster.outside().enter(connect)? == (host == serving), "the port of h{}", host + 1);
                }
                Ok(())
            })
        };
        warns(cluster, 0, &["db on h2 waits"])?;
        only_answers(0)?;

        BOTH.into_iter().try_for_each(|host| cluster.engine(host).docker("network connect back db").map(drop))?;
        cluster.cli(1).run("choose db")?;
        only_answers(1)
    })
}
