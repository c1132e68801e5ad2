//! Tests of the verdict and the cures for given answers.

use std::time::Duration;

use pontoon_model::health::ReplicationStall;
use pontoon_model::id::{ClusterId, NodeId};
use pontoon_model::log_index::LogIndex;
use pontoon_model::state::State;

use super::*;
use crate::tests;

const WELL: Condition =
    Condition { is_apart: false, disk_full: false, is_stalled: false, failed_steps: Some(0), warnings: 0 };

/// Cluster as node 2 sees it.
struct Case {
    state: State,
    voters: BTreeSet<RaftId>,
    members: BTreeSet<RaftId>,
    missing: BTreeSet<RaftId>,
    outages: Outages,
    leader: Option<RaftId>,
}

impl Case {
    /// Creates a cluster whose first nodes vote, and whose first node leads.
    fn new(nodes: u64, voters: u64) -> Self {
        let mut state = tests::state(vec![], vec![]);
        state.nodes = (1..=nodes).map(|id| (NodeId(id), tests::node(id, &[]))).collect();
        state.applied_index = LogIndex(100);
        let (voters, members) = ((1..=voters).map(RaftId).collect(), (1..=nodes).map(RaftId).collect());
        Self { state, voters, members, missing: BTreeSet::new(), outages: Outages::new(), leader: Some(RaftId(1)) }
    }

    /// Loses the leader, and these nodes.
    fn without(mut self, nodes: &[u64], outage: Outage) -> Self {
        self.outages.extend(nodes.iter().map(|id| (NodeId(*id), outage)));
        Self { leader: None, ..self }
    }

    fn with_state(mut self, node: u64, state: NodeState) -> Self {
        self.state.nodes.get_mut(&NodeId(node)).unwrap().state = state;
        self
    }

    fn reach(&self) -> Reach<'_> {
        static NONE: BTreeSet<RaftId> = BTreeSet::new();
        let place = ClusterView {
            state: &self.state,
            cluster: ClusterId(1),
            me: NodeId(2),
            voters: &self.voters,
            leader: self.leader,
            stopped: None,
            standstill: None,
            apart: &[],
            older: &NONE,
        };
        Reach { place, members: &self.members, missing: &self.missing, outages: &self.outages }
    }

    fn line(&self, condition: Condition) -> String {
        let found = verdict(&self.reach(), &condition);
        format!("{:?}: {}", found.level, found.evidence)
    }

    fn warning(&self, node: u64) -> Option<String> {
        self.reach().warning_about(&self.state.nodes[&NodeId(node)])
    }
}

#[test]
fn a_warning_never_says_that_all_nodes_are_ready() {
    let warned = |warnings| Condition { warnings, ..WELL };
    assert_eq!(Case::new(3, 3).line(WELL), "Ok: all 3 nodes are ready");
    assert_eq!(Case::new(3, 3).line(warned(1)), "Warning: the cluster works, but has 1 problem");
    assert_eq!(Case::new(2, 1).line(warned(2)), "Warning: the cluster works, but has 2 problems");
    let fragile = "Warning: the cluster works, but tolerates no loss of a voter";
    assert_eq!(Case::new(3, 1).line(warned(1)), fragile);
    assert_eq!(Case::new(2, 1).line(WELL), "Ok: both nodes are ready; node1 has the only vote");
    assert_eq!(Case::new(2, 1).line(warned(1)), "Warning: the cluster works, but has 1 problem");
    for state in [NodeState::Down, NodeState::Joining] {
        assert_eq!(Case::new(3, 3).with_state(3, state).line(WELL), "Warning: 2 of 3 nodes are ready");
    }
}

#[test]
fn no_leader_is_a_failure_and_tolerates_nothing() {
    assert_eq!(Case::new(3, 3).reach().tolerated(), 1);
    for lost in [&[][..], &[1], &[1, 3]] {
        let case = Case::new(3, 3).without(lost, Outage::HostDown);
        assert_eq!(case.line(WELL), "Failure: the cluster has no leader, and rejects changes");
        assert_eq!((case.reach().tolerated(), case.reach().lacks_majority()), (0, lost.len() == 2));
    }
}

