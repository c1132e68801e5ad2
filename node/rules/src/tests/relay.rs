//! Objects of the relays, and the choice of the paths.

use std::net::SocketAddr;
use std::time::Duration;

use pontoon_model::encryption::{Slot, Tunnel, TunnelKey};
use pontoon_model::level::RELAYS;
use pontoon_model::time::Timestamp;

use super::encryption::{encrypted, node_mut};
use super::*;
use crate::containers::facts::ContainerFacts;
use crate::containers::labels::keys::RELAY_LABEL;
use crate::dataplane::path_mtu;
use crate::dataplane::relay::{Mesh, PathChoice, PathChoices};
use crate::dataplane::wireguard::{PeerSession, TunnelTest};
use crate::features::relay::{Moment, Paths, RoundResults, choices_in_kernel, public_endpoints, reflectors};
use crate::reconcile::inputs::Inputs;
use crate::reconcile::scope::Mark;

const PEER: NodeId = NodeId(2);
const PATH: (Slot, NodeId) = (Slot::First, PEER);

/// Returns a cluster with an encrypted network. The nodes up to `homes` are behind NAT.
fn cluster(nodes: u8, homes: u8) -> State {
    let mut state = encrypted(None);
    state.cluster.as_mut().unwrap().feature_level = RELAYS;
    let model = state.nodes[&ME].clone();

    let node = |n: u8| {
        let tunnel = Some(Tunnel { inner_key: Some(TunnelKey([!n; 32])), ..fixtures::tunnel(n) });
        let id = NodeId(n.into());
        (id, Node { id, tunnel, behind_nat: n <= homes, underlay_mtu: Some(1500), ..model.clone() })
    };
    state.nodes = (1..=nodes).map(node).collect();
    state
}

/// A node that probes the second node every three seconds.
struct Sender {
    me: NodeId,
    state: State,
    paths: Paths,
    seconds: u64,
    results: RoundResults,
}

impl Sender {
    fn new(state: State) -> Self {
        let results = RoundResults { probed: [PEER].into(), ..RoundResults::default() };
        Self { me: ME, state, paths: Paths::default(), seconds: 0, results }
    }

    fn now(&self) -> Moment {
        Moment { uptime: Duration::from_secs(self.seconds), wall: Timestamp(self.seconds * 1000) }
    }

    /// Makes a round in which some paths work: `d` is the direct path, and a digit is a relay.
    fn round(&mut self, working: &str) -> PathChoice {
        self.seconds += 3;
        let mesh = Mesh::of(&self.state, self.me).unwrap();
        self.paths.follow(&self.state, &mesh, self.now());

        let works = |address: &IpAddr| working.contains(&name(mesh.relay_at(Slot::First, PEER, *address)));
        self.results.answered = self.paths.probes(&mesh, &self.results.probed).into_iter().filter(works).collect();
        self.paths.advance(&mesh, &self.results, self.now());
        self.paths.choices().remove(&PATH).unwrap_or_default()
    }

    /// Makes a round for each word, and returns the chosen paths.
    fn routes(&mut self, rounds: &str) -> String {
        rounds.split_whitespace().map(|working| name(self.round(working).relay)).collect()
    }
}

fn name(relay: Option<NodeId>) -> String {
    relay.map_or("d".to_owned(), |relay| relay.to_string())
}

fn session_at(slot: Slot, key: u8, endpoint: &str) -> TunnelTest {
    let session = PeerSession { endpoint: endpoint.parse().ok(), handshake: Some(Timestamp(1)), ..Default::default() };
    TunnelTest { sessions: [((slot, TunnelKey([key; 32])), session)].into(), ..TunnelTest::default() }
}

