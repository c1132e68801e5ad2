//! Feature levels, audit texts and stored answers of commands.

use super::*;
use crate::admin::{Admin, CreateAdmin, Role};
use crate::codec::stored_hash_has_texts;
use crate::command::{
    AdmitNode, ClaimSubnet, ConfigureCluster, ConfigureNetwork, ConfigurePools, CreateToken, EngineRef, HoldAddress,
    MOVES, MoveNode, OBSERVERS, RebindEndpoint, ReportTunnel, RotateAuthority, RotateKeys, TOKENS,
};
use crate::fixtures::{tunnel, unchanged};
use crate::hash::TokenHash;
use crate::id::{AdminId, Epoch, NetworkId};
use crate::object::{EngineNetwork, EngineSpec, Family, Labels, NodeState, Token, TokenRole, Voting};

impl World {
    /// Applies a command, and checks its feature level and its text for the audit log.
    #[track_caller]
    pub(super) fn audited(&mut self, command: Command, level: u32, text: Option<&str>) -> Outcome {
        let outcome = self.ok(command.clone());

        assert_eq!(command.feature_level(), level, "{command:?}");
        assert_eq!(command.with_action(|action| action.audit(&outcome)).as_deref(), text, "{command:?}");
        outcome
    }
}

fn network_of_engine(node: NodeId) -> Command {
    Command::CreateNetwork(CreateNetwork { engine: Some(EngineRef { node, id: "e".into() }), ..named("e") })
}

#[test]
fn a_command_needs_the_level_of_its_newest_feature() {
    let node = NodeId(1);
    let found = |sealed_key| Command::FoundCluster { cluster: settings().into(), node: admission(1), sealed_key };
    let rotate = |locks| {
        Command::RotateAuthority(RotateAuthority {
            certificate: vec![],
            cross_signed: vec![],
            sealed_key: vec![],
            locks,
        })
    };
    let attach =
        |engine_id| Command::CreateEndpoint(CreateEndpoint { engine_id, ..container(NetworkId(1), node, "c") });
    let cases = [
        (found(vec![]), 1),
        (found(vec![1]), TOKENS),
        (rotate(false), TOKENS),
        (rotate(true), MOVES),
        (attach(None), 1),
        (attach(Some("e".into())), 2),
        (Command::CreateNetwork(named("web")), 1),
        (network_of_engine(node), 2),
        (Command::ReleaseClaim { node, cidr: on("10.0.0.0/24").cidr }, 2),
        (Command::RetireMember { node }, OBSERVERS),
        (Command::RemoveAdmin(AdminId(1)), MOVES),
        (Command::ConfigureCluster(ConfigureCluster { lock_off: true, ..Default::default() }), MOVES),
        (Command::AdmitNode(AdmitNode { replaces: "n2".into(), ..admission(2) }), MOVES),
        (Command::AdmitNode(AdmitNode { token: Some(TokenHash([7; 32])), ..admission(2) }), TOKENS),
    ];
    for (command, level) in cases {
        assert_eq!(command.feature_level(), level, "{command:?}");
    }
}

#[test]
fn an_audit_text_names_the_action_and_the_object() {
    let (mut world, web) = World::with_network();
    world.set_down(2);
    let token = CreateToken { hash: TokenHash([7; 32]), role: TokenRole::Voter, uses: 1, life: Token::DEFAULT_LIFE };
    let attached = format!("attached c1 (network {}, 10.0.0.2)", web.id);
    let cases = [
        (Command::CreateEndpoint(world.container(&web, 1, "c1")), Some(attached.as_str())),
        (Command::CreateToken(token), Some("made token 0707070707070707")),
        (Command::AdmitNode(AdmitNode { replaces: "n2".into(), ..admission(2) }), Some("took the place of node n2")),
        (network_of_engine(world.node(1).id), None),
    ];
    for (command, text) in cases {
        let outcome = world.ok(command.clone());
        assert_eq!(command.with_action(|action| action.audit(&outcome)).as_deref(), text);
    }
}

