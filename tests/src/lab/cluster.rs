//! Cluster for scenarios: a [`Lab`] with a `pontoond` on every host.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use pontoon_proto::{JoinToken, Secret};
use pontoon_store::model::voters::seats;
use serde_json::Value;

use super::daemon::tail;
use super::docker::PATH;
use super::pause::pause;
use super::{
    Attached, BootedHost, Cli, CniCall, Container, Daemon, DaemonOptions, Docker, Engine, EngineKind, Lab, Pinger,
    Software, program,
};
use crate::wait_for;

/// Timeout until all daemons agree, for example on a leader.
const AGREE: Duration = Duration::from_secs(20);

/// Options of a cluster.
#[derive(Debug, Clone)]
pub struct Options {
    /// Number of hosts.
    pub hosts: usize,
    /// True if the underlay uses IPv6, for the daemons and for VXLAN.
    pub underlay6: bool,
    /// More arguments for `pontoon init`.
    pub init: String,
    /// Options of the daemons.
    pub daemon: DaemonOptions,
    /// Docker Engines of the first hosts.
    pub engines: Vec<EngineKind>,
    /// Start time of the engines.
    pub engines_start: EnginesStart,
    /// Software of the last hosts, which boot Debian.
    pub booted: Vec<Software>,
}

/// Start time of a cluster's Docker Engines.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum EnginesStart {
    /// Before the daemons.
    First,
    /// After the daemons are ready.
    #[default]
    Last,
    /// When the scenario starts the engines.
    ByHand,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            hosts: 3,
            underlay6: false,
            init: String::new(),
            daemon: DaemonOptions::default(),
            engines: Vec::new(),
            engines_start: EnginesStart::default(),
            booted: Vec::new(),
        }
    }
}

/// A lab with a daemon on every host.
#[derive(Debug)]
pub struct Cluster {
    daemons: Vec<Daemon>,
    engines: Vec<Engine>,
    booted: BTreeMap<usize, BootedHost>,
    options: Options,
    /// Token for `pontoon join`, set by the latest `pontoon init`.
    token: Mutex<Option<String>>,
    // Dropped last, because the lab removes the daemons' namespaces.
    lab: Lab,
}

/// Runs a scenario on a cluster of three hosts. Prints the daemons' logs if the scenario fails.
///
/// # Errors
///
/// Returns the scenario's error.
pub fn run(scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    run_with(Options::default(), |cluster| {
        cluster.form()?;
        scenario(cluster)
    })
}

/// Runs a scenario on daemons that are in no cluster yet. Prints the daemons' logs if the scenario fails.
///
/// # Errors
///
/// Returns the scenario's error.
pub fn run_with(options: Options, scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let mut cluster = Cluster::start(options)?;
    let result = scenario(&mut cluster);
    // The test that has set this variable needs proof that the scenario has used the card.
    if std::env::var_os("PONTOON_FAST_CARD").is_some() {
        let packets = (0..cluster.daemons.len()).filter_map(|host| cluster.card_packets(host).ok());
        println!("packets on a fast card: {}", packets.flatten().sum::<u64>());
    }

    if let Err(error) = &result {
        // The harness prints the error last, where a shortened output loses it.
        eprintln!("--- error\n{error:#}");
        for (index, daemon) in cluster.daemons.iter().enumerate() {
            eprintln!("--- log of h{}\n{}", index + 1, tail(&daemon.log()));
        }
        for (index, engine) in cluster.engines.iter().enumerate() {
            eprintln!("--- log of the engine of h{}\n{}", index + 1, tail(&engine.log()));
        }
        for (index, host) in &cluster.booted {
            let journal = host.run("journalctl --lines 30 --output cat | cut -c -300");
            eprintln!("--- journal of h{}\n{}", index + 1, journal.unwrap_or_else(|error| error.to_string()));
        }
    }
    result
}

