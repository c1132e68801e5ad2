#!/usr/bin/env bash
# Builds and checks the files of a release in target/packages, and prints the next steps. Before, set the version in
# Cargo.toml, give this version a section with a date in CHANGELOG.md, and commit both.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

die() { printf 'release: %s\n' "$*" >&2; exit 1; }

packages=$(realpath "${CARGO_TARGET_DIR:-target}")/packages
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
grep -Eq "^## \[${version//./\\.}\] - [0-9]{4}-[0-9]{2}-[0-9]{2}$" CHANGELOG.md ||
  die "CHANGELOG.md has no section \"## [$version] - YYYY-MM-DD\""
[[ -z ${TRIPLE:-} ]] || die "a release is built on a machine of its architecture: omit TRIPLE"

tests/release.sh

packaging/build.sh
first=$(mktemp -d)
trap 'rm -rf "$first"' EXIT
cp "$packages"/* "$first"
BIN=${BIN:-${CARGO_TARGET_DIR:-target}/release} packaging/build.sh >/dev/null
diff -r "$first" "$packages" || die "two builds give different files"
# RHEL 9 has this version, and docs/install.md promises it.
dpkg-deb --field "$packages"/*.deb Depends | grep -Eq 'libc6 \(>= 2\.([12]?[0-9]|3[0-4])\)' ||
  die "the programs need a newer glibc than 2.34: build on Debian 12 or on an older system"
readelf --dynamic "${BIN:-${CARGO_TARGET_DIR:-target}/release}/pontoond" | grep BIND_NOW >/dev/null || die "pontoond lacks full RELRO"
lintian --fail-on error "$packages"/*.deb || die "lintian has found errors"
dpkg-deb --fsys-tarfile "$packages"/*.deb | tar -xO ./usr/bin/pontoon >"$first/pontoon"
chmod +x "$first/pontoon"
[[ $("$first/pontoon" --version) == "pontoon $version" ]] || die "the package has another version of the program"

cat <<END

The files in $packages are complete. Next steps:

  git tag --annotate v$version --message "Pontoon $version"

Then push the tag, and publish the files in one folder. That folder's URL is PONTOON_FROM for install.sh.
END
