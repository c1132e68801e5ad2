//! The life of a container in the table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::command::PlaceEndpoint;
use pontoon_model::container::{Health, HealthAndPorts};
use pontoon_model::discovery::Listing;
use pontoon_model::id::{EndpointId, Epoch, Mac};
use pontoon_model::level::OWNERS;
use pontoon_model::object::{Endpoint, EndpointState, EngineNetwork, Placement};
use pontoon_model::owner::{Owner, Runtime};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::report::Row;
use pontoon_model::workload::Workload;

use super::request::Basis;
use super::stock::{FreeAddress, LastHolder};
use super::{Answer, Step};
use crate::containers::compose::lasting_name;

/// An endpoint that an engine creates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The engine's id of the endpoint.
    pub engine_id: String,
    /// One address from each subnet, in the order of the subnets.
    pub addresses: Vec<IpAddr>,
    /// MAC that the user has chosen.
    pub mac: Option<Mac>,
}

/// The names of a container on one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerNames {
    /// The engine's id of the container.
    pub id: String,
    /// Name.
    pub name: String,
    /// Aliases.
    pub aliases: Vec<String>,
}

impl Step<'_> {
    /// Creates the endpoint of a starting container from offered addresses. A successor takes over the row that has
    /// the same addresses.
    pub(super) fn start(&mut self, start: Start) -> Result<Answer, Rejection> {
        let addresses = &start.addresses;
        if let Some(address) = addresses.iter().find(|address| !self.holding.offers.contains_key(address)) {
            return Ok(Answer::Lacks(Some(*address)));
        }
        if addresses.len() != self.network.subnets.len() || !addresses.is_sorted_by(|a, b| a.is_ipv4() && b.is_ipv6()) {
            let message = format!("a container cannot have {addresses:?} of network {}", self.network.name);
            return Err(Rejection::new(Reason::InvalidAddress, message, "ask for one address of each family at most"));
        }

        let is_successor = addresses.iter().all(|address| self.holding.offers[address].basis.is_successor());
        let mut row = match self.holding.find(|own| is_successor && own.addresses == *addresses).cloned() {
            Some(row) => Row { endpoint: row.endpoint.rebound(start.engine_id.clone()), ..row },
            None => self.new_row(&start, is_successor),
        };
        if self.holding.row_of_engine(&start.engine_id).is_some_and(|other| other.endpoint.id != row.endpoint.id) {
            return Err(duplicate_endpoint(&start.engine_id));
        }

        // An older replica can show a chosen MAC as taken.
        if start.mac.is_some() {
            self.holding.stock.index = self.holding.stock.index.max(self.context.replica.applied_index.0);
        }

        // The predecessor may have belonged to another engine.
        row.endpoint.runtime = None;
        row.endpoint.egress_host = None;
        row.endpoint.created = self.context.now;
        row.endpoint.mac = start.mac.unwrap_or(row.endpoint.mac);
        self.take_mac(&row.endpoint)?;
        for address in addresses {
            self.take_address(*address);
        }

        self.holding.stock.is_unwanted = false;

        let answer = Answer::Endpoint(Box::new(row.endpoint.clone()));
        self.put(row)?;
        Ok(answer)
    }

    /// Returns the row for a new container. The stopped containers with its addresses lose their rows.
    fn new_row(&mut self, start: &Start, is_successor: bool) -> Row {
        for address in &start.addresses {
            if let Some(holder) = self.holding.row_with(*address) {
                self.remove(holder.endpoint.id);
            }
        }

        let mut endpoint = Endpoint {
            stored_owner: self.context.replica.has_level(OWNERS).then_some(Owner::Engine),
            engine_id: Some(start.engine_id.clone()),
            ..self.new_endpoint(Endpoint::short_id(&start.engine_id), start.addresses.clone())
        };
        if !self.may_have_usual_mac(&endpoint, is_successor) {
            endpoint.mac = Mac::drawn(self.context.random);
        }
        Row::of(endpoint)
    }

    /// Returns a pending endpoint without an owner.
    pub(super) fn new_endpoint(&self, name: String, addresses: Vec<IpAddr>) -> Endpoint {
        Endpoint {
            id: EndpointId::drawn(self.context.random),
            network: self.network.id,
            node: self.context.me,
            name,
            container_id: None,
            aliases: Vec::new(),
            mac: Mac::usual(&addresses),
            addresses,
            state: EndpointState::Pending,
            placement: None,
            egress: None,
            created: self.context.now,
            epoch: Epoch::at(self.context.replica.applied_index),
            stored_owner: None,
            engine_id: None,
            ipv6_off: false,
            ports: Vec::new(),
            service: HealthAndPorts::default(),
            former_addresses: Vec::new(),
            runtime: None,
            egress_host: None,
        }
    }

    /// Returns whether a new container may have the MAC that follows from its addresses.
    ///
    /// Kernels forward frames and grant rights by the MAC. With the usual MAC, a host that has missed the end of an
    /// address's last holder would give the new container the traffic and the rights of that holder.
    fn may_have_usual_mac(&self, new: &Endpoint, is_successor: bool) -> bool {
        let replica = self.context.replica;
        if replica.check_own_mac(new).is_err() || self.holding.find(|other| other.mac == new.mac).is_some() {
            return false;
        }

        let Some(free) = new.addresses.first().and_then(|address| self.holding.stock.get(*address)) else {
            return true;
        };

        let is_forgotten = free.is_settled(self.context.now)
            && !self.context.has_absent_hosts
            && replica.endpoint_with_address(new.network, free.address).is_none();
        is_forgotten || free.last.as_ref().is_none_or(|last| is_successor && last.had_usual_mac)
    }

    /// Frees the MAC of a starting container. A stopped container with the MAC is usually the same container.
    pub(super) fn take_mac(&mut self, new: &Endpoint) -> Result<(), Rejection> {
        self.context.replica.check_own_mac(new)?;

        let holder = self.holding.find(|other| other.mac == new.mac && other.id != new.id);
        let Some(mut holder) = holder.cloned() else { return Ok(()) };

        if holder.endpoint.is_up() {
            let holder = format!("{} on node {}", holder.endpoint.name, self.node_name());
            let network = &self.network.name;
            let message = format!("this container cannot have MAC {} on network {network}: {holder} has it", new.mac);
            return Err(Rejection::new(Reason::MacTaken, message, "use another MAC, or none to have one chosen"));
        }

        holder.endpoint.mac = Mac::drawn(self.context.random);
        self.put(holder)
    }

    /// Takes an offered address out of the stock, and records whether a user has chosen the address.
    fn take_address(&mut self, address: IpAddr) {
        let offer = self.holding.offers.remove(&address);
        let stock = &mut self.holding.stock;
        stock.free.retain(|free| free.address != address);

        if offer.is_some_and(|offer| matches!(offer.basis, Basis::Chosen | Basis::Seized)) {
            stock.chosen.insert(address);
        } else {
            stock.chosen.remove(&address);
        }
    }

    /// Records the names of a container that does not run yet.
    pub(super) fn identify(&mut self, engine_id: &str, names: ContainerNames) -> Result<(), Rejection> {
        let is_starting = |row: &&Row| row.endpoint.state == EndpointState::Pending;
        let Some(row) = self.holding.row_of_engine(engine_id).filter(is_starting).cloned() else { return Ok(()) };

        let endpoint = Endpoint {
            name: names.name,
            container_id: Some(names.id),
            aliases: names.aliases,
            service: HealthAndPorts { health: Some(Health::Starting), ..HealthAndPorts::default() },
            ..row.endpoint
        };

        // A container of `pontoon attach` can have the same name.
        self.context.replica.check_rights(&endpoint)?;

        // A container has one endpoint on a network, so its other one has ended unseen, as at a boot.
        let earlier = self.holding.find(|old| old.container_id == endpoint.container_id && old.id != endpoint.id);
        if let Some(engine_id) = earlier.and_then(|earlier| earlier.endpoint.engine_id.clone()) {
            self.stop(&engine_id);
        }
        self.put_named(Row { endpoint, ..row })
    }

    /// Records the names, the sandbox and the ports of a running container.
    pub(super) fn place(&mut self, engine_id: &str, placed: PlaceEndpoint) -> Result<(), Rejection> {
        // The container can have stopped since the daemon inspected the engine.
        let Some(row) = self.holding.row_of_engine(engine_id).filter(|row| row.endpoint.is_up()).cloned() else {
            return Ok(());
        };

        let endpoint = Endpoint {
            state: EndpointState::Active,
            name: placed.name,
            container_id: Some(placed.container_id),
            aliases: placed.aliases,
            placement: Some(Placement { sandbox: placed.sandbox, ifname: placed.ifname }),
            ports: placed.ports,
            service: placed.service,
            ..row.endpoint
        };
        self.put_named(Row { endpoint, ..row })
    }

    /// Replaces a row whose container is now known.
    fn put_named(&mut self, Row { endpoint, workload, listing }: Row) -> Result<(), Rejection> {
        if let Some(before) =
            self.holding.row(endpoint.id).filter(|row| row.endpoint.container_id == endpoint.container_id)
        {
            let old_name = before.endpoint.name.clone();
            self.holding.stock.rename(&old_name, &endpoint.name);
        }

        // A container that has started with a new address leaves its old row, and keeps its labels.
        let mut workload = workload.filter(|workload| workload.container_id == endpoint.container_id);
        if let Some(old) = self.holding.find(|old| !old.is_up() && old.container_id == endpoint.container_id).cloned() {
            self.remove(old.endpoint.id);
            self.holding.stock.rename(&old.endpoint.name, &endpoint.name);
            workload = old.workload.map(|old| Workload::of(&endpoint, old.labels, false)).filter(|new| !new.is_empty());
        }

        // A stopped container with the name is the predecessor, and its address becomes a former address.
        let name = lasting_name(&endpoint.name);
        if let Some(predecessor) = self.holding.find(|old| !old.is_up() && lasting_name(&old.name) == name) {
            self.remove(predecessor.endpoint.id);
        }

        let listing = listing.filter(|listing| listing.describes(&endpoint));
        let row = Row { endpoint, workload, listing };

        match self.holding.find(|other| other.name == row.endpoint.name && other.id != row.endpoint.id) {
            // A container of `pontoon attach` or of another engine keeps its name.
            Some(other)
                if other.endpoint.owner() != Owner::Engine || other.endpoint.runtime != row.endpoint.runtime =>
            {
                return self.put(without_name(&row));
            }
            // An engine gives a name to one container at a time, so the other container was renamed or removed.
            Some(other) => self.put(without_name(other))?,
            None => {}
        }
        self.put(row)
    }

    pub(super) fn label(&mut self, workload: Workload) -> Result<(), Rejection> {
        let row = self.holding.row(workload.endpoint).filter(|row| row.endpoint.container_id == workload.container_id);
        let Some(row) = row.cloned() else { return Ok(()) };

        self.put(Row { workload: Some(workload).filter(|workload| !workload.is_empty()), ..row })
    }

    /// Replaces the listings of endpoints. An endpoint may have ended, or may have passed to another container.
    pub(super) fn list(&mut self, mut listings: BTreeMap<EndpointId, Option<Listing>>) -> Result<(), Rejection> {
        if let Some(of_host) = listings.remove(&Listing::host_key(self.context.me)) {
            self.holding.host_listing = of_host.map(Arc::new);
        }

        for (id, listing) in listings {
            let Some(row) = self.holding.row(id).cloned() else { continue };
            let listing = listing.filter(|listing| listing.describes(&row.endpoint));
            self.put(Row { listing, ..row })?;
        }
        Ok(())
    }

    pub(super) fn stop(&mut self, engine_id: &str) {
        let Some(row) = self.holding.row_of_engine(engine_id).cloned() else { return };

        // No later start could claim the row of an unknown container.
        if row.endpoint.container_id.is_none() || !row.endpoint.runtime.is_none_or(Runtime::has_stopped_containers) {
            return self.remove(row.endpoint.id);
        }

        let endpoint = Endpoint { state: EndpointState::Stopped, ..row.endpoint.unplaced() };
        self.holding.insert(Row { endpoint, ..row });
    }

    pub(super) fn remove_stopped(&mut self, id: EndpointId) {
        if self.holding.row(id).is_some_and(|row| !row.endpoint.is_up()) {
            self.remove(id);
        }
    }

    /// Removes a row, and frees its addresses.
    pub(super) fn remove(&mut self, id: EndpointId) {
        let Some(row) = self.holding.rows.remove(&id) else { return };
        let Endpoint { name, mac, addresses, .. } = &row.endpoint;

        // The log keeps these addresses for a while, for the next `pontoon attach` with this name.
        if row.endpoint.owner() == Owner::Attach {
            return self.holding.stock.returned.extend(addresses);
        }

        let index = self.context.replica.applied_index.0;
        let last = LastHolder { name: name.clone(), had_usual_mac: *mac == Mac::usual(addresses), index };

        for &address in addresses {
            self.holding.stock.free.push(FreeAddress { address, since: self.context.now.0, last: Some(last.clone()) });
        }
    }

    /// Records the engine's copy of the network. A copy with an empty id stands for the removal of the copy.
    pub(super) fn set_copy(&mut self, copy: EngineNetwork, handles: BTreeSet<IpAddr>) {
        if self.holding.copy.as_ref().is_none_or(|old| old.id != copy.id) {
            self.holding.stock.handles = handles;
        }

        // The new name of a stopped container shows only in this list.
        let stopped: Vec<Row> = self.holding.rows().filter(|row| !row.endpoint.is_up()).cloned().collect();
        for mut row in stopped {
            let listed = copy.containers.iter().find(|listed| Some(&listed.id) == row.endpoint.container_id.as_ref());
            let Some(listed) = listed else { continue };

            if self.holding.find(|own| own.name == listed.name).is_none() {
                self.holding.stock.rename(&row.endpoint.name, &listed.name);
                row.endpoint.name.clone_from(&listed.name);
                self.holding.insert(row);
            }
        }

        self.holding.copy = Some(Arc::new(copy)).filter(|copy| !copy.is_removed());
    }

    /// Adds or replaces a row, if the log can store the row.
    pub(super) fn put(&mut self, row: Row) -> Result<(), Rejection> {
        let Endpoint { id, name, .. } = &row.endpoint;
        self.context.replica.check_row(&row)?;

        if self.holding.find(|other| other.name == *name && other.id != *id).is_some() {
            let message = format!("there is a container {name} on network {} and this node already", self.network.name);
            return Err(Rejection::new(Reason::EndpointNameTaken, message, "rename one of the two containers"));
        }

        self.holding.insert(row);
        Ok(())
    }
}

/// Returns a row with the name that an endpoint has before the engine tells its container.
pub(super) fn without_name(row: &Row) -> Row {
    let mut row = row.clone();
    row.endpoint.name = Endpoint::short_id(row.endpoint.engine_id.as_deref().unwrap_or_default());
    row
}

/// Returns the rejection of a second endpoint with the same engine id.
pub(super) fn duplicate_endpoint(engine_id: &str) -> Rejection {
    let message = format!("endpoint {engine_id} of the engine is there already");
    Rejection::new(Reason::AlreadyAttached, message, "make each endpoint once")
}
