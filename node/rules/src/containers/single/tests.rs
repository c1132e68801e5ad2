//! Hosts with a table and roles each. A host's view has the rows of another host as of their latest contact.

mod implied;
mod past;
mod records;
mod reversals;
mod succession;
mod texts;

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EndpointState, Labels};
use pontoon_model::report::{ReportContainers, Row};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;
use pontoon_model::workload::Workload;
use proptest::prelude::*;

use super::rival::ROLE_LABEL;
use super::{Earlier, Rival, RivalList, Roles, Round, add_role, losers, notices, waiting_for, waits};
use crate::cluster::hosts::{Outage, Outages};
use crate::containers::details::{ContainerDetails, Details};
use crate::containers::facts::RunningContainer;
use crate::containers::labels::values::ContainerLabels;
use crate::containers::table::{Holding, Table};
use crate::containers::{compose, volumes};
use crate::fixtures;

const NETWORK: NetworkId = NetworkId(1);

#[derive(Default)]
struct Host {
    roles: Roles,
    /// Rows by their host, this host too.
    rows: BTreeMap<u64, Vec<Row>>,
    /// `None`: the host answers.
    outage: Option<Outage>,
    /// Hosts reach each other only on the same side of a cut.
    side: u8,
}

struct Hosts {
    hosts: BTreeMap<u64, Host>,
    /// Last number of an endpoint or a boot.
    number: u64,
    now: Timestamp,
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn of_service(more: &[(&str, &str)]) -> Labels {
    labels(&[&[(compose::PROJECT, "shop"), (compose::SERVICE, "db")], more].concat())
}

impl Hosts {
    fn new(count: u64) -> Self {
        Self { hosts: (1..=count).map(|id| (id, Host::default())).collect(), number: 0, now: Timestamp(0) }
    }

    fn host(&mut self, id: u64) -> &mut Host {
        self.hosts.get_mut(&id).unwrap()
    }

    fn own_rows(&mut self, id: u64) -> &mut Vec<Row> {
        self.host(id).rows.entry(id).or_default()
    }

    fn view(&self, id: u64) -> State {
        let rows = || self.hosts[&id].rows.values().flatten();
        let endpoints = rows().map(|row| row.endpoint.clone()).collect();

        let mut state = fixtures::state(vec![fixtures::network(NETWORK.0, false, false)], endpoints);
        state.nodes.retain(|node, _| self.hosts.contains_key(&node.0));
        state.workloads =
            rows().flat_map(|row| &row.workload).map(|own| ((NETWORK, own.endpoint), own.clone())).collect();
        self.hosts[&id].roles.overrule(&mut state, NodeId(id));
        state
    }

    fn table(&mut self, id: u64) -> Table {
        let mut holding = Holding::default();
        holding.apply(ReportContainers {
            rows: self.own_rows(id).clone(),
            ..ReportContainers::empty(NETWORK, NodeId(id), 0)
        });
        Table { holdings: [(NETWORK, Arc::new(holding))].into(), losses: Vec::new() }
    }

    /// Changes the roles of a host, and writes them into its rows.
    fn change(&mut self, id: u64, change: impl FnOnce(&mut Roles, &Table)) {
        let mut table = self.table(id);
        change(&mut self.host(id).roles, &table);
        self.host(id).roles.mark(&mut table);
        *self.own_rows(id) = table.holdings[&NETWORK].rows().cloned().collect();
    }

    /// Starts a new container of the service `shop/db`, in place of the container with its name.
    fn create(&mut self, id: u64, name: &str) {
        self.create_with(id, name, of_service(&[("pontoon.single", "true")]));
    }

    fn create_with(&mut self, id: u64, name: &str, mut labels: Labels) {
        self.number += 1;
        let endpoint = Endpoint {
            name: name.to_owned(),
            container_id: Some(format!("c{}", self.number)),
            engine_id: Some(format!("e{}", self.number)),
            state: EndpointState::Active,
            ..fixtures::endpoint(self.number, &fixtures::network(NETWORK.0, false, false), id, self.number, None)
        };

        let all = Arc::new(ContainerLabels { effective: labels.clone(), inherited: Vec::new() });
        add_role(
            &mut labels,
            &RunningContainer { name: name.to_owned(), labels: all, ..Default::default() },
            "net1",
            Earlier::default(),
        );

        self.own_rows(id).retain(|row| row.endpoint.name != name);
        self.own_rows(id).push(Row { workload: Some(Workload::of(&endpoint, labels, false)), ..Row::of(endpoint) });
        self.change(id, |_, _| ());
    }

