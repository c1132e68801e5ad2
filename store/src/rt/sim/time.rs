//! The simulated clock, with the methods of tokio's that the store and the daemon use.

use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;

use super::executor::{START, Shared, world};
use crate::model::time::Timestamp;

/// Start time of every simulation.
pub const EPOCH: Timestamp = Timestamp(1_790_000_000_000);

/// Time of the simulated clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl Instant {
    /// Returns the current time.
    pub fn now() -> Self {
        Self(world().lock().now)
    }

    /// Returns the time that has passed since.
    pub fn elapsed(&self) -> Duration {
        Self::now() - *self
    }

    /// Returns the time since an earlier time; zero for a later time.
    pub fn saturating_duration_since(&self, earlier: Self) -> Duration {
        *self - earlier
    }

    /// Returns the time since the start of the simulation.
    pub fn elapsed_since_start(self) -> Duration {
        self.0.saturating_sub(START)
    }
}

impl openraft::Instant for Instant {
    fn now() -> Self {
        Self::now()
    }

    fn checked_add(&self, time: Duration) -> Option<Self> {
        self.0.checked_add(time).map(Self)
    }

    fn checked_sub(&self, time: Duration) -> Option<Self> {
        self.0.checked_sub(time).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, time: Duration) -> Self {
        Self(self.0 - time)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, time: Duration) {
        self.0 -= time;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// Future that ends at a time.
pub struct Sleep {
    world: Shared,
    deadline: Duration,
    /// Orders the timers with one deadline.
    number: u64,
}

impl fmt::Debug for Sleep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sleep").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut world = self.world.lock();
        if world.now >= self.deadline {
            return Poll::Ready(());
        }

        world.timers.insert((self.deadline, self.number), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.world.lock().timers.remove(&(self.deadline, self.number));
    }
}

/// Error of a future that has not ended in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("deadline has elapsed")]
pub struct Elapsed(());

/// Future with a deadline. As in tokio, a future that is ready at the deadline wins.
#[derive(Debug)]
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    end: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.poll_unpin(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.end.poll_unpin(context).map(|()| Err(Elapsed(()))),
        }
    }
}

/// Returns the current time, so that each simulated member has its own beat.
pub fn origin() -> Instant {
    now()
}

/// Returns the current time.
pub fn now() -> Instant {
    Instant::now()
}

/// Returns the time of a correct clock, in milliseconds since the Unix epoch.
pub fn wall_clock() -> Timestamp {
    EPOCH + now().elapsed_since_start()
}

/// Waits for a duration.
pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(Instant(now().0.saturating_add(duration)))
}

/// Waits until a time.
pub fn sleep_until(deadline: Instant) -> Sleep {
    let world = world();
    let number = world.lock().next_number();
    Sleep { world, deadline: deadline.0, number }
}

/// Limits the duration of a future.
pub fn timeout<F: Future + Send>(duration: Duration, future: F) -> Timeout<F> {
    Timeout { future: Box::pin(future), end: sleep(duration) }
}

/// Limits a future to a deadline.
pub fn timeout_at<F: Future + Send>(deadline: Instant, future: F) -> Timeout<F> {
    Timeout { future: Box::pin(future), end: sleep_until(deadline) }
}
