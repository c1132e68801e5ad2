//! The table against the real log, with stepped time.

mod attached;
mod comparison;
mod drafts;
mod follow;
mod former;
mod requests;
mod rows;
mod runtime;
mod takeovers;

use std::time::Duration;

use pontoon_model::block::{GrantAddress, RecallAddress, RetireNetwork};
use pontoon_model::codec::{decode_snapshot, encode_snapshot};
use pontoon_model::command::{Command, ConfigureNetwork, CreateEndpoint, CreateNetwork, HoldAddress};
use pontoon_model::discovery::{LabelPrefixes, ListedContainer};
use pontoon_model::fixtures::world::{World, ip, named, report, with_subnets};
use pontoon_model::fixtures::{admission, unchanged};
use pontoon_model::host_link::ReportPorts;
use pontoon_model::id::Mac;
use pontoon_model::object::{EngineContainer, Family, Sandbox};
use pontoon_model::report::ReportContainers;

use super::*;
use crate::containers::inventory::{Description, Inventory};
use crate::features::discovery::listings;

/// Hosts with one network. A host is cut off until the test lets it report.
struct Site {
    world: World,
    network: Network,
    nodes: Vec<NodeId>,
    tables: Vec<Table>,
    steps: u64,
    has_absent_hosts: bool,
}

impl Site {
    fn new(hosts: u8, subnet: &str) -> Self {
        Self::with_network(hosts, with_subnets("app", &[subnet]))
    }

    fn with_network(hosts: u8, wanted: CreateNetwork) -> Self {
        let mut world = World::founded();
        (2..=hosts).for_each(|n| drop(world.ok(Command::AdmitNode(admission(n)))));
        let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        nodes.iter().for_each(|node| drop(world.ok(Command::ReportNode(report(*node)))));

        let network = world.network(wanted);
        let tables = vec![Table::default(); nodes.len()];
        let mut site = Self { world, network, nodes, tables, steps: 0, has_absent_hosts: false };

        for (host, node) in site.nodes.clone().into_iter().enumerate().rev() {
            let copy = EngineNetwork { network: site.network.id, node, id: "copy".into(), containers: Vec::new() };
            site.step(host, Event::Copied(copy, BTreeSet::new()));
            site.report(host);
        }
        site
    }

    fn context<'a>(&self, host: usize, replica: &'a State) -> Context<'a> {
        let Self { steps: random, has_absent_hosts, .. } = *self;
        Context { replica, me: self.nodes[host], now: self.world.now, random, has_absent_hosts }
    }

    fn step(&mut self, host: usize, event: Event) -> Answer {
        self.try_step(host, event).unwrap()
    }

    fn try_step(&mut self, host: usize, event: Event) -> Result<Answer, Rejection> {
        self.steps += 1;
        let context = self.context(host, &self.world.state);
        self.tables[host].step(context, self.network.id, event)
    }

    fn next_report(&mut self, host: usize) -> Option<ReportContainers> {
        self.step(host, Event::Replicated);
        self.tables[host].next_report(self.context(host, &self.world.state), self.network.id)
    }

    /// Reports until the log has everything. Returns the number of writes.
    fn report(&mut self, host: usize) -> usize {
        for writes in 0..20 {
            let Some(report) = self.next_report(host) else { return writes };
            self.world.ok(Command::ReportContainers(report));
        }
        panic!("the reports do not end");
    }

    fn give_back(&mut self, host: usize) {
        self.step(host, Event::Returning);
        self.report(host);
    }

    fn wait(&mut self, seconds: u64) {
        self.world.now += Duration::from_secs(seconds);
    }

    fn grant(&self, host: usize, address: Option<IpAddr>) -> Command {
        let network = self.network.id;
        let request = HoldAddress { network, node: self.nodes[host], family: Family::V4, address, name: String::new() };
        Command::GrantAddress(GrantAddress { request })
    }

    fn recall(&mut self, address: &str) {
        self.world.ok(Command::RecallAddress(RecallAddress { network: self.network.id, address: ip(address) }));
    }

    fn attach_at(&self, address: &str) -> Command {
        let wanted = self.world.container(&self.network, 1, "attached");
        Command::CreateEndpoint(CreateEndpoint { addresses: vec![ip(address)], ..wanted })
    }

    fn run(&mut self, host: usize, name: &str) -> Endpoint {
        self.try_run(host, name, ANY).unwrap()
    }

    fn try_run(&mut self, host: usize, name: &str, request: Request) -> Option<Endpoint> {
        let Answer::Address(address) = self.step(host, Event::Requested(request)) else { return None };
        let start = Start { engine_id: format!("e{}", self.steps), addresses: vec![address], mac: None };
        let Answer::Endpoint(endpoint) = self.step(host, Event::Started(start)) else { panic!("no endpoint") };

        self.place(host, &endpoint, name, Vec::new());
        Some(*endpoint)
    }

    fn place(&mut self, host: usize, endpoint: &Endpoint, name: &str, aliases: Vec<String>) {
        let engine_id = endpoint.engine_id.clone().unwrap();
        let placed = PlaceEndpoint {
            endpoint: endpoint.id,
            epoch: endpoint.epoch,
            name: name.into(),
            container_id: format!("id-{name}"),
            aliases,
            sandbox: Sandbox { netns: engine_id.clone(), key: engine_id.clone() },
            ifname: "eth0".into(),
            ports: Vec::new(),
            service: Default::default(),
        };
        self.step(host, Event::Placed(engine_id, Box::new(placed)));
    }

    fn stop(&mut self, host: usize, endpoint: &Endpoint) {
        self.step(host, Event::Stopped(endpoint.engine_id.clone().unwrap()));
    }

    fn remove(&mut self, host: usize, endpoint: &Endpoint) {
        self.stop(host, endpoint);
        self.step(host, Event::Removed(endpoint.id));
    }

    /// Starts containers until the host has no address left.
    fn fill(&mut self, host: usize) -> Vec<Endpoint> {
        std::iter::from_fn(|| self.try_run(host, &format!("c{}", self.steps), ANY)).collect()
    }
}

