//! The table of a node: its containers, and the addresses that it may give to them (docs/decisions/ownership.md).
//! [`Table::step`] takes the events of the engine. The caller writes the table to disk before it acts on the answer.
//!
//! ```text
//!                Requested           Started            Placed
//!   log ──> free ────────> offered ─────────> pending ─────────> active
//!    ^       │ ^              ^                                    │ Stopped
//!    │       │ │              └── Requested ── stopped <───────────┘
//!    └───────┘ └───────────────── Removed ────────┘
//!    Returning
//! ```
//!
//! The table moves an engine's endpoint through these states:
//!
//! ```text
//!         start             place            stop              remove
//! (none) ───────► pending ─────────► active ───────► stopped ─────────► (none)
//!                  ▲   │                              ▲   │
//!                  │   └──────────── stop ────────────┘   │
//!                  └───── start with the same addresses ──┘
//! ```
//!
//! A stop removes a pending endpoint whose container is still unknown.
//!
//! - `stock`: unused addresses, and their timers
//! - `request`: the address for a starting container
//! - `rows`: the life of a container
//! - `attached`: the rows of `pontoon attach`
//! - `runtime`: the start of a container of podman or CNI
//! - `drafts`: networks, services and host links that the log lacks
//! - `former`: addresses that go on leading to their container
//! - `past`: addresses on removed networks, and on drafts that have given way
//! - `comparison`: the rows that differ from the replica
//! - `follow`: changes from the log
//! - `ipv6`: containers that have switched IPv6 off
//! - `report`: changes for the log
//! - `takeovers`: addresses that move from a dead host, before the log knows it

mod attached;
mod comparison;
mod drafts;
mod follow;
mod former;
mod ipv6;
mod past;
mod report;
mod request;
mod rows;
mod runtime;
mod stock;
mod takeovers;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::admin::Origin;
use pontoon_model::command::PlaceEndpoint;
use pontoon_model::declaration::Declaration;
use pontoon_model::discovery::Listing;
use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EngineNetwork, Network};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::report::Row;
use pontoon_model::state::State;
use pontoon_model::takeover::Takeover;
use pontoon_model::time::Timestamp;
use pontoon_model::workload::Workload;

pub use self::attached::with_free_ifnames;
#[doc(hidden)]
pub use self::comparison::Comparison;
pub use self::past::PastAddresses;
use self::request::Offer;
pub use self::request::{Request, restartable};
pub use self::rows::{ContainerNames, Start};
pub use self::runtime::RuntimeStart;
pub use self::stock::Stock;
pub use self::takeovers::DisplacedContainer;

/// The containers and the addresses of a node. Copies share their unchanged parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    /// Containers and addresses on each network.
    pub holdings: BTreeMap<NetworkId, Arc<Holding>>,
    /// Warnings about running containers that have lost their endpoints. The caller takes the warnings.
    pub losses: Vec<String>,
}

/// The containers and the addresses of a node on one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holding {
    /// Unused addresses, and the progress of the reports.
    pub stock: Stock,
    rows: BTreeMap<EndpointId, Arc<Row>>,
    /// The network in the engine.
    copy: Option<Arc<EngineNetwork>>,
    /// The containers with the host's network, for discovery.
    host_listing: Option<Arc<Listing>>,
    /// Addresses that the engine has got for starting containers. Not on disk: a start repeats a lost request.
    offers: BTreeMap<IpAddr, Offer>,
    /// Users who have detached endpoints that the log still has. Not on disk: after a restart, the daemon is the author.
    detached_by: BTreeMap<EndpointId, Origin>,
    /// Takeovers that the log may lack, by any node.
    takeovers: Vec<Takeover>,
    /// Objects of this node that the log may lack.
    declaration: Arc<Declaration>,
}

