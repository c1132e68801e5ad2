//! `pontoon status`.

use indicatif::DecimalBytes;
use jiff::Timestamp;
use pontoon_proto::v1::{
    AddressFamily, Cluster, DataPlane, HostPath, Level, Member, PathState, Problem, StatusResponse, TaskState,
    TaskStatus, Verdict,
};

use super::cluster::{encryption, voters};
use super::network::data_path;
use super::node::{state_name, state_of};
use super::{ago, block, cures, list, name, or_none, outage, section, since, table};

/// Maximum number of paths without `--verbose`: all paths of three hosts.
const MAX_PATHS: usize = 6;
/// Maximum number of members without `--verbose`, if all are ready.
const MAX_MEMBERS: usize = 7;
/// Maximum number of the faulty paths in each state, without `--verbose`.
const MAX_FAULTS: usize = 12;

/// Lines of the summary without `--verbose`.
const MAIN_LINES: [&str; 5] = ["Version", "Cluster", "Node", "Leader", "Quorum"];

/// States of the paths that a shortened table still shows, in this order.
const FAULTS: [PathState; 3] = [PathState::Broken, PathState::Narrow, PathState::HostDown];

/// Formats the status of the daemon and its cluster: a verdict, warnings, and the members. Without `verbose`, the status
/// of a healthy cluster has at most 24 lines.
pub(crate) fn status(answer: &StatusResponse, verbose: bool, now: Timestamp) -> String {
    let Verdict { level, summary: reason, cure } = verdict(answer);
    let mut text =
        format!("{}: {reason}\n{}{}", name::<Level>(level), outage::advice(answer), problems(answer, verbose));

    // Some outages have no warning of their own.
    if answer.leader == 0 && !answer.cluster_id.is_empty() && !text.contains(&cure) {
        text += &format!("- {cure}\n");
    }
    text.push('\n');

    if answer.cluster_id.is_empty() {
        text += &block(&[("Version", answer.version.clone())]);
    } else {
        let mut lines = summary(answer, now);
        lines.retain(|(name, _)| verbose || MAIN_LINES.contains(name));
        text += &block(&lines);
        text += &section("Members", &members(answer, verbose));
        text += &section("Paths", &paths(answer, verbose));
    }

    if let Some(plane) = answer.data_plane.as_ref().filter(|plane| verbose || !plane.failures.is_empty()) {
        text += &section("Data plane", &data_plane(plane));
    }
    if verbose {
        text += &section("Background tasks", &tasks(&answer.tasks, now));
    }
    text
}

/// Formats the warnings. Those of one kind share their title, and a consequence appears only with `verbose`.
fn problems(answer: &StatusResponse, verbose: bool) -> String {
    // A daemon of an earlier release has only texts.
    if answer.problems.is_empty() {
        return warnings(answer).iter().map(|warning| format!("- {warning}\n")).collect();
    }

    let mut shown: Vec<&Problem> =
        answer.problems.iter().filter(|problem| verbose || problem.cause.is_empty()).collect();
    shown.sort_by_key(|problem| answer.problems.iter().position(|first| first.code == problem.code));

    let nodes = Vec::from_iter(answer.members.iter().flat_map(|member| &member.node).map(|node| node.name.as_str()));
    let mut text = String::new();
    for kind in shown.chunk_by(|one, next| one.code == next.code) {
        text += &format!("- {} ({})\n", kind[0].title, kind[0].code);

        text.extend(cures::lines(kind, &nodes).iter().map(|line| format!("  {line}\n")));
    }

    let hidden = answer.problems.len() - shown.len();
    if hidden > 0 {
        text += &format!("- {hidden} more as a consequence; --verbose lists them\n");
    }
    text
}

/// Returns the verdict of the daemon.
pub(crate) fn verdict(answer: &StatusResponse) -> Verdict {
    answer.verdict.clone().unwrap_or_else(|| {
        let (level, summary) = verdict_of_old_daemon(answer);
        Verdict { level: level.into(), summary, cure: String::new() }
    })
}

