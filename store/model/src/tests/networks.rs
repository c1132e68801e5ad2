use crate::command::{AS_WRITTEN, Command, CreateEndpoint, CreateNetwork, ReportNode, WantedSubnet};
use crate::entry::{Entry, RequestId};
use crate::id::{NetworkId, NodeId, Vni};
use crate::log_index::LogIndex;
use crate::object::{HostRoute, Labels, LeaseState, NodeState};
use crate::rejection::Reason;
use crate::time::Timestamp;

use super::{World, ip, named, on, report, settings, with_subnets};

fn create(wanted: CreateNetwork) -> Command {
    Command::CreateNetwork(wanted)
}

#[test]
fn the_first_network_gets_the_first_subnet_and_vni() {
    let (mut world, web) = World::with_network();
    assert_eq!(web.subnets[0].cidr, "10.0.0.0/24".parse().unwrap());
    assert_eq!(web.subnets[0].gateway, ip("10.0.0.1"));
    assert_eq!((web.vni.get(), web.mtu, web.created), (65_536, 1450, world.now));
    let gateway = &world.state.leases[&(web.id, ip("10.0.0.1"))];
    assert_eq!((gateway.state, gateway.name.as_str()), (LeaseState::Reserved, "gateway"));
    let second = world.network(CreateNetwork { ipv6: true, ..named("db") });
    assert_eq!(second.subnets[0].cidr, "10.0.1.0/24".parse().unwrap());
    assert_eq!(second.subnets[1].cidr, "fd12:3456:789a::/64".parse().unwrap());
    assert_eq!(second.subnets[1].gateway, ip("fd12:3456:789a::1"));
    assert_eq!(second.vni.get(), 65_537);
    world.ok(Command::RemoveNetwork { network: web.id });
    assert_eq!(world.network(named("again")).subnets[0].cidr, "10.0.0.0/24".parse().unwrap());
}

#[test]
fn a_name_must_be_one_while_a_node_is_of_an_earlier_version() {
    let mut world = World::founded().at_level(AS_WRITTEN - 1);
    let long = "x".repeat(300);
    for (name, text) in [
        ("", "it is empty"),
        (long.as_str(), "300 bytes"),
        ("a b", "' ' is not allowed"),
        ("a\u{7}", "'\\u{7}' is not allowed"),
        ("-a", "begin with a letter or digit"),
        ("grün", "'ü'"),
    ] {
        world.refused(create(named(name)), Reason::InvalidName, &["network", text, "1 to 63"]);
    }
    world.network(named(&"x".repeat(63)));
    world.network(named("web"));
    world.refused(create(named("web")), Reason::NetworkNameTaken, &["web"]);
}

#[test]
fn a_subnet_must_have_room_and_be_a_networks() {
    let mut world = World::founded();
    for (cidr, texts) in [
        ("10.0.0.5/24", ["has host bits set", "use 10.0.0.0/24"]),
        ("10.0.0.4/31", ["/31 has no room", "use 10.0.0.4/30"]),
        ("10.0.0.5/32", ["/32 has no room", "use 10.0.0.4/30"]),
        ("fd00::4/127", ["/127 has no room", "use fd00::4/126"]),
        ("fd00::4/128", ["/128 has no room", "use fd00::4/126"]),
        ("10.0.0.0/7", ["/7 is too large", "/8 to /30"]),
        ("fd00::/31", ["/31 is too large", "/32 to /126"]),
        ("224.1.0.0/16", ["224.0.0.0/4 is multicast", "private range"]),
        ("127.0.5.0/24", ["127.0.0.0/8 is loopback", "private range"]),
        ("169.254.0.0/24", ["169.254.0.0/16 is link-local", "private range"]),
        ("0.1.0.0/16", ["0.0.0.0/8 is", "private range"]),
        ("255.255.255.0/24", ["240.0.0.0/4 is reserved", "private range"]),
        ("fe80::/64", ["fe80::/10 is link-local", "private range"]),
        ("ff02::/64", ["ff00::/8 is multicast", "private range"]),
    ] {
        let wanted = CreateNetwork { ipv6: true, ..with_subnets("web", &[cidr]) };
        world.refused(create(wanted), Reason::InvalidSubnet, &[cidr, texts[0], texts[1]]);
    }
    let two = with_subnets("web", &["10.1.0.0/24", "10.2.0.0/24"]);
    world.refused(create(two), Reason::InvalidSubnet, &["two IPv4", "10.1.0.0/24", "10.2.0.0/24"]);
    let mixed = with_subnets("web", &["10.1.0.0/24", "fd00:1::/64"]);
    world.refused(create(mixed.clone()), Reason::InvalidSubnet, &["fd00:1::/64", "--ipv6"]);
    let network = world.network(CreateNetwork { ipv6: true, ..mixed });
    assert_eq!(network.subnets.len(), 2);
    world.network(with_subnets("small", &["10.9.0.0/30"]));
}

