//! Positions in the replicated log.

use std::fmt;
use std::ops::{Add, AddAssign};

/// Index of an entry in the replicated log.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(pub u64);

impl LogIndex {
    /// Index of an empty state. Every command has a greater index.
    pub const ZERO: Self = Self(0);

    /// Returns the number of entries after `earlier` up to this index, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Adds a number of entries.
impl Add<u64> for LogIndex {
    type Output = Self;

    fn add(self, entries: u64) -> Self {
        Self(self.0 + entries)
    }
}

impl AddAssign<u64> for LogIndex {
    fn add_assign(&mut self, entries: u64) {
        *self = *self + entries;
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Shows only the number, because messages quote values that contain an index.
impl fmt::Debug for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distance_of_two_indexes_is_a_count() {
        let mut later = LogIndex(4);
        later += 3;
        assert_eq!((later, later.since(LogIndex(4)), LogIndex(4).since(later)), (LogIndex(7), 3, 0));
    }

    #[test]
    fn an_index_is_shown_as_a_number() {
        assert_eq!(format!("{0} {0:?} {0:03}", LogIndex(7)), "7 7 007");
    }
}
