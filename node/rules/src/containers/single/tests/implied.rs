//! Containers that have a role only because of their volumes.

use super::past::sources;
use super::*;
use crate::containers::single::{add_image, add_networks, add_volumes};
use crate::containers::volumes::{MountSource, add_mounts};

impl Hosts {
    /// Creates a container of the service `db` with a volume, and with further labels.
    fn create_plain(&mut self, id: u64, name: &str, birth: u64, more: &[(&str, &str)]) {
        let mut labels = of_service(more);
        add_mounts(&mut labels, name, &sources(&[birth]));
        add_volumes(&mut labels, &sources(&[birth]));
        add_networks(&mut labels, std::iter::empty());
        add_image(&mut labels, more.iter().find(|(key, _)| *key == "image").map_or("postgres:17", |(_, image)| image));
        self.create_with(id, name, labels);
    }

    /// Lets the driver decide, and stops the container after a refusal. Returns the refusal.
    fn try_start(&mut self, id: u64, name: &str) -> Option<String> {
        self.change(id, |roles, table| roles.follow_start(table, name));
        self.round(id);

        let mut refusal = None;
        self.with_round(id, |roles, round| refusal = roles.refusal(name, round));
        if refusal.is_some() {
            let row = self.own_rows(id).iter_mut().rfind(|row| row.endpoint.name == name).unwrap();
            row.endpoint.state = EndpointState::Stopped;
        }
        self.settle();
        refusal.map(|refusal| refusal.to_string())
    }

    fn up(&mut self, id: u64) -> Option<String> {
        self.create_plain(id, "shop-db-1", id, &[]);
        self.try_start(id, "shop-db-1")
    }

    /// Returns two hosts that have both run the service at their upgrade.
    fn upgraded_pair() -> Self {
        let mut hosts = Self::new(2);
        for id in [1, 2] {
            hosts.create_plain(id, "shop-db-1", id, &[]);
            let labels = &mut hosts.own_rows(id)[0].workload.as_mut().unwrap().labels;
            labels.insert(ROLE_LABEL.to_owned(), "serving 0 shop/db".to_owned());
        }
        hosts.settle();
        hosts
    }
}

fn assert_refused(refusal: Option<String>, reason: &str) {
    let refusal = refusal.expect("the start must fail");
    for words in [reason, "pontoon.replicas=true", "pontoon choose "] {
        assert!(refusal.contains(words), "{refusal}");
    }
}

#[test]
fn a_second_copy_does_not_start_while_the_first_one_has_data() {
    let mut hosts = Hosts::new(2);
    assert_eq!(hosts.up(2), None);
    assert_refused(hosts.up(1), "shop-db-1 on node2 runs");

    hosts.own_rows(2)[0].endpoint.state = EndpointState::Stopped;
    hosts.settle();
    assert_refused(hosts.up(1), "is only stopped");

    hosts.own_rows(2).clear();
    hosts.settle();
    assert_refused(hosts.up(1), "its data may still exist");

    hosts.host(2).outage = Some(Outage::HostDown);
    assert_refused(hosts.up(1), "does not answer");

    hosts.boot(2);
    hosts.remove(2, "shop-db-1");
    assert_eq!(hosts.up(1), None);
    assert_eq!(hosts.serving(), [1]);
}

#[test]
fn a_choice_lets_a_refused_copy_start_also_after_its_removal() {
    for is_removed in [false, true] {
        let mut hosts = Hosts::new(2);
        hosts.up(1);
        hosts.host(1).outage = Some(Outage::HostDown);
        assert_refused(hosts.up(2), "does not answer");
        if is_removed {
            hosts.remove(2, "shop-db-1");
        }

        hosts.choose_named(2, "shop-db-1");
        assert_eq!(hosts.up(2), None);

        hosts.boot(1);
        hosts.share_rows(2);
        assert_refused(hosts.try_start(1, "shop-db-1"), "shop-db-1 on node2 runs");
        assert_eq!(hosts.serving(), [2]);
    }
}

#[test]
fn only_a_container_that_has_a_copy_waits_for_the_other_hosts_at_a_boot() {
    for has_copy in [false, true] {
        let mut hosts = Hosts::new(2);
        hosts.up(1);
        if has_copy {
            hosts.up(2);
        }

        hosts.host(2).outage = Some(Outage::HostDown);
        hosts.boot(1);
        assert_eq!(hosts.try_start(1, "shop-db-1"), None);
        assert_eq!(hosts.serving().is_empty(), has_copy);
    }
}

#[test]
fn only_another_copy_of_the_same_data_is_refused() {
    let main = (compose::PROJECT, "main");

    for (host, name, more, starts) in [
        (1, "shop-db-2", &[][..], true),
        (2, "shop-db-2", &[], false),
        (2, "shop-db-1", &[("pontoon.service", "db")], false),
        (2, "shop-db-1", &[("pontoon.single", "false")], false),
        (2, "shop-db-1", &[("pontoon.replicas", "true")], true),
        (2, "shop-db-run", &[(compose::ONE_OFF, "True")], true),
        (2, "shop-db2-1", &[(compose::SERVICE, "db2")], true),
        (1, "main-db-1", &[main], false),
        (2, "main-db-1", &[main, ("image", "docker.io/library/postgres:18")], false),
        (2, "main-db-1", &[main, ("image", "mariadb")], true),
    ] {
        let mut hosts = Hosts::new(2);
        hosts.up(1);

        hosts.create_plain(host, name, 9, more);
        assert_eq!(hosts.try_start(host, name).is_none(), starts, "{host} {name} {more:?}");
        assert_eq!(hosts.serving().len(), 1 + usize::from(starts), "{host} {name} {more:?}");
    }
}

