#!/usr/bin/env bash
# Copies built programs, plugins, units, completions and manual pages into a prefix: `packaging/copy.sh PROGRAMS PREFIX [DESTDIR]`.
# The script uses sudo only if the user cannot write there. STRIP and RUN are as in the Makefile.
set -euo pipefail
umask 022
here=$(dirname "${BASH_SOURCE[0]}")
programs=$1 prefix=$2 destdir=${3:-}
read -ra emulator <<<"${RUN:-}"
# The prefix goes into the unit, where systemd interprets other characters.
[[ $prefix =~ ^/[[:alnum:]/._+@-]*$ ]] || {
  echo "PREFIX must be an absolute path of letters, digits and /._+@- such as /usr/local, not \"$prefix\"." >&2
  exit 1
}

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
put() { install -D -m 644 /dev/stdin "$stage/$1"; }

install -D --strip --strip-program="${STRIP:-strip}" -m 755 -t "$stage/bin" "$programs"/{pontoond,pontoon}
install -D -m 755 "$here/cni-links.sh" "$stage/libexec/pontoon/cni-links"
sed "s|/usr/local/bin|$prefix/bin|" "$here/pontoond.service" | put lib/systemd/system/pontoond.service
put lib/systemd/system/pontoond-docker.socket <"$here/pontoond-docker.socket"
put lib/systemd/system/pontoond-discovery.socket <"$here/pontoond-discovery.socket"
put lib/systemd/system/pontoond-standby.service <"$here/pontoond-standby.service"
put lib/sysusers.d/pontoon.conf <"$here/pontoon.sysusers"
"${emulator[@]}" "$programs/pontoon" completion bash | put share/bash-completion/completions/pontoon
"${emulator[@]}" "$programs/pontoon" completion zsh | put share/zsh/site-functions/_pontoon
"${emulator[@]}" "$programs/pontoon" completion fish | put share/fish/vendor_completions.d/pontoon.fish
"${emulator[@]}" "$programs/pontoon" man "$stage/share/man/man1" >/dev/null
"${emulator[@]}" "$programs/pontoond" --man "$stage/share/man"

existing=$destdir$prefix/bin
until [[ -e $existing ]]; do existing=$(dirname "$existing"); done

# A full disk would leave a part of the files, and a cut-off daemon.
needed=$(du -sk "$stage" | cut -f1)
# `df` fails for a folder that the table of mounts lacks, such as the root of a container in /proc.
free=$(($(stat --file-system --format '%a * %S' "$existing") / 1024))
((free >= needed)) || {
  echo "The disk of $existing has $free KiB free, and Pontoon needs $needed KiB. Free some space, and try again." >&2
  exit 1
}

owner=()
[[ -w $existing ]] || owner=("$here/../tests/as-root.sh")
# `install` replaces a running program, and leaves the modes of existing folders alone.
# shellcheck disable=SC2016  # The inner shell expands the variables.
find "$stage" -type f -printf '%m\0%P\0' |
  "${owner[@]}" xargs -0 -n 2 sh -c 'install -D -m "$2" "$0/$3" "$1/$3"' "$stage" "$destdir$prefix"
"${owner[@]}" mkdir -p "$destdir$prefix/libexec/netavark"
"${owner[@]}" ln -sfT ../../bin/pontoon "$destdir$prefix/libexec/netavark/pontoon"

# systemd and podman search only these two prefixes. An installation elsewhere stays within its prefix.
is_searched() { [[ ${prefix%/} == /usr || ${prefix%/} == /usr/local ]]; }
if is_searched; then "${owner[@]}" "$here/cni-links.sh" add "${prefix%/}/bin/pontoon" "$destdir"; fi

[[ -z $destdir ]] || exit 0
printf 'Pontoon is in %s. Create the group and start the daemon, as root:\n\n' "$prefix"
is_searched || echo "  $prefix/bin/pontoond --units /usr/local/lib"
echo "  systemd-sysusers && systemctl daemon-reload && systemctl enable pontoond && systemctl restart pontoond"
