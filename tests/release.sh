#!/usr/bin/env bash
# The tests that take too long for CI. `make release` runs this script.
# `tests/release.sh tunnels` runs only the steps whose names match this regular expression.
#
# The tests take hours. So a failed step does not stop the others, and the next run on the same commit omits the steps
# that have passed. The table at the end has the results of all runs on this commit.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
unset FILTER SEED MAKEFLAGS MAKELEVEL PONTOON_BUILT

# The results count for the commit.
[[ -z $(git status --porcelain) ]] || { echo "There are changes without a commit: git status" >&2; exit 2; }

selection=${1:-.}
logs=${CARGO_TARGET_DIR:-target}/release-steps/$(git rev-parse --short HEAD)
mkdir -p "$logs"
touch "$logs/steps"
rm -f "$logs/failed"
source tests/steps.sh
trap summary EXIT

# Runs make as a step, unless the step has passed: `once NAME ARGUMENT…`.
once() {
  [[ $1 =~ $selection ]] || return 0
  grep -Eq "^$1 +passed" "$logs/steps" || step "$1" make "${@:2}" || touch "$logs/failed"
}

# The guests' clocks count instructions, so the emulators can wait for the processor. Only their limit must be longer.
emulated() {
  LIMIT=10800 once "$1-$2" "test-$1" KERNELS="$2"
}

older_kernels() {
  emulated kernels bullseye
  emulated kernels bookworm
  emulated tunnels bookworm
}

newest_kernel_and_simulation() {
  emulated kernels trixie
  emulated tunnels trixie
  once planted test-sim
  once sim sim
}

# Two steps must not wait for the lock of apt or of cargo.
for purpose in slow consul distributions fuzz check; do tests/setup.sh "$purpose"; done
tests/setup.sh kernels bullseye bookworm trixie
tests/run.sh
export PONTOON_BUILT=1

beside older_kernels
beside newest_kernel_and_simulation

once slow test-slow

# CI repeats the same few seeds. `chaos` and `fuzz` draw their own, and a failure prints its seed or its input.
PONTOON_SEED=$RANDOM once long test-long
once engines test-engines
once packages test-packages
once compose test-compose
# CI upgrades from the last release only. That release comes last, because its programs stay linked.
for release in 089c671 c5b1424 7469cc8 2dace9c0 a7da4e1c 6fdff3a2; do
  once "rolling-$release" test-upgrade FROM="$release" FILTER=old_daemons_are_replaced
  once "starts-$release" test-upgrade FROM="$release" FILTER=start_beside_an_old_daemon_and
done
for engine in 20.10 26.1 newest; do
  once "oracle-$engine" oracle ENGINE="$engine" FIRST_SEED=$((RANDOM * 100))
  once "application-$engine" application ENGINE="$engine" FIRST_SEED=$((RANDOM * 100 + 1))
done
for engine in newest podman; do
  once "resolvers-$engine" resolvers ENGINE="$engine" FIRST_SEED=$((RANDOM * 100))
done
once application-podman application ENGINE=podman SEEDS=12 FIRST_SEED=$((RANDOM * 6 + 1))
once soak soak MINUTES=10
once chaos chaos
once chaos-podman chaos ENGINE=podman MINUTES=10
join

# The fuzzers run for a time, and the bounds on time and the mutants' timeouts need an idle machine. So each gets all cores.
once fuzz fuzz
once bounds bench-bounds
once mutants mutants

if [[ ! audit =~ $selection ]] || cargo deny fetch db; then
  once audit audit
else
  printf '%-17s %s\n' audit "did not run: the RustSec database is out of reach" >>"$logs/steps"
fi

cut -d' ' -f1 "$logs/steps" | grep -E "$selection" >/dev/null ||
  { echo "No step matches \"$selection\". $0 has the names." >&2; exit 2; }
[[ ! -e $logs/failed ]]
