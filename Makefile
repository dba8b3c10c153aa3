# `make demo` and `make test` install what they need with apt, given root and a Rust toolchain.
SHELL := /bin/bash
.ONESHELL:
.SHELLFLAGS := -euo pipefail -c
CARGO ?= cargo
# scripts/setup puts a kubectl here if the host has no recent one.
export PATH := $(CURDIR)/target/kubectl:$(PATH)
# Keeps the settings of an installed server away from tests. See also .cargo/config.toml.
unexport $(filter-out PIECEWORK_PROGRAM PIECEWORK_BINARY,$(filter PIECEWORK_%,$(.VARIABLES)))
unexport CUDA_VISIBLE_DEVICES ROCR_VISIBLE_DEVICES
# One feature set for all test targets, so that they share build artifacts.
WORKSPACE := --workspace --features piecework/crash-points --locked
# Builds target/debug/piecework. Including one small test gives the dependencies the features that
# they have in tests, so that they are compiled once.
BUILD_DEBUG := $(CARGO) build $(WORKSPACE) --profile test --bin piecework --test reporting
PREFIX ?= $(if $(filter 0,$(shell id -u)),/usr/local,$(HOME)/.local)

.PHONY: help build demo check lint unit doc test e2e test-cluster test-machine soak leaks fuzz \
	bench dist test-dist deny schema ui ui-types test-ui screenshots bench-ui
.PHONY: install test-ci test-all book chart bench-suites

help: ## List the targets
	@grep -E '^[a-z0-9-]+:.*##' Makefile | sed -E 's/:.*## /\t/' | expand -t16

build: ## Build target/release/piecework
	@scripts/setup build
	$(CARGO) build --release --locked

install: build ## Install the binary in PREFIX/bin (/usr/local as root, otherwise ~/.local)
	install -D target/release/piecework "$(DESTDIR)$(PREFIX)/bin/piecework"
	echo "installed $(DESTDIR)$(PREFIX)/bin/piecework; check this host with: piecework doctor"

demo: ## Run the pi Job from the Kubernetes documentation on a debug build
	@scripts/setup build
	CARGO_INCREMENTAL=0 $(CARGO) build --locked
	scripts/demo target/debug/piecework

dist: ## Build the tarball, Debian package, wheel and image in target/packages (ARCH=aarch64)
	@scripts/setup build dist
	scripts/dist $(ARCH)

test-dist: ## Install the results of `make dist` in minimal Debian roots and run Jobs
	@scripts/setup test-dist
	scripts/test-dist

check: lint unit ## Check formatting, lint and run the unit tests (no root needed)

lint: lint-text ## Run every formatter and linter
	$(CARGO) clippy $(WORKSPACE) --all-targets -- -D warnings

.PHONY: lint-text
lint-text: $(if $(shell command -v actionlint),lint-workflows) ## The same without Clippy
	@scripts/setup build lint
	$(CARGO) fmt --all --check
	scripts/lint

