# Plain `make` lists what there is to make.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help build demo demo-docker unit test test-slow test-sim test-sim-short test-upgrade test-engines test-packages test-kernels \
  test-tunnels test-clients fuzz sim oracle resolvers application chaos test-compose soak mutants lint lint-page audit bpf bpf-check \
  check bench test-long test-safety bench-headlines bench-bounds docs pictures programs install packages release clean clean-cache

PREFIX ?= /usr/local
DESTDIR ?=
BIN ?=
# Rust target of the programs, if not this machine's. For another architecture, set STRIP, and RUN for an emulator.
TRIPLE ?=
STRIP ?= strip
RUN ?=
SEEDS ?= 500
FIRST_SEED ?= 1
ENGINE ?= newest
HOSTS ?= 2
ROUNDS ?= 30
MINUTES ?= 60
KERNELS ?= bullseye bookworm trixie
# Commit of the last release.
FROM ?= 6fdff3a2
SIM := --package pontoon-sim --features sim --config tests/sim/profile.toml
TARGET := $(or $(CARGO_TARGET_DIR),target)
BUILT := $(or $(BIN),$(TARGET)/$(TRIPLE:%=%/)release)
DEBUG := $(abspath $(TARGET))/debug
CARGO := tests/cargo.sh
ROOT := tests/as-root.sh
# The same features as in the tests, so that all targets share one build: `--examples` makes cargo count dev-dependencies.
BUILD := $(CARGO) build --locked --workspace --examples --bin pontoond --bin pontoon
# .ci/run builds once. Its tests must not wait for cargo's lock, which the lints hold meanwhile.
ifdef PONTOON_BUILT
BUILD := true
endif
# Runs a scenario without the time limits of nextest.
SCENARIO = $$(jq -r '."rust-binaries"."pontoon-tests::scenarios"."binary-path"' $(TARGET)/nextest/binaries.json) --nocapture
export PATH := $(abspath $(TARGET))/tools/bin:$(PATH):/usr/sbin:/sbin

help: ## List the targets
	@sed -nE 's/^([a-z-]+):.*## (.*)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 22

build: ## Build pontoond and pontoon for development, in target/debug
	@$(BUILD)

demo: ## Three hosts, one overlay, and a leader that dies (KEEP=1 leaves the hosts up)
	@tests/setup.sh demo
	@$(BUILD)
	@KEEP=$(KEEP) PONTOON_BIN_DIR=$(DEBUG) $(ROOT) tests/demo.sh

demo-docker: ## Two hosts with a Docker Engine each, and what their administrator types (KEEP=1 leaves them up)
	@tests/setup.sh demo-docker
	@$(BUILD) --bin demo-docker
	@KEEP=$(KEEP) PONTOON_BIN_DIR=$(DEBUG) $(ROOT) $(DEBUG)/demo-docker

unit: ## The tests that need no root (FILTER=doctor:: selects by name, also in the next targets)
	@tests/setup.sh unit
	@tests/run.sh unit

test: ## The unit tests, and the tests with real daemons, Docker Engines and kernel
	@tests/setup.sh test
	@tests/run.sh unit system

# Packages of the programs under test, in target/test-packages/NUMBER. The number counts the packagings of the version.
test-package-%: build
	@BIN=$(DEBUG) OUT=$(TARGET)/test-packages/$* RELEASE=$* LEVEL=1 packaging/build.sh >/dev/null

test-slow: ## The long scenarios: churn, crashes, voters, packages, demos, recipes
test-safety: ## CI's part of test-slow: guards, stored data, Docker's start, recipes, packages
test-slow test-safety:
	@tests/setup.sh slow
	@$(MAKE) --no-print-directory test-package-1
	@tests/run.sh $(@:test-%=%)

test-sim: ## Ten simulated clusters, and the search for the planted bugs
	@tests/setup.sh unit
	@$(CARGO) nextest run --locked --profile sim $(SIM) $(FILTER)

# For a few runs, the optimisation costs more than it saves. `--workspace` reuses the pure crates of the other tests.
test-sim-short: ## CI's part of test-sim, without optimisation: six clusters, and one planted bug
	@tests/setup.sh unit
	@$(CARGO) nextest run --locked --profile sim-short --workspace --features pontoon-sim/sim --bin sim $(FILTER)

