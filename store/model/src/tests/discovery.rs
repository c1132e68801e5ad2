//! The prefixes of discovery. The tests of the table in `pontoon-rules` take listings through the log.

use super::*;
use crate::command::ConfigureNetwork;
use crate::discovery::{LabelPrefixes, ListedContainer, has_prefix, parse_prefixes};
use crate::fixtures::unchanged;
use crate::level::DISCOVERY;

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn set(network: &Network, prefixes: &[&str]) -> Command {
    let discover = Some(LabelPrefixes { prefixes: texts(prefixes) });
    Command::ConfigureNetwork(ConfigureNetwork { discover, ..unchanged(network.id) })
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