/// Derives a verdict from the status of a daemon that sends no verdict.
fn verdict_of_old_daemon(answer: &StatusResponse) -> (Level, String) {
    let is_own = |member: &Member| member.node.as_ref().is_some_and(|node| node.id == answer.node_id);
    let ready_members: Vec<&Member> = answer.members.iter().filter(|member| state_name(member) == "ready").collect();
    let plane = answer.data_plane.clone().unwrap_or_default();
    let failure = |reason: &str| (Level::Failure, reason.to_owned());

    if answer.cluster_id.is_empty() {
        return failure("this host is in no cluster: use pontoon init or pontoon join");
    }
    if answer.leader == 0 {
        return failure("the cluster has no leader, and rejects changes");
    }
    if !ready_members.iter().copied().any(is_own) {
        return failure("this node is not ready");
    }
    if !plane.first_pass_done {
        return failure("pontoond has not prepared the networks of this host yet");
    }
    if !plane.failures.is_empty() {
        return failure(&format!("{} of the latest steps on this host failed", plane.failures.len()));
    }

    let ready = ready_members.len();
    let all = answer.members.len();
    if ready < all {
        (Level::Warning, format!("{ready} of {all} nodes are ready"))
    } else if !warnings(answer).is_empty() {
        (Level::Warning, "the cluster has problems".to_owned())
    } else if ready == 1 {
        (Level::Ok, "the only node is ready".to_owned())
    } else {
        (Level::Ok, format!("all {all} nodes are ready"))
    }
}

/// Returns the warnings of the daemon, and the errors of its background tasks.
fn warnings(answer: &StatusResponse) -> Vec<String> {
    let failing = answer.tasks.iter().filter(|task| task.state() == TaskState::Failing);
    let failing = failing.map(|task| format!("the task {} of pontoond fails: {}", task.name, task.last_error));
    answer.warnings.iter().cloned().chain(failing).collect()
}

fn summary(answer: &StatusResponse, now: Timestamp) -> Vec<(&'static str, String)> {
    let mut lines = vec![
        ("Version", answer.version.clone()),
        ("Cluster", answer.cluster_id.clone()),
        ("Node", member_name(answer, answer.node_id)),
        ("Leader", leader(answer)),
        ("Term", answer.term.to_string()),
        ("Applied", applied(answer, now)),
        ("State hash", or_none(&answer.state_hash)),
        ("Certificate", format!("renewed automatically, ends {}", since(answer.certificate_until_ms, now))),
        ("Quorum", quorum(answer)),
    ];

    if let Some(cluster) = &answer.cluster {
        lines.push(("Authority", authority(answer, cluster)));
        let underlay = name::<AddressFamily>(cluster.underlay);
        lines.extend([
            ("Voters", voters(cluster)),
            ("Pools", super::cluster::pools(cluster)),
            ("Underlay", format!("{underlay}, VXLAN port {}", cluster.vxlan_port)),
            ("Encryption", encryption(cluster)),
            ("Feature level", cluster.feature_level.to_string()),
            ("Created", since(cluster.created_ms, now)),
        ]);
    }
    lines
}

/// Formats the current authority, with the nodes whose certificates come from an earlier authority.
fn authority(answer: &StatusResponse, cluster: &Cluster) -> String {
    let nodes = answer.members.iter().filter_map(|member| member.node.as_ref());
    let behind: Vec<String> =
        nodes.filter(|node| node.authority != cluster.authority).map(|node| node.name.clone()).collect();

    match (cluster.authorities.len(), behind.as_slice()) {
        (..=1, []) => format!("number {}", cluster.authority),
        (..=1, _) => format!("number {}; not yet known to {}", cluster.authority, list(&behind)),
        (_, _) => format!(
            "number {}; the previous authority is still trusted, because of {}",
            cluster.authority,
            list(&behind)
        ),
    }
}

fn leader(answer: &StatusResponse) -> String {
    match answer.leader {
        0 => "none known: the cluster rejects changes".to_owned(),
        id if id == answer.node_id => format!("{}, this node", member_name(answer, id)),
        id => member_name(answer, id),
    }
}

