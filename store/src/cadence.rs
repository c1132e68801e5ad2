//! Common beat of a daemon's periodic work, so that an idle process wakes once for all tasks.

use std::time::Duration;

use crate::rt::{Instant, now, origin};

/// Beats at equal intervals, counted from the start of the runtime.
#[derive(Debug, Clone, Copy)]
pub struct Cadence {
    start: Instant,
    period: Duration,
}

impl Default for Cadence {
    /// Returns the beat of the default heartbeats.
    fn default() -> Self {
        Self::new(Self::PERIOD)
    }
}

impl Cadence {
    /// Default time between two beats. tokio keeps distant timers in slots of 64 ms, and wakes at the beginning of a
    /// slot (tokio: `runtime/time/wheel`). A timer at any other time causes a second wake-up.
    pub(crate) const PERIOD: Duration = Duration::from_millis(3 * 64);

    pub(crate) fn new(period: Duration) -> Self {
        Self { start: origin(), period }
    }

    /// Returns every second beat: the beat of an idle cluster.
    pub(crate) fn slow(self) -> Self {
        Self { period: self.period * 2, ..self }
    }

    /// Returns the beat that is nearest to the end of a pause. A pause of up to half a period keeps its length. A pause
    /// of two periods or more ends on a beat of an idle cluster.
    pub fn after(self, pause: Duration) -> Instant {
        let beats = if pause >= self.slow().period { self.slow() } else { self };
        if pause <= self.period / 2 { now() + pause } else { beats.last_until(now() + pause + beats.period / 2) }
    }

    /// Returns the last beat within a pause, or the end of a pause without a beat.
    pub(crate) fn within(self, pause: Duration) -> Instant {
        let now = now();
        Some(self.last_until(now + pause)).filter(|beat| *beat > now).unwrap_or(now + pause)
    }

    fn last_until(self, end: Instant) -> Instant {
        let age = end - self.start;
        self.start + (age - Duration::from_nanos_u128(age.as_nanos() % self.period.as_nanos()))
    }
}