impl Cluster {
    /// Returns the numbers of packets that a host has sent and received through its fast card.
    ///
    /// # Errors
    ///
    /// The host has never used a fast card.
    pub fn card_packets(&self, host: usize) -> Result<[u64; 2]> {
        let arrived = |netns: &super::Netns| -> Result<u64> {
            let links: Vec<Value> = serde_json::from_str(&netns.run("ip", &["-j", "-s", "link"])?)?;
            let lift = links.iter().find(|link| link["ifname"].as_str().is_some_and(|name| name.ends_with("-lift")));
            lift.and_then(|lift| lift["stats64"]["rx"]["packets"].as_u64()).context("the host has no lift")
        };
        Ok([arrived(&self.hosts()[host].netns)?, arrived(self.overlay(host))?])
    }

    /// Creates the hosts, and starts the daemons and, depending on the options, the engines.
    fn start(options: Options) -> Result<Self> {
        ensure!(options.engines.len() + options.booted.len() <= options.hosts, "too few hosts: {options:?}");
        let first_booted = options.hosts - options.booted.len();

        let lab = Lab::new(options.hosts)?;
        let engine = |(&kind, host)| Engine::new(&lab, host, kind);
        let engines = options.engines.iter().zip(lab.hosts()).map(engine).collect::<Result<Vec<_>>>()?;
        let daemon = |host| Daemon::new(&lab, host, options.daemon.clone());
        let mut daemons = lab.hosts().iter().map(daemon).collect::<Result<Vec<_>>>()?;

        let mut booted = BTreeMap::new();
        for (host, software) in (first_booted..).zip(&options.booted) {
            booted.insert(host, BootedHost::new(&lab, &lab.hosts()[host], *software, &mut daemons[host])?);
        }

        let mut cluster = Self { daemons, engines, booted, options, token: Mutex::default(), lab };
        if cluster.options.engines_start == EnginesStart::First {
            cluster.start_engines()?;
        }
        cluster.daemons[..first_booted].iter_mut().try_for_each(Daemon::start)?;
        cluster.booted.values().try_for_each(|host| host.wait_ready().and_then(|()| host.load_image()))?;
        cluster.daemons.iter_mut().try_for_each(Daemon::wait_ready)?;
        if cluster.options.engines_start == EnginesStart::Last {
            cluster.start_engines()?;
        }
        Ok(cluster)
    }

    /// Starts all Docker Engines in parallel.
    ///
    /// # Errors
    ///
    /// An engine already runs, or does not start.
    pub fn start_engines(&mut self) -> Result<()> {
        self.engines.iter_mut().try_for_each(Engine::spawn)?;
        self.engines.iter_mut().try_for_each(Engine::wait_ready)
    }

    /// Runs `pontoon init` on the first host and `pontoon join` on the other hosts. Waits until every node is ready.
    ///
    /// # Errors
    ///
    /// A command fails, or a node does not become ready.
    pub fn form(&mut self) -> Result<()> {
        self.init()?;
        for host in 1..self.daemons.len() {
            self.join(host, 0)?;
        }
        self.wait_all_ready()?;
        self.wait_seats_filled()
    }

    /// Waits for the last promotion to a voter, which comes a moment after the node is ready.
    fn wait_seats_filled(&self) -> Result<()> {
        if seats(None, self.daemons.len()) == 1 {
            return Ok(());
        }

        wait_for("all voters", AGREE, || {
            let status = self.status(0)?;
            let limit =
                status["cluster"]["voters"].as_u64().filter(|limit| *limit > 0).map(u8::try_from).transpose()?;
            let minority = seats(limit, self.daemons.len()) / 2;

            ensure!(status["tolerates"] == minority, "{status}");
            Ok(())
        })
    }

    /// Pauses the daemons of several hosts at the same time.
    ///
    /// # Errors
    ///
    /// A daemon does not run.
    pub fn pause(&self, hosts: &[usize]) -> Result<()> {
        let processes: Option<Vec<_>> = hosts.iter().map(|host| self.daemons[*host].pid()).collect();
        pause(&processes.context("a daemon does not run")?)
    }