#[test]
fn a_path_changes_only_to_a_path_that_answers() {
    let cases = [
        ("one lost probe changes nothing", "d3 3 d3 3 d3", "ddddd"),
        ("two lost probes", "d3 3 3", "dd3"),
        ("a path that has never worked", "3 3 d3", "33d"),
        ("a dead host", "d3 - - - d3", "ddddd"),
        ("the return takes 30 s", "d3 3 3 d3 d3 d3 d3 d3 d3 d3 d3 d3 d3 d3", "dd33333333333d"),
        ("the return needs no wait without the relay", "d3 3 3 d d", "dd33d"),
        ("the losses of a relay do not count against the direct path", "d3 3 3 d d 3", "dd33dd"),
    ];
    for (case, rounds, expected) in cases {
        assert_eq!(Sender::new(cluster(3, 0)).routes(rounds), expected, "{case}");
    }
}

#[test]
fn two_nodes_do_not_begin_their_handshakes_in_the_same_round() {
    let routes = [1, 4].map(|me| Sender { me: NodeId(me), ..Sender::new(cluster(4, 0)) }.routes("d3 3 3 3"));
    assert_eq!(routes, ["dd33", "ddd3"]);
}

#[test]
fn the_next_relay_takes_over_and_stays() {
    assert_eq!(Sender::new(cluster(4, 2)).routes("34 4 4 34 34"), "33444");
}

#[test]
fn the_choice_follows_the_relay_of_the_other_node() {
    let mut sender = Sender::new(cluster(4, 2));
    assert_eq!(sender.routes("34"), "3");

    sender.results.sessions = session_at(Slot::FirstInner, !2, "100.96.16.2:51871");
    assert_eq!(sender.routes("34 3 3"), "443");
}

#[test]
fn a_node_can_refuse_to_relay() {
    for value in ["off", "false", "never"] {
        let mut sender = Sender::new(cluster(7, 2));
        assert_eq!(sender.routes("34"), "3");

        node_mut(&mut sender.state, 3).labels = BTreeMap::from([(RELAY_LABEL.to_owned(), value.to_owned())]).into();
        assert_eq!(Mesh::of(&sender.state, ME).unwrap().relays, [4, 5, 6].map(NodeId));
        assert_eq!(sender.routes("34"), "4");
    }
}

#[test]
fn a_relay_that_is_down_loses_its_place() {
    let mut sender = Sender::new(cluster(8, 2));
    for dead in 3..=6 {
        node_mut(&mut sender.state, dead).state = pontoon_model::object::NodeState::Down;
    }

    assert_eq!(Mesh::of(&sender.state, ME).unwrap().relays, [7, 8, 3, 4, 5].map(NodeId));
    assert_eq!(sender.routes("7"), "7");
}

proptest! {
    #[test]
    fn an_unsteady_direct_path_causes_no_flapping(direct in prop::collection::vec(prop::bool::weighted(0.8), 0..100)) {
        let rounds: String = direct.iter().map(|works| if *works { " d3" } else { " 3" }).collect();
        let routes = Sender::new(cluster(3, 0)).routes(&format!("d3{rounds}"));

        let mut finished = routes.trim_end_matches('3').split('d');
        prop_assert!(finished.all(|relayed| relayed.is_empty() || relayed.len() > 10), "{}", routes);
    }
}

/// Returns the work on the hole in each round: `p` primes the own router, and `A` aims at the other router.
fn punching(sender: &mut Sender, other: &str, rounds: usize) -> String {
    let other: SocketAddr = other.parse().unwrap();
    sender.results.public = [((Slot::First, ME), "198.51.100.1:51871".parse().unwrap()), (PATH, other)].into();

    let round = |_| match sender.round("3").endpoint {
        Some(endpoint) if endpoint == other => 'A',
        _ if sender.paths.to_prime(sender.now()).eq([(Slot::First, other)]) => 'p',
        _ => '.',
    };
    (0..rounds).map(round).collect()
}

