//! Reports of containers. A node starts and stops the containers of its table alone, and tells the log afterwards.

mod check;

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_proto::v1;
use prost::Message;

use crate::MAX_COMMAND_BYTES;
use crate::apply::{Changing, list};
use crate::audit::{self, Origin};
use crate::block::Block;
use crate::codec::field::message;
use crate::command::{Action, Outcome, highest};
use crate::declaration::Declaration;
use crate::discovery::Listing;
use crate::id::{EndpointId, Epoch, NetworkId, NodeId};
use crate::level::{BLOCKS, DECLARATIONS, FORMER_ADDRESSES, HOST_LISTINGS, IPV6_SWITCHES, OWNERS, RUNTIMES, TAKEOVERS};
use crate::object::{Endpoint, EngineNetwork, Lease, LeaseState};
use crate::owner::Owner;
use crate::rejection::Rejection;
use crate::state::{ObjectKey, State};
use crate::takeover::Takeover;
use crate::workload::Workload;

/// Maximum size of the rows and the copy in a report with several of them, in bytes.
const PART_BYTES: usize = MAX_COMMAND_BYTES / 2;

/// A container on one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// Endpoint. The log sets its epoch and its creation time, and passes on the egress interface of an ended endpoint.
    pub endpoint: Endpoint,
    /// Labels, if the container has any that count.
    pub workload: Option<Workload>,
    /// Listing, on a network with discovery.
    pub listing: Option<Listing>,
}

message!(Row = v1::ContainerRow, "container_row" { endpoint, workload, listing });

impl Row {
    /// Returns the row of an endpoint without labels.
    pub fn of(endpoint: Endpoint) -> Self {
        Self { endpoint, workload: None, listing: None }
    }

    /// Returns the lowest feature level at which every member stores the whole row.
    fn feature_level(&self) -> u32 {
        if self.endpoint.runtime.is_some() {
            RUNTIMES
        } else if self.endpoint.stored_owner.is_some() {
            OWNERS
        } else if !self.endpoint.former_addresses.is_empty() {
            FORMER_ADDRESSES
        } else if self.endpoint.ipv6_off {
            IPV6_SWITCHES
        } else {
            self.listing.as_ref().map_or(BLOCKS, Listing::feature_level)
        }
    }

    /// Returns whether a state has this row, apart from the fields that the log sets.
    pub fn is_in(&self, state: &State) -> bool {
        let own = &self.endpoint;
        let Some(known) = state.endpoints.get(&own.id) else { return false };

        // The network, the node and the addresses of an endpoint never change.
        known.state == own.state
            && known.engine_id == own.engine_id
            && known.container_id == own.container_id
            && known.name == own.name
            && known.aliases == own.aliases
            && known.mac == own.mac
            && known.ipv6_off == own.ipv6_off
            && known.placement == own.placement
            && known.ports == own.ports
            && known.service == own.service
            && known.former_addresses == own.former_addresses
            && state.workloads.get(&(own.network, own.id)) == self.workload.as_ref()
            && state.listing(own) == self.listing.as_ref()
    }
}

/// Changes of a node's containers on one network: [`crate::command::Command::ReportContainers`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportContainers {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Number of earlier reports. With another number in the block, the report is late or repeated, and is refused.
    pub base: u64,
    /// New and changed containers.
    pub rows: Vec<Row>,
    /// Endpoints that have ended. Their addresses go back into the block.
    pub removed: Vec<EndpointId>,
    /// The network in the node's engine; `None` if unchanged. An empty id: the engine no longer has the network.
    pub copy: Option<EngineNetwork>,
    /// Addresses that leave the block.
    pub returned: Vec<IpAddr>,
    /// The containers with the host's network; `None` if unchanged. Without containers: the listing ends.
    pub host_listing: Option<Listing>,
    /// Takeovers that the log lacks, by any node. The log takes them only without other changes.
    pub takeovers: Vec<Takeover>,
    /// Author of the removals, for the audit log. `None`: the node's engine.
    pub origin: Option<Origin>,
    /// Objects that the node has created without the log. The log takes them only without other changes.
    pub declaration: Option<Box<Declaration>>,
    /// True if the node asks for a block, because its host has podman or CNI. These engines report no copy.
    pub has_runtime: bool,
}

