#!/usr/bin/env bash
# Makes the images that the pages in docs/ name, for `docker load`: `make.sh ROOT UNPACKED FILE BUSYBOX MULTICAST`. ROOT is a
# root folder of Debian 13, UNPACKED has the servers' packages, and MULTICAST has keepalived and Avahi. The tests reach no
# registry, so the servers are those of Debian 13. An image gets no program that the official image lacks: such a program
# would hide a command that fails for the reader.
set -euo pipefail

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
root=$(realpath "$1")
unpacked=$(realpath "$2")
made=$(realpath "$3")
busybox=$(realpath "$4")
multicast=$(realpath "$5")
work=$made.work
layers=(busybox debian nginx postgres valkey prometheus keepalived avahi)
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

# Copies programs with their libraries into a layer.
copy_programs() {
  local programs=("${@:2}")
  mkdir -p "$work/$1/bin"
  cp "${programs[@]/#/$unpacked/}" "$work/$1/bin"
  copy_libraries "$@"
}

# Creates the folders and the users of a first layer.
skeleton() {
  local layer=$work/$1
  mkdir -p "$layer"/{bin,etc,root,run,tmp,var}
  chmod 1777 "$layer/tmp"
  ln -s /run "$layer/var/run"
  cp "$here"/{passwd,group} "$layer/etc"
}

layer_busybox() {
  local layer=$work/busybox program
  skeleton busybox
  cp "$busybox" "$layer/bin"
  for program in $("$busybox" --list); do [[ $program == busybox ]] || ln -s busybox "$layer/bin/$program"; done
}

# The everyday programs of `debian:13-slim`, on which most official images build. It has no ping, ip, nc, wget or ps.
layer_debian() {
  local unpacked=$root programs=() program
  skeleton debian
  while read -r program; do
    # A script has no libraries, and a link can lead out of the root folder.
    [[ -L $root/$program || $(head -c 2 "$root/$program") == '#!' ]] || programs+=("$program")
  done < <(cd "$root/var/lib/dpkg/info" && grep -h '^/usr/bin/.' {bash,coreutils,dash,findutils,grep,gzip,hostname,sed,tar}.list)
  copy_programs debian "${programs[@]}" usr/bin/{flock,getent,setpriv}
  ln -s dash "$work/debian/bin/sh"
}

# The official image adds curl.
layer_nginx() {
  local layer=$work/nginx
  copy_programs nginx usr/sbin/nginx usr/bin/curl
  mkdir -p "$layer"/{etc/nginx/conf.d,usr/share/nginx,var/lib/nginx}
  cp "$here/nginx.conf" "$layer/etc/nginx"
  cp "$here/default.conf" "$layer/etc/nginx/conf.d"
  cp -r "$unpacked/usr/share/nginx/html" "$layer/usr/share/nginx"
}

layer_postgres() {
  local layer=$work/postgres
  mkdir -p "$layer"/{bin,usr/lib/postgresql,usr/share/postgresql}
  rm -r "$unpacked/$postgres"/lib/{bitcode,llvmjit*}
  cp -r "$unpacked/$postgres" "$layer/usr/lib/postgresql"
  cp -r "$unpacked/usr/share/postgresql/17" "$layer/usr/share/postgresql"
  cp "$here/docker-entrypoint.sh" "$layer/bin"
  install -d -o 999 -g 999 -m 1777 "$layer"/{run,var/lib}/postgresql "$layer/var/lib/postgresql/data"
  copy_libraries postgres "$postgres"/{bin/postgres,bin/psql,lib/libpqwalreceiver.so}
}

layer_valkey() {
  copy_programs valkey usr/bin/valkey-{cli,check-rdb}
  # One program, which looks at its name.
  mv "$work"/valkey/bin/valkey-{check-rdb,server}
}

layer_prometheus() {
  copy_programs prometheus usr/bin/prometheus
  install -d -o 65534 -g 65534 "$work/prometheus/prometheus"
}

layer_keepalived() {
  local unpacked=$multicast
  copy_programs keepalived usr/sbin/keepalived
  mkdir "$work/keepalived/etc"
  cp -r "$unpacked/etc/keepalived" "$work/keepalived/etc"
}

layer_avahi() {
  local layer=$work/avahi unpacked=$multicast
  copy_programs avahi usr/sbin/avahi-daemon usr/bin/{dbus-daemon,avahi-{browse,publish,resolve}}
  mkdir -p "$layer"/{etc/avahi/services,usr/share}
  cp -r "$unpacked/usr/share/dbus-1" "$layer/usr/share"
}

# Writes the archive: a configuration for each image, and a file for each layer.
archive() {
  local layer image digests='{}' number=0
  for layer in "${layers[@]}"; do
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
  (cd "$work" && tar -cf "$made" ./*.json "${layers[@]/%/.tar}")
}

rm -rf "$work"
for layer in "${layers[@]}"; do "layer_$layer"; done
archive
rm -rf "$work"
