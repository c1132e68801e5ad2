use std::time::Duration;

use pontoon_proto::v1;
use prost::Message;

use crate::admin::{Audited, CreateAdmin, Origin, Role};
use crate::apply::ObjectKey;
use crate::block::GrantEndpoint;
use crate::codec::{
    CodecError, SNAPSHOT_FORMAT, decode_entry, decode_snapshot, encode_entry, encode_snapshot, lease_view, object_hash,
    response, result,
};
use crate::command::{
    AdmitNode, Command, ConfigureCluster, CreateEndpoint, CreateNetwork, CreateToken, MoveNode, Outcome,
    RotateAuthority, WORDED_FREELY, WantedSubnet,
};
use crate::entry::{Entry, RequestId};
use crate::fixtures::{admission, settings};
use crate::hash::{StateHash, TokenHash};
use crate::id::{AdminId, EndpointId, Epoch, NetworkId, NodeId, TokenId, Vni};
use crate::log_index::LogIndex;
use crate::object::{Cluster, Lease, NodeState, TokenRole, Voting};
use crate::rejection::{Reason, Rejection};
use crate::state::{Session, State, StoredAnswer};
use crate::tests::{World, ip, named, on, report};
use crate::time::Timestamp;

/// Returns a command of each kind added with feature level 6.
fn of_level_6() -> Vec<Command> {
    vec![
        Command::AdmitNode(AdmitNode { replaces: "n2".into(), ..admission(3) }),
        Command::MoveNode(MoveNode {
            node: NodeId(3),
            advertise: "[fd00::3]:7301".parse().unwrap(),
            data_addr: "192.168.140.33".parse().unwrap(),
        }),
        Command::CreateAdmin(CreateAdmin {
            name: "alice".into(),
            role: Role::Operator,
            public_key: [9; 32],
            life: Duration::from_secs(60),
        }),
        Command::RemoveAdmin(AdminId(7)),
    ]
}

/// Returns a command with every field set.
fn full_network() -> CreateNetwork {
    let full_subnet = WantedSubnet {
        gateway: Some(ip("10.1.0.9")),
        ip_range: Some("10.1.0.0/25".parse().unwrap()),
        ..on("10.1.0.5/24")
    };
    CreateNetwork {
        subnets: vec![full_subnet, on("fd00:1::/64")],
        mtu: Some(1400),
        vni: Vni::new(77),
        internal: true,
        labels: [("k".to_owned(), "v".to_owned())].into(),
        ipv6: true,
        no_ipv4: true,
        reservations: vec![("c".to_owned(), ip("10.1.0.7"))],
        force: true,
        ..named("net")
    }
}

