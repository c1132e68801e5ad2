//! The host's firewall and routes hold at every moment.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, Netns, OUTSIDE, OUTSIDE6, Options, run_with};
use pontoon_tests::wait_for;

use crate::docker::appears;
use crate::restart::nothing_to_mend;
use crate::services::traffic::{Connections, PORT, Server, Target};
use crate::services::{BOTH_PORTS, Member, PUBLISHED, SOON, create, from_outside, mentions, shows};

/// A second published port, which the administrator closes with [`FILTER`].
const FILTERED: u16 = 444;
const FILTER: &str = "-I DOCKER-USER -i ens33 -m conntrack --ctorigdstport 444 -j DROP";
const SUBNETS: [&str; 2] = ["10.9.0.0/24", "fd00:9::/64"];
/// Addresses of a foreign machine behind the hosts' default route.
const OFFICE: [&str; 2] = ["10.9.0.77", "fd00:9::77"];
const TOOLS: [&str; 2] = ["iptables", "ip6tables"];

fn shell(netns: &Netns, script: &str) -> Result<String> {
    netns.run("sh", &["-ec", script])
}

/// Runs commands of iptables for both families.
fn iptables(host: &Netns, commands: &[&str]) -> Result<()> {
    for tool in TOOLS {
        for command in commands {
            shell(host, &format!("{tool} {command}"))?;
        }
    }
    Ok(())
}

/// Publishes the ports [`PUBLISHED`] and [`FILTERED`] of a new network. Returns the backend, which is on `host`.
fn publish(cluster: &Cluster, host: usize) -> Result<Member> {
    cluster.cli(0).run(&format!("network create app --ipv6 --subnet {} --subnet {}", SUBNETS[0], SUBNETS[1]))?;
    let backend = Member::attach(cluster, host, "web", "app", "")?;

    create(cluster, "web --network app")?;
    cluster.cli(0).run(&format!("publish add web {BOTH_PORTS} {FILTERED}:{PORT}/tcp {FILTERED}:{PORT}/udp"))?;
    from_outside(cluster, 0, FILTERED).leads_to(&["web"])?;
    Ok(backend)
}

/// Returns the number of packets that the rules of `DOCKER-USER` have dropped.
fn dropped(host: &Netns, tool: &str) -> Result<u64> {
    let rules = shell(host, &format!("{tool} -nvxL DOCKER-USER"))?;
    let drops = rules.lines().filter(|rule| rule.contains("DROP"));
    drops.map(|rule| Ok(rule.split_whitespace().next().context("no counter")?.parse::<u64>()?)).sum()
}

/// Checks that `DOCKER-USER` closes a target in both families.
fn is_filtered(host: &Netns, target: &Target, server: &Server) -> Result<()> {
    let before = TOOLS.map(|tool| dropped(host, tool));
    target.is_closed(server)?;

    for (tool, before) in TOOLS.into_iter().zip(before) {
        ensure!(dropped(host, tool)? > before?, "the rule of {tool} has dropped nothing");
    }
    Ok(())
}

/// Changes the first host while its daemon is dead, and waits for the first pass of the next daemon.
fn while_dead(cluster: &mut Cluster, change: impl FnOnce() -> Result<()>) -> Result<()> {
    cluster.daemon(0).kill9()?;
    change()?;

    cluster.daemon(0).up()?;
    shows(cluster, 0, "status", |status| status["data_plane"]["first_pass_done"] == true)?;
    cluster.wait_all_ready()
}

#[test]
fn published_ports_wait_for_dockers_first_start_and_then_outlast_docker() -> Result<()> {
    run_with(Options { hosts: 2, engines: vec![EngineKind::NEWEST], ..Options::default() }, |cluster| {
        cluster.form()?;
        let backend = publish(cluster, 1)?;
        appears(cluster, 0, "app")?;
        cluster.cli(0).run("network create later --wait")?;
        let host = cluster.hosts()[0].netns.clone();
        let open = from_outside(cluster, 0, PUBLISHED);
        let filtered = from_outside(cluster, 0, FILTERED);
        // A boot leaves no rules. This host gets its filter only after Docker's start.
        let boot = || shell(&host, "nft flush ruleset; sysctl -w net.ipv4.ip_forward=0").map(drop);

        cluster.engine_mut(0).stop()?;
        while_dead(cluster, boot)?;
        filtered.is_closed(&backend.server).context("before Docker's start")?;
        while_dead(cluster, || Ok(()))?;
        shows(cluster, 0, "status", |status| mentions(&status["warnings"], &["wait for Docker"]))?;

        cluster.engine_mut(0).start()?;
        iptables(&host, &[FILTER])?;
        open.leads_to(&["web"])?;
        is_filtered(&host, &filtered, &backend.server)?;

        cluster.engine_mut(0).stop()?;
        while_dead(cluster, || iptables(&host, &["-D FORWARD -j DOCKER-USER"]))?;
        open.leads_to(&["web"])?;
        is_filtered(&host, &filtered, &backend.server).context("while Docker is down")?;

        // The warning's cure for a host that no longer has Docker.
        cluster.daemon(0).options_mut().args = vec!["--docker".to_owned(), "off".to_owned()];
        while_dead(cluster, boot)?;
        open.leads_to(&["web"])
    })
}

