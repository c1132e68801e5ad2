//! Takes the IPv6 switches of containers from the reconcile loop into the table, from where they reach the other hosts.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_store::model::id::EndpointId;
use pontoon_store::tasks::Task;
use tokio::sync::Notify;

use super::HostTable;
use crate::error::DaemonError;
use crate::member::Member;

/// Switches that the reconcile loop has observed, and that the table lacks.
#[derive(Debug, Default)]
pub(crate) struct Ipv6Switches {
    /// The value is true if IPv6 is off.
    unrecorded: Mutex<BTreeMap<EndpointId, bool>>,
    added: Notify,
}

impl Ipv6Switches {
    pub(crate) fn add(&self, switches: BTreeMap<EndpointId, bool>) {
        self.unrecorded.lock().extend(switches);
        self.added.notify_one();
    }

    /// Records the switches until the member stops.
    pub(crate) async fn run(self: Arc<Self>, member: Arc<Member>, task: Task) {
        while member.unless_stopped(self.added.notified()).await.is_some() {
            let switches = mem::take(&mut *self.unrecorded.lock());

            // After a failure, the next check of the container finds the switch again.
            task.begin();
            task.end(member.table().record_ipv6_switches(switches).await);
        }
    }
}

impl HostTable<'_> {
    /// Records the switches of running containers. The value is true if IPv6 is off.
    pub(crate) async fn record_ipv6_switches(self, switches: BTreeMap<EndpointId, bool>) -> Result<(), DaemonError> {
        if !self.exists() {
            return Ok(());
        }

        self.change(|table, context| {
            for (endpoint, is_off) in switches {
                table.set_ipv6_off(context, endpoint, is_off);
            }
        })
        .await
    }
}
