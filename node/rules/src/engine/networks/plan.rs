//! The steps of the sync loop, with the facts of the rows. The driver's calls can be newer than the engine's list.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_model::declaration::DraftNetwork;
use pontoon_model::id::NetworkId;
use pontoon_model::object::{EngineNetwork, Network};

use super::row::{Vacancy, age};
use super::{NetworkContext, NetworkTable, PoolSource};
use crate::containers::seen::{SeenEngine, SeenNetwork};
use crate::engine::{
    Conflict, ConflictKind, EnginePlan, EngineStep, Orphan, absence, is_of_compose, plan_with_conflicts, withheld,
};

/// Result of a comparison between an engine, its rows and the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkPlan {
    /// The work that is due now.
    pub due: EnginePlan,
    /// Time until the engine gets the next network that is held back.
    pub delay: Option<Duration>,
    /// A network that the host must declare itself. The subnets and the VNI of the next one depend on this one.
    pub draft: Option<DraftNetwork>,
}

impl NetworkTable {
    /// Plans the steps of the sync loop. `has_majority`: the log answers.
    pub fn plan(&self, context: NetworkContext<'_>, seen: &SeenEngine, has_majority: bool) -> NetworkPlan {
        self.plan_with_conflicts(context, seen, has_majority).0
    }

    /// Returns the [`Self::plan`], and its problems with their kinds.
    pub fn plan_with_conflicts(
        &self,
        context: NetworkContext<'_>,
        seen: &SeenEngine,
        has_majority: bool,
    ) -> (NetworkPlan, Vec<Conflict>) {
        let (drafted, drafts): (Vec<&String>, Vec<DraftNetwork>) =
            seen.networks.iter().filter_map(|listed| Some((&listed.id, self.draft(context, listed)?))).unzip();
        // A draft that the table refuses must not block the others.
        let draft = drafts.into_iter().min_by_key(|draft| context.view.check_draft(draft).is_err());

        let seen = self.corrected(context, seen, &drafted);
        let (mut due, mut conflicts) = plan_with_conflicts(context.view, context.me, &seen);
        self.plan_replacements(context, &seen, has_majority, &mut due.orphans);
        self.plan_successions(context, &seen, &mut due);

        // The periodic scan removes a lingering network that has got no container.
        let lingering = Vec::from_iter(seen.networks.iter().filter(|listed| self.lingers(context, &listed.id)));
        let is_in_the_way = |listed: &SeenNetwork, network: &Network| {
            listed.name == network.name || network.subnets.iter().any(|subnet| self.is_pool_of(&listed.id, subnet.cidr))
        };

        let mut delays = Vec::new();
        due.steps.retain(|step| match step {
            EngineStep::Remove { id, .. } => lingering.iter().all(|listed| listed.id != *id),
            EngineStep::Create(network) if lingering.iter().any(|listed| is_in_the_way(listed, network)) => false,
            // A user's network is about to get this pool from the reserve.
            EngineStep::Create(network)
                if network.subnets.iter().any(|subnet| self.source_of(subnet.cidr) == PoolSource::Local) =>
            {
                false
            }
            EngineStep::Create(network) => {
                let delay = self.delay(context, network);
                let problem = self.blocked_subnet(context, network, &seen);
                let is_due = delay.is_none() && problem.is_none() && !self.has_refused(context.view, network.id);

                delays.extend(delay);
                due.problems.extend(problem.iter().map(Conflict::text));
                conflicts.extend(problem);
                is_due
            }
            EngineStep::Report(copy) if context.view.networks[&copy.network].draft => true,
            EngineStep::Name { id, .. } | EngineStep::Report(EngineNetwork { id, .. }) => {
                self.refusal(context.view, id).is_none()
            }
            _ => true,
        });

        (NetworkPlan { due, delay: delays.into_iter().min(), draft }, conflicts)
    }

