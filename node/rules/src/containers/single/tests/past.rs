//! The role follows the data: stale copies, renamed projects, and the times in the advice.

use std::time::Duration;

use super::*;
use crate::containers::single::{add_networks, add_volumes, mark_empty, overlaps, shared_name_of, shared_names};
use crate::containers::volumes::MountSource;
use crate::diagnosis::events::of_roles;

impl Hosts {
    /// Returns two hosts, of which the second has taken over, and the first is back.
    pub(super) fn with_stale_copy() -> Self {
        let mut hosts = Self::after_takeover(1, 2);
        hosts.boot(1);
        hosts.settle();
        hosts
    }

    /// Returns two hosts, of which the second has chosen its copy 5 s after the first one was cut off.
    fn started_across_a_cut() -> Self {
        let mut hosts = Self::new(2);
        hosts.start(1);
        hosts.host(1).side = 1;

        hosts.now += Duration::from_secs(5);
        hosts.take_over(2);
        hosts
    }

    /// Starts the service `db` of a project on these networks, of which `net1` is Pontoon's.
    pub(super) fn deploy(&mut self, id: u64, project: &str, name: &str, networks: &[&str]) {
        let mut labels = of_service(&[("pontoon.single", "true"), (compose::PROJECT, project)]);
        add_networks(&mut labels, networks.iter().map(|name| (*name).to_owned()));

        self.create_with(id, name, labels);
        self.own_rows(id).last_mut().unwrap().endpoint.aliases = vec!["db".to_owned()];
        self.settle();
    }

    /// Starts the service `db` of a project with volumes. The containers of all projects are rivals.
    pub(super) fn deploy_with(&mut self, id: u64, project: &str, births: &[u64]) {
        let mut labels = of_service(&[("pontoon.single", "true"), (compose::PROJECT, project)]);
        add_networks(&mut labels, std::iter::empty());
        add_volumes(&mut labels, &sources(births));

        self.create_with(id, &format!("{project}-db-1"), labels);
        self.own_rows(id).last_mut().unwrap().endpoint.aliases = vec!["db".to_owned()];
        self.settle();
    }

    /// Starts the container `PROJECT-SERVICE` with volumes, in place of the container with its name. The volumes that
    /// are born after the time 100 are empty.
    pub(super) fn start_with(&mut self, id: u64, [project, service]: [&str; 2], births: &[u64]) {
        let mut labels =
            labels(&[("pontoon.single", "true"), (compose::PROJECT, project), (compose::SERVICE, service)]);
        add_volumes(&mut labels, &sources(births));
        if births.iter().all(|birth| *birth > 100) {
            mark_empty(&mut labels);
        }

        self.create_with(id, &format!("{project}-{service}"), labels);
        self.settle();
    }

    /// Returns two hosts with the service [`DB`]. The first has lost its role, with these volumes.
    pub(super) fn with_stale_volumes(births: &[u64]) -> Self {
        let mut hosts = Self::new(2);
        hosts.start_with(1, DB, births);
        hosts.host(1).outage = Some(Outage::HostDown);
        hosts.start_with(2, DB, &[50]);
        hosts.choose_named(2, "shop-db");
        hosts.boot(1);
        hosts.settle();

        assert_eq!(hosts.serving(), [2]);
        hosts
    }

    pub(super) fn choose_named(&mut self, id: u64, name: &str) {
        self.with_round(id, |roles, round| roles.choose(name, round));
        self.settle();
    }
}

/// Returns folders with these birth times, in seconds.
pub(super) fn sources(births: &[u64]) -> Vec<MountSource> {
    let source = |birth: &u64| MountSource {
        path: format!("/volumes/{birth}/_data"),
        is_folder: Some(true),
        birth: Some(Duration::from_secs(*birth)),
    };
    births.iter().map(source).collect()
}

pub(super) const DB: [&str; 2] = ["shop", "db"];