fn node_name(answer: &StatusResponse, id: u64) -> Option<String> {
    let node = answer.members.iter().filter_map(|member| member.node.as_ref()).find(|node| node.id == id);
    node.map(|node| node.name.clone())
}

fn member_name(answer: &StatusResponse, id: u64) -> String {
    node_name(answer, id).map_or_else(|| format!("id {id}"), |name| format!("{name} (id {id})"))
}

fn applied(answer: &StatusResponse, now: Timestamp) -> String {
    let mut text = format!("index {}, written {}", answer.applied_index, ago(answer.applied_ms, now));
    if answer.applied_index < answer.committed_index {
        text += &format!("; {} more to apply", answer.committed_index - answer.applied_index);
    }
    if answer.committed_index < answer.last_index {
        text += &format!("; {} not yet committed", answer.last_index - answer.committed_index);
    }
    text
}

fn quorum(answer: &StatusResponse) -> String {
    let voters = answer.members.iter().filter(|member| member.voter).count();
    let voters = if voters == 1 { "1 voter".to_owned() } else { format!("{voters} voters") };
    if answer.leader == 0 {
        return format!("a change needs {} of {voters}; not reached now", answer.quorum);
    }

    let tolerates = match answer.tolerates {
        0 => "none".to_owned(),
        more => format!("{more} more"),
    };
    format!("a change needs {} of {voters}; {tolerates} may fail", answer.quorum)
}

/// Formats the members. Without `verbose`, a long table shrinks to the members that are not ready.
fn members(answer: &StatusResponse, verbose: bool) -> String {
    let shows_all = verbose || answer.members.len() <= MAX_MEMBERS;
    let shown: Vec<&Member> = answer.members.iter().filter(|member| shows_all || state_of(member) != "ready").collect();

    let mut text = if verbose {
        table(
            &["ID", "NAME", "ROLE", "STATE", "ADDRESS", "VTEP", "STORED", "HEARD"],
            shown.iter().copied().map(member_row),
        )
    } else if shown.is_empty() {
        String::new()
    } else {
        let rows = shown.iter().copied().map(member_row);
        table(
            &["ID", "NAME", "ROLE", "STATE", "ADDRESS"],
            rows.map(|[id, name, role, state, address, ..]| [id, name, role, state, address]),
        )
    };

    if shown.iter().any(|member| member.role() == "learner") {
        text += "A learner has a copy of the cluster's data, but no vote on changes.\n";
    }
    if !shows_all {
        text += &format!("{} ready; --verbose lists them\n", answer.members.len() - shown.len());
    }
    text
}

fn member_row(member: &Member) -> [String; 8] {
    let Member { node, matched_index, heard_ms, .. } = member;
    let node = node.clone().unwrap_or_default();
    let stored = if *matched_index == 0 { String::new() } else { matched_index.to_string() };
    let heard = heard_ms.map_or_else(String::new, |ms| format!("{ms} ms ago"));

    let role = member.role().to_owned();
    [node.id.to_string(), node.name, role, state_of(member), node.advertise, node.data_addr, stored, heard]
}

/// Formats the paths. Without `verbose`, a long table shrinks to its faults, its relays and a count of each state.
fn paths(answer: &StatusResponse, verbose: bool) -> String {
    let shown: Vec<&HostPath> = if verbose || answer.paths.len() <= MAX_PATHS {
        answer.paths.iter().collect()
    } else {
        let relayed = paths_in_state(answer, PathState::Ok).filter(|path| path.relay != 0).take(MAX_PATHS);
        FAULTS.into_iter().flat_map(|state| paths_in_state(answer, state).take(MAX_FAULTS)).chain(relayed).collect()
    };

    let mut text = String::new();
    if !shown.is_empty() {
        let rows = shown.iter().map(|path| path_row(answer, path));
        text += &table(&["FROM", "TO", "VIA", "STATE", "ROUND TRIP", "MTU"], rows);
    }
    if shown.len() < answer.paths.len() {
        text += &format!("{}; --verbose lists them\n", path_counts(answer));
    }
    if answer.omitted_paths > 0 {
        text += &format!("{} more broken or narrow; each node lists all its own paths\n", answer.omitted_paths);
    }
    if answer.leader == 0 && !text.is_empty() {
        text += "Without a leader, the probes of the other nodes are unknown.\n";
    }
    text
}

