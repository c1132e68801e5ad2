//! A running Docker Engine.

use std::env;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::ops::Deref;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::Pid;

use super::daemon::tail;
use super::docker::Client;
use super::netns::execute;
use super::pause::pause;
use super::room::Holder;
use super::{Docker, Host, Lab, Namespaces};
use crate::wait_for;

/// Timeout for the start of an engine. Without its network plugin, an engine waits 15 s for each network.
const START: Duration = Duration::from_secs(60);
/// Timeout for the stop of an engine. The engine stops its containers first, and waits up to 15 s for them.
const STOP: Duration = Duration::from_secs(30);
/// Timeout for a ping of an engine.
const PING: Duration = Duration::from_millis(500);

/// Variable with a root folder whose engine takes the place of the newest engine.
const OTHER_ROOT: &str = "PONTOON_ENGINE_ROOT";
/// Variable with the firewall backend of that engine.
const FIREWALL_BACKEND: &str = "PONTOON_FIREWALL_BACKEND";

/// File with the process id of the engine's containerd.
const CONTAINERD: &str = "/run/docker/containerd/containerd.pid";

/// The only image: busybox. The image's stop signal is SIGKILL, so that containers stop at once.
pub const IMAGE: &str = "pontoon-test";

/// Script that mounts a root file system for the engine of a Debian release, and stays in this root. `$1` is the
/// release's root folder, which stays unchanged. `$2` is a folder for the mounts, and `$3` is the lab's folder. The optional
/// `$4` takes the place of the release's command `docker`.
///
/// The script uses a mount namespace instead of chroot: with chroot, `docker exec` would see the machine's own files.
/// The new root shares the mounts in `/run` with the host.
const ROOT: &str = r#"
set -e
mkdir -p "$2"
mount -t tmpfs tmpfs "$2"
mkdir "$2/upper" "$2/work" "$2/root"
mount -t overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" overlay "$2/root"
for shared in /proc /sys /dev /run; do mount --rbind "$shared" "$2/root$shared"; done
cp --remove-destination /run/lab/resolv.conf "$2/root/etc"
mkdir -p "$2/root$3" "$2/root/old"
mount --bind "$3" "$2/root$3"
[ -z "${4:-}" ] || mount --bind "$4" "$2/root/usr/bin/docker"
cd "$2/root"
pivot_root . old
mount --make-rprivate /old
umount --lazy /old
rmdir /old
echo ready
exec cat >/dev/null
"#;

/// Origin of an engine. Each engine runs in a root folder from `tests/setup.sh`, never from the machine's own files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineKind {
    /// The package `docker.io` of Debian 12: 20.10.
    Debian,
    /// The package `docker.io` of another Debian release: 26.1 in `trixie`.
    Suite(&'static str),
}

impl EngineKind {
    /// The engine of Debian's unstable suite. A scenario uses an older engine only where the version matters.
    pub const NEWEST: Self = Self::Suite("sid");

    /// Returns the engine for a host. `make test-engines` replaces the newest engine: with 20.10 on the first host, and
    /// with 26.1 on the others.
    fn on(self, host: &Host) -> Self {
        if self != Self::NEWEST || !uses_older_engines() {
            return self;
        }

        if host.name == "h1" { Self::Debian } else { Self::Suite("trixie") }
    }

    /// Returns the engine's root folder. Checks that the folder has the engine.
    fn root(self) -> Result<PathBuf> {
        let root = match self {
            Self::NEWEST if let Some(root) = env::var_os(OTHER_ROOT) => root.into(),
            Self::Debian => setup_path("bookworm"),
            Self::Suite(suite) => setup_path(suite),
        };
        let has_engine = ["usr/sbin/dockerd", "usr/bin/dockerd"].iter().any(|dockerd| root.join(dockerd).exists());
        ensure!(has_engine, "{} has no dockerd: run `tests/setup.sh test` first", root.display());
        Ok(root)
    }

    /// Returns a command `docker` that starts faster than the engine's own. A machine without micromamba has none.
    fn quicker_command(self) -> Option<PathBuf> {
        let is_of_unstable = self == Self::NEWEST && env::var_os(OTHER_ROOT).is_none();

        Some(setup_path("docker")).filter(|command| is_of_unstable && command.exists())
    }
}

/// Returns true in `make test-engines`.
pub(super) fn uses_older_engines() -> bool {
    env::var_os("PONTOON_OLDER_ENGINES").is_some()
}

