//! A removed network stays removed, and its successor gets its own settings.
//!
//! `PONTOON_ROUNDS` sets the number of rounds of the race; `make test-compose` sets the variable.

use std::io::{self, BufRead, BufReader};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, IMAGE, Project, python_with_docker_py};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use crate::docker::{appears, arrives, on_engines, on_site};
use crate::services::{items, mentions, shows};

/// Number of rounds without `PONTOON_ROUNDS`.
const ROUNDS: usize = 6;
/// Time after which a wait gives up.
const PATIENCE: Duration = Duration::from_secs(60);
const TWO: [EngineKind; 2] = [EngineKind::NEWEST; 2];

/// Creates a network through the API, which is fast enough for the race. Returns the engine's id.
fn create(cluster: &Cluster, host: usize, name: &str, mut settings: Value) -> Result<Value> {
    settings["Name"] = name.into();
    settings["Driver"] = "pontoon".into();
    settings["IPAM"]["Driver"] = "pontoon".into();
    Ok(cluster.engine(host).api("POST /networks/create", &settings)?["Id"].clone())
}

fn remove(cluster: &Cluster, host: usize, name: &str) -> Result<()> {
    cluster.engine(host).api(&format!("DELETE /networks/{name}"), &Value::Null).map(drop)
}

/// Waits until a host knows a network of the cluster, and returns the network.
fn known(cluster: &Cluster, host: usize, name: &str) -> Result<Value> {
    let answer =
        wait_for("the network's name", PATIENCE, || cluster.cli(host).run(&format!("network inspect {name}")))?;
    Ok(answer["network"].clone())
}

/// Waits until the cluster has exactly these networks.
fn has_only(cluster: &Cluster, names: &[&str]) -> Result<()> {
    shows(cluster, 0, "network ls", |answer| {
        items(&answer["networks"]).filter_map(|view| view["network"]["name"].as_str()).eq(names.iter().copied())
    })
}

#[test]
fn create_remove_and_create_ends_with_the_last_network() -> Result<()> {
    let rounds = env::var("PONTOON_ROUNDS").map_or(Ok(ROUNDS), |rounds| rounds.parse())?;

    on_engines(&TWO, |cluster| {
        for round in 0..rounds {
            replace_by_internal(cluster, round).with_context(|| format!("round {round}"))?;
        }

        // The copy of `last` comes after all earlier work of the second host.
        create(cluster, 0, "last", json!({}))?;
        appears(cluster, 1, "last")?;
        has_only(cluster, &["last"])
    })
}

/// The rounds vary the host, the subnet, and the progress of the other host's copy at the time of the removal.
fn replace_by_internal(cluster: &Cluster, round: usize) -> Result<()> {
    let name = format!("n{round}");
    let host = round % 2;
    let other = 1 - host;
    let subnets = if round % 4 < 2 { json!([]) } else { json!([{ "Subnet": "10.7.0.0/24" }]) };

    if round.is_multiple_of(3) {
        cluster.engine(other).pause()?;
    }
    create(cluster, host, &name, json!({ "IPAM": { "Config": subnets } }))?;
    if round % 3 < 2 {
        known(cluster, other, &name)?;
    }
    remove(cluster, host, &name)?;
    cluster.engine(other).resume()?;
    let id = create(cluster, host, &name, json!({ "IPAM": { "Config": subnets }, "Internal": true }))?;

    let path = format!("/networks/{name}");
    let network = known(cluster, host, &name)?;
    ensure!(network["internal"] == true, "the old network has the name: {network}");
    wait_for("the copy", PATIENCE, || {
        let copy = cluster.engine(other).get(&path)?;
        ensure!(copy["Internal"] == true, "{copy}");
        Ok(())
    })?;
    ensure!(cluster.engine(host).get(&path)?["Id"] == id, "the user's network was replaced");

    remove(cluster, host, &name)?;
    wait_for("the copy to be gone", PATIENCE, || {
        let listed = cluster.engine(other).get("/networks")?;
        ensure!(items(&listed).all(|network| network["Driver"] != "pontoon"), "{listed}");
        Ok(())
    })
}

/// A project with the container `c0` on the first host, and `c1` on the second host.
struct Shop<'a> {
    cluster: &'a Cluster,
    version: ComposeVersion,
    /// Definition of the network `shop_default`.
    network: Value,
}

impl<'a> Shop<'a> {
    fn start(cluster: &'a Cluster, version: ComposeVersion, network: Value) -> Result<Self> {
        let shop = Self { cluster, version, network };
        shop.run(0, "up -d")?;
        arrives(cluster, 1, "shop_default")?;
        shop.run(1, "up -d")?;
        shop.ping_shows(" 0% packet loss")?;
        Ok(shop)
    }

