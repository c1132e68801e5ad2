//! Finds the container behind a request for an address. Before version 29, an engine does not name the container.
//!
//! An engine locks a container during its start, and an inspection waits for that lock (moby: `containerStart`). So a
//! container whose inspection gets an answer is not the one that starts. Of several locked containers, none is certain:
//! each gets a new address, and its former address leads there.
//!
//! The absence of an answer needs a wait. The wait is short for a new container whose root is mounted: the engine mounts
//! that root only under the container's lock, just before the request for an address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pontoon_rules::containers::table::Request;
use pontoon_rules::containers::table::restartable;
use pontoon_rules::engine::name_decides;
use pontoon_store::model::id::NetworkId;
use pontoon_store::rt::{sleep, spawn, spawn_blocking, timeout};
use serde::de::IgnoredAny;
use serde_json::json;

use super::api::Api;
use super::driver::connected_socket;
use super::engine::encoded;
use super::listed;
use super::stored::{ID_LENGTH, container_with_id, is_mounted};
use crate::daemon::Daemon;
use crate::member::Member;

/// Maximum number of containers that are inspected for one request.
const MAX_CANDIDATES: usize = 128;
/// Maximum number of earlier containers that are inspected while a new container is likely to be the one that starts.
const MAX_CANDIDATES_BESIDE_NEW: usize = 8;
/// Maximum time for all inspections. A user of the engine is waiting.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of later requests that must overtake an inspection before its container counts as locked. Unlike a fixed
/// time, this measure grows with the load of the host.
const OVERTAKERS: usize = 4;
/// Pause before each of these requests, unless the only candidate is new and mounted.
const OVERTAKER_DELAY: Duration = Duration::from_millis(4);
/// Further time for the inspections of a few candidates. A busy engine can be slow with one of them, and the starting
/// container would then lose its address. Many candidates are a parallel start, whose requests must not all wait.
const PATIENCE: Duration = Duration::from_millis(400);
/// Numbers of remaining candidates that get [`PATIENCE`].
const FEW: RangeInclusive<usize> = 2..=3;

/// Names of containers, by id.
type Candidates = BTreeMap<String, String>;

/// Returns the name of a new container with a chosen address; `None` if unknown. See [`Request::name`].
pub(super) async fn with_chosen_address(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    address: IpAddr,
) -> Option<String> {
    if name_decides(&member.view(), member.node(), network, Some(address)) {
        daemon.engine.starts.wait_fresh().await;
    }

    let fresh = fresh_on(daemon, member, network);
    if fresh.len() > 1 { Some(Request::ONE_OF_SEVERAL.to_owned()) } else { only_name(fresh) }
}

/// Returns the name of the container that asks for any address; `None` if unknown, or if the name would change nothing.
pub(super) async fn with_any_address(daemon: &Daemon, member: &Member, network: NetworkId) -> Option<String> {
    if name_decides(&member.view(), member.node(), network, None) {
        daemon.engine.starts.wait_fresh().await;
    }

    let fresh = fresh_on(daemon, member, network);
    let mut candidates = displaced_with_reservation(member, network);
    candidates.extend(restartable(&member.view(), member.node(), network).into_iter().map(|own| (own.id, own.name)));
    let has_stopped = !candidates.is_empty();

    // The events have the newer names.
    candidates.extend(fresh.clone());
    let Some(socket) = connected_socket(daemon) else { return only_name(candidates) };

    // A wrong name does no harm while no name has an address.
    let returning = with_address(member, network, &candidates);
    if returning.is_empty() {
        return only_name(fresh).filter(|_| !has_stopped);
    }

    let is_likely_new = daemon.engine.starts.fresh().is_some_and(|fresh| fresh.is_recent)
        && fresh.keys().any(|id| !returning.contains(id));
    if is_likely_new && returning.len() > MAX_CANDIDATES_BESIDE_NEW {
        return None;
    }

    let api = Api::new(socket);
    let search = async {
        // The event of the starting container can be late or lost. The engine's list has the container for certain.
        let mut all = without_running(member, network, never_started(&api).await?);
        let mounted = mounted(daemon, all.keys().filter(|id| returning.contains(*id)).cloned().collect()).await;
        all.extend(candidates);
        if all.len() > MAX_CANDIDATES { None } else { Some(locked(&api, all, &returning, &mounted).await) }
    };
    let locked = timeout(SEARCH_TIMEOUT, search).await.ok()??;

    only_name(if locked.len() > 1 { without_foreign(daemon, member, network, locked).await } else { locked })
}

/// Returns the containers that have never started, also those whose events are late or lost.
pub(super) async fn all_created(daemon: &Daemon) -> Candidates {
    let listed = async { never_started(&Api::new(connected_socket(daemon)?)).await };
    let mut created = timeout(SEARCH_TIMEOUT, listed).await.ok().flatten().unwrap_or_default();

    // Only the events tell the name of a container's predecessor.
    created.extend(daemon.engine.starts.never_started());
    created
}

