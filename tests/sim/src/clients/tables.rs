//! Engines that start and stop containers with or without a majority. The daemon's own table makes every decision, on the
//! node's replica, which can be old.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_rules::containers::table::{Answer, Context, Event, Holding, Request, Start, Table};
use pontoon_store::model::block::{GrantAddress, RecallAddress};
use pontoon_store::model::command::{Command, HoldAddress};
use pontoon_store::model::id::{EndpointId, NetworkId, NodeId};
use pontoon_store::model::object::{Endpoint, Family};
use pontoon_store::model::report::ReportContainers;
use pontoon_store::rt::sim::SimRng;
use pontoon_store::rt::{Instant, now, sleep};

use super::{Attached, Clients};
use crate::bug::Bug;
use crate::daemon::{Daemon, clock};

/// Number of attempts to report the last containers of a node.
const LAST_REPORTS: usize = 4;

/// The tables of all nodes, which survive every crash.
#[derive(Debug, Default)]
pub(super) struct Tables {
    present: BTreeMap<NodeId, Table>,
    /// Earlier states, to which a disk can return.
    earlier: BTreeMap<(NodeId, NetworkId), Arc<Holding>>,
    /// Address that a client has most recently recalled.
    pub(super) wanted: Option<(NetworkId, IpAddr)>,
}

impl Clients {
    /// Runs the engine of a node until `end`.
    pub(crate) async fn start_containers(self, daemon: Arc<Daemon>, mut rng: SimRng, end: Instant) {
        while now() < end && !self.notes.is_bad() {
            sleep(Duration::from_millis(1 + rng.below(1000))).await;
            if !self.is_full() {
                self.start(&daemon, self.some_network(&mut rng)).await;
            }
        }
    }

    /// Runs the reporter of a node until `end`.
    pub(crate) async fn keep_reporting(self, daemon: Arc<Daemon>, mut rng: SimRng, end: Instant) {
        while now() < end && !self.notes.is_bad() {
            sleep(Duration::from_millis(1 + rng.below(400))).await;
            let network = self.some_network(&mut rng);

            self.step(&daemon, network, Event::Returning);
            if self.report(&daemon, network).await && rng.once_in(4) {
                self.revert(&daemon, network);
            }
        }
    }

    /// Reports the containers that have started during the last faults.
    pub(crate) async fn finish_reports(&self) {
        let networks = self.known().networks.clone();
        for daemon in &self.daemons {
            for network in networks.repeat(LAST_REPORTS) {
                self.report(daemon, network).await;
            }
        }
    }

