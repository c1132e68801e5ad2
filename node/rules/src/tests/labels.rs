//! Services and ports that labels declare.

use std::time::Duration;

use pontoon_model::command::Command;
use pontoon_model::fixtures::world::World;
use pontoon_model::object::Labels;
use pontoon_model::workload::Workload;

use super::*;
use crate::containers::labels::keys::{
    ALLOW_LABEL, KEYS, KeyKind, KeyPlace, MOVABLE_LABEL, PUBLISH_LABEL, PUBLISH_NETWORK_LABEL, SERVICE_LABEL,
};
use crate::containers::labels::values::ContainerLabels;
use crate::containers::labels::{addresses, allow, limits};
use crate::features::services::declarations;

fn labels(service: &str, ports: &str) -> Labels {
    [(SERVICE_LABEL.into(), service.into()), (PUBLISH_LABEL.into(), ports.into())].into()
}

pub(super) fn run(world: &mut World, network: &Network, name: &str, given: Labels) -> Endpoint {
    let endpoint = world.endpoint(world.container(network, 1, name));
    world.ok(Command::ReportWorkload(Workload::of(
        &endpoint,
        ContainerLabels::new(given, |_, _| false).effective,
        false,
    )));
    endpoint
}

/// Does what the leader does within some seconds. Returns the services with their ports, and the warnings.
fn lead(world: &mut World, seconds: u64) -> (Vec<String>, String) {
    let is_due = |(_, grace): &(Command, Duration)| grace.as_secs() <= seconds;
    while let Some((command, _)) = declarations(&world.state).commands.into_iter().find(is_due) {
        world.ok(command);
    }
    let services = world.state.services.values();
    let services = services.map(|of| of.published.iter().fold(of.name.clone(), |text, port| format!("{text} {port}")));
    (services.collect(), declarations(&world.state).warnings.into_iter().map(|warning| warning.text).collect())
}

#[test]
fn the_older_label_keeps_a_port_until_its_container_is_gone() {
    let (mut world, network) = World::with_network();
    let old = run(&mut world, &network, "old", labels("web", "443:8080"));
    let new = run(&mut world, &network, "new", labels(" Web", "443:9090,\n53/UDP"));
    let (services, warnings) = lead(&mut world, 600);
    assert_eq!(services, ["web 53:53/udp 443:8080/tcp"]);
    assert!(warnings.starts_with("container new") && warnings.contains("label of container old"), "{warnings}");
    world.remove(&old);
    assert_eq!(lead(&mut world, 0), (vec!["web 53:53/udp 443:9090/tcp".into()], String::new()));
    world.remove(&new);
    assert_eq!(lead(&mut world, 599).0, ["web"]);
    assert_eq!(lead(&mut world, 600).0, [""; 0]);
}

#[test]
fn a_range_opens_and_closes_with_one_write_for_each_protocol() {
    let (mut world, network) = World::with_network();
    let container = run(&mut world, &network, "c1", labels("web", "5000-5099, 5000-5099/udp"));
    world.ok(declarations(&world.state).commands.remove(0).0);

    assert_eq!(declarations(&world.state).commands.len(), 2);
    lead(&mut world, 0);
    assert_eq!(world.state.published().count(), 200);

    world.remove(&container);
    let commands = declarations(&world.state).commands;
    assert_eq!(commands.iter().filter(|(command, _)| matches!(command, Command::UnpublishPorts(_))).count(), 2);
}

#[test]
fn a_taken_range_gets_one_warning() {
    let (mut world, network) = World::with_network();
    run(&mut world, &network, "old", labels("web", "5000-5099"));
    lead(&mut world, 0);
    run(&mut world, &network, "new", labels("other", "5050-5150"));

    let warnings = lead(&mut world, 0).1;
    assert!(warnings.matches("has no effect").count() == 1 && warnings.ends_with("up to 5099/tcp"), "{warnings}");
}

#[test]
fn a_stopped_container_does_not_open_its_successor_at_a_public_address() {
    let (mut world, network) = World::with_network();
    let old = run(&mut world, &network, "old", labels("web", "192.0.2.1:80:80"));
    lead(&mut world, 0);
    run(&mut world, &network, "new", labels("web", "127.0.0.1:80:80"));
    world.state.endpoints.get_mut(&old.id).unwrap().state = EndpointState::Stopped;

    let commands = declarations(&world.state).commands;
    let [(Command::PublishPorts(change), Duration::ZERO)] = &commands[..] else { panic!("{commands:?}") };
    assert_eq!(change.ports[0].to_string(), "127.0.0.1:80:80/tcp");
}

