//! Podman's part of [`crate::revive`].

use pontoon_proto::UNANSWERED;
use serde_json::Value;
use tracing::{debug, warn};

use super::{REPAIR, client, files};
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;
use crate::revive::{Cure, RevivalRounds, is_displaced, note_start};

/// Begin of the start time of a container that has never run.
const NEVER: &str = "0001-";

/// Starts the refused containers that have a restart policy. Never returns.
pub(super) async fn run(daemon: &Daemon, member: &Member) {
    let mut rounds = RevivalRounds::default();

    loop {
        rounds.wait(&daemon.engine.quorum).await;

        // The watcher reports a podman that does not answer.
        if let Err(error) = start_refused(member).await {
            debug!(%error, "cannot search for refused containers");
        }
    }
}

async fn start_refused(member: &Member) -> Result<(), DaemonError> {
    for id in client::stopped_on(&files::own_networks()).await? {
        let found: Value = client::container(&id).await?.unwrap_or_default();
        let text = |path: &str| found.pointer(path).and_then(Value::as_str).unwrap_or_default();

        let cure = Cure::of(!text("/State/StartedAt").starts_with(NEVER), text("/HostConfig/RestartPolicy/Name"));
        if !text("/State/Error").contains(UNANSWERED) || cure != Cure::Start || is_displaced(member, &id) {
            continue;
        }

        match client::start(&id).await {
            Ok(()) => note_start(member, REPAIR, text("/Name")),
            Err(error) => warn!(id, %error, "cannot repeat the start of a container"),
        }
    }
    Ok(())
}
