//! Programs that run in the background of a test, and a TCP transfer with iperf3.

use std::net::IpAddr;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;

use super::Netns;
use crate::wait::{time_factor, wait_for};

/// Time limit for a server to listen.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a transfer to advance. TCP needs some 7 s to notice that only large segments get lost.
const STALL_TIMEOUT: Duration = Duration::from_secs(40);

/// Program that runs until this value is dropped.
#[derive(Debug)]
pub struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        // The process may have ended already. The lab's guard ends any remaining process.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Background {
    /// Starts a program in a namespace.
    ///
    /// # Errors
    ///
    /// The program cannot be started.
    pub fn start(netns: &Netns, program: &str, args: &[&str]) -> Result<Self> {
        let mut command = netns.command(program);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self(command.spawn().with_context(|| format!("cannot start {program}"))?))
    }

    /// Returns the id of the process.
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    /// Returns whether the program still runs.
    pub fn runs(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }

    /// Starts a server, and waits until the server listens on a TCP port.
    ///
    /// # Errors
    ///
    /// The server does not listen within 10 s.
    pub fn serve(netns: &Netns, port: &str, program: &str, args: &[&str]) -> Result<Self> {
        let server = Self::start(netns, program, args)?;
        wait_for(&format!("{program} to listen"), START_TIMEOUT, || {
            let listening = netns.run("ss", &["-Hltn", &format!("sport = :{port}")])?;
            ensure!(!listening.is_empty(), "it does not");
            Ok(())
        })?;
        Ok(server)
    }
}

/// Endless transfer of 20 Mbit/s on one TCP connection, less on an emulated machine. iperf3 never connects a second time.
#[derive(Debug)]
pub struct Transfer {
    client: Background,
    _server: Background,
    receiver: Netns,
}

impl Transfer {
    /// Starts a transfer to `address` in the namespace `to`.
    ///
    /// # Errors
    ///
    /// iperf3 cannot be started.
    pub fn start(from: &Netns, to: &Netns, address: IpAddr) -> Result<Self> {
        let server = Background::serve(to, "5201", "iperf3", &["--server"])?;
        let bitrate = (20_000_000 / time_factor()).to_string();
        let args = ["--client", &address.to_string(), "--time", "0", "--bitrate", &bitrate];
        Ok(Self { client: Background::start(from, "iperf3", &args)?, _server: server, receiver: to.clone() })
    }

    /// Waits until another 200 kB have arrived.
    ///
    /// # Errors
    ///
    /// The connection hangs, or was reset.
    pub fn advances(&mut self) -> Result<()> {
        let before = self.received()?;
        wait_for("the transfer to advance", STALL_TIMEOUT, || {
            let ended = self.client.0.try_wait()?;
            ensure!(self.received()? > before + 200_000, "stalled after {before} bytes; end of iperf3: {ended:?}");
            Ok(())
        })
    }

    fn received(&self) -> Result<u64> {
        let sockets = self.receiver.run("ss", &["-Htin"])?;
        let counts = sockets.split_whitespace().filter_map(|word| word.strip_prefix("bytes_received:"));
        counts.map(|count| Ok(count.parse::<u64>()?)).sum()
    }
}
