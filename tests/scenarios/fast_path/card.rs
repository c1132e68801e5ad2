//! The fast card: its traffic, its obstacles, and the packets that it must leave to the host's stack.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, sendto, socket};
use pontoon_tests::lab::{Attached, Cluster, Container, DaemonOptions, LAN_INTERFACE, Options, ROUTER, run_with};
use pontoon_tests::wait_for;

use super::SOON;
use crate::doctor::finds;
use crate::tunnels::{VNI, count_vxlan, on_the_lan};

/// Number of round trips that test a path.
const TRIPS: u64 = 10;
/// Time after which a datagram counts as lost.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A container on each host, with connected sockets over IPv4.
struct Pair {
    containers: [Container; 2],
    attached: [Attached; 2],
    sockets: [UdpSocket; 2],
}

/// Runs a scenario on two hosts with the option.
fn with_cards(scenario: impl FnOnce(&mut Cluster, &Pair) -> Result<()>) -> Result<()> {
    let daemon = DaemonOptions { args: vec![format!("--fast-card={LAN_INTERFACE}")], ..DaemonOptions::default() };
    run_with(Options { hosts: 2, daemon, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run(&format!("network create n --ipv6 --internal --vni {VNI}"))?;
        let (one, first) = cluster.attached(0, "c1", "n")?;
        let (two, second) = cluster.attached(1, "c2", "n")?;
        wait_for("the overlay", SOON, || one.netns.reaches(second.addresses[0], 1))?;

        let containers = [one, two];
        let attached = [first, second];
        let sockets = connect(&containers, &attached, 0)?;
        scenario(cluster, &Pair { containers, attached, sockets })
    })
}

/// Connects the addresses at one position.
fn connect(containers: &[Container; 2], attached: &[Attached; 2], family: usize) -> Result<[UdpSocket; 2]> {
    let bind = |end: usize| containers[end].netns.enter(|| Ok(UdpSocket::bind((attached[end].addresses[family], 0))?));
    let sockets = [bind(0)?, bind(1)?];
    for end in [0, 1] {
        sockets[end].connect(sockets[1 - end].local_addr()?)?;
        sockets[end].set_read_timeout(Some(TIMEOUT))?;
    }
    Ok(sockets)
}

/// Sends a datagram that fills an IPv6 packet, in each direction.
fn round_trip(sockets: &[UdpSocket; 2]) -> Result<()> {
    let mut datagram = [7; 1402];
    for end in [0, 1] {
        sockets[end].send(&datagram)?;
        ensure!(sockets[1 - end].recv(&mut datagram).context("a datagram is lost")? == datagram.len());
    }
    Ok(())
}

/// Waits until the first host's card carries all datagrams or none: the sent ones, and the received ones.
fn carries(cluster: &Cluster, sockets: &[UdpSocket; 2], expected: [bool; 2]) -> Result<()> {
    wait_for(&format!("the card to carry {expected:?}"), SOON, || {
        let before = cluster.card_packets(0)?;
        (0..TRIPS).try_for_each(|_| round_trip(sockets))?;
        let after = cluster.card_packets(0)?;
        ensure!(after == [0, 1].map(|way| before[way] + TRIPS * u64::from(expected[way])), "{before:?}, {after:?}");
        Ok(())
    })
}

/// Sends 4 MiB of TCP to each address of the second container.
fn transfers(pair: &Pair) -> Result<()> {
    const BYTES: u64 = 4 << 20;

    for &address in &pair.attached[1].addresses {
        let listener = pair.containers[1].netns.enter(|| Ok(TcpListener::bind((address, 0))?))?;
        let server = listener.local_addr()?;
        let mut sender = pair.containers[0].netns.enter(|| Ok(TcpStream::connect_timeout(&server, SOON)?))?;
        let (mut receiver, _) = listener.accept()?;
        receiver.set_read_timeout(Some(TIMEOUT))?;

        thread::spawn(move || io::copy(&mut io::repeat(7).take(BYTES), &mut sender));
        ensure!(io::copy(&mut receiver, &mut io::sink())? == BYTES);
    }
    Ok(())
}

fn sh(cluster: &Cluster, host: usize, script: &str) -> Result<String> {
    let peer = cluster.hosts()[1 - host].address;
    cluster.hosts()[host].netns.run("sh", &["-ec", &format!("card={LAN_INTERFACE} peer={peer}; {script}")])
}

