//! Tables of nftables in any namespace. nft compiles the rules. Everything else is netlink: listings, counters, and
//! changes of elements. docs/decisions/netlink.md has the reasons.

mod docker_user;
mod elements;
mod firewall;
mod flows;
mod listing;
mod overflows;
mod program;
mod refusals;
mod sandboxes;
mod socket;
pub(crate) mod trace;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use pontoon_rules::desired::Extent;
use pontoon_rules::firewall::AWAITS_ENGINE;
use pontoon_rules::inputs::guard_table;
use pontoon_rules::nft::{Elements, Family, Table};

pub use self::firewall::{ClearPackets, clear_packets};
pub(super) use self::flows::FlowCleaner;
use self::listing::{Listing, Shape, digest};
pub(crate) use self::overflows::table_use;
pub(super) use self::program::{chains, closed_to_links};
pub(crate) use self::program::{closed_inputs, filters};
pub(crate) use self::refusals::GuardReader;
pub(super) use self::sandboxes::SandboxTables;
use self::socket::Netfilter;
use super::error::KernelError;
use super::netns::{self, Namespace};

/// Maximum number of tries for a listing. A change during a listing requires a new listing.
const LISTING_TRIES: usize = 5;

fn failed(operation: &str) -> impl FnOnce(io::Error) -> KernelError {
    move |error| KernelError::netlink(operation)(error.into())
}

/// Shapes that nft and the kernel give to rules, by a digest of the rules.
#[derive(Default)]
pub(super) struct Shapes(BTreeMap<u64, Shape>);

impl Shapes {
    /// Maximum number of known shapes. Each backend of a published UDP port has rules of its own.
    const MAX_KNOWN: usize = 1024;

    fn key(table: &Table) -> u64 {
        digest((table.family, &table.sets, &table.rules))
    }

    fn learn(&mut self, table: &Table, shape: Shape) {
        if self.0.len() >= Self::MAX_KNOWN {
            self.0.clear();
        }
        self.0.insert(Self::key(table), shape);
    }

    /// Returns the shape of a table's rules. Loads unknown rules in a temporary namespace.
    fn of(&mut self, table: &Table) -> Result<&Shape, KernelError> {
        let key = Self::key(table);
        if !self.0.contains_key(&key) {
            let namespace = Namespace::unnamed().map_err(failed("create a network namespace"))?;
            let bare = table.without_elements();
            Tables::open(&namespace.file, "pontoon".to_owned())?.replace(&bare, self)?;
        }
        let unknown = || KernelError::Impossible(format!("the kernel does not list our {} table", table.title));
        self.0.get(&key).ok_or_else(unknown)
    }

    /// Returns whether a table in the kernel has the desired rules.
    fn fits(&mut self, wanted: &Table, found: &Shape) -> Result<bool, KernelError> {
        match self.0.get(&Self::key(wanted)) {
            Some(shape) => Ok(shape == found),
            None if self.0.values().any(|of_other_rules| of_other_rules == found) => Ok(false),
            None => Ok(self.of(wanted)? == found),
        }
    }

    /// Tests which rules of the guard table this host can load.
    pub(super) fn test_guard(&mut self) -> GuardSupport {
        let mut refusal = |targets, all| self.of(&guard_table(targets, all, all)).err().map(|error| error.to_string());
        let Some(refused) = refusal(true, true) else { return GuardSupport::default() };
        match refusal(true, false) {
            None => GuardSupport { unpoliced: Some(refused), ..GuardSupport::default() },
            gap => GuardSupport { unguarded: refusal(false, false), gap, unpoliced: refusal(false, true) },
        }
    }
}

/// Reasons why this host cannot load the guard table, its check of neighbour advertisements, or its policies.
#[derive(Clone, Default)]
pub(super) struct GuardSupport {
    pub(super) unguarded: Option<String>,
    pub(super) gap: Option<String>,
    pub(super) unpoliced: Option<String>,
}

/// A generation of the rules, with its listings.
type Known = (u64, BTreeMap<Family, Option<Listing>>);

/// The daemon's tables in one namespace. Keeps the namespace alive.
pub(super) struct Tables {
    name: String,
    namespace: File,
    socket: Netfilter,
    /// Generation of the rules for which `listings` are valid.
    generation: u64,
    /// Listing of each table that was read. `None`: the table does not exist.
    listings: BTreeMap<Family, Option<Listing>>,
    /// True if another program has changed rules since this flag was taken.
    pub(super) disturbed: bool,
}

impl Tables {
    pub(super) fn open(namespace: &File, name: String) -> Result<Self, KernelError> {
        Self::reopen(namespace, name, None)
    }

    /// Opens the tables with the generation and the listings of an earlier socket.
    fn reopen(namespace: &File, name: String, known: Option<Known>) -> Result<Self, KernelError> {
        let open = || {
            let mut socket = netns::socket_in(namespace, Netfilter::open)?;
            let (generation, listings) = match known {
                Some(known) => known,
                None => (socket.generation()?, BTreeMap::new()),
            };
            Ok(Self { name, namespace: namespace.try_clone()?, socket, generation, listings, disturbed: false })
        };
        open().map_err(failed("open a netfilter socket"))
    }

