//! Checks of podman: the link of the plugin, the socket, the version and the events.

use super::{Check, Finding, Severity};

/// First version of podman with plugins.
const FIRST_VERSION: [u32; 2] = [4, 5];

/// Observations of an installed podman.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodmanSurvey {
    /// No folder of netavark has the plugin.
    Unlinked,
    /// The socket does not answer, for this reason.
    Silent(String),
    /// The socket answers.
    Answers {
        /// Version of podman.
        version: String,
        /// Value of `network_backend`.
        backend: String,
        /// Value of `events_logger`.
        events: String,
    },
}

/// Checks whether podman's containers can be full members. An unused podman beside another engine is no problem:
/// `is_needed` is then false.
#[doc(hidden)]
pub fn podman(survey: &PodmanSurvey, is_needed: bool) -> Finding {
    let is_old = |version: &str| version.split('.').map_while(|part| part.parse::<u32>().ok()).lt(FIRST_VERSION);

    let finding = match survey {
        PodmanSurvey::Unlinked => Finding::warning(
            Check::Engine,
            "podman is installed, but lacks the plugin pontoon",
            "mkdir -p /usr/local/libexec/netavark && ln -s $(command -v pontoon) /usr/local/libexec/netavark/",
        ),
        PodmanSurvey::Silent(why) => Finding::failure(
            Check::Engine,
            format!("podman's containers lack their labels and their health: {why}"),
            "systemctl enable podman.socket && systemctl restart podman.socket",
        ),
        PodmanSurvey::Answers { version, .. } if is_old(version) => Finding::failure(
            Check::Engine,
            format!("podman {version} has no plugins"),
            "upgrade to podman 4.5 or later",
        ),
        PodmanSurvey::Answers { backend, .. } if backend != "netavark" => Finding::failure(
            Check::Engine,
            format!("podman has the network backend {backend}, and so lacks the cluster's networks"),
            "set network_backend to netavark in /etc/containers/containers.conf, and create the containers again",
        ),
        PodmanSurvey::Answers { events, .. } if events == "none" => Finding::warning(
            Check::Engine,
            "podman records no events, so the labels of a new container count only after its start",
            "set events_logger to journald or file in /etc/containers/containers.conf; systemctl stop podman.service",
        ),
        PodmanSurvey::Answers { version, events, .. } => {
            Finding::ok(Check::Engine, format!("podman {version} (events in {events}) answers, and has the plugin"))
        }
    };

    if is_needed || finding.level == Severity::Ok {
        return finding;
    }
    Finding::ok(Check::Engine, format!("not in use: {}", finding.warning_text()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_gap_in_podmans_set_up_has_its_cure_and_counts_only_if_podman_is_needed() {
        let answers = |version: &str, backend: &str, events: &str| PodmanSurvey::Answers {
            version: version.to_owned(),
            backend: backend.to_owned(),
            events: events.to_owned(),
        };

        for (survey, level, cure) in [
            (PodmanSurvey::Unlinked, Severity::Warning, "ln -s"),
            (PodmanSurvey::Silent("refused".to_owned()), Severity::Failure, "podman.socket"),
            (answers("4.4.9", "netavark", "file"), Severity::Failure, "upgrade"),
            (answers("4.9.3", "cni", "file"), Severity::Failure, "network_backend"),
            (answers("10.0.0", "netavark", "none"), Severity::Warning, "events_logger"),
            (answers("4.5.0-dev", "netavark", "journald"), Severity::Ok, ""),
        ] {
            let finding = podman(&survey, true);
            assert!(finding.level == level && finding.cure.contains(cure), "{finding:?}");
            assert_eq!(podman(&survey, false).level, Severity::Ok);
        }
    }
}
