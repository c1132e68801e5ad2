//! The daemon follows podman's containers, and gives podman the cluster's networks.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project, Software};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::{elapse, wait_for};
use serde_json::json;

use super::{SOON, answers, create_network, on_hosts, run_server, server};
use crate::discovery::caller::Caller;
use crate::services::{items, mentions, shows};

/// Folder of podman's networks.
const NETWORKS: &str = "/etc/containers/networks";
/// Age from which the daemon doubts the tag of a created container.
const CREATION_AGE: Duration = Duration::from_secs(6);
/// Time in which the daemon ends the lists that a start has caused.
const LIST_PAUSE: Duration = Duration::from_secs(3);
/// Options of a health check that passes while the file `/ok` exists.
const CHECKED: &str = r#"--health-cmd ["cat","/ok"] --health-interval 2s --health-retries 1"#;

/// Waits until a backend of the service `web` is in a state.
#[track_caller]
pub(super) fn has_state(cluster: &Cluster, name: &str, state: &str) -> Result<()> {
    shows(cluster, 0, "service inspect web", |answer| {
        items(&answer["service"]["backends"]).any(|backend| backend["name"] == name && backend["state"] == state)
    })
}

/// Waits until the cluster has no container with a name, running or stopped.
#[track_caller]
pub(super) fn is_forgotten(cluster: &Cluster, name: &str) -> Result<()> {
    shows(cluster, 0, "ps -a", |answer| !answer.to_string().contains(&format!("{name:?}")))
}

#[track_caller]
pub(super) fn warns(cluster: &Cluster, words: &[&str]) -> Result<()> {
    shows(cluster, 0, "status", |status| mentions(&status["problems"], words))
}

#[track_caller]
pub(super) fn is_quiet(cluster: &Cluster) -> Result<()> {
    shows(cluster, 0, "status", |status| items(&status["problems"]).next().is_none())
}

/// Waits until podman has exactly these networks with Pontoon's driver.
fn lists(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    wait_for(&format!("the networks {expected:?}"), SOON, || {
        let listed = cluster.podman(0).docker("network ls -q --filter driver=pontoon")?;
        ensure!(listed.lines().eq(expected.iter().copied()), "{listed:?}");
        Ok(())
    })
}

#[test]
fn the_rows_follow_podmans_containers_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        create_network(cluster, "app", "")?;

        labels_count_from_the_first_packet(cluster)?;
        an_image_opens_nothing(cluster)?;
        health_and_names_follow(cluster)?;
        a_pod_is_one_backend(cluster)?;
        changes_without_the_daemon_are_found(cluster)?;
        containers_serve_without_the_socket(cluster)?;
        labels_count_without_events(cluster)
    })
}

fn labels_count_from_the_first_packet(cluster: &Cluster) -> Result<()> {
    let podman = cluster.podman(0);
    create_network(cluster, "strict", "--label pontoon.policy=enforce")?;
    let allow = "-l pontoon.allow=label=role=friend:80";
    podman.docker(&format!("run -d --net strict --name db {allow} {IMAGE} {}", server("db")))?;

    // TCP repeats a lost first packet only after a second.
    let call = |role: &str| format!("run --rm --net strict -l role={role} {IMAGE} nc -w 1 db 80");
    ensure!(podman.docker(&call("friend"))? == "db");
    podman.refuses(&call("stranger"), &["timed out"])?;

    podman.docker("rm -f -t 0 db")?;
    is_forgotten(cluster, "db")
}

fn an_image_opens_nothing(cluster: &mut Cluster) -> Result<()> {
    let podman = cluster.podman(0).clone();
    podman.docker(&format!("create --name model {IMAGE}"))?;
    podman.docker("commit -q --change LABEL=pontoon.service=door model greedy")?;

    podman.docker("run -d --net app --name guest greedy sleep 1d")?;
    warns(cluster, &["pontoon.service", "guest", "image"])?;
    shows(cluster, 0, "service ls", |answer| !answer.to_string().contains("door"))?;

    // The tag moves between the creation and the start. The events would show even a short-lived service.
    podman.docker("create --net app --name later -l pontoon.replicas=true greedy sleep 1d")?;
    podman.docker(&format!("tag {IMAGE} greedy"))?;
    elapse(CREATION_AGE);
    podman.docker("start later")?;
    warns(cluster, &["pontoon.service", "later", "image"])?;
    shows(cluster, 0, "events", |answer| answer.to_string().contains("later") && !answer.to_string().contains("door"))?;
    let log = fs::read_to_string(cluster.daemon(0).log())?;
    ensure!(!log.contains("count only after its start"), "a request has waited for a lock of podman");

    podman.docker("rm -f -t 0 guest later model").map(drop)
}

