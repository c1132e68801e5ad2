//! The `docker` command, and the API of an engine.

use std::fmt;
use std::io::{Read, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::netns::execute;
use super::{Namespaces, Netns};

/// A `docker` command that failed.
#[derive(Debug, Clone)]
pub struct DockerError {
    /// Exit code: usually 1; 125 if `docker run` was refused; the program's exit code for `docker exec`.
    pub code: i32,
    /// Trimmed standard error.
    pub stderr: String,
    /// Trimmed standard output.
    pub stdout: String,
}

impl fmt::Display for DockerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "exit code {}: {} {}", self.code, self.stderr, self.stdout)
    }
}

impl std::error::Error for DockerError {}

/// Timeout for an answer of the API. An engine waits 15 s for each call of a plugin that does not listen.
const API_TIMEOUT: Duration = Duration::from_secs(90);
/// Default path of the discovery socket. A host with an engine has its own `/run`.
pub const DISCOVERY_SOCKET: &str = "/run/pontoon-discovery/docker.sock";
/// Program folders of Debian's packages.
pub(super) const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// Environment variables that could change the behaviour of the command or of the engine.
const ENVIRONMENT: [&str; 7] = [
    "DOCKER_HOST",
    "DOCKER_CONTEXT",
    "DOCKER_API_VERSION",
    "DOCKER_TLS_VERIFY",
    "DOCKER_CERT_PATH",
    "DOCKER_DEFAULT_PLATFORM",
    "DOCKER_TMPDIR",
];

/// The `docker` or `podman` command for one engine. Clones refer to the same engine, even across restarts.
#[derive(Debug, Clone)]
pub struct Docker {
    pub(super) namespaces: Namespaces,
    pub(super) dir: PathBuf,
    pub(super) client: Client,
}

/// Location of an engine's command.
#[derive(Debug, Clone, Copy)]
pub(super) enum Client {
    /// `docker`, in the mount namespace of this process.
    InRootOf(u32),
    /// A program of a booted host, with its first arguments.
    Installed(&'static [&'static str]),
}

