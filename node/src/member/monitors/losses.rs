//! The places that lose the VXLAN packets to other nodes, as the latest traces have found them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_rules::doctor::{Check, Finding, Severity};
use pontoon_rules::trace::{Located, Loss};

/// Time after which the administrator may have changed the rules.
const LIFE: Duration = Duration::from_secs(60);

/// Losses with the time of their trace, by the name of the other node.
#[derive(Default)]
pub(crate) struct KnownLosses(Mutex<BTreeMap<String, (Instant, Vec<Loss>)>>);

impl KnownLosses {
    pub(crate) fn note(&self, node: String, located: Located) {
        let mut known = self.0.lock();
        known.retain(|other, (at, _)| *other != node && at.elapsed() < LIFE);

        if let Located::Lost(losses) = located {
            known.insert(node, (Instant::now(), losses));
        }
    }

    /// Replaces the guess in the finding of a broken path.
    pub(crate) fn explain(&self, finding: &mut Finding) {
        let known = self.0.lock();
        let is_broken = finding.check == Check::Vxlan && finding.level == Severity::Failure;

        if let Some((_, losses)) = known.get(&finding.subject).filter(|(at, _)| is_broken && at.elapsed() < LIFE) {
            pontoon_rules::doctor::with_losses(finding, losses);
        }
    }
}
