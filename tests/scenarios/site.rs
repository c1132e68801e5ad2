//! Hosts as they are: their routes, addresses, firewalls and programs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, LAN_INTERFACE, Options, ROUTER, program, run_with};
use pontoon_tests::wait_for;
use serde_json::Value;

use crate::doctor::{cures, finds};

const SOON: Duration = Duration::from_secs(20);

/// Runs a scenario on hosts that are in no cluster yet.
pub(crate) fn on_hosts(hosts: usize, scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    run_with(Options { hosts, ..Options::default() }, scenario)
}

/// Creates a network, and returns its subnet.
pub(crate) fn subnet(cluster: &Cluster, name_and_options: &str) -> Result<String> {
    let created = cluster.cli(0).run(&format!("network create {name_and_options}"))?;
    Ok(created["network"]["subnets"][0]["cidr"].as_str().context("no subnet")?.to_owned())
}

#[test]
fn init_needs_an_option_only_on_a_host_with_several_addresses() -> Result<()> {
    on_hosts(2, |cluster| {
        ensure!(cluster.cli(0).run("init")?["node"]["advertise"] == "192.168.140.200:7300");
        cluster.hosts()[1].netns.ip("address add 192.0.2.7/24 dev ens33")?;
        let cli = cluster.cli(1);
        cli.refuses("init", "INVALID_NODE_ADDRESS", &["192.168.140.201 (ens33)", "192.0.2.7", "--advertise"])?;
        let typo = cli.refused("init --advertise 192.168.140.202")?.text();
        ensure!(typo.contains("advertise address 192.168.140.202") && !typo.contains("fe80"), "{typo}");
        for typed in [LAN_INTERFACE, "192.168.140.201/24"] {
            ensure!(cli.run(&format!("init --advertise {typed}"))?["node"]["advertise"] == "192.168.140.201:7300");
            cli.run("leave --force")?;
        }
        let warnings = &cli.run("init --advertise 127.0.0.1")?["warnings"];
        ensure!(warnings.to_string().contains("127.0.0.1"), "{warnings}");
        Ok(())
    })
}

#[test]
fn a_host_that_routes_the_default_pool_gets_another_pool() -> Result<()> {
    on_hosts(1, |cluster| {
        cluster.hosts()[0].netns.ip(&format!("route add 10.0.0.0/8 via {ROUTER}"))?;
        let warnings = &cluster.init()?["warnings"];
        ensure!(warnings.to_string().contains("10.0.0.0/8"), "{warnings}");
        ensure!(!subnet(cluster, "a")?.starts_with("10."));
        let cli = cluster.cli(0);
        let chosen = cluster.status(0)?["cluster"]["pools"][0]["cidr"].clone();
        let chosen = chosen.as_str().context("no pool")?;
        cli.run(&format!("cluster set add-pool=192.0.2.0/26,size=26 remove-pool={chosen}"))?;
        ensure!(subnet(cluster, "b")? == "192.0.2.0/26");
        cli.refuses("network create c", "POOL_EXHAUSTED", &["add-pool"])?;
        cli.refuses("cluster set remove-pool=192.0.2.0/26", "INVALID_CLUSTER", &[])?;
        cli.refuses("cluster set remove-pool=10.0.0.0/8", "INVALID_CLUSTER", &["192.0.2.0/26"])?;
        cures(
            cluster,
            (0, "routes", "warning", "pools"),
            &["no free subnet"],
            0,
            "pontoon cluster set add-pool=172.16.0.0/16",
        )?;
        ensure!(subnet(cluster, "c")?.ends_with("/24"));
        Ok(())
    })
}

#[test]
fn a_subnet_avoids_the_routes_of_all_tables() -> Result<()> {
    on_hosts(1, |cluster| {
        cluster.form()?;
        let route = |cidr: &str| cluster.hosts()[0].netns.ip(&format!("route add {cidr} via {ROUTER} table 52"));
        route("10.0.0.0/24")?;
        ensure!(subnet(cluster, "a")? == "10.0.1.0/24");
        ensure!(subnet(cluster, "b --subnet 0.0.0.0/26")? == "10.0.2.0/26");
        route("10.0.1.128/25")?;
        finds(cluster, 0, "routes", "warning", "a", &["10.0.1.128/25", "table 52"])
    })
}

