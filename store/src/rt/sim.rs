//! Simulated environment for tests of whole clusters. The environment has hosts
//! that can be paused and killed ([`host`]), disks that lose unsynced data ([`fs`]), and links that can be slow or cut
//! ([`link`]). Everything runs on one thread and is determined by one seed.

mod executor;
pub mod fs;
mod host;
pub mod link;
mod rng;
mod time;
pub mod watch;

use std::any::Any;
use std::fmt;
use std::io;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::async_runtime::AsyncRuntime;
use openraft::impls::TokioRuntime;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub use executor::JoinHandle;
use executor::{Executor, JoinError};
pub use host::{Flaw, Host, Run};
pub use rng::SimRng;
pub use time::{EPOCH, Elapsed, Instant, now, origin, sleep, sleep_until, timeout, timeout_at, wall_clock};
use time::{Sleep, Timeout};

/// The simulated runtime. Each task belongs to the host that spawned the task.
///
/// The crate openraft-rt-sim would do, but does not compile with openraft 0.10.2.
pub struct Runtime(Executor);

impl Runtime {
    /// Creates a runtime that is determined by a seed. With `traced`, the runtime records every step.
    pub fn with_seed(seed: u64, traced: bool) -> Self {
        Self(Executor::new(seed, traced))
    }

    /// Returns the steps recorded so far.
    pub fn take_trace(&self) -> Vec<String> {
        self.0.take_trace()
    }
}

impl fmt::Debug for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runtime").finish_non_exhaustive()
    }
}

impl AsyncRuntime for Runtime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match Run::current() {
            Some(run) => executor::spawn(run.scope(future)),
            None => executor::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        *join_error == JoinError::Panicked
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SmallRng::seed_from_u64(executor::world().lock().rng.below(u64::MAX))
    }

    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = watch::Channels;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn new(_threads: usize) -> Self {
        Self::with_seed(0, false)
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    async fn spawn_blocking<F, T>(work: F) -> Result<T, io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        spawn_blocking(work).await.map_err(io::Error::other)
    }
}

/// Spawns a task on the current host.
pub fn spawn<T>(future: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    Runtime::spawn(future)
}

/// Runs blocking work immediately, and returns when the simulated disk operations have ended.
///
/// # Errors
///
/// Never fails; the real version reports a panic.
pub async fn spawn_blocking<F, T>(work: F) -> Result<T, NoPanic>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    let done = work();
    settle().await;
    Ok(done)
}

/// Error of blocking work. No value exists, because a panic of the work is a panic of its caller.
#[derive(Debug, thiserror::Error)]
pub enum NoPanic {}

impl NoPanic {
    /// Stands in for the method of tokio's error.
    pub fn into_panic(self) -> Box<dyn Any + Send> {
        match self {}
    }
}

/// Returns a number that the seed determines.
pub fn random() -> u64 {
    Runtime::thread_rng().random()
}

/// Waits until all earlier operations on the host's files have ended.
pub async fn settle() {
    let Some(run) = Run::current() else { return };
    if let Some(until) = run.busy_until() {
        sleep_until(until).await;
    }
}

/// Simulated thread, which is a task.
#[derive(Debug)]
pub struct Thread;

impl Thread {
    /// Returns immediately. The task needs no join, and may still run.
    ///
    /// # Errors
    ///
    /// Never fails; the real version reports a panic.
    pub fn join(self) -> Result<(), JoinError> {
        Ok(())
    }
}

/// Runs work as a task.
///
/// # Errors
///
/// Never returns an error. The real function has the same signature, and can fail.
pub fn thread(_name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<Thread> {
    drop(spawn(work));
    Ok(Thread)
}
