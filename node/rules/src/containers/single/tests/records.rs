//! The records that a host keeps of its containers, and the names that make them rivals.

use super::*;
use crate::containers::single::add_networks;
use crate::containers::single::history::Served;
use crate::containers::single::names::Names;
use crate::containers::single::own::OwnContainer;
use crate::containers::single::rival::{Phase, Role};

/// Returns a container of the service `shop/db` that has never served.
pub(super) fn record(phase: Phase, generation: u64) -> OwnContainer {
    let role = Role { phase, generation, group: "shop/db".to_owned(), is_implied: false };
    OwnContainer { networks: [NETWORK.0].into(), ..OwnContainer::new(role) }
}

impl OwnContainer {
    pub(super) fn stale(mut self) -> Self {
        self.make_stale();
        self
    }

    pub(super) fn served(mut self, served: Served) -> Self {
        self.history.served = served;
        self
    }

    pub(super) fn in_group(mut self, group: &str) -> Self {
        group.clone_into(&mut self.role.group);
        self
    }
}

pub(super) fn roles_of<const N: usize>(containers: [(&str, OwnContainer); N]) -> Roles {
    let mut roles = Roles::default();
    roles.containers.extend(containers.map(|(name, own)| (name.to_owned(), own)));
    roles
}

#[test]
fn a_removed_holder_leaves_its_role_to_no_other_container() {
    let mut roles = roles_of([("db", record(Phase::Serving, 1)), ("other", record(Phase::Waiting, 1))]);
    roles.end("db");

    assert!(!roles.serves("other"));
}

#[test]
fn a_removed_container_without_a_past_leaves_no_record_after_a_departure() {
    let mut roles = roles_of([("db", record(Phase::Waiting, 1))]);
    roles.end("db");

    assert_eq!(roles.without_cluster(), None);
}

#[test]
fn only_the_latest_removed_containers_without_the_label_keep_their_role() {
    let mut roles = Roles::default();
    for time in 0..=257 {
        let mut own = record(Phase::Serving, 1).served(Served::Until(time));
        own.role.is_implied = time > 0;
        roles.containers.insert(time.to_string(), own);
    }

    let ending = roles.removed(&Details::default(), &Table::default());
    assert_eq!(Vec::from_iter(ending.iter().map(|own| own.name.as_str())), ["1"]);
}

#[test]
fn only_the_oldest_records_that_guard_nothing_are_forgotten() {
    let ended = |time| record(Phase::Waiting, 1).served(Served::Until(time));
    let untold = OwnContainer { untold: [(2, 1)].into(), ..ended(0) };
    let mut roles = roles_of([("stale", ended(0).stale()), ("untold", untold)]);
    roles.end("stale");
    roles.end("untold");

    for time in 1..=66 {
        roles.containers.insert(time.to_string(), ended(time));
        roles.end(&time.to_string());
    }

    let kept = ["stale", "untold", "1", "2", "3"].map(|name| roles.removed.contains_key(name));
    assert_eq!(kept, [true, true, false, false, true]);
}

#[test]
fn the_past_of_a_host_without_a_cluster_has_no_role_and_names_no_node() {
    let own = OwnContainer { untold: [(3, 1)].into(), ..record(Phase::Waiting, 1).stale() };
    let past = roles_of([("db", own)]).without_cluster().unwrap();

    assert!(past.is_empty());
    assert_eq!(past.removed["db"], record(Phase::Waiting, 1).stale());
}

#[test]
fn a_node_hears_of_the_role_that_it_has_missed_although_the_container_waits_by_now() {
    let own = OwnContainer { untold: [(2, 3)].into(), ..record(Phase::Waiting, 7) };
    let missed = own.as_missed_by("db", NodeId(1), NodeId(2)).map(|rival| rival.role.to_string());

    assert_eq!(Vec::from_iter(missed), ["serving 3 shop/db"]);
}

#[test]
fn a_waiting_copy_excuses_no_host() {
    let mut hosts = Hosts::with_standby(2);
    hosts.host(1).roles.containers.get_mut("db").unwrap().excused.insert(2);
    hosts.round(1);

    assert_eq!(hosts.hosts[&1].roles.excused_by("db").count(), 0);
}

#[test]
fn the_time_changes_with_a_history_and_at_intervals_while_a_container_serves() {
    let mut hosts = Hosts::new(1);
    hosts.create(1, "db");
    let checked_at = |hosts: &mut Hosts, now| {
        hosts.now = Timestamp(now);
        hosts.settle();
        hosts.hosts[&1].roles.checked
    };

    // At the last step, the clock goes back.
    let checked = [1_000, 5_000, 11_000, 3_000].map(|now| checked_at(&mut hosts, now));
    assert_eq!(checked, [1_000, 1_000, 11_000, 3_000]);

    hosts.own_rows(1)[0].endpoint.state = EndpointState::Stopped;
    assert_eq!([4_000, 60_000].map(|now| checked_at(&mut hosts, now)), [4_000, 4_000]);
}

#[test]
fn copies_on_two_networks_are_rivals_if_the_networks_have_one_known_name() {
    let on = |node, network: &str| Rival {
        node: NodeId(node),
        network: NetworkId(node),
        container: "db".to_owned(),
        role: record(Phase::Serving, 1).role,
        names: Names { network: network.to_owned(), signature: None },
    };

    for (first, second, are_rivals) in [("shop", "shop", true), ("shop", "blog", false), ("", "", false)] {
        assert_eq!(on(1, first).competes_with(&on(2, second)), are_rivals, "{first} {second}");
    }
}

#[test]
fn a_signature_has_the_aliases_of_the_service_if_a_label_can_store_them() {
    let signature = |alias: &str| {
        let mut effective = of_service(&[("pontoon.single", "true")]);
        add_networks(&mut effective, ["store".to_owned()].into_iter());
        let container = RunningContainer {
            name: "shop-db-1".to_owned(),
            aliases: vec!["shop-db-1".to_owned(), alias.to_owned()],
            labels: Arc::new(ContainerLabels { effective, inherited: Vec::new() }),
            ..Default::default()
        };
        Names::new(&container, "net1").signature
    };

    assert_eq!(signature("Database").as_deref(), Some("database db @net1 @store"));
    assert_eq!(signature("data\nbase"), None);
    assert_eq!(signature(&"x".repeat(400)), None);
}
