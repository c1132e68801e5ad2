//! Former addresses, and the addresses of removed networks.

use pontoon_model::container::Health;

use super::*;
use crate::containers::facts::ContainerFacts;
use crate::containers::former::{
    Peers, Successors, absent_hosts, leading_to, marked_as_peer, outside_subnets, peers, successor,
};

impl Site {
    /// Stops a container, and starts it while the engine does not tell its name.
    fn restart_unnamed(&mut self, old: &Endpoint, name: &str) -> Endpoint {
        self.stop(0, old);
        let new = self.run(0, name);
        self.report(0);
        self.wait(5);
        new
    }

    /// Returns the name of the container to which the address of an earlier run leads, according to the log.
    fn leads_to(&self, old: &Endpoint) -> Option<&str> {
        Some(&successor(&self.world.state, self.network.id, old.addresses[0])?.name)
    }
}

#[test]
fn a_former_address_leads_to_its_container_while_that_runs() {
    let mut site = pair();
    let [api, db] = ["api", "db"].map(|name| site.run(0, name));
    let new_db = site.restart_unnamed(&db, "db");
    site.restart_unnamed(&api, "api");
    assert_eq!([&api, &db].map(|old| site.leads_to(old)), [Some("api"), Some("db")]);

    site.stop(0, &new_db);
    site.report(0);
    assert_eq!(site.leads_to(&db), None);

    let again = site.try_run(0, "db", named_request("db")).unwrap();
    site.report(0);
    assert_eq!(again.addresses, new_db.addresses);
    assert_eq!(site.leads_to(&db), Some("db"));
}

#[test]
fn the_temporary_names_of_compose_keep_the_address() {
    let mut site = pair();
    let old = site.run(0, "shop-app-1");
    site.remove(0, &old);

    let new = site.try_run(0, "shop-app-1", named_request("0123456789ab_shop-app-1")).unwrap();
    assert_eq!(new.addresses, old.addresses);

    let stranger = site.try_run(0, "x", named_request("other_shop-app-1")).unwrap();
    assert_ne!(stranger.addresses, old.addresses);
}

#[test]
fn the_former_addresses_follow_a_rename() {
    let mut site = pair();
    let old = site.run(0, "web");
    let new = site.restart_unnamed(&old, "web");

    let names = ContainerNames { id: "id-web".into(), name: "blue".into(), aliases: Vec::new() };
    site.stop(0, &new);
    let Answer::Address(address) = site.step(0, Event::Requested(named_request("web"))) else { panic!("no address") };
    site.step(0, Event::Started(Start { engine_id: "renamed".into(), addresses: vec![address], mac: None }));
    site.step(0, Event::Identified("renamed".into(), names));
    site.report(0);

    assert_eq!(site.leads_to(&old), Some("blue"));
}

#[test]
fn the_address_that_a_running_client_has_seen_outlasts_a_hundred_restarts() {
    let mut site = pair();
    let mut runs = vec![site.run(0, "app")];

    for round in 0..100 {
        if round == 10 {
            site.run(1, "nginx");
            site.report(1);
        }
        let new = site.restart_unnamed(&runs[round], "app");
        runs.push(new);
    }

    for kept in [0, 10, 99] {
        assert_eq!(site.leads_to(&runs[kept]), Some("app"), "run {kept}");
    }
    assert_eq!(site.world.state.endpoints[&runs[100].id].former_addresses.len(), Endpoint::MAX_FORMER);
}

#[test]
fn another_container_gets_a_former_address_last_and_then_alone() {
    let mut site = Site::new(2, "10.0.0.0/28");
    let [old, job] = ["db", "job"].map(|name| site.run(0, name));
    site.restart_unnamed(&old, "db");
    site.remove(0, &job);
    site.wait(5);

    let others = site.fill(0);
    site.report(0);

    assert_eq!(others.last().unwrap().addresses, old.addresses);
    assert_eq!(site.leads_to(&old), None);
}