message!(ReportContainers = v1::ReportContainers, "report_containers" {
    network, node, base, rows, removed, copy, returned, host_listing, takeovers, origin, declaration, has_runtime
});

impl ReportContainers {
    /// Returns a report without changes.
    pub fn empty(network: NetworkId, node: NodeId, base: u64) -> Self {
        Self {
            network,
            node,
            base,
            rows: Vec::new(),
            removed: Vec::new(),
            copy: None,
            returned: Vec::new(),
            host_listing: None,
            takeovers: Vec::new(),
            origin: None,
            declaration: None,
            has_runtime: false,
        }
    }

    /// Returns whether the report has no changes.
    pub fn is_empty(&self) -> bool {
        self.takeovers.is_empty() && self.has_only_takeovers()
    }

    fn has_only_takeovers(&self) -> bool {
        !self.changes_containers() && self.copy.is_none() && self.returned.is_empty() && self.declaration.is_none()
    }

    /// Returns whether the report changes a row, or the listing of the host.
    pub fn changes_containers(&self) -> bool {
        !self.rows.is_empty() || !self.removed.is_empty() || self.host_listing.is_some()
    }

    /// Leaves out the rows that do not fit into one command. The next report has these rows.
    pub fn cut_to_fit(&mut self) {
        let mut bytes = self.copy.as_ref().map_or(0, |copy| v1::EngineNetwork::from(copy).encoded_len());
        bytes += self.host_listing.as_ref().map_or(0, Listing::size);

        self.rows.retain(|row| {
            let is_first = bytes == 0;
            bytes += v1::ContainerRow::from(row).encoded_len();
            is_first || bytes <= PART_BYTES
        });
    }

    /// Applies a report that has only a declaration.
    fn apply_declaration(&self, change: &mut Changing<'_>, declaration: &Declaration) -> Result<Outcome, Rejection> {
        change.check_declaration(self, declaration)?;
        change.declare(self.network, self.node, declaration)?;

        let mut block = change.state.block(self.network, self.node);
        block.reports += 1;
        change.put(block);
        Ok(Outcome::Done)
    }

    /// Describes the stops and the removals for the audit log. `state` is the state before the report.
    fn audit_text(&self, state: &State) -> String {
        let describe = |verb: &str, endpoint: &Endpoint| audit::describe(verb, &Outcome::Endpoint(endpoint.clone()));
        let was_up = |endpoint: &Endpoint| state.endpoints.get(&endpoint.id).is_some_and(Endpoint::is_up);

        let stopped =
            self.rows.iter().map(|row| &row.endpoint).filter(|endpoint| !endpoint.is_up() && was_up(endpoint));
        let removed = self.removed.iter().filter_map(|id| describe("detached", state.endpoints.get(id)?));
        list(stopped.filter_map(|endpoint| describe("stopped", endpoint)).chain(removed))
    }
}

impl Action for ReportContainers {
    fn feature_level(&self) -> u32 {
        let level = highest([
            (true, BLOCKS),
            (self.host_listing.is_some(), HOST_LISTINGS),
            (!self.takeovers.is_empty(), TAKEOVERS),
            (self.origin.is_some(), OWNERS),
            (self.declaration.is_some(), DECLARATIONS),
            (self.has_runtime, RUNTIMES),
        ]);
        self.rows.iter().map(Row::feature_level).fold(level, u32::max)
    }