test-upgrade: ## Test with daemons of the last release (or FROM=COMMIT): together in clusters, and their files
	@tests/setup.sh test
	@tests/setup.sh old $(FROM)
	@tests/run.sh upgrade

test-engines: ## The scenarios with Docker again, on the engines 20.10 and 26.1 and with Compose 2
	@tests/setup.sh slow
	@PONTOON_OLDER_ENGINES=1 tests/run.sh engines

test-long: ## The scenarios that are too long for CI, those with the earliest releases, and the move from Docker's overlay with Consul
	@tests/setup.sh slow
	@tests/setup.sh consul
	@tests/setup.sh ansible
	@tests/setup.sh nomad
	@tests/setup.sh earliest
	@$(MAKE) --no-print-directory test-package-1
	@tests/run.sh long

test-packages: ## Install, upgrade and remove the packages on Debian 12 and with dnf (make test-slow does so on Debian 13)
	@tests/setup.sh distributions
	@$(MAKE) --no-print-directory test-package-1 test-package-2
	@tests/run.sh packages

test-clients: ## Run the examples of docs/api.md with grpcurl and Python; test with promtool, Chromium and the oldest nft
	@tests/setup.sh browser
	@tests/setup.sh clients
	@tests/run.sh clients

test-kernels: ## Test on the kernels of Debian releases, in QEMU without KVM (KERNELS="bullseye bookworm trixie")
	@tests/setup.sh kernels $(KERNELS)
	@tests/kernels/run.sh $(KERNELS)

test-tunnels: KERNELS = bookworm trixie
test-tunnels: ## Bad days of encrypted networks and of relays, on the kernels of Debian 12 and 13
	@tests/setup.sh kernels $(KERNELS)
	@FILTER=tunnels:: LIMIT=$${LIMIT:-4800} tests/kernels/run.sh $(KERNELS)

fuzz: MINUTES = 5
fuzz: ## Fuzz each parser for MINUTES=5, guided by coverage (FILTER=backup selects targets; JOBS=1 runs one at a time)
	@tests/setup.sh fuzz
	@tests/fuzz/run.sh $$(($(MINUTES) * 60))

sim: ## SEEDS=500 whole clusters in a simulated world in which much goes wrong (SEED=7: that one, told; BUG=stale-read: planted)
	$(CARGO) run --quiet --locked $(SIM) -- \
	  $(if $(SEED),--seed $(SEED),--seeds $(SEEDS)) $(if $(BUG),--bug $(BUG))

# Runs a scenario whose name ends with the engine, for the chosen seeds.
SEEDED = $(ROOT) env PONTOON_SEEDS=$(if $(SEED),$(SEED)-$(SEED),$(FIRST_SEED)-$$(($(FIRST_SEED) + $(SEEDS) - 1))) $(SCENARIO) \
  $(1)_with_$(subst .,_,$(ENGINE))
ENGINES = 20.10 26.1 newest
CHECK_ENGINE = [[ " $(ENGINES) " == *" $(ENGINE) "* ]] || { echo "ENGINE is one of: $(ENGINES)" >&2; exit 2; }

oracle: SEEDS = 50
oracle: ## Compare the names of SEEDS=50 layouts from FIRST_SEED=1 on with those on Docker's bridges (ENGINE=20.10, 26.1 or newest; SEED=7: that one)
	@$(CHECK_ENGINE)
	@tests/setup.sh test
	@tests/run.sh
	@$(call SEEDED,engine::oracle::names_are_as_on_bridges)

resolvers: SEEDS = 30
resolvers: ENGINES = newest podman
resolvers: ## Compare outside names with those on a bridge, for real clients and name servers, in each egress mode (SEEDS=30, FIRST_SEED and SEED as above; ENGINE=podman)
	@$(CHECK_ENGINE)
	@tests/setup.sh slow
	@tests/run.sh
	@$(call SEEDED,egress::resolvers::names_are_as_on_a_bridge)

application: SEEDS = 30
application: ENGINES += podman
application: ## Run a Compose application on a bridge and on Pontoon, with SEEDS=30 series of steps (FIRST_SEED, ENGINE and SEED as above; also ENGINE=podman)
	@$(CHECK_ENGINE)
	@tests/setup.sh slow
	@tests/run.sh
	@$(call SEEDED,application::works_as_on_a_bridge)

