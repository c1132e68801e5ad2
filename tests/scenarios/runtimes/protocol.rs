//! The protocols of both plugins: the rules of CNI's specification, bad input, and a missing daemon.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::IpAddr;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use pontoon_tests::lab::{Cluster, CniCall, IMAGE, Options, Software, run_with};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::{elapse, wait_for};
use serde_json::{Value, json};

use super::{SOON, create_network, on_hosts};

/// Time for which the plugin awaits a starting daemon.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a scenario on a host without an engine, with the network `app`.
fn on_one_host(scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --ipv6 --subnet 10.7.0.0/24")?;
        scenario(cluster)
    })
}

/// Checks that a command fails with a code of CNI, with some words, and with a cure.
fn refuses(call: &CniCall, command: &str, code: u32, words: &str) -> Result<()> {
    let Err(error) = call.try_run(command)? else { bail!("{command} succeeds: {call:?}") };
    let text = |key: &str| error[key].as_str().unwrap_or_default();

    ensure!(error["code"] == code && text("msg").contains(words), "expected {code} and {words:?}: {error}");
    ensure!(error["cniVersion"] == call.config["cniVersion"] && !text("details").is_empty(), "{error}");
    Ok(())
}

fn with_variable(call: &CniCall, name: &'static str, value: &str) -> CniCall {
    let mut call = call.clone();
    call.env.insert(name, value.to_owned());
    call
}

fn with_key(call: &CniCall, key: &str, value: impl Into<Value>) -> CniCall {
    let mut call = call.clone();
    call.config[key] = value.into();
    call
}

/// Waits until `pontoon ps --all` lists exactly these containers, all of them active.
fn lists(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    wait_for("the list of containers", SOON, || {
        let listed = cluster.cli(0).run("ps --all")?;
        let rows = listed["containers"].as_array().context("no containers")?;
        let names: Vec<&str> = rows.iter().filter_map(|row| row["name"].as_str()).collect();

        ensure!(names == expected && rows.iter().all(|row| row["state"] == "active"), "{listed}");
        Ok(())
    })
}

#[test]
fn each_version_follows_the_specification_before_release() -> Result<()> {
    on_one_host(|cluster| {
        let web = cluster.container(0, "web")?;
        let db = cluster.container(0, "db")?;
        let peer = cluster.cni(&db, "app").add()?;
        let plain = cluster.cni(&web, "app");

        for version in plain.run("VERSION")?["supportedVersions"].as_array().context("no versions")? {
            let call = with_key(&plain, "cniVersion", version.clone());
            let result = call.run("ADD")?;
            let link = web.interface("eth0")?.context("no eth0")?;
            ensure!(result["cniVersion"] == *version && result["interfaces"][0]["mac"] == link["address"], "{result}");
            peer.iter().try_for_each(|address| web.netns.reaches(*address, 1))?;

            let call = with_key(&call, "prevResult", result);
            with_variable(&call, "CNI_IFNAME", "eth7").run("DEL")?;
            ensure!(call.run("CHECK")?.is_null());

            with_variable(&call, "CNI_NETNS", "").run("DEL")?;
            ensure!(web.interface("eth0")?.is_none(), "DEL has left the interface");
            ensure!(call.run("DEL")?.is_null());
            refuses(&call, "CHECK", 3, "eth0")?;
        }

        // Another engine may own a living container that the list lacks.
        let call = with_key(&plain, "cniVersion", "1.1.0");
        call.add()?;

        // docs/known-issues.md: a second ADD replaces the interface, and so does the advised DEL with an ADD.
        call.add()?;
        call.run("DEL")?;
        call.add()?;
        peer.iter().try_for_each(|address| web.netns.reaches(*address, 1))?;
        web.netns.remove()?;
        with_key(&call, "cni.dev/valid-attachments", Value::Null).run("GC")?;
        lists(cluster, &["db"])?;

        // A plugin never uses a context.
        ensure!(with_variable(&call, "PONTOON_CONTEXT", "missing").run("STATUS")?.is_null());
        refuses(&with_key(&call, "name", "other"), "STATUS", 50, "other")?;

        let line = cluster.container(0, "scripted")?.attach_line("app", "");
        let mut attach = cluster.cli(0).command(&line)?;
        ensure!(attach.env("CNI_COMMAND", "ADD").output()?.status.success(), "a user's own plugin cannot attach");
        lists(cluster, &["db", "scripted"])
    })
}

