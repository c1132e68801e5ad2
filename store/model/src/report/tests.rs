//! Effects of the reports that the log accepts.

use std::time::Duration;

use super::*;
use crate::block::fixtures::*;
use crate::command::{CreateNetwork, EngineRef};
use crate::container::Health;
use crate::declaration::DraftNetwork;
use crate::fixtures::container;
use crate::fixtures::world::with_subnets;
use crate::object::{EndpointState, EngineSpec};
use crate::owner::Runtime;

fn report_with(edit: impl FnOnce(&mut ReportContainers)) -> ReportContainers {
    edited(ReportContainers::empty(WEB, N1, 0), edit)
}

#[test]
fn the_parts_of_a_report_decide_its_level_and_its_kind() {
    // Part, feature level, `is_empty`, `changes_containers`.
    let cases: [(Edit<ReportContainers>, u32, bool, bool); 10] = [
        (|_| (), 16, true, false),
        (|r| r.rows.push(Row::of(docker(N1, 10))), 16, false, true),
        (|r| r.removed.push(EndpointId(10)), 16, false, true),
        (|r| r.copy = Some(copy(N1)), 16, false, false),
        (|r| r.returned.push(at(10)), 16, false, false),
        (|r| r.host_listing = Some(host_listing(1024)), 19, false, true),
        (|r| r.takeovers.push(takeover(10)), 19, false, false),
        (|r| r.declaration = Some(Box::default()), 19, false, false),
        (|r| r.origin = Some(Origin::daemon()), 19, true, false),
        (|r| r.has_runtime = true, 19, true, false),
    ];

    for (edit, level, is_empty, changes_containers) in cases {
        let report = report_with(edit);
        assert_eq!((report.feature_level(), report.author()), (level, Some(N1)), "{report:?}");
        assert_eq!((report.is_empty(), report.changes_containers()), (is_empty, changes_containers), "{report:?}");
    }
}

#[test]
fn the_newest_field_of_a_row_raises_the_level_of_its_report() {
    let cases: [(Edit<Endpoint>, u32); 5] = [
        (|_| (), 17),
        (|e| e.runtime = Some(Runtime::Podman), 19),
        (|e| e.stored_owner = Some(Owner::Engine), 19),
        (|e| e.former_addresses.push(at(11)), 19),
        (|e| e.ipv6_off = true, 19),
    ];

    for (edit, level) in cases {
        let report = report_with(|r| r.rows.push(labelled(edited(docker(N1, 10), edit))));
        assert_eq!(report.feature_level(), level, "{report:?}");
    }
}

#[test]
fn a_report_is_cut_to_128_kib_but_keeps_a_single_large_row() {
    let cases: [(Edit<ReportContainers>, usize); 4] = [
        (|_| (), 4),
        (|r| r.host_listing = Some(host_listing(30 << 10)), 3),
        (|r| r.copy = Some(EngineNetwork { id: "x".repeat(60 << 10), ..copy(N1) }), 2),
        (|r| r.rows[0].listing = Some(host_listing(130 << 10)), 1),
    ];

    for (edit, count) in cases {
        let rows = (10..16).map(|host| Row { listing: Some(host_listing(30 << 10)), ..Row::of(docker(N1, host)) });
        let whole = edited(report_with(|r| r.rows.extend(rows)), edit);

        assert_eq!(edited(whole.clone(), ReportContainers::cut_to_fit).rows, whole.rows[..count]);
    }
}

#[test]
fn each_change_of_a_row_is_missing_from_the_state_until_its_report() {
    let changes: [Edit<Row>; 16] = [
        |_| (),
        |row| row.endpoint.state = EndpointState::Active,
        |row| row.endpoint.engine_id = Some("next".into()),
        |row| row.endpoint.container_id = Some("abc".into()),
        |row| row.endpoint.name = "db".into(),
        |row| row.endpoint.aliases.push("sql".into()),
        |row| row.endpoint.mac = mac(99),
        |row| row.endpoint.ipv6_off = true,
        |row| row.endpoint.placement = Some(placement()),
        |row| row.endpoint.ports.push("0.0.0.0:8080->80/tcp".into()),
        |row| row.endpoint.service.health = Some(Health::Healthy),
        |row| row.endpoint.former_addresses.push(at(128)),
        |row| row.workload.as_mut().unwrap().stopping = true,
        |row| row.workload = None,
        |row| row.listing.as_mut().unwrap().containers[0].exit_code = 1,
        |row| row.listing = None,
    ];
    let mut world = cluster();
    world.ok(grant(N1, at(10)));
    let mut row = labelled(docker(N1, 10));

    for change in changes {
        change(&mut row);
        assert!(!row.is_in(&world.state), "{row:?}");

        send(&mut world, N1, |r| r.rows.push(row.clone()));
        assert!(row.is_in(&world.state), "{row:?}");
    }
    assert_eq!(world.state.report_count(WEB, N1), 16);
}

