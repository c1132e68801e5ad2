//! Spares: their addresses, their limits, and their recall.

use crate::command::{Command, CreateNetwork, Outcome, SPARES};
use crate::object::{Endpoint, EndpointState, Lease, Network};
use crate::rejection::Reason;
use crate::tests::{World, ip, with_subnets};

impl World {
    /// Creates all spares that node `n` may have, and returns the spares.
    fn spares(&mut self, n: u8, network: &Network) -> Vec<Endpoint> {
        let command = Command::CreateSpare { network: network.id, node: self.node(n).id };
        let create = || match self.apply(command.clone()).result {
            Ok(Outcome::Endpoint(spare)) => Some(spare),
            _ => None,
        };
        std::iter::from_fn(create).collect()
    }

    fn surplus(&self, network: &Network) -> usize {
        self.state.surplus_spares(network, self.node(1).id).count()
    }
}

fn addresses(spares: &[Endpoint]) -> Vec<String> {
    spares.iter().map(|spare| spare.addresses[0].to_string()).collect()
}

#[test]
fn a_node_with_a_container_gets_spares_and_leaves_the_low_addresses() {
    let (mut world, network) = World::with_network();
    assert_eq!(world.spares(1, &network), []);
    world.runs(&network, "c1");
    let spares = world.spares(1, &network);
    assert_eq!(addresses(&spares), ["10.0.0.128", "10.0.0.129", "10.0.0.130"]);
    assert_eq!(world.held(2, &network, None, "c2").address, ip("10.0.0.3"));
    world.refused(Command::RemoveNetwork { network: network.id }, Reason::NetworkInUse, &["2 containers", "c1"]);
    let used = world.rebound(&spares[0], "0123456789abcdef");
    assert_eq!((used.state, used.is_named(), &used.addresses), (EndpointState::Pending, false, &spares[0].addresses));
    assert_eq!(addresses(&world.spares(1, &network)), ["10.0.0.131"]);
}

#[test]
fn spares_take_a_sixteenth_of_a_network_at_most() {
    for (subnet, count) in [("10.9.0.0/28", 0), ("10.9.0.0/27", 1), ("10.9.0.0/25", 3)] {
        let (mut world, _) = World::with_network();
        let network = world.network(with_subnets("small", &[subnet]));
        world.runs(&network, "c1");
        assert_eq!(world.spares(1, &network).len(), count, "{subnet}");
    }
}

#[test]
fn a_cluster_with_an_older_node_has_no_spares() {
    let (world, network) = World::with_network();
    let mut world = world.at_level(SPARES - 1);
    world.runs(&network, "c1");
    assert!(!world.state.lacks_spare(&network, world.node(1).id));
}

#[test]
fn spares_are_surplus_in_a_network_that_is_half_full() {
    let (mut world, _) = World::with_network();
    let network = world.network(with_subnets("small", &["10.9.0.0/27"]));
    world.runs(&network, "c1");
    world.spares(1, &network);
    // With the gateway and c1, 15 of 30 addresses are taken.
    (0..13).for_each(|_| drop(world.held(2, &network, None, "")));
    assert_eq!(world.surplus(&network), 0);
    world.held(2, &network, None, "");
    assert_eq!(world.surplus(&network), 1);
}

#[test]
fn a_recalled_address_is_taken_until_its_node_gives_the_spare_back() {
    let (mut world, network) = World::with_network();
    world.runs(&network, "c1");
    let spare = world.spares(1, &network).remove(0);
    let recall = |address| Command::RecallSpare { network: network.id, address: ip(address) };
    world.refused(recall("10.0.0.2"), Reason::EndpointNotFound, &["no spare"]);
    world.ok(recall("10.0.0.128"));
    world.now += Lease::COOLING * 10;
    world.refused(world.hold(2, &network, Some("10.0.0.128"), ""), Reason::AddressTaken, &["n1 keeps it"]);
    assert_eq!(world.surplus(&network), 1);
    world.ok(Command::RemoveEndpoint { endpoint: spare.id, epoch: spare.epoch });
    assert_eq!(addresses(&world.spares(1, &network)), ["10.0.0.131"]);
    assert_eq!(world.held(2, &network, Some("10.0.0.128"), "").previous, []);
}

