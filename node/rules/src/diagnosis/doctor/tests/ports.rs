//! Tests of the published ports of this host.

use pontoon_model::host_link::HostLink;
use pontoon_model::id::{EndpointId, ServiceId};
use pontoon_model::port::PortMapping;
use pontoon_model::selector::Selector;
use pontoon_model::service::{PublishedPort, VirtualService};
use pontoon_proto::v1::ProbeResult;

use super::*;

fn https(address: &str) -> OwnPort {
    OwnPort { address: address.parse().unwrap(), port: "443/tcp".parse().unwrap() }
}

/// Returns a state in which a service publishes port 443, and this node has opened the port.
fn publishing(service_address: &str, mapping: &str) -> State {
    let network = NetworkId(7);
    let port = "443/tcp".parse().unwrap();
    let addresses = mapping.parse::<PortMapping>().unwrap().addresses;
    let service = VirtualService {
        id: ServiceId(1),
        network,
        name: "web".into(),
        selector: Selector::default(),
        addresses: vec![service_address.parse().unwrap()],
        sticky: false,
        declared: false,
        published: vec![PublishedPort { port, target: 80, nodes: Selector::default(), declared: false, addresses }],
        drained: vec![],
        created: Timestamp(0),
        former_addresses: vec![],
    };
    let link = HostLink {
        network,
        node: ME,
        endpoint: EndpointId(1),
        number: 1,
        exposure: None,
        open: [port].into(),
        taken: [].into(),
    };

    let mut state = state();
    state.services.insert((network, service.id), service);
    state.host_links.insert((network, ME), link);
    state
}

#[test]
fn a_port_counts_at_a_public_address_in_the_family_of_its_service() {
    for (service, mapping, family, address) in [
        ("10.0.7.9", "443:80", Some(Family::V4), Some("192.168.140.201")),
        ("10.0.7.9", "192.0.2.1:443:80", Some(Family::V4), Some("192.0.2.1")),
        ("10.0.7.9", "127.0.0.1:443:80", None, None),
        ("fd00::9", "443:80", Some(Family::V6), None),
    ] {
        let state = publishing(service, mapping);

        assert_eq!(port_families(&state, ME), BTreeSet::from_iter(family), "{service} {mapping}");
        assert_eq!(own_ports(&state, ME), Vec::from_iter(address.map(https)), "{service} {mapping}");
        assert_eq!(own_ports(&state, OTHER), []);
    }
}

fn filters() -> LinkFilters {
    LinkFilters { links: "h*".into(), ..LinkFilters::default() }
}

fn commands(found: &[Finding]) -> String {
    found.iter().map(|finding| finding.cure.strip_prefix("open the ports, and save the rules: ").unwrap()).collect()
}

fn in_both_directions(start: &str) -> String {
    format!("{start} -o 'h+' -j ACCEPT && {start} -i 'h+' -j ACCEPT")
}

#[test]
fn a_closed_chain_of_a_used_family_is_opened_with_its_own_tool() {
    let nft = r#"nft insert rule inet t c oifname '"h*"' accept && nft insert rule inet t c iifname '"h*"' accept"#;

    for (firewall, chain, expected) in [
        (HostFirewall::Iptables, "ip filter FORWARD", in_both_directions("iptables -A FORWARD")),
        (HostFirewall::Iptables, "ip6 filter FORWARD", String::new()),
        (HostFirewall::Ufw, "ip filter FORWARD", "ufw route allow out on 'h+'".into()),
        (HostFirewall::Ufw, "ip mangle FORWARD", in_both_directions("iptables -t mangle -A FORWARD")),
        (HostFirewall::Ufw, "inet t c", nft.into()),
    ] {
        let filters = LinkFilters { firewall, closed: vec![chain.into()], ..filters() };
        assert_eq!(commands(&closed_ports(&filters, &[Family::V4].into())), expected, "{chain}");
    }
}

#[test]
fn the_accepts_precede_a_final_refusal() {
    let refusals = [("ip filter FORWARD".into(), 4), ("ip6 filter FORWARD".into(), 6)].into();

    let found = refused_ports(&filters(), &refusals, &[Family::V6].into());

    assert_eq!(commands(&found), in_both_directions("ip6tables -I FORWARD 6"));
}

#[test]
fn a_closed_legacy_chain_is_opened_behind_the_rules_of_docker() {
    for (rules, position) in [
        (&["-P FORWARD ACCEPT"][..], None),
        (&["-P FORWARD DROP", "-A FORWARD -o h+ -j ACCEPT"], None),
        (&["-P FORWARD DROP", "-A FORWARD -o br0 -j ACCEPT", "-A FORWARD -o h+ -j LOG"], Some(1)),
        (&["-P FORWARD ACCEPT", "-A FORWARD -j DOCKER-USER", "-A FORWARD -j DOCKER", "-A FORWARD -j DROP"], Some(3)),
    ] {
        let legacy = [(Family::V4, rules.iter().map(ToString::to_string).collect())].into();
        let expected = position.map(|position| in_both_directions(&format!("iptables-legacy -I FORWARD {position}")));

        let found = closed_ports(&LinkFilters { legacy, ..filters() }, &[Family::V4].into());

        assert_eq!(commands(&found), expected.unwrap_or_default(), "{rules:?}");
    }
}

#[test]
fn one_answered_probe_proves_that_a_port_is_open() {
    for (lost, refused, level, words) in [
        (1, 1, Severity::Ok, "192.0.2.1:443 is open"),
        (2, 1, Severity::Warning, "192.0.2.1:443 refuses node node2"),
        (3, 0, Severity::Warning, "192.0.2.1:443 does not answer node node2"),
    ] {
        let result = ProbeResult { sent: 3, lost, refused, ..ProbeResult::default() };
        reports(&https("192.0.2.1").tested("node2", &result), level, "443/tcp", &[words]);
    }
}

#[test]
fn untested_ports_share_one_finding() {
    let ask = |ports| Vec::from_iter(untested_ports(&vec![https("192.0.2.1"); ports]));

    assert_eq!(ask(0), []);
    reports_only(&ask(1), Severity::Ok, "published ports", &["could not test 443/tcp:"]);
    reports_only(&ask(3), Severity::Ok, "published ports", &["could not test 443/tcp and 2 more:"]);
}
