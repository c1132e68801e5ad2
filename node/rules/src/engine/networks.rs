//! The networks of this host's engine, with one row for each (docs/decisions/networks.md). [`NetworkTable::step`] takes
//! the engine's calls and its lists. The driver and the sync loop record the events, and write to the log what the rows
//! call for.
//!
//! ```text
//!    Offered, Requested      Created         the log has the network
//! (none) ─────────► pooled ──────────► new ───────────────────────► settled ◄── Listed ── (none)
//!                                     │ ▲ │ Unanswered, Matched, Refused
//!                                     │ └─┘                            │ Removing
//!                                     └────────────► removed ◄─────────┘
//! ```
//!
//! - `row`: a row, and the timers
//! - `request`: a user's settings for a new network
//! - `pools`: the meaning of a pool
//! - `local`: pools and new networks without a majority
//! - `returns`: used networks that the cluster lacks
//! - `unwanted`: removed networks that the log still has
//! - `compose`: networks that only Compose may create in the engine
//! - `plan`: the steps of the sync loop, with the facts of the rows

mod compose;
mod local;
mod plan;
mod pools;
mod request;
mod returns;
mod row;
mod unwanted;

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::Network;
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

pub use self::local::{PoolRequest, can_move, is_handle, must_move};
pub use self::plan::NetworkPlan;
pub use self::pools::{PoolMeaning, listed_subnets};
pub use self::request::{NetworkRequest, Protection};
pub use self::returns::repeated_creation;
pub use self::row::{NetworkRefusal, NetworkRow, NewNetwork, PoolSource};
use self::row::{RowPhase, Vacancy};
use super::Removal;
use crate::containers::seen::SeenNetwork;

/// Maximum length of the engine's id of a network, in bytes. The cluster refuses a longer id.
const MAX_ID_BYTES: usize = 128;

/// The networks of an engine that have Pontoon's driver. Copies share their unchanged rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkTable {
    /// Rows by the engine's id. A pool that has no network yet has its subnet as the key.
    rows: BTreeMap<String, Arc<NetworkRow>>,
    /// The network whose copy the daemon is creating in the engine. Not on disk: the request ends with its connection.
    requested_copy: Option<Arc<Network>>,
}

/// Everything outside the table that a decision depends on.
#[derive(Debug, Clone, Copy)]
pub struct NetworkContext<'a> {
    /// The node's view.
    pub view: &'a State,
    /// The node.
    pub me: NodeId,
    /// Time of the node's host.
    pub now: Timestamp,
}

/// Something that has happened to a network of the engine. A string is the engine's id of the network.
#[derive(Debug, Clone)]
pub enum NetworkEvent {
    /// The engine has got a pool.
    Offered(IpNet, PoolSource),
    /// The engine needs a pool, and the log does not answer.
    Requested(PoolRequest),
    /// The engine no longer needs a pool.
    Released(IpNet),
    /// The daemon asks the engine for a copy of this network.
    CopyRequested(Box<Network>),
    /// The engine has answered the request for a copy. `None`: the engine has created no copy.
    CopyAnswered(Option<String>),
    /// The engine creates a network with these pools.
    Created(String, Vec<IpNet>, NewNetwork),
    /// The log has stopped answering during the creation.
    Unanswered(String),
    /// The driver has refused the creation.
    Failed(String),
    /// A new network has the name of this network of the cluster, and is to become its copy.
    Matched(String, NetworkId),
    /// The cluster refuses a new network.
    Refused(String, NetworkRefusal),
    /// A Compose that compares no networks starts a container on the network of its project.
    UsedByOlderCompose(String),
    /// The engine removes a network.
    Removing(String),
    /// The removed network was the copy of this network. The time of its absence begins now.
    Vacated(String, NetworkId, Removal),
    /// The driver no longer tries to remove the network from the cluster.
    RemovalAnswered(String),
    /// The engine has these networks.
    Listed(Vec<SeenNetwork>),
    /// The view has changed.
    Viewed,
}

/// Result of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkAnswer {
    /// Nothing further.
    Done,
    /// No network has had the released pool, so its claim in the log can end.
    Unclaimed,
    /// The engine gets this pool.
    Pool(IpNet),
}