#[test]
fn each_obstacle_on_this_node_is_a_failure_with_a_reason() {
    let case = || Case::new(3, 3);
    let mut removed = case();
    removed.state.nodes.remove(&NodeId(2));
    for (line, words) in [
        (removed.line(WELL), "was removed"),
        (case().with_state(2, NodeState::Joining).line(WELL), "still joining"),
        (case().with_state(2, NodeState::Down).line(WELL), "as down"),
        (case().line(Condition { disk_full: true, ..WELL }), "disk of the leader"),
        (case().line(Condition { is_stalled: true, ..WELL }), "no majority"),
        (case().line(Condition { is_apart: true, ..WELL }), "takes no part"),
        (case().line(Condition { failed_steps: None, ..WELL }), "has not prepared"),
        (case().line(Condition { failed_steps: Some(2), ..WELL }), "2 of the latest steps"),
    ] {
        assert!(line.starts_with("Failure: ") && line.contains(words), "{line}");
    }
}

#[test]
fn a_lost_majority_names_the_host_for_the_recovery() {
    let cure = |case: Case| case.reach().leader_cure();
    let off = "bring back node1; if node1 is lost for good, run pontoon recover on node2";
    assert_eq!(cure(Case::new(2, 1).without(&[1], Outage::HostDown)), off);
    let wiped = "the data of node1 is lost: run pontoon recover on node2";
    assert_eq!(cure(Case::new(2, 1).without(&[1], Outage::DataLost)), wiped);
    assert!(
        cure(Case::new(5, 5).without(&[3, 4, 5], Outage::HostDown))
            .contains("recover on node1, node2, and add --force only")
    );
    let observer = Case { members: [RaftId(1)].into(), ..Case::new(2, 1).without(&[1], Outage::HostDown) };
    assert!(cure(observer).ends_with("pontoon restore with a backup"));
    assert!(!cure(Case::new(3, 3).without(&[1], Outage::HostDown)).contains("recover"), "an election follows");
    let returned = Case::new(3, 3).with_state(3, NodeState::Down).without(&[1], Outage::HostDown);
    assert!(!cure(returned).contains("recover"), "the state is outdated");
}

#[test]
fn only_a_blocked_port_gets_firewall_advice() {
    use Outage::{DaemonDown, DaemonHung, DataLost, HostDown, OtherNode, PortBlocked};
    for outage in [HostDown, DaemonDown, DaemonHung, PortBlocked, DataLost, OtherNode] {
        let case = Case::new(2, 1).without(&[1], outage);
        let mut found = vec![Finding::failure(Check::Peers, "silent", "allow TCP port 7300").about("node1")];
        case.reach().advise(&mut found);
        for text in [case.warning(1).unwrap(), found.remove(0).cure] {
            assert_eq!(text.contains("allow"), outage == PortBlocked, "{text}");
            assert!(!text.contains("node rm") && !text.contains("--replace"), "these need a majority: {text}");
        }
        assert_eq!(case.warning(2), None);
    }
}

#[test]
fn with_a_majority_a_lost_node_is_removed_or_replaced() {
    let mut case = Case::new(3, 3).with_state(3, NodeState::Down);
    case.outages.insert(NodeId(3), Outage::HostDown);
    assert!(case.warning(3).unwrap().ends_with("run pontoon node rm node3 --force"));
    case.outages.insert(NodeId(3), Outage::DataLost);
    assert!(case.warning(3).unwrap().contains("pontoon join TOKEN --replace node3"));
}

