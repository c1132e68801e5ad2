//! A name leads to its own container, or to none: beside equal names, without a majority, and during a restart.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::rr::RecordType;
use pontoon_tests::elapse;
use pontoon_tests::lab::dns::{DnsClient, Resolver};
use pontoon_tests::lab::{Cluster, EngineKind, ROUTER};

use super::names::{address, dns_client, resolves};
use super::restarts::{TWO, placed};
use super::{SOON, on_engines, run_on};

/// The newer engine runs on the first host.
const NEWER_FIRST: [EngineKind; 2] = [TWO[1], TWO[0]];

#[test]
fn a_foreign_container_does_not_take_the_name_of_an_own_service() -> Result<()> {
    on_engines(&NEWER_FIRST, |cluster| {
        for network in ["shared", "back --ipv6 --internal"] {
            cluster.cli(0).run(&format!("network create {network} --wait"))?;
        }
        cluster.engine(0).docker("network create blog_default")?;
        run_on(cluster, 1, "shared", "foreign", "--network-alias db --network-alias cache")?;
        run_on(cluster, 1, "back", "cache", "--network-alias db")?;
        run_on(cluster, 0, "blog_default", "own", "--network-alias db")?;
        run_on(cluster, 0, "back", "beside", "--network-alias db")?;
        run_on(cluster, 0, "shared", "web", "--hostname rabbit1")?;
        for network in ["blog_default", "back"] {
            cluster.engine(0).docker(&format!("network connect {network} web"))?;
        }
        let (dns, foreign) = (dns_client(cluster, 0, "web")?, address(cluster, 1, "shared", "foreign")?);
        resolves(&dns, "db.shared", &[foreign], SOON)?;
        resolves(&dns, "db", &[address(cluster, 0, "blog_default", "own")?], SOON)?;
        let other_family = dns.query("db", RecordType::AAAA)?;
        ensure!(other_family.answers.is_empty(), "{other_family:?}");
        resolves(&dns, "cache", &[foreign], SOON)?;
        // From version 26 on, the engine lists the host name in another field.
        resolves(&dns_client(cluster, 1, "foreign")?, "rabbit1", &[address(cluster, 0, "shared", "web")?], SOON)
    })
}

/// Returns whether a container can open a TCP connection to port 80 of an address.
fn connects(cluster: &Cluster, host: usize, container: &str, to: IpAddr) -> Result<bool> {
    let connect = || Ok(TcpStream::connect_timeout(&SocketAddr::new(to, 80), SOON));
    match cluster.engine(host).netns(container)?.enter(connect)? {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(false),
        connected => Ok(connected.map(|_| true)?),
    }
}

#[test]
fn without_a_majority_a_name_leads_to_its_own_container() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 0, "app", "far", "")?;
        for name in ["client", "db", "cache"] {
            run_on(cluster, 1, "app", name, &format!("--network-alias my-{name}"))?;
        }
        placed(cluster, 4)?;
        let (dns, old) = (dns_client(cluster, 1, "client")?, address(cluster, 1, "app", "db")?);
        cluster.daemon(0).kill9()?;
        for line in ["stop db", "stop cache", "start db", "start cache"] {
            cluster.engine(1).docker(line)?;
        }
        let [db, cache] = ["db", "cache"].map(|name| address(cluster, 1, "app", name));
        let (db, cache) = (db?, cache?);
        ensure!(db == old, "db had {old}, and has {db}");
        for (name, expected) in [("db", db), ("my-db", db), ("cache", cache), ("my-cache", cache)] {
            ensure!(dns.addresses(name)? == [expected], "{name} is {:?}", dns.addresses(name)?);
        }
        ensure!(dns.name_of(old)? == ["db.app."], "{:?}", dns.name_of(old)?);

        // The other host has missed the restart.
        let _server = cluster.engine(1).netns("db")?.enter(|| Ok(TcpListener::bind("0.0.0.0:80")?))?;
        ensure!(connects(cluster, 1, "client", old)? && connects(cluster, 0, "far", old)?);
        cluster.daemon(0).up()?;
        resolves(&dns_client(cluster, 0, "far")?, "cache", &[cache], SOON * 2)
    })
}

