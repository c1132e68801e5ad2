//! Tests of the decisions for podman, with answers in podman's format.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_model::command::CreateNetwork;
use pontoon_model::container::Health;
use pontoon_model::object::{Endpoint, EndpointState, Labels, Network};
use pontoon_model::time::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::answers::{PodmanContainer, PodmanEntry};
use super::containers::{PodmanInspection, label_warnings, surplus, without_answer, without_container};
use super::files::{FilePlan, NetworkFiles, plan_files};
use super::networks::{PodmanNetwork, option_warnings};
use super::schedule::InspectionSchedule;
use crate::containers::labels::keys::is_fulfilled;
use crate::containers::runtime::ContainerRecord;
use crate::containers::table::Event;
use crate::fixtures::{ME, endpoint, network, small_state, state};

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn app() -> Network {
    Network { name: "app".to_owned(), ..network(1, false, false) }
}

fn ours() -> BTreeSet<String> {
    ["app".to_owned()].into()
}

fn running() -> Endpoint {
    let mut row = endpoint(12, &app(), 1, 12, None);
    row.service.health = Some(Health::Starting);
    Endpoint { name: "web".into(), container_id: Some("c1".into()), engine_id: Some("run1".into()), ..row }
}

fn stopped() -> Endpoint {
    Endpoint { state: EndpointState::Stopped, ..running().unplaced() }
}

/// Returns a running container on the network `app`, with some fields replaced.
fn inspected(changes: Value) -> PodmanInspection {
    let mut fields = json!({
        "Name": "web",
        "State": { "Status": "running", "Health": null },
        "Config": { "Labels": null },
        "NetworkSettings": { "SandboxKey": "/run/netns/a", "Ports": { "80/tcp": null }, "Networks": { "app": {} } },
    });
    fields.as_object_mut().unwrap().append(&mut parse(changes));
    PodmanInspection { container: parse(fields), members: Vec::new() }
}

fn summary(event: Option<Event>) -> String {
    match event {
        Some(Event::Placed(run, new)) => {
            format!("{run} {} {:?} {}", new.name, new.service.health, new.service.ports.len())
        }
        Some(Event::Stopped(run)) => format!("{run} stopped"),
        Some(Event::Removed(_)) => "removed".to_owned(),
        other => format!("{other:?}"),
    }
}

#[test]
fn an_inspection_corrects_the_run_that_it_has_seen() {
    let view = state(vec![app()], Vec::new());
    let disconnected = json!({ "NetworkSettings": { "SandboxKey": "/run/netns/a" } });
    let ended = json!({ "NetworkSettings": { "Networks": { "app": {} } } });

    for (row, changes, expected) in [
        (running(), json!({ "Name": "new" }), "run1 new None 1"),
        (running(), json!({ "State": { "Status": "paused" } }), "run1 web Some(Unhealthy) 1"),
        (running(), json!({ "State": { "Status": "initialized" } }), "run1 web Some(Starting) 1"),
        (running(), disconnected.clone(), "run1 stopped"),
        (running(), ended.clone(), "run1 stopped"),
        (stopped(), ended, "None"),
        (stopped(), disconnected, "removed"),
    ] {
        assert_eq!(summary(inspected(changes).event(&view, &row)), expected);
    }
}

#[test]
fn a_container_that_podman_does_not_describe_keeps_its_network_and_serves() {
    assert_eq!(summary(without_container(&running())), "run1 web None 0");
    assert_eq!(summary(without_container(&stopped())), "removed");
    assert_eq!(summary(without_answer(&stopped())), "None");
}

#[test]
fn a_pod_keeps_its_name_and_has_the_worst_health_of_its_members() {
    let member = |(status, health)| {
        parse::<PodmanContainer>(json!({ "State": { "Status": status, "Health": { "Status": health } } }))
    };

    for (members, health) in [
        (vec![], "Some(Starting)"),
        (vec![("running", ""), ("exited", "")], "None"),
        (vec![("running", ""), ("running", "healthy")], "Some(Healthy)"),
        (vec![("running", "unhealthy"), ("running", "healthy")], "Some(Unhealthy)"),
        (vec![("running", ""), ("exited", "healthy")], "Some(Unhealthy)"),
    ] {
        let mut pod = inspected(json!({ "Name": "1234-infra", "IsInfra": true, "Pod": "p1" }));
        pod.members = members.into_iter().map(member).collect();
        assert_eq!(summary(pod.event(&state(vec![app()], Vec::new()), &running())), format!("run1 web {health} 1"));
    }
}