/// Single steps of the first host.
impl Site {
    fn holding(&self) -> &Holding {
        &self.tables[0].holdings[&self.network.id]
    }

    fn row(&self, endpoint: &Endpoint) -> &Row {
        self.holding().row(endpoint.id).unwrap()
    }

    /// Returns the names in the rows, the oldest first.
    fn names(&self) -> Vec<&str> {
        self.holding().rows().map(|row| &*row.endpoint.name).collect()
    }

    fn offer(&mut self, request: Request) -> IpAddr {
        let Answer::Address(address) = self.step(0, Event::Requested(request)) else { panic!("no address") };
        address
    }

    fn start(&mut self, engine_id: &str, mac: Option<Mac>) -> Result<Endpoint, Rejection> {
        let start = Start { engine_id: engine_id.into(), addresses: vec![self.offer(ANY)], mac };
        let Answer::Endpoint(endpoint) = self.try_step(0, Event::Started(start))? else { panic!("no endpoint") };
        Ok(*endpoint)
    }

    fn identify(&mut self, engine_id: &str, id: &str, name: &str) {
        let names = ContainerNames { id: id.into(), name: name.into(), aliases: Vec::new() };
        self.step(0, Event::Identified(engine_id.into(), names));
    }

    fn set_containers(&mut self, containers: Vec<EngineContainer>) {
        let copy = EngineNetwork { network: self.network.id, node: self.nodes[0], id: "copy".into(), containers };
        self.step(0, Event::Copied(copy, BTreeSet::new()));
    }

    /// Declares the host link with one open port.
    fn link(&mut self, random: u64, port: &str) -> Result<(), Rejection> {
        let open = [port.parse().unwrap()].into();
        let ports = ReportPorts {
            network: self.network.id,
            node: self.nodes[0],
            ifname: "link".into(),
            open,
            taken: [].into(),
        };
        let context = Context { random, ..self.context(0, &self.world.state) };
        self.tables[0].declare_link(context, ports)
    }

    /// Returns a takeover by the second host.
    fn takeover(&self, address: &str) -> Takeover {
        Takeover {
            network: self.network.id,
            address: ip(address),
            round: 1,
            node: self.nodes[1],
            from: self.nodes[0],
            container: String::new(),
            mac: None,
            origin: None,
        }
    }

    fn learn(&mut self, takeover: Takeover) {
        let context = self.context(0, &self.world.state);
        self.tables[0].learn(context, &[takeover]);
    }
}

const ANY: Request = Request { family: Family::V4, address: None, name: None, is_last_resort: false };

fn named_request(name: &str) -> Request {
    Request { name: Some(name.into()), ..ANY }
}

fn chosen(address: &str) -> Request {
    Request { address: Some(ip(address)), ..ANY }
}

