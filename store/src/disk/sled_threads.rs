//! Start of sled's seven threads for I/O. Each of these threads would wake once a second, and find no work.

use std::thread;

use futures::executor::block_on;
use nix::sys::prctl::set_timerslack;

/// Delay for the timeouts of sled's threads, in nanoseconds. Work still wakes the threads at once.
const TIMER_SLACK: u64 = 60_000_000_000;

/// Opens sled, and starts its threads with a large timer slack. A thread inherits the slack of its creator (prctl(2)).
pub(super) fn open_with_slack(config: &sled::Config) -> sled::Result<sled::Db> {
    let open = || {
        // Without the slack, the daemon only wakes more often.
        let _ = set_timerslack(TIMER_SLACK);
        let db = config.open()?;
        // The first work starts the threads.
        block_on(db.flush_async())?;
        Ok(db)
    };
    thread::scope(|scope| {
        let opening = thread::Builder::new().spawn_scoped(scope, open)?;
        opening.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
