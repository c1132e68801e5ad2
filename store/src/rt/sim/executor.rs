//! The simulated runtime's tasks and clock. Tasks run on one thread, in the order of their wake-ups. When no task can run,
//! the clock jumps to the next timer.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::SimRng;

/// Time of the clock at the start. Code can subtract a timeout from the present time.
pub(super) const START: Duration = Duration::from_hours(24);
/// Maximum number of rounds of the tasks at one time. Tasks that need more never wait for anything.
const MAX_ROUNDS: u32 = 1_000_000;

thread_local! {
    static CURRENT: RefCell<Option<Shared>> = const { RefCell::new(None) };
}

type Task = BoxFuture<'static, ()>;
pub(super) type Shared = Arc<Mutex<World>>;

/// The part of an executor that its tasks use.
pub(super) struct World {
    pub(super) now: Duration,
    /// Waiting timers, by deadline and number.
    pub(super) timers: BTreeMap<(Duration, u64), Waker>,
    pub(super) rng: SimRng,
    /// Tasks that have not joined the others yet.
    spawned: Vec<Task>,
    last_number: u64,
    /// `None`: the steps are not recorded.
    trace: Option<Vec<String>>,
}

impl World {
    /// Returns a new number for a task or a timer.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Moves the clock to the next deadline. Returns the timers that end then, the oldest first.
    fn advance(&mut self) -> Vec<Waker> {
        let (&(deadline, _), _) = self.timers.first_key_value().expect("all tasks wait, and none for a time");
        self.now = deadline;

        self.timers.extract_if(..=(deadline, u64::MAX), |_, _| true).map(|(_, waker)| waker).collect()
    }
}

/// Returns the world of the executor that runs on this thread.
pub(super) fn world() -> Shared {
    CURRENT.with_borrow(|current| current.clone().expect("only simulated code has the simulated runtime"))
}

/// Makes a world the current one, until dropped.
struct Entered(Option<Shared>);

impl Entered {
    fn new(world: &Shared) -> Self {
        Self(CURRENT.replace(Some(Arc::clone(world))))
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Tells the executor that a task can run.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Owner of the tasks.
pub(super) struct Executor {
    world: Shared,
    /// Mutex: a runtime must be `Sync`.
    tasks: Mutex<FuturesUnordered<Task>>,
}

impl Executor {
    pub(super) fn new(seed: u64, traced: bool) -> Self {
        let world = World {
            now: START,
            timers: BTreeMap::new(),
            // The simulation's other generators begin with the seed itself.
            rng: SimRng::new(!seed),
            spawned: Vec::new(),
            last_number: 0,
            trace: traced.then(Vec::new),
        };
        Self { world: Arc::new(Mutex::new(world)), tasks: Mutex::default() }
    }

    pub(super) fn take_trace(&self) -> Vec<String> {
        self.world.lock().trace.as_mut().map(mem::take).unwrap_or_default()
    }

    /// Runs the tasks until a future ends. Panics if the tasks wait for each other, or never wait.
    pub(super) fn block_on<F: Future>(&mut self, future: F) -> F::Output {
        let _entered = Entered::new(&self.world);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut context = Context::from_waker(&waker);
        let mut future = pin!(future);
        let mut rounds = 0;

        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return output;
            }

            let tasks = self.tasks.get_mut();
            tasks.extend(mem::take(&mut self.world.lock().spawned));
            while tasks.poll_next_unpin(&mut context) == Poll::Ready(Some(())) {}

            if woken.0.swap(false, Ordering::Relaxed) || !self.world.lock().spawned.is_empty() {
                rounds += 1;
                assert!(rounds < MAX_ROUNDS, "a task keeps the clock from advancing");
            } else {
                rounds = 0;
                let ended = self.world.lock().advance();
                ended.into_iter().for_each(Waker::wake);
            }
        }
    }
}

impl Drop for Executor {
    /// The destructors in a task can read the clock, and spawn further tasks.
    fn drop(&mut self) {
        let _entered = Entered::new(&self.world);
        self.tasks.get_mut().clear();

        loop {
            let spawned = mem::take(&mut self.world.lock().spawned);
            if spawned.is_empty() {
                return;
            }
        }
    }
}

/// Reason why a task has no output.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The task has panicked.
    #[error("the task has panicked")]
    Panicked,
    /// The runtime has ended before the task.
    #[error("the runtime has ended")]
    Cancelled,
}

/// Handle of a task. The task goes on without its handle.
#[derive(Debug)]
pub struct JoinHandle<T>(oneshot::Receiver<Result<T, JoinError>>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context).map(|sent| sent.unwrap_or(Err(JoinError::Cancelled)))
    }
}

/// Adds a task to the current executor.
pub(super) fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let (sender, receiver) = oneshot::channel();
    let task = AssertUnwindSafe(future).catch_unwind().map(move |outcome| {
        // Nobody may wait for the output.
        let _ = sender.send(outcome.map_err(|_| JoinError::Panicked));
    });

    add(task.boxed());
    JoinHandle(receiver)
}

fn add(mut task: Task) {
    let shared = world();
    let mut own = shared.lock();

    if own.trace.is_some() {
        let number = own.next_number();
        task = poll_fn(move |context| {
            record_poll(number);
            task.poll_unpin(context)
        })
        .boxed();
    }
    own.spawned.push(task);
}

fn record_poll(task: u64) {
    let world = world();
    let World { now, rng, trace, .. } = &mut *world.lock();
    trace.get_or_insert_default().push(format!("{now:?}: task {task} runs, {rng:?}"));
}
