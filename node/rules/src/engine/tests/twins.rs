//! Tests of networks that several engines create at the same time.

use super::*;

const COPY: &str = "0123456789abcdef";

#[test]
fn a_placeholder_stays_while_its_copy_has_containers() {
    let mut world = World::new();
    let (original, placeholder) = (world.network("app"), world.made(world.me, COPY).unwrap());
    assert_eq!(stands_for(&world.state, &placeholder), None);
    world.ok(gone(placeholder.id, world.me));
    world.reported(world.me, &original, COPY, &["web"]);
    assert_eq!(stands_for(&world.state, &placeholder), Some(&original));
    assert_eq!(placeholder_of(&world.state, world.me, COPY), Some(&placeholder));
    assert_eq!(placeholder_of(&world.state, world.me, "another"), None);
    assert_eq!(placeholder_of(&world.state, world.other, COPY), None);
    assert_eq!(Vec::from_iter(named_networks(&world.state)), [&original]);

    let orphans = |world: &World, containers| world.planned(vec![own(COPY, "app")], containers).orphans;
    assert_eq!(orphans(&world, vec![container("web", &[(COPY, "")])]), [].into());
    assert_eq!(orphans(&world, Vec::new()), [Orphan::Lost(original.id)].into());
    world.ok(gone(original.id, world.me));
    assert_eq!(orphans(&world, Vec::new()), [Orphan::Network(placeholder.id)].into());
}

#[test]
fn only_a_network_with_equal_settings_is_a_copy() {
    let mut world = World::new();
    let (original, new) = (world.network("app"), world.made(world.me, COPY).unwrap());
    let label = |key: &str| Labels::from([(key.to_owned(), "true".to_owned())]);
    assert!(is_twin(&new, &label("com.docker.compose.version"), &original));
    assert!(!is_twin(&new, &label("pontoon.allow-routers"), &original));
    let subnets = vec![WantedSubnet { cidr: original.subnets[0].cidr, gateway: None, ip_range: None }];
    let (mtu, vni) = (Some(original.mtu), Some(original.vni));
    let wanted = CreateNetwork { subnets, encrypted: Some(false), mtu, vni, ..CreateNetwork::default() };
    assert!(is_copy(&wanted, &original) && !is_copy(&wanted, &Network { vni: new.vni, ..original.clone() }));
    for other in [
        Network { internal: true, ..original.clone() },
        Network { encrypted: true, ..original.clone() },
        Network { mtu: 1300, ..original.clone() },
        Network { subnets: Vec::new(), ..original.clone() },
    ] {
        assert!(!is_twin(&new, &Labels::new(), &other) && !is_copy(&wanted, &other), "{other:?}");
    }

    let sharing = Network { discover: vec!["caddy".to_owned()], ..original.clone() };
    assert!(!is_twin(&new, &Labels::new(), &sharing) && is_copy(&wanted, &sharing));
    assert!(!is_copy(&CreateNetwork { discover: sharing.discover, ..wanted }, &original));
}

#[test]
fn a_new_network_of_compose_arrives_with_its_first_container() {
    let mut world = World::new();
    let plain = world.network("app");
    let labels = [("com.docker.compose.project".to_owned(), "shop".to_owned())].into();
    let of_compose = Network { labels, engine: Some(world.other), ..plain.clone() };
    let after = |world: &World, node, network: &Network, seconds| {
        withheld(&world.state, node, network, network.created + Duration::from_secs(seconds)).map(|left| left.as_secs())
    };
    assert_eq!([1, 5].map(|seconds| after(&world, world.me, &of_compose, seconds)), [Some(4), None]);
    assert_eq!((after(&world, world.me, &plain, 1), after(&world, world.other, &of_compose, 1)), (None, None));
    world.runs(world.other, &plain, "web");
    assert_eq!(after(&world, world.me, &of_compose, 1), None);
}
