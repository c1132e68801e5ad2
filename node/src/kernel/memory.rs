//! Implementation of [`Kernel`] in memory, for tests.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_rules::dataplane::desired::Desired;
use pontoon_rules::dataplane::observed::{HostFacts, Observed};
use pontoon_rules::reconcile::diff::Step;
pub use pontoon_rules::reconcile::memory::{Attribute, Memory};

use super::{Effect, Kernel, KernelError};

impl Kernel for Memory {
    fn facts(&mut self, _vtep: Option<IpAddr>) -> Result<HostFacts, KernelError> {
        Ok(self.facts.clone())
    }

    fn observe(&mut self, desired: &Desired) -> Result<Observed, KernelError> {
        self.observations += 1;
        Ok(self.observed(desired))
    }

    fn execute(&mut self, steps: &[Step]) -> Vec<Result<Effect, KernelError>> {
        steps.iter().map(|step| self.carry_out(step).map_err(KernelError::Impossible)).collect()
    }
}

/// Shares a kernel between several daemons and a test.
impl Kernel for Arc<Mutex<Memory>> {
    fn facts(&mut self, vtep: Option<IpAddr>) -> Result<HostFacts, KernelError> {
        self.lock().facts(vtep)
    }

    fn observe(&mut self, desired: &Desired) -> Result<Observed, KernelError> {
        self.lock().observe(desired)
    }

    fn execute(&mut self, steps: &[Step]) -> Vec<Result<Effect, KernelError>> {
        self.lock().execute(steps)
    }
}
