//! The BPF programs that keep enforced containers closed while the egress tables are missing or outdated
//! (`node/bpf/interlock.c`). The interfaces keep the programs and their maps, so all outlast the daemon without a pin.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::IpAddr;

use aya::maps::{HashMap, Map, MapData};
use aya::programs::ProgramFd;
use parking_lot::Mutex;
use pontoon_rules::dataplane::gateway::DOCKER_GATEWAY;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::features::egress::table::{InterlockPlan, PortEntry, Tickets};

use super::bpf::{self, BPF_ANY, Failure};
use super::fast_path::filter::{Filter, Hook};
use super::hooks::Hooks;
use super::link::{self, Link};
use super::{netns, sysctl};

/// The programs, compiled by `make bpf`. Aligned, because the loader reads the bytes as ELF structures.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../../bpf/interlock.o");

/// `struct interface`, as words of four bytes: `enum role`, ticket, MAC with two zeros, IPv4 address, IPv6 address.
type InterfaceValue = [[u8; 4]; 9];

/// Key of the digest in the map of the tickets. No ticket has this value.
const DIGEST_KEY: u32 = 0x10;

// Values of `enum role`.
const OPEN: u32 = 0;
const AUDITED: u32 = 1;
const ENFORCED: u32 = 2;
const HELD: u32 = 3;

/// A gateway bridge in the kernel.
struct Gateway {
    bridge: Link,
    ports: Vec<Link>,
}

/// The programs at the gateway bridges and at their ports.
pub(super) struct Interlock {
    names: KernelNames,
    namespace: File,
    /// The mutex only keeps the public `OutboundFilter` `Sync`.
    hooks: Mutex<Hooks>,
    from_port: ProgramFd,
    to_port: ProgramFd,
    to_host: ProgramFd,
    ticket_map: HashMap<MapData, u32, u32>,
    interface_map: HashMap<MapData, u32, InterfaceValue>,
    /// Tickets in `ticket_map`.
    tickets: Tickets,
    /// Content of `interface_map`, by the index of the interface.
    interfaces: BTreeMap<u32, InterfaceValue>,
    /// Hooks with the programs of this value.
    attached: BTreeSet<Hook>,
    /// True once a bridge needs the programs, or has those of an earlier daemon.
    is_in_use: bool,
}

impl Interlock {
    /// Loads the programs for the gateway bridges of a namespace. The tickets of an earlier daemon stay valid.
    pub(super) fn load(namespace: &File, names: &KernelNames) -> Result<Self, Failure> {
        let mut object = bpf::load(OBJECT)?;
        let mut hooks = netns::socket_in(namespace, || Hooks::open(Filter::Interlock))?;
        let inherited = inside(namespace, || inherited_tickets(&mut hooks, names))?;

        let mut interlock = Self {
            names: names.clone(),
            namespace: namespace.try_clone()?,
            hooks: Mutex::new(hooks),
            from_port: bpf::load_classifier(&mut object, "pontoon_from")?,
            to_port: bpf::load_classifier(&mut object, "pontoon_to")?,
            to_host: bpf::load_classifier(&mut object, "pontoon_host")?,
            ticket_map: object.take_map("TICKETS").expect("interlock.c has this map").try_into()?,
            interface_map: object.take_map("INTERFACES").expect("interlock.c has this map").try_into()?,
            tickets: Tickets::new(),
            interfaces: BTreeMap::new(),
            attached: BTreeSet::new(),
            is_in_use: inherited.is_some(),
        };

        let mut inherited = inherited.unwrap_or_default();
        inherited.remove(&DIGEST_KEY).map_or(Ok(()), |digest| interlock.set_digest(digest))?;
        interlock.permit(&inherited.into_iter().map(|(ticket, is_enforced)| (ticket, is_enforced != 0)).collect())?;
        Ok(interlock)
    }

    /// Returns the latest digest of the tables' elements, also that of an earlier daemon.
    pub(super) fn digest(&self) -> Option<u32> {
        self.ticket_map.get(&DIGEST_KEY, 0).ok()
    }

    /// Keeps a digest of the tables' elements where no change of nftables reaches it, and no full disk refuses it.
    pub(super) fn set_digest(&mut self, digest: u32) -> Result<(), Failure> {
        Ok(self.ticket_map.insert(&DIGEST_KEY, &digest, BPF_ANY)?)
    }

