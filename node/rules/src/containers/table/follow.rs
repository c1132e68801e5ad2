//! Changes from the log: granted and returned addresses, and removed networks. The log has the last word on each
//! address.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::id::NetworkId;
use pontoon_model::object::{Endpoint, EndpointState};
use pontoon_model::owner::Owner;
use pontoon_model::rejection::Reason;
use pontoon_model::report::Row;
use pontoon_model::state::State;

use super::rows::without_name;
use super::stock::Timer;
use super::{Comparison, Context, Holding, Step, Table};

impl Table {
    /// Creates a table from a replica that has every acknowledged write. `may_have_ended`: whether the node has asked
    /// the log to end an endpoint, and has got no answer.
    pub fn from_replica(context: Context<'_>, may_have_ended: impl Fn(&Endpoint) -> bool) -> Self {
        let mut table = Self::default();
        for network in context.replica.networks.keys() {
            table.follow(context, *network);
        }

        for holding in table.holdings.values_mut() {
            Arc::make_mut(holding).rows.retain(|_, row| !may_have_ended(&row.endpoint));
        }
        table
    }

    /// Takes the log's rows on each network on which the table went back in time. Returns whether there was such a network.
    pub(crate) fn catch_up(&mut self, context: Context<'_>) -> bool {
        let Context { replica, me, .. } = context;
        let unknown = Holding::default();
        let is_reverted = |network: &NetworkId| {
            self.holdings.get(network).map_or(&unknown, Arc::as_ref).is_reverted(replica.report_count(*network, me))
        };

        let named = replica.networks.values().filter(|network| !network.provisional).map(|network| network.id);
        let reverted: Vec<NetworkId> = named.filter(is_reverted).collect();
        for network in &reverted {
            self.follow(context, *network);
        }
        !reverted.is_empty()
    }

    /// Updates the holding of a network. Returns the replica with the takeovers and the drafts that the log lacks.
    pub(super) fn follow<'a>(&mut self, context: Context<'a>, id: NetworkId) -> Cow<'a, State> {
        self.follow_after(&Comparison::default(), context, id)
    }

    /// Updates the holding of a network like [`Self::follow`], with the help of a comparison.
    pub(super) fn follow_after<'a>(
        &mut self,
        comparison: &Comparison,
        context: Context<'a>,
        id: NetworkId,
    ) -> Cow<'a, State> {
        let replica = self.expected_replica(context, id);
        let replica = self.with_drafts(replica, context, id);

        // A changed copy of the replica keeps the index.
        let comparison = if matches!(replica, Cow::Borrowed(_)) { comparison } else { &Comparison::default() };
        self.update_holding(comparison, Context { replica: &replica, ..context }, id);
        replica
    }

    /// Updates the holding of a network from the replica, and ends its expired offers.
    fn update_holding(&mut self, comparison: &Comparison, context: Context<'_>, id: NetworkId) {
        let Context { replica, me, now, .. } = context;
        let known = self.holdings.get(&id);
        let mut holding = known.map(|known| Holding::clone(known)).unwrap_or_default();
        holding.offers.retain(|_, offer| !Timer::Offer.is_over(offer.since, now));

        // The containers of a removed node keep their network until `pontoon leave`.
        if holding.is_known_to(context) {
            let Some(network) = replica.networks.get(&id).filter(|network| !network.provisional) else {
                let why = "the network was removed; unless it is back, create the network and the container again";
                self.losses.extend(holding.rows().filter_map(|row| loss_warning(&row.endpoint, why)));
                self.holdings.remove(&id);
                return;
            };

            let is_outdated = known.is_none() || holding.is_reverted(replica.report_count(id, me));
            let mut step = Step { holding: &mut holding, network, context };
            if is_outdated {
                step.import();
            }
            step.drop_unwanted_listings();
            step.give_way();
            self.losses.extend(step.drop_refused_rows(comparison));
            step.follow_block();
            step.update_former_addresses();

            if known.is_none_or(|known| known.stock != holding.stock) {
                holding.stock.index = replica.applied_index.0;
            }
        } else if known.is_none() {
            return;
        }

        // An unchanged holding keeps its `Arc`, which the copies of the table share.
        if known.is_none_or(|known| **known != holding) {
            self.holdings.insert(id, Arc::new(holding));
        }
    }
}

impl Holding {
    /// Returns whether the replica has the node, and everything that this holding has learned from the log.
    pub(super) fn is_known_to(&self, context: Context<'_>) -> bool {
        context.replica.applied_index.0 >= self.stock.index && context.replica.nodes.contains_key(&context.me)
    }

    /// Returns whether the table went back in time. A node records the number of its reports before it sends the next
    /// report.
    pub(super) fn is_reverted(&self, reports_in_log: u64) -> bool {
        reports_in_log > self.stock.reports + 1
    }
}

