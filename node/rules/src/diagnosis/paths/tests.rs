//! Tests of the paths between the hosts.

use pontoon_model::encryption::Encryption;
use pontoon_model::id::{ClusterId, RaftId};

use super::*;
use crate::diagnosis::doctor::{ClusterView, Severity};
use crate::fixtures::{self, ME, small_state};

const PEER: NodeId = NodeId(2);

/// Returns a cluster in which the nodes `sharing` have a container on one network.
fn cluster(nodes: u64, sharing: impl IntoIterator<Item = u64>) -> State {
    let (network, node) = (fixtures::network(1, false, false), fixtures::node(1, &[]));
    let endpoints = sharing.into_iter().map(|node| fixtures::endpoint(2 * node, &network, node, node, None)).collect();
    let mut state = fixtures::state(vec![network], endpoints);
    state.nodes = (1..=nodes).map(NodeId).map(|id| (id, Node { id, ..node.clone() })).collect();
    state
}

fn ids(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

fn path(from: u64, to: u64, state: PathState) -> HostPath {
    HostPath { from, to, state: state.into(), ..HostPath::default() }
}

#[test]
fn a_small_cluster_probes_every_peer_in_every_round() {
    for nodes in [1, 2, 65] {
        assert_eq!(turn(&cluster(nodes, []), ME, &ids(2..=nodes), &ids([]), 7), ids(2..=nodes));
    }
}

#[test]
fn limited_rounds_cover_a_thousand_nodes_and_prefer_shared_networks() {
    let peers = ids(2..=1000);
    // Nodes on the network, silent nodes, and the number of rounds that covers each of these groups.
    for (sharing, silent, rounds) in [(501..=532, 701..=716, [1, 1]), (2..=1000, 2..=1000, [32, 63])] {
        let (state, silent) = (cluster(1000, sharing.clone().chain([1])), ids(silent));
        let turns: Vec<_> = (5..68).map(|round| turn(&state, ME, &peers, &silent, round)).collect();
        assert!(turns.iter().all(|turn| turn.len() <= MAX_PEERS && turn.is_subset(&peers)));
        for (group, rounds) in [(&ids(sharing), rounds[0]), (&silent, rounds[1]), (&peers, 63)] {
            assert!(turns.windows(rounds).all(|turns| group.is_subset(&turns.iter().flatten().copied().collect())));
        }
    }
}

#[test]
fn a_node_that_is_down_is_probed_in_the_next_round() {
    let mut state = cluster(1000, []);
    state.nodes.get_mut(&NodeId(700)).unwrap().state = NodeState::Down;
    assert_eq!(turn(&state, ME, &ids(2..=1000), &ids([]), 0), ids((2..=17).chain([700])));
}

#[test]
fn no_node_receives_more_probes_than_a_node_sends() {
    let (state, mut received) = (cluster(200, 1..=200), BTreeMap::<NodeId, usize>::new());
    for me in 1..=200 {
        for peer in turn(&state, NodeId(me), &ids((1..=200).filter(|id| *id != me)), &ids([]), 3) {
            *received.entry(peer).or_default() += 1;
        }
    }
    assert!(received.len() == 200 && received.values().all(|probes| *probes <= MAX_PEERS), "{received:?}");
}

#[test]
fn many_paths_have_a_longer_period() {
    assert_eq!([0, 64, 65, 999].map(|paths| stretched(Duration::from_secs(20), paths).as_secs()), [20, 20, 40, 320]);
}

/// Returns the plain path and the tunnel to the peer. `answers`: the result of the probes, if any.
fn to_peer(mut state: State, has_leader: bool, outage: Option<Outage>, answers: Option<bool>) -> [HostPath; 2] {
    state.nodes.remove(&NodeId(3));
    state.cluster.as_mut().unwrap().encryption = Encryption::Wanted;
    state.nodes.values_mut().zip(1..).for_each(|(node, n)| node.tunnel = Some(pontoon_model::fixtures::tunnel(n)));
    let (none, outages) = (&BTreeSet::new(), &outage.map(|outage| (PEER, outage)).into_iter().collect());
    let place = ClusterView {
        state: &state,
        cluster: ClusterId(1),
        me: ME,
        voters: none,
        leader: has_leader.then_some(RaftId(1)),
        stopped: None,
        standstill: None,
        apart: &[],
        older: none,
    };
    let replies = || match answers {
        Some(true) => Replies { times: [(PEER, Duration::from_micros(250))].into(), ..Replies::default() },
        Some(false) => Replies { unreached: [PEER].into(), ..Replies::default() },
        None => Replies::default(),
    };
    let measured = Measurements {
        relays: [(PEER, NodeId(4))].into(),
        plain: replies(),
        tunnels: replies(),
        mtus: [(PEER, 1500)].into(),
    };
    own(&Reach { place, members: none, missing: none, outages }, &measured).try_into().unwrap()
}

#[test]
fn a_path_is_broken_only_if_the_other_node_runs() {
    use PathState::{Broken, HostDown, Ok, Unknown};
    for (has_leader, outage, answers, expected) in [
        (true, None, Some(true), [Ok, Ok]),
        (true, None, None, [Unknown, Unknown]),
        (true, None, Some(false), [Broken, Broken]),
        (false, None, Some(false), [Broken, Broken]),
        // The leader still hears the node.
        (true, Some(Outage::HostDown), Some(true), [Broken, Broken]),
        (false, Some(Outage::HostDown), Some(true), [HostDown, HostDown]),
        (false, Some(Outage::DaemonDown), Some(true), [Unknown, Ok]),
        (true, Some(Outage::DaemonHung), Some(false), [Unknown, Unknown]),
    ] {
        let found = to_peer(small_state(), has_leader, outage, answers).map(|p| (p.state(), p.round_trip_us, p.mtu));
        let expected = expected.map(|state| (state, (state == Ok).then_some(250), (state == Ok).then_some(1500)));
        assert_eq!(found, expected, "{has_leader} {outage:?} {answers:?}");
    }
}

#[test]
fn narrow_paths_come_from_the_state() {
    let mut state = small_state();
    state.nodes.get_mut(&ME).unwrap().path_mtus.insert(PEER, 1400);
    state.nodes.get_mut(&PEER).unwrap().path_mtus.insert(ME, 1300);
    let [plain, tunnel] = to_peer(state.clone(), true, None, Some(true));
    assert_eq!((plain.state(), plain.mtu, tunnel.encrypted), (PathState::Narrow, Some(1400), true));
    let (back, removed) = (HostPath { mtu: Some(1300), ..path(2, 1, PathState::Narrow) }, path(2, 9, PathState::Ok));
    assert_eq!(table(&state, vec![tunnel, removed, plain]), (vec![plain, tunnel, back], 0));

    let mut state = cluster(1000, []);
    state.nodes.values_mut().skip(1).for_each(|node| node.path_mtus = [(ME, 1400)].into());
    let (paths, omitted) = table(&state, Vec::new());
    assert_eq!((paths.len(), omitted), (MAX_NARROW, 743));
}

#[test]
fn a_large_cluster_reports_only_some_broken_paths() {
    for (nodes, state, reported) in [(16, PathState::Ok, 15), (17, PathState::Ok, 0), (1000, PathState::Broken, 64)] {
        let own: Vec<_> = (2..=nodes).map(|to| path(1, to, state)).collect();
        assert_eq!(report(&cluster(nodes, []), &own).len(), reported);
    }
}

#[test]
fn jitter_causes_no_report() {
    let timed = |micros| [HostPath { round_trip_us: Some(micros), ..path(1, 2, PathState::Ok) }];
    for (old, new, alike) in [(100, 1099, true), (100, 1100, false), (30_000, 39_999, true), (30_000, 20_000, false)] {
        assert_eq!(repeats(&timed(old), &timed(new)), alike, "{old} {new}");
    }
    assert!(!repeats(&timed(100), &[path(1, 2, PathState::Broken)]) && !repeats(&timed(100), &[]));
}

#[test]
fn the_doctor_names_the_worst_paths() {
    let state = small_state();
    let mut paths = vec![path(1, 3, PathState::HostDown)];
    assert_eq!(finding(&state, &paths), None);
    paths.push(HostPath { round_trip_us: Some(2500), mtu: Some(1500), ..path(1, 2, PathState::Ok) });
    paths.push(HostPath { round_trip_us: Some(100), mtu: Some(1400), ..path(2, 1, PathState::Narrow) });
    assert_eq!(finding(&state, &paths).unwrap().level, Severity::Ok);
    paths.push(path(2, 3, PathState::Broken));
    assert_eq!(
        finding(&state, &paths).unwrap().warning_text(),
        "working paths between the hosts: 2 of 3 known; longest round trip 2.50 ms, from node1 to node2; smallest MTU \
         1400, from node2 to node1; the path from node2 to node3 is broken; run pontoon doctor on node2; pontoon \
         status lists the broken paths"
    );
}

#[test]
fn a_round_has_32_peers_with_a_shared_network_16_silent_peers_and_16_of_all() {
    let state = cluster(200, (101..=164).chain([1]));
    let round = |number| turn(&state, ME, &ids(2..=200), &ids(169..=200), number);

    assert_eq!(round(0), ids((101..=132).chain(169..=184).chain(2..=17)));
    assert_eq!(round(1), ids((133..=164).chain(185..=200).chain(18..=33)));
    assert!(round(usize::MAX).is_superset(&ids(133..=164)), "the last round is odd too");
}

#[test]
fn a_shared_network_has_containers_here_and_on_another_node() {
    for (nodes, is_shared) in [(vec![1], false), (vec![2, 3], false), (vec![1, 2], true)] {
        assert_eq!(shares_network(&cluster(3, nodes.clone()), ME), is_shared, "{nodes:?}");
    }
}

#[test]
fn the_measurements_keep_plain_paths_and_tunnels_apart() {
    let times = BTreeMap::from([(PEER, Duration::from_millis(1))]);
    let mut table = PathTable::default();
    for _ in 0..2 {
        table.plain.note(&[PEER].into(), &times);
        table.tunnels.note(&[PEER].into(), &BTreeMap::new());
    }

    let Measurements { plain, tunnels, .. } = Measurements::from(&table);

    assert_eq!((plain.times, plain.unreached), (times, ids([])));
    assert_eq!((tunnels.times, tunnels.unreached), (BTreeMap::new(), ids([2])));
}

#[test]
fn only_a_working_tunnel_shows_its_relay() {
    for (answers, relays) in [(true, [0, 4]), (false, [0, 0])] {
        assert_eq!(to_peer(small_state(), true, None, Some(answers)).map(|path| path.relay), relays);
    }
}
