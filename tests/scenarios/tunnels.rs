//! Bad days of encrypted networks. The scenarios need WireGuard and unload its module, so `make test-tunnels` runs them
//! in QEMU. The main scenario is in `kernels.rs`.

pub(crate) mod forgery;
pub(crate) mod relay;

use std::fs;
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Attached, Cluster, Container, LAN_INTERFACE, Netns, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use crate::doctor::{finds, is_well};

pub(crate) const SOON: Duration = Duration::from_secs(10);

/// VNI of the network `n`.
pub(crate) const VNI: u32 = 7;
pub(crate) const ON: &str = "network set n --encrypted on";
pub(crate) const OFF: &str = "network set n --encrypted off";

type Containers<const N: usize> = [(Container, Attached); N];

/// Creates the network `n` with these flags, and a container on each host.
fn populate<const N: usize>(cluster: &Cluster, flags: &str) -> Result<Containers<N>> {
    cluster.cli(0).run(&format!("network create n --internal --vni {VNI} {flags}"))?;
    let containers: Vec<_> =
        (0..N).map(|host| cluster.attached(host, &format!("c{host}"), "n")).collect::<Result<_>>()?;
    containers.try_into().ok().context("one container for each host")
}

/// Makes the LAN count the VXLAN packets of [`VNI`] and of the next VNI.
pub(crate) fn count_vxlan(cluster: &Cluster) -> Result<()> {
    let chain = |vni| {
        format!("chain v{vni} {{ type filter hook prerouting priority 0; udp dport 4789 @th,96,24 {vni} counter; }};")
    };
    cluster.lan().run("nft", &[&format!("table bridge lab {{ {} {} }}", chain(VNI), chain(VNI + 1))]).map(drop)
}

/// Runs a scenario with a container on each host. The LAN counts the VXLAN packets.
pub(crate) fn on_three_hosts(
    flags: &str,
    scenario: impl FnOnce(&mut Cluster, &Containers<3>) -> Result<()>,
) -> Result<()> {
    run_with(Options::default(), |cluster| {
        count_vxlan(cluster)?;
        cluster.form()?;
        // Many distributions have this setting, and a new namespace inherits it.
        cluster.overlay(0).run("sysctl", &["-qw", "net.ipv4.conf.all.rp_filter=1"])?;
        let containers = populate(cluster, flags)?;
        scenario(cluster, &containers)
    })
}

fn on_two_hosts(scenario: impl FnOnce(&mut Cluster, &Containers<2>) -> Result<()>) -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let containers = populate(cluster, "--encrypted")?;
        reaches(&containers[0].0, &containers[1].1)?;
        scenario(cluster, &containers)
    })
}

/// Returns the number of plain VXLAN packets with this VNI that the LAN has carried.
pub(crate) fn on_the_lan(cluster: &Cluster, vni: u32) -> Result<u64> {
    counted_on(cluster.lan(), vni)
}

/// As [`on_the_lan`], for the LAN's namespace.
pub(crate) fn counted_on(lan: &Netns, vni: u32) -> Result<u64> {
    let chain = lan.run("nft", &[&format!("list chain bridge lab v{vni}")])?;
    Ok(chain.split_whitespace().skip_while(|word| *word != "packets").nth(1).context("no counter")?.parse()?)
}

pub(crate) fn reaches(from: &Container, to: &Attached) -> Result<()> {
    wait_for("an answer", SOON, || from.netns.reaches(to.addresses[0], 1))
}

fn shell(netns: &Netns, script: &str) -> Result<String> {
    netns.run("sh", &["-ec", script])
}

/// Waits until the answer to a command has a value at a JSON pointer. A missing value is null.
fn shows(cluster: &Cluster, command: &str, pointer: &str, expected: Value) -> Result<()> {
    wait_for(&format!("{expected} at {pointer}"), SOON, || {
        let answer = cluster.cli(0).run(command)?;
        ensure!(*answer.pointer(pointer).unwrap_or_default() == expected, "{answer}");
        Ok(())
    })
}

