//! A host that has booted Debian: systemd is its first process, and starts Docker.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::netns::execute;
use super::{Host, Lab, Namespaces, Netns, setup_path};
use crate::wait_for;

/// Timeout for the start of all services.
const BOOT: Duration = Duration::from_secs(60);

/// Boots a Debian release in new namespaces. `$1` is the name of the cgroup, `$2` the host name, `$3` the release's root
/// folder, which stays unchanged, and `$4` a folder for the host's changes. If `$4` is a mount, the changes outlast the host.
/// Further arguments are a command, which runs in the host's root folder before systemd.
///
/// - The process moves into its cgroup before it creates the cgroup namespace, so that systemd has a cgroup tree of its
///   own.
/// - `/var/lib/docker` is a separate mount, because Docker cannot use an overlay file system on another one.
/// - Timers are removed: `apt` would start by itself.
/// - No kernel modules are loaded: the release's modules are not for this kernel.
const SCRIPT: &str = r#"
set -e
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir "/sys/fs/cgroup/$1"
echo $$ >"/sys/fs/cgroup/$1/cgroup.procs"
mkdir -p "$4"
mountpoint -q "$4" || mount -t tmpfs tmpfs "$4"
mkdir -p "$4/upper" "$4/work" "$4/root" "$4/docker"
cat /proc/sys/kernel/random/uuid >"$4/boot_id"
mount -t overlay -o "lowerdir=$3,upperdir=$4/upper,workdir=$4/work" overlay "$4/root"
cd "$4/root"
echo "$2" >etc/hostname
rm -f etc/systemd/system/timers.target.wants/*
ln -sf /dev/null etc/systemd/system/systemd-modules-load.service
mkdir -p var/lib/docker
shift 4
"$@"
exec unshare --cgroup -- sh -ec '
mount -t proc proc proc
mount --bind ../boot_id proc/sys/kernel/random/boot_id
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount --bind ../docker var/lib/docker
mount -t tmpfs -o mode=755 tmpfs dev
for node in null zero full random urandom tty; do cp -a "/dev/$node" dev; done
mkdir dev/pts dev/shm old
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
pivot_root . old
umount --lazy /old
rmdir /old
exec env -i container=lab PATH=/usr/sbin:/usr/bin:/sbin:/bin /sbin/init'
"#;

/// A host of the lab with the root file system of a Debian release. The lab's guard ends all its processes.
#[derive(Debug)]
pub struct Machine {
    process: Child,
    init: u32,
}

impl Machine {
    /// Boots the release from the root folder that `tests/setup.sh` has created, and waits until all services run.
    ///
    /// # Errors
    ///
    /// The root folder is missing, or a service does not start.
    pub fn boot(lab: &Lab, host: &Host, suite: &str) -> Result<Self> {
        let machine = Self::power_on(lab, host, suite)?;
        wait_for("all services of the host", BOOT, || {
            let state = machine.run("systemctl is-system-running --wait")?;
            ensure!(state.trim() == "running", "{state}");
            Ok(())
        })?;
        Ok(machine)
    }

    /// Returns the folder with the changes of a host. A [`Disk`](super::Disk) there keeps them for the next boot.
    pub fn changes(lab: &Lab, host: &Host) -> PathBuf {
        lab.dir().join(format!("machine-{}", host.name))
    }

    /// Begins a boot, and waits only for systemd itself.
    ///
    /// # Errors
    ///
    /// The root folder is missing, or systemd does not start.
    pub fn power_on(lab: &Lab, host: &Host, suite: &str) -> Result<Self> {
        Self::power_on_after(lab, host, suite, &[])
    }

    /// Begins a boot after a command has prepared the root folder.
    pub(super) fn power_on_after(lab: &Lab, host: &Host, suite: &str, prepare: &[&OsStr]) -> Result<Self> {
        let root = setup_path(suite);
        ensure!(
            root.join("sbin/init").exists(),
            "{} has no systemd: remove the folder, and run `tests/setup.sh slow`",
            root.display()
        );
        let mut command = host.netns.command("unshare");
        command.args(["--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--", "sh", "-c", SCRIPT, "sh"]);
        command.args([host.netns.name(), &host.name]).arg(root).arg(Self::changes(lab, host)).args(prepare);
        let process = command.stdin(Stdio::null()).spawn().context("cannot boot a host")?;
        let children = format!("/proc/{0}/task/{0}/children", process.id());
        let init = wait_for("the host's first process", BOOT, || {
            let children = fs::read_to_string(&children)?;
            Ok(children.trim().parse()?)
        })?;
        let machine = Self { process, init };
        wait_for("systemd", BOOT, || {
            // Before systemd, the process is a shell in the file system of this machine.
            let program = fs::read_link(format!("/proc/{init}/exe"))?;
            ensure!(program.ends_with("systemd"), "the first process is {}", program.display());
            Ok(())
        })?;
        Ok(machine)
    }

    /// Runs a command line in root's shell on the host, and returns the output.
    ///
    /// # Errors
    ///
    /// The command fails. The error contains the output.
    pub fn run(&self, line: &str) -> Result<String> {
        execute(self.namespaces().command("sh").args(["-ec", line]).stdin(Stdio::null()))
    }

    pub(super) fn namespaces(&self) -> Namespaces {
        Namespaces::of_machine(self.init)
    }

    /// Returns whether the host has shut down. A command cannot tell: systemd stops all processes for a moment, and
    /// `nsenter` then stops itself for good.
    pub fn has_ended(&self) -> bool {
        !self.path("").exists()
    }

    /// Returns the path of a file on the host, as seen by the test.
    pub fn path(&self, inside: impl AsRef<Path>) -> PathBuf {
        self.namespaces().path(inside)
    }

    /// Returns the network namespace of a running container.
    ///
    /// # Errors
    ///
    /// The container does not exist.
    pub fn container(&self, name: &str) -> Result<Netns> {
        let path = self.run(&format!("docker inspect --format '{{{{.NetworkSettings.SandboxKey}}}}' {name}"))?;
        Ok(Netns::at(name, self.path(path.trim().replace("/var/run", "/run"))))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The end of this process also ends the host's first process, and thereby all others.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