impl Step<'_> {
    /// Adds the replica's rows. The comparison with the engine later ends the rows without a container.
    fn import(&mut self) {
        let Context { replica, me, .. } = self.context;
        let network = self.network.id;
        self.holding.offers.clear();
        self.holding.stock.returned.clear();

        for endpoint in replica.reported_endpoints(network, me).filter(|endpoint| !endpoint.is_spare()) {
            self.import_row(endpoint);
        }

        let copy = replica.engine_networks.get(&(network, me));
        for fixed in copy.iter().flat_map(|copy| &copy.containers).filter(|container| container.fixed) {
            if let Some(row) = self.holding.find(|own| own.container_id.as_ref() == Some(&fixed.id)).cloned() {
                self.holding.stock.chosen.extend(row.endpoint.addresses);
            }
        }

        if self.holding.copy.is_none() {
            self.holding.copy = copy.cloned().map(Arc::new);
        }
        if self.holding.host_listing.is_none() {
            self.holding.host_listing = replica.host_listing(network, me).cloned().map(Arc::new);
        }
    }

    /// Adds an endpoint of the replica, in place of the rows that conflict with the endpoint.
    fn import_row(&mut self, endpoint: &Endpoint) {
        let replica = self.context.replica;
        let lease = endpoint.addresses.first().and_then(|address| replica.leases.get(&(self.network.id, *address)));
        let changed = lease.map_or(endpoint.created, |lease| lease.since);

        // A container that has started since the reversal is newer than the replica's row.
        if self.holding.find(|own| own.is_up() && own.created > changed && conflicts(own, endpoint)).is_some() {
            return;
        }

        self.holding.rows.retain(|_, row| !conflicts(&row.endpoint, endpoint));
        self.holding.insert(Row {
            endpoint: endpoint.clone(),
            workload: replica.workload(endpoint).cloned(),
            listing: replica.listing(endpoint).cloned(),
        });
    }

    /// Removes the listings after the end of the network's discovery. The log takes none, and a report would never end.
    fn drop_unwanted_listings(&mut self) {
        if !self.network.discover.is_empty() {
            return;
        }

        self.holding.host_listing = None;
        for row in self.holding.rows.values_mut().filter(|row| row.listing.is_some()) {
            Arc::make_mut(row).listing = None;
        }
    }

    /// Removes the rows that the log would refuse. Returns the warnings.
    fn drop_refused_rows(&mut self, comparison: &Comparison) -> Vec<String> {
        let Context { replica, me, .. } = self.context;
        let differing = comparison.differing(self.holding, replica, self.network.id, me);
        let unreported: Vec<Arc<Row>> = differing.iter().filter_map(|id| self.holding.rows.get(id)).cloned().collect();
        let mut losses = Vec::new();

        for row in unreported {
            let Err(refusal) = replica.check_rights(&row.endpoint) else { continue };

            // `pontoon attach` has taken the name meanwhile.
            let is_of_engine = row.endpoint.owner() == Owner::Engine;
            let can_give_way = is_of_engine && refusal.reason == Reason::EndpointNameTaken && row.endpoint.is_named();
            if !can_give_way || self.put(without_name(&row)).is_err() {
                self.remove(row.endpoint.id);
                losses.extend(loss_warning(&row.endpoint, &format!("{}; {}", refusal.message, refusal.hint)));
            }
        }
        losses
    }

    /// Updates the stock from the node's block: drops the addresses that the node has lost, and adds the granted ones.
    fn follow_block(&mut self) {
        let Context { replica, me, now, .. } = self.context;
        let block = replica.block(self.network.id, me);
        let may_use = |address: &IpAddr| replica.may_use(block.network, me, *address);
        let used: BTreeSet<IpAddr> = self.holding.rows().flat_map(|row| &row.endpoint.addresses).copied().collect();

        self.holding.offers.retain(|address, _| may_use(address));
        self.holding.detached_by.retain(|id, _| replica.endpoints.contains_key(id));
        let stock = &mut self.holding.stock;
        stock.free.retain(|free| may_use(&free.address) && !used.contains(&free.address));
        stock.chosen.retain(may_use);
        stock.returned.retain(may_use);

        let free: BTreeSet<IpAddr> = stock.free.iter().map(|free| free.address).collect();
        for address in block.addresses.difference(&free) {
            if !used.contains(address) && !stock.returned.contains(address) {
                stock.add_granted(*address, now);
            }
        }

        // A new report in the log makes the other nodes drop the rows that they have got directly.
        stock.is_shared &= stock.reports == block.reports;
        stock.reports = block.reports;
    }
}

/// Returns whether two endpoints have the same name, MAC or engine id, or an address in common.
fn conflicts(own: &Endpoint, other: &Endpoint) -> bool {
    own.name == other.name
        || own.mac == other.mac
        || (own.engine_id.is_some() && own.engine_id == other.engine_id)
        || own.addresses.iter().any(|address| other.addresses.contains(address))
}

/// Returns the warning about a lost endpoint, if its container runs. An unfinished `pontoon attach` fails instead.
fn loss_warning(endpoint: &Endpoint, why: &str) -> Option<String> {
    let is_attaching = endpoint.owner() == Owner::Attach && endpoint.state == EndpointState::Pending;
    (endpoint.is_up() && !is_attaching).then(|| format!("container {} has lost a network: {why}", endpoint.name))
}
