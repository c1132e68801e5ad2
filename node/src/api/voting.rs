//! Settings for voters, with warnings about pending changes.

use std::time::Duration;

use pontoon_proto::v1;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_store::Outlook;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, ConfigureCluster, Outcome};
use pontoon_store::model::id::RaftId;
use pontoon_store::model::object::{Cluster, Node, Voting};
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::state::State;
use tokio::time::{Instant, sleep_until, timeout};

use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::member::objects;
use crate::member::vote::VotingEnd;

/// Maximum time to wait for a change of the voters. A learner may need the whole log first.
const VOTING_TIMEOUT: Duration = Duration::from_secs(10);
/// Duration of one round of this wait.
const ROUND: Duration = Duration::from_millis(250);

/// Promotes or demotes a node, and waits a moment for the change.
pub(crate) async fn set(
    daemon: &Daemon,
    request: v1::SetVotingRequest,
    origin: Option<&Origin>,
) -> Result<v1::SetVotingResponse, DaemonError> {
    let member = daemon.member()?;
    let voting = v1::Voting::try_from(request.voting).map(Voting::from).map_err(|_| {
        let message = format!("{} is not a valid voting setting", request.voting);
        DaemonError::new(ErrorKind::InvalidVoting, message, "use VOTING_AUTO, VOTING_PROMOTED or VOTING_DEMOTED")
    })?;

    let write = async |deadline| {
        let node = objects::find_node(&member.replica(), &request.node)?.id;
        if voting == Voting::Demoted {
            member.spare(node, VotingEnd::Demoted).await?;
        }
        member.propose_until(deadline, Command::SetVoting { node, voting }, origin).await
    };
    let node = match member.write_named(&request.node, write).await? {
        Outcome::Node(node) => node,
        other => return Err(DaemonError::unexpected(&other)),
    };

    let mut warnings = Vec::new();
    if voting != Voting::Auto && timeout(VOTING_TIMEOUT, wait_voting(daemon, &node)).await.is_err() {
        warnings.push(pending(&node));
    }
    Ok(v1::SetVotingResponse { node: Some((&node).into()), warnings })
}

/// Waits until a promoted node votes, or until a demoted node no longer votes. A change of role gives the node a new
/// Raft id, or this daemon a new store, so each round looks both up again.
async fn wait_voting(daemon: &Daemon, node: &Node) {
    loop {
        let round_end = Instant::now() + ROUND;
        if let Some(member) = daemon.try_member() {
            let raft_id = member.replica().nodes.get(&node.id).unwrap_or(node).raft_id;
            if member.store().wait_voting(raft_id, node.voting == Voting::Promoted, ROUND).await {
                return;
            }
        }
        sleep_until(round_end).await;
    }
}

/// Returns the warning for a promotion or demotion that is not complete yet.
fn pending(node: &Node) -> String {
    let name = &node.name;
    let waited = VOTING_TIMEOUT.as_secs();
    if node.voting == Voting::Promoted {
        format!(
            "node {name} is promoted, but does not vote yet after {waited} s: the node votes when it answers and has \
             the complete log"
        )
    } else {
        format!(
            "node {name} is demoted, but still votes after {waited} s: the node votes until another node can replace \
             it"
        )
    }
}

/// Changes settings of the cluster.
pub(crate) async fn configure(
    member: &Member,
    request: v1::ConfigureRequest,
    origin: Option<&Origin>,
) -> Result<v1::ConfigureResponse, DaemonError> {
    let v1::ConfigureRequest { voters, replace_after_ms, fast_path, encryption, rotate_keys_days } = request;
    let wanted =
        v1::ConfigureCluster { voters, replace_after_ms, lock_off: false, fast_path, encryption, rotate_keys_days };
    let wanted = ConfigureCluster::try_from(wanted)
        .map_err(|error| DaemonError::new(Reason::InvalidCluster, error.to_string(), "see docs/api.md"))?;

    match member.propose(Command::ConfigureCluster(wanted), origin).await? {
        Outcome::Cluster(cluster) => Ok(v1::ConfigureResponse { cluster: Some((&cluster).into()) }),
        other => Err(DaemonError::unexpected(&other)),
    }
}

