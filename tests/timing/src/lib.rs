//! Bounds on time. The result of a test must not depend on the machine's speed, so only `make bench` enforces a bound:
//! it runs these tests one at a time, on an idle machine.

use std::env;
use std::panic::Location;
use std::time::Duration;

/// Prints a measured time beside its bound.
///
/// # Panics
///
/// `PONTOON_TIMED` is set, and the time reaches the bound.
#[track_caller]
pub fn bench_bound(took: Duration, bound: Duration) {
    println!("{}: {took:.2?}, with a bound of {bound:?}", Location::caller());

    if env::var_os("PONTOON_TIMED").is_some() {
        assert!(took < bound, "{took:?} is over the bound of {bound:?}");
    }
}