/// Returns the container of [`Site::run`] as its engine lists it.
fn listed(name: &str) -> EngineContainer {
    EngineContainer { id: format!("id-{name}"), name: name.into(), fixed: false }
}

fn pair() -> Site {
    Site::new(2, "10.0.0.0/24")
}

#[test]
fn each_of_two_hosts_starts_56_containers_alone_and_reports_them_in_one_write() {
    let mut site = pair();
    let started = [0, 1].map(|host| site.fill(host));
    assert_eq!(started.each_ref().map(Vec::len), [56, 56]);
    assert_eq!(started.each_ref().map(|all| all[0].addresses[0]), ["10.0.0.2", "10.0.0.3"].map(ip));

    for by_hand in ["10.0.0.4", "10.0.0.10", "10.0.0.100", "10.0.0.200", "10.0.0.254"] {
        assert!(site.world.state.block_with(site.network.id, ip(by_hand)).is_none(), "{by_hand}");
    }
    assert_eq!([0, 1].map(|host| site.report(host)), [1, 1]);
    assert_eq!(site.world.state.endpoints.len(), 112);
}

#[test]
fn one_host_fills_a_whole_network() {
    for (subnet, size) in [("10.0.0.0/24", 253), ("10.0.0.0/29", 5), ("10.0.0.0/30", 1)] {
        let mut site = Site::new(3, subnet);
        for _ in 0..40 {
            site.fill(1);
            site.wait(2);
            [1, 0, 2].into_iter().for_each(|host| site.give_back(host));
            site.world.apply(site.grant(1, None));
        }
        assert_eq!(site.world.state.endpoints.len(), size, "{subnet}");
    }
}

#[test]
fn in_a_large_cluster_only_hosts_with_containers_have_blocks() {
    let mut site = Site::new(8, "10.0.0.0/24");
    assert!(site.world.state.blocks.is_empty());

    site.world.ok(site.grant(5, None));
    let first = site.run(5, "web");
    site.report(5);
    assert_eq!(site.world.state.block(site.network.id, site.nodes[5]).addresses.len(), 56);

    site.remove(5, &first);
    site.report(5);
    site.wait(2);
    site.give_back(5);
    assert_eq!(site.world.state.block_holders(site.network.id).count(), 0);
}

#[test]
fn a_container_gets_its_old_address_only_if_its_name_is_certain() {
    let mut site = pair();
    let [api, db] = ["api", "db"].map(|name| site.run(0, name));
    site.stop(0, &api);
    site.stop(0, &db);

    let unknown = site.run(0, "db");
    assert!(![&api.addresses, &db.addresses].contains(&&unknown.addresses));
    let known = site.try_run(0, "api", Request { name: Some("api".into()), ..ANY }).unwrap();
    assert_eq!((known.id, known.mac, known.addresses), (api.id, api.mac, api.addresses));

    site.report(0);
    assert_eq!(site.world.state.endpoints.len(), 2, "the old row of db is gone");
}

#[test]
fn a_recreated_container_keeps_its_address_while_its_host_returns_a_surplus() {
    let mut site = Site::new(3, "10.0.0.0/27");
    let names = ["api", "db", "web"];
    let old = names.map(|name| site.run(0, name));
    site.report(0);
    let held = |site: &Site| site.world.state.block(site.network.id, site.nodes[0]).addresses.len();
    let held_before = held(&site);

    for endpoint in &old {
        site.remove(0, endpoint);
        site.report(0);
        site.wait(2);
        site.give_back(0);
    }
    assert!(held(&site) < held_before + old.len(), "the host has returned nothing");

    let new = names.map(|name| site.try_run(0, name, named_request(name)).unwrap());
    assert_eq!(new.map(|own| own.addresses), old.map(|own| own.addresses));
}

#[test]
fn the_address_that_has_been_free_longest_comes_first_but_not_at_once() {
    let mut site = pair();
    let all = site.fill(0);
    site.remove(0, &all[7]);
    site.remove(0, &all[3]);
    assert_eq!(site.try_run(0, "early", ANY), None);

    site.wait(5);
    assert_eq!(site.run(0, "next").addresses, all[7].addresses);
}

#[test]
fn a_reused_address_has_a_new_mac_while_a_host_may_know_its_last_holder() {
    for has_absent_hosts in [false, true] {
        let mut site = Site { has_absent_hosts, ..Site::new(2, "10.0.0.0/29") };
        let old = site.fill(0).remove(0);
        site.remove(0, &old);
        site.wait(5);

        let new = site.run(0, "stranger");
        assert_eq!(old.mac, Mac::usual(&new.addresses));
        assert_eq!(new.mac != old.mac, has_absent_hosts);
    }
}

