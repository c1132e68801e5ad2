#!/usr/bin/env bash
# Prepares this machine for a target of the Makefile: `tests/setup.sh PURPOSE`. The purposes are at the end of this file.
#
# The script installs missing tools with apt, and names them first. It installs no Docker Engine, removes no package, and
# stops or disables no service. Engines, kernels and other programs go into the project's cache.
#   PONTOON_CACHE          folder of the cache; ~/.cache/pontoon by default
#   PONTOON_DEBIAN_MIRROR  URL of a mirror of Debian; the mirror in the machine's apt sources by default
set -euo pipefail
shopt -s inherit_errexit

# shellcheck source-path=SCRIPTDIR
{
  source "${BASH_SOURCE[0]%/*}/setup/cache.sh"
  source "$root/tests/setup/debian.sh"
  source "$root/tests/setup/tools.sh"
}

keyring=/usr/share/keyrings/debian-archive-keyring.gpg
libraries=/usr/lib/$(uname -m)-linux-gnu
[[ -d $libraries ]] || libraries=/usr/lib64
faketime=$libraries/faketime/libfaketimeMT.so.1

# PROGRAM:PACKAGE
hosts=(ip:iproute2 nft:nftables ping:iputils-ping sysctl:procps)
roots=(mmdebstrap:mmdebstrap "$keyring:debian-archive-keyring")
scenarios=("${hosts[@]}" "${roots[@]}" ethtool:ethtool strace:strace jq:jq ss:iproute2 xz:xz-utils setpriv:util-linux
  systemd-analyze:systemd iptables:iptables iperf3:iperf3 dnsmasq:dnsmasq-base "$faketime:libfaketime")
emulator=("${hosts[@]}" depmod:kmod xz:xz-utils jq:jq wg:wireguard-tools iperf3:iperf3
  ss:iproute2 "${roots[@]}")
packaging=(jq:jq readelf:binutils pip3:python3-pip)
lints=(clang-14:clang-14 /usr/include/linux/bpf.h:linux-libc-dev shellcheck:shellcheck)

# Docker 20.10, and the image of the containers.
older_engine() {
  keep engines/bookworm suite bookworm busybox-static
  keep engines/image.tar image "$(realpath "$target/engines/bookworm")"
}

# Docker 20.10, 26.1 and the newest version, and the newest Compose.
engines() {
  older_engine
  keep engines/trixie suite trixie docker-cli
  # The unstable suite changes every day, so an entry serves for one month.
  keep engines/sid unstable "$(date +%Y-%m)"
  if is_there micromamba; then
    keep engines/compose conda_program docker-compose 5.5.1
    # The command of the unstable suite fills a large table at each start, and so takes three times as long.
    keep engines/docker conda_program docker-cli 28.3.1 docker
  else
    say "Compose 5 needs micromamba: the tests use the Compose of Debian's unstable suite"
  fi
}

# Debian 13 with podman, containerd and the standard CNI plugins.
runtimes() {
  keep engines/runtimes suite trixie docker-cli,dbus,podman,netavark,aardvark-dns,crun,catatonit,podman-compose,containernetworking-plugins
}

# The images with the servers of the recipes. They need the engines.
recipe_images() {
  keep engines/multicast multicast
  keep engines/recipes.tar servers "$(cat "$root"/tests/images/* | sha256sum)"
}

# sudo usually hides the user's cargo. The run then ends before it leaves files of root in the checkout.
[[ -z ${SUDO_UID:-} ]] || check_cargo

case ${1:-} in
  demo) packages "${hosts[@]}" ;;
  demo-docker) packages "${hosts[@]}" "${roots[@]}"; older_engine ;;
  unit) nextest ;;
  test | engines) packages "${scenarios[@]}"; engines; nextest ;;
  chaos) packages "${scenarios[@]}"; engines; recipe_images ;;
  slow)
    packages "${scenarios[@]}" "${packaging[@]}" lintian:lintian
    engines
    runtimes
    recipe_images
    keep engines/programs host_programs
    keep engines/callers callers "$(cat "$root"/tests/callers/* | sha256sum)"
    keep engines/names name_programs
    keep engines/traefik.tar traefik_image 3.7.1
    nfpm
    nextest
    ;;
  runtimes) packages "${scenarios[@]}"; older_engine; runtimes ;;
  nomad) keep engines/nomad conda_program nomad 1.11.3 ;;
  old) old "${2:?needs a commit}" old ;;
  # 089c671 is the last commit with the first format of the data folder. c5b1424 has neither services nor a table.
  earliest) old 089c671 089c671; old c5b1424 c5b1424 ;;
  released) released "${2:?needs a commit}" ;;
  distributions) packages "${scenarios[@]}" "${packaging[@]}"; older_engine; keep engines/dnf suite trixie docker-cli,dnf; nfpm; nextest ;;
  # The engine of Debian 11 can use Consul. The engine of Debian 12 is built without that store.
  consul)
    packages "${scenarios[@]}"
    older_engine
    keep engines/bullseye suite bullseye
    keep engines/consul conda_program consul 1.7.3
    keep engines/alertmanager alertmanager
    nextest
    ;;
  kernels)
    packages "${emulator[@]}"
    older_engine
    keep kernels/qemu qemu
    for release in "${@:2}"; do keep "kernels/$release" kernel "$release"; done
    ;;
  clients)
    packages "${hosts[@]}" "$keyring:debian-archive-keyring" pip3:python3-pip
    keep tools/clients clients "$(python3 --version)"
    keep tools/oldest-nft oldest_nft
    nextest
    ;;
  ansible) packages pip3:python3-pip; keep tools/ansible ansible "$(python3 --version)" ;;
  browser) packages "${scenarios[@]}" chromium:chromium; engines; web_tools; nextest ;;
  bench) packages "${scenarios[@]}" sockperf:sockperf; engines; runtimes; is_there etcd || keep tools/bin/etcd etcd ;;
  packages) packages "${packaging[@]}"; nfpm ;;
  release) packages "${packaging[@]}" lintian:lintian; nfpm ;;
  check) packages "${lints[@]}"; deny ;;
  scripts) web_tools ;;
  docs) packages pip3:python3-pip; mdbook ;;
  fuzz) packages jq:jq c++:g++ ;;
  mutants) packages jq:jq prlimit:util-linux; mutants ;;
  clean) clean_cache ;;
  *) sed -n '2,7s/^# \?//p' "$0" >&2; exit 2 ;;
esac
