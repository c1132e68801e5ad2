//! Checks of the engine and of the plugin socket for `pontoon doctor`.

use std::io;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_rules::diagnosis::doctor::{EngineSettings, EngineSurvey, PluginSurvey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::engine::{Engine, EngineError};
use crate::daemon::Daemon;

/// Timeout of the engine.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of the plugin socket.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Paths of the engine's program in the packages of distributions and of Docker.
const ENGINE_PROGRAMS: [&str; 4] =
    ["/usr/bin/dockerd", "/usr/sbin/dockerd", "/usr/local/bin/dockerd", "/snap/bin/dockerd"];
/// Files that announce a plugin socket in another folder to engines (moby: pkg/plugins/discovery.go).
const SPEC_FILES: [&str; 2] = ["/etc/docker/plugins/pontoon.spec", "/usr/lib/docker/plugins/pontoon.spec"];

/// Requests the engine's version, firewall backend and networks.
pub(crate) async fn engine(socket: &Path) -> EngineSurvey {
    let request = async {
        let engine = Engine::connect(socket).await?;
        let (firewall, list) = tokio::try_join!(engine.firewall(), engine.networks())?;
        Ok::<_, EngineError>(EngineSurvey::Answers {
            version: engine.version,
            api: engine.api_version,
            firewall,
            networks: list.networks,
        })
    };

    let why = match timeout(ENGINE_TIMEOUT, request).await {
        Ok(Ok(answer)) => return answer,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", ENGINE_TIMEOUT.as_secs()),
    };

    let program = ENGINE_PROGRAMS.into_iter().find(|path| Path::new(path).exists());
    EngineSurvey::Silent { why, socket: socket.exists(), program: program.map(str::to_owned) }
}

/// Requests the settings of the engine's own networks. An engine without an answer has none.
pub(crate) async fn settings(socket: &Path) -> EngineSettings {
    let request = async { Engine::connect(socket).await?.settings().await };
    timeout(ENGINE_TIMEOUT, request).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Requests the engine's pools and subnets before this node enters a cluster, so that its first report has both.
/// Returns the pools.
pub(crate) async fn read_pools(daemon: &Daemon) -> Vec<IpNet> {
    let request = async {
        let socket = &daemon.config.docker.as_ref()?.socket;
        let engine = Engine::connect(socket).await.ok()?;
        engine.info().await.ok()
    };
    let (info, _) = tokio::join!(timeout(ENGINE_TIMEOUT, request), super::foreign::list_networks(daemon));

    let pools = info.ok().flatten().map(|info| info.pools).unwrap_or_default();
    daemon.engine.pools.lock().clone_from(&pools);
    pools
}

/// Sends `Plugin.Activate`, the first request of each engine, to the plugin socket.
pub(crate) async fn plugin(socket: &Path) -> PluginSurvey {
    let path = resolved(socket).display().to_string();

    let problem = match timeout(PLUGIN_TIMEOUT, activate(socket)).await {
        Ok(Ok(problem)) => problem,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some(format!("no answer within {} s", PLUGIN_TIMEOUT.as_secs())),
    };

    let address = format!("unix://{path}");
    let has_address = |spec: &&str| std::fs::read_to_string(spec).is_ok_and(|text| text.trim() == address);
    PluginSurvey { path, problem, configured: SPEC_FILES.iter().any(has_address) }
}

/// Returns the problem with the plugin socket; `None` if this process responds as a driver.
async fn activate(socket: &Path) -> io::Result<Option<String>> {
    let mut stream = UnixStream::connect(socket).await?;

    // The peer of a connection is the process that opened the listener: this daemon, or the supervisor that passed the
    // socket to this daemon.
    if let Some(pid) = stream.peer_cred()?.pid()
        && ![process::id(), parent_id()].contains(&pid.cast_unsigned())
    {
        return Ok(Some(format!("process {pid} uses the path")));
    }

    // With HTTP/1.0, the server closes the connection after the answer.
    stream.write_all(b"POST /Plugin.Activate HTTP/1.0\r\nContent-Length: 0\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;

    let is_driver =
        answer.starts_with("HTTP/1.0 200") && answer.contains("NetworkDriver") && answer.contains("IpamDriver");
    if is_driver { Ok(None) } else { Ok(Some(format!("the answer is {answer:?}"))) }
}

/// Returns the path with the links of its folder resolved: `/var/run` is `/run`.
fn resolved(socket: &Path) -> PathBuf {
    let folder = socket.parent().and_then(|folder| folder.canonicalize().ok());
    match (folder, socket.file_name()) {
        (Some(folder), Some(name)) => folder.join(name),
        _ => socket.to_owned(),
    }
}
