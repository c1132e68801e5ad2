//! The rows of `pontoon attach`.

use pontoon_model::block::GrantEndpoint;
use pontoon_model::command::Outcome;
use pontoon_model::level::{BLOCKS, OWNERS};
use pontoon_model::object::{EndpointState, Labels};
use pontoon_model::owner::Owner;

use super::*;

fn user(name: &str) -> Origin {
    Origin { who: name.into(), from: "the admin socket".into() }
}

impl Site {
    /// Returns two hosts, whose engines lack the network.
    fn without_engines() -> Self {
        let mut site = pair();
        site.add_network("plain");
        site
    }

    /// Creates a network, and makes it the network of the next steps.
    fn add_network(&mut self, name: &str) {
        self.network = self.world.network(named(name));
    }

    fn wanted(&self, host: usize, name: &str) -> CreateEndpoint {
        CreateEndpoint { node: self.nodes[host], ..self.world.container(&self.network, 1, name) }
    }

    fn grant_endpoint(&mut self, request: CreateEndpoint) -> Endpoint {
        let Outcome::Endpoint(granted) = self.world.ok(Command::GrantEndpoint(GrantEndpoint { request })) else {
            panic!("no endpoint")
        };
        granted
    }

    fn add_row(&mut self, host: usize, granted: Endpoint) -> Result<Answer, Rejection> {
        let context = self.context(host, &self.world.state);
        self.tables[host].attach(context, granted, Labels::new())
    }

    fn attach(&mut self, host: usize, name: &str) -> Endpoint {
        self.step(host, Event::Replicated);
        let granted = self.grant_endpoint(self.wanted(host, name));
        self.add_row(host, granted.clone()).unwrap();

        let context = self.context(host, &self.world.state);
        self.tables[host].activate(context, &granted).unwrap();
        self.report(host);
        self.world.state.endpoints[&granted.id].clone()
    }

    fn detach(&mut self, host: usize, endpoint: &Endpoint, who: &str) {
        let context = self.context(host, &self.world.state);
        self.tables[host].detach(context, endpoint, user(who));
    }
}

#[test]
fn attach_takes_the_lowest_addresses_and_leaves_no_block_on_a_host_without_an_engine() {
    let mut site = Site::without_engines();
    let attached = [(1, "a"), (0, "b"), (1, "c")].map(|(host, name)| site.attach(host, name));

    assert_eq!(attached.each_ref().map(|own| own.addresses[0]), ["10.0.1.2", "10.0.1.3", "10.0.1.4"].map(ip));
    assert!(attached.iter().all(|own| own.stored_owner == Some(Owner::Attach) && own.state == EndpointState::Active));
    assert_eq!(site.world.state.block_holders(site.network.id).count(), 0);
}

#[test]
fn an_engine_that_comes_after_attach_gets_its_block_and_its_low_address() {
    let mut site = Site::without_engines();
    site.attach(1, "a");

    let copy =
        EngineNetwork { network: site.network.id, node: site.nodes[1], id: "new".into(), containers: Vec::new() };
    site.step(1, Event::Copied(copy, BTreeSet::new()));
    site.report(1);

    let started = site.fill(1);
    assert_eq!(started.len(), 56);
    assert_eq!(started[0].addresses, [ip("10.0.1.3")]);
}

#[test]
fn a_detached_name_gets_its_address_again_and_no_container_of_the_engine_takes_it() {
    let mut site = pair();
    let first = site.attach(0, "db");
    site.detach(0, &first, "alice");
    site.wait(10);
    assert!(site.fill(0).iter().all(|started| started.addresses != first.addresses));

    site.report(0);
    assert!(site.world.state.block_with(site.network.id, first.addresses[0]).is_none());
    assert_eq!(site.attach(0, "db").addresses, first.addresses);
}

#[test]
fn a_name_keeps_its_address_after_a_grant_that_has_made_no_row() {
    let mut site = pair();
    let first = site.attach(0, "db");
    site.detach(0, &first, "alice");
    site.report(0);

    site.grant_endpoint(site.wanted(0, "db"));
    site.step(0, Event::Replicated);
    site.wait(2);
    site.give_back(0);
    assert_eq!(site.attach(0, "db").addresses, first.addresses);
}

#[test]
fn the_audit_log_names_the_author_of_each_detach() {
    let mut site = pair();
    let a = site.attach(0, "a");
    let b = site.attach(0, "b");
    let web = site.run(0, "web");
    site.report(0);

    site.detach(0, &a, "alice");
    site.detach(0, &b, "bob");
    site.stop(0, &web);
    site.report(0);

    let subject = |what: &str| what.split(" (").next().unwrap().to_owned();
    let audit = site.world.state.audit.values().map(|line| format!("{} {}", line.origin.who, subject(&line.what)));
    assert_eq!(audit.collect::<Vec<_>>(), ["alice detached a", "bob detached b", "docker stopped web"]);
}

