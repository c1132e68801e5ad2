//! The address for a starting container.

use super::*;
use crate::containers::takeover::DeadHost;

#[test]
fn a_host_that_only_votes_starts_no_container() {
    let mut site = pair();
    site.world.state.nodes.get_mut(&site.nodes[1]).unwrap().voter_only = true;
    let start = Start { engine_id: "e".into(), addresses: vec![ip("10.0.0.3")], mac: None };

    for event in [Event::Requested(ANY), Event::Started(start)] {
        assert_eq!(site.try_step(1, event).unwrap_err().reason, Reason::NodeVoterOnly);
    }
}

#[test]
fn an_address_goes_to_one_container_at_a_time() {
    let mut site = pair();
    site.run(0, "db");
    assert_eq!([site.offer(ANY), site.offer(ANY)], ["10.0.0.128", "10.0.0.129"].map(ip));

    let refusal = site.try_step(0, Event::Requested(chosen("10.0.0.2"))).unwrap_err();
    assert_eq!(refusal.message, "a container cannot have 10.0.0.2 of network app: db on n1 has it");
}

#[test]
fn a_chosen_address_keeps_its_endpoint_for_the_same_name_or_while_all_hosts_answer() {
    for (has_absent_hosts, name) in [(true, "db"), (false, "stranger")] {
        let mut site = Site { has_absent_hosts, ..pair() };
        let db = site.run(0, "db");
        site.stop(0, &db);

        let new = site.try_run(0, name, Request { name: Some(name.into()), ..chosen("10.0.0.2") }).unwrap();
        assert_eq!((new.id, new.mac), (db.id, db.mac), "{name}");
    }
}

#[test]
fn the_last_resorts_are_a_released_address_then_a_stopped_container_s_then_a_chosen_one() {
    let mut site = Site::new(2, "10.0.0.0/28");
    let fixed = site.try_run(0, "fixed", chosen("10.0.0.2")).unwrap();
    let others = site.fill(0);
    site.remove(0, &fixed);
    site.stop(0, &others[0]);
    site.remove(0, &others[1]);

    for holder in [&others[1], &others[0], &fixed] {
        assert_eq!(site.offer(Request { is_last_resort: true, ..ANY }), holder.addresses[0]);
    }
}

/// Returns two hosts. The first host has got 10.0.0.5, which is reserved for `db`.
fn with_reservation() -> Site {
    let address = ip("10.0.0.5");
    let reservations = vec![("db".into(), address)];
    let mut site = Site::with_network(2, CreateNetwork { reservations, ..with_subnets("app", &["10.0.0.0/27"]) });
    assert_eq!(site.step(0, Event::Requested(named_request("db"))), Answer::Lacks(Some(address)));

    let request = HoldAddress {
        network: site.network.id,
        node: site.nodes[0],
        family: Family::V4,
        address: Some(address),
        name: "db".into(),
    };
    site.world.ok(Command::GrantAddress(GrantAddress { request }));
    site
}

#[test]
fn a_reserved_address_goes_only_to_its_name_and_returns_right_after_its_release() {
    let mut site = with_reservation();
    let has_returns = |site: &Site| site.tables[0].has_returns(site.context(0, &site.world.state), site.network.id);

    let refusal = site.try_step(0, Event::Requested(chosen("10.0.0.5"))).unwrap_err();
    assert_eq!(refusal.message, "a container cannot have 10.0.0.5 of network app: it is kept for db");
    site.fill(0);
    assert!(!has_returns(&site));

    let db = site.try_run(0, "db", named_request("db")).unwrap();
    assert_eq!(db.addresses, [ip("10.0.0.5")]);
    assert_eq!(
        site.step(0, Event::Requested(named_request("db"))),
        Answer::Lacks(None),
        "a namesake takes any address"
    );

    site.remove(0, &db);
    assert!(has_returns(&site));
}

#[test]
fn a_takeover_has_the_unused_reserved_addresses_of_the_dead_host() {
    let site = with_reservation();
    let dead = site.world.node(1);
    let takeovers = DeadHost::new(&site.world.state, site.nodes[1], &dead).takeovers(&[], true, None).unwrap();

    assert_eq!(Vec::from_iter(takeovers.iter().map(|taken| taken.address)), [ip("10.0.0.5")]);
}

#[test]
fn only_an_idle_container_without_a_fixed_address_is_restartable() {
    let mut site = pair();
    let [db, _] = ["db", "web"].map(|name| site.run(0, name));
    site.set_containers(vec![listed("db"), EngineContainer { fixed: true, ..listed("dns") }, listed("web")]);
    site.report(0);
    assert_eq!(restartable(&site.world.state, db.node, db.network), []);

    site.stop(0, &db);
    site.report(0);
    assert_eq!(restartable(&site.world.state, db.node, db.network), [listed("db")]);
}
