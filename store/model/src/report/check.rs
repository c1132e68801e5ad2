//! Checks of a report. A node makes the same checks before a change enters its table, so one row blocks no other row.

use std::net::IpAddr;

use super::{ReportContainers, Row};
use crate::apply::Changing;
use crate::apply::endpoint::check_sandbox;
use crate::apply::engine::{check_engine_id, check_named, check_ports};
use crate::declaration::Declaration;
use crate::discovery::{Listing, MAX_HOST_LISTING_BYTES};
use crate::name;
use crate::object::{Endpoint, EngineNetwork, Subnet};
use crate::owner::Owner;
use crate::rejection::{Reason, Rejection};
use crate::state::State;

impl State {
    /// Checks the texts and the sizes of a row.
    ///
    /// # Errors
    ///
    /// The log would refuse the row, whatever other containers there are.
    pub fn check_row(&self, row: &Row) -> Result<(), Rejection> {
        let endpoint = &row.endpoint;
        let name = &endpoint.name;

        Changing::trial(self).check_texts(name, endpoint.container_id.as_deref(), &endpoint.aliases)?;
        if endpoint.owner() == Owner::Engine {
            check_engine_id("endpoint", endpoint.engine_id.as_deref().unwrap_or_default())?;
        }
        check_ports(name, &endpoint.ports, &endpoint.service)?;
        if let Some(placement) = &endpoint.placement {
            check_sandbox(name, &placement.sandbox)?;
            name::check_ifname(&placement.ifname)?;
        }
        if let Some(egress) = &endpoint.egress {
            name::check_ifname(&egress.ifname)?;
        }
        if let Some(listing) = &row.listing {
            listing.check(name)?;
        }
        row.workload.iter().try_for_each(|workload| self.check_workload_labels(name, &workload.labels))
    }

    /// Checks a network in a node's engine.
    ///
    /// # Errors
    ///
    /// The log would refuse the copy.
    pub fn check_copy(&self, copy: &EngineNetwork) -> Result<(), Rejection> {
        let trial = Changing::trial(self);
        let network = trial.network(copy.network)?;

        if copy.is_removed() { Ok(()) } else { copy.check(&trial, network) }
    }

    /// Checks that only endpoints of the same report have the MAC of an endpoint.
    ///
    /// # Errors
    ///
    /// Another endpoint has the MAC, or another node has taken the MAC over.
    pub fn check_own_mac(&self, endpoint: &Endpoint) -> Result<(), Rejection> {
        let holder = self.endpoint_with_mac(endpoint.network, endpoint.mac);
        let is_own = holder.map(|holder| holder.is_reported_by(endpoint.network, endpoint.node));
        let is_unclaimed =
            || self.taker_of_mac(endpoint.network, endpoint.mac).is_none_or(|node| node == endpoint.node);
        if is_own.unwrap_or_else(is_unclaimed) {
            return Ok(());
        }

        let trial = Changing::trial(self);
        Err(trial.mac_taken("this container", trial.network(endpoint.network)?, endpoint.mac))
    }

    /// Checks that an endpoint takes nothing from the endpoints outside its report.
    ///
    /// # Errors
    ///
    /// An address, the MAC, the name, an id or the place on the gateway bridge is not the node's to give.
    pub fn check_rights(&self, endpoint: &Endpoint) -> Result<(), Rejection> {
        let Endpoint { network, node, .. } = *endpoint;
        let is_foreign = |other: &Endpoint| !other.is_reported_by(network, node) || other.owner() != endpoint.owner();

        if let Some(address) = endpoint.addresses.iter().find(|address| !self.may_use(network, node, **address)) {
            let message = format!("its host no longer has the address {address}");
            return Err(Rejection::new(Reason::AddressTaken, message, "restart the container"));
        }
        self.check_own_mac(endpoint)?;

        let by_id = self.endpoints.get(&endpoint.id);
        let by_engine_id = endpoint.engine_id.as_ref().and_then(|id| self.endpoint_of_engine(node, id));
        let has_foreign_id = by_id.into_iter().chain(by_engine_id).any(is_foreign);
        let changes_addresses = by_id.is_some_and(|known| known.addresses != endpoint.addresses);
        if has_foreign_id || changes_addresses {
            let message = format!("another endpoint has an id of endpoint {}", endpoint.id);
            return Err(Rejection::new(Reason::AlreadyAttached, message, "restart the container"));
        }

        if by_id.is_none()
            && let Some(egress) = &endpoint.egress
            && self.egress_hosts(node).any(|host| host == egress.host)
        {
            let message = format!("another container has the address of {} on the gateway bridge", endpoint.name);
            return Err(Rejection::new(Reason::AddressTaken, message, "attach the container again"));
        }

        if self.endpoint_named(network, node, &endpoint.name).is_some_and(is_foreign) {
            let trial = Changing::trial(self);
            trial.check_name_free(trial.network(network)?, trial.node(node)?, &endpoint.name, None)?;
        }
        Ok(())
    }
}

