# `make help` lists the targets. `make demo` and `make test` install what is missing.

SHELL := /bin/sh
.DEFAULT_GOAL := all
# Finds rustup's cargo in shells that didn't read its environment file.
export PATH := $(PATH):$(HOME)/.cargo/bin
export CARGO_TERM_COLOR ?= auto

# All targets use the release profile and one target directory, so the C++ of gRPC and RocksDB is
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
# Tests compare raftgrid with etcd.
ETCD := $(CARGO_TARGET_DIR)/etcd
export PATH := $(PATH):$(ETCD)/usr/bin
# Cargo compares only the times of files. So after a build of another clone, it would take that
# clone's crates for ours: touch our sources to compile them again.
ifeq ($(CARGO_TARGET_DIR),$(SHARED_TARGET))
LAST_CLONE := $(SHARED_TARGET)/last-clone
$(shell [ "$$(cat '$(LAST_CLONE)' 2>/dev/null)" = '$(CURDIR)' ] || \
  { find crates bins benches proto -type f -exec touch {} + && echo '$(CURDIR)' >'$(LAST_CLONE)'; })
endif

VENV := $(CURDIR)/.venv
PYTHON := $(VENV)/bin/python
# CI never changes Cargo.lock.
LOCKED := $(if $(CI),--locked,)

say = @printf '\n== %s\n' '$(1)'

.PHONY: sim-long sim-tasks sim-mutants all proto build test check run fmt lint layers deps venv verify demo bench clean help deny

all: build ## The same as build

deps: system-deps venv ## Install what is missing: Debian packages, Python packages in .venv

.PHONY: system-deps
system-deps:
	@sh scripts/system-deps.sh

.PHONY: test-deps
test-deps:
	@sh scripts/system-deps.sh --tests

venv: $(VENV)/.made

$(VENV)/.made: ml-code/pyproject.toml scripts/venv.sh | system-deps
	$(call say,Python packages of ml-code into .venv)
	@sh scripts/venv.sh '$(VENV)'
	@touch '$@'

proto: system-deps venv ## Generate code from proto/ (Rust: by the build of raftgrid-proto; Python: ml-code)
	$(call say,Rust messages from proto/)
	cargo build --release $(LOCKED) -p raftgrid-proto
	$(call say,Python messages from proto/)
	PYTHON='$(PYTHON)' sh ml-code/generate.sh

build: system-deps ## Compile controld, workerd and gridctl
	$(call say,Compiling into $(CARGO_TARGET_DIR) (the first time takes 20 to 30 minutes on two cores: gRPC and BoringSSL and RocksDB))
	cargo build --release $(LOCKED) -p controld -p workerd -p gridctl

.PHONY: programs
programs: build
	$(call say,Compiling the programs of campaigns and benchmarks)
	cargo build --release $(LOCKED) --bins

fmt: ## Format the Rust code
	cargo fmt --all

lint: system-deps ## Formatting and clippy, warnings are errors
	$(call say,Formatting)
	cargo fmt --all -- --check
	$(call say,Clippy)
	cargo clippy --release $(LOCKED) --workspace --all-targets -- -D warnings

layers: system-deps ## Check that crates depend only on crates that docs/explanation/architecture.md allows
	$(call say,Layers)
	cargo test --release $(LOCKED) -p raftgrid-layers

.PHONY: wrapper
wrapper: system-deps
	$(call say,The compiler wrapper)
	@sh scripts/cxx/test.sh

check: wrapper lint layers ## Run before each commit: formatting, clippy, layers. CI runs it, too

test: test-deps check venv etcd next programs browser $(CURDIR)/.venv-doors/.made ## Run all tests: check, Python, Rust, real processes, the dashboard, each benchmark once
	$(call say,Python tests)
	cd ml-code && '$(PYTHON)' -m pytest --ignore tests/doors
	$(call say,Rust tests)
	cargo test --release $(LOCKED) --workspace
	$(call say,The dashboard in Chromium)
	$(BROWSER_TESTS)
	$(call say,Flower and torchft and PyTorch on real processes)
	$(DOORS_TESTS)
	$(call say,The state machine with the next cluster version)
	cargo test --release $(LOCKED) --workspace --features raftgrid-manifest/next-version --test manifest upgrade::
	$(call say,Fault injection into real processes: a short campaign)
	'$(BIN)/raftgrid-chaos' --short --seed '$(SEED)'
	$(call say,Equal models while processes crash at crash points: a short campaign)
	'$(BIN)/raftgrid-chaos' --short $(BITS)
	$(call say,A short storm: every shard counts while trainers and workers and leaders fail)
	'$(BIN)/raftgrid-chaos' --short $(STORM)
	$(call say,Benchmarks: one run each)
	cargo bench $(LOCKED) --workspace --bench '*' -- --test
	@printf '\n== all tests passed\n'

