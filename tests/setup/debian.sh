# shellcheck shell=bash disable=SC2154  # cache.sh sets the folders.
# Debian's packages: tools for this machine, and engines, kernels and images for the cache.

# Succeeds if a program or a file exists.
is_there() {
  if [[ $1 == */* ]]; then [[ -e $1 ]]; else type -P "$1" >/dev/null; fi
}

# Installs the packages of the missing programs: `packages PROGRAM:PACKAGE…`. This function alone changes the machine.
packages() {
  local pair programs=() missing=()
  for pair in "$@"; do
    is_there "${pair%:*}" || [[ " ${missing[*]} " == *" ${pair##*:} "* ]] || programs+=("${pair%:*}") missing+=("${pair##*:}")
  done
  [[ ${#missing[@]} -gt 0 ]] || return 0
  is_there apt-get ||
    die "please install these programs, and try again: ${programs[*]} (Debian has them in: ${missing[*]})"
  say "installing these packages and their dependencies: ${missing[*]}"
  update_lists
  # `--no-remove` ends apt before any change if a package conflicts. needrestart would restart services.
  as_root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
    apt-get -qq -o DPkg::Lock::Timeout=600 install --no-remove --no-upgrade --no-install-recommends "${missing[@]}" >/dev/null ||
    die "apt has not installed the packages: install these programs yourself, and try again: ${programs[*]}"
}

# One broken source of another vendor must not stop the set-up.
update_lists() { as_root apt-get -qq update || true; }

# Prints the first of the machine's apt sources that is Debian's main archive.
listed_mirror() {
  local uri
  # shellcheck disable=SC2016  # apt replaces the field.
  uri=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | sed -n 1p)
  # Debian's cloud images name a file with a list of mirrors.
  [[ $uri != mirror+file:* ]] || uri=$(awk '!/^#/ && NF {print $1; exit}' "${uri#mirror+file:}")
  echo "$uri"
}

# Prints the address of Debian's mirror.
mirror() {
  local uri=${PONTOON_DEBIAN_MIRROR:-}
  if [[ -z $uri ]] && is_there apt-get; then
    uri=$(listed_mirror)
    [[ -n $uri ]] || { update_lists >&2; uri=$(listed_mirror); }
  fi
  [[ -n $uri ]] || die "the test engines come from Debian, and no apt source of this machine is a mirror of Debian:" \
    "set PONTOON_DEBIAN_MIRROR to the URL of a mirror"
  echo "${uri%/}"
}

# A root folder with the Docker Engine of a Debian release. The folder can also boot: it has systemd, and the packages
# that Pontoon's package needs. `$3` lists further packages. `$4` only tells entries of the cache apart.
suite() {
  local making=$1 suite=$2 log=$1.log from
  from=$(mirror)
  say "unpacking the Docker Engine of Debian $suite into ${making%/*}, once (about a minute)"
  # The mounts of mmdebstrap end with their namespace, also after an interrupt.
  as_root unshare --mount mmdebstrap --mode=root --format=directory --variant=minbase --keyring "$keyring" \
    --include="${3:+$3,}docker.io,docker-compose,iproute2,iptables,ca-certificates,nftables,rpm,systemd-sysv" \
    "$suite" "$making" "$from" >"$log" 2>&1 </dev/null ||
    die "mmdebstrap failed: check the mirror (PONTOON_DEBIAN_MIRROR) and the free space. The end of $log: $(tail -5 "$log")"
  rm "$log"
}

# The root folder of Debian's unstable suite. The suite's index expires within days, so a mirror that is a snapshot works
# only if the machine's apt accepts an expired index. mmdebstrap does not read this setting of the machine.
unstable() {
  local from check=true
  from=$(mirror)
  ! is_there apt-config || eval "$(apt-config shell check Acquire::Check-Valid-Until/b)"
  PONTOON_DEBIAN_MIRROR="deb [signed-by=$keyring check-valid-until=$check] $from sid main" suite "$1" sid docker-cli
}

# A root folder with the firewalls, servers and clients of real hosts. As packages, they would take over this machine.
host_programs() {
  local making=$1 log=$1.log from
  from=$(mirror)
  say "unpacking firewalls and servers into ${making%/*}, once (about a minute)"
  as_root unshare --mount mmdebstrap --mode=root --format=directory --variant=minbase --keyring "$keyring" \
    --include=ufw,firewalld,dbus,systemd-resolved,iptables,nftables,iproute2,haproxy,nginx,dnsmasq-base \
    bookworm "$making" "$from" >"$log" 2>&1 </dev/null ||
    die "mmdebstrap failed: check the mirror (PONTOON_DEBIAN_MIRROR) and the free space. The end of $log: $(tail -5 "$log")"
  rm "$log"
}

# Runs apt-get or apt-cache on the packages of a release, in a folder of its own: `apt_of SUITE FOLDER PROGRAM ARGUMENT…`.
apt_of() {
  local apt=$2
  local options=(-qq -o "APT::Sandbox::User=$(id -un)" -o "Dir::Etc::SourceList=$apt/sources.list"
    -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::Lists=$apt/lists" -o "Dir::Cache=$apt" -o Dir::State::Status=/dev/null)
  if [[ ! -d $apt ]]; then
    is_there apt-get || die "this step downloads packages of Debian, and needs apt-get: run it on Debian or Ubuntu"
    local from
    from=$(mirror)
    mkdir -p "$apt"/{archives,lists}/partial
    echo "deb [signed-by=$keyring] $from $1 main" >"$apt/sources.list"
    apt-get "${options[@]}" update >&2
  fi
  (cd "$apt" && "$3" "${options[@]}" "${@:4}")
}

# Unpacks packages of a release into a folder, without their dependencies: `unpack FOLDER SUITE PACKAGE…`.
unpack() {
  local package
  apt_of "$2" "$1.apt" apt-get download "${@:3}"
  for package in "$1".apt/*.deb; do dpkg-deb --extract "$package" "$1"; done
  rm -rf "$1.apt"
}

# As `unpack`, with all dependencies.
unpack_all() {
  local package
  apt_of "$2" "$1.apt" apt-get -o Debug::NoLocking=true install --download-only --no-install-recommends "${@:3}"
  for package in "$1".apt/archives/*.deb; do dpkg-deb --extract "$package" "$1"; done
  rm -rf "$1.apt"
}

# The kernel of a Debian release as `vmlinuz`, and its modules.
kernel() {
  local making=$1 suite=$2 unpacked=$1.unpacked package modules
  [[ $(uname -m) == x86_64 ]] || die "the tests of kernels need a machine of the architecture x86_64"
  say "unpacking the kernel of Debian $suite into ${making%/*}, once"
  package=$(apt_of "$suite" "$unpacked.apt" apt-cache depends linux-image-amd64 | awk '$1 == "Depends:" {print $2}')
  unpack "$unpacked" "$suite" "$package"
  mkdir -p "$making/lib"
  mv "$unpacked"/boot/vmlinuz-* "$making/vmlinuz"
  # Since Debian 13, the modules are in /usr/lib.
  mv "$(find "$unpacked" -path '*/lib/modules')" "$making/lib"
  modules=$(echo "$making"/lib/modules/*)
  # The emulated machine has no devices for most of the drivers, which fill 300 MB.
  rm -rf "$unpacked" "$modules"/kernel/{sound,drivers/{gpu,media,scsi,infiniband,net/{ethernet,wireless}}}
  depmod --basedir "$making" "${modules##*/}"
}

# QEMU of Debian 12 with all its libraries. As a package, QEMU conflicts with the tools of another version of QEMU.
qemu() {
  say "unpacking QEMU into ${1%/*}, once"
  unpack_all "$1" bookworm qemu-system-x86
}

# keepalived and Avahi with all their libraries. As packages, both would start as services of this machine.
multicast() {
  say "unpacking keepalived and Avahi into ${1%/*}, once"
  unpack_all "$1" trixie keepalived avahi-utils
}

# BIND and HAProxy with all their libraries. As packages, both would start as services of this machine.
name_programs() {
  say "unpacking BIND and HAProxy into ${1%/*}, once"
  unpack_all "$1" trixie bind9 haproxy
}

# Alertmanager with its C library, for containers. As a package, it would start as a service of this machine.
alertmanager() {
  say "unpacking Alertmanager into ${1%/*}, once"
  unpack "$1" bookworm prometheus-alertmanager libc6
}

# The clients of tests/callers as static programs, with the resolvers of glibc, musl, Go and c-ares. `$2` only tells
# entries of the cache apart.
callers() {
  local usr=$1.unpacked/usr source=$root/tests/callers/caller musl gnu
  musl=$(uname -m)-linux-musl gnu=$(uname -m)-linux-gnu
  say "building clients with glibc, musl, Go and c-ares into ${1%/*}, once (half a minute)"
  unpack "$1.unpacked" trixie musl-dev libc-ares-dev libc6-dev golang-1.24-go golang-1.24-src
  mkdir "$1"
  # The linker warns that getaddrinfo needs shared libraries. Since glibc 2.34, DNS needs none.
  cc -static -o "$1/glibc" "$source.c" 2>"$usr/log" || die "cannot link a static program: $(cat "$usr/log")"
  cc -static -Wall -Werror -nostdinc -nostdlib -isystem "$usr/include/$musl" -o "$1/musl" \
    "$usr/lib/$musl"/crt{1,i}.o "$source.c" "$usr/lib/$musl"/{libc.a,crtn.o} -lgcc
  # This c-ares needs the glibc of its own release.
  cc -static -o "$1/ares" -idirafter "$usr/include" -B "$usr/lib/$gnu" -L "$usr/lib/$gnu" -Wl,--wrap=getaddrinfo,--wrap=freeaddrinfo \
    "$source.c" "$root/tests/callers/ares.c" -lcares 2>"$usr/log" || die "cannot link with c-ares: $(cat "$usr/log")"
  env -i HOME="$1.unpacked" GOROOT="$usr/lib/go-1.24" CGO_ENABLED=0 "$usr/lib/go-1.24/bin/go" build -o "$1/go" "$source.go"
  rm -rf "$1.unpacked"
}

# Packs the folder FILE.work/layer as an image for `docker load`: `pack_image FILE ROOT NAME CONFIG`. The root folder gives
# the architecture.
pack_image() {
  local work=$1.work architecture digest
  architecture=$(awk '$1 == "Architecture:" && $2 != "all" {print $2; exit}' "$2/var/lib/dpkg/status")
  tar -C "$work/layer" --owner=0 --group=0 --mode=a+rX -cf "$work/layer.tar" .
  digest=$(sha256sum <"$work/layer.tar")
  printf '{"os": "linux", "architecture": "%s", "config": %s, "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' \
    "$architecture" "$4" "${digest%% *}" >"$work/config.json"
  printf '[{"Config": "config.json", "RepoTags": ["%s"], "Layers": ["layer.tar"]}]' "$3" >"$work/manifest.json"
  tar -C "$work" -cf "$1" manifest.json config.json layer.tar
  rm -rf "$work"
}

# The image of the tests' containers: the busybox of a root folder. The stop signal is SIGKILL, because a first process
# ignores SIGTERM unless it asks for the signal.
image() {
  local layer=$1.work/layer program
  mkdir -p "$layer"/{bin,etc,tmp}
  cp "$2/usr/bin/busybox" "$layer/bin"
  for program in $("$layer/bin/busybox" --list); do [[ -e $layer/bin/$program ]] || ln -s busybox "$layer/bin/$program"; done
  pack_image "$1" "$2" pontoon-test:latest '{"Cmd": ["sleep", "1d"], "StopSignal": "SIGKILL"}'
}

# The image of Traefik: `traefik_image FILE VERSION`. It is as large as all other images together, so it has its own file.
traefik_image() {
  local layer=$1.work/layer debian=$target/engines/trixie
  mkdir -p "$layer"/{bin,lib64}
  conda_program "$layer/bin/traefik" traefik "$2"
  strip "$layer/bin/traefik"
  cp "$debian"/lib64/ld-linux-* "$layer/lib64"
  pack_image "$1" "$debian" traefik:v3 '{"Entrypoint": ["traefik"], "ExposedPorts": {"80/tcp": {}}}'
}

# The images of the recipes: their servers, and the libraries that the root folder of Debian 13 lacks. `$2` only tells
# entries of the cache apart.
servers() {
  say "making the images of the recipes in ${1%/*}, once (half a minute)"
  unpack_all "$1.unpacked" trixie curl
  unpack "$1.unpacked" trixie postgresql-17 postgresql-client-17 valkey-tools nginx nginx-common prometheus libatomic1 \
    libedit2 libicu76 libjemalloc2 liblzf1 libpq5 libxml2
  # The images have files of other users.
  as_root "$root/tests/images/make.sh" "$target/engines/trixie" "$1.unpacked" "$1" "$target/engines/bookworm/usr/bin/busybox" \
    "$target/engines/multicast"
  remove "$1.unpacked"
}

# The nft of Debian 11, version 0.9.8, as a script in `bin` that selects its own libraries.
oldest_nft() {
  say "unpacking the nft of Debian 11 into ${1%/*}, once"
  unpack "$1" bullseye nftables libnftables1 libnftnl11 libmnl0 libjansson4 libxtables12 libgmp10 libedit2 libbsd0 libmd0 libtinfo6
  mkdir -p "$1/bin"
  cat >"$1/bin/nft" <<'END'
#!/bin/sh
root=${0%/bin/nft} arch=$(uname -m)-linux-gnu
LD_LIBRARY_PATH=$root/lib/$arch:$root/usr/lib/$arch exec "$root/usr/sbin/nft" "$@"
END
  chmod +x "$1/bin/nft"
}

# As a package, etcd would start as a service of this machine.
etcd() {
  say "unpacking etcd into ${1%/*}, once"
  unpack "$1.unpacked" bookworm etcd-server
  mv "$1.unpacked/usr/bin/etcd" "$1"
  rm -rf "$1.unpacked"
}