    fn run(&self, host: usize, line: &str) -> Result<()> {
        let file = self.cluster.file("network.yaml");
        fs::write(&file, json!({ "networks": { "default": self.network } }).to_string())?;

        let services = format!("  web: {{image: {IMAGE}, container_name: c{host}}}\n");
        let project = Project::new(self.version, self.cluster.engine(host), "shop", &services)?;
        project.run(&format!("--file {} {line}", file.display()))
    }

    /// Waits for a result of a ping from `c0` to `c1`.
    fn ping_shows(&self, result: &str) -> Result<()> {
        wait_for(result, PATIENCE, || {
            let output = self.cluster.engine(0).docker_args(&["exec", "c0", "sh", "-c", "ping -c1 -W1 c1; true"])?;
            ensure!(output.contains(result), "{output}");
            Ok(())
        })
    }

    fn is_enforced(&self) -> Result<()> {
        let network = known(self.cluster, 1, "shop_default")?;
        ensure!(network["labels"]["pontoon.policy"] == "enforce", "the network is open: {network}");
        self.ping_shows("100% packet loss")
    }

    /// Opens the network, and gives the file an enforced policy. A new `mark` makes Compose see a change.
    fn prepare_stricter(&mut self, mark: &str) -> Result<()> {
        self.cluster.cli(0).run("policy mode shop_default off")?;
        self.network = json!({ "labels": { "pontoon.policy": "enforce", "mark": mark } });

        let labels = known(self.cluster, 0, "shop_default")?["labels"].take();
        ensure!(labels["pontoon.policy"] != "enforce", "the network is still closed: {labels}");
        Ok(())
    }

    fn refuses_internal(&self) -> Result<()> {
        let error = self.run(0, "up -d").err().context("Compose reports a success")?.to_string();
        ensure!(error.contains("cannot change: internal") && error.contains("docker compose down"), "{error}");
        Ok(())
    }

    /// Follows the cure of the refusal, which docs/what-works.md advises too.
    fn becomes_internal(&self) -> Result<()> {
        self.run(1, "down")?;
        self.run(0, "down")?;
        self.run(0, "up -d")?;

        ensure!(known(self.cluster, 1, "shop_default")?["internal"] == true);
        ensure!(self.cluster.engine(0).exec("c0", "ip route")?.lines().count() == 1, "c0 has not just one route");
        shows(self.cluster, 0, "status", |status| status["verdict"]["level"] != "failure")
    }
}

#[test]
fn a_changed_compose_file_changes_a_shared_network_or_fails() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let mut shop = Shop::start(cluster, ComposeVersion::Newest, json!({}))?;

        shop.network = json!({ "labels": { "pontoon.policy": "enforce" }, "driver_opts": { "mtu": "1400" } });
        shop.run(0, "up -d")?;
        shop.is_enforced()?;
        ensure!(known(cluster, 1, "shop_default")?["mtu"] == 1400);

        // The second host still has the old file.
        shop.network = json!({});
        shop.run(1, "down")?;
        shop.run(1, "up -d")?;
        shop.is_enforced()?;
        shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["pontoon policy mode shop_default off"]))?;
        cluster.cli(1).run("policy mode shop_default off")?;
        shop.ping_shows(" 0% packet loss")?;

        shop.network = json!({ "internal": true });
        shop.refuses_internal()?;
        let verdict = cluster.status(0)?["verdict"].clone();
        ensure!(verdict["level"] == "failure" && verdict.to_string().contains("cannot change: internal"), "{verdict}");

        shop.network = json!({});
        shop.run(0, "down")?;
        shop.run(0, "up -d")?;
        shop.ping_shows(" 0% packet loss")?;

        shop.network = json!({ "internal": true });
        shop.run(0, "down")?;
        shop.refuses_internal()?;
        shop.becomes_internal()
    })
}

#[test]
fn a_job_finds_a_shared_network_directly_after_a_down_or_a_prune() -> Result<()> {
    let rounds = env::var("PONTOON_ROUNDS").map_or(Ok(1), |rounds| rounds.parse())?;

    on_engines(&TWO, |cluster| {
        let mut shop = Shop::start(cluster, ComposeVersion::Newest, json!({}))?;
        let engine = cluster.engine(0);
        let job = || engine.docker(&format!("run --rm --net shop_default {IMAGE} true"));

        // A program that only watches the engine is no reason to wait.
        let events =
            "import docker; events = docker.from_env(version='auto').events(); print(flush=True); list(events)";
        let mut python = python_with_docker_py()?;
        python.args(["-c", events]).env("DOCKER_HOST", unix(&engine.socket()));
        let _watcher = Background::after_first_line(python)?;

        for round in 1..=rounds {
            shop.run(0, "down")?;
            job().with_context(|| format!("round {round}, after down"))?;

            for line in ["system prune -f", "network rm shop_default"] {
                ensure!(engine.docker(line)?.contains("shop_default"), "{line} has removed nothing");
                job().with_context(|| format!("round {round}, after {line}"))?;
            }

            // The copy is back, and a changed file still takes effect.
            shop.prepare_stricter(&round.to_string())?;
            shop.run(0, "up -d")?;
            shop.is_enforced().with_context(|| format!("round {round}"))?;
        }
        Ok(())
    })
}

