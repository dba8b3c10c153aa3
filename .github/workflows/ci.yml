name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: 0

jobs:
  make:
    name: make ${{ matrix.targets }} (${{ matrix.runner }})
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        targets: [lint test-all, test, dist test-dist]
        exclude:
          - { runner: ubuntu-24.04, targets: test }
          - { runner: ubuntu-24.04-arm, targets: lint test-all }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The tests run containers as root on Debian 12. They need an init process to reap orphans, and
    # temporary directories that are not on overlayfs.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, /var/tmp]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # `make test-dist` installs from this clone, and Cargo cannot fetch from a shallow one.
          fetch-depth: 0
      - if: matrix.targets != 'dist test-dist'
        uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install micromamba for the tests with Kubernetes and Helm
        if: matrix.targets == 'lint test-all'
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Prepare the container
        run: |
          git config --system --add safe.directory "$PWD"
          rustup component add clippy rustfmt
          apt-get update
      # Packages are built from scratch, because releases publish them.
      - if: matrix.targets != 'dist test-dist'
        uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
          # The action prunes everything but Cargo's output from target, which would break the tools
          # that are installed there.
          cache-targets: false
          cache-directories: target/debug
      - run: make ${{ matrix.targets }}
      - if: matrix.targets == 'dist test-dist'
        uses: actions/upload-artifact@v7
        with:
          name: packages-${{ runner.arch }}
          path: |
            target/packages/piecework[-_]*
            target/packages/SHA256SUMS
          if-no-files-found: error
          retention-days: 7

  minimum-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Check with the rust-version of Cargo.toml
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --locked

  book-and-workflows:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: lint
          create-args: actionlint=1.7.12 shellcheck
          init-shell: none
      - run: micromamba run --name lint make lint-workflows
      - run: make book
      - uses: actions/upload-artifact@v7
        with:
          name: book
          path: target/book
          if-no-files-found: error
          retention-days: 7
