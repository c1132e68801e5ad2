//! A host: its tables, its replica, and its link to the log.

use std::cell::OnceCell;
use std::fmt::Arguments;
use std::rc::Rc;

use pontoon_rules::containers::table::{Answer, Context, Event, Table};
use pontoon_rules::engine::networks::{NetworkAnswer, NetworkContext, NetworkEvent, NetworkTable};
use pontoon_rules::features::services::anticipate_ports;
use pontoon_store::model::command::{Command, Outcome};
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Network;
use pontoon_store::model::rejection::Rejection;
use pontoon_store::model::state::State;

use super::disk;
use super::engine::Engine;
use super::user::Deployment;
use super::world::World;

/// A link fails during one of this many writes.
const WRITES_PER_CUT: u64 = 30;
/// Maximum number of entries that a replica loses in a power cut.
const MAX_REWIND: u64 = 3;

/// Cause of a failed action.
#[derive(Debug)]
pub(super) enum Failure {
    /// The log does not answer.
    Unanswered,
    /// The log or a table refuses.
    Rejected(Rejection),
    /// The driver refuses, for this reason.
    Driver(String),
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// A daemon and its engine.
pub(super) struct Host {
    pub(super) node: NodeId,
    pub(super) replica: Rc<State>,
    pub(super) table: Table,
    pub(super) rows: NetworkTable,
    pub(super) engine: Engine,
    /// The `docker compose up` that is running.
    pub(super) deployment: Option<Deployment>,
    pub(super) is_cut_off: bool,
    /// A write without an answer that has yet to reach the log.
    late_write: Option<Command>,
    /// Index below which no power cut takes the replica.
    synced: LogIndex,
    /// Highest index that a power cut has taken from the replica.
    lost: LogIndex,
    /// The table at the latest restart.
    on_disk: Table,
    view: OnceCell<Rc<State>>,
}

impl Host {
    pub(super) fn new(node: NodeId, replica: Rc<State>) -> Self {
        Self {
            node,
            synced: replica.applied_index,
            lost: LogIndex::ZERO,
            replica,
            table: Table::default(),
            rows: NetworkTable::default(),
            engine: Engine::default(),
            deployment: None,
            is_cut_off: false,
            late_write: None,
            on_disk: Table::default(),
            view: OnceCell::new(),
        }
    }

    /// Returns the replica with the changes that the log lacks.
    pub(super) fn view(&self) -> Rc<State> {
        self.view.get_or_init(|| self.overlaid_replica()).clone()
    }

    fn overlaid_replica(&self) -> Rc<State> {
        let mut view = self.replica.clone();
        for report in self.table.unreported(&self.replica, self.node) {
            Rc::make_mut(&mut view).lay_over(&report);
        }

        if self.table.holdings.values().any(|holding| holding.declares(&self.replica)) {
            anticipate_ports(Rc::make_mut(&mut view), self.node);
        }
        view
    }

    /// Returns the network of the view whose copy has this id of the engine.
    pub(super) fn network_of(&self, id: &str) -> Option<Network> {
        self.view().network_of_engine(self.node, id).cloned()
    }

    /// Returns whether the replica lacks entries that it had before a power cut.
    pub(super) fn is_rewound(&self) -> bool {
        self.replica.applied_index < self.lost
    }

    /// Forgets everything that is not on disk.
    pub(super) fn restart(&mut self) {
        self.rows = disk::reload_rows(&self.rows).expect("a row is valid JSON");
        self.on_disk = disk::reload_table(&self.on_disk, &self.table, self.node).expect("a table has valid objects");
        self.set_table(self.on_disk.clone());
    }

    fn set_table(&mut self, table: Table) {
        if table != self.table {
            self.view.take();
        }
        self.table = table;
    }
}

/// A host during one step.
pub(super) struct Turn<'a> {
    pub(super) host: &'a mut Host,
    pub(super) world: &'a mut World,
}

