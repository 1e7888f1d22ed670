# `make help` lists the commands. Each one installs what it needs.

SHELL := /bin/sh
.DEFAULT_GOAL := help

# The programs go into TARGET, and all intermediate files into BUILD. Clones share BUILD if the
# folder SHARED_BUILD exists (docs/internals/build.md).
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
SHARED_BUILD := $(HOME)/.cache/raftgrid/target
BUILD := $(or $(CARGO_BUILD_BUILD_DIR),$(wildcard $(SHARED_BUILD)),$(TARGET))
export CARGO_BUILD_BUILD_DIR := $(BUILD)
ifneq ($(BUILD),$(TARGET))
# Cargo compiles the C++ again when CXX changes, so all clones use one copy of the wrapper.
export CXX := $(BUILD)/cxx/c++
endif

# Finds rustup's cargo in shells that didn't read its environment file.
export PATH := $(PATH):$(HOME)/.cargo/bin:$(BUILD)/nextest/bin
# CI never changes Cargo.lock.
LOCKED := $(if $(CI),--locked)
PROGRAMS := -p controld -p workerd -p gridctl
VENV := $(CURDIR)/.venv
PYTHON := $(VENV)/bin/python
# PyTorch, Flower and the browser's driver have an environment of their own.
FRAMEWORKS_PYTHON := $(CURDIR)/.venv-integrations/bin/python
WORKSPACES := . examples/bank bins/controld/tests/etcd-client benches/openraft

# pip uses one core, so it runs beside the compiler.
together = @$(MAKE) --no-print-directory --jobs $(1)
say = @printf '\n== %s\n' '$(1)'

.PHONY: help demo build release quick test ci campaigns lint fmt proto doc site deny
.PHONY: bench bench-bytes bench-clients package package-test clean
.PHONY: toolchain compile-programs compile-tests test-tools

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z%-]+:.*## / { sub("%", "NAME", $$1); printf "  %-14s %s\n", $$1, $$2 }' \
	  $(firstword $(MAKEFILE_LIST))

demo: build ## Train a model while replicas and workers are killed, and compare the results
	@'$(TARGET)/debug/gridctl' demo --python '$(PYTHON)'

build: toolchain ## Compile the programs of the demo into target/debug
	$(call say,Compiling. The first time takes about 10 minutes on two cores.)
	$(call together,compile-programs .venv/.made-for-demo)

release: toolchain ## Compile optimized programs into target/release
	cargo build $(LOCKED) --release --features controld/jemalloc $(PROGRAMS) $(MORE_PROGRAMS)

# Tests (docs/internals/tests.md)

RUN_TESTS = @TARGET='$(TARGET)' sh scripts/test.sh

quick: lint test-tools ## Before each commit: the lints, and the tests that start no process
	$(RUN_TESTS) quick

test: test-tools ## Run the main tests, or with ONLY=NAME the Rust tests that match
	$(RUN_TESTS) $(if $(ONLY),only '$(ONLY)',main)

ci: SYSTEM_DEPS := --tests
ci: MORE_TOOLS := .venv-integrations/.made
ci: site test lint ## Run `make test`, the lints, `make site`, and all other short tests
	$(RUN_TESTS) others

campaigns: SYSTEM_DEPS := --tests
campaigns: test-tools ## Run the long tests of what has changed; takes PARTS, SEED and LONG=1
	@TARGET='$(TARGET)' python3 scripts/campaigns.py \
	  $(if $(SEED),--seed $(SEED)) $(if $(LONG),--long) $(PARTS)

lint: toolchain .venv/.made ## Check formatting, clippy, ruff, mypy and the Python layers
	$(call say,Lints)
	for folder in $(WORKSPACES); do (cd $$folder && cargo fmt --check) || exit; done
	cargo clippy $(LOCKED) --quiet --workspace --all-targets -- --deny warnings
	'$(VENV)/bin/ruff' format --check
	'$(VENV)/bin/ruff' check
	cd ml-code && '$(VENV)/bin/mypy'
	cd ml-code && '$(VENV)/bin/lint-imports' --no-cache --no-logo

# Sources

fmt: toolchain .venv/.made ## Format the Rust and Python code
	for folder in $(WORKSPACES); do (cd $$folder && cargo fmt) || exit; done
	'$(VENV)/bin/ruff' format

proto: toolchain .venv/.made ## Generate the Python code for proto/; cargo generates the Rust code
	PYTHON='$(PYTHON)' sh ml-code/generate.sh

doc: toolchain ## Build the documentation of the crates; warnings are errors
	RUSTDOCFLAGS=-Dwarnings cargo doc $(LOCKED) --workspace --no-deps --quiet --keep-going
	@echo 'open $(TARGET)/doc/raftgrid_embed/index.html'

