//! Feature levels, audit texts and stored answers of commands.

use super::*;
use crate::command::{AdmitNode, ConfigureCluster, CreateToken, EngineRef, MOVES, OBSERVERS, RotateAuthority, TOKENS};
use crate::hash::TokenHash;
use crate::id::{AdminId, NetworkId};
use crate::object::{Token, TokenRole};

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
