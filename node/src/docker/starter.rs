//! Finds the container behind a request for an address. Before version 29, an engine does not name the container.
//!
//! An engine locks a container during its start, and an inspection waits for that lock (moby: `containerStart`). So a
//! container whose inspection gets an answer is not the one that starts.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pontoon_rules::containers::table::restartable;
use pontoon_rules::engine::name_decides;
use pontoon_store::model::id::NetworkId;
use serde::de::IgnoredAny;
use tokio::time::{sleep, timeout};

use super::api::Api;
use super::driver::connected_socket;
use super::engine::encoded;
use crate::daemon::Daemon;
use crate::member::Member;

/// Maximum number of containers that are inspected for one request.
const MAX_CANDIDATES: usize = 128;
/// Maximum time for all inspections. A user of the engine is waiting.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of later requests that must overtake an inspection before its container counts as locked. Unlike a fixed
/// time, this measure grows with the load of the host.
const OVERTAKERS: usize = 4;
/// Pause before each of these requests.
const OVERTAKER_DELAY: Duration = Duration::from_millis(4);
/// Length of a container's id, in hexadecimal digits.
const ID_LENGTH: usize = 64;

/// Names of containers, by id.
type Candidates = BTreeMap<String, String>;

/// Returns the name of the starting container; `None` if unknown, and empty for one of several new containers.
pub(super) async fn name(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    address: Option<IpAddr>,
) -> Option<String> {
    let starts = &daemon.engine.starts;
    if name_decides(&member.state(), member.node(), network, address) {
        starts.wait_fresh().await;
    }

    let mut candidates = starts.never_started();
    let stopped = if address.is_none() { restartable(&member.state(), member.node(), network) } else { Vec::new() };
    let may_be_restart = !stopped.is_empty();
    candidates.extend(stopped.into_iter().map(|container| (container.id, container.name)));

    if let Some(socket) = connected_socket(daemon)
        && may_be_restart
        && candidates.len() <= MAX_CANDIDATES
    {
        // A new container needs no search, unless it gets a reserved address.
        let is_plain = |name: &str| !member.state().has_reservation(network, name);
        if starts.fresh().is_some_and(|fresh| fresh.is_recent && is_plain(&fresh.name)) {
            return None;
        }

        candidates = timeout(SEARCH_TIMEOUT, locked(socket, candidates)).await.ok()?;
    }

    let (_, name) = candidates.pop_first()?;
    if candidates.is_empty() {
        return Some(name);
    }
    if may_be_restart { None } else { Some(String::new()) }
}

/// Returns the candidates whose inspection gets no answer.
async fn locked(socket: &Path, mut candidates: Candidates) -> Candidates {
    let api = &Api::new(socket);
    let inspect = |id: String| async move {
        let _ = api.get::<IgnoredAny>(&format!("/containers/{}/json", encoded(&id))).await;
        id
    };
    let mut inspections: FuturesUnordered<_> = candidates.keys().cloned().map(inspect).collect();

    while !candidates.is_empty() {
        let overtakers = async {
            for _ in 0..OVERTAKERS {
                sleep(OVERTAKER_DELAY).await;
                // No container has this id, so the request waits for no lock.
                inspect("0".repeat(ID_LENGTH)).await;
            }
        };

        // Each answer begins the count of the overtakers again.
        tokio::select! {
            biased;
            Some(answered) = inspections.next() => drop(candidates.remove(&answered)),
            () = overtakers => break,
        }
    }

    candidates
}