#[test]
fn docker_user_filters_published_ports_without_dockers_jump() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let backend = publish(cluster, 0)?;
        let host = cluster.hosts()[0].netns.clone();
        let open = from_outside(cluster, 0, PUBLISHED);
        let filtered = from_outside(cluster, 0, FILTERED);

        while_dead(cluster, || iptables(&host, &["-N DOCKER-USER", FILTER]))?;
        open.leads_to(&["web"])?;
        is_filtered(&host, &filtered, &backend.server)?;

        // Before Docker's start, the policy is the administrator's wish.
        iptables(&host, &["-P FORWARD DROP"])?;
        open.is_closed(&backend.server)?;
        iptables(&host, &["-I FORWARD -j DOCKER-USER"])?;
        open.leads_to(&["web"])?;

        // The filter compares the whole mark, so any bit of ours would open the port.
        let mark =
            format!("-t mangle -A PREROUTING -i ens33 -m conntrack --ctorigdstport {FILTERED} -j MARK --set-mark 7");
        iptables(&host, &["-F DOCKER-USER", &mark, "-A DOCKER-USER -m mark --mark 7 -j DROP"])?;
        is_filtered(&host, &filtered, &backend.server)?;

        let sorted_rules = || shell(&host, "iptables -S FORWARD | sort");
        let before = sorted_rules()?;
        ensure!(before.contains("pontoon"), "iptables cannot read our rules: {before}");
        while_dead(cluster, || shell(&host, "iptables-save | iptables-restore").map(drop))?;
        ensure!(sorted_rules()? == before, "the restored rules have copies: {}", sorted_rules()?);
        while_dead(cluster, || Ok(()))?;
        nothing_to_mend(cluster, 0)
    })
}

/// A rate limit would count a second passage, and could close the port.
#[test]
fn a_packet_passes_docker_user_once() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let _backend = publish(cluster, 0)?;
        let host = cluster.hosts()[0].netns.clone();

        let chain = [
            "-N DOCKER-USER",
            "-A DOCKER-USER -m mark --mark 7 -j DROP",
            "-A DOCKER-USER -j MARK --set-mark 7",
            "-I FORWARD -j DOCKER-USER",
        ];
        while_dead(cluster, || iptables(&host, &chain))?;

        from_outside(cluster, 0, PUBLISHED).leads_to(&["web"])
    })
}

#[test]
fn a_firewall_that_closes_ipv6_closes_published_ports_too() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let backend = publish(cluster, 0)?;
        let host = cluster.hosts()[0].netns.clone();
        let over_ipv6 = Target::new(cluster.outside(), &[cluster.hosts()[0].address_of(true)], PUBLISHED);

        // The policies of ufw, and the chain of Docker.
        let input = ["-A INPUT -i lo -j ACCEPT", "-A INPUT -p ipv6-icmp -j ACCEPT", "-P INPUT DROP"];
        let forward = ["-P FORWARD DROP", "-N DOCKER-USER", "-I FORWARD -j DOCKER-USER"];
        while_dead(cluster, || iptables(&host, &[input, forward].concat()))?;
        from_outside(cluster, 0, PUBLISHED).only_ipv4().leads_to(&["web"])?;
        over_ipv6.is_closed(&backend.server)?;

        let manual = include_str!("../../../docs/firewalls.md");
        let opening = manual.lines().find(|line| line.starts_with("ip6tables")).context("the manual has no command")?;
        shell(&host, opening)?;
        over_ipv6.leads_to(&["web"])
    })
}

#[test]
fn docker_user_filters_the_way_out() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        let host = cluster.hosts()[0].netns.clone();
        let filter = format!("-A DOCKER-USER -i pontoon_gw -m conntrack --ctorigdstport {FILTERED} -j DROP");
        iptables(&host, &["-N DOCKER-USER", &filter, "-A FORWARD -j DOCKER-USER", "-A FORWARD -j REJECT"])?;

        cluster.form()?;
        cluster.cli(0).run("network create app --ipv6")?;
        let client = Member::attach(cluster, 0, "client", "app", "")?;
        let outside = [OUTSIDE.into(), OUTSIDE6.into()];
        let _allowed = Server::start(cluster.outside(), "allowed", PORT)?;
        let forbidden = Server::start(cluster.outside(), "forbidden", FILTERED)?;

        // Earlier releases have put this rule before the administrator's rules.
        let mark = format!("pontoon:{}", cluster.overlay(0).name());
        let old_rule = format!("insert rule ip6 filter DOCKER-USER iifname pontoon_gw accept comment \"{mark}\"");
        while_dead(cluster, || host.run("nft", &[&old_rule]).map(drop))?;

        client.to(&outside).leads_to(&["allowed"])?;
        is_filtered(&host, &Target::new(&client.netns, &outside, FILTERED), &forbidden)
    })
}

