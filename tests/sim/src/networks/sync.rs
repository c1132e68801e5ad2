//! The sync loop, as in `node/src/docker/sync.rs` and its modules.

use std::collections::BTreeSet;

use pontoon_rules::containers::table::Event;
use pontoon_rules::engine::networks::{
    NetworkEvent, NetworkPlan, NetworkRefusal, NewNetwork, can_move, repeated_creation,
};
use pontoon_rules::engine::{Creation, EngineStep, Orphan, Removal, SeenNetwork, gone};
use pontoon_store::model::command::{Command, CreateNetwork};
use pontoon_store::model::declaration::DraftNetwork;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{EngineNetwork, Network};
use pontoon_store::model::rejection::Reason;

use super::engine::{new_network, pool_of};
use super::host::{Failure, Turn};
use crate::bug::Bug;

/// Maximum number of plans in one pass.
const MAX_ROUNDS: usize = 6;

impl Turn<'_> {
    /// Runs the replication, the sync loop and the reporter.
    pub(super) fn run_loops(&mut self) {
        // The loops also run without a majority.
        let _ = self.refresh();

        self.sync();
        self.reconnect_all();
        self.report();
    }

    /// Executes plans until they no longer change. A later plan repeats a failed step.
    pub(super) fn sync(&mut self) {
        self.repeat_creations();

        let mut previous = NetworkPlan::default();
        for _ in 0..MAX_ROUNDS {
            let plan = self.plan();
            if plan == previous {
                return;
            }

            self.execute_plan(plan.clone());
            previous = plan;
        }
    }

    /// Makes the rows of the used networks new again that the cluster has forgotten.
    fn repeat_creations(&mut self) {
        let seen = self.host.engine.list();

        for listed in self.with_rows(|rows, context| rows.forgotten(context, &seen)) {
            let creation = self.with_rows(|_, context| repeated_creation(context, &listed, CreateNetwork::default()));
            self.report();
            let is_in_log = creation.is_some_and(|creation| self.propose(Command::CreateNetwork(creation)).is_ok());

            let new = NewNetwork::requested((&CreateNetwork::default()).into(), !is_in_log);
            self.record_network(NetworkEvent::Created(listed.id.clone(), vec![pool_of(&listed)], new));
            self.world.record.count("repeated creations");
        }
    }

    /// Begins a pass, which the daemon's restart ends after one step.
    pub(super) fn sync_one_step(&mut self) {
        self.repeat_creations();

        let mut plan = self.plan();
        plan.due.steps.truncate(1);
        self.execute_plan(plan);
    }

    /// Makes a pass that also removes the orphans. Their grace periods outlast a deployment.
    pub(super) fn remove_orphans(&mut self) {
        if self.host.deployment.is_none() {
            for orphan in self.plan().due.orphans {
                self.event(format_args!("orphan {orphan:?}"));
                let _ = self.remove_orphan(orphan);
            }
            self.sync();
        }
    }

    fn plan(&mut self) -> NetworkPlan {
        let seen = self.host.engine.list();
        let has_majority = !self.host.is_cut_off;

        self.record_network(NetworkEvent::Listed(seen.networks.clone()));
        self.with_rows(|rows, context| rows.plan(context, &seen, has_majority))
    }

    fn execute_plan(&mut self, plan: NetworkPlan) {
        if let Some(draft) = plan.draft {
            return self.declare(draft);
        }

        for step in plan.due.steps {
            self.event(format_args!("{step}"));
            if let Err(failure) = self.execute(step) {
                self.event(format_args!("the step fails: {failure:?}"));
            }
        }
    }

    fn execute(&mut self, step: EngineStep) -> Result<(), Failure> {
        match step {
            EngineStep::Name { network, id, .. } => self.name(network, &self.listed(&id)?),
            EngineStep::Create(network) => self.create_copy(&network),
            EngineStep::Report(copy) => self.report_copy(copy),
            EngineStep::Remove { id, .. } => {
                self.refresh()?;
                if self.host.network_of(&id).is_none() {
                    self.remove_network(&self.listed(&id)?, Removal::Named);
                }
                Ok(())
            }
            EngineStep::Forget { endpoint, .. } => match self.host.view().endpoints.get(&endpoint) {
                Some(known) => self.record(known.network, Event::Removed(endpoint)).map(drop),
                None => Ok(()),
            },
            // Each container of the model runs, and has its place from its start on.
            EngineStep::Place { .. } | EngineStep::Reconnect { .. } | EngineStep::Spares(_) => Ok(()),
        }
    }

    fn listed(&self, id: &str) -> Result<SeenNetwork, Failure> {
        let found = self.host.engine.networks.iter().find(|network| network.id == id);
        let found = found.map(|own| SeenNetwork { labels: self.host.rows.wanted_labels(own), ..own.clone() });
        found.ok_or_else(|| Failure::Driver(format!("the engine has no network {id}")))
    }

    fn declare(&mut self, mut draft: DraftNetwork) {
        if self.world.bug == Some(Bug::ReserveShared) {
            let view = self.host.view();
            draft.request.vni = view.nodes.keys().next().and_then(|oldest| view.reserve_vni(*oldest));
        }

        let request = draft.request.clone();
        match self.with_table(|table, context| table.declare_network(context, draft)) {
            Ok(id) => self.event(format_args!("draft {id}: {request:?}")),
            Err(rejection) => self.world.record.violate(format!("a planned draft is refused: {}", rejection.message)),
        }
        self.world.record.count("drafts");
    }

    fn name(&mut self, network: NetworkId, new: &SeenNetwork) -> Result<(), Failure> {
        let original = self.host.rows.new_network(&new.id).and_then(NewNetwork::original);
        if original.is_some() && original != self.host.view().network_named(&new.name).map(|found| found.id) {
            self.host.engine.networks.retain(|other| other != new);
            self.remove_network(new, Removal::Named);
            return Ok(());
        }

        let SeenNetwork { name, labels, written, .. } = new.clone();
        let command = Command::NameNetwork { network, name, labels, written: Some(written) };
        match self.propose_or_go_on_alone(&new.id, command) {
            Err(Failure::Rejected(why)) if why.reason == Reason::NetworkNameTaken => self.join_namesake(network, new),
            result => result,
        }
    }

    fn join_namesake(&mut self, provisional: NetworkId, new: &SeenNetwork) -> Result<(), Failure> {
        self.refresh()?;
        let Some(existing) = self.host.view().network_named(&new.name).cloned() else { return Ok(()) };

        self.amend(new, &existing)?;
        self.record_network(NetworkEvent::Matched(new.id.clone(), existing.id));
        self.propose(gone(provisional, self.host.node)).map(drop)
    }

    /// Gives the existing network the settings of the new network, or records the refusal.
    fn amend(&mut self, new: &SeenNetwork, existing: &Network) -> Result<(), Failure> {
        let Some(request) = self.host.rows.new_network(&new.id).and_then(NewNetwork::request) else { return Ok(()) };
        let creation = Creation { request: &request.into(), labels: &new.labels, written: &new.written };

        let amendment = creation.amend(&self.host.view(), existing).inspect_err(|why| {
            let refusal = NetworkRefusal::new(&new.name, existing.id, &why.message, why.hint.clone());
            self.record_network(NetworkEvent::Refused(new.id.clone(), refusal));
        })?;
        amendment.change.map_or(Ok(()), |change| self.propose(Command::ConfigureNetwork(change)).map(drop))
    }

    fn create_copy(&mut self, network: &Network) -> Result<(), Failure> {
        // The engine locks a name during a creation.
        let is_locked = self.host.deployment.as_ref().is_some_and(|deployment| deployment.name == network.name);
        if is_locked || self.host.engine.network_named(&network.name).is_some() {
            return Err(Failure::Driver("the engine has the name already".to_owned()));
        }

        let id = self.world.engine_id();
        let pool = network.subnets[0].cidr;
        self.record_network(NetworkEvent::CopyRequested(Box::new(network.clone())));
        self.record_network(NetworkEvent::Created(id.clone(), vec![pool], NewNetwork::default()));
        self.host.engine.networks.push(SeenNetwork {
            made_for: Some(network.id),
            cluster: self.host.replica.cluster.as_ref().map(|cluster| cluster.id),
            ..new_network(id.clone(), &network.name, network.labels.clone(), pool)
        });

        let copy = EngineNetwork { network: network.id, node: self.host.node, id: id.clone(), containers: Vec::new() };
        let reported = self.record_copy(copy);
        self.record_network(NetworkEvent::CopyAnswered(Some(id)));
        reported
    }

    fn report_copy(&mut self, copy: EngineNetwork) -> Result<(), Failure> {
        let present = self.host.network_of(&copy.id);
        let is_accepted = present.as_ref().is_some_and(|present| present.id == copy.network);
        let draft = present.filter(|present| present.draft);
        if is_accepted || (draft.is_some() && self.world.bug == Some(Bug::MoveLosesPolicy)) {
            return self.record_copy(copy);
        }

        if let Some(existing) = self.host.view().networks.get(&copy.network) {
            self.amend(&self.listed(&copy.id)?, existing)?;
        }
        if let Some(draft) = draft {
            if !can_move(&self.host.view(), &draft, copy.network) {
                return Ok(());
            }
            self.world.record.count("drafts with a namesake");
        }
        self.record_copy(copy)
    }

    fn record_copy(&mut self, copy: EngineNetwork) -> Result<(), Failure> {
        if self.host.view().networks.get(&copy.network).is_some_and(|network| !network.provisional) {
            self.record(copy.network, Event::Copied(copy, BTreeSet::new())).map(drop)
        } else {
            self.propose(Command::ReportEngineNetwork(copy)).map(drop)
        }
    }

    pub(super) fn forget_copy(&mut self, network: NetworkId) -> Result<(), Failure> {
        self.record_copy(EngineNetwork::removed(network, self.host.node))
    }

    fn remove_orphan(&mut self, orphan: Orphan) -> Result<(), Failure> {
        match orphan {
            Orphan::Network(network) => self.propose(Command::RemoveNetwork { network }).map(drop),
            Orphan::Lost(network) => {
                if self.with_rows(|rows, context| rows.has_false_pool(context, network)) {
                    self.refresh()?;
                }
                self.forget_copy(network)
            }
            Orphan::Endpoint(endpoint, _, id) | Orphan::Unstarted(endpoint, _, id) => {
                let network = self.host.view().endpoints.get(&endpoint).map(|known| known.network);
                network.map_or(Ok(()), |network| self.record(network, Event::Stopped(id)).map(drop))
            }
            Orphan::Address(network, address, epoch) => {
                self.propose(Command::ReleaseAddress { network, address, epoch }).map(drop)
            }
        }
    }
}
