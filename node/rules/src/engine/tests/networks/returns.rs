//! Tests of networks that the engine uses, and that the cluster lacks.

use pontoon_model::fixtures::world::{ip, on, with_subnets};
use pontoon_model::id::Vni;

use super::*;
use crate::engine::networks::{NetworkRequest, Protection, repeated_creation};

/// Returns a host on which Compose has just created `app` with the pool 10.0.1.0/24. The copy has had these containers,
/// and then another host has removed the network.
fn after_remote_removal(containers: &[&str]) -> Host {
    let mut host = Host::new();
    host.use_compose();
    host.app_mut().engine = Some(host.world.other);
    host.record(created(COPY, 1, false));
    host.world.reported(host.world.me, &host.app, COPY, containers);
    host.record(NetworkEvent::Viewed);

    host.world.reported(host.world.me, &host.app, COPY, &[]);
    host.world.ok(Command::RemoveNetwork { network: host.app.id });
    host
}

fn listed_with(subnet: &str) -> SeenNetwork {
    let mut network = listed(COPY, "lost", 0);
    subnet.clone_into(&mut network.written.subnets[0].subnet);
    network
}

#[test]
fn a_removed_network_waits_20_seconds_for_its_first_container_and_keeps_its_name_and_pool() {
    let copy = listed(COPY, "app", 1);

    for (name, subnet, waits) in
        [("app", "10.0.2.0/24", true), ("db", "10.0.1.0/24", true), ("db", "10.0.2.0/24", false)]
    {
        let mut host = after_remote_removal(&[]);
        let create = EngineStep::Create(network(host.world.ok(Command::CreateNetwork(with_subnets(name, &[subnet])))));
        let steps = |host: &Host| host.plan(vec![copy.clone()], Vec::new(), true).due.steps;

        host.world.now += Duration::from_secs(19);
        assert_eq!(steps(&host), (!waits).then(|| create.clone()).as_slice(), "{name} {subnet}");

        host.world.now += Duration::from_secs(1);
        assert_eq!(steps(&host), [EngineStep::remove(&copy), create], "{name} {subnet}");
    }

    let used = after_remote_removal(&["web"]);
    assert_eq!(used.plan(vec![copy.clone()], Vec::new(), true).due.steps, [EngineStep::remove(&copy)]);
}

#[test]
fn a_container_brings_back_a_network_of_compose_or_a_lost_draft() {
    assert_eq!(after_remote_removal(&[]).meaning(1), PoolMeaning::Returning);
    let in_reserve = || listed_with("10.192.0.0/24");

    for (mut host, network, has_container, returns) in [
        (after_remote_removal(&[]), listed(COPY, "app", 1), true, true),
        (after_remote_removal(&[]), listed(COPY, "app", 1), false, false),
        (Host::new(), in_reserve(), true, true),
        (Host::new(), SeenNetwork { made_for: Some(NetworkId(99)), ..in_reserve() }, true, false),
        (Host::new(), listed_with("10.0.1.0/24"), true, false),
        (Host::new(), own(COPY, "lost"), true, false),
    ] {
        let containers = Vec::from_iter(has_container.then(|| container("web", &[(COPY, "")])));
        let seen = SeenEngine { networks: vec![network.clone()], containers, ..SeenEngine::default() };
        host.record(NetworkEvent::Listed(seen.networks.clone()));

        assert_eq!(host.rows.forgotten(host.context(), &seen), returns.then_some(network).as_slice(), "{seen:?}");
    }
}

#[test]
fn a_row_learns_the_protection_of_its_network_and_keeps_it_for_a_repeated_creation() {
    let mut host = Host::with_false_pool();
    let before = host.rows.clone();
    assert!(!host.rows.awaits_view(host.context()) && !host.rows.needs_synced_replica(&before));

    let modes = Labels::from(["pontoon.policy", "pontoon.egress"].map(|key| (key.to_owned(), "enforce".to_owned())));
    host.app_mut().labels.clone_from(&modes);
    host.app_mut().encrypted = true;
    assert!(host.rows.awaits_view(host.context()));

    host.record(NetworkEvent::Viewed);
    assert!(!host.rows.awaits_view(host.context()) && host.rows.needs_synced_replica(&before));

    host.world = World::new();
    host.record(created(COPY, 1, false));
    let all = Protection { is_enforced: true, is_egress_enforced: true, is_encrypted: true };
    assert_eq!(host.rows.protection(COPY), all);
    assert_eq!(host.rows.wanted_labels(&listed(COPY, "app", 1)), modes);
}

#[test]
fn a_request_keeps_the_users_settings_and_the_encryption_that_the_containers_had() {
    let wanted = CreateNetwork {
        mtu: Some(1300),
        vni: Vni::new(5000),
        internal: true,
        ipv6: true,
        no_ipv4: true,
        encrypted: Some(false),
        multicast: true,
        discover: vec!["traefik.".to_owned()],
        ..with_subnets("", &["fd00::/64"])
    };

    for is_encrypted in [false, true] {
        let request = NetworkRequest::from(&wanted).keeping(Protection { is_encrypted, ..Protection::default() });
        assert_eq!(CreateNetwork::from(&request), CreateNetwork { encrypted: Some(is_encrypted), ..wanted.clone() });
    }
}

#[test]
fn a_repeated_creation_has_the_engines_subnets_and_needs_a_free_name() {
    let host = Host::new();
    let settings = CreateNetwork { internal: true, ..CreateNetwork::default() };
    let repeated = |listed: &SeenNetwork| repeated_creation(host.context(), listed, settings.clone());
    let mut lost = own(COPY, "lost");
    lost.written.subnets.push(WrittenSubnet {
        subnet: "10.0.1.0/24".to_owned(),
        ip_range: "10.0.1.128/25".to_owned(),
        gateway: "10.0.1.9".to_owned(),
        aux_addresses: [("db".to_owned(), "10.0.1.7".to_owned())].into(),
    });

    let ip_range = "10.0.1.128/25".parse().ok();
    let expected = CreateNetwork {
        name: "0123456789ab".to_owned(),
        subnets: vec![WantedSubnet { gateway: Some(ip("10.0.1.9")), ip_range, ..on("10.0.1.0/24") }],
        reservations: vec![("db".to_owned(), ip("10.0.1.7"))],
        engine: Some(EngineRef { node: host.world.me, id: COPY.to_owned() }),
        ..settings.clone()
    };
    assert_eq!(repeated(&lost), Some(expected));
    assert_eq!(repeated(&listed(COPY, "app", 1)), None);
    assert_eq!(repeated(&listed_with("240.0.1.0/24")), None, "a handle is no subnet");
}