/// Everything outside the table that a decision depends on.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The node's replica. After a crash, the replica can be older than the table.
    pub replica: &'a State,
    /// The node.
    pub me: NodeId,
    /// Time of the node's host.
    pub now: Timestamp,
    /// A random number, new for each step.
    pub random: u64,
    /// True if the kernel of another host may lack the latest entries of the log.
    pub has_absent_hosts: bool,
}

/// Something that has happened on one network.
#[derive(Debug, Clone)]
pub enum Event {
    /// The replica has changed.
    Replicated,
    /// The engine needs an address for a container.
    Requested(Request),
    /// The engine does not need an address after all.
    Declined(IpAddr),
    /// The engine creates an endpoint.
    Started(Start),
    /// The container of the endpoint with this engine id is known, and does not run yet.
    Identified(String, ContainerNames),
    /// The container of the endpoint with this engine id runs.
    Placed(String, Box<PlaceEndpoint>),
    /// A container has other labels, or has got its stop signal.
    Labelled(Workload),
    /// Endpoints, or [the host](Listing::host_key), have other listings. `None`: the endpoint has no listing any more.
    Listed(BTreeMap<EndpointId, Option<Listing>>),
    /// The endpoint with this engine id has ended.
    Stopped(String),
    /// A stopped container no longer needs its addresses.
    Removed(EndpointId),
    /// The engine has this copy of the network. A new copy comes with its [`Stock::handles`].
    Copied(EngineNetwork, BTreeSet<IpAddr>),
    /// True: a user has removed the network, and only stopped containers or an outage keep it. False: that wish is over.
    Unwanted(bool),
    /// The log answers, so the node can return addresses.
    Returning,
    /// The log takes no report, so the other nodes get the rows directly.
    Shared,
}

/// Result of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Nothing further.
    Done,
    /// The container gets this address.
    Address(IpAddr),
    /// The node must first get this address, or any address.
    Lacks(Option<IpAddr>),
    /// The container gets this endpoint.
    Endpoint(Box<Endpoint>),
}

/// A holding during one event.
struct Step<'a> {
    holding: &'a mut Holding,
    network: &'a Network,
    context: Context<'a>,
}

impl Table {
    /// Handles an event on a network.
    ///
    /// # Errors
    ///
    /// The log would refuse the result. The event then has no effect.
    pub fn step(&mut self, context: Context<'_>, network: NetworkId, event: Event) -> Result<Answer, Rejection> {
        self.step_after(&Comparison::default(), context, network, event)
    }

    /// Handles an event like [`Self::step`], without a look at the rows that a comparison has found in the replica.
    #[doc(hidden)]
    pub fn step_after(
        &mut self,
        comparison: &Comparison,
        context: Context<'_>,
        network: NetworkId,
        event: Event,
    ) -> Result<Answer, Rejection> {
        let replica = self.follow_after(comparison, context, network);
        let context = Context { replica: &replica, ..context };

        match &event {
            Event::Replicated => return Ok(Answer::Done),
            Event::Requested(_) => context.replica.check_usable(network, context.me)?,
            Event::Started(start) => {
                context.replica.check_usable(network, context.me)?;
                self.check_new(network, &start.engine_id)?;
            }
            Event::Copied(copy, _) => {
                context.replica.check_copy(copy)?;
                if self.withdraw_draft(copy) == Some(network) {
                    return Ok(Answer::Done);
                }
            }
            _ => {}
        }

        self.change(context, network, |step| step.handle(event))
    }