#[test]
fn a_hole_is_primed_punched_and_tried_again_after_a_pause() {
    let mut sender = Sender::new(cluster(3, 2));
    assert_eq!(punching(&mut sender, "203.0.113.1:51871", 43), format!("ppAAAAAAA{}ppAA", ".".repeat(30)));
    assert_eq!(punching(&mut sender, "203.0.113.2:51871", 3), "ppA");

    sender.results.sessions = session_at(Slot::First, 2, "203.0.113.2:51871");
    let open = PathChoice { relay: None, endpoint: "203.0.113.2:51871".parse().ok() };
    assert!(["d"; 50].into_iter().chain(["-", "d"]).all(|working| sender.round(working) == open));
    assert!(!sender.paths.needs_endpoints(sender.now()));
}

#[test]
fn a_hole_is_punched_behind_one_carrier_but_not_to_a_public_node() {
    assert_eq!(punching(&mut Sender::new(cluster(3, 2)), "198.51.100.1:1024", 4), "ppAA");
    assert_eq!(punching(&mut Sender::new(cluster(3, 1)), "203.0.113.1:51871", 4), "....");
}

#[test]
fn the_return_of_the_relay_begins_a_new_attempt_at_a_hole() {
    let other = "203.0.113.1:51871";
    let mut sender = Sender::new(cluster(3, 2));
    assert_eq!(punching(&mut sender, other, 11), "ppAAAAAAA..");

    sender.round("-");
    assert_eq!(punching(&mut sender, other, 1), "p");
    assert!(sender.paths.needs_endpoints(sender.now()));

    let time_to_live = |endpoint: &str| sender.paths.time_to_live(endpoint.parse().unwrap(), sender.now());
    assert_eq!([other, "203.0.113.2:51871"].map(time_to_live), [Some(2), None]);
}

#[test]
fn three_living_public_nodes_tell_the_endpoints_of_the_nodes_behind_nat() {
    let state = cluster(7, 2);
    let endpoint = "203.0.113.1:51871";
    let heard = |node| public_endpoints(&state, &session_at(Slot::First, node, endpoint));

    assert_eq!(reflectors(&state, &[NodeId(3)].into()), [4, 5, 6].map(NodeId));
    assert_eq!(heard(2), [(PATH, endpoint.parse().unwrap())].into());
    assert_eq!(heard(4), BTreeMap::new());
}

#[test]
fn a_new_daemon_keeps_an_adopted_relay_for_30_seconds() {
    let choices = [(PATH, PathChoice { relay: Some(NodeId(3)), endpoint: "203.0.113.1:51871".parse().ok() })].into();
    let mut sender = Sender { paths: Paths::adopt(&choices), ..Sender::new(cluster(3, 2)) };

    assert_eq!(sender.paths.choices(), choices);
    assert_eq!(sender.routes(&"d3 ".repeat(11)), "3333333333d");
}

#[test]
fn the_path_to_a_removed_node_is_forgotten() {
    let mut sender = Sender::new(cluster(4, 0));
    assert_eq!(sender.routes("3"), "3");

    sender.state.nodes.remove(&PEER);
    assert_eq!(sender.round("3"), PathChoice::default());
}

#[test]
fn a_new_path_without_a_direct_answer_gets_quick_probes_for_25_seconds() {
    let mut sender = Sender { seconds: 97, ..Sender::new(cluster(3, 0)) };
    sender.round("3");

    for (seconds, expected) in [(100, true), (124, true), (125, false)] {
        sender.seconds = seconds;
        assert_eq!(sender.paths.is_unsettled(sender.now()), expected, "{seconds}");
    }
}

#[test]
fn a_failing_path_is_first_in_doubt_and_then_relayed_while_the_relay_answers() {
    let mut sender = Sender::new(cluster(3, 0));
    sender.routes(&"d3 ".repeat(10));

    for (working, is_unsettled, relay) in
        [("d3", false, None), ("3", true, None), ("3", false, Some(3)), ("-", true, Some(3)), ("-", false, None)]
    {
        sender.round(working);

        assert_eq!(sender.paths.is_unsettled(sender.now()), is_unsettled, "at {} s", sender.seconds);
        assert_eq!(sender.paths.troubled().contains(&PEER), !working.contains('d'));
        assert_eq!(sender.paths.relayed(Slot::First).remove(&PEER), relay.map(NodeId));
        assert_eq!(sender.paths.relayed(Slot::Second), BTreeMap::new());
    }
}