#[test]
fn a_copy_that_has_lost_its_role_serves_again_only_after_a_choice() {
    let after_choice = || {
        let mut hosts = Hosts::new(2);
        hosts.start(1);
        hosts.start(2);
        hosts.choose(2);
        hosts.settle();
        hosts
    };

    for mut hosts in [Hosts::with_stale_copy(), after_choice()] {
        hosts.remove(2, "db");
        hosts.settle();
        assert_eq!(hosts.serving(), [0; 0]);

        hosts.remove(1, "db");
        hosts.boot(1);
        hosts.start(1);
        assert_eq!(hosts.serving(), [0; 0], "after its own deployment");

        hosts.start(2);
        assert_eq!(hosts.serving(), [2]);
        hosts.choose(1);
        hosts.settle();
        assert_eq!(hosts.serving(), [1]);
    }
}

#[test]
fn a_removed_holder_ends_the_role_of_a_host_that_returns() {
    let mut hosts = Hosts::after_takeover(1, 2);
    hosts.remove(2, "db");
    let view = hosts.view(2);
    assert_eq!(Vec::from_iter(losers(&view).map(|loser| loser.node)), [NodeId(1)]);

    hosts.boot(1);
    hosts.round(1);
    assert_eq!(hosts.serving(), [0; 0]);

    hosts.settle();
    assert!(!hosts.hosts[&2].roles.needs_answers());
}

#[test]
fn a_database_moves_back_and_forth_if_each_copy_is_removed_first() {
    let mut hosts = Hosts::new(2);

    for host in [1, 2, 1, 2] {
        hosts.start(host);
        assert_eq!(hosts.serving(), [host]);
        hosts.remove(host, "db");
        hosts.settle();
    }
}

#[test]
fn an_earlier_holder_that_has_waited_beside_a_serving_rival_is_stale() {
    let mut hosts = Hosts::with_standby(2);
    hosts.remove(2, "db");
    hosts.restart(1, "db");
    hosts.start(2);

    hosts.remove(1, "db");
    hosts.restart(2, "db");
    assert_eq!(hosts.serving(), [0; 0]);
}

#[test]
fn a_stale_copy_has_no_past_only_if_all_its_volumes_are_new_and_empty() {
    let cases = [(&[1, 2][..], false), (&[2, 103], false), (&[], false), (&[3, 104], false), (&[103, 104], true)];

    for (births, serves) in cases {
        let mut hosts = Hosts::with_stale_volumes(&[1, 2]);
        hosts.remove(1, "shop-db");
        hosts.remove(2, "shop-db");

        hosts.start_with(1, DB, births);
        assert_eq!(hosts.serving() == [1], serves, "{births:?}");
    }
}

#[test]
fn stale_volumes_stay_stale_under_a_new_project_or_service() {
    for renamed in [["main", "db"], ["shop", "postgres"]] {
        let mut hosts = Hosts::with_stale_volumes(&[1, 2]);
        hosts.own_rows(1).clear();
        hosts.start_with(1, renamed, &[1, 103]);
        hosts.remove(2, "shop-db");
        hosts.settle();
        assert_eq!(hosts.serving(), [0; 0], "{renamed:?}");

        hosts.start_with(2, renamed, &[50]);
        assert_eq!(hosts.serving(), [2], "{renamed:?}");

        // The choice outweighs the record of the former name.
        hosts.choose_named(1, &renamed.join("-"));
        hosts.remove(2, &renamed.join("-"));
        for name in ["shop-db".to_owned(), renamed.join("-")] {
            hosts.remove(1, &name);
        }
        hosts.start_with(1, ["third", "name"], &[1]);
        assert_eq!(hosts.serving(), [1], "{renamed:?}");
    }
}

