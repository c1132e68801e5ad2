#!/usr/bin/env bash
# Tests the mutants of the pure crates, and compares the missed mutants with missed.txt. The arguments go to
# cargo-mutants, which lists the mutants: `--file alloc.rs` selects a file. `--iterate` skips the mutants that earlier
# runs have caught.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# The mutants are planted in a copy of the checkout, which keeps its build between runs.
copy=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}")/mutants
mkdir -p "$copy"
(cd "$here/../.." && git ls-files -z --cached --others --exclude-standard | xargs -0 cp -a --parents -t "$copy")
cd "$copy"

# These settings save time for each mutant. RUSTC_BOOTSTRAP allows the option --fail-fast of the test harness.
PATH=$(rustc --print sysroot)/bin:${copy%/*}/tools/bin:$PATH
export CARGO_TARGET_DIR=$copy/target CARGO_INCREMENTAL=1 RUSTFLAGS=--cap-lints=allow
export RUSTC_BOOTSTRAP=1 RUST_BACKTRACE=0 RUST_TEST_THREADS=1
export PROPTEST_CASES=32 PROPTEST_RNG_SEED=1 PROPTEST_MAX_SHRINK_ITERS=0 PROPTEST_DISABLE_FAILURE_PERSISTENCE=1
# Each copy of a function's body has variables of its own.
export RUST_MIN_STACK=$((32 << 20)) LC_ALL=C

# Each line of this file has a verdict and a mutant.
touch verdicts
if [[ " $* " == *" --iterate "* ]]; then sed -i '/^Missed /d' verdicts; else : >verdicts; fi

for folder in store/model node/rules; do
  echo "Testing the mutants of $folder. The verdicts go to $copy/verdicts."
  cargo-mutants mutants --list --json --package "pontoon-${folder#*/}" \
    --exclude '**/fixtures*/**' --exclude fixtures.rs --exclude memory.rs --exclude '**/codec/**' "$@" |
    jq --rawfile verdicts verdicts '($verdicts | INDEX(split("\n")[]; sub("^\\w+ "; ""))) as $known | map(select($known[.name] | not))' >open.json
  ../debug/mutants "$folder" <open.json >>verdicts
done

count() { grep -c "^$1 " verdicts || true; }
caught=$(count Caught) timeouts=$(count Timeout) missed=$(count Missed) unviable=$(count Unviable)
viable=$((caught + timeouts + missed))
echo "$((viable + unviable)) mutants: $unviable unviable, $caught caught, $timeouts timeouts, $missed missed"

# Mutants of one function can have the same name. Each of these mutants needs its own line in the list.
sed -nE 's/^Missed ([^:]+):[0-9]+:[0-9]+:/\1:/p' verdicts | sort >found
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
