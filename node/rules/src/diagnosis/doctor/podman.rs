//! Checks of podman: the link of the plugin, the socket, the versions of podman and netavark, and the events.

use super::{Check, Finding, Severity};

/// First version of podman with plugins.
const FIRST_VERSION: [u32; 2] = [4, 5];
/// First version of netavark with plugins.
const FIRST_NETAVARK: [u32; 2] = [1, 6];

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
        PodmanSurvey::Answers { version, .. } if is_before(version, FIRST_VERSION) => Finding::failure(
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
    if_needed(finding, is_needed)
}

/// Returns the finding about a netavark without plugins, which replaces the finding of [`podman`]. `output` is that of
/// `netavark --version`, and empty if podman does not tell it.
#[doc(hidden)]
pub fn netavark(output: &str, is_needed: bool) -> Option<Finding> {
    let version = output.strip_prefix("netavark ")?.split_whitespace().next()?;
    let evidence =
        format!("podman's netavark {version} has no plugins, so no container starts on the cluster's networks");
    let cure = "install netavark 1.6 or later; if the distribution has none, as Ubuntu 24.04, put the program of a \
                release of netavark into /usr/local/libexec/podman, and run systemctl stop podman.service";

    is_before(version, FIRST_NETAVARK).then(|| if_needed(Finding::failure(Check::Engine, evidence, cure), is_needed))
}

fn is_before(version: &str, first: [u32; 2]) -> bool {
    version.split('.').map_while(|part| part.parse::<u32>().ok()).lt(first)
}

fn if_needed(finding: Finding, is_needed: bool) -> Finding {
    if is_needed || finding.level == Severity::Ok {
        return finding;
    }
    Finding::ok(Check::Engine, format!("not in use: {}", finding.warning_text()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn netavark_needs_plugins() {
        for (output, is_old) in
            [("netavark 1.4.0", true), ("netavark 1.6.0-dev", false), ("netavark 1.14.0\n", false), ("", false)]
        {
            let level = |is_needed| netavark(output, is_needed).map(|finding| finding.level);
            assert_eq!([level(true), level(false)], [Severity::Failure, Severity::Ok].map(|of| is_old.then_some(of)));
        }
    }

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