#[test]
fn a_former_name_does_not_bring_back_the_past_before_a_takeover() {
    let mut hosts = Hosts::new(2);
    hosts.start_with(1, ["shop", "old"], &[1]);
    hosts.remove(1, "shop-old");
    hosts.start_with(1, DB, &[1]);
    hosts.start_with(2, DB, &[50]);
    hosts.choose_named(2, "shop-db");

    hosts.remove(1, "shop-db");
    hosts.start_with(1, ["shop", "old"], &[1]);
    assert_eq!(hosts.serving(), [2]);
}

#[test]
fn a_renamed_holder_serves_although_a_former_name_on_its_host_is_stale() {
    // The holder has a new volume, or the user has chosen it with the stale volume.
    for births in [[101], [10]] {
        let mut hosts = Hosts::new(2);
        hosts.deploy_with(1, "first", &[10]);
        hosts.host(1).outage = Some(Outage::HostDown);
        hosts.deploy_with(2, "first", &[50]);
        hosts.choose_named(2, "first-db-1");
        hosts.boot(1);
        hosts.settle();

        hosts.remove(1, "first-db-1");
        hosts.deploy_with(1, "second", &births);
        hosts.choose_named(1, "second-db-1");
        assert_eq!(hosts.serving(), [1]);

        hosts.remove(1, "second-db-1");
        hosts.deploy_with(1, "third", &births);
        assert_eq!(hosts.serving(), [1], "{births:?}");

        // The former names are not stale, but the data is.
        hosts.choose_named(2, "first-db-1");
        hosts.remove(1, "third-db-1");
        hosts.remove(2, "first-db-1");
        hosts.deploy_with(1, "fourth", &births);
        assert_eq!(hosts.serving(), [0; 0], "{births:?}");
    }
}

#[test]
fn a_rollback_to_stale_volumes_needs_a_choice() {
    for is_chosen in [false, true] {
        for [old, new] in [[&[1][..], &[117]], [&[1, 2], &[117, 2]]] {
            let mut hosts = Hosts::with_stale_volumes(old);
            hosts.start_with(1, DB, new);
            if is_chosen {
                hosts.choose_named(1, "shop-db");
            }

            hosts.start_with(1, DB, old);
            hosts.remove(2, "shop-db");
            hosts.settle();
            assert_eq!(hosts.serving(), [0; 0], "{is_chosen} {old:?}");
            assert!(hosts.warnings(1).contains("shop-db on node1 last served at"), "{}", hosts.warnings(1));

            hosts.choose_named(1, "shop-db");
            hosts.start_with(1, DB, old);
            assert_eq!(hosts.serving(), [1], "{is_chosen} {old:?}");
        }
    }
}

#[test]
fn a_host_that_returns_as_another_node_learns_that_its_copy_is_stale() {
    let mut hosts = Hosts::after_takeover(1, 2);
    let roles = hosts.hosts.remove(&1).unwrap().roles.without_cluster().unwrap();
    hosts.host(2).rows.remove(&1);
    hosts.settle();
    hosts.remove(2, "db");
    assert!(!hosts.hosts[&2].roles.needs_answers());

    hosts.hosts.insert(3, Host { roles, ..Host::default() });
    hosts.start(3);
    assert_eq!(hosts.serving(), [0; 0]);

    hosts.start(2);
    assert_eq!(hosts.serving(), [2]);
    hosts.choose_named(3, "db");
    assert_eq!(hosts.serving(), [3]);
}

#[test]
fn a_folder_of_a_running_stale_copy_makes_no_other_service_wait() {
    let mut hosts = Hosts::with_stale_volumes(&[1, 2]);
    hosts.start_with(1, ["shop", "cache"], &[2, 3]);
    assert_eq!(hosts.serving(), [1, 2]);
}

#[test]
fn a_successor_with_the_volumes_of_a_stopped_holder_has_its_role() {
    for (births, serving) in [([1], &[1][..]), ([7], &[])] {
        let mut hosts = Hosts::new(2);
        hosts.start_with(1, DB, &[1]);
        hosts.start_with(2, DB, &[50]);
        hosts.own_rows(1)[0].endpoint.name = "shop-db-old".to_owned();
        hosts.settle();
        hosts.own_rows(1)[0].endpoint.state = EndpointState::Stopped;

        hosts.start_with(1, DB, &births);
        assert_eq!(hosts.serving(), serving);
    }
}