impl NetworkTable {
    /// Handles an event.
    pub fn step(&mut self, context: NetworkContext<'_>, event: NetworkEvent) -> NetworkAnswer {
        let now = context.now;
        self.follow(context);

        match event {
            NetworkEvent::Offered(pool, source) => self.offer(pool, source, now),
            NetworkEvent::Requested(request) => return self.offer_local(context, &request),
            NetworkEvent::Released(pool) => return self.release(pool),
            NetworkEvent::CopyRequested(network) => self.requested_copy = Some(network.into()),
            NetworkEvent::CopyAnswered(copy) => self.end_copy_request(copy.as_deref()),
            NetworkEvent::Created(id, pools, new) => self.create(id, &pools, new, now),
            NetworkEvent::Unanswered(id) => self.change_new(&id, |new| new.is_local = true),
            NetworkEvent::Failed(id) => self.rows.retain(|key, row| *key != id || row.new_network().is_none()),
            NetworkEvent::Matched(id, network) => self.change_new(&id, |new| new.namesake = Some(network.0)),
            NetworkEvent::Refused(id, refusal) => self.change_new(&id, |new| new.refusal = Some(refusal)),
            NetworkEvent::UsedByOlderCompose(id) => self.change(&id, |row| row.has_older_compose = true),
            NetworkEvent::Removing(id) => self.begin_removal(id, context),
            NetworkEvent::Vacated(id, network, removal) => self.vacate(&id, Vacancy::new(network, removal, now)),
            NetworkEvent::RemovalAnswered(id) => self.end_removal(&id),
            NetworkEvent::Listed(networks) => {
                self.list(&networks, now);
                self.refuse_misnamed(context.view, &networks);
            }
            NetworkEvent::Viewed => {}
        }
        NetworkAnswer::Done
    }

    /// Applies the changes that follow from the view and from the time.
    fn follow(&mut self, context: NetworkContext<'_>) {
        let is_filled = |vacancy: &Vacancy| {
            !context.view.networks.contains_key(&vacancy.network()) || self.has_copy(context, vacancy.network())
        };

        let mut changed = Vec::new();
        for (id, row) in &self.rows {
            match &row.phase {
                // A draft can still meet a namesake, and then needs the user's settings.
                RowPhase::New(_) if context.named_network(id).is_some_and(|network| !network.draft) => {
                    changed.push((id.clone(), RowPhase::Settled))
                }
                RowPhase::Removed { since, is_answered, vacancy: Some(vacancy) } if is_filled(vacancy) => {
                    changed.push((
                        id.clone(),
                        RowPhase::Removed { since: *since, is_answered: *is_answered, vacancy: None },
                    ));
                }
                _ => {}
            }
        }

        for (id, phase) in changed {
            self.change(&id, |row| row.phase = phase);
        }

        self.rows.extend(self.updated_copies(context));

        // Only a list can tell that a live row has no network.
        self.rows.retain(|_, row| row.is_live() || !row.is_over(context.now));
    }

    fn change(&mut self, id: &str, change: impl FnOnce(&mut NetworkRow)) {
        if let Some(row) = self.rows.get_mut(id) {
            change(Arc::make_mut(row));
        }
    }

    /// Changes a network that the cluster has not accepted. A row that a list has restored becomes new again.
    fn change_new(&mut self, id: &str, change: impl FnOnce(&mut NewNetwork)) {
        self.change(id, |row| {
            if row.phase == RowPhase::Settled {
                row.phase = RowPhase::New(Box::default());
            }
            if let RowPhase::New(new) = &mut row.phase {
                change(new);
            }
        });
    }

    fn offer(&mut self, pool: IpNet, source: PoolSource, now: Timestamp) {
        let key = pool.to_string();

        // A subnet that the engine has named needs no record.
        if source == PoolSource::Given {
            self.rows.remove(&key);
        } else {
            self.rows.insert(key, NetworkRow::new(&[pool], RowPhase::Pooled { source, since: now.0 }));
        }
    }

    /// Counts a release for a network if possible, and otherwise for a claim. The engine can release the pool of a removed
    /// network after a successor has claimed the same subnet.
    fn release(&mut self, subnet: IpNet) -> NetworkAnswer {
        if let Some(row) = self.rows.values_mut().find(|row| row.has_to_release(subnet)) {
            Arc::make_mut(row).released.push(subnet);
            return NetworkAnswer::Done;
        }
        if self.requested_copy_with(subnet).is_some() {
            return NetworkAnswer::Done;
        }

        self.rows.remove(&subnet.to_string());
        NetworkAnswer::Unclaimed
    }

    /// Settles the daemon's own copy. A user's network can look the same to the driver, and must still be compared.
    fn end_copy_request(&mut self, copy: Option<&str>) {
        self.requested_copy = None;

        let Some(id) = copy else { return };

        self.change(id, |row| {
            row.unused_since = None;
            if row.new_network().is_some() {
                row.phase = RowPhase::Settled;
            }
        });
    }

