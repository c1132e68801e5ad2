//! Limit for repeated log lines: the first line at once, then one line a minute with a count.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::rt::Instant;

/// Pause between two log lines about the same subject.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of separate subjects. All further subjects are counted together.
const MAX_SUBJECTS: usize = 256;

/// Recently logged subjects.
#[derive(Debug)]
pub struct Repeats<K>(Mutex<BTreeMap<Option<K>, RecentLines>>);

#[derive(Debug)]
struct RecentLines {
    logged: Instant,
    suppressed: u64,
}

impl<K> Default for Repeats<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord + Clone> Repeats<K> {
    /// Counts an event. Returns `None` if the event must not be logged now, else the number of events since the last
    /// log line.
    pub fn count(&self, what: &K, now: Instant) -> Option<u64> {
        let mut lately = self.0.lock();
        let what = Some(what.clone());
        let known = lately.contains_key(&what);
        if !known && lately.len() >= MAX_SUBJECTS {
            lately.retain(|_, lately| now - lately.logged < REPEAT_INTERVAL);
        }
        let place = if known || lately.len() < MAX_SUBJECTS { what } else { None };
        match lately.get_mut(&place) {
            Some(lately) if now - lately.logged < REPEAT_INTERVAL => {
                lately.suppressed += 1;
                None
            }
            Some(lately) => {
                lately.logged = now;
                Some(std::mem::take(&mut lately.suppressed))
            }
            None => {
                lately.insert(place, RecentLines { logged: now, suppressed: 0 });
                Some(0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::now;

    #[test]
    fn each_message_is_logged_once_per_interval() {
        let (repeats, start) = (Repeats::default(), now());
        assert_eq!(repeats.count(&1, start), Some(0));
        assert_eq!([(); 1_000].map(|()| repeats.count(&1, start)), [None; 1_000]);
        assert_eq!(repeats.count(&2, start), Some(0));
        assert_eq!(repeats.count(&1, start + REPEAT_INTERVAL), Some(1_000));
        assert_eq!(repeats.count(&1, start + REPEAT_INTERVAL), None);
    }

    #[test]
    fn many_take_no_more_memory() {
        let (repeats, start) = (Repeats::default(), now());
        let logged = (0..100_000).filter(|number| repeats.count(number, start).is_some());
        assert_eq!(logged.count(), MAX_SUBJECTS + 1);
        assert!(repeats.0.lock().len() <= MAX_SUBJECTS + 1);
        assert!(repeats.count(&7_000_000, start + REPEAT_INTERVAL).is_some(), "there is room again");
    }
}
