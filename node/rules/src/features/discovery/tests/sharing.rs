//! The listings that a host shares, and their limits.

use pontoon_model::level::HOST_LISTINGS;
use pontoon_model::owner::Runtime;

use super::super::ids;
use super::super::listings::{ListingChanges, changes_with_host};
use super::*;
use crate::containers::table::{Context, Table};

const KIB: usize = 1024;

impl Host {
    /// Returns a host without containers.
    fn empty() -> Self {
        let mut host = Self::new();
        host.inventory.containers.clear();
        host.state.endpoints.clear();
        host.state.reindex();
        host
    }

    /// Adds a local container that shares this number of bytes on `net1`.
    fn sized(&mut self, name: &str, mode: &str, bytes: usize) -> &mut ListedContainer {
        let listed = &mut self.local(name, &[mode]).listed;
        listed.labels = [("traefik.rule".into(), String::new())].into();
        listed.labels.insert("traefik.rule".into(), "x".repeat(bytes - listed.size()));
        listed
    }

    fn last_endpoint(&mut self) -> &mut Endpoint {
        self.state.endpoints.values_mut().last().unwrap()
    }

    fn changes_at(&mut self, level: u32) -> ListingChanges {
        self.state.cluster.as_mut().unwrap().feature_level = level;

        let replica = &self.state;
        let context = Context { replica, me: ME, now: replica.clock, random: 0, has_absent_hosts: false };
        changes_with_host(replica, ME, &Table::from_replica(context, |_| false), &self.inventory)
    }

    /// Returns the first listing on `net1` at a feature level.
    fn listing_at(&mut self, level: u32) -> Listing {
        self.changes_at(level).listings[&PROXY].values().flatten().next().unwrap().clone()
    }

    /// Asserts that only one container is past a limit.
    #[track_caller]
    fn assert_hides(&mut self, name: &str, reason: &str) {
        let warnings = Vec::from_iter(self.changes_at(HOST_LISTINGS).hidden.into_values());
        let expected = format!("container {name} is hidden from discovery on network net1: {reason};");
        assert!(matches!(&warnings[..], [only] if only.starts_with(&expected)), "{warnings:?}");
    }
}

#[test]
fn a_container_shares_at_most_32_kib() {
    let mut host = Host::new();
    host.sized("full", "net1", 32 * KIB);
    host.sized("big", "net1", 32 * KIB + 1);

    host.assert_hides("big", "its shared labels exceed 32 KiB");
    assert_eq!(host.names("/containers/json"), ["full", "proxy"]);
}

#[test]
fn a_container_and_its_sidecars_share_at_most_32_kib() {
    let mut host = Host::empty();
    host.sized("vpn", "net1", 30 * KIB);
    host.sized("big", "container:vpn", 2 * KIB + 1);
    host.sized("small", "container:vpn", 2 * KIB);

    host.assert_hides("big", "the shared labels in its network namespace exceed 32 KiB");
}

#[test]
fn a_stopped_container_gives_way_at_the_limit_of_its_host() {
    let mut host = Host::empty();
    host.sized("old", "net1", KIB);
    host.last_endpoint().state = EndpointState::Stopped;
    for number in 0..64 {
        host.sized(&format!("web{number}"), "net1", 32 * KIB);
    }

    host.assert_hides("old", "the shared labels of this host's containers exceed 2 MiB");
}

#[test]
fn the_listing_of_a_host_has_its_labelled_containers_and_prefers_running_ones() {
    let mut host = Host::empty();
    host.sized("unlabelled", "host", KIB).labels.clear();
    host.sized("bridged", "front", KIB);
    host.sized("old", "host", KIB).status = "exited".into();
    for name in ["a", "b", "c"] {
        host.sized(name, "host", 32 * KIB);
    }

    let listing = host.listing_at(HOST_LISTINGS);
    assert_eq!(Vec::from_iter(listing.containers.iter().map(|listed| &listed.name)), ["a", "b", "c"]);
    host.assert_hides("old", "the shared labels in its network namespace exceed 96 KiB");
}

#[test]
fn the_host_name_and_the_restarts_wait_for_their_feature_level() {
    let mut host = Host::empty();
    let web = &mut host.local("web", &["net1"]).listed;
    web.hostname = "www".into();
    web.restart_count = 2;

    for (level, expected) in [(HOST_LISTINGS - 1, ("", 0)), (HOST_LISTINGS, ("www", 2))] {
        let listed = &host.listing_at(level).containers[0];
        assert_eq!((&*listed.hostname, listed.restart_count), expected);
    }
}

#[test]
fn a_listing_is_current_only_if_the_inventory_has_the_present_run() {
    let mut host = Host::empty();
    host.local("web", &["net1"]);
    assert!(host.listing_at(HOST_LISTINGS).is_current(host.last_endpoint()));

    host.last_endpoint().engine_id = Some("again".into());
    assert!(!host.listing_at(HOST_LISTINGS).is_current(host.last_endpoint()));
}

#[test]
fn the_listing_of_a_container_of_cni_has_the_id_of_its_engine() {
    let mut host = Host::empty();
    let mut web = host.local("web", &["net1"]).clone();
    host.last_endpoint().runtime = Some(Runtime::Cni);
    web.listed.id = ids::container_id(host.last_endpoint()).unwrap().into_owned();
    host.inventory.containers = [(web.listed.id.clone(), Arc::new(web))].into();

    assert_eq!(host.listing_at(HOST_LISTINGS).containers[0].id, "web-2");
}
