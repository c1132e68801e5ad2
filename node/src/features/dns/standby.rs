//! The standby resolver: a child process that takes the containers' queries while the daemon is down. It fails the queries
//! for the cluster's names, and forwards all others (docs/decisions/names.md).
//!
//! This module is the daemon's side. It sends the names as lines of JSON, and an empty line as a heartbeat. A file has the
//! process id of the present standby resolver, and each earlier one exits when it finds another id there.
//!
//! - `process`: the life cycle of the child process
//! - `listeners`: its sockets in one container

mod listeners;
pub(crate) mod process;

use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use pontoon_rules::features::dns::{ClientKind, StandbyNames};
use pontoon_store::Cadence;
use pontoon_store::rt::sleep_until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use self::process::Update;
use super::{CHECK_INTERVAL, COALESCE_DELAY, Dns};
use crate::config::Config;
use crate::kernel::{Program, engine_process};
use crate::member::Member;
use crate::periodic::changed;

/// Maximum time for which a stopping member waits for the standby resolver. The member's catches last longer.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Ratio of the pause after an update to the time of that update. It limits the cost in a large cluster.
const PAUSE_FACTOR: u32 = 20;

/// Returns the file with the process id of the standby resolver.
pub(super) fn pid_file(config: &Config) -> PathBuf {
    config.socket.with_extension("dns.pid")
}

/// Ends each standby resolver of this daemon and of its predecessors.
pub(super) fn dismiss(pid_file: &Path) {
    // Without the file, no standby resolver stays.
    let _ = fs::remove_file(pid_file);
}

/// Keeps a standby resolver informed, and lets it take over when the member stops.
pub(super) async fn run(member: Arc<Member>, dns: Arc<Dns>) {
    let mut standby = Standby { member: member.clone(), dns, channel: None, sent: None };

    member.unless_stopped(standby.keep_informed()).await;
    let _ = timeout(HANDOVER_TIMEOUT, standby.hand_over()).await;
}

/// The standby resolver of one member.
struct Standby {
    member: Arc<Member>,
    dns: Arc<Dns>,
    /// Standard input of the child; `None` until the host has a container.
    channel: Option<UnixStream>,
    /// Latest update that the child has received.
    sent: Option<Update>,
}

impl Standby {
    async fn keep_informed(&mut self) {
        let mut changes = self.member.changes();
        let mut details = self.member.local_endpoints.details.subscribe();
        let mut has_failed = false;

        loop {
            changes.borrow_and_update();
            details.borrow_and_update();
            let begun = Instant::now();
            let update = self.update();
            let pause = COALESCE_DELAY.max(begun.elapsed() * PAUSE_FACTOR).min(CHECK_INTERVAL);

            if let Err(error) = self.inform(update).await {
                if !has_failed {
                    warn!(%error, "cannot reach the standby resolver, which forwards outside names while pontoond is down");
                }
                has_failed = true;
                self.channel = None;
                self.sent = None;
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            has_failed = false;
            sleep(pause).await;

            let channel = &mut self.channel;
            tokio::select! {
                () = changed(&mut changes) => {}
                // The member has the sender.
                _ = details.changed() => {}
                () = send_heartbeats(channel) => {}
            }
        }
    }

    fn update(&self) -> Update {
        let details = self.member.local_endpoints.details();
        let (view, ended) = self.member.view_with_ended();
        Update {
            engine_process: engine_process(),
            names: StandbyNames::of(&view, self.member.node(), &details, &ended),
        }
    }

    /// Sends an update. Starts the child first, if it is needed and missing.
    async fn inform(&mut self, update: Update) -> io::Result<()> {
        if self.channel.is_some() {
            return self.send(update).await;
        }
        if update.names.clients.is_empty() {
            dismiss(&self.dns.standby_pid_file);
            return Ok(());
        }

        // The previous standby resolver has the queries until this daemon has them.
        if self.dns.standby_pid_file.exists() {
            self.dns.rounds.wait().await;
            if has_caught(&update) {
                self.dns.catches.rounds.wait().await;
            }
        }

        let (channel, pid) = spawn(&self.dns.standby_pid_file)?;
        self.channel = Some(channel);
        self.send(update).await?;
        fs::write(&self.dns.standby_pid_file, pid.to_string())
    }

    /// Sends an update, or a heartbeat if the child has that update.
    async fn send(&mut self, update: Update) -> io::Result<()> {
        let Some(channel) = &mut self.channel else { return Ok(()) };
        if self.sent.as_ref() == Some(&update) {
            return channel.write_all(b"\n").await;
        }

        // The first line break ends the line of a cancelled call.
        self.sent = None;
        channel.write_all(format!("\n{}\n", serde_json::to_string(&update)?).as_bytes()).await?;
        self.sent = Some(update);
        Ok(())
    }

    /// Closes the channel, and waits until the child catches the queries that would otherwise leave the host.
    async fn hand_over(&mut self) -> io::Result<()> {
        let update = self.update();
        let must_wait = has_caught(&update);
        self.send(update).await?;

        let Some(channel) = &mut self.channel else { return Ok(()) };
        channel.shutdown().await?;
        if must_wait {
            channel.read_u8().await?;
        }
        Ok(())
    }
}

fn has_caught(update: &Update) -> bool {
    update.names.clients.iter().any(|client| client.kind == ClientKind::Caught)
}

/// Sends heartbeats until the child is gone. Never returns without a child.
async fn send_heartbeats(channel: &mut Option<UnixStream>) {
    let Some(channel) = channel else { return std::future::pending().await };

    loop {
        sleep_until(Cadence::default().after(CHECK_INTERVAL)).await;
        if channel.write_all(b"\n").await.is_err() {
            return;
        }
    }
}

/// Starts the child. Returns its standard input and its process id.
fn spawn(pid_file: &Path) -> io::Result<(UnixStream, u32)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;

    // The link leads to this program also after an upgrade has replaced the file.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(process::NAME.to_string_lossy().as_ref())
        .arg("--standby-resolver")
        .arg(std::path::absolute(pid_file)?);
    command.env_clear().current_dir("/").process_group(0);
    // As its standard output, the child keeps the sink open after the end of this process.
    command.stdin(OwnedFd::from(theirs)).stdout(Program::sink()?).stderr(Stdio::null());

    let mut child = command.spawn()?;
    let pid = child.id();

    // tokio would reap the child with a handler for SIGCHLD, which interrupts each read with a timeout in this process.
    thread::Builder::new().name("standby".to_owned()).spawn(move || child.wait())?;
    Ok((UnixStream::from_std(ours)?, pid))
}