/// Tests both families: first with whole segments, and then with cards that cut, check and merge in software.
fn carries_all_kinds(cluster: &Cluster, pair: &Pair) -> Result<()> {
    let over_ipv6 = connect(&pair.containers, &pair.attached, 1)?;

    for has_offloads in [true, false] {
        if !has_offloads {
            (0..2).try_for_each(|host| sh(cluster, host, "ethtool -K $card tx off rx off gro on").map(drop))?;
            let script = "for port in $(ip -br link show type veth | cut -d@ -f1); do ethtool -K $port tx off; done";
            cluster.lan().run("sh", &["-ec", script])?;
        }
        carries(cluster, &pair.sockets, [true; 2])?;
        carries(cluster, &over_ipv6, [true; 2])?;
        transfers(pair)?;
    }
    Ok(())
}

fn is_clean(cluster: &Cluster, host: usize) -> Result<()> {
    wait_for("a host without remains", SOON, || {
        let found = sh(cluster, host, "ip link; tc qdisc show dev $card")?;
        ensure!(!found.contains("lift") && !found.contains("clsact"), "{found}");
        Ok(())
    })
}

#[test]
fn it_carries_packets_needs_nothing_of_a_peer_and_leaves_nothing() -> Result<()> {
    with_cards(|cluster, pair| {
        carries_all_kinds(cluster, pair)?;
        finds(cluster, 0, "speed", "ok", LAN_INTERFACE, &["is in use for h2", "firewall does not see"])?;

        cluster.daemon(1).kill9()?;
        cluster.daemon(1).options_mut().args.clear();
        cluster.daemon(1).up()?;
        is_clean(cluster, 1)?;
        // The peer's packets now have checksums.
        carries(cluster, &pair.sockets, [true, false])?;
        transfers(pair)?;

        cluster.wait_all_ready()?;
        cluster.cli(0).run("leave --force")?;
        is_clean(cluster, 0)
    })
}

#[test]
fn its_packets_have_the_default_ttl_of_the_host() -> Result<()> {
    with_cards(|cluster, pair| {
        let from = cluster.hosts()[0].address;
        let rule = format!("ip saddr {from} udp dport 4789 ip ttl != 128 drop");
        sh(cluster, 0, "sysctl -w net.ipv4.ip_default_ttl=128")?;
        let chain = format!("chain ttl {{ type filter hook prerouting priority 0; {rule}; }}");
        cluster.lan().run("nft", &[&format!("table bridge lab {{ {chain}; }}")])?;

        carries(cluster, &pair.sockets, [true; 2])
    })
}

#[test]
fn kills_and_switches_lose_nothing_before_release() -> Result<()> {
    with_cards(|cluster, pair| {
        let busy = connect(&pair.containers, &pair.attached, 0)?;

        thread::scope(|scope| {
            let faults = scope.spawn(|| {
                for _ in 0..10 {
                    let before = cluster.card_packets(0)?;
                    wait_for("traffic on the card", SOON, || {
                        let now = cluster.card_packets(0)?;
                        ensure!(now[0] > before[0] + 500 && now[1] > before[1] + 500, "{now:?}");
                        Ok(())
                    })?;
                    cluster.daemon(0).kill9()?;
                    carries(cluster, &pair.sockets, [false; 2])?;
                    cluster.daemon(0).up()?;
                }

                cluster.wait_all_ready()?;
                cluster.cli(0).run("cluster set fast-path=off")?;
                carries(cluster, &pair.sockets, [false; 2])
            });

            let mut datagrams = 0;
            while !faults.is_finished() {
                round_trip(&busy)?;
                datagrams += 2;
            }
            println!("all {datagrams} datagrams have arrived");
            faults.join().map_err(|_| anyhow!("the thread has panicked"))?
        })
    })
}

/// A change of the first host, the command that undoes the change, and the level and the words of its finding.
const OBSTACLES: [[&str; 4]; 10] = [
    ["ip route add $peer dev $card mtu 1400", "ip route del $peer", "ok", "for h2: the route has only MTU 1400"],
    ["ip route add $peer dev $card table 7; ip rule add table 7", "ip rule del table 7", "ok", "a routing rule"],
    [
        "ip route add $peer dev $card table 9; ip rule add fwmark 9 table 9",
        "ip rule del table 9",
        "ok",
        "a routing rule",
    ],
    ["ip rule add tos 0x10 table 8", "ip rule del table 8", "warning", "a routing rule"],
    ["ip rule add dport 4789 table 8", "ip rule del table 8", "warning", "a routing rule"],
    ["ip route add $peer nexthop dev $card nexthop via $peer", "ip route del $peer", "ok", "several next hops"],
    ["ip route add $peer dev $card hoplimit 9", "ip route del $peer", "ok", "a hop limit"],
    ["ip xfrm policy add dst $peer dir out", "ip xfrm policy flush", "warning", "IPsec"],
    [
        "tc qdisc add dev $card clsact; tc filter add dev $card ingress bpf bytecode '1,6 0 0 0'",
        "tc filter show dev $card ingress | grep bytecode; tc filter del dev $card ingress",
        "warning",
        "a tc filter",
    ],
    ["ip link set $card name other", "ip link set other name $card", "warning", "no such interface"],
];