impl Turn<'_> {
    pub(super) fn event(&self, what: Arguments<'_>) {
        self.world.record.event(format_args!("host {} at {}: {what}", self.host.node, self.host.replica.applied_index));
    }

    /// Calls `decide` with the table of containers.
    pub(super) fn with_table<R>(&mut self, decide: impl FnOnce(&mut Table, Context<'_>) -> R) -> R {
        let context = Context {
            replica: &self.host.replica,
            me: self.host.node,
            now: self.world.now,
            random: self.world.rng.below(u64::MAX),
            has_absent_hosts: self.host.is_cut_off || self.world.hosts.iter().any(|other| other.is_cut_off),
        };
        let mut table = self.host.table.clone();
        let result = decide(&mut table, context);

        table.losses.drain(..).for_each(|loss| self.event(format_args!("{loss}")));
        if table.needs_synced_replica(&self.host.table) {
            self.host.synced = self.host.replica.applied_index;
        }

        self.host.set_table(table);
        result
    }

    /// Calls `decide` with the rows of the engine's networks.
    pub(super) fn with_rows<R>(&mut self, decide: impl FnOnce(&mut NetworkTable, NetworkContext<'_>) -> R) -> R {
        let view = &self.host.view();
        let before = self.host.rows.clone();
        let result = decide(&mut self.host.rows, NetworkContext { view, me: self.host.node, now: self.world.now });

        if self.host.rows.needs_synced_replica(&before) {
            self.host.synced = self.host.replica.applied_index;
        }
        result
    }

    pub(super) fn record(&mut self, network: NetworkId, event: Event) -> Result<Answer, Failure> {
        Ok(self.with_table(|table, context| table.step(context, network, event))?)
    }

    pub(super) fn record_network(&mut self, event: NetworkEvent) -> NetworkAnswer {
        self.with_rows(|rows, context| rows.step(context, event))
    }

    /// Writes through the log. If the link fails meanwhile, the write takes effect at once, later or never.
    pub(super) fn propose(&mut self, command: Command) -> Result<Outcome, Failure> {
        if self.host.is_cut_off {
            return Err(Failure::Unanswered);
        }

        if self.world.has_faults && self.world.rng.once_in(WRITES_PER_CUT) {
            self.toggle_link();
            self.world.record.count("network writes without an answer");
            match self.world.rng.below(3) {
                0 => drop(self.world.apply(command)),
                1 => self.host.late_write = Some(command),
                _ => {}
            }
            return Err(Failure::Unanswered);
        }

        let outcome = self.world.apply(command)?;
        self.refresh()?;
        Ok(outcome)
    }

    /// Brings the replica up to date.
    pub(super) fn refresh(&mut self) -> Result<(), Failure> {
        if self.host.is_cut_off {
            return Err(Failure::Unanswered);
        }

        self.move_replica(self.world.log().applied_index.0);
        Ok(())
    }

    /// Gives the replica some of its missing entries.
    pub(super) fn replicate_partly(&mut self) {
        let index = self.host.replica.applied_index.0;
        let received = self.world.rng.below(self.world.log().applied_index.0 - index + 1);

        if !self.host.is_cut_off {
            self.move_replica(index + received);
        }
    }

    /// Takes the latest entries from the replica, as a power cut does. The containers return with their endpoints.
    pub(super) fn cut_power(&mut self) {
        self.host.deployment = None;
        for container in &mut self.host.engine.containers {
            container.connection.resolved = None;
        }

        let index = self.host.replica.applied_index.0 - 1 - self.world.rng.below(MAX_REWIND);
        self.host.lost = self.host.lost.max(self.host.replica.applied_index);
        self.host.synced = self.host.synced.max(LogIndex(index));

        self.move_replica(self.host.synced.0);
        self.event(format_args!("the replica went back"));
    }

    fn move_replica(&mut self, index: u64) {
        if index != self.host.replica.applied_index.0 {
            self.host.replica = self.world.history[index as usize].clone();
            self.host.view.take();

            // Each change of the view wakes the sync loop.
            self.record_network(NetworkEvent::Viewed);
        }
    }

    pub(super) fn toggle_link(&mut self) {
        // Raft decides an old entry before it takes the host's next one.
        self.land_late_write();

        self.host.is_cut_off = !self.host.is_cut_off;
        self.event(format_args!("the link is {}", if self.host.is_cut_off { "cut" } else { "back" }));
    }

    pub(super) fn heal(&mut self) {
        if self.host.is_cut_off {
            self.toggle_link();
        }
    }

    pub(super) fn land_late_write(&mut self) {
        if let Some(command) = self.host.late_write.take() {
            // Nobody waits for the answer.
            let _ = self.world.apply(command);
        }
    }
}
