#!/usr/bin/env bash
# Runs a command as root: directly, or through sudo. The command keeps the PATH, the proxies and the settings of the tests.
set -euo pipefail

[[ $(id -u) -ne 0 ]] || exec "$@"
command -v sudo >/dev/null || { echo "${1##*/} needs root, and this machine has no sudo: install sudo, or log in as root." >&2; exit 1; }
kept=()
for name in $(compgen -e); do
  case $name in
    PATH | PONTOON_* | NEXTEST_* | PROPTEST_* | RUST_BACKTRACE | CARGO_TARGET_DIR | NO_COLOR | CI | KEEP | RECORD) kept+=("$name=${!name}") ;;
  esac
done
# The address of a proxy can hold a password, so it stays out of the command line.
proxies=$(compgen -e | { grep -iE '^(https?|no)_proxy$' || true; } | paste -sd,)
exec sudo ${proxies:+"--preserve-env=$proxies"} -- env "${kept[@]}" "$@"
