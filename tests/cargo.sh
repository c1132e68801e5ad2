#!/usr/bin/env bash
# Runs cargo with the compiled dependencies of the project's cache: `tests/cargo.sh build …`. A new checkout gets a copy of
# the dependencies, and a build adds new dependencies to the cache. The workspace's own crates are never cached, because
# cargo would mistake the crates of one checkout for those of another checkout.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "${BASH_SOURCE[0]%/*}/setup/cache.sh"
check_cargo
cd "$root"

built=$target/debug
saved=$cache/dependencies/debug-$(rustc -vV | sha256sum | cut -c-12)

# Lists the finished compilations of dependencies in a folder, with their times. Cargo keeps each in `build/PACKAGE/HASH`.
units() {
  [[ -d $1/build ]] || return 0
  find "$1/build" -mindepth 4 -maxdepth 4 -path '*/fingerprint/*.json' -printf '%P %Ts\n' | sed -E '/^(pontoon-|base2histogram\/)/d' | sort
}

restore() {
  [[ -d $saved && ! -d $built/build ]] || return 0
  cp -a --reflink=auto "$saved/." "$built"
}

# Succeeds if the entry has a compilation that the checkout lacks, or has in an older form.
is_behind() {
  awk 'FILENAME == ARGV[1] { own[$1] = $2; next } own[$1] < $2 { found = 1 } END { exit !found }' \
    <(units "$built") <(units "$saved")
}

# The entry changes in one step, so an interrupt leaves no partial files.
save() {
  [[ -n $(comm -23 <(units "$built") <(units "$saved")) ]] || return 0
  # rustc refuses a library beside another compilation of its dependency, so the compilations of two checkouts must not mix.
  ! is_behind || return 0
  rm -rf "$saved".making*
  mkdir -p "$saved"
  cp -a --link "$saved" "$saved.making"
  (cd "$built" && find build -mindepth 1 -maxdepth 1 -not -name 'pontoon-*' -not -name base2histogram \
    -exec cp -a --update --remove-destination --reflink=auto --parents -t "$saved.making" {} +)
  mv "$saved" "$saved.making.old"
  mv "$saved.making" "$saved"
  rm -rf "$saved.making.old"
}

# Runs a function while no other process uses the cache's entry, and while no cargo builds in the checkout.
locked() {
  make_folders "${saved%/*}" "$built"
  {
    lock 8 "another cargo in $built"
    lock 9 "another process that uses $saved"
    "$1"
  } 8>"$built/.cargo-build-lock" 9>"$saved.lock"
}

locked restore
# The compiler allocates with jemalloc, and is faster with huge pages. The workspace's programs ignore this variable.
MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always} MAKEFILES=$root/packaging/jemalloc.mk cargo "$@"
locked save