chaos: MINUTES = 20
chaos: ENGINES = newest podman
chaos: PODMAN = $(filter podman,$(ENGINE))
chaos: ## MINUTES=20 of power cuts, partitions and deployments, judged by what a user sees (SEED=7: that schedule; HOSTS=2 or 3; ENGINE=podman: on the last host)
	@$(CHECK_ENGINE)
	@tests/setup.sh chaos
	@$(if $(PODMAN),tests/setup.sh runtimes)
	@$(BUILD) --bin chaos
	PONTOON_BIN_DIR=$(or $(PONTOON_BIN_DIR),$(DEBUG)) $(ROOT) $(DEBUG)/chaos --minutes $(MINUTES) --hosts $(HOSTS) $(SEED:%=--seed %) $(PODMAN:%=--%)

# Compose 1 runs alone, for the reason in .config/nextest.toml.
test-compose: ## ROUNDS=30 of `down` and `up` beside another host, and of `up` on two hosts at once, with old and new Compose
	@tests/setup.sh test
	@tests/run.sh
	@$(ROOT) env PONTOON_ROUNDS=$(ROUNDS) $(SCENARIO) engine::deployments::compose_1_
	@$(ROOT) env PONTOON_ROUNDS=$(ROUNDS) $(SCENARIO) engine::deployments:: harm::networks::create_remove harm::networks::a_job \
	  --skip compose_1_

soak: ## MINUTES=60 of churn on a real cluster: memory, disk and kernel must stay flat, and nothing acknowledged be lost (FULL_LOAD=1: no faults, and no election; COLD=1: no warm-up, and only upper bounds)
	@tests/setup.sh demo
	@$(BUILD) --bin soak
	PONTOON_BIN_DIR=$(DEBUG) $(ROOT) $(DEBUG)/soak --minutes $(MINUTES) $(if $(FULL_LOAD),--full-load) $(if $(COLD),--cold)

mutants: ## Plant bugs in the pure crates, and check that the unit tests catch them (ARGS="--file alloc.rs")
	@tests/setup.sh mutants
	@$(BUILD) --bin mutants
	@tests/mutants/run.sh $(ARGS)

# The scripts that are newer than the check with shellcheck.
SCRIPTS = .ci/run $(filter-out $(OLDER_SCRIPTS),$(shell git ls-files '*.sh'))
OLDER_SCRIPTS := docs/build.sh $(addprefix packaging/,build.sh install.sh release.sh) \
  $(addprefix tests/,demo.sh images/make.sh kernels/run.sh mutants/run.sh)

# rustdoc needs the checked crates. With the environment of `cargo clippy -- -D warnings`, and with the features that
# `--examples` selects, cargo takes them from the first run of clippy. A mismatch only costs time.
AS_CLIPPY = RUSTC_WORKSPACE_WRAPPER="$$(rustc --print sysroot)/bin/clippy-driver" \
  CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__

lint: bpf-check lint-page ## Formatting, lints, documentation, licences
	cargo fmt --all --check
	shellcheck --external-sources $(SCRIPTS)
	$(CARGO) clippy --locked --workspace --features pontoon-tests/bench --all-targets -- -D warnings
	$(CARGO) clippy --locked --package pontoon-sim --features sim,pontoon-node/plaintext --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(AS_CLIPPY) $(CARGO) doc --locked --workspace --lib --bins --examples --no-deps --document-private-items
	cargo deny --workspace check licenses bans sources

WEB := $(abspath $(TARGET))/tools/web/node_modules/.bin

lint-page: # The page's script and style, and the script of its test.
	@tests/setup.sh scripts
	cd tests/scenarios/page && $(WEB)/biome ci --error-on-warnings *.cjs $(CURDIR)/node/src/http/page/page.{js,css}
	$(WEB)/tsc --noEmit --allowJs --checkJs --strict --skipLibCheck --target es2022 --moduleDetection force node/src/http/page/page.js

audit: ## Known weaknesses of what is built in, from the RustSec database, which it fetches
	@tests/setup.sh check
	cargo deny --workspace check advisories

check: ## Everything that must hold before a change goes in, as CI runs it
	@.ci/run

# The same compiler makes the same bytes. No debug information: it would name folders.
BPF := clang-14 -target bpf -O2 -Wall -Werror -I/usr/include/$(shell uname -m)-linux-gnu
BPF_PROGRAMS := backstop card forward interlock steer swap

bpf: ## Compile the BPF programs (node/bpf) anew
	@tests/setup.sh check
	for name in $(BPF_PROGRAMS); do $(BPF) -c node/bpf/$$name.c -o node/bpf/$$name.o; done