/// Returns the ids of the candidates whose name has an address or a reservation on a network.
fn with_address(member: &Member, network: NetworkId, candidates: &Candidates) -> BTreeSet<String> {
    let table = member.table().current();
    let view = member.view();
    let has_address = |name: &str| {
        let is_kept = match table.holdings.get(&network) {
            Some(holding) => holding.has_address_for(name),
            None => view.endpoint_named(network, member.node(), name).is_some(),
        };
        is_kept || view.has_reservation(network, name)
    };

    candidates.iter().filter(|(_, name)| has_address(name)).map(|(id, _)| id.clone()).collect()
}

/// Asks the engine for its containers that have never started. The list waits for no container's lock.
async fn never_started(api: &Api) -> Option<Candidates> {
    let filters = encoded(&json!({ "status": ["created"] }).to_string());
    let created: Vec<listed::Container> =
        api.get(&format!("/containers/json?all=true&filters={filters}")).await.ok()?;

    Some(created.iter().map(|container| (container.id.clone(), container.name())).collect())
}

/// Returns those of these containers whose root the engine has mounted, as far as its files tell.
async fn mounted(daemon: &Daemon, mut ids: BTreeSet<String>) -> BTreeSet<String> {
    let Some(folder) = daemon.engine.root.lock().clone().filter(|_| !ids.is_empty()) else { return BTreeSet::new() };

    let filter = move || {
        ids.retain(|id| is_mounted(&folder, id));
        ids
    };
    spawn_blocking(filter).await.unwrap_or_default()
}

/// Leaves out the containers that the engine's files have only on other networks, as those of another project.
async fn without_foreign(daemon: &Daemon, member: &Member, network: NetworkId, candidates: Candidates) -> Candidates {
    let names = {
        let state = member.view();
        let copy = state.engine_networks.get(&(network, member.node()));
        state.networks.get(&network).zip(copy).map(|(network, copy)| [network.name.clone(), copy.id.clone()])
    };
    let Some([name, id]) = names else { return candidates };
    let Some(folder) = daemon.engine.root.lock().clone() else { return candidates };

    let mut kept = candidates.clone();
    let filter = move || {
        kept.retain(|container, _| container_with_id(&folder, container).is_none_or(|stored| stored.is_on(&name, &id)));
        kept
    };
    spawn_blocking(filter).await.unwrap_or(candidates)
}

/// Returns the containers that have lost a reserved address in a takeover. They have no row that would list them.
fn displaced_with_reservation(member: &Member, network: NetworkId) -> Candidates {
    let table = member.table().current();
    let state = member.view();

    let displaced = table.holdings.get(&network).into_iter().flat_map(|holding| holding.displaced());
    let reserved = displaced.filter(|container| state.has_reservation(network, &container.name));
    reserved.map(|container| (container.id.clone(), container.name.clone())).collect()
}

fn only_name(candidates: Candidates) -> Option<String> {
    if candidates.len() == 1 { candidates.into_values().next() } else { None }
}

/// Returns the created containers that have no endpoint on a network yet. The engine sends no event when such a
/// container is connected to a network, so each may be on this one.
fn fresh_on(daemon: &Daemon, member: &Member, network: NetworkId) -> Candidates {
    without_running(member, network, daemon.engine.starts.never_started())
}

/// Leaves out the containers that have their endpoint on a network.
fn without_running(member: &Member, network: NetworkId, mut candidates: Candidates) -> Candidates {
    let state = member.view();
    let running = state.reported_endpoints(network, member.node()).filter(|own| own.is_up() && own.is_identified());
    for id in running.filter_map(|own| own.container_id.as_ref()) {
        candidates.remove(id);
    }
    candidates
}

/// Returns the candidates whose inspection gets no answer. Returns none as soon as all `wanted` ones have answered.
/// `mounted`: new containers whose root is mounted.
async fn locked(
    api: &Api,
    mut candidates: Candidates,
    wanted: &BTreeSet<String>,
    mounted: &BTreeSet<String>,
) -> Candidates {
    // An inspection outlasts the search, because the engine logs an error for each answer that nobody reads.
    let inspect = |id: String| {
        let api = api.clone();
        spawn(async move {
            let _ = api.get::<IgnoredAny>(&format!("/containers/{}/json", encoded(&id))).await;
            id
        })
    };
    let mut inspections: FuturesUnordered<_> = candidates.keys().cloned().map(inspect).collect();

    while wanted.iter().any(|id| candidates.contains_key(id)) {
        let are_few = FEW.contains(&candidates.len());
        let is_evident = candidates.len() == 1 && candidates.keys().all(|id| mounted.contains(id));
        let overtakers = async {
            for _ in 0..OVERTAKERS {
                if !is_evident {
                    sleep(OVERTAKER_DELAY).await;
                }
                // No container has this id, so the request waits for no lock.
                let _ = inspect("0".repeat(ID_LENGTH)).await;
            }
            if are_few {
                sleep(PATIENCE).await;
            }
        };

        // Each answer begins the count of the overtakers again.
        tokio::select! {
            biased;
            Some(Ok(answered)) = inspections.next() => drop(candidates.remove(&answered)),
            () = overtakers => return candidates,
        }
    }

    Candidates::new()
}
