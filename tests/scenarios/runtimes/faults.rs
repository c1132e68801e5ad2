//! Podman and containerd under load, and through kills and power cuts.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Software};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;
use serde_json::Value;

use super::{SOON, answers, create_network, lose_the_voter, on_hosts, port_leads_to, run_server, server};

const BOTH: Software = Software { containerd: true, ..Software::PODMAN };

/// Starts twenty containers at once, while `podman ps` takes the same locks. A deadlock ends at the timeout.
const PARALLEL_STARTS: &str = r#"
systemctl stop podman.service
(until [ -e /run/started ]; do timeout -s KILL 120 podman ps --all >/dev/null; done) &
lister=$!
seq 20 | xargs -P 20 -I N timeout -s KILL 120 podman run -d --net app --name cN -l pontoon.service=many pontoon-test || failed=1
touch /run/started
wait "$lister"
[ -z "$failed" ]
"#;

/// Returns the names of the second host's entries in a list of `pontoon`.
fn names_in(list: &Value, node: &str, name: &str) -> Vec<String> {
    let own = list.as_array().into_iter().flatten().filter(|entry| entry[node] == "h2");
    let mut names: Vec<String> = own.filter_map(|entry| Some(entry.pointer(name)?.as_str()?.to_owned())).collect();
    names.sort();
    names
}

/// Returns the names that a command of the second host prints, in order.
fn printed(cluster: &Cluster, line: &str) -> Result<Vec<String>> {
    let names: BTreeSet<String> = cluster.booted(1).run(line)?.lines().map(str::to_owned).collect();
    Ok(names.into_iter().collect())
}

/// Waits until `ps`, the leases and the kernel have exactly the containers that the second host's engines list.
fn equals_the_engines(cluster: &Cluster, after: &str, count: usize) -> Result<()> {
    wait_for(&format!("the engines' lists after {after}"), SOON * 3, || {
        let running = printed(cluster, "podman ps --format '{{.Names}}'; ctr task ls | awk '/RUNNING/ {print $1}'")?;
        let stopped = printed(cluster, "podman ps -a --format '{{.Names}} {{.State}}' | awk '!/running/ {print $1}'")?;
        ensure!(running.len() == count, "the engines run {running:?}");

        let cli = cluster.cli(0);
        let listed = names_in(&cli.run("ps")?["containers"], "node", "/name");
        ensure!(listed == running, "ps has {listed:?} instead of {running:?}");

        for (state, expected) in [("active", &running), ("kept", &stopped), ("pending", &Vec::new())] {
            let leases =
                names_in(&cli.run(&format!("lease ls --state {state}"))?["leases"], "node_name", "/lease/name");
            ensure!(leases == *expected, "the {state} leases are {leases:?} instead of {expected:?}");
        }
        kernel_has(cluster, count, running.iter().any(|name| name == "web"))
    })
}

/// Checks the number of the containers' interfaces on the second host, and the rule for its port 8080.
fn kernel_has(cluster: &Cluster, count: usize, has_port: bool) -> Result<()> {
    let host = &cluster.hosts()[1].netns;
    for netns in [host, cluster.overlay(1)] {
        let links = netns.run("ip", &["-o", "link", "show", "type", "veth"])?;
        let ports = links.lines().filter(|link| link.contains(" master "));
        ensure!(ports.count() == count, "{} has not {count} interfaces of containers: {links}", netns.name());
    }

    // An older nft can crash on the tables of the host's nft.
    let rules = cluster.booted(1).run("nft --stateless list ruleset")?;
    ensure!(rules.contains(" 8080") == has_port, "the port should be open: {has_port}; {rules}");
    Ok(())
}

#[test]
fn twenty_parallel_starts_beside_ps_end_in_time_before_release() -> Result<()> {
    on_hosts(1, &[BOTH], |cluster| {
        create_network(cluster, "app", "")?;
        cluster.booted(1).run(PARALLEL_STARTS)?;
        equals_the_engines(cluster, "the starts", 20)?;

        wait_for("the labels of all containers", SOON, || {
            let listed = cluster.cli(0).run("ps")?;
            let mut containers = listed["containers"].as_array().context("no containers")?.iter();
            ensure!(containers.all(|container| container["services"][0]["state"] == "ready"), "{listed}");
            Ok(())
        })?;

        cluster.booted(1).run("timeout -s KILL 120 podman rm --force --all")?;
        equals_the_engines(cluster, "the removals", 0)
    })
}