    /// Changes the holding of a network that has followed the replica. A refused change has no effect.
    fn change<R>(
        &mut self,
        context: Context<'_>,
        network: NetworkId,
        change: impl FnOnce(&mut Step<'_>) -> Result<R, Rejection>,
    ) -> Result<R, Rejection> {
        let Some((stored, network)) = self.holdings.get_mut(&network).zip(context.replica.networks.get(&network))
        else {
            let message = format!("there is no network {network}");
            return Err(Rejection::new(Reason::NetworkNotFound, message, "see `pontoon network ls`"));
        };

        let mut holding = Holding::clone(stored);
        let mut step = Step { holding: &mut holding, network, context };
        let answer = change(&mut step)?;
        step.declare_services();
        step.update_former_addresses();

        *stored = Arc::new(holding);
        Ok(answer)
    }

    /// Returns whether the replica must be on disk before this successor of a table. After a power cut, an older replica
    /// would lack the settings for a new copy's containers, or would show the subnets of a forgotten draft as free.
    pub fn needs_synced_replica(&self, old: &Self) -> bool {
        self.holdings.iter().any(|(network, holding)| {
            let before = old.holdings.get(network);
            let old_copy = before.and_then(|before| before.copy.as_ref());

            let has_new_copy = holding.copy.iter().any(|copy| old_copy.is_none_or(|old| old.id != copy.id));
            has_new_copy || before.is_some_and(|before| before.declaration != holding.declaration)
        })
    }

    /// Returns the network whose copy has a pool with this first address.
    pub fn network_with_handle(&self, handle: IpAddr) -> Option<NetworkId> {
        self.holdings.iter().find(|(_, holding)| holding.stock.handles.contains(&handle)).map(|(id, _)| *id)
    }

    /// Checks that no other network has an endpoint with this engine id.
    fn check_new(&self, network: NetworkId, engine_id: &str) -> Result<(), Rejection> {
        let mut others = self.holdings.iter().filter(|(id, _)| **id != network);
        let is_known = others.any(|(_, holding)| holding.row_of_engine(engine_id).is_some());

        if is_known { Err(rows::duplicate_endpoint(engine_id)) } else { Ok(()) }
    }
}

impl Holding {
    /// Returns the row of an endpoint.
    pub fn row(&self, endpoint: EndpointId) -> Option<&Row> {
        self.rows.get(&endpoint).map(Arc::as_ref)
    }

    /// Returns the rows, sorted by endpoint.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.values().map(Arc::as_ref)
    }

    /// Returns the listing of the containers with the host's network.
    pub(crate) fn host_listing(&self) -> Option<&Listing> {
        self.host_listing.as_deref()
    }

    fn find(&self, is_wanted: impl Fn(&Endpoint) -> bool) -> Option<&Row> {
        self.rows().find(|row| is_wanted(&row.endpoint))
    }

    fn row_of_engine(&self, engine_id: &str) -> Option<&Row> {
        self.find(|endpoint| endpoint.engine_id.as_deref() == Some(engine_id))
    }

    fn row_with(&self, address: IpAddr) -> Option<&Row> {
        self.find(|endpoint| endpoint.addresses.contains(&address))
    }

    fn insert(&mut self, row: Row) {
        self.rows.insert(row.endpoint.id, Arc::new(row));
    }
}

impl Step<'_> {
    fn handle(&mut self, event: Event) -> Result<Answer, Rejection> {
        match event {
            Event::Requested(request) => {
                let answer = self.request(&request)?;
                return self.check_not_taken(&answer).map(|()| answer);
            }
            Event::Started(start) => return self.start(start),
            Event::Replicated => {}
            Event::Declined(address) => {
                self.holding.offers.remove(&address);
            }
            Event::Identified(engine_id, names) => self.identify(&engine_id, names)?,
            Event::Placed(engine_id, placed) => self.place(&engine_id, *placed)?,
            Event::Labelled(workload) => self.label(workload)?,
            Event::Listed(listings) => self.list(listings)?,
            Event::Stopped(engine_id) => self.stop(&engine_id),
            Event::Removed(endpoint) => self.remove_stopped(endpoint),
            Event::Copied(copy, handles) => self.set_copy(copy, handles),
            Event::Unwanted(is_unwanted) => self.holding.stock.is_unwanted = is_unwanted,
            Event::Returning => self.return_addresses(),
            Event::Shared => self.holding.stock.is_shared = true,
        }
        Ok(Answer::Done)
    }
}
