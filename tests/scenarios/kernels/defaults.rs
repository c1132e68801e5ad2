//! A distribution's own defaults, which the machine of the tests may not have.

use std::net::{IpAddr, UdpSocket};
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, anyhow, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::wait_for;

use crate::tunnels::{SOON, VNI, count_vxlan, on_the_lan};

const CONTAINERS: usize = 40;
/// Limit of the IPv4 neighbour table of all namespaces.
const LIMIT: &str = "/proc/sys/net/ipv4/neigh/default/gc_thresh3";

/// Attaches the containers, and returns a socket in each.
fn sockets(cluster: &Cluster) -> Result<Vec<UdpSocket>> {
    let socket = |number| {
        let (container, attached) = cluster.attached(0, &format!("c{number}"), "n")?;
        container.netns.enter(|| Ok(UdpSocket::bind((attached.addresses[0], 7))?))
    };
    let mut sockets = Vec::new();
    // One pass of the daemon serves several attaches.
    for first in (0..CONTAINERS).step_by(8) {
        thread::scope(|scope| {
            let threads: Vec<_> = (first..first + 8).map(|number| scope.spawn(move || socket(number))).collect();
            sockets.extend(threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a panic"))?));
        });
    }
    sockets.into_iter().collect()
}

/// Sends one datagram from each socket to each other socket. Returns the number of datagrams that arrive.
fn all_to_all(sockets: &[UdpSocket], patience: Duration) -> Result<usize> {
    let mut arrived = 0;
    for (number, to) in sockets.iter().enumerate() {
        for (_, from) in sockets.iter().enumerate().filter(|(other, _)| *other != number) {
            // A full table may refuse the datagram.
            let _ = from.send_to(b"hello", to.local_addr()?);
        }
        to.set_read_timeout(Some(patience))?;
        arrived += (1..sockets.len()).take_while(|_| to.recv(&mut [0; 8]).is_ok()).count();
    }
    Ok(arrived)
}

/// Only the first network namespace shows the limits, so the daemon runs there.
#[test]
fn forty_containers_that_talk_to_each_other_lose_nothing() -> Result<()> {
    let is_guest = fs::read_to_string("/proc/cmdline")?.contains(" TESTS=");
    ensure!(is_guest, "this test changes the whole machine: run make test-kernels");
    ensure!(fs::read_to_string(LIMIT)? == "1024\n", "the kernel lacks its default limit");
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.daemon(0).term()?;
        cluster.daemon(0).start_through(&["nsenter", "--net=/proc/1/ns/net"]);
        cluster.daemon(0).up()?;
        cluster.cli(0).run("init --advertise 127.0.0.1")?;
        cluster.cli(0).run("network create n --internal --mtu 1450")?;
        let sockets = sockets(cluster)?;
        // A burst of flooded ARP requests can overflow the kernel's backlog, and ARP asks again after a second.
        let arrived = all_to_all(&sockets, Duration::from_secs(3))?;
        println!("{arrived} of 1560 datagrams arrived");
        ensure!(arrived == 1560);

        // The kernel may make room by removing old entries, which the second round needs again.
        fs::write(LIMIT, "1024")?;
        fs::write(LIMIT.replace("thresh3", "thresh2"), "512")?;
        sockets.iter().for_each(|socket| drop(socket.send_to(b"hello", "10.0.0.250:7")));
        all_to_all(&sockets, Duration::from_millis(200))?;
        let found = cluster.cli(0).command("doctor")?.output()?;
        fs::write(LIMIT, "65536")?;
        ensure!(String::from_utf8(found.stdout)?.contains("neighbour table for ipv4 was full"));
        Ok(())
    })
}

#[test]
fn a_container_of_docker_uses_an_encrypted_network() -> Result<()> {
    // The engine's root folder has no modprobe.
    ensure!(Command::new("modprobe").arg("br_netfilter").status()?.success());
    run_with(Options { hosts: 2, engines: vec![EngineKind::Debian], ..Options::default() }, |cluster| {
        cluster.form()?;
        count_vxlan(cluster)?;
        let engine = cluster.engine(0);
        engine.docker(&format!("network create -d pontoon --ipam-driver pontoon -o encrypted -o vni={VNI} n"))?;
        engine.docker(&format!("run -d --net n --name web {IMAGE}"))?;
        let (db, _) = cluster.attached(1, "db", "n")?;
        wait_for("an answer", SOON, || engine.exec("web", "ping -c 1 -W 2 -s 3000 db"))?;
        let web: IpAddr = engine.exec("web", "hostname -i")?.parse()?;
        db.netns.reaches(web, 1)?;
        let tunnel = &cluster.cli(0).run("node inspect h2")?["tunnels"][0];
        ensure!(tunnel["sent_bytes"].as_u64() > Some(3000) && on_the_lan(cluster, VNI)? == 0, "{tunnel}");
        Ok(())
    })
}