#[test]
fn kills_and_power_cuts_leave_nothing_behind_before_release() -> Result<()> {
    on_hosts(1, &[BOTH], |cluster| {
        create_network(cluster, "app", "")?;
        run_server(cluster.engine(0), "db", "")?;
        run_server(cluster.podman(1), "always", "--restart always")?;
        run_server(cluster.podman(1), "web", "-p 8080:80")?;
        for name in ["killed", "removed", "cut"] {
            run_server(cluster.podman(1), name, "")?;
            cluster.booted(1).ctr_run(&format!("ctr-{name}"), "", "sleep 1d")?;
        }
        equals_the_engines(cluster, "the starts", 8)?;

        // `ctr` sends no DEL for a container that ends by itself.
        cluster.booted(1).run("kill -9 $(podman inspect -f '{{.State.Pid}}' killed) $(cat /run/ctr-killed.pid)")?;
        equals_the_engines(cluster, "the kills", 6)?;

        cluster.daemon(1).kill9()?;
        cluster.booted(1).run("podman stop web; podman rm --force removed")?;
        cluster.booted(1).ctr_stop("ctr-removed")?;
        cluster.podman(1).refuses(&format!("run --rm --net app {IMAGE} true"), &["pontoond"])?;
        cluster.podman(1).docker(&format!("run --rm {IMAGE} true"))?;
        cluster.daemon(1).up()?;
        equals_the_engines(cluster, "the stops without the daemon", 3)?;

        for _ in 0..2 {
            cluster.podman(1).docker("start web")?;
            port_leads_to(cluster, "web")?;

            cluster.cut_power(1)?;
            cluster.boot(1)?;
            equals_the_engines(cluster, "a power cut", 1)?;
            answers("always", |line| cluster.engine(0).exec("db", line))?;
        }

        cluster.podman(1).docker("rm --force --all")?;
        equals_the_engines(cluster, "the removals", 0)
    })
}

#[test]
fn a_restart_by_policy_that_has_failed_without_the_daemon_is_repeated_before_release() -> Result<()> {
    on_hosts(1, &[BOTH], |cluster| {
        create_network(cluster, "app", "")?;
        let kill = |name: &str| format!("kill -9 $(podman inspect -f '{{{{.State.Pid}}}}' {name})");
        let state = |name: &str| format!("podman inspect -f '{{{{.State.Status}}}} {{{{.RestartCount}}}}' {name}");
        let becomes = |cluster: &Cluster, name: &str, expected: &str| {
            wait_for(&format!("{name} to be {expected}"), SOON, || {
                let found = cluster.booted(1).run(&state(name))?;
                ensure!(found.trim() == expected, "{found}");
                Ok(())
            })
        };

        // The container that its user has stopped has had a restart, too.
        for name in ["crashed", "stopped"] {
            run_server(cluster.podman(1), name, "--restart always")?;
        }
        cluster.booted(1).run(&kill("stopped"))?;
        becomes(cluster, "stopped", "running 1")?;

        cluster.daemon(1).kill9()?;
        cluster.booted(1).run(&format!("podman stop --time 0 stopped; {}", kill("crashed")))?;
        becomes(cluster, "crashed", "exited 1")?;

        cluster.daemon(1).up()?;
        equals_the_engines(cluster, "the daemon's return", 1)?;
        ensure!(printed(cluster, "podman ps --format '{{.Names}}'")? == ["crashed"], "another container runs");
        Ok(())
    })
}

#[test]
fn a_host_boots_with_its_containers_while_the_voter_is_dead_before_release() -> Result<()> {
    on_hosts(1, &[BOTH], |cluster| {
        create_network(cluster, "app", "")?;
        run_server(cluster.engine(0), "db", "--restart always")?;
        run_server(cluster.podman(1), "web", "--restart always -p 8080:80")?;
        lose_the_voter(cluster)?;

        // docs/known-issues.md: only a network from before the outage takes new containers.
        cluster.podman(1).refuses("network create -d pontoon new", &["majority"])?;
        run_server(cluster.podman(1), "late", "--restart always")?;

        let inspect = "inspect --format {{.NetworkSettings.Networks.app.IPAddress}} web late";
        let before = cluster.podman(1).docker(inspect)?;
        for switch_off in [Cluster::cut_power, Cluster::shut_down] {
            switch_off(cluster, 1)?;
            cluster.boot(1)?;

            let after = cluster.podman(1).docker(inspect)?;
            ensure!(after == before, "the addresses were {before:?}, and are {after:?}");
            answers("late", |line| cluster.podman(1).exec("web", line))?;
            port_leads_to(cluster, "web")?;
        }

        cluster.booted(1).ctr_run("job", "", &server("job"))?;
        answers("web", |line| cluster.booted(1).ctr_exec("job", line))?;

        cluster.boot(0)?;
        for name in ["web", "late", "job"] {
            answers(name, |line| cluster.engine(0).exec("db", line))?;
        }
        equals_the_engines(cluster, "the voter's return", 3)
    })
}