#[test]
fn a_chosen_address_waits_for_its_container_and_then_returns() {
    let mut site = pair();
    let fixed = Request { address: Some(ip("10.0.0.9")), ..ANY };
    assert_eq!(site.step(0, Event::Requested(fixed.clone())), Answer::Lacks(fixed.address));
    site.world.ok(site.grant(0, fixed.address));

    for _ in 0..2 {
        let db = site.try_run(0, "db", fixed.clone()).unwrap();
        site.remove(0, &db);
        site.wait(61);
        site.fill(0);
    }
    site.give_back(0);
    site.world.ok(site.attach_at("10.0.0.9"));
}

#[test]
fn a_recall_frees_an_address_only_if_no_container_has_it() {
    let mut site = pair();
    site.run(1, "unreported");
    site.recall("10.0.0.3");
    site.recall("10.0.0.184");
    site.world.refused(site.attach_at("10.0.0.184"), Reason::AddressTaken, &["n2 keeps it"]);

    site.give_back(1);
    site.world.refused(site.attach_at("10.0.0.3"), Reason::AddressTaken, &["unreported on n2 has it"]);
    site.world.ok(site.attach_at("10.0.0.184"));
}

#[test]
fn a_returned_address_is_not_used_with_an_older_replica_or_an_older_table() {
    let mut site = pair();
    let old_replica = site.world.state.clone();
    let old_table = site.tables[1].clone();
    site.recall("10.0.0.3");
    site.give_back(1);

    let replica = std::mem::replace(&mut site.world.state, old_replica);
    assert!(site.fill(1).iter().all(|started| started.addresses != [ip("10.0.0.3")]));

    site.world.state = replica;
    site.tables[1] = old_table;
    assert!(site.fill(1).iter().all(|started| started.addresses != [ip("10.0.0.3")]));
}

#[test]
fn an_older_table_takes_no_endpoint_from_a_running_container() {
    let mut site = pair();
    let old_table = site.tables[1].clone();
    for name in ["web", "db"] {
        site.run(1, name);
        site.report(1);
    }

    site.tables[1] = old_table;
    assert_eq!(site.tables[1].unreported(&site.world.state, site.nodes[1]), []);
    assert_eq!(site.report(1), 0);
}

#[test]
fn a_late_report_and_a_foreign_address_are_refused() {
    let mut site = pair();
    let web = site.run(0, "web");
    let late = site.next_report(0).unwrap();

    let mut foreign = late.clone();
    foreign.rows[0].endpoint.addresses = vec![ip("10.0.0.3")];
    site.world.refused(Command::ReportContainers(foreign), Reason::AddressTaken, &["10.0.0.3"]);

    site.stop(0, &web);
    site.report(0);
    site.world.refused(Command::ReportContainers(late), Reason::EpochMismatch, &["n1"]);
}

#[test]
fn a_large_report_arrives_in_parts_although_all_names_have_moved() {
    let mut site = pair();
    let all = site.fill(0);
    let aliases: Vec<String> = (0..40).map(|n| format!("{n:a>200}")).collect();

    for shift in [0, 30] {
        for (n, endpoint) in all.iter().enumerate() {
            site.place(0, endpoint, &format!("name{}", (n + shift) % all.len()), aliases.clone());
        }
        assert!(site.report(0) > 2);
        assert_eq!(site.world.state.endpoints.len(), all.len());
    }
}

#[test]
fn a_view_has_the_unreported_containers_and_returns_to_the_replica() {
    let mut site = pair();
    let old = site.run(1, "web");
    site.report(1);
    site.remove(1, &old);
    let new = site.run(1, "web");

    let replica = &site.world.state;
    let mut view = replica.clone();
    let overlaid = view.lay_over(&site.tables[1].unreported(replica, site.nodes[1])[0]);
    assert_eq!(Vec::from_iter(view.endpoints_called(site.network.id, "web").map(|found| found.id)), [new.id]);

    view.copy_from(replica, overlaid);
    assert_eq!(view, *replica);
}

