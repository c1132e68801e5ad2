//! Separate mounts, host name and cgroup for a host with a Docker Engine.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};

use super::netns::execute;
use super::{Netns, OUTSIDE};

/// Creates the namespaces of a host and keeps the namespaces open until the test ends. `$1` is the name of the cgroup,
/// `$2` the host name, and `$3` the address of a name server.
///
/// - The engine creates the cgroups of containers at the root of the host's cgroup namespace. The cgroup `host`, beside
///   these cgroups, holds all other processes.
/// - `/run` is a shared mount: an engine, in its own root folder, mounts namespaces in `/run`, and a daemon beside the
///   engine must see these mounts.
/// - `/etc/docker` is empty, so that the machine's own engine has no effect on a daemon.
/// - If `/etc/resolv.conf` is a link into `/run`, the script creates the target, because the host's `/run` is empty at
///   first.
const SCRIPT: &str = r#"
set -e
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir "/sys/fs/cgroup/$1"
echo $$ >"/sys/fs/cgroup/$1/cgroup.procs"
exec unshare --cgroup -- sh -ec '
umount /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir /sys/fs/cgroup/host
echo $$ >/sys/fs/cgroup/host/cgroup.procs
echo "$1" >/proc/sys/kernel/hostname
mount -t tmpfs -o mode=755 tmpfs /run
mount --make-shared /run
mkdir -p /run/docker/plugins /run/lab /run/lock /run/netns
[ ! -d /etc/docker ] || mount -t tmpfs -o mode=755 tmpfs /etc/docker
resolv=$(readlink -m /etc/resolv.conf)
case $resolv in /run/*) mkdir -p "${resolv%/*}"; touch "$resolv" ;; esac
echo "nameserver $2" >/run/lab/resolv.conf
[ ! -e "$resolv" ] || mount --bind /run/lab/resolv.conf "$resolv"
echo ready
exec cat >/dev/null' sh "$2" "$3"
"#;

/// Enters the host's cgroup, then the host's cgroup namespace. The order matters: from inside the namespace, a process
/// cannot move into the cgroup. `$1` is the process that keeps the namespaces open. The remaining arguments are a
/// command, which replaces this process.
const ENTER: &str = r#"
echo $$ >/sys/fs/cgroup/host/cgroup.procs || exit
holder=$1
shift
exec nsenter --target "$holder" --cgroup -- "$@"
"#;

/// Kills all processes in the cgroup `$1`, and removes the cgroup. The script needs its own mount namespace.
const KILL: &str = r#"
set -e
mount -t cgroup2 cgroup2 /sys/fs/cgroup
echo 1 >"/sys/fs/cgroup/$1/cgroup.kill"
tries=300
until find "/sys/fs/cgroup/$1" -depth -type d -exec rmdir {} +; do [ $((tries -= 1)) -gt 0 ]; sleep 0.1; done
"#;

/// Namespaces of a host with its own mounts (including `/run`, `/etc/docker` and `/sys`), host name and cgroup, in
/// addition to its network namespace. `/etc/resolv.conf` on the host names the address [`OUTSIDE`], where no name
/// server listens. The lab's guard ends all processes in the namespaces.
#[derive(Debug, Clone, Copy)]
pub struct Namespaces {
    holder: u32,
    /// True if the holder is the systemd of a [`Machine`](super::Machine).
    pub(super) is_booted: bool,
}

impl Namespaces {
    pub(super) fn of_machine(init: u32) -> Self {
        Self { holder: init, is_booted: true }
    }

    /// Returns a command that runs in the namespaces. Each wrapper replaces itself with the next program, so that the
    /// child's process id is the command's. A booted host has its own process ids, so the command is a grandchild there.
    pub fn command(&self, program: &str) -> Command {
        let holder = self.holder.to_string();
        let mut command = Command::new("nsenter");
        if self.is_booted {
            command.env_clear().env("HOME", "/root").env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
            command.args(["--target", &holder, "--all", "--"]);
        } else {
            command.args(["--target", &holder, "--net", "--mount", "--uts", "--", "sh", "-c", ENTER, "sh", &holder]);
        }
        command.arg(program);
        command
    }

    /// Returns the path of a file on the host, as seen by the test.
    pub fn path(&self, inside: impl AsRef<Path>) -> PathBuf {
        let inside = inside.as_ref();
        let root = PathBuf::from(format!("/proc/{}/root", self.holder));
        root.join(inside.strip_prefix("/").unwrap_or(inside))
    }

    /// Points a link at a file on the host, so that the test has one path for the file across boots.
    pub(super) fn link(&self, inside: &str, link: &Path) -> Result<()> {
        execute(Command::new("ln").arg("-sfn").arg(self.path(inside)).arg(link)).map(drop)
    }

    /// Gives the host another boot id than the machine's, as after a boot.
    pub(super) fn renew_boot_id(&self) -> Result<()> {
        let script = "cd /proc/sys/kernel/random; cat uuid >/run/lab/boot_id; mount --bind /run/lab/boot_id boot_id";
        execute(self.command("sh").args(["-ec", script])).map(drop)
    }
}

/// A process that keeps namespaces open.
#[derive(Debug)]
pub(super) struct Holder {
    process: Child,
}

impl Holder {
    /// Creates the mount, UTS and cgroup namespaces of a test host. The cgroup is named after `netns`, so that the
    /// cleanup after the test finds the cgroup.
    pub(super) fn of_host(host: &str, netns: &Netns) -> Result<Self> {
        let mut command = netns.command("unshare");
        command.args(["--mount", "--uts", "--", "sh", "-c", SCRIPT, "sh", netns.name(), host, &OUTSIDE.to_string()]);
        Self::start(command).with_context(|| format!("cannot make the mounts and the cgroup of {host}"))
    }

    /// Kills all processes of the host from [`Holder::of_host`], also the processes of containers.
    pub(super) fn kill_host(self, netns: &Netns) -> Result<()> {
        kill_group(netns)
    }

    /// Runs a command that creates namespaces, prints `ready`, and waits for the end of its standard input.
    pub(super) fn start(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = Self { process: command.spawn().with_context(|| format!("cannot run {command:?}"))? };
        let mut line = String::new();
        BufReader::new(holder.process.stdout.take().context("no output")?).read_line(&mut line)?;
        if line.trim() != "ready" {
            let mut errors = String::new();
            holder.process.stderr.take().context("no errors")?.read_to_string(&mut errors)?;
            bail!("its mounts were not made: {}", errors.trim());
        }
        Ok(holder)
    }

    /// Returns the namespaces that the process keeps open.
    pub(super) fn namespaces(&self) -> Namespaces {
        Namespaces { holder: self.process.id(), is_booted: false }
    }

    /// Returns the process id.
    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // The process may have ended already. Other processes can keep the namespaces open until the guard ends these
        // processes.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Kills all processes in the cgroup of a host, and removes the cgroup.
pub(super) fn kill_group(netns: &Netns) -> Result<()> {
    execute(Command::new("unshare").args(["--mount", "sh", "-c", KILL, "sh", netns.name()])).map(drop)
}
