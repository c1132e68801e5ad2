#!/usr/bin/env bash
# Runs each fuzz target under libFuzzer: `tests/fuzz/run.sh SECONDS`. Then runs the random calls to Docker's plugin for
# the same time. FILTER selects targets by a part of their names. JOBS targets run at once, by default one on each core.
#
# Each target has a folder in target/fuzz/runs, with its log, its findings and its corpus. A run continues with the
# corpus of the earlier runs.
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source-path=SCRIPTDIR
source "${BASH_SOURCE[0]%/*}/../setup/cache.sh"
check_cargo
cd "$root"

# libFuzzer reads 0 as "no limit".
seconds=${1:-}
[[ $seconds =~ ^[1-9][0-9]*$ ]] || { echo "The duration \"$seconds\" is invalid: use 1 second or more." >&2; exit 2; }

runs=$target/fuzz/runs
row='%-58s %10s %15s %13s\n'
# Exit status of `timeout`.
timed_out=124
# This scenario calls a real daemon, so libFuzzer cannot guide the scenario.
scenario=plugin::fuzz::random_calls_are_answered_and_leave_nothing

# The flags of cargo-fuzz, without the sanitizer, which needs a nightly compiler. The code counts the edges that it takes,
# and reports the operands of its comparisons.
flags=(--cfg libfuzzer -Cpasses=sancov-module
  -Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares})

# Builds the unit tests of the crates that use pontoon-fuzz, and prints the paths of the programs.
build() {
  local packages
  mapfile -t packages < <(cargo metadata --locked --no-deps --format-version 1 |
    jq -r '.packages[] | select(any(.dependencies[]; .name == "pontoon-fuzz")) | "--package=\(.name)"')

  # With `--target`, the flags do not reach the build scripts. The only default feature is jemalloc, which no test uses.
  RUSTFLAGS="${flags[*]}" cargo test --locked --no-run --lib "${packages[@]}" --no-default-features \
    --config tests/fuzz/profile.toml --profile fuzz --target host-tuple --target-dir "$target/fuzz" \
    --message-format json-render-diagnostics | jq -r '.executable // empty'
}

# Prints the names of the selected targets in a program.
targets_in() {
  "$1" --list --format terse "${FILTER:-}" | sed -nE 's/^((.*::)?fuzz_[a-z0-9_]+): test$/\1/p'
}

# Runs one target, and prints its row: `fuzz PROGRAM NAME`. A failed run leaves a file `failure` in the target's folder.
fuzz() {
  local folder=$runs/${2//::/.} status=0 inputs first last
  mkdir -p "$folder"
  rm -f "$folder"/{crash,oom,timeout}-*

  # libFuzzer ignores its own alarm if another thread of the test program gets the signal. So `timeout` aborts a target
  # that hangs, and libFuzzer saves the input.
  PONTOON_FUZZ_SECONDS=$seconds PONTOON_FUZZ_FOLDER=$folder timeout --foreground --signal ABRT $((seconds + 60)) \
    "$1" --exact "$2" --nocapture >"$folder/log" 2>&1 || status=$?

  # The lines of libFuzzer look like `#4096 DONE cov: 512 ft: …`.
  first=$(awk '$2 == "INITED" { print $4 }' "$folder/log")
  inputs=$(awk '$2 == "DONE" { print substr($1, 2) }' "$folder/log")
  last=$(awk '$2 == "DONE" { print $4 }' "$folder/log")

  # A test that has not called libFuzzer also ends with status 0.
  if [[ $status -eq 0 && -n $inputs ]]; then
    # shellcheck disable=SC2059 # The heading shares the format.
    printf "$row" "$2" "$inputs" "$first" "$last"
  else
    echo "$2 FAILED"
    describe_failure "$2" "$folder" "$status" >"$folder/failure"
  fi
}

# Prints the cause of a failure, and the input as a Rust literal: `describe_failure NAME FOLDER STATUS`.
describe_failure() {
  local file
  printf '\n%s failed. The whole log is %s\n' "$1" "$2/log"
  [[ $3 -ne $timed_out ]] || echo "the target hung"

  # Omits the progress of libFuzzer, and its last words, which repeat the input in the syntax of C.
  sed -E '/^(#[0-9]+|INFO:|running 1 test|$)|NEW_FUNC|_sanitizer_/d; /libFuzzer: deadly signal|^MS:/,$d' "$2/log"

  # After a hang or a stack overflow, the test could not print its input.
  ! grep -q '^input: b"' "$2/log" || return 0
  for file in "$2"/{crash,oom,timeout}-*; do
    [[ ! -f $file ]] || printf 'input: b"%s"\n' "$(od -An -v -tx1 "$file" | tr -d '\n' | sed 's/ /\\x/g')"
  done
}

programs=$(build)
rm -f "$runs"/*/failure

started=0
while read -r program; do
  names=$(targets_in "$program")
  for name in $names; do
    # shellcheck disable=SC2059 # The rows share the format.
    [[ $started -gt 0 ]] || printf "$row" target inputs 'edges at start' 'edges at end'
    [[ $started -lt ${JOBS:-$(nproc)} ]] || wait -n

    fuzz "$program" "$name" &
    started=$((started + 1))
  done
done <<<"$programs"
wait

if compgen -G "$runs/*/failure" >/dev/null; then
  cat "$runs"/*/failure >&2
  exit 1
fi

if [[ $scenario == *"${FILTER:-}"* ]]; then
  tests/setup.sh test
  PONTOON_FUZZ_SECONDS=$seconds tests/run.sh fuzz
elif [[ $started -eq 0 ]]; then
  echo "No fuzz target has \"$FILTER\" in its name. git grep 'fn fuzz_' lists the targets." >&2
  exit 1
fi