#[test]
fn a_waiting_copy_of_format_4_is_stale_if_the_role_has_changed_hands() {
    for (generation, serving) in [(1, &[1][..]), (3, &[])] {
        let role = serde_json::json!({"phase": "waiting", "generation": generation, "group": "shop/db"});
        let own = serde_json::json!({"role": role, "id": "c1", "networks": [1], "excused": [], "holder": 2});

        let mut hosts = Hosts::new(2);
        hosts.create(1, "db");
        hosts.host(1).roles =
            serde_json::from_value(serde_json::json!({"boot_id": "", "containers": {"db": own}})).unwrap();
        hosts.boot(1);
        hosts.restart(1, "db");
        assert_eq!(hosts.serving(), serving);
    }
}

#[test]
fn a_boot_does_not_make_a_copy_stale_that_has_never_served() {
    let mut hosts = Hosts::with_standby(2);
    hosts.choose_named(2, "db");
    hosts.boot(1);

    hosts.remove(2, "db");
    hosts.restart(1, "db");
    assert_eq!(hosts.serving(), [1]);
}

#[test]
fn projects_are_rivals_if_only_their_names_differ_and_get_a_warning_otherwise() {
    for (name, networks, are_rivals) in [
        ("main-db-1", &["net1"][..], true),
        ("main_db_1", &[], true),
        ("main-db-1", &["net1", "main_default"], false),
        ("chosen", &["net1"], false),
    ] {
        let mut hosts = Hosts::new(2);
        hosts.deploy(1, "shop", "shop-db-1", &["net1"]);
        hosts.deploy(2, "main", name, networks);
        assert_eq!(hosts.serving(), if are_rivals { &[1][..] } else { &[1, 2] }, "{name} {networks:?}");

        let view = hosts.view(1);
        let server = &view.endpoints[&EndpointId(1)];
        assert_eq!(shared_names(&view).len(), usize::from(!are_rivals));
        assert_eq!(shared_name_of(&view, server, "db.net1").is_none(), are_rivals);
        assert_eq!(shared_name_of(&view, server, "shop-db-1"), None);
    }
}

#[test]
fn a_renamed_project_has_the_role_or_the_past_of_its_predecessor_on_the_host() {
    let mut hosts = Hosts::new(2);
    hosts.deploy(1, "shop", "shop-db-1", &[]);
    hosts.own_rows(1).clear();
    hosts.deploy(1, "main", "main-db-1", &[]);
    assert_eq!(hosts.serving(), [1], "the role of the removed container delays nothing");

    hosts.host(1).outage = Some(Outage::HostDown);
    hosts.deploy(2, "shop", "shop-db-1", &[]);
    hosts.choose_named(2, "shop-db-1");
    hosts.boot(1);
    hosts.settle();
    assert_eq!(hosts.serving(), [2]);

    hosts.remove(1, "main-db-1");
    hosts.remove(2, "shop-db-1");
    hosts.deploy(1, "third", "third-db-1", &[]);
    assert_eq!(hosts.serving(), [0; 0]);
}

#[test]
fn the_advice_shows_when_each_copy_last_served() {
    let mut hosts = Hosts::new(2);
    let pass = |hosts: &mut Hosts, seconds| {
        hosts.now += Duration::from_secs(seconds);
        hosts.settle();
    };
    hosts.start(1);
    pass(&mut hosts, 10);

    hosts.host(1).outage = Some(Outage::HostDown);
    pass(&mut hosts, 50);
    hosts.take_over(2);
    pass(&mut hosts, 60);
    hosts.boot(1);
    hosts.settle();
    let own = "db on node1 last served at 1970-01-01T00:00:10Z, and db on node2";
    assert!(
        hosts.warnings(1).contains(&format!("{own} has served since 1970-01-01T00:01:00Z")),
        "{}",
        hosts.warnings(1)
    );

    hosts.host(2).outage = Some(Outage::HostDown);
    pass(&mut hosts, 5);
    pass(&mut hosts, 600);
    assert!(hosts.warnings(1).contains(&format!("{own} last served at 1970-01-01T00:02:05Z")), "{}", hosts.warnings(1));
    assert!(!hosts.warnings(1).contains("remove"), "{}", hosts.warnings(1));
}