    /// Makes the changes that precede those of the tables: accepts the new tickets, opens ports, and begins a hold.
    pub(super) fn prepare(&mut self, plan: &InterlockPlan) -> Result<(), Failure> {
        self.permit(&plan.tickets())?;

        self.for_each_gateway(plan, |this, Gateway { bridge, ports }, is_held| {
            let prepared = for_all(ports, |port| {
                match plan.entry(&port.name, &bridge.name).map(|entry| encode(&entry)) {
                    // Until the tables have the binding, their own rules must check the port's frames.
                    Some(value) if role_of(&value) == ENFORCED => this.end_opening(port)?,
                    value => this.set_port(port, value)?,
                }
                this.attach(port, Hook::Egress(port.index))
            });

            if is_held {
                this.write(bridge.index, Some(with_role(HELD)))?;
            }
            this.attach_to_bridge(bridge).and(prepared)
        })
    }

    /// Makes the changes that follow those of the tables: closes ports, ends a hold, and ends the former tickets. A saved
    /// copy of older tables then opens nothing.
    pub(super) fn complete(&mut self, plan: &InterlockPlan) -> Result<(), Failure> {
        let closed = self.for_each_gateway(plan, |this, Gateway { bridge, ports }, is_held| {
            let value = |port: &Link| plan.entry(&port.name, &bridge.name).map(|entry| encode(&entry));
            let closed = for_all(ports, |port| this.set_port(port, value(port)));

            this.write(bridge.index, is_held.then(|| with_role(HELD)))?;
            this.attach_to_bridge(bridge).and(closed)
        });

        let valid = plan.tickets();
        for ticket in Vec::from_iter(self.tickets.keys().copied().filter(|ticket| !valid.contains_key(ticket))) {
            self.ticket_map.remove(&ticket)?;
            self.tickets.remove(&ticket);
        }
        closed
    }

    /// Makes the next change attach each program again, because another program may have detached it.
    pub(super) fn doubt_hooks(&mut self) {
        self.attached.clear();
    }

    /// Forgets the hooks, before [`remove`].
    pub(super) fn reset(&mut self) {
        self.attached.clear();
        self.is_in_use = false;
    }

    fn permit(&mut self, tickets: &Tickets) -> Result<(), Failure> {
        for (&ticket, &is_enforced) in tickets {
            if self.tickets.get(&ticket) != Some(&is_enforced) {
                self.ticket_map.insert(&ticket, &u32::from(is_enforced), BPF_ANY)?;
                self.tickets.insert(ticket, is_enforced);
            }
        }
        Ok(())
    }

    /// Runs a step for each gateway bridge. The step also learns whether the bridge is held.
    fn for_each_gateway(
        &mut self,
        plan: &InterlockPlan,
        step: impl Fn(&mut Self, &Gateway, bool) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.is_in_use |= plan.closes_anything();
        if !self.is_in_use {
            return Ok(());
        }

        let gateways = gateways(self.hooks.get_mut(), &self.names)?;
        let links = gateways.iter().flat_map(|gateway| gateway.ports.iter().chain([&gateway.bridge]));
        let present = BTreeSet::from_iter(links.map(|link| link.index));
        self.attached.retain(|hook| present.contains(&hook.index()));
        for index in Vec::from_iter(self.interfaces.keys().copied().filter(|index| !present.contains(index))) {
            self.write(index, None)?;
        }

        inside(&self.namespace.try_clone()?, || {
            for_all(&gateways, |gateway| {
                let ports = Vec::from_iter(gateway.ports.iter().map(|port| port.name.as_str()));
                let is_held = plan.holds(&self.names, &gateway.bridge.name, &ports);
                step(self, gateway, is_held)
            })
        })
    }

    /// Makes the frames of an open port pass the rules of the table for frames.
    fn end_opening(&mut self, port: &Link) -> Result<(), Failure> {
        let is_open = self.interfaces.get(&port.index).is_some_and(|value| role_of(value) == OPEN);
        if is_open { self.write(port.index, Some(with_role(AUDITED))) } else { Ok(()) }
    }

    fn set_port(&mut self, port: &Link, value: Option<InterfaceValue>) -> Result<(), Failure> {
        self.write(port.index, value)?;
        self.attach(port, Hook::Ingress(port.index))
    }

    fn write(&mut self, index: u32, value: Option<InterfaceValue>) -> Result<(), Failure> {
        if self.interfaces.get(&index) == value.as_ref() {
            return Ok(());
        }

        if let Some(value) = value {
            self.interface_map.insert(&index, &value, BPF_ANY)?;
            self.interfaces.insert(index, value);
        } else {
            self.interface_map.remove(&index)?;
            self.interfaces.remove(&index);
        }
        Ok(())
    }

