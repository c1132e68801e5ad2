//! Feeds a parser with damaged samples. A test whose name begins with `fuzz_` calls [`run`].
//!
//! By default, a target gets the same few inputs in each run. With `PONTOON_FUZZ_SECONDS`, which `make fuzz` sets, it
//! gets new inputs for that time.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestError, TestRunner};

/// Number of inputs for one seed.
const CASES: u32 = 500;
/// Memory that a target may hold at once, in bytes. The samples have a few kilobytes.
const MEMORY: u64 = 16 << 20;
/// Numbers at the edges of their types, and characters with a meaning.
const EDGES: &[&[u8]] = &[
    b"\0",
    b"\x01",
    b"\x7f",
    b"\x80",
    b"\xff",
    b"\xc0\x0c",
    b"\xff\xff",
    b"\0\0\0\0",
    b"\xff\xff\xff\x7f",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\xef\xbb\xbf",
    "é".as_bytes(),
    b"\n",
    b"\"",
    b"-",
    b"/0",
    b"null",
    b"99999999999999999999",
];

/// One damage of a sample.
#[derive(Debug, Clone)]
enum Damage {
    Flip(u8),
    Overwrite(Vec<u8>),
    Insert(Vec<u8>),
    Remove(usize),
    Repeat(usize),
    /// Continues at another place of a sample.
    Splice(Index, Index),
    Cut,
}

fn damage() -> impl Strategy<Value = Damage> {
    let bytes = || prop_oneof![select(EDGES).prop_map(<[u8]>::to_vec), vec(any::<u8>(), 1..4)];
    prop_oneof![
        6 => (0..8_u8).prop_map(Damage::Flip),
        6 => bytes().prop_map(Damage::Overwrite),
        2 => bytes().prop_map(Damage::Insert),
        2 => (1..16_usize).prop_map(Damage::Remove),
        1 => (1..64_usize).prop_map(Damage::Repeat),
        1 => any::<(Index, Index)>().prop_map(|(sample, at)| Damage::Splice(sample, at)),
        1 => Just(Damage::Cut),
    ]
}

fn damaged(samples: &[Vec<u8>], sample: Index, damages: Vec<(Index, Damage)>) -> Vec<u8> {
    let mut bytes = sample.get(samples).clone();
    for (at, damage) in damages {
        let at = at.index(bytes.len().max(1));
        let (length, new) = match damage {
            Damage::Flip(bit) => (1, bytes.get(at).map(|byte| byte ^ (1 << bit)).into_iter().collect()),
            Damage::Overwrite(new) => (new.len(), new),
            Damage::Insert(new) => (0, new),
            Damage::Remove(length) => (length, Vec::new()),
            Damage::Repeat(length) => (0, bytes[at..].iter().take(length).copied().collect()),
            Damage::Splice(other, from) => {
                let other = other.get(samples);
                (bytes.len(), other[from.index(other.len().max(1))..].to_vec())
            }
            Damage::Cut => (bytes.len(), Vec::new()),
        };
        bytes.splice(at..bytes.len().min(at + length), new);
    }
    bytes
}

/// Calls the target with damaged copies of the samples.
///
/// # Panics
///
/// The target panics, or holds more than 16 MiB at once. The message has the smallest such input.
pub fn run(samples: &[Vec<u8>], target: impl Fn(&[u8])) {
    feed(samples, &target);
}

fn feed(samples: &[Vec<u8>], target: &dyn Fn(&[u8])) {
    let seconds = std::env::var("PONTOON_FUZZ_SECONDS").ok();
    let time = seconds.map(|text| Duration::from_secs(text.parse().expect("PONTOON_FUZZ_SECONDS is a number")));
    let rng_seed = if time.is_some() { RngSeed::Random } else { RngSeed::Fixed(1) };
    let inputs = (any::<Index>(), vec((any::<Index>(), damage()), 1..5))
        .prop_map(|(sample, damages)| damaged(samples, sample, damages));
    let (start, mut count) = (Instant::now(), 0);
    while count == 0 || time.is_some_and(|time| start.elapsed() < time) {
        let config = Config { cases: CASES, rng_seed, failure_persistence: None, ..Config::default() };
        let result = TestRunner::new(config).run(&inputs, |bytes| {
            // A panic must not pass through the counter, which would stay in its measurement.
            let mut ended = Ok(());
            let held =
                allocation_counter::measure(|| ended = catch_unwind(AssertUnwindSafe(|| target(&bytes)))).bytes_max;
            ended.unwrap_or_else(|panic| resume_unwind(panic));
            prop_assert!(held <= MEMORY, "{} bytes of input took {held} bytes of memory", bytes.len());
            Ok(())
        });
        match result {
            Ok(()) => count += CASES,
            Err(TestError::Fail(reason, bytes)) => panic!("{reason}\ninput: b\"{}\"", bytes.escape_ascii()),
            Err(aborted) => panic!("{aborted}"),
        }
    }
    println!("{count} inputs");
}
