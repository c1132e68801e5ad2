//! Rules that send a new connection to a backend. Clients and hosts have these rules in one table for each family.
//!
//! A verdict map leads to the chain for the number of backends. The chain draws a slot, and a map has the backend of
//! each slot. The slot travels in the packet's priority, because nft 0.9.8 has no random number in a joined key. The
//! kernel clears the priority at the next veth.
//!
//! ```text
//! first packet ─► @services ─┬─► pick0 ─► reject                       no ready backend
//!                            ├─► pickN ──┬─► translate ─► @backends    a random slot of N
//!                            └─► sticky ─┘                             on a host: the slot of the client's address
//!
//! reset of a connection attempt ─► replies ─► refused                  hides the first reset
//! ```
//!
//! Running hosts and containers have the names of the chains and sets, and the text of the rules. Any change of them
//! makes the daemon rewrite the tables.

use std::net::IpAddr;
use std::sync::LazyLock;

use pontoon_model::object::Family;

use crate::dataplane::nft::{self, Set, Table, Type, Value};
use crate::dataplane::object::Place;

/// Word for the tables in messages.
const TITLE: &str = "service";
/// Set of the addresses to which the table has translated a connection.
pub const CALLED: &str = "called";
/// Maximum number of backends that get connections.
pub(crate) const MAX_BACKENDS: usize = 512;
/// Number of slots over which a host spreads the clients of a sticky service.
pub(super) const BUCKETS: u32 = 256;
/// Maximum number of elements in a set of flows, unless the set has a size of its own.
const MAX_FLOWS: usize = 65_536;

/// Chain for each number of backends, from 1. A pass needs the text twice for each client.
static PICKS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let pick = |n| format!("\n    chain pick{n} {{ meta priority set numgen random mod {n} goto translate; }}");
    (1..=MAX_BACKENDS).map(pick).collect()
});

/// The maps that lead from a key to a backend. The key is the address of a service, or a published port.
#[derive(Clone, Copy)]
pub(super) struct PoolMaps {
    /// Chain that draws a slot, for each key.
    pub(super) chains: Set,
    /// Backend for each key and each slot.
    pub(super) backends: Set,
}

/// Words and sets of one address family.
pub(super) struct Dialect {
    pub(super) family: Family,
    /// Name of the protocol in a rule.
    pub(super) ip: &'static str,
    /// Key that consists of one address.
    pub(super) address: &'static [Type],
    /// Maps for the addresses of services.
    pub(super) services: PoolMaps,
}

impl Dialect {
    pub(super) fn of(family: Family) -> Self {
        let (ip, address, address_and_slot): (_, &[Type], &[Type]) = match family {
            Family::V4 => ("ip", &[Type::Ipv4], &[Type::Ipv4, Type::Slot]),
            Family::V6 => ("ip6", &[Type::Ipv6], &[Type::Ipv6, Type::Slot]),
        };

        let services = PoolMaps {
            chains: Set::map("services", address, Type::Verdict),
            backends: Set::map("backends", address_and_slot, address[0]),
        };
        Self { family, ip, address, services }
    }

    /// Returns the addresses of this family.
    pub(super) fn only<'a>(&self, addresses: &'a [IpAddr]) -> impl Iterator<Item = IpAddr> + use<'a> {
        let family = self.family;
        addresses.iter().copied().filter(move |address| Family::of(*address) == family)
    }

    /// Returns a set of addresses, each with a protocol and a port.
    pub(super) fn sockets(&self, name: &'static str) -> Set {
        match self.family {
            Family::V4 => Set::new(name, &[Type::Ipv4, Type::Protocol, Type::Port]),
            Family::V6 => Set::new(name, &[Type::Ipv6, Type::Protocol, Type::Port]),
        }
    }

    /// Returns a set of flows that the rules fill: an address and two ports.
    pub(super) fn flows(&self, name: &'static str, options: &'static str) -> Set {
        let key: &[Type] = match self.family {
            Family::V4 => &[Type::Ipv4, Type::Port, Type::Port],
            Family::V6 => &[Type::Ipv6, Type::Port, Type::Port],
        };
        Set::new(name, key).filled_by_rules(MAX_FLOWS, options)
    }

    /// Returns a table with the chains for up to `slots` backends, and without hooks for NAT. `more_translations`:
    /// further rules that translate a slot. `is_from_backend`: condition for the replies of backends.
    ///
    /// `translate` gets the first packet of a connection, with its slot:
    /// 1. Adds the address to [`CALLED`]. After the loss of a backend, the daemon searches the flows of its callers.
    /// 2. Translates the destination to the backend of the slot. Any other address takes `more_translations`.
    ///
    /// `pick0` refuses a connection at once: TCP with a reset, and other protocols with an ICMP error.
    ///
    /// `replies` finds the reset with which a backend refuses a connection; such a reset has the sequence number 0.
    /// A server can close its listener before the other hosts learn that its container stops.
    ///
    /// `refused` gives that connection a second backend:
    /// 1. Lets a further reset within 4 s reach the client.
    /// 2. Stores the connection, and hides its first reset. That reset has ended the tracking entry, so the client's
    ///    next SYN draws another slot. If the set is full, the reset passes.
    pub(super) fn table(&self, place: Place, slots: usize, more_translations: &str, is_from_backend: &str) -> Table {
        let ip = self.ip;
        let picks = PICKS[..slots].concat();

        let rules = format!(
            "    chain translate {{
        meta l4proto {{ tcp, udp }} add @{CALLED} {{ {ip} daddr }}
        dnat to {ip} daddr . meta priority map @backends{more_translations}
    }}
    chain pick0 {{
        meta l4proto tcp reject with tcp reset
        reject
    }}{picks}
    chain refused {{
        {ip} daddr . tcp dport . tcp sport @retried accept
        add @retried {{ {ip} daddr . tcp dport . tcp sport }} drop
    }}
    chain replies {{
        type filter hook prerouting priority -150; policy accept;
        tcp sequence 0 tcp flags & rst == rst ct direction reply ct status dnat {is_from_backend} goto refused
    }}"
        );

        let called = Set::new(CALLED, self.address).filled_by_rules(MAX_FLOWS, "flags dynamic");
        let retried = self.flows("retried", "flags dynamic, timeout; timeout 4s");
        let sets = vec![self.services.chains, self.services.backends, called, retried];

        Table { sets, rules, ..self.bare_table(place) }
    }

    /// Returns a table without sets and rules.
    pub(super) fn bare_table(&self, place: Place) -> Table {
        let family = if self.family == Family::V4 { nft::Family::Ip } else { nft::Family::Ip6 };
        Table::without_rules(place, family, TITLE)
    }
}

