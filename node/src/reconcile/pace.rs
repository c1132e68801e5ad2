//! Timing of the reconcile loop.

use std::time::Duration;

use pontoon_store::rt::{Instant, now};

/// Time in which the periodic check covers every scope.
const PASS_INTERVAL: Duration = Duration::from_secs(30);

/// Minimum and maximum delay after an event to collect further events.
///
/// Events come in bursts while an engine creates networks and starts containers. A pass for each event would slow down
/// the engine. Between the limits, the delay is four times the duration of the latest pass, so that unrelated events
/// cannot keep a processor busy.
pub(super) const DEBOUNCE: (Duration, Duration) = (Duration::from_millis(150), Duration::from_millis(400));

/// Delay for rules of networks without endpoints on this node. The rules are not urgent: a new endpoint requests a
/// pass.
const IDLE_RULES_DELAY: Duration = Duration::from_millis(400);

/// Delay after the first failure to read the kernel. Each further failure doubles the delay, up to [`PASS_INTERVAL`].
const FIRST_RETRY: Duration = Duration::from_millis(200);

/// Timer for passes that no client requests.
#[derive(Debug)]
pub(super) struct PassTimer {
    /// Latest time of the next pass. A request makes a pass earlier.
    pub(super) due: Instant,
    /// Time of the latest slice of the periodic check.
    swept: Instant,
    /// Interval between slices.
    slice: Duration,
    /// Delay after an event to collect further events.
    debounce: Duration,
    /// Delay after the next failure.
    retry: Duration,
}

impl PassTimer {
    /// Creates the timing with the first pass due at once.
    pub(super) fn new() -> Self {
        Self { due: now(), swept: now(), slice: PASS_INTERVAL, debounce: DEBOUNCE.0, retry: FIRST_RETRY }
    }

    /// Schedules the next pass after a pass that took `took`. `failed`: the kernel could not be read. `next`: time of
    /// the next retry of a failed step. `slices`: number of slices in a round of the periodic check.
    pub(super) fn after(&mut self, took: Duration, failed: bool, next: Option<Instant>, slices: usize) {
        self.slice = PASS_INTERVAL / u32::try_from(slices).unwrap_or(u32::MAX);
        self.debounce = (took * 4).clamp(DEBOUNCE.0, DEBOUNCE.1);
        self.due = if failed { now() + self.retry } else { self.swept + self.slice };
        self.due = next.map_or(self.due, |next| self.due.min(next));
        self.retry = if failed { (self.retry * 2).min(PASS_INTERVAL) } else { FIRST_RETRY };
    }

    /// Returns whether the pass that begins now includes a slice of the periodic check.
    pub(super) fn take_slice(&mut self) -> bool {
        let is_due = now() >= self.swept + self.slice;
        self.swept = if is_due { now() } else { self.swept };
        is_due
    }

    /// Schedules a pass soon, after an event.
    pub(super) fn hurry(&mut self) {
        self.within(self.debounce);
    }

    /// Schedules a pass for rules of networks without endpoints on this node.
    pub(super) fn ahead(&mut self) {
        self.within(IDLE_RULES_DELAY);
    }

    fn within(&mut self, wait: Duration) {
        self.due = self.due.min(now() + wait);
    }
}