/// Returns a command of each other kind, with every field set.
fn commands() -> Vec<Command> {
    let (world, web) = World::with_network();
    let endpoint = CreateEndpoint {
        container_id: Some("0123".to_owned()),
        aliases: vec!["a".to_owned()],
        mac: Some("02:00:00:00:00:01".parse().unwrap()),
        addresses: vec![ip("10.0.0.9"), ip("fd00::9")],
        ifname: Some("eth7".to_owned()),
        ..world.container(&web, 1, "c1")
    };
    let node = NodeId(3);
    vec![
        Command::FoundCluster { cluster: settings().into(), node: admission(1), sealed_key: Vec::new() },
        Command::AdmitNode(admission(2)),
        Command::ReportNode(report(node)),
        Command::SetNodeState { node, state: NodeState::Down },
        Command::LabelNode { node, set: [("a".to_owned(), "b".to_owned())].into(), remove: vec!["c".to_owned()] },
        Command::RemoveNode { node, force: true },
        Command::AdmitNode(AdmitNode { voter_only: true, ..admission(3) }),
        Command::AdmitNode(AdmitNode { token: Some(TokenHash([7; 32])), ..admission(3) }),
        Command::FoundCluster {
            cluster: Cluster {
                authorities: vec![vec![1, 2], vec![3]],
                cross_signed: vec![5],
                authority: 2,
                ..settings()
            }
            .into(),
            node: admission(1),
            sealed_key: vec![4],
        },
        Command::CreateToken(CreateToken {
            hash: TokenHash([7; 32]),
            role: TokenRole::Observer,
            uses: 3,
            life: Duration::from_secs(5),
        }),
        Command::RotateAuthority(RotateAuthority {
            certificate: vec![1],
            cross_signed: vec![2],
            sealed_key: vec![3],
            locks: true,
        }),
        Command::DropAuthorities,
        Command::RewindClock { to: Timestamp(78) },
        Command::ReportCertificate { node, authority: 2, until: Timestamp(77) },
        Command::RevokeToken { token: TokenId(0xff) },
        Command::RotateToken { token: TokenId(u64::MAX), hash: TokenHash([9; 32]) },
        Command::ConfigureCluster(ConfigureCluster { voters: Some(0), fast_path: Some(false), ..Default::default() }),
        Command::ConfigureCluster(ConfigureCluster {
            replace_after: Some(Duration::from_secs(5)),
            lock_off: true,
            fast_path: Some(false),
            ..Default::default()
        }),
        Command::SetVoting { node, voting: Voting::Promoted },
        Command::RetireMember { node },
        Command::SetVoting { node, voting: Voting::Demoted },
        Command::CreateNetwork(named("empty")),
        Command::CreateNetwork(full_network()),
        Command::RemoveNetwork { network: NetworkId(4) },
        Command::CreateEndpoint(world.container(&web, 1, "c1")),
        Command::GrantEndpoint(GrantEndpoint { request: endpoint.clone() }),
        Command::CreateEndpoint(endpoint),
        Command::ActivateEndpoint { endpoint: EndpointId(5), epoch: Epoch(6) },
        Command::RemoveEndpoint { endpoint: EndpointId(5), epoch: Epoch(6) },
    ]
}

fn entry(command: Command) -> Entry {
    Entry {
        time: Timestamp(9),
        request: RequestId { node: NodeId(1), run: 2, seq: 3 },
        command,
        origin: None,
        settled: LogIndex::ZERO,
    }
}

/// Returns a state with every kind of object and of lease.
fn full_state() -> State {
    let (mut world, web) = World::with_network();
    let dual = CreateNetwork { ipv6: true, reservations: vec![("k".to_owned(), ip("10.0.1.9"))], ..named("dual") };
    let dual = world.network(dual);
    for name in ["c1", "c2", "k"] {
        let made = world.endpoint(world.container(&dual, 1, name));
        world.ok(Command::ActivateEndpoint { endpoint: made.id, epoch: made.epoch });
        if name == "c1" {
            world.remove(&made);
        }
    }
    world.endpoint(world.container(&web, 2, "c3"));
    world.refused(Command::CreateNetwork(named("web")), Reason::NetworkNameTaken, &[]);
    world.ok(Command::ConfigureCluster(ConfigureCluster {
        voters: Some(3),
        replace_after: Some(Duration::from_secs(60)),
        fast_path: Some(false),
        ..Default::default()
    }));
    world.ok(Command::AdmitNode(AdmitNode { voter_only: true, ..admission(4) }));
    world.ok(Command::SetVoting { node: world.node(1).id, voting: Voting::Promoted });
    for hash in [[7; 32], [8; 32]].map(TokenHash) {
        world.ok(Command::CreateToken(CreateToken {
            hash,
            role: TokenRole::Observer,
            uses: 2,
            life: Duration::from_secs(5),
        }));
    }
    world.ok(Command::RevokeToken { token: TokenHash([7; 32]).id() });
    world.state.sealed_key = vec![1, 2, 3];
    world.state
}