#[test]
fn a_container_that_started_without_a_majority_keeps_a_recalled_spare() {
    let (mut world, network) = World::with_network();
    world.runs(&network, "c1");
    let spare = world.spares(1, &network).remove(0);
    world.ok(Command::RecallSpare { network: network.id, address: spare.addresses[0] });
    assert_eq!(world.rebound(&spare, "late").state, EndpointState::Pending);
    assert_eq!(world.surplus(&network), 0);
}

/// Otherwise the node would propose a spare after every check of its engine, and the cluster would refuse each one.
#[test]
fn a_node_lacks_no_spare_when_the_upper_addresses_are_taken() {
    let (mut world, network) = World::with_network();
    world.runs(&network, "c1");
    let spare = world.spares(1, &network).remove(0);
    world.ok(Command::RecallSpare { network: network.id, address: spare.addresses[0] });
    for host in 131..=254 {
        assert!(world.state.lacks_spare(&network, world.node(1).id), "{host}");
        world.held(2, &network, Some(&format!("10.0.0.{host}")), "");
    }
    assert!(!world.state.lacks_spare(&network, world.node(1).id));
}

/// `lease inspect` showed a container as the holder from a time before the container's start.
#[test]
fn a_container_holds_a_spare_from_its_start_on() {
    let (mut world, network) = World::with_network();
    world.runs(&network, "c1");
    let spare = world.spares(1, &network).remove(0);
    world.now += Lease::COOLING;
    assert!(world.rebound(&spare, "c2").created >= spare.created + Lease::COOLING);
}

#[test]
fn a_spare_is_no_container_and_stays_out_of_the_audit_log() {
    let (mut world, web) = World::with_network();
    let container = world.runs(&web, "c1");
    let Endpoint { network, node, .. } = container;

    world.audited(Command::CreateSpare { network, node }, 12, None);
    let spare = world.state.spares(network, node).next().unwrap().clone();
    let name = format!("(spare {})", spare.id);
    assert_eq!((&spare.name, spare.engine_id.as_ref()), (&name, Some(&name)));
    assert_eq!(Vec::from_iter(world.state.containers_of_network(network)), [&container]);
    assert_eq!(Vec::from_iter(world.state.containers_of_node(node)), [&container]);

    world.now += Lease::COOLING;
    world.audited(Command::RecallSpare { network, address: spare.addresses[0] }, 12, None);
    world.audited(Command::RemoveEndpoint { endpoint: spare.id, epoch: spare.epoch }, 1, None);
    assert_eq!(world.lease(&web, "10.0.0.128").unwrap().since, world.now);
}

#[test]
fn the_nodes_with_containers_on_a_network_share_its_spares() {
    let (mut world, web) = World::with_network();
    let network = world.network(with_subnets("small", &["10.9.0.0/26"]));
    world.runs(&web, "elsewhere");
    assert_eq!(world.spares(1, &network), []);

    world.runs(&network, "c1");
    assert_eq!(world.spares(1, &network).len(), 3);

    let remote = world.endpoint(world.engine_endpoint(2, &network, "10.9.0.9", "remote"));
    world.placed(&remote, "c2");
    assert_eq!(world.surplus(&network), 2);
}

#[test]
fn addresses_of_both_families_count_against_spares_until_they_have_cooled() {
    let (mut world, _) = World::with_network();
    let network = world.network(CreateNetwork { ipv6: true, ..with_subnets("small", &["10.9.0.0/27"]) });
    world.runs(&network, "c1");
    world.spares(1, &network);

    // With the gateway and c1, 16 addresses of each family are taken. The network has room for 30 endpoints.
    let others = Vec::from_iter((0..14).map(|n| world.endpoint(world.container(&network, 2, &format!("d{n}")))));
    world.remove(&others[0]);
    assert_eq!(world.surplus(&network), 1);

    world.state.pass(world.state.applied_index, world.now + Lease::COOLING);
    assert_eq!(world.surplus(&network), 0);
}

#[test]
fn a_full_network_names_its_spares() {
    let (mut world, _) = World::with_network();
    let network = world.network(with_subnets("small", &["10.9.0.0/27"]));
    world.runs(&network, "c1");
    world.spares(1, &network);
    (0..27).for_each(|_| drop(world.held(2, &network, None, "")));

    let counts = "for container c2: 1 active, 27 pending, 0 cooling, 1 reserved, 1 spare on nodes";
    world.refused(world.hold(2, &network, None, "c2"), Reason::NetworkFull, &[counts]);
}
