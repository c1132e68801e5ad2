//! A plugin's request to the daemon of this host. Podman holds a lock for all networks of the host meanwhile, so each
//! wait has a limit.

use std::future::ready;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use hyper_util::rt::TokioIo;
use pontoon_proto::v1::StopContainerRequest;
use pontoon_proto::v1::runtime_service_client::RuntimeServiceClient;
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};
use tower::service_fn;

use crate::failure::{Effect, Failure};
use crate::host::{DEFAULT, Host};
use crate::output;

/// Maximum time until a starting daemon serves its socket.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time until a running daemon accepts a connection, with [`Patience::Short`].
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for an answer. The daemon may wait 8.4 s for each of two fixed addresses.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a restart of the daemon by a supervisor other than systemd.
const RESTART_TIME: Duration = Duration::from_secs(3);
/// Delay between two attempts to connect.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Number of restarts after which a failing daemon counts as broken. The unit restarts the daemon each second.
const MAX_RESTARTS: u32 = 10;

/// Cure for a missing answer. The command's usual cures name options, and a plugin has no options.
const SILENCE_CURE: &str = "see systemctl status pontoond, and try again";

/// The wait of a request for a daemon that does not listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    /// No wait.
    Short,
    /// At most [`START_TIMEOUT`], and only while the daemon may be starting.
    WhileStarting,
    /// [`START_TIMEOUT`].
    Full,
}

/// Sends a request, and returns the answer. Contexts do not count, because the container is on this host.
pub(super) fn ask<T>(
    patience: Patience,
    send: impl AsyncFnOnce(&mut RuntimeServiceClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<T, Failure> {
    if is_rootless() {
        let message =
            "Pontoon does not serve rootless engines: any user could take the names and rights of other containers";
        return Err(Failure::local("DAEMON_DENIED", message, "run the engine as root, as with sudo podman"));
    }

    let path = match Host::of_variable()? {
        Some(Host::Socket(path)) => path,
        _ => PathBuf::from(DEFAULT),
    };
    let host = Host::Socket(path.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::local("LOCAL", format!("cannot start: {error}"), ""))?;

    let answer = runtime.block_on(async {
        let stream = connect(&path, patience).await.map_err(|error| Failure::unreachable(&host, &error))?;
        let mut client = client(stream).await.map_err(|error| Failure::unreachable(&host, &error))?;

        match timeout(ANSWER_TIMEOUT, send(&mut client)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err(Failure::too_old("pontoond serves neither podman nor CNI".to_owned()))
            }
            Ok(Err(status)) => Err(Failure::from_status(&status, &host, Effect::Write)),
            Err(_) => Err(Failure::timeout(&host, ANSWER_TIMEOUT, Effect::Write)),
        }
    });
    answer.map_err(
        |failure| if failure.may_pass() { Failure { hint: SILENCE_CURE.to_owned(), ..failure } } else { failure },
    )
}

/// The moment at which a container loses its interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    Now,
    /// When the container's last process has ended.
    AtEnd,
}

/// Takes a container off a network. Succeeds without a daemon, because the next daemon notices the end of the namespace.
pub(super) fn stop(request: StopContainerRequest, removal: Removal) -> Result<(), Failure> {
    if is_rootless() {
        return Ok(());
    }

    let answer = ask(Patience::Short, async |client| match removal {
        Removal::Now => client.stop_container(request).await,
        Removal::AtEnd => client.stop_container_at_end(request).await,
    });
    match answer {
        Err(failure) if failure.may_pass() || matches!(failure.reason.as_str(), "SHUTTING_DOWN" | "FEATURE_LEVEL") => {
            output::stderr(&format!("warning: {}; the interface stays until the container ends\n", failure.message));
            Ok(())
        }
        answer => answer.map(drop),
    }
}

