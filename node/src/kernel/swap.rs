//! The BPF programs that lead a container with one interface to the outside (`node/bpf/swap.c`). The interfaces keep the
//! programs and their map, so both outlast the daemon. The next daemon fills a new map, and then replaces the programs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aya::maps::{HashMap, MapData};
use aya::programs::ProgramFd;
use pontoon_rules::features::one_interface::Swap;
use pontoon_store::model::id::Mac;

use super::bpf::{self, BPF_ANY, Failure};
use super::sysctl;

/// The programs, compiled by `make bpf`. Aligned, because the loader reads the bytes as ELF structures.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../../bpf/swap.o");

/// First version of Linux on which `bpf_redirect_peer` counts the received bytes of an interface.
const COUNTS_PEERS: [u32; 2] = [6, 7];
/// Length of an Ethernet header, in bytes.
const ETHERNET_HEADER: u32 = 14;

/// `struct key`: the index of a port, and 1 for IPv6.
type Key = [u32; 2];
/// `struct swap`.
type Value = [u8; 80];

/// The facts of the kernel that a [`Swap`] needs.
pub(super) struct Ends {
    /// Index of the container's port.
    pub(super) port: u32,
    /// Index of the outer port in the daemon's namespace.
    pub(super) outer_port: u32,
    /// MTU of the container's interface.
    pub(super) mtu: u32,
    pub(super) own_mac: Mac,
    pub(super) outer_mac: Mac,
    pub(super) bridge_mac: Mac,
}

/// The programs in the kernel.
pub(super) struct Programs {
    pub(super) outward: ProgramFd,
    pub(super) inward: ProgramFd,
    map: HashMap<MapData, Key, Value>,
    counts_peers: bool,
    /// Keys in `map` with the port of their swap, by the file of their sandbox.
    written: BTreeMap<String, BTreeMap<Key, u32>>,
}

impl Programs {
    pub(super) fn load() -> Result<Self, Failure> {
        let mut object = bpf::load(OBJECT)?;

        Ok(Self {
            outward: bpf::load_classifier(&mut object, "pontoon_swap_out")?,
            inward: bpf::load_classifier(&mut object, "pontoon_swap_in")?,
            map: object.take_map("SWAPS").expect("swap.c has this map").try_into()?,
            counts_peers: !sysctl::is_release_before(COUNTS_PEERS),
            written: BTreeMap::new(),
        })
    }

    /// Writes a swap of a sandbox. Returns true if the swap has moved from another port of the container.
    pub(super) fn set(&mut self, netns: &str, swap: &Swap, ends: &Ends) -> Result<bool, Failure> {
        let counted_length = if self.counts_peers { 0 } else { ends.mtu + ETHERNET_HEADER };
        let value = encode(swap, ends, counted_length);
        let written = self.written.entry(netns.to_owned()).or_default();

        let mut has_moved = false;
        for index in [ends.port, ends.outer_port] {
            let key = [index, swap.own.is_ipv6().into()];
            self.map.insert(&key, &value, BPF_ANY)?;
            has_moved |= written.insert(key, ends.port).is_some_and(|earlier| earlier != ends.port);
        }
        Ok(has_moved)
    }

    /// Removes the entries of a sandbox, except those of the `kept` ports and families. True stands for IPv6.
    pub(super) fn retain(&mut self, netns: &str, kept: &BTreeSet<(u32, bool)>) -> Result<(), Failure> {
        let Some(written) = self.written.get_mut(netns) else { return Ok(()) };

        let unwanted = written.keys().copied().filter(|[index, family]| !kept.contains(&(*index, *family == 1)));
        for key in Vec::from_iter(unwanted) {
            self.map.remove(&key)?;
            written.remove(&key);
        }

        if written.is_empty() {
            self.written.remove(netns);
        }
        Ok(())
    }
}

fn encode(swap: &Swap, ends: &Ends, counted_length: u32) -> Value {
    let numbers = [ends.port, ends.outer_port, counted_length].map(u32::to_ne_bytes);
    let addresses = [swap.own, swap.outer, swap.gateway].map(padded);
    let macs = [ends.own_mac, ends.outer_mac, ends.bridge_mac].map(|mac| mac.bytes());
    let padding = [0; 2];

    let bytes = [numbers.as_flattened(), addresses.as_flattened(), macs.as_flattened(), &padding].concat();
    bytes.try_into().expect("the parts have the size of the struct")
}

/// Returns a `struct address`.
fn padded(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}
