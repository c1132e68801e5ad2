//! Builds and runs the unit tests of a crate.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::libc::SIGXCPU;
use serde_json::Value;

/// These tests of scale take many times longer than all other tests together.
const SKIPPED: [&str; 3] = ["--skip=thousand", "--skip=steps_come_to_an_end", "--skip=the_latest_are_kept"];
/// A mutant hangs if its tests need this multiple of their usual time, and [`SPARE_TIME`].
const TIMEOUT_FACTOR: u32 = 5;
const SPARE_TIME: Duration = Duration::from_secs(3);
/// Some mutants allocate memory in an endless loop.
const MAX_MEMORY_BYTES: u64 = 4 << 30;

/// Result for a mutant.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Verdict {
    /// The mutant does not compile.
    Unviable,
    Caught,
    Timeout,
    Missed,
}

/// Result of a run of cargo.
#[derive(Default)]
pub(crate) struct Compiled {
    program: Option<PathBuf>,
    pub(crate) errors: Vec<CompileError>,
}

pub(crate) struct CompileError {
    pub(crate) text: String,
    /// File and byte of each place that the error names as its cause.
    pub(crate) places: Vec<(String, usize)>,
}

/// Runs a command of cargo for the library in a folder.
pub(crate) fn compile(folder: &Path, command: &[&str]) -> Result<Compiled> {
    let options = ["--locked", "--lib", "--message-format=json"];
    let output = Command::new("cargo").args(command).args(options).current_dir(folder).output()?;

    let mut compiled = Compiled::default();
    for line in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
        let line = line?;
        if let Some(program) = line["executable"].as_str() {
            compiled.program = Some(program.into());
        } else if line["message"]["level"] == "error" {
            compiled.errors.push(read_error(&line["message"]));
        }
    }

    // A full disk must not pass for an unviable mutant.
    let is_explained = compiled.errors.iter().any(|error| !error.places.is_empty());
    ensure!(output.status.success() || is_explained, "cargo has failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(compiled)
}

fn read_error(message: &Value) -> CompileError {
    let primary = message["spans"].as_array().into_iter().flatten().filter(|span| span["is_primary"] == true);
    CompileError {
        text: message["rendered"].as_str().unwrap_or_default().to_owned(),
        places: primary.filter_map(place).collect(),
    }
}

/// Returns the place of a span. For code from a macro, that is the macro's call.
fn place(span: &Value) -> Option<(String, usize)> {
    match span["expansion"].get("span") {
        Some(call) => place(call),
        None => Some((span["file_name"].as_str()?.to_owned(), span["byte_start"].as_u64()?.try_into().ok()?)),
    }
}

/// A test, as it runs without a mutant.
pub(crate) struct UnitTest {
    name: String,
    took: Duration,
    /// Ids of the functions that the test calls.
    pub(crate) reached: BTreeSet<usize>,
}

/// The program with the tests.
pub(crate) struct Suite {
    program: PathBuf,
    folder: PathBuf,
}

impl Suite {
    /// Returns `None` if the code has an error.
    pub(crate) fn build(folder: &Path) -> Result<Option<Self>> {
        let program = compile(folder, &["test", "--no-run"])?.program;
        Ok(program.map(|program| Self { program, folder: folder.to_owned() }))
    }

    /// Runs each test without a mutant. Returns the tests, the fastest first.
    pub(crate) fn survey(&self) -> Result<Vec<UnitTest>> {
        let list = String::from_utf8(self.command(None).arg("--list").args(SKIPPED).output()?.stdout)?;

        let mut tests = Vec::new();
        for name in list.lines().filter_map(|line| line.strip_suffix(": test")) {
            let start = Instant::now();
            let output = self.command(None).args(["--exact", "--nocapture", name]).output()?;
            let log = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "{name} fails without a mutant: {log}");

            let reached = log.lines().filter_map(|line| line.strip_prefix("reached ")?.parse().ok()).collect();
            tests.push(UnitTest { name: name.to_owned(), took: start.elapsed(), reached });
        }

        ensure!(!tests.is_empty(), "{} lists no test", self.program.display());
        tests.sort_by_key(|test| test.took);
        Ok(tests)
    }

    /// Runs tests with a mutant until one fails. Tests of a similar duration share a process.
    pub(crate) fn judge(&self, mutant: usize, tests: Vec<&UnitTest>) -> Result<Verdict> {
        let class = |test: &UnitTest| test.took.as_millis().checked_ilog2();

        for batch in tests.chunk_by(|one, other| class(one) == class(other)) {
            let usual: Duration = batch.iter().map(|test| test.took).sum();
            let mut command = self.command(Some(usual * TIMEOUT_FACTOR + SPARE_TIME));
            command.args(["-Zunstable-options", "--fail-fast", "--exact"]).args(batch.iter().map(|test| &test.name));

            let status =
                command.env("MUTANT", mutant.to_string()).stdout(Stdio::null()).stderr(Stdio::null()).status()?;
            if !status.success() {
                return Ok(if status.signal() == Some(SIGXCPU) { Verdict::Timeout } else { Verdict::Caught });
            }
        }
        Ok(Verdict::Missed)
    }

    /// Pure code never waits, so the limit counts the processor's time. A busy machine then causes no timeout.
    fn command(&self, limit: Option<Duration>) -> Command {
        let mut command = Command::new("prlimit");
        command.args(["--core=0", &format!("--as={MAX_MEMORY_BYTES}")]);
        command.args(limit.map(|limit| format!("--cpu={}:", limit.as_secs())));
        command.arg(&self.program).current_dir(&self.folder);
        command
    }
}