#[test]
fn each_obstacle_leads_to_the_stack_before_release() -> Result<()> {
    with_cards(|cluster, pair| {
        for [change, undo, level, words] in OBSTACLES {
            carries(cluster, &pair.sockets, [true; 2])?;
            sh(cluster, 0, change)?;
            carries(cluster, &pair.sockets, [false; 2]).context(change)?;
            transfers(pair).context(change)?;

            let output = cluster.cli(0).command("doctor")?.output()?;
            let answer: serde_json::Value = serde_json::from_slice(&output.stdout)?;
            let is_it = |one: &serde_json::Value| one["level"] == level && one["evidence"].to_string().contains(words);
            ensure!(crate::services::items(&answer["findings"]).any(is_it), "{change}: {answer}");
            sh(cluster, 0, undo)?;
            // The stack has told the container of a narrow route, and the container would go on to fragment.
            pair.containers[0].netns.ip("route flush cache")?;
        }

        let lift = "$(ip -br link | grep -o '^[^ ]*-lift')";
        for (host, change) in [
            (0, format!("ip link del {lift}")),
            (0, format!("ip link set {lift} down")),
            // Tailscale has this rule, which leads to the same route.
            (0, "ip rule add fwmark 0x80000/0xff0000 table main".to_owned()),
            (0, "ip neigh flush dev $card".to_owned()),
            (1, "sysctl -w net.ipv4.conf.all.arp_notify=1; ip link set $card address 02:00:00:00:00:09".to_owned()),
        ] {
            sh(cluster, host, &change)?;
            carries(cluster, &pair.sockets, [true; 2]).context(change)?;
        }

        // A gateway that does not exist shows that the packets follow the route.
        sh(cluster, 0, "ip route add $peer via 192.168.140.99")?;
        wait_for("the new route", SOON, || round_trip(&pair.sockets).err().context("the datagrams still arrive"))?;
        Ok(())
    })
}

#[test]
fn doctor_names_the_offloads_that_it_needs_before_release() -> Result<()> {
    with_cards(|cluster, pair| {
        carries(cluster, &pair.sockets, [true; 2])?;
        sh(cluster, 0, "ethtool -K $card tx-udp_tnl-csum-segmentation off")?;
        crate::doctor::is_well(cluster, 0)?;

        for offload in ["tx-udp_tnl-segmentation", "tx-tcp-segmentation"] {
            sh(cluster, 0, &format!("ethtool -K $card {offload} off"))?;
            finds(cluster, 0, "speed", "ok", LAN_INTERFACE, &[&format!("has {offload} off")])?;
        }
        Ok(())
    })
}

/// Returns an IPv4 packet with a datagram that has no checksum.
fn datagram([from, to]: [Ipv4Addr; 2], port: u16, payload: &[u8]) -> Vec<u8> {
    let length = |headers: u16| (payload.len() as u16 + headers).to_be_bytes();
    let mut ip = [&[0x45, 0][..], &length(28), &[0, 1, 0, 0, 64, 17, 0, 0], &from.octets(), &to.octets()].concat();
    let sum: u32 = ip.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    ip[10..12].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());

    [&ip[..], &[0, 9], &port.to_be_bytes(), &length(8), &[0, 0], payload].concat()
}

