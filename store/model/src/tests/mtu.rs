//! Changes of a network, and path MTUs.

use super::*;
use crate::command::{ConfigureCluster, ConfigureNetwork, PATHS, ReportPaths, WantedMtu};
use crate::fixtures::unchanged;
use crate::object::NodeState;

fn set_mtu(network: &Network, mtu: WantedMtu) -> Command {
    Command::ConfigureNetwork(ConfigureNetwork { mtu: Some(mtu), ..unchanged(network.id) })
}

/// Returns the report of `n1` about the path to `n2`, and about the path to a removed node.
fn path(world: &World, mtu: u32) -> Command {
    let path_mtus = [(world.node(2).id, mtu), (NodeId(999), 600)].into();
    Command::ReportPaths(ReportPaths { node: world.node(1).id, path_mtus, reached: [].into() })
}

fn mtus(world: &World) -> Vec<u32> {
    world.state.networks.values().map(|network| network.mtu).collect()
}

#[test]
fn an_automatic_mtu_follows_the_paths() {
    let (mut world, _fixed) = World::with_network();
    let automatic = world.network(named("auto"));
    let with_ipv6 = world.network(CreateNetwork { ipv6: true, ..named("six") });
    world.ok(set_mtu(&automatic, WantedMtu::Auto));
    world.ok(set_mtu(&with_ipv6, WantedMtu::Auto));
    for (reported, expected) in [(1400, [1450, 1350, 1350]), (1000, [1450, 950, 1280]), (1480, [1450, 1430, 1430])] {
        world.ok(path(&world, reported));
        assert_eq!(mtus(&world), expected, "{reported}");
    }
    assert_eq!(world.node(1).path_mtus.len(), 1);
    let narrow = |mtu| Command::ReportNode(ReportNode { underlay_mtu: Some(mtu), ..report(world.node(3).id) });
    let [first, second] = [1320, 1300].map(narrow);
    world.ok(first);
    let applied = world.apply(second);
    assert_eq!(mtus(&world), [1450, 1250, 1280]);
    assert!(!applied.changes.contains(&ObjectKey::Network(with_ipv6.id)));
    world.ok(set_mtu(&automatic, WantedMtu::Fixed(1200)));
    world.ok(path(&world, 1000));
    assert_eq!(mtus(&world), [1450, 1200, 1280]);
}

#[test]
fn an_automatic_mtu_waits_for_a_narrow_node_until_its_removal() {
    let (mut world, web) = World::with_network();
    let node = world.node(2).id;
    world.ok(set_mtu(&web, WantedMtu::Auto));
    world.ok(path(&world, 1300));

    world.ok(Command::SetNodeState { node, state: NodeState::Down });
    world.ok(path(&world, 1310));
    assert_eq!(mtus(&world), [1260]);

    world.ok(Command::RemoveNode { node, force: false });
    assert_eq!(mtus(&world), [1450]);
}

#[test]
fn a_new_network_fits_the_paths_between_ready_nodes() {
    let (mut world, _) = World::with_network();
    world.ok(path(&world, 1300));
    assert_eq!(world.network(named("a")).mtu, 1250);
    assert_eq!(world.network(CreateNetwork { ipv6: true, ..named("b") }).mtu, 1280);
    assert_eq!(world.network(CreateNetwork { mtu: Some(1450), ..named("c") }).mtu, 1450);
    for number in [1, 2] {
        let node = world.node(number).id;
        world.ok(Command::SetNodeState { node, state: NodeState::Down });
        let network = world.network(named(&format!("d{number}")));
        world.ok(set_mtu(&network, WantedMtu::Auto));
        assert_eq!(mtus(&world).last(), Some(&1450));
        world.ok(Command::SetNodeState { node, state: NodeState::Ready });
        assert_eq!(mtus(&world).last(), Some(&1250));
    }
}

#[test]
fn a_network_changes_completely_or_not_at_all() {
    let (mut world, web) = World::with_network();
    let change = |key: &str, remove: &str, text: &str| {
        let (set_labels, remove_labels) = ([(key.to_owned(), "v".to_owned())].into(), vec![remove.to_owned()]);
        let description = Some(text.to_owned());
        Command::ConfigureNetwork(ConfigureNetwork { set_labels, remove_labels, description, ..unchanged(web.id) })
    };
    world.ok(change("a", "z", "shop"));
    assert_eq!(world.state.networks[&web.id].description.as_deref(), Some("shop"));
    world.refused(change("b", "a", &"x".repeat(1025)), Reason::TooLarge, &["description", "1024"]);
    world.refused(set_mtu(&web, WantedMtu::Fixed(1451)), Reason::InvalidMtu, &["network web", "576 to 1450"]);
    world.refused(set_mtu(&web, WantedMtu::Fixed(575)), Reason::InvalidMtu, &["576 to 1450"]);
    world.ok(change("b", "a", ""));
    assert_eq!(world.state.networks[&web.id], Network { labels: [("b".into(), "v".into())].into(), ..web });
}

#[test]
fn older_daemons_never_get_these_commands() {
    let (mut world, web) = World::with_network();
    let off = Command::ConfigureCluster(ConfigureCluster { fast_path: Some(false), ..ConfigureCluster::default() });
    for command in [off, set_mtu(&web, WantedMtu::Auto), path(&world, 1400)] {
        assert_eq!(command.feature_level(), PATHS);
        world.ok(command);
    }
    world.ok(Command::ConfigureCluster(ConfigureCluster::default()));
    assert!(!world.state.cluster.unwrap().fast_path);
}

#[test]
fn a_report_that_keeps_an_automatic_mtu_does_not_write_the_network() {
    let (mut world, web) = World::with_network();
    world.ok(set_mtu(&web, WantedMtu::Auto));

    let applied = world.apply(path(&world, 1500));
    assert_eq!(applied.changes, [ObjectKey::Node(world.node(1).id), ObjectKey::Answer(NodeId(0), world.index)]);
}
