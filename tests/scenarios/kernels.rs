//! Tests on the kernels of Debian releases. `make test-kernels` boots each kernel in QEMU, and runs all tests of this
//! module in the same boot (`tests/kernels/run.sh`).

mod bridge;
mod defaults;

use std::fs;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Background, Cluster, DaemonOptions, LAN_INTERFACE, Nat, Options, Transfer, run_with};
use pontoon_tests::wait_for;

use crate::doctor::is_well;
use crate::fast_path::{has_forwarded, takes};
use crate::guards::Interfaces;
use crate::services::{every_rule_works, items, mentions, shows};
use crate::tunnels::forgery::forged_frame_arrives;
use crate::tunnels::{OFF, ON, SOON, VNI, count_vxlan, on_the_lan, on_three_hosts, reaches, relay};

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
        cluster.cli(0).run("detach --name c3")?;
        has_forwarded(cluster, 0, 80)?;
        pings.into_iter().try_for_each(|ping| ping.lost_nothing(100).map(drop))?;
        (0..2).try_for_each(|host| is_well(cluster, host).map(drop))
    })
}

#[test]
fn the_fast_card_works_or_gives_its_reason() -> Result<()> {
    crate::fast_path::card::works_or_is_refused()
}

#[test]
fn no_guard_opens_at_a_hundred_flushes() -> Result<()> {
    crate::guards::flush(100, Interfaces::Two, true)
}

#[test]
fn a_flowtable_of_the_host_closes_nothing() -> Result<()> {
    crate::guards::backstop::a_flowtable_closes_nothing()
}

#[test]
fn no_guard_opens_at_two_flushes() -> Result<()> {
    crate::guards::flush(2, Interfaces::Two, true)
}

#[test]
fn no_guard_opens_at_two_flushes_with_one_interface() -> Result<()> {
    crate::guards::flush(2, Interfaces::One, true)
}

#[test]
fn one_interface_leads_out_and_counts_its_bytes() -> Result<()> {
    crate::one_interface::runtimes::with_cni()
}

#[test]
fn services_work_on_an_encrypted_network() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        for host in cluster.hosts() {
            host.netns.run("sysctl", &["-qw", "net.ipv6.conf.all.forwarding=1"])?;
        }
        count_vxlan(cluster)?;
        cluster.form()?;
        every_rule_works(cluster, &format!("--encrypted --vni {VNI}"))?;
        ensure!(on_the_lan(cluster, VNI)? == 0, "the LAN has carried packets in clear");
        Ok(())
    })
}

#[test]
fn a_dropping_rule_is_found_on_an_encrypted_network() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        crate::why::each_rule_is_traced(cluster, "--encrypted")
    })
}

#[test]
fn probes_decide_whether_hosts_with_public_addresses_need_tunnels() -> Result<()> {
    let args = ["--tunnel-addr", LAN_INTERFACE].map(str::to_owned).to_vec();
    run_with(
        Options { hosts: 2, daemon: DaemonOptions { args, ..DaemonOptions::default() }, ..Options::default() },
        |cluster| {
            crate::why::drop_input(&cluster.hosts()[1].netns, "udp dport 4789")?;
            cluster.form()?;
            let is_encrypted = |name| {
                Ok::<_, anyhow::Error>(
                    cluster.cli(0).run(&format!("network create {name}"))?["network"]["encrypted"] == true,
                )
            };
            ensure!(is_encrypted("apart")?);

            cluster.hosts()[1].netns.run("nft", &["delete table inet filter"])?;
            shows(cluster, 0, "node ls", |answer| {
                items(&answer["nodes"]).all(|member| member["node"]["reaches_all"] == true)
            })?;
            ensure!(!is_encrypted("together")?);

            let (one, _) = cluster.attached(0, "c1", "together")?;
            reaches(&one, &cluster.attached(1, "c2", "together")?.1)?;
            shows(cluster, 0, "status", |status| {
                !mentions(&status["warnings"], &["NAT"]) && !mentions(&status["warnings"], &["IPv6"])
            })
        },
    )
}

#[test]
fn encryption_connects_two_homes_through_a_relay() -> Result<()> {
    relay::in_two_homes([Nat::RandomPorts; 2], |cluster, _, ends| relay::hides_full_packets(cluster, ends))
}