impl Changing<'_> {
    /// Checks that a report is the node's next one.
    fn check_count(&self, report: &ReportContainers) -> Result<(), Rejection> {
        let node = self.working_node(report.node)?;

        let count = self.state.report_count(report.network, node.id);
        if count != report.base {
            let message = format!("node {} has made {count} reports, not {}", node.name, report.base);
            return Err(Rejection::new(Reason::EpochMismatch, message, "report the changes since the latest report"));
        }
        Ok(())
    }

    pub(super) fn check_declaration(
        &self,
        report: &ReportContainers,
        declaration: &Declaration,
    ) -> Result<(), Rejection> {
        self.check_count(report)?;

        let is_alone = ReportContainers { declaration: None, ..report.clone() }.is_empty();
        if is_alone && declaration.is_of(report.network, report.node) {
            return Ok(());
        }

        let message =
            format!("the declaration of node {} on network {} contradicts itself", report.node, report.network);
        Err(Rejection::new(Reason::InvalidName, message, "please report this"))
    }

    pub(super) fn check_report(&self, report: &ReportContainers) -> Result<(), Rejection> {
        let network = self.network(report.network)?;
        let node = self.working_node(report.node)?;
        check_named(network)?;
        self.check_count(report)?;

        let removed = report.removed.iter().filter_map(|id| self.state.endpoints.get(id));
        let mut endpoints = report.rows.iter().map(|row| &row.endpoint).chain(removed);
        let is_sound = endpoints.all(|endpoint| endpoint.is_reported_by(network.id, node.id))
            && report.rows.is_sorted_by(|row, next| row.endpoint.id < next.endpoint.id)
            && report.rows.iter().all(|row| is_consistent(row, &network.subnets))
            && (report.takeovers.is_empty() || report.has_only_takeovers())
            && report.takeovers.iter().all(|takeover| takeover.fits(network))
            && report.copy.iter().all(|copy| copy.network == network.id && copy.node == node.id)
            && report.host_listing.iter().all(|listing| is_of_host(listing, report));
        if !is_sound {
            let message = format!("the report of node {} on network {} contradicts itself", node.name, network.name);
            return Err(Rejection::new(Reason::InvalidName, message, "please report this"));
        }

        for row in &report.rows {
            self.state.check_row(row)?;
            self.state.check_rights(&row.endpoint)?;
        }
        report.copy.iter().try_for_each(|copy| self.state.check_copy(copy))
    }
}

/// Returns whether the node of a report can have this listing for its host.
fn is_of_host(listing: &Listing, report: &ReportContainers) -> bool {
    listing.network == report.network
        && listing.endpoint == Listing::host_key(report.node)
        && listing.size() <= MAX_HOST_LISTING_BYTES
}

/// Returns whether a table can have this row on a network with these subnets.
fn is_consistent(Row { endpoint, workload, listing }: &Row, subnets: &[Subnet]) -> bool {
    let is_inside = |(subnet, address): (&Subnet, &IpAddr)| subnet.cidr.contains(address);

    subnets.len() == endpoint.addresses.len()
        && subnets.iter().zip(&endpoint.addresses).all(is_inside)
        && endpoint.former_addresses.len() <= Endpoint::MAX_FORMER * subnets.len()
        && endpoint.former_addresses.iter().all(|former| subnets.iter().any(|subnet| subnet.cidr.contains(former)))
        && !endpoint.is_spare()
        && fits_its_owner(endpoint)
        && (endpoint.is_up() || !endpoint.is_placed())
        && workload.iter().all(|workload| workload.network == endpoint.network && workload.endpoint == endpoint.id)
        && listing.iter().all(|listing| listing.network == endpoint.network && listing.endpoint == endpoint.id)
}

fn fits_its_owner(endpoint: &Endpoint) -> bool {
    match endpoint.owner() {
        Owner::Engine => endpoint.egress.is_none(),
        Owner::Attach => endpoint.engine_id.is_none() && endpoint.runtime.is_none() && endpoint.is_placed(),
        Owner::Host => false,
    }
}

#[cfg(test)]
mod tests;
