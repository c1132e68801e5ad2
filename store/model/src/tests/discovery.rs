//! The prefixes and the listings of discovery.

use super::*;
use crate::command::ConfigureNetwork;
use crate::discovery::{LabelPrefixes, ListedContainer, Listing, derived_id, has_prefix, parse_prefixes};
use crate::fixtures::{self, unchanged};
use crate::id::{EndpointId, Mac, NetworkId};
use crate::level::{DISCOVERY, HOST_LISTINGS};
use crate::object::EndpointState;
use crate::report::{ReportContainers, Row};
use crate::tests::limits::has_maximum;

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn set(network: &Network, prefixes: &[&str]) -> Command {
    let discover = Some(LabelPrefixes { prefixes: texts(prefixes) });
    Command::ConfigureNetwork(ConfigureNetwork { discover, ..unchanged(network.id) })
}

/// Returns a cluster whose network has discovery, and the unreported endpoint of a container on `n2`.
fn with_discovery() -> (World, Network, Endpoint) {
    let (mut world, network) = World::with_network();
    let node = world.node(2).id;
    world.ok(set(&network, &["traefik."]));
    world.ok(Command::ReportContainers(ReportContainers::empty(network.id, node, 0)));

    let address = *world.state.block(network.id, node).addresses.first().unwrap();
    let endpoint = fixtures::endpoint(100, network.id, node, Mac::usual(&[address]), vec![address]);
    (world, network, Endpoint { container_id: Some("c1".into()), engine_id: Some("e1".into()), ..endpoint })
}

/// Returns a container that counts for this number of bytes, from 512.
fn of_size(bytes: usize) -> ListedContainer {
    ListedContainer { image: "x".repeat(bytes - 512), ..ListedContainer::default() }
}

fn listing_of(endpoint: &Endpoint, containers: Vec<ListedContainer>) -> Listing {
    Listing { network: endpoint.network, endpoint: endpoint.id, engine_id: endpoint.engine_id.clone(), containers }
}

fn next_report(world: &World, network: NetworkId, node: NodeId) -> ReportContainers {
    ReportContainers::empty(network, node, world.state.report_count(network, node))
}

fn report_row(world: &World, endpoint: &Endpoint, listing: Option<Listing>) -> Command {
    let rows = vec![Row { listing, ..Row::of(endpoint.clone()) }];
    Command::ReportContainers(ReportContainers { rows, ..next_report(world, endpoint.network, endpoint.node) })
}

fn report_host(world: &World, network: &Network, n: u8, containers: Vec<ListedContainer>) -> Command {
    let node = world.node(n).id;
    let host_listing = Some(Listing::of_host(network.id, node, containers));
    Command::ReportContainers(ReportContainers { host_listing, ..next_report(world, network.id, node) })
}

#[test]
fn prefixes_are_read_as_people_type_them() {
    for (typed, expected) in [
        (&["traefik."][..], &["traefik."][..]),
        (&["Traefik., caddy,", "traefik."], &["caddy", "traefik."]),
        (&["homepage.\nprometheus.io/"], &["homepage.", "prometheus.io/"]),
        (&["Off"], &[]),
        (&[], &[]),
    ] {
        assert_eq!(parse_prefixes(&texts(typed)).unwrap(), expected, "{typed:?}");
    }
}

#[test]
fn a_text_that_is_no_prefix_shares_nothing() {
    let (mut world, network) = World::with_network();

    world.refused(set(&network, &[" ,"]), Reason::InvalidLabel, &["empty", "off"]);
    world.refused(set(&network, &["true"]), Reason::InvalidLabel, &["secrets", "traefik."]);
    world.refused(set(&network, &["traefik.*"]), Reason::InvalidLabel, &["wildcard"]);
    world.refused(set(&network, &["traefik.,off"]), Reason::InvalidLabel, &["alone"]);
    world.refused(set(&network, &[&"a".repeat(65)]), Reason::InvalidLabel, &["64 bytes"]);
    world.refused(set(&network, &["a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p,q"]), Reason::TooLarge, &["17", "16"]);
    assert!(!world.state.has_discovery());

    world.ok(set(&network, &[&"a".repeat(64), "b,c,d,e,f,g,h,i,j,k,l,m,n,o,p"]));
    assert!(world.state.has_discovery());
}

#[test]
fn a_prefix_matches_in_any_case_and_at_no_other_place() {
    let prefixes = texts(&["traefik."]);
    let keys = ["traefik.enable", "Traefik.Enable", "traefik", "my.traefik.enable", "traefik\u{e9}"];

    assert_eq!(keys.map(|key| has_prefix(key, &prefixes)), [true, true, false, false, false]);
}

