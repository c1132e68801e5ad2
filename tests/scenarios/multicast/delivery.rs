//! Frames that the hosts flood, frames that the hosts do not flood, and the rate limits.

use std::iter;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::socket::{setsockopt, sockopt};
use pontoon_tests::lab::{Cluster, run_with};
use pontoon_tests::wait_for;

use super::flood::{ALL_HOSTS, BATCH, flood, scan};
use super::groups::{BUFFER, Member, arrive_once, hear_each_other};
use super::peer::{PORT, Peer};
use super::{LIMITED, SOON, counts, form};
use crate::metrics::{LISTEN, scrape, serving};
use crate::restart::nothing_to_mend;
use crate::tunnels::{VNI, count_vxlan, on_the_lan};

/// Limits of a container, from docs/limits.md.
const FRAMES_PER_SECOND: f64 = 1000.0;
const BURST: f64 = 200.0;
const BYTES_PER_SECOND: f64 = 2e6;
/// Duration of a flood.
const FLOOD: Duration = Duration::from_secs(1);
/// Size of the datagrams of a flood, in bytes.
const SEGMENT: usize = 1000;
/// MAC of the forwarding entries for floods.
const FLOOD_MAC: &str = "00:00:00:00:00:00";

#[test]
fn each_datagram_arrives_once_within_the_limits() -> Result<()> {
    run_with(serving(3, LISTEN), |cluster| {
        count_vxlan(cluster)?;
        form(cluster)?;
        let attach = |host, name| Peer::attach(cluster, host, name, "n", "");
        let (a, b, c, d) = (attach(0, "a")?, attach(0, "b")?, attach(1, "c")?, attach(2, "d")?);
        let members = [&Member::of(&a)?, &Member::of(&b)?, &Member::of(&c)?, &Member::of(&d)?];
        hear_each_other(&members, &[])?;
        a_plain_network_floods_nothing(cluster, &members)?;
        unknown_unicast_is_not_flooded(cluster, &a)?;

        let entry = flood_entries(cluster)?.pop().context("no flood entry")?;
        cluster.overlay(0).run("sh", &["-c", &format!("bridge fdb del {entry}")])?;
        hear_each_other(&members, &[])?;

        frames_are_limited(cluster, &a, &c, &members[1..])?;
        bytes_are_limited(&b, &c)?;
        an_arp_scan_is_limited(cluster, &d, &members)?;
        adverts_have_their_own_limit(&c, &a)?;

        cluster.daemon(0).kill9()?;
        hear_each_other(&members, &[])?;
        cluster.daemon(0).up()?;
        nothing_to_mend(cluster, 0)?;
        cluster.cli(2).run("detach --name d")?;
        wait_for("the end of the copies for h3", SOON, || {
            let entries = flood_entries(cluster)?;
            ensure!(entries.len() == 1, "{entries:?}");
            Ok(())
        })?;
        hear_each_other(&members[..3], &[])
    })
}

/// Returns the flood entries of the first host, as "MAC dev DEVICE dst VTEP".
fn flood_entries(cluster: &Cluster) -> Result<Vec<String>> {
    let entries = cluster.overlay(0).run("bridge", &["fdb", "show"])?;
    let entries = entries.lines().filter(|entry| entry.starts_with(FLOOD_MAC));
    Ok(entries.map(|entry| entry.split(' ').take(5).collect::<Vec<_>>().join(" ")).collect())
}

fn a_plain_network_floods_nothing(cluster: &Cluster, members: &[&Member]) -> Result<()> {
    cluster.cli(0).run(&format!("network create plain --ipv6 --vni {}", VNI + 1))?;
    let (near, far) = (Peer::attach(cluster, 0, "near", "plain", "")?, Peer::attach(cluster, 1, "far", "plain", "")?);
    wait_for("unicast", SOON, || near.netns.reaches(far.addresses[0], 1))?;
    let before = on_the_lan(cluster, VNI + 1)?;
    let (near, far) = (Member::join(&near.netns, near.ipv4, true)?, Member::join(&far.netns, far.ipv4, true)?);
    hear_each_other(&[&near], &[members, &[&far]].concat())?;
    ensure!(before > 0 && on_the_lan(cluster, VNI + 1)? == before, "the LAN has carried multicast");
    hear_each_other(members, &[&near, &far])
}

fn unknown_unicast_is_not_flooded(cluster: &Cluster, sender: &Peer) -> Result<()> {
    sender.netns.ip("neigh add 10.9.0.99 lladdr 02:00:00:00:00:99 dev eth0")?;
    let socket = sender.udp(0)?;
    // The containers' own reports of their groups can spoil a try.
    wait_for("a silent LAN", SOON, || {
        let before = on_the_lan(cluster, VNI)?;
        socket.send_to(b"?", ("10.9.0.99", PORT))?;
        ensure!(on_the_lan(cluster, VNI)? == before, "the LAN has carried a packet");
        Ok(())
    })
}