bpf-check: # What is in the repository is what its source comes to.
	@tests/setup.sh check
	for name in $(BPF_PROGRAMS); do $(BPF) -c node/bpf/$$name.c -o - | cmp - node/bpf/$$name.o; done

bench: ## Measure beside peers, on an idle machine (docs/benchmarks.md keeps what it printed)
	@tests/setup.sh bench
	@tests/setup.sh consul
	@tests/setup.sh released $(FROM)
	$(CARGO) test --locked --workspace --features pontoon-tests/bench --bin bench
	$(RELEASE_BUILD) --features pontoon-node/plaintext --bin pontoond
	mv $(TARGET)/release/pontoond $(TARGET)/release/pontoond-plaintext
	$(RELEASE_BUILD) --package pontoon-tests --features pontoon-tests/bench --bin bench
	@$(MAKE) --no-print-directory programs
	PONTOON_BIN_DIR=$(abspath $(TARGET))/release $(ROOT) $(TARGET)/release/bench --markdown docs/benchmarks.md
	@$(MAKE) --no-print-directory bench-bounds

bench-headlines: ## Measure and print only the summary of docs/benchmarks.md, on an idle machine
	@tests/setup.sh bench
	@tests/setup.sh consul
	$(RELEASE_BUILD) --package pontoon-tests --features pontoon-tests/bench --bin bench
	@$(MAKE) --no-print-directory programs
	PONTOON_BIN_DIR=$(abspath $(TARGET))/release $(ROOT) $(TARGET)/release/bench --headlines

bench-bounds: ## Enforce the tests' bounds on time, one test at a time, on an idle machine (part of make bench and make release)
	@tests/setup.sh slow
	@$(MAKE) --no-print-directory test-package-1
	@PONTOON_TIMED=1 tests/run.sh timed

docs: build ## Build the documentation site in target/site
	@tests/setup.sh docs
	@docs/build.sh $(DEBUG)/pontoon $(TARGET)/site

pictures: ## Record the README's picture of the page and its answer of `pontoon why`, on real clusters
	@tests/setup.sh browser
	@tests/run.sh
	@$(ROOT) env PONTOON_RECORD=1 $(SCENARIO) --test-threads 1 page::browser::a_compose_project why::readme

# Release builds name no folder of this machine, so that other machines can build the same bytes.
RELEASE_FLAGS = --remap-path-prefix=$(or $(CARGO_HOME),$(HOME)/.cargo)=/cargo --remap-path-prefix=$(CURDIR)=/pontoon
# With its own full RELRO, rustc calls other crates through a table. With the linker's, the calls are direct.
RELEASE_FLAGS += -C relro-level=partial -C link-arg=-Wl,-z,now

# Kernels for aarch64 have pages of up to 64 KiB, and jemalloc must know the largest size.
RELEASE_BUILD = RUSTFLAGS="$(RELEASE_FLAGS)" \
  $(foreach libc,GNU MUSL,AARCH64_UNKNOWN_LINUX_$(libc)_JEMALLOC_SYS_WITH_LG_PAGE=16) \
  $(CARGO) build --locked --release --package pontoon-node --package pontoon-cli

programs:
	$(RELEASE_BUILD) $(TRIPLE:%=--target %) --bins

install: $(if $(BIN),,programs) ## Build for release and install: PREFIX=/usr/local, DESTDIR= for packagers, BIN=FOLDER with built programs
	@STRIP='$(STRIP)' RUN='$(RUN)' packaging/copy.sh '$(BUILT)' '$(PREFIX)' '$(DESTDIR)'

packages: ## Build deb, rpm, tarball, bill of materials and checksums in target/packages (BIN=FOLDER with built programs, TRIPLE=RUST-TARGET)
	@tests/setup.sh packages
	@BIN=$(BIN) packaging/build.sh

release: ## Run the tests that CI leaves out, build and check the files of a release, and print the next steps
	@tests/setup.sh release
	@BIN=$(BIN) packaging/release.sh

clean: ## Remove what was built, and what a killed demo left
	cargo clean
	@! compgen -G '/tmp/pontoon-pdemo*' >/dev/null || $(ROOT) tests/demo.sh down

clean-cache: ## Remove the cache: engines, tools, old daemons and compiled dependencies
	@tests/setup.sh clean
