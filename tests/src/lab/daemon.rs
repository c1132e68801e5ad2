//! A running `pontoond`.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::Pid;
use pontoon_store::{Certificate, NodeKey};
use serde_json::Value;

use super::cli::{Cli, program};
use super::netns::execute;
use super::pause::pause;
use super::{Host, Lab, Namespaces, Netns, Plugin};
use crate::wait_for;

/// Timeout for the start of a daemon, including the check of its data folder and of the log.
const START: Duration = Duration::from_secs(20);
/// Timeout for the end of a daemon. The daemon guarantees 10 s.
const STOP: Duration = Duration::from_secs(10);
/// Timeout for the end of a daemon at a shutdown of its host: `TimeoutStopSec` of the unit.
const SHUTDOWN: Duration = Duration::from_secs(20);

/// Name of a daemon's configuration file.
const CONFIG: &str = "pontoon.toml";

/// Options of a daemon, besides its folders.
#[derive(Debug, Default, Clone)]
pub struct DaemonOptions {
    /// Data folder. `None`: a folder in the lab.
    pub data_dir: Option<PathBuf>,
    /// Additional arguments.
    pub args: Vec<String>,
    /// True if the daemon opens its plugin socket without an engine. The scenario sends the engine's requests.
    pub plugin: bool,
    /// Environment variables.
    pub env: Vec<(String, String)>,
    /// Name of the program. `None`: `pontoond`.
    pub program: Option<&'static str>,
}

/// A `pontoond` on one host of the lab.
///
/// On a booted host, systemd runs the daemon. A call at one of its socket units starts an ended daemon again, and the
/// watchdog ends a paused daemon.
#[derive(Debug)]
pub struct Daemon {
    host: Netns,
    namespaces: Option<Namespaces>,
    dir: PathBuf,
    overlay: Netns,
    options: DaemonOptions,
    process: Option<Child>,
    through: Vec<String>,
}

impl Daemon {
    /// Creates a daemon for a host, but does not start the daemon. If the host already has [`Namespaces`], the daemon
    /// runs in these namespaces.
    ///
    /// # Errors
    ///
    /// The daemon's folder cannot be created.
    pub fn new(lab: &Lab, host: &Host, options: DaemonOptions) -> Result<Self> {
        Self::named(lab, host, &host.name, options)
    }

    /// Creates an additional daemon for a host. `name` is the name of the daemon's folder and namespace.
    ///
    /// # Errors
    ///
    /// The daemon's folder cannot be created.
    pub fn named(lab: &Lab, host: &Host, name: &str, options: DaemonOptions) -> Result<Self> {
        let dir = lab.dir().join(name);
        fs::create_dir(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        // An empty file, so that the machine's own /etc/pontoon/pontoon.toml has no effect.
        fs::write(dir.join(CONFIG), "")?;
        let namespaces = host.namespaces();
        let mut overlay = Netns::named(&format!("{}-{name}-pontoon", lab.prefix()));
        if let Some(namespaces) = namespaces {
            overlay = Netns::on_host(namespaces, overlay.name(), overlay.path());
        }
        Ok(Self { host: host.netns.clone(), namespaces, dir, overlay, options, process: None, through: Vec::new() })
    }

    /// Returns the path of the data folder.
    pub fn data_dir(&self) -> PathBuf {
        self.options.data_dir.clone().unwrap_or_else(|| self.dir.join("data"))
    }

    /// Returns the key pair and certificate from the data folder, so that a test can connect to peers as this node.
    ///
    /// # Errors
    ///
    /// The daemon is in no cluster.
    pub fn node_key(&self) -> Result<NodeKey> {
        let key = NodeKey::from_pkcs8(&fs::read(self.data_dir().join("node.key"))?)?;
        let identity: Value = serde_json::from_slice(&fs::read(self.data_dir().join("identity.json"))?)?;
        let bytes = |value: &Value| Ok::<_, anyhow::Error>(hex::decode(value.as_str().context("it is no text")?)?);
        let authorities = identity["authorities"].as_array().context("it has no authorities")?;
        let authorities = authorities.iter().map(bytes).collect::<Result<_>>()?;
        let (own, cross_signed) = (bytes(&identity["certificate"])?, bytes(&identity["crossed"])?);
        key.certify(Certificate { own, authorities, cross_signed, authority: 1 })?;
        Ok(key)
    }

    /// Returns the path of the configuration file, which is empty at first.
    pub fn config(&self) -> PathBuf {
        self.dir.join(CONFIG)
    }

    /// Returns the path of the admin socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("pontoon.sock")
    }

    /// Returns the plugin socket, for a daemon without an engine.
    pub fn plugin(&self) -> Plugin {
        Plugin::new(&self.dir.join("plugin.sock"))
    }

