#!/usr/bin/env bash
# Runs cargo-mutants on the pure crates, and compares the missed mutants with missed.txt. The arguments go to
# cargo-mutants: `--file alloc.rs` selects a file, and `--iterate` skips the mutants that earlier runs have caught.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# The mutants are planted in a copy of the checkout, which keeps its build between runs.
copy=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}")/mutants
mkdir -p "$copy"
(cd "$here/../.." && git ls-files -z --cached --others --exclude-standard | xargs -0 cp -a --parents -t "$copy")
cd "$copy"

# These settings save time for each mutant. RUSTC_BOOTSTRAP allows the option --fail-fast of the test harness.
PATH=$(rustc --print sysroot)/bin:${copy%/*}/tools/bin:$PATH
export CARGO_TARGET_DIR=$copy/target CARGO_INCREMENTAL=1 RUSTFLAGS='--cap-lints=allow -Cprefer-dynamic'
export RUSTC_BOOTSTRAP=1 RUST_BACKTRACE=0 RUST_TEST_THREADS=1
export PROPTEST_CASES=32 PROPTEST_RNG_SEED=1 PROPTEST_MAX_SHRINK_ITERS=0 PROPTEST_DISABLE_FAILURE_PERSISTENCE=1
# Some mutants allocate memory in an endless loop. The unit is KiB.
ulimit -v $((8 << 20)) -c 0
# These tests of scale take many times longer than all other tests together.
slow=(--skip thousand --skip steps_come_to_an_end --skip the_latest_are_kept)

status=0
cargo-mutants mutants --in-place --no-shuffle --package pontoon-model --package pontoon-rules --cargo-arg=--lib \
  --exclude '**/fixtures*/**' --exclude fixtures.rs --exclude memory.rs --exclude '**/codec/**' "$@" -- -- -Zunstable-options --fail-fast "${slow[@]}" || status=$?
# Status 2 reports missed mutants, and status 3 reports timeouts.
[[ $status == [023] ]] || exit "$status"

cd mutants.out
export LC_ALL=C
caught=$(wc -l <caught.txt) timeouts=$(wc -l <timeout.txt) missed=$(wc -l <missed.txt) unviable=$(wc -l <unviable.txt)
viable=$((caught + timeouts + missed))
echo "$((viable + unviable)) mutants: $unviable unviable, $caught caught, $timeouts timeouts, $missed missed"

# Mutants of one function can have the same name. Each of these mutants needs its own line in the list.
sed -E 's/:[0-9]+:[0-9]+:/:/' missed.txt | sort >found
sed -E '/^(#|$)/d' "$here/missed.txt" | sort >listed
status=0
fail() { printf 'mutants: %s\n' "$1" >&2; status=1; }
unlisted=$(comm -23 found listed) stale=$(comm -13 found listed)
[[ -z $unlisted ]] || fail "no test catches these mutants; add tests, or reasons in tests/mutants/missed.txt:
$unlisted"
# Only a complete run shows the share and the stale lines.
if [[ $# -eq 0 ]]; then
  ((missed * 100 <= viable * 2)) || fail "the tests miss $missed of $viable viable mutants, more than 2 %; add tests"
  [[ -z $stale ]] || fail "these mutants are caught or gone; remove their lines from tests/mutants/missed.txt:
$stale"
fi
exit "$status"
