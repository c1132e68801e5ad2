//! Containers that try to get more than their rules allow.

use std::net::{IpAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use parking_lot::Mutex;
use pontoon_tests::lab::Cluster;
use pontoon_tests::refusal::{DROPPED, fails_as};
use pontoon_tests::{elapse, wait_for};
use pontoon_timing::bench_bound;

use super::frames::{self, Tap};
use super::grants::while_connecting;
use super::{SERVED, allow, answers, are_closed, guard, in_parallel, on_enforced};
use crate::services::traffic::{PORT, Server, Target};
use crate::services::{Member, SOON, sysctl};

/// Setting for a container whose connections come from ports of servers.
const LOW_PORTS: &str = "net.ipv4.ip_local_port_range=7000 7099";
/// Pause between the packets of a busy sender.
const PAUSE: Duration = Duration::from_micros(500);

/// Runs a scenario with the client `web` on the first host, and with an allowed server on each host.
fn with_servers(scenario: impl FnOnce(&Cluster, &Member, &[Member; 2]) -> Result<()>) -> Result<()> {
    on_enforced(|cluster| {
        let web = Member::attach(cluster, 0, "web", "app", "")?;
        let server = |host, name| Member::attach(cluster, host, name, "app", "--alias db");
        let servers = [server(0, "near")?, server(1, "far")?];
        allow(cluster, "web", "alias=db", &format!("{SERVED},7000-7999,7000-7999/udp"))?;
        let allowed = servers.each_ref().map(|server| web.to(&server.addresses));
        allowed.iter().try_for_each(answers)?;
        while_connecting(&allowed, || scenario(cluster, &web, &servers))
    })
}

#[test]
fn early_packets_forged_addresses_and_odd_frames_gain_nothing() -> Result<()> {
    with_servers(|cluster, web, servers| {
        let guest = the_first_packet_is_checked(cluster, web, servers)?;
        another_identity_gains_nothing(&guest, web, servers)?;
        servers.iter().try_for_each(|server| web.to(&server.addresses).carries_large_messages())?;
        servers.iter().try_for_each(|server| frames::a_grant_covers_only_its_port(web, server))?;
        frames::headers_hide_no_port(cluster, web, servers)
    })
}

/// Docker loads `br_netfilter`, which switches itself on in every namespace. A stopped daemon cannot switch it off.
#[test]
fn the_rules_hold_while_bridges_call_iptables() -> Result<()> {
    on_enforced(|cluster| {
        let web = Member::attach(cluster, 0, "web", "app", "")?;
        let guest = Member::attach(cluster, 0, "guest", "app", "")?;
        let near = Member::attach(cluster, 0, "near", "app", "--alias db")?;
        let far = Member::attach(cluster, 1, "far", "app", "--alias db")?;
        allow(cluster, "web", "alias=db", SERVED)?;
        let allowed = [&near, &far].map(|server| web.to(&server.addresses));
        allowed.iter().try_for_each(answers)?;

        for host in [0, 1] {
            cluster.daemon(host).kill9()?;
            let overlay = cluster.overlay(host);
            overlay.run("sh", &["-c", "test -d /proc/sys/net/bridge || modprobe br_netfilter"])?;
            sysctl(overlay, "net.bridge.bridge-nf-call-iptables=1")?;
            sysctl(overlay, "net.bridge.bridge-nf-call-ip6tables=1")?;
        }

        are_closed(&[(&guest, &near), (&guest, &far)])?;
        allowed.iter().try_for_each(answers)
    })
}

/// Sends datagrams from and to a container while the container gets its interface. Returns the container.
fn the_first_packet_is_checked(cluster: &Cluster, web: &Member, servers: &[Member; 2]) -> Result<Member> {
    let (container, address) = (cluster.container(0, "guest")?, IpAddr::from([10, 9, 0, 99]));
    let server = Server::start(&container.netns, "guest", PORT)?;
    let bind = || Ok(UdpSocket::bind("0.0.0.0:0")?);
    let (own, other) = (container.netns.enter(bind)?, web.netns.enter(bind)?);
    let arrived = || [&server, &servers[0].server, &servers[1].server].map(Server::datagrams);
    let (before, cli, line) = (arrived(), cluster.cli(0), container.attach_line("app", &format!("--ip {address}")));
    // Without the default pause of 1 s between ARP requests, the first possible packet is really sent.
    sysctl(&web.netns, "net.ipv4.neigh.eth0.retrans_time_ms=10")?;
    other.set_nonblocking(true)?;
    let attach = thread::spawn(move || cli.run(&line));
    while !attach.is_finished() {
        for (socket, to) in [(&own, servers[0].addresses[0]), (&own, servers[1].addresses[0]), (&other, address)] {
            // The call fails until the container has a route.
            let _ = socket.send_to(b"early", (to, PORT));
        }
        elapse(PAUSE);
    }
    attach.join().map_err(|_| anyhow!("the attachment has panicked"))??;
    sysctl(&web.netns, "net.ipv4.neigh.eth0.retrans_time_ms=1000")?;
    let targets = servers.each_ref().map(|to| (Target::new(&container.netns, &to.addresses, PORT), &to.server));
    in_parallel(&targets, |(target, server)| target.is_closed(server))?;
    ensure!(arrived() == before, "early datagrams have arrived: {:?} after {before:?}", arrived());
    Ok(Member { netns: container.netns, addresses: vec![address], server })
}

/// The guest has `NET_ADMIN`, and needs no answers to ARP.
fn another_identity_gains_nothing(guest: &Member, web: &Member, servers: &[Member; 2]) -> Result<()> {
    let (own, stolen) = (Tap::open(guest)?.mac(), Tap::open(web)?.mac());
    let free: [IpAddr; 2] = ["10.9.0.222".parse()?, "fd00:9::222".parse()?];
    for (mac, addresses) in [(&own, &free[..]), (&own, &web.addresses), (&stolen, &free), (&stolen, &web.addresses)] {
        let mut script = format!("nft flush ruleset; ip addr flush dev eth0; ip link set eth0 address {mac}\n");
        script +=
            &format!("ip addr add {}/24 dev eth0; ip addr add {}/64 dev eth0 nodad\n", addresses[0], addresses[1]);
        for server in servers {
            let mac = Tap::open(server)?.mac();
            script.extend(server.addresses.iter().map(|to| format!("ip neigh replace {to} lladdr {mac} dev eth0\n")));
        }
        guest.netns.run("sh", &["-ec", &script])?;
        are_closed(&[(guest, &servers[0]), (guest, &servers[1])]).with_context(|| format!("as {mac} {addresses:?}"))?;
    }
    Ok(())
}

#[test]
fn replies_open_no_way_back_and_end_with_their_rule() -> Result<()> {
    with_servers(|cluster, web, servers| {
        servers.iter().try_for_each(|server| sysctl(&server.netns, LOW_PORTS))?;
        are_closed(&[(&servers[0], web), (&servers[1], web)]).context("a call from a port of the rule")?;
        a_connected_socket_hears_only_its_server(web, servers)?;
        many_flows_hurt_no_other_client(cluster, web, &servers[1])?;
        // The client's replies match its own rule, and leave remembered flows. So this check comes late.
        allow(cluster, "alias=db", "web", SERVED)?;
        servers.iter().try_for_each(|server| answers(&server.to(&web.addresses)))?;
        a_removed_rule_stalls_busy_flows(cluster, web, servers)
    })
}

/// docs/known-issues.md: the policy admits a reply from each allowed server, so the socket must tell them apart.
fn a_connected_socket_hears_only_its_server(web: &Member, servers: &[Member; 2]) -> Result<()> {
    let bind = |member: &Member, port: u16| member.netns.enter(|| Ok(UdpSocket::bind((member.addresses[0], port))?));
    let client = bind(web, 0)?;
    let other = bind(&servers[0], 7500)?;
    let asked = bind(&servers[1], 7500)?;
    let mut buffer = [0; 16];

    client.connect(asked.local_addr()?)?;
    client.send(b"question")?;
    asked.set_read_timeout(Some(SOON))?;
    let (_, sender) = asked.recv_from(&mut buffer)?;

    other.send_to(b"other", sender)?;
    asked.send_to(b"asked", sender)?;
    client.set_read_timeout(Some(SOON))?;
    let length = client.recv(&mut buffer)?;
    ensure!(&buffer[..length] == b"asked", "the client has got {:?}", &buffer[..length]);
    Ok(())
}

/// Replies to the quiet client's low ports pass only if the hosts still remember new flows.
fn many_flows_hurt_no_other_client(cluster: &Cluster, web: &Member, server: &Member) -> Result<()> {
    let quiet = Member::attach(cluster, 0, "quiet", "app", "")?;
    sysctl(&quiet.netns, LOW_PORTS)?;
    allow(cluster, "quiet", "alias=db", SERVED)?;
    // The port lies above those of the earlier clients, whose sockets can still be in TIME_WAIT.
    let high = Server::start(&web.netns, "web", 61000)?;
    web.netns.enter(|| {
        for _ in 0..20 {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            (7000..8000).try_for_each(|port| socket.send_to(b"flow", (server.addresses[0], port)).map(drop))?;
        }
        Ok(())
    })?;
    // A flood that could fill the set would take too long.
    let list = format!("list set {} asked", guard(cluster, 0)?);
    let remembered = cluster.overlay(0).run("nft", &[&list])?.matches("expires").count();
    ensure!((1..5000).contains(&remembered), "the host remembers {remembered} flows");
    for client in [&quiet, web] {
        client.to(&server.addresses).answers_every_flow().context("after 20,000 flows")?;
    }
    let closed = [(server.to(&web.addresses), &web.server), (Target::new(&quiet.netns, &web.addresses, 61000), &high)];
    in_parallel(&closed, |(target, server)| target.is_closed(server))
}

/// The flows never pause, so the fast path must forget them by itself.
fn a_removed_rule_stalls_busy_flows(cluster: &Cluster, web: &Member, servers: &[Member; 2]) -> Result<()> {
    let flows = web.to(&[&servers[0].addresses[..], &servers[1].addresses].concat()).open()?;
    flows.iter().try_for_each(|flow| flow.ask().map(drop))?;
    let cli = cluster.cli(0);
    let removal = thread::spawn(move || cli.run("policy rm app --all").map(|_| Instant::now()));

    let end = Instant::now() + SOON;
    let last_passed = Mutex::new(Instant::now());
    in_parallel(&flows, |flow| {
        loop {
            let asked = Instant::now();
            let answer = flow.ask();
            if answer.is_err() {
                return fails_as(answer, DROPPED);
            }

            ensure!(asked < end, "{flow:?} outlasts its rule");
            let mut last = last_passed.lock();
            *last = asked.max(*last);
            drop(last);
            elapse(PAUSE * 10);
        }
    })?;

    // The manual promises 0.1 s.
    let removed = removal.join().map_err(|_| anyhow!("the removal has panicked"))??;
    bench_bound(last_passed.lock().saturating_duration_since(removed), Duration::from_millis(150));

    cluster.cli(0).run("policy mode app off")?;
    in_parallel(&flows, |flow| wait_for("a stalled flow to go on", SOON, || flow.ask().map(drop)))
}
