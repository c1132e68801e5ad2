#!/usr/bin/env bash
# Makes the images that the recipes in docs/ name, for `docker load`: `make.sh ROOT UNPACKED FILE BUSYBOX MULTICAST`. ROOT is a
# root folder of Debian 13, UNPACKED has the servers' packages, and MULTICAST has keepalived and Avahi. The tests reach no
# registry, so the servers are those of Debian 13; the images are used in the same way as the official images.
set -euo pipefail

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
root=$(realpath "$1")
unpacked=$(realpath "$2")
made=$(realpath "$3")
busybox=$(realpath "$4")
work=$made.work
libraries=usr/lib/$(uname -m)-linux-gnu
postgres=usr/lib/postgresql/17

# Copies the libraries of programs into a layer. An unknown library fails at the start of the program.
copy_libraries() {
  local layer=$work/$1 program
  mkdir -p "$layer/lib64" "$layer/$libraries"
  cp "$root"/lib64/ld-linux-* "$layer/lib64"
  for program in "${@:2}"; do
    "$root"/lib64/ld-linux-* --library-path "$unpacked/$libraries:$root/$libraries" --list "$unpacked/$program"
  done | sed -n 's/.*=> \(.*\) (.*/\1/p' | sort -u | xargs cp -L -t "$layer/$libraries"
}

base() {
  local layer=$work/base program
  mkdir -p "$layer"/{bin,etc,root,run,tmp,var}
  chmod 1777 "$layer/tmp"
  ln -s /run "$layer/var/run"
  cp "$busybox" "$layer/bin"
  for program in $("$busybox" --list); do [[ $program == busybox ]] || ln -s busybox "$layer/bin/$program"; done
  cp "$here"/{passwd,group} "$layer/etc"
}

servers() {
  local layer=$work/servers
  mkdir -p "$layer"/{bin,data,etc/nginx/conf.d,usr/lib/postgresql,usr/share/postgresql,var/lib/nginx}
  rm -r "$unpacked/$postgres"/lib/{bitcode,llvmjit*}
  cp -r "$unpacked/$postgres" "$layer/usr/lib/postgresql"
  cp -r "$unpacked/usr/share/postgresql/17" "$layer/usr/share/postgresql"
  cp "$unpacked"/usr/{bin/valkey-cli,sbin/nginx} "$here/postgres-entrypoint" "$layer/bin"
  # One program, which looks at its name.
  cp "$unpacked/usr/bin/valkey-check-rdb" "$layer/bin/valkey-server"
  cp "$here/nginx.conf" "$layer/etc/nginx"
  install -d -o 999 -g 999 -m 1777 "$layer"/{run,var/lib}/postgresql "$layer/var/lib/postgresql/data"
  copy_libraries servers usr/sbin/nginx usr/bin/valkey-cli "$postgres"/{bin/postgres,bin/psql,lib/libpqwalreceiver.so}
}

prometheus() {
  local layer=$work/prometheus
  mkdir -p "$layer/bin"
  install -d -o 65534 -g 65534 "$layer/prometheus"
  cp "$unpacked/usr/bin/prometheus" "$layer/bin"
  copy_libraries prometheus usr/bin/prometheus
}

multicast() {
  local layer=$work/multicast unpacked=$1
  local programs=(usr/sbin/{keepalived,avahi-daemon} usr/bin/{dbus-daemon,avahi-{browse,publish,resolve}})
  mkdir -p "$layer"/{bin,etc/avahi/services,usr/share}
  cp "${programs[@]/#/$unpacked/}" "$layer/bin"
  cp -r "$unpacked/etc/keepalived" "$layer/etc"
  cp -r "$unpacked/usr/share/dbus-1" "$layer/usr/share"
  copy_libraries multicast "${programs[@]}"
}

# Writes the archive: a configuration for each image, and a file for each layer.
archive() {
  local layer image digests='{}' number=0
  for layer in base servers prometheus multicast; do
    tar -C "$work/$layer" -cf "$work/$layer.tar" .
    digests=$(jq --arg layer "$layer" --arg digest "$(sha256sum <"$work/$layer.tar" | cut -d' ' -f1)" \
      '.[$layer] = "sha256:" + $digest' <<<"$digests")
  done
  while read -r image; do
    number=$((number + 1))
    jq --argjson digests "$digests" --arg architecture "$(dpkg --print-architecture)" '{os: "linux", $architecture,
      config, rootfs: {type: "layers", diff_ids: [$digests[.layers[]]]}}' <<<"$image" >"$work/$number.json"
    jq --arg config "$number.json" '{Config: $config, RepoTags: [.name], Layers: [.layers[] + ".tar"]}' <<<"$image"
  done < <(jq -c '.[]' "$here/images.json") | jq -s . >"$work/manifest.json"
  (cd "$work" && tar -cf "$made" ./*.json base.tar servers.tar prometheus.tar multicast.tar)
}

rm -rf "$work"
base
servers
prometheus
multicast "$(realpath "$5")"
archive
rm -rf "$work"