fn paths_in_state(answer: &StatusResponse, state: PathState) -> impl Iterator<Item = &HostPath> {
    answer.paths.iter().filter(move |path| path.state() == state)
}

/// Formats the number of paths in each state, such as `18 ok, 1 broken`.
fn path_counts(answer: &StatusResponse) -> String {
    let mut counts = Vec::new();
    for state in [PathState::Ok, PathState::Broken, PathState::Narrow, PathState::HostDown, PathState::Unknown] {
        let count = paths_in_state(answer, state).count();
        if count > 0 {
            counts.push(format!("{count} {}", path_state(state.into())));
        }
    }
    counts.join(", ")
}

fn path_row(answer: &StatusResponse, path: &HostPath) -> [String; 6] {
    let [from, to] = [path.from, path.to].map(|id| node_name(answer, id).unwrap_or_else(|| id.to_string()));
    let via = match node_name(answer, path.relay).filter(|_| path.relay != 0) {
        Some(relay) => format!("WireGuard through {relay}"),
        None if path.encrypted => "WireGuard".to_owned(),
        None => "VXLAN".to_owned(),
    };
    let time = path.round_trip_us.map(|micros| format!("{:.2} ms", micros as f64 / 1000.0)).unwrap_or_default();
    let mtu = path.mtu.map(|mtu| mtu.to_string()).unwrap_or_default();
    [from, to, via, path_state(path.state), or_none(&time), or_none(&mtu)]
}

fn path_state(state: i32) -> String {
    name::<PathState>(state).replace('_', " ")
}

fn tasks(tasks: &[TaskStatus], now: Timestamp) -> String {
    if tasks.is_empty() {
        return String::new();
    }

    let rows = tasks.iter().map(|task| {
        [
            task.name.clone(),
            name::<TaskState>(task.state),
            task.runs.to_string(),
            task.failures.to_string(),
            ago(task.last_run_ms, now),
            or_none(&task.last_error),
        ]
    });
    table(&["NAME", "STATE", "RUNS", "FAILURES", "LAST RUN", "LAST ERROR"], rows)
}

fn data_plane(plane: &DataPlane) -> String {
    let first = if plane.first_pass_done {
        format!("planned {}", steps(plane.first_pass_steps))
    } else {
        "not complete yet".to_owned()
    };

    let repairs: u64 = plane.drift.values().sum();
    let mut drift = repairs.to_string();
    if repairs > 0 {
        let kinds: Vec<_> = plane.drift.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        drift += &format!(" ({})", kinds.join(", "));
    }
    if !plane.last_drift.is_empty() {
        drift += &format!("; latest: {}", plane.last_drift);
    }

    let mut lines = vec![
        ("Passes", plane.passes.to_string()),
        ("First pass", first),
        ("Latest pass", format!("planned {}, state of index {}", steps(plane.last_pass_steps), plane.reconciled_index)),
        ("Repairs", drift),
        ("Reclaimed leases", plane.reclaimed.to_string()),
    ];
    if !plane.data_paths.is_empty() {
        let paths = plane.data_paths.iter().map(|path| format!("{}: {}\n", path.network, data_path(path)));
        lines.push(("Networks", paths.collect()));
    }
    if !plane.tunnels.is_empty() {
        let up = plane.tunnels.iter().filter(|tunnel| tunnel.answers).count();
        let all = plane.tunnels.len();
        lines.push((
            "Tunnels",
            format!("{up} of {all} answered the latest test; {} clear packets", plane.clear_packets),
        ));
    }
    if plane.relayed_bytes > 0 {
        lines.push(("Relayed", format!("{} for other nodes", DecimalBytes(plane.relayed_bytes))));
    }
    if !plane.failures.is_empty() {
        lines.push(("Failed steps", plane.failures.join("\n")));
    }
    block(&lines)
}

