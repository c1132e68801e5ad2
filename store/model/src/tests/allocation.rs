//! Edge cases in the choice of subnets, addresses, interface names and MTUs.

use super::*;
use crate::alloc::free_subnet;
use crate::object::Lease;

#[test]
fn a_single_address_blocks_the_subnet_that_starts_there() {
    assert_eq!(free_subnet(on("10.0.0.0/8").cidr, 24, &[on("10.0.0.0/32").cidr]), Some(on("10.0.1.0/24").cidr));
}

#[test]
fn the_egress_interface_gets_the_next_ethernet_number() {
    let (mut world, web) = World::with_network();
    for (ifname, egress) in [("eth5", "eth6"), ("eth05", "eth6"), ("eth1234567", "eth0"), ("net5", "eth0")] {
        let wanted = CreateEndpoint { ifname: Some(ifname.into()), ..world.container(&web, 1, ifname) };
        assert_eq!(world.endpoint(wanted).egress.unwrap().ifname, egress, "{ifname}");
    }
}

#[test]
fn an_address_is_the_lowest_free_address_again_when_the_cooling_ends() {
    let (mut world, web) = World::with_network();
    let old = ["c1", "c2"].map(|name| world.endpoint(world.container(&web, 1, name)));
    old.iter().for_each(|endpoint| world.remove(endpoint));
    world.now += Lease::COOLING;
    assert_eq!(world.endpoint(world.container(&web, 2, "c3")).addresses, old[0].addresses);
}

#[test]
fn a_range_stays_full_when_an_address_outside_the_range_has_cooled() {
    let mut world = World::founded();
    let subnets = vec![WantedSubnet { ip_range: Some(on("10.9.0.8/32").cidr), ..on("10.9.0.0/24") }];
    let web = world.network(CreateNetwork { subnets, ..named("web") });
    let inside = world.endpoint(world.container(&web, 1, "c1"));
    world.ok(Command::ActivateEndpoint { endpoint: inside.id, epoch: inside.epoch });
    let outside = world.endpoint(CreateEndpoint { addresses: vec![ip("10.9.0.99")], ..world.container(&web, 1, "c2") });
    world.remove(&outside);
    world.now += Lease::COOLING;
    let counts = ": 1 active, 0 pending, 0 cooling, 0 reserved / detach";
    world.refused(Command::CreateEndpoint(world.container(&web, 1, "c3")), Reason::NetworkFull, &[counts]);
}

#[test]
fn a_rejected_mtu_blames_the_underlay_only_if_the_underlay_is_too_narrow() {
    let cases = [
        (626, 575, "use 576 to 576, or none"),
        (626, 577, "use 576 to 576, or raise"),
        (625, 575, "a network needs 576"),
    ];
    for (underlay, mtu, hint) in cases {
        let mut world = World::founded();
        world.ok(Command::ReportNode(ReportNode { underlay_mtu: Some(underlay), ..report(world.node(1).id) }));
        let wanted = CreateNetwork { mtu: Some(mtu), ..named("web") };
        world.refused(Command::CreateNetwork(wanted), Reason::InvalidMtu, &[hint]);
    }
}