    /// Runs `pontoon init` on the first host. The join token is valid for all other hosts.
    ///
    /// # Errors
    ///
    /// The command fails.
    pub fn init(&self) -> Result<Value> {
        let line = format!("init --advertise {} --name h1 --token-uses 1000 {}", self.advertise(0), self.options.init);
        let answer = self.cli(0).run(&line)?;
        self.set_token(answer["join_token"].as_str().context("init prints no token")?);
        Ok(answer)
    }

    /// Sets the token for later joins.
    pub fn set_token(&self, token: &str) {
        *self.token.lock() = Some(token.to_owned());
    }

    /// Returns the token for joins. Before `pontoon init`, returns a token for a cluster that does not exist.
    pub fn token(&self) -> String {
        let token = self.token.lock().clone();
        let nowhere = || JoinToken { digest: [0; 32], secret: Secret::new([0; 16]), addresses: Vec::new() };
        token.unwrap_or_else(|| nowhere().to_string())
    }

    /// Returns the arguments of `pontoon join` for a host that joins through another host.
    pub fn join_line(&self, host: usize, through: usize) -> String {
        let (token, name) = (self.token(), &self.lab.hosts()[host].name);
        format!("join {token} {} --advertise {} --name {name}", self.advertise(through), self.advertise(host))
    }

    /// Runs `pontoon join` on a host, through another host.
    ///
    /// # Errors
    ///
    /// The command fails.
    pub fn join(&self, host: usize, through: usize) -> Result<Value> {
        self.cli(host).run(&self.join_line(host, through))
    }

    /// Cuts the power of a host with an engine: its link, processes, namespaces and `/run` are gone. The files on the
    /// disk stay, also without `fsync`.
    ///
    /// # Errors
    ///
    /// The host has no engine, or is off.
    pub fn cut_power(&mut self, host: usize) -> Result<()> {
        if let Some(booted) = self.booted.get_mut(&host) {
            return self.lab.cut_machine(host, booted.take_machine()?);
        }

        self.lab.cut_power(host)?;
        self.engines[host].kill_dockerd();
        if self.daemons[host].pid().is_some() { self.daemons[host].kill9() } else { Ok(()) }
    }

    /// Shuts a host with an engine down in systemd's order: the engine stops, then the daemon, then the power goes.
    ///
    /// # Errors
    ///
    /// The engine or the daemon does not run, or does not end in time.
    pub fn shut_down(&mut self, host: usize) -> Result<()> {
        if let Some(booted) = self.booted.get(&host) {
            booted.shut_down()?;
        } else {
            self.engines[host].stop()?;
            self.daemons[host].shut_down()?;
        }
        self.cut_power(host)
    }

    /// Boots a host that is off: the daemon starts, then the engine. Earlier clones of the engine's
    /// [`Docker`] are no longer valid.
    ///
    /// # Errors
    ///
    /// The host is on, or the daemon or the engine does not start.
    pub fn boot(&mut self, host: usize) -> Result<()> {
        if let Some(booted) = self.booted.get_mut(&host) {
            self.lab.renew_netns(host)?;
            booted.power_on(&self.lab, &self.lab.hosts()[host], &mut self.daemons[host])?;
            return booted.wait_ready();
        }

        self.boot_without_engine(host)?;
        self.engines[host].start()
    }

    /// Boots a host as [`Cluster::boot`] does, but leaves the start of the engine to the caller.
    ///
    /// # Errors
    ///
    /// The host is on, or the daemon does not start.
    pub fn boot_without_engine(&mut self, host: usize) -> Result<()> {
        let namespaces = self.lab.power_on(host)?;
        self.daemons[host].move_to(namespaces)?;
        self.engines[host].move_to(&self.lab, namespaces)?;
        self.daemons[host].up()
    }

    /// Returns the advertise address of a host's daemon.
    pub fn advertise(&self, host: usize) -> String {
        self.lab.hosts()[host].address_of(self.options.underlay6).to_string()
    }

