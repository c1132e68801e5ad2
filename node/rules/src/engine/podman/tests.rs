//! Tests of the decisions for podman, with answers in podman's format.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_model::block::Block;
use pontoon_model::command::CreateNetwork;
use pontoon_model::container::Health;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EndpointState, EngineSpec, Labels, Network};
use pontoon_model::port::Protocol;
use pontoon_model::time::Timestamp;
use pontoon_proto::v1::ForwardedPorts;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::answers::{PodmanContainer, PodmanEntry, PodmanEvent, PodmanPod};
use super::containers::{
    PodmanInspection, label_warnings, possible_pod_labels, surplus, without_answer, without_container,
};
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

    let mut healthy = running();
    healthy.service.health = Some(Health::Healthy);
    assert_eq!(summary(without_answer(&healthy)), "None");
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
    assert!(warnings[0].contains("of container member "), "{warnings:?}");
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
    command(json!({ "routes": [], "network_dns_servers": null, "network_interface": "" })).unwrap();
    command(json!({ "ipam_options": { "driver": "host-local" } })).unwrap();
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
        let discover = vec!["a.".to_owned()];
        given.check_fits(&small_state(), &Network { multicast: true, discover, engine: Some(ME), ..app() }, wanted)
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

#[test]
fn an_event_separates_the_labels_from_podmans_attributes() {
    let attributes = json!({ "image": "nginx", "name": "web", "podId": "", "containerExitCode": "0", "team": "a" });

    for (action, is_start_or_end) in [("start", true), ("died", true), ("pause", false)] {
        let event: PodmanEvent = parse(json!({ "Action": action, "Actor": { "ID": "c1", "Attributes": attributes } }));
        assert_eq!((event.container(), event.image(), event.is_start_or_end()), ("c1", "nginx", is_start_or_end));
        assert_eq!(json!(event.labels()), json!({ "team": "a" }));
    }
}

#[test]
fn an_inspection_has_the_namespace_the_interfaces_and_the_ports() {
    let container: PodmanContainer = parse(json!({ "NetworkSettings": {
        "SandboxKey": "/run/netns/a",
        "Networks": { "app": { "IPAddress": "10.0.1.2" } },
        "Ports": { "53/udp": [{ "HostIp": "192.0.2.1", "HostPort": "5353" }], "80/tcp": null, "9/sctp": null },
    } }));
    let dns = ForwardedPorts { address: "192.0.2.1".into(), port: 5353, target: 53, count: 1, protocol: "udp".into() };

    assert_eq!(container.netns(), "/run/netns/a");
    assert_eq!(container.interface("app").unwrap().ipv4, "10.0.1.2");
    assert_eq!(Vec::from_iter(container.ports()), [(Protocol::Udp, 53), (Protocol::Tcp, 80)]);
    assert_eq!(container.forwarded(), [dns]);
}

#[test]
fn only_a_writable_and_lasting_mount_has_data() {
    for (kind, is_writable, expected) in [("volume", true, true), ("volume", false, false), ("tmpfs", true, false)] {
        let found = inspected(json!({ "Mounts": [{ "Type": kind, "RW": is_writable }] }));
        assert_eq!(!found.data_sources().is_empty(), expected, "{kind} {is_writable}");
    }
}

#[test]
fn each_inspection_records_a_stop_and_the_resolvers_file() {
    for is_inspected in [false, true] {
        for (status, is_stopping) in [("running", false), ("stopping", true)] {
            let found = inspected(json!({ "State": { "Status": status }, "ResolvConfPath": "/run/resolv.conf" }));
            let record = found.record(&ContainerRecord { is_inspected, ..ContainerRecord::default() }, None);
            assert_eq!((record.is_stopping, record.resolv_conf.as_str()), (is_stopping, "/run/resolv.conf"));
        }
    }
}

#[test]
fn the_engines_with_a_block_share_a_quarter_of_the_addresses_for_stopped_containers() {
    let mut view = state(vec![app()], Vec::new());
    for (network, node, without_engine) in [(1, 1, false), (1, 2, false), (1, 3, true), (2, 1, false)] {
        let block = Block {
            network: NetworkId(network),
            node: NodeId(node),
            reports: 0,
            addresses: BTreeSet::new(),
            recalled: BTreeSet::new(),
            removed: None,
            takeovers: Vec::new(),
            without_engine,
        };
        view.blocks.insert((block.network, block.node), block);
    }

    assert_eq!(surplus(&view, &vec![stopped(); 33]).len(), 1, "each of two engines keeps 32 of 256");
}

#[test]
fn a_label_warns_if_its_value_is_unusable_or_empty_by_mistake() {
    for (key, value, count) in [("pontoon.service", "", 0), ("pontoon.single", "", 1), ("pontoon.movable", "web", 1)] {
        let entry = parse(json!({ "Id": "c1", "State": "running", "Networks": ["app"], "Labels": { key: value } }));
        let warnings = label_warnings(&[entry], &ours());

        let start = format!("label {key:?} of container c1 has no effect");
        assert!(warnings.len() == count && warnings.iter().all(|text| text.starts_with(&start)), "{key} {warnings:?}");
    }
}

#[test]
fn the_end_of_a_container_causes_an_inspection_only_in_a_pod() {
    let mut schedule = InspectionSchedule::default();
    schedule.note_rows(&[running()]);
    schedule.note_pod("p1", "c1");
    drain(&mut schedule);

    for (id, pod, expected) in [("c1", "", ""), ("member", "p1", "c1")] {
        let actor = json!({ "ID": id, "Attributes": { "podId": pod } });
        schedule.note_event(&parse(json!({ "Action": "died", "Actor": actor })));
        assert_eq!(drain(&mut schedule), expected);
    }
}