#[test]
fn bad_input_leaves_nothing_behind_before_release() -> Result<()> {
    on_one_host(|cluster| {
        let ports = |port: u32, protocol: &str| json!({"portMappings": [{"hostPort": port, "containerPort": 80, "protocol": protocol}]});
        let db = cluster.container(0, "db")?;
        let holder = cluster.cni(&db, "app").with_args("IP=10.7.0.9").with_runtime_config(ports(8080, "tcp"));
        holder.add()?;

        let web = cluster.container(0, "web")?;
        let call = cluster.cni(&web, "app");
        let with_args = |args: &str| call.clone().with_args(args);
        let state = || anyhow::Ok([web.netns.run("ip", &["-brief", "link"])?, web.netns.ruleset()?]);
        let before = state()?;

        for (bad, code, words) in [
            (with_key(&call, "encrypted", true), 2, "encrypted"),
            (with_key(&call, "name", "other"), 7, "other"),
            (with_key(&call, "prevResult", 7), 6, "prevResult"),
            (with_key(&call, "runtimeConfig", ports(70_000, "tcp")), 7, "70000"),
            (with_key(&call, "runtimeConfig", ports(81, "sctp")), 7, "sctp"),
            (with_key(&call, "runtimeConfig", ports(8080, "tcp")), 100, "db has the port"),
            (with_variable(&call, "CNI_NETNS", &cluster.file("missing").to_string_lossy()), 4, "CNI_NETNS"),
            (with_variable(&call, "CNI_NETNS", &cluster.hosts()[0].netns.path().to_string_lossy()), 4, "host's own"),
            (with_variable(&call, "CNI_IFNAME", "lo"), 4, "CNI_IFNAME"),
            (with_variable(&call, "CNI_IFNAME", "a/b"), 4, "CNI_IFNAME"),
            (with_args("pontoon.allow=name=a:80;name=b:80"), 4, "name=b:80"),
            (with_args("pontoon.allow-out=a.example:443;b.example:443"), 4, "b.example"),
            (with_args("IP=10.8.0.9"), 7, "10.8.0.9"),
            (with_args("IP=10.7.0.9"), 100, "10.7.0.9"),
            (with_args("MAC=ff:ff:ff:ff:ff:ff"), 7, "ff:ff"),
            (with_args("pontoon.name=db"), 100, "container db"),
            (with_args("IP=10.7.0.10;pontoon.name=a\u{7}b"), 7, "control character"),
            (with_args("pontoon.service=web;pontoon.publish=eighty"), 7, "eighty"),
        ] {
            refuses(&bad, "ADD", code, words)?;
            ensure!(state()? == before, "{bad:?} has left {:?}", state()?);
            lists(cluster, &["db"])?;
            bad.run("DEL")?;
        }

        holder.run("CHECK")?;
        with_args("IP=10.7.0.10").add().map(drop)
    })
}

#[test]
fn a_name_keeps_its_addresses_before_release() -> Result<()> {
    on_one_host(|cluster| {
        let call = |id: &str, args: &str| {
            let container = cluster.container(0, id)?;
            anyhow::Ok(cluster.cni(&container, "app").with_args(args))
        };
        let first = call("run1", "pontoon.name=db")?;
        let addresses = first.add()?;
        first.with_args("").run("DEL")?;

        let job =
            call("job", "NOMAD_JOB_ID=dump/periodic-17;NOMAD_GROUP_NAME=my db;NOMAD_ALLOC_ID=5f1c09aa-77")?.add()?;
        ensure!(job.iter().all(|address| !addresses.contains(address)), "the job has {job:?}");
        ensure!(call("run2", "pontoon.name=db")?.add()? == addresses, "db has lost {addresses:?}");

        let wishes = json!({"ips": ["10.7.0.77/24"], "mac": "02:00:00:00:00:77"});
        let result = call("fixed", "")?.with_runtime_config(wishes.clone()).run("ADD")?;
        ensure!(result["ips"][0]["address"] == wishes["ips"][0] && result["interfaces"][0]["mac"] == wishes["mac"]);

        lists(cluster, &["db", "dump-periodic-17-my-db-5f1c09aa", "fixed"])
    })
}