/// Returns the path of a file or folder that `tests/setup.sh` has created for engines.
pub fn setup_path(name: &str) -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let target = env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    tests.parent().unwrap_or(tests).join(target).join("engines").join(name)
}

/// A Docker Engine on a host of the lab. The engine has only the image [`IMAGE`].
#[derive(Debug)]
pub struct Engine {
    docker: Docker,
    kind: EngineKind,
    /// Process that keeps the engine's root file system.
    root_holder: Holder,
    args: Vec<String>,
    process: Option<Child>,
    has_image: bool,
}

impl Deref for Engine {
    type Target = Docker;

    fn deref(&self) -> &Docker {
        &self.docker
    }
}

impl Engine {
    /// Creates an engine for a host, but does not start the engine. Create the engine before the host's daemon, so that
    /// the daemon runs in the engine's namespaces.
    ///
    /// # Errors
    ///
    /// The engine or the image is not installed, or the engine's folder or the host's namespaces cannot be created.
    pub fn new(lab: &Lab, host: &Host, kind: EngineKind) -> Result<Self> {
        image()?;
        let kind = kind.on(host);
        let namespaces = host.ensure_namespaces()?;
        let dir = lab.dir().join(format!("engine-{}", host.name));
        fs::create_dir(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        fs::write(dir.join("daemon.json"), "{}")?;
        let root = mount_root(lab, namespaces, &kind.root()?, &dir, kind.quicker_command())?;
        let docker = Docker { namespaces, dir, client: Client::InRootOf(root.pid()) };
        Ok(Self { docker, kind, root_holder: root, args: Vec::new(), process: None, has_image: false })
    }

    /// Prepares the start on a host that had a power cut. The engine keeps its data folder.
    pub(super) fn move_to(&mut self, lab: &Lab, namespaces: Namespaces) -> Result<()> {
        self.root_holder = mount_root(lab, namespaces, &self.kind.root()?, &self.dir, self.kind.quicker_command())?;
        self.docker = Docker { namespaces, dir: self.dir.clone(), client: Client::InRootOf(self.root_holder.pid()) };
        Ok(())
    }

    /// Kills the engine alone, if the engine runs.
    pub(super) fn kill_dockerd(&mut self) {
        if let Some(mut process) = self.process.take() {
            // The process may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Returns the additional arguments of `dockerd` for the next start, such as `--live-restore`.
    pub fn args_mut(&mut self) -> &mut Vec<String> {
        &mut self.args
    }

    /// Returns the path of the log.
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns the process id, if the engine runs.
    pub fn pid(&self) -> Option<Pid> {
        self.process.as_ref().map(|process| Pid::from_raw(process.id().cast_signed()))
    }

    /// Starts the engine and waits until the engine answers and has the image.
    ///
    /// # Errors
    ///
    /// As [`Engine::spawn`] and [`Engine::wait_ready`].
    pub fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.wait_ready()
    }

    /// Starts the engine. The engine may not answer yet.
    ///
    /// # Errors
    ///
    /// The engine already runs, or cannot be started.
    pub fn spawn(&mut self) -> Result<()> {
        ensure!(self.process.is_none(), "the engine in {} runs already", self.dir.display());
        let log = fs::OpenOptions::new().create(true).append(true).open(self.log())?;
        let mut command = self.command("dockerd");
        command.arg("--config-file").arg(self.dir.join("daemon.json")).arg("--data-root").arg(self.dir.join("data"));
        command.args(["--host", "unix:///run/docker.sock", "--host", &self.host()]).args(&self.args);
        if let Some(backend) = env::var(FIREWALL_BACKEND).ok().filter(|_| self.kind == EngineKind::NEWEST) {
            // The backend nftables leaves forwarding to the administrator.
            execute(
                self.command("sh")
                    .args(["-c", "echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding"]),
            )?;
            command.args(["--firewall-backend", &backend]);
        }
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(command.spawn().context("cannot start dockerd")?);
        Ok(())
    }

    /// Waits until the engine answers. Loads the image if necessary.
    ///
    /// # Errors
    ///
    /// The engine has ended or does not answer in time, or the image cannot be loaded. If the engine does not answer,
    /// the error contains the end of the engine's log.
    pub fn wait_ready(&mut self) -> Result<()> {
        let (socket, log) = (self.socket(), self.log());
        let process = self.process.as_mut().context("the engine was not started")?;
        let ready = wait_for("dockerd to answer", START, || match process.try_wait()? {
            Some(status) => Ok(Err(status)),
            None => ping(&socket, process.id()).map(Ok),
        });
        match ready {
            Ok(Ok(())) => self.load(),
            Ok(Err(status)) => bail!("dockerd ended with {status}; its log: {}", tail(&log)),
            Err(error) => Err(error.context(tail(&log))),
        }
    }

    fn load(&mut self) -> Result<()> {
        if !self.has_image {
            execute(self.docker_command(&["load", "--quiet"]).stdin(image()?)).context("cannot load the image")?;
            self.has_image = true;
        }
        Ok(())
    }

    /// Terminates the engine (SIGTERM) and waits for its end. The containers end first, unless the engine runs with
    /// `--live-restore`.
    ///
    /// # Errors
    ///
    /// The engine does not run, or does not end within 30 s.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        kill(self.pid().context("the engine does not run")?, Signal::SIGTERM)?;
        let log = self.log();
        let process = self.process.as_mut().context("the engine does not run")?;
        let end = wait_for("dockerd to end", STOP, || process.try_wait()?.context("it still runs"));
        let status = end.with_context(|| tail(&log))?;
        self.process = None;
        Ok(status)
    }

    /// Pauses the engine (SIGSTOP) until [`Engine::resume`]. The containers keep running.
    ///
    /// # Errors
    ///
    /// The engine does not run.
    pub fn pause(&self) -> Result<()> {
        pause(&[self.pid().context("the engine does not run")?])
    }

    /// Resumes the engine (SIGCONT).
    ///
    /// # Errors
    ///
    /// The engine does not run.
    pub fn resume(&self) -> Result<()> {
        Ok(kill(self.pid().context("the engine does not run")?, Signal::SIGCONT)?)
    }

    /// Kills the engine and its containerd (SIGKILL), as in a crash. The containers keep running.
    ///
    /// # Errors
    ///
    /// The engine does not run, or its containerd cannot be found.
    pub fn kill9(&mut self) -> Result<()> {
        let containerd =
            fs::read_to_string(self.namespaces.path(CONTAINERD)).context("which containerd is its own?")?;
        let containerd = Pid::from_raw(containerd.trim().parse()?);
        // The engine is killed first, because a running engine would start another containerd.
        let mut process = self.process.take().context("the engine does not run")?;
        process.kill()?;
        process.wait()?;
        kill(containerd, Signal::SIGKILL).context("cannot kill containerd")?;
        wait_for("containerd to end", STOP, || {
            // Wait for a zombie too: a new engine takes a zombie for a running containerd.
            ensure!(kill(containerd, None).is_err(), "process {containerd} is still there");
            Ok(())
        })?;

        // A busy machine soon gives these ids to other processes, and the next engine would then refuse to start.
        for file in [CONTAINERD, "/run/docker.pid"] {
            fs::remove_file(self.namespaces.path(file)).with_context(|| format!("cannot remove {file}"))?;
        }
        Ok(())
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // The lab's guard kills any remaining process.
        self.kill_dockerd();
    }
}

/// Mounts a root file system on a host. `dir` is a folder in the lab for the mounts. `command` takes the place of `docker`.
pub(super) fn mount_root(
    lab: &Lab,
    namespaces: Namespaces,
    root: &Path,
    dir: &Path,
    command: Option<PathBuf>,
) -> Result<Holder> {
    let mut enter = namespaces.command("unshare");
    enter.args(["--mount", "--propagation", "unchanged", "--", "sh", "-c", ROOT, "sh"]);
    enter.arg(root).arg(dir.join("mounts")).arg(lab.dir()).args(command);
    Holder::start(enter).context("cannot make the root that the engine runs in")
}

/// Checks that the engine with this process id answers.
fn ping(socket: &Path, process: u32) -> Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    let listener = getsockopt(&stream, PeerCredentials)?.pid();
    ensure!(listener.cast_unsigned() == process, "process {listener} listens there");
    // An engine listens long before the first answer.
    stream.set_read_timeout(Some(PING))?;
    stream.write_all(b"GET /_ping HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.contains(" 200 OK"), "it answers {answer:?}");
    Ok(())
}

/// Opens the image file for `docker load`.
pub(super) fn image() -> Result<File> {
    let path = setup_path("image.tar");
    File::open(&path).with_context(|| format!("{} is not there: run `tests/setup.sh test` first", path.display()))
}