#[test]
fn a_recall_ends_a_former_address() {
    let mut site = pair();
    let old = site.run(0, "db");
    site.restart_unnamed(&old, "db");

    site.recall("10.0.0.2");
    site.give_back(0);

    assert_eq!(site.leads_to(&old), None);
    site.world.ok(site.attach_at("10.0.0.2"));
}

#[test]
fn the_age_of_a_host_chooses_its_block_whichever_reports_first() {
    // The younger host has reported first.
    let mut site = pair();

    let second_containers = [0, 1].map(|host| site.fill(host)[1].addresses[0]);
    assert_eq!(second_containers, ["10.0.0.128", "10.0.0.184"].map(ip));
}

#[test]
fn the_addresses_outlast_the_removal_of_their_network() {
    let mut before = pair();
    let [db, app] = ["db", "app"].map(|name| before.run(0, name));
    before.remove(0, &db);
    let mut past = PastAddresses::default();
    assert!(past.add_removed(&before.tables[0], &Table::default()));

    let mut site = pair();
    let context = site.context(0, &site.world.state);
    site.tables[0].restore(context, site.network.id, &past.of(["app", "db"]));

    assert_eq!(site.try_run(0, "app", named_request("app")).unwrap().addresses, app.addresses);
    assert_ne!(site.run(0, "stranger").addresses, db.addresses);
    site.run(0, "db");
    site.report(0);
    assert_eq!(site.leads_to(&db), Some("db"));
}

#[test]
fn only_a_running_client_raises_the_need_of_the_address_that_it_has_seen() {
    let mut site = pair();
    let mut runs = vec![site.run(0, "app")];
    runs.push(site.restart_unnamed(&runs[0], "app"));
    let client = site.run(1, "nginx");
    site.report(1);
    for run in 1..4 {
        runs.push(site.restart_unnamed(&runs[run], "app"));
    }
    assert_eq!(site.row(&runs[4]).endpoint.former_addresses, [3, 0, 1, 2].map(|run| runs[run].addresses[0]));

    site.stop(1, &client);
    site.report(1);
    site.step(0, Event::Replicated);
    assert_eq!(site.row(&runs[4]).endpoint.former_addresses, [3, 0, 2, 1].map(|run| runs[run].addresses[0]));
}

#[test]
fn a_stopped_or_removed_container_leaves_an_address_for_its_name() {
    let mut site = pair();
    let [stopped, removed, _] = ["stopped", "removed", "running"].map(|name| site.run(0, name));
    site.stop(0, &stopped);
    site.remove(0, &removed);

    let found = ["stopped", "removed", "running", "unknown"].map(|name| site.holding().has_address_for(name));
    assert_eq!(found, [true, true, false, false]);
}

#[test]
fn a_past_address_may_return_until_a_container_has_had_it() {
    let mut before = pair();
    before.run(0, "db");
    let mut past = PastAddresses::default();
    past.add_removed(&before.tables[0], &Table::default());

    let mut site = pair();
    assert!(past.may_return(&site.tables[0], site.network.id));
    site.run(0, "stranger");
    assert!(!past.may_return(&site.tables[0], site.network.id));
}

#[test]
fn a_past_address_is_kept_once_and_only_a_new_container_gets_it() {
    let mut before = pair();
    let [_, _, app] = ["db", "web", "app"].map(|name| before.run(0, name));
    let mut past = PastAddresses::default();
    past.add_removed(&before.tables[0], &Table::default());
    assert!(past.of(["unknown"]).is_empty() && !past.is_empty());

    let once = past.clone();
    past.add_removed(&before.tables[0], &Table::default());
    assert_eq!(past, once);

    let mut site = pair();
    site.run(0, "web");
    let context = site.context(0, &site.world.state);
    site.tables[0].restore(context, site.network.id, &past.of(["web", "app"]));
    assert!(!site.holding().has_address_for("web"));
    assert_eq!(site.offer(named_request("app")), app.addresses[0]);
}

