//! Routing rules and routes that lead published connections into the host links.
//!
//! The number of the routing table is the daemon's interface group. That number marks the rules and routes as ours.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, DelRule, GetRule, NewRoute, NewRule};
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use pontoon_rules::dataplane::object::{LinkInterface, LinkRoute};

use super::address::{PROTOCOL, family_of, list_all_routes};
use super::error::{KernelError, Refusal};
use super::return_path::unless;
use super::socket::Netlink;
use super::{link, sysctl};

/// Priority of the rules: before the usual rules of VPN clients.
const PRIORITY: u32 = 50;

/// Packets that a rule selects, among the packets to a subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Selector {
    /// Packets with the mark of published connections.
    Marked,
    /// The kernel answers a backend's ARP request only if the link's address has a route back to the backend.
    From(IpAddr),
}

fn rule(table: u32, subnet: IpNet, selector: Selector) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family_of(subnet.addr());
    rule.header.action = RuleAction::ToTable;
    rule.header.dst_len = subnet.prefix_len();
    rule.attributes =
        vec![RuleAttribute::Priority(PRIORITY), RuleAttribute::Table(table), RuleAttribute::Destination(subnet.addr())];

    match selector {
        Selector::Marked => {
            rule.attributes.extend([RuleAttribute::FwMark(LinkRoute::MARK), RuleAttribute::FwMask(LinkRoute::MARK)]);
        }
        Selector::From(address) => {
            rule.header.src_len = subnet.max_prefix_len();
            rule.attributes.push(RuleAttribute::Source(address));
        }
    }
    rule
}

fn route(table: u32, subnet: IpNet) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = family_of(subnet.addr());
    route.header.destination_prefix_length = subnet.prefix_len();
    route.header.kind = RouteType::Unicast;
    route.header.scope = RouteScope::Link;
    route.header.protocol = PROTOCOL.into();
    route.attributes = vec![RouteAttribute::Table(table), RouteAttribute::Destination(subnet.addr().into())];
    route
}

/// Returns the subnet and the selector of a rule.
fn parse_rule(rule: &RuleMessage) -> Option<(IpNet, Selector)> {
    let mut subnet = None;
    let mut selector = None;
    for attribute in &rule.attributes {
        match *attribute {
            RuleAttribute::Destination(address) => subnet = IpNet::new(address, rule.header.dst_len).ok(),
            RuleAttribute::Source(address) => selector = Some(Selector::From(address)),
            RuleAttribute::FwMark(LinkRoute::MARK) => selector = Some(Selector::Marked),
            _ => {}
        }
    }
    subnet.zip(selector)
}

/// Returns the selectors of our rules, by subnet: `ip rule show priority 50 table TABLE`.
fn list_rules(netlink: &mut Netlink, table: u32) -> Result<BTreeMap<IpNet, Vec<Selector>>, Refusal> {
    let answers = match netlink.dump(&GetRule(RuleMessage::default())) {
        // A kernel without routing rules can still run networks.
        Err(Refusal { errno: libc::EOPNOTSUPP, .. }) => Vec::new(),
        answers => answers?,
    };

    let mut found = BTreeMap::<IpNet, Vec<Selector>>::new();
    for answer in answers {
        if let NewRule(rule) = answer
            && rule.attributes.contains(&RuleAttribute::Table(table))
            && rule.attributes.contains(&RuleAttribute::Priority(PRIORITY))
            && let Some((subnet, selector)) = parse_rule(&rule)
        {
            found.entry(subnet).or_default().push(selector);
        }
    }
    Ok(found)
}

/// Lists the link routes of which a rule exists. A route without a rule has no effect, and ends with its link.
pub(super) fn list(netlink: &mut Netlink, table: u32) -> Result<Vec<LinkRoute>, Refusal> {
    let rules = list_rules(netlink, table)?;
    if rules.is_empty() {
        return Ok(Vec::new());
    }
    let routes = list_all_routes(netlink, None)?;

    let mut found = Vec::new();
    for (subnet, mut selectors) in rules {
        let route = routes.iter().find(|route| route.table == Some(table) && route.destination == Some(subnet));
        selectors.sort();
        selectors.dedup();

        // Without an interface, the plan repairs the link route.
        let mut interface = None;
        if let [Selector::Marked, Selector::From(address)] = selectors[..]
            && let Some(index) = route.and_then(|route| route.index)
            && let Some(link) = link::at(netlink, index)?
            && sysctl::checks_reverse_path_by_mark(&link.name)
        {
            interface = Some(LinkInterface { ifname: link.name, address });
        }
        found.push(LinkRoute { subnet, interface });
    }
    Ok(found)
}

/// Gives a subnet exactly these rules. Keeps the rules that are right, so that no packet is lost.
fn set_rules(netlink: &mut Netlink, table: u32, subnet: IpNet, wanted: &[Selector]) -> Result<(), Refusal> {
    let present = list_rules(netlink, table)?.remove(&subnet).unwrap_or_default();
    for selector in present.iter().filter(|selector| !wanted.contains(selector)) {
        netlink.request(DelRule(rule(table, subnet, *selector)), 0)?;
    }

    for selector in wanted.iter().filter(|selector| !present.contains(selector)) {
        let mut rule = rule(table, subnet, *selector);
        // systemd-networkd deletes the foreign rules of every other protocol.
        rule.attributes.push(RuleAttribute::Protocol(RouteProtocol::Kernel));
        netlink.request(NewRule(rule), NLM_F_CREATE)?;
    }
    Ok(())
}

/// `ip route replace SUBNET dev INDEX table TABLE`, `ip rule add to SUBNET fwmark MARK/MARK lookup TABLE`, and
/// `ip rule add from ADDRESS to SUBNET lookup TABLE`.
pub(super) fn put(
    netlink: &mut Netlink,
    table: u32,
    subnet: IpNet,
    index: u32,
    address: IpAddr,
) -> Result<(), KernelError> {
    let failed = || KernelError::netlink(format!("set the route of published ports to {subnet}"));

    let mut route = route(table, subnet);
    route.attributes.push(RouteAttribute::Oif(index));
    netlink.request(NewRoute(route), NLM_F_CREATE | NLM_F_REPLACE).map_err(failed())?;

    set_rules(netlink, table, subnet, &[Selector::Marked, Selector::From(address)]).map_err(failed())
}

/// `ip route del SUBNET table TABLE`, and `ip rule del` for each rule.
pub(super) fn remove(netlink: &mut Netlink, table: u32, subnet: IpNet) -> Result<(), KernelError> {
    let failed = || KernelError::netlink(format!("remove the route of published ports to {subnet}"));

    unless(&[libc::ESRCH], netlink.request(DelRoute(route(table, subnet)), 0)).map_err(failed())?;
    set_rules(netlink, table, subnet, &[]).map_err(failed())
}
