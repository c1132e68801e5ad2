//! The elements of the filter. Each method returns its change, so the work in the kernel does not grow with the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::policy::{PolicyMode, Traffic};

use super::change::Change;
use super::groups::{Group, Groups, address_blocks};
use super::rules::{
    BESIDE_HELD, CLAIMED, CLAIMS, ENFORCED, FIRST_NUMBER, HELD, IpVersion, LINK_LOCAL, ON_LINK, RELEASED, TICKET_END,
    is_issued,
};
use super::{Binding, InterlockPlan, Openings, TicketedPort, Wanted};
use crate::dataplane::nft::{Elements, Set, Value};
use crate::features::egress::rights::Destination;
use crate::features::egress::surroundings::Surroundings;

/// The latest [`Wanted`] filter, with its numbers.
#[derive(Debug)]
pub struct Layout {
    groups: Groups,
    /// Number of the latest ticket, without the fixed bits of a ticket.
    last_ticket: u32,
    /// Elements of the latest ended tickets. Packets with these tickets can still be between the two tables.
    ended: Elements,
    ports: BTreeMap<String, NumberedPort>,
    /// Elements of the held bridges and of the released ports.
    hold: Elements,
    /// `None` before the first update.
    surroundings: Option<Arc<Surroundings>>,
}

/// A bound port.
#[derive(Debug)]
struct NumberedPort {
    /// Binding, without the addresses that another port claims too.
    binding: Binding,
    ticket: u32,
    lists: [Option<Arc<Group>>; 2],
    /// Grant of each learned address.
    grants: BTreeMap<IpAddr, Arc<Group>>,
}

impl Layout {
    /// Returns a filter without elements. The numbers begin at `random`, away from those of an earlier daemon.
    pub fn new(random: u32) -> Self {
        Self {
            groups: Groups::new(random),
            last_ticket: random,
            ended: Elements::new(),
            ports: BTreeMap::new(),
            hold: Elements::new(),
            surroundings: None,
        }
    }

    /// Returns the elements of both tables.
    pub fn elements(&self) -> Elements {
        let mut elements = self.groups.elements();
        elements.extend(self.hold.clone());
        elements.extend(self.ended.clone());
        elements.extend(self.exclusions());
        elements.extend(self.ports.iter().flat_map(|(name, port)| port.elements(name)));
        elements
    }

    /// Returns the addresses of all bound ports.
    pub fn sources(&self) -> BTreeSet<IpAddr> {
        self.ports.values().flat_map(|port| &port.binding.addresses).copied().collect()
    }

    /// Returns the desired state of the interlock.
    pub fn interlock(&self) -> InterlockPlan {
        let names = |set: Set| {
            let keys = self.hold.keys().filter(move |element| element.set == set.name).flat_map(|element| &element.key);
            keys.map(Value::to_string).collect()
        };
        let ticketed = |NumberedPort { binding, ticket, .. }: &NumberedPort| TicketedPort {
            is_enforced: is_enforced(binding),
            ticket: *ticket,
            mac: binding.mac,
            addresses: binding.addresses.clone(),
        };

        let bound = self.ports.iter().map(|(name, port)| (name.clone(), ticketed(port))).collect();
        InterlockPlan { held: names(HELD), released: names(RELEASED), bound }
    }

    /// Returns the addresses of the running enforced containers whose rules an update would change.
    pub fn changed_sources(&self, wanted: &Wanted) -> BTreeSet<IpAddr> {
        let has_changed = |(name, binding): &(&String, &Binding)| {
            let is_known = self.ports.get(*name).is_some_and(|port| port.binding.rights == binding.rights);
            is_enforced(binding) && !binding.is_starting && !is_known
        };
        wanted.bound.iter().filter(has_changed).flat_map(|(_, binding)| &binding.addresses).copied().collect()
    }

    /// Returns whether a rule of a bound address allows some traffic to a destination.
    pub fn allows(&self, source: IpAddr, address: IpAddr, traffic: Traffic) -> bool {
        let port = self.ports.values().find(|port| port.binding.addresses.contains(&source));
        let Some((NumberedPort { binding, .. }, surroundings)) = port.zip(self.surroundings.as_ref()) else {
            return false;
        };

        let to = Destination { address, zone: surroundings.zone(address), names: &[] };
        let mut learned = binding.opened.get(&address).into_iter().flatten();
        binding.rights.rule_for(to, traffic).is_some() || learned.any(|ports| ports.covers(traffic))
    }

