//! The rows of `pontoon attach`. The log checks the request and chooses the addresses, so that a name keeps its address.
//! The daemon places the interface itself, and a row never stops.
//!
//! ```text
//!        grant          attach            activate           detach
//!   log ───────> free ─────────> pending ──────────> active ────────> returned ──> log
//! ```

use std::collections::BTreeSet;

use pontoon_model::admin::Origin;
use pontoon_model::id::EndpointId;
use pontoon_model::object::{Endpoint, EndpointState, Labels};
use pontoon_model::owner::Owner;
use pontoon_model::rejection::Rejection;
use pontoon_model::report::{ReportContainers, Row};
use pontoon_model::state::State;
use pontoon_model::workload::Workload;

use super::{Answer, Context, Holding, Step, Table};

impl Table {
    /// Adds the endpoint of a grant as a pending row. Answers [`Answer::Lacks`] if the node no longer has one of the
    /// addresses.
    ///
    /// # Errors
    ///
    /// A row that the log lacks has the name or the MAC, or the last address of the gateway bridge.
    pub fn attach(&mut self, context: Context<'_>, mut granted: Endpoint, labels: Labels) -> Result<Answer, Rejection> {
        let replica = self.follow(context, granted.network);
        let context = Context { replica: &replica, ..context };

        // Grants reserve no address on the gateway bridge, so two of them can name the same one.
        if let Some(mut egress) = granted.egress.take() {
            egress.host = replica.next_egress_host(&granted, egress.host, &self.egress_hosts())?;
            granted.egress = Some(egress);
        }

        self.change(context, granted.network, |step| step.attach(granted, labels))
    }

    /// Records that the interfaces of an attached endpoint exist. Has no effect if the row is gone.
    pub fn activate(&mut self, context: Context<'_>, endpoint: &Endpoint) -> Result<(), Rejection> {
        self.follow(context, endpoint.network);

        self.change(context, endpoint.network, |step| {
            let Some(mut row) = step.holding.row(endpoint.id).cloned() else { return Ok(()) };
            row.endpoint.state = EndpointState::Active;
            step.put(row)
        })
    }

    /// Removes the row of an attached endpoint whose interfaces are gone. `origin`: the author for the audit log.
    pub fn detach(&mut self, context: Context<'_>, endpoint: &Endpoint, origin: Origin) {
        self.follow(context, endpoint.network);

        // Without the network, the row is gone too.
        let _ = self.change(context, endpoint.network, |step| {
            step.remove(endpoint.id);
            step.holding.detached_by.insert(endpoint.id, origin);
            Ok(())
        });
    }

    /// Returns the host numbers that the rows have on the gateway bridge.
    pub(super) fn egress_hosts(&self) -> BTreeSet<u32> {
        let rows = self.holdings.values().flat_map(|holding| holding.rows());
        let running = rows.map(|row| &row.endpoint).filter(|own| own.is_up());

        running.filter_map(|own| own.egress.as_ref().map(|egress| egress.host).or(own.egress_host)).collect()
    }
}

/// Returns a granted endpoint whose interfaces have none of the names in `taken`. The log knows only Pontoon's own
/// interfaces. `keeps_ifname`: the user has chosen the name of the overlay interface.
pub fn with_free_ifnames(
    replica: &State,
    mut granted: Endpoint,
    keeps_ifname: bool,
    mut taken: BTreeSet<String>,
) -> Endpoint {
    let Some(placement) = &mut granted.placement else { return granted };

    // An interface of the log can be missing until its repair.
    for other in replica.endpoints_of_sandbox(granted.node, &placement.sandbox.key) {
        taken.extend(other.placement.iter().map(|placement| placement.ifname.clone()));
        taken.extend(other.egress.iter().map(|egress| egress.ifname.clone()));
    }

    if keeps_ifname {
        taken.insert(placement.ifname.clone());
    } else {
        take_free_name(&mut placement.ifname, &mut taken);
    }
    if let Some(egress) = &mut granted.egress {
        take_free_name(&mut egress.ifname, &mut taken);
    }
    granted
}

/// Replaces a name that is taken by the first free `ethN`, and adds the result to `taken`.
fn take_free_name(name: &mut String, taken: &mut BTreeSet<String>) {
    let mut number = 0;
    while !taken.insert(name.clone()) {
        *name = format!("eth{number}");
        number += 1;
    }
}

impl Step<'_> {
    fn attach(&mut self, endpoint: Endpoint, labels: Labels) -> Result<Answer, Rejection> {
        let holding = &*self.holding;
        let is_unused = |address| holding.stock.get(address).is_some() && !holding.offers.contains_key(&address);
        if let Some(address) = endpoint.addresses.iter().copied().find(|address| !is_unused(*address)) {
            return Ok(Answer::Lacks(Some(address)));
        }

        self.context.replica.check_rights(&endpoint)?;
        self.take_mac(&endpoint)?;
        self.holding.stock.free.retain(|free| !endpoint.addresses.contains(&free.address));

        // An older replica can show the name or the MAC as taken.
        self.holding.stock.index = self.holding.stock.index.max(self.context.replica.applied_index.0);

        let workload = Some(Workload::of(&endpoint, labels, false)).filter(|workload| !workload.is_empty());
        self.put(Row { workload, ..Row::of(endpoint.clone()) })?;
        Ok(Answer::Endpoint(Box::new(endpoint)))
    }
}

impl Holding {
    /// Returns the part of a report that one user has detached, if there is such a part. An entry of the log has one
    /// author in the audit log.
    pub(super) fn detached_part(&self, replica: &State, report: &ReportContainers) -> Option<ReportContainers> {
        let is_attached = |id: &EndpointId| replica.endpoints.get(id).is_some_and(|own| own.owner() == Owner::Attach);
        let author = |id: &EndpointId| self.detached_by.get(id).cloned().unwrap_or_else(Origin::daemon);

        let mut removed: Vec<EndpointId> = report.removed.iter().copied().filter(is_attached).collect();
        let origin = author(removed.first()?);
        removed.retain(|id| author(id) == origin);

        Some(ReportContainers {
            removed,
            origin: Some(origin),
            ..ReportContainers::empty(report.network, report.node, report.base)
        })
    }
}
