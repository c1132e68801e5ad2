//! Damaged selectors and ports. The log has both as text, and every member must read what the leader has written.

use crate::codec::field::Field;
use crate::object::Labels;
use crate::policy::{Peers, Traffic};
use crate::port::{Port, PortMapping};
use crate::selector::{Selector, Term};

/// Each line is a term.
#[test]
fn fuzz_selector() {
    let samples =
        ["Web", "name=db\nalias=Cache", "label=env=prod\nlabel=tier", " Label = url=http://a ", "any", "10.0.1.0/24"];

    pontoon_fuzz::run(&samples.map(Vec::from), |bytes| {
        let terms: Vec<String> = String::from_utf8_lossy(bytes).split('\n').map(str::to_owned).collect();

        if let Ok(selector) = Selector::parse(&terms) {
            // A lost term would widen the selector.
            assert_eq!(selector.0.len(), terms.len());
            assert!(!selector.matches("", &[], &Labels::new()));

            selector.0.iter().for_each(check_term);
            assert_eq!(Selector::decode(selector.encode()).ok(), Some(selector));
        }

        if let Ok(peers) = Peers::parse(&terms) {
            assert!(matches!(peers, Peers::Selected(_)) || terms.len() == 1);
            assert_eq!(Peers::decode(peers.encode()).ok(), Some(peers));
        }
    });
}

/// Checks that a term survives its text, and selects the container that the term describes.
fn check_term(term: &Term) {
    let text = term.to_string();
    assert!(!text.contains(char::is_control));
    assert_eq!(text.parse().as_ref(), Ok(term));

    let selector = Selector(vec![term.clone()]);
    let is_selected = match term.clone() {
        Term::Name(name) => selector.matches(&name.to_ascii_uppercase(), &[], &Labels::new()),
        Term::Alias(alias) => selector.matches("", &[alias], &Labels::new()),
        Term::Label(key, value) => selector.matches("", &[], &[(key, value.unwrap_or_default())].into()),
    };
    assert!(is_selected, "{term:?}");
}

/// Rules, published ports and `pontoon why` have a parser each. The parsers must agree on a text that they share.
#[test]
fn fuzz_ports() {
    let samples =
        ["80", "443:8443/tcp", "53/UDP, 8000-8100,icmp", "all,vrrp,ping", "192.0.2.1:5-6:7-8/udp", "[fd00::1]:53:53"];

    pontoon_fuzz::run(&samples.map(Vec::from), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let traffic = Traffic::parse_list(&text);
        let mapping = text.parse::<PortMapping>();

        if let Ok(traffic) = &traffic {
            check_traffic(traffic);
        }
        if let Ok(mapping) = &mapping {
            check_mapping(mapping);
        }

        if let Ok(pair) = Port::with_target(&text) {
            assert_eq!(mapping.map(|mapping| mapping.pairs().collect()), Ok(vec![pair]));
        }
        if let Ok(port) = text.parse::<Port>() {
            assert_eq!(port.to_string().parse(), Ok(port));
            assert_eq!(traffic, Ok(vec![port.into()]));
        }
    });
}

fn check_traffic(traffic: &[Traffic]) {
    assert!((1..=Traffic::MAX_IN_RULE).contains(&traffic.len()));

    for entry in traffic {
        if let Traffic::Ports(_, first, last) = entry {
            assert!((1..=*last).contains(first), "{entry:?}");
        }
    }

    let written: Vec<String> = traffic.iter().map(Traffic::to_string).collect();
    assert_eq!(Traffic::parse_list(&written.join(",")).as_deref(), Ok(traffic));
}

fn check_mapping(mapping: &PortMapping) {
    assert!((1..=PortMapping::MAX_PORTS).contains(&mapping.pairs().count()));

    for (port, target) in mapping.pairs() {
        assert!(port.number != 0 && target != 0);
        assert_eq!(mapping.target_of(port), Some(target));
    }

    assert_eq!(Field::decode(mapping.addresses.encode()).ok().as_ref(), Some(&mapping.addresses));
}
