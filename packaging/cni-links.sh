#!/bin/sh
# Links `pontoon` into the folders of CNI's plugins, or removes the links: `cni-links add|remove PROGRAM [DESTDIR]`.
#
# A package cannot list these links as files. /opt may be read-only, and one folder may be a link to another. Also,
# nerdctl takes all plugins from the first existing folder, so a new folder could hide the plugin `bridge`.
set -u

case ${1:-},${2:-} in
    add,/* | remove,/*) ;;
    *) echo "Usage: $0 add|remove /PATH/OF/pontoon" >&2; exit 2 ;;
esac
action=$1 program=$2 root=${3:-}
umask 022

has_nerdctl() {
    [ -e "$root/usr/local/bin/nerdctl" ] || [ -e "$root/usr/bin/nerdctl" ]
}

if [ "$action" = add ] && ! has_nerdctl; then
    mkdir -p "$root/opt/cni/bin" "$root/usr/lib/cni"
fi

for folder in /opt/cni/bin /usr/lib/cni /usr/libexec/cni /usr/local/lib/cni /usr/local/libexec/cni; do
    link=$root$folder/pontoon
    [ -d "$root$folder" ] || continue

    if [ "$(readlink "$link")" = "$program" ]; then
        [ "$action" = add ] || rm "$link"
    elif [ "$action" = add ]; then
        # ln replaces no file.
        ln -sT "$program" "$link" || echo "pontoon: To use CNI from $folder, make $link a link to $program." >&2
    fi
done

# An empty folder would hide the other folders from nerdctl.
[ "$action" = add ] || rmdir "$root/opt/cni/bin" "$root/opt/cni" "$root/usr/lib/cni" 2>/dev/null

# A missing link must not fail an installation.
exit 0
