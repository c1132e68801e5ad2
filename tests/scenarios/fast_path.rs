//! The fast path: its switches, the death of its daemon, and changes by other programs.

pub(crate) mod card;

use std::io::{self, Read};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Container, LAN_INTERFACE, Options, Transfer, run, run_with};
use pontoon_tests::wait_for;

use crate::doctor::finds;
use crate::drift::REPAIR;

const SOON: Duration = Duration::from_secs(20);

/// Number of pings that test a path.
const PINGS: u32 = 10;

/// Returns the number of frames that the bridges of a host have sent to containers. The fast path bypasses the counters.
fn bridged(cluster: &Cluster, host: usize) -> Result<u64> {
    let links = cluster.overlay(host).run("ip", &["-j", "-s", "link", "show", "type", "veth"])?;
    let links: Vec<serde_json::Value> = serde_json::from_str(&links)?;
    links.iter().map(|link| link["stats64"]["tx"]["packets"].as_u64().context("no counter")).sum()
}

/// Waits until the replies to a container's pings take the fast path (`fast`) or the bridge.
pub(crate) fn takes(cluster: &Cluster, fast: bool, from: &Container, to: IpAddr) -> Result<()> {
    wait_for(if fast { "the fast path" } else { "the bridge" }, SOON, || {
        let before = bridged(cluster, from.host)?;
        from.netns.reaches(to, PINGS)?;
        let frames = bridged(cluster, from.host)? - before;
        ensure!(if fast { frames == 0 } else { frames >= PINGS.into() }, "the bridge has carried {frames} frames");
        Ok(())
    })
}

/// Waits until a host reports at least this number of frames on the fast path.
pub(crate) fn has_forwarded(cluster: &Cluster, host: usize, least: u64) -> Result<()> {
    // The daemon reads the counter after a change of the host's routing, and otherwise only every 30 s.
    for verb in ["add", "del"] {
        cluster.hosts()[host].netns.ip(&format!("rule {verb} priority 40000 table main"))?;
    }

    wait_for("frames on the fast path", REPAIR, || {
        let frames = &cluster.status(host)?["data_plane"]["fast_frames"];
        ensure!(frames.as_u64() >= Some(least), "h{} has forwarded {frames} frames", host + 1);
        Ok(())
    })
}

/// Runs a scenario on two hosts. The scenario gets a container on the first host, and the address of a container on the
/// second host.
fn with_pair(scenario: impl FnOnce(&mut Cluster, &Container, IpAddr) -> Result<()>) -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        let ((one, _), (_, second)) = (cluster.attached(0, "c1", "n")?, cluster.attached(1, "c2", "n")?);
        takes(cluster, true, &one, second.addresses[0])?;
        scenario(cluster, &one, second.addresses[0])
    })
}

#[test]
fn switches_and_kills_lose_nothing() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create n")?;
        let ((one, _), (two, far)) = (cluster.attached(0, "c1", "n")?, cluster.attached(1, "c2", "n")?);
        let (_, near) = cluster.attached(0, "c3", "n")?;
        let (pings, address) = ([cluster.pinger(&one, &far)?, cluster.pinger(&one, &near)?], far.addresses[0]);
        let mut transfer = Transfer::start(&one.netns, &two.netns, address)?;
        for (setting, fast) in [("off", false), ("on", true)].repeat(20) {
            cluster.cli(2).run(&format!("cluster set fast-path={setting}"))?;
            takes(cluster, fast, &one, address)?;
            transfer.advances()?;
        }
        has_forwarded(cluster, 0, 201)?;
        let plane = &cluster.status(0)?["data_plane"];
        ensure!(plane["last_drift"] == "", "{plane}");
        for round in 0..10 {
            cluster.daemon(0).kill9()?;
            takes(cluster, false, &one, address)?;
            transfer.advances()?;
            cluster.daemon(0).up()?;
            // Every other daemon dies during its first pass, or shortly before.
            if round % 2 == 1 {
                takes(cluster, true, &one, address)?;
            }
        }
        transfer.advances()?;
        pings.into_iter().try_for_each(|ping| ping.lost_nothing(500).map(drop))
    })
}