#[test]
fn an_inspection_keeps_the_given_labels_and_distrusts_those_of_the_image() {
    let found = inspected(json!({ "Config": { "Labels": { "pontoon.publish": "80", "pontoon.service": "web" } } }));
    let mut known = ContainerRecord { is_partial: true, ..ContainerRecord::default() };
    known.add_labels(parse(json!({ "pontoon.allow": "any:80" })));

    let record = found.record(&known, Some(&parse(json!({ "pontoon.publish": "80" }))));
    assert!(record.labels.len() == 3 && !record.is_partial, "{record:?}");
    assert_eq!(record.inherited, ["pontoon.publish"]);
    assert_eq!(found.record(&record, None), record);
}

#[test]
fn only_a_running_container_without_a_running_row_has_lost_its_network() {
    let view = state(vec![app()], Vec::new());
    let lost = |changes, row| inspected(changes).lost_network(&view, &ours(), &[row]);

    assert_eq!(lost(json!({}), stopped()).unwrap(), "app");
    assert!(inspected(json!({})).loss_warning("app", "no majority").ends_with("podman restart web"));
    assert_eq!(lost(json!({}), running()), None);
    assert_eq!(lost(json!({ "State": { "Status": "exited" } }), stopped()), None);
}

#[test]
fn the_oldest_stopped_containers_give_their_addresses_up() {
    let mut rows = Vec::from_iter((1..=66).map(|time| Endpoint { created: Timestamp(time), ..stopped() }));
    rows.push(running());

    let times = surplus(&state(vec![app()], Vec::new()), &rows).into_iter().map(|row| row.created.0);
    assert_eq!(Vec::from_iter(times), [2, 1]);
}

#[test]
fn a_label_without_effect_has_its_cure() {
    let entry = |id, pod, networks, key: &str| -> PodmanEntry {
        let labels = json!({ key: "web" });
        parse(
            json!({ "Id": id, "State": "running", "Pod": pod, "IsInfra": id == "infra", "Networks": networks, "Labels": labels }),
        )
    };
    let list = [
        entry("infra", "p1", json!(["app"]), "pontoon.service"),
        entry("copy", "p1", json!(null), "pontoon.service"),
        entry("member", "p1", json!(null), "pontoon.allow"),
        entry("bridged", "", json!(["podman"]), "pontoon.service"),
        entry("typo", "", json!(["app"]), "Pontoon.Service"),
    ];

    let warnings = label_warnings(&list, &ours());
    let ends = warnings.iter().filter_map(|text| text.split(' ').next_back());
    assert_eq!(Vec::from_iter(ends), ["pod", "pontoon", "pontoon.service=VALUE"]);
}

/// Runs all due inspections, and returns their containers.
fn drain(schedule: &mut InspectionSchedule) -> String {
    let ids = Vec::from_iter(std::iter::from_fn(|| schedule.begin()));
    for id in &ids {
        schedule.end(id, false);
    }
    ids.join(" ")
}

#[test]
fn only_a_change_causes_an_inspection() {
    let mut schedule = InspectionSchedule::default();
    schedule.note_rows(&[running()]);
    assert_eq!(schedule.begin().unwrap(), "c1");

    // A restart during the inspection needs another one, but no concurrent one.
    schedule.note_rows(&[Endpoint { engine_id: Some("run2".into()), ..running() }]);
    assert_eq!(schedule.begin(), None);
    schedule.end("c1", false);
    assert_eq!(drain(&mut schedule), "c1");

    schedule.note_pod("p1", "c1");
    for (health, expected) in [("healthy", "c1"), ("healthy", ""), ("unhealthy", "c1")] {
        let actor = json!({ "ID": "member", "Attributes": { "podId": "p1" } });
        schedule.note_event(&parse(json!({ "Action": "health_status", "HealthStatus": health, "Actor": actor })));
        assert_eq!(drain(&mut schedule), expected);
    }

    for (id, state, expected) in
        [("c1", "running", "c1"), ("c1", "running", ""), ("c1", "stopping", "c1"), ("lost", "running", "c1 lost")]
    {
        schedule.note_list(parse(json!([{ "Id": id, "State": state, "Networks": ["app"] }])), &ours());
        assert_eq!(drain(&mut schedule), expected);
    }
}

