#!/usr/bin/env bash
# Builds the packages in target/packages: deb, rpm, tarball, bill of materials and
# checksums. Two builds of a commit give the same bytes. Environment:
#   BIN      folder with built programs; not set: a release build
#   TRIPLE   Rust target; not set: this machine's. Static programs get only a tarball
#   OUT      folder for the packages, target/packages by default
#   RELEASE  number of the packaging of this version, 1 by default
#   MAINTAINER  name and mail address for the packages; by default an address that reaches nobody
#   LEVEL    compression of the tarball, from 1 to 9; 9 by default
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

target=${CARGO_TARGET_DIR:-target}
out=${OUT:-$target/packages}
PATH=$(realpath -m "$target/tools/bin"):$PATH

if [[ -z ${BIN:-} ]]; then
  make --no-print-directory programs
  BIN=$target/${TRIPLE:+$TRIPLE/}release
fi
triple=${TRIPLE:-$(rustc -vV | sed -n 's/^host: //p')}
case ${triple%%-*} in
  x86_64) ARCH=amd64 ;;
  aarch64) ARCH=arm64 ;;
  *) echo "There are no packages for $triple: use make install." >&2; exit 1 ;;
esac
metadata=$(cargo metadata --format-version 1 --locked --filter-platform "$triple")
components=$(jq -f packaging/components.jq <<<"$metadata")
VERSION=$(jq -r '.[] | select(.name == "pontoon-node").version' <<<"$components")
RELEASE=${RELEASE:-1}
MAINTAINER=${MAINTAINER:-The Pontoon contributors <nobody@pontoon.invalid>}
# The newest version of the C library that a program asks for.
GLIBC=$(readelf --version-info "$BIN/pontoon" "$BIN/pontoond" | sed -n 's/.*Name: GLIBC_\([0-9.]*\).*/\1/p' | sort -V | tail -1)
formats=(deb rpm) flavour=
[[ -n $GLIBC ]] || formats=() flavour=-static
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
STAGE=$(realpath -m "$out/stage")
export ARCH BIN GLIBC MAINTAINER RELEASE SOURCE_DATE_EPOCH STAGE VERSION

# Prints the licences of the other crates in the programs: each text once, below the names of its crates.
notices() {
  local crate folder file digest
  local -A crates=() texts=()
  while IFS=$'\t' read -r crate folder; do
    for file in "$folder"/{LICENSE,LICENCE,COPYING,COPYRIGHT,NOTICE,UNLICENSE,jemalloc/COPYING}*; do
      [[ -f $file ]] || continue
      digest=$(sha256sum <"$file" | cut -d' ' -f1)
      crates[$digest]+=$crate$'\n'
      texts[$digest]=$file
    done
  done < <(jq -r '.[] | select(.name | startswith("pontoon-") | not) | "\(.name) \(.version)\t\(.folder)"' <<<"$components")
  for digest in $(printf '%s\n' "${!texts[@]}" | sort); do
    printf '%s\n' "${crates[$digest]}"
    cat "${texts[$digest]}"
    printf '\n%s\n' "--------------------------------------------------------------------------------"
  done
}

# dpkg and its tools expect a changelog of the packaging, in a format of its own.
debian_changelog() {
  printf 'pontoon (%s-%s) stable; urgency=medium\n\n' "$VERSION" "$RELEASE"
  printf '  * Version %s: changelog.gz lists the changes.\n\n' "$VERSION"
  printf ' -- %s  ' "$MAINTAINER"
  LC_ALL=C date --utc --date="@$SOURCE_DATE_EPOCH" '+%a, %d %b %Y %T +0000'
}

rm -rf "$out"
mkdir -p "$STAGE/doc"
notices >"$STAGE/doc/third-party-notices"
cp CHANGELOG.md "$STAGE/doc/changelog"
debian_changelog >"$STAGE/changelog.Debian"
make --no-print-directory install PREFIX=/usr DESTDIR="$STAGE"
# The scripts of the packages create the links for CNI.
packaging/cni-links.sh remove /usr/bin/pontoon "$STAGE"
gzip -9 --no-name "$STAGE"/doc/* "$STAGE"/changelog.Debian "$STAGE"/usr/share/man/*/*

# The tarball is for /usr/local.
tree=pontoon-$VERSION
make --no-print-directory install PREFIX=/usr/local DESTDIR="$STAGE/tar"
mv "$STAGE/tar/usr/local" "$STAGE/$tree"
mkdir -p "$STAGE/$tree/share/doc/pontoon"
cp LICENSE-* packaging/pontoon.toml "$STAGE"/doc/* "$STAGE/$tree/share/doc/pontoon"

find "$STAGE" -exec touch --no-dereference --date="@$SOURCE_DATE_EPOCH" {} +
# Without the subshell, `wait` would miss a failure of tar.
(tar -C "$STAGE" --sort=name --owner=0 --group=0 --numeric-owner -c "$tree" |
  gzip "-${LEVEL:-9}" --no-name >"$out/pontoon-$VERSION-linux-$ARCH$flavour.tar.gz") &
for format in "${formats[@]}"; do nfpm package --config packaging/nfpm.yaml --packager "$format" --target "$out" >/dev/null; done
wait $!
jq --arg version "$VERSION" --arg time "$(date --utc --date="@$SOURCE_DATE_EPOCH" +%FT%TZ)" -f packaging/sbom.jq \
  <<<"$components" >"$out/pontoon-$VERSION.cdx.json"
cp packaging/install.sh "$out"
rm -r "$STAGE"
cd "$out"
sha256sum -- * >SHA256SUMS
ls -lh