/// Returns the number of chains for services of up to this size. The number grows in large steps, because a change
/// rewrites the table of each client.
pub(crate) fn slots_for(containers: usize) -> usize {
    [32, 128].into_iter().find(|slots| containers <= *slots).unwrap_or(MAX_BACKENDS)
}

/// A service as the kernel needs it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Pool {
    /// Addresses of the service.
    pub(crate) addresses: Vec<IpAddr>,
    /// True if each client stays with one backend.
    pub(crate) sticky: bool,
    /// Addresses of the ready backends, of both families.
    pub(crate) backends: Vec<IpAddr>,
}

impl Pool {
    /// Adds the elements that lead from `key` to the backends. `client`: the only address that uses the table.
    pub(super) fn add(
        &self,
        table: &mut Table,
        dialect: &Dialect,
        maps: PoolMaps,
        key: &Value,
        client: Option<IpAddr>,
    ) {
        let backends = self.backends_by_slot(dialect, client);

        let is_hashed = self.sticky && backends.len() > 1;
        let chain = if is_hashed { "sticky".to_owned() } else { format!("pick{}", backends.len()) };
        table.elements.insert(maps.chains.element([key.clone()]), Some(Value::Goto(chain)));

        for (slot, backend) in (0..).zip(backends) {
            let element = maps.backends.element([key.clone(), Value::Slot(slot)]);
            table.elements.insert(element, Some(Value::Address(backend)));
        }
    }

    /// Returns the backend of each slot. A sticky service has one slot in a container, and [`BUCKETS`] on a host.
    fn backends_by_slot(&self, dialect: &Dialect, client: Option<IpAddr>) -> Vec<IpAddr> {
        if !self.sticky {
            return dialect.only(&self.backends).collect();
        }

        // Rendezvous hashing: a change moves only the clients of the backend that comes or goes.
        let favourite =
            |seed: u64| dialect.only(&self.backends).max_by_key(|backend| mix(low_bits(*backend) ^ mix(seed)));
        match client {
            Some(client) => favourite(low_bits(client)).into_iter().collect(),
            None => (0..BUCKETS).filter_map(|bucket| favourite(bucket.into())).collect(),
        }
    }
}

/// Returns the part of an address that differs within a network.
fn low_bits(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits() as u64,
    }
}

/// Hashes with the finaliser of SplitMix64. All hosts and all releases must hash alike, which the standard library does
/// not promise.
fn mix(value: u64) -> u64 {
    let value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_chains_grows_in_large_steps() {
        assert_eq!([0, 32, 33, 128, 129, 513].map(slots_for), [32, 32, 128, 128, 512, 512]);
    }

    #[test]
    fn the_hash_gives_the_sequence_of_splitmix64() {
        const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

        assert_eq!([GAMMA, GAMMA.wrapping_mul(2)].map(mix), [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4]);
    }

    /// Another choice would move the clients of each sticky service during an upgrade.
    #[test]
    fn every_release_gives_a_sticky_client_the_same_backend() {
        let address = |host: u8| IpAddr::from([10, 0, 1, host]);
        let pool = Pool { sticky: true, backends: [4, 5, 6].map(address).into(), ..Pool::default() };

        for (client, backend) in (10..).zip([4, 6, 5, 5, 5, 5, 4, 6]) {
            assert_eq!(pool.backends_by_slot(&Dialect::of(Family::V4), Some(address(client))), [address(backend)]);
        }
    }
}
