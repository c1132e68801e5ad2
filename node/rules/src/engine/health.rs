//! Health of containers that outlive their engine.

use pontoon_model::container::Health;
use pontoon_model::id::NodeId;
use pontoon_model::state::State;

use crate::containers::seen::{SeenContainer, SeenEngine};

/// Returns whether the engine has forgotten that a container was healthy in its present run. `before` is the previous
/// observation of the engine.
///
/// After a restart with `--live-restore`, Docker lists each container as `starting` until its next check (moby:
/// `initHealthMonitor`). Docker does not store the results of the checks, so only Pontoon knows the earlier health.
pub fn has_lost_health(container: &SeenContainer, before: &SeenEngine, state: &State, me: NodeId) -> bool {
    container.service.health == Some(Health::Starting)
        && last_health(container, before, state, me) == Some(Health::Healthy)
}

/// Returns the last known health in the container's present run. Each run has endpoints with new ids.
fn last_health(container: &SeenContainer, before: &SeenEngine, state: &State, me: NodeId) -> Option<Health> {
    let earlier = before.containers.iter().find(|earlier| earlier.id == container.id);
    if let Some(earlier) = earlier
        && is_same_run(earlier, container)
    {
        return earlier.service.health;
    }

    // The daemon may have restarted too.
    endpoint_ids(container).find_map(|id| state.endpoint_of_engine(me, id))?.service.health
}

/// Returns whether two observations of a container have an endpoint in common.
fn is_same_run(earlier: &SeenContainer, current: &SeenContainer) -> bool {
    endpoint_ids(earlier).any(|old| endpoint_ids(current).any(|new| new == old))
}

fn endpoint_ids(container: &SeenContainer) -> impl Iterator<Item = &str> {
    container.attachments.iter().map(|attachment| attachment.endpoint.as_str()).filter(|id| !id.is_empty())
}

#[cfg(test)]
mod tests {
    use pontoon_model::container::Health::{Healthy, Starting, Unhealthy};
    use pontoon_model::id::EndpointId;

    use super::*;
    use crate::containers::seen::SeenAttachment;
    use crate::fixtures::small_state;

    fn look(endpoint: &str, health: Health) -> SeenEngine {
        let attachment = SeenAttachment { endpoint: endpoint.to_owned(), ..SeenAttachment::default() };
        let mut container = SeenContainer { attachments: vec![attachment], ..SeenContainer::default() };
        container.service.health = Some(health);

        SeenEngine { containers: vec![container], ..SeenEngine::default() }
    }

    #[test]
    fn a_container_stays_healthy_only_within_its_run() {
        let mut state = small_state();
        let reported = state.endpoints.get_mut(&EndpointId(11)).unwrap();
        reported.engine_id = Some("reported".to_owned());
        reported.service.health = Some(Healthy);
        let me = reported.node;
        state.reindex();

        for (before, now, expected) in [
            (look("a", Healthy), look("a", Starting), true),
            (look("a", Healthy), look("a", Unhealthy), false),
            (look("a", Healthy), look("b", Starting), false),
            (look("", Healthy), look("", Starting), false),
            (SeenEngine::default(), look("reported", Starting), true),
            (look("reported", Unhealthy), look("reported", Starting), false),
        ] {
            assert_eq!(has_lost_health(&now.containers[0], &before, &state, me), expected, "{before:?}");
        }
    }
}
