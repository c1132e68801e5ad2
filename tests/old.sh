#!/usr/bin/env bash
# Builds the daemon of an earlier commit beside the current programs, as `pontoond-old`: `tests/old.sh COMMIT`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

target=${CARGO_TARGET_DIR:-target}
tree=$target/old
commit=$(git rev-parse --quiet --verify "$1^{commit}") \
  || { echo "Commit $1 is not in this clone: fetch the whole history." >&2; exit 1; }
built=$target/debug/pontoond-$commit

if [[ ! -e $built ]]; then
  rm -rf "$tree"
  mkdir -p "$tree"
  # Cargo builds a changed file again only if the file is newer than the last build, so the files get the present time.
  git archive "$commit" | tar -xm -C "$tree"
  # Cargo takes the crates of two commits for the same crates, unless their profiles differ. The dependencies are shared.
  apart=()
  for package in proto store node; do apart+=(--config "profile.dev.package.pontoon-$package.debug=false"); done
  cargo build --locked --manifest-path "$tree/Cargo.toml" --target-dir "$target" \
    --workspace --bin pontoond "${apart[@]}"
  mv "$target/debug/pontoond" "$built"
  rm -rf "$tree"
fi
ln -sf "${built##*/}" "$target/debug/pontoond-old"
