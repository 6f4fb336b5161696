# The checks that take too long for every push. Each job has a time budget, and the seed decides what
# it spends it on. `make nightly-jobs MINUTES=60` runs the same jobs locally; see tools/nightly.py.
#
# The budgets total 1,400 runner-minutes for each branch. To spend less, set the repository variable
# NIGHTLY_SCALE to a fraction, such as 0.25; see docs/VERIFICATION.md.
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
  NIGHTLY_SCALE: ${{ vars.NIGHTLY_SCALE || '1' }}

jobs:
  branches:
    name: start the run on develop
    # The run that this job starts is not a scheduled one, so it starts no further run.
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      actions: write
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: python3 -m tools.nightly_branches
        env:
          GH_TOKEN: ${{ github.token }}

  check:
    name: ${{ matrix.job }} ${{ matrix.store || matrix.python }}
    runs-on: ubuntu-24.04
    # The largest budget, the time after which a step is taken to hang, and the set-up.
    timeout-minutes: 170
    strategy:
      fail-fast: false
      matrix:
        include:
          - { job: audit, minutes: 5 }
          - { job: secrets, minutes: 5 }
          - { job: lateness, minutes: 5 }
          - { job: rolling, minutes: 10 }
          - { job: migrate, minutes: 10 }
          - { job: outbox, minutes: 15 }
          - { job: outbox-control, minutes: 5 }
          - { job: celery, minutes: 40 }
          - { job: full, minutes: 80 }
          - { job: rest, minutes: 120 }
          - { job: tests, minutes: 120, python: "3.12" }
          - { job: tests, minutes: 120, python: "3.15" }
          - { job: terms, minutes: 40 }
          - { job: histories, minutes: 60 }
          - { job: simulation, minutes: 60 }
          - { job: simulated-mutations, minutes: 90 }
          - { job: cluster-mutations, minutes: 90 }
          - { job: power, minutes: 20 }
          - { job: compare, minutes: 40, root: "1" }
          - { job: storm, minutes: 40, store: valkey-9 }
          - { job: storm, minutes: 40, store: "redis:7.0-bookworm" }
          - { job: storm-five-hosts, minutes: 40 }
          - { job: storm-control, minutes: 15 }
          - { job: chaos-full, minutes: 30 }
          - { job: chaos, minutes: 60, store: valkey-9 }
          - { job: chaos, minutes: 60, store: valkey-8 }
          - { job: chaos, minutes: 60, store: "valkey/valkey:latest" }
          - { job: chaos, minutes: 60, store: "redis:latest" }
          - { job: chaos, minutes: 60, store: "redis:7.2-bookworm" }
    env:
      JOB: ${{ matrix.job }}
      AS_ROOT: ${{ matrix.root }}
      MINUTES: ${{ matrix.minutes }}
      PYTHON: python${{ matrix.python || '3.15' }}
      STORE: ${{ matrix.store || 'valkey-9' }}
      NIGHTLY_ARTIFACT: nightly-${{ matrix.job }}-${{ strategy.job-index }}
    # Only a job that fails sets one, and an empty output does not replace another job's.
    outputs:
      defect: ${{ steps.run.outputs.defect }}
      # A failed set-up must be reported even if another job found a defect.
      harness: ${{ steps.run.outputs.harness || (job.status != 'success' && !steps.run.outputs.defect) || '' }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python || '3.15' }}
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        if: matrix.job == 'secrets'
        with:
          go-version-file: tools/go/go.mod
          cache-dependency-path: tools/go/go.sum
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        if: matrix.job == 'compare'
        with:
          go-version-file: clients/go/go.mod
          cache: false
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        if: matrix.job == 'full' || matrix.job == 'rest'
        with:
          go-version-file: tools/go/helm/go.mod
          cache-dependency-path: tools/go/helm/go.sum
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        if: matrix.job == 'compare' || matrix.job == 'full' || matrix.job == 'rest'
        with:
          node-version: "26"
      - id: run
        # Below the job's timeout, so that there is time for the uploads.
        timeout-minutes: 160
        run: make nightly-jobs ARGS="$JOB" MINUTES="$MINUTES" SEED="$SEED" CLUSTER=docker
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: ${{ env.NIGHTLY_ARTIFACT }}
          path: |
            artifacts/
            chaos/runs/
          retention-days: 30
          if-no-files-found: error
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: failure()
        with:
          name: commands-${{ strategy.job-index }}
          path: |
            artifacts/nightly/*/*.commands
            artifacts/nightly/*/*.md
          retention-days: 30
          if-no-files-found: ignore

  report:
    name: report the failure
    needs: [branches, check]
    # A job that times out counts as cancelled, which failure() misses.
    if: ${{ !cancelled() && (needs.check.result != 'success' || needs.branches.result == 'failure') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      actions: read
      contents: read
      issues: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        # The failure must be reported even without its commands.
        continue-on-error: true
        with:
          pattern: commands-*
          path: failed
      - if: needs.check.outputs.defect
        run: >-
          python3 -m tools.report_failure --title "The nightly run found a defect in ddq"
          --commands "failed/**/defect.commands" --findings "failed/**/defect.md"
        env:
          GH_TOKEN: ${{ github.token }}
      # A job that loses its runner has neither output.
      - if: ${{ !cancelled() && (needs.check.outputs.harness || !needs.check.outputs.defect) }}
        run: >-
          python3 -m tools.report_failure --title "The nightly test harness failed"
          --commands "failed/**/harness.commands" --findings "failed/**/harness.md" --jobs
        env:
          GH_TOKEN: ${{ github.token }}