fn health_and_names_follow(cluster: &Cluster) -> Result<()> {
    let podman = cluster.podman(0);
    run_server(podman, "w1", &format!("-l pontoon.service=web --expose 7123 --stop-signal CONT {CHECKED}"))?;
    has_state(cluster, "w1", "unhealthy")?;
    shows(cluster, 0, "network inspect app", |answer| mentions(&answer["endpoints"], &["w1", "7123"]))?;

    for (command, name, state) in [
        ("exec w1 touch /ok", "w1", "ready"),
        ("rename w1 w2", "w2", "ready"),
        ("pause w2", "w2", "unhealthy"),
        ("unpause w2", "w2", "ready"),
    ] {
        podman.docker(command)?;
        has_state(cluster, name, state)?;
    }

    let address = || podman.docker("inspect -f {{.NetworkSettings.Networks.app.IPAddress}} w2");
    let first = address()?;
    cluster.booted(0).run("systemd-run --quiet podman stop -t 600 w2")?;
    has_state(cluster, "w2", "stopping")?;
    podman.docker("kill w2")?;
    has_state(cluster, "w2", "stopped")?;

    for command in ["start w2", "network reload w2"] {
        podman.docker(command)?;
        has_state(cluster, "w2", "ready")?;
        ensure!(address()? == first, "`{command}` has changed the address");
    }

    podman.docker("network disconnect app w2")?;
    is_forgotten(cluster, "w2")?;
    warns(cluster, &["podman_label", "w2", "driver pontoon"])?;
    podman.docker("rm -f -t 0 w2").map(drop)
}

fn a_pod_is_one_backend(cluster: &Cluster) -> Result<()> {
    let podman = cluster.podman(0);
    podman.docker("pod create --network app -l pontoon.service=web shop")?;
    podman.docker(&format!("run -d --pod shop --name front {IMAGE} {}", server("shop")))?;
    has_state(cluster, "shop", "ready")?;
    answers("shop", |line| podman.exec("front", line))?;

    podman.docker(&format!("run -d --pod shop --name side -l pontoon.publish=81 {CHECKED} {IMAGE} sleep 1d"))?;
    has_state(cluster, "shop", "unhealthy")?;
    warns(cluster, &["pontoon.publish", "side", "container's pod"])?;
    podman.exec("side", "touch /ok")?;
    has_state(cluster, "shop", "ready")?;

    podman.docker("pod rm -f -t 0 shop")?;
    is_forgotten(cluster, "shop")?;
    is_quiet(cluster)
}

fn changes_without_the_daemon_are_found(cluster: &mut Cluster) -> Result<()> {
    let podman = cluster.podman(0).clone();
    for name in ["removed", "disconnected"] {
        run_server(&podman, name, "")?;
    }
    run_server(&podman, "old", "-l pontoon.service=web")?;

    cluster.daemon(0).term()?;
    for command in ["rm -f -t 0 removed", "network disconnect app disconnected", "rename old new"] {
        podman.docker(command)?;
    }
    cluster.daemon(0).up()?;

    has_state(cluster, "new", "ready")?;
    is_forgotten(cluster, "removed")?;
    is_forgotten(cluster, "disconnected")?;
    is_quiet(cluster)
}

