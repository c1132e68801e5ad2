//! Further tries for a check that has missed its deadline. On an overloaded host, one such miss proves nothing.

use std::num::NonZero;
use std::{fs, thread};

/// Number of tries on an overloaded host.
const MAX_TRIES: usize = 3;
/// Number of waiting threads for each processor, from which a host counts as overloaded.
const OVERLOAD: f64 = 4.0;

/// Runs a check, and repeats it while the result is late and this host is overloaded.
pub(crate) async fn patiently<T, F: Future<Output = T>>(check: impl Fn() -> F, is_late: impl Fn(&T) -> bool) -> T {
    for _ in 1..MAX_TRIES {
        let result = check().await;
        if !is_late(&result) || !is_overloaded() {
            return result;
        }
    }
    check().await
}

fn is_overloaded() -> bool {
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    load(&fs::read_to_string("/proc/loadavg").unwrap_or_default()) > OVERLOAD * processors as f64
}

/// Returns the higher of the last minute's load and the present number of runnable threads (proc_loadavg(5)).
fn load(loadavg: &str) -> f64 {
    let numbers = loadavg.split([' ', '/']).step_by(3).take(2);
    numbers.filter_map(|number| number.parse().ok()).fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sudden_load_counts_before_the_average_shows_it() {
        assert_eq!(["0.50 9.00 9.00 40/900 77", "12.50 1.00 1.00 1/900 77", ""].map(load), [40.0, 12.5, 0.0]);
    }
}