    /// Returns the path of the log.
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns the namespace of the overlay bridges.
    pub fn overlay(&self) -> &Netns {
        &self.overlay
    }

    /// Returns the `pontoon` command for this daemon.
    pub fn cli(&self) -> Cli {
        Cli::new(&self.socket())
    }

    /// Returns the process id, if the daemon runs.
    pub fn pid(&self) -> Option<Pid> {
        if self.systemd().is_some() {
            // The kernel translates the listener's id for this process.
            let listener = getsockopt(&UnixStream::connect(self.socket()).ok()?, PeerCredentials).ok()?;
            return Some(Pid::from_raw(listener.pid()));
        }

        self.process.as_ref().map(|process| Pid::from_raw(process.id().cast_signed()))
    }

    /// Returns the options for the next start.
    pub fn options_mut(&mut self) -> &mut DaemonOptions {
        &mut self.options
    }

    /// Sets a wrapper for later starts, such as a program that drops privileges. The wrapper must replace itself with
    /// the daemon.
    pub fn start_through(&mut self, words: &[&str]) {
        self.through = words.iter().map(|&word| word.to_owned()).collect();
    }

    /// Starts the daemon. The daemon may not answer yet.
    ///
    /// # Errors
    ///
    /// The daemon already runs, or the program is not built.
    pub fn start(&mut self) -> Result<()> {
        if let Some(host) = self.systemd() {
            self.write_unit_options()?;
            return systemctl(host, "start --no-block").map(drop);
        }

        ensure!(self.process.is_none(), "the daemon in {} runs already", self.dir.display());
        let log = fs::OpenOptions::new().create(true).append(true).open(self.log())?;
        // Each of these programs replaces itself with the next, so that the child's process id is the daemon's.
        let mut command =
            self.namespaces.map_or_else(|| self.host.command("env"), |namespaces| namespaces.command("env"));
        let set = ["CONFIG", "DATA_DIR", "SOCKET", "LISTEN", "NETNS", "GATEWAY_BRIDGE", "VXLAN_PORT"];
        for name in set.into_iter().chain(["DOCKER", "DOCKER_PLUGIN", "DISCOVERY_SOCKET", "PAGE", "METRICS"]) {
            command.env_remove(format!("PONTOON_{name}"));
        }
        // This host shares the machine's `/run`. A daemon of an earlier release would refuse the flag.
        if self.namespaces.is_none() {
            command.env("PONTOON_DISCOVERY_SOCKET", self.dir.join("discovery/docker.sock"));
        }
        command.args(self.options.env.iter().map(|(name, value)| format!("{name}={value}")));
        command.args(&self.through);
        if std::env::var_os("PONTOON_UNIT_LIMITS").is_some() {
            command.args(super::unit::with_unit_limits());
        }
        command.arg(program(self.options.program.unwrap_or("pontoond"))?);
        command.arg("--config").arg(self.config());
        command.arg("--data-dir").arg(self.data_dir());
        command.arg("--socket").arg(self.socket());
        command.args(["--netns", self.overlay.name()]);
        if self.options.plugin {
            command.arg("--docker").arg(self.dir.join("no-engine.sock"));
            command.arg("--docker-plugin").arg(self.plugin().path());
        } else if self.namespaces.is_none() {
            // The lab must not use the machine's own engine.
            command.args(["--docker", "off"]);
        }
        command.args(&self.options.args);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(command.spawn().context("cannot start pontoond")?);
        Ok(())
    }

    /// Waits until the daemon answers on its admin socket.
    ///
    /// # Errors
    ///
    /// The daemon has ended, or does not answer in time. The error contains the end of the log.
    pub fn wait_ready(&mut self) -> Result<()> {
        if let Some(host) = self.systemd() {
            let is_active = || systemctl(host, "is-active").map(drop);
            return wait_for("the unit of pontoond", START, is_active).with_context(|| tail(&self.log()));
        }

        let (socket, log) = (self.socket(), self.log());
        let process = self.process.as_mut().context("the daemon was not started")?;
        let ready = wait_for("pontoond to answer", START, || {
            if let Some(status) = process.try_wait()? {
                return Ok(Err(status));
            }
            // After a kill, the old socket can still accept connections: a child process holds the socket until `exec`.
            // Therefore, check the process id of the listener.
            let listener = getsockopt(&UnixStream::connect(&socket)?, PeerCredentials)?.pid();
            ensure!(listener.cast_unsigned() == process.id(), "process {listener} listens there");
            Ok(Ok(()))
        });
        match ready {
            Ok(Ok(())) => Ok(()),
            Ok(Err(status)) => bail!("pontoond ended with {status}; its log: {}", tail(&log)),
            Err(error) => Err(error.context(tail(&log))),
        }
    }

