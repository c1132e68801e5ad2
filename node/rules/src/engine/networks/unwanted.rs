//! Networks that a user has removed from this engine, and that the log has yet to remove (docs/decisions/networks.md).

use std::time::Duration;

use pontoon_model::id::NetworkId;
use pontoon_model::object::Network;

use super::row::age;
use super::{NetworkContext, NetworkPlan, NetworkTable};
use crate::containers::seen::SeenEngine;
use crate::engine::{EngineStep, Removal, is_left_over, is_named_by_container, is_of_compose, is_unused};

/// Time in which a script can create a network again, before its stopped containers get the old one back.
const SUCCESSION_TIME: Duration = Duration::from_secs(6);

impl NetworkTable {
    /// Returns whether a new network may take the name or the subnets of an unwanted network. As on a bridge, the stopped
    /// containers of this host are no obstacle. Compose has its own rules, because its removal can be half of a change.
    pub fn gives_way(&self, context: NetworkContext<'_>, unwanted: &Network) -> bool {
        self.removal_of(unwanted.id) == Some(Removal::Named)
            && !is_of_compose(unwanted)
            && is_left_over(context.view, context.me, unwanted.id)
    }

    /// Returns whether the engine stays without an unwanted network for now.
    pub fn stays_away(&self, context: NetworkContext<'_>, unwanted: &Network) -> bool {
        self.removal_of(unwanted.id) == Some(Removal::Pruned) || self.gives_way(context, unwanted)
    }

    /// Takes the copies that [stay away](Self::stays_away) out of a plan.
    pub fn hold_back(
        &self,
        context: NetworkContext<'_>,
        seen: &SeenEngine,
        is_unwanted: impl Fn(NetworkId) -> bool,
        plan: &mut NetworkPlan,
    ) {
        plan.due.steps.retain(|step| {
            let EngineStep::Create(network) = step else { return true };
            let is_away = is_unwanted(network.id) && self.stays_away(context, network);
            let Some(vacancy) = self.vacancy(network.id).filter(|_| is_away) else { return true };

            let has_containers = is_named_by_container(network, seen) || !is_unused(context.view, network.id);
            if vacancy.removal() == Removal::Pruned || !has_containers {
                return false;
            }

            let delay = SUCCESSION_TIME.saturating_sub(age(vacancy.since, context.now));
            if !delay.is_zero() {
                plan.delay = Some(plan.delay.map_or(delay, |other| other.min(delay)));
            }
            delay.is_zero()
        });
    }
}