/// Returns a machine behind the router whose addresses are in [`SUBNETS`].
fn office(cluster: &Cluster) -> Result<Netns> {
    let office = cluster.netns("office")?;
    cluster.router().ip(&format!("link add office up type veth peer name eth0 netns {}", office.name()))?;
    office.ip("link set eth0 up")?;

    for (address, (router, prefix)) in OFFICE.into_iter().zip([("10.9.0.1", "24"), ("fd00:9::1", "64 nodad")]) {
        cluster.router().ip(&format!("addr add {router}/{prefix} dev office"))?;
        office.ip(&format!("addr add {address}/{prefix} dev eth0"))?;
        office.ip(&format!("route add default via {router}"))?;
    }
    Ok(office)
}

/// Returns the number of [`SUBNETS`] in a host's main table.
fn main_routes(host: &Netns) -> Result<usize> {
    let routes = shell(host, "ip route; ip -6 route")?;
    Ok(SUBNETS.into_iter().filter(|subnet| routes.contains(subnet)).count())
}

#[test]
fn a_published_port_leaves_the_hosts_routes_alone() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        let host = cluster.hosts()[0].netns.clone();
        let own_addresses = [false, true].map(|v6| cluster.hosts()[0].address_of(v6));
        let office = office(cluster)?;
        let office_addresses: [IpAddr; 2] = [OFFICE[0].parse()?, OFFICE[1].parse()?];
        let _server = Server::start(&office, "office", PUBLISHED)?;
        let rules = || shell(&host, "ip rule; ip -6 rule");
        let rules_before = rules()?;
        shell(&host, "sysctl -w net.ipv4.conf.all.rp_filter=1")?;

        cluster.form()?;
        let backend = publish(cluster, 0)?;
        ensure!(main_routes(&host)? == 0, "a published port has added routes to the main table");
        Target::new(&host, &office_addresses, PUBLISHED).leads_to(&["office"])?;
        Target::new(&office, &own_addresses, PUBLISHED).seen_as(&office_addresses).leads_to(&["web"])?;

        // The administrator's own translation leads to the office, not into the link.
        shell(&host, &format!("iptables -t nat -A OUTPUT -p tcp --dport 445 -j DNAT --to {}:{PUBLISHED}", OFFICE[0]))?;
        shell(&host, &format!("iptables -t nat -A OUTPUT -p udp --dport 445 -j DNAT --to {}:{PUBLISHED}", OFFICE[0]))?;
        Target::new(&host, &own_addresses[..1], 445).leads_to(&["office"])?;

        only_an_exposure_keeps_main_routes(cluster, &host)?;
        shell(&host, "ip rule del priority 50; ip -6 rule del priority 50")?;
        from_outside(cluster, 0, PUBLISHED).leads_to(&["web"])?;
        works_on_a_strict_host_without_the_daemon(cluster, &host, &backend)?;

        cluster.cli(0).run(&format!("publish rm web {PUBLISHED} {PUBLISHED}/udp {FILTERED} {FILTERED}/udp"))?;
        wait_for("the removal of the routing rules", SOON, || {
            ensure!(rules()? == rules_before, "{}", rules()?);
            Ok(())
        })
    })
}

fn only_an_exposure_keeps_main_routes(cluster: &mut Cluster, host: &Netns) -> Result<()> {
    let connections = Connections::open(&from_outside(cluster, 0, PUBLISHED))?;
    cluster.cli(0).run("expose app")?;
    ensure!(main_routes(host)? == 2, "an exposed host lacks its routes");
    let routes = shell(host, &format!("ip route show {}; ip -6 route show {}", SUBNETS[0], SUBNETS[1]))?;

    cluster.cli(0).run("expose app --undo")?;
    ensure!(main_routes(host)? == 0, "the routes have outlasted the exposure");

    // Earlier releases have given the same routes to each publishing host.
    while_dead(cluster, || routes.lines().try_for_each(|route| host.ip(&format!("route add {}", route.trim()))))?;
    ensure!(main_routes(host)? == 0, "the routes have outlasted an upgrade");
    connections.go_on()
}

/// The host has strict reverse path filters in both families, and no default route.
fn works_on_a_strict_host_without_the_daemon(cluster: &mut Cluster, host: &Netns, backend: &Member) -> Result<()> {
    let own_addresses = [false, true].map(|v6| cluster.hosts()[0].address_of(v6));
    let clients = [cluster.router(), host].map(|client| Target::new(client, &own_addresses, PUBLISHED));
    let like_firewalld = "table ip6 strict { chain check { type filter hook prerouting priority 10;
        icmpv6 type nd-neighbor-solicit accept; fib saddr . mark . iif oif missing drop; }; }";

    while_dead(cluster, || {
        shell(host, "for filter in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 1 >$filter; done")?;
        host.run("nft", &[like_firewalld])?;
        shell(host, "ip route del default; ip -6 route del default; ip neigh flush all")?;
        backend.netns.ip("neigh flush all")?;
        clients.iter().try_for_each(|client| client.leads_to(&["web"]))
    })
}