    fn create(&mut self, id: String, pools: &[IpNet], new: NewNetwork, now: Timestamp) {
        for pool in pools {
            self.rows.remove(&pool.to_string());
        }

        if id.len() <= MAX_ID_BYTES {
            // A repeated creation has an earlier row.
            let protection = self.protection(&id);
            self.rows.insert(id.clone(), NetworkRow::new(pools, RowPhase::New(Box::new(new))));
            self.change(&id, |row| {
                row.protection = protection;
                row.unused_since = Some(now.0);
            });
        }
    }

    fn begin_removal(&mut self, id: String, context: NetworkContext<'_>) {
        if id.len() > MAX_ID_BYTES || self.is_removed(&id) {
            return;
        }

        // Compose removes a refused network for its next attempt, and then needs the free name.
        let refused = self.refusal(context.view, &id).map(NetworkRefusal::existing);
        let vacancy = refused.map(|existing| Vacancy::new(existing, Removal::Named, context.now));

        let row = self.rows.entry(id).or_insert_with(|| NetworkRow::new(&[], RowPhase::Settled));
        Arc::make_mut(row).phase = RowPhase::Removed { since: context.now.0, is_answered: false, vacancy };
    }

    fn vacate(&mut self, id: &str, new: Vacancy) {
        self.change(id, |row| {
            if let RowPhase::Removed { vacancy, .. } = &mut row.phase {
                *vacancy = Some(new);
            }
        });
    }

    /// Lets the network of a removed copy return at once, until the next [`NetworkEvent::Vacated`].
    #[doc(hidden)]
    pub fn end_absence(&mut self, id: &str) {
        self.change(id, |row| {
            if let RowPhase::Removed { vacancy: Some(vacancy), .. } = &mut row.phase {
                vacancy.is_final = true;
            }
        });
    }

    fn end_removal(&mut self, id: &str) {
        self.change(id, |row| {
            if let RowPhase::Removed { is_answered, .. } = &mut row.phase {
                *is_answered = true;
            }
        });
    }

    /// Adds a row for each network without one. Marks the rows without a network, and removes them later.
    fn list(&mut self, networks: &[SeenNetwork], now: Timestamp) {
        let ours = networks.iter().filter(|network| network.ours);
        let listed: BTreeMap<&String, &SeenNetwork> = ours.map(|network| (&network.id, network)).collect();

        for (id, row) in self.rows.iter_mut().filter(|(_, row)| row.is_live()) {
            let unlisted_since = (!listed.contains_key(id)).then(|| row.unlisted_since.unwrap_or(now.0));
            if unlisted_since != row.unlisted_since {
                Arc::make_mut(row).unlisted_since = unlisted_since;
            }
        }
        self.rows.retain(|_, row| !row.is_over(now));

        for (id, network) in listed {
            let settled = || NetworkRow::new(&Vec::from_iter(listed_subnets(network)), RowPhase::Settled);
            self.rows.entry(id.clone()).or_insert_with(settled);
        }
    }

    /// Refuses each new network that has the subnet or the VNI of a network with another name.
    fn refuse_misnamed(&mut self, view: &State, networks: &[SeenNetwork]) {
        for listed in networks {
            let original = self.new_network(&listed.id).and_then(|new| view.networks.get(&new.original()?));

            if let Some(original) = original.filter(|original| original.name != listed.name) {
                self.change_new(&listed.id, |new| new.refusal = Some(NetworkRefusal::misnamed(&listed.name, original)));
            }
        }
    }

    /// Returns the rows that differ from those of an earlier table, for the disk. `None`: the row is gone.
    pub fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = (&'a str, Option<&'a NetworkRow>)> {
        let changed = self.rows.iter().filter(|(key, row)| old.rows.get(*key) != Some(row));
        let gone = old.rows.keys().filter(|key| !self.rows.contains_key(*key));

        changed.map(|(key, row)| (key.as_str(), Some(&**row))).chain(gone.map(|key| (key.as_str(), None)))
    }

    /// Repeats a change of [`Self::changes_since`].
    pub fn apply(&mut self, key: String, row: Option<NetworkRow>) {
        match row {
            Some(row) => self.rows.insert(key, Arc::new(row)),
            None => self.rows.remove(&key),
        };
    }
}