#[test]
fn gateway_range_and_reservations_must_be_in_the_subnet() {
    let mut world = World::founded();
    let subnet = |gateway: Option<&str>, range: Option<&str>| WantedSubnet {
        gateway: gateway.map(ip),
        ip_range: range.map(|range| range.parse().unwrap()),
        ..on("10.1.0.0/24")
    };
    let with = |subnet| create(CreateNetwork { subnets: vec![subnet], ..named("web") });
    for gateway in ["10.2.0.1", "10.1.0.0", "10.1.0.255", "fd00::1"] {
        let texts = [gateway, "10.1.0.0/24", "such as 10.1.0.1"];
        world.refused(with(subnet(Some(gateway), None)), Reason::InvalidGateway, &texts);
    }
    for (range, text) in [
        ("10.2.0.0/25", "not part"),
        ("10.1.0.9/25", "use 10.1.0.0/25"),
        ("10.0.0.0/8", "not part"),
        ("10.1.0.0/32", "no host address"),
        ("fd00::/64", "not part"),
    ] {
        world.refused(with(subnet(None, Some(range))), Reason::InvalidRange, &[range, "10.1.0.0/24", text]);
    }
    let keep = |pairs: &[(&str, &str)]| {
        let reservations = pairs.iter().map(|(name, address)| ((*name).to_owned(), ip(address))).collect();
        create(CreateNetwork { reservations, ..with_subnets("web", &["10.1.0.0/24"]) })
    };
    type Case = (&'static [(&'static str, &'static str)], Reason, &'static str);
    let cases: [Case; 7] = [
        (&[("a", "10.2.0.9")], Reason::InvalidAddress, "10.2.0.9"),
        (&[("a", "10.1.0.0")], Reason::InvalidAddress, "10.1.0.0"),
        (&[("a", "10.1.0.255")], Reason::InvalidAddress, "10.1.0.255"),
        (&[("a", "10.1.0.1")], Reason::AddressReserved, "gateway"),
        (&[("a", "10.1.0.9"), ("b", "10.1.0.9")], Reason::AddressReserved, "kept for b"),
        (&[("a", "10.1.0.9"), ("a", "10.1.0.8")], Reason::AddressReserved, "kept for a"),
        (&[("a\nb", "10.1.0.9")], Reason::InvalidName, "a\\nb"),
    ];
    for (pairs, reason, text) in cases {
        world.refused(keep(pairs), reason, &[text]);
    }
    let network = world
        .network(CreateNetwork { subnets: vec![subnet(Some("10.1.0.254"), Some("10.1.0.128/25"))], ..named("web") });
    assert_eq!(network.subnets[0].gateway, ip("10.1.0.254"));
}

#[test]
fn overlaps_name_both_sides() {
    let (mut world, _web) = World::with_network();
    let overlaps = with_subnets("db", &["10.0.0.128/25"]);
    let texts = ["10.0.0.128/25", "db", "10.0.0.0/24", "web"];
    world.refused(create(overlaps.clone()), Reason::SubnetOverlap, &texts);
    let forced = CreateNetwork { force: true, ..overlaps };
    world.refused(create(forced), Reason::SubnetOverlap, &["web"]);

    let on_route = with_subnets("db", &["172.17.5.0/24"]);
    let texts = ["172.17.5.0/24", "db", "172.17.0.0/16", "docker0", "n1", "--force"];
    world.refused(create(on_route.clone()), Reason::RouteOverlap, &texts);
    let on_bridge = with_subnets("db", &["172.18.5.0/24"]);
    world.refused(create(on_bridge), Reason::RouteOverlap, &["172.18.0.0/16", "gateway bridge", "n1"]);
    world.network(CreateNetwork { force: true, ..on_route });

    let on_vtep = CreateNetwork { force: true, ..with_subnets("vtep", &["192.168.140.0/24"]) };
    let texts = ["192.168.140.0/24", "vtep", "192.168.140.1", "n1"];
    world.refused(create(on_vtep), Reason::InvalidSubnet, &texts);
}

#[test]
fn routes_of_nodes_that_are_down_do_not_count() {
    let (mut world, _web) = World::with_network();
    for n in 1..=3 {
        let node = world.node(n).id;
        world.ok(Command::SetNodeState { node, state: NodeState::Down });
    }
    world.network(with_subnets("db", &["172.17.5.0/24"]));
}