# The browser's driver has an environment of its own, so that `make demo` doesn't install it.
BROWSER_VENV := $(CURDIR)/.venv-browser
BROWSER_TESTS = RAFTGRID_BIN='$(BIN)' RAFTGRID_PYTHON='$(PYTHON)' '$(BROWSER_VENV)/bin/python' -B -m pytest -q crates/dashboard/tests

.PHONY: browser
browser: $(BROWSER_VENV)/.made
	@sh scripts/system-deps.sh --browser

$(BROWSER_VENV)/.made: crates/dashboard/tests/requirements.txt | system-deps
	$(call say,The driver of the browser into .venv-browser)
	python3 -m venv --clear '$(BROWSER_VENV)'
	'$(BROWSER_VENV)/bin/python' -m pip install --quiet --disable-pip-version-check --requirement '$<'
	@touch '$@'

.PHONY: test-browser
test-browser: build venv browser ## Test the dashboard in Chromium; RAFTGRID_SCREENSHOTS=1 also writes docs/images
	$(BROWSER_TESTS)

# Other frameworks have an environment of their own, too.
DOORS_VENV := $(CURDIR)/.venv-doors
DOORS_TESTS = cd ml-code && RAFTGRID_BIN='$(BIN)' '$(DOORS_VENV)/bin/python' -m pytest -rs tests/doors

$(DOORS_VENV)/.made: scripts/venv-doors.sh $(wildcard ml-code/tests/doors/requirements*.txt) | system-deps
	$(call say,Flower and torchft and PyTorch into .venv-doors)
	@sh scripts/venv-doors.sh '$(DOORS_VENV)'
	@touch '$@'

.PHONY: test-doors
test-doors: build $(DOORS_VENV)/.made ## Test with Flower, torchft and PyTorch on real processes, and run the Flower tutorial
	$(DOORS_TESTS)
	RAFTGRID_FLOWER_PYTHON='$(DOORS_VENV)/bin/python' cargo test --release $(LOCKED) --workspace --test readme -- --ignored flower_tutorial

.PHONY: etcd
etcd: venv
	@sh scripts/etcd.sh '$(ETCD)'
	PROTOC='$(VENV)/bin/python-grpc-tools-protoc' cargo build $(LOCKED) --manifest-path bins/controld/tests/etcd-client/Cargo.toml

.PHONY: etcd-e2e
etcd-e2e: build ## Run etcd's own end-to-end tests against controld; needs Go (docs/reference/etcd-api.md)
	sh scripts/etcd-e2e/run.sh '$(BIN)/controld' '$(CARGO_TARGET_DIR)/etcd-e2e' $(if $(TESTS),'$(TESTS)')

.PHONY: test-torch
test-torch: build ## Run the tests that need PyTorch: make test-torch RAFTGRID_TORCH_PYTHON=INTERPRETER
	@test -n '$(RAFTGRID_TORCH_PYTHON)' || { echo 'RAFTGRID_TORCH_PYTHON must name an interpreter with torch, numpy, scikit-learn, grpcio, safetensors and pytest'; exit 2; }
	cd ml-code && PYTHONPATH=src '$(RAFTGRID_TORCH_PYTHON)' -m pytest tests/test_modules.py tests/test_examples.py
	RAFTGRID_TORCH_PYTHON='$(RAFTGRID_TORCH_PYTHON)' cargo test --release $(LOCKED) --workspace --test controld --test readme -- --ignored --skip many_tasks:: --skip flower_tutorial

# The seed determines the faults that raftgrid-chaos injects. Example: make chaos SEED=7
SEED ?= 1
.PHONY: chaos
chaos: test-deps next programs venv ## Inject faults into real processes for half an hour (docs/how-to/run-the-campaigns.md)
	'$(BIN)/raftgrid-chaos' --seed '$(SEED)' --python '$(PYTHON)' --python-path '$(CURDIR)/ml-code/src' --train '$(CURDIR)/bins/controld/tests/scripts/line.py'

# Options of raftgrid-chaos for its part `bits`: the training script and its interpreter.
BITS = --only bits --seed '$(SEED)' --python '$(PYTHON)' --python-path '$(CURDIR)/ml-code/src' --train '$(CURDIR)/ml-code/examples/digits_mlp.py'
RUNS ?= 40
.PHONY: prove-bits
prove-bits: programs venv ## Train a model RUNS times while processes crash; all models must be equal (half an hour)
	'$(BIN)/raftgrid-chaos' $(BITS) --runs '$(RUNS)'