#[test]
fn the_files_follow_the_cluster_and_leave_podmans_own_networks_alone() {
    let named = |name: &str| Network { name: name.to_owned(), ..app() };
    let file = |network: Network| (network.name.clone(), Some(PodmanNetwork::of(&network)));
    let outdated = file(Network { internal: true, ..named("changed") });
    let files = [file(app()), file(named("gone")), outdated, ("taken".into(), None), ("other".into(), None)];

    let plan = plan_files(&["app", "new", "changed", "taken", "podman", "../a"].map(named), &files.into(), |_| None);
    assert_eq!(Vec::from_iter(plan.write.iter().map(|file| &file.name)), ["new", "changed"]);
    assert_eq!(plan.remove, ["gone"]);
    assert_eq!(plan.warnings.len(), 3);
}

#[test]
fn only_a_network_of_compose_returns_late() {
    let after = |network, seconds| plan_files(&[network], &NetworkFiles::new(), |_| Some(Duration::from_secs(seconds)));
    let composed = Network { labels: parse(json!({ "com.docker.compose.project": "shop" })), ..app() };

    assert_eq!(after(composed.clone(), 1), FilePlan { has_vacancy: true, ..FilePlan::default() });
    assert_eq!(after(composed, 3600).write.len(), 1);
    assert_eq!(after(app(), 0).write.len(), 1);
}

#[test]
fn no_setting_of_a_new_network_is_dropped() {
    let command = |fields| parse::<PodmanNetwork>(fields).command(CreateNetwork::default(), "h1");
    let range = |start, end| json!({ "subnets": [{ "subnet": "10.0.0.0/24", "lease_range": { "start_ip": start, "end_ip": end } }] });

    assert_eq!(command(range("10.0.0.129", "10.0.0.255")).unwrap().subnets[0].ip_range, "10.0.0.128/25".parse().ok());
    for (fields, reason) in [
        (range("10.0.0.130", "10.0.0.255"), "no prefix"),
        (json!({ "routes": [{}] }), "--route"),
        (json!({ "network_dns_servers": ["192.0.2.1"] }), "--dns"),
        (json!({ "network_interface": "br0" }), "--interface-name"),
        (json!({ "ipam_options": { "driver": "dhcp" } }), "--ipam-driver"),
    ] {
        assert!(command(fields).unwrap_err().message.contains(reason), "{reason}");
    }

    let both = |text| {
        parse::<PodmanNetwork>(json!({ "options": { "encrypted": text }, "labels": { "pontoon.encrypted": "on" } }))
    };
    assert_eq!(both("").driver_options().unwrap()["encrypted"], "on");
    assert!(both("false").driver_options().unwrap_err().hint.contains("same value"));
}

#[test]
fn a_network_from_the_docker_api_warns_unless_it_names_its_encryption() {
    for (has_dns, encrypted, count) in [(false, None, 1), (false, Some(false), 0), (true, None, 0)] {
        let given: PodmanNetwork = parse(json!({ "dns_enabled": has_dns, "options": { "mtu": "1400" } }));
        let wanted =
            given.command(CreateNetwork { encrypted, ..CreateNetwork::default() }, &small_state().nodes[&ME].name);

        let view = state(vec![Network { labels: wanted.unwrap().labels, ..app() }], Vec::new());
        assert_eq!(option_warnings(&view, ME).len(), count);
    }
}

#[test]
fn an_existing_network_is_joined_only_with_the_wanted_protection() {
    let join = |labels: Value, encrypted| {
        let given: PodmanNetwork = parse(json!({ "labels": labels }));
        let wanted = given.command(CreateNetwork { encrypted, ..CreateNetwork::default() }, "h1").unwrap();
        given.check_fits(&small_state(), &Network { multicast: true, engine: Some(ME), ..app() }, wanted)
    };

    join(json!({ "com.docker.compose.version": "2" }), None).unwrap();
    assert!(join(json!({}), Some(true)).unwrap_err().message.contains("--encrypted"));
    assert!(join(json!({ "pontoon.policy": "enforce" }), None).unwrap_err().message.contains("pontoon.policy"));
}

#[test]
fn the_label_of_an_option_is_fulfilled_only_by_the_setting() {
    let labels: Labels =
        parse(json!({ "pontoon.encrypted": "", "pontoon.multicast": "yes", "pontoon.discover": "A." }));
    let plain = Network { labels, ..app() };
    let whole = Network { encrypted: true, multicast: true, discover: vec!["a.".to_owned()], ..plain.clone() };

    for key in plain.labels.keys() {
        assert!(is_fulfilled(&whole, key) && !is_fulfilled(&plain, key), "{key}");
    }
}
