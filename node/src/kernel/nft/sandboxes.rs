//! The daemon's tables in containers. An open socket keeps a namespace alive, so the sockets last for one pass. The
//! listings stay, and the generation of the rules tells the next pass whether the listings still hold.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem;
use std::path::Path;

use pontoon_store::model::object::Sandbox;

use super::{SavedListings, Tables};
use crate::kernel::error::KernelError;
use crate::kernel::netns;

/// Tables of all containers.
#[derive(Default)]
pub(in crate::kernel) struct SandboxTables {
    /// Tables whose sockets are open in this pass.
    open: BTreeMap<Sandbox, Tables>,
    /// Generation and listings of the containers that have a table.
    known: BTreeMap<Sandbox, SavedListings>,
}

impl SandboxTables {
    /// Returns the tables of a container. Fails if the file no longer names its namespace.
    pub(in crate::kernel) fn of(&mut self, sandbox: &Sandbox, name: String) -> Result<&mut Tables, KernelError> {
        let vacant = match self.open.entry(sandbox.clone()) {
            Entry::Occupied(open) => return Ok(open.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };

        let saved = self.known.remove(sandbox);
        let tables = Tables::reopen(&netns::open(Path::new(&sandbox.netns))?, name, saved)?;
        netns::check_key(sandbox, &tables.namespace, &tables.socket.netlink)?;
        Ok(vacant.insert(tables))
    }

    /// Returns the containers that had a table at the end of a pass.
    pub(in crate::kernel) fn known(&self) -> impl Iterator<Item = &Sandbox> {
        self.known.keys()
    }

    /// Closes the sockets, on another thread: after a removal of elements, each close waits for a grace period of RCU.
    pub(in crate::kernel) fn close(&mut self) {
        let mut open = mem::take(&mut self.open);
        open.retain(|_, tables| tables.listings.values().any(Option::is_some));

        for (sandbox, tables) in &mut open {
            let listings = mem::take(&mut tables.listings);
            self.known.insert(sandbox.clone(), SavedListings { generation: tables.generation, listings });
        }

        if !open.is_empty() {
            // Without a thread, the sockets close here.
            let _ = std::thread::Builder::new().spawn(move || drop(open));
        }
    }
}
