//! Warns of the published ports whose backends on this host do not listen on the target port.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use pontoon_rules::cluster::notice::Notice;
use pontoon_rules::diagnosis::connections::{OwnSocket, SocketState};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::features::services::PortBackend;
use pontoon_store::model::object::Sandbox;
use pontoon_store::model::port::Protocol;
use pontoon_store::rt::{sleep, spawn_blocking, watch};

use super::facts::Round;
use crate::kernel::{self, MAX_SOCKETS};
use crate::member::Member;

/// Least interval of the checks.
const PERIOD: Duration = Duration::from_secs(10);
/// Least interval for each port of a backend, so that a full host spends no more time than a host with 50 backends.
const PERIOD_PER_BACKEND: Duration = Duration::from_millis(200);

/// Reads the sockets of the backends after the rounds, and sets the warnings.
pub(super) async fn run(member: &Member, mut rounds: watch::Receiver<Round>) {
    let mut suspects = Vec::new();

    while rounds.changed().await.is_ok() {
        let facts = member.container_facts();
        let backends = PortBackend::all(&member.view(), member.node(), &facts);
        let pause = PERIOD.max(PERIOD_PER_BACKEND * backends.len() as u32);

        let found = if backends.is_empty() {
            Vec::new()
        } else {
            spawn_blocking(move || refusals(backends)).await.unwrap_or_default()
        };

        // A program needs some time to open its port, so only the second finding in a row counts.
        let confirmed = found.iter().filter(|(backend, _)| suspects.contains(backend));
        member.warnings.set_notices(Code::PortRefuses, confirmed.map(|(_, notice)| notice.clone()));
        suspects = found.into_iter().map(|(backend, _)| backend).collect();

        sleep(pause).await;
    }
}

/// Returns the backends that refuse their calls. Blocks.
fn refusals(backends: Vec<PortBackend>) -> Vec<(PortBackend, Notice)> {
    let mut known = BTreeMap::new();
    let mut found = Vec::new();

    for backend in backends {
        let listeners = known.entry(backend.sandbox.clone()).or_insert_with(|| listeners(&backend.sandbox));
        let refusal = listeners.as_ref().and_then(|listeners| backend.refusal(listeners));
        found.extend(refusal.map(|notice| (backend, notice)));
    }
    found
}

/// Returns the listeners of a container. `None`: the container has ended, or the list may be incomplete.
fn listeners(sandbox: &Sandbox) -> Option<Vec<(Protocol, SocketAddr)>> {
    let sockets = kernel::sockets_in(sandbox).filter(|sockets| sockets.len() < MAX_SOCKETS)?;
    let is_listener = |socket: &&OwnSocket| socket.state == SocketState::Listening;

    Some(sockets.iter().filter(is_listener).map(|socket| (socket.protocol, socket.own)).collect())
}
