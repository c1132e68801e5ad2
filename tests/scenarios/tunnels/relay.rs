//! Relays and hole punching. The scenarios print their delays, by the guest's clock.

use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::linux::capture;
use pontoon_tests::lab::{Cluster, DaemonOptions, EngineKind, Home, IMAGE, Nat, Options, Pinger, run_with};
use pontoon_tests::wait_for;
use serde_json::json;

use super::{SOON, shell};
use crate::docker::recipes::{Reader, read};
use crate::doctor::is_well;
use crate::events::has_events;
use crate::metrics::scrape;
use crate::nat::{form_without_options, with_hosts_file};
use crate::page::page;
use crate::restart::nothing_to_mend;
use crate::services::{Member, PUBLISHED, create, from_outside, items, mentions, shows, sysctl};
use crate::verdict::text;

/// Time limit for a change of the path. In the emulator, the limit covers the manual's four minutes.
const PATIENCE: Duration = Duration::from_secs(60);

/// Forms the cluster, and attaches `c2` on the second host and `c3` on the third host to a new network.
fn populate(cluster: &Cluster, flags: &str) -> Result<[Member; 2]> {
    // These kernels forward IPv6 only for the whole host, and the status would ask for this setting.
    cluster.hosts().iter().try_for_each(|host| sysctl(&host.netns, "net.ipv6.conf.all.forwarding=1"))?;
    form_without_options(cluster)?;
    cluster.cli(0).run(&format!("network create app {flags}"))?;

    let ends = [Member::attach(cluster, 1, "c2", "app", "")?, Member::attach(cluster, 2, "c3", "app", "")?];
    connects(&ends, "the first answer")?;
    Ok(ends)
}

/// Runs a scenario with a server and two homes.
pub(crate) fn in_two_homes(
    routers: [Nat; 2],
    scenario: impl FnOnce(&mut Cluster, &mut [Home; 2], &[Member; 2]) -> Result<()>,
) -> Result<()> {
    let daemon = DaemonOptions { args: vec!["--metrics=0.0.0.0:7302".to_owned()], ..DaemonOptions::default() };
    run_with(Options { daemon, ..Options::default() }, |cluster| {
        let mut homes = [Home::new(cluster, &[1], routers[0])?, Home::new(cluster, &[2], routers[1])?];
        // Docker sets this policy.
        let closed = "table ip docker { chain forward { type filter hook forward priority 0; policy drop; }; }";
        cluster.hosts()[0].netns.run("nft", &[closed])?;

        let ends = populate(cluster, "")?;
        scenario(cluster, &mut homes, &ends)
    })
}

fn timed(what: &str, check: impl FnMut() -> Result<()>) -> Result<()> {
    let start = Instant::now();
    wait_for(what, PATIENCE, check)?;
    println!("{what}: {:.1?}", start.elapsed());
    Ok(())
}

fn connects([from, to]: &[Member; 2], what: &str) -> Result<()> {
    timed(what, || from.netns.reaches(to.addresses[0], 1))
}

fn pinger(cluster: &Cluster, [from, to]: &[Member; 2]) -> Result<Pinger> {
    Pinger::start(&from.netns, to.addresses[0], cluster.file("pings"))
}

/// Waits until the kernels of the second and the third host have no route into an inner device.
fn becomes_direct(cluster: &Cluster) -> Result<()> {
    timed("the direct path", || {
        for host in [1, 2] {
            let routes = cluster.overlay(host).run("ip", &["route"])?;
            ensure!(!routes.contains("wg0i") && !routes.contains("wg1i"), "{routes}");
        }
        Ok(())
    })
}

/// Waits until the second host reports its working tunnel to the third host with this relay.
fn goes_through(cluster: &Cluster, relay: &str) -> Result<()> {
    shows(cluster, 1, "node inspect h3", |answer| {
        items(&answer["tunnels"]).any(|tunnel| tunnel["answers"] == true && tunnel["relay"] == relay)
    })
}

/// Checks that the relay carries full packets without fragments on the internet, and cannot read them.
pub(crate) fn hides_full_packets(cluster: &Cluster, [two, three]: &[Member; 2]) -> Result<()> {
    let fragments = "chain forward { type filter hook forward priority 0; ip frag-off & 0x3fff != 0 drop; }";
    cluster.router().run("nft", &[&format!("table ip lab {{ {fragments}; }}")])?;
    let own = Member::attach(cluster, 0, "c1", "app", "")?;
    wait_for("the server's container", SOON, || two.netns.reaches(own.addresses[0], 1))?;

    for (to, is_readable) in [(&own, true), (three, false)] {
        let ping = format!("ping -c 1 -M do -s 1362 -p {} {}", hex::encode("secret"), to.addresses[0]);
        let packets = capture(cluster.overlay(0), || shell(&two.netns, &ping).map(drop))?;

        ensure!(packets.iter().any(|packet| packet.len() > 1300), "the capture lacks the packet");
        ensure!(packets.concat().windows(12).any(|bytes| bytes == b"secretsecret") == is_readable);
    }
    goes_through(cluster, "h1")
}