fn steps(count: u64) -> String {
    if count == 1 { "1 step".to_owned() } else { format!("{count} steps") }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::{Node, NodeState};

    use super::*;

    /// Returns the status of hosts that all reach each other.
    fn hosts(count: u64) -> StatusResponse {
        let node = |id| Some(Node { id, name: format!("h{id}"), ..Node::default() });
        let working = HostPath { state: PathState::Ok.into(), round_trip_us: Some(250), ..HostPath::default() };
        let paths = (1..=count).flat_map(|from| (1..=count).map(move |to| HostPath { from, to, ..working }));
        StatusResponse {
            leader: 1,
            members: (1..=count).map(|id| Member { node: node(id), ..Member::default() }).collect(),
            paths: paths.filter(|path| path.from != path.to).collect(),
            ..StatusResponse::default()
        }
    }

    fn lines(answer: &StatusResponse, verbose: bool) -> Vec<String> {
        paths(answer, verbose).lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }

    #[test]
    fn a_small_cluster_shows_every_path() {
        let mut answer = hosts(2);
        (answer.paths[1].encrypted, answer.paths[1].mtu) = (true, Some(1500));
        assert_eq!(lines(&answer, false)[1..], ["h1 h2 VXLAN ok 0.25 ms -", "h2 h1 WireGuard ok 0.25 ms 1500"]);
        assert_eq!([1, 3].map(|count| lines(&hosts(count), false).len()), [0, 7]);
    }

    #[test]
    fn a_healthy_cluster_of_any_size_fits_a_small_terminal() {
        for count in [1, 2, 3, 4, 7, 8, 100] {
            let mut answer = StatusResponse { cluster_id: "00ff".into(), ..hosts(count) };
            let nodes = answer.members.iter_mut().flat_map(|member| &mut member.node);
            nodes.for_each(|node| node.set_state(NodeState::Ready));

            let text = status(&answer, false, Timestamp::UNIX_EPOCH);
            assert!(text.lines().count() <= 24 && text.lines().all(|line| line.len() <= 80), "{text}");
        }
    }

    #[test]
    fn warnings_of_a_kind_share_a_title_and_a_consequence_is_only_counted() {
        let problem = |code: &str, node: &str, cause: &str| Problem {
            code: code.into(),
            title: "Title".into(),
            node: node.into(),
            evidence: "seen".into(),
            cure: "mend".into(),
            cause: cause.into(),
        };
        let listed = vec![problem("a", "", ""), problem("b", "", "a"), problem("a", "h2", "")];
        let answer = StatusResponse { problems: listed, ..hosts(1) };

        let first = "- Title (a)\n  seen\n  on node h2: seen\n  mend\n";
        assert_eq!(problems(&answer, false), format!("{first}- 1 more as a consequence; --verbose lists them\n"));
        assert_eq!(problems(&answer, true), format!("{first}- Title (b)\n  seen\n  mend\n"));
    }

    #[test]
    fn a_larger_cluster_shows_its_faults() {
        let mut answer = hosts(5);
        assert_eq!(lines(&answer, false), ["20 ok; --verbose lists them"]);
        answer.paths[0].set_state(PathState::Narrow);
        answer.paths[19] = HostPath { state: PathState::Broken.into(), round_trip_us: None, ..answer.paths[19] };
        assert_eq!(lines(&answer, true).len(), 21);
        answer.omitted_paths = 7;
        let expected = [
            "h5 h4 VXLAN broken - -",
            "h1 h2 VXLAN narrow 0.25 ms -",
            "18 ok, 1 broken, 1 narrow; --verbose lists them",
            "7 more broken or narrow; each node lists all its own paths",
        ];
        assert_eq!(lines(&answer, false)[1..], expected);
    }
}
