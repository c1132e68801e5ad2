//! Waiting for conditions. No other file of the tests may sleep.

use std::env;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Interval between two polls.
const POLL: Duration = Duration::from_millis(20);

/// Returns a time limit multiplied by `PONTOON_TIME_FACTOR`. The factor is 1 by default, and higher on an emulated
/// machine (`tests/kernels/init`).
pub fn time_limit(normal: Duration) -> Duration {
    normal * time_factor()
}

pub(crate) fn time_factor() -> u32 {
    let factor = env::var("PONTOON_TIME_FACTOR").map(|factor| factor.parse().expect("the factor is a whole number"));
    factor.unwrap_or(1)
}

/// Polls `look` until `look` succeeds.
///
/// # Errors
///
/// `look` fails for longer than the [`time_limit`] of `deadline`. The error contains `what` and the last reason.
pub fn wait_for<T>(what: &str, deadline: Duration, mut look: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = time_limit(deadline);
    let start = Instant::now();
    loop {
        let reason = match look() {
            Ok(found) => return Ok(found),
            Err(reason) => reason,
        };
        if start.elapsed() >= deadline {
            bail!("waited {deadline:?} for {what}: {reason:#}");
        }
        thread::sleep(POLL);
    }
}

/// Sleeps for `duration`. Use this function only to delay an action, never to wait for a condition.
pub fn elapse(duration: Duration) {
    thread::sleep(duration);
}
