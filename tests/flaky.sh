#!/usr/bin/env bash
# Lists the tests that passed only at another try, and fails if there are more than two: then the tries hide a bug.
# Reads results of nextest (JUnit): `tests/flaky.sh FILE…`.
set -euo pipefail
[[ $# -gt 0 ]] || set -- "$(dirname "${BASH_SOURCE[0]}")/../target/nextest/default/junit.xml"

max=2
# nextest writes each element on a line of its own, and the failed tries below the test.
flaky=$(awk -F'"' '/<testcase /{test = $4 " " $2} /<flaky/{print "  " test}' "$@" | sort -u)
[[ -n $flaky ]] || exit 0
count=$(wc -l <<<"$flaky")
printf 'Passed only at another try (%d, at most %d are allowed):\n%s\n' "$count" "$max" "$flaky"
[[ $count -le $max ]] || { echo "Too many tests are flaky: find the cause before the next try." >&2; exit 1; }