#[test]
fn it_takes_no_packet_that_the_stack_would_drop_before_release() -> Result<()> {
    with_cards(|cluster, Pair { containers, attached, sockets }| {
        cluster.cli(0).run(&format!("network create other --internal --vni {}", VNI + 1))?;
        cluster.attached(0, "c3", "other")?;
        sh(cluster, 0, "ethtool -K $card rx off")?;
        carries(cluster, sockets, [true; 2])?;

        let [IpAddr::V4(to), IpAddr::V4(from)] = [0, 1].map(|end| attached[end].addresses[0]) else { unreachable!() };
        let [host, peer] = [0, 1].map(|end| cluster.hosts()[end].address);
        let macs = hex::decode(format!("{}{}", attached[0].mac, attached[1].mac).replace(':', ""))?;
        let inner = datagram([from, to], 9, b"x");
        let frame = [&[8, 0, 0, 0][..], &(VNI << 8).to_be_bytes(), &macs, &[8, 0], &inner].concat();
        let sound = datagram([peer, host], 4789, &frame);

        let receiver = containers[0].netns.enter(|| Ok(UdpSocket::bind((to, 9))?))?;
        receiver.set_read_timeout(Some(Duration::from_millis(300)))?;
        let open = || Ok(socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw)?);
        let raw = cluster.router().enter(open)?;
        // Returns whether a packet arrives, and whether the card has taken it.
        let send = |packet: &[u8]| -> Result<[bool; 2]> {
            let before = cluster.card_packets(0)?[1];
            sendto(raw.as_raw_fd(), packet, &SockaddrIn::from(SocketAddrV4::new(host, 0)), MsgFlags::empty())?;
            Ok([receiver.recv(&mut [0]).is_ok(), cluster.card_packets(0)?[1] > before])
        };

        let flaws: [(&str, usize, &[u8]); 11] = [
            ("congestion without ECN inside", 1, &[3]),
            ("a first fragment", 6, &[0x20]),
            ("a stranger", 12, &ROUTER.octets()),
            ("another host's address", 19, &[98]),
            ("another port", 23, &[0]),
            ("a wrong length", 25, &[200]),
            ("a wrong checksum", 26, &[1, 1]),
            ("no flag for the VNI", 28, &[0]),
            ("another network", 32, &((VNI + 1) << 8).to_be_bytes()),
            ("a reserved bit", 35, &[1]),
            ("a DHCP reply", 73, &[68]),
        ];
        for (flaw, offset, bytes) in flaws {
            ensure!(send(&sound)? == [true; 2], "the sound packet before {flaw}");
            let mut packet = sound.clone();
            packet[offset..][..bytes.len()].copy_from_slice(bytes);
            ensure!(send(&packet)? == [false; 2], "{flaw}");
        }

        cluster.cli(1).run("leave --force")?;
        wait_for("the refusal of a former member", SOON, || {
            ensure!(send(&sound)? == [false; 2]);
            Ok(())
        })
    })
}

/// Runs scenarios again, with the option in the environment of their daemons.
fn repeat_with_card(card: &str, scenarios: &[&str]) -> Result<()> {
    for scenario in scenarios {
        let mut command = Command::new(env::current_exe()?);
        let output = command.args([scenario, "--nocapture"]).env("PONTOON_FAST_CARD", card).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));

        let counts = text.lines().filter_map(|line| line.split_once("packets on a fast card: ")?.1.parse::<u64>().ok());
        let packets: u64 = counts.sum();
        println!("{scenario}: {packets} packets");
        ensure!(packets > 0, "{scenario} has not used the card: {text}");
    }
    Ok(())
}

#[test]
fn policies_hold_against_forged_frames_before_release() -> Result<()> {
    repeat_with_card(LAN_INTERFACE, &["policy::evasion::", "policy::grants::", "policy::model::"])
}

#[test]
fn narrow_paths_work_before_release() -> Result<()> {
    repeat_with_card("wan", &["path_mtu::"])
}

#[test]
fn why_finds_faults_before_release() -> Result<()> {
    repeat_with_card(
        LAN_INTERFACE,
        &["why::each_fault_of_the_containers", "why::faults::the_ways", "why::seeded::four"],
    )
}

#[test]
fn published_ports_work_before_release() -> Result<()> {
    repeat_with_card(LAN_INTERFACE, &["services::published::"])
}

/// A kernel without TCX gives the reason. Another kernel carries packets, but none of an encrypted network.
pub(crate) fn works_or_is_refused() -> Result<()> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let version: Vec<u32> = release.split('.').take(2).map(str::parse).collect::<Result<_, _>>()?;

    with_cards(|cluster, pair| {
        if version < vec![6, 6] {
            finds(cluster, 0, "speed", "warning", LAN_INTERFACE, &["Linux 6.6"])?;
            super::takes(cluster, true, &pair.containers[0], pair.attached[1].addresses[0])?;
            transfers(pair)?;
            return is_clean(cluster, 0);
        }
        carries_all_kinds(cluster, pair)?;

        count_vxlan(cluster)?;
        for (command, in_clear) in [(crate::tunnels::ON, false), (crate::tunnels::OFF, true)] {
            cluster.cli(0).run(command)?;
            let before = [on_the_lan(cluster, VNI)?, cluster.card_packets(0)?[0]];
            transfers(pair)?;
            let after = [on_the_lan(cluster, VNI)?, cluster.card_packets(0)?[0]];
            ensure!([after[0] > before[0], after[1] > before[1]] == [in_clear; 2], "{command}: {before:?}, {after:?}");
        }
        Ok(())
    })
}