fn containers_serve_without_the_socket(cluster: &Cluster) -> Result<()> {
    let host = cluster.booted(0);
    host.run("systemctl stop podman.socket podman.service")?;

    host.podman().docker("restart -t 0 new")?;
    run_server(host.podman(), "late", "-l pontoon.service=web")?;
    has_state(cluster, "new", "ready")?;
    warns(cluster, &["podman_down", "systemctl restart podman.socket"])?;

    host.run("systemctl restart podman.socket")?;
    has_state(cluster, "late", "ready")?;
    is_quiet(cluster)
}

fn labels_count_without_events(cluster: &Cluster) -> Result<()> {
    let host = cluster.booted(0);
    host.write("/etc/containers/containers.conf.d/silent.conf", "[engine]\nevents_logger = 'none'\n")?;
    host.run("systemctl stop podman.service")?;

    run_server(host.podman(), "unheard", "-l pontoon.service=web")?;
    has_state(cluster, "unheard", "ready")?;
    host.podman().docker("pause unheard")?;
    has_state(cluster, "unheard", "unhealthy")?;
    shows(cluster, 0, "doctor", |answer| mentions(&answer["findings"], &["warning", "events_logger"]))
}

#[test]
fn podman_has_the_networks_of_the_cluster_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let host = cluster.booted(0);
        host.podman().docker("network create own")?;
        let foreign = host.run(&format!("cat {NETWORKS}/*.json"))?;

        doctor_knows_podman(cluster)?;
        files_follow_the_cluster(cluster)?;
        no_wish_is_dropped(cluster)?;
        docker_compose_works(cluster, ComposeVersion::Two)?;
        docker_compose_works(cluster, ComposeVersion::Newest)?;
        podman_compose_works(cluster)?;

        let left = cluster.cli(0).run("leave --force")?;
        ensure!(items(&left["warnings"]).next().is_none(), "{left}");
        ensure!(host.run(&format!("cat {NETWORKS}/*.json"))? == foreign);
        Ok(())
    })
}

fn doctor_knows_podman(cluster: &Cluster) -> Result<()> {
    // The second command is the effect of the package podman-docker.
    for command in ["true", "ln -s /run/podman/podman.sock /run/docker.sock"] {
        cluster.booted(0).run(command)?;
        shows(cluster, 0, "doctor", |answer| {
            mentions(&answer["findings"], &["podman", "has the plugin"]) && !mentions(&answer["findings"], &["Docker"])
        })?;
        is_quiet(cluster)?;
    }
    Ok(())
}

fn files_follow_the_cluster(cluster: &Cluster) -> Result<()> {
    let names = ["own", "podman", "app"];
    for name in names {
        cluster.cli(0).run(&format!("network create {name} --label kind=test"))?;
    }
    lists(cluster, &["app"])?;
    warns(cluster, &["podman network rm own"])?;
    warns(cluster, &["podman forbids the name"])?;

    ensure!(cluster.podman(0).docker("network prune -f --filter label=kind=test")? == "app");
    lists(cluster, &["app"])?;

    for name in names {
        cluster.cli(0).run(&format!("network rm {name}"))?;
    }
    lists(cluster, &[])?;
    is_quiet(cluster)
}

fn no_wish_is_dropped(cluster: &Cluster) -> Result<()> {
    let podman = cluster.podman(0);
    for (flags, reason) in [
        ("-o isolate=true", "isolate"),
        ("--label pontoon.encrypted=maybe", "neither true nor false"),
        ("-o metric=50", "metric"),
        ("--dns 192.0.2.1", "--dns"),
        ("--route 10.9.0.0/24,10.8.0.1", "--route"),
        ("--ipam-driver dhcp", "--ipam-driver"),
    ] {
        podman.refuses(&format!("network create -d pontoon {flags} bad"), &[reason])?;
    }

    let flags = "--subnet 10.77.0.0/24 --ip-range 10.77.0.128/25 --ipv6 --internal -o mtu=1300";
    podman.docker(&format!("network create -d pontoon {flags} --label pontoon.multicast=true full"))?;
    let made = &cluster.cli(0).run("network inspect full")?["network"];
    ensure!(made["multicast"] == true && made["internal"] == true, "{made}");

    let inside = podman.docker(&format!("run --rm --net full {IMAGE} ip address show eth0"))?;
    ensure!(["mtu 1300", "inet 10.77.0.12", "inet6 fd"].iter().all(|text| inside.contains(text)), "{inside}");

    // docs/known-issues.md: `--dns-drop` undoes the update.
    podman.docker("network update --dns-add 192.0.2.1 full")?;
    podman.refuses(&format!("run --rm --net full {IMAGE} true"), &["--dns-drop"])?;
    podman.docker("network update --dns-drop 192.0.2.1 full")?;

    // docs/known-issues.md: a container takes the server that its network refuses.
    let servers = podman.docker(&format!("run --rm --net full --dns 192.0.2.1 {IMAGE} cat /etc/resolv.conf"))?;
    ensure!(servers.contains("nameserver 192.0.2.1"), "{servers}");
    lists(cluster, &["full"])?;
    is_quiet(cluster)
}

