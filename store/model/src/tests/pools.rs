//! Changes of the pools, and sizes of subnets.

use super::*;
use crate::command::{ConfigurePools, SITES};
use crate::object::Pool;

#[test]
fn pools_are_added_replaced_and_removed() {
    let mut world = World::founded();
    let change = |add: &[Pool], remove: &[Pool]| {
        let remove = remove.iter().map(|pool| pool.cidr).collect();
        Command::ConfigurePools(ConfigurePools { add: add.to_vec(), remove })
    };
    let added = Pool { cidr: "172.20.0.0/16".parse().unwrap(), prefix: 24 };
    let finer = Pool { prefix: 26, ..added };
    world.refused(change(&[], &[added]), Reason::InvalidCluster, &["no pool 172.20.0.0/16", "one of 10.0.0.0/8"]);

    for (command, pools) in [
        (change(&[added], &[]), vec![Pool::DEFAULT, added]),
        (change(&[finer], &[]), vec![Pool::DEFAULT, finer]),
        (change(&[], &[Pool::DEFAULT]), vec![finer]),
    ] {
        world.ok(command);
        assert_eq!(world.state.cluster.as_ref().unwrap().pools, pools);
    }

    world.refused(change(&[], &[finer]), Reason::InvalidCluster, &["0 pools"]);
}

#[test]
fn a_request_for_a_size_gets_the_lowest_free_subnet_of_that_size() {
    let (mut world, _) = World::with_network();
    assert_eq!(world.network(with_subnets("db", &["0.0.0.0/26"])).subnets[0].cidr, on("10.0.1.0/26").cidr);

    let creation = Command::CreateNetwork(with_subnets("old", &["0.0.0.0/26"]));
    world.at_level(SITES - 1).refused(creation, Reason::InvalidSubnet, &["0.0.0.0/8"]);
}

#[test]
fn the_size_of_a_subnet_counts_the_host_addresses_of_its_range() {
    for (cidr, range, size) in
        [("10.0.0.0/8", None, 16_777_214), ("10.0.0.0/30", None, 2), ("10.0.0.0/24", Some("10.0.0.16/28"), 16)]
    {
        let subnets = vec![WantedSubnet { ip_range: range.map(|range| on(range).cidr), ..on(cidr) }];
        let network = World::founded().network(CreateNetwork { subnets, ..named("web") });
        assert_eq!(network.subnets[0].size(), size, "{cidr}");
    }
}
