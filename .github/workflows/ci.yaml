# The checks of every push and pull request. Each step is a make target, which runs the same here and
# on a laptop; this file has no logic of its own.
name: ci

on:
  push:
    branches: [main, develop, "release/**", "hotfix/**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  # A newer push makes the result of the older run useless, except where a release waits for it.
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    name: format, lint, types, protos, documents
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the protos, the commits and the rolling upgrade need the last release
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: clients/go/go.mod
          cache-dependency-path: tools/go/go.sum
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: "26"
      - run: make lint
      - run: make types
      - run: make check-commits
      - run: make compat

  pull-request:
    name: the pull request names its ADR
    if: github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      # Through the environment, never pasted into the command: the text is whatever its author wrote.
      - run: printenv PR_BODY | make --silent check-pr-body
        env:
          PR_BODY: ${{ github.event.pull_request.body }}

  test:
    name: tests on Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.12", "3.13", "3.14", "3.15"]
    env:
      PYTHON: python${{ matrix.python }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
      - run: make test

  slow:
    name: slow tests on Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        # The oldest and the newest.
        python: ["3.12", "3.15"]
    env:
      PYTHON: python${{ matrix.python }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
      - run: sudo apt-get update
      # The tests of the runbooks need redis-cli, and an older server to upgrade from.
      - run: sudo apt-get install --yes --no-install-recommends postgresql redis-server
      - run: make test-slow
      - run: make test-root

  macos:
    name: the embedded store and the test queue on macOS
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: make test ARGS="$TESTS"
        env:
          TESTS: >-
            -m 'not root' tests/unit/test_child.py tests/store/test_embedded.py
            tests/client/test_multiplex.py tests/app/test_external_server.py

  windows:
    name: the errors of unsupported commands on Windows
    runs-on: windows-2025
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      # The Makefile and tests/conftest.py need a POSIX system.
      - run: python -m pip install --require-hashes -r requirements.lock
      - run: python -m pytest --confcutdir=tests/cli -m "not slow and not long" tests/cli/test_windows.py

  e2e:
    name: end to end, from other languages
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: tools/go/helm/go.mod
          cache-dependency-path: tools/go/go.sum
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: "26"
      - run: sudo apt-get update
      - run: sudo apt-get install --yes --no-install-recommends postgresql prometheus
      - run: make e2e

  clients:
    name: the Go and TypeScript clients
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: clients/go/go.mod
          cache-dependency-path: clients/go/go.sum
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: "26"
      - run: make lint-clients
      - run: make test-clients
      - run: make conformance

  stores:
    name: the store's tests on ${{ matrix.store }} with TLS
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        # Redis 7.0 and Valkey 7.2 of the distribution, both with TLS; the wheel's is Valkey 9.
        store: [redis-server, valkey-server]
    env:
      PACKAGE: ${{ matrix.store }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: sudo apt-get update
      - run: sudo apt-get install --yes --no-install-recommends "$PACKAGE"
      - run: make test-store SERVER="/usr/bin/$PACKAGE"

  chaos-smoke:
    name: a few faults, in containers
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: tools/go/helm/go.mod
          cache-dependency-path: tools/go/helm/go.sum
      - run: sudo apt-get update
      - run: sudo apt-get install --yes --no-install-recommends prometheus
      - run: make test-docker
      - run: make chaos-smoke CLUSTER=docker SEED="$SEED"
        env:
          SEED: ${{ github.run_id }}
      - run: make chaos-second-opinion
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: chaos-smoke
          path: chaos/runs/
          retention-days: 7
          if-no-files-found: ignore

  wheel:
    name: the wheel works with the lowest and the newest dependencies
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: make wheel
      - run: make test-install
      - run: make test-django
      - run: make test-django DJANGO=6.0

  release-readiness:
    name: release readiness
    if: >-
      github.event_name == 'push' &&
      (startsWith(github.ref, 'refs/heads/release/') || startsWith(github.ref, 'refs/heads/hotfix/'))
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # all tags and all branches: the gate compares with them
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: tools/go/go.mod
          cache-dependency-path: tools/go/go.sum
      # The preview first, so that it is there to read when the gate fails.
      - run: make changelog-preview BRANCH="$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: changelog-preview
          path: artifacts/changelog-preview.md
          retention-days: 7
          if-no-files-found: error
      - run: make release-readiness BRANCH="$GITHUB_REF_NAME"
      - run: make changelog-check BRANCH="$GITHUB_REF_NAME"