/// Waits until the kernel of a host has all changes that the first host has applied.
fn wait_for_pass(cluster: &Cluster, host: usize) -> Result<()> {
    let applied = cluster.status(0)?["applied_index"].as_u64().context("no index")?;
    wait_for("the end of a pass", SOON, || {
        let reconciled = cluster.status(host)?["data_plane"]["reconciled_index"].as_u64();
        ensure!(reconciled >= Some(applied), "{reconciled:?} of {applied}");
        Ok(())
    })
}

fn key_of(cluster: &Cluster, node: &str) -> Result<Value> {
    Ok(cluster.cli(0).run(&format!("node inspect {node}"))?["node"]["node"]["tunnel"]["key"].clone())
}

/// The second and the third daemon run in turn, so that each restart completes one step of both switches.
#[test]
fn daemons_are_killed_at_each_step_of_a_switch_and_a_rotation() -> Result<()> {
    on_three_hosts("", |cluster, [_, (two, _), (_, third)]| {
        let (ping, key) = (cluster.pinger(two, third)?, key_of(cluster, "h2")?);
        let ids = [0, 1, 2].map(|host| cluster.status(host).unwrap_or_default()["node_id"].clone());
        cluster.daemon(1).kill9()?;
        cluster.cli(0).run("node rotate-key --all --detach")?;
        for (dead, step) in [(1, "preparing"), (2, "adding"), (1, "sending"), (2, "removing")] {
            shows(cluster, "status", "/cluster/key_rotation/step", json!(step))?;
            if step == "adding" {
                cluster.cli(0).run(&format!("{ON} --detach"))?;
            }
            shows(cluster, "status", "/cluster/key_rotation/waiting", json!([ids[dead]]))?;

            // A daemon that dies in its pass leaves tunnels with only some peers. The next step rightly waits for it.
            wait_for_pass(cluster, 3 - dead)?;
            cluster.daemon(3 - dead).kill9()?;
            cluster.daemon(dead).up()?;
        }
        shows(cluster, "status", "/cluster/key_rotation", Value::Null)?;
        cluster.daemon(1).up()?;
        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;
        shows(cluster, "network inspect n", "/network/switch", Value::Null)?;
        ensure!(key_of(cluster, "h2")? != key);
        let old = cluster.daemon(1).data_dir().join("tunnel").join(key.as_str().context("no key")?);
        wait_for("the deletion of the old key", SOON, || (!old.exists()).then_some(()).context("the file exists"))?;
        ping.lost_nothing(100).map(drop)
    })
}

#[test]
fn a_skipped_node_returns_from_a_reboot_without_a_plain_device() -> Result<()> {
    on_three_hosts("", |cluster, [(one, first), (_, second), (three, third)]| {
        let key = key_of(cluster, "h3")?;
        let reboot = |cluster: &mut Cluster| {
            cluster.daemon(2).kill9()?;
            cluster.overlay(2).remove()
        };
        reboot(cluster)?;
        cluster.cli(0).refuses(ON, "SWITCH_PENDING", &["h3", "in clear", "--force h3"])?;
        cluster.cli(0).run(&format!("{ON} --force h3"))?;
        ensure!(cluster.status(0)?["warnings"].to_string().contains("has skipped node h3"));
        reaches(one, second)?;
        let before = on_the_lan(cluster, VNI)?;
        cluster.daemon(2).options_mut().args.push("--log-level=info,pontoon_node::reconcile=debug".to_owned());
        cluster.daemon(2).up()?;
        reaches(three, first)?;
        shows(cluster, "network inspect n", "/network/switch", Value::Null)?;
        let ping = cluster.pinger(one, third)?;
        reboot(cluster)?;
        cluster.daemon(2).up()?;
        reaches(three, first)?;
        println!("a reboot: {} pings lost", ping.stop()?.lost());
        let log = fs::read_to_string(cluster.daemon(2).log())?;
        ensure!(log.contains("create VXLAN device vxe7 ") && !log.contains("create VXLAN device vx7 "));
        ensure!(on_the_lan(cluster, VNI)? == before && key_of(cluster, "h3")? == key);
        Ok(())
    })
}

