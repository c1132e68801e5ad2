//! Grants, first blocks, and the blocks of removed networks.

use super::fixtures::*;
use super::*;
use crate::command::{Command, CreateNetwork, EngineRef};
use crate::fixtures::container;
use crate::fixtures::world::{World, named, with_subnets};
use crate::log_index::LogIndex;
use crate::object::EngineSpec;
use crate::owner::Owner;
use crate::report::ReportContainers;
use crate::switch::{Switch, SwitchStep};

fn retire(silent: &[NodeId]) -> Command {
    Command::RetireNetwork(RetireNetwork { network: WEB, silent: silent.iter().copied().collect() })
}

#[test]
fn commands_of_blocks_have_their_levels_and_audit_texts() {
    let request = container(WEB, N1, "db");
    let cases = [
        (grant(N1, at(10)), 16, None),
        (recall(10), 16, None),
        (Command::GrantEndpoint(GrantEndpoint { request }), 19, Some("attached db (network 8, 10.0.0.2)")),
        (retire(&[]), 16, Some("removed network web")),
    ];

    let mut world = cluster();
    for (command, level, text) in cases {
        let outcome = world.ok(command.clone());
        assert_eq!(command.feature_level(), level, "{command:?}");
        assert_eq!(command.with_action(|action| action.audit(&outcome)).as_deref(), text);
    }
}

#[test]
fn a_block_concerns_its_node_and_the_nodes_of_its_network() {
    let key = ObjectKey::Block(WEB, N1);
    assert_eq!(key.network(), Some(WEB));

    for (node, network, expected) in [(N1, OTHER, true), (N2, WEB, true), (N2, OTHER, false)] {
        assert_eq!(State::empty().concerns(&key, node, &[network].into()), expected, "{node} on {network}");
    }
}

#[test]
fn a_node_has_the_addresses_of_its_containers_and_its_block() {
    let mut world = cluster();
    attach(&mut world, N1, 10);
    world.ok(grant(N1, at(11)));
    world.ok(grant(N2, at(20)));
    attach(&mut world, N3, 30);

    assert_eq!(world.state.addresses_of(N1), [(WEB, at(10)), (WEB, at(11))]);
    assert_eq!(Vec::from_iter(world.state.block_holders(WEB)), [N1, N2]);
}

#[test]
fn a_reserved_address_is_found_by_its_name() {
    let reservations = vec![("db".into(), at(10)), ("cache".into(), at(11))];
    let world = cluster_with(CreateNetwork { reservations, ..with_subnets("web", &["10.0.0.0/24"]) });

    assert_eq!(Vec::from_iter(world.state.reserved_for(WEB, "db")), [at(10)]);
}

#[test]
fn a_block_of_attach_is_refilled_only_when_an_engine_appears() {
    let cases: [(Edit<ReportContainers>, bool, usize); 3] =
        [(|_| (), true, 0), (|r| r.has_runtime = true, false, 56), (|r| r.copy = Some(copy(N1)), false, 56)];

    for (edit, without_engine, size) in cases {
        let mut world = cluster();
        assert_eq!(attach(&mut world, N1, 10).stored_owner, Some(Owner::Attach));
        send(&mut world, N1, edit);

        let block = world.state.block(WEB, N1);
        assert_eq!((block.without_engine, block.addresses.len()), (without_engine, size));
    }
}

#[test]
fn a_new_network_of_an_engine_gives_blocks_to_the_ready_engines_of_a_small_cluster() {
    let cases: [(Edit<World>, &[NodeId]); 6] = [
        (|_| (), &[N1, N2, N3]),
        (|w| w.state.nodes.get_mut(&N2).unwrap().state = NodeState::Down, &[N1, N3]),
        (|w| w.state.nodes.get_mut(&N2).unwrap().engine = None, &[N1, N3]),
        (|w| w.state.nodes.get_mut(&N2).unwrap().voter_only = true, &[N1, N3]),
        (|w| w.state.cluster.as_mut().unwrap().feature_level = 18, &[]),
        (|w| grow(w, 8), &[]),
    ];

    for (case, (edit, holders)) in cases.into_iter().enumerate() {
        let engine = Some(EngineRef { node: N1, id: "abc".into() });
        let mut world = edited(cluster_with(CreateNetwork { engine, ..named("abc") }), edit);
        world.ok(Command::NameNetwork { network: WEB, name: "web".into(), labels: Labels::new(), written: None });

        assert_eq!(Vec::from_iter(world.state.blocks_of(WEB).map(|block| block.node)), holders, "case {case}");
        assert!(world.state.blocks_of(WEB).all(|block| block.addresses.len() == 56), "case {case}");
    }
}

#[test]
fn only_silent_holders_keep_a_removed_network_and_without_its_details() {
    let mut world = cluster();
    world.ok(grant(N1, at(10)));
    world.ok(grant(N2, at(20)));

    let web = world.state.networks.get_mut(&WEB).unwrap();
    let plain = web.clone();
    web.labels.insert("team".into(), "shop".into());
    web.written = Some(EngineSpec::default());
    web.switch =
        Some(Switch { step: SwitchStep::Adding, since: LogIndex(9), waiting: [N2].into(), skipped: [].into() });
    world.ok(retire(&[N2, N3]));

    assert_eq!(Vec::from_iter(world.state.blocks_of(WEB)), [&Block { removed: Some(plain), ..Block::empty(WEB, N2) }]);
}

#[test]
fn the_subnet_and_the_vni_of_a_removed_network_wait_for_an_empty_report() {
    let mut world = cluster();
    let vni = Some(world.state.networks[&WEB].vni);
    world.ok(grant(N2, at(20)));
    world.ok(retire(&[N2]));

    let others: [Edit<ReportContainers>; 3] = [|r| r.base = 1, |r| r.has_runtime = true, |r| r.returned.push(at(20))];
    for edit in others {
        world.refused(next_report(&world, N2, edit), Reason::NetworkNotFound, &[]);
    }

    let same_subnet = with_subnets("new", &["10.0.0.0/24"]);
    let texts = ["waits for node n2", "removed network web", "pontoon node rm n2 --force"];
    world.refused(Command::CreateNetwork(same_subnet.clone()), Reason::SubnetOverlap, &texts);
    world.refused(Command::CreateNetwork(CreateNetwork { vni, ..named("new") }), Reason::VniTaken, &texts);

    let automatic = world.network(named("automatic"));
    assert_eq!(automatic.subnets[0].cidr.to_string(), "10.0.1.0/24");
    assert_ne!(Some(automatic.vni), vni);

    send(&mut world, N2, |_| ());
    world.network(CreateNetwork { vni, ..same_subnet });
}