    /// Returns the daemon of a host.
    pub fn daemon(&mut self, host: usize) -> &mut Daemon {
        &mut self.daemons[host]
    }

    /// Returns all daemons.
    pub fn daemons(&mut self) -> &mut [Daemon] {
        &mut self.daemons
    }

    /// Returns the Docker Engine of a host.
    pub fn engine(&self, host: usize) -> &Engine {
        &self.engines[host]
    }

    /// Returns the Docker Engine of a host, for start and stop.
    pub fn engine_mut(&mut self, host: usize) -> &mut Engine {
        &mut self.engines[host]
    }

    /// Returns a host that boots Debian.
    pub fn booted(&self, host: usize) -> &BootedHost {
        &self.booted[&host]
    }

    /// Returns the software of a host. `None`: the host does not boot Debian.
    pub fn software(&self, host: usize) -> Option<Software> {
        self.booted.get(&host).map(|booted| booted.software)
    }

    /// Returns the `podman` command of a booted host.
    pub fn podman(&self, host: usize) -> &Docker {
        self.booted(host).podman()
    }

    /// Returns the `podman` command of a booted host, and the `docker` command of any other host.
    pub fn client(&self, host: usize) -> &Docker {
        self.booted.get(&host).map_or_else(|| &*self.engines[host], BootedHost::podman)
    }

    /// Returns the input of the CNI plugin for a container. The container's host must have no engine.
    pub fn cni(&self, container: &Container, network: &str) -> CniCall {
        CniCall::new(&self.daemons[container.host].socket(), container, network)
    }

    /// Returns the `pontoon` command for a host's daemon.
    pub fn cli(&self, host: usize) -> Cli {
        self.daemons[host].cli()
    }

    /// Returns the namespace of a host's overlay bridges.
    pub fn overlay(&self, host: usize) -> &super::Netns {
        self.daemons[host].overlay()
    }

    /// Returns a shell on a host with an engine. `docker` and `pontoon` refer to the host's own daemons.
    ///
    /// # Errors
    ///
    /// The program `pontoon` does not exist or cannot be copied.
    pub fn shell(&self, host: usize) -> Result<Command> {
        if let Some(booted) = self.booted.get(&host) {
            return Ok(booted.podman().command("sh"));
        }

        // An engine's root folder has only the lab's folder of this machine.
        let bin = self.file("bin");
        if !bin.exists() {
            fs::create_dir(&bin)?;
            fs::copy(program("pontoon")?, bin.join("pontoon")).context("cannot copy pontoon")?;
        }
        let socket = self.file(&self.lab.hosts()[host].name).join("pontoon.sock");
        let mut command = self.engine(host).command("sh");
        command.env("PATH", format!("{}:{PATH}", bin.display()));
        command.env("PONTOON_HOST", format!("unix://{}", socket.display()));
        Ok(command)
    }

    /// Runs `pontoon status` on a host.
    ///
    /// # Errors
    ///
    /// The command fails.
    pub fn status(&self, host: usize) -> Result<Value> {
        self.cli(host).run("status")
    }

    /// Creates a container on a host, without a network.
    ///
    /// # Errors
    ///
    /// The container's namespace cannot be created.
    pub fn container(&self, host: usize, name: &str) -> Result<Container> {
        let netns = self.lab.netns(&format!("c-{name}"))?;
        Ok(Container { name: name.to_owned(), netns, host })
    }

    /// Runs `pontoon attach`, with additional arguments.
    ///
    /// # Errors
    ///
    /// The command fails.
    pub fn attach(&self, container: &Container, network: &str, more: &str) -> Result<Attached> {
        let answer = self.cli(container.host).run(&container.attach_line(network, more))?;
        Attached::parse(&answer)
    }

