//! Reports that the log refuses.

use super::*;
use crate::block::fixtures::*;
use crate::command::CreateNetwork;
use crate::declaration::DraftNetwork;
use crate::fixtures::world::{World, ip, named, with_subnets};
use crate::id::EndpointId;
use crate::object::{EgressInterface, EndpointState, EngineSpec};
use crate::owner::Runtime;
use crate::takeover::Takeover;

#[track_caller]
fn refuses(world: &mut World, edit: impl FnOnce(&mut ReportContainers), reason: Reason, text: &str) {
    world.refused(next_report(world, N1, edit), reason, &[text]);
}

#[track_caller]
fn contradicts(world: &mut World, edit: impl FnOnce(&mut ReportContainers)) {
    refuses(world, edit, Reason::InvalidName, "the report of node n1 on network web contradicts itself");
}

#[test]
fn the_log_takes_only_the_next_report() {
    let mut world = cluster();
    send(&mut world, N1, |_| ());

    for (base, declaration) in [(0, None), (2, None), (0, Some(Box::default()))] {
        let report = ReportContainers { declaration, ..ReportContainers::empty(WEB, N1, base) };
        refuses(&mut world, |r| *r = report, Reason::EpochMismatch, &format!("not {base}"));
    }
}

#[test]
fn a_declaration_comes_alone_and_from_its_creator() {
    let draft = DraftNetwork { request: named("shop"), written: EngineSpec::default() };
    let mut world = cluster();

    for (network, returned) in [(Some(draft), vec![]), (None, vec![at(10)])] {
        let declaration = Some(Box::new(Declaration { network, ..Declaration::default() }));
        let report = ReportContainers { declaration, returned, ..ReportContainers::empty(WEB, N1, 0) };
        refuses(&mut world, |r| *r = report, Reason::InvalidName, "the declaration of node 2 on network 8 contradicts");
    }
}

#[test]
fn each_part_must_fit_its_report() {
    let cases: [Edit<ReportContainers>; 12] = [
        |r| r.rows.push(Row::of(docker(N2, 20))),
        |r| r.rows.push(Row::of(Endpoint { network: OTHER, ..docker(N1, 10) })),
        |r| r.removed.push(docker(N2, 20).id),
        |r| r.rows = vec![Row::of(docker(N1, 128)), Row::of(docker(N1, 10))],
        |r| r.rows = vec![Row::of(docker(N1, 10)); 2],
        |r| (r.takeovers, r.returned) = (vec![takeover(20)], vec![at(128)]),
        |r| r.takeovers.push(Takeover { network: OTHER, ..takeover(20) }),
        |r| r.copy = Some(copy(N2)),
        |r| r.copy = Some(EngineNetwork { network: OTHER, ..copy(N1) }),
        |r| r.host_listing = Some(Listing::of_host(WEB, N2, Vec::new())),
        |r| r.host_listing = Some(Listing::of_host(OTHER, N1, Vec::new())),
        |r| r.host_listing = Some(host_listing((96 << 10) + 1)),
    ];
    let mut world = cluster();
    start(&mut world, N1, 10);
    start(&mut world, N2, 20);

    for edit in cases {
        contradicts(&mut world, edit);
    }
}

