//! Checks of the discovery socket, and of its mounts in containers.

use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::{Check, Finding, Severity, count};
use crate::features::discovery::local::LocalContainers;

/// Advice against a dead mount of the socket's file.
const PREVENTION: &str = "to prevent this, enable pontoond-discovery.socket, or mount the socket's folder";

/// Observations of the discovery socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoverySurvey {
    /// Path of the socket, without symbolic links in the folder.
    pub path: String,
    /// Description of the problem. `None`: this daemon answers at the path.
    pub problem: Option<String>,
    /// Mounts of the socket or of its folder in running containers.
    pub mounts: Vec<SocketMount>,
}

/// Mount of the discovery socket, or of its folder, in a running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SocketMount {
    /// Name of the container.
    pub container: String,
    /// True if the container mounts the socket's folder.
    pub of_folder: bool,
    /// File that the container sees. A mount keeps the file that the path had at the container's start.
    pub mounted: Inode,
    /// File that the path has on the host now. `None`: the path is missing.
    pub present: Option<Inode>,
}

/// Identity of a file or a folder (stat(2)).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inode {
    /// Number of the file system.
    pub device: u64,
    /// Number within the file system.
    pub number: u64,
    /// True for a folder.
    pub is_folder: bool,
}

/// Checks whether the discovery socket answers, and whether the containers' mounts still lead to the socket. `survey`:
/// `None` if the socket is off. `state`: `None` outside a cluster. A host that does not use discovery has no finding.
pub fn discovery(survey: Option<&DiscoverySurvey>, state: Option<&State>) -> Vec<Finding> {
    let networks = state.into_iter().flat_map(|state| state.networks.values());
    let shared: Vec<&str> =
        networks.filter(|network| !network.discover.is_empty()).map(|network| network.name.as_str()).collect();

    let Some(survey) = survey else { return Vec::from_iter(switched_off(&shared)) };
    if shared.is_empty() && survey.mounts.is_empty() {
        return Vec::new();
    }

    let dead_mounts = survey.mounts.iter().filter_map(|mount| dead_mount(&survey.path, mount));
    let problems: Vec<Finding> = silent_socket(survey).into_iter().chain(dead_mounts).collect();
    if !problems.is_empty() {
        return problems;
    }

    let mounts = count(survey.mounts.len(), "mount");
    vec![Finding::ok(Check::Engine, format!("the discovery socket answers at {}, and has {mounts}", survey.path))]
}

/// Returns a finding for each container that mounts the socket, and gets only refusals there. `local`: `None` until the
/// node has read its engine, and without discovery.
pub fn mounts_without_view(
    survey: &DiscoverySurvey,
    state: &State,
    local: Option<LocalContainers<'_>>,
) -> Vec<Finding> {
    let finding = |mount: &SocketMount| {
        let container = &mount.container;
        let evidence = format!(
            "container {container} mounts the discovery socket, but is on no network with discovery, so it sees nothing"
        );

        // Without any discovery, the user may still be setting it up.
        let finding = if state.has_discovery() {
            Finding::failure(Check::Engine, evidence, local?.cure_without_view(container)?)
        } else {
            let cure = "run pontoon network set NETWORK --discover PREFIX for a network of the container";
            Finding::warning(Check::Engine, evidence, cure)
        };
        Some(finding.about(container))
    };
    survey.mounts.iter().filter_map(finding).collect()
}

/// Returns a warning if networks have discovery, although this daemon's socket is off.
fn switched_off(shared: &[&str]) -> Option<Finding> {
    if shared.is_empty() {
        return None;
    }

    let evidence =
        format!("discovery is on for {}, but this daemon serves no socket (--discovery-socket off)", shared.join(", "));
    let cure = "remove the option discovery-socket and restart pontoond, if a proxy or a monitor runs on this host";
    Some(Finding::warning(Check::Engine, evidence, cure))
}

/// Returns a finding if this daemon does not answer at the socket: a failure if a container depends on the socket.
fn silent_socket(survey: &DiscoverySurvey) -> Option<Finding> {
    let problem = survey.problem.as_ref()?;
    let evidence = format!("this daemon serves no discovery socket at {}: {problem}", survey.path);
    let cure = "free the path, and run systemctl stop pontoond pontoond-discovery.socket && systemctl start pontoond; \
                or use another path with --discovery-socket; the log of pontoond has the reason at its start";

    let level = if survey.mounts.is_empty() { Severity::Warning } else { Severity::Failure };
    Some(Finding { level, ..Finding::warning(Check::Engine, evidence, cure) })
}

