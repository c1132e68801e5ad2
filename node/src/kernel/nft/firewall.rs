//! The firewall table in the host's namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use pontoon_rules::dataplane::desired::Extent;
use pontoon_rules::dataplane::firewall::{CLEAR, OPENED, SidePaths, TITLE};
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::nft::{Family, Table};
use pontoon_rules::dataplane::object::{Firewall, Place};
use pontoon_store::model::object::Family as AddressFamily;

use super::listing::{counters, elements, key_of, packets_of};
use super::socket::{Get, Netfilter, text};
use super::{Shapes, Tables, failed};
use crate::kernel::address::ip_from_bytes;
use crate::kernel::error::KernelError;
use crate::kernel::uapi::NFTA_TABLE_HANDLE;

impl Tables {
    /// Returns `wanted` if the kernel has exactly its table, and else a summary of the kernel's table.
    pub(in crate::kernel) fn observe_firewall(
        &mut self,
        wanted: Option<&Firewall>,
        side_paths: &SidePaths,
        shapes: &mut Shapes,
    ) -> Result<Option<Firewall>, KernelError> {
        let table = match wanted {
            Some(firewall) => firewall.table_for(side_paths, self.port_clients),
            None => Table::without_rules(Place::Host, Family::Inet, TITLE),
        };
        let Some(found) = self.observe(&table, &Extent::default(), shapes)? else { return Ok(None) };
        if wanted.is_some() && found == table {
            return Ok(wanted.cloned());
        }

        let summary = found.altered.unwrap_or_else(|| format!("{} elements", found.elements.len()));
        Ok(Some(Firewall { altered: Some(summary), ..Firewall::default() }))
    }

    pub(in crate::kernel) fn write_firewall(
        &mut self,
        firewall: &Firewall,
        side_paths: &SidePaths,
        shapes: &mut Shapes,
    ) -> Result<(), KernelError> {
        let table = firewall.table_for(side_paths, self.port_clients);
        let found = self.observe(&table, &Extent::default(), shapes)?;
        self.write(found.as_ref(), &table, shapes)
    }

    /// Returns the interfaces on which a daemon has enabled forwarding, as recorded in the table.
    pub(in crate::kernel) fn opened(&mut self) -> Result<BTreeSet<(AddressFamily, String)>, KernelError> {
        let Some(listing) = self.listing(Family::Inet)? else { return Ok(BTreeSet::new()) };

        let mut opened = BTreeSet::new();
        for (family, set) in OPENED.iter() {
            if let Some(ifnames) = listing.sets.get(set.name) {
                opened.extend(ifnames.keys().map(|ifname| (*family, text(ifname))));
            }
        }
        Ok(opened)
    }
}

/// Counters of the dropped plain packets of encrypted networks.
#[derive(Debug, Default)]
pub struct ClearPackets {
    /// Handle of the table. A change of the rules creates a table with a new handle, and with counters at 0.
    pub table: u64,
    /// Number of packets, by the data address of the other node. `None`: strangers.
    pub counts: BTreeMap<Option<IpAddr>, u64>,
}

/// Reads the counters of our table in the calling thread's namespace.
///
/// # Errors
/// When the kernel cannot be read.
pub fn clear_packets(names: &KernelNames) -> Result<ClearPackets, KernelError> {
    read_clear_packets(&names.table()).map_err(failed("read our counters"))
}

fn read_clear_packets(table: &str) -> io::Result<ClearPackets> {
    let (member_sets, stranger_counter) = CLEAR;
    let mut socket = Netfilter::open()?;

    let tables = socket.list(Get::Table, Family::Inet, table, None)?;
    let handle = tables.first().map_or(0, |table| table.number(NFTA_TABLE_HANDLE));

    let mut counts = BTreeMap::new();
    if let Some(packets) = counters(&mut socket, Family::Inet, table)?.get(stranger_counter) {
        counts.insert(None, *packets);
    }

    for set in member_sets {
        for element in elements(&socket.list(Get::Element, Family::Inet, table, Some(set))?) {
            let member = ip_from_bytes(&key_of(element));
            *counts.entry(member).or_default() += packets_of(element);
        }
    }
    Ok(ClearPackets { table: handle, counts })
}
