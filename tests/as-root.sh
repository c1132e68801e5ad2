#!/usr/bin/env bash
# Runs a command as root: directly, or through sudo. The command keeps the PATH, the proxies and the settings of the tests.
set -euo pipefail

[[ $(id -u) -ne 0 ]] || exec "$@"
command -v sudo >/dev/null || { echo "${1##*/} needs root, and this machine has no sudo: install sudo, or log in as root." >&2; exit 1; }
kept=()
for name in $(compgen -e); do
  case $name in
    PATH | CARGO_TARGET_DIR | NEXTEST_* | PROPTEST_* | RUST_BACKTRACE | NO_COLOR | CI | KEEP | FROM | RECORD | \
      PONTOON_BIN_DIR | PONTOON_ETCD | PONTOON_FUZZ_SECONDS | PONTOON_ROUNDS | PONTOON_SEED | PONTOON_TIME_FACTOR | \
      PONTOON_TIMED | PONTOON_OLDER_ENGINES | PONTOON_ENGINE_ROOT | PONTOON_FIREWALL_BACKEND) kept+=("$name=${!name}") ;;
  esac
done
# The address of a proxy can hold a password, so it stays out of the command line.
proxies=$(compgen -e | { grep -iE '^(https?|no)_proxy$' || true; } | paste -sd,)
exec sudo ${proxies:+"--preserve-env=$proxies"} -- env "${kept[@]}" "$@"