.PHONY: lint-workflows reference
lint-workflows: ## Check the GitHub workflows (requires actionlint and shellcheck)
	@command -v shellcheck >/dev/null || echo "install shellcheck to also check the run steps" >&2
	actionlint .github/workflows/*.yml

reference: ## Regenerate the generated pages in docs/reference
	@scripts/setup build
	$(BUILD_DEBUG)
	target/debug/piecework generate reference docs/reference

unit: ## Run the unit tests
	@scripts/setup build check
	$(CARGO) nextest run $(WORKSPACE) --lib --bins

doc: ## Build the API documentation in target/doc, and fail on broken links
	RUSTDOC="$(CURDIR)/scripts/lib/document-crate" $(CARGO) test $(WORKSPACE) --doc --no-fail-fast

book: ## Build the user guide in target/book and check its links
	@scripts/setup book
	scripts/book

chart: ## Regenerate the chart and table of results from testing/bench/results.json
	scripts/chart

test: ## Prove each feature once, run the demo, and list what this host had to skip
	@scripts/setup build check run test browser
	scripts/test

test-ci: ## Run every test but long searches, further variants and the longest comparisons
	@scripts/setup build check run test test-all browser
	scripts/test --ci

test-all: ## Run every test: also variants, fault searches, guides, clusters and Kubernetes
	@scripts/setup build check run test test-all browser
	scripts/test --all

e2e: ## Run the tests that use real clients and containers
	@scripts/setup build check run test test-all
	$(CARGO) nextest run $(WORKSPACE) -E 'package(=piecework) & kind(test)'

ui-types: ## Regenerate ui/src/api/types.ts from the dashboard's views
	@scripts/setup build
	UPDATE_TYPES=1 $(CARGO) test $(WORKSPACE) --lib typescript::

ui: ## Rebuild the dashboard's bundle in crates/batch/dashboard/assets
	scripts/ui build

test-ui: ## Check the dashboard's sources and bundle, and test it in Chromium
	@scripts/setup build run browser
	scripts/ui check
	$(BUILD_DEBUG)
	scripts/ui test

screenshots: ui terminal-picture ## Regenerate the screenshots in docs/images
	@scripts/setup build run browser
	$(BUILD_DEBUG)
	scripts/ui screenshots

.PHONY: terminal-picture
terminal-picture: ## Record the README's terminal session in docs/images/terminal.svg
	@scripts/setup build run picture
	$(BUILD_DEBUG)
	scripts/terminal-picture target/debug/piecework

test-cluster: ## Run 50 failure schedules on a seven-host cluster (`make test-all` runs 6)
	@scripts/setup build run test test-all
	CLUSTER_SCHEDULES=50 $(CARGO) test $(WORKSPACE) --test cluster -- --nocapture

.PHONY: test-sweeps
test-sweeps: ## Check the results of sweeps under faults (ROUNDS=300, SEED)
	@scripts/setup build run test
	$(BUILD_DEBUG)
	$(CARGO) xtask sweeps $(ROUNDS:%=--rounds %) $(SEED:%=--seed %)

.PHONY: test-engines
test-engines: ## Run the engines and libraries in examples/engines (or ENGINES="luigi hydra")
	@scripts/setup build run engines
	$(BUILD_DEBUG)
	scripts/test-engines target/debug/piecework $(ENGINES)

test-machine: ## Test the runtime and a reboot in a cgroup v2 VM (select with SCENARIOS=reboot)
	@scripts/setup build machine
	scripts/virtual-machine $(SCENARIOS)

soak: ## Run random Jobs and CronJobs and check for resource growth (SOAK_MINUTES=30)
	@scripts/setup build run test
	$(BUILD_DEBUG)
	$(CARGO) xtask soak --minutes $(or $(SOAK_MINUTES),30)

leaks: ## Check for leaks after 2,000 Pods, and after killing an agent with 200 containers
	@scripts/setup build run test
	RUNTIME_TEST_PODS=2000 RUNTIME_TEST_CONTAINERS=200 \
		$(CARGO) test $(WORKSPACE) --test containers -- leaks:: --nocapture

fuzz: ## Fuzz every decoder with libFuzzer (FUZZ_SECONDS=60 each)
	@scripts/setup build fuzz
	scripts/fuzz $(or $(FUZZ_SECONDS),60)

.PHONY: mutants
mutants: ## Check that the tests catch mutations of the reconcilers (select with ONLY=batch)
	@scripts/setup build
	command -v cargo-mutants >/dev/null || $(CARGO) install cargo-mutants --locked
	$(CARGO) mutants --package piecework-reconcile --gitignore=true $(if $(ONLY),--re '$(ONLY)')

bench: ## Compare with GNU parallel, Kubernetes and others, or with BASELINE=OLD-BINARY
	@scripts/setup build run bench
	$(CARGO) build --release --locked -p piecework -p piecework-bench
	target/release/piecework-bench compare $(PROGRAM:%=--program %) $(PAIRS:%=--pairs %) \
		$(BASELINE:%=--baseline %) $(ONLY:%=--only %)

bench-suites: ## Run the long benchmark suites and write JSON to target/bench (takes hours)
	@scripts/setup build run bench-suites
	$(CARGO) build --release --locked -p piecework -p piecework-bench
	for suite in server containers writes jobs; do
		target/release/piecework-bench suite $$suite
	done

bench-ui: build ## Compare the dashboard's page for Jobs with 100 and with 100,000 indexes
	@scripts/setup browser
	PIECEWORK=target/release/piecework scripts/ui benchmark

deny: ## Check dependency licences, sources and duplicates (requires cargo-deny)
	$(CARGO) deny check licenses sources bans

schema: ## Regenerate the embedded Kubernetes schema from published data (see NOTICE)
	scripts/schema