#[test]
fn an_unchanged_workload_is_written_only_once() {
    let mut world = cluster();
    let endpoint = start(&mut world, N1, 10);

    for is_written in [true, false] {
        let applied = send(&mut world, N1, |r| r.rows.push(labelled(endpoint.clone())));
        assert_eq!(applied.changes.contains(&ObjectKey::Workload(WEB, endpoint.id)), is_written);
    }
}

#[test]
fn a_new_engine_id_starts_an_epoch_and_keeps_the_creation_time() {
    let mut world = cluster();
    let endpoint = start(&mut world, N1, 10);
    let created = world.now;
    let first = world.index;
    world.now += Duration::from_secs(1);

    for (engine_id, epoch) in [("e10", first), ("next", first + 2)] {
        let row = Row::of(Endpoint { engine_id: Some(engine_id.into()), ..endpoint.clone() });
        send(&mut world, N1, |r| r.rows.push(row));

        let known = &world.state.endpoints[&endpoint.id];
        assert_eq!((known.epoch, known.created), (Epoch(epoch), created));
    }
}

#[test]
fn a_row_of_attach_keeps_the_epoch_and_the_egress_interface_of_its_grant() {
    let mut world = cluster();
    let granted = attach(&mut world, N1, 10);
    send(&mut world, N1, |r| r.rows.push(Row::of(Endpoint { egress: None, ..granted.clone() })));

    assert_eq!(world.state.endpoints[&granted.id], granted);
}

#[test]
fn a_node_reports_only_its_own_rows_on_the_network() {
    let mut world = cluster();
    world.endpoint(container(WEB, N1, "plain"));
    let attached = attach(&mut world, N1, 10);
    let started = start(&mut world, N1, 11);
    world.ok(grant(N1, at(128)));
    start(&mut world, N2, 20);

    let reported = |network| Vec::from_iter(world.state.reported_endpoints(network, N1).map(|endpoint| endpoint.id));
    assert_eq!(reported(WEB), [attached.id, started.id]);
    assert_eq!(reported(OTHER), []);

    let usable = [2, 10, 11, 12, 20, 128, 190].into_iter().filter(|host| world.state.may_use(WEB, N1, at(*host)));
    assert_eq!(Vec::from_iter(usable), [10, 11, 128]);
}

#[test]
fn a_row_ends_the_endpoint_that_has_one_of_its_unique_values() {
    // The last column is true if the address of the old endpoint returns to the block.
    let cases: [(Edit<Endpoint>, &str, bool); 5] = [
        (|_| (), "c10 c128", false),
        (|e| e.name = "c10".into(), "c10", true),
        (|e| e.mac = mac(10), "c128", true),
        (|e| e.engine_id = Some("e10".into()), "c128", true),
        (|e| e.addresses = vec![at(10)], "c128", false),
    ];

    for (case, (edit, left, is_returned)) in cases.into_iter().enumerate() {
        let mut world = cluster();
        start(&mut world, N1, 10);
        send(&mut world, N1, |r| r.rows.push(Row::of(edited(docker(N1, 128), edit))));

        assert_eq!(names(&world), left, "case {case}");
        assert_eq!(world.state.block(WEB, N1).addresses.contains(&at(10)), is_returned, "case {case}");
    }
}

#[test]
fn two_rows_swap_their_names_and_macs_without_an_end() {
    let mut world = cluster();
    let first = Endpoint { name: "c11".into(), mac: mac(11), ..start(&mut world, N1, 10) };
    let second = Endpoint { name: "c10".into(), mac: mac(10), ..start(&mut world, N1, 11) };
    let epoch = Epoch(world.index);
    send(&mut world, N1, |r| r.rows = vec![Row::of(first), Row::of(second)]);

    let known = world.state.endpoint_named(WEB, N1, "c10").unwrap();
    assert_eq!((known.addresses[0], known.epoch), (at(11), epoch));
}

