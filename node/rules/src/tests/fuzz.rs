//! Damaged labels. Anyone who starts a container writes its labels, and a malformed label must open nothing.

use std::fmt::Debug;

use pontoon_model::fixtures::world::World;
use pontoon_model::object::Labels;
use pontoon_model::policy::{Peers, Target, Traffic};
use pontoon_model::port::PortMapping;
use pontoon_model::rejection::Rejection;
use pontoon_model::selector::Term;
use pontoon_model::workload::Workload;

use super::labels::stored;
use crate::containers::labels::allow::LabelRule;
use crate::containers::labels::keys::{
    ALLOW_LABEL, ALLOW_OUT_LABEL, KeyPlace, MOVABLE_LABEL, PREFIX, PUBLISH_LABEL, SERVICE_LABEL,
};
use crate::containers::labels::values::ContainerLabels;
use crate::containers::labels::{addresses, allow, allow_out, limits, lists, meaning};

/// Returns the text with a comment mark in front of each line.
fn commented_out(text: &str) -> String {
    format!("# {}", text.replace('\n', "\n# "))
}

/// The input is the value of `pontoon.publish` and of `pontoon.movable`.
#[test]
fn fuzz_list_labels() {
    let samples = [
        "80, 443:8443; 53/UDP",
        "127.0.0.1:8001:80 [::1]:6-7:6-7\r\n# 22, 23\n81 // was 24",
        "7006:,5432, 53,udp; localhost,80\n7037 -> 7038",
        "10.0.1.7/24 10.0.1.8/255.255.255.0\nfd00::1:0/64, [fd00:1::], ::2",
    ];

    pontoon_fuzz::run(&samples.map(Vec::from), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        check_list(PUBLISH_LABEL, &text, str::parse::<PortMapping>);
        check_list(MOVABLE_LABEL, &text, addresses::parse_address);
    });
}

/// Checks that a list has only the items that its writer has spelled out.
fn check_list<T: Debug + PartialEq>(key: &str, text: &str, parse_item: fn(&str) -> Result<T, Rejection>) {
    let items_of = |text: &str| Vec::from_iter(lists::parse(&stored(key, text), parse_item).into_iter().flatten());

    // No item is a part of a word, or consists of several words.
    let words = text.split(|character: char| character.is_whitespace() || ",;".contains(character));
    let written: Vec<T> = words.filter_map(|word| parse_item(&word.to_lowercase()).ok()).collect();
    for item in items_of(text) {
        assert!(written.contains(&item), "{key} has {item:?}");
    }

    // One malformed word cancels its whole entry.
    let one_entry = text.replace([',', ';', '\n'], " ");
    assert_eq!(items_of(&format!("malformed {one_entry}")), []);

    assert_eq!(items_of(&commented_out(text)), []);
}

#[test]
fn fuzz_allow_label() {
    let samples = [
        "name=web:5432; host:all",
        "label=env=prod,\n  alias=API:53/udp,8000-8100,icmp\noutside:443",
        "# db:80; any:all\n*:ping // for now",
        "label=room=hall #2, label=url=http://a#b:80",
        "web:80, 443, label=env=prod,db:81 label=role=job:82 any:83,",
    ];
    let rules_of = |text: &str| Vec::from_iter(allow::parse(&stored(ALLOW_LABEL, text)).flatten());

    pontoon_fuzz::run(&samples.map(Vec::from), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        rules_of(&text).iter().for_each(check_rule);

        // A rule needs its ports, and a comment has no rules.
        assert!(rules_of(&text.replace(':', " ")).is_empty());
        assert!(rules_of(&commented_out(&text)).is_empty());
    });
}

/// Checks that a rule has clients and ports, and survives its text.
fn check_rule(rule: &LabelRule) {
    let clients: Vec<String> = match &rule.clients {
        Peers::Selected(selector) => selector.0.iter().map(Term::to_string).collect(),
        keyword => vec![keyword.to_string()],
    };
    let ports: Vec<String> = rule.ports.iter().map(Traffic::to_string).collect();

    // An empty selector would match every container.
    assert!(!clients.is_empty() && !ports.is_empty(), "{rule:?}");

    let text = format!("{}:{}", clients.join(","), ports.join(","));
    let read: Vec<_> = allow::parse(&text).collect();
    let is_equal = |other: &LabelRule| other.clients == rule.clients && other.ports == rule.ports;
    assert!(matches!(&read[..], [Ok(only)] if is_equal(only)), "{rule:?} became {read:?}");
}