    fn attach(&mut self, port: &Link, hook: Hook) -> Result<(), Failure> {
        if !self.attached.contains(&hook) {
            let program = if matches!(hook, Hook::Ingress(_)) { &self.from_port } else { &self.to_port };
            self.hooks.get_mut().attach(port, hook, program)?;
            self.attached.insert(hook);
        }
        Ok(())
    }

    fn attach_to_bridge(&mut self, bridge: &Link) -> Result<(), Failure> {
        let hook = Hook::Ingress(bridge.index);
        if !self.attached.contains(&hook) {
            self.hooks.get_mut().attach(bridge, hook, &self.to_host)?;
            self.attached.insert(hook);
            sysctl::drop_unicast_in_broadcasts(&bridge.name)?;
        }
        Ok(())
    }
}

/// Detaches the programs of any daemon from the gateway bridges of a namespace.
pub(super) fn remove(namespace: &File, names: &KernelNames) -> Result<(), Failure> {
    inside(namespace, || {
        let mut hooks = Hooks::open(Filter::Interlock)?;

        for Gateway { bridge, ports } in gateways(&mut hooks, names)? {
            // Without the programs of the ports, a hold would stop the released ports too.
            if hooks.detach(&bridge, Hook::Ingress(bridge.index))? {
                // Where the setting is read-only, the daemon has not changed it either.
                let _ = sysctl::reset_unicast_in_broadcasts(&bridge.name);
            }

            for port in &ports {
                hooks.detach(port, Hook::Ingress(port.index))?;
                hooks.detach(port, Hook::Egress(port.index))?;
            }
        }
        Ok(())
    })
}

/// Runs a step for all items, and returns the first failure. A failure at one port must not leave the others open.
fn for_all<T>(items: &[T], step: impl FnMut(&T) -> Result<(), Failure>) -> Result<(), Failure> {
    Vec::from_iter(items.iter().map(step)).into_iter().collect()
}

/// Runs a function in a namespace, on the calling thread.
fn inside<T>(namespace: &File, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    netns::socket_in(namespace, || Ok(work()))?
}

fn gateways(hooks: &mut Hooks, names: &KernelNames) -> Result<Vec<Gateway>, Failure> {
    let mut gateways = Vec::new();
    for name in [&names.gateway, DOCKER_GATEWAY] {
        if let Some(bridge) = link::find(&mut hooks.netlink, name)? {
            gateways.push(Gateway { ports: link::ports(&mut hooks.netlink, bridge.index)?, bridge });
        }
    }
    Ok(gateways)
}

/// Returns the map of the tickets that the programs of an earlier daemon have; `None` without such a program.
fn inherited_tickets(hooks: &mut Hooks, names: &KernelNames) -> Result<Option<BTreeMap<u32, u32>>, Failure> {
    let mut tickets = None;

    for Gateway { bridge, .. } in gateways(hooks, names)? {
        let Some(program) = hooks.program(&bridge, Hook::Ingress(bridge.index))? else { continue };

        for id in program.map_ids()?.unwrap_or_default() {
            // The other map has larger values.
            if let Ok(map) = HashMap::<_, u32, u32>::try_from(Map::HashMap(MapData::from_id(id)?)) {
                tickets.get_or_insert_with(BTreeMap::new).extend(map.iter().flatten());
            }
        }
    }
    Ok(tickets)
}

fn with_role(role: u32) -> InterfaceValue {
    let mut value = InterfaceValue::default();
    value[0] = role.to_ne_bytes();
    value
}

fn role_of(value: &InterfaceValue) -> u32 {
    u32::from_ne_bytes(value[0])
}

fn encode(entry: &PortEntry<'_>) -> InterfaceValue {
    let PortEntry::Bound(port) = entry else { return with_role(OPEN) };
    let mut value = with_role(if port.is_enforced { ENFORCED } else { AUDITED });
    let [_, ticket, mac_high, mac_low, ipv4, ipv6 @ ..] = &mut value;

    let [a, b, c, d, e, f] = port.mac.bytes();
    [*ticket, *mac_high, *mac_low] = [port.ticket.to_ne_bytes(), [a, b, c, d], [e, f, 0, 0]];
    for address in &port.addresses {
        match address {
            IpAddr::V4(address) => *ipv4 = address.octets(),
            IpAddr::V6(address) => ipv6.as_flattened_mut().copy_from_slice(&address.octets()),
        }
    }
    value
}