/// Returns warnings about voters that do not answer or are demoted. Each warning names the replacement, if there is
/// one.
pub(crate) fn warnings(state: &State, outlook: &[Outlook]) -> Vec<Warning> {
    let after = state.cluster.as_ref().map_or(Cluster::REPLACE_AFTER, Cluster::replace_after);
    outlook.iter().filter_map(|outlook| warning(state, outlook, after)).collect()
}

fn warning(state: &State, outlook: &Outlook, after: Duration) -> Option<Warning> {
    let name = |id: RaftId| state.node_with_raft_id(id).map(|node| node.name.as_str());
    let voter = name(outlook.voter)?;
    let successor = outlook.successor.and_then(name);

    let silent = match outlook.silent {
        Some(silent) => format!("voter {voter} has not answered for {}", rounded(silent)),
        None => format!("voter {voter} does not answer"),
    };

    Some(match (outlook.demoted, successor) {
        // Another node is already replacing the voter.
        (true, Some(_)) => return None,
        (true, None) => Code::VoterDemoted.with(
            format!("voter {voter} is demoted, but still votes: no other node can replace the voter"),
            "add a node that may vote",
        ),
        (false, Some(successor)) => Code::VoterSilent.with(
            format!("{silent}: node {successor} replaces the voter after {}", rounded(after)),
            "bring the voter back, or wait",
        ),
        (false, None) => Code::VoterSilent
            .with(format!("{silent}; no other node can replace the voter"), "bring the voter back, or add a node"),
    })
}

/// Formats a duration in seconds, or in minutes from two minutes on.
fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds if seconds % 60 == 0 || seconds > 600 => format!("{} min", seconds / 60),
        seconds => format!("{} min {} s", seconds / 60, seconds % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_rules::fixtures::small_state;

    fn outlook(voter: u64, silent: Option<u64>, successor: Option<u64>) -> Outlook {
        let silent = silent.map(Duration::from_secs);
        Outlook { voter: RaftId(voter), demoted: false, silent, successor: successor.map(RaftId) }
    }

    #[test]
    fn pending_voter_changes_are_reported() {
        let mut state = small_state();
        let demoted = |successor| Outlook { demoted: true, ..outlook(2, None, successor) };
        let cases = [
            (
                outlook(3, Some(130), Some(2)),
                "voter node3 has not answered for 2 min 10 s: node node2 replaces the voter after 5 min; bring the voter back, or wait",
            ),
            (
                outlook(3, Some(360), None),
                "voter node3 has not answered for 6 min; no other node can replace the voter; bring the voter back, or add a node",
            ),
            (
                outlook(3, None, None),
                "voter node3 does not answer; no other node can replace the voter; bring the voter back, or add a node",
            ),
            (
                demoted(None),
                "voter node2 is demoted, but still votes: no other node can replace the voter; add a node that may vote",
            ),
        ];
        let looks: Vec<Outlook> = cases.iter().map(|(outlook, _)| outlook.clone()).collect();
        assert_eq!(Vec::from_iter(warnings(&state, &looks).iter().map(Warning::text)), cases.map(|(_, text)| text));
        assert!(warnings(&state, &[demoted(Some(3)), outlook(99, None, None)]).is_empty());
        state.cluster.as_mut().unwrap().replace_after = Some(Duration::from_secs(5));
        let [warning] = <[Warning; 1]>::try_from(warnings(&state, &[outlook(3, None, Some(2))])).unwrap();
        assert_eq!(warning.evidence, "voter node3 does not answer: node node2 replaces the voter after 5 s");
    }

    #[test]
    fn times_are_readable() {
        let texts = [0, 5, 119, 120, 300, 301, 615, 86_400].map(|seconds| rounded(Duration::from_secs(seconds)));
        assert_eq!(texts, ["0 s", "5 s", "119 s", "2 min", "5 min", "5 min 1 s", "10 min", "1440 min"]);
    }
}