#[test]
fn features_and_diagnosis_work_through_a_relay() -> Result<()> {
    in_two_homes([Nat::RandomPorts; 2], |cluster, _, [two, three]| {
        let cli = cluster.cli(0);
        let web = create(cluster, "web --network app --select name=c3")?;
        two.to(&web).leads_to(&["c3"])?;
        two.to(&web).carries_large_messages()?;

        shows(cluster, 0, "why c2 c3:8080", |answer| {
            answer["works"] == true && answer.to_string().contains("through h1")
        })?;
        wait_for("the paths", SOON, || {
            let status = text(cluster, 0, "status --verbose")?;
            ensure!(status.starts_with("ok") && status.contains("for other nodes"), "{status}");
            ensure!(status.matches("WireGuard through h1").count() == 2, "{status}");
            ensure!(page(cluster, 0)?.contains("through h1"), "the map lacks the relay");
            println!("{status}");
            Ok(())
        })?;
        has_events(cluster, 0, "--filter event=relay", "relay relay")?;
        ensure!(scrape(cluster, 0)?.get("pontoon_relayed_bytes_total")? > 0.0);
        ensure!(scrape(cluster, 1)?.get(r#"pontoon_tunnel_relayed{node="h3",through="h1"}"#)? == 1.0);
        is_well(cluster, 1)?;
        ensure!(text(cluster, 1, "ping c3")?.contains("inside WireGuard through h1"));

        cli.run("policy mode app enforce")?;
        two.to(&three.addresses).is_closed(&three.server)?;
        cli.run("policy allow app --from c2 --to c3 --port 8080,8080/udp")?;
        two.to(&three.addresses).leads_to(&["c3"])?;

        cluster.hosts()[0].netns.run("nft", &["delete table ip docker"])?;
        cli.run("publish add web 443:8080/tcp 443:8080/udp")?;
        from_outside(cluster, 0, PUBLISHED).only_ipv4().leads_to(&["c3"])?;
        transit_reaches_no_other_socket(cluster)
    })
}

/// A relay can use any source in its transit subnet, so such a packet must not reach the socket of VXLAN.
fn transit_reaches_no_other_socket(cluster: &Cluster) -> Result<()> {
    let [sender, receiver] = [1, 2].map(|host| cluster.overlay(host).enter(|| Ok(UdpSocket::bind("0.0.0.0:9000")?)));
    let sender = sender?;
    sender.send_to(b"t", "100.96.4.3:9000")?;
    cluster.overlay(1).reaches(IpAddr::from([100, 96, 4, 3]), 1)?;
    sender.send_to(b"v", "100.64.0.3:9000")?;

    let receiver = receiver?;
    let mut first = [0];
    receiver.set_read_timeout(Some(SOON))?;
    receiver.recv(&mut first)?;
    ensure!(first == *b"v");
    Ok(())
}

#[test]
fn a_relay_outlasts_restarts_a_rotation_dead_daemons_and_a_new_address() -> Result<()> {
    in_two_homes([Nat::RandomPorts; 2], |cluster, homes, ends| {
        let ping = pinger(cluster, ends)?;
        for host in 0..3 {
            cluster.daemon(host).kill9()?;
            cluster.daemon(host).up()?;
            nothing_to_mend(cluster, host)?;
        }
        cluster.wait_all_ready()?;
        cluster.cli(0).run("node rotate-key --all")?;
        cluster.daemons().iter_mut().try_for_each(|daemon| daemon.kill9())?;
        ends[0].netns.reaches(ends[1].addresses[0], 3)?;
        println!("restarts and a rotation: {:?}", ping.lost_nothing(1000)?);

        // The silent end has the new address, so only its keepalive tells the relay.
        homes[1].renumber()?;
        connects(ends, "a new address without daemons")
    })
}

#[test]
fn a_cut_between_public_hosts_is_bypassed_and_the_return_loses_nothing() -> Result<()> {
    run_with(Options::default(), |cluster| {
        let ends = populate(cluster, "--encrypted")?;
        becomes_direct(cluster)?;
        goes_through(cluster, "")?;

        cluster.drop_between(&[(1, 2), (2, 1)])?;
        connects(&ends, "the bypass")?;
        goes_through(cluster, "h1")?;
        shows(cluster, 1, "why c2 c3:8080", |answer| {
            answer["works"] == true && answer.to_string().contains("through h1")
        })?;
        shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["h3 answers through h1", "direct path"]))?;

        // Without a leader, each node tests all hosts, and would take the other host for dead.
        let web = create(cluster, "web --network app --select name=c3")?;
        ends[0].to(&web).leads_to(&["c3"])?;
        cluster.daemon(0).kill9()?;
        has_events(cluster, 1, "--filter event=lost", "lost")?;
        ends[0].to(&web).leads_to(&["c3"])?;

        let ping = pinger(cluster, &ends)?;
        cluster.drop_between(&[])?;
        becomes_direct(cluster)?;
        ends[0].netns.reaches(ends[1].addresses[0], 3)?;
        println!("the return: {:?}", ping.lost_nothing(1000)?);
        Ok(())
    })
}

