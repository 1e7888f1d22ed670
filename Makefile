# `make help` lists the targets. `make demo` and `make test` install what is missing.

SHELL := /bin/sh
.DEFAULT_GOAL := all
# Finds rustup's cargo in shells that didn't read its environment file.
export PATH := $(PATH):$(HOME)/.cargo/bin
export CARGO_TERM_COLOR ?= auto

# All targets use the release profile and one build directory, so the C++ of gRPC and RocksDB is
# compiled only once. If SHARED_TARGET exists, several clones share it.
SHARED_TARGET := $(HOME)/.cache/raftgrid/target
ifndef CARGO_TARGET_DIR
CARGO_TARGET_DIR := $(if $(wildcard $(SHARED_TARGET)/.),$(SHARED_TARGET),$(CURDIR)/target)
endif
export CARGO_TARGET_DIR

# Cargo compiles C++ again when CXX changes. So clones that share a target directory also share a
# copy of the compiler wrapper (.cargo/config.toml, scripts/cxx/c++).
ifeq ($(CARGO_TARGET_DIR)$(origin CXX),$(SHARED_TARGET)default)
CXX_COPY := $(HOME)/.cache/raftgrid/cxx/c++
$(shell mkdir -p '$(dir $(CXX_COPY))' && cmp -s scripts/cxx/c++ '$(CXX_COPY)' || cp scripts/cxx/c++ '$(CXX_COPY)')
export CXX := $(CXX_COPY)
endif

BIN := $(CARGO_TARGET_DIR)/release
# Tests compile our own crates with fewer optimizations (.cargo/tests.toml). Their programs go into a
# folder of their own, so that users and benchmarks never get them.
TEST_TARGET := $(CARGO_TARGET_DIR)/tests
TEST_BIN := $(TEST_TARGET)/release
# Clippy compiles them. `cargo clippy` would check all crates and dependencies a second time.
TEST_CARGO := CARGO_BUILD_BUILD_DIR='$(CARGO_TARGET_DIR)' CARGO_TARGET_DIR='$(TEST_TARGET)' \
  RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings cargo
# Another choice of packages would have other features, and compile crates again.
TEST_FLAGS = --config .cargo/tests.toml --release $(LOCKED) --workspace
# `cargo build` would choose other features than the tests do, and compile crates again.
COMPILE_TESTS = $(TEST_CARGO) test $(TEST_FLAGS) --no-run --tests --examples --bench '*' --quiet
# With .cargo/tests.toml, for programs that compute little.
UNOPTIMIZED := $(foreach crate,aggregation controllers fragments proto replica simulator state-machine,--config profile.release.package.raftgrid-$(crate).opt-level=0)
# Tests compare raftgrid with etcd.
ETCD := $(CARGO_TARGET_DIR)/etcd
NEXTEST := $(CARGO_TARGET_DIR)/nextest
export PATH := $(PATH):$(ETCD)/usr/bin:$(NEXTEST)/bin
# Cargo compares only the times of files. So after a build of another clone, it would take that
# clone's crates for ours: touch our sources to compile them again.
ifeq ($(CARGO_TARGET_DIR),$(SHARED_TARGET))
LAST_CLONE := $(SHARED_TARGET)/last-clone
$(shell [ "$$(cat '$(LAST_CLONE)' 2>/dev/null)" = '$(CURDIR)' ] || \
  { find crates bins benches proto -type f -exec touch {} + && echo '$(CURDIR)' >'$(LAST_CLONE)'; })
endif

VENV := $(CURDIR)/.venv
PYTHON := $(VENV)/bin/python
# For uv, in tests of workers that use the machine's Python.
export PATH := $(PATH):$(VENV)/bin
# The browser's driver and other frameworks have environments of their own, so that `make demo`
# doesn't install them.
BROWSER_VENV := $(CURDIR)/.venv-browser
INTEGRATIONS_VENV := $(CURDIR)/.venv-integrations
# CI never changes Cargo.lock.
LOCKED := $(if $(CI),--locked,)

