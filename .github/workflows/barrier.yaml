# The long search of models/barrier. The search has no seed, so only a change to the model can change
# its result.
name: barrier

on:
  push:
    branches: [main, develop, "release/**", "hotfix/**"]
    paths: ["models/barrier/**"]
  pull_request:
    paths: ["models/barrier/**"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    name: search the model of the barrier
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: make nightly-jobs ARGS=barrier MINUTES=120