/// Returns a compose file. `settings` are further fields of its network.
fn compose_file(settings: &str) -> String {
    let service = format!("image: '{IMAGE}', container_name: front, stop_signal: SIGKILL, command: {}", server("web"));
    format!("services:\n  web: {{{service}}}\nnetworks:\n  default: {{driver: pontoon, {settings}}}\n")
}

fn docker_compose_works(cluster: &Cluster, version: ComposeVersion) -> Result<()> {
    let podman = cluster.podman(0);
    let project = |settings: &str| Project::with_file(version, podman, "shop", &compose_file(settings));
    let up_and_down = |project: &Project| {
        project.run("up -d")?;
        answers("web", |line| podman.exec("front", line))?;
        project.run("down")
    };
    let remove = || wait_for("the removal", SOON, || cluster.cli(0).run("network rm shop_default")).map(drop);

    let with_options = project("ipam: {driver: pontoon}, driver_opts: {multicast: 'true'}")?;
    up_and_down(&with_options)?;
    warns(cluster, &["network shop_default is plain", "driver_opts"])?;
    up_and_down(&with_options)?;

    let with_labels = project("labels: {pontoon.multicast: 'true', pontoon.encrypted: 'false'}")?;
    let refusal = format!("{:?}", with_labels.run("up -d"));
    ensure!(refusal.contains("--multicast is false") && refusal.contains("pontoon network rm"), "{refusal}");

    remove()?;
    up_and_down(&with_labels)?;
    shows(cluster, 0, "network inspect shop_default", |answer| answer["network"]["multicast"] == true)?;
    is_quiet(cluster)?;
    remove()
}

fn podman_compose_works(cluster: &Cluster) -> Result<()> {
    let host = cluster.booted(0);
    host.write("/srv/compose.yaml", &compose_file("driver_opts: {multicast: 'true'}"))?;

    for _ in 0..2 {
        host.run("cd /srv && podman-compose up -d")?;
        answers("web", |line| host.podman().exec("front", line))?;
        host.run("cd /srv && podman-compose down")?;
        is_forgotten(cluster, "front")?;
    }
    shows(cluster, 0, "network inspect srv_default", |answer| answer["network"]["multicast"] == true)?;
    is_quiet(cluster)
}

#[test]
fn podman_compose_ignores_no_setting_in_silence_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let host = cluster.booted(0);
        let compose = |line: &str| host.run(&format!("cd /srv && podman-compose {line}"));
        host.write("/srv/compose.yaml", &compose_file(""))?;
        compose("up -d")?;
        compose("down")?;

        // A new daemon gives podman the other networks, but not the one of Compose.
        host.run("systemctl restart pontoond")?;
        create_network(cluster, "last", "")?;
        lists(cluster, &["last"])?;
        host.write("/srv/compose.yaml", &compose_file("labels: {pontoon.egress: enforce}"))?;
        fails_with(compose("up -d"), "pontoon.egress")?;
        cluster.cli(0).run("policy mode srv_default enforce --egress")?;
        compose("up -d")?;
        answers("web", |line| host.podman().exec("front", line))?;
        is_quiet(cluster)?;

        // docs/known-issues.md: the network outlasts `down`, and its removal lets each setting of the file count.
        host.write("/srv/compose.yaml", &compose_file("driver_opts: {multicast: 'true'}"))?;
        compose("down")?;
        wait_for("the removal", SOON, || cluster.cli(0).run("network rm srv_default"))?;
        compose("up -d")?;
        shows(cluster, 0, "network inspect srv_default", |answer| answer["network"]["multicast"] == true)?;

        // A network with a chosen name comes back, and then starts no container of its project.
        compose("down")?;
        host.write("/srv/compose.yaml", &compose_file("name: chosen"))?;
        compose("up -d")?;
        compose("down")?;
        host.run("systemctl restart pontoond")?;
        lists(cluster, &["chosen", "last"])?;

        fails_with(compose("up -d && podman start front"), "Compose has not compared it")?;
        compose("down && podman-compose up -d")?;
        host.podman().exec("front", "ip addr show dev eth0").map(drop)
    })
}