    /// Starts a container on a host, and chooses it.
    fn take_over(&mut self, id: u64) {
        self.start(id);
        self.choose_named(id, "db");
    }

    fn start(&mut self, id: u64) {
        self.create(id, "db");
        self.restart(id, "db");
    }

    /// Lets the driver decide on a present container, as at its start.
    fn restart(&mut self, id: u64, name: &str) {
        self.change(id, |roles, table| roles.follow_start(table, name));
        self.settle();
    }

    /// Removes a container together with its volumes.
    fn remove(&mut self, id: u64, name: &str) {
        self.own_rows(id).retain(|row| row.endpoint.name != name);
        self.change(id, |roles, _| roles.end(name));
    }

    fn boot(&mut self, id: u64) {
        self.number += 1;
        let boot_id = self.number.to_string();

        self.host(id).outage = None;
        self.change(id, |roles, _| {
            *roles = serde_json::from_str(&serde_json::to_string(roles).unwrap()).unwrap();
            roles.start_in(&boot_id);
        });
    }

    fn outages(&self, id: u64) -> Outages {
        let outage =
            |other: &Host| if other.side == self.hosts[&id].side { other.outage } else { Some(Outage::HostDown) };
        self.hosts.iter().filter_map(|(other, host)| Some((NodeId(*other), outage(host)?))).collect()
    }

    /// Gives the list of a host to another host, and returns the list.
    fn tell(&mut self, from: u64, to: u64) -> RivalList {
        let list = self.hosts[&from].roles.list_for(&self.view(from), NodeId(from), NodeId(to));
        self.change(to, |roles, _| roles.hear(NodeId(to), NodeId(from), &list));
        list
    }