#[test]
fn a_punched_path_outlasts_a_rotation_a_restart_and_the_server() -> Result<()> {
    in_two_homes([Nat::KeepsPorts; 2], |cluster, _, ends| {
        let ping = pinger(cluster, ends)?;
        becomes_direct(cluster)?;
        cluster.cli(0).run("node rotate-key --all")?;
        becomes_direct(cluster)?;

        cluster.cut(0)?;
        cluster.daemon(1).kill9()?;
        cluster.daemon(1).up()?;
        nothing_to_mend(cluster, 1)?;
        shows(cluster, 1, "status", |status| {
            items(&status["data_plane"]["tunnels"]).map(|to| &to["answers"]).eq([false, true])
        })?;
        println!("two holes, and the loss of the server: {:?}", ping.lost_nothing(1000)?);
        Ok(())
    })
}

#[test]
fn routers_without_a_filter_get_a_hole_also_after_a_new_address() -> Result<()> {
    in_two_homes([Nat::Unfiltered; 2], |cluster, homes, ends| {
        becomes_direct(cluster)?;
        homes[1].renumber()?;
        connects(ends, "a new address")?;

        // The old tunnel has occupied the port in the other router, so only an attempt after a full pause succeeds.
        becomes_direct(cluster)?;
        ends[0].netns.reaches(ends[1].addresses[0], 3)
    })
}

#[test]
fn the_second_relay_takes_over_and_can_refuse() -> Result<()> {
    run_with(Options { hosts: 4, ..Options::default() }, |cluster| {
        let _homes = [Home::new(cluster, &[1], Nat::KeepsPorts)?, Home::new(cluster, &[2], Nat::RandomPorts)?];
        let ends = populate(cluster, "")?;
        cluster.cli(0).run("node label h1 pontoon.relay=off")?;
        goes_through(cluster, "h4")?;
        cluster.cli(0).run("node label h1 pontoon.relay=on")?;

        cluster.cut(3)?;
        connects(&ends, "the other relay")?;
        goes_through(cluster, "h1")?;

        cluster.cli(0).run("node label h1 pontoon.relay=off")?;
        shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["h3 is silent", "no relay connects"]))?;
        ends[0].netns.cannot_reach(ends[1].addresses[0])
    })
}

#[test]
fn a_line_with_pppoe_that_drops_fragments_lowers_the_mtu() -> Result<()> {
    run_with(Options::default(), |cluster| {
        let _homes = [Home::new(cluster, &[1], Nat::RandomPorts)?, Home::new(cluster, &[2], Nat::RandomPorts)?];
        // Such routers clamp the segments of TCP.
        let rules = "ip protocol tcp accept; iifname home1 ip length > 1492 drop; oifname home1 ip length > 1492 drop;";
        let table = format!("table ip lab {{ chain forward {{ type filter hook forward priority 0; {rules} }}; }}");
        cluster.router().run("nft", &[&table])?;

        let [two, three] = populate(cluster, "")?;
        shows(cluster, 0, "network inspect app", |answer| answer["network"]["mtu"] == 1374)?;
        wait_for("a full packet", SOON, || {
            shell(&two.netns, &format!("ping -c 1 -W 1 -M do -s 1346 {}", three.addresses[0]))
        })?;
        shows(cluster, 0, "status", |status| status["warnings"] == json!([]))?;

        // docs/known-issues.md: the MTU does not rise by itself.
        cluster.router().run("nft", &["delete table ip lab"])?;
        cluster.cli(0).run("network set app --mtu 1390")?;
        shows(cluster, 0, "node inspect h2", |answer| answer["node"]["node"]["path_mtus"] == json!({}))
    })
}

#[test]
fn the_tunnel_address_follows_its_name() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.daemon(0).options_mut().args.push("--tunnel-addr=home.test".to_owned());
        let file = with_hosts_file(cluster, 0, "198.51.100.7 home.test\n")?;
        cluster.init()?;

        for address in ["198.51.100.7", "198.51.100.8"] {
            fs::write(&file, format!("{address} home.test\n"))?;
            shows(cluster, 0, "node inspect h1", |answer| answer["node"]["node"]["tunnel"]["public_addr"] == address)?;
        }
        Ok(())
    })
}

#[test]
fn the_recipe_for_a_backend_at_home() -> Result<()> {
    // The engine's root folder has no modprobe.
    ensure!(Command::new("modprobe").arg("br_netfilter").status()?.success());
    run_with(Options { engines: vec![EngineKind::Debian; 3], ..Options::default() }, |cluster| {
        let _homes = [Home::new(cluster, &[1], Nat::RandomPorts)?, Home::new(cluster, &[2], Nat::RandomPorts)?];
        for host in 0..3 {
            cluster.engine(host).docker(&format!("tag {IMAGE} busybox"))?;
        }
        Reader::new(cluster)?.follow(&read("recipes/home.md")?).context("docs/recipes/home.md")
    })
}
