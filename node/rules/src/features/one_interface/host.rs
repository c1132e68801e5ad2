//! The host as the gateway and the neighbour of its containers, as on a bridge.
//!
//! The gateway bridge knows a container only by its outer address. So the host translates its calls to an own address, and
//! gives them the gateway as their source. Nothing here forwards a packet of another machine.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Swap;
use super::containers::HostRole;
use crate::dataplane::gateway::DOCKER_GATEWAY;
use crate::dataplane::naming::KernelNames;
use crate::dataplane::nft::{Family, Set, Table, Type, Value};
use crate::dataplane::object::Place;

/// Family of the table.
pub const TABLE_FAMILY: Family = Family::Inet;

/// The sets of one family.
struct Sets {
    /// From an own address to the outer address.
    outer: Set,
    /// From an outer address to the gateway.
    gateways: Set,
    /// Addresses of the gateway bridges, and the gateways, which an engine would masquerade too.
    sources: Set,
}

const IPV4: Sets = Sets {
    outer: Set::map("outer4", &[Type::Ipv4], Type::Ipv4),
    gateways: Set::map("gateways4", &[Type::Ipv4], Type::Ipv4),
    sources: Set::new("sources4", &[Type::Ipv4]),
};
const IPV6: Sets = Sets {
    outer: Set::map("outer6", &[Type::Ipv6], Type::Ipv6),
    gateways: Set::map("gateways6", &[Type::Ipv6], Type::Ipv6),
    sources: Set::new("sources6", &[Type::Ipv6]),
};

fn sets_for(address: IpAddr) -> Sets {
    if address.is_ipv4() { IPV4 } else { IPV6 }
}

/// A route of the host to one address. The order is that of the creation: a source must be local first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostRoute {
    /// The host itself answers at a gateway.
    Local(IpAddr),
    /// An address of a container is behind a gateway bridge.
    Bridge {
        /// Own or outer address.
        to: IpAddr,
        /// Name of the bridge.
        bridge: String,
        /// Source of the host's packets.
        source: Option<IpAddr>,
        /// Largest packet, if the host must fragment or refuse larger ones.
        mtu: Option<u32>,
    },
}

/// The host's objects for all swaps.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostAccess {
    /// Table that translates the host's calls.
    pub table: Table,
    /// Routes.
    pub routes: BTreeSet<HostRoute>,
}

impl HostAccess {
    /// Derives the objects. `bridge_addresses`: the addresses of both gateway bridges. `drops_large_frames`: the kernel
    /// gives a container no frame beyond the MTU of its interface, and tells no sender.
    pub fn of(swaps: &[Swap], bridge_addresses: &[IpAddr], drops_large_frames: bool, names: &KernelNames) -> Self {
        let mut access = Self { table: table(names), routes: BTreeSet::new() };
        for swap in swaps {
            access.add(swap, drops_large_frames.then_some(swap.mtu));
        }

        for &address in bridge_addresses {
            access.table.extend(&sets_for(address).sources, [[Value::Address(address)]]);
        }
        access
    }

    fn add(&mut self, swap: &Swap, mtu: Option<u32>) {
        let Swap { own, gateway, outer, .. } = *swap;
        let sets = sets_for(own);
        let route = |to, source| HostRoute::Bridge { to, bridge: swap.bridge.clone(), source, mtu };

        // A UDP server at the wildcard answers from the source of the route. IPv6 takes only an interface's address there.
        let source = (outer.is_ipv4() && swap.host != HostRole::None).then_some(gateway);
        if source.is_some() || mtu.is_some() {
            self.routes.insert(route(outer, source));
        }
        if swap.host == HostRole::None {
            return;
        }

        self.routes.insert(HostRoute::Local(gateway));
        self.table.extend(&sets.sources, [[Value::Address(gateway)]]);
        self.table.elements.insert(sets.gateways.element([Value::Address(outer)]), Some(Value::Address(gateway)));

        if swap.host == HostRole::Neighbour {
            self.routes.insert(route(own, source));
            self.table.elements.insert(sets.outer.element([Value::Address(own)]), Some(Value::Address(outer)));
        }
    }
}

/// Returns the table without elements. `from_gateway` comes before the engines, which masquerade a client on loopback.
fn table(names: &KernelNames) -> Table {
    let to_bridge = format!(r#"oifname {{ "{DOCKER_GATEWAY}", "{}" }}"#, names.gateway);
    let rules = format!(
        "
    chain to_container {{
        type nat hook output priority -90; policy accept;
        {to_bridge} dnat ip to ip daddr map @outer4
        {to_bridge} dnat ip6 to ip6 daddr map @outer6
    }}
    chain from_gateway {{
        type nat hook postrouting priority 90; policy accept;
        ip saddr 127.0.0.0/8 {to_bridge} snat ip to ip daddr map @gateways4
        ip saddr @sources4 {to_bridge} snat ip to ip daddr map @gateways4
        ip6 saddr @sources6 {to_bridge} snat ip6 to ip6 daddr map @gateways6
    }}"
    );

    let sets = [IPV4, IPV6].into_iter().flat_map(|sets| [sets.outer, sets.gateways, sets.sources]);
    Table::new(Place::Host, TABLE_FAMILY, "one-interface", sets.collect(), rules)
}