#[test]
fn a_lost_row_is_repaired_or_named_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        create_network(cluster, "app", "--ipv6")?;
        let host = cluster.booted(0);
        let podman = host.podman();
        let options = "--name lost --network-alias front -l pontoon.service=web -p 8080:80 --stop-timeout 0";
        let id = podman.docker(&format!("run -d --net app {options} {IMAGE} {}", server("front")))?;
        run_server(podman, "client", "")?;

        let call =
            json!({"container_id": id, "network": {"name": "app"}, "network_options": {"interface_name": "eth0"}});
        let lose = || host.run(&format!("echo '{call}' | /usr/libexec/netavark/pontoon teardown /run/netns/lost"));
        let addresses = || host.run("podman exec lost ip address show eth0 | grep -E 'ether|global'");
        let before = addresses()?;
        lose()?;
        shows(cluster, 0, "status", |status| status.to_string().contains("lost got its network app back"))?;

        assert_eq!(addresses()?, before);
        answers("front", |line| podman.exec("client", line))?;
        has_state(cluster, "lost", "ready")?;
        ensure!(podman.exec("client", &format!("nc -w 2 {} 8080", cluster.hosts()[0].address))?.trim() == "front");

        // Another container takes the address while the daemon cannot ask podman.
        let address = podman.docker("inspect -f {{.NetworkSettings.Networks.app.IPAddress}} lost")?;
        host.run("systemctl stop podman.socket podman.service")?;
        lose()?;
        run_server(podman, "rival", &format!("--ip {address}"))?;
        host.run("systemctl start podman.socket")?;
        warns(cluster, &["podman_unconnected", &address, "podman restart lost"])?;

        podman.docker("restart lost")?;
        answers("front", |line| podman.exec("client", line))?;
        is_quiet(cluster)
    })
}

/// The workarounds of docs/known-issues.md.
#[test]
fn the_late_or_missing_knowledge_about_podman_has_cures_before_release() -> Result<()> {
    on_hosts(1, &[Software::PODMAN], |cluster| {
        let podman = cluster.podman(1);
        cluster.cli(0).run("network create app --discover demo. --wait")?;
        wait_for("a repeated start", SOON, || podman.docker(&format!("run --rm --net app {IMAGE} true")))?;

        only_a_running_container_is_renamed_at_once(cluster)?;
        a_restart_brings_the_name_of_an_interface_back(cluster)?;
        doctor_misses_a_wrong_mount(cluster)?;

        // docs/what-works.md: the cluster does not know a container that has never started.
        create_network(cluster, "unused", "")?;
        podman.docker(&format!("create --net unused --name early {IMAGE}"))?;
        cluster.cli(0).run("network rm unused").map(drop)
    })
}

fn only_a_running_container_is_renamed_at_once(cluster: &Cluster) -> Result<()> {
    let podman = cluster.podman(1);
    let is_listed = |name: &str| shows(cluster, 0, "ps -a", |answer| answer.to_string().contains(&format!("{name:?}")));
    let address =
        |name: &str| podman.docker(&format!("inspect -f {{{{.NetworkSettings.Networks.app.IPAddress}}}} {name}"));
    run_server(podman, "first", "--stop-timeout 0")?;
    let before = address("first")?;

    podman.docker("rename first second")?;
    is_listed("second")?;
    podman.docker("restart second")?;
    ensure!(address("second")? == before, "the container has lost {before}");

    podman.docker("stop second")?;
    podman.docker("rename second third")?;
    podman.docker("start third")?;
    ensure!(address("third")? != before, "the container has kept {before}");
    is_listed("third")
}