impl NetworkTable {
    /// Returns whether the engine has a network of the cluster. The view can still have a removed copy, or the copy of a
    /// disk that was wiped.
    pub fn has_copy(&self, context: NetworkContext<'_>, network: NetworkId) -> bool {
        let Some(row) = self.row_of_copy(context, network) else { return false };

        // The engine lists a new network only a moment after its creation.
        row.new_network().is_some() || (row.is_live() && row.unlisted_since.is_none())
    }

    /// Returns the row of the copy that the view has of a network.
    fn row_of_copy(&self, context: NetworkContext<'_>, network: NetworkId) -> Option<&NetworkRow> {
        let copy = context.view.engine_networks.get(&(network, context.me))?;
        self.rows.get(&copy.id).map(Arc::as_ref)
    }

    /// Returns a network that the cluster has not accepted yet.
    pub fn new_network(&self, id: &str) -> Option<&NewNetwork> {
        self.rows.get(id)?.new_network()
    }

    /// Returns whether [`NetworkEvent::Viewed`] can change a row.
    pub fn awaits_view(&self, context: NetworkContext<'_>) -> bool {
        self.rows.values().any(|row| row.new_network().is_some()) || !self.updated_copies(context).is_empty()
    }

    /// Returns whether the sync loop has yet to tell which network of the cluster a network of the engine is.
    pub fn awaits_report(&self, view: &State, id: &str) -> bool {
        let Some(row) = self.rows.get(id) else { return false };
        let may_be_own_copy = row.pools.iter().any(|pool| self.requested_copy_with(*pool).is_some());

        may_be_own_copy || row.new_network().is_some_and(|new| new.refusal(view).is_none())
    }

    /// Returns the network whose copy the daemon is creating, if the network has a subnet. The cluster may have removed
    /// the network meanwhile.
    pub fn requested_copy_with(&self, subnet: IpNet) -> Option<&Network> {
        self.requested_copy.as_deref().filter(|network| pools::has_subnet(network, subnet))
    }

    /// Returns why the cluster refuses a network of the engine.
    pub fn refusal(&self, view: &State, id: &str) -> Option<&NetworkRefusal> {
        self.new_network(id)?.refusal(view)
    }

    /// Returns the refusals of the networks that the engine lists.
    pub fn refusals<'a>(&'a self, view: &'a State) -> impl Iterator<Item = &'a NetworkRefusal> {
        let listed = self.rows.values().filter(|row| row.unlisted_since.is_none());
        listed.filter_map(|row| row.new_network()?.refusal(view))
    }

    /// Returns whether the engine has a refused network with the name of this network, or is just removing one.
    fn has_refused(&self, view: &State, network: NetworkId) -> bool {
        let mut refusals = self.rows.values().filter_map(|row| row.new_network()?.refusal(view));
        refusals.any(|refusal| refusal.existing() == network)
    }

    /// Returns whether the engine has announced the removal of a network.
    fn is_removed(&self, id: &str) -> bool {
        self.rows.get(id).is_some_and(|row| matches!(row.phase, RowPhase::Removed { .. }))
    }

    /// Returns whether the driver has answered the removal of the copy that the view has of a network.
    pub fn has_removed_copy(&self, context: NetworkContext<'_>, network: NetworkId) -> bool {
        let row = self.row_of_copy(context, network);
        row.is_some_and(|row| matches!(row.phase, RowPhase::Removed { is_answered: true, .. }))
    }

    /// Returns the cause for which the engine lacks a network, if a user has removed its copy.
    pub fn removal_of(&self, network: NetworkId) -> Option<Removal> {
        self.vacancy(network).map(Vacancy::removal)
    }

    /// Returns the engine's ids of the removed copies that have not returned. Stopped containers can still refer to them.
    pub fn vacated_ids(&self) -> impl Iterator<Item = &String> {
        self.rows.iter().filter(|(_, row)| row.vacancy().is_some()).map(|(id, _)| id)
    }

    /// Returns the latest removal of a network's copy.
    fn vacancy(&self, network: NetworkId) -> Option<&Vacancy> {
        self.vacancies().filter(|vacancy| vacancy.network() == network).max_by_key(|vacancy| vacancy.since)
    }

    fn vacancies(&self) -> impl Iterator<Item = &Vacancy> {
        self.rows.values().filter_map(|row| row.vacancy())
    }
}

impl<'a> NetworkContext<'a> {
    /// Returns the network whose copy has this id of the engine, if its name is final.
    fn named_network(self, id: &str) -> Option<&'a Network> {
        self.view.network_of_engine(self.me, id).filter(|network| !network.provisional)
    }
}
