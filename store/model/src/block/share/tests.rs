//! Sizes and addresses of blocks.

use crate::block::Block;
use crate::block::fixtures::*;
use crate::command::{AdmitNode, Command, CreateNetwork};
use crate::fixtures::admission;
use crate::fixtures::world::{World, with_subnets};
use crate::id::NodeId;

fn report_copy(world: &mut World, node: NodeId) {
    send(world, node, |r| r.copy = Some(copy(node)));
}

fn surplus(world: &World, node: NodeId) -> usize {
    world.state.surplus(WEB, &world.state.networks[&WEB].subnets[0], node)
}

#[test]
fn the_age_of_a_host_chooses_its_addresses() {
    for order in [[N1, N2, N3], [N3, N2, N1]] {
        let mut world = cluster();
        for node in order {
            report_copy(&mut world, node);
        }

        let blocks = [N1, N2, N3].map(|node| ranges(&world, WEB, node));
        assert_eq!(blocks, ["2 128-149 151-183", "3 184-199 201-239", "81-99 101-127 240-249"], "{order:?}");
    }
}

#[test]
fn before_level_19_the_first_report_gets_the_middle_of_the_range() {
    let mut world = cluster().at_level(18);
    report_copy(&mut world, N3);

    assert_eq!(ranges(&world, WEB, N3), "128-149 151-184");
}

#[test]
fn a_later_refill_avoids_the_low_address_and_the_stripes_of_other_hosts() {
    let mut world = cluster();
    report_copy(&mut world, N1);
    send(&mut world, N1, |r| r.returned.push(at(2)));

    assert_eq!(ranges(&world, WEB, N1), "80 128-149 151-183");
}

#[test]
fn three_hosts_share_three_quarters_of_the_unused_addresses() {
    // Subnets, number of reserved addresses, size of a block.
    let cases: [(&[&str], u8, usize); 7] = [
        (&["10.0.0.0/16", "fd00::/64"], 0, 56 + 56),
        (&["10.0.0.0/26"], 0, 15),
        (&["10.0.0.0/26"], 21, 10),
        (&["10.0.0.0/28"], 0, 3),
        // Seven unused addresses allow two for each host, even beyond the share.
        (&["10.0.0.0/28"], 6, 2),
        (&["10.0.0.0/29"], 0, 1),
        (&["10.0.0.0/30"], 0, 0),
    ];

    for (subnets, reserved, size) in cases {
        let reservations = (0..reserved).map(|n| (format!("r{n}"), at(2 + n))).collect();
        let ipv6 = subnets.len() == 2;
        let mut world = cluster_with(CreateNetwork { reservations, ipv6, ..with_subnets("web", subnets) });
        report_copy(&mut world, N1);

        assert_eq!(world.state.block(WEB, N1).addresses.len(), size, "{subnets:?}, {reserved} reserved");
    }
}

#[test]
fn a_block_may_have_twice_its_share_while_the_subnet_has_room() {
    // The subnet has 13 unused addresses, and a share has 3.
    for (own, foreign, expected) in [(6, 0, 0), (7, 0, 4), (6, 3, 0), (6, 4, 3), (5, 8, 2), (2, 11, 0)] {
        let mut world = cluster_with(with_subnets("web", &["10.0.0.0/28"]));
        for n in 0..own + foreign {
            world.ok(grant(if n < own { N1 } else { N2 }, at(2 + n)));
        }

        assert_eq!(surplus(&world, N1), expected, "{own} own and {foreign} foreign addresses");
    }
}

#[test]
fn a_small_cluster_has_up_to_seven_hosts() {
    let mut world = cluster();
    grow(&mut world, 7);
    world.ok(Command::AdmitNode(AdmitNode { voter_only: true, ..admission(8) }));
    assert!(world.state.is_small());

    grow(&mut world, 9);
    assert!(!world.state.is_small());
}

#[test]
fn in_a_large_cluster_a_share_needs_a_container_of_an_engine() {
    let mut world = cluster_with(with_subnets("web", &["10.0.0.0/26"]));
    grow(&mut world, 8);
    world.ok(grant(N2, at(20)));
    world.ok(grant(N3, at(30)));
    attach(&mut world, N1, 10);
    assert_eq!(ranges(&world, WEB, N1), "");

    // The three holders share three quarters of 59 addresses.
    let container = start(&mut world, N1, 11);
    assert_eq!(ranges(&world, WEB, N1), "2 32-44");
    assert_eq!(surplus(&world, N1), 0);

    send(&mut world, N1, |r| r.removed.push(container.id));
    assert_eq!(surplus(&world, N1), 15);
}

#[test]
fn a_node_follows_the_networks_on_which_it_has_or_awaits_addresses() {
    let cases: [(u8, Edit<Block>, bool); 4] = [
        (3, |_| (), true),
        (3, |block| block.without_engine = true, false),
        (8, |_| (), false),
        (8, |block| block.addresses = [at(10)].into(), true),
    ];

    for (case, (hosts, edit, expected)) in cases.into_iter().enumerate() {
        let mut world = cluster();
        grow(&mut world, hosts);
        world.state.insert(edited(Block::empty(WEB, N1), edit).into());

        assert_eq!(world.state.networks_of_node(N1).contains(&WEB), expected, "case {case}");
    }
}
