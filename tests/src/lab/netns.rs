//! A named network namespace.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread;

use anyhow::{Context, Result, anyhow, bail};
use nix::sched::{CloneFlags, setns};

use super::Namespaces;

/// A named network namespace. After the test, the lab's cleanup process (`Guard`) kills all processes in the namespace
/// and removes the namespace.
#[derive(Debug, Clone)]
pub struct Netns {
    name: String,
    path: PathBuf,
    // Namespaces in which the path is valid. `None`: the machine's own file system.
    namespaces: Option<Namespaces>,
}

impl Netns {
    /// Creates a namespace with an active loopback interface. The name must start with the lab's prefix, so that the
    /// guard finds the namespace.
    ///
    /// # Errors
    ///
    /// The namespace exists, or cannot be created.
    pub fn create(name: &str) -> Result<Self> {
        execute(Command::new("ip").args(["netns", "add", name]))?;
        let netns = Self::named(name);
        netns.ip("link set lo up")?;
        Ok(netns)
    }

    /// Refers to a namespace that another program creates, such as a daemon.
    pub fn named(name: &str) -> Self {
        Self::at(name, Path::new("/run/netns").join(name))
    }

    /// Refers to the namespace of a process.
    pub fn of_process(pid: u32) -> Self {
        Self::at(&format!("process {pid}"), format!("/proc/{pid}/ns/net").into())
    }

    /// Refers to a namespace by a path that is valid in the machine's own file system.
    pub(super) fn at(name: &str, path: PathBuf) -> Self {
        Self { name: name.to_owned(), path, namespaces: None }
    }

    /// Refers to a namespace that a daemon or an engine creates in a host's [`Namespaces`].
    pub(super) fn on_host(namespaces: Namespaces, name: &str, path: impl Into<PathBuf>) -> Self {
        Self { name: name.to_owned(), path: path.into(), namespaces: Some(namespaces) }
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the path of the namespace's file, as seen by its creator.
    pub fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// Returns the path of the namespace's file, as seen by the test.
    pub(super) fn seen(&self) -> PathBuf {
        // Replace `/var/run`: the test would follow this link into the machine's own `/run` instead of the host's
        // `/run`.
        let on_host = |namespaces: Namespaces| match self.path.strip_prefix("/var/run") {
            Ok(rest) => namespaces.path(Path::new("/run").join(rest)),
            Err(_) => namespaces.path(&self.path),
        };
        self.namespaces.map_or_else(|| self.path(), on_host)
    }

    /// Runs a function in the namespace, on a separate thread. Sockets that the function opens stay in the namespace.
    ///
    /// # Errors
    ///
    /// The namespace cannot be entered, or the function fails.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let path = self.seen();
        let file = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        let enter = || {
            setns(file, CloneFlags::CLONE_NEWNET).with_context(|| format!("cannot enter {}", self.name))?;
            work()
        };
        thread::scope(|scope| scope.spawn(enter).join()).map_err(|_| anyhow!("the thread in {} panicked", self.name))?
    }

    /// Returns a command that runs in the namespace.
    ///
    /// The command uses `nsenter`, because `ip netns exec` would create a new mount namespace. A daemon's
    /// `/run/netns/…` would be invisible outside of that mount namespace, and would disappear with the daemon.
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.outside("nsenter");
        command.arg(format!("--net={}", self.path().display())).arg("--").arg(program);
        command
    }

    /// Returns a command that runs where the namespace's file is visible.
    fn outside(&self, program: &str) -> Command {
        self.namespaces.map_or_else(|| Command::new(program), |namespaces| namespaces.command(program))
    }

    /// Runs a program in the namespace and returns the output.
    ///
    /// # Errors
    ///
    /// The program cannot be run, or fails. The error contains the output.
    pub fn run(&self, program: &str, args: &[&str]) -> Result<String> {
        execute(self.command(program).args(args))
    }

    /// Runs `ip` in the namespace. The arguments must not contain blanks.
    ///
    /// # Errors
    ///
    /// As [`Netns::run`].
    pub fn ip(&self, arguments: &str) -> Result<()> {
        self.run("ip", &arguments.split_whitespace().collect::<Vec<_>>()).map(drop)
    }

    /// Runs several commands of `ip` in one process.
    pub(super) fn ip_batch(&self, lines: &[&str]) -> Result<()> {
        let (reader, mut writer) = io::pipe()?;
        writeln!(writer, "{}", lines.join("\n"))?;
        drop(writer);
        execute(self.command("ip").args(["-batch", "-"]).stdin(reader)).map(drop).with_context(|| lines.join("; "))
    }

    /// Returns the firewall rules, without the counters and the sets that packets fill.
    ///
    /// # Errors
    ///
    /// nft fails.
    pub fn ruleset(&self) -> Result<String> {
        let all = self.run("nft", &["--stateless", "list", "ruleset"])?;
        Ok(all.split_inclusive("\n\n").filter(|block| !block.contains("set verified")).collect())
    }

    /// Removes the namespace, as a container engine does after the end of a container.
    ///
    /// # Errors
    ///
    /// The namespace does not exist.
    pub fn remove(&self) -> Result<()> {
        execute(self.outside("ip").args(["netns", "del", &self.name])).map(drop)
    }
}

/// Runs a command to its end and returns the output.
pub(super) fn execute(command: &mut Command) -> Result<String> {
    let Output { status, stdout, stderr } =
        command.output().with_context(|| format!("cannot run {command:?}: is it installed?"))?;
    let stdout = String::from_utf8_lossy(&stdout).into_owned();
    if !status.success() {
        let stderr = String::from_utf8_lossy(&stderr);
        bail!("{command:?} ended with {status}: {}{stdout}", stderr.trim());
    }
    Ok(stdout)
}