#[test]
fn an_alias_has_the_replicas_that_live() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 0, "app", "web1", "--network-alias web")?;
        run_on(cluster, 1, "app", "web2", "--network-alias web")?;
        run_on(cluster, 1, "app", "client", "")?;
        placed(cluster, 3)?;
        let (dns, far) = (dns_client(cluster, 1, "client")?, address(cluster, 0, "app", "web1")?);
        // The containers of a dead daemon work, and the second host has no majority.
        cluster.daemon(0).kill9()?;
        cluster.engine(1).docker("rm -f web2")?;
        run_on(cluster, 1, "app", "web3", "--network-alias web")?;
        let near = address(cluster, 1, "app", "web3")?;
        resolves(&dns, "web", &[far, near], SOON)?;
        cluster.engine(1).docker("pause web3")?;
        resolves(&dns, "web", &[far], SOON)?;
        cluster.engine(1).docker("unpause web3")?;
        elapse(SOON);
        resolves(&dns, "web", &[far, near], Duration::ZERO)?;
        cluster.cut(0)?;
        resolves(&dns, "web", &[near], SOON)?;
        resolves(&dns, "web1", &[far], Duration::ZERO)?;
        cluster.heal(0)?;
        resolves(&dns, "web", &[far, near], SOON)
    })
}

/// Resolves a name until `stop`. Returns the answers that differ from `expected`, and all errors except timeouts.
fn wrong_answers(dns: &DnsClient, name: &str, expected: IpAddr, stop: &AtomicBool) -> Vec<String> {
    let is_timeout =
        |error: &anyhow::Error| error.downcast_ref().map(std::io::Error::kind) == Some(ErrorKind::WouldBlock);
    let mut wrong = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        match dns.addresses(name) {
            Ok(found) if found == [expected] => {}
            Err(error) if is_timeout(&error) => {}
            other => wrong.push(format!("{other:?}")),
        }
        elapse(Duration::from_millis(5));
    }
    wrong
}

#[test]
fn a_restart_of_the_daemon_never_denies_a_name() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let _lan = Resolver::start(cluster.router(), ROUTER.into())?;
        cluster.engine(1).set_name_servers(&[ROUTER.into()])?;
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 0, "app", "db", "")?;
        run_on(cluster, 1, "app", "client", "")?;
        let (db, own) = (address(cluster, 0, "app", "db")?, address(cluster, 1, "app", "client")?);
        let dns = dns_client(cluster, 1, "client")?;
        resolves(&dns, "db", &[db], SOON)?;
        let hasty = DnsClient::in_netns(cluster.engine(1).netns("client")?, Duration::from_millis(20))?;
        let stop = AtomicBool::new(false);
        let (restarts, wrong) = thread::scope(|scope| {
            let asking = scope.spawn(|| wrong_answers(&hasty, "db", db, &stop));
            let restarts = [false, true, false].into_iter().try_for_each(|crash| {
                if crash {
                    cluster.daemon(1).kill9()?
                } else {
                    cluster.daemon(1).term().map(drop)?
                }
                elapse(Duration::from_secs(1));
                cluster.daemon(1).up()?;
                resolves(&dns, "db", &[db], SOON * 2)
            });
            stop.store(true, Ordering::Relaxed);
            (restarts, asking.join())
        });
        let wrong = restarts.and_then(|()| wrong.ok().context("the client panicked"))?;
        ensure!(wrong.is_empty(), "{} wrong answers, such as {}", wrong.len(), wrong[0]);
        // A daemon that hangs gives the names back to Docker.
        cluster.daemon(1).pause()?;
        resolves(&hasty, "client", &[own], SOON * 2)?;
        cluster.daemon(1).resume()?;
        resolves(&dns, "db", &[db], SOON)
    })
}