/// nerdctl and `ctr` send such a DEL before each signal.
#[test]
fn a_del_without_a_namespace_waits_for_the_end_of_the_process() -> Result<()> {
    on_one_host(|cluster| {
        let db = cluster.container(0, "db")?;
        let peer = cluster.cni(&db, "app").add()?[0];
        let web = cluster.container(0, "web")?;

        for has_file in [true, false] {
            // The process ends with its input, and so also with this test.
            let mut command = web.netns.command("sh");
            let mut process = command.args(["-c", "echo; cat"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            process.stdout.as_mut().context("no output")?.read_exact(&mut [0])?;

            let mut call = cluster.cni(&web, "app");
            if !has_file {
                call = with_variable(&call, "CNI_NETNS", &format!("/proc/{}/ns/net", process.id()));
            }
            call.add()?;
            call.run("DEL")?;
            ensure!(web.interface("eth0")?.is_none(), "a DEL with the namespace has left the interface");

            let addresses = call.add()?;
            ensure!(call.add()? == addresses, "a repeated ADD has changed the addresses");
            for path in ["", "/run/netns/of-an-earlier-run"] {
                with_variable(&call, "CNI_NETNS", path).run("DEL")?;
                web.netns.reaches(peer, 1)?;
                lists(cluster, &["db", "web"])?;
            }

            process.wait()?;
            lists(cluster, &["db"])?;
        }
        Ok(())
    })
}

/// An engine sends DEL after it has given an ADD up.
#[test]
fn a_del_also_ends_an_add_that_still_waits_for_its_address() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --subnet 10.7.0.0/24")?;
        let old = cluster.container(0, "old")?;
        let slow = cluster.container(1, "slow")?;

        // An address that moves to another host has a pause of some seconds.
        let former = cluster.cni(&old, "app").with_args("IP=10.7.0.50");
        former.add()?;
        former.run("DEL")?;

        let call = cluster.cni(&slow, "app").with_args("IP=10.7.0.50");
        thread::scope(|scope| {
            let add = scope.spawn(|| call.add());
            elapse(Duration::from_secs(2));
            ensure!(!add.is_finished(), "the ADD has not waited");

            call.run("DEL")?;
            add.join().map_err(|_| anyhow!("the call has panicked"))?
        })?;

        ensure!(slow.interface("eth0")?.is_none(), "the interface has come after the DEL");
        lists(cluster, &[])
    })
}

#[test]
fn each_call_ends_without_a_daemon_before_release() -> Result<()> {
    on_one_host(|cluster| {
        let db = cluster.container(0, "db")?;
        let web = cluster.container(0, "web")?;
        let running = cluster.cni(&db, "app");
        let new = cluster.cni(&web, "app");
        running.add()?;

        cluster.daemon(0).pause()?;
        refuses(&new, "ADD", 11, "no answer")?;
        with_variable(&new, "CNI_CONTAINERID", "unknown").run("DEL")?;
        cluster.daemon(0).resume()?;
        running.run("CHECK")?;
        refuses(&new, "CHECK", 3, "web")?;

        cluster.daemon(0).kill9()?;
        let began = Instant::now();
        refuses(&new, "ADD", 11, "refused")?;
        refuses(&new, "STATUS", 50, "refused")?;
        running.run("DEL")?;
        ensure!(began.elapsed() < START_TIMEOUT, "the plugin has awaited a dead daemon");
        db.netns.remove()?;

        // After a boot, the socket is missing.
        std::fs::remove_file(cluster.daemon(0).socket())?;
        let early = thread::spawn(move || new.add());
        elapse(Duration::from_secs(4));
        cluster.daemon(0).up()?;
        let addresses: Vec<IpAddr> = early.join().map_err(|_| anyhow!("the call has panicked"))??;
        ensure!(addresses.len() == 2, "{addresses:?}");

        lists(cluster, &["web"])
    })
}

#[test]
fn podman_awaits_only_a_starting_unit_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        create_network(cluster, "app", "")?;
        let host = cluster.booted(0);
        let run = |options: &str| host.run(&format!("podman run --detach {options} {IMAGE} sleep 1d"));
        fails_with(run("--net app:speed=fast"), "does not support the option")?;
        run("--net app --name old")?;

        let as_user = "setpriv --reuid nobody --regid nogroup --clear-groups unshare --map-root-user";
        let refusal = host.run(&format!("! echo {{}} | {as_user} /usr/libexec/netavark/pontoon create"))?;
        ensure!(refusal.contains("rootless"), "{refusal}");

        // As in a guest of LXC, the namespace's root owns the root folder. This guest has no daemon.
        let guest = "mount -t tmpfs guest /mnt; cd /mnt; mkdir usr proc; cp -P /lib* .; mount -R /usr usr; \
                     mount -R /proc proc; chroot . /usr/libexec/netavark/pontoon create";
        let refusal = host.run(&format!("! echo {{}} | {as_user} --mount sh -ec '{guest}'"))?;
        ensure!(refusal.contains("systemctl status pontoond"), "{refusal}");

        host.run("systemctl stop pontoond pontoond-docker.socket")?;
        fails_with(run("--net app"), "Connection refused; see systemctl status pontoond")?;
        host.run("podman rm --force --time 0 old")?;

        host.write("/etc/systemd/system/pontoond.service.d/slow.conf", "[Service]\nExecStartPre=sleep 5\n")?;
        host.run("systemctl daemon-reload; systemctl start --no-block pontoond")?;
        run("--net app --name early")?;
        lists(cluster, &["early"])
    })
}