#[test]
fn discovery_waits_until_each_node_knows_it() {
    let (_, network) = World::with_network();
    let create = |prefixes| Command::CreateNetwork(CreateNetwork { discover: texts(prefixes), ..named("proxy") });

    assert_eq!(set(&network, &["traefik."]).feature_level(), DISCOVERY);
    assert_eq!(create(&["traefik."]).feature_level(), DISCOVERY);
    assert!(create(&[]).feature_level() < DISCOVERY);
    assert!(Command::ConfigureNetwork(unchanged(network.id)).feature_level() < DISCOVERY);
}

#[test]
fn the_debug_form_of_a_container_has_no_label() {
    let labels = [("traefik.auth".to_owned(), "hunter2".to_owned())].into();
    let text = format!("{:?}", ListedContainer { name: "web".into(), labels, ..ListedContainer::default() });

    assert!(text.contains("web") && !text.contains("hunter2") && !text.contains("traefik"), "{text}");
}

#[test]
fn a_derived_id_is_the_sha_256_of_its_text() {
    // The output of `printf abc | sha256sum`.
    assert_eq!(derived_id("abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
}

#[test]
fn a_paused_container_is_up_and_a_stopping_container_is_not() {
    let is_up = |status: &str| ListedContainer { status: status.into(), ..ListedContainer::default() }.is_up();

    assert_eq!(["running", "paused", ListedContainer::STOPPING, "exited"].map(is_up), [true, true, false, false]);
}

#[test]
fn listings_have_a_maximum_size() {
    let (world, network, endpoint) = with_discovery();
    let labelled = ListedContainer { labels: [("traefik.enable".into(), "true".into())].into(), ..of_size(570) };
    assert_eq!(labelled.size(), 600, "a label counts for its texts and 12 bytes");

    let pair = |bytes: usize| vec![labelled.clone(), of_size(bytes - 600)];
    has_maximum(32_768, |n| world.accepts(report_row(&world, &endpoint, Some(listing_of(&endpoint, pair(n))))));
    has_maximum(98_304, |n| world.accepts(report_host(&world, &network, 2, pair(n))));
}

#[test]
fn a_host_name_or_a_restart_in_a_listing_needs_a_later_level() {
    let (world, _, endpoint) = with_discovery();

    for (hostname, restart_count, level) in [("", 0, DISCOVERY), ("web", 0, HOST_LISTINGS), ("", 1, HOST_LISTINGS)] {
        let container = ListedContainer { hostname: hostname.into(), restart_count, ..ListedContainer::default() };
        let command = report_row(&world, &endpoint, Some(listing_of(&endpoint, vec![container])));
        assert_eq!(command.feature_level(), level, "{hostname:?} {restart_count}");
    }
}

#[test]
fn a_listing_is_about_one_container_and_one_run() {
    let (_, _, own) = with_discovery();
    let listing = listing_of(&own, vec![ListedContainer { id: "c1".into(), ..ListedContainer::default() }]);
    assert!(listing.describes(&own) && listing.is_current(&own));

    assert!(!listing.describes(&Endpoint { network: NetworkId(1), ..own.clone() }));
    assert!(!listing.describes(&Endpoint { id: EndpointId(1), ..own.clone() }));
    assert!(!listing.describes(&Endpoint { container_id: Some("c2".into()), ..own.clone() }));
    assert!(!listing.is_current(&Endpoint { engine_id: Some("e2".into()), ..own.clone() }));
    assert!(!listing.is_current(&Endpoint { state: EndpointState::Stopped, ..own.clone() }));

    let without_ids = Endpoint { container_id: None, engine_id: None, ..own };
    let empty = listing_of(&without_ids, Vec::new());
    assert!(!empty.describes(&without_ids) && !empty.is_current(&without_ids));
}

#[test]
fn a_listing_follows_its_row_until_the_discovery_ends() {
    let (mut world, network, endpoint) = with_discovery();
    let listing = listing_of(&endpoint, vec![ListedContainer::default()]);

    for (reported, is_change) in [(Some(&listing), true), (None, true), (Some(&listing), true), (Some(&listing), false)]
    {
        let changes = world.apply(report_row(&world, &endpoint, reported.cloned())).changes;
        assert_eq!(world.state.listing(&endpoint), reported);
        assert_eq!(changes.contains(&ObjectKey::Listing(network.id, endpoint.id)), is_change);
    }

    world.ok(set(&network, &["off"]));
    assert_eq!(world.state.listing(&endpoint), None);

    world.ok(report_row(&world, &endpoint, Some(listing)));
    assert_eq!(world.state.listing(&endpoint), None, "the report came too late");
}

#[test]
fn the_listing_of_a_host_ends_with_its_last_container_or_with_its_node() {
    let (mut world, network, _) = with_discovery();
    for n in 1..=3 {
        world.ok(report_host(&world, &network, n, vec![ListedContainer::default()]));
    }

    world.ok(report_host(&world, &network, 2, Vec::new()));
    world.ok(Command::RemoveNode { node: world.node(3).id, force: true });

    let hosts = world.state.listings_of(network.id).map(|listing| world.state.listed_host(listing));
    assert_eq!(Vec::from_iter(hosts), [Some(&world.node(1))]);
}
