//! Runtime environment of the store: tasks, time, threads and files. By default, tokio and the operating system provide
//! the environment. With the feature `sim`, a simulated host provides a clock, a disk and links, and the rest of the
//! store runs unchanged (store/src/rt/sim.rs).

#[cfg(not(feature = "sim"))]
mod real;
#[cfg(feature = "sim")]
pub mod sim;

#[cfg(not(feature = "sim"))]
pub use real::{
    Elapsed, Instant, JoinHandle, Runtime, Thread, fs, now, origin, settle, sleep, sleep_until, spawn, spawn_blocking,
    thread, timeout, timeout_at, wall_clock, watch,
};
#[cfg(feature = "sim")]
pub use sim::{
    Elapsed, Instant, JoinHandle, Runtime, Thread, fs, now, origin, settle, sleep, sleep_until, spawn, spawn_blocking,
    thread, timeout, timeout_at, wall_clock, watch,
};