#[test]
fn removed_filters_return_and_foreign_filters_stay() -> Result<()> {
    with_pair(|cluster, one, address| {
        let tc = |line: &str| cluster.overlay(0).run("tc", &line.split(' ').collect::<Vec<_>>());
        for (repairs, damage) in (1..).zip(["filter del dev vx65536 ingress", "qdisc del dev vx65536 clsact"]) {
            tc(damage)?;
            wait_for("the repair", SOON, || {
                let plane = &cluster.status(0)?["data_plane"];
                ensure!(plane["drift"]["fast-path"] == repairs, "{plane}");
                Ok(())
            })?;
            takes(cluster, true, one, address)?;
        }
        // A classic BPF filter that matches no frame.
        cluster
            .overlay(0)
            .run("tc", &["filter", "add", "dev", "vx65536", "ingress", "bpf", "bytecode", "1,6 0 0 0"])?;
        for (setting, fast) in [("off", false), ("on", true)] {
            cluster.cli(0).run(&format!("cluster set fast-path={setting}"))?;
            takes(cluster, fast, one, address)?;
            // The frames can change their path before the last step of the pass.
            let filters = wait_for("the filter to follow the setting", SOON, || {
                let filters = tc("filter show dev vx65536 ingress")?;
                ensure!(filters.contains("pontoon") == fast, "{filters}");
                Ok(filters)
            })?;
            ensure!(filters.contains("bytecode"), "{filters}");
        }
        Ok(())
    })
}

#[test]
fn a_host_on_the_bridge_gives_the_reason() -> Result<()> {
    with_pair(|cluster, one, address| {
        let reports = |cluster: &Cluster, level: &str, reason: &str| {
            finds(cluster, 0, "speed", level, "n", &["takes the bridge", reason])?;
            let path = &cluster.cli(0).run("network inspect n")?["data_path"];
            ensure!(path["fast"] == false && path["reason"].to_string().contains(reason), "{path}");
            ensure!(cluster.status(0)?["data_plane"]["data_paths"][0] == *path);
            takes(cluster, false, one, address)
        };
        finds(cluster, 0, "speed", "ok", "n", &["takes the fast path"])?;
        cluster.daemon(0).term()?;
        cluster.daemon(0).options_mut().args = vec!["--fast-path=off".to_owned()];
        cluster.daemon(0).up()?;
        reports(cluster, "ok", "--fast-path off")?;
        finds(cluster, 1, "speed", "ok", "n", &["takes the fast path"])?;
        cluster.cli(0).run("cluster set fast-path=off")?;
        reports(cluster, "ok", "fast-path=off")
    })
}

#[test]
fn containers_work_on_a_kernel_that_refuses_bpf() -> Result<()> {
    with_pair(|cluster, _, address| {
        cluster.daemon(0).term()?;
        let refusing = "strace -D -f --seccomp-bpf -o /dev/null -e trace=bpf -e inject=bpf:error=EPERM";
        cluster.daemon(0).start_through(&refusing.split(' ').collect::<Vec<_>>());
        cluster.daemon(0).up()?;
        cluster.leader()?;
        let (three, _) = cluster.attached(0, "c3", "n")?;
        takes(cluster, false, &three, address)?;
        let plane = &cluster.status(0)?["data_plane"];
        ensure!(plane["data_paths"][0]["reason"].to_string().contains("not permitted"), "{plane}");
        ensure!(plane["failures"] == serde_json::json!([]), "{plane}");
        Ok(())
    })
}

