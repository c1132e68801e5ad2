//! Tests of the values that a plan passes between the engine and the cluster.

use super::*;

#[test]
fn a_plain_name_has_up_to_255_letters_digits_and_separators() {
    let (longest, long) = ("a".repeat(255), "a".repeat(256));
    for (name, plain) in
        [("a.b_c-1", true), (&longest, true), (&long, false), ("", false), ("-a", false), ("a b", false)]
    {
        assert_eq!(is_name(name), plain, "{name}");
    }
}

#[test]
fn an_older_cluster_gets_plain_aliases_and_no_options() {
    for (level, aliases, options) in [(AS_WRITTEN - 1, &["db"][..], false), (AS_WRITTEN, &["db", "my db"], true)] {
        let mut world = World::new();
        world.made(world.me, "w").unwrap();
        world.state.cluster.as_mut().unwrap().feature_level = level;
        assert_eq!(Vec::from_iter(usable_aliases(&world.state, &["db".into(), "my db".into()])), aliases);
        let steps = world.planned(vec![own("w", "web")], vec![]).steps;
        assert!(matches!(&steps[..], [EngineStep::Name { written, .. }] if written.is_some() == options), "{steps:?}");
    }
}

#[test]
fn a_creation_changes_the_networks_of_the_engine_and_a_report_does_not() {
    let mut world = World::new();
    let web = world.network("web");
    assert!(world.planned(vec![], vec![]).steps[0].changes_networks());
    assert!(!world.planned(vec![of_cluster("w", &web)], vec![]).steps[0].changes_networks());
}

#[test]
fn a_fixed_address_counts_on_its_own_network_only() {
    let mut both = container("c", &[("a", ""), ("b", "")]);
    both.attachments[0].fixed = true;
    let seen = SeenEngine { containers: vec![both], ..SeenEngine::default() };
    assert_eq!(["a", "b"].map(|id| containers_for_report(&seen, &own(id, id))[0].fixed), [true, false]);
}

#[test]
fn a_report_fills_three_quarters_of_a_command_at_most() {
    // With its framing, each container takes 256 bytes.
    let large = |n| SeenContainer { id: format!("{n:064}"), ..container(&format!("{n:0176}"), &[("w", "")]) };
    let seen = SeenEngine { containers: (0..800).map(large).collect(), ..SeenEngine::default() };
    assert_eq!(containers_for_report(&seen, &own("w", "web")).len() * 256, MAX_COMMAND_BYTES / 4 * 3);
}

#[test]
fn the_gateway_bridge_of_docker_avoids_claims_and_the_gateway_bridge_of_pontoon() {
    let mut world = World::new();
    let cidr = "172.18.0.0/24".parse().ok();
    world.ok(Command::ClaimSubnet(ClaimSubnet { node: world.other, family: Family::V4, cidr, ip_range: None }));
    let facts = HostFacts { gateway_subnets: vec!["172.19.0.0/16".parse().unwrap()], ..HostFacts::default() };
    assert_eq!(gateway_subnet(&world.state, &facts), "172.20.0.0/16".parse().ok());
}

#[test]
fn a_stopped_container_keeps_its_address_if_the_engine_has_recreated_the_network() {
    let mut world = World::new();
    let web = world.network("web");
    let endpoint = world.runs(world.me, &web, "c");
    world.stops(&endpoint);
    let mut stopped = container("c", &[("old", "")]);
    stopped.attachments[0].name = "web".into();
    for (network, forgotten) in [(of_cluster("new", &web), false), (foreign("old", "web"), true)] {
        let steps = world.planned(vec![network], vec![stopped.clone()]).steps;
        assert_eq!(steps.iter().any(|step| matches!(step, EngineStep::Forget { .. })), forgotten, "{steps:?}");
    }
}

#[test]
fn two_containers_of_docker_swap_their_names_without_a_conflict() {
    let mut world = World::new();
    let web = world.network("web");
    let containers = [("a", "b"), ("b", "a")].map(|(old, new)| {
        world.runs(world.me, &web, old);
        SeenContainer { name: new.to_owned(), ..container(old, &[("w", &format!("{old}-ep"))]) }
    });

    let plan = world.planned(vec![of_cluster("w", &web)], containers.into());
    let placements = ["b", "a"].map(|name| format!("report the placement of container {name} to the cluster"));
    assert_eq!(texts(&plan)[1..], placements);
}

#[test]
fn a_plan_without_steps_needs_no_allocation_for_each_container() {
    let [few, many] = [10, 60].map(|count| {
        let mut world = World::new();
        let web = world.network("web");
        let names = Vec::from_iter((0..count).map(|number| format!("c{number:02}")));
        world.reported(world.me, &web, "w", &Vec::from_iter(names.iter().map(String::as_str)));

        let mut seen = SeenEngine { networks: vec![of_cluster("w", &web)], ..SeenEngine::default() };
        for name in &names {
            world.runs(world.me, &web, name);
            seen.containers.push(container(name, &[("w", &format!("{name}-ep"))]));
        }

        let compare = || {
            assert_eq!(plan(&world.state, world.me, &seen), EnginePlan::default());
            assert!(super::super::unconnected(&world.state, world.me, &seen).is_empty());
        };
        allocation_counter::measure(compare).count_total
    });
    assert!(many - few < 50 / 2, "{few} allocations beside 10 containers, and {many} beside 60");
}
