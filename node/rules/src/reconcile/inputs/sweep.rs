//! The periodic check.

use pontoon_model::id::EndpointId;

use super::Inputs;
use crate::reconcile::scope::Mark;

/// The periodic check, which finds changes without an event. A round has several slices, each with some containers.
/// An interval has a limited number of slices, so further containers lengthen the round and do not raise the idle cost.
#[derive(Debug, Default)]
pub struct Sweep {
    /// First endpoint of the next slice. `None`: a new round begins.
    next: Option<EndpointId>,
    /// Position of the latest slice in its round.
    latest: usize,
}

impl Sweep {
    /// Number of endpoints in a slice.
    const SLICE: usize = 32;
    /// Maximum number of slices in one interval of the check.
    const MAX_PER_INTERVAL: usize = 3;

    /// Returns the number of slices in a round.
    pub fn slices(inputs: &Inputs) -> usize {
        inputs.placed().count().div_ceil(Self::SLICE).max(1)
    }

    /// Returns the number of slices in one interval of the check.
    #[doc(hidden)]
    pub fn slices_per_interval(inputs: &Inputs) -> usize {
        let placed = inputs.placed().take(Self::SLICE * Self::MAX_PER_INTERVAL);
        placed.count().div_ceil(Self::SLICE).max(1)
    }

    /// Returns the marks of the next slice. The first slice of a round has all scopes besides containers. Each interval
    /// has the facts about the host.
    pub fn advance(&mut self, inputs: &Inputs) -> Vec<Mark> {
        let is_new_round = self.next.is_none();
        self.latest = if is_new_round { 0 } else { self.latest + 1 };

        let mut marks = Vec::from_iter(self.latest.is_multiple_of(Self::MAX_PER_INTERVAL).then_some(Mark::Host));
        marks.extend(is_new_round.then_some(Mark::Listing));

        let mut remaining = inputs.placed().filter(|id| self.next.is_none_or(|next| *id >= next));
        marks.extend(remaining.by_ref().take(Self::SLICE).map(Mark::Endpoint));
        self.next = remaining.next();

        marks
    }
}
