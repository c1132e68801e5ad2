//! Debian's firewalls and servers on a host: ufw, firewalld, systemd-resolved, HAProxy, nginx and dnsmasq.

use std::path::PathBuf;
use std::process::{self, Stdio};

use anyhow::{Result, ensure};

use super::engine::mount_root;
use super::netns::execute;
use super::room::Holder;
use super::{Host, Lab, Namespaces, Netns, setup_path};

/// Runs the script `$1`. Its output goes through a file, because a server in the background would keep a pipe open.
const THROUGH_FILE: &str =
    r#"sh -ec "$1" >/tmp/output.$$ 2>&1 || { cat /tmp/output.$$ >&2; exit 1; }; cat /tmp/output.$$"#;

/// A root file system with the programs. It shares `/run`, and so the bus, with the host's engine. The lab's guard ends
/// the programs.
#[derive(Debug)]
pub struct Programs {
    namespaces: Namespaces,
    netns: Netns,
    root: Holder,
}

impl Programs {
    /// Mounts the programs on a host.
    ///
    /// # Errors
    ///
    /// The programs are not unpacked, or cannot be mounted.
    pub fn new(lab: &Lab, host: &Host) -> Result<Self> {
        let root = setup_path("programs");
        ensure!(root.exists(), "{} is not there: run `tests/setup.sh slow` first", root.display());

        let namespaces = host.ensure_namespaces()?;
        let root = mount_root(lab, namespaces, &root, &lab.dir().join(format!("programs-{}", host.name)), None)?;
        Ok(Self { namespaces, netns: host.netns.clone(), root })
    }

    /// Returns the root folder, as other processes see it.
    pub fn root(&self) -> PathBuf {
        format!("/proc/{}/root", self.root.pid()).into()
    }

    /// Runs a script on the host, and returns the output.
    ///
    /// # Errors
    ///
    /// The script fails.
    pub fn run(&self, script: &str) -> Result<String> {
        self.run_in(&self.netns, script)
    }

    /// Runs a script in any network namespace of the lab.
    ///
    /// # Errors
    ///
    /// The script fails.
    pub fn run_in(&self, netns: &Netns, script: &str) -> Result<String> {
        // The host's own `/run` hides the lab's namespaces.
        let net = format!("--net=/proc/{}/root{}", process::id(), netns.path().display());

        let mut command = self.namespaces.command("nsenter");
        command.args(["--target", &self.root.pid().to_string(), "--mount", &net, "--", "/usr/bin/env", "-i"]);
        command.args(["PATH=/usr/sbin:/usr/bin", "sh", "-c", THROUGH_FILE, "sh", script]);
        execute(command.stdin(Stdio::null()))
    }
}
