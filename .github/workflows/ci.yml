name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # wheels.yml publishes only after these jobs

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  PIP_NO_INPUT: 1
  CCACHE_DIR: /ccache

# The images are Debian 12 with a Python that uses Debian's SQLite. `make` installs the libraries and servers.
# The containers are privileged, because tests mount file systems and create namespaces. Their init process reaps the
# orphans whose end some tests wait for.
jobs:
  test:
    name: Tests on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    container:
      image: python:3.15-bookworm
      options: --privileged --init
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-latest, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/toolchain
      - uses: actions/cache@v6
        with:
          path: /ccache
          key: test-${{ runner.arch }}-${{ github.sha }}
          restore-keys: test-${{ runner.arch }}-
      - run: make package test test-integration-cpp
      - run: make test-integration-python PYTEST_ARGS="-m 'integration and not (slow or extended or released or outside or soak)'"

  check:
    name: ${{ matrix.what }}
    runs-on: ubuntu-latest
    container:
      image: python:3.15-bookworm
      options: --privileged --init
    strategy:
      fail-fast: false
      matrix:
        what: [lint, docs, package test-integration, package test-extended, demo DEMO_ACTS=, fuzz, sanitize-address,
          sanitize-thread, sanitize-python, test-posix, dist-arm]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # lint compares with the last release
      - uses: ./.github/actions/toolchain
      - uses: actions/cache@v6
        with:
          path: /ccache
          key: ${{ matrix.what }}-${{ github.sha }}
          restore-keys: ${{ matrix.what }}-
      - run: make ${{ matrix.what }}

  # macOS is experimental, so a failure here blocks nothing. The job does without the Makefile, which needs Debian.
  macos:
    name: macOS (experimental)
    runs-on: macos-latest
    continue-on-error: true
    timeout-minutes: 90
    env:
      CCACHE_DISABLE: 1 # CCACHE_DIR is for the containers
    steps:
      - uses: actions/checkout@v7
      # Linux has all of 127.0.0.0/8, and macOS only 127.0.0.1. The tests and the demo's clients bind these too.
      - run: for address in 127.0.0.{2..4} 127.0.{1,2}.{1..3}; do sudo ifconfig lo0 alias "$address" up; done
      - run: brew install asio libdeflate libsodium openssl@3 sqlite zstd python@3.15
      - run: python3.15 -m venv build/venv
      - run: build/venv/bin/pip install -v ".[demo,test]"
      - run: build/venv/bin/python -W error -c "import peercore._core"
        id: import
      - run: build/venv/bin/peercore demo switch team
        timeout-minutes: 10
      - if: ${{ !cancelled() && steps.import.outcome == 'success' }}
        timeout-minutes: 45
        run: >-
          build/venv/bin/python -m pytest -n auto --dist loadfile -p tests.plugins.quick_files
          -m "not (integration or slow or released or outside or soak)" --continue-on-collection-errors
