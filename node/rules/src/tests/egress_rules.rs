//! The meaning of egress rules, their label, and the warnings about both.

use std::sync::Arc;
use std::time::Duration;

use pontoon_model::command::Command;
use pontoon_model::fixtures::world::{World, with_subnets};
use pontoon_model::level::EGRESS_RULES;
use pontoon_model::policy::{CreateRule, Peers, PolicyMode, SetPolicyMode, Traffic};
use pontoon_model::time::Timestamp;

use super::labels::{run, stored};
use super::*;
use crate::cluster::rejoin;
use crate::containers::labels::allow_out;
use crate::containers::labels::keys::ALLOW_OUT_LABEL;
use crate::features::egress::idle;
use crate::features::egress::learned::{Learned, Received};
use crate::features::egress::ports::Restricted;
use crate::features::egress::rights::{Destination, Rights};
use crate::features::egress::surroundings::{Surroundings, Zone};
use crate::features::policy::{audited, check_enforceable, check_level, warnings};

const ZONES: [Zone; 4] = [Zone::Host, Zone::Reserved, Zone::Private, Zone::Internet];

fn start(world: &mut World, network: &Network, name: &str, label: &str) -> Endpoint {
    run(world, network, name, [(ALLOW_OUT_LABEL.into(), label.into())].into())
}

fn set_mode(world: &mut World, network: &Network, mode: PolicyMode) -> Network {
    world.ok(Command::SetPolicyMode(SetPolicyMode { network: network.id, mode, egress: true }));
    world.state.networks[&network.id].clone()
}

fn allow(world: &mut World, network: &Network, from: &str, target: &str) {
    let from = Peers::parse(&[from.into()]).unwrap();
    let out = Some(target.parse().unwrap());
    let rule = CreateRule { network: network.id, from, to: Peers::Outside, ports: vec![Traffic::All], out };
    world.ok(Command::CreateRule(rule));
}

fn rights(label: &str) -> Rights {
    let (mut world, network) = World::with_network();
    let endpoint = start(&mut world, &network, "job", label);
    Rights::of(&world.state, &[&endpoint])
}

fn targets(rights: &Rights) -> Vec<String> {
    rights.permits.keys().map(ToString::to_string).collect()
}

#[test]
fn a_malformed_rule_opens_nothing_and_cancels_only_itself() {
    for (rule, reason) in [
        ("example.com", "the ports are missing"),
        ("[2001:db8::1]", "the ports are missing"),
        ("example.com:", "is no port"),
        ("2001:db8::1:443", "needs brackets"),
        ("2001:db8::443", "needs brackets"),
        ("2001:db8::/32:443", "needs brackets"),
        ("a.lan:80|b.lan:443", "a semicolon is missing"),
        ("a.lan,\nb.lan:443", "\"a.lan\" has no ports"),
        ("https://example.com:443", "a URL"),
        ("*:443", "a star"),
        (":443", "is no target"),
    ] {
        let label = format!("host:80 # not; any.lan:all\n{rule}; internet:443");
        assert_eq!(targets(&rights(&label)), ["internet", "host"], "{rule}");

        let errors = Vec::from_iter(allow_out::parse(&stored(ALLOW_OUT_LABEL, &label)).filter_map(Result::err));
        assert!(matches!(&errors[..], [only] if only.message.contains(reason)), "{errors:?}");
        assert!(errors[0].message.starts_with("rule 2 "), "{errors:?}");
    }
}

#[test]
fn each_target_opens_only_its_zones_and_ports() {
    let names = ["a.b.example.com".to_owned()];

    for (target, expected) in [
        ("a.b.example.com", &[Zone::Private, Zone::Internet][..]),
        ("*.example.com", &[Zone::Internet]),
        ("internet", &[Zone::Internet]),
        ("host", &[Zone::Host]),
        ("203.0.113.7", &ZONES),
        ("203.0.113.0/29", &ZONES),
        ("0.0.0.0/0", &ZONES),
        ("203.0.113.8/29", &[]),
        ("[::/0]", &[]),
        ("example.com", &[]),
        ("*.a.b.example.com", &[]),
    ] {
        let rights = rights(&format!("{target}:80-81"));

        for zone in ZONES {
            let to = Destination { address: "203.0.113.7".parse().unwrap(), zone, names: &names };
            let allows = |port: &str| rights.rule_for(to, port.parse().unwrap()).is_some();
            assert_eq!(allows("81"), expected.contains(&zone), "{target} in {zone:?}");
            assert!(!["82", "81/udp", "icmp"].into_iter().any(allows), "{target} in {zone:?}");

            let is_opened = !rights.opened_by(&names[0], zone).is_empty();
            assert_eq!(is_opened, allows("81") && target.ends_with(".com"), "{target} in {zone:?}");
        }
    }
}

