# The tests that take too long for every push: the same ones with many more examples, and the lateness of
# deliveries. A run prints its seed; `make nightly SEED=...` runs the same examples again.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: a seed to run again; empty for a new one
        required: false

permissions:
  contents: read

env:
  SEED: ${{ inputs.seed || github.run_id }}

jobs:
  tests:
    name: many examples on Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
      - run: make nightly SEED="$SEED"
      - run: make barrier-model ARGS="--deep --states 8000000"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: nightly-${{ matrix.python }}
          path: artifacts/
          retention-days: 30
          if-no-files-found: error

  lateness:
    name: how late deliveries are
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.11"
      - run: make bench-lateness

  histories:
    name: a hundred thousand right histories, and as many wrong ones
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.11"
      - run: make random-histories SEED="$SEED" ARGS="--count 100000 --minutes 100 --jobs 4"

  mutations:
    name: every seeded mutation is found (${{ matrix.levels }})
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        levels: [simulation, cluster]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.11"
      - if: matrix.levels == 'simulation'
        run: make bugs ARGS=--quick
      - if: matrix.levels == 'cluster'
        run: make chaos-mutations CLUSTER=docker SEED="$SEED"

  audit:
    name: known vulnerabilities, and secrets in the history
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.11"
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: tools/go/go.mod
          cache-dependency-path: tools/go/go.sum
      - run: make audit
      - run: make lint-secrets-history

  chaos:
    name: ${{ matrix.scenario }} on ${{ matrix.store }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      max-parallel: 16
      # Each runs in every durability that claims it. The program iterates over the durabilities, since
      # it knows the claims, and since there would be too many jobs here.
      matrix:
        scenario:
          - master-killed
          - master-paused
          - old-master-believed
          - pause-then-isolate
          - pause-then-pause
          - master-cut-off
          - isolate-heal-crash
          - planned-failover
          - plain-failover
          - cut-through-a-host
          - returning-master
          - scheduler-leader-stopped
          - scheduler-leader-killed
          - scheduler-leader-skewed
          - scheduler-cut-off
          - half-open
          - api-killed
          - sentinel-lost
          - replica-lost
          - full-disk
          - slow-disk
          - clock-jump
          - connections-killed
          - sentinel-leader-dies
          - unequal-replicas
          - everything
          - log-damaged
          - slow-and-alive
          - hosts-lost
          - hosts-unplugged
          - replica-cut-off
          - master-alone
          - clock-drift
          - processes-lost
          - failpoints
          - processes-skewed
          - bad-connections
          - connections-lost
          - exploratory
        store:
          - valkey-9
          - valkey-8
          - redis:8-bookworm
          - redis:7.2-bookworm
        # Coordinated failovers need Valkey 9.
        exclude:
          - { scenario: planned-failover, store: valkey-8 }
          - { scenario: planned-failover, store: "redis:8-bookworm" }
          - { scenario: planned-failover, store: "redis:7.2-bookworm" }
    env:
      STORE: ${{ matrix.store }}
      SCENARIO: ${{ matrix.scenario }}
      # Names of artifacts may not contain colons.
      KEPT_AS: chaos-${{ matrix.scenario }}-${{ strategy.job-index }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.11"
      - run: make chaos-nightly CLUSTER=docker SCENARIO="$SCENARIO" SEED="$SEED"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: ${{ env.KEPT_AS }}
          path: chaos/runs/
          retention-days: 30
          if-no-files-found: error

  chaos-power:
    name: ${{ matrix.scenario }} on local processes
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      # What a node has on its disk is noted by a library that is loaded into local processes.
      matrix:
        scenario:
          - power-lost
          - power-lost-everywhere
    env:
      SCENARIO: ${{ matrix.scenario }}
      KEPT_AS: chaos-${{ matrix.scenario }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.11"
      - run: make chaos-nightly CLUSTER=process SCENARIO="$SCENARIO" SEED="$SEED"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: ${{ env.KEPT_AS }}
          path: chaos/runs/
          retention-days: 30
          if-no-files-found: error

  report-chaos:
    name: report the promises that chaos broke
    needs: [chaos, chaos-power]
    if: failure()
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
      issues: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: >-
          python3 -m tools.report_failure --title "The nightly chaos runs are not VALID" --seed "$SEED"
          --again "make chaos-nightly CLUSTER=docker"
        env:
          GH_TOKEN: ${{ github.token }}

  report:
    name: report the failure
    needs: [tests, lateness, histories, mutations, audit]
    if: failure()
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
      issues: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: python3 -m tools.report_failure --title "The nightly run fails" --seed "$SEED"
        env:
          GH_TOKEN: ${{ github.token }}