#[test]
fn encryption_loses_nothing_and_leaks_nothing() -> Result<()> {
    on_three_hosts("", |cluster, [(one, first), (two, second), (three, third)]| {
        let cli = cluster.cli(0);
        cli.run(&format!("network create safe --internal --encrypted --vni {}", VNI + 1))?;
        cluster.attach(one, "safe", "")?;
        let safe = cluster.attach(two, "safe", "")?;
        reaches(one, &safe)?;
        ensure!(forged_frame_arrives(cluster, one, first)?, "the forged frame is malformed");

        let ping = cluster.pinger(one, second)?;
        let mut transfer = Transfer::start(&two.netns, &three.netns, third.addresses[0])?;
        for (command, in_clear) in [(ON, false), (OFF, true), (ON, false), ("node rotate-key --all", false)] {
            cli.run(command)?;
            let before = on_the_lan(cluster, VNI)?;
            transfer.advances()?;
            ensure!((on_the_lan(cluster, VNI)? > before) == in_clear, "after {command}");
        }
        println!("three switches and a rotation: {:?}", ping.lost_nothing(100)?);
        drop(transfer);
        let status = cluster.status(0)?;
        ensure!(status["data_plane"]["last_drift"] == "" && status["data_plane"]["clear_packets"] == 0, "{status}");
        takes(cluster, true, one, second.addresses[0])?;

        let before = on_the_lan(cluster, VNI)?;
        cluster.daemon(1).pause()?;
        cluster.overlay(1).ip("link del pontoon_wg1")?;
        two.netns.cannot_reach(first.addresses[0])?;
        cluster.daemon(1).resume()?;
        reaches(two, first)?;
        ensure!([on_the_lan(cluster, VNI)?, on_the_lan(cluster, VNI + 1)?] == [before, 0]);

        ensure!(!forged_frame_arrives(cluster, one, first)?);
        let tunnel = &cli.run("node inspect h2")?["tunnels"][0];
        ensure!(tunnel["clear_packets"] == 1 && tunnel["handshake_ms"] != 0 && tunnel["sent_bytes"] != 0, "{tunnel}");
        threaded_napi_is_switched_off(cluster)?;
        removal_ends_the_tunnel(cluster)
    })
}

/// Version 0.2.0 has switched the mode on, and the devices survive an upgrade. Linux 5.10 lacks the mode.
fn threaded_napi_is_switched_off(cluster: &mut Cluster) -> Result<()> {
    let overlay = cluster.overlay(0).clone();
    let with_file = |command: &str| {
        let script =
            format!("mount -t sysfs sysfs /sys; cd /sys/class/net/pontoon_wg1; [ ! -e threaded ] || {command}");
        overlay.run("unshare", &["-m", "sh", "-ec", &script])
    };
    with_file("grep -x 0 threaded")?;
    cluster.daemon(0).term()?;
    with_file("echo 1 >threaded")?;
    cluster.daemon(0).up()?;
    wait_for("the end of threaded NAPI", SOON, || with_file("grep -x 0 threaded"))?;
    cluster.wait_all_ready()
}

/// Removes the third node, which keeps its key and its device. Measures the time from the log entry to the last answer.
fn removal_ends_the_tunnel(cluster: &mut Cluster) -> Result<()> {
    cluster.daemon(2).term()?;
    let (output, to) = (cluster.file("answers"), "100.64.0.1");
    let script = format!("exec ping -nD -i 0.02 {to} >{}", output.display());
    let _ping = Background::start(cluster.overlay(2), "sh", &["-c", &script])?;
    let last_answer = || -> Result<f64> {
        let answers = fs::read_to_string(&output)?;
        Ok(answers.rsplit(['[', ']']).nth(1).context("no answer")?.parse()?)
    };
    wait_for("an answer", SOON, last_answer)?;
    cluster.cli(0).run("node rm h3 --force")?;
    wait_for("the end of the tunnel", SOON, || cluster.overlay(2).cannot_reach(to.parse()?))?;
    let audit = cluster.cli(0).run("audit")?;
    let times = audit["audit"].as_array().into_iter().flatten().filter_map(|entry| entry["time_ms"].as_u64());
    let took = last_answer()? - times.max().context("no audit log")? as f64 / 1000.0;
    println!("last answer to a removed node: {took:.2} s after the log entry");
    ensure!(took < 1.0);
    Ok(())
}
