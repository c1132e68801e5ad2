#!/usr/bin/env bash
# Builds the tests as the present user, and runs groups of tests: `tests/run.sh GROUP…`. FILTER selects tests by a part of
# their names. The groups do not overlap, except for the last four, and `slow` has every test that no other group has.
#
#   group       make target    tests
#   unit        unit           need no root and no cluster
#   system      test           the rest of nextest's default filter (.config/nextest.toml)
#   slow        test-slow      all others
#   upgrade     test-upgrade   need the daemon of the last release
#   long        test-long      have `before_release` in their names
#   packages    test-packages  need further distributions
#   clients     test-clients   need foreign clients
#   safety      test-safety    CI's part of `slow`: guards, stored data, Docker's start, and what the manual tells users to type
#   engines     test-engines   the scenarios with Docker that also work with the older engines
#   fuzz        fuzz           the random calls to the plugin; tests/fuzz/run.sh runs the fuzz targets
#   timed       bench          the modules that call `bench_bound`
#
# Without a group, the script only builds. The modules `kernels` and `tunnels` run in QEMU: tests/kernels/run.sh.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "${BASH_SOURCE[0]%/*}/setup/cache.sh"
check_cargo
cd "$root"

clusters='binary(scenarios) | binary(kernel) | (package(pontoon-store) & test(/^store::tests::/))'
declare -A groups=(
  [unit]="default() - ($clusters)"
  [system]="default() & ($clusters)"
  [upgrade]='binary(scenarios) & test(old_daemon) - test(before_release)'
  [long]='binary(scenarios) & test(before_release)'
  [packages]='binary(scenarios) & test(/on_debian_12|with_dnf/)'
  [clients]='binary(scenarios) & test(/^(clients|page::browser)::/)'
  [fuzz]='binary(scenarios) & test(/^plugin::fuzz::random/)'
)
emulated='(binary(scenarios) | binary(kernel)) & test(/^(kernels|tunnels)::/)'
groups[slow]="not (default() | (${groups[upgrade]}) | (${groups[long]}) | (${groups[packages]}) | ($emulated))"
groups[slow]+=" - (${groups[clients]})"
guards='certificates|discovery::power|egress|guards|harm::(commands|firewall|labels)|policy|strangers'
data='crash|disaster|docker::single|rewound|room'
groups[safety]="(${groups[slow]}) & test(/^($guards|$data|harm::engine_start|docker::recipes|packages)::/)"
groups[engines]="(${groups[system]} | (${groups[slow]})) & binary(scenarios) - test(/newest_engine|::recipes::/)"
groups[engines]+=' & test(/^(activation|docker)::|::(engines|reboot)::/)'
groups[engines]+=' | test(/^services::replacement::|^docker::(single::.*_has_booted|takeover::both_hosts_)/)'
# `paste` joins the names of the files, which are those of the modules.
timed=$(grep -rl --include='*.rs' 'bench_bound(' tests/scenarios node/tests store/src | xargs basename -s .rs | paste -sd'|')
groups[timed]="(${groups[system]} | (${groups[slow]}) | test(/^growth::/)) & test(/(^|::)($timed)::/)"

# With these two files, nextest needs no cargo, and root builds nothing. .ci/run sets PONTOON_BUILT after its build.
mkdir -p "$target/nextest"
write() { "${@:2}" >"$target/nextest/$1.$$" && mv "$target/nextest/$1.$$" "$target/nextest/$1"; }
if [[ -z ${PONTOON_BUILT:-} ]]; then
  write binaries.json tests/cargo.sh nextest list --locked --workspace --list-type binaries-only --message-format json
  write cargo.json cargo metadata --locked --format-version 1 --filter-platform host-tuple
fi

results=()
for group in "$@"; do
  [[ -n ${groups[$group]:-} ]] || { echo "There is no group $group. The groups are: ${!groups[*]}" >&2; exit 2; }
  command=(cargo-nextest nextest run --profile "$group" --ignore-default-filter -E "${groups[$group]}"
    --binaries-metadata "$target/nextest/binaries.json" --cargo-metadata "$target/nextest/cargo.json"
    ${FILTER:+--no-tests=pass "$FILTER"})
  # The user owns the folder, and so can remove root's results.
  mkdir -p "target/nextest/$group"
  if [[ $group == unit ]]; then "${command[@]}"; else as_root "${command[@]}"; fi
  results+=("target/nextest/$group/junit.xml")
done

[[ ${#results[@]} -gt 0 ]] || exit 0
grep -q '<testcase ' "${results[@]}" || {
  echo "No test of this target has \"${FILTER:-}\" in its name. make test has the everyday scenarios, and make test-slow the others." >&2
  exit 1
}