#[test]
fn a_name_needs_a_rule_with_all_its_parts() {
    let named = rights("pay.example.com:443; *.example.org:443; 0.0.0.0/0:all; host:all");

    for name in ["pay.example.com", "a.example.org", "a.b.example.org"] {
        assert!(named.allows_name(name), "{name}");
    }
    for name in ["a.pay.example.com", "pay.example.com.lan", "example.org", "badexample.org", "host", ""] {
        assert!(!named.allows_name(name), "{name}");
        assert!(rights("internet:443").allows_name(name), "{name}");
    }
}

#[test]
fn a_container_has_the_strictest_mode_and_the_rules_of_all_its_networks() {
    let (mut world, front) = World::with_network();
    let back = world.network(with_subnets("back", &["10.9.0.0/24"]));
    set_mode(&mut world, &front, PolicyMode::Audit);
    set_mode(&mut world, &back, PolicyMode::Enforce);
    allow(&mut world, &front, "any", "all.lan");
    allow(&mut world, &back, "job", "job.lan");
    allow(&mut world, &back, "other", "other.lan");

    let first = start(&mut world, &front, "job", "label.lan:80");
    let second = Endpoint { network: back.id, ..first.clone() };
    let rights = Rights::of(&world.state, &[&first, &second]);
    assert_eq!(rights.mode, PolicyMode::Enforce);
    assert_eq!(targets(&rights), ["all.lan", "job.lan", "label.lan"]);
}

#[test]
fn the_internet_lacks_metadata_neighbours_and_the_cluster() {
    let mut world = World::founded();
    world.network(with_subnets("public", &["198.18.0.0/24"]));
    world.state.nodes.values_mut().for_each(|node| node.data_addr = "192.0.2.9".parse().unwrap());
    let host = ["198.51.100.2".parse().unwrap()].into();
    let surroundings = Surroundings::new(&world.state, host, vec!["198.51.100.0/24".parse().unwrap()]);

    for (zone, addresses) in [
        (Zone::Host, "198.51.100.2"),
        (Zone::Reserved, "169.254.169.254 168.63.129.16 100.100.100.200 192.0.0.192 fd00:ec2::254 fd20:ce::254"),
        (Zone::Reserved, "0.0.0.0 127.0.0.1 224.0.0.1 255.255.255.255 ::1 ::ffff:203.0.113.7 fe80::1 ff02::1"),
        (Zone::Private, "10.0.0.1 172.31.255.255 192.168.0.1 100.64.0.1 fd00::1 198.51.100.3 192.0.2.9 198.18.0.7"),
        (Zone::Internet, "203.0.113.7 172.32.0.0 100.128.0.0 168.63.129.17 192.0.2.10 2001:db8::1"),
    ] {
        for address in addresses.split(' ').map(|text| text.parse::<IpAddr>().unwrap()) {
            assert_eq!(surroundings.zone(address), zone, "{address}");

            let prefixes = surroundings.excluded().iter().filter(|prefix| prefix.contains(&address)).count();
            assert_eq!(prefixes, usize::from(zone != Zone::Internet), "{address}");
        }
    }
}

#[test]
fn a_label_without_a_mode_a_mistyped_mode_and_an_audit_are_named() {
    let (mut world, network) = World::with_network();
    let only_warning = |state: &State| {
        let [only] = <[String; 1]>::try_from([warnings(state, |_| true), audited(state).collect()].concat()).unwrap();
        assert!(only.contains(" --egress"), "{only}");
        only
    };

    start(&mut world, &network, "job", "host:80");
    assert!(only_warning(&world.state).contains("pontoon.allow-out of its containers has no effect"));

    set_mode(&mut world, &network, PolicyMode::Audit);
    assert!(only_warning(&world.state).contains("all connections to the outside pass"));

    world.state.networks.get_mut(&network.id).unwrap().labels.insert(PolicyMode::EGRESS_LABEL.into(), "deny".into());
    assert!(only_warning(&world.state).contains("counts as enforce"));
}

#[test]
fn an_older_node_blocks_the_mode_and_new_containers() {
    let (mut world, open) = World::with_network();
    let enforced = set_mode(&mut world, &open, PolicyMode::Enforce);
    assert_eq!(check_enforceable(&world.state, &enforced, &facts()), Ok(()));

    let mut state = world.state;
    state.cluster.as_mut().unwrap().feature_level = EGRESS_RULES - 1;
    state.nodes.values_mut().for_each(|node| node.feature_level = EGRESS_RULES - 1);

    assert!(check_level(&state, &enforced.labels).unwrap_err().message.ends_with("ignore the label pontoon.egress"));
    assert!(check_enforceable(&state, &enforced, &facts()).unwrap_err().message.ends_with("is too old"));
    assert!(warnings(&state, |_| true)[0].contains("is incomplete"));
    assert_eq!(check_level(&state, &[(PolicyMode::LABEL.into(), "enforce".into())].into()), Ok(()));
}