/// Nodes and clusters without voting settings must have the same bytes as in earlier versions.
#[test]
fn default_voting_settings_encode_as_in_earlier_versions() {
    let (world, _) = World::with_network();
    let node = v1::Node::from(&world.node(1));
    assert_eq!((node.voting, node.voter_only), (0, false));
    let cluster = v1::Cluster::from(world.state.cluster.as_ref().expect("founded"));
    assert_eq!((cluster.voters, cluster.replace_after_ms), (0, 0));
    let unknown = v1::Node { voting: 9, ..node };
    let error = crate::object::Node::try_from(unknown).expect_err("no version wrote it").to_string();
    assert!(error.contains("voting") && error.contains('9'), "{error}");
}

#[test]
fn entries_come_back() {
    for command in commands().into_iter().chain(of_level_6()) {
        let entry = entry(command);
        assert_eq!(decode_entry(&encode_entry(&entry)), Ok(entry));
    }
}

#[test]
fn answers_come_back() {
    let state = full_state();
    let [node, network, endpoint] = [
        state.nodes.values().next().map(|node| Outcome::Node(node.clone())),
        state.networks.values().last().map(|network| Outcome::Network(network.clone())),
        state.endpoints.values().last().map(|endpoint| Outcome::Endpoint(endpoint.clone())),
    ];
    let cluster = state.cluster.clone().map(Outcome::Cluster);
    for outcome in [Some(Outcome::Done), node, network, endpoint, cluster] {
        let answer = Ok(outcome.expect("there is one"));
        assert_eq!(result(response(&answer)), Ok(answer));
    }
    for reason in Reason::ALL {
        let answer = Err(Rejection::new(*reason, "message", "hint"));
        assert_eq!(result(response(&answer)), Ok(answer));
    }
}

#[test]
fn a_command_of_a_later_version_decodes_as_unknown() {
    let command = Some(v1::Command { kind: None });
    let mut later = v1::Entry { command, ..v1::Entry::from(&entry(commands().remove(0))) };
    assert_eq!(decode_entry(&later.encode_to_vec()), Err(CodecError::UnknownCommand));
    // Append field 3 of `Entry`, a `Command` with the unknown field 99.
    later.command = None;
    let mut bytes = later.encode_to_vec();
    bytes.extend([0x1a, 3, 0x9a, 0x06, 0]);
    assert_eq!(decode_entry(&bytes), Err(CodecError::UnknownCommand));
    let missing = CodecError::Missing { what: "entry", field: "command" };
    assert_eq!(decode_entry(&later.encode_to_vec()), Err(missing));
    assert!(matches!(decode_entry(&[0xff]), Err(CodecError::Bytes { what: "entry", .. })));
}

#[test]
fn a_wrong_field_is_named() {
    let good = v1::Network::from(full_state().networks.values().next().expect("one"));
    let wrong = v1::Network { vni: 0, ..good.clone() };
    let error = crate::object::Network::try_from(wrong).expect_err("0 is no VNI");
    assert_eq!(error.to_string(), "network has \"0\" as vni, which is not a number from 1 to 16777215");
    let mut wrong = good;
    wrong.subnets[0].gateway = "x".to_owned();
    let error = crate::object::Network::try_from(wrong).expect_err("x is no address");
    assert_eq!(error.to_string(), "subnet has \"x\" as gateway, which is not an IP address");
}

#[test]
fn snapshots_come_back() {
    for state in [State::empty(), full_state()] {
        let bytes = encode_snapshot(&state);
        let decoded = decode_snapshot(&bytes).expect("just written");
        assert_eq!(decoded, state);
        assert_eq!(encode_snapshot(&decoded), bytes);
        assert_eq!(decoded.check(), []);
    }
}

#[test]
fn a_newer_snapshot_is_refused() {
    let newer = v1::Snapshot { format: SNAPSHOT_FORMAT + 1, ..v1::Snapshot::default() };
    let error = CodecError::NewerFormat { found: 2, known: 1 };
    assert_eq!(decode_snapshot(&newer.encode_to_vec()), Err(error));
    assert!(decode_snapshot(&[]).is_err(), "an empty file is no snapshot");
}