#[test]
fn after_the_removal_of_an_endpoint_only_a_retry_of_the_removal_succeeds() {
    let (mut world, web) = World::with_network();
    let endpoint = world.endpoint(world.container(&web, 1, "c1"));
    world.remove(&endpoint);
    let retry = |seq| world.state.stored_answer(RequestId { node: NodeId(0), run: 7, seq }).unwrap();
    assert_eq!(retry(world.index - 1).unwrap_err().reason, Reason::EndpointNotFound);
    assert_eq!(retry(world.index), Ok(Outcome::Endpoint(endpoint.unplaced())));
}

#[test]
fn commands_for_the_cluster_have_levels_and_audit_texts() {
    let mut world = World::new();
    let mut cluster = Box::new(settings());
    cluster.authorities = vec![vec![1]];
    let found = Command::FoundCluster { cluster, node: admission(1), sealed_key: vec![1] };
    world.audited(found, 5, Some("made the cluster with node n1"));

    let rotation = RotateAuthority { certificate: vec![2], cross_signed: vec![3], sealed_key: vec![4], locks: false };
    for (command, level, text) in [
        (Command::ConfigureCluster(ConfigureCluster::default()), 3, Some("changed the settings of the cluster")),
        (Command::ConfigurePools(ConfigurePools::default()), 13, Some("changed the pools")),
        (Command::RotateKeys(RotateKeys::default()), 10, Some("rotated tunnel keys")),
        (Command::RotateAuthority(rotation), 5, Some("exchanged the authority")),
        (Command::ReportCertificate { node: world.node(1).id, authority: 2, until: world.now }, 5, None),
        (Command::DropAuthorities, 5, None),
        (Command::RewindClock { to: world.now }, 19, None),
    ] {
        world.audited(command, level, text);
    }
}

#[test]
fn commands_for_tokens_and_admins_have_levels_and_audit_texts() {
    let mut world = World::founded();
    let [old, new] = [7, 8].map(|secret| TokenHash([secret; 32]));
    let token = CreateToken { hash: old, role: TokenRole::Voter, uses: 1, life: Token::DEFAULT_LIFE };
    for (command, text) in [
        (Command::CreateToken(token), "made token 0707070707070707"),
        (Command::RotateToken { token: old.id(), hash: new }, "rotated a token to token 0808080808080808"),
        (Command::RevokeToken { token: new.id() }, "revoked token 0808080808080808"),
    ] {
        world.audited(command, 5, Some(text));
    }

    for (name, level) in [("alice", 6), ("bob@example.org", 13)] {
        let admin =
            CreateAdmin { name: name.into(), role: Role::Viewer, public_key: [1; 32], life: Admin::DEFAULT_LIFE };
        world.audited(Command::CreateAdmin(admin), level, Some(&format!("let in {name} as viewer")));
        world.audited(Command::RemoveAdmin(AdminId(world.index)), 6, Some(&format!("locked out {name} as viewer")));
    }
}

#[test]
fn commands_for_nodes_have_levels_and_audit_texts() {
    let (mut world, _) = World::with_network();
    let node = world.node(2).id;
    let moved = MoveNode { node, advertise: "192.0.2.1:7300".parse().unwrap(), data_addr: ip("192.0.2.2") };

    for (command, level, text) in [
        (Command::ReportNode(report(node)), 1, None),
        (Command::ReportTunnel(ReportTunnel { node, tunnel: tunnel(2) }), 10, None),
        (Command::SetNodeState { node, state: NodeState::Down }, 1, None),
        (Command::LabelNode { node, set: [].into(), remove: vec![] }, 1, Some("labelled node n2")),
        (Command::SetVoting { node, voting: Voting::Promoted }, 3, Some("promoted node n2")),
        (Command::SetVoting { node, voting: Voting::Demoted }, 3, Some("demoted node n2")),
        (Command::MoveNode(moved), 6, Some("moved to 192.0.2.1:7300 (data 192.0.2.2) node n2")),
        (Command::RemoveNode { node, force: false }, 1, Some("removed node n2")),
        (Command::RemoveNode { node: world.node(3).id, force: true }, 1, Some("removed by force node n3")),
    ] {
        world.audited(command, level, text);
    }
}