#[test]
fn a_wish_for_one_address_is_named_until_the_wider_label_is_gone() {
    let (mut world, network) = World::with_network();
    let old = run(&mut world, &network, "old", labels("web", "80"));
    run(&mut world, &network, "new", labels("web", "127.0.0.1:80:80"));
    let warnings = lead(&mut world, 0).1;
    assert!(warnings.starts_with("container new") && warnings.contains("publishes 0.0.0.0:80:80/tcp"), "{warnings}");

    world.remove(&old);
    assert_eq!(lead(&mut world, 0), (vec!["web 127.0.0.1:80:80/tcp".into()], String::new()));
}

#[test]
fn a_port_stays_closed_if_its_label_names_a_wrong_network() {
    let (mut world, network) = World::with_network();
    let mut given = labels("web", "80");
    given.insert(PUBLISH_NETWORK_LABEL.into(), "typo".into());
    run(&mut world, &network, "c1", given);

    let (services, warnings) = lead(&mut world, 600);
    assert_eq!(services, ["web"]);
    assert!(warnings.contains("names none of its Pontoon networks"), "{warnings}");
}

#[test]
fn a_job_of_compose_declares_nothing_unless_it_has_the_alias_of_its_service() {
    let (mut world, network) = World::with_network();
    let mut given = labels("web", "80");
    given.insert(crate::containers::compose::ONE_OFF.into(), "True".into());
    given.insert(crate::containers::compose::SERVICE.into(), "front".into());

    run(&mut world, &network, "shop-front-run-87bd", given.clone());
    assert_eq!(lead(&mut world, 600), (Vec::new(), String::new()));

    let mut with_alias = world.container(&network, 1, "shop-front-run-11aa");
    with_alias.aliases.push("front".into());
    let endpoint = world.endpoint(with_alias);
    world.ok(Command::ReportWorkload(Workload::of(&endpoint, given, false)));
    assert_eq!(lead(&mut world, 0).0, ["web 80:80/tcp"]);
}

#[test]
fn a_malformed_label_is_named_and_the_rest_counts() {
    for (given, services, warning) in [
        (labels("web", "http, 80"), &["web 80:80/tcp"][..], "label pontoon.publish: \"http\" is no port"),
        (labels("a.b", "80"), &[], "label pontoon.service: \"a.b\" cannot be"),
        (labels("web", "1-600, 1-600/udp"), &["web"], "1200 ports are too many"),
        (labels("web", "7300"), &["web"], "pontoond needs the port"),
        (labels("", "80"), &[], "add the label pontoon.service"),
        ([("pontoon.servcie".into(), "web".into())].into(), &[], "the key is unknown"),
    ] {
        let (mut world, network) = World::with_network();
        run(&mut world, &network, "c1", given);
        let found = lead(&mut world, 0);
        assert!(found.0 == services && found.1.contains(warning), "{found:?}");
    }
}

#[test]
fn an_image_declares_nothing_and_can_still_be_selected() {
    let other: Labels = [("com.docker.compose.service".into(), "web".into())].into();
    let found = ContainerLabels::new(labels("web", "").into_iter().chain(other.clone()).collect(), |_, _| true);
    assert_eq!(found, ContainerLabels { effective: other, inherited: vec![SERVICE_LABEL.into()] });
}

#[test]
fn a_renamed_service_gets_its_port_at_once_and_the_old_name_returns_to_the_container() {
    let (mut world, network) = World::with_network();
    let is_service = |state: &State| {
        let (ended, facts) = (BTreeSet::new(), crate::containers::facts::ContainerFacts::default());
        crate::features::dns::Directory::of_network(state, &network, &ended)
            .with_services(&facts)
            .service("web")
            .is_some()
    };
    let old = run(&mut world, &network, "web", labels("web", "80"));
    lead(&mut world, 0);
    assert!(is_service(&world.state));
    world.remove(&old);
    assert!(is_service(&world.state));
    run(&mut world, &network, "web", labels("www", "80"));
    assert_eq!(lead(&mut world, 0).0, ["web", "www 80:80/tcp"]);
    assert!(!is_service(&world.state));
}