fn a_restart_brings_the_name_of_an_interface_back(cluster: &Cluster) -> Result<()> {
    let host = cluster.booted(1);
    let podman = host.podman();
    let id = podman
        .docker(&format!("run -d --net app:interface_name=net7 --name lost --stop-timeout 0 {IMAGE} sleep 1d"))?;

    let call = json!({"container_id": id, "network": {"name": "app"}, "network_options": {"interface_name": "net7"}});
    host.run(&format!("echo '{call}' | /usr/libexec/netavark/pontoon teardown /run/netns/lost"))?;
    wait_for("the new interface", SOON, || podman.exec("lost", "ip address show eth0"))?;

    podman.docker("restart lost")?;
    podman.exec("lost", "ip address show net7").map(drop)
}

fn doctor_misses_a_wrong_mount(cluster: &Cluster) -> Result<()> {
    let podman = cluster.podman(1);
    let mount = "-v /run/pontoon-discovery:/run/pontoon-discovery:ro";
    podman.docker(&format!("run -d --net none --name tool {mount} {IMAGE} sleep 1d"))?;
    shows(cluster, 1, "doctor", |answer| !mentions(&answer["findings"], &["container tool"]))?;

    // The manual's checks: the mount has the socket, and the container is on a network with discovery.
    run_server(podman, "proxy", mount)?;
    podman.exec("proxy", "test -S /run/pontoon-discovery/docker.sock")?;
    Caller::new(podman.netns("proxy")?, podman.discovery_socket()).sees(&["lost", "proxy", "third"])
}

#[test]
fn a_service_learns_of_a_stop_with_another_graphroot_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let host = cluster.booted(0);
        host.run(&format!("podman save -q -o /srv/image.tar {IMAGE}; systemctl stop podman.service"))?;
        let storage = "driver = 'vfs'\nrunroot = '/run/containers/moved'\ngraphroot = '/var/lib/containers/moved'";
        host.write("/etc/containers/storage.conf", &format!("[storage]\n{storage}\n"))?;
        host.run("podman load -q -i /srv/image.tar")?;
        create_network(cluster, "app", "")?;

        // The periodic list could find one stop in time, but not two in a row.
        for name in ["w1", "w2"] {
            run_server(host.podman(), name, "-l pontoon.service=web --stop-signal CONT")?;
            has_state(cluster, name, "ready")?;
            elapse(LIST_PAUSE);
            host.run(&format!("systemd-run --quiet podman stop -t 600 {name}"))?;
            has_state(cluster, name, "stopping")?;
        }
        Ok(())
    })
}

#[test]
fn a_host_pays_for_podman_only_after_its_installation_before_release() -> Result<()> {
    on_hosts(0, &[Software { docker: true, ..Software::PODMAN }], |cluster| {
        let host = cluster.booted(0);
        host.write("/etc/cni/net.d/other.conf", "{}")?;
        host.run("rm /usr/libexec/netavark/pontoon; systemctl restart pontoond")?;
        cluster.cli(0).run("network create app --wait")?;
        run_server(host.docker(), "web", "-p 8080:80")?;

        // Each search reads the CNI files, and so sets their time of access.
        let is_unread = "test $(stat -c %X /etc/cni/net.d/other.conf) = 0";
        let forget = "touch --no-dereference -a -d @0 /etc/cni/net.d/other.conf";
        wait_for("a time without a search", SOON, || host.run(&format!("{forget}; sleep 6; {is_unread}")))?;
        ensure!(!host.run("nft list tables")?.contains(".ports"));
        lists(cluster, &[])?;

        host.run("mkdir -p /usr/local/lib/netavark")?;
        wait_for("a search", SOON, || host.run(&format!("! {is_unread}")))?;
        host.run("ln -s $(command -v pontoon) /usr/local/lib/netavark/")?;
        lists(cluster, &["app"])
    })
}
