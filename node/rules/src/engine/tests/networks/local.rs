//! Tests of pools and new networks without a majority. The host's reserve is 10.192.0.0/12.

use pontoon_model::declaration::DraftNetwork;
use pontoon_model::fixtures::world::{ip, with_subnets};
use pontoon_model::id::Vni;
use pontoon_model::level::DECLARATIONS;
use pontoon_model::selector::Selector;
use pontoon_model::service::CreateService;

use super::*;
use crate::engine::networks::{PoolRequest, can_move, is_handle, must_move};

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

/// Returns a request for a pool on a host with a route to 10.192.1.0/24.
fn requested(family: Family, random: u32) -> NetworkEvent {
    NetworkEvent::Requested(PoolRequest { family, prefix: None, routes: vec![net("10.192.1.0/24")], random })
}

#[test]
fn a_pool_of_the_reserve_avoids_routes_and_used_pools() {
    let mut host = Host::new();
    let first = net("10.192.0.0/24");
    assert_eq!(host.record(requested(Family::V4, 0)), NetworkAnswer::Pool(first));
    assert_eq!(host.record(requested(Family::V4, 0)), NetworkAnswer::Pool(net("10.192.2.0/24")));

    host.record(NetworkEvent::Created(COPY.to_owned(), vec![first], NewNetwork::default()));
    host.record(NetworkEvent::Removing(COPY.to_owned()));
    assert_eq!(host.record(requested(Family::V4, 0)), NetworkAnswer::Pool(first));
}

#[test]
fn a_host_without_a_reserve_gives_a_handle_only_while_its_engine_lacks_a_network() {
    for (mut host, family, random, handle) in [
        (Host::new(), Family::V4, 1, Some("240.0.1.0/24")),
        (Host::new(), Family::V4, u32::MAX, Some("247.255.255.0/24")),
        (Host::new(), Family::V6, u32::MAX, Some("100::7ff:ff00/120")),
        (Host::with_false_pool(), Family::V4, 1, None),
    ] {
        host.world.state.cluster.as_mut().unwrap().feature_level = DECLARATIONS - 1;
        let handle = handle.map(net);

        assert_eq!(host.record(requested(family, random)), handle.map_or(NetworkAnswer::Done, NetworkAnswer::Pool));
        assert!(handle.is_none_or(is_handle));
    }
}

#[test]
fn a_draft_has_the_users_settings_with_a_subnet_and_a_vni_of_the_reserve() {
    let automatic = CreateNetwork { mtu: Some(1300), ..CreateNetwork::default() };
    let seen = SeenNetwork { labels: [("team".to_owned(), "a".to_owned())].into(), ..own(COPY, "new") };

    for (wanted, pool, subnet) in [
        (&automatic, "10.192.5.0/24", Some("10.192.5.0/24")),
        (&automatic, "10.0.9.0/25", Some("10.192.0.0/25")),
        (&automatic, "240.0.1.0/24", None),
        (&with_subnets("", &["10.192.5.0/24"]), "10.192.5.0/24", None),
        (&CreateNetwork { vni: Vni::new(5000), ..CreateNetwork::default() }, "10.192.5.0/24", None),
    ] {
        let mut host = Host::new();
        host.record(NetworkEvent::Created(COPY.into(), vec![net(pool)], NewNetwork::requested(wanted.into(), true)));

        let request = subnet.map(|subnet| CreateNetwork {
            mtu: Some(1300),
            vni: Vni::new(12_000_000),
            labels: seen.labels.clone(),
            force: true,
            engine: Some(EngineRef { node: host.world.me, id: COPY.to_owned() }),
            ..with_subnets("new", &[subnet])
        });
        let draft = request.map(|request| DraftNetwork { request, written: EngineSpec::default() });
        assert_eq!(host.plan(vec![seen.clone()], Vec::new(), false).draft, draft, "{pool} {wanted:?}");
        assert_eq!(host.rows.may_become_draft(host.context(), COPY), draft.is_some(), "{pool} {wanted:?}");
    }
}

#[test]
fn a_copy_waits_while_the_host_offers_its_subnet_to_a_new_network() {
    let mut host = Host::new();
    assert_eq!(host.plan(Vec::new(), Vec::new(), true).due.steps, [EngineStep::Create(host.app.clone())]);

    host.record(NetworkEvent::Offered(pool(0), PoolSource::Local));
    assert_eq!(host.plan(Vec::new(), Vec::new(), true).due.steps, []);
}

#[test]
fn a_refused_network_reports_its_containers_only_as_a_draft() {
    let mut host = Host::new();
    let refusal = NetworkRefusal::new("app", host.app.id, "differs", "undo".to_owned());
    host.record(created(COPY, 0, true));
    host.record(NetworkEvent::Refused(COPY.to_owned(), refusal));
    let due = |host: &Host| host.plan(vec![listed(COPY, "app", 0)], vec![container("web", &[(COPY, "")])], true).due;
    assert_eq!(due(&host).steps, []);

    host.world.reported(host.world.me, &host.app, COPY, &[]);
    host.app_mut().draft = true;
    assert!(matches!(&due(&host).steps[..], [EngineStep::Report(copy)] if copy.containers == [known_container("web")]));
}

#[test]
fn a_lost_draft_gives_way_to_a_new_network_with_its_name() {
    let mut host = Host::new();
    host.world.reported(host.world.me, &host.app, COPY, &[]);
    host.app_mut().draft = true;
    host.record(created("next", 1, true));

    let orphan = listed("orphan", "other", 2);
    let ended = EngineNetwork::removed(host.app.id, host.world.me);
    let steps = vec![EngineStep::remove(&orphan), EngineStep::Report(ended)];
    let due = host.plan(vec![listed("next", "app", 1), orphan], Vec::new(), false).due;
    assert_eq!(due, EnginePlan { steps, ..EnginePlan::default() });
}

#[test]
fn the_containers_of_a_draft_can_move_only_with_their_protection() {
    let mut host = Host::new();

    for (encrypted, internal, is_namesake_encrypted, expected) in [
        (false, false, false, true),
        (true, false, true, true),
        (true, false, false, false),
        (false, true, true, false),
    ] {
        let draft = Network { encrypted, internal, ..host.app.clone() };
        host.app_mut().encrypted = is_namesake_encrypted;
        assert_eq!(can_move(&host.world.state, &draft, host.app.id), expected, "{draft:?} {is_namesake_encrypted}");
    }
}

#[test]
fn a_container_must_move_if_its_address_is_reused_or_outside_the_subnets() {
    let Host { mut world, app, .. } = Host::new();
    let [running, stopped] = ["running", "stopped"].map(|name| world.runs(world.me, &app, name));
    let remote = world.runs(world.other, &app, "remote");
    world.stops(&stopped);
    world.ok(Command::CreateService(CreateService {
        network: app.id,
        name: "web".to_owned(),
        selector: Selector::parse(&["name=running".to_owned()]).unwrap(),
        addresses: vec![ip("10.0.0.100")],
        sticky: false,
        declared: false,
    }));

    for (address, expected) in [
        (running.addresses[0], true),
        (stopped.addresses[0], false),
        (remote.addresses[0], false),
        (ip("10.0.0.100"), true),
        (ip("10.0.0.101"), false),
        (ip("10.0.1.2"), true),
    ] {
        assert_eq!(must_move(&world.state, world.me, &app, address), expected, "{address}");
    }
}