    /// Forgets the listings unless the kernel has seen exactly `ours` transactions. Returns whether the listings stay.
    fn is_undisturbed(&mut self, ours: u64) -> Result<bool, KernelError> {
        let now = self.socket.generation().map_err(failed("check whether rules have changed"))?;
        let as_expected = std::mem::replace(&mut self.generation, now) + ours == now;
        if !as_expected {
            self.listings.clear();
            self.disturbed = true;
        }
        Ok(as_expected)
    }

    fn listing(&mut self, family: Family) -> Result<Option<&Listing>, KernelError> {
        for tries in 1..=LISTING_TRIES {
            if tries < LISTING_TRIES && self.is_undisturbed(0)? && self.listings.contains_key(&family) {
                break;
            }
            let listing = Listing::read(&mut self.socket, family, &self.name).map_err(failed("list our table"))?;
            self.listings.insert(family, listing);
        }
        Ok(self.listings.get(&family).and_then(Option::as_ref))
    }

    /// Returns the table that the kernel has in the place of `wanted`, with the elements in `extent`.
    pub(super) fn observe(
        &mut self,
        wanted: &Table,
        extent: &Extent,
        shapes: &mut Shapes,
    ) -> Result<Option<Table>, KernelError> {
        let Some(listing) = self.listing(wanted.family)? else { return Ok(None) };
        let (elements, altered) = if !wanted.rules.is_empty() && shapes.fits(wanted, &listing.shape)? {
            let candidates = wanted.elements.iter().chain(extent.elements.get(&wanted.key()).into_iter().flatten());
            (listing.elements(wanted, candidates, extent.has_all_elements(&wanted.key())), None)
        } else {
            (Elements::new(), Some(format!("{} rules and sets", listing.shape.len())))
        };
        Ok(Some(Table { elements, altered, ..wanted.without_elements() }))
    }

    /// Changes an observed table, or creates a table. Keeps a table that has the desired rules, and then runs no program.
    pub(super) fn write(&mut self, from: Option<&Table>, to: &Table, shapes: &mut Shapes) -> Result<(), KernelError> {
        if let Some(from) = from.filter(|from| from.altered.is_none()) {
            return self.edit(to, &from.elements);
        }
        self.replace(to, shapes)?;
        // The script lacks the elements that are no safe text.
        let found = self.listing(to.family)?.map(|listing| listing.elements(to, to.elements.iter(), false));
        self.edit(to, &found.unwrap_or_default())
    }

    fn edit(&mut self, to: &Table, from: &Elements) -> Result<(), KernelError> {
        for edits in elements::edits(from, &to.elements) {
            let committed = self.socket.commit(to.family, elements::messages(&self.name, &edits));
            committed.map_err(failed(&format!("change our {} table", to.title)))?;
            self.is_undisturbed(1)?;
            self.listings.get_mut(&to.family).into_iter().flatten().for_each(|listing| listing.edit(&edits));
        }
        Ok(())
    }

    /// Replaces a table in one transaction, and learns the shape of its rules.
    fn replace(&mut self, table: &Table, shapes: &mut Shapes) -> Result<(), KernelError> {
        let script = self.deletion(table.family) + &table.declaration(&self.name) + &table.additions(&self.name);
        let alone = self.run(&format!("write our {} table", table.title), &script)?;
        let generation = self.generation;
        let shape = self.listing(table.family)?.map(|listing| listing.shape.clone());
        let shape = shape.filter(|_| alone && self.generation == generation);
        shape.into_iter().for_each(|shape| shapes.learn(table, shape));
        Ok(())
    }

    pub(super) fn remove(&mut self, family: Family) -> Result<(), KernelError> {
        self.listings.remove(&family);
        match self.socket.delete_table(family, &self.name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(failed("delete our table")).and_then(|()| self.is_undisturbed(1).map(drop)),
        }
    }

    pub(super) fn has(&mut self, family: Family) -> Result<bool, KernelError> {
        Ok(self.listing(family)?.is_some())
    }

    /// Returns whether the host's service table exists, and no longer waits for Docker.
    pub(super) fn admits_clients(&mut self) -> Result<bool, KernelError> {
        Ok(self.listing(Family::Ip)?.is_some_and(|listing| !listing.sets.contains_key(AWAITS_ENGINE.name)))
    }

    /// Returns the script that deletes a table, if the table exists.
    fn deletion(&self, family: Family) -> String {
        format!("add table {family} {0}\ndelete table {family} {0}\n", self.name)
    }

    /// Runs a script. Returns whether no other program has changed rules meanwhile.
    fn run(&mut self, operation: &str, script: &str) -> Result<bool, KernelError> {
        self.is_undisturbed(0)?;
        self.listings.clear();
        netns::run_in(&self.namespace, || program::run(operation, script)).map_err(failed(operation))??;
        self.is_undisturbed(1)
    }

    /// Returns the number of frames that the guard table has dropped, for each kind of forgery.
    pub(super) fn forged(&mut self) -> Result<BTreeMap<String, u64>, KernelError> {
        let counters = listing::counters(&mut self.socket, Family::Bridge, &self.name);
        let forged = |(name, packets): (String, u64)| Some((name.strip_prefix("forged_")?.to_owned(), packets));
        Ok(counters.map_err(failed("read the guard's counters"))?.into_iter().filter_map(forged).collect())
    }
}

#[cfg(test)]
mod tests;