    /// Creates a container on a host and attaches the container to a network.
    ///
    /// # Errors
    ///
    /// The creation or the attachment fails.
    pub fn attached(&self, host: usize, name: &str, network: &str) -> Result<(Container, Attached)> {
        let container = self.container(host, name)?;
        let attached = self.attach(&container, network, "")?;
        Ok((container, attached))
    }

    /// Starts a ping from a container to the first address of another container.
    ///
    /// # Errors
    ///
    /// The address does not answer.
    pub fn pinger(&self, from: &Container, to: &Attached) -> Result<Pinger> {
        let address = *to.addresses.first().context("it has no address")?;
        Pinger::start(&from.netns, address, self.file(&format!("ping-{}-{address}", from.name)))
    }

    /// Returns the path of a file in the lab's folder.
    pub fn file(&self, name: &str) -> PathBuf {
        self.lab.dir().join(name)
    }

    /// Returns the leader's host. All running daemons must agree on a running leader.
    ///
    /// # Errors
    ///
    /// The daemons do not agree within 20 s.
    pub fn leader(&self) -> Result<usize> {
        let running: Vec<usize> = (0..self.daemons.len()).filter(|&host| self.daemons[host].pid().is_some()).collect();
        wait_for("one leader", AGREE, || {
            let mut seen = Vec::new();
            let mut leader = None;
            for &host in &running {
                let status = self.status(host)?;
                seen.push(status["leader"].as_u64().unwrap_or_default());
                if status["leader"] == status["node_id"] && status["leader"] != 0 {
                    leader = Some(host);
                }
            }
            ensure!(seen.windows(2).all(|pair| pair[0] == pair[1]), "they do not agree: {seen:?}");
            leader.context("the leader is none that runs")
        })
    }

    /// Returns the Raft term of a daemon. Each election raises the term.
    ///
    /// # Errors
    ///
    /// The daemon does not answer, or is in no cluster.
    pub fn raft_term(&self, host: usize) -> Result<u64> {
        self.status(host)?["term"].as_u64().context("the status has no term")
    }

    /// Waits until every daemon reports every node as ready, and has completed the first reconcile pass.
    ///
    /// # Errors
    ///
    /// A node is not ready within 20 s.
    pub fn wait_all_ready(&self) -> Result<()> {
        wait_for("all nodes to be ready", AGREE, || {
            for host in 0..self.daemons.len() {
                let status = self.status(host)?;
                let members = status["members"].as_array().context("no members")?;
                ensure!(members.len() == self.daemons.len(), "h{} knows {} members", host + 1, members.len());
                for member in members {
                    ensure!(member["node"]["state"] == "ready", "h{} sees {}", host + 1, member["node"]);
                }
                ensure!(status["data_plane"]["first_pass_done"] == true, "h{}: {}", host + 1, status["data_plane"]);
            }
            Ok(())
        })
    }

    /// Waits until all nodes have applied the same entries, and compares the hashes of their states.
    ///
    /// # Errors
    ///
    /// The nodes do not catch up within 20 s, or the states differ.
    pub fn wait_same_state(&self) -> Result<()> {
        let (index, hashes) = wait_for("all nodes to have applied the same", AGREE, || {
            let statuses = (0..self.daemons.len()).map(|host| self.status(host)).collect::<Result<Vec<_>>>()?;
            let indices: Vec<&Value> = statuses.iter().map(|status| &status["applied_index"]).collect();
            ensure!(indices.windows(2).all(|pair| pair[0] == pair[1]), "they have applied {indices:?}");
            // Observers report no hash.
            let hashes = statuses.iter().map(|status| status["state_hash"].to_string());
            let hashes: Vec<String> = hashes.filter(|hash| hash != "\"\"").collect();
            Ok((indices[0].clone(), hashes))
        })?;
        if hashes.windows(2).any(|pair| pair[0] != pair[1]) {
            bail!("the nodes' states differ at index {index}: {hashes:?}");
        }
        Ok(())
    }
}

impl Deref for Cluster {
    type Target = Lab;

    fn deref(&self) -> &Lab {
        &self.lab
    }
}