impl Site {
    /// Starts a container with labels, and reports it.
    fn run_reported(&mut self, host: usize, name: &str, labels: &[(&str, &str)]) -> Endpoint {
        let id = self.run(host, name).id;
        let endpoint = self.tables[host].holdings[&self.network.id].row(id).unwrap().endpoint.clone();

        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        self.step(host, Event::Labelled(Workload::of(&endpoint, labels.collect(), false)));
        self.report(host);
        endpoint
    }

    /// Returns the container to which the address of an earlier run leads while some hosts are dead.
    fn successor_of(&self, old: &Endpoint, dead: &[usize]) -> Option<EndpointId> {
        let absent = dead.iter().map(|host| self.nodes[*host]).collect();
        Some(Successors::of(&self.world.state, self.network.id, &absent).get(old.addresses[0])?.id)
    }
}

#[test]
fn the_addresses_of_a_dead_host_lead_to_a_namesake_until_the_host_is_back() {
    let mut site = pair();
    let first = site.run(0, "api");
    let second = site.restart_unnamed(&first, "api");
    let other = site.run_reported(0, "other", &[]);
    let new = site.run_reported(1, "api", &[]);

    assert_eq!([&first, &second, &other].map(|old| site.successor_of(old, &[0])), [Some(new.id), Some(new.id), None]);
    assert_eq!([&first, &second].map(|old| site.successor_of(old, &[])), [Some(second.id), None]);
    assert_eq!(site.successor_of(&second, &[0, 1]), None);
}

#[test]
fn an_address_follows_a_move_and_its_host_gives_it_away_last() {
    let mut site = Site::new(2, "10.0.0.0/28");
    let [old, job] = ["api", "job"].map(|name| site.run_reported(0, name, &[]));
    let [new, ended_job] = ["api", "job"].map(|name| site.run_reported(1, name, &[]));
    site.stop(1, &ended_job);
    site.report(1);

    site.stop(0, &old);
    site.report(0);
    assert_eq!(site.successor_of(&old, &[]), Some(new.id));

    site.remove(0, &old);
    site.remove(0, &job);
    site.report(0);
    assert_eq!([&old, &job].map(|old| site.successor_of(old, &[])), [Some(new.id), None]);

    site.wait(5);
    assert_eq!(site.fill(0).last().unwrap().addresses, old.addresses);
    site.report(0);
    assert_eq!(site.successor_of(&old, &[]), None);
}

#[test]
fn a_container_that_its_peers_may_know_by_its_address_is_no_successor() {
    let mut site = pair();
    let old = ["replica", "fixed"].map(|name| site.run_reported(1, name, &[]));
    site.run_reported(0, "replica", &[("pontoon.replicas", "true")]);
    let fixed = site.run_reported(0, "fixed", &[]);
    site.set_containers(vec![listed("fixed")]);
    site.report(0);
    assert_eq!(old.each_ref().map(|old| site.successor_of(old, &[1])), [None, Some(fixed.id)]);

    site.set_containers(vec![EngineContainer { fixed: true, ..listed("fixed") }]);
    site.report(0);
    assert_eq!(site.successor_of(&old[1], &[1]), None);
}

#[test]
fn an_address_leads_to_a_serving_rival_under_any_name_and_never_to_a_waiting_one() {
    let mut site = pair();
    let role = |role| [("pontoon.single", "true"), ("role.pontoon", role)];
    let waiting = site.run_reported(0, "blue", &role("waiting 1 shop/db"));
    let serving = site.run_reported(1, "green", &role("serving 2 shop/db"));

    assert_eq!(site.successor_of(&waiting, &[]), Some(serving.id));
    assert_eq!(site.successor_of(&serving, &[1]), None);
}

impl Site {
    /// Returns the evidence that a container is a peer, while some hosts are dead.
    fn peers_of(&self, own: &Endpoint, dead: &[usize]) -> Peers {
        let absent = dead.iter().map(|host| self.nodes[*host]).collect();
        peers(&self.world.state, &self.world.state.endpoints[&own.id], &absent)
    }

    fn mark(&mut self, host: usize, own: &Endpoint) {
        self.step(host, Event::Labelled(marked_as_peer(&self.world.state, own)));
        self.report(host);
    }
}