    /// Calls `decide` with a node's table; `None` if the daemon does not run.
    fn with_table<R>(&self, daemon: &Daemon, decide: impl FnOnce(&mut Table, Context<'_>) -> R) -> Option<R> {
        let ((_, store), me) = daemon.up().zip(daemon.node())?;
        let replica = &*store.state();
        let context = Context { replica, me, now: clock(), random: self.number(), has_absent_hosts: false };

        Some(decide(self.known().tables.present.entry(me).or_default(), context))
    }

    fn step(&self, daemon: &Daemon, network: NetworkId, event: Event) -> Option<Answer> {
        self.with_table(daemon, |table, context| {
            let answer = table.step(context, network, event);
            table.losses.drain(..).for_each(|loss| self.notes.violation(loss));
            answer.ok()
        })?
    }

    async fn start(&self, daemon: &Daemon, network: NetworkId) -> Option<()> {
        let request = Request { family: Family::V4, address: None, name: None, is_last_resort: true };
        let Answer::Address(address) = self.step(daemon, network, Event::Requested(request))? else {
            let node = daemon.node()?;
            let request = HoldAddress { network, node, family: Family::V4, address: None, name: String::new() };
            return daemon.propose(Command::GrantAddress(GrantAddress { request })).await.map(drop);
        };

        let start = Start { engine_id: format!("c{}", self.number()), addresses: vec![address], mac: None };
        let Answer::Endpoint(endpoint) = self.step(daemon, network, Event::Started(start))? else { return None };

        let has_leader = daemon.up()?.1.live_leader().is_some();
        self.notes.count(if has_leader { "starts with a leader" } else { "starts without a leader" });
        self.notes.event(format!("{} has {address} of the block of {}", endpoint.name, daemon.number));
        self.check_addresses(&endpoint);
        self.known().endpoints.insert(endpoint.id, Attached { endpoint: *endpoint, ending: false });
        Some(())
    }

    pub(super) fn stop(&self, daemon: &Daemon, endpoint: &Endpoint) {
        self.step(daemon, endpoint.network, Event::Stopped(endpoint.engine_id.clone().unwrap_or_default()));
    }

    /// Makes a node's next report. Returns whether the log has taken a report.
    async fn report(&self, daemon: &Daemon, network: NetworkId) -> bool {
        self.step(daemon, network, Event::Replicated);
        let report = self.with_table(daemon, |table, context| {
            let mut report = table.next_report(context, network)?;
            self.spoil(&mut report, context);
            Some(report)
        });
        let Some(report) = report.flatten() else { return false };

        let kind = if report.returned.is_empty() { "reports" } else { "reports that return addresses" };
        let is_taken = matches!(daemon.propose(Command::ReportContainers(report)).await, Some(Ok(_)));
        self.notes.count(if is_taken { kind } else { "reports without success" });
        is_taken
    }

    /// Plants the run's bug in a report.
    fn spoil(&self, report: &mut ReportContainers, context: Context<'_>) {
        let recalled = context.replica.block(report.network, report.node).recalled;

        match self.bug {
            Some(Bug::RecalledInUse) if !recalled.is_empty() => {
                report.rows.clear();
                report.returned.extend(recalled);
            }
            Some(Bug::ReportLacksRow) => drop(report.rows.pop()),
            _ => {}
        }
    }

    /// Copies a node's table, or puts the copy back. The node's replica is current, and its containers end as at a boot.
    fn revert(&self, daemon: &Daemon, network: NetworkId) -> Option<()> {
        let me = daemon.node()?;
        let present = self.with_table(daemon, |table, _| table.holdings.get(&network).cloned())??;
        let mut earlier = self.known().tables.earlier.insert((me, network), present)?;
        if self.bug == Some(Bug::RevertedTableTrusted) {
            Arc::make_mut(&mut earlier).stock.index = u64::MAX;
        }

        let ended: Vec<Endpoint> = self.with_table(daemon, |table, context| {
            table.holdings.insert(network, earlier);
            let _ = table.step(context, network, Event::Replicated);
            table.losses.clear();
            table.holdings[&network].rows().map(|row| row.endpoint.clone()).collect()
        })?;
        ended.iter().for_each(|endpoint| self.stop(daemon, endpoint));

        for attached in self.known().endpoints.values_mut() {
            attached.ending |= attached.endpoint.is_reported_by(network, me);
        }
        self.notes.count("tables that went back in time");
        Some(())
    }

    /// Recalls an address of any block, preferably one that a container has taken. A later attach requests the address.
    pub(super) async fn recall(&self, daemon: &Daemon, network: NetworkId) {
        let address = daemon.up().and_then(|(_, store)| {
            let known = self.known();
            let running = known.endpoints.range(EndpointId(EndpointId::DRAWN.start)..).filter(|(_, of)| !of.ending);
            let taken: BTreeSet<IpAddr> = running.map(|(_, of)| of.endpoint.addresses[0]).collect();

            let replica = store.state();
            let unused = replica.blocks_of(network).flat_map(|block| block.addresses.iter().copied());
            unused.min_by_key(|address| !taken.contains(address))
        });
        let Some(address) = address else { return };

        if let Some(Ok(_)) = daemon.propose(Command::RecallAddress(RecallAddress { network, address })).await {
            self.known().tables.wanted = Some((network, address));
        }
    }
}
