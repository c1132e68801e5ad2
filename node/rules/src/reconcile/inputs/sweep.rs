//! The periodic check.

use pontoon_model::id::EndpointId;

use super::Inputs;
use crate::reconcile::scope::Mark;

/// The periodic check, which finds changes without an event. A round has several slices, each with some containers.
#[derive(Debug, Default)]
pub struct Sweep {
    /// First endpoint of the next slice. `None`: a new round begins.
    next: Option<EndpointId>,
}

impl Sweep {
    /// Number of endpoints in a slice.
    const SLICE: usize = 32;

    /// Returns the number of slices in a round.
    pub fn slices(inputs: &Inputs) -> usize {
        inputs.placed().len().div_ceil(Self::SLICE).max(1)
    }

    /// Returns the marks of the next slice. The first slice of a round has all scopes besides containers.
    pub fn advance(&mut self, inputs: &Inputs) -> Vec<Mark> {
        let is_new_round = self.next.is_none();
        let mut marks = if is_new_round { vec![Mark::Host, Mark::Listing] } else { Vec::new() };

        let mut remaining = inputs.placed().into_iter().filter(|id| self.next.is_none_or(|next| *id >= next));
        marks.extend(remaining.by_ref().take(Self::SLICE).map(Mark::Endpoint));
        self.next = remaining.next();

        marks
    }
}