#[test]
fn a_container_that_has_run_beside_another_one_never_gets_its_address() {
    let mut site = pair();
    let [old, peer] = [0, 1].map(|host| site.run_reported(host, "postgres", &[]));
    assert_eq!(site.peers_of(&peer, &[0]), Peers::None);
    assert_eq!(site.peers_of(&peer, &[]), Peers::IfRunning(vec![(old.node, old.id)]));

    site.mark(1, &peer);
    assert_eq!(site.peers_of(&peer, &[]), Peers::None);
    assert_eq!(site.successor_of(&old, &[0]), None, "the host is dead");

    site.stop(0, &old);
    site.report(0);
    assert_eq!(site.successor_of(&old, &[]), None, "the container is stopped");

    site.remove(0, &old);
    site.report(0);
    assert_eq!(site.successor_of(&old, &[]), None, "the container is removed");
}

#[test]
fn a_container_that_has_started_first_is_no_successor_even_without_a_mark() {
    let mut site = pair();
    site.run_reported(1, "postgres", &[]);
    site.wait(1);
    let old = site.run_reported(0, "postgres", &[]);

    site.stop(0, &old);
    site.report(0);
    assert_eq!(site.successor_of(&old, &[]), None);

    site.remove(0, &old);
    site.report(0);
    assert_eq!(site.successor_of(&old, &[]), None);
}

#[test]
fn only_the_holder_of_a_role_succeeds_a_container_with_a_role() {
    let mut site = Site::new(3, "10.0.0.0/24");
    let role = |role| [("pontoon.single", "true"), ("role.pontoon", role)];
    let old = site.run_reported(0, "db", &role("serving 1 db"));
    let waiting = site.run_reported(1, "db", &role("waiting 1 db"));
    assert_eq!([&old, &waiting].map(|own| site.peers_of(own, &[])), [Peers::None, Peers::None]);

    let stranger = site.run_reported(2, "db", &[]);
    assert_eq!(site.successor_of(&old, &[0]), None);
    assert_eq!(site.peers_of(&stranger, &[0]), Peers::Certain);
}

#[test]
fn a_healthy_namesake_comes_before_an_older_one() {
    let mut site = Site::new(3, "10.0.0.0/24");
    let [dead, older, newer] = [0, 1, 2].map(|host| {
        site.wait(1);
        site.run_reported(host, "api", &[])
    });
    assert_eq!(site.successor_of(&dead, &[0]), Some(older.id));

    site.world.state.endpoints.get_mut(&older.id).unwrap().service.health = Some(Health::Unhealthy);
    assert_eq!(site.successor_of(&dead, &[0]), Some(newer.id));
}

#[test]
fn a_former_address_leads_nowhere_while_another_container_has_it() {
    let mut site = pair();
    let api = site.run_reported(0, "api", &[]);
    let attach = site.attach_at("10.0.0.100");
    site.world.ok(attach);

    let api = Endpoint { former_addresses: ["10.0.0.100", "10.0.0.200"].map(ip).into(), ..api };
    assert_eq!(Vec::from_iter(leading_to(&site.world.state, &api)), [ip("10.0.0.200")]);
}

#[test]
fn only_the_former_addresses_of_another_subnet_are_outside() {
    let mut site = pair();
    let api = site.run_reported(0, "api", &[]);
    site.world.state.endpoints.get_mut(&api.id).unwrap().former_addresses = ["10.0.0.200", "10.9.0.2"].map(ip).into();

    assert_eq!(outside_subnets(&site.world.state, &site.network), [ip("10.9.0.2")].into());
}

#[test]
fn a_host_is_absent_while_it_is_dead_and_until_it_has_confirmed_its_containers() {
    let mut facts = ContainerFacts { dead: Arc::new([1, 2].map(NodeId).into()), ..ContainerFacts::default() };
    facts.doubts.unconfirmed = [2, 3].map(NodeId).into();

    assert_eq!(absent_hosts(&facts), [1, 2, 3].map(NodeId).into());
}
