//! Looks for filters of the host that close its published ports. A look runs nft, so only commands cause one.

use std::time::Duration;

use pontoon_rules::doctor::{Finding, closed_ports, port_families};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::daemon::Daemon;
use crate::kernel;
use crate::member::Member;

const LOOK_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the findings for `pontoon doctor`. Its check of the host reports a failure of nft.
pub(super) async fn findings(daemon: &Daemon, member: &Member) -> Vec<Finding> {
    let families = port_families(&member.state(), member.node());
    if families.is_empty() {
        return Vec::new();
    }

    let names = daemon.config.names();
    let look = async {
        // The daemon opens Docker's chain itself.
        member.reconciler.pass_for([]).await.ok()?;
        let awaits_engine = member.reconciler.status().borrow().facts.awaits_engine;
        if awaits_engine && member.own.services.facts().containers.is_none() {
            return None;
        }

        spawn_blocking(move || kernel::link_filters(&names)).await.ok()?.ok()
    };
    let filters = timeout(LOOK_TIMEOUT, look).await.ok().flatten();
    closed_ports(&filters.unwrap_or_default(), &families)
}

/// Returns the findings as warnings of a command.
pub(super) async fn warnings(daemon: &Daemon, member: &Member) -> Vec<String> {
    findings(daemon, member).await.iter().map(|found| format!("{}; {}", found.evidence, found.cure)).collect()
}