    fn author(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        // With an empty first report, a node releases the subnets and the VNI of a network that was removed.
        let known = change.state.blocks.get(&(self.network, self.node));
        if known.is_some_and(|block| block.removed.is_some()) && self.is_empty() && self.base == 0 && !self.has_runtime
        {
            change.delete(ObjectKey::Block(self.network, self.node));
            return Ok(Outcome::Done);
        }

        if let Some(declaration) = &self.declaration {
            return self.apply_declaration(change, declaration);
        }

        let network = change.network(self.network)?.clone();
        change.check_report(self)?;

        change.put_takeovers(&network, self.node, &self.takeovers);
        let mut block = change.state.block(self.network, self.node);
        if self.takeovers.is_empty() {
            // The rows of this report hold the MACs that the node has taken over, if it uses them.
            block.takeovers.iter_mut().filter(|own| own.node == self.node).for_each(|own| own.mac = None);
        }

        let audit_text = self.audit_text(&change.state);
        if !audit_text.is_empty() {
            let origin = self.origin.as_ref().map_or_else(Origin::engine, Origin::sanitized);
            change.add_to_audit(self.node, origin, audit_text);
        }

        // The addresses of ended endpoints go back into the block, and the addresses of new endpoints leave it.
        block.addresses.extend(change.put_containers(self));
        block.addresses.retain(|address| change.state.endpoint_with_address(self.network, *address).is_none());
        for &address in &self.returned {
            change.take_back(&mut block, address);
        }
        block.recalled.retain(|address| block.addresses.contains(address));

        // In a large cluster, most nodes only report their copy of a network, and their host's listing. They get no
        // block.
        let has_block = change.state.blocks.contains_key(&(self.network, self.node));
        let is_about_host = self.copy.is_some() || self.host_listing.is_some();
        let is_only_about_host = is_about_host && self.rows.is_empty() && self.removed.is_empty();
        if is_only_about_host && !has_block && change.state.refill(&network, self.node).is_empty() {
            return Ok(Outcome::Done);
        }

        // The refill is computed from the state, so the state must have the changed block first.
        block.without_engine &= !self.has_runtime;
        change.put(block.clone());

        // The node takes a returned address that is still in its block for one that it has yet to return.
        let refill = change.state.refill(&network, self.node);
        block.addresses.extend(refill.into_iter().filter(|address| !self.returned.contains(address)));
        block.without_engine &= !change.state.engine_networks.contains_key(&(self.network, self.node));
        block.reports += 1;
        change.put(block);
        Ok(Outcome::Done)
    }
}

impl State {
    /// Returns the number of a node's reports on a network.
    pub fn report_count(&self, network: NetworkId, node: NodeId) -> u64 {
        self.blocks.get(&(network, node)).map_or(0, |block| block.reports)
    }

    /// Returns the endpoints of a node's table on a network.
    pub fn reported_endpoints(&self, network: NetworkId, node: NodeId) -> impl Iterator<Item = &Endpoint> {
        self.endpoints_of_node_on(node, network).filter(move |endpoint| endpoint.is_reported_by(network, node))
    }

    /// Returns whether an address is in a node's block, or belongs to a container of the node's table.
    pub fn may_use(&self, network: NetworkId, node: NodeId, address: IpAddr) -> bool {
        self.blocks.get(&(network, node)).is_some_and(|block| block.addresses.contains(&address))
            || self.endpoint_with_address(network, address).is_some_and(|holder| holder.is_reported_by(network, node))
    }
}

impl Endpoint {
    /// Returns whether this endpoint belongs into a node's reports on a network.
    pub fn is_reported_by(&self, network: NetworkId, node: NodeId) -> bool {
        self.network == network && self.node == node && self.is_row()
    }
}

