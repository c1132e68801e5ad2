# shellcheck shell=bash
# The project's cache, outside the checkout. Scripts source this file. `target` has links to the entries that it uses.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
cache=$(realpath -m "${PONTOON_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/pontoon}")
PATH=$target/tools/bin:$PATH:/usr/sbin:/sbin

say() { printf 'setup: %s\n' "$*"; }
die() { say "$@" >&2; exit 1; }
as_root() { "$root/tests/as-root.sh" "$@"; }

# Removes files, also the files of root.
remove() { rm -rf --one-file-system "$@" 2>/dev/null || as_root rm -rf --one-file-system "$@"; }

# Makes a file or folder once, and links it into `target`: `keep LINK FUNCTION ARGUMENT…`. The function gets the path of
# the new entry as its first argument. The entry's name has a digest of the function and the arguments, so a changed
# recipe makes a new entry. A second process waits for the first process, and then finds the entry.
keep() {
  local link=$target/$1 entry digest lock
  digest=$({ declare -f "$2"; echo "${@:3}"; } | sha256sum)
  entry=$cache/$1-${digest::12}
  mkdir -p "${entry%/*}" "${link%/*}" || die "cannot write the cache: set PONTOON_CACHE to a folder of your own"
  exec {lock}>"$entry.lock"
  flock "$lock"
  if [[ ! -e $entry ]]; then
    remove "$entry".making*
    "$2" "$entry.making" "${@:3}"
    mv "$entry.making" "$entry"
  fi
  [[ -L $link || ! -e $link ]] || remove "$link"
  [[ $(readlink "$link") == "$entry" ]] || ln -sfn "$entry" "$link"
  exec {lock}>&-
}