#[test]
fn our_gateway_bridge_has_the_mtu_of_the_host() -> Result<()> {
    on_hosts(1, |cluster| {
        cluster.hosts()[0].netns.ip(&format!("link set {LAN_INTERFACE} mtu 1400"))?;
        cluster.form()?;
        subnet(cluster, "n")?;
        let way_out = cluster.attached(0, "c1", "n")?.0.interface("eth1")?.context("no way out")?;
        ensure!(way_out["mtu"] == 1400, "{way_out}");
        Ok(())
    })
}

#[test]
fn the_advice_opens_a_port_behind_a_table_of_nftables() -> Result<()> {
    on_hosts(2, |cluster| {
        cluster.form()?;
        subnet(cluster, "n")?;
        let table = "table inet site { chain in { type filter hook input priority 10; udp dport 4789 drop; }; }";
        cluster.hosts()[1].netns.run("nft", &[table])?;
        let cure = "nft insert rule inet site in udp dport 4789 accept";
        cures(cluster, (1, "vxlan", "failure", "h1"), &["UDP port 4789"], 1, cure)
    })
}

#[test]
fn a_daemon_listens_on_an_address_that_comes_late() -> Result<()> {
    on_hosts(2, |cluster| {
        cluster.daemon(0).term()?;
        fs::write(cluster.daemon(0).config(), "listen = '192.168.140.77'")?;
        cluster.daemon(0).up()?;
        cluster.hosts()[0].netns.ip(&format!("address add 192.168.140.77/24 dev {LAN_INTERFACE}"))?;
        let created = cluster.cli(0).run("init --name h1")?;
        let token = created["join_token"].as_str().context("no token")?;
        cluster.cli(1).run(&format!("join --token {token} --name h2")).map(drop)
    })
}

/// The script stands for an nft that cannot parse the table of the family bridge.
#[test]
fn a_table_that_cannot_load_is_a_finding_and_takes_no_other_table_with_it() -> Result<()> {
    on_hosts(1, |cluster| {
        let script = "#!/bin/sh\nPATH=${PATH#*:}\ncase \"$*\" in *'-f -'*) ;; *) exec nft \"$@\" ;; esac\n\
                      sed 's/counter forged_mac/mistake &/' | exec nft \"$@\"\n";
        fs::write(cluster.file("nft"), script)?;
        fs::set_permissions(cluster.file("nft"), fs::Permissions::from_mode(0o755))?;
        let path = format!("{}:{}", cluster.dir().display(), std::env::var("PATH")?);
        cluster.daemon(0).term()?;
        cluster.daemon(0).options_mut().env.push(("PATH".to_owned(), path));
        cluster.daemon(0).up()?;
        cluster.form()?;
        subnet(cluster, "n")?;
        let (one, (_, second)) = (cluster.attached(0, "c1", "n")?.0, cluster.attached(0, "c2", "n")?);
        one.netns.reaches(second.addresses[0], 1)?;
        finds(cluster, 0, "kernel", "warning", "guard", &["containers can forge addresses"])?;
        let tables = cluster.overlay(0).run("nft", &["list tables"])?;
        ensure!(tables.contains("table inet") && !tables.contains("table bridge"), "{tables}");
        Ok(())
    })
}

#[test]
fn doctor_examines_a_host_whose_daemon_is_stopped() -> Result<()> {
    on_hosts(1, |cluster| {
        cluster.daemon(0).term()?;
        let (socket, config) = (cluster.daemon(0).socket(), cluster.daemon(0).config());
        let mut doctor = cluster.hosts()[0].netns.command(&program("pontoon")?.to_string_lossy());
        doctor.args(["doctor", "--json"]).env("PONTOON_HOST", format!("unix://{}", socket.display()));
        let done = doctor.env("PONTOON_CONFIG", config).env("PONTOON_DOCKER", "OFF").output()?;
        ensure!(done.status.code() == Some(1) && String::from_utf8(done.stderr)?.contains("DAEMON_UNREACHABLE"));
        let answer: Value = serde_json::from_slice(&done.stdout)?;
        for (check, level) in [("cluster", "failure"), ("kernel", "ok"), ("ports", "ok")] {
            let mut findings = answer["findings"].as_array().into_iter().flatten();
            ensure!(findings.any(|found| found["check"] == check && found["level"] == level), "no {check}: {answer}");
        }
        Ok(())
    })
}