impl Changing<'_> {
    /// Writes the rows and the copy of a report. Returns the addresses of the endpoints that have ended.
    pub(crate) fn put_containers(&mut self, report: &ReportContainers) -> Vec<IpAddr> {
        let mut freed = self.end_all(report.removed.iter().copied());

        let mut later: BTreeSet<EndpointId> = report.rows.iter().map(|row| row.endpoint.id).collect();
        for row in &report.rows {
            later.remove(&row.endpoint.id);
            freed.extend(self.end_all(self.conflicting_endpoints(&row.endpoint, &later)));
            self.put_row(row);
        }

        if let Some(listing) = &report.host_listing {
            self.set_host_listing(listing);
        }
        match &report.copy {
            Some(copy) if copy.is_removed() => self.delete(ObjectKey::EngineNetwork(report.network, report.node)),
            Some(copy) => self.put_copy(copy.clone()),
            None => {}
        }
        freed
    }

    /// Ends endpoints, and returns their addresses.
    pub(crate) fn end_all(&mut self, ids: impl IntoIterator<Item = EndpointId>) -> Vec<IpAddr> {
        let mut freed = Vec::new();
        for id in ids {
            let Some(endpoint) = self.state.endpoints.get(&id).cloned() else { continue };
            self.end_endpoint(&endpoint);
            freed.extend(endpoint.addresses);
        }
        freed
    }

    /// Returns the outdated endpoints that have a unique value of `new`. `later`: the remaining rows of the report, which
    /// can give up a name or a MAC without an end.
    fn conflicting_endpoints(&self, new: &Endpoint, later: &BTreeSet<EndpointId>) -> BTreeSet<EndpointId> {
        let state = &self.state;
        let by_name = state.endpoint_named(new.network, new.node, &new.name);
        let by_mac = state.endpoint_with_mac(new.network, new.mac);
        let changeable = by_name.into_iter().chain(by_mac).filter(|other| !later.contains(&other.id));

        let by_engine_id = new.engine_id.as_ref().and_then(|id| state.endpoint_of_engine(new.node, id));
        let by_address = new.addresses.iter().filter_map(|address| state.endpoint_with_address(new.network, *address));
        changeable.chain(by_engine_id).chain(by_address).map(|other| other.id).filter(|id| *id != new.id).collect()
    }

    /// Writes the endpoint of a row with its leases, its workload and its listing. A new engine id starts a new epoch.
    /// An endpoint of `pontoon attach` has its epoch from the grant.
    fn put_row(&mut self, row: &Row) {
        let known = self.state.endpoints.get(&row.endpoint.id);
        let same_start = known.filter(|known| known.engine_id == row.endpoint.engine_id);
        let is_granted = row.endpoint.owner() == Owner::Attach;
        let new_epoch = if is_granted { row.endpoint.epoch } else { Epoch::at(self.entry_index) };
        let endpoint = Endpoint {
            epoch: same_start.map_or(new_epoch, |known| known.epoch),
            egress: known.unwrap_or(&row.endpoint).egress.clone(),
            created: known.map_or(self.now, |known| known.created),
            ..row.endpoint.clone()
        };

        if known.is_none() {
            for &address in &endpoint.addresses {
                self.take_lease(&endpoint, address);
            }
        }
        match &row.workload {
            Some(workload) if self.state.workloads.get(&(endpoint.network, endpoint.id)) == Some(workload) => {}
            Some(workload) => self.put(workload.clone()),
            None => self.drop_workload(endpoint.network, endpoint.id),
        }
        self.set_listing(&endpoint, row.listing.as_ref());
        self.put_with_leases(endpoint);
    }

    /// Takes an address out of a block. A recalled address cools for a moment, so that no refill takes the address before
    /// the request that has caused the recall.
    fn take_back(&mut self, block: &mut Block, address: IpAddr) {
        let was_recalled = block.addresses.remove(&address) && block.recalled.contains(&address);
        let has_cooled = |lease: &Lease| matches!(lease.state, LeaseState::Cooling { until } if until <= self.now);

        if was_recalled && self.state.leases.get(&(block.network, address)).is_none_or(has_cooled) {
            let lease = self.pending_lease(block.network, address, block.node, Lease::SPARE);
            self.put(Lease { state: LeaseState::Cooling { until: self.now + Lease::SETTLING }, ..lease });
        }
    }
}

#[cfg(test)]
mod tests;