/// Returns a connection on which the daemon has sent its settings for HTTP/2. A hung daemon thus gets no request, and
/// cannot start a container long after the engine has given up.
async fn connect(path: &Path, patience: Patience) -> io::Result<UnixStream> {
    let began = Instant::now();
    let attempts = async {
        loop {
            let error = match UnixStream::connect(path).await {
                Ok(stream) => return stream.readable().await.map(|()| stream),
                Err(error) => error,
            };

            let waits = match patience {
                _ if error.kind() == io::ErrorKind::PermissionDenied => false,
                Patience::Short => false,
                Patience::WhileStarting => may_be_starting(path, began.elapsed()).await,
                Patience::Full => true,
            };
            if !waits {
                return Err(error);
            }
            sleep(RETRY_DELAY).await;
        }
    };

    let limit = if patience == Patience::Short { SHORT_TIMEOUT } else { START_TIMEOUT };
    timeout(limit, attempts).await.map_err(|_| io::Error::other(format!("no answer within {limit:?}")))?
}

async fn client(stream: UnixStream) -> Result<RuntimeServiceClient<Channel>, tonic::transport::Error> {
    let mut stream = Some(TokioIo::new(stream));
    let connector = service_fn(move |_| ready(stream.take().ok_or(io::Error::from(io::ErrorKind::ConnectionReset))));

    Endpoint::from_static("http://pontoond").connect_with_connector(connector).await.map(RuntimeServiceClient::new)
}

/// Returns whether a daemon may soon listen at a path.
async fn may_be_starting(path: &Path, waited: Duration) -> bool {
    if path == Path::new(DEFAULT)
        && let Some(is_starting) = unit_properties().await.as_deref().and_then(is_unit_starting)
    {
        return is_starting;
    }

    // A daemon leaves the socket's file behind, so the file is missing only before the first start after a boot.
    !path.exists() || waited < RESTART_TIME
}

/// Returns the state of the daemon's unit. Returns `None` without systemd.
async fn unit_properties() -> Option<String> {
    let mut command = Command::new("systemctl");
    command.args(["show", "--property=LoadState,ActiveState,Job,Result,NRestarts", "pontoond.service"]);
    // With the variable, systemctl would send notifications in the name of the container's unit.
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);

    let output = command.output().await.ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}

/// Returns whether systemd is starting the daemon, or is about to. Returns `None` if the unit does not exist.
fn is_unit_starting(properties: &str) -> Option<bool> {
    let property = |name: &str| properties.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    property("LoadState").filter(|state| *state != "not-found")?;

    let is_off = matches!(property("ActiveState")?, "inactive" | "failed") && property("Job").is_none_or(str::is_empty);
    let is_broken = property("Result")? == "exit-code" && property("NRestarts")?.parse::<u32>().ok()? >= MAX_RESTARTS;
    Some(!is_off && !is_broken)
}

/// Returns whether the engine runs in a user's own user namespace. A guest of LXC has a user namespace too, but its root
/// owns the guest's files.
fn is_rootless() -> bool {
    fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !maps_root_to_root(&map))
        && !fs::metadata("/").is_ok_and(|root| root.uid() == 0)
}

fn maps_root_to_root(uid_map: &str) -> bool {
    uid_map.lines().any(|line| line.split_whitespace().take(2).eq(["0", "0"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_starting_unit_is_awaited() {
        for (load, active, job, result, restarts, expected) in [
            ("loaded", "inactive", "114", "success", 0, Some(true)),
            ("loaded", "activating", "", "watchdog", 40, Some(true)),
            ("loaded", "activating", "", "exit-code", 9, Some(true)),
            ("loaded", "activating", "", "exit-code", 10, Some(false)),
            ("loaded", "inactive", "", "success", 0, Some(false)),
            ("masked", "failed", "", "signal", 0, Some(false)),
            ("not-found", "inactive", "", "success", 0, None),
        ] {
            let text =
                format!("Result={result}\nNRestarts={restarts}\nLoadState={load}\nActiveState={active}\nJob={job}\n");
            assert_eq!(is_unit_starting(&text), expected, "{text}");
        }
    }

    #[test]
    fn the_root_of_a_users_namespace_is_not_root() {
        assert!(maps_root_to_root("         0          0 4294967295\n"));
        assert!(!maps_root_to_root("         0       1000          1\n         1     100000      65536\n"));
    }
}