#[test]
fn a_host_that_rejoins_loses_no_egress_rule_in_silence() {
    let [mut old, mut new] = [(); 2].map(|()| World::with_network().0);
    let network = old.state.networks.values().next().unwrap().clone();
    allow(&mut old, &network, "any", "host");
    allow(&mut new, &network, "any", "internet");
    assert!(rejoin::left_behind(&old.state, ME, &new.state)[0].contains("other rules"));

    let enforced = set_mode(&mut old, &network, PolicyMode::Enforce);
    set_mode(&mut new, &network, PolicyMode::Audit);
    assert!(rejoin::successor(&enforced, &new.state).unwrap_err().contains("egress rules"));
}

#[test]
fn nat64_leads_to_the_zone_of_its_ipv4_address() {
    let surroundings = Surroundings::new(&State::default(), [].into(), vec!["203.0.113.0/24".parse().unwrap()]);

    for (ipv4, zone) in [
        ("10.77.0.5", Zone::Private),
        ("203.0.113.9", Zone::Private),
        ("169.254.0.1", Zone::Reserved),
        ("198.51.100.1", Zone::Internet),
    ] {
        assert_eq!(surroundings.zone(format!("64:ff9b::{ipv4}").parse().unwrap()), zone, "{ipv4}");
    }
}

#[test]
fn a_target_that_cannot_be_meant_is_named_in_a_label_and_in_a_command() {
    for (target, cure) in [
        ("0.0.0.0/0", "internet, or else 0.0.0.0/1 and 128.0.0.0/1"),
        ("[::/0]", "internet, or else [::/1] and [8000::/1]"),
        ("0.0.0.0", "internet or host"),
        ("127.0.0.1", "the target host"),
        ("[::1]", "the target host"),
        ("localhost.", "the target host"),
        ("host.docker.internal", "the target host"),
        ("10.9.0.5", "connect the client"),
        ("0.0.0.0/1", ""),
        ("10.0.0.0/8", ""),
        ("pay.example", ""),
    ] {
        let (mut world, network) = World::with_network();
        world.network(with_subnets("back", &["10.9.0.0/24"]));
        start(&mut world, &network, "job", &format!("{target}:80"));
        allow(&mut world, &network, "job", target);

        let found = idle::notices(&world.state, |_| true);
        assert_eq!(found.len(), if cure.is_empty() { 0 } else { 2 }, "{target}: {found:?}");
        assert!(found.iter().all(|notice| notice.evidence.contains(target) && notice.cure.contains(cure)), "{found:?}");
        assert!(idle::notices(&world.state, |_| false).is_empty());

        allow(&mut world, &network, "other", "internet");
        assert_eq!(idle::notices(&world.state, |_| true), found);

        allow(&mut world, &network, "any", "internet");
        assert_eq!(idle::notices(&world.state, |_| true).is_empty(), cure.is_empty() || target.contains("/0"));
    }
}

#[test]
fn a_label_of_a_container_without_a_way_out_is_named() {
    let (mut world, network) = World::with_network();
    start(&mut world, &network, "job", "pay.example:443");
    world.state.networks.get_mut(&network.id).unwrap().internal = true;

    let found = Vec::from_iter(idle::notices(&world.state, |_| true));
    assert!(matches!(&found[..], [only] if only.evidence.ends_with("only internal networks")), "{found:?}");
}

#[test]
fn a_name_with_only_closed_addresses_is_named_until_a_rule_opens_one() {
    let host = ["192.0.2.1".parse().unwrap()].into();
    let surroundings = Arc::new(Surroundings::new(&State::default(), host, Vec::new()));

    for (label, addresses, cure) in [
        ("git.example.net:3000", "192.0.2.1", "host:3000"),
        ("git.example.net:3000; host:9100", "192.0.2.1", "host:3000"),
        ("git.example.net:3000; host:3000", "192.0.2.1", ""),
        ("git.example.net:all; 192.0.2.0/24:22", "192.0.2.1", ""),
        ("git.example.net:icmp; host:3000", "192.0.2.1", ""),
        ("git.example.net:3000", "192.0.2.1 198.51.100.1", ""),
        ("git.example.net:53/udp", "fe80::1", "[fe80::1]:53/udp"),
        ("git.example.net:80", "127.0.1.1", "/etc/hosts"),
        ("*.example.net:80,443", "192.168.1.2 192.168.1.3", "git.example.net:80,443"),
        ("*.example.net:80; git.example.net:443", "192.168.1.2", ""),
        ("internet:80; other.example.net:80", "192.168.1.2", ""),
    ] {
        let mut learned = Learned::default();
        learned.follow(&Arc::new(rights(label)), &surroundings);
        for address in addresses.split(' ') {
            learned.add(Received::new("git.example.net", address.parse().unwrap(), Duration::ZERO, Timestamp(0)));
        }

        let found = Restricted::default().idle_notices(&learned);
        assert_eq!(found.len(), usize::from(!cure.is_empty()), "{label}: {found:?}");
        assert!(found.iter().all(|notice| notice.cure.ends_with(cure)), "{label}: {found:?}");
    }
}
