//! The `pontoon` command.

use std::env;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::Netns;

/// Returns the path of a program from this workspace: `PONTOON_BIN_DIR`, or else the parent of the test binary's `deps`
/// folder. Cargo builds the programs with the tests of the whole workspace.
///
/// # Errors
///
/// The program does not exist.
pub fn program(name: &str) -> Result<PathBuf> {
    let dir = match env::var_os("PONTOON_BIN_DIR") {
        Some(dir) => PathBuf::from(dir),
        None => {
            let test = env::current_exe().context("where is this test?")?;
            test.ancestors().nth(5).context("the test is not in target/*/build/PACKAGE/HASH/out")?.to_owned()
        }
    };
    let path = dir.join(name);
    ensure!(path.exists(), "{} is not there: run `cargo build --workspace --bins` first", path.display());
    Ok(path)
}

/// Error of a command, as printed with `-o json`.
#[derive(Debug, Clone)]
pub struct CliError {
    /// Exit code: 1 for a refused command or an unreachable daemon, 2 for wrong usage.
    pub code: i32,
    /// Machine-readable reason, such as `SUBNET_OVERLAP`. Empty for wrong usage.
    pub reason: String,
    /// Description of the failure, with the operation and its object.
    pub message: String,
    /// Advice for the user.
    pub hint: String,
}

impl CliError {
    fn new(code: i32, stderr: &str) -> Self {
        let json = |line: &str| serde_json::from_str::<Value>(line).ok()?.get("error").cloned();
        let Some(error) = stderr.lines().find_map(json) else {
            return Self { code, reason: String::new(), message: stderr.trim().to_owned(), hint: String::new() };
        };
        let field = |name: &str| error[name].as_str().unwrap_or_default().to_owned();
        Self { code, reason: field("reason"), message: field("message"), hint: field("hint") }
    }

    /// Returns the message and the hint.
    pub fn text(&self) -> String {
        format!("{} {}", self.message, self.hint)
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "exit code {}: {}: {} ({})", self.code, self.reason, self.message, self.hint)
    }
}

impl std::error::Error for CliError {}

/// The `pontoon` command for one daemon.
#[derive(Debug, Clone)]
pub struct Cli {
    place: Place,
}

/// Target of the command.
#[derive(Debug, Clone)]
enum Place {
    /// The daemon at a socket.
    Host(String),
    /// The daemon that the user's configuration names. The command runs in a namespace.
    Remote { netns: Netns, configuration: PathBuf },
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => f.write_str(host),
            Self::Remote { netns, configuration } => write!(f, "{} as {}", netns.name(), configuration.display()),
        }
    }
}

impl Cli {
    /// Creates a command for the daemon at a socket.
    pub fn new(socket: &Path) -> Self {
        Self { place: Place::Host(format!("unix://{}", socket.display())) }
    }

    /// Creates a command for the daemon that a user's configuration names. The command runs in a namespace.
    pub fn remote(netns: &Netns, configuration: &Path) -> Self {
        Self { place: Place::Remote { netns: netns.clone(), configuration: configuration.to_owned() } }
    }

    /// Returns the command with the words of `line` as arguments.
    ///
    /// # Errors
    ///
    /// The program is not built.
    pub fn command(&self, line: &str) -> Result<Command> {
        let program = program("pontoon")?;
        let mut command = match &self.place {
            Place::Host(host) => {
                let mut command = Command::new(program);
                command.args(["--host", host]);
                command
            }
            Place::Remote { netns, configuration } => {
                let mut command = netns.command(&program.display().to_string());
                command.env("XDG_CONFIG_HOME", configuration);
                command
            }
        };
        command.env_remove("PONTOON_HOST").env_remove("PONTOON_CONTEXT");
        command.args(["-o", "json"]).args(line.split_whitespace());
        Ok(command)
    }

    /// Runs the command and returns the answer, or the command's error.
    ///
    /// # Errors
    ///
    /// The command cannot be run, or its output is not JSON.
    pub fn try_run(&self, line: &str) -> Result<Result<Value, CliError>> {
        self.finish(line, self.command(line)?)
    }

    /// Runs a command from [`Cli::command`].
    ///
    /// # Errors
    ///
    /// As [`Cli::try_run`].
    pub fn finish(&self, line: &str, mut command: Command) -> Result<Result<Value, CliError>> {
        let Output { status, stdout, stderr } = command.output().context("cannot run pontoon")?;
        let code = status.code().with_context(|| format!("`pontoon {line}` was killed: {status}"))?;
        if code != 0 {
            return Ok(Err(CliError::new(code, &String::from_utf8_lossy(&stderr))));
        }
        let value = serde_json::from_slice(&stdout);
        value.map(Ok).with_context(|| format!("`pontoon {line}` printed {:?}", String::from_utf8_lossy(&stdout)))
    }

    /// Runs the command and returns the answer.
    ///
    /// # Errors
    ///
    /// The command fails.
    pub fn run(&self, line: &str) -> Result<Value> {
        self.try_run(line)?.with_context(|| format!("`pontoon {line}` at {}", self.place))
    }

    /// Runs a command that must fail, and returns the error.
    ///
    /// # Errors
    ///
    /// The command succeeds.
    pub fn refused(&self, line: &str) -> Result<CliError> {
        match self.try_run(line)? {
            Err(error) => Ok(error),
            Ok(answer) => bail!("`pontoon {line}` at {} was not refused: {answer}", self.place),
        }
    }

    /// Runs a command that must fail, and checks the reason and the words in the message or hint.
    ///
    /// # Errors
    ///
    /// The command succeeds, fails for another reason, or the error lacks a word.
    pub fn refuses(&self, line: &str, reason: &str, words: &[&str]) -> Result<CliError> {
        let error = self.refused(line)?;
        ensure!(error.reason == reason, "`pontoon {line}`: not {reason}: {error}");
        ensure!(!error.hint.is_empty(), "`pontoon {line}`: does not say what to do: {error}");
        for word in words {
            ensure!(error.text().contains(word), "`pontoon {line}`: does not say {word:?}: {error}");
        }
        Ok(error)
    }
}
