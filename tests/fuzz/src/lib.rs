//! Feeds a parser with damaged samples. A fuzz target is a unit test whose name begins with `fuzz_`, and which calls
//! [`run`].
//!
//! - `seeded`: in an ordinary build, a target gets the same few inputs in each run.
//! - `guided`: in the build of `make fuzz`, libFuzzer searches for inputs that reach new code.

mod guided;
mod seeded;

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Memory that a target may hold at once, in bytes. The samples have a few kilobytes.
const MAX_MEMORY: u64 = 16 << 20;

/// Calls the target with the samples, and with damaged copies of the samples. Under `make fuzz`, the function ends the
/// process, so the call must be the last statement of its test.
///
/// # Panics
///
/// The target panics, or holds more than 16 MiB at once. The message has the input as a Rust literal.
pub fn run(samples: &[Vec<u8>], target: impl Fn(&[u8])) {
    // Every build compiles both branches, so that the lints of CI see both modules.
    if cfg!(libfuzzer) {
        guided::run(samples, &target);
    } else {
        seeded::run(samples, &target);
    }
}

/// Calls the target with one input. The error describes the finding, and ends with the input.
fn check(target: &dyn Fn(&[u8]), input: &[u8]) -> Result<(), String> {
    // A panic must not pass through the counter, which would stay in its measurement.
    let mut has_panicked = false;
    let memory = allocation_counter::measure(|| {
        has_panicked = catch_unwind(AssertUnwindSafe(|| target(input))).is_err();
    });

    let finding = if has_panicked {
        "the target panicked".to_owned()
    } else if memory.bytes_max > MAX_MEMORY {
        format!("{} bytes of input took {} bytes of memory", input.len(), memory.bytes_max)
    } else {
        return Ok(());
    };

    Err(format!("{finding}\ninput: b\"{}\"", input.escape_ascii()))
}