    /// Asks the reachable hosts, and changes the roles.
    fn with_round(&mut self, id: u64, change: impl FnOnce(&mut Roles, &Round<'_>)) {
        let outages = self.outages(id);
        let others = self.hosts.keys().filter(|other| **other != id && !outages.contains_key(&NodeId(**other)));

        let mut answers = BTreeMap::new();
        for other in Vec::from_iter(others.copied()) {
            self.tell(id, other);
            answers.insert(NodeId(other), self.tell(other, id));
        }

        let view = self.view(id);
        let round = Round::of(&view, NodeId(id), &outages, &answers);
        self.change(id, |roles, _| change(roles, &round));
    }

    fn round(&mut self, id: u64) {
        self.change(id, Roles::follow);
        let asked = self.hosts[&id].roles.clone();
        let now = self.now;
        self.with_round(id, |roles, round| {
            roles.decide(&asked, round);
            roles.record_time(round, now);
        });
    }

    fn choose(&mut self, id: u64) {
        self.with_round(id, |roles, round| roles.choose("db", round));
    }

    fn running(&self) -> Vec<u64> {
        self.hosts.iter().filter(|(_, host)| host.outage.is_none()).map(|(id, _)| *id).collect()
    }

    fn share_rows(&mut self, from: u64) {
        let rows = self.own_rows(from).clone();
        let outages = self.outages(from);
        for (_, host) in self.hosts.iter_mut().filter(|(to, _)| !outages.contains_key(&NodeId(**to))) {
            host.rows.insert(from, rows.clone());
        }
    }

    fn settle(&mut self) {
        for id in self.running().repeat(4) {
            self.round(id);
            self.share_rows(id);
        }
    }

    /// Returns the hosts that let a container of their own serve, once for each container.
    fn serving(&self) -> Vec<u64> {
        let of_host = |id: u64| {
            let view = self.view(id);
            let own = view.endpoints_of_node(NodeId(id)).filter(|own| own.is_up() && !waits(&view, own));
            vec![id; own.count()]
        };
        self.running().into_iter().flat_map(of_host).collect()
    }

    fn warnings(&self, id: u64) -> String {
        let dead = self.outages(id).into_keys().collect();
        Vec::from_iter(notices(&self.view(id), &dead).iter().map(ToString::to_string)).join("\n")
    }

    /// Returns two hosts, of which `new` has taken over from the dead host `old`.
    fn after_takeover(old: u64, new: u64) -> Self {
        let mut hosts = Self::new(2);
        hosts.start(old);
        hosts.host(old).outage = Some(Outage::HostDown);
        hosts.take_over(new);

        assert_eq!(hosts.serving(), [new]);
        hosts
    }
}

#[test]
fn a_second_copy_waits_until_it_is_started_after_the_end_of_the_first() {
    let mut hosts = Hosts::with_standby(2);
    assert_eq!(hosts.serving(), [2]);

    hosts.own_rows(2)[0].endpoint.state = EndpointState::Stopped;
    hosts.restart(1, "db");
    assert_eq!(hosts.serving(), [0; 0]);
    assert!(hosts.warnings(1).contains("is only stopped"), "{}", hosts.warnings(1));

    hosts.own_rows(2).clear();
    hosts.restart(1, "db");
    assert_eq!(hosts.serving(), [0; 0], "the removed container has left its volume");

    hosts.remove(2, "db");
    hosts.settle();
    assert_eq!(hosts.serving(), [0; 0]);
    hosts.restart(1, "db");
    assert_eq!(hosts.serving(), [1]);
}

#[test]
fn no_start_takes_the_role_from_a_host_that_is_away() {
    for outage in [Outage::HostDown, Outage::DaemonDown] {
        for has_row in [true, false] {
            let mut hosts = Hosts::new(2);
            hosts.start(2);
            hosts.own_rows(2).retain(|_| has_row);
            hosts.settle();

            hosts.host(2).outage = Some(outage);
            hosts.boot(1);
            hosts.start(1);
            assert_eq!(hosts.serving(), [0; 0], "{outage:?} {has_row}");

            hosts.boot(2);
            hosts.start(2);
            assert_eq!(hosts.serving(), [2], "{outage:?} {has_row}");
        }
    }
}

#[test]
fn two_first_starts_on_both_sides_of_a_cut_both_wait_for_a_choice() {
    let mut hosts = Hosts::new(2);
    hosts.host(1).side = 1;
    hosts.start(2);
    hosts.start(1);
    assert_eq!(hosts.serving(), [1, 2]);

    hosts.host(1).side = 0;
    hosts.settle();
    assert_eq!(hosts.serving(), [0; 0]);
    assert!(hosts.warnings(1).contains("neither copy serves until you choose one"), "{}", hosts.warnings(1));

    // The deletion of one copy leaves the role to the other copy, and not to a new one.
    hosts.remove(1, "db");
    hosts.start(1);
    assert_eq!(hosts.serving(), [2]);
}

#[test]
fn the_old_host_never_serves_after_a_takeover() {
    for (old, new) in [(1, 2), (2, 1)] {
        let mut hosts = Hosts::after_takeover(old, new);
        hosts.boot(old);
        assert_eq!(hosts.serving(), [new], "before any answer");
        hosts.settle();

        hosts.start(old);
        hosts.start(new);
        assert_eq!(hosts.serving(), [new], "after recreations");

        hosts.host(new).outage = Some(Outage::HostDown);
        hosts.settle();
        hosts.boot(new);
        assert_eq!(hosts.serving(), [0; 0]);
        hosts.settle();
        assert_eq!(hosts.serving(), [new], "after a reboot");
    }
}

#[test]
fn a_host_that_boots_alone_waits_for_a_choice_and_two_blind_choices_need_a_third() {
    let mut hosts = Hosts::after_takeover(2, 1);
    hosts.host(1).outage = Some(Outage::HostDown);
    hosts.boot(2);
    hosts.settle();
    assert_eq!(hosts.serving(), [0; 0]);
    assert!(hosts.warnings(2).contains("run pontoon choose db on "), "{}", hosts.warnings(2));

    hosts.choose(2);
    hosts.boot(2);
    hosts.settle();
    assert_eq!(hosts.serving(), [2]);

    hosts.boot(1);
    hosts.settle();
    assert_eq!(hosts.serving(), [0; 0]);

    hosts.choose_named(2, "db");
    assert_eq!(hosts.serving(), [2]);
}

#[test]
fn the_new_host_boots_alone_only_until_the_old_host_has_returned() {
    let mut hosts = Hosts::after_takeover(1, 2);
    hosts.boot(2);
    hosts.settle();
    assert_eq!(hosts.serving(), [2]);

    hosts.boot(1);
    hosts.settle();
    hosts.host(1).outage = Some(Outage::HostDown);
    hosts.boot(2);
    hosts.settle();
    assert_eq!(hosts.serving(), [0; 0]);
}

#[test]
fn after_a_cut_the_rows_alone_end_the_old_holder() {
    let mut hosts = Hosts::new(2);
    hosts.start(1);
    hosts.host(1).side = 1;
    hosts.take_over(2);
    assert_eq!(hosts.serving(), [1, 2]);

    let view = hosts.view(2);
    assert!(waits(&view, &view.endpoints[&EndpointId(1)]), "the new host sends nothing to the old container");

    hosts.host(1).side = 0;
    hosts.share_rows(2);
    assert_eq!(hosts.serving(), [2]);
}

#[test]
fn a_lost_file_of_roles_lets_no_old_copy_take_over_during_a_cut() {
    for damaged in [1, 2] {
        let mut hosts = Hosts::after_takeover(1, 2);
        hosts.boot(1);
        hosts.settle();

        hosts.host(1).side = 1;
        hosts.change(damaged, |roles, table| {
            *roles = Roles::default();
            roles.recover(table);
        });
        hosts.settle();
        assert!(!hosts.serving().contains(&1));

        hosts.host(1).side = 0;
        hosts.settle();
        assert_eq!(hosts.serving(), [2]);
    }
}

#[test]
fn a_booting_holder_waits_for_each_host_because_no_other_may_know_of_a_choice() {
    let mut hosts = Hosts::new(3);
    hosts.start(1);
    hosts.host(1).outage = Some(Outage::HostDown);
    hosts.host(3).outage = Some(Outage::HostDown);
    hosts.take_over(2);
    hosts.host(2).outage = Some(Outage::HostDown);

    hosts.boot(3);
    hosts.boot(1);
    hosts.settle();
    assert_eq!(hosts.serving(), [0; 0]);

    hosts.boot(2);
    hosts.settle();
    assert_eq!(hosts.serving(), [2]);
}

#[test]
fn a_chosen_container_serves_only_after_the_holder_has_stopped_serving() {
    let mut hosts = Hosts::new(2);
    hosts.start(1);
    hosts.start(2);

    hosts.choose(2);
    assert_eq!(hosts.serving(), [1]);

    // An earlier release only answers, and learns of the choice from the rows.
    let answers = [(NodeId(1), hosts.hosts[&1].roles.answer(&hosts.view(1), NodeId(1)))].into();
    let view = hosts.view(2);
    let asked = hosts.hosts[&2].roles.clone();
    hosts.change(2, |roles, _| roles.decide(&asked, &Round::new(&view, NodeId(2), &Outages::new(), answers)));
    assert_eq!(hosts.serving(), [1]);

    hosts.settle();
    assert_eq!(hosts.serving(), [2]);
}

#[test]
fn a_rival_on_the_same_host_waits_also_after_the_holder_is_gone() {
    let mut hosts = Hosts::new(2);
    hosts.start(2);
    hosts.start(1);
    hosts.create(2, "db-2");
    hosts.settle();
    assert_eq!(hosts.serving(), [2]);

    hosts.own_rows(2)[0].endpoint.name = "renamed".to_owned();
    hosts.settle();
    assert!(hosts.hosts[&2].roles.serves("renamed"));

    hosts.remove(2, "renamed");
    hosts.settle();
    assert_eq!(hosts.serving(), [0; 0]);
}

#[test]
fn rivals_have_the_same_service_or_the_same_name() {
    let job = [("pontoon.single", "true"), (compose::ONE_OFF, "True")];
    for (name, labels, serving) in [
        ("other", of_service(&[("pontoon.single", "yes")]), &[1][..]),
        ("other", of_service(&[("pontoon.single", "ture")]), &[1]),
        ("db", labels(&[("pontoon.single", "true")]), &[1]),
        ("other", labels(&[("pontoon.single", "true")]), &[1, 2]),
        ("db", of_service(&[("pontoon.single", "false")]), &[1, 2]),
        ("db-run", of_service(&job), &[1, 2]),
    ] {
        let mut hosts = Hosts::new(2);
        hosts.start(1);
        hosts.create_with(2, name, labels.clone());
        hosts.settle();
        assert_eq!(hosts.serving(), serving, "{name} {labels:?}");
    }
}

#[test]
fn a_copy_waits_for_the_container_of_an_older_daemon() {
    let mut hosts = Hosts::new(2);
    hosts.create(1, "db");
    hosts.own_rows(1)[0].workload.as_mut().unwrap().labels.remove(ROLE_LABEL);
    hosts.share_rows(1);
    hosts.start(2);

    assert_eq!(hosts.serving(), [1]);
    assert!(hosts.warnings(2).contains("db on node1 wait: a pontoond is too old"), "{}", hosts.warnings(2));

    hosts.choose(2);
    hosts.round(2);
    assert!(hosts.hosts[&2].roles.serves("db"), "a choice does not wait for the older daemon");
}

#[test]
fn a_created_successor_keeps_the_role_of_its_name() {
    let mut hosts = Hosts::new(1);
    hosts.start(1);
    hosts.host(1).roles.containers.get_mut("db").unwrap().lasting_paths = Some(Vec::new());

    let missing = |containers: Vec<_>| {
        let mut details = Details::default();
        details.apply(containers.into_iter().collect());
        hosts.hosts[&1].roles.removed(&details, &Table::default())
    };
    let seen = |id: &str, idle: bool| {
        (id.to_owned(), Some(ContainerDetails { name: "db".to_owned(), is_running: !idle, ..Default::default() }))
    };
    assert!(missing(vec![seen("c1", false)]).is_empty());
    assert!(missing(vec![seen("c2", true)]).is_empty());
    assert_eq!(missing(vec![seen("c2", false)]).len(), 1, "the successor runs without the label");
    assert_eq!(missing(Vec::new()).len(), 1);
}

#[test]
fn sockets_and_the_time_zone_are_no_data() {
    for (kind, source, expected) in [
        ("volume", "/var/lib/docker/volumes/a/_data", true),
        ("bind", "/srv/db", true),
        ("bind", "/running", true),
        ("bind", "/run/media/disk", true),
        ("bind", "/var/run/docker.sock", false),
        ("bind", "/etc/localtime", false),
        ("tmpfs", "", false),
    ] {
        assert_eq!(volumes::may_have_data(kind, source), expected, "{source}");
    }
}

impl Hosts {
    /// Returns hosts of which the second serves, and the first waits.
    fn with_standby(count: u64) -> Self {
        let mut hosts = Self::new(count);
        hosts.start(2);
        hosts.start(1);
        hosts
    }

