//! Routing rules and routes of the return paths in a container.

use std::collections::BTreeMap;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, DelRule, GetRule, NewRoute, NewRule};
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use pontoon_rules::services::ReturnPath;
use pontoon_store::model::object::{Family, Sandbox};

use super::address::{PROTOCOL, list_all_routes};
use super::error::{KernelError, Refusal};
use super::netns::Namespace;
use super::socket::Netlink;
use super::{link, sysctl};

/// Priority of the rule for marked replies: before the usual rules of VPN clients.
const MARKED: u32 = 50;
/// Priority of the rule for a container without a default route: after the kernel's own rules.
const LAST: u32 = 32_800;

fn address_family(family: Family) -> AddressFamily {
    if family == Family::V4 { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn rules(path: &ReturnPath) -> [RuleMessage; 2] {
    [(MARKED, Some(RuleAttribute::FwMark(path.mark))), (LAST, None)].map(|(priority, mark)| {
        let mut rule = RuleMessage::default();
        (rule.header.family, rule.header.action) = (address_family(path.family), RuleAction::ToTable);
        rule.attributes = vec![
            RuleAttribute::Priority(priority),
            RuleAttribute::Table(path.mark),
            RuleAttribute::Protocol(PROTOCOL.into()),
        ];
        rule.attributes.extend(mark);
        rule
    })
}

fn route(path: &ReturnPath) -> RouteMessage {
    let mut route = RouteMessage::default();
    (route.header.address_family, route.header.kind) = (address_family(path.family), RouteType::Unicast);
    route.header.protocol = PROTOCOL.into();
    route.attributes.push(RouteAttribute::Table(path.mark));
    route.attributes.extend(path.gateway.map(|gateway| RouteAttribute::Gateway(gateway.into())));
    route
}

/// Lists the paths of which a rule or the route exists: `ip rule show`, `ip route show table all`.
pub(super) fn list(netlink: &mut Netlink, sandbox: &Sandbox) -> Result<Vec<ReturnPath>, Refusal> {
    let mut found = BTreeMap::<(Family, u32), (usize, _)>::new();
    for answer in netlink.dump(&GetRule(RuleMessage::default()))? {
        let NewRule(rule) = answer else { continue };
        let family = if rule.header.family == AddressFamily::Inet { Family::V4 } else { Family::V6 };
        let table = rule
            .attributes
            .iter()
            .find_map(|of| if let RuleAttribute::Table(table) = of { Some(*table) } else { None });
        if let Some(table) = table.filter(|_| rule.attributes.contains(&RuleAttribute::Protocol(PROTOCOL.into()))) {
            found.entry((family, table)).or_insert((0, None)).0 += 1;
        }
    }
    for route in list_all_routes(netlink, None)?.into_iter().filter(|route| route.ours) {
        route.table.into_iter().for_each(|table| found.entry((route.family, table)).or_default().1 = route.gateway);
    }
    found.retain(|(_, table), _| table & 0xffff_0000 == ReturnPath::MARKS);
    let paths = found.into_iter().map(|((family, mark), (rules, gateway))| ReturnPath {
        sandbox: sandbox.clone(),
        family,
        mark,
        gateway: gateway.filter(|_| rules >= 2),
    });
    Ok(paths.collect())
}

/// Treats a refusal with one of these error numbers as success.
pub(super) fn unless(errors: &[i32], result: Result<(), Refusal>) -> Result<(), Refusal> {
    result.or_else(|refusal| if errors.contains(&refusal.errno) { Ok(()) } else { Err(refusal) })
}

/// `ip route replace default via GATEWAY table MARK`, `ip rule add [fwmark MARK] lookup MARK`. A strict reverse path
/// filter would drop the requests, because the default route takes another interface.
pub(super) fn put(namespace: &mut Namespace, path: &ReturnPath) -> Result<(), KernelError> {
    let netlink = &mut namespace.netlink;
    let mut put = || {
        netlink.request(NewRoute(route(path)), NLM_F_CREATE | NLM_F_REPLACE)?;
        for rule in rules(path) {
            unless(&[libc::EEXIST], netlink.request(NewRule(rule), NLM_F_CREATE | NLM_F_EXCL))?;
        }
        let made = list_all_routes(netlink, None)?.into_iter().find(|route| route.table == Some(path.mark));
        made.and_then(|route| route.index).map_or(Ok(None), |index| link::at(netlink, index))
    };
    let link = put().map_err(KernelError::netlink(format!("set the {path}")))?;
    link.map_or(Ok(()), |link| namespace.enter(|| sysctl::loosen_reverse_path(&link.name)))
}

/// `ip rule del …`, `ip route del default table MARK`
pub(super) fn remove(netlink: &mut Netlink, path: &ReturnPath) -> Result<(), KernelError> {
    let mut requests = rules(path).map(DelRule).into_iter().chain([DelRoute(route(path))]);
    let removed = requests.try_for_each(|request| unless(&[libc::ENOENT, libc::ESRCH], netlink.request(request, 0)));
    removed.map_err(KernelError::netlink(format!("remove the {path}")))
}
