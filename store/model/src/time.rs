//! Points in time.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

/// A point in time, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns the time that has passed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Adds whole milliseconds. A sum that is too large becomes the last timestamp.
impl Add<Duration> for Timestamp {
    type Output = Self;

    fn add(self, later: Duration) -> Self {
        Self(self.0.saturating_add(millis(later)))
    }
}

impl AddAssign<Duration> for Timestamp {
    fn add_assign(&mut self, later: Duration) {
        *self = *self + later;
    }
}

/// Subtracts whole milliseconds. A result before the Unix epoch becomes the Unix epoch.
impl Sub<Duration> for Timestamp {
    type Output = Self;

    fn sub(self, earlier: Duration) -> Self {
        Self(self.0.saturating_sub(millis(earlier)))
    }
}

/// Shows the whole second in UTC, as in RFC 3339.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        jiff::Timestamp::from(*self).fmt(f)
    }
}

/// Converts to a whole second. A time after the last `jiff::Timestamp` becomes the last `jiff::Timestamp`.
impl From<Timestamp> for jiff::Timestamp {
    fn from(time: Timestamp) -> Self {
        let second = i64::try_from(time.0 / 1_000).ok().and_then(|second| Self::from_second(second).ok());
        second.unwrap_or(Self::MAX)
    }
}

/// Returns a duration in whole milliseconds.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_stays_within_its_range() {
        let (first, second, last) = (Timestamp(0), Duration::from_secs(1), Timestamp(u64::MAX));
        assert_eq!((first + second, first - second), (Timestamp(1_000), first));
        assert_eq!((last + second, last + Duration::MAX), (last, last));
        assert_eq!((first.since(last), (first + second).since(first)), (Duration::ZERO, second));
    }

    #[test]
    fn a_timestamp_is_shown_as_a_whole_second_in_utc() {
        assert_eq!(Timestamp(1_790_000_000_999).to_string(), "2026-09-21T14:13:20Z");
        assert_eq!(Timestamp(u64::MAX).to_string(), jiff::Timestamp::MAX.to_string());
    }
}
