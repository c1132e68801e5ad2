//! Networks of the engine that do not belong to the cluster.
//!
//! Automatic subnets avoid these networks, because a container cannot join two networks that overlap. The host's routes
//! do not show all of them: an overlay of Swarm or Consul, or a macvlan network, has no route.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_proto::v1::RunningEngine;
use pontoon_rules::containers::seen::{SeenEngine, SeenNetwork};
use pontoon_rules::dataplane::observed::{ENGINE_NETWORK, HostFacts};
use pontoon_rules::engine::networks::listed_subnets;
use pontoon_rules::reconcile::scope::Mark;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::object::HostRoute;
use pontoon_store::model::state::State;
use pontoon_store::rt::timeout;

use super::engine::Engine;
use crate::daemon::Daemon;
use crate::engine::EngineFacts;
use crate::member::Member;

/// Maximum time for the engine's list. The answer to an inquiry must also have time for a report.
const LIST_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Lists the networks of other drivers now, and records their subnets. Returns `None` unless an engine runs or starts.
pub(crate) async fn list_networks(daemon: &Daemon) -> Option<RunningEngine> {
    let socket = &daemon.config.docker.as_ref()?.socket;
    let list = async { Engine::connect(socket).await?.networks().await };

    // A starting engine accepts connections long before its first answer.
    let Ok(listed) = timeout(LIST_TIMEOUT, list).await else { return Some(RunningEngine::default()) };
    let networks = listed.ok()?.networks;
    *daemon.engine.foreign_subnets.lock() = of_other_drivers(&networks);

    let foreign = networks.into_iter().filter(|network| !network.ours);
    Some(RunningEngine { foreign_networks: foreign.map(|network| network.name).collect() })
}

/// Records the subnets of a changed list of networks, and causes a report of the host if they are new.
pub(super) fn record(engine: &EngineFacts, member: &Member, networks: &[SeenNetwork]) {
    let subnets = of_other_drivers(networks);
    let before = mem::replace(&mut *engine.foreign_subnets.lock(), subnets.clone());

    if before != subnets {
        member.reconciler.mark(Mark::Host);
    }
}

/// Adds the engine's foreign subnets and pools to the routes of the host. Returns name and version of the engine.
pub(crate) fn describe(engine: &EngineFacts, member: &Member, facts: &mut HostFacts) -> String {
    let mut subnets = engine.foreign_subnets.lock().clone();
    let observed = engine.observed.borrow().clone();
    if let Some(observed) = observed {
        subnets.extend(unknown_to_cluster(&member.view(), member.node(), &observed.seen));
    }

    // The subnet of a bridge is a route already.
    for route in &facts.routes {
        subnets.remove(&route.destination);
    }

    let route = |destination| HostRoute { destination, device: ENGINE_NETWORK.to_owned() };
    facts.routes.extend(subnets.into_iter().map(route));
    engine.describe(facts)
}

fn of_other_drivers(networks: &[SeenNetwork]) -> BTreeSet<IpNet> {
    networks.iter().filter(|network| !network.ours).flat_map(listed_subnets).collect()
}

/// Returns the subnets of Pontoon's networks that the cluster lacks: false pools without a placeholder, and the networks
/// of an earlier cluster that stay because they have containers.
fn unknown_to_cluster(state: &State, me: NodeId, seen: &SeenEngine) -> BTreeSet<IpNet> {
    let attachments = || seen.containers.iter().flat_map(|container| &container.attachments);
    let stays = |id: &String| state.network_of_engine(me, id).is_some() || attachments().any(|own| own.network == *id);

    let networks = seen.networks.iter().filter(|network| network.ours && stays(&network.id));
    networks.flat_map(listed_subnets).filter(|subnet| state.network_with_subnet(*subnet).is_none()).collect()
}
