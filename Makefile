# Plain `make` lists what there is to make.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help demo demo-docker test test-engines test-packages test-upgrade test-kernels test-tunnels sim soak mutants lint audit bpf bpf-check check bench docs programs install packages release clean root

PREFIX ?= /usr/local
DESTDIR ?=
BIN ?=
# Rust target of the programs, if not this machine's. For another architecture, set STRIP, and RUN for an emulator.
TRIPLE ?=
STRIP ?= strip
RUN ?=
SEEDS ?= 500
MINUTES ?= 60
KERNELS ?= bookworm trixie
# Commit of the last release, 0.2.0.
FROM ?= 60023864a014
SIM := --package pontoon-sim --features sim --config tests/sim/profile.toml
TARGET := $(or $(CARGO_TARGET_DIR),target)
BUILT := $(or $(BIN),$(TARGET)/$(TRIPLE:%=%/)release)
export PATH := $(PATH):$(abspath $(TARGET))/tools/bin:/usr/sbin:/sbin

help: ## List the targets
	@sed -nE 's/^([a-z-]+):.*## (.*)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 22

demo: root ## Three hosts, one overlay, and a leader that dies (KEEP=1 leaves the hosts up)
	@tests/setup.sh demo
	@cargo build --locked --package pontoon-node --package pontoon-cli --bins
	@KEEP=$(KEEP) tests/demo.sh

demo-docker: root ## Two hosts with a Docker Engine each, and what their administrator types (KEEP=1 leaves them up)
	@tests/setup.sh demo-docker
	@cargo build --locked --package pontoon-node --package pontoon-cli --package pontoon-tests --bin pontoond --bin pontoon --bin demo-docker
	@KEEP=$(KEEP) PONTOON_BIN_DIR=$(abspath $(TARGET))/debug $(TARGET)/debug/demo-docker

test: root ## Install what the tests need and run them all
	@tests/setup.sh test
	cargo nextest run --locked --workspace
	cargo test --locked --workspace --doc
	cargo nextest run --locked --profile sim $(SIM)
	@tests/flaky.sh

test-engines: root ## The steps of the Docker scenario, and names, on the newest engine of Debian's unstable suite
	@tests/setup.sh engines
	cargo nextest run --locked --package pontoon-tests --ignore-default-filter --no-capture -E 'test(/newest_engine/)'

test-packages: root ## Install, upgrade and remove the packages on Debian 12 and with dnf (make test does so on Debian 13)
	@tests/setup.sh distributions
	cargo nextest run --locked --package pontoon-tests --ignore-default-filter -E 'test(/on_debian_12|with_dnf/)'

test-upgrade: root ## Test with daemons of the last release (or FROM=COMMIT): together in clusters, and their files
	@tests/setup.sh test
	tests/old.sh $(FROM)
	cargo nextest run --locked --workspace --ignore-default-filter --test-threads 1 -E 'test(/old_daemon/)'

test-kernels: root ## Test on the kernels of Debian releases, in QEMU without KVM (KERNELS="bookworm trixie")
	@tests/setup.sh kernels $(KERNELS)
	@tests/kernels/run.sh $(KERNELS)

test-tunnels: root ## Bad days of encrypted networks, on the same kernels
	@tests/setup.sh kernels $(KERNELS)
	@FILTER=tunnels:: LIMIT=2400 tests/kernels/run.sh $(KERNELS)

sim: ## SEEDS=500 whole clusters in a simulated world in which much goes wrong (SEED=7: that one, told; BUG=stale-read: planted)
	cargo run --quiet --locked $(SIM) -- \
	  $(if $(SEED),--seed $(SEED),--seeds $(SEEDS)) $(if $(BUG),--bug $(BUG))

soak: root ## MINUTES=60 of churn on a real cluster: memory, disk and kernel must stay flat, and nothing acknowledged be lost (FULL_LOAD=1: no faults, and no election)
	@tests/setup.sh demo
	cargo build --locked --workspace --bins
	PONTOON_BIN_DIR=$(abspath $(TARGET))/debug $(TARGET)/debug/soak --minutes $(MINUTES) $(if $(FULL_LOAD),--full-load)

mutants: ## Plant bugs in the pure folders, and check that the unit tests catch them (ARGS="--file alloc.rs")
	@tests/setup.sh mutants
	@tests/mutants/run.sh $(ARGS)

lint: bpf-check ## Formatting, lints, documentation, licences
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo clippy --locked --package pontoon-sim --features sim --all-targets -- -D warnings
	cargo clippy --locked --package pontoon-node --features plaintext -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --document-private-items
	cargo deny --workspace check licenses bans sources

audit: ## Known weaknesses of what is built in, from the RustSec database, which it fetches
	@tests/setup.sh check
	cargo deny --workspace check advisories