# Options of raftgrid-chaos for its part `storm`. Example: make storm STORM_FLAGS='--trainers 8'
STORM_PYTHON ?= $(PYTHON)
STORM_SCRIPT ?= $(CURDIR)/crates/chaos/scripts/diloco.py
STORM = --only storm --seed '$(SEED)' --python '$(STORM_PYTHON)' --python-path '$(CURDIR)/ml-code/src' --train '$(STORM_SCRIPT)'
.PHONY: storm
storm: programs venv ## Kill, stall and partition 32 DiLoCo trainers for half an hour; every shard must count
	'$(BIN)/raftgrid-chaos' $(STORM) $(STORM_FLAGS)

.PHONY: soak
soak: programs venv ## Check for two hours that memory, disk space and failover time don't grow (docs/how-to/run-the-campaigns.md)
	'$(BIN)/raftgrid-chaos' --only soak --seed '$(SEED)' --python '$(PYTHON)' --python-path '$(CURDIR)/ml-code/src' --train '$(CURDIR)/bins/controld/tests/scripts/line.py'

# Selects the same packages as `build`, so that their features are equal and no dependency is
# compiled again.
.PHONY: next
next: system-deps ## Compile controld-next: controld with a synthetic cluster version, for tests of upgrades
	$(call say,controld with the next cluster version)
	cargo build --release $(LOCKED) --bin controld --features controld/next-version
	rm -f '$(BIN)/controld-next'
	mv '$(BIN)/controld' '$(BIN)/controld-next'
	cargo build --release $(LOCKED) --bin controld

demo: build venv ## Train a model three times while replicas and workers are killed; the results must be equal
	@'$(BIN)/gridctl' demo --python '$(PYTHON)'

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

bench: system-deps ## Run the benchmarks (docs/reference/benchmarks.md)
	cargo bench $(LOCKED) -p raftgrid-benches

# Runs a script of benches/python. Example: make bench-links BENCH_FLAGS=--stateless
bench-%: build $(DOORS_VENV)/.made
	'$(DOORS_VENV)/bin/python' 'benches/python/$*.py' --bin '$(BIN)' $(BENCH_FLAGS)

SEEDS ?= 5000
FIRST ?= 1
sim-long: system-deps ## Simulate clusters with SEEDS seeds, beginning with FIRST (docs/how-to/run-the-campaigns.md)
	cargo run --release $(LOCKED) -p gridctl -- sim --seed $(FIRST) --seeds $(SEEDS)

TASKS ?= 10000
sim-tasks: system-deps ## Simulate ten clusters under constant faults until each has finished TASKS tasks
	cargo run --release $(LOCKED) -p gridctl -- sim --seed $(FIRST) --seeds 10 --tasks $(TASKS)

sim-mutants: system-deps ## Plant known bugs, one at a time; fails if the simulator doesn't find one
	cargo run --release $(LOCKED) -p raftgrid-simulator --features mutants --example mutants

.PHONY: hostile
hostile: build ## Send a million invalid messages to replicas, without and with TLS (`make test` sends 50,000)
	RAFTGRID_HOSTILE_MESSAGES=1000000 cargo test --release $(LOCKED) -p raftgrid-driver a_group_under_fire -- --nocapture
	RAFTGRID_HOSTILE_MESSAGES=1000000 cargo test --release $(LOCKED) -p controld --test controld a_hostile_member -- --nocapture

.PHONY: many-tasks
many-tasks: build venv ## Kill leaders while a million tasks wait; a running task must survive
	cargo test --release $(LOCKED) --workspace --test controld many_tasks:: -- --ignored --nocapture

.PHONY: watches
watches: build ## Watch a million events across reconnects, kills and compactions (`make test` watches 100,000)
	RAFTGRID_WATCH_EVENTS=1000000 cargo test --release $(LOCKED) --workspace --test controld events_come_once -- --nocapture

deny: ## Check licenses and advisories of dependencies; installs cargo-deny if it is missing
	@cargo deny --version >/dev/null 2>&1 || cargo install --locked cargo-deny
	cargo deny check

verify: test demo ## Run test and demo, and check the dependencies if cargo-deny is installed
	@if cargo deny --version >/dev/null 2>&1; then cargo deny check; \
	else echo '== dependencies not checked: cargo-deny is not installed (make deny installs it)'; fi

clean: ## Remove build outputs inside the clone, but not a shared target directory
	rm -rf target .venv .venv-browser .venv-doors .demo
	find ml-code \( -name __pycache__ -o -name .pytest_cache \) -prune -exec rm -rf {} +

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-10s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))