#[test]
fn commands_for_networks_have_levels_and_audit_texts() {
    let mut world = World::founded();
    let node = world.node(1).id;
    world.ok(network_of_engine(node));
    let network = NetworkId(world.index);
    let name = Command::NameNetwork { network, name: "db".into(), labels: [].into(), written: None };
    let claim = |cidr| Command::ClaimSubnet(ClaimSubnet { node, family: Family::V4, cidr, ip_range: None });
    let change = |encrypted| Command::ConfigureNetwork(ConfigureNetwork { encrypted, ..unchanged(network) });

    for (command, level, text) in [
        (claim(None), 2, None),
        (claim(Some(on("0.0.0.0/26").cidr)), 13, None),
        (name, 2, Some("created network db")),
        (change(None), 9, Some("changed network db")),
        (change(Some(true)), 10, Some("encrypted network db")),
        (change(Some(false)), 10, Some("ended the encryption of network db")),
        (Command::ReportEngineNetwork(EngineNetwork::removed(network, node)), 2, None),
        (Command::RemoveNetwork { network }, 1, Some("removed network db")),
    ] {
        world.audited(command, level, text);
    }
}

#[test]
fn commands_for_endpoints_have_levels_and_audit_texts() {
    let (mut world, web) = World::with_network();
    let wanted = CreateEndpoint { engine_id: Some("e".into()), ..world.container(&web, 1, "c1") };
    let Endpoint { id: endpoint, epoch, network, node, .. } = world.endpoint(wanted);
    let hold = HoldAddress { network, node, family: Family::V4, address: None, name: String::new() };
    world.audited(Command::HoldAddress(hold), 2, None);

    for (command, level, verb) in [
        (Command::ReleaseAddress { network, address: ip("10.0.0.3"), epoch: Epoch(world.index) }, 2, None),
        (Command::ActivateEndpoint { endpoint, epoch }, 1, None),
        (Command::RebindEndpoint(RebindEndpoint { endpoint, epoch, engine_id: "e".into(), mac: None }), 2, None),
        (Command::StopEndpoint { endpoint, epoch }, 2, Some("stopped")),
        (Command::RemoveEndpoint { endpoint, epoch }, 1, Some("detached")),
    ] {
        let text = verb.map(|verb| format!("{verb} c1 (network {network}, 10.0.0.2)"));
        world.audited(command, level, text.as_deref());
    }
}

#[test]
fn the_stored_answer_to_a_removal_lacks_the_lists_from_level_12_on() {
    for (level, length) in [(11, 1), (12, 0)] {
        let (mut world, web) = World::with_network();
        let wanted = CreateEndpoint { aliases: vec!["db".into()], ..world.container(&web, 2, "c1") };
        let Endpoint { id: endpoint, epoch, network, node, .. } = world.endpoint(wanted);
        let labels = Labels::from([("a".into(), "b".into())]);
        let mut host = Node { labels: labels.clone().into(), ..world.node(2) };
        host.routes.truncate(1);
        host.path_mtus.insert(world.node(1).id, 1400);
        world.state.nodes.insert(node, host);
        world.state.networks.insert(network, Network { labels, written: Some(EngineSpec::default()), ..web });
        // Nodes of an earlier release keep the level from rising.
        world.state.nodes.values_mut().for_each(|node| node.feature_level = level);
        let mut world = world.at_level(level);

        let removals = [
            Command::RemoveEndpoint { endpoint, epoch },
            Command::RemoveNetwork { network },
            Command::RemoveNode { node, force: false },
        ];
        let answers = removals.map(|removal| {
            world.ok(removal);
            world.state.stored_answer(RequestId { node: NodeId(0), run: 7, seq: world.index }).unwrap().unwrap()
        });

        let [Outcome::Endpoint(endpoint), Outcome::Network(network), Outcome::Node(node)] = &answers else {
            panic!("{answers:?}")
        };
        assert_eq!([endpoint.aliases.len(), network.labels.len(), network.written.iter().len()], [length; 3]);
        assert_eq!([node.labels.len(), node.routes.len(), node.path_mtus.len()], [length; 3]);
    }
}

#[test]
fn the_hash_of_stored_objects_has_texts_below_level_8() {
    for (level, has_texts) in [(7, true), (8, false), (9, false)] {
        let stored = World::founded().at_level(level).state.object_bytes(&ObjectKey::Cluster);
        assert_eq!(stored_hash_has_texts(stored.as_deref()), has_texts, "{level}");
    }
    assert!(stored_hash_has_texts(None));
}