#[test]
fn keys_come_back_and_sort_by_kind_and_id() {
    let keys = [
        ObjectKey::Cluster,
        ObjectKey::Node(NodeId(1)),
        ObjectKey::Node(NodeId(256)),
        ObjectKey::Network(NetworkId(u64::MAX)),
        ObjectKey::Endpoint(EndpointId(7)),
        ObjectKey::Lease(NetworkId(3), ip("10.0.0.2")),
        ObjectKey::Lease(NetworkId(3), ip("fd00::2")),
        ObjectKey::Answer(NodeId(0), 9),
    ];
    let bytes: Vec<Vec<u8>> = keys.iter().map(ObjectKey::key).collect();
    assert!(bytes.is_sorted());
    for (key, bytes) in keys.iter().zip(bytes) {
        assert_eq!(ObjectKey::from_key(&bytes), Ok(*key));
        let longer = [bytes.as_slice(), &[0]].concat();
        assert!(ObjectKey::from_key(&longer).is_err());
    }
    for wrong in [&[][..], &[9], &[2], &[1, 0, 0, 0, 0, 0, 0, 0, 0]] {
        assert!(ObjectKey::from_key(wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_state_is_the_sum_of_its_objects() {
    let state = full_state();
    let objects: Vec<_> = state.objects().map(|o| (o.key(), state.object_bytes(&o).expect("it is there"))).collect();
    let rebuilt = State::from_objects(objects.iter().rev().cloned(), state.applied_index, state.clock);
    assert_eq!(rebuilt.as_ref(), Ok(&state));
    let sum = objects.iter().map(|(key, value)| object_hash(key, value, state.hashes_texts())).sum::<StateHash>();
    assert_eq!(sum, state.hash());
    // sha256("abc"), FIPS 180-2 appendix B.1.
    assert_eq!(object_hash(b"a", b"bc", false), StateHash(0xba78_16bf_8f01_cfea_4141_40de_5dae_2223));
}

/// Two versions of the daemon may have different texts for a rejection or for the audit log. During an upgrade,
/// different hashes would stop the smaller group of members.
#[test]
fn the_wording_of_a_text_does_not_change_the_hash() {
    let state = |level: u32, text: &str, reason: Reason| {
        let mut state = full_state();
        state.cluster.as_mut().unwrap().feature_level = level;
        let rejected = StoredAnswer::Whole(Box::new(Err(Rejection::new(reason, text, text))));
        state.sessions.insert(NodeId(1), Session { run: 7, answers: [(1, rejected)].into() });
        let origin = Origin { who: "alice".into(), from: "192.0.2.7".into() };
        let audited =
            Audited { index: LogIndex(1), time: Timestamp(2), node: NodeId(1), origin, what: text.to_owned() };
        state.audit.insert(LogIndex(1), audited);
        state.hash()
    };
    let hash = state(WORDED_FREELY, "there is no such network", Reason::NetworkNotFound);
    assert_eq!(hash, state(WORDED_FREELY, "the network does not exist", Reason::NetworkNotFound));
    assert_ne!(hash, state(WORDED_FREELY, "there is no such network", Reason::NodeNotFound));
    // Members of earlier versions hash the texts.
    let before = ["one", "another"].map(|text| state(WORDED_FREELY - 1, text, Reason::NetworkNotFound));
    assert_ne!(before[0], before[1]);
}

#[test]
fn a_cooled_lease_is_shown_as_free() {
    let state = full_state();
    let cooling = state.leases.values().find(|lease| lease.previous.len() == 1).expect("c1's");
    let shown = |later| lease_view(cooling, state.clock + later).state();
    assert_eq!(shown(Lease::COOLING - Duration::from_millis(1)), v1::LeaseState::Cooling);
    assert_eq!(shown(Lease::COOLING), v1::LeaseState::Free);
}