# Two minutes of the soak are enough for a leak that is quick; they come last, because they need the machine to themselves.
check: lint test docs ## Everything that must hold before a change goes in: lint, test, docs, an older kernel, an upgrade and a short soak
	@$(MAKE) --no-print-directory test-kernels KERNELS=bookworm
	@$(MAKE) --no-print-directory test-upgrade
	@$(MAKE) --no-print-directory soak MINUTES=2

# The same compiler makes the same bytes. No debug information: it would name folders.
BPF := clang-14 -target bpf -O2 -Wall -Werror -I/usr/include/$(shell uname -m)-linux-gnu
BPF_PROGRAMS := forward steer

bpf: ## Compile the BPF programs (node/bpf) anew
	@tests/setup.sh check
	for name in $(BPF_PROGRAMS); do $(BPF) -c node/bpf/$$name.c -o node/bpf/$$name.o; done

bpf-check: # What is in the repository is what its source comes to.
	@tests/setup.sh check
	for name in $(BPF_PROGRAMS); do $(BPF) -c node/bpf/$$name.c -o - | cmp - node/bpf/$$name.o; done

bench: root ## Measure beside peers, on an idle machine (docs/benchmarks.md keeps what it printed)
	@tests/setup.sh bench
	cargo build --locked --release --package pontoon-node --features plaintext --bin pontoond
	mv $(TARGET)/release/pontoond $(TARGET)/release/pontoond-plaintext
	cargo build --locked --release --package pontoon-node --package pontoon-cli --package pontoon-tests --bins
	PONTOON_BIN_DIR=$(abspath $(TARGET))/release $(TARGET)/release/bench --markdown docs/benchmarks.md

docs: ## Build the documentation site in target/site
	@tests/setup.sh docs
	@cargo build --quiet --locked --workspace --bin pontoon
	@PATH=$(abspath $(TARGET))/tools/bin:$$PATH docs/build.sh $(TARGET)/debug/pontoon $(TARGET)/site

programs: # Release builds name no folder of this machine, so that other machines can build the same bytes.
	RUSTFLAGS="--remap-path-prefix=$(or $(CARGO_HOME),$(HOME)/.cargo)=/cargo --remap-path-prefix=$(CURDIR)=/pontoon" \
	  cargo build --locked --release $(TRIPLE:%=--target %) --package pontoon-node --package pontoon-cli --bins

install: $(if $(BIN),,programs) ## Build for release and install: PREFIX=/usr/local, DESTDIR= for packagers, BIN=FOLDER with built programs
	install -D --strip --strip-program=$(STRIP) -m 755 -t $(DESTDIR)$(PREFIX)/bin $(BUILT)/pontoond $(BUILT)/pontoon
	sed 's|/usr/local/bin|$(PREFIX)/bin|' packaging/pontoond.service | install -D -m 644 /dev/stdin $(DESTDIR)$(PREFIX)/lib/systemd/system/pontoond.service
	install -D -m 644 packaging/pontoond-docker.socket $(DESTDIR)$(PREFIX)/lib/systemd/system/pontoond-docker.socket
	install -D -m 644 packaging/pontoon.sysusers $(DESTDIR)$(PREFIX)/lib/sysusers.d/pontoon.conf
	$(RUN) $(BUILT)/pontoon completion bash | install -D -m 644 /dev/stdin $(DESTDIR)$(PREFIX)/share/bash-completion/completions/pontoon
	$(RUN) $(BUILT)/pontoon completion zsh | install -D -m 644 /dev/stdin $(DESTDIR)$(PREFIX)/share/zsh/site-functions/_pontoon
	$(RUN) $(BUILT)/pontoon completion fish | install -D -m 644 /dev/stdin $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d/pontoon.fish
	$(RUN) $(BUILT)/pontoon man $(DESTDIR)$(PREFIX)/share/man/man1
	$(RUN) $(BUILT)/pontoond --man $(DESTDIR)$(PREFIX)/share/man

packages: ## Build deb, rpm, tarball, bill of materials and checksums in target/packages (BIN=FOLDER with built programs, TRIPLE=RUST-TARGET)
	@tests/setup.sh packages
	@BIN=$(BIN) packaging/build.sh

release: ## Build and check the files of a release, and print the next steps (CONTRIBUTING.md)
	@tests/setup.sh packages
	@BIN=$(BIN) packaging/release.sh

clean: ## Remove what was built, and what a killed demo left
	cargo clean
	@[[ $$(id -u) -ne 0 ]] || tests/demo.sh down

root:
	@[[ $$(id -u) -eq 0 ]] || { echo "This makes network namespaces, which needs root: run it with sudo, or as root." >&2; exit 1; }
