//! The demos succeed and leave nothing behind.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use pontoon_tests::lab::{OUTSIDE, program};
use pontoon_tests::wait_for;

use crate::engine::{leftovers, wait_removed};

/// Time limit for a demo.
const DEADLINE: Duration = Duration::from_secs(90);

/// Running demo. `drop` stops the demo, also after a failed test, and the demo cleans up.
struct Demo {
    process: Child,
    output: PathBuf,
    /// Common prefix of all names in the demo.
    id: String,
}

impl Demo {
    /// Starts the demo of `make demo`.
    fn start(output: &Path) -> Result<Self> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("demo.sh");
        let mut command = Command::new("bash");
        Self::spawn(command.arg(script), output, |process| format!("pdemo{process}"))
    }

    /// Starts the demo of `make demo-docker`.
    fn start_docker(output: &Path, keep: &str) -> Result<Self> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_demo-docker"));
        Self::spawn(command.env("KEEP", keep), output, |process| format!("pt{process:x}-0"))
    }

    /// Starts a demo in a new process group, as a shell does.
    fn spawn(command: &mut Command, output: &Path, id: impl FnOnce(u32) -> String) -> Result<Self> {
        let bin = program("pontoond")?.parent().context("no folder")?.to_owned();
        let file = File::create(output)?;
        if !command.get_envs().any(|(name, _)| name == "KEEP") {
            command.env_remove("KEEP");
        }
        command.env("PONTOON_BIN_DIR", bin).process_group(0);
        let process = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(Self { id: id(process.id()), process, output: output.to_owned() })
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.process.id().cast_signed())
    }

    fn printed(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.output)?)
    }

    fn wait_printed(&self, what: &str) -> Result<()> {
        wait_for(&format!("the demo to print {what:?}"), DEADLINE, || {
            let printed = self.printed()?;
            ensure!(printed.contains(what), "{printed}");
            Ok(())
        })
    }

    fn end(&mut self) -> Result<Option<i32>> {
        let ended = wait_for("the demo to end", DEADLINE, || self.process.try_wait()?.context("it still runs"));
        Ok(ended.with_context(|| self.printed().unwrap_or_default())?.code())
    }

    /// Checks that the demo ends with this exit code and leaves nothing.
    fn ends_clean(&mut self, expected: i32) -> Result<()> {
        let code = self.end()?;
        ensure!(code == Some(expected), "it ended with {code:?}: {}", self.printed()?);
        // The demo removes the folder last. Ended processes may remain until the machine's init process reaps them.
        ensure!(!self.folder().exists(), "{} is left", self.folder().display());
        wait_removed(&self.id, &self.folder())
    }

    fn folder(&self) -> PathBuf {
        Path::new("/tmp").join(format!("pontoon-{}", self.id))
    }

    /// Checks that the summary lists at least this many connections, all without loss.
    fn lost_nothing(&self, at_least: usize) -> Result<()> {
        let text = self.printed()?;
        let (_, summary) = text.split_once("== Summary").context("no summary")?;
        let ways: Vec<_> = summary.lines().filter(|line| line.contains(" -> ")).collect();
        ensure!(ways.len() >= at_least && ways.iter().all(|line| line.ends_with("0 % loss")), "{summary}");
        Ok(())
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            let _ = kill(self.pid(), Signal::SIGTERM);
            let _ = self.process.wait();
        }
    }
}

fn output(name: &str) -> Result<(tempfile::TempDir, PathBuf)> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join(name);
    Ok((dir, path))
}

#[test]
fn it_loses_nothing() -> Result<()> {
    let (_dir, path) = output("demo")?;
    let mut demo = Demo::start(&path)?;
    demo.ends_clean(0)?;
    let printed = demo.printed()?;
    ensure!(printed.starts_with("Pontoon: one network") && !printed.contains('\0'), "the log is not whole: {printed}");
    demo.lost_nothing(12)
}

#[test]
fn an_interrupted_one_leaves_nothing() -> Result<()> {
    let (_dir, path) = output("demo")?;
    let mut demo = Demo::start(&path)?;
    demo.wait_printed("--name c2")?;
    kill(demo.pid(), Signal::SIGINT)?;
    demo.ends_clean(130)
}

/// Checks the pings of the Docker demo, and the requests to its service.
fn with_docker_it_lost_nothing(demo: &Demo) -> Result<()> {
    let printed = demo.printed()?;
    let count = |line: &str| line.trim().split_once(" web")?.0.parse::<u32>().ok();
    ensure!(printed.lines().filter_map(count).sum::<u32>() == 60, "a request has failed: {printed}");
    ensure!(printed.contains(" 20 web2\n"), "the drained backend has answered: {printed}");
    ensure!(printed.contains(&format!("{OUTSIDE}]:")), "the backend has not logged the client: {printed}");
    demo.lost_nothing(10)
}

#[test]
fn with_docker_it_ends_by_itself_before_release() -> Result<()> {
    let (_dir, path) = output("demo")?;
    let mut demo = Demo::start_docker(&path, "")?;
    demo.ends_clean(0)?;
    with_docker_it_lost_nothing(&demo)
}

#[test]
fn with_docker_an_interrupted_one_leaves_nothing_before_release() -> Result<()> {
    let (_dir, path) = output("demo")?;
    let mut demo = Demo::start_docker(&path, "")?;
    demo.wait_printed("--name centos2")?;
    ensure!(!leftovers(&demo.id, &demo.folder())?.is_empty(), "there is nothing that could be left");
    kill(demo.pid(), Signal::SIGINT)?;
    demo.ends_clean(130)
}

/// Sends the signal to the whole process group, like Ctrl-C on a terminal.
#[test]
fn with_docker_one_that_is_interrupted_at_its_terminal_leaves_nothing() -> Result<()> {
    let (_dir, path) = output("demo")?;
    let mut demo = Demo::start_docker(&path, "")?;
    let log = demo.folder().join("engine-h1/log");
    wait_for("an engine to start", DEADLINE, || {
        ensure!(log.exists(), "{} is not there", log.display());
        Ok(())
    })?;
    killpg(demo.pid(), Signal::SIGINT)?;
    demo.ends_clean(130)
}

#[test]
fn with_docker_a_kept_one_loses_nothing_and_can_be_looked_at() -> Result<()> {
    let (_dir, path) = output("demo")?;
    let mut demo = Demo::start_docker(&path, "1")?;
    demo.wait_printed("The hosts stay until")?;
    with_docker_it_lost_nothing(&demo)?;
    for (host, container) in [("h1", "centos1"), ("h2", "centos2")] {
        let enter = demo.folder().join(format!("on-{host}"));
        ensure!(demo.printed()?.contains(&enter.display().to_string()), "{}", demo.printed()?);
        for line in ["docker ps", "pontoon node inspect"] {
            let words = line.split(' ').chain((line != "docker ps").then_some(host));
            let output = Command::new(&enter).args(words).stdin(Stdio::null()).output()?;
            let text = String::from_utf8_lossy(&output.stdout);
            ensure!(output.status.success() && text.contains(container), "{line} on {host}: {output:?}");
        }
    }
    kill(demo.pid(), Signal::SIGINT)?;
    demo.ends_clean(0)
}