    /// Returns the addresses that an update would give to a starting container.
    pub fn new_sources(&self, wanted: &Wanted) -> BTreeSet<IpAddr> {
        let mut sources = BTreeSet::new();
        for (name, binding) in wanted.bound.iter().filter(|(_, binding)| binding.is_starting) {
            let known = self.ports.get(name).map_or(&[][..], |port| &port.binding.addresses);
            sources.extend(binding.addresses.iter().filter(|address| !known.contains(address)).copied());
        }
        &sources - &contested(wanted)
    }

    /// Follows the desired state.
    pub fn update(&mut self, wanted: &Wanted) -> Change {
        let hold = hold_elements(wanted);
        let mut change = Change { to: hold.clone(), from: mem::replace(&mut self.hold, hold) };

        let has_moved = self.surroundings.as_ref() != Some(&wanted.surroundings);
        if has_moved {
            change.from.extend(self.exclusions());
            self.surroundings = Some(wanted.surroundings.clone());
            change.to.extend(self.exclusions());
        }

        let contested = contested(wanted);
        let mut former = mem::take(&mut self.ports);
        for (name, binding) in &wanted.bound {
            let is_same = |port: &NumberedPort| {
                !has_moved && port.binding == *binding && binding.addresses.iter().all(|own| !contested.contains(own))
            };

            let port = match former.remove(name) {
                Some(mut port) if is_same(&port) => {
                    // The next comparison then needs only the pointers.
                    port.binding.rights = binding.rights.clone();
                    port
                }
                earlier => {
                    let mut binding = binding.clone();
                    binding.addresses.retain(|own| !contested.contains(own));
                    self.bind(name, binding, earlier, &mut change)
                }
            };
            self.ports.insert(name.clone(), port);
        }

        change.from.extend(former.into_iter().flat_map(|(name, port)| port.elements(&name)));
        self.groups.collect(&mut change);
        self.keep_ended(&mut change);
        change
    }

    /// Takes the tickets of an earlier daemon as ended, so that its packets between the two tables are judged anew.
    /// `read` returns the addresses and the tickets in a map of the table for packets.
    pub fn inherit_tickets(&mut self, read: impl Fn(&str) -> Vec<(IpAddr, u32)>) {
        for (address, ticket) in IpVersion::ALL.iter().flat_map(|version| read(version.tickets.name)) {
            let key = [Value::Class(ticket), Value::Address(address)];
            self.ended.insert(IpVersion::of(address).issued.element(key), None);
        }
    }

    fn next_ticket(&mut self) -> u32 {
        self.last_ticket = self.last_ticket.wrapping_add(1);
        FIRST_NUMBER | self.last_ticket << u8::BITS | TICKET_END
    }

    /// Keeps the tickets that a change ends, in the place of those that have ended before.
    fn keep_ended(&mut self, change: &mut Change) {
        let removed = change.from.keys().filter(|element| is_issued(element) && !change.to.contains_key(element));
        let ended: Elements = removed.map(|element| (element.clone(), None)).collect();

        if !ended.is_empty() {
            change.to.extend(ended.clone());
            change.from.extend(mem::replace(&mut self.ended, ended));
        }
    }

    /// Returns a port with a new ticket, in the place of an earlier port.
    fn bind(
        &mut self,
        name: &str,
        binding: Binding,
        earlier: Option<NumberedPort>,
        change: &mut Change,
    ) -> NumberedPort {
        change.from.extend(earlier.iter().flat_map(|port| port.elements(name)));

        let lists = match earlier {
            Some(port) if port.binding.rights == binding.rights => port.lists,
            _ => self.groups.lists(&binding.rights, change),
        };
        let opened = binding.opened.iter().filter(|(_, traffic)| !traffic.is_empty());
        let grants = opened.map(|(address, traffic)| (*address, self.groups.grant(traffic, change))).collect();

        let port = NumberedPort { binding, ticket: self.next_ticket(), lists, grants };
        change.to.extend(port.elements(name));
        port
    }

    /// Sets the traffic to some learned addresses of a port. Changes nothing for a port without a binding.
    pub fn open(&mut self, name: &str, openings: &Openings) -> Change {
        let mut change = Change::default();
        let Some(port) = self.ports.get_mut(name) else { return change };
        change.from = port.learned(openings.keys());

        let mut has_lost_rights = false;
        for (&address, traffic) in openings {
            let earlier = if traffic.is_empty() {
                port.grants.remove(&address);
                port.binding.opened.remove(&address)
            } else {
                port.grants.insert(address, self.groups.grant(traffic, &mut change));
                port.binding.opened.insert(address, traffic.clone())
            };
            has_lost_rights |= earlier.is_some_and(|earlier| !earlier.is_subset(traffic));
        }
        change.to.extend(port.learned(openings.keys()));

        if has_lost_rights {
            self.renew_ticket(name, &mut change);
        }
        change
    }