/// The copy runs on the third host.
#[test]
fn a_cloned_machine_is_told_so_and_is_reset_without_harm() -> Result<()> {
    on_hosts(3, |cluster| {
        cluster.init()?;
        cluster.join(1, 0)?;
        subnet(cluster, "n")?;
        let (one, (_, second)) = (cluster.attached(0, "c1", "n")?.0, cluster.attached(1, "c2", "n")?);
        let ping = cluster.pinger(&one, &second)?;
        let original = cluster.cli(0).run("node inspect h2")?["node"]["node"]["public_key"].clone();
        (1..3).try_for_each(|host| cluster.daemon(host).term().map(drop))?;
        let [from, to] = [1, 2].map(|host| cluster.daemon(host).data_dir().display().to_string());
        cluster.lan().run("sh", &["-ec", &format!("rm -r {to}; cp -a {from} {to}")])?;
        (1..3).try_for_each(|host| cluster.daemon(host).up())?;

        let copy = cluster.cli(2);
        wait_for("the verdict on the copy", SOON, || {
            let verdict = copy.run("status")?["verdict"].to_string();
            ensure!(verdict.contains("a copy of node h2's") && verdict.contains("pontoon reset"), "{verdict}");
            Ok(())
        })?;
        for line in ["node move --advertise 192.168.140.202", "leave", "leave --force", &cluster.join_line(2, 0)] {
            copy.refuses(line, "COPIED_FOLDER", &["pontoon reset"])?;
        }
        cluster.cli(1).refuses("reset", "ALREADY_IN_CLUSTER", &["pontoon leave"])?;
        copy.run("reset")?;
        ensure!(cluster.join(2, 0)?["node"]["public_key"] != original);
        cluster.wait_all_ready()?;
        let h2 = &cluster.cli(0).run("node inspect h2")?["node"]["node"];
        ensure!(h2["public_key"] == original && h2["advertise"] == "192.168.140.201:7300", "{h2}");
        ping.lost_nothing(10).map(drop)
    })
}

/// Linux answers ARP for the cable's address on the Wi-Fi too, so a peer can send there.
#[test]
fn a_host_with_cable_and_wifi_in_one_lan_gets_its_packets_on_both() -> Result<()> {
    const WIFI: &str = "02:00:00:00:00:77";

    on_hosts(2, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        let (client, _) = cluster.attached(0, "c1", "n")?;
        let (_server, attached) = cluster.attached(1, "c2", "n")?;

        let host = &cluster.hosts()[1];
        cluster
            .lan()
            .ip(&format!("link add air type veth peer name wlan0 address {WIFI} netns {}", host.netns.name()))?;
        cluster.lan().ip("link set air master br0 up")?;
        host.netns.run("sysctl", &["net.ipv4.conf.wlan0.rp_filter=2"])?;
        host.netns.ip("link set wlan0 up")?;
        host.netns.ip("address add 192.168.140.77/24 dev wlan0 metric 600")?;
        cluster.hosts()[0]
            .netns
            .ip(&format!("neighbour replace {} lladdr {WIFI} dev {LAN_INTERFACE}", host.address))?;

        let server = attached.addresses[0].to_string();
        wait_for("a ping", SOON, || client.netns.run("ping", &["-c1", "-W1", &server]))?;
        cluster.pinger(&client, &attached)?.lost_nothing(20).map(drop)
    })
}

/// Without `rp_filter`, the card answers ARP for the address of its macvlan.
#[test]
fn a_host_with_its_address_on_a_macvlan_gets_its_packets_on_the_card_before_release() -> Result<()> {
    on_hosts(2, |cluster| {
        let host = &cluster.hosts()[1];
        host.netns.ip(&format!("address flush dev {LAN_INTERFACE}"))?;
        host.netns.ip(&format!("link add mac0 link {LAN_INTERFACE} up type macvlan mode bridge"))?;
        host.netns.ip(&format!("address add {}/24 dev mac0", host.address))?;
        for name in ["all", LAN_INTERFACE] {
            host.netns.run("sysctl", &[&format!("net.ipv4.conf.{name}.rp_filter=0")])?;
        }

        let card = "02:00:00:00:00:78";
        host.netns.ip(&format!("link set {LAN_INTERFACE} address {card}"))?;
        let neighbour = format!("neighbour replace {} lladdr {card} dev {LAN_INTERFACE}", host.address);
        cluster.hosts()[0].netns.ip(&neighbour)?;

        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        let (client, _) = cluster.attached(0, "c1", "n")?;
        let (_server, attached) = cluster.attached(1, "c2", "n")?;
        wait_for("a ping", SOON, || client.netns.reaches(attached.addresses[0], 1))
    })
}