#[test]
fn a_label_outside_our_networks_is_named() {
    use crate::containers::seen::{SeenAttachment, SeenContainer, SeenEngine, SeenNetwork};
    let on = |name: &str| {
        let attachments = vec![SeenAttachment { name: name.into(), ..Default::default() }];
        SeenContainer { id: name.into(), name: format!("on-{name}"), attachments, ..Default::default() }
    };
    let seen = SeenEngine {
        networks: vec![SeenNetwork { name: "app".into(), ours: true, ..Default::default() }],
        containers: ["app", "bridge", "other"].map(on).into(),
        labelled: ["app".into(), "bridge".into()].into(),
        ..Default::default()
    };
    let notes: Vec<_> = crate::compat::without_network(&seen).collect();
    assert!(notes.len() == 1 && notes[0].contains("on-bridge"), "{notes:?}");
}

/// Returns the service with the ports that a value of `pontoon.publish` opens, and the warnings.
fn publish(ports: &str) -> (String, String) {
    let (mut world, network) = World::with_network();
    run(&mut world, &network, "c1", labels("web", ports));

    let (services, warnings) = lead(&mut world, 0);
    (services.concat(), warnings)
}

/// Returns the value of a label as the cluster stores it.
pub(super) fn stored(key: &str, value: &str) -> String {
    let mut labels = ContainerLabels::new([(key.into(), value.into())].into(), |_, _| false);
    labels.effective.remove(key).unwrap_or_default()
}

#[test]
fn a_malformed_entry_opens_no_port_and_cancels_no_other_entry() {
    let with_spaces = ["7006: 5432", "7006 :5432", "7019 udp", "7020 - 7030", "7037 -> 7038", "127.0.0.1 22", "not 22"];
    let torn = [
        "7006:\n5432",
        "7006\n:5432",
        "7019,udp",
        "7024,sctp",
        "127.0.0.1,7027:80",
        "7019;/udp",
        "7020-,7030",
        "7037\n->\n7038",
    ];

    for entry in with_spaces.into_iter().chain(torn) {
        for separator in [",", "; ", "\n", "\r\n"] {
            let (open, warnings) = publish(&["80", entry, "81"].join(separator));
            assert_eq!(open, "web 80:80/tcp 81:81/tcp", "{entry:?}");
            assert_eq!(warnings.matches("has no effect").count(), 1, "{entry:?}: {warnings}");
        }
    }
}

#[test]
fn every_separator_works_and_a_comment_opens_no_port() {
    let plain = ["80 81", "80\t81", "80, 81,", ";80;;81", "80\r\n\r\n81\r\n", "80,\n81/TCP"];
    let commented = ["80\n# 22, 23\n81", "#22 23\n80 81", "80 # was 22; 23\n81", "80,81,#22,23", "// 22, 23\n80\n81"];

    for list in plain.into_iter().chain(commented) {
        assert_eq!(publish(list), ("web 80:80/tcp 81:81/tcp".into(), String::new()), "{list:?}");
    }
}

#[test]
fn a_malformed_entry_makes_no_address_movable() {
    for (list, count) in [
        ("10.0.1.7 - 10.0.1.9", 0),
        ("10.0.1.7/10.0.1.9", 0),
        ("10.0.1.7/24 brd 10.0.1.9", 0),
        ("# 10.0.1.7, 10.0.1.8\n10.0.1.9", 1),
        ("10.0.1.7/24 10.0.1.8/255.255.255.0\nfd00::1:0/64, fd00:1::, ::2", 5),
    ] {
        assert_eq!(addresses::parse(&stored(MOVABLE_LABEL, list)).flatten().count(), count, "{list:?}");
    }
}

#[test]
fn a_comment_or_half_a_rule_allows_nothing() {
    for (text, expected) in [
        ("# db:80; any:all\nweb:80", "name=web"),
        ("#db,cache:80\nweb:80 # not; any:all", "name=web"),
        ("label=env=prod,\n  web:80", "label=env=prod name=web"),
        ("db:,\nweb:80", "name=web"),
        ("label=room=hall #2, label=url=http://a#b:80", "label=room=hall #2 label=url=http://a#b"),
    ] {
        let rules = stored(ALLOW_LABEL, text);
        let clients: Vec<_> = allow::parse(&rules).flatten().map(|rule| rule.clients.to_string()).collect();
        assert_eq!(clients, [expected], "{text:?}");
    }
}