/// Returns a failure if a mount does not lead to the socket at `path`.
fn dead_mount(path: &str, mount: &SocketMount) -> Option<Finding> {
    let container = &mount.container;
    let failure = |evidence: String, cure: String| Finding::failure(Check::Engine, evidence, cure).about(container);

    if !mount.of_folder && mount.mounted.is_folder {
        let evidence = format!(
            "container {container} has a folder instead of the discovery socket: {path} was missing at its start"
        );
        // The folder's mount point stays in the container's file system, and cannot take a socket at the next start.
        let remove = ShellCommand::new("docker rm --force").arg(container);
        let cure = format!("run {remove}, and create the container again (a restart is not enough); {PREVENTION}");
        return Some(failure(evidence, cure));
    }

    if mount.present == Some(mount.mounted) {
        return None;
    }

    let restart = ShellCommand::new("docker restart").arg(container);
    let (source, cure) = if mount.of_folder {
        (format!("the folder of {path}"), format!("run {restart}; do not remove the folder"))
    } else {
        (path.to_owned(), format!("run {restart}; {PREVENTION}"))
    };
    let evidence =
        format!("container {container} has a dead mount, and sees no changes: {source} was removed after its start");
    Some(failure(evidence, cure))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::doctor::Severity::{Failure, Warning};
    use crate::tests;

    const SOCKET: Inode = Inode { device: 1, number: 10, is_folder: false };
    const FOLDER: Inode = Inode { device: 1, number: 20, is_folder: true };

    /// Returns a state with the network net7, which shares labels with these prefixes.
    fn state(prefixes: &[&str]) -> State {
        let mut network = tests::network(7, false, false);
        network.discover = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
        tests::state(vec![network], vec![])
    }

    fn survey(problem: Option<&str>, mounts: Vec<SocketMount>) -> DiscoverySurvey {
        DiscoverySurvey { path: "/run/d/docker.sock".into(), problem: problem.map(str::to_owned), mounts }
    }

    fn mount(of_folder: bool, mounted: Inode, present: Option<Inode>) -> SocketMount {
        SocketMount { container: "proxy".into(), of_folder, mounted, present }
    }

    #[test]
    fn a_mount_is_dead_unless_it_has_the_present_inode() {
        let restart = "run docker restart proxy; to prevent this, enable pontoond-discovery.socket";
        let recreate = "run docker rm --force proxy, and create the container again";
        let keep_folder = "run docker restart proxy; do not remove the folder";

        for (mount, level, cure) in [
            (mount(false, SOCKET, Some(SOCKET)), Severity::Ok, ""),
            (mount(true, FOLDER, Some(FOLDER)), Severity::Ok, ""),
            (mount(false, SOCKET, Some(Inode { number: 11, ..SOCKET })), Failure, restart),
            (mount(false, SOCKET, Some(Inode { device: 2, ..SOCKET })), Failure, restart),
            (mount(false, SOCKET, None), Failure, restart),
            (mount(false, FOLDER, Some(SOCKET)), Failure, recreate),
            (mount(false, FOLDER, Some(FOLDER)), Failure, recreate),
            (mount(true, FOLDER, Some(Inode { number: 21, ..FOLDER })), Failure, keep_folder),
        ] {
            let found = discovery(Some(&survey(None, vec![mount.clone()])), None);

            assert_eq!(found.len(), 1, "{mount:?}: {found:?}");
            assert_eq!(found[0].level, level, "{mount:?}");
            assert!(found[0].cure.starts_with(cure), "{mount:?}: {found:?}");
            assert_eq!(found[0].subject == "proxy", level == Failure, "{mount:?}");
        }
    }

    #[test]
    fn a_missing_socket_matters_only_with_discovery_or_a_mount() {
        let silent = |mounts| Some(survey(Some("process 7 uses the path"), mounts));
        let mounted = vec![mount(true, FOLDER, Some(FOLDER))];

        for (survey, prefixes, expected) in [
            (None, &[][..], None),
            (silent(vec![]), &[], None),
            (Some(survey(None, vec![])), &[], None),
            (Some(survey(None, vec![])), &["a."], Some((Severity::Ok, "at /run/d/docker.sock, and has 0 mounts"))),
            (None, &["a."], Some((Warning, "discovery is on for net7, but this daemon serves no socket"))),
            (silent(vec![]), &["a."], Some((Warning, "at /run/d/docker.sock: process 7 uses the path"))),
            (silent(mounted), &[], Some((Failure, "serves no discovery socket"))),
        ] {
            let found = discovery(survey.as_ref(), Some(&state(prefixes)));

            assert_eq!(found.len(), usize::from(expected.is_some()), "{survey:?}: {found:?}");
            if let Some((level, evidence)) = expected {
                assert!(found[0].level == level && found[0].evidence.contains(evidence), "{survey:?}: {found:?}");
            }
        }
    }

    #[test]
    fn a_mount_in_a_cluster_without_discovery_is_a_warning() {
        let survey = survey(None, vec![mount(false, SOCKET, Some(SOCKET))]);

        let [found]: [Finding; 1] = mounts_without_view(&survey, &state(&[]), None).try_into().unwrap();

        assert_eq!((found.level, &*found.subject), (Warning, "proxy"));
        assert!(found.cure.contains("--discover PREFIX"), "{found:?}");
        assert_eq!(mounts_without_view(&survey, &state(&["a."]), None), [], "the node has not read its engine");
    }
}
