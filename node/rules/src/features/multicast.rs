//! Multicast and broadcast between hosts: flood entries, routes, and the rate limit of each sender.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::state::State;

use crate::dataplane::guard::GROUP_FRAME;
use crate::dataplane::ip_protocol::{ICMPV6, IGMP, VRRP};
use crate::dataplane::nft::{Elements, Set, Table, Type, Value};

/// Maximum number of hosts on a network with multicast. The sender's host copies each frame for each other host.
pub const MAX_HOSTS: usize = 64;
/// Counter of the frames above a limit.
pub const LIMITED_COUNTER: &str = "limited";
/// Destinations that would otherwise follow a container's default route.
pub const ROUTES: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4),
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::BROADCAST), 32),
];

/// Ports of the senders.
const SENDERS: Set = Set::new("senders", &[Type::Ifname]);
/// Sets with a limit for each port. A flood of one kind leaves room for the other kinds.
const LIMITS: [&str; 4] = [ADVERT_RATES, CONTROL_RATES, FRAME_RATES, BYTE_RATES];
const ADVERT_RATES: &str = "advert_rates";
const CONTROL_RATES: &str = "control_rates";
const FRAME_RATES: &str = "frame_rates";
const BYTE_RATES: &str = "byte_rates";

/// Returns the nodes with an endpoint on a network. A stopped container counts too: it can start without a majority.
pub fn hosts(state: &State, network: NetworkId) -> BTreeSet<NodeId> {
    state.endpoints_of_network(network).map(|endpoint| endpoint.node).collect()
}

/// Returns whether the interface of an endpoint gets the [`ROUTES`]. A host keeps its own multicast.
pub fn has_routes(network: &Network, endpoint: &Endpoint) -> bool {
    network.multicast && !endpoint.is_host() && endpoint.addresses.iter().any(IpAddr::is_ipv4)
}

/// Adds the rate limits to the guard table.
///
/// `throttle` sends the multicast and broadcast of each sender to `flooded`. There, VRRP goes to `adverts`, and IGMP,
/// ICMPv6 and ARP go to `control`. All other frames have a limit of frames and a limit of bytes.
pub(crate) fn extend(table: &mut Table) {
    const FRAME_LIMIT: &str = "1000/second burst 200 packets";

    table.sets.push(SENDERS);
    for name in LIMITS {
        table.sets.push(Set::new(name, SENDERS.key).filled_by_rules(16_384, "flags dynamic, timeout; timeout 10s"));
    }

    let adverts = drop_over(ADVERT_RATES, FRAME_LIMIT);
    let control = drop_over(CONTROL_RATES, FRAME_LIMIT);
    let frames = drop_over(FRAME_RATES, FRAME_LIMIT);
    let bytes = drop_over(BYTE_RATES, "2 mbytes/second");

    table.rules += &format!(
        "
    counter {LIMITED_COUNTER} {{ }}
    chain adverts {{
        {adverts}
    }}
    chain control {{
        {control}
    }}
    chain flooded {{
        meta l4proto {VRRP} goto adverts
        meta l4proto {{ {IGMP}, {ICMPV6} }} goto control
        meta protocol arp goto control
        {frames}
        {bytes}
    }}
    chain throttle {{
        type filter hook prerouting priority -200; policy accept;
        {GROUP_FRAME} iifname @senders goto flooded
    }}"
    );
}

/// Returns the rule that counts and drops the frames of a port above a rate. `set` keeps the state of each port.
fn drop_over(set: &str, rate: &str) -> String {
    format!("update @{set} {{ iifname limit rate over {rate} }} counter name {LIMITED_COUNTER} drop")
}

/// Adds the port of a container or of a host link.
pub(crate) fn add_sender(elements: &mut Elements, port: &str) {
    elements.insert(SENDERS.element([Value::Ifname(port.to_owned())]), None);
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::{Placement, Sandbox};

    use super::*;
    use crate::dataplane::guard;
    use crate::tests::{endpoint, network};

    #[test]
    fn only_a_container_with_ipv4_gets_the_routes() {
        let network = Network { multicast: true, ..network(1, true, false) };
        let container = endpoint(2, &network, 1, 2, None);
        let only_ipv6 = Endpoint { addresses: container.addresses[1..].to_vec(), ..container.clone() };
        let placement = Some(Placement { sandbox: Sandbox::host(), ifname: "link".into() });
        let host = Endpoint { placement, ..container.clone() };

        assert_eq!([&container, &only_ipv6, &host].map(|own| has_routes(&network, own)), [true, false, false]);
        assert!(!has_routes(&Network { multicast: false, ..network }, &container));
    }

    #[test]
    fn a_sender_has_a_limit_for_each_kind_of_frame() {
        let mut table = guard::table(false);
        extend(&mut table);
        add_sender(&mut table.elements, "v2");
        assert!(table.additions("t").contains(r#"senders { "v2" }"#));

        let frames = "1000/second burst 200 packets";
        for (kind, rate) in [("advert", frames), ("control", frames), ("frame", frames), ("byte", "2 mbytes/second")] {
            let rule = format!("update @{kind}_rates {{ iifname limit rate over {rate} }} counter name limited drop");
            assert!(table.rules.contains(&rule), "{rule}");
        }
    }
}
