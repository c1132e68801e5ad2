//! Networks that only Compose may create in this engine. Compose before 2.31 takes any network with the right name, so
//! its file reaches the driver only while the name is free (docs/decisions/networks.md).

use pontoon_model::object::Network;

use super::row::Vacancy;
use super::{NetworkContext, NetworkPlan, NetworkTable};
use crate::containers::projects::{has_generated_name, is_comparable};
use crate::containers::seen::SeenEngine;
use crate::engine::{EngineStep, Removal, is_named_by_container, is_of_compose};

impl NetworkTable {
    /// Returns whether this host's Compose would probably take a copy of a network without a look at its settings.
    pub fn is_left_to_compose(&self, context: NetworkContext<'_>, network: &Network, seen: &SeenEngine) -> bool {
        if !is_of_compose(network) {
            return false;
        }

        // Distributions ship the older Compose with the engines before version 28, which need IPv4.
        let lacks_hash = !is_comparable(&network.labels);
        if has_generated_name(network) && (lacks_hash || seen.needs_ipv4) {
            return true;
        }

        // Other projects can need the network, so it stays away only after a `down`.
        let is_named = |vacancy: &Vacancy| vacancy.network() == network.id && vacancy.removal() == Removal::Named;
        let mut removed = self.rows.values().filter(|row| row.vacancy().is_some_and(is_named));

        removed.any(|row| lacks_hash || row.has_older_compose)
            || self.row_of_copy(context, network.id).is_some_and(|row| row.is_live() && row.has_older_compose)
    }

    /// Takes the copies that are [left to Compose](Self::is_left_to_compose) out of a plan. Stopped containers still get
    /// their network back.
    pub fn leave_to_compose(&self, context: NetworkContext<'_>, seen: &SeenEngine, plan: &mut NetworkPlan) {
        plan.due.steps.retain(|step| {
            let EngineStep::Create(network) = step else { return true };
            !self.is_left_to_compose(context, network, seen) || is_named_by_container(network, seen)
        });
    }
}