fn unix(socket: &Path) -> String {
    format!("unix://{}", socket.display())
}

/// A process that ends with this value.
struct Background(Child);

impl Background {
    /// Starts a command, and waits for the first line of its output.
    fn after_first_line(mut command: Command) -> Result<Self> {
        let mut process = Self(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?);

        let output = process.0.stdout.as_mut().context("no output")?;
        ensure!(BufReader::new(output).read_line(&mut String::new())? > 0, "{command:?} has ended");
        Ok(process)
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Passes the connections of a new socket on to another socket, as a proxy or a tunnel of SSH does.
fn relay(from: &Path, to: PathBuf) -> Result<()> {
    let listener = UnixListener::bind(from)?;
    let pass_on = |mut source: UnixStream, mut sink: UnixStream| {
        thread::spawn(move || {
            let _ = io::copy(&mut source, &mut sink);
            sink.shutdown(Shutdown::Both)
        })
    };

    thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, _) = listener.accept()?;
            let server = UnixStream::connect(&to)?;
            pass_on(client.try_clone()?, server.try_clone()?);
            pass_on(server, client);
        }
    });
    Ok(())
}

/// Begins a `down` on the first host that never ends. Only its file tells the project, so it can explain each removal.
fn endless_down(cluster: &Cluster) -> Result<Background> {
    let file = cluster.file("blog.yaml");
    let service =
        json!({ "image": IMAGE, "network_mode": "none", "stop_signal": "SIGCONT", "stop_grace_period": "1h" });
    fs::write(&file, json!({ "name": "blog", "services": { "slow": service } }).to_string())?;

    let compose = |words: &[&str]| -> Result<Command> {
        let mut command = ComposeVersion::Newest.command()?;
        command.env("DOCKER_HOST", unix(&cluster.engine(0).socket())).arg("--file").arg(&file).args(words);
        Ok(command)
    };
    ensure!(compose(&["up", "-d"])?.status()?.success(), "the project blog does not start");

    let down = Background(compose(&["down"])?.spawn()?);
    wait_for("the signal", PATIENCE, || {
        let events = cluster.engine(0).docker("events --since 10m --until 0s --filter event=kill")?;
        ensure!(events.contains("blog"), "{events}");
        Ok(())
    })?;
    Ok(down)
}

#[test]
fn a_deployment_without_a_visible_command_takes_effect_during_a_down_with_the_newest_engine() -> Result<()> {
    const TCP: &str = "tcp://127.0.0.1:2375";
    let listen = |cluster: &mut Cluster, host| {
        cluster.engine_mut(host).args_mut().extend(["--tls=false", "--host", TCP].map(str::to_owned));
        Ok(())
    };

    on_site(&TWO, listen, |cluster| {
        let mut shop = Shop::start(cluster, ComposeVersion::Newest, json!({}))?;
        let socket = cluster.engine(0).socket();
        let relayed = cluster.file("relay.sock");
        relay(&relayed, socket.clone())?;
        let _down = endless_down(cluster)?;

        // The relay hides the command. Under another name, Compose is just a program with its library.
        for (way, host) in [("tcp", TCP.to_owned()), ("relay", unix(&relayed)), ("library", unix(&socket))] {
            shop.prepare_stricter(way)?;
            let file = cluster.file("stricter.yaml");
            let mut network = shop.network.clone();
            network["driver"] = "pontoon".into();
            network["ipam"] = json!({ "driver": "pontoon" });
            let services = json!({ "web": { "image": IMAGE, "container_name": "c0" } });
            fs::write(&file, json!({ "services": services, "networks": { "default": network } }).to_string())?;

            let mut up = ComposeVersion::Newest.command()?;
            up.arg0("deployer").env("DOCKER_HOST", host).stdin(Stdio::null());
            up.arg("--file").arg(&file).args(["--project-name", "shop", "up", "-d"]);
            let output = cluster.hosts()[0].netns.enter(|| Ok(up.output()?))?;

            ensure!(output.status.success(), "{way}: {}", String::from_utf8_lossy(&output.stderr));
            shop.is_enforced().context(way)?;
        }
        Ok(())
    })
}