/// The workaround of docs/known-issues.md for podman's unit.
#[test]
fn a_failed_start_at_a_boot_leaves_the_other_containers_running_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        create_network(cluster, "app", "")?;
        run_server(cluster.podman(0), "web", "--restart always")?;

        // The folder does not outlast a boot.
        cluster.booted(0).run("mkdir /run/lost")?;
        run_server(cluster.podman(0), "broken", "--restart always -v /run/lost:/lost")?;

        let drop_in = "/etc/systemd/system/podman-restart.service.d/override.conf";
        cluster.booted(0).write(drop_in, "[Service]\nSuccessExitStatus=125\n")?;
        cluster.shut_down(0)?;
        cluster.boot(0)?;

        let unit = cluster.booted(0).run("systemctl show --property ActiveState,ExecMainStatus podman-restart")?;
        ensure!(unit.contains("ExecMainStatus=125") && unit.contains("ActiveState=active"), "{unit}");

        run_server(cluster.podman(0), "client", "")?;
        answers("web", |line| cluster.podman(0).exec("client", line))
    })
}

#[test]
fn only_a_refused_container_with_a_restart_policy_starts_later_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        create_network(cluster, "app", "")?;
        let podman = cluster.podman(0).clone();
        for (name, policy) in [("job", "no"), ("first", "always"), ("second", "always")] {
            run_server(&podman, name, &format!("--restart {policy}"))?;
        }

        // The second round shows that the error of the first round is forgotten.
        for refused in ["first", "second"] {
            podman.docker("stop --all -t 0")?;
            cluster.daemon(0).term()?;
            podman.refuses(&format!("start job {refused}"), &["pontoond"])?;
            cluster.daemon(0).up()?;

            answers(refused, |line| podman.exec(refused, line))?;
            let running = podman.docker("ps --format {{.Names}}")?;
            ensure!(running.trim() == refused, "{running}");
        }
        Ok(())
    })
}

/// Checks that the container of each engine reaches the others, and that the port is open.
fn three_engines_work(cluster: &Cluster) -> Result<()> {
    let host = cluster.booted(1);
    for name in ["db", "web", "job"] {
        answers(name, |line| host.docker().exec("db", line))?;
        answers(name, |line| host.podman().exec("web", line))?;
        answers(name, |line| host.ctr_exec("job", line))?;
        answers(name, |line| cluster.engine(0).exec("far", line))?;
    }
    port_leads_to(cluster, "web")
}

/// Waits until the second host has these containers, running or stopped.
fn has_only(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    wait_for("the host's containers", SOON * 3, || {
        let listed = names_in(&cluster.cli(0).run("ps --all")?["containers"], "node", "/name");
        ensure!(listed == expected, "{listed:?} instead of {expected:?}");
        Ok(())
    })
}

#[test]
fn engines_on_one_host_leave_each_other_alone_before_release() -> Result<()> {
    on_hosts(1, &[Software { docker: true, ..BOTH }], |cluster| {
        let docker = cluster.booted(1).docker().clone();
        let podman = cluster.podman(1).clone();
        create_network(cluster, "app", "")?;
        run_server(cluster.engine(0), "far", "")?;
        run_server(&docker, "db", "--restart always")?;
        run_server(&podman, "web", "-p 8080:80")?;
        cluster.booted(1).ctr_run("job", "", &server("job"))?;
        three_engines_work(cluster)?;

        for (engine, name) in [(&docker, "d-idle"), (&docker, "d-gone"), (&podman, "p-idle"), (&podman, "p-gone")] {
            run_server(engine, name, "")?;
            answers(name, |line| cluster.engine(0).exec("far", line))?;
            engine.docker(&format!("stop {name}"))?;
        }

        // Only a scan of each engine can find these removals.
        cluster.daemon(1).kill9()?;
        cluster.booted(1).run("podman rm p-gone; docker rm d-gone")?;
        cluster.daemon(1).up()?;
        cluster.booted(1).run("systemctl restart docker")?;
        has_only(cluster, &["d-idle", "db", "job", "p-idle", "web"])?;
        three_engines_work(cluster)?;

        podman.refuses(&format!("run --rm --net app --name db {IMAGE} true"), &["has a container db"])?;
        fails_with(cluster.booted(1).ctr_run("web", "", "true"), "has a container web")?;

        // Docker tells the name only after the start, so it cannot be refused.
        docker.docker(&format!("run -d --net app --name web --network-alias second {IMAGE} {}", server("second")))?;
        answers("db", |line| docker.exec("web", line))?;
        answers("second", |line| podman.exec("web", line))?;
        docker.docker("rm --force web")?;

        has_only(cluster, &["d-idle", "db", "job", "p-idle", "web"])?;
        three_engines_work(cluster)
    })
}