#[test]
fn a_row_must_fit_its_network_and_its_owner() {
    let of_docker: &[Edit<Row>] = &[
        |row| row.endpoint.addresses.clear(),
        |row| row.endpoint.addresses = vec![ip("10.0.1.10")],
        |row| row.endpoint.former_addresses = vec![ip("10.0.1.10")],
        |row| row.endpoint.state = EndpointState::Spare,
        |row| row.endpoint.stored_owner = Some(Owner::Host),
        |row| row.endpoint.egress = Some(EgressInterface { ifname: "eth1".into(), host: 9 }),
        |row| row.workload.as_mut().unwrap().network = OTHER,
        |row| row.workload.as_mut().unwrap().endpoint = EndpointId(1),
        |row| row.listing.as_mut().unwrap().network = OTHER,
        |row| row.listing.as_mut().unwrap().endpoint = EndpointId(1),
    ];
    let of_attach: &[Edit<Row>] = &[
        |row| row.endpoint.engine_id = Some("abc".into()),
        |row| row.endpoint.runtime = Some(Runtime::Cni),
        |row| row.endpoint.placement = None,
        |row| row.endpoint.state = EndpointState::Stopped,
    ];
    let mut world = cluster();

    for (endpoint, cases) in [(start(&mut world, N1, 10), of_docker), (attach(&mut world, N1, 11), of_attach)] {
        let row = labelled(endpoint);
        for edit in cases {
            contradicts(&mut world, |r| r.rows.push(edited(row.clone(), edit)));
        }
        send(&mut world, N1, |r| r.rows.push(row));
    }
}

#[test]
fn a_row_may_have_16_former_addresses_for_each_subnet() {
    let mut world = cluster_with(CreateNetwork { ipv6: true, ..with_subnets("web", &["10.0.0.0/24", "fd00::/64"]) });
    send(&mut world, N1, |r| r.has_runtime = true);

    let former_addresses = (128..144).flat_map(|host| [at(host), ip(&format!("fd00::{host:x}"))]).collect();
    let mut row = Row::of(Endpoint { addresses: vec![at(2), ip("fd00::2")], former_addresses, ..docker(N1, 2) });
    send(&mut world, N1, |r| r.rows.push(row.clone()));

    row.endpoint.former_addresses.push(at(144));
    contradicts(&mut world, |r| r.rows.push(row));
}

#[test]
fn the_texts_of_rows_and_copies_are_checked() {
    let cases: [(Edit<Endpoint>, Reason, &str); 4] = [
        (|e| e.aliases = vec!["db".into(); 257], Reason::TooLarge, "257 aliases"),
        (|e| e.engine_id = Some("a b".into()), Reason::InvalidName, "endpoint of an engine"),
        (|e| e.ports = vec!["80/tcp".into(); 257], Reason::TooLarge, "publishes 257 ports"),
        (|e| e.placement.insert(placement()).sandbox.key.clear(), Reason::InvalidName, "has no namespace"),
    ];
    let mut world = cluster();
    world.ok(grant(N1, at(10)));

    for (edit, reason, text) in cases {
        refuses(&mut world, |r| r.rows.push(Row::of(edited(docker(N1, 10), edit))), reason, text);
    }

    let copy = EngineNetwork { id: "a b".into(), ..copy(N1) };
    refuses(&mut world, |r| r.copy = Some(copy), Reason::InvalidName, "network of an engine");
}

#[test]
fn a_row_takes_nothing_from_other_nodes_or_owners() {
    let cases: [(Edit<Endpoint>, Reason, &str); 6] = [
        (|e| e.addresses = vec![at(12)], Reason::AddressTaken, "no longer has the address 10.0.0.12"),
        (|e| e.addresses = vec![at(20)], Reason::AddressTaken, "no longer has the address 10.0.0.20"),
        (|e| e.mac = mac(20), Reason::MacTaken, "c20 on node n2 has it"),
        (|e| e.id = docker(N2, 20).id, Reason::AlreadyAttached, "an id of endpoint 1020"),
        (|e| e.id = docker(N1, 10).id, Reason::AlreadyAttached, "an id of endpoint 1010"),
        (|e| e.name = "c11".into(), Reason::EndpointNameTaken, "there is a container c11"),
    ];
    let mut world = cluster();
    start(&mut world, N1, 10);
    start(&mut world, N2, 20);
    let attached = attach(&mut world, N1, 11);

    for (edit, reason, text) in cases {
        refuses(&mut world, |r| r.rows.push(Row::of(edited(docker(N1, 128), edit))), reason, text);
    }

    let same_egress = Row::of(Endpoint { id: EndpointId(1), ..attached });
    refuses(&mut world, |r| r.rows.push(same_egress), Reason::AddressTaken, "on the gateway bridge");
}