/// Compose 2.26 compares no settings. A given subnet or VNI lets the driver recognise the network before its name.
#[test]
fn down_and_up_of_an_older_compose_changes_a_network_with_a_given_subnet_or_fails_before_release() -> Result<()> {
    on_engines(&[EngineKind::Suite("trixie"), EngineKind::NEWEST], |cluster| {
        let ipam = json!({ "config": [{ "subnet": "10.7.0.0/24" }] });
        let partly_given = json!({ "ipam": ipam, "enable_ipv6": true, "driver_opts": { "vni": "77" } });

        for network in [partly_given, json!({ "ipam": ipam })] {
            let mut shop = Shop::start(cluster, ComposeVersion::Two, network)?;

            shop.network["labels"] = json!({ "pontoon.policy": "enforce" });
            shop.run(0, "down")?;
            shop.run(0, "up -d")?;
            shop.is_enforced()?;

            shop.network["internal"] = true.into();
            shop.run(0, "down")?;
            shop.refuses_internal()?;

            shop.run(1, "down")?;
            has_only(cluster, &[])?;
        }
        Ok(())
    })
}

#[test]
fn an_older_compose_starts_nothing_on_a_network_that_is_back_unchanged() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let shop = Shop::start(cluster, ComposeVersion::Two, json!({}))?;
        shop.run(0, "down")?;

        // A container that needs the network ends the absence.
        cluster.engine(0).docker(&format!("create --net shop_default {IMAGE}"))?;
        wait_for("the network's return", PATIENCE, || cluster.engine(0).get("/networks/shop_default"))?;

        fails_with(shop.run(0, "up -d"), "run docker compose down, and then up")?;
        shop.run(0, "down")?;
        shop.run(0, "up -d")?;
        shop.ping_shows(" 0% packet loss")
    })
}

/// The test for a running prune relies on the engine's behaviour, so the oldest and the newest engine take turns.
#[test]
fn a_prune_keeps_the_idle_network_of_another_host() -> Result<()> {
    on_engines(&[EngineKind::Debian, EngineKind::NEWEST], |cluster| {
        for host in [0, 1] {
            let name = format!("jobs{host}");
            create(cluster, host, &name, json!({}))?;
            create(cluster, host, &format!("unused{host}"), json!({}))?;
            appears(cluster, 1 - host, &name)?;
            cluster.engine(1 - host).docker(&format!("run --rm --net {name} {IMAGE} true"))?;

            cluster.engine(host).docker("network prune -f")?;
            has_only(cluster, &[&name])?;
            appears(cluster, host, &name)?;

            // A removal by name needs no grace period. Its test for a prune removes nothing.
            cluster.engine(host).docker("network create bystander")?;
            remove(cluster, host, &name)?;
            has_only(cluster, &[])?;
            cluster.engine(host).get("/networks/bystander")?;
        }
        Ok(())
    })
}

#[test]
fn stopped_containers_get_their_pruned_network_back_also_across_a_restart_of_the_daemon() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        let project = stopped_project(cluster)?;
        cluster.engine(0).docker("network prune -f")?;
        starts_after_its_reconnection(cluster, &project)?;

        // No command line explains this removal, so the network is still away when the daemon dies.
        project.run("stop")?;
        remove(cluster, 0, "shop_default")?;
        cluster.engine(0).refuses("network inspect shop_default", &["not found"])?;
        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;
        starts_after_its_reconnection(cluster, &project)
    })
}

/// Starts the project after the present daemon has reconnected its container.
fn starts_after_its_reconnection(cluster: &Cluster, project: &Project) -> Result<()> {
    wait_for("the container's reconnection", PATIENCE, || {
        let plane = cluster.status(0)?["data_plane"].take();
        ensure!(plane["drift"]["docker-container"] == 1, "{plane}");
        Ok(())
    })?;

    project.run("start")?;
    cluster.engine(0).exec("c0", "ip addr show dev eth0").map(drop)
}

fn stopped_project(cluster: &Cluster) -> Result<Project> {
    let services = format!("  web: {{image: {IMAGE}, container_name: c0}}\n");
    let project = Project::new(ComposeVersion::Newest, cluster.engine(0), "shop", &services)?;

    project.run("up -d")?;
    shows(cluster, 0, "network inspect shop_default", |answer| answer.to_string().contains("\"c0\""))?;
    project.run("stop")?;
    Ok(project)
}

/// Compose disconnects the stopped container, and Docker sends no event for that.
#[test]
fn a_stopped_project_that_moves_to_a_bridge_leaves_no_network() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        let file = cluster.file("bridge.yaml");
        let bridge = json!({ "driver": "bridge", "ipam": { "driver": "default" } });
        fs::write(&file, json!({ "networks": { "default": bridge } }).to_string())?;

        stopped_project(cluster)?.run(&format!("--file {} up -d", file.display()))?;
        has_only(cluster, &[])
    })
}