#[test]
fn two_copies_that_have_served_during_a_cut_leave_a_trace() {
    let mut hosts = Hosts::started_across_a_cut();

    let before = hosts.hosts[&1].roles.clone();
    hosts.tell(2, 1);
    let events = of_roles(&hosts.view(1), NodeId(1), &before, &hosts.hosts[&1].roles, Timestamp(9_000));
    let found = Vec::from_iter(events.iter().map(|event| [&event.node, &event.container, &event.text]));

    let expected = "container db on node1 and its other copy db on node2 have both served from 1970-01-01T00:00:05Z to \
                    1970-01-01T00:00:09Z, each with its own data";
    assert_eq!(found, [["node1", "db", expected]]);
}

#[test]
fn the_trace_also_remains_if_a_message_from_before_the_rivals_begin_arrives_first() {
    let mut hosts = Hosts::started_across_a_cut();

    let mut early = hosts.hosts[&2].roles.list_for(&hosts.view(2), NodeId(2), NodeId(1));
    early.missed.iter_mut().for_each(|(_, served)| *served = crate::containers::single::history::Served::Never);
    hosts.host(1).roles.hear(NodeId(1), NodeId(2), &early);
    hosts.now += Duration::from_secs(4);
    hosts.round(1);
    assert_eq!(traces_of_two_messages(&mut hosts), [1, 0]);
}

#[test]
fn the_trace_also_remains_if_a_row_from_before_the_rivals_begin_arrives_first() {
    let mut hosts = Hosts::new(2);
    hosts.start(1);
    hosts.start(2);
    hosts.host(1).side = 1;
    hosts.now += Duration::from_secs(5);

    hosts.choose(2);
    let early = hosts.own_rows(2).clone();
    hosts.round(2);

    hosts.now += Duration::from_secs(4);
    hosts.host(1).rows.insert(2, early);
    hosts.round(1);
    assert_eq!(traces_of_two_messages(&mut hosts), [1, 0]);
}

#[test]
fn a_message_repeats_no_trace_that_the_row_of_the_serving_rival_has_left() {
    let mut hosts = Hosts::started_across_a_cut();

    hosts.now += Duration::from_secs(4);
    let serving = hosts.own_rows(2).clone();
    hosts.host(1).rows.insert(2, serving);
    hosts.round(1);
    assert_eq!(traces_of_two_messages(&mut hosts), [0, 0]);
}

/// Lets the second host tell the first one twice, and counts the new traces each time.
fn traces_of_two_messages(hosts: &mut Hosts) -> [usize; 2] {
    [(); 2].map(|()| {
        let before = hosts.hosts[&1].roles.clone();
        hosts.tell(2, 1);
        overlaps(&hosts.view(1), NodeId(1), &before, &hosts.hosts[&1].roles, Timestamp(20_000)).len()
    })
}

#[test]
fn a_value_that_the_cluster_cannot_store_keeps_its_meaning() {
    for (value, counts) in
        [("x".repeat(600), true), ("tr\u{7}ue".into(), true), ("true\n".into(), true), ("false\n".into(), false)]
    {
        let labels = ContainerLabels::new(labels(&[("pontoon.single", &value)]), |_, _| false).effective;

        Workload::check_labels("db", &labels).unwrap();
        assert_eq!(crate::containers::single::has_label(&[], &labels), counts, "{value:?}");
    }
}
