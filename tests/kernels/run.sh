#!/usr/bin/env bash
# Runs tests/scenarios/kernels.rs on the kernels of Debian releases: `tests/kernels/run.sh bookworm trixie`. QEMU
# emulates the processor, so this machine needs no KVM.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target=$(realpath "${CARGO_TARGET_DIR:-target}")
busybox=$target/engines/bookworm/usr/bin/busybox
# Parts of the names of the scenarios, and of the node's kernel tests.
filter=${FILTER:-kernels::,equal_those_of_wg,policy::evasion,policy::grants,policy::model,outbound::,lapses::a_hundred_flushes}
# For each kernel, in seconds.
limit=${LIMIT:-3600}

# Makes the initramfs: busybox, the script `init`, and the modules that `init` needs for the guest's root folder.
initramfs() {
  local kernel=$1 root=$work/initramfs number module
  rm -rf "$root"
  mkdir -p "$root"/{bin,changes,machine,modules,proc,root}
  cp "$busybox" "$root/bin/busybox"
  cp tests/kernels/init "$root/init"
  # The order of the names is the order of the dependencies.
  modprobe --dirname "$kernel" --set-version "$(ls "$kernel/lib/modules")" --show-depends --all \
    virtio_pci 9pnet_virtio 9p overlay | awk '$1 == "insmod" && !seen[$2]++ {print 10 + number++, $2}' \
    | while read -r number module; do
      xz --decompress --stdout --force "$module" >"$root/modules/$number.ko"
    done
  (cd "$root" && find . | "$busybox" cpio -o -H newc 2>/dev/null) >"$work/initramfs.cpio"
}

# Runs the tests on a kernel, and prints their output. The kernel's own messages are in the file `console`.
# The guest's clock counts one nanosecond for each instruction, so a busy machine causes no timeouts in the guest. With
# `norandmaps`, QEMU translates a program only once.
boot() {
  local kernel=$1 qemu=$target/kernels/qemu libraries=lib/x86_64-linux-gnu
  QEMU_MODULE_DIR=$qemu/usr/$libraries/qemu timeout --foreground "$limit" \
    "$qemu/$libraries/ld-linux-x86-64.so.2" --library-path "$qemu/$libraries:$qemu/usr/$libraries" \
    "$qemu/usr/bin/qemu-system-x86_64" -L "$qemu/usr/share/qemu" -L "$qemu/usr/share/seabios" -L "$qemu/usr/lib/ipxe/qemu" \
    -accel tcg -icount shift=0 -m 2048 -no-reboot -display none \
    -kernel "$kernel/vmlinuz" -initrd "$work/initramfs.cpio" \
    -append "console=ttyS0 panic=-1 quiet norandmaps mitigations=off MODULES=$kernel/lib/modules TESTS=$tests FILTER=$filter" \
    -virtfs local,path=/,mount_tag=machine,security_model=none,readonly=on,multidevs=remap \
    -serial "file:$work/console" -serial stdio </dev/null
}

tests/run.sh
tests=$(jq -r '[."rust-binaries"["pontoon-node::kernel", "pontoon-tests::scenarios"]."binary-path"] | join(",")' \
  "$target/nextest/binaries.json")

for suite in "$@"; do
  kernel=$(realpath "$target/kernels/$suite") work=$target/kernels/$suite.run
  printf 'Linux %s (%s), in QEMU:\n' "$(ls "$kernel/lib/modules")" "$suite"
  initramfs "$kernel"
  start=$SECONDS
  # Each of the two programs prints this summary only if all its tests have passed. A run without tests reports "0 passed".
  if ! boot "$kernel" | tee "$work/output" || ! grep -q '^test result: ok. [1-9]' "$work/output" \
    || [ "$(grep -c '^test result: ok' "$work/output")" != 2 ]; then
    tail -n 20 "$work/console"
    printf 'A test on the kernel of %s failed, or the tests took more than %s s.\n' "$suite" "$limit" >&2
    exit 1
  fi
  printf 'All passed in %s s.\n\n' "$((SECONDS - start))"
done