    fn renew_ticket(&mut self, name: &str, change: &mut Change) {
        let ticket = self.next_ticket();
        let Some(port) = self.ports.get_mut(name) else { return };

        change.from.extend(port.identity(name));
        port.ticket = ticket;
        change.to.extend(port.identity(name));
        self.keep_ended(change);
    }

    /// Returns the elements of the addresses that `internet` excludes.
    fn exclusions(&self) -> Elements {
        let mut elements = Elements::new();
        for prefix in self.surroundings.iter().flat_map(|surroundings| surroundings.excluded()) {
            let version = IpVersion::of(prefix.addr());
            let address = |number| Value::Address(version.address(number));
            elements.extend(address_blocks(prefix).map(|block| (version.excluded.element(block.map(address)), None)));
        }
        elements
    }
}

/// Returns the addresses of more than one port. The table for packets could not tell these ports apart.
fn contested(wanted: &Wanted) -> BTreeSet<IpAddr> {
    let mut seen = BTreeSet::new();
    let claims = wanted.bound.values().flat_map(|binding| binding.addresses.iter().copied().collect::<BTreeSet<_>>());
    claims.filter(|address| !seen.insert(*address)).collect()
}

fn hold_elements(wanted: &Wanted) -> Elements {
    let key = |name: &String| [Value::Ifname(name.clone())];

    // An audit blocks nothing, also from further addresses.
    let audited = wanted.bound.iter().filter(|(_, binding)| !is_enforced(binding)).map(|(name, _)| name);
    // A release takes effect before a binding.
    let unbound = wanted.released.iter().filter(|port| !wanted.bound.contains_key(*port));
    let released = unbound.chain(audited).map(|port| RELEASED.element(key(port)));
    let held = wanted.held.iter().map(|bridge| HELD.element(key(bridge)));

    let known = wanted.released.iter().chain(wanted.bound.keys()).filter(|_| !wanted.held.is_empty());
    let beside_held = known.map(|port| BESIDE_HELD.element(key(port)));

    held.chain(released).chain(beside_held).map(|element| (element, None)).collect()
}

fn is_enforced(binding: &Binding) -> bool {
    binding.rights.mode == PolicyMode::Enforce
}

impl NumberedPort {
    fn elements(&self, name: &str) -> Elements {
        let mut elements = self.learned(self.grants.keys());
        elements.extend(self.identity(name));
        elements
    }

    /// Returns the elements that lead from the port and from its addresses to the mode, the ticket and the lists.
    fn identity(&self, name: &str) -> Elements {
        let port = Value::Ifname(name.to_owned());
        let sender = |address| [port.clone(), Value::Mac(self.binding.mac), Value::Address(address)];
        let ticket = || Value::Class(self.ticket);

        let mut elements = Elements::new();
        if is_enforced(&self.binding) {
            elements.insert(ENFORCED.element([port.clone()]), None);
        }

        for &address in &self.binding.addresses {
            let sets = IpVersion::of(address);
            let source = || Value::Address(address);

            elements.insert(sets.own.element(sender(address)), Some(ticket()));
            elements.insert(sets.tickets.element([source()]), Some(ticket()));
            elements.insert(CLAIMS.element([Value::Class(self.ticket | CLAIMED)]), Some(ticket()));
            elements.insert(sets.issued.element([ticket(), source()]), None);
            elements.insert(sets.restricted.element([source(), source()]), None);
            for (set, list) in sets.lists.iter().zip(&self.lists) {
                elements.extend(list.iter().map(|list| (set.element([source()]), Some(list.number.clone()))));
            }

            if !is_enforced(&self.binding) {
                elements.insert(sets.audited.element([source()]), None);
            }
            if address.is_ipv6() {
                elements.insert(ON_LINK.element(sender(LINK_LOCAL.into())), None);
            }
        }
        elements
    }

    /// Returns the elements of the open addresses among these addresses.
    fn learned<'a>(&self, addresses: impl Iterator<Item = &'a IpAddr>) -> Elements {
        let mut elements = Elements::new();
        for (&address, grant) in addresses.filter_map(|address| self.grants.get_key_value(address)) {
            for &source in self.binding.addresses.iter().filter(|source| source.is_ipv4() == address.is_ipv4()) {
                let element = IpVersion::of(address).opened.element([source, address].map(Value::Address));
                elements.insert(element, Some(grant.number.clone()));
            }
        }
        elements
    }
}