say = @printf '\n== %s\n' '$(1)'

.PHONY: sim-long sim-tasks sim-mutants all proto build run fmt deps venv verify demo bench clean help deny

all: build ## The same as build

deps: system-deps venv ## Install what is missing: Debian packages, Python packages in .venv

.PHONY: system-deps
system-deps: cxx-edits
	@sh scripts/system-deps.sh

# Cargo doesn't notice that our edits of gRPC or RocksDB have changed.
.PHONY: cxx-edits
cxx-edits:
	@sh scripts/cxx/invalidate.sh '$(CARGO_TARGET_DIR)'

.PHONY: test-deps
test-deps: cxx-edits
	@sh scripts/system-deps.sh --tests

venv: $(VENV)/.made

$(VENV)/.made-for-demo: ml-code/pyproject.toml scripts/venv.sh | system-deps
	$(call say,Python packages of the demo into .venv)
	@sh scripts/venv.sh '$(VENV)' demo
	@touch '$@'

$(VENV)/.made: $(VENV)/.made-for-demo
	$(call say,Python packages of the examples and tests into .venv)
	@sh scripts/venv.sh '$(VENV)' examples,dev
	@touch '$@'

proto: system-deps venv ## Generate code from proto/ (Rust: by the build of raftgrid-proto; Python: ml-code)
	$(call say,Rust messages from proto/)
	cargo build --release $(LOCKED) -p raftgrid-proto
	$(call say,Python messages from proto/)
	PYTHON='$(PYTHON)' sh ml-code/generate.sh

PROGRAMS := -p controld -p workerd -p gridctl
build: system-deps ## Compile controld, workerd and gridctl
	$(call say,Compiling into $(CARGO_TARGET_DIR) (on two cores: about 20 minutes the first time or 10 after the demo))
	cargo build --release $(LOCKED) $(PROGRAMS)

.PHONY: programs
programs: build
	$(call say,Compiling the programs of campaigns and benchmarks)
	cargo build --release $(LOCKED) --bins