#[test]
fn a_renamed_project_needs_the_volume_of_its_removed_predecessor() {
    for (birth, starts) in [(1, true), (9, false)] {
        let mut hosts = Hosts::new(1);
        hosts.up(1);
        hosts.own_rows(1).clear();

        hosts.create_plain(1, "main-db-1", birth, &[(compose::PROJECT, "main")]);
        assert_eq!(hosts.try_start(1, "main-db-1").is_none(), starts);
    }
}

#[test]
fn copies_from_before_an_upgrade_serve_side_by_side_until_their_recreation() {
    let mut hosts = Hosts::upgraded_pair();
    assert_eq!(hosts.serving(), [1, 2]);

    hosts.host(2).outage = Some(Outage::HostDown);
    hosts.boot(1);
    assert_eq!(hosts.try_start(1, "shop-db-1"), None);
    hosts.boot(2);
    hosts.settle();
    assert_eq!(hosts.serving(), [1, 2]);

    assert_refused(hosts.up(1), "shop-db-1 on node2 runs");
    assert_eq!(hosts.serving(), [2]);
}

#[test]
fn a_copy_on_a_host_that_writes_no_role_keeps_its_place() {
    let mut hosts = Hosts::new(2);
    hosts.create_plain(2, "shop-db-1", 2, &[]);
    hosts.own_rows(2)[0].workload.as_mut().unwrap().labels.remove(ROLE_LABEL);
    hosts.share_rows(2);

    assert_refused(hosts.up(1), "shop-db-1 on node2 runs");
}

#[test]
fn a_holder_does_not_join_a_network_on_which_another_container_has_its_role() {
    let mut hosts = Hosts::new(2);
    hosts.up(2);

    // The first host has the same service on a network of its own, with a later generation.
    hosts.create_plain(1, "shop-db-1", 1, &[]);
    let shared = hosts.own_rows(1)[0].clone();
    let own = &mut hosts.own_rows(1)[0];
    own.endpoint.network = NetworkId(7);
    own.endpoint.id = EndpointId(70);
    let workload = own.workload.as_mut().unwrap();
    workload.network = NetworkId(7);
    workload.endpoint = EndpointId(70);
    workload.labels.insert("names.pontoon".to_owned(), "private".to_owned());
    hosts.change(1, Roles::follow);
    hosts.choose_named(1, "shop-db-1");

    hosts.own_rows(1).push(shared);
    hosts.change(1, |_, _| ());
    hosts.share_rows(1);
    assert!(hosts.serving().contains(&2));

    let mut refusal = None;
    hosts.with_round(1, |roles, round| refusal = roles.refusal("shop-db-1", round));
    assert_refused(refusal.map(|refusal| refusal.to_string()), "shop-db-1 on node2 runs");
}

#[test]
fn a_role_outlasts_its_container_until_its_named_volumes_are_gone_and_for_good_with_a_folder() {
    let source = |path: &str, is_folder| MountSource { path: path.into(), is_folder, birth: None };
    let anonymous = format!("/var/lib/docker/volumes/{}/_data", "a".repeat(64));

    for (mount, has_data, lasting) in [
        (source("/var/lib/docker/volumes/data/_data", Some(true)), true, Some(1)),
        (source("/srv/db", Some(true)), true, None),
        (source(&anonymous, Some(true)), true, Some(0)),
        (source("/hidden/volumes/data/_data", None), true, None),
        (source("/etc/app.conf", Some(false)), false, Some(0)),
    ] {
        let mut labels = Labels::new();
        add_mounts(&mut labels, "db", std::slice::from_ref(&mount));

        assert_eq!(labels.contains_key(volumes::DATA_LABEL), has_data, "{mount:?}");
        assert_eq!(volumes::lasting_paths(&labels).map(|paths| paths.len()), lasting, "{mount:?}");
    }
}

#[test]
fn containers_with_random_names_are_copies_if_they_have_one_alias() {
    let group = |name: &str, aliases: &[&str]| {
        let mut effective = Labels::new();
        add_mounts(&mut effective, name, &sources(&[1]));

        let labels = Arc::new(ContainerLabels { effective, inherited: Vec::new() });
        let aliases = aliases.iter().map(|alias| (*alias).to_owned()).collect();
        let container = RunningContainer { name: name.to_owned(), aliases, labels, ..Default::default() };

        let mut needed = Labels::new();
        add_role(&mut needed, &container, "net1", Earlier::default());
        needed.remove(ROLE_LABEL)
    };

    assert_eq!(group("gifted_sanderson", &["db"]).as_deref(), Some("new 0 /db"));
    assert_eq!(group("gifted_sanderson", &[]), None);
    assert_eq!(group("member1", &["db"]).as_deref(), Some("new 0 member1"));
}

#[test]
fn a_successor_that_is_a_replica_ends_the_role() {
    let mut hosts = Hosts::new(1);
    hosts.up(1);

    for (value, ends) in [("true", true), ("false", false)] {
        let effective = labels(&[("pontoon.replicas", value)]);
        let labels = Arc::new(ContainerLabels { effective, inherited: Vec::new() });
        let container = RunningContainer { name: "shop-db-1".to_owned(), labels, ..Default::default() };

        let mut details = Details::default();
        details.apply(crate::containers::tests::started("net1", container));
        assert_eq!(hosts.hosts[&1].roles.removed(&details, &Table::default()).len(), usize::from(ends));
    }
}
