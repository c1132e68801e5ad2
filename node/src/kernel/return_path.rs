//! Routing rules and routes of the return paths in a container.

use std::collections::BTreeMap;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, DelRule, GetRule, NewRoute, NewRule};
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use pontoon_rules::dataplane::object::ReturnPath;
use pontoon_store::model::object::{Family, Sandbox};

use super::address::{PROTOCOL, list_all_routes};
use super::error::{KernelError, Refusal};
use super::link::{self, Link};
use super::netns::Namespace;
use super::socket::Netlink;
use super::sysctl;

/// Priority of the rule for a container without a default route: after the kernel's own rules.
const FALLBACK_PRIORITY: u32 = 32_800;

/// Number of rules in a complete path: the rule for marked replies, and the fallback.
const RULES_OF_PATH: usize = 2;

/// Bits in which the number of a path's table equals [`ReturnPath::MARKS`].
const MARKS_MASK: u32 = 0xffff_0000;

fn address_family(family: Family) -> AddressFamily {
    if family == Family::V4 { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// Returns a rule of a path. The rule at [`FALLBACK_PRIORITY`] selects all packets, and any other the marked replies.
fn rule(path: &ReturnPath, priority: u32) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = address_family(path.family);
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![
        RuleAttribute::Priority(priority),
        RuleAttribute::Table(path.mark),
        RuleAttribute::Protocol(PROTOCOL.into()),
    ];

    if priority != FALLBACK_PRIORITY {
        rule.attributes.push(RuleAttribute::FwMark(path.mark));
    }
    rule
}

/// Returns the default route in the table of a path. The number of the table is the mark.
fn route(path: &ReturnPath) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = address_family(path.family);
    route.header.kind = RouteType::Unicast;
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

/// Returns the priority that the rule for marked replies needs among these rules.
fn marked_priority(all: &[SeenRule], family: AddressFamily) -> u32 {
    let foreign = all.iter().filter(|rule| rule.family == family && rule.own_table.is_none());
    ReturnPath::priority(foreign.map(|rule| rule.priority))
}

/// Deletes the rules of a path, except those with these priorities.
fn delete_rules(netlink: &mut Netlink, path: &ReturnPath, kept: &[u32]) -> Result<(), Refusal> {
    for SeenRule { family, priority, own_table } in list_rules(netlink)? {
        if family == address_family(path.family) && own_table == Some(path.mark) && !kept.contains(&priority) {
            unless(&[libc::ENOENT], netlink.request(DelRule(rule(path, priority)), 0))?;
        }
    }
    Ok(())
}

/// Parts of a path in the kernel.
#[derive(Default)]
struct SeenPath {
    /// Number of rules with the right priority.
    rules_in_place: usize,
    /// Gateway of the route, if the route exists.
    gateway: Option<IpAddr>,
}

/// Lists the paths of which a rule or the route exists: `ip rule show`, `ip route show table all`.
pub(super) fn list(netlink: &mut Netlink, sandbox: &Sandbox) -> Result<Vec<ReturnPath>, Refusal> {
    let mut found = BTreeMap::<(Family, u32), SeenPath>::new();

    let rules = list_rules(netlink)?;
    for rule in &rules {
        let Some(table) = rule.own_table else { continue };
        let family = if rule.family == AddressFamily::Inet { Family::V4 } else { Family::V6 };
        let seen = found.entry((family, table)).or_default();
        if [FALLBACK_PRIORITY, marked_priority(&rules, rule.family)].contains(&rule.priority) {
            seen.rules_in_place += 1;
        }
    }

    for route in list_all_routes(netlink, None)? {
        if route.ours
            && let Some(table) = route.table
        {
            found.entry((route.family, table)).or_default().gateway = route.gateway;
        }
    }

    let mut paths = Vec::new();
    for ((family, mark), seen) in found {
        if mark & MARKS_MASK == ReturnPath::MARKS {
            // Without a gateway, the plan repairs the path.
            let gateway = if seen.rules_in_place >= RULES_OF_PATH { seen.gateway } else { None };
            paths.push(ReturnPath { sandbox: sandbox.clone(), family, mark, gateway });
        }
    }
    Ok(paths)
}

/// Treats a refusal with one of these error numbers as success.
pub(super) fn unless(errors: &[i32], result: Result<(), Refusal>) -> Result<(), Refusal> {
    result.or_else(|refusal| if errors.contains(&refusal.errno) { Ok(()) } else { Err(refusal) })
}

/// `ip route replace default via GATEWAY table MARK`, `ip rule add [fwmark MARK] lookup MARK`. A strict reverse path
/// filter would drop the requests, because the default route takes another interface.
pub(super) fn put(namespace: &mut Namespace, path: &ReturnPath) -> Result<(), KernelError> {
    let link =
        put_route_and_rules(&mut namespace.netlink, path).map_err(KernelError::netlink(format!("set the {path}")))?;
    match link {
        Some(link) => namespace.enter(|| sysctl::loosen_reverse_path(&link.name)),
        None => Ok(()),
    }
}

/// Writes the route and the rules of a path. Returns the interface that the kernel has chosen for the route.
fn put_route_and_rules(netlink: &mut Netlink, path: &ReturnPath) -> Result<Option<Link>, Refusal> {
    netlink.request(NewRoute(route(path)), NLM_F_CREATE | NLM_F_REPLACE)?;

    // The new rules come before the old rules go, so that each reply finds a rule.
    let priorities = [marked_priority(&list_rules(netlink)?, address_family(path.family)), FALLBACK_PRIORITY];
    for priority in priorities {
        unless(&[libc::EEXIST], netlink.request(NewRule(rule(path, priority)), NLM_F_CREATE | NLM_F_EXCL))?;
    }
    delete_rules(netlink, path, &priorities)?;

    let written = list_all_routes(netlink, None)?.into_iter().find(|route| route.table == Some(path.mark));
    match written.and_then(|route| route.index) {
        Some(index) => link::at(netlink, index),
        None => Ok(None),
    }
}

/// `ip rule del …`, `ip route del default table MARK`
pub(super) fn remove(netlink: &mut Netlink, path: &ReturnPath) -> Result<(), KernelError> {
    let failed = || KernelError::netlink(format!("remove the {path}"));

    delete_rules(netlink, path, &[]).map_err(failed())?;
    unless(&[libc::ENOENT, libc::ESRCH], netlink.request(DelRoute(route(path)), 0)).map_err(failed())
}