fn want_with(state: &State, choices: &PathChoices) -> Desired {
    let facts = (&facts(), &ContainerFacts::default());
    let inputs = Inputs::with_paths(state, ME, &KernelNames::default(), facts, &BTreeSet::new(), choices);
    inputs.plan(&Inputs::default(), [Mark::Everything].into(), |_| Ok::<_, ()>(Default::default())).unwrap().desired
}

#[test]
fn a_relay_changes_one_route_and_one_peer_and_a_new_daemon_adopts_both() {
    let state = cluster(3, 2);
    let choices = [(PATH, PathChoice { relay: Some(NodeId(3)), endpoint: None })].into();
    let mut kernel = Memory::default();
    settle(&mut kernel, &want_with(&state, &PathChoices::new()));

    let steps = texts(&settle(&mut kernel, &want_with(&state, &choices)));
    assert_eq!(steps.len(), 2, "{steps:#?}");
    assert!(steps[0].ends_with("to route to 100.64.0.2 dev pontoon_wg0i"), "{steps:#?}");
    assert!(steps[1].ends_with("(keepalive 0, at 100.96.12.2:51871, from 100.64.0.2/32)"), "{steps:#?}");

    let sessions = session_at(Slot::FirstInner, !2, "100.96.12.2:51871");
    assert_eq!(choices_in_kernel(&state, ME, &sessions, &["100.64.0.2".parse().unwrap()].into()), choices);
    assert_eq!(choices_in_kernel(&state, ME, &sessions, &BTreeSet::new()), PathChoices::new());
}

#[test]
fn the_route_to_a_removed_relay_goes_in_the_same_pass() {
    let mut kernel = Memory::default();
    settle(&mut kernel, &want(&cluster(3, 0)));

    let steps = texts(&settle(&mut kernel, &want(&cluster(2, 0))));
    assert!(steps.contains(&"remove route to 100.64.0.3 dev pontoon_wg0".to_owned()), "{steps:#?}");
}

#[test]
fn the_state_of_a_relay_grows_in_proportion_to_the_nodes() {
    let entries = |nodes| -> usize {
        let size = |object: &Object| if let Object::WireGuardPeer(peer) = object { peer.allowed.len() } else { 1 };
        want(&cluster(nodes, 0)).objects.values().map(size).sum()
    };
    assert_eq!(entries(110) - entries(10), 10 * (entries(20) - entries(10)));
}

#[test]
fn two_hosts_and_older_clusters_get_no_objects_for_relays() {
    for (state, expected) in [(cluster(3, 0), true), (cluster(2, 0), false), (encrypted(None), false)] {
        assert_eq!(want(&state).objects.contains_key(&Key::WireGuard(Slot::FirstInner)), expected);
    }
}

#[test]
fn a_narrow_path_across_nat_stays_known_after_the_networks_have_shrunk() {
    let mut state = cluster(3, 2);
    let path_in = |state: &State| path_mtu::tunnel_paths(state, ME, &[(PEER, NodeId(3))].into()).pop_first().unwrap();
    let wide = path_in(&state);
    assert_eq!((wide.to.to_string().as_str(), wide.full), ("100.96.12.2", 1500));

    node_mut(&mut state, 1).path_mtus = path_mtu::report(&state, ME, &[(wide, Some(1484))]).unwrap();
    state.networks.values_mut().for_each(|network| network.mtu = 1374);
    assert_eq!(path_mtu::report(&state, ME, &[(path_in(&state), Some(1484))]), None);
    assert_eq!(path_mtu::report(&state, ME, &[(wide, Some(1500))]), Some(BTreeMap::new()));
}