#[test]
fn two_grants_before_a_report_get_two_addresses_on_the_gateway_bridge() {
    let mut site = pair();
    let granted = ["a", "b"].map(|name| site.grant_endpoint(site.wanted(0, name)));
    assert_eq!(granted[0].egress, granted[1].egress);

    for endpoint in granted {
        site.add_row(0, endpoint).unwrap();
    }
    site.report(0);

    let hosts = site.world.state.endpoints.values().map(|own| own.egress.as_ref().unwrap().host);
    assert_eq!(hosts.collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn the_way_out_passes_to_another_network_of_the_namespace_and_stays_there() {
    let mut site = pair();
    let first = site.attach(0, "db");
    let first_network = site.network.clone();

    site.add_network("back");
    let second = site.grant_endpoint(site.wanted(0, "db"));
    site.add_row(0, second.clone()).unwrap();
    site.report(0);

    let second_network = std::mem::replace(&mut site.network, first_network);
    site.detach(0, &first, "alice");
    site.report(0);

    site.network = second_network;
    let context = site.context(0, &site.world.state);
    site.tables[0].activate(context, &second).unwrap();
    assert_eq!(site.report(0), 1);
    assert_eq!(site.world.state.endpoints[&second.id].egress, first.egress);
}

#[test]
fn of_two_hosts_that_attach_one_mac_the_second_loses_its_row_without_a_warning() {
    let mut site = pair();
    let mac = "02:00:00:00:00:07".parse().ok();
    for host in [0, 1] {
        let granted = site.grant_endpoint(CreateEndpoint { mac, ..site.wanted(host, "db") });
        site.add_row(host, granted).unwrap();
    }

    site.report(0);
    site.report(1);
    assert_eq!(site.world.state.endpoints.values().map(|own| own.node).collect::<Vec<_>>(), [site.nodes[0]]);
    assert_eq!(site.tables[1].holdings[&site.network.id].rows().count(), 0);
    assert_eq!(site.tables[1].losses, Vec::<String>::new());
}

#[test]
fn a_grant_that_the_host_has_returned_makes_no_row() {
    let mut site = Site::without_engines();
    let granted = site.grant_endpoint(site.wanted(0, "late"));
    site.step(0, Event::Replicated);
    site.wait(2);
    site.step(0, Event::Returning);

    assert_eq!(site.add_row(0, granted.clone()), Ok(Answer::Lacks(Some(granted.addresses[0]))));
}

#[test]
fn a_container_of_the_engine_does_not_take_the_name_of_an_attached_one() {
    let mut site = pair();
    let attached = site.attach(0, "db");
    let started = site.run(0, "db");
    site.report(0);

    assert_eq!(site.world.state.endpoints[&attached.id], attached);
    assert!(!site.world.state.endpoints[&started.id].is_named());
}

#[test]
fn a_new_table_has_the_attached_rows_and_leaves_the_endpoints_of_plain_writes_alone() {
    let mut site = pair();
    let rows = ["a", "b"].map(|name| site.attach(0, name).id);
    site.world.endpoint(site.wanted(0, "plain"));

    site.tables[0] = Table::from_replica(site.context(0, &site.world.state), |_| false);
    site.report(0);

    let imported = site.tables[0].holdings[&site.network.id].rows().map(|row| row.endpoint.id);
    assert_eq!(imported.collect::<Vec<_>>(), rows);
    assert_eq!(site.world.state.endpoints.len(), 3);
}

#[test]
fn a_row_stores_its_owner_only_if_each_node_can_keep_it() {
    for (level, stored) in [(BLOCKS, None), (OWNERS, Some(Owner::Engine))] {
        let mut site = pair();
        site.world = site.world.at_level(level);
        let started = site.run(0, "web");
        site.report(0);

        let state = decode_snapshot(&encode_snapshot(&site.world.state)).unwrap();
        assert_eq!(state.endpoints[&started.id].stored_owner, stored);
        assert_eq!(state.endpoints[&started.id].owner(), Owner::Engine);
    }
}

#[test]
fn an_attached_row_has_its_labels_and_takes_its_address_from_the_stock() {
    let mut site = pair();
    let granted = site.grant_endpoint(site.wanted(0, "db"));
    let labels = Labels::from([("tier".into(), "data".into())]);
    let context = site.context(0, &site.world.state);
    site.tables[0].attach(context, granted.clone(), labels.clone()).unwrap();

    assert_eq!(site.row(&granted).workload.as_ref().unwrap().labels, labels);
    assert_eq!(site.holding().stock.get(granted.addresses[0]), None);
}

#[test]
fn attach_respects_the_mac_of_a_takeover_that_the_log_lacks() {
    let mut site = pair();
    let mac = "02:00:00:00:00:07".parse().ok();
    let granted = site.grant_endpoint(CreateEndpoint { mac, ..site.wanted(0, "db") });
    site.learn(Takeover { mac, ..site.takeover("10.0.0.100") });

    assert_eq!(site.add_row(0, granted).unwrap_err().reason, Reason::MacTaken);
}

#[test]
fn the_interfaces_get_the_first_free_names_unless_the_user_has_chosen_one() {
    let mut site = pair();
    let granted = site.grant_endpoint(site.wanted(0, "db"));

    for (taken, keeps_ifname, expected) in
        [("lo", false, ["eth0", "eth1"]), ("eth0 eth2", false, ["eth1", "eth3"]), ("eth0 eth1", true, ["eth0", "eth2"])]
    {
        let taken = taken.split(' ').map(String::from).collect();
        let renamed = with_free_ifnames(&site.world.state, granted.clone(), keeps_ifname, taken);
        assert_eq!([renamed.placement.unwrap().ifname, renamed.egress.unwrap().ifname], expected);
    }
}