#[test]
fn changes_by_hand_are_repaired_and_roaming_is_no_drift() -> Result<()> {
    on_two_hosts(|cluster, [(one, _), (_, second)]| {
        let (overlay, peer) = (cluster.overlay(0).clone(), "wg set pontoon_wg0 peer $(wg show pontoon_wg0 peers)");
        is_well(cluster, 0)?;
        ensure!(cluster.cli(0).run("ping h2")?["encrypted"] == true);
        shell(&overlay, &format!("{peer} endpoint [{}]:51871", cluster.hosts()[1].address6))?;
        cluster.attached(0, "causes-passes", "n")?;
        ensure!(cluster.status(0)?["data_plane"]["last_drift"] == "");
        for damage in [
            "ip route del 100.64.0.2",
            "ip link set pontoon_wg0 down",
            "wg genkey | wg set pontoon_wg0 private-key /dev/stdin",
            &format!("{peer} allowed-ips 10.9.0.0/16"),
            "rmmod wireguard",
            "date --set=-1hour; ip link del pontoon_wg0",
        ] {
            shell(&overlay, damage)?;
            reaches(one, second).with_context(|| damage.to_owned())?;
        }
        let drift = &cluster.status(0)?["data_plane"]["drift"];
        ensure!(["route", "link", "peer"].iter().all(|kind| drift[kind].as_u64() > Some(0)), "{drift}");
        let key = key_of(cluster, "h2")?;
        fs::remove_dir_all(cluster.daemon(1).data_dir().join("tunnel"))?;
        cluster.cli(0).run("node label h2 key=lost")?;
        wait_for("a new key", SOON, || (key_of(cluster, "h2")? != key).then_some(()).context("the old key"))?;
        reaches(one, second)?;
        cluster.cli(1).run("leave --force")?;
        ensure!(!cluster.daemon(1).data_dir().join("tunnel").exists());
        cluster.hosts()[1].netns.enter(|| Ok(UdpSocket::bind("0.0.0.0:51871").map(drop)?))
    })
}

/// The underlay is IPv6 with its smallest MTU.
#[test]
fn a_port_that_is_taken_or_closed_holds_up_the_switch_and_not_the_traffic() -> Result<()> {
    run_with(Options { hosts: 2, underlay6: true, ..Options::default() }, |cluster| {
        cluster.hosts().iter().try_for_each(|host| host.netns.ip(&format!("link set {LAN_INTERFACE} mtu 1280")))?;
        cluster.form()?;
        let [(one, _), (_, second)] = populate(cluster, "")?;
        let (ping, host) = (cluster.pinger(&one, &second)?, &cluster.hosts()[1].netns);
        let taken = host.enter(|| Ok(UdpSocket::bind("0.0.0.0:51871")?))?;
        cluster.cli(0).run(&format!("{ON} --detach"))?;
        finds(cluster, 0, "encryption", "failure", "h2", &["silent", "no handshake"])?;
        wait_for("the cure", SOON, || {
            cluster.status(1)?.to_string().contains("--tunnel-port").then_some(()).context("none")
        })?;
        drop(taken);
        ensure!(cluster.cli(0).run(ON)?["network"]["mtu"] == 1150);
        shell(&one.netns, &format!("ping -c 1 -M do -s 1122 {}", second.addresses[0]))?;
        ensure!(shell(host, "grep Ip6FragCreates /proc/net/snmp6")?.trim().ends_with("\t0"), "fragments");
        crate::verdict::has_paths(cluster, 1, &["h1 h2 WireGuard ok TIME 1280", "h2 h1 WireGuard ok TIME 1280"])?;

        host.run(
            "nft",
            &["table inet lab { chain input { type filter hook input priority 0; udp dport 51872 drop; }; }"],
        )?;
        let taken = host.enter(|| Ok(UdpSocket::bind("0.0.0.0:51872")?))?;
        cluster.cli(0).run("node rotate-key --detach")?;
        finds(cluster, 0, "encryption", "warning", "h2", &["waits for a handshake"])?;
        cluster.attached(1, "meanwhile", "n")?;
        drop(taken);
        cluster.cli(1).run("detach --name meanwhile")?;
        finds(cluster, 1, "encryption", "warning", "h1", &["waits for a handshake"])?;
        host.run("nft", &["delete table inet lab"])?;
        shows(cluster, "status", "/cluster/key_rotation", Value::Null)?;
        ping.lost_nothing(100).map(drop)
    })
}

