//! The lines of `pontoon status` that say, in an outage, what still works on this host and what to type.

use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{Member, Outage, StatusResponse};

/// Lowest feature level at which a host starts containers without a majority.
const TABLE_LEVEL: u32 = 16;
/// Maximum number of hosts that the advice names.
const MAX_NAMES: usize = 5;

/// Formats the advice. Empty without an outage, and if the daemon's answer does not show what works.
pub(super) fn advice(answer: &StatusResponse) -> String {
    let dead = Vec::from_iter(answer.members.iter().filter(|member| member.outage() == Outage::HostDown));
    let has_leader = answer.leader != 0;
    if (has_leader && dead.is_empty()) || !has_working_networks(answer) {
        return String::new();
    }

    let can_start = can_start_containers(answer);
    let mut text = "Still works on this host: running containers, with their names and ports".to_owned();
    text += if can_start { ";\n  docker run, docker compose up and docker compose down\n" } else { "\n" };

    if !has_leader {
        text += "Must wait: pontoon commands that change networks, services, ports or rules\n";
    }
    if can_start {
        text += &replacement(&dead);
    }
    text + "\n"
}

fn has_own_problem(answer: &StatusResponse, codes: &[&str]) -> bool {
    answer.problems.iter().any(|problem| problem.node.is_empty() && codes.contains(&problem.code.as_str()))
}

/// Returns whether this host carries containers, and has no fault that is worse than the outage.
fn has_working_networks(answer: &StatusResponse) -> bool {
    let mut nodes = answer.members.iter().flat_map(|member| &member.node);
    let runs_containers = nodes.any(|node| node.id == answer.node_id && !node.voter_only);
    let is_prepared =
        answer.data_plane.as_ref().is_some_and(|plane| plane.first_pass_done && plane.failures.is_empty());
    // Another node at a known address may have recovered the cluster without this host.
    let is_replaced = answer.members.iter().any(|member| member.outage() == Outage::OtherNode);

    // A daemon without a verdict does not report its problems.
    answer.verdict.is_some()
        && runs_containers
        && is_prepared
        && !is_replaced
        && !has_own_problem(answer, &["store_stopped"])
}

fn can_start_containers(answer: &StatusResponse) -> bool {
    let has_table = answer.cluster.as_ref().is_some_and(|cluster| cluster.feature_level >= TABLE_LEVEL);
    (has_table || answer.leader != 0) && !has_own_problem(answer, &["no_table", "engine_down", "disk_full"])
}

/// Formats the commands that start the containers of dead hosts on this host.
fn replacement(dead: &[&Member]) -> String {
    let nodes = dead.iter().flat_map(|member| &member.node).filter(|node| !node.voter_only);
    let names = Vec::from_iter(nodes.map(|node| node.name.as_str()));
    let (hosts, node) = match names[..] {
        [] => return String::new(),
        [only] => (only.to_owned(), only),
        _ if names.len() > MAX_NAMES => (format!("one of {} silent hosts", names.len()), "NODE"),
        _ => (names.join(" or "), "NODE"),
    };

    // A host that is only cut off still runs its database. The caution comes first, because a reader types at once.
    let takeover = ShellCommand::new("pontoon node takeover").arg(node).to_string();
    let width = takeover.len();
    format!(
        "To run the containers of {hosts} here, make sure that it is off. Volumes do not move, and a database\n\
         that you choose here gets the traffic, even an empty one: first give it the data, or promote its standby. Then type:\n  \
         {takeover}  # only for fixed addresses, such as --ip, and for another project's port\n  \
         {:width$}  # in the project's folder, with the profiles to start\n  \
         {:width$}  # only for a container with data; if its start has failed, start it again\n",
        "docker compose up -d", "pontoon choose NAME"
    )
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::{Cluster, DataPlane, Node, Problem, Verdict};

    use super::*;

    /// Returns the status of `h2`, which has lost `h1` and with it the leader.
    fn without_leader(outage: Outage) -> StatusResponse {
        let member = |id, outage: Outage| Member {
            node: Some(Node { id, name: format!("h{id}"), ..Node::default() }),
            outage: outage.into(),
            ..Member::default()
        };
        StatusResponse {
            node_id: 2,
            members: vec![member(1, outage), member(2, Outage::Unspecified)],
            cluster: Some(Cluster { feature_level: TABLE_LEVEL, ..Cluster::default() }),
            data_plane: Some(DataPlane { first_pass_done: true, ..DataPlane::default() }),
            verdict: Some(Verdict::default()),
            ..StatusResponse::default()
        }
    }

    #[test]
    fn a_dead_host_gets_the_commands_that_replace_it() {
        let expected = "\
Still works on this host: running containers, with their names and ports;
  docker run, docker compose up and docker compose down
Must wait: pontoon commands that change networks, services, ports or rules
To run the containers of h1 here, make sure that it is off. Volumes do not move, and a database
that you choose here gets the traffic, even an empty one: first give it the data, or promote its standby. Then type:
  pontoon node takeover h1  # only for fixed addresses, such as --ip, and for another project's port
  docker compose up -d      # in the project's folder, with the profiles to start
  pontoon choose NAME       # only for a container with data; if its start has failed, start it again

";
        assert_eq!(advice(&without_leader(Outage::HostDown)), expected);

        let with_leader = advice(&StatusResponse { leader: 2, ..without_leader(Outage::HostDown) });
        assert!(with_leader.contains("takeover h1") && !with_leader.contains("Must wait"), "{with_leader}");
    }

    #[test]
    fn the_advice_promises_only_what_works() {
        let with_problem = |code: &str| StatusResponse {
            problems: vec![Problem { code: code.into(), ..Problem::default() }],
            ..without_leader(Outage::HostDown)
        };

        // The containers of a host without its daemon still run.
        assert!(!advice(&without_leader(Outage::DaemonDown)).contains("takeover"));
        assert!(!advice(&with_problem("engine_down")).contains("docker"));
        assert_eq!(advice(&with_problem("store_stopped")), "");
        assert_eq!(advice(&without_leader(Outage::OtherNode)), "");
        assert_eq!(advice(&StatusResponse { leader: 2, ..without_leader(Outage::Unspecified) }), "");
    }
}
