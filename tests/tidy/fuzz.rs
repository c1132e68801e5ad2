//! Rule for fuzz targets: `make fuzz` runs the tests whose names begin with `fuzz_`, and only these tests.

use crate::files::{Tree, code};
use crate::{expect_found, expect_none};

/// Finds the files in which the number of names `fuzz_…` differs from the number of calls of the fuzzer.
fn misnamed(tree: &Tree) -> Vec<String> {
    let mut offences = Vec::new();

    for (path, text) in tree.ending(".rs").filter(|(_, text)| text.contains("fuzz")) {
        let code = code(text);
        let names = code.matches("fn fuzz_").count();
        let calls = code.matches("pontoon_fuzz::run(").count();

        if names != calls {
            offences.push(format!(
                "{path}: {names} names begin with fuzz_, but pontoon_fuzz::run has {calls} calls: \
                 give the prefix to each test that calls the function, and to no other test"
            ));
        }
    }
    offences
}

#[test]
fn only_fuzz_targets_have_their_prefix() {
    expect_none(&misnamed(&Tree::read()));
}

#[test]
fn a_misnamed_test_is_found() {
    let target = ("a.rs", "fn fuzz_token() { pontoon_fuzz::run(&samples, parse); }");

    expect_found(misnamed, ("a.rs", "fn fuzz_token(text: String) { parse(text); }"), target);
    expect_found(misnamed, ("a.rs", "fn token() { pontoon_fuzz::run(&samples, parse); }"), target);
}