#[test]
fn chosen_subnets_avoid_routes() {
    let (mut world, _web) = World::with_network();
    let node = world.node(2).id;
    let mut reported = report(node);
    let route = |cidr: &str| HostRoute { destination: cidr.parse().unwrap(), device: "tun0".to_owned() };
    reported.routes = vec![route("10.0.1.7/32"), route("10.0.2.0/23"), route("10.0.5.0/30")];
    world.ok(Command::ReportNode(reported.clone()));
    assert_eq!(world.network(named("db")).subnets[0].cidr, "10.0.4.0/24".parse().unwrap());
    assert_eq!(world.network(named("dc")).subnets[0].cidr, "10.0.6.0/24".parse().unwrap());
    reported.routes = vec![route("10.0.0.0/8")];
    world.ok(Command::ReportNode(reported));
    let texts = ["dd", "10.0.0.0/8 in /24s", "10.0.0.0/8 by tun0 of node n2", "--subnet"];
    world.refused(create(named("dd")), Reason::PoolExhausted, &texts);
    let forced = world.network(CreateNetwork { force: true, ..named("dd") });
    assert_eq!(forced.subnets[0].cidr, "10.0.1.0/24".parse().unwrap());
}

#[test]
fn pools_are_used_in_order_until_they_are_exhausted() {
    let mut world = World::new();
    let mut cluster = settings();
    let pool = |cidr: &str, prefix| crate::object::Pool { cidr: cidr.parse().unwrap(), prefix };
    cluster.pools = vec![pool("10.9.0.0/30", 30), pool("10.8.0.0/29", 30)];
    world.ok(Command::FoundCluster { cluster: cluster.into(), node: super::admission(1), sealed_key: Vec::new() });
    let cidrs = ["a", "b", "c"].map(|name| world.network(named(name)).subnets[0].cidr.to_string());
    assert_eq!(cidrs, ["10.9.0.0/30", "10.8.0.0/30", "10.8.0.4/30"]);
    let rejection = world.refused(create(named("d")), Reason::PoolExhausted, &["10.9.0.0/30", "10.8.0.0/29"]);
    assert!(!rejection.message.contains("routes in the way"));
}

#[test]
fn mtu_fits_the_narrowest_ready_node() {
    let (mut world, _web) = World::with_network();
    let node = world.node(2).id;
    world.ok(Command::ReportNode(ReportNode { underlay_mtu: Some(1400), ..report(node) }));
    assert_eq!(world.network(named("db")).mtu, 1350);
    let given = |mtu, ipv6| create(CreateNetwork { mtu: Some(mtu), ipv6, ..named("given") });
    world.refused(given(1351, false), Reason::InvalidMtu, &["1351", "n2", "1400", "1350"]);
    world.refused(given(575, false), Reason::InvalidMtu, &["575", "576 to 1350"]);
    world.refused(given(1279, true), Reason::InvalidMtu, &["1279", "1280 to 1350"]);
    world.ok(Command::ReportNode(ReportNode { underlay_mtu: Some(600), ..report(node) }));
    world.refused(create(named("none")), Reason::InvalidMtu, &["550", "n2", "600", "raise"]);
    world.ok(Command::SetNodeState { node, state: NodeState::Down });
    assert_eq!(world.network(named("none")).mtu, 1450);

    let mut alone = World::founded();
    let given = |mtu| create(CreateNetwork { mtu: Some(mtu), ..named("given") });
    alone.refused(given(65_486), Reason::InvalidMtu, &["65486", "576 to 65485"]);
    alone.ok(given(9000));
    assert_eq!(alone.network(named("usual")).mtu, 1450);
}

#[test]
fn a_vni_is_one_networks() {
    let (mut world, web) = World::with_network();
    let with = |name, vni| CreateNetwork { vni: Vni::new(vni), ..named(name) };
    world.refused(create(with("db", web.vni.get())), Reason::VniTaken, &["db", "65536", "web"]);
    assert_eq!(world.network(with("db", 65_537)).vni.get(), 65_537);
    assert_eq!(world.network(with("dc", 5)).vni.get(), 5);
    assert_eq!(world.network(named("dd")).vni.get(), 65_538);
}

#[test]
fn labels_are_few_and_short_while_a_node_is_of_an_earlier_version() {
    let mut world = World::founded().at_level(AS_WRITTEN - 1);
    let many = (0..65).map(|n| (n.to_string(), String::new())).collect();
    let one = |key: &str, value: &str| [(key.to_owned(), value.to_owned())].into();
    for (labels, text) in [
        (many, "65 labels"),
        (one("", "x"), "key of a label of network web"),
        (one("a=b", "x"), "\"a=b\""),
        (one("a", &"x".repeat(513)), "\"a\""),
        (one("a", "\n"), "\"a\""),
    ] {
        world.refused(create(CreateNetwork { labels, ..named("web") }), Reason::InvalidLabel, &[text]);
    }
}