    /// Returns the engine's list without the removed networks and the next drafts, and with the marks of a copy on the
    /// matched ones. A removed network with reported containers stays: the sync loop must first report that they are gone.
    fn corrected<'a>(
        &self,
        context: NetworkContext<'_>,
        seen: &'a SeenEngine,
        drafted: &[&String],
    ) -> Cow<'a, SeenEngine> {
        let NetworkContext { view, me, .. } = context;
        let has_containers = |id: &str| {
            view.engine_networks.values().any(|copy| copy.node == me && copy.id == id && !copy.containers.is_empty())
        };

        // The plan would remove such a network as an orphan, and the user would never see the refusal.
        let is_misnamed = |listed: &SeenNetwork| {
            let existing = self.refusal(view, &listed.id).and_then(|refusal| view.networks.get(&refusal.existing()));
            existing.is_some_and(|existing| existing.name != listed.name)
        };

        let mut networks = seen.networks.clone();
        networks.retain(|listed| !is_misnamed(listed) && !drafted.contains(&&listed.id));
        networks.retain(|listed| !self.is_removed(&listed.id) || has_containers(&listed.id));

        for listed in networks.iter_mut().filter(|listed| self.new_network(&listed.id).is_some()) {
            listed.labels = self.wanted_labels(listed);
            if let Some(network) = self.new_network(&listed.id).and_then(|new| new.meant_for(view, &listed.name)) {
                listed.made_for = Some(network);
                listed.cluster = view.cluster.as_ref().map(|cluster| cluster.id);
            }
        }

        // A clone costs time for each container.
        if networks == seen.networks {
            Cow::Borrowed(seen)
        } else {
            Cow::Owned(SeenEngine { networks, ..seen.clone() })
        }
    }

    /// Counts each unused copy with a false pool as lost, so that the engine gets a copy with the real subnets. Without a
    /// majority, the daemon removes no network, so the copy must stay.
    fn plan_replacements(
        &self,
        context: NetworkContext<'_>,
        seen: &SeenEngine,
        has_majority: bool,
        orphans: &mut BTreeSet<Orphan>,
    ) {
        // A draft would end with its copy.
        let networks = context.view.networks.values().filter(|network| !network.draft).map(|network| network.id);
        let has_false_copy =
            |network: &NetworkId| self.has_false_pool(context, *network) && self.has_copy(context, *network);

        for network in networks.filter(has_false_copy) {
            let copy = &context.view.engine_networks[&(network, context.me)];
            let mut attachments = seen.containers.iter().flat_map(|container| &container.attachments);
            let is_unused = attachments.all(|attachment| attachment.network != copy.id);
            let stays = self.awaits_deployment(context, copy)
                || self.is_left_to_compose(context, &context.view.networks[&network], seen);

            if has_majority && is_unused && !stays {
                orphans.insert(Orphan::Lost(network));
            } else {
                orphans.remove(&Orphan::Lost(network));
            }
        }
    }

    /// Returns whether Compose has created a copy, and no container there yet. Compose keeps the id of the copy, and can
    /// create its first container at any later time.
    fn awaits_deployment(&self, context: NetworkContext<'_>, copy: &EngineNetwork) -> bool {
        is_of_compose(&context.view.networks[&copy.network])
            && self.rows.get(&copy.id).is_some_and(|row| row.unused_since.is_some())
    }

    /// Ends each lost draft whose name the engine has given to a new network. That network becomes the next draft.
    fn plan_successions(&self, context: NetworkContext<'_>, seen: &SeenEngine, due: &mut EnginePlan) {
        for new in seen.networks.iter().filter(|listed| self.new_network(&listed.id).is_some()) {
            let Some(draft) = context.view.network_named(&new.name).filter(|network| network.draft) else { continue };

            if due.orphans.remove(&Orphan::Lost(draft.id)) {
                due.steps.retain(|step| !matches!(step, EngineStep::Remove { id, .. } if *id == new.id));
                due.steps.push(EngineStep::Report(EngineNetwork::removed(draft.id, context.me)));
            }
        }
    }

    /// Returns how much longer the engine stays without a network. Compose does not apply its file if the network
    /// arrives just before Compose creates it.
    fn delay(&self, context: NetworkContext<'_>, network: &Network) -> Option<Duration> {
        let remaining = |vacancy: &Vacancy| absence(network).checked_sub(age(vacancy.since, context.now));
        let vacancy = self.vacancy(network.id).filter(|vacancy| !vacancy.is_final);
        let absent = vacancy.and_then(remaining).filter(|delay| !delay.is_zero());

        withheld(context.view, context.me, network, context.now).max(absent)
    }

    /// Returns the problem if the engine keeps a subnet of a missing network for another network of the cluster. The name
    /// decides, because after a recovery the view gets the other network's copy only later.
    fn blocked_subnet(&self, context: NetworkContext<'_>, network: &Network, seen: &SeenEngine) -> Option<Conflict> {
        let is_other = |name: &str| name != network.name && context.view.network_named(name).is_some();

        network.subnets.iter().find_map(|subnet| {
            let mut with_pool = seen.networks.iter().filter(|listed| self.is_pool_of(&listed.id, subnet.cidr));
            let other = &with_pool.find(|listed| is_other(&listed.name))?.name;
            let evidence = format!(
                "the engine cannot get network {}, because it keeps the subnet {} for network {other}",
                network.name, subnet.cidr
            );
            Some(
                ConflictKind::SubnetKept
                    .with(evidence, format!("run docker compose down and up for {other} on this host")),
            )
        })
    }
}
