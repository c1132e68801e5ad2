//! Tests of networks that a user removes from one engine, and creates again.

use pontoon_model::command::WantedMtu;
use pontoon_model::discovery::parse_prefixes;
use pontoon_model::encryption::Encryption;
use pontoon_model::level::DISCOVERY;
use pontoon_model::object::WrittenSubnet;

use super::*;

fn label(key: &str, value: &str) -> Labels {
    [(key.to_owned(), value.to_owned())].into()
}

fn amend(world: &World, existing: &Network, request: &CreateNetwork, labels: &Labels) -> Result<Amendment, Rejection> {
    Creation { request, labels, written: &EngineSpec::default() }.amend(&world.state, existing)
}

#[test]
fn a_creation_with_another_fixed_setting_is_refused() {
    let mut world = World::new();
    let existing = world.network("app");
    let other = world.network("other");
    let subnets = vec![WantedSubnet { cidr: other.subnets[0].cidr, gateway: None, ip_range: None }];
    let plain = CreateNetwork::default;

    assert_eq!(amend(&world, &existing, &plain(), &Labels::new()), Ok(Amendment::default()));
    for (request, setting) in [
        (CreateNetwork { internal: true, ..plain() }, "internal"),
        (CreateNetwork { multicast: true, ..plain() }, "multicast"),
        (CreateNetwork { ipv6: true, no_ipv4: true, ..plain() }, "IPv4, IPv6"),
        (CreateNetwork { vni: Some(other.vni), ..plain() }, "vni"),
        (CreateNetwork { subnets, ..plain() }, "subnet"),
    ] {
        let refusal = amend(&world, &existing, &request, &Labels::new()).unwrap_err();
        assert!(refusal.message.ends_with(&format!("cannot change: {setting}")), "{refusal}");
    }
}

#[test]
fn a_creation_adds_protection_and_takes_none_away() {
    let mut world = World::new();
    let plain = world.network("app");
    let request = CreateNetwork::default();

    for (key, weak, strong) in [
        ("pontoon.policy", "off", "audit"),
        ("pontoon.policy", "audit", "enforce"),
        ("pontoon.egress", "off", "audit"),
        ("pontoon.egress", "audit", "enforce"),
        ("pontoon.allow-routers", "true", "false"),
    ] {
        let with = |value| Network { labels: label(key, value), ..plain.clone() };

        let stronger = amend(&world, &with(weak), &request, &label(key, strong)).unwrap();
        assert_eq!((stronger.change.unwrap().set_labels, stronger.warnings.len()), (label(key, strong), 0));

        let weaker = amend(&world, &with(strong), &request, &label(key, weak)).unwrap();
        assert_eq!(weaker.change, None);
        let cure = if key == "pontoon.egress" { format!("{weak} --egress") } else { weak.to_owned() };
        assert!(weaker.warnings[0].ends_with(&cure), "{:?}", weaker.warnings);
    }
}

#[test]
fn a_creation_begins_an_encryption_or_fails_and_ends_none() {
    let mut world = World::new();
    let plain = world.network("app");
    let request = |encrypted| CreateNetwork { encrypted: Some(encrypted), ..CreateNetwork::default() };

    let without_wireguard = amend(&world, &plain, &request(true), &Labels::new());
    assert_eq!(without_wireguard.unwrap_err().reason, Reason::NoTunnel);

    // No node of this state lacks WireGuard.
    world.state = State::empty();
    let begun = amend(&world, &plain, &request(true), &Labels::new()).unwrap();
    assert_eq!(begun.change.unwrap().encrypted, Some(true));

    let kept = amend(&world, &Network { encrypted: true, ..plain }, &request(false), &Labels::new()).unwrap();
    assert_eq!((kept.change, kept.warnings.len()), (None, 1));
}

fn prefixes(text: &str) -> Vec<String> {
    if text.is_empty() { Vec::new() } else { parse_prefixes(&[text.to_owned()]).unwrap() }
}

/// Returns the settings of a creation with this value of the option `discover`.
fn with_discover(option: Option<&str>) -> EngineSpec {
    EngineSpec { options: option.map(|text| label("Discover", text)).unwrap_or_default(), ..EngineSpec::default() }
}

