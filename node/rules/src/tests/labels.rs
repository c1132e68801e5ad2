//! Services and ports that labels declare.

use std::time::Duration;

use pontoon_model::command::Command;
use pontoon_model::fixtures::world::World;
use pontoon_model::object::Labels;
use pontoon_model::workload::Workload;

use super::*;
use crate::services::{ContainerLabels, PUBLISH_LABEL, SERVICE_LABEL, declarations};

fn labels(service: &str, ports: &str) -> Labels {
    [(SERVICE_LABEL.into(), service.into()), (PUBLISH_LABEL.into(), ports.into())].into()
}

fn run(world: &mut World, network: &Network, name: &str, given: Labels) -> Endpoint {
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
fn a_malformed_label_is_named_and_the_rest_counts() {
    for (given, services, warning) in [
        (labels("web", "http 80"), &["web 80:80/tcp"][..], "label pontoon.publish: \"http\" is no port"),
        (labels("a.b", "80"), &[], "label pontoon.service: \"a.b\" cannot be"),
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
        let (ended, facts) = (BTreeSet::new(), crate::services::ServiceFacts::default());
        crate::dns::Directory::of_network(state, &network, &ended).with_services(&facts).service("web").is_some()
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
    use crate::engine::{SeenAttachment, SeenContainer, SeenEngine, SeenNetwork};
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
    let notes: Vec<_> = crate::services::without_network(&seen).collect();
    assert!(notes.len() == 1 && notes[0].contains("on-bridge"), "{notes:?}");
}
