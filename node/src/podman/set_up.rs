//! The versions and settings of podman and netavark, for `pontoon doctor` and `pontoon status`.

use std::future::pending;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use pontoon_rules::diagnosis::doctor::{self, Finding, PodmanSurvey, Severity};
use pontoon_rules::diagnosis::warnings::Code;
use tokio::time::sleep;

use super::watcher::rows;
use super::{PROGRAM_FOLDERS, client, files, is_installed, is_set_up, settings};
use crate::daemon::Daemon;
use crate::member::Member;
use crate::runtime::search::wait_for_files;
use crate::{cni, docker};

/// Default of `helper_binaries_dir` in containers.conf, where podman searches netavark.
const HELPER_FOLDERS: [&str; 4] =
    ["/usr/local/libexec/podman", "/usr/local/lib/podman", "/usr/libexec/podman", "/usr/lib/podman"];
/// Folders of podman's settings.
const CONFIG_FOLDERS: [&str; 2] = ["/etc/containers", "/etc/containers/containers.conf.d"];
/// Pause between two requests to a podman that is silent or cannot work. Its service ends meanwhile, and the next one
/// reads the settings again.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Interval of the checks whether a user has begun to use a podman that cannot work.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Observations of an installed podman.
#[derive(Debug)]
pub(crate) struct PodmanSetUp {
    survey: PodmanSurvey,
    /// Output of `netavark --version`; empty if unknown.
    netavark: String,
    /// True if podman has containers on the cluster's networks, also such that have never started.
    is_used: bool,
}

impl PodmanSetUp {
    /// Examines podman. `None`: podman is not installed.
    pub(crate) async fn examine(member: Option<&Member>) -> Option<Self> {
        let has_rows = member.is_some_and(|member| !rows(member).is_empty());
        let without_answer = |survey| Self { survey, netavark: String::new(), is_used: has_rows };
        if !is_set_up() {
            return is_installed().then(|| without_answer(PodmanSurvey::Unlinked));
        }

        let info = match client::info().await {
            Ok(info) => info,
            Err(error) => return Some(without_answer(PodmanSurvey::Silent(error.message))),
        };
        let text = |path: &str| info.pointer(path).and_then(|value| value.as_str()).unwrap_or_default().to_owned();

        Some(Self {
            survey: PodmanSurvey::Answers {
                version: text("/version/Version"),
                backend: text("/host/networkBackend"),
                events: text("/host/eventLogger"),
            },
            netavark: text("/host/networkBackendInfo/version"),
            is_used: has_rows || client::stopped_on(&files::own_networks()).await.is_ok_and(|ids| !ids.is_empty()),
        })
    }

    /// Returns whether a folder of netavark has the plugin.
    pub(crate) fn is_linked(&self) -> bool {
        self.survey != PodmanSurvey::Unlinked
    }

    /// Returns the finding of `pontoon doctor`.
    pub(crate) fn finding(&self, is_only_engine: bool) -> Finding {
        let is_needed = self.is_used || is_only_engine;
        doctor::netavark(&self.netavark, is_needed).unwrap_or_else(|| doctor::podman(&self.survey, is_needed))
    }

    fn answers(&self) -> bool {
        matches!(self.survey, PodmanSurvey::Answers { .. })
    }
}

/// Warns while podman answers, but can start no container. Never returns.
pub(super) async fn watch(daemon: &Daemon, member: &Member) {
    let folders = [&PROGRAM_FOLDERS[..], &HELPER_FOLDERS, &CONFIG_FOLDERS].concat();

    loop {
        let before = stamps();
        tokio::select! {
            () = wait_for_files(&folders, || stamps() != before) => {}
            () = update_warning(daemon, member) => {}
        }
    }
}

/// Sets the warning, and returns when it may be outdated without a change of podman's files. Each request wakes podman.
async fn update_warning(daemon: &Daemon, member: &Member) {
    let found = PodmanSetUp::examine(Some(member)).await.filter(PodmanSetUp::answers);
    let has_docker = daemon.config.docker.as_ref().is_some_and(|config| !docker::is_missing(&config.socket));
    let failure =
        |is_only_engine| Some(found.as_ref()?.finding(is_only_engine)).filter(|own| own.level == Severity::Failure);

    let shown = failure(!has_docker && cni::network_files().is_empty());
    member.warnings.set(Code::PodmanSetup, shown.clone().map(|finding| Code::PodmanSetup.of_finding(finding)));

    if found.is_none() || shown.is_some() {
        sleep(RETRY_DELAY).await;
    } else if failure(true).is_some() {
        let graph_root = settings::graph_root();
        let before = client::last_change(&graph_root);
        while client::last_change(&graph_root) == before {
            sleep(POLL_INTERVAL).await;
        }
    } else {
        pending::<()>().await;
    }
}

/// Returns the inodes and the times of change of podman's programs and settings.
fn stamps() -> Vec<Option<(u64, i64, i64)>> {
    let podman = PROGRAM_FOLDERS.map(|folder| Path::new(folder).join("podman"));
    let netavark = HELPER_FOLDERS.map(|folder| Path::new(folder).join("netavark"));
    let [main, further] = CONFIG_FOLDERS.map(Path::new);
    let settings = further.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());

    let files = podman.into_iter().chain(netavark).chain(settings).chain([main.join("containers.conf")]);
    files.map(|path| path.metadata().ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))).collect()
}
