//! The life of a container of Docker in the table.

use pontoon_model::container::Health;
use pontoon_model::level::IPV6_SWITCHES;
use pontoon_model::object::{EndpointState, Labels};

use super::*;

fn dual_stack() -> Site {
    Site::with_network(1, CreateNetwork { ipv6: true, ..with_subnets("app", &["10.0.0.0/28", "fd00::/64"]) })
}

impl Site {
    /// Starts an endpoint on the first host, with addresses of these families.
    fn start_in(&mut self, families: &[Family]) -> Result<Answer, Rejection> {
        let addresses = families.iter().map(|&family| self.offer(Request { family, ..ANY })).collect();
        self.try_step(0, Event::Started(Start { engine_id: "e".into(), addresses, mac: None }))
    }
}

#[test]
fn a_container_needs_one_address_of_each_subnet_in_order() {
    let mut site = dual_stack();
    for families in [&[Family::V4][..], &[Family::V4, Family::V4], &[Family::V6, Family::V4]] {
        assert_eq!(site.start_in(families).unwrap_err().reason, Reason::InvalidAddress, "{families:?}");
    }
}

#[test]
fn only_a_running_container_in_an_upgraded_cluster_switches_ipv6_off() {
    for (level, runs, is_off) in
        [(IPV6_SWITCHES, true, true), (IPV6_SWITCHES, false, false), (IPV6_SWITCHES - 1, true, false)]
    {
        let mut site = dual_stack();
        site.world = site.world.at_level(level);
        let Ok(Answer::Endpoint(web)) = site.start_in(&[Family::V4, Family::V6]) else { panic!("no endpoint") };
        site.identify("e", "id-web", "web");
        if !runs {
            site.stop(0, &web);
        }

        let context = site.context(0, &site.world.state);
        site.tables[0].set_ipv6_off(context, web.id, true);
        assert_eq!(site.row(&web).endpoint.ipv6_off, is_off, "{level} {runs}");
    }
}

#[test]
fn the_engine_s_id_of_an_endpoint_is_unique_on_all_networks() {
    let mut site = pair();
    site.start("same", None).unwrap();
    assert_eq!(site.start("same", None).unwrap_err().reason, Reason::AlreadyAttached);

    site.network = site.world.network(named("other"));
    site.world.ok(site.grant(0, None));
    assert_eq!(site.start("same", None).unwrap_err().reason, Reason::AlreadyAttached);
}

#[test]
fn a_container_keeps_its_chosen_mac_only_while_it_runs() {
    let mut site = pair();
    let mac = Mac::usual(&[ip("10.0.0.128")]);
    let db = site.start("first", Some(mac)).unwrap();
    site.identify("first", "id-db", "db");

    let next = site.run(0, "next");
    assert!(next.addresses == [ip("10.0.0.128")] && next.mac.may_be_drawn(), "{next:?}");
    assert_eq!(site.start("second", Some(mac)).unwrap_err().reason, Reason::MacTaken);

    site.stop(0, &db);
    assert_eq!(site.start("second", Some(mac)).unwrap().mac, mac);
    assert!(site.row(&db).endpoint.mac.may_be_drawn());
}

#[test]
fn a_recreated_container_has_the_mac_of_its_predecessor() {
    let mut site = pair();
    let old = site.run(0, "db");
    site.remove(0, &old);

    assert_eq!(site.try_run(0, "db", named_request("db")).unwrap().mac, old.mac);
}

#[test]
fn an_identified_container_is_starting_until_it_is_placed() {
    let mut site = pair();
    let db = site.start("e", None).unwrap();
    let progress = |Row { endpoint, .. }: &Row| (endpoint.state, endpoint.service.health, endpoint.aliases.concat());

    let names = ContainerNames { id: "id-db".into(), name: "db".into(), aliases: vec!["early".into()] };
    site.step(0, Event::Identified("e".into(), names));
    assert_eq!(progress(site.row(&db)), (EndpointState::Pending, Some(Health::Starting), "early".into()));

    site.place(0, &db, "db", vec!["late".into()]);
    assert_eq!(progress(site.row(&db)), (EndpointState::Active, None, "late".into()));
}

#[test]
fn a_container_that_has_stopped_unseen_takes_its_labels_to_its_new_endpoint() {
    let mut site = pair();
    let old = site.run(0, "db");
    let labels = Labels::from([("tier".into(), "data".into())]);
    site.step(0, Event::Labelled(Workload::of(&site.row(&old).endpoint, labels.clone(), false)));

    let new = site.start("again", None).unwrap();
    site.identify("again", "id-db", "db");
    site.place(0, &new, "db", Vec::new());

    assert_eq!(site.names(), ["db"]);
    assert_eq!(site.row(&new).workload.as_ref().unwrap().labels, labels);
}

#[test]
fn a_name_passes_to_the_container_that_the_engine_has_named_last() {
    let mut site = pair();
    for id in ["old", "new"] {
        site.start(id, None).unwrap();
        site.identify(id, id, "db");
    }

    assert_eq!(site.names(), ["old", "db"]);
}

#[test]
fn a_stopped_container_follows_a_rename_to_a_free_name() {
    let mut site = pair();
    let [db, _] = ["db", "web"].map(|name| site.run(0, name));
    site.stop(0, &db);

    for (name, expected) in [("web", "db"), ("backup", "backup")] {
        site.set_containers(vec![EngineContainer { name: name.into(), ..listed("db") }]);
        assert_eq!(site.names(), [expected, "web"]);
    }
}

#[test]
fn only_a_new_copy_brings_handles_and_needs_the_replica_on_disk() {
    for (id, is_new) in [("copy", false), ("new", true)] {
        let mut site = pair();
        let old = site.tables[0].clone();
        let network = site.network.id;
        let copy = EngineNetwork { network, node: site.nodes[0], id: id.into(), containers: vec![listed("db")] };
        site.step(0, Event::Copied(copy, [ip("240.0.0.1")].into()));

        assert_eq!(site.tables[0].network_with_handle(ip("240.0.0.1")), is_new.then_some(network));
        assert_eq!(site.tables[0].needs_synced_replica(&old), is_new);
    }
}