/// Floods with frames that the kernel splits into `segments` datagrams after the guard. Returns the number of sent
/// frames, the number of received datagrams, and the seconds.
fn flood_between(from: &Peer, to: &Peer, batch: usize, segments: usize) -> Result<(usize, usize, f64)> {
    let (sender, receiver) = (from.udp(0)?, to.udp(ALL_HOSTS.1)?);
    receiver.join_multicast_v4(&ALL_HOSTS.0, &to.ipv4)?;
    setsockopt(&receiver, sockopt::RcvBufForce, &BUFFER)?;
    setsockopt(&sender, sockopt::UdpGsoSegment, &SEGMENT.try_into()?)?;
    let data = vec![0; SEGMENT * segments];
    let (sent, seconds) = flood(FLOOD, batch, |_| Ok(sender.send_to(&data, ALL_HOSTS).map(drop)?))?;
    Ok((sent, iter::from_fn(|| receiver.recv(&mut [0]).ok()).count(), seconds))
}

/// Checks that a flood has passed at the rate of the limit. A sender on a busy machine can miss a part of its share.
fn is_at_the_limit(frames: f64, seconds: f64) -> Result<()> {
    let limit = BURST + FRAMES_PER_SECOND * seconds;
    let share = BURST + FRAMES_PER_SECOND * FLOOD.as_secs_f64();
    println!("{frames} frames have passed in {seconds:.2} s");
    ensure!((share / 2.0..limit * 1.05).contains(&frames), "{frames} frames instead of {limit}");
    Ok(())
}

fn frames_are_limited(cluster: &Cluster, noisy: &Peer, receiver: &Peer, quiet: &[&Member]) -> Result<()> {
    scrape(cluster, 0)?.is(LIMITED, 0.0)?;
    let (sent, received, seconds) = flood_between(noisy, receiver, BATCH, 1)?;
    is_at_the_limit(received as f64, seconds)?;
    counts(cluster, 0, LIMITED, sent - received)?;
    // The neighbour on the same host has its own limit.
    let socket = noisy.udp(0)?;
    (0..2 * BATCH).try_for_each(|_| socket.send_to(b"?", ALL_HOSTS).map(drop))?;
    arrive_once(&quiet[0].send(0)?, quiet, &[])
}

/// The flood has up to 400 frames and 20 MB a second. The kernel allows the bytes of one second as a burst.
fn bytes_are_limited(noisy: &Peer, receiver: &Peer) -> Result<()> {
    let (_, received, seconds) = flood_between(noisy, receiver, 10, 50)?;
    let (bytes, limit) = ((received * SEGMENT) as f64, BYTES_PER_SECOND * (seconds + 1.0));
    let share = BYTES_PER_SECOND * (FLOOD.as_secs_f64() + 1.0);
    println!("{bytes} bytes have passed in {seconds:.2} s");
    ensure!((share / 3.0..limit * 1.1).contains(&bytes), "{bytes} bytes instead of {limit}");
    Ok(())
}

/// The scanner is the last member.
fn an_arp_scan_is_limited(cluster: &Cluster, scanner: &Peer, members: &[&Member; 4]) -> Result<()> {
    let before = on_the_lan(cluster, VNI)?;
    let (_, seconds) = flood(FLOOD, BATCH, |number| scan(scanner, number))?;
    // Two hosts get a copy.
    is_at_the_limit((on_the_lan(cluster, VNI)? - before) as f64 / 2.0, seconds)?;
    // The scanner's datagrams have their own limit.
    (0..2 * BATCH).try_for_each(|number| scan(scanner, number))?;
    arrive_once(&members[3].send(0)?, members, &[])?;
    counts(cluster, 2, LIMITED, BATCH)
}

/// keepalived's few adverts would also fit into the pauses of a flood, so this check sends many adverts at once.
fn adverts_have_their_own_limit(noisy: &Peer, receiver: &Peer) -> Result<()> {
    let table = "table ip6 lab { chain vrrp6 { type filter hook prerouting priority 0; ip6 nexthdr 112 counter; }; }";
    receiver.netns.run("nft", &[table])?;
    let IpAddr::V6(source) = noisy.addresses[1] else { bail!("no IPv6 address") };
    let (socket, group) = (noisy.udp(0)?, "ff02::12".parse::<Ipv6Addr>()?);
    for number in 0..4 * BATCH {
        socket.send_to(b"?", ALL_HOSTS)?;
        scan(noisy, number)?;
    }
    let header = [0x86, 0xdd, 0x60, 0, 0, 0, 0, 8, 112, 255];
    let advert = [&header[..], &source.octets(), &group.octets(), &[0; 8]];
    (0..150).try_for_each(|_| noisy.send_frame([0x33, 0x33, 0, 0, 0, 0x12], &advert))?;
    wait_for("all adverts", SOON, || {
        let listed = receiver.netns.run("nft", &["list table ip6 lab"])?;
        ensure!(listed.contains("packets 150 "), "{listed}");
        Ok(())
    })
}