impl Docker {
    /// Returns the path of the engine's socket in the test's file system.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("docker.sock")
    }

    /// Returns the path of the host's discovery socket in the test's file system. On the host, the socket has its
    /// default path. The answers depend on the network namespace of the caller.
    pub fn discovery_socket(&self) -> PathBuf {
        self.namespaces.path(DISCOVERY_SOCKET)
    }

    /// Returns the namespaces of the engine's host.
    pub fn namespaces(&self) -> Namespaces {
        self.namespaces
    }

    /// Returns the address for `docker --host`, which is valid everywhere except on a booted host.
    pub(super) fn host(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// Returns a command with the engine's mounts and namespaces, as on a terminal of the host: `/run/docker.sock` is
    /// the engine's socket.
    pub fn command(&self, program: &str) -> Command {
        let Client::InRootOf(root) = self.client else { return self.namespaces.command(program) };

        let mut command = self.namespaces.command("nsenter");
        command.args(["--target", &root.to_string(), "--mount", "--", program]);
        for name in ENVIRONMENT {
            command.env_remove(name);
        }
        command.env("PATH", PATH).env("DOCKER_CONFIG", self.dir.join("cli"));
        command
    }

    /// Returns a `docker` command for the engine, from the engine's own package. The command runs on the engine's host.
    pub fn docker_command(&self, args: &[&str]) -> Command {
        if let Client::Installed([program, first @ ..]) = self.client {
            let mut command = self.command(program);
            command.args(first).args(args);
            return command;
        }

        let mut command = self.command("docker");
        command.args(["--host", &self.host()]).args(args);
        command
    }

    /// Runs `docker` and returns the trimmed output, or the command's error.
    ///
    /// # Errors
    ///
    /// The command cannot be run, or was killed.
    pub fn try_docker_args(&self, args: &[&str]) -> Result<Result<String, DockerError>> {
        let Output { status, stdout, stderr } = self.docker_command(args).output().context("cannot run docker")?;
        let code = status.code().with_context(|| format!("`docker {}` was killed: {status}", args.join(" ")))?;
        let [stdout, stderr] = [stdout, stderr].map(|text| String::from_utf8_lossy(&text).trim().to_owned());
        Ok(if code == 0 { Ok(stdout) } else { Err(DockerError { code, stderr, stdout }) })
    }

    /// Runs [`Docker::try_docker_args`] with the words of `line`.
    ///
    /// # Errors
    ///
    /// As [`Docker::try_docker_args`].
    pub fn try_docker(&self, line: &str) -> Result<Result<String, DockerError>> {
        self.try_docker_args(&words(line))
    }

    /// Runs `docker` and returns the trimmed output.
    ///
    /// # Errors
    ///
    /// The command fails. The error contains the output.
    pub fn docker_args(&self, args: &[&str]) -> Result<String> {
        self.try_docker_args(args)?.with_context(|| format!("`docker {}` at {}", args.join(" "), self.host()))
    }

    /// Runs [`Docker::docker_args`] with the words of `line`.
    ///
    /// # Errors
    ///
    /// As [`Docker::docker_args`].
    pub fn docker(&self, line: &str) -> Result<String> {
        self.docker_args(&words(line))
    }

    /// Runs a `docker` command that must fail, and returns the error. The error must contain all `words`.
    ///
    /// # Errors
    ///
    /// The command succeeds, or the error lacks a word.
    pub fn refuses(&self, line: &str, words: &[&str]) -> Result<DockerError> {
        let error = match self.try_docker(line)? {
            Err(error) => error,
            Ok(answer) => bail!("`docker {line}` at {} did not fail: {answer}", self.host()),
        };
        for word in words {
            ensure!(error.stderr.contains(word), "`docker {line}`: does not say {word:?}: {error}");
        }
        Ok(error)
    }

    /// Sends a request such as `POST /containers/db/start` to the engine's API, and returns the answer. A request takes
    /// far less processor time than a `docker` command. `Value::Null` stands for an empty body.
    ///
    /// # Errors
    ///
    /// The engine refuses the request, or does not answer within 90 s.
    pub fn api(&self, request: &str, body: &Value) -> Result<Value> {
        let exchange = || {
            let mut stream = UnixStream::connect(self.socket())?;
            stream.set_read_timeout(Some(API_TIMEOUT))?;
            let body = if body.is_null() { String::new() } else { body.to_string() };
            // With HTTP/1.0, the answer has no chunks.
            let head =
                format!("{request} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
            let status: u16 = head.split_whitespace().nth(1).context("no status")?.parse()?;
            ensure!(status < 400, "status {status}: {}", body.trim());
            Ok(if body.is_empty() { Value::Null } else { serde_json::from_str(body)? })
        };
        exchange().with_context(|| format!("`{request}` at {}", self.host()))
    }

    /// Sends a GET request to the engine's API, and returns the answer.
    ///
    /// # Errors
    ///
    /// As [`Docker::api`].
    pub fn get(&self, path: &str) -> Result<Value> {
        self.api(&format!("GET {path}"), &Value::Null)
    }

    /// Runs a program in a container with `docker exec`. The arguments must not contain blanks.
    ///
    /// # Errors
    ///
    /// The command fails. The error contains the output.
    pub fn exec(&self, container: &str, line: &str) -> Result<String> {
        self.docker(&format!("exec {container} {line}"))
    }

    /// Returns the engine's version, such as `20.10.24+dfsg1`.
    ///
    /// # Errors
    ///
    /// The engine does not answer.
    pub fn version(&self) -> Result<String> {
        self.docker("version --format {{.Server.Version}}")
    }

    /// Sets the host's name servers. Containers use the new name servers from their next start on.
    ///
    /// # Errors
    ///
    /// The file cannot be written.
    pub fn set_name_servers(&self, servers: &[IpAddr]) -> Result<()> {
        let lines: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
        execute(self.command("sh").args(["-c", &format!("printf '%s' '{lines}' >/etc/resolv.conf")])).map(drop)
    }

    /// Returns the network namespace of a running container, for the host's own `ip` and `ping`.
    ///
    /// # Errors
    ///
    /// The container does not run.
    pub fn netns(&self, container: &str) -> Result<Netns> {
        let inspected = self.get(&format!("/containers/{container}/json"))?;
        let path = inspected["NetworkSettings"]["SandboxKey"].as_str().unwrap_or_default();
        ensure!(!path.is_empty(), "the container {container} does not run");
        Ok(Netns::on_host(self.namespaces(), container, path))
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}
