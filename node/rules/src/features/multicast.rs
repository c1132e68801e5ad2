//! Multicast and broadcast between hosts: flood entries, routes, and the rate limit of each sender.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::state::State;

use crate::dataplane::guard::GROUP_FRAME;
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
const LIMITS: [&str; 4] = ["advert_rates", "control_rates", "frame_rates", "byte_rates"];

/// Returns the nodes with an endpoint on a network. A stopped container can start without a majority, and so counts too.
pub fn hosts(state: &State, network: NetworkId) -> BTreeSet<NodeId> {
    state.endpoints_of_network(network).map(|endpoint| endpoint.node).collect()
}

/// Returns whether the interface of an endpoint gets the [`ROUTES`]. A host keeps its own multicast.
pub fn has_routes(network: &Network, endpoint: &Endpoint) -> bool {
    network.multicast && !endpoint.is_host() && endpoint.addresses.iter().any(IpAddr::is_ipv4)
}

/// Adds the rate limits to the guard table. The protocols are IGMP (2), ICMPv6 (58) and VRRP (112).
pub(crate) fn extend(table: &mut Table) {
    table.sets.push(SENDERS);
    table.sets.extend(
        LIMITS.map(|name| Set::new(name, SENDERS.key).filled_by_rules(16_384, "flags dynamic, timeout; timeout 10s")),
    );
    let limit =
        |set, rate| format!("update @{set} {{ iifname limit rate over {rate} }} counter name {LIMITED_COUNTER} drop");
    let [adverts, control, frames, _] = LIMITS.map(|set| limit(set, "1000/second burst 200 packets"));
    let bytes = limit(LIMITS[3], "2 mbytes/second");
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
        meta l4proto 112 goto adverts
        meta l4proto {{ 2, 58 }} goto control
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

/// Adds the port of a container or of a host link.
pub(crate) fn add_sender(elements: &mut Elements, port: &str) {
    elements.insert(SENDERS.element([Value::Ifname(port.to_owned())]), None);
}