#[test]
fn the_subnet_and_the_vni_of_a_removed_network_wait_for_a_silent_host() {
    let mut site = pair();
    site.run(1, "unknown");
    site.world.ok(Command::RetireNetwork(RetireNetwork { network: site.network.id, silent: [site.nodes[1]].into() }));

    let same_subnet = Command::CreateNetwork(with_subnets("again", &["10.0.0.0/24"]));
    let same_vni = Command::CreateNetwork(CreateNetwork { vni: Some(site.network.vni), ..named("again") });
    site.world.refused(same_subnet.clone(), Reason::SubnetOverlap, &["waits for node n2"]);
    site.world.refused(same_vni, Reason::VniTaken, &["waits for node n2"]);
    let other = site.world.network(named("other"));
    assert!(other.vni != site.network.vni && other.subnets != site.network.subnets);

    site.report(1);
    assert!(site.tables[1].losses[0].contains("container unknown has lost a network"));
    site.world.ok(same_subnet);
}

#[test]
fn an_unused_block_does_not_keep_its_node_in_the_cluster() {
    let mut site = pair();
    site.world.ok(Command::RemoveNode { node: site.nodes[1], force: false });
    site.world.ok(site.attach_at("10.0.0.3"));
}

#[test]
fn the_reports_end_although_a_refill_wants_a_returned_address() {
    let mut site = pair();
    Arc::make_mut(site.tables[1].holdings.get_mut(&site.network.id).unwrap()).stock.chosen.insert(ip("10.0.0.184"));
    site.wait(61);

    site.step(1, Event::Returning);
    assert_eq!(site.report(1), 1);
}

#[test]
fn a_stranger_with_a_chosen_address_does_not_pass_for_its_last_holder() {
    let mut site = Site { has_absent_hosts: true, ..pair() };
    let db = site.run(0, "db");
    site.stop(0, &db);

    let request = Request { address: Some(db.addresses[0]), name: Some("stranger".into()), ..ANY };
    let stranger = site.try_run(0, "stranger", request).unwrap();
    assert!(stranger.id != db.id && stranger.mac != db.mac);
}

#[test]
fn a_container_that_restarts_on_a_reverted_disk_keeps_its_endpoint() {
    let mut site = pair();
    let db = site.run(1, "db");
    site.stop(1, &db);
    site.report(1);
    let old_replica = site.world.state.clone();
    let old_table = site.tables[1].clone();
    for name in ["one", "two"] {
        site.run(1, name);
        site.report(1);
    }

    site.wait(60);
    site.tables[1] = old_table;
    let replica = std::mem::replace(&mut site.world.state, old_replica);
    let again = site.try_run(1, "db", Request { name: Some("db".into()), ..ANY }).unwrap();

    site.world.state = replica;
    site.report(1);
    assert_eq!(site.world.state.endpoints[&db.id].engine_id, again.engine_id);
}

#[test]
fn each_of_two_hosts_starts_two_containers_alone_on_a_network_of_five_addresses() {
    let mut site = Site::new(2, "10.0.0.0/29");
    assert_eq!([0, 1].map(|host| site.fill(host).len()), [2, 2]);
}

impl Site {
    fn discover(&mut self, prefixes: &str) {
        let discover = Some(LabelPrefixes { prefixes: vec![prefixes.to_owned()] });
        self.world.ok(Command::ConfigureNetwork(ConfigureNetwork { discover, ..unchanged(self.network.id) }));
    }

    /// Gives a host's table the listings for an inventory. Each container has one label of the given size. Returns the
    /// warnings.
    fn list(&mut self, host: usize, containers: &[(&str, usize)]) -> Vec<String> {
        let mut inventory = Inventory::default();
        for (name, size) in containers {
            let labels = [("traefik.rule".into(), "x".repeat(*size)), ("private".into(), "y".repeat(1 << 16))].into();
            let listed =
                ListedContainer { id: format!("id-{name}"), name: (*name).into(), labels, ..Default::default() };
            inventory.containers.insert(listed.id.clone(), Arc::new(Description { listed, ..Default::default() }));
        }

        let mut changes = listings::changes(&self.world.state, &self.tables[host], &inventory);
        self.step(host, Event::Listed(changes.listings.remove(&self.network.id).unwrap_or_default()));
        changes.hidden.into_values().collect()
    }

    fn listed_names(&self) -> BTreeSet<&str> {
        self.world.state.listings.values().map(|listing| &*listing.containers[0].name).collect()
    }
}

