//! Copies of a replica, with changes that the log lacks.

use super::*;
use crate::audit::{Audited, Origin};
use crate::report::{ReportContainers, Row};

#[test]
fn a_view_follows_its_replica_without_the_audit_log() {
    let (mut world, web) = World::with_network();
    let entry =
        Audited { index: LogIndex(1), time: world.now, node: NodeId(1), origin: Origin::engine(), what: "x".into() };
    world.state.insert(entry.into());

    let mut view = world.state.without_audit();
    assert_eq!((&view.nodes, &view.networks, view.audit.len()), (&world.state.nodes, &world.state.networks, 0));

    let removal = world.apply(Command::RemoveNetwork { network: web.id });
    view.copy_from(&world.state, removal.changes);
    assert_eq!((view.networks.len(), view.applied_index), (0, world.state.applied_index));
}

#[test]
fn a_view_anticipates_a_command_unless_it_is_refused() {
    let (World { mut state, .. }, web) = World::with_network();
    let removal = Command::RemoveNetwork { network: web.id };

    let removed = [ObjectKey::Network(web.id), ObjectKey::Lease(web.id, ip("10.0.0.1"))];
    assert_eq!(state.anticipate(&removal), removed.into());
    assert_eq!(state.anticipate(&removal), [].into());
}

#[test]
fn a_view_takes_the_rows_of_a_declaration_only_with_their_network() {
    let (mut world, web) = World::with_network();
    let mut view = world.state.without_audit();
    let endpoint = world.endpoint(world.container(&web, 1, "c1"));
    let report = ReportContainers {
        rows: vec![Row::of(endpoint.clone())],
        declaration: Some(Box::default()),
        ..ReportContainers::empty(web.id, endpoint.node, 0)
    };

    let changed = [ObjectKey::Endpoint(endpoint.id), ObjectKey::Lease(web.id, ip("10.0.0.2"))];
    assert_eq!(view.lay_over(&report), changed.into());
    assert_eq!(view.endpoints, world.state.endpoints);
    assert_eq!(World::founded().state.lay_over(&report), [].into());
}
