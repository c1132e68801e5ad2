//! Takeovers in reports and in views.

use super::*;
use crate::block::fixtures::*;
use crate::command::{Command, CreateNetwork};
use crate::fixtures::container;
use crate::fixtures::world::{World, ip, with_subnets};

fn by_alice(takeover: Takeover) -> Takeover {
    Takeover { origin: Some(Origin { who: "alice".into(), from: "the admin socket".into() }), ..takeover }
}

fn owner(world: &World, host: u8) -> AddressOwner {
    world.state.owner_of(WEB, at(host))
}

#[test]
fn a_takeover_needs_a_host_address_of_its_network_and_a_short_name() {
    let cases: [(Edit<Takeover>, bool); 5] = [
        (|t| t.container = "x".repeat(255), true),
        (|t| t.container = "x".repeat(256), false),
        (|t| t.network = OTHER, false),
        (|t| t.address = at(255), false),
        (|t| t.address = ip("10.0.1.20"), false),
    ];
    let world = cluster();

    for (edit, fits) in cases {
        let takeover = edited(takeover(20), edit);
        assert_eq!(takeover.fits(&world.state.networks[&WEB]), fits, "{takeover:?}");
    }
}

#[test]
fn the_use_of_an_address_decides_its_owner() {
    let reservations = vec![("db".into(), at(9))];
    let mut world = cluster_with(CreateNetwork { reservations, ..with_subnets("web", &["10.0.0.0/24"]) });
    let ended = world.endpoint(container(WEB, N1, "ended"));
    world.remove(&ended);
    attach(&mut world, N1, 10);
    start(&mut world, N2, 20);
    world.ok(grant(N3, at(30)));

    let cases = [
        ("gateway", 1, AddressOwner::Other),
        ("cooling", 2, AddressOwner::Nobody),
        ("free", 8, AddressOwner::Nobody),
        ("reserved", 9, AddressOwner::Nobody),
        ("attached", 10, AddressOwner::Other),
        ("container", 20, AddressOwner::Engine(N2)),
        ("block", 30, AddressOwner::Engine(N3)),
    ];
    for (usage, host, expected) in cases {
        assert_eq!(owner(&world, host), expected, "{usage}");
    }
}

#[test]
fn the_taker_gets_unused_addresses_and_those_of_the_old_node() {
    let mut world = cluster();
    start(&mut world, N2, 20);
    world.ok(grant(N2, at(21)));
    world.ok(recall(21));

    let takeovers = [20, 21, 22].map(takeover);
    send(&mut world, N3, |r| r.takeovers = takeovers.clone().map(by_alice).into());

    assert_eq!(ranges(&world, WEB, N1), "20-22");
    assert_eq!(names(&world), "");
    for node in [N1, N2, N3] {
        assert_eq!(world.state.block(WEB, node).takeovers, takeovers, "node {node}");
    }

    let text = "took over 10.0.0.20, 10.0.0.21, 10.0.0.22 (network web) from node n2";
    assert_eq!(audit_log(&world), [(N1, "alice", text)]);
}

#[test]
fn a_third_node_keeps_its_address_and_its_mac() {
    let mut world = cluster();
    start(&mut world, N3, 30);
    send(&mut world, N1, |r| r.takeovers.push(by_alice(Takeover { mac: Some(mac(30)), ..takeover(30) })));

    assert_eq!(owner(&world, 30), AddressOwner::Engine(N3));
    assert_eq!(world.state.latest_takeover(WEB, at(30)), Some(&takeover(30)));
    assert_eq!(audit_log(&world), []);
}

#[test]
fn a_taken_mac_ends_only_a_container_of_the_old_engine() {
    for (host, left) in [(20, "c21 c30"), (21, "c20 c21 c30"), (30, "c20 c21 c30")] {
        let mut world = cluster();
        start(&mut world, N2, 20);
        attach(&mut world, N2, 21);
        start(&mut world, N3, 30);
        send(&mut world, N1, |r| r.takeovers.push(Takeover { mac: Some(mac(host)), ..takeover(22) }));

        assert_eq!(names(&world), left, "MAC of c{host}");
        assert_eq!(owner(&world, 20), AddressOwner::Engine(N2));
    }
}

#[test]
fn a_late_or_repeated_round_undoes_no_later_takeover() {
    let mut world = cluster();
    let back = Takeover { round: 2, node: N2, from: N1, ..takeover(20) };
    send(&mut world, N1, |r| r.takeovers.push(takeover(20)));
    send(&mut world, N2, |r| r.takeovers.push(back.clone()));
    assert_eq!(Vec::from_iter(world.state.takeovers_of(WEB)), [&back, &back]);

    for (round, holder) in [(1, N2), (2, N2), (3, N1)] {
        send(&mut world, N1, |r| r.takeovers.push(Takeover { round, ..takeover(20) }));
        assert_eq!(owner(&world, 20), AddressOwner::Engine(holder), "round {round}");
    }
}

#[test]
fn a_takeover_needs_a_working_taker_but_no_old_node() {
    let mut world = cluster();
    world.ok(Command::RemoveNode { node: N2, force: true });
    send(&mut world, N1, |r| r.takeovers.push(takeover(20)));
    assert_eq!(owner(&world, 20), AddressOwner::Engine(N1));
    assert_eq!(world.state.blocks.get(&(WEB, N2)), None);

    world.state.nodes.get_mut(&N3).unwrap().voter_only = true;
    assert_eq!([N1, N2, N3].map(|node| world.state.awaits(&Takeover { node, ..takeover(21) })), [true, false, false]);
}

#[test]
fn the_old_node_loses_the_address_for_good_and_the_mac_until_the_next_report() {
    let endpoints = [
        docker(N2, 20),
        Endpoint { mac: mac(99), ..docker(N2, 21) },
        docker(N2, 21),
        Endpoint { mac: mac(99), ..docker(N1, 20) },
    ];
    let displaced = |world: &World| endpoints.each_ref().map(|endpoint| world.state.is_displaced(endpoint));

    let mut world = cluster();
    send(&mut world, N1, |r| r.takeovers.push(Takeover { mac: Some(mac(99)), ..takeover(20) }));
    assert_eq!(displaced(&world), [true, true, false, false]);

    send(&mut world, N1, |_| ());
    assert_eq!(displaced(&world), [true, false, false, false]);
}

#[test]
fn a_view_copies_the_state_only_for_a_new_takeover() {
    let mut world = cluster();
    start(&mut world, N2, 20);

    let view = world.state.with_takeovers(&[takeover(20)]);
    assert_eq!(view.owner_of(WEB, at(20)), AddressOwner::Engine(N1));
    assert!(matches!(view.with_takeovers(&[takeover(20)]), Cow::Borrowed(_)));
}
