//! Timing of the reconcile loop.

use std::time::Duration;

use pontoon_store::rt::{Instant, now};

/// Interval of the periodic check. On a host with few containers, the check covers every scope in this time.
const PASS_INTERVAL: Duration = Duration::from_secs(30);

/// Minimum delay after an event to collect further events.
///
/// Events come in bursts while an engine creates networks and starts containers. A pass for each event would slow down
/// the engine.
pub(super) const MIN_DEBOUNCE: Duration = Duration::from_millis(150);

/// Maximum delay after an event to collect further events.
const MAX_DEBOUNCE: Duration = Duration::from_millis(400);

/// Delay after an event, between these limits, as a multiple of the duration of the latest pass. Unrelated events then
/// cannot keep a processor busy.
const DEBOUNCE_FACTOR: u32 = 4;

/// Delay for rules of networks without endpoints on this node. The rules are not urgent: a new endpoint requests a
/// pass.
const IDLE_RULES_DELAY: Duration = Duration::from_millis(400);

/// Delay after the first failure to read the kernel. Each further failure doubles the delay, up to [`PASS_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Timer for passes that no client requests.
#[derive(Debug)]
pub(super) struct PassTimer {
    /// Latest time of the next pass. A request makes a pass earlier.
    pub(super) due: Instant,
    /// Time of the latest slice of the periodic check.
    last_slice: Instant,
    /// Interval between slices.
    slice_interval: Duration,
    /// Delay after an event to collect further events.
    debounce: Duration,
    /// Delay after the next failure.
    retry_delay: Duration,
}

impl PassTimer {
    /// Creates the timing with the first pass due at once.
    pub(super) fn new() -> Self {
        Self {
            due: now(),
            last_slice: now(),
            slice_interval: PASS_INTERVAL,
            debounce: MIN_DEBOUNCE,
            retry_delay: FIRST_RETRY_DELAY,
        }
    }

    /// Schedules the next pass after the end of a pass.
    ///
    /// - `took`: duration of the pass.
    /// - `has_failed`: the kernel could not be read.
    /// - `next_retry`: time of the next retry of a failed step.
    /// - `slices`: number of slices of the periodic check in [`PASS_INTERVAL`].
    pub(super) fn schedule_after_pass(
        &mut self,
        took: Duration,
        has_failed: bool,
        next_retry: Option<Instant>,
        slices: usize,
    ) {
        self.slice_interval = PASS_INTERVAL / u32::try_from(slices).unwrap_or(u32::MAX);
        self.debounce = (took * DEBOUNCE_FACTOR).clamp(MIN_DEBOUNCE, MAX_DEBOUNCE);

        if has_failed {
            self.due = now() + self.retry_delay;
            self.retry_delay = (self.retry_delay * 2).min(PASS_INTERVAL);
        } else {
            self.due = self.last_slice + self.slice_interval;
            self.retry_delay = FIRST_RETRY_DELAY;
        }

        if let Some(next_retry) = next_retry {
            self.due = self.due.min(next_retry);
        }
    }

    /// Returns whether the pass that begins now includes a slice of the periodic check.
    pub(super) fn take_slice(&mut self) -> bool {
        let is_due = now() >= self.last_slice + self.slice_interval;
        if is_due {
            self.last_slice = now();
        }
        is_due
    }

    /// Schedules a pass soon, after an event.
    pub(super) fn schedule_soon(&mut self) {
        self.schedule_within(self.debounce);
    }

    /// Schedules a pass for rules of networks without endpoints on this node.
    pub(super) fn schedule_idle_rules(&mut self) {
        self.schedule_within(IDLE_RULES_DELAY);
    }

    /// Never postpones a pass, so a steady stream of events cannot prevent the pass.
    fn schedule_within(&mut self, delay: Duration) {
        self.due = self.due.min(now() + delay);
    }
}