#[test]
fn a_host_behind_nat_joins_and_rotates() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        let (router, host) = (cluster.router(), &cluster.hosts()[1].netns);
        router.ip(&format!("link add home up type veth peer name home netns {}", host.name()))?;
        router.ip("addr add 172.30.0.1/24 dev home")?;
        let nat = "chain nat { type nat hook postrouting priority 100; iif home masquerade random; };";
        let closed = "chain closed { type filter hook forward priority 0; oif home ct state new drop; };";
        router.run("nft", &[&format!("table ip lab {{ {nat} {closed} }}")])?;
        host.ip(&format!("link del {LAN_INTERFACE}"))?;
        shell(host, "ip addr add 172.30.0.2/24 dev home; ip link set home up; ip route add default via 172.30.0.1")?;
        cluster.init()?;
        cluster.cli(0).run("cluster set encryption=required")?;
        let joined = cluster.cli(1).run(&format!("join {} --name h2 --behind-nat", cluster.token()))?;
        ensure!(joined["warnings"] == json!([]), "{joined}");
        let [(one, _), (_, second)] = populate(cluster, "")?;
        let ping = cluster.pinger(&one, &second)?;
        cluster.cli(1).run("node rotate-key --all")?;
        ping.lost_nothing(100)?;
        ensure!(cluster.status(0)?["data_plane"]["last_drift"] == "");
        (0..2).try_for_each(|host| is_well(cluster, host).map(drop))?;
        // The reachable side forgets the address of the NAT.
        cluster.overlay(0).ip("link del pontoon_wg1")?;
        reaches(&one, &second)
    })
}

#[test]
fn a_host_without_wireguard_is_told_and_refused() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.init()?;
        cluster.cli(0).run("cluster set encryption=required")?;
        cluster.cli(0).run("network create n --internal")?;
        fs::create_dir_all("/run/modprobe.d")?;
        // modprobe ignores hidden files.
        let blocked = tempfile::Builder::new().prefix("lab").suffix(".conf").tempfile_in("/run/modprobe.d")?;
        fs::write(&blocked, "install wireguard /bin/false\n")?;
        shell(cluster.router(), "rmmod wireguard")?;
        cluster.cli(1).refuses(&cluster.join_line(1, 0), "NO_TUNNEL", &["modprobe wireguard"])?;
        cluster.cli(0).run("cluster set encryption=wanted")?;
        ensure!(cluster.join(1, 0)?["warnings"].to_string().contains("no WireGuard"));
        finds(cluster, 1, "encryption", "failure", "", &["no WireGuard"])?;
        let [one, two] = [cluster.container(0, "c0")?, cluster.container(1, "c1")?];
        cluster.cli(0).refuses(&one.attach_line("n", ""), "KERNEL", &["no WireGuard"])?;
        cluster.cli(1).refuses(&two.attach_line("n", ""), "NO_TUNNEL", &["h2"])?;
        drop(blocked);
        // The daemon looks for the module twice a minute. Commands in a loop would slow the emulated clock down.
        let keys = cluster.daemon(1).data_dir().join("tunnel");
        wait_for("a key", 4 * SOON, || keys.exists().then_some(()).context("no folder"))?;
        wait_for("the module", SOON, || cluster.attach(&two, "n", ""))?;
        reaches(&two, &wait_for("the first host", SOON, || cluster.attach(&one, "n", ""))?)
    })
}

#[test]
fn no_guard_opens_at_any_act_with_docker() -> Result<()> {
    crate::guards::act_with_docker(crate::guards::Interfaces::Two, true)
}