# With SOURCE_URL=https://HOST/OWNER/raftgrid/blob/main, links to source files lead to the git host.
site: .venv-docs/.made ## Build docs/ into target/site; warnings are errors
	$(call say,The site)
	NO_MKDOCS_2_WARNING=1 .venv-docs/bin/mkdocs build --strict --site-dir '$(TARGET)/site'
	@echo 'to read and search it: python3 -m http.server --bind 127.0.0.1 -d $(TARGET)/site'

# With the advisories of the last run: make deny DENY_FLAGS=--disable-fetch
deny: ## Check the licenses and advisories of dependencies
	@cargo deny --version >/dev/null 2>&1 || cargo install --locked cargo-deny
	cargo deny check $(DENY_FLAGS)

# Benchmarks (docs/reference/benchmarks.md)

bench: toolchain ## Measure storage, replication and other single parts
	cargo bench $(LOCKED) -p raftgrid-benches

GO_PEERS := $(BUILD)/go-peers
bench-clients: MORE_PROGRAMS := -p raftgrid-benches
bench-clients: release ## Compare puts and gets with etcd; needs Go
	sh benches/go/build.sh '$(GO_PEERS)'
	'$(TARGET)/release/raftgrid-bench' clients \
	  --etcd '$(GO_PEERS)/bin/etcd' --go '$(GO_PEERS)/bin/load' $(BENCH_FLAGS)

bench-openraft: toolchain ## Compare an embedded service with one on openraft
	CARGO_TARGET_DIR='$(TARGET)' python3 benches/openraft/compare.py

bench-spot: toolchain ## Simulate the goodput on a trace of spot machines
	cargo run $(LOCKED) --release -p raftgrid-simulator --example spot -- $(BENCH_FLAGS)

bench-bytes: SYSTEM_DEPS := --bench-bytes
bench-bytes: release .venv/.made ## Measure how checkpoints, data sets and logs move; needs root
	'$(PYTHON)' benches/python/bytes.py --bin '$(TARGET)/release' $(BENCH_FLAGS)

bench-recovery: SYSTEM_DEPS := --bench-recovery

bench-%: release .venv-integrations/.made ## Run benches/python/NAME.py with BENCH_FLAGS
	OMP_NUM_THREADS=1 '$(FRAMEWORKS_PYTHON)' 'benches/python/$*.py' \
	  --bin '$(TARGET)/release' $(BENCH_FLAGS)

# Packages (docs/reference/packages.md)

DIST ?= $(TARGET)/dist
package: SYSTEM_DEPS += --package
package: release site ## Build the files of a release into target/dist
	sh scripts/package/build.sh '$(TARGET)/release' '$(TARGET)/site' '$(DIST)'

package-test: SYSTEM_DEPS := --package-test
package-test: package ## Install each package in a clean Debian and train there; needs root
	sh scripts/package/test.sh '$(DIST)'

clean: ## Remove all that was built inside this clone
	rm -rf target .venv .venv-docs .venv-integrations .demo
	find ml-code \( -name __pycache__ -o -name .pytest_cache \) -prune -exec rm -rf {} +

# Steps of the commands above

toolchain:
	@sh scripts/system-deps.sh $(SYSTEM_DEPS)
	@sh scripts/refresh-build.sh '$(BUILD)'

compile-programs:
	cargo build $(LOCKED) $(PROGRAMS)

# Another choice of packages would turn on other features of dependencies, and compile them again.
compile-tests:
	cargo test $(LOCKED) --workspace --tests --no-run --quiet

test-tools: toolchain
	@sh scripts/etcd.sh '$(BUILD)/etcd'
	@sh scripts/nextest.sh '$(BUILD)/nextest'
	$(call say,Compiling the tests. After the demo this takes about 5 minutes on two cores.)
	$(call together,compile-tests .venv/.made $(MORE_TOOLS))
	@# Tests start hundreds of interpreters, and tasks don't write bytecode.
	@'$(PYTHON)' -m compileall -q ml-code/src

.venv/.made-for-demo: ml-code/pyproject.toml scripts/venv.sh
	$(call say,Python packages of the demo into .venv)
	@sh scripts/venv.sh '$(VENV)' demo
	@touch '$@'

.venv/.made: .venv/.made-for-demo
	$(call say,Python packages of the examples and tests into .venv)
	@sh scripts/venv.sh '$(VENV)' examples,dev
	@touch '$@'

.venv-docs/.made: scripts/site/requirements.txt | toolchain
	$(call say,MkDocs into .venv-docs)
	@python3 -m venv --clear .venv-docs
	@.venv-docs/bin/python -m pip install --quiet --disable-pip-version-check --requirement '$<'
	@touch '$@'

.venv-integrations/.made: ml-code/pyproject.toml scripts/venv-integrations.sh \
  $(wildcard ml-code/tests/integrations/requirements*.txt)
	$(call say,Flower and torchft and PyTorch into .venv-integrations)
	@sh scripts/venv-integrations.sh '$(CURDIR)/.venv-integrations'
	@touch '$@'
