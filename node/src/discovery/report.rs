//! Writes the listings of this host's containers into its table. From there, they reach the other hosts as the rows do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_rules::containers::inventory::Inventory;
use pontoon_rules::containers::table::{Event, Table};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::features::discovery::listings::{self, ListingChanges};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::level::HOST_LISTINGS;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::rt;
use tokio::sync::watch;

use crate::daemon::Daemon;
use crate::daemon::counts::DiscoveryCounts;
use crate::engine::EngineFacts;
use crate::error::DaemonError;
use crate::member::Member;
use crate::periodic::{PERIOD, Periodic, changed};

/// Interval at which the task looks for ended processes, while the engine does not answer.
const PROCESS_INTERVAL: Duration = Duration::from_secs(1);

/// The task that writes the listings.
pub(crate) struct ListingWriter {
    member: Arc<Member>,
    counts: DiscoveryCounts,
    engine: Arc<EngineFacts>,
    inventory: watch::Receiver<Option<Arc<Inventory>>>,
    changes: rt::watch::Receiver<LogIndex>,
    /// Inputs of the latest successful run. Most writes in a cluster change none of them.
    done: Option<Inputs>,
}

/// Everything that the listings of this host depend on.
#[derive(PartialEq)]
struct Inputs {
    inventory: Arc<Inventory>,
    table: Arc<Table>,
    prefixes: BTreeMap<NetworkId, Vec<String>>,
    has_host_listings: bool,
}

impl Periodic for ListingWriter {
    const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        let inputs = self.inputs();
        let pause = if inputs.is_some() && self.engine.version().is_empty() { PROCESS_INTERVAL } else { PERIOD };
        if inputs == self.done {
            return Ok(pause);
        }

        let ListingChanges { listings, hidden } = match &inputs {
            Some(inputs) => {
                let state = self.member.view();
                listings::changes_with_host(&state, self.member.node(), &inputs.table, &inputs.inventory)
            }
            None => ListingChanges::default(),
        };
        self.counts.hidden.set(hidden.len() as u64);
        self.member.warnings.set_texts(Code::ContainerHidden, hidden.into_values());

        for (network, listings) in listings {
            match self.member.table().record(network, Event::Listed(listings)).await {
                // The network may have gone in the meantime.
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }

        self.done = inputs;
        Ok(pause)
    }

    async fn wake(&mut self) {
        let has_inventory = self.inventory.borrow().is_some();
        tokio::select! {
            // The sender lives as long as the daemon.
            _ = self.inventory.changed() => {}
            () = changed(&mut self.changes), if has_inventory => {}
        }
    }
}

impl ListingWriter {
    pub(crate) fn new(daemon: &Daemon, member: Arc<Member>) -> Self {
        let inventory = daemon.engine.inventory.subscribe();
        Self {
            counts: daemon.discovery.clone(),
            engine: daemon.engine.clone(),
            inventory,
            changes: member.changes(),
            member,
            done: None,
        }
    }

    /// Returns the present inputs; `None` without discovery, and until the node has read its engine.
    fn inputs(&mut self) -> Option<Inputs> {
        self.changes.borrow_and_update();
        self.inventory.borrow_and_update();
        let inventory = self.engine.current_inventory()?;
        let table = self.member.table().get()?;

        let state = self.member.view();
        let networks = state.networks.values().filter(|network| !network.discover.is_empty());
        let prefixes = networks.map(|network| (network.id, network.discover.clone())).collect();
        Some(Inputs { inventory, table, prefixes, has_host_listings: state.has_level(HOST_LISTINGS) })
    }
}