/// Returns the names of the cluster's services.
fn services(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let listed = cluster.cli(0).run("service ls")?;
    let views = listed["services"].as_array().context("no services")?;
    Ok(views.iter().filter_map(|view| Some(view["service"]["name"].as_str()?.to_owned())).collect())
}

#[test]
fn the_labels_of_an_image_open_nothing_in_containerd_before_release() -> Result<()> {
    on_hosts(0, &[Software { containerd: true, ..Software::PODMAN }], |cluster| {
        create_network(cluster, "app", "")?;
        let host = cluster.booted(0);
        let image = format!("docker.io/library/{IMAGE}:latest");
        let labels = ["pontoon.service=baked", "pontoon.publish=8443:80", "pontoon.name=db", "nerdctl/name=db"];
        let changes = labels.map(|label| format!("--change 'LABEL {label}'")).join(" ");
        host.run(&format!(
            "podman create --name base {IMAGE} true; podman commit --quiet {changes} base {image}
            podman save {image} | ctr image import -"
        ))?;

        host.ctr_run("from-image", "", "sleep 1d")?;
        host.run("ctr container info from-image | grep 8443:80")?;
        host.ctr_run("c2", "--label pontoon.service=shop --label nerdctl/name=web --hostname box", "sleep 1d")?;

        lists(cluster, &["from-image", "web"])?;
        wait_for("the user's service", SOON, || services(cluster)?.contains("shop").then_some(()).context("no shop"))?;
        let listed = cluster.cli(0).run("service ls")?.to_string();
        ensure!(!listed.contains("baked") && !listed.contains("8443/"), "{listed}");
        host.ctr_exec("from-image", "ping -c 1 box").map(drop)
    })
}

#[test]
fn a_new_pull_voids_no_label_in_containerd_before_release() -> Result<()> {
    on_hosts(0, &[Software { containerd: true, ..Software::PODMAN }], |cluster| {
        create_network(cluster, "app", "")?;
        let host = cluster.booted(0);
        let image = format!("docker.io/library/{IMAGE}:latest");
        let pull = |label: &str| {
            host.run(&format!(
                "podman commit -q -c 'LABEL {label}' base {image}; podman save {image} | ctr image import -"
            ))
        };
        let create =
            |id: &str| host.run(&format!("ctr container create --label pontoon.name=my-{id} {image} {id} true"));
        // nerdctl sends these calls at each start and stop, and `ctr` only for a new container.
        let call = |command: &str, id: &str| {
            let config = json!({"cniVersion": "1.0.0", "name": "app", "type": "pontoon"});
            let variables = format!("CNI_CONTAINERID=default-{id} CNI_NETNS=/run/netns/box CNI_IFNAME=eth0");
            host.run(&format!("echo '{config}' | CNI_COMMAND={command} {variables} pontoon >&2"))
        };

        host.run(&format!("ip netns add box; podman create --name base {IMAGE} true"))?;
        pull("pontoon.aliases=baked")?;
        create("db")?;
        create("unstarted")?;
        call("ADD", "db")?;
        call("DEL", "db")?;
        lists(cluster, &[])?;

        pull("version=2")?;
        host.run("systemctl restart pontoond")?;
        call("ADD", "db")?;
        lists(cluster, &["my-db"])?;
        ensure!(!cluster.cli(0).run("network inspect app")?["endpoints"].to_string().contains("\"baked\""));
        call("DEL", "db")?;

        fails_with(call("ADD", "unstarted"), "create the container again")?;
        host.run("ctr container rm db unstarted")?;
        create("unstarted")?;
        call("ADD", "unstarted")?;
        let has_one_file = "test $(find /var/lib/pontoon/ -path '*/inherited/*' | wc -l) = 1";
        wait_for("the removal of the file of db", SOON, || host.run(has_one_file)).map(drop)
    })
}
