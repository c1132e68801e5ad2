//! Changes from the log, and the reports that the changes cause.

use super::*;

#[test]
fn a_new_table_has_the_chosen_addresses_and_no_endpoint_that_may_have_ended() {
    let mut site = pair();
    let [dns, _, ended] = ["dns", "web", "ended"].map(|name| site.run(0, name));
    site.set_containers(vec![EngineContainer { fixed: true, ..listed("dns") }, listed("web")]);
    site.report(0);

    site.tables[0] = Table::from_replica(site.context(0, &site.world.state), |own| own.id == ended.id);
    assert_eq!(site.names(), ["dns", "web"]);
    assert_eq!(site.holding().stock.chosen, [dns.addresses[0]].into());
}

#[test]
fn an_older_replica_undoes_no_grant_and_gets_no_report() {
    let mut site = pair();
    let old_replica = site.world.state.clone();
    site.world.ok(site.grant(0, Some(ip("10.0.0.9"))));
    site.step(0, Event::Replicated);

    site.world.state = old_replica;
    site.try_run(0, "db", chosen("10.0.0.9")).unwrap();
    assert_eq!(site.next_report(0), None);
}

#[test]
fn a_row_of_a_reverted_table_gives_way_to_a_conflicting_row_of_the_log() {
    let mut site = pair();
    let reverted = Holding { stock: Stock::default(), ..site.holding().clone() };
    let db = site.run(0, "db");
    site.report(0);
    let own = site.start("own", None).unwrap();

    for (endpoint, expected) in [
        (own.clone(), vec![db.id, own.id]),
        (Endpoint { name: "db".into(), ..own.clone() }, vec![db.id]),
        (Endpoint { mac: db.mac, ..own.clone() }, vec![db.id]),
        (Endpoint { engine_id: db.engine_id, ..own.clone() }, vec![db.id]),
        (Endpoint { addresses: db.addresses, ..own }, vec![db.id]),
    ] {
        let mut holding = reverted.clone();
        holding.insert(Row::of(endpoint.clone()));
        site.tables[0].holdings.insert(db.network, Arc::new(holding));

        site.step(0, Event::Replicated);
        assert_eq!(Vec::from_iter(site.holding().rows().map(|row| row.endpoint.id)), expected, "{endpoint:?}");
    }
}

#[test]
fn an_unreported_row_outlasts_the_loss_of_its_name_but_not_of_its_mac() {
    let mut site = pair();
    let mac = "02:00:00:00:00:07".parse().ok();
    for (id, name, mac) in [("first", "db", None), ("second", "licensed", mac)] {
        site.start(id, mac).unwrap();
        site.identify(id, id, name);
    }

    site.world.endpoint(CreateEndpoint { mac, ..site.world.container(&site.network, 1, "db") });
    site.step(0, Event::Replicated);

    let losses = &site.tables[0].losses;
    assert_eq!(site.names(), ["first"]);
    assert!(losses.len() == 1 && losses[0].starts_with("container licensed has lost a network"), "{losses:?}");
}

#[test]
fn one_report_ends_the_sharing_of_rows_even_without_a_change() {
    let mut site = pair();
    site.step(0, Event::Shared);

    assert_eq!(site.report(0), 1);
}

#[test]
fn a_block_that_lacks_an_eighth_asks_for_a_refill() {
    for (missing, asks) in [(6, false), (7, true)] {
        let mut site = pair();
        let block = site.world.state.blocks.get_mut(&(site.network.id, site.nodes[0])).unwrap();
        block.addresses = block.addresses.iter().copied().skip(missing).collect();
        site.world.state.reindex();

        assert_eq!(site.next_report(0).is_some(), asks, "{missing} of 56");
    }
}

#[test]
fn the_changes_since_an_earlier_holding_rebuild_the_later_one() {
    let mut site = pair();
    site.discover("traefik.");
    let [gone, _] = ["gone", "kept"].map(|name| site.run(0, name));
    let mut on_disk = site.holding().clone();

    site.remove(0, &gone);
    let new = site.run(0, "new");
    site.set_containers(vec![listed("new")]);
    site.list_host(0, &["agent"]);
    site.learn(site.takeover("10.0.0.100"));
    site.link(999, "8080/tcp").unwrap();

    let changes = site.holding().changes_since(&on_disk, new.network, new.node);
    assert_eq!(changes.rows, [site.row(&new).clone()]);
    on_disk.apply(changes);
    assert_eq!(Holding { stock: site.holding().stock.clone(), ..on_disk }, *site.holding());
}
