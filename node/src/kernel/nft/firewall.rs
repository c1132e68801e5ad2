//! The firewall table in the host's namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use pontoon_rules::desired::{Extent, KernelNames};
use pontoon_rules::firewall::{CLEAR, OPENED, TITLE};
use pontoon_rules::nft::{Family, Table};
use pontoon_rules::object::{Firewall, Place};
use pontoon_store::model::object::Family as AddressFamily;

use super::listing::{counters, elements, key_of, packets_of};
use super::socket::{Get, Netfilter, text};
use super::{Shapes, Tables, failed};
use crate::kernel::error::KernelError;

impl Tables {
    /// Returns `wanted` if the kernel has exactly its table, and else a summary of the kernel's table.
    pub(in crate::kernel) fn observe_firewall(
        &mut self,
        wanted: Option<&Firewall>,
        shapes: &mut Shapes,
    ) -> Result<Option<Firewall>, KernelError> {
        let table = wanted.map_or_else(|| Table::without_rules(Place::Host, Family::Inet, TITLE), Firewall::table);
        let Some(found) = self.observe(&table, &Extent::default(), shapes)? else { return Ok(None) };
        let altered = found.altered.clone().or_else(|| Some(format!("{} elements", found.elements.len())));
        Ok(Some(wanted.filter(|_| found == table).cloned().unwrap_or(Firewall { altered, ..Firewall::default() })))
    }

    pub(in crate::kernel) fn write_firewall(
        &mut self,
        firewall: &Firewall,
        shapes: &mut Shapes,
    ) -> Result<(), KernelError> {
        let table = firewall.table();
        let found = self.observe(&table, &Extent::default(), shapes)?;
        self.write(found.as_ref(), &table, shapes)
    }

    /// Returns the interfaces on which a daemon has enabled forwarding, as recorded in the table.
    pub(in crate::kernel) fn opened(&mut self) -> Result<BTreeSet<(AddressFamily, String)>, KernelError> {
        let Some(listing) = self.listing(Family::Inet)? else { return Ok(BTreeSet::new()) };
        let sets = OPENED.iter().filter_map(|(family, set)| Some((*family, listing.sets.get(set.name)?)));
        Ok(sets.flat_map(|(family, set)| set.keys().map(move |name| (family, text(name)))).collect())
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
    let read = |table: &str| -> io::Result<ClearPackets> {
        let (mut socket, mut clear, (sets, strangers)) = (Netfilter::open()?, ClearPackets::default(), CLEAR);
        // NFTA_TABLE_HANDLE
        clear.table = socket.list(Get::Table, Family::Inet, table, None)?.first().map_or(0, |table| table.number(4));
        clear.counts.extend(counters(&mut socket, Family::Inet, table)?.get(strangers).map(|packets| (None, *packets)));
        for set in sets {
            for element in elements(&socket.list(Get::Element, Family::Inet, table, Some(set))?) {
                let key = key_of(element);
                let v4 = <[u8; 4]>::try_from(&*key).map(IpAddr::from);
                let member = v4.or_else(|_| <[u8; 16]>::try_from(&*key).map(IpAddr::from)).ok();
                *clear.counts.entry(member).or_default() += packets_of(element);
            }
        }
        Ok(clear)
    };
    read(&names.table()).map_err(failed("read our counters"))
}