#[test]
fn a_creation_changes_the_discovery_and_undoes_no_command_silently() {
    let mut world = World::new();
    let plain = world.network("app");
    world.state.cluster.as_mut().unwrap().feature_level = DISCOVERY;

    // The first creation's option, the present prefixes, the new creation's option, the change, the warning's end.
    for (first, present, option, change, cure) in [
        (None, "off", None, None, None),
        (None, "off", Some("off"), None, None),
        (None, "off", Some("a."), Some("a."), None),
        (Some("a.,b."), "a.,b.", Some("B., a."), None, None),
        (Some("a."), "a.", Some("b."), Some("b."), None),
        (Some("a."), "b.", Some("a."), Some("a."), None),
        (Some("a."), "a.", Some("off"), Some("off"), None),
        (None, "a.", Some("off"), Some("off"), None),
        (Some("a."), "off", None, None, None),
        (Some("A."), "a.", None, Some("off"), Some("a.")),
        (None, "a.", None, None, Some("off")),
        (Some("a."), "b.", None, None, Some("off")),
    ] {
        let existing = Network { written: Some(with_discover(first)), discover: prefixes(present), ..plain.clone() };
        let request = CreateNetwork { discover: prefixes(option.unwrap_or_default()), ..CreateNetwork::default() };
        let creation = Creation { request: &request, labels: &Labels::new(), written: &with_discover(option) };

        let amendment = creation.amend(&world.state, &existing).unwrap();
        let changed = amendment.change.map(|command| command.discover.unwrap().prefixes);
        let cures = Vec::from_iter(amendment.warnings.iter().filter_map(|text| text.rsplit([' ', '=']).next()));

        assert_eq!(changed, change.map(prefixes), "{first:?} {present} {option:?}");
        assert_eq!(cures, cure.as_slice(), "{first:?} {present} {option:?}");
    }
}

#[test]
fn a_creation_with_discovery_is_refused_while_a_node_is_too_old() {
    let mut world = World::new();
    let existing = world.network("app");
    world.state.cluster.as_mut().unwrap().feature_level = DISCOVERY - 1;
    let request = CreateNetwork { discover: prefixes("a."), ..CreateNetwork::default() };

    let refusal = amend(&world, &existing, &request, &Labels::new()).unwrap_err();
    assert_eq!(refusal.reason, Reason::FeatureLevelTooLow);
}

#[test]
fn only_a_network_of_compose_leaves_its_name_free() {
    let mut network = World::new().network("app");
    assert_eq!(absence(&network).as_secs(), 0);

    network.labels.extend(label("com.docker.compose.project", "shop"));
    assert_eq!(absence(&network).as_secs(), 13);
}

#[test]
fn a_prune_keeps_the_network_of_another_host_for_a_day() {
    let mut world = World::new();
    let network = Network { engine: Some(world.other), ..world.network("app") };
    let survives = |node, hours: u64| {
        survives_prune(&world.state, node, &network, network.created + Duration::from_secs(hours * 3600))
    };

    assert!(survives(world.me, 24));
    assert!(!survives(world.me, 25));
    assert!(!survives(world.other, 0));
}

#[test]
fn a_creation_without_the_option_encrypted_warns_unless_the_cluster_encrypts_by_default() {
    let mut world = World::new();
    let existing = Network { encrypted: true, ..world.network("app") };

    for (encryption, count) in [(Encryption::Off, 1), (Encryption::Wanted, 0)] {
        world.state.cluster.as_mut().unwrap().encryption = encryption;
        let kept = amend(&world, &existing, &CreateNetwork::default(), &Labels::new()).unwrap();
        assert_eq!((kept.change, kept.warnings.len()), (None, count), "{encryption:?}");
    }
}

#[test]
fn a_creation_changes_only_an_mtu_that_differs() {
    let mut world = World::new();
    let existing = world.network("app");
    let request = |mtu| CreateNetwork { mtu: Some(mtu), ..CreateNetwork::default() };
    let change = |mtu| amend(&world, &existing, &request(mtu), &Labels::new()).unwrap().change;

    assert_eq!(change(existing.mtu), None);
    assert_eq!(change(1300).unwrap().mtu, Some(WantedMtu::Fixed(1300)));
}