#[test]
fn the_running_containers_of_a_list_are_inspected_16_at_a_time() {
    let entry = |id: u8, state| parse(json!({ "Id": id.to_string(), "State": state, "Networks": ["app"] }));
    let mut schedule = InspectionSchedule::default();
    schedule.note_list((1..=17).map(|id| entry(id, "running")).chain([entry(18, "exited")]).collect(), &ours());

    assert_eq!(["17", "18", "19"].map(|id| schedule.was_running(id)), [true, false, false]);
    for count in [16, 1, 0] {
        assert_eq!(drain(&mut schedule).split_whitespace().count(), count);
    }
}

#[test]
fn a_file_has_the_clusters_settings_in_podmans_format() {
    let written = Some(EngineSpec { options: parse(json!({ "mtu": "1400" })), ..EngineSpec::default() });
    let mut dual = Network { labels: parse(json!({ "team": "a" })), written, ..network(1, true, true) };
    dual.subnets[1].gateway = "fd00:1::1".parse().unwrap();
    let file = PodmanNetwork::of(&dual);

    let expected = json!({
        "name": "net1",
        "id": "",
        "driver": "pontoon",
        "created": "1970-01-01T00:00:00Z",
        "subnets": [
            { "subnet": "10.0.1.0/24", "gateway": "10.0.1.1" },
            { "subnet": "fd00:1::/64", "gateway": "fd00:1::1" },
        ],
        "ipv6_enabled": true,
        "internal": true,
        "dns_enabled": false,
        "labels": { "team": "a" },
        "options": { "mtu": "1400" },
        "ipam_options": { "driver": "pontoon" },
    });
    assert_eq!(json!(file), expected);
    assert!(file.is_ours() && !parse::<PodmanNetwork>(json!({ "driver": "bridge" })).is_ours());

    let with_dns: PodmanNetwork = parse(json!({ "dns_enabled": true }));
    assert_eq!(json!(with_dns.completed(&dual))["dns_enabled"], false);
}

#[test]
fn a_new_network_has_the_families_of_its_subnets_or_both_with_the_flag_ipv6() {
    let [v4, v6] = ["10.0.0.0/24", "fd00::/64"].map(|subnet| json!({ "subnet": subnet }));

    for (subnets, flag, has_ipv4, has_ipv6) in [
        (json!([]), false, true, false),
        (json!([]), true, true, true),
        (json!([v6]), false, false, true),
        (json!([v6]), true, true, true),
        (json!([v4, v6]), false, true, true),
    ] {
        let fields = json!({ "name": "app", "internal": true, "subnets": subnets, "ipv6_enabled": flag });
        let wanted = parse::<PodmanNetwork>(fields).command(CreateNetwork::default(), "h1").unwrap();

        assert_eq!((wanted.name.as_str(), wanted.internal), ("app", true));
        assert_eq!((!wanted.no_ipv4, wanted.ipv6), (has_ipv4, has_ipv6), "{subnets} {flag}");
    }
}

#[test]
fn podman_gets_no_network_whose_name_compose_has_generated() {
    let labels: Labels = parse(json!({ "com.docker.compose.project": "shop", "com.docker.compose.network": "back" }));
    let networks =
        ["shop_back", "proxy"].map(|name| Network { name: name.to_owned(), labels: labels.clone(), ..app() });

    let plan = plan_files(&networks, &NetworkFiles::new(), |_| None);
    assert_eq!(Vec::from_iter(plan.write.iter().map(|file| &file.name)), ["proxy"]);
}

#[test]
fn an_event_has_the_name_of_its_container() {
    let event: PodmanEvent = parse(json!({ "Actor": { "ID": "c1", "Attributes": { "name": "web" } } }));

    assert_eq!(event.name(), "web");
}

#[test]
fn only_the_infra_container_gets_the_labels_of_its_pod() {
    let pods: Vec<PodmanPod> = parse(json!([
        { "Id": "p1", "Labels": { "own": "1" }, "Containers": [{ "Id": "c1" }, { "Id": "c2" }] },
        { "Id": "p2", "Labels": { "other": "1" } },
    ]));
    assert_eq!(Vec::from_iter(pods[0].members()), ["c1", "c2"]);

    for (is_infra, expected) in [(true, &["own"][..]), (false, &[])] {
        let mut entry: PodmanEntry = parse(json!({ "Pod": "p1", "IsInfra": is_infra }));
        entry.add_pod_labels(&pods);

        assert_eq!(entry.holds_pod(), is_infra);
        assert_eq!(Vec::from_iter(entry.labels.into_keys()), expected);
    }
}

#[test]
fn a_label_of_a_member_may_be_the_pods_unless_it_has_another_source() {
    let member = json!({ "PODMAN_SYSTEMD_UNIT": "a", "of_image": "1", "changed": "2", "of_infra": "1", "new": "1" });
    let image = parse(json!({ "of_image": "1", "changed": "1" }));

    let possible = possible_pod_labels(parse(member), &image, &parse(json!({ "of_infra": "1" })));
    assert_eq!(Vec::from_iter(possible.into_keys()), ["changed", "new"]);
}

#[test]
fn an_annotation_for_pontoon_gets_a_warning_unless_a_label_has_its_key() {
    let pod = inspected(json!({ "Config": { "Annotations": { "pontoon.service": "web", "io.podman": "1" } } }));

    let notice = pod.annotation_notice("pod shop", &Labels::new()).unwrap();
    assert_eq!(notice.evidence, r#"pod shop has the annotations ["pontoon.service"], which Pontoon does not read"#);
    assert_eq!(pod.annotation_notice("pod shop", &parse(json!({ "pontoon.service": "web" }))), None);
}
