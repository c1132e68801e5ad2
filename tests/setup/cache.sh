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

check_cargo() {
  type -P cargo >/dev/null || die "cargo is not on the PATH: install Rust with rustup, and run make as your own user, without sudo"
}

# Creates a folder in the cache, and a folder in `target`.
make_folders() {
  mkdir -p "$1" || die "cannot write the cache $cache: set PONTOON_CACHE to a new folder"
  mkdir -p "$2" || die "cannot write $target: remove the folder as root, and try again"
}

# Locks an open file, and says why if that takes time: `lock DESCRIPTOR REASON`.
lock() { flock --wait 2 "$1" || { say "waiting for $2" >&2; flock "$1"; }; }

# Removes the entries of the cache, whose names end with a digest. Other files in the folder stay.
clean_cache() {
  local folder entry
  for folder in "$cache"/{dependencies,engines,kernels,old,tools/bin,tools}; do
    for entry in "$folder"/*; do
      [[ ${entry##*/} =~ -[0-9a-f]{12}(\.lock|\.making.*)?$ ]] || continue
      [[ $entry == *.lock ]] || say "removing $entry"
      remove "$entry"
    done
  done
  rmdir "$cache"/{dependencies,engines,kernels,old,tools/bin,tools,} 2>/dev/null || true
}

# Makes a file or folder once, and links it into `target`: `keep LINK FUNCTION ARGUMENT…`. The function gets the path of
# the new entry as its first argument. The entry's name has a digest of the function and the arguments, so a changed
# recipe makes a new entry. A second process waits for the first process, and then finds the entry.
keep() {
  local link=$target/$1 entry digest file
  digest=$({ declare -f "$2"; echo "${@:3}"; } | sha256sum)
  entry=$cache/$1-${digest::12}
  make_folders "${entry%/*}" "${link%/*}"
  exec {file}>"$entry.lock"
  lock "$file" "another process that makes $entry"
  if [[ ! -e $entry ]]; then
    remove "$entry".making*
    "$2" "$entry.making" "${@:3}"
    mv "$entry.making" "$entry"
  fi
  [[ -L $link || ! -e $link ]] || remove "$link"
  [[ $(readlink "$link") == "$entry" ]] || ln -sfn "$entry" "$link"
  exec {file}>&-
}
