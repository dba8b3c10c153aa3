# The index of commands. `make demo` and `make test` do all their set-up on a fresh Debian 12 machine (root, a Rust toolchain).
SHELL := /bin/bash
.ONESHELL:
.SHELLFLAGS := -euo pipefail -c
CARGO ?= cargo

.PHONY: help demo test lint unit e2e test-cluster test-machine soak leaks fuzz bench build train schema deny

help:           ## this list
	@grep -E '^[a-z0-9-]+:.*##' Makefile | sed -E 's/:.*##/\t/' | expand -t16

build:          ## the release binary: target/release/piecework
	@scripts/setup build
	$(CARGO) build --release --locked --bin piecework

train:          ## count anew what the program does, into training/: release builds are optimised by it. After a new compiler or new dependencies
	@scripts/setup build run train
	scripts/train

# The demo takes the development build, which is there much sooner.
demo:           ## the seed's pi Job, from manifest to 2000 places, then everything removed
	@scripts/setup build run
	$(CARGO) build --locked --bin piecework
	scripts/demo target/debug/piecework

test:           ## everything that CI runs
	@scripts/setup build run test
	scripts/test

lint:           ## rustfmt, and clippy on everything
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings

unit:           ## only the crates' own tests
	$(CARGO) test --workspace --lib --bins --locked

e2e:            ## only the tests with real kubectl and real containers
	@scripts/setup build run test
	$(CARGO) test --locked --test '*'

test-cluster:   ## fifty schedules of failures for three servers, three etcd members and four agents (`make test` has six)
	@scripts/setup build run test
	CLUSTER_SCHEDULES=50 $(CARGO) test --locked --test cluster -- --nocapture

test-machine:   ## the runtime and a reboot on Debian 12 with systemd and cgroup v2, in a virtual machine (`SCENARIOS=reboot` for one)
	@scripts/setup build machine
	scripts/virtual-machine $(SCENARIOS)

soak:           ## random Jobs and CronJobs for half an hour (`SOAK_MINUTES=5` for less): all audited, and what the server holds does not grow
	@scripts/setup build run test
	$(CARGO) build --locked --bin piecework
	$(CARGO) xtask soak --minutes $(or $(SOAK_MINUTES),30)

leaks:          ## 2,000 Pods started and ended, 200 containers under an agent that is killed: nothing is left, nothing is lost
	@scripts/setup build run test
	RUNTIME_TEST_PODS=2000 RUNTIME_TEST_CONTAINERS=200 $(CARGO) test --workspace --locked --test leaks -- --nocapture

fuzz:           ## every decoder under hostile input, guided by coverage, a minute each (`FUZZ_SECONDS=600` for more)
	@scripts/setup build fuzz
	scripts/fuzz $(or $(FUZZ_SECONDS),60)

bench:          ## run every benchmark suite (about four hours, or 80 minutes with BENCH_LONG_ROUNDS=1); JSON goes to target/bench
	@scripts/setup build run bench
	$(CARGO) build --release --locked -p piecework -p piecework-bench
	for suite in server containers writes kubernetes jobs; do target/release/piecework-bench suite $$suite; done

deny:           ## licences, sources and duplicates among the dependencies, by deny.toml (`cargo install cargo-deny` first)
	$(CARGO) deny check licenses sources bans

schema:         ## regenerate crates/api/schema from published data (see NOTICE)
	scripts/schema
