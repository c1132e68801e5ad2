//! Reports, retries, moves and replacements of nodes, and the refounding of a cluster.

use std::net::SocketAddr;

use super::*;
use crate::apply::{FirstNode, Refounding};
use crate::command::{ATTEMPT_ENDS, AdmitNode, MoveNode};
use crate::id::{ClusterId, RaftId};
use crate::object::{NodeState, Voting};
use crate::voters::{Traits, ZONE};

impl World {
    pub(super) fn set_down(&mut self, n: u8) {
        self.ok(Command::SetNodeState { node: self.node(n).id, state: NodeState::Down });
    }
}

#[test]
fn the_founder_stores_the_sealed_key() {
    let mut world = World::new();
    world.ok(Command::FoundCluster { cluster: settings().into(), node: admission(1), sealed_key: vec![7] });
    assert_eq!(world.state.sealed_key, [7]);
}

#[test]
fn a_report_changes_the_node_and_not_the_cluster() {
    let mut world = World::founded();
    let (v4, v6) = (on("172.18.0.0/16").cidr, on("fd00:1::/64").cidr);
    let report = ReportNode { version: "9.9".into(), egress_subnets: vec![v6, v4], ..report(world.node(1).id) };
    assert!(!world.apply(Command::ReportNode(report.clone())).changes.contains(&ObjectKey::Cluster));
    let node = world.node(1);
    assert_eq!((node.version, node.engine, node.egress_subnets), (report.version, report.engine, vec![v4, v6]));
}

#[test]
fn routes_or_an_mtu_prove_that_a_node_has_joined() {
    let routes = report(NodeId(0)).routes;
    for (routes, underlay_mtu, joined) in [(vec![], None, false), (routes, None, true), (vec![], Some(1500), true)] {
        // At this level, a report does not end the attempt.
        let (mut world, feature_level) = (World::founded().at_level(ATTEMPT_ENDS - 1), ATTEMPT_ENDS - 1);
        let admit = Command::AdmitNode(AdmitNode { feature_level, ..admission(2) });
        world.ok(admit.clone());
        let node = world.node(2).id;
        world.ok(Command::ReportNode(ReportNode { routes, underlay_mtu, feature_level, ..report(node) }));
        world.set_down(2);
        assert_eq!(world.accepts(admit), !joined);
        world.ok(Command::SetNodeState { node, state: NodeState::Ready });
        assert_eq!(world.node(2).state, if joined { NodeState::Ready } else { NodeState::Joining });
    }
}

#[test]
fn only_a_replacement_may_omit_its_name() {
    let mut world = World::founded();
    let unnamed = AdmitNode { name: String::new(), ..admission(2) };
    assert_eq!(world.state.may_admit(&unnamed).unwrap_err().reason, Reason::InvalidName);
    world.ok(Command::AdmitNode(admission(2)));
    world.refused(Command::AdmitNode(unnamed), Reason::NodeKeyTaken, &["n2"]);
}

#[test]
fn a_replacement_keeps_the_traits_of_a_voter() {
    let mut world = World::founded();
    world.ok(Command::AdmitNode(AdmitNode { voter_only: true, ..admission(2) }));
    let node = world.node(2).id;
    world.ok(Command::SetVoting { node, voting: Voting::Promoted });
    world.ok(Command::LabelNode { node, set: [(ZONE.into(), "west".into())].into(), remove: vec![] });
    world.set_down(2);
    let replace = |voter_only| Command::AdmitNode(AdmitNode { replaces: "n2".into(), voter_only, ..admission(3) });
    world.refused(replace(false), Reason::NodeVoterOnly, &["only votes"]);
    world.ok(replace(true));
    let Traits { voting, voter_only, zone, down } = Traits::of(&world.node(3));
    assert_eq!((voting, voter_only, zone.as_deref(), down), (Voting::Promoted, true, Some("west"), false));
}

#[test]
fn a_node_moves_only_to_a_routable_address() {
    let mut world = World::founded();
    let Node { id: node, data_addr, .. } = world.node(1);
    for (address, moves) in [("::", false), ("ff02::1", false), ("fe80::1", false), ("fd00::1", true)] {
        let advertise = SocketAddr::new(ip(address), 7300);
        let result = world.apply(Command::MoveNode(MoveNode { node, advertise, data_addr })).result;
        assert_eq!((result.is_ok(), world.node(1).advertise == advertise), (moves, moves), "{address}");
    }
}

#[test]
fn a_refounded_cluster_has_the_networks_and_one_node_with_a_new_raft_id() {
    let (world, _) = World::with_network();
    // Each removal, the admission and the refounding take one index.
    let cases = [(FirstNode::Stays(world.node(2).id), "n2", 3), (FirstNode::Enters(Box::new(admission(4))), "n4", 5)];
    for (first, name, entries) in cases {
        let new = Refounding {
            cluster: ClusterId(9),
            authority: vec![1],
            sealed_key: vec![2],
            first,
            request: None,
            now: world.now,
        };
        let (state, node) = world.state.clone().refound(new).unwrap();
        assert_eq!((node.name.as_str(), node.raft_id), (name, RaftId(world.index + entries)));
        assert_eq!((state.nodes.len(), &state.networks, state.check()), (1, &world.state.networks, vec![]));
        assert_eq!(state.cluster.unwrap().id, ClusterId(9));
    }
}