fn layout(range: &str, aux_addresses: Labels) -> EngineSpec {
    let subnet = "10.77.0.0/24".to_owned();
    let subnets = vec![WrittenSubnet { subnet, ip_range: range.to_owned(), gateway: String::new(), aux_addresses }];
    EngineSpec { subnets, ..EngineSpec::default() }
}

/// Creates a network without an engine, with the range 10.77.0.128/25, and with 10.77.0.7 for `db`.
fn network_with_layout(world: &mut World) -> Network {
    let subnet =
        WantedSubnet { cidr: "10.77.0.0/24".parse().unwrap(), gateway: None, ip_range: "10.77.0.128/25".parse().ok() };
    let reservations = [("db".to_owned(), "10.77.0.7".parse().unwrap())].into();

    let wanted =
        CreateNetwork { name: "app".to_owned(), subnets: vec![subnet], reservations, ..CreateNetwork::default() };
    network(world.ok(Command::CreateNetwork(wanted)))
}

#[test]
fn a_creation_gets_a_warning_for_a_layout_that_an_administrators_network_lacks() {
    let mut world = World::new();
    let existing = network_with_layout(&mut world);
    let warnings = |written: EngineSpec| {
        let creation = Creation { request: &CreateNetwork::default(), labels: &Labels::new(), written: &written };
        creation.amend(&world.state, &existing).unwrap().warnings.concat()
    };

    assert_eq!(warnings(layout("10.77.0.128/25", label("db", "10.77.0.7"))), "");
    for written in [layout("10.77.0.0/25", Labels::new()), layout("", label("db", "10.77.0.8"))] {
        assert!(warnings(written).starts_with("network app ignores an ip-range or an aux-address"));
    }
}

#[test]
fn a_creation_may_omit_a_range_and_a_reserved_address_but_cannot_change_them() {
    let first = layout("10.77.0.128/25", label("db", "10.77.0.7"));
    let mut world = World::new();
    let existing = Network { written: Some(first.clone()), ..network_with_layout(&mut world) };
    let create = |written: &EngineSpec| {
        Creation { request: &CreateNetwork::default(), labels: &Labels::new(), written }.amend(&world.state, &existing)
    };

    for written in [first, layout("", Labels::new())] {
        assert_eq!(create(&written), Ok(Amendment::default()));
    }
    for written in [layout("10.77.0.0/25", Labels::new()), layout("", label("db", "10.77.0.8"))] {
        let refusal = create(&written).unwrap_err();
        assert!(refusal.message.ends_with("cannot change: ip-range or aux-address"), "{refusal}");
    }
}

#[test]
fn an_engine_has_containers_on_a_network_by_its_report_or_by_an_endpoint() {
    let mut world = World::new();
    let app = world.network("app");
    let has = |world: &World| [world.me, world.other].map(|node| has_containers_of(&world.state, node, app.id));

    world.reported(world.me, &app, "a", &[]);
    world.attached(&app, "attached");
    world.runs(world.other, &app, "remote");
    assert_eq!(has(&world), [false, true]);

    world.reported(world.me, &app, "a", &["unstarted"]);
    assert_eq!(has(&world), [true, true]);
}

#[test]
fn a_creation_changes_the_option_one_interface_only_if_it_names_a_value() {
    let mut world = World::new();
    let plain = world.network("app");
    let key = "pontoon.one-interface";
    let with_option = Network { labels: label(key, "true"), ..plain.clone() };

    for (existing, option, set, warnings) in [
        (&plain, Some(""), Some("true"), 0),
        (&with_option, Some("true"), None, 0),
        (&with_option, Some("false"), Some("false"), 0),
        (&with_option, None, None, 1),
    ] {
        let options = option.map(|text| label("one-interface", text)).unwrap_or_default();
        let written = &EngineSpec { options, ..EngineSpec::default() };
        let creation = Creation { request: &CreateNetwork::default(), labels: &Labels::new(), written };

        let amended = creation.amend(&world.state, existing).unwrap();
        assert_eq!(amended.change.map(|change| change.set_labels), set.map(|value| label(key, value)), "{option:?}");
        assert_eq!(amended.warnings.len(), warnings);
    }
}