#[test]
fn a_missed_deadline_removes_no_node_and_is_no_failure_while_the_leader_hears_the_node() {
    for (state, outage, level) in [
        (NodeState::Ready, None, Severity::Warning),
        (NodeState::Ready, Some(Outage::DaemonHung), Severity::Warning),
        (NodeState::Down, None, Severity::Failure),
        (NodeState::Down, Some(Outage::DaemonHung), Severity::Failure),
    ] {
        let mut case = Case::new(3, 3).with_state(3, state);
        case.outages.extend(outage.map(|outage| (NodeId(3), outage)));
        let greetings = [(NodeId(3), Err("no connection within 1s".to_owned()))].into();

        let mut found = crate::diagnosis::doctor::peers(&case.reach().place, &greetings);
        case.reach().advise(&mut found);

        assert_eq!(found[0].level, level);
        assert!(!format!("{found:?} {:?}", case.warning(3)).contains("node rm"), "{found:?}");
    }
}

#[test]
fn a_host_that_a_recovery_has_left_out_must_join_again() {
    let case = Case::new(3, 3).without(&[1], Outage::Recovered);

    let found = verdict(&case.reach(), &WELL);

    assert!(found.evidence.starts_with("node1 has recovered the cluster without this host"), "{found:?}");
    assert!(found.cure.starts_with("run pontoon token create on node1, and then its join command here"), "{found:?}");
}

#[test]
fn a_stalled_replica_is_a_failure_unless_a_leader_reaches_it() {
    let case = Case::new(3, 3);
    let failure = "this node receives no entries from a leader, and rejects changes";

    for (unheard, leader, expected) in
        [(true, case.leader, failure), (false, None, failure), (false, case.leader, "all 3 nodes are ready")]
    {
        let stall = ReplicationStall { applied: LogIndex(1), committed: LogIndex(2), since: Duration::ZERO, unheard };
        let place = ClusterView { leader, standstill: Some(&stall), ..case.reach().place };
        assert_eq!(verdict(&Reach { place, ..case.reach() }, &WELL).evidence, expected);
    }
}

#[test]
fn without_a_leader_a_missing_voter_is_down_unless_it_is_this_node_or_outdated() {
    let missing = [1, 2, 3].map(RaftId).into();
    let case = Case { missing, leader: None, ..Case::new(5, 3).with_state(4, NodeState::Down) };
    let older = [RaftId(3)].into();
    let mut reach = case.reach();
    reach.place.older = &older;

    let down = case.state.nodes.values().filter(|node| reach.is_down(node));

    assert_eq!(Vec::from_iter(down.map(|node| node.id.0)), [1, 4]);
}

#[test]
fn a_missing_or_outdated_voter_makes_three_nodes_fragile() {
    let case = Case::new(3, 3);
    let well = case.reach();
    let third = [RaftId(3)].into();

    assert!(Reach { missing: &third, ..well }.is_fragile());
    assert!(Reach { place: ClusterView { older: &third, ..well.place }, ..well }.is_fragile());
    assert!(!well.is_fragile());
    assert!(!Case::new(1, 1).reach().is_fragile());
}

#[test]
fn the_doctor_omits_the_paths_to_a_dead_host_and_names_the_lost_voter() {
    let quorum = |cure| Finding::failure(Check::Quorum, "no majority", cure);
    let all = vec![quorum("wait"), Finding::failure(Check::Vxlan, "silent", "open the port").about("node1")];
    let mut found = all.clone();

    Case::new(2, 1).reach().advise(&mut found);
    assert_eq!(found, all);

    Case::new(2, 1).without(&[1], Outage::HostDown).reach().advise(&mut found);
    assert_eq!(found, [quorum("bring back node1; if node1 is lost for good, run pontoon recover on node2")]);
}

#[test]
fn a_hung_daemon_that_the_leader_hears_is_only_slow() {
    for (outage, expected) in [(Outage::DaemonHung, "node3 is slow"), (Outage::PortBlocked, "node3 does not answer")] {
        let warning = Case { outages: [(NodeId(3), outage)].into(), ..Case::new(3, 3) }.warning(3).unwrap();
        assert!(warning.contains(expected), "{warning}");
    }
}
