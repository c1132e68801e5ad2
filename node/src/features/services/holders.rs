//! Refuses the start of a container whose port another service has, and records the ports that containers have lost.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pontoon_rules::containers::labels::keys::PUBLISH_LABEL;
use pontoon_rules::containers::published::with_lost_ports;
use pontoon_rules::containers::table::Event;
use pontoon_rules::features::services::{check_ports, port_losses};
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::port::Port;
use pontoon_store::model::rejection::Reason;
use pontoon_store::rt::timeout;
use tokio::sync::RwLock;

use crate::error::{DaemonError, unless_over};
use crate::member::Member;
use crate::member::feature::{Feature, Start};
use crate::periodic::changed;

/// Maximum time for which a start waits for the leader's decision on a free port, or for the removal of a stopped
/// holder. A handler of Docker has 9 s.
const DECISION_TIMEOUT: Duration = Duration::from_secs(2);

/// The gate for published ports. It is a feature of its own, because it must run earlier than the other steps of services.
#[derive(Default)]
pub(crate) struct PortGate {
    /// Locked for reading during each check. A container of podman or CNI looks as if it ran during its check.
    checks: RwLock<()>,
}

#[tonic::async_trait]
impl Feature for PortGate {
    async fn before_first_packet(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        let endpoint = start.endpoint;
        if !has_label(member, endpoint) {
            return Ok(());
        }

        let _checking = self.checks.read().await;
        record_lost(member, endpoint, &BTreeSet::new()).await?;

        // The log orders the starts of all hosts. After its own row, this node has the rows of all earlier starts.
        member.table().wait_reported(endpoint).await;
        let _ = timeout(DECISION_TIMEOUT, wait_for_decision(member, endpoint)).await;

        let check = check_ports(&member.view(), endpoint, member.store().observes());
        let Some(refusal) = check.refusal else { return Ok(()) };

        // The row outlasts the failed start, and must not keep the port from a third container.
        record_lost(member, endpoint, &check.taken).await?;

        // Docker 29 drops the network from a container whose start has failed.
        let hint = format!("{}; then create this container again", refusal.cure);
        Err(DaemonError::new(Reason::PortTaken, refusal.evidence, hint))
    }
}

impl PortGate {
    /// Records the ports that running containers of this host have lost.
    pub(super) async fn record_losses(&self, member: &Member) -> Result<(), DaemonError> {
        // A check ends with a change of the view, and so with another call.
        let Ok(_no_checks) = self.checks.try_write() else { return Ok(()) };

        let workloads = port_losses(&member.view(), member.node());
        for workload in workloads {
            unless_over(member.table().record(workload.network, Event::Labelled(workload)).await)?;
        }
        Ok(())
    }
}

fn has_label(member: &Member, endpoint: &Endpoint) -> bool {
    member.view().workload(endpoint).is_some_and(|workload| workload.labels.contains_key(PUBLISH_LABEL))
}

async fn wait_for_decision(member: &Member, endpoint: &Endpoint) {
    let mut changes = member.changes();

    loop {
        changes.borrow_and_update();
        let check = check_ports(&member.view(), endpoint, member.store().observes());

        // While the log takes no report, no leader decides on a free port.
        let is_alone = member.store().live_leader().is_none() || member.table().declares(endpoint.network);
        if !check.is_provisional || (is_alone && check.refusal.is_none()) {
            return;
        }
        changed(&mut changes).await;
    }
}

async fn record_lost(member: &Member, endpoint: &Endpoint, lost: &BTreeSet<Port>) -> Result<(), DaemonError> {
    let Some(workload) = with_lost_ports(&member.view(), endpoint, lost) else { return Ok(()) };
    member.table().record(endpoint.network, Event::Labelled(workload)).await.map(drop)
}