    /// Starts a labelled container outside the service.
    fn start_cache(&mut self, id: u64) {
        self.create_with(id, "cache", labels(&[("pontoon.single", "true")]));
        self.settle();
    }

    /// Runs a round, and returns the role in the host's first row.
    fn next_role(&mut self, id: u64) -> &str {
        self.round(id);
        &self.own_rows(id)[0].workload.as_ref().unwrap().labels[ROLE_LABEL]
    }
}

#[test]
fn the_older_host_wins_a_race_and_serves_once_the_loser_waits() {
    let mut hosts = Hosts::new(2);
    assert!(hosts.hosts[&1].roles.is_empty());
    hosts.create(1, "db");
    hosts.create(2, "db");

    for (id, role, expected) in [
        (1, "new 0 shop/db", [true, true, false]),
        (2, "waiting 0 shop/db", [false, false, false]),
        (1, "serving 1 shop/db", [false, false, true]),
    ] {
        assert_eq!(hosts.next_role(id), role);
        let roles = &hosts.hosts[&id].roles;
        assert_eq!([roles.is_undecided(), roles.needs_answers(), roles.serves("db")], expected);
        assert!(!roles.is_empty());
    }
}

#[test]
fn a_copy_waits_for_a_silent_holder_whose_row_is_gone() {
    let mut hosts = Hosts::with_standby(3);
    hosts.own_rows(2).clear();
    hosts.share_rows(2);
    hosts.host(2).outage = Some(Outage::HostDown);
    hosts.start_cache(3);

    let expected = "container db on node1 waits (pontoon.single), because another copy has served, and its data";
    assert!(hosts.warnings(1).starts_with(expected), "{}", hosts.warnings(1));
}

#[test]
fn the_warning_after_a_boot_names_the_missing_answer_and_skips_a_dead_host() {
    let mut hosts = Hosts::with_standby(2);
    hosts.host(1).outage = Some(Outage::HostDown);
    hosts.boot(2);

    assert_eq!(
        hosts.warnings(2),
        "container db on node2 waits (pontoon.single), because a host that may have taken over has not answered \
         (db on node2 last served at 1970-01-01T00:00:00Z); start the other hosts and their pontoond; only if the waiting copy on node2 has the right data, run pontoon choose db on node2"
    );
}

#[test]
fn a_holder_keeps_asking_the_host_that_has_missed_the_takeover_until_it_loses_the_role() {
    let mut hosts = Hosts::after_takeover(1, 2);
    let roles = &hosts.hosts[&2].roles;
    assert!(roles.needs_answers());
    assert_eq!(roles.nodes_to_ask(&hosts.view(2), NodeId(2)), [NodeId(1)].into());
    assert_eq!(Vec::from_iter(roles.excused_by("db")), [NodeId(1)]);
    assert_eq!(roles.uninformed(), [(NodeId(1), [NETWORK].into())].into());

    hosts.boot(1);
    hosts.choose(1);
    hosts.round(2);
    assert_eq!(hosts.hosts[&2].roles.uninformed(), BTreeMap::new());
}

#[test]
fn the_file_of_roles_has_the_present_networks_after_a_choice() {
    let mut hosts = Hosts::with_standby(2);
    hosts.choose(1);
    hosts.own_rows(1)[0].endpoint.network = NetworkId(7);
    hosts.change(1, Roles::follow);

    let role = serde_json::json!({"phase": "confirming", "generation": 4, "group": "shop/db"});
    let expected = serde_json::json!({
        "role": role, "id": "c2", "networks": [7], "excused": [], "untold": {}, "volumes": null, "admitted": ["net1"],
        "names": {"7": {"network": "net1", "signature": null}},
        "history": {"served": "never", "is_stale": false, "successor": null},
    });
    assert_eq!(serde_json::to_value(&hosts.hosts[&1].roles).unwrap()["containers"]["db"], expected);
}

#[test]
fn the_rows_restore_all_holders_as_after_a_boot() {
    let mut hosts = Hosts::new(1);
    hosts.start(1);
    hosts.start_cache(1);

    let mut recovered = Roles::default();
    recovered.start_in("next");
    recovered.recover(&hosts.table(1));
    hosts.host(1).roles.start_in("next");
    assert_eq!(recovered, hosts.hosts[&1].roles);
}

#[test]
fn a_user_means_a_container_by_its_name_or_its_service() {
    let mut hosts = Hosts::new(1);
    hosts.create(1, "a");
    hosts.create(1, "b");
    hosts.start_cache(1);
    let table = hosts.table(1);

    for (wanted, names) in [("a", &["a"][..]), ("db", &["a", "b"]), ("shop/db", &["a", "b"]), ("shop", &[])] {
        assert_eq!(hosts.hosts[&1].roles.called(wanted, &table), names, "{wanted}");
    }
}

#[test]
fn a_user_means_a_removed_container_only_if_no_other_fits() {
    let mut hosts = Hosts::new(1);
    hosts.create(1, "a");
    hosts.create(1, "b");
    hosts.settle();

    // The roles have yet to follow the removal and the new name.
    hosts.own_rows(1).retain(|row| row.endpoint.name == "b");
    hosts.own_rows(1)[0].endpoint.name = "renamed".to_owned();
    let table = hosts.table(1);

    assert_eq!(hosts.hosts[&1].roles.called("db", &table), ["b"]);
    assert_eq!(hosts.hosts[&1].roles.called("a", &table), ["a"]);

    let roles = &mut hosts.host(1).roles;
    roles.removed.insert("db".to_owned(), roles.containers["a"].clone());
    assert_eq!(roles.called("db", &table), ["b"], "a removed container has had the service's name");
}

#[test]
fn a_takeover_lets_no_other_database_of_the_dead_host_wait() {
    let mut hosts = Hosts::new(2);
    hosts.start(1);
    hosts.start_cache(1);
    hosts.host(1).outage = Some(Outage::HostDown);
    hosts.take_over(2);
    hosts.create(2, "copy");

    let view = hosts.view(2);
    assert_eq!(Vec::from_iter(losers(&view).map(|own| (own.node, own.name.as_str()))), [(NodeId(1), "db")]);
}

#[test]
fn a_deployment_does_not_wait_for_a_holder_that_has_missed_the_takeover() {
    let mut hosts = Hosts::new(3);
    hosts.start(1);
    hosts.host(1).outage = Some(Outage::HostDown);
    hosts.take_over(2);
    hosts.remove(2, "db");

    // The third host still lists the first copy as the holder.
    hosts.host(1).outage = Some(Outage::DaemonDown);
    hosts.start(2);
    assert_eq!(hosts.serving(), [2]);
}

#[test]
fn only_the_labelled_rivals_of_a_holder_wait_for_it() {
    let mut hosts = Hosts::new(2);
    hosts.start(1);
    hosts.create(1, "copy");
    hosts.create_with(2, "db", of_service(&[]));
    hosts.start_cache(2);

    let view = hosts.view(1);
    let [db, copy, unlabelled, cache] = [1, 2, 3, 4].map(|id| &view.endpoints[&EndpointId(id)]);
    assert_eq!(Vec::from_iter(waiting_for(&view, db)), [copy]);
    assert_eq!(waiting_for(&view, cache).count(), 0);
    assert_eq!(Rival::of(&view, unlabelled), None);
}

#[test]
fn a_reported_role_follows_the_group_of_its_container() {
    let reported = Hosts::with_standby(2).own_rows(2)[0].workload.clone();
    let mut needed = labels(&[("pontoon.single", "true")]);
    let labels = Arc::new(ContainerLabels { effective: needed.clone(), inherited: Vec::new() });
    let container = RunningContainer { name: "renamed".into(), labels, ..Default::default() };

    add_role(&mut needed, &container, "net1", Earlier { reported: reported.as_ref(), ..Earlier::default() });
    assert_eq!(needed[ROLE_LABEL], "serving 1 renamed");
}

proptest! {
    /// The hosts reach each other, but their rounds and their rows come in any order.
    #[test]
    fn two_containers_never_serve_at_once(steps in prop::collection::vec((1..=3_u64, 0..10_u8), 0..40)) {
        let mut hosts = Hosts::new(3);
        for (id, step) in steps {
            match step {
                0 | 1 => hosts.create(id, "db"),
                2 => hosts.remove(id, "db"),
                3 => hosts.boot(id),
                4 if !hosts.own_rows(id).is_empty() => hosts.choose(id),
                5 | 6 => hosts.share_rows(id),
                _ => hosts.round(id),
            }
            prop_assert!(hosts.serving().len() <= 1);
        }

        hosts.start(1);
        let is_stale = hosts.warnings(1).contains("lost its role");
        prop_assert!(hosts.serving().len() == 1 || hosts.serving().is_empty() && is_stale, "{}", hosts.warnings(1));

        hosts.choose(1);
        hosts.settle();
        prop_assert_eq!(hosts.serving(), [1]);
    }
}
