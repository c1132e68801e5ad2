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

/// Priority of the rule for a container without a default route: after the kernel's own rules.
const LAST: u32 = 32_800;

fn address_family(family: Family) -> AddressFamily {
    if family == Family::V4 { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// `marked`: the priority of the rule for marked replies.
fn rules(path: &ReturnPath, marked: u32) -> [RuleMessage; 2] {
    [(marked, Some(RuleAttribute::FwMark(path.mark))), (LAST, None)].map(|(priority, mark)| {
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

/// A routing rule in a container.
struct SeenRule {
    family: AddressFamily,
    priority: u32,
    /// Routing table of a rule of ours. `None`: the rule is foreign.
    own_table: Option<u32>,
}

/// `ip rule show`
fn list_rules(netlink: &mut Netlink) -> Result<Vec<SeenRule>, Refusal> {
    let mut found = Vec::new();

    for answer in netlink.dump(&GetRule(RuleMessage::default()))? {
        let NewRule(rule) = answer else { continue };
        let is_ours = rule.attributes.contains(&RuleAttribute::Protocol(PROTOCOL.into()));

        let mut seen = SeenRule { family: rule.header.family, priority: 0, own_table: None };
        for attribute in rule.attributes {
            match attribute {
                RuleAttribute::Priority(priority) => seen.priority = priority,
                RuleAttribute::Table(table) if is_ours => seen.own_table = Some(table),
                _ => {}
            }
        }
        found.push(seen);
    }
    Ok(found)
}

fn marked_priority(all: &[SeenRule], family: AddressFamily) -> u32 {
    let foreign = all.iter().filter(|rule| rule.family == family && rule.own_table.is_none());
    ReturnPath::priority(foreign.map(|rule| rule.priority))
}

/// Deletes the rules of a path, except those with these priorities.
fn delete_rules(netlink: &mut Netlink, path: &ReturnPath, kept: &[u32]) -> Result<(), Refusal> {
    for SeenRule { family, priority, own_table } in list_rules(netlink)? {
        if family == address_family(path.family) && own_table == Some(path.mark) && !kept.contains(&priority) {
            let [marked, last] = rules(path, priority);
            unless(&[libc::ENOENT], netlink.request(DelRule(if priority == LAST { last } else { marked }), 0))?;
        }
    }
    Ok(())
}

/// Lists the paths of which a rule or the route exists: `ip rule show`, `ip route show table all`.
pub(super) fn list(netlink: &mut Netlink, sandbox: &Sandbox) -> Result<Vec<ReturnPath>, Refusal> {
    let mut found = BTreeMap::<(Family, u32), (usize, _)>::new();
    let all = list_rules(netlink)?;
    for rule in &all {
        let Some(table) = rule.own_table else { continue };
        let family = if rule.family == AddressFamily::Inet { Family::V4 } else { Family::V6 };
        let is_in_place = [LAST, marked_priority(&all, rule.family)].contains(&rule.priority);
        found.entry((family, table)).or_insert((0, None)).0 += usize::from(is_in_place);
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
        let marked = marked_priority(&list_rules(netlink)?, address_family(path.family));
        for rule in rules(path, marked) {
            unless(&[libc::EEXIST], netlink.request(NewRule(rule), NLM_F_CREATE | NLM_F_EXCL))?;
        }
        delete_rules(netlink, path, &[marked, LAST])?;

        let made = list_all_routes(netlink, None)?.into_iter().find(|route| route.table == Some(path.mark));
        made.and_then(|route| route.index).map_or(Ok(None), |index| link::at(netlink, index))
    };
    let link = put().map_err(KernelError::netlink(format!("set the {path}")))?;
    link.map_or(Ok(()), |link| namespace.enter(|| sysctl::loosen_reverse_path(&link.name)))
}

/// `ip rule del …`, `ip route del default table MARK`
pub(super) fn remove(netlink: &mut Netlink, path: &ReturnPath) -> Result<(), KernelError> {
    let removed = delete_rules(netlink, path, &[])
        .and_then(|()| unless(&[libc::ENOENT, libc::ESRCH], netlink.request(DelRoute(route(path)), 0)));
    removed.map_err(KernelError::netlink(format!("remove the {path}")))
}