#[test]
fn the_audit_log_has_each_stop_and_each_removal_once() {
    let mut world = cluster();
    let running = start(&mut world, N1, 10);
    for state in [EndpointState::Active, EndpointState::Active, EndpointState::Stopped, EndpointState::Stopped] {
        send(&mut world, N1, |r| r.rows.push(Row::of(Endpoint { state, ..running.clone() })));
    }
    send(&mut world, N1, |r| {
        r.removed.push(running.id);
        r.origin = Some(Origin::daemon());
    });

    let stop = (N1, "docker", "stopped c10 (network 8, 10.0.0.10)");
    assert_eq!(audit_log(&world), [stop, (N1, "pontoond", "detached c10 (network 8, 10.0.0.10)")]);
}

#[test]
fn a_report_sets_and_removes_the_copy_and_the_listing_of_its_host() {
    let mut world = cluster();
    send(&mut world, N1, |r| r.copy = Some(copy(N1)));
    send(&mut world, N1, |r| r.host_listing = Some(host_listing(96 << 10)));
    assert_eq!(world.state.engine_networks.get(&(WEB, N1)), Some(&copy(N1)));
    assert_eq!(world.state.host_listing(WEB, N1), Some(&host_listing(96 << 10)));

    send(&mut world, N1, |r| r.copy = Some(EngineNetwork::removed(WEB, N1)));
    send(&mut world, N1, |r| r.host_listing = Some(Listing::of_host(WEB, N1, Vec::new())));
    assert_eq!(world.state.engine_networks.get(&(WEB, N1)), None);
    assert_eq!(world.state.host_listing(WEB, N1), None);
}

#[test]
fn in_a_large_cluster_a_report_about_the_host_creates_no_block() {
    let mut world = cluster();
    grow(&mut world, 8);
    send(&mut world, N1, |r| r.copy = Some(copy(N1)));
    send(&mut world, N1, |r| r.host_listing = Some(host_listing(1024)));
    assert_eq!(world.state.blocks.get(&(WEB, N1)), None);

    // Any other report creates the block, which then counts all reports.
    send(&mut world, N1, |_| ());
    send(&mut world, N1, |r| r.copy = Some(copy(N1)));
    assert_eq!(world.state.report_count(WEB, N1), 2);
}

#[test]
fn a_returned_address_cools_for_at_least_five_seconds_after_a_recall() {
    let mut world = cluster();
    for host in [10, 11] {
        world.now += Duration::from_secs(60);
        let endpoint = start(&mut world, N1, host);
        send(&mut world, N1, |r| r.removed.push(endpoint.id));
    }
    for host in [10, 11, 128] {
        world.ok(recall(host));
    }
    send(&mut world, N1, |r| r.returned = [10, 11, 128, 129].map(at).into());

    for (host, seconds) in [(10, Some(5)), (11, Some(60)), (128, Some(5)), (129, None)] {
        let cooling = seconds.map(|seconds| LeaseState::Cooling { until: world.now + Duration::from_secs(seconds) });
        assert_eq!(world.state.leases.get(&(WEB, at(host))).map(|lease| lease.state), cooling, "{host}");
        assert_eq!(world.state.block_with(WEB, at(host)), None, "{host}");
    }
}

#[test]
fn a_declaration_counts_as_a_report_and_its_node_keeps_the_middle_of_the_range() {
    let engine = Some(EngineRef { node: N3, id: "abc".into() });
    let request = CreateNetwork { engine, ..with_subnets("shop", &["10.9.0.0/24"]) };
    let network = Some(DraftNetwork { request, written: EngineSpec::default() });

    let mut world = cluster();
    send(&mut world, N3, |r| {
        r.network = OTHER;
        r.declaration = Some(Box::new(Declaration { network, ..Declaration::default() }));
    });

    assert_eq!(world.state.report_count(OTHER, N3), 1);
    assert_eq!(ranges(&world, OTHER, N3), "128-149 151-184");
    assert_eq!(Vec::from_iter(world.state.block_holders(OTHER)), [N1, N2, N3]);
}