    /// Starts the daemon and waits until the daemon answers.
    ///
    /// # Errors
    ///
    /// As [`Daemon::start`] and [`Daemon::wait_ready`].
    pub fn up(&mut self) -> Result<()> {
        self.start()?;
        self.wait_ready()
    }

    /// Starts a daemon that must fail, and returns its log.
    ///
    /// # Errors
    ///
    /// The daemon keeps running, or ends without an error.
    pub fn fails_to_start(&mut self) -> Result<String> {
        self.start()?;
        let status = self.wait_end(START)?;
        let log = fs::read_to_string(self.log())?;
        ensure!(!status.success(), "pontoond ended without an error: {log}");
        Ok(log)
    }

    /// Kills the daemon (SIGKILL).
    ///
    /// # Errors
    ///
    /// The daemon does not run.
    pub fn kill9(&mut self) -> Result<()> {
        if let Some(host) = self.systemd() {
            systemctl(host, "kill --kill-whom main --signal KILL")?;
            return systemctl(host, "stop").map(drop);
        }

        let mut process = self.process.take().context("the daemon does not run")?;
        process.kill()?;
        process.wait()?;
        Ok(())
    }

    /// Pauses the daemon (SIGSTOP) until [`Daemon::resume`], as if the host was overloaded.
    ///
    /// # Errors
    ///
    /// The daemon does not run.
    pub fn pause(&self) -> Result<()> {
        pause(&[self.pid().context("the daemon does not run")?])
    }

    /// Resumes the daemon (SIGCONT).
    ///
    /// # Errors
    ///
    /// The daemon does not run.
    pub fn resume(&self) -> Result<()> {
        Ok(kill(self.pid().context("the daemon does not run")?, Signal::SIGCONT)?)
    }

    /// Terminates the daemon (SIGTERM) and waits for its end.
    ///
    /// # Errors
    ///
    /// The daemon does not run, or does not end within 10 s.
    pub fn term(&mut self) -> Result<ExitStatus> {
        if let Some(host) = self.systemd() {
            systemctl(host, "stop")?;
            let code: i32 = systemctl(host, "show --value --property ExecMainStatus")?.trim().parse()?;
            return Ok(ExitStatus::from_raw(code << 8));
        }

        kill(self.pid().context("the daemon does not run")?, Signal::SIGTERM)?;
        self.wait_end(STOP)
    }

    /// Tells the daemon that its host shuts down (SIGUSR1), and waits for the daemon's end.
    pub(super) fn shut_down(&mut self) -> Result<ExitStatus> {
        kill(self.pid().context("the daemon does not run")?, Signal::SIGUSR1)?;
        self.wait_end(SHUTDOWN)
    }

    /// Prepares the start on a host that had a power cut.
    pub(super) fn move_to(&mut self, namespaces: Namespaces) -> Result<()> {
        self.namespaces = Some(namespaces);
        self.overlay = Netns::on_host(namespaces, self.overlay.name(), self.overlay.path());
        // On a real host, the record beside the socket is in `/run`.
        match fs::remove_file(self.socket().with_extension("confirmed")) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Writes the arguments and the environment for the unit of a booted host.
    pub(super) fn write_unit_options(&self) -> Result<()> {
        let variables: String = self.options.env.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        Ok(fs::write(self.dir.join("environment"), format!("{variables}ARGS={}\n", self.options.args.join(" ")))?)
    }

    /// Refers to the daemon that the systemd of a booted host runs.
    pub(super) fn follow_unit(&mut self, host: Namespaces) -> Result<()> {
        self.namespaces = Some(host);
        self.overlay = Netns::on_host(host, "pontoon", "/run/netns/pontoon");

        host.link("/run/pontoon/pontoon.sock", &self.socket())
    }

    fn systemd(&self) -> Option<Namespaces> {
        self.namespaces.filter(|host| host.is_booted)
    }

    fn wait_end(&mut self, deadline: Duration) -> Result<ExitStatus> {
        let log = self.log();
        let process = self.process.as_mut().context("the daemon does not run")?;
        let end = wait_for("pontoond to end", deadline, || process.try_wait()?.context("it still runs"));
        let status = end.with_context(|| tail(&log))?;
        self.process = None;
        Ok(status)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.process.is_some() {
            // The lab's guard kills any remaining process.
            let _ = self.kill9();
        }
    }
}

/// Runs a command of `systemctl` on the daemon's unit.
fn systemctl(host: Namespaces, line: &str) -> Result<String> {
    execute(host.command("systemctl").args(line.split_whitespace()).arg("pontoond"))
}

/// Returns the last 40 lines of a log.
pub(super) fn tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_else(|error| format!("no log: {error}"));
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}