#[test]
fn too_many_labels_cost_only_the_surplus() {
    let mut given = labels("web", "80");
    given.extend((0..63).map(|number| (format!("key{number:02}"), String::new())));
    given.insert("a-long-value".into(), "x".repeat(513));

    let warnings = limits::cut_to_fit(&World::founded().state, "c1", &mut given);

    assert!(given.len() == 64 && given.contains_key(SERVICE_LABEL) && given.contains_key(PUBLISH_LABEL));
    assert!(
        matches!(&warnings[..], [long, last] if long.evidence.contains("a-long-value") && last.evidence.contains("key62"))
    );
}

#[test]
fn a_wrong_key_gets_its_cure_and_a_foreign_key_gets_none() {
    let network = KeyPlace::Network("a b");
    for (place, key, cure) in [
        (KeyPlace::Container, "Pontoon.Service", "write the label as pontoon.service=VALUE"),
        (KeyPlace::Container, "ponton_allow", "write the label as pontoon.allow=VALUE"),
        (KeyPlace::Container, "pontoon.allow-routers", "give the network the label pontoon.allow-routers"),
        (network, "com.docker.pontoon.policy", "write the label as pontoon.policy=VALUE"),
        (network, "pontoon.policy: enforce", "write the label as pontoon.policy=VALUE"),
        (network, "pontoon.encrypt", "run pontoon network set 'a b' --encrypted on"),
        (network, "pontoon.discovery", "run pontoon network set 'a b' --discover PREFIX"),
        (KeyPlace::Container, "pontoon.discover", "create the network in Docker with -o discover=PREFIX"),
        (network, "pontoon.internal", "create the network in Docker with --internal"),
        (
            network,
            "pontoon.firewall",
            "use one of pontoon.policy, pontoon.egress, pontoon.allow-routers, pontoon.one-interface",
        ),
        (KeyPlace::Other, "pontoon.publish", "give containers the label pontoon.publish"),
    ] {
        assert!(place.ignores(key), "{key}");
        assert_eq!(place.cure(key), cure);
    }

    for key in ["pontoon.policy", "com.docker.pontoon.network", "com.docker.compose.service", "pontoon_version", ""] {
        assert!(!network.ignores(key), "{key}");
    }
}

#[test]
fn the_manual_lists_every_label() {
    let manual = include_str!("../../../../docs/labels.md");
    let rows = manual.lines().filter_map(|row| {
        let (key, cells) = row.strip_prefix("| `")?.split_once("` | ")?;
        Some((key, cells.split_once(" |")?.0))
    });

    // A test beside the driver's parser checks the rows of the driver options.
    let listed: Vec<(&str, &str)> = rows.filter(|&(_, kind)| kind != "driver option").collect();
    let labels = KEYS.iter().filter_map(|&(key, kind)| match kind {
        KeyKind::Container => Some((key, "container label")),
        KeyKind::Network => Some((key, "network label")),
        KeyKind::Node => Some((key, "node label")),
        KeyKind::NetworkFlag(_) => None,
    });

    assert_eq!(listed, labels.collect::<Vec<_>>());
}

proptest::proptest! {
    #[test]
    fn a_commented_line_changes_no_label(comment in "[0-9a-zé:=,;#/ \t-]{0,30}") {
        for (key, value) in [(PUBLISH_LABEL, "80"), (MOVABLE_LABEL, "10.0.1.7"), (ALLOW_LABEL, "web:80")] {
            assert_eq!(stored(key, &format!("#{comment}\n{value} #{comment}")), value);
        }
    }
}

#[test]
fn a_mistyped_label_of_an_attached_container_is_named() {
    let (mut world, network) = World::with_network();
    run(&mut world, &network, "c1", [("Pontoon.Allow".into(), "any:80".into())].into());

    let warnings: Vec<String> = crate::containers::ineffective::idle_labels(&world.state).collect();
    assert!(matches!(&warnings[..], [only] if only.starts_with("label Pontoon.Allow of container c1")), "{warnings:?}");
}