#[test]
fn fuzz_allow_out_label() {
    let samples = [
        "Pay.example.com.:443; *.pkg.example.org:80,443\nnas.:all",
        "192.168.1.0/24:53/udp,8000-8100,icmp; [2001:db8::1]:443; [fd00::]/8:22",
        "# internet:all; host:all\ninternet:443 // for now\r\nhost:9100",
        "2001:db8::1:443; https://example.com:443; a.lan:80 b.lan:80",
    ];
    let rules_of = |text: &str| Vec::from_iter(allow_out::parse(&stored(ALLOW_OUT_LABEL, text)).flatten());

    pontoon_fuzz::run(&samples.map(Vec::from), |bytes| {
        let text = String::from_utf8_lossy(bytes);

        for rule in rules_of(&text) {
            // Each target is spelled out. Only addresses have several forms.
            match &rule.target {
                Target::Prefix(prefix) => assert!(prefix.addr().is_ipv4() || text.contains('[')),
                target => assert!(text.to_ascii_lowercase().contains(&target.to_string()), "{rule:?}"),
            }

            // The log has a rule as text, and every member must read the same rule.
            let ports: Vec<String> = rule.ports.iter().map(Traffic::to_string).collect();
            assert_eq!(rules_of(&format!("{}:{}", rule.target, ports.join(","))), [rule]);
        }

        assert_eq!(rules_of(&text.replace(':', " ")), []);
        assert_eq!(rules_of(&commented_out(&text)), []);

        // No text cancels a rule before it.
        assert_eq!(rules_of(&format!("host:80\n{text}")).first(), rules_of("host:80").first());
    });
}

/// The input has the labels of one container, as `KEY=VALUE` between null bytes.
#[test]
fn fuzz_container_labels() {
    let samples = [
        "pontoon.service=Web\0pontoon.publish=80, 127.0.0.1:53-54:53-54/udp\0pontoon.publish-network=proxy",
        "pontoon.allow=web:80\0pontoon.allow-out=internet:443\0pontoon.movable=10.0.1.200\0env=prod",
        "Pontoon.Service=web\0com.docker.pontoon.policy=audit\0pontoon.mtu: 1400\0pontoon.encrypt",
    ];
    let state = World::founded().state;

    pontoon_fuzz::run(&samples.map(Vec::from), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let pairs = text.split('\0').map(|label| label.split_once('=').unwrap_or((label, "")));
        let given: Labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        given.keys().for_each(|key| check_key(key));

        // An image declares nothing.
        let of_image = ContainerLabels::new(given.clone(), |_, _| true);
        assert!(!ContainerLabels::concern_pontoon(&of_image.effective));

        let mut labels = ContainerLabels::new(given, |_, _| false).effective;
        limits::cut_to_fit(&state, "c1", &mut labels);
        assert_eq!(Workload::check_labels("c1", &labels), Ok(()));

        check_meaning(&labels);
    });
}

/// Checks that a key with Pontoon's prefix either counts or gets a cure.
fn check_key(key: &str) {
    for place in [KeyPlace::Container, KeyPlace::Network("net1")] {
        if place.ignores(key) {
            assert!(!place.cure(key).is_empty());
        } else {
            assert!(place.knows(key) || !key.starts_with(PREFIX));
        }
    }
}

/// Checks that labels declare only a valid service and valid ports, and that each problem has a hint.
fn check_meaning(labels: &Labels) {
    let parsed = meaning::parse(labels);
    assert!(parsed.problems.iter().all(|problem| !problem.hint.is_empty()));

    match parsed.service {
        // The name becomes one label of a DNS name.
        Some(name) => {
            assert!((1..=63).contains(&name.len()));
            assert!(name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-')));
        }
        None => assert!(!labels.contains_key(SERVICE_LABEL) || !parsed.problems.is_empty()),
    }

    assert!(parsed.ports.len() <= PortMapping::MAX_PORTS);
    assert!(parsed.ports.is_empty() || labels.contains_key(SERVICE_LABEL) && labels.contains_key(PUBLISH_LABEL));
}