#[test]
fn a_listing_reaches_the_log_and_a_backup_and_ends_with_its_container() {
    let mut site = Site::new(2, "10.0.0.0/24");
    site.discover("traefik.");
    let web = site.run(1, "web");

    assert_eq!(site.list(1, &[("web", 10)]), [""; 0]);
    assert_eq!(site.tables[1].unreported(&site.world.state, site.nodes[1])[0].rows[0].listing.iter().count(), 1);
    site.report(1);
    let labels = &site.world.state.listing(&web).unwrap().containers[0].labels;
    assert_eq!(labels.keys().collect::<Vec<_>>(), ["traefik.rule"]);
    assert_eq!(decode_snapshot(&encode_snapshot(&site.world.state)).unwrap().listings, site.world.state.listings);

    // A container that the inventory lacks for a moment keeps its listing.
    site.list(1, &[]);
    assert_eq!(site.report(1), 0);

    site.remove(1, &web);
    site.report(1);
    assert!(site.world.state.listings.is_empty());
}

#[test]
fn the_end_of_discovery_removes_the_listings_of_a_silent_host_and_its_reports_end() {
    let mut site = Site::new(2, "10.0.0.0/24");
    site.discover("traefik.");
    site.run(1, "web");
    site.list(1, &[("web", 10)]);
    site.report(1);
    site.list(1, &[("web", 20)]);
    let late = site.next_report(1).unwrap();

    site.discover("off");
    assert!(site.world.state.listings.is_empty());

    site.world.ok(Command::ReportContainers(late));
    assert!(site.world.state.listings.is_empty());
    assert_eq!(site.report(1), 0);
}

impl Site {
    /// Gives a host's table the listing of these labelled containers with the host's network.
    fn list_host(&mut self, host: usize, names: &[&str]) {
        let mut inventory = Inventory::default();
        for name in names {
            let labels = [("traefik.enable".into(), "true".into())].into();
            let listed = ListedContainer { id: (*name).into(), name: (*name).into(), labels, ..Default::default() };
            let description = Description { listed, network_mode: "host".into(), ..Default::default() };
            inventory.containers.insert((*name).into(), Arc::new(description));
        }

        let mut changes =
            listings::changes_with_host(&self.world.state, self.nodes[host], &self.tables[host], &inventory);
        self.step(host, Event::Listed(changes.listings.remove(&self.network.id).unwrap_or_default()));
    }
}

#[test]
fn the_listing_of_a_host_waits_for_its_level_and_ends_with_its_containers_or_its_node() {
    let mut site = Site::new(2, "10.0.0.0/24");
    site.discover("traefik.");
    let set_level = |site: &mut Site, level| site.world.state.cluster.as_mut().unwrap().feature_level = level;

    set_level(&mut site, pontoon_model::level::HOST_LISTINGS - 1);
    site.list_host(1, &["agent"]);
    assert_eq!(site.report(1), 0);

    set_level(&mut site, pontoon_model::level::HOST_LISTINGS);
    for names in [&["agent"][..], &[], &["other"]] {
        site.list_host(1, names);
        assert_eq!(site.report(1), 1);
        assert_eq!(Vec::from_iter(site.listed_names()), names);
    }
    assert_eq!(decode_snapshot(&encode_snapshot(&site.world.state)).unwrap().listings, site.world.state.listings);

    site.world.ok(Command::RemoveNode { node: site.nodes[1], force: true });
    assert!(site.world.state.listings.is_empty());
}

#[test]
fn labels_past_a_limit_hide_only_their_container() {
    let mut site = Site::new(1, "10.0.0.0/24");
    site.discover("traefik.");
    let big = site.run(0, "big");
    site.run(0, "small");

    let warnings = site.list(0, &[("big", 32 << 10), ("small", 10)]);
    site.report(0);

    assert!(warnings.len() == 1 && warnings[0].contains("big is hidden from discovery"), "{warnings:?}");
    assert_eq!(site.listed_names(), ["small"].into());
    assert!(site.world.state.endpoints.contains_key(&big.id));
}

#[test]
fn at_the_limit_of_a_host_the_newest_containers_are_hidden() {
    let mut site = Site::new(1, "10.0.0.0/24");
    site.discover("traefik.");
    let names: Vec<String> = (0..70).map(|number| format!("c{number:02}")).collect();
    for name in &names {
        site.run(0, name);
        site.report(0);
        site.wait(1);
    }

    let warnings = site.list(0, &names.iter().map(|name| (&**name, 30 << 10)).collect::<Vec<_>>());
    site.report(0);

    assert!(warnings.len() == 3 && warnings.iter().all(|text| text.contains("exceed 2 MiB")), "{warnings:?}");
    assert_eq!(site.listed_names(), names[..67].iter().map(String::as_str).collect());
}