BANK_SOURCES := $(wildcard examples/bank/*/*.rs)
fmt: venv ## Format the Rust and Python code
	cargo fmt --all
	rustfmt --edition 2024 $(BANK_SOURCES)
	'$(VENV)/bin/ruff' format

# Three tiers of tests: quick, test and campaigns (docs/explanation/tests.md).

# Runs targets at the same time, and prints the output of each in one piece.
together = @$(MAKE) --no-print-directory --jobs --keep-going --output-sync=target $(1)
REPORTS := $(CURDIR)/target/reports
PYTEST = -m pytest -rs --timeout 600 --junit-xml '$(REPORTS)/$@.xml'
# Many tests wait, so more of them run than there are processors.
TEST_THREADS ?= $(shell echo $$((2 * $$(OMP_NUM_THREADS= nproc))))
# Tests and campaigns run many trainers on one machine, so each gets one thread.
MANY_TRAINERS := test-rust test-python test-browser test-integrations test-torch frameworks chaos prove-bits storm soak upgrade
$(MANY_TRAINERS): export OMP_NUM_THREADS = 1

.PHONY: quick test lint lint-rust lint-python layers nextest compile-tests
quick: system-deps venv nextest ## Before each commit: formatting, lints, layers, and the tests that start no process
	$(call together,lint-rust quick-python)
	$(call say,Rust tests that start no process)
	RAFTGRID_SEEDS_PERCENT=15 $(TEST_CARGO) nextest run $(TEST_FLAGS) --test-threads $(TEST_THREADS) --profile quick
	@printf '\n== the quick tests passed\n'

test: test-deps ## What CI runs: quick, real processes, the browser, other frameworks, short campaigns
	@rm -rf '$(REPORTS)'
	$(call together,compile-tests nextest lint-python $(BROWSER_VENV)/.made $(INTEGRATIONS_VENV)/.made)
	$(call together,test-rust test-others)
	@'$(PYTHON)' scripts/slowest.py '$(REPORTS)'/*.xml target/nextest/default/junit.xml
	@printf '\n== all tests passed\n'

# Runs the tests that match one filter, also ignored ones. Unlike `cargo test`, it fails if none matches.
LONG_TEST := nextest run --profile campaign --run-ignored all --no-capture
LONG_TEST_OF_CONTROLD = cargo $(LONG_TEST) --release $(LOCKED) --workspace --test controld

# The shortest come first. Example: make campaigns PARTS='chaos storm'
PARTS ?= floods kubernetes patroni hostile sim-tasks watches many-tasks systemd images schedulers sim-long sim-mutants upgrade test-torch frameworks chaos prove-bits storm fuzz soak
.PHONY: campaigns
campaigns: ## Run all long tests, or continue them; writes docs/reference/campaigns.md (eight hours)
	@MAKE='$(MAKE)' python3 scripts/campaigns.py docs/reference/campaigns.md target/campaigns $(PARTS)

lint: lint-rust lint-python ## Formatting, clippy, ruff, mypy and import-linter; warnings are errors

lint-rust: system-deps
	$(call say,rustfmt and clippy)
	cargo fmt --all -- --check
	rustfmt --edition 2024 --check $(BANK_SOURCES)
	$(COMPILE_TESTS)

lint-python: venv
	$(call say,ruff and mypy and import-linter)
	'$(VENV)/bin/ruff' format --check
	'$(VENV)/bin/ruff' check
	cd ml-code && '$(VENV)/bin/mypy'
	cd ml-code && '$(VENV)/bin/lint-imports' --no-cache --no-logo

layers: system-deps ## Check the rules of docs/explanation/architecture.md
	$(TEST_CARGO) test $(TEST_FLAGS) --test layers

nextest: system-deps
	@sh scripts/nextest.sh '$(NEXTEST)'

compile-tests: lint-rust etcd
	@$(MAKE) --no-print-directory test-programs

.PHONY: etcd
etcd: venv
	@sh scripts/etcd.sh '$(ETCD)'
	PROTOC='$(VENV)/bin/python-grpc-tools-protoc' $(TEST_CARGO) build $(LOCKED) --quiet --manifest-path bins/controld/tests/etcd-client/Cargo.toml

.PHONY: test-programs
test-programs: system-deps venv
	$(COMPILE_TESTS)
	@# Tests start hundreds of interpreters, and tasks don't write bytecode.
	@'$(PYTHON)' -m compileall -q ml-code/src

.PHONY: test-rust test-others quick-python test-python test-browser test-integrations test-benches test-bank
test-rust: test-deps nextest etcd ## Run Rust tests. Example: make test-rust ONLY=etcd_watches
	$(call say,Rust tests)
	$(TEST_CARGO) nextest run $(TEST_FLAGS) --test-threads $(TEST_THREADS) $(ONLY)

# One after another, beside the Rust tests.
test-others:
	@$(MAKE) --no-print-directory --jobs=1 --keep-going test-integrations test-browser test-python test-benches test-bank

quick-python: lint-python
	$(call say,Python tests that start no process)
	cd ml-code && '$(PYTHON)' $(PYTEST) --ignore tests/integrations -m 'not processes'

test-python: test-programs venv ## Test the Python package, and the scripts
	$(call say,Python tests)
	cd ml-code && RAFTGRID_BIN='$(TEST_BIN)' '$(PYTHON)' $(PYTEST) --ignore tests/integrations
	'$(PYTHON)' -B -m pytest -q --timeout 600 -p no:cacheprovider scripts
	@sh scripts/cxx/test.sh

test-browser: test-programs test-deps venv $(BROWSER_VENV)/.made ## Test the dashboard in Chromium; RAFTGRID_SCREENSHOTS=1 also writes docs/images
	$(call say,The dashboard in Chromium)
	RAFTGRID_BIN='$(TEST_BIN)' RAFTGRID_PYTHON='$(PYTHON)' '$(BROWSER_VENV)/bin/python' -B $(PYTEST) crates/server/dashboard/tests

test-integrations: test-programs $(INTEGRATIONS_VENV)/.made ## Test with Flower, torchft and PyTorch on real processes
	$(call say,Flower and torchft and PyTorch)
	cd ml-code && RAFTGRID_BIN='$(TEST_BIN)' '$(INTEGRATIONS_VENV)/bin/python' $(PYTEST) tests/integrations

test-benches: system-deps
	$(call say,Each benchmark once, and the examples in doc comments)
	$(TEST_CARGO) test $(TEST_FLAGS) --quiet --bench '*' -- --test
	$(TEST_CARGO) test $(TEST_FLAGS) --quiet --doc

# With the workspace's versions of the dependencies, it shares the compiled gRPC and RocksDB.
# Our own crates are compiled again, so they get no optimization.
test-bank: system-deps ## Test examples/bank, which embeds our crates from outside the workspace
	$(call say,The bank as three and four processes and in the simulator)
	cp Cargo.lock examples/bank/Cargo.lock
	$(TEST_CARGO) test --config .cargo/tests.toml --release --quiet $(UNOPTIMIZED) --manifest-path examples/bank/Cargo.toml

.PHONY: doc
doc: system-deps ## Build the documentation of the crates; warnings are errors
	$(call say,rustdoc)
	RUSTDOCFLAGS=-Dwarnings $(TEST_CARGO) doc $(TEST_FLAGS) --no-deps --quiet --keep-going
	@echo 'open $(TEST_TARGET)/doc/raftgrid_embed/index.html'

$(BROWSER_VENV)/.made: crates/server/dashboard/tests/requirements.txt | system-deps
	$(call say,The driver of the browser into .venv-browser)
	python3 -m venv --clear '$(BROWSER_VENV)'
	'$(BROWSER_VENV)/bin/python' -m pip install --quiet --disable-pip-version-check --requirement '$<'
	@touch '$@'

$(INTEGRATIONS_VENV)/.made: ml-code/pyproject.toml scripts/venv-integrations.sh $(wildcard ml-code/tests/integrations/requirements*.txt) | system-deps
	$(call say,Flower and torchft and PyTorch into .venv-integrations)
	@sh scripts/venv-integrations.sh '$(INTEGRATIONS_VENV)'
	@touch '$@'

.PHONY: frameworks
frameworks: build test-programs nextest $(INTEGRATIONS_VENV)/.made ## Run the long forms of the tests with Flower, torchft and PyTorch
	cd ml-code && RAFTGRID_KILLS=100 RAFTGRID_FLOWER_KILLS=20 PYTORCH_MATRIX=1 RAFTGRID_BIN='$(BIN)' '$(INTEGRATIONS_VENV)/bin/python' -m pytest -rs --timeout 3600 tests/integrations
	RAFTGRID_FLOWER_PYTHON='$(INTEGRATIONS_VENV)/bin/python' $(TEST_CARGO) $(LONG_TEST) $(TEST_FLAGS) --test readme flower_tutorial

.PHONY: kubernetes patroni
kubernetes: build ## Run kube-apiserver on a secured cluster, with kills and 200 MB of secrets; needs micromamba
	PYTHONPATH=scripts python3 -B scripts/etcd-clients/run_kubernetes.py '$(BIN)' '$(CARGO_TARGET_DIR)/etcd-clients'

patroni: build ## Run PostgreSQL under Patroni on a secured cluster, with a failover; needs micromamba
	PYTHONPATH=scripts python3 -B scripts/etcd-clients/run_patroni.py '$(BIN)' '$(CARGO_TARGET_DIR)/etcd-clients'

.PHONY: etcd-e2e
etcd-e2e: build ## Run etcd's own end-to-end tests against controld; needs Go (docs/reference/etcd-api.md)
	sh scripts/etcd-e2e/run.sh '$(BIN)/controld' '$(CARGO_TARGET_DIR)/etcd-e2e' $(if $(TESTS),'$(TESTS)')

RAFTGRID_TORCH_PYTHON ?= $(INTEGRATIONS_VENV)/bin/python
.PHONY: test-torch
test-torch: test-programs nextest venv $(INTEGRATIONS_VENV)/.made ## Run torchrun, the PyTorch tutorial and the examples that need PyTorch
	cd ml-code && PYTHONPATH=src '$(RAFTGRID_TORCH_PYTHON)' -m pytest -rs tests/tensors/test_modules.py tests/test_examples.py
	RAFTGRID_TORCH_PYTHON='$(RAFTGRID_TORCH_PYTHON)' $(TEST_CARGO) $(LONG_TEST) $(TEST_FLAGS) --test controld torchrun::
	RAFTGRID_TORCH_PYTHON='$(RAFTGRID_TORCH_PYTHON)' $(TEST_CARGO) $(LONG_TEST) $(TEST_FLAGS) --test readme pytorch_tutorial

# The seed determines the faults that raftgrid-chaos injects. Example: make chaos SEED=7
SEED ?= 1
# Options of raftgrid-chaos for a small train job.
LINE = --python '$(PYTHON)' --python-path '$(CURDIR)/ml-code/src' --train '$(CURDIR)/bins/controld/tests/scripts/line.py'
.PHONY: chaos
chaos: test-deps next programs venv ## Inject faults into real processes for half an hour (docs/how-to/run-the-campaigns.md)
	'$(BIN)/raftgrid-chaos' --seed '$(SEED)' $(LINE)

# Options of raftgrid-chaos for its part `bits`: the training script and its interpreter.
BITS = --only bits --seed '$(SEED)' --python-path '$(CURDIR)/ml-code/src'
DIGITS = --python '$(PYTHON)' --train '$(CURDIR)/ml-code/examples/digits_mlp.py'
ISLANDS = --python '$(INTEGRATIONS_VENV)/bin/python' --train '$(CURDIR)/crates/testing/chaos/scripts/island.py' --processes 2 --short
RUNS ?= 40
ISLAND_RUNS ?= 7
.PHONY: prove-bits
prove-bits: programs venv $(INTEGRATIONS_VENV)/.made ## Train two models many times while processes crash; each must always be equal (an hour)
	'$(BIN)/raftgrid-chaos' $(BITS) $(DIGITS) --runs '$(RUNS)'
	'$(BIN)/raftgrid-chaos' $(BITS) $(ISLANDS) --runs '$(ISLAND_RUNS)'

# Options of raftgrid-chaos for its part `storm`. Example: make storm STORM_FLAGS='--trainers 8'
STORM_PYTHON ?= $(PYTHON)
STORM_SCRIPT ?= $(CURDIR)/crates/testing/chaos/scripts/diloco.py
STORM = --only storm --seed '$(SEED)' --python '$(STORM_PYTHON)' --python-path '$(CURDIR)/ml-code/src' --train '$(STORM_SCRIPT)'
.PHONY: storm
storm: programs venv ## Kill, stall and partition 32 DiLoCo trainers for half an hour; every shard must count
	'$(BIN)/raftgrid-chaos' $(STORM) $(STORM_FLAGS)

.PHONY: soak
soak: programs venv ## Check for two hours that memory, disk space and failover time don't grow (docs/how-to/run-the-campaigns.md)
	'$(BIN)/raftgrid-chaos' --only soak --seed '$(SEED)' $(LINE)

# Selects the same packages as `build`, so that their features are equal and no dependency is
# compiled again. The program gets a folder of its own, since another campaign may be using controld.
NEXT_TARGET := $(CARGO_TARGET_DIR)/next
.PHONY: next
next: build ## Compile controld-next: controld with a synthetic cluster version, for tests of upgrades
	$(call say,controld with the next cluster version)
	CARGO_BUILD_BUILD_DIR='$(CARGO_TARGET_DIR)' CARGO_TARGET_DIR='$(NEXT_TARGET)' \
	  cargo build --release $(LOCKED) --bin controld --features controld/next-version
	install '$(NEXT_TARGET)/release/controld' '$(BIN)/controld-next'

.PHONY: upgrade
upgrade: next programs nextest venv ## Upgrade a cluster to a synthetic next version while it trains
	$(TEST_CARGO) $(LONG_TEST) $(TEST_FLAGS) --features raftgrid-state-machine/next-version --test state_machine upgrade::
	'$(BIN)/raftgrid-chaos' --only upgrade --seed '$(SEED)' $(LINE)

# The demo's model is small, so our crates need no optimization. `build` reuses the dependencies.
DEMO_TARGET := $(CARGO_TARGET_DIR)/demo
demo: system-deps ## Train a model three times while replicas and workers are killed; the results must be equal
	$(call say,The first demo takes 15 to 20 minutes on two cores: it compiles gRPC and RocksDB)
	@$(MAKE) --no-print-directory --silent '$(VENV)/.made-for-demo'
	@CARGO_BUILD_BUILD_DIR='$(CARGO_TARGET_DIR)' CARGO_TARGET_DIR='$(DEMO_TARGET)' CARGO_INCREMENTAL=0 \
	  cargo build --config .cargo/tests.toml $(UNOPTIMIZED) --release $(LOCKED) $(PROGRAMS)
	@'$(DEMO_TARGET)/release/gridctl' demo --python '$(PYTHON)'

run: build venv ## Run three replicas and three workers in the foreground; Ctrl-C stops them
	@'$(BIN)/gridctl' dev up --python '$(PYTHON)'

DIST ?= $(CURDIR)/target/dist
.PHONY: package package-test
package: build ## Build Debian packages, a Python wheel and a container image into target/dist
	@sh scripts/system-deps.sh --package
	sh scripts/package/build.sh '$(BIN)' '$(DIST)'

package-test: package ## Install each package in a clean Debian system and train a model there; needs root or sudo
	@sh scripts/system-deps.sh --package-test
	sh scripts/package/test.sh '$(DIST)'

# Runs a script of scripts/platforms, as root, with the packages.
define on_platforms
@sh scripts/system-deps.sh --platforms
PYTHONPATH=scripts python3 -B scripts/platforms/$(1).py '$(DIST)' '$(CARGO_TARGET_DIR)/platforms'
endef
.PHONY: schedulers images systemd
schedulers: package ## Install the Helm chart, and train one job across a plain worker, Slurm and a pod; needs root
	$(call on_platforms,run_schedulers)

images: package ## Run tasks and a training in podman and apptainer, and behind a proxy; needs root
	$(call on_platforms,run_images)

systemd: package ## Boot Debian with systemd and cgroups, and run the packaged units; needs root
	$(call on_platforms,run_systemd)

bench: system-deps ## Run the benchmarks (docs/reference/benchmarks.md)
	cargo bench $(LOCKED) -p raftgrid-benches

GO_PEERS := $(CARGO_TARGET_DIR)/go-peers
.PHONY: bench-clients
bench-clients: programs ## Compare puts and gets with etcd, with its Go client and with ours; needs Go
	sh benches/go/build.sh '$(GO_PEERS)'
	'$(BIN)/raftgrid-bench' clients --etcd '$(GO_PEERS)/bin/etcd' --go '$(GO_PEERS)/bin/load' $(BENCH_FLAGS)

# Runs a script of benches/python. Example: make bench-links BENCH_FLAGS=--stateless
bench-%: export OMP_NUM_THREADS = 1
bench-%: build $(INTEGRATIONS_VENV)/.made
	'$(INTEGRATIONS_VENV)/bin/python' 'benches/python/$*.py' --bin '$(BIN)' $(BENCH_FLAGS)

SEEDS ?= 5000
FIRST ?= 1
sim-long: build ## Simulate clusters with SEEDS seeds, beginning with FIRST (docs/how-to/run-the-campaigns.md)
	'$(BIN)/gridctl' sim --seed $(FIRST) --seeds $(SEEDS)
	RAFTGRID_EMBED_SEEDS=$(SEEDS) $(TEST_CARGO) test $(TEST_FLAGS) --test embedded a_correct_state_machine

TASKS ?= 10000
sim-tasks: build ## Simulate ten clusters under constant faults until each has finished TASKS tasks
	'$(BIN)/gridctl' sim --seed $(FIRST) --seeds 10 --tasks $(TASKS)

sim-mutants: system-deps ## Plant known bugs, one at a time; fails if the simulator doesn't find one
	cargo run --release $(LOCKED) -p raftgrid-simulator --features mutants --example mutants
	cargo test --release $(LOCKED) -p raftgrid-simulator --features mutants --test regressions
	cargo test --release $(LOCKED) -p raftgrid-simulator --features mutants --test embedded -- --nocapture bugs_planted

.PHONY: hostile
hostile: test-programs nextest ## Send a million invalid messages to replicas, without and with TLS (`make test` sends 50,000)
	RAFTGRID_HOSTILE_MESSAGES=1000000 $(TEST_CARGO) $(LONG_TEST) $(TEST_FLAGS) agrees_after_hostile_messages
	RAFTGRID_HOSTILE_MESSAGES=1000000 $(TEST_CARGO) $(LONG_TEST) $(TEST_FLAGS) a_hostile_member

.PHONY: floods
floods: nextest ## Flood a replica without a token, in many ways; prints its memory and a user's latency
	RAFTGRID_FLOOD_SECONDS=20 $(LONG_TEST_OF_CONTROLD) a_flood_of_unauthenticated_clients

FUZZ_TARGETS ?= requests http tensors encodings bundles fragments backups gossip
FUZZ_SECONDS ?= 1200
.PHONY: fuzz
fuzz: system-deps ## Fuzz each reader of outside bytes for 20 minutes. Example: make fuzz FUZZ_TARGETS=gossip
	CARGO_BUILD_BUILD_DIR='$(CARGO_TARGET_DIR)' CARGO_TARGET_DIR='$(TEST_TARGET)' sh scripts/fuzz.sh '$(CARGO_TARGET_DIR)/fuzz' '$(FUZZ_SECONDS)' $(FUZZ_TARGETS)

.PHONY: many-tasks
many-tasks: build nextest venv ## Kill leaders while a million tasks wait; a running task must survive
	$(LONG_TEST_OF_CONTROLD) many_tasks::

.PHONY: watches
watches: build nextest ## Watch a million events across reconnects, kills and compactions (`make test` watches 100,000)
	RAFTGRID_WATCH_EVENTS=1000000 $(LONG_TEST_OF_CONTROLD) events_come_once

# With the advisories of the last run: make deny DENY_FLAGS=--disable-fetch
deny: ## Check licenses and advisories of dependencies; installs cargo-deny if it is missing
	@cargo deny --version >/dev/null 2>&1 || cargo install --locked cargo-deny
	cargo deny check $(DENY_FLAGS)

verify: test doc demo ## Run test, doc and demo, and check the dependencies if cargo-deny is installed
	@if cargo deny --version >/dev/null 2>&1; then cargo deny check; \
	else echo '== dependencies not checked: cargo-deny is not installed (make deny installs it)'; fi

clean: ## Remove build outputs inside the clone, but not a shared target directory
	rm -rf target .venv .venv-browser .venv-integrations .demo
	find ml-code \( -name __pycache__ -o -name .pytest_cache \) -prune -exec rm -rf {} +

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-12s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))
