//! Networks that the engine uses, and that the cluster lacks. The host repeats their creation with the engine's settings.

use std::sync::Arc;

use pontoon_model::command::{CreateNetwork, EngineRef, WantedSubnet};
use pontoon_model::object::{Endpoint, Labels, WrittenSubnet};
use pontoon_model::policy::PolicyMode;

use super::row::RowPhase;
use super::{NetworkContext, NetworkRow, NetworkTable, Protection, is_handle, listed_subnets};
use crate::containers::seen::{SeenEngine, SeenNetwork};
use crate::engine::{containers_on, is_of_compose, named_networks};

impl NetworkTable {
    /// Returns the rows that lack a fact about their network, each with the new facts. A later view may lack the network.
    pub(super) fn updated_copies(
        &self,
        NetworkContext { view, me, .. }: NetworkContext<'_>,
    ) -> Vec<(String, Arc<NetworkRow>)> {
        let mut updated = Vec::new();
        for network in named_networks(view) {
            let Some(copy) = view.engine_networks.get(&(network.id, me)) else { continue };
            let Some(row) = self.rows.get(&copy.id) else { continue };

            let new = NetworkRow {
                may_return: network.engine.is_some() && is_of_compose(network),
                protection: Protection {
                    is_enforced: network.policy() == PolicyMode::Enforce,
                    is_egress_enforced: network.egress_mode() == PolicyMode::Enforce,
                    is_encrypted: network.encrypted,
                },
                unused_since: row.unused_since.filter(|_| copy.containers.is_empty()),
                ..NetworkRow::clone(row)
            };
            if new != **row {
                updated.push((copy.id.clone(), Arc::new(new)));
            }
        }
        updated
    }

    /// Returns the protection that the containers on a network of the engine have had last.
    pub fn protection(&self, id: &str) -> Protection {
        self.rows.get(id).map(|row| row.protection).unwrap_or_default()
    }

    /// Returns whether the replica must be on disk before these rows, so that a power cut takes no protection away.
    pub fn needs_synced_replica(&self, old: &Self) -> bool {
        self.rows.iter().any(|(id, row)| row.protection != old.protection(id))
    }

    /// Returns the labels that a listed network asks for. They keep the modes that its containers have had.
    pub fn wanted_labels(&self, listed: &SeenNetwork) -> Labels {
        let Protection { is_enforced, is_egress_enforced, .. } = self.protection(&listed.id);

        let mut labels = listed.labels.clone();
        for (label, is_kept) in [(PolicyMode::LABEL, is_enforced), (PolicyMode::EGRESS_LABEL, is_egress_enforced)] {
            if is_kept {
                labels.insert(label.to_owned(), PolicyMode::Enforce.to_string());
            }
        }
        labels
    }

    /// Returns the networks with containers that must enter the cluster again: a network of Compose whose containers the
    /// cluster did not know at its removal, and a draft whose table was lost.
    pub fn forgotten(&self, context: NetworkContext<'_>, seen: &SeenEngine) -> Vec<SeenNetwork> {
        let is_forgotten = |listed: &&SeenNetwork| {
            let Some(row) = self.outside_cluster(context, &listed.id) else { return false };
            let was_draft = listed.made_for.is_none()
                && !row.pools.is_empty()
                && row.pools.iter().all(|pool| context.view.is_free_in_reserve(context.me, *pool));

            (row.may_return || was_draft) && !containers_on(seen, listed).is_empty()
        };

        seen.networks.iter().filter(is_forgotten).cloned().collect()
    }

    /// Returns whether a removed network stays in the engine for the first container of its deployment.
    pub(super) fn lingers(&self, context: NetworkContext<'_>, id: &str) -> bool {
        let is_due = self.rows.get(id).is_some_and(|row| row.may_return && row.expects_container(context.now));
        is_due && self.outside_cluster(context, id).is_some()
    }

    /// Returns the row of a settled network that is no copy.
    fn outside_cluster(&self, context: NetworkContext<'_>, id: &str) -> Option<&NetworkRow> {
        let row = self.rows.get(id).filter(|row| row.phase == RowPhase::Settled)?;
        context.view.network_of_engine(context.me, id).is_none().then_some(row)
    }
}

/// Returns the command for a provisional network with the subnets of a forgotten one, so that its containers keep their
/// addresses. `None`: the forgotten network can only become a copy.
pub fn repeated_creation(
    context: NetworkContext<'_>,
    listed: &SeenNetwork,
    settings: CreateNetwork,
) -> Option<CreateNetwork> {
    if context.view.network_named(&listed.name).is_some() || listed_subnets(listed).any(is_handle) {
        return None;
    }

    let written = &listed.written.subnets;
    let reserved = written.iter().flat_map(|subnet| &subnet.aux_addresses);
    Some(CreateNetwork {
        name: Endpoint::short_id(&listed.id),
        subnets: written.iter().map(wanted_subnet).collect::<Option<_>>()?,
        reservations: reserved
            .map(|(name, address)| Some((name.clone(), address.parse().ok()?)))
            .collect::<Option<_>>()?,
        engine: Some(EngineRef { node: context.me, id: listed.id.clone() }),
        ..settings
    })
}

fn wanted_subnet(written: &WrittenSubnet) -> Option<WantedSubnet> {
    let cidr = written.subnet.parse().ok()?;
    Some(WantedSubnet { cidr, gateway: written.gateway.parse().ok(), ip_range: written.ip_range.parse().ok() })
}