#[test]
fn a_network_in_use_stays() {
    let (mut world, web) = World::with_network();
    let first = world.endpoint(world.container(&web, 1, "c1"));
    let second = world.endpoint(world.container(&web, 2, "c2"));
    let remove = Command::RemoveNetwork { network: web.id };
    let texts = ["web", "2 containers", "c1 on node n1 (10.0.0.2)", "c2 on node n2 (10.0.0.3)"];
    world.refused(remove.clone(), Reason::NetworkInUse, &texts);
    world.remove(&first);
    world.remove(&second);
    world.ok(remove.clone());
    assert_eq!(world.state.leases.len(), 0);
    world.refused(remove, Reason::NetworkNotFound, &[&web.id.to_string()]);
    world.refused(Command::RemoveNetwork { network: NetworkId(99) }, Reason::NetworkNotFound, &["99"]);
}

#[test]
fn names_and_labels_that_an_engine_takes_are_taken() {
    let (mut world, _) = World::with_network();
    let long = "n".repeat(255);
    for name in ["My Net", "tenant/app", ".hidden", "a:b", "网络", "-x", "a\u{202e}b", long.as_str()] {
        assert_eq!(world.network(named(name)).name, name);
    }
    for name in ["", " ", "a\nb", "\u{1b}[31m", "a\u{7f}", &"n".repeat(256)] {
        world.refused(Command::CreateNetwork(named(name)), Reason::InvalidName, &["network's name"]);
    }
    // 64 KiB in total, in one label or in many labels.
    let many: Labels = (0..1024).map(|n| (format!("k{n:05}"), "v".repeat(58))).collect();
    for (name, labels) in [
        ("many", many),
        ("one", Labels::from([(String::new(), "v".repeat(64 << 10))])),
        ("lines", Labels::from([("traefik.rule=x".to_owned(), "a\n\tb".to_owned())])),
    ] {
        let network = world.network(CreateNetwork { labels: labels.clone(), ..named(name) });
        assert_eq!(network.labels, labels);
        let command = Command::CreateNetwork(CreateNetwork { labels, ..named("x") });
        let entry = Entry {
            time: Timestamp(0),
            request: RequestId { node: NodeId(1), run: 1, seq: 1 },
            command,
            origin: None,
            settled: LogIndex::ZERO,
        };
        assert!(crate::codec::encode_entry(&entry).len() < crate::MAX_COMMAND_BYTES);
    }
    for labels in [
        Labels::from([("k".to_owned(), "v".repeat(64 << 10))]),
        Labels::from([("k".to_owned(), "\u{1b}[31m".to_owned())]),
        Labels::from([("k\n".to_owned(), String::new())]),
    ] {
        let command = Command::CreateNetwork(CreateNetwork { labels, ..named("labelled") });
        world.refused(command, Reason::InvalidLabel, &["network labelled"]);
    }
    // Names of reservations, aliases and containers.
    let reservations = vec![("my router".to_owned(), ip("10.9.0.9"))];
    let network = world.network(CreateNetwork { reservations, ..with_subnets("kept", &["10.9.0.0/24"]) });
    let aliases = vec!["my db".to_owned(), "größe".to_owned()];
    let c1 = CreateEndpoint { aliases: aliases.clone(), ..world.container(&network, 1, "my router") };
    let c1 = world.endpoint(c1);
    assert_eq!((c1.aliases, c1.addresses), (aliases, vec![ip("10.9.0.9")]));
    assert!(world.state.endpoints_called(network.id, "my db").next().is_some());

    // A node of an earlier version would reject these names.
    let mut world = world.at_level(AS_WRITTEN - 1);
    world.refused(Command::CreateNetwork(named("My Net 2")), Reason::InvalidName, &["My Net 2"]);
}

#[test]
fn a_network_can_have_only_ipv6() {
    let mut world = World::founded();
    let wanted = |subnets, ipv6| CreateNetwork { no_ipv4: true, ipv6, ..with_subnets("six", subnets) };
    for wrong in [wanted(&[], false), wanted(&["10.9.0.0/24"], true)].map(Command::CreateNetwork) {
        assert_eq!(wrong.feature_level(), 11);
        world.refused(wrong, Reason::InvalidSubnet, &["six", "no IPv4"]);
    }
    let six = world.network(wanted(&["fd06::/64"], true));
    let endpoint = world.endpoint(world.container(&six, 1, "c1"));
    assert_eq!((endpoint.addresses, endpoint.mac.to_string()), (vec![ip("fd06::2")], "02:42:00:00:00:02".into()));
}