#[test]
fn a_mac_moves_between_ports_and_hosts() -> Result<()> {
    with_pair(|cluster, one, _| {
        for (number, host) in [0, 0, 1, 0].into_iter().enumerate() {
            let container = cluster.container(host, &format!("m{number}"))?;
            let attached = cluster.attach(&container, "n", "--mac 02:00:00:00:00:07")?;
            takes(cluster, true, one, attached.addresses[0])?;
            cluster.cli(host).run(&format!("detach --name m{number}"))?;
        }
        let plane = &cluster.status(0)?["data_plane"];
        ensure!(plane["last_drift"] == "", "{plane}");
        Ok(())
    })
}

#[test]
fn doctor_names_a_missing_offload_and_changes_nothing() -> Result<()> {
    with_pair(|cluster, _, _| {
        let (host, offload) = (&cluster.hosts()[0].netns, "tx-udp_tnl-csum-segmentation");
        host.run("ethtool", &["-K", LAN_INTERFACE, offload, "off"])?;
        let command = format!("ethtool -K {LAN_INTERFACE} {offload} on");
        finds(cluster, 0, "speed", "ok", LAN_INTERFACE, &["3.8 times", &command])?;
        ensure!(host.run("ethtool", &["-k", LAN_INTERFACE])?.contains(&format!("{offload}: off")));
        host.run("sh", &["-c", &command])?;
        finds(cluster, 0, "speed", "ok", LAN_INTERFACE, &["offloads on", offload, "rx-checksum"])
    })
}

#[test]
fn doctor_offers_vxlan_without_checksums_before_release() -> Result<()> {
    with_pair(|cluster, one, address| {
        cluster.hosts()[0].netns.run("ethtool", &["-K", LAN_INTERFACE, "tx-udp_tnl-csum-segmentation", "off"])?;
        finds(cluster, 0, "speed", "warning", LAN_INTERFACE, &["only without UDP checksums"])?;

        for (file, dropped) in [("vxlan_checksums = \"off\"", "udp checksum != 0"), ("", "udp checksum 0")] {
            let peer = cluster.hosts()[1].netns.clone();
            crate::why::drop_input(&peer, &format!("udp dport 4789 {dropped}"))?;
            one.netns.cannot_reach(address)?;

            cluster.daemon(0).term()?;
            std::fs::write(cluster.daemon(0).config(), file)?;
            cluster.daemon(0).up()?;
            takes(cluster, true, one, address)?;
            peer.run("nft", &["delete table inet filter"])?;
            if !file.is_empty() {
                crate::doctor::is_well(cluster, 0)?;
            }
        }
        Ok(())
    })
}

/// Without GRO on the VXLAN device, the kernel drops large segments at the container's port.
#[test]
fn large_tcp_segments_cross_the_bridge() -> Result<()> {
    const BYTES: u64 = 64 << 20;
    with_pair(|cluster, one, _| {
        cluster.cli(0).run("cluster set fast-path=off")?;
        let (two, attached) = cluster.attached(1, "c3", "n")?;
        takes(cluster, false, one, attached.addresses[0])?;
        let listener = two.netns.enter(|| Ok(TcpListener::bind((attached.addresses[0], 0))?))?;
        let mut sender = one.netns.enter(|| Ok(TcpStream::connect(listener.local_addr()?)?))?;
        let (mut receiver, _) = listener.accept()?;
        let (end, arrival) = mpsc::channel();
        thread::spawn(move || io::copy(&mut io::repeat(0).take(BYTES), &mut sender));
        thread::spawn(move || end.send(io::copy(&mut receiver, &mut io::sink())));
        ensure!(arrival.recv_timeout(SOON).context("the transfer crawls")?? == BYTES);
        Ok(())
    })
}

#[test]
fn read_only_sysctls_do_not_fail_the_namespace() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.daemon(0).term()?;
        let script = r#"mount --bind -o ro /proc/sys /proc/sys && exec "$@""#;
        cluster.daemon(0).start_through(&["unshare", "--mount", "sh", "-c", script, "sh"]);
        cluster.daemon(0).up()?;
        cluster.form()?;
        let failures = &cluster.status(0)?["data_plane"]["failures"];
        ensure!(failures[0].is_null(), "{failures}");
        Ok(())
    })
}
