//! Writes the objects that labels declare, and the ports that this host serves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::features::services::{check_routes, wanted_ports};
use pontoon_store::model::command::Command;
use pontoon_store::model::host_link::ReportPorts;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::port::Port;
use pontoon_store::rt::watch;

use super::Services;
use super::declare::Declarer;
use super::expose::end_unused_link;
use super::facts::Round;
use super::holders::PortGate;
use crate::error::DaemonError;
use crate::member::Member;
use crate::periodic::{PERIOD, Periodic};

/// Periodic task that does the writes for services. A refusal becomes a warning, and delays no other write.
pub(super) struct ServiceWriter {
    member: Arc<Member>,
    names: KernelNames,
    rounds: watch::Receiver<Round>,
    declarer: Declarer,
}

impl Periodic for ServiceWriter {
    const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        let Some(held) = self.rounds.borrow_and_update().clone() else { return Ok(PERIOD) };

        if self.member.local_endpoints.is_rejoining.load(Ordering::Relaxed) {
            return Ok(PERIOD);
        }

        // Without a leader, a write would only wait for its deadline.
        let has_leader = self.member.store().live_leader().is_some();
        if has_leader {
            // Without a leader, the view can have holders that their hosts have removed.
            self.member.feature::<PortGate>().record_losses(&self.member).await?;
            self.declarer.run(&self.member).await?;
        }
        self.report_links(&held, has_leader).await?;
        Ok(PERIOD)
    }

    async fn wake(&mut self) {
        // The sender ends only together with this task.
        let _ = self.rounds.changed().await;
    }
}

impl ServiceWriter {
    pub(super) fn new(member: Arc<Member>, names: KernelNames, rounds: watch::Receiver<Round>) -> Self {
        Self { member, names, rounds, declarer: Declarer::default() }
    }

    /// Writes the ports of this host for each network. `held` is the result of the latest round.
    async fn report_links(&self, held: &BTreeMap<Port, bool>, has_leader: bool) -> Result<(), DaemonError> {
        let member = &self.member;
        let mut wanted = wanted_ports(&member.view(), member.node());
        // A link without wanted ports must lose its former ports.
        for link in member.view().links_on(member.node()) {
            wanted.entry(link.network).or_default();
        }

        wanted.retain(|network, _| has_leader || member.table().declares(*network));
        if wanted.is_empty() && !has_leader {
            return Ok(());
        }

        // This node may hear a leader that it cannot reach. A write then ends the round, so the drafts come first.
        let mut wanted = Vec::from_iter(wanted);
        wanted.sort_by_key(|(network, _)| !member.table().declares(*network));

        let mut notes = Vec::new();
        for (network, ports) in &wanted {
            // The next round tries the ports that are newer than `held`.
            if !ports.iter().all(|port| held.contains_key(port)) {
                continue;
            }

            let (open, taken) = ports.iter().copied().partition(|port| held[port]);
            match self.report_link(*network, open, taken).await {
                Err(error) if error.is_unanswered() => return Err(error),
                Err(error) if !error.is_not_found() => {
                    let ports: Vec<String> = ports.iter().map(Port::to_string).collect();
                    let evidence = format!("cannot publish {}: {}", ports.join(", "), error.message);
                    notes.push(Code::PortUnpublished.with(evidence, error.hint));
                }
                _ => {}
            }
        }

        member.warnings.set(Code::PortUnpublished, notes);
        Ok(())
    }

    /// Writes the ports of one host link, and ends the link if it is unused. The daemon holds the `open` ports, and
    /// other programs have the `taken` ports.
    async fn report_link(
        &self,
        network: NetworkId,
        open: BTreeSet<Port>,
        taken: BTreeSet<Port>,
    ) -> Result<(), DaemonError> {
        let member = &self.member;
        let node = member.node();
        let services = member.feature::<Services>();
        let _linking = services.linking.lock().await;

        let Some(known) = member.view().networks.get(&network).cloned() else { return Ok(()) };
        let old = member.view().host_links.get(&(network, node)).cloned();
        if old.is_none() {
            // The first pass reads the routes.
            member.reconciler.pass_for([]).await?;
            check_routes(&known, &member.reconciler.status().borrow().facts)?;
        }

        let is_reported = match old {
            Some(old) => old.open == open && old.taken == taken,
            None => open.is_empty() && taken.is_empty(),
        };
        let ports = ReportPorts { network, node, ifname: self.names.host_link(known.vni), open, taken };

        // An unused link ends when the log is back.
        if member.table().declares(network) {
            return if is_reported { Ok(()) } else { member.table().declare_link(ports).await };
        }

        if !is_reported {
            member.propose(Command::ReportPorts(ports), None).await?;
        }

        end_unused_link(member, network).await
    }
}
