//! The quick run of an ordinary build: proptest edits the samples, with a fixed seed and without guidance.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestError, TestRunner};

use crate::check;

/// Number of edited samples for each target.
const CASES: u32 = 500;

/// Calls the target with each sample, and then with edited samples. Panics with the smallest failing edit.
pub(crate) fn run(samples: &[Vec<u8>], target: &dyn Fn(&[u8])) {
    for sample in samples {
        check(target, sample).unwrap_or_else(|finding| panic!("{finding}"));
    }

    let config = Config { cases: CASES, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let inputs = edited(samples);

    match TestRunner::new(config).run(&inputs, |input| check(target, &input).map_err(TestCaseError::fail)) {
        Ok(()) => {}
        Err(TestError::Fail(finding, _) | TestError::Abort(finding)) => panic!("{finding}"),
    }
}

/// Returns a strategy that replaces a few bytes of a sample, or the end of a sample.
fn edited(samples: &[Vec<u8>]) -> impl Strategy<Value = Vec<u8>> + use<> {
    // The bytes of the samples include the separators and tags of the format.
    let byte = prop_oneof![any::<u8>(), select(samples.concat())];
    let removed = prop_oneof![9 => 0..3_usize, 1 => Just(usize::MAX)];
    let edits = (select(samples.to_vec()), any::<Index>(), removed, vec(byte, 0..3));

    edits.prop_map(|(mut sample, position, removed, inserted)| {
        let start = position.index(sample.len() + 1);
        let end = start.saturating_add(removed).min(sample.len());

        sample.splice(start..end, inserted);
        sample
    })
}
