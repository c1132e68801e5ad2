//! Waiting for conditions. No other file of the tests may sleep.

use std::env;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Minimum pause between two polls.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// Maximum pause between two polls.
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// Ratio of a pause to the poll before the pause. Most polls start a program, which takes the time of other tests.
const PAUSE_PER_POLL: u32 = 6;

/// Returns a time limit multiplied by `PONTOON_TIME_FACTOR`. The factor is 1 by default, and higher on an emulated
/// machine (`tests/kernels/init`).
pub fn time_limit(normal: Duration) -> Duration {
    normal * time_factor()
}

pub(crate) fn time_factor() -> u32 {
    let factor = env::var("PONTOON_TIME_FACTOR").map(|factor| factor.parse().expect("the factor is a whole number"));
    factor.unwrap_or(1)
}

/// Polls `look` until `look` succeeds. A costly poll gets a long pause, so that waiting leaves the processor idle.
///
/// # Errors
///
/// `look` fails for longer than the [`time_limit`] of `deadline`. The error contains `what` and the last reason.
pub fn wait_for<T>(what: &str, deadline: Duration, look: impl FnMut() -> Result<T>) -> Result<T> {
    poll(what, deadline, MAX_PAUSE, look)
}

/// Polls `look` every 20 ms until `look` succeeds. Use this function to measure a delay.
///
/// # Errors
///
/// As [`wait_for`].
pub fn wait_closely<T>(what: &str, deadline: Duration, look: impl FnMut() -> Result<T>) -> Result<T> {
    poll(what, deadline, MIN_PAUSE, look)
}

fn poll<T>(what: &str, deadline: Duration, max_pause: Duration, mut look: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = time_limit(deadline);
    let start = Instant::now();
    loop {
        let polled = Instant::now();
        let reason = match look() {
            Ok(found) => return Ok(found),
            Err(reason) => reason,
        };
        if start.elapsed() >= deadline {
            bail!("waited {deadline:?} for {what}: {reason:#}");
        }
        thread::sleep((polled.elapsed() * PAUSE_PER_POLL).clamp(MIN_PAUSE, max_pause));
    }
}

/// Sleeps for `duration`. Use this function only to delay an action, never to wait for a condition.
pub fn elapse(duration: Duration) {
    thread::sleep(duration);
}
