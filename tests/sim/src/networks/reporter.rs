//! A host's reports, as in `member/containers/reporter.rs` and `services/report.rs` of `node/src`.

use std::collections::BTreeSet;

use pontoon_rules::containers::table::Event;
use pontoon_rules::dataplane::observed::ENGINE_NETWORK;
use pontoon_rules::features::services::wanted_ports;
use pontoon_store::model::command::Command;
use pontoon_store::model::fixtures::world::report;
use pontoon_store::model::host_link::ReportPorts;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::HostRoute;

use super::engine::pool_of;
use super::host::{Failure, Turn};

impl Turn<'_> {
    /// Makes one report on each network, and on each host link. The next call repeats a failed report.
    pub(super) fn report(&mut self) {
        let keys = self.host.replica.engine_networks.keys().chain(self.host.replica.blocks.keys());
        let own = keys.filter(|(_, node)| *node == self.host.node);
        let mut networks: BTreeSet<NetworkId> = own.map(|(network, _)| *network).collect();
        networks.extend(self.host.table.holdings.keys());

        for network in networks {
            if matches!(self.report_network(network), Err(Failure::Rejected(_))) {
                let _ = self.refresh().and_then(|()| self.report_network(network));
            }
        }

        if self.host.is_cut_off {
            self.mark_overdue();
        }
        self.report_links();
        let _ = self.report_routes();
    }

    /// Reports the used pools that no network has, as in `docker/foreign.rs`. The log then chooses other subnets.
    pub(super) fn report_routes(&mut self) -> Result<(), Failure> {
        let view = self.host.view();
        let networks = self.host.engine.networks.iter();
        let lasting = networks.filter(|own| self.host.engine.is_used(own) || self.host.network_of(&own.id).is_some());
        let pools = lasting.map(pool_of).filter(|pool| view.network_with_subnet(*pool).is_none());

        let mut facts = report(self.host.node);
        facts.routes.extend(pools.map(|destination| HostRoute { destination, device: ENGINE_NETWORK.to_owned() }));

        let destinations = |routes: &[HostRoute]| BTreeSet::from_iter(routes.iter().map(|route| route.destination));
        if destinations(&facts.routes) != destinations(&view.nodes[&facts.node].routes) {
            self.propose(Command::ReportNode(facts))?;
        }
        Ok(())
    }

    fn report_network(&mut self, network: NetworkId) -> Result<(), Failure> {
        if self.host.view().networks.get(&network).is_some_and(|found| found.draft) {
            self.refresh()?;
        }
        self.record(network, Event::Replicated)?;

        if let Some(report) = self.with_table(|table, context| table.next_report(context, network)) {
            let is_declaration = report.declaration.is_some();
            self.propose(Command::ReportContainers(report))?;
            if is_declaration {
                self.world.record.count("declarations");
            }
        } else if self.with_table(|table, context| table.has_returns(context, network)) {
            self.refresh()?;
            self.record(network, Event::Returning)?;
        }
        Ok(())
    }

    /// Tells the table that the log takes no report. The table then declares the services of labels.
    fn mark_overdue(&mut self) {
        for report in self.host.table.unreported(&self.host.replica, self.host.node) {
            if report.changes_containers() && !self.host.table.holdings[&report.network].stock.is_shared {
                let _ = self.record(report.network, Event::Shared);
            }
        }
    }

    fn report_links(&mut self) {
        let node = self.host.node;
        let view = self.host.view();
        let mut wanted = wanted_ports(&view, node);
        for link in view.links_on(node) {
            wanted.entry(link.network).or_default();
        }
        wanted.retain(|network, open| view.host_links.get(&(*network, node)).is_none_or(|link| link.open != *open));

        for (network, open) in wanted {
            let ifname = format!("pnh{}", view.networks[&network].vni);
            let ports = ReportPorts { network, node, ifname, open, taken: BTreeSet::new() };

            if self.host.table.holdings.get(&network).is_some_and(|holding| holding.declares(&self.host.replica)) {
                let _ = self.with_table(|table, context| table.declare_link(context, ports));
            } else {
                let _ = self.propose(Command::ReportPorts(ports));
            }
        }
    }
}
