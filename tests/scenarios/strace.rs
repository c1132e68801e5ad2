//! Counts system calls of a daemon.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::Cluster;
use pontoon_tests::wait_for;

/// Daemon whose disk syncs and new sockets are traced.
pub(crate) struct Watched {
    strace: Child,
    trace: PathBuf,
}

impl Watched {
    pub(crate) fn start(cluster: &mut Cluster, host: usize) -> Result<Self> {
        let trace = cluster.file(&format!("strace-{host}"));
        let pid = cluster.daemon(host).pid().context("the daemon does not run")?;
        let strace = Command::new("strace")
            .args(["-f", "-q", "-e", "trace=fdatasync,socket", "-o"])
            .arg(&trace)
            .args(["-p", &pid.to_string()])
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot run strace")?;
        let watched = Self { strace, trace };
        // Writes until strace reports a sync: from then on, strace is attached.
        wait_for("strace to watch", Duration::from_secs(20), || {
            cluster.cli(host).run("node label h1 watched=yes")?;
            ensure!(watched.syncs()? > 0, "no sync seen yet");
            Ok(())
        })?;
        Ok(watched)
    }

    /// Returns the number of sockets for rtnetlink that the daemon has opened so far.
    pub(crate) fn route_sockets(&self) -> Result<usize> {
        Ok(fs::read_to_string(&self.trace)?.matches("NETLINK_ROUTE").count())
    }

    /// Returns the number of successful syncs so far.
    pub(crate) fn syncs(&self) -> Result<usize> {
        let text = fs::read_to_string(&self.trace).unwrap_or_default();
        // A call is split over two lines if another thread's call comes in between.
        let ended = |line: &&str| line.contains("fdatasync") && line.trim_end().ends_with("= 0");
        Ok(text.lines().filter(ended).count())
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}
