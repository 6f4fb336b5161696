# A tag vX.Y.Z on main becomes a release: checked once more, built, attested, published, described.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  checks:
    name: the level ${{ matrix.level }} of CI
    runs-on: ubuntu-24.04
    timeout-minutes: 170
    strategy:
      matrix:
        level: [full, rest]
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
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: "26"
      - run: .ci/run "$LEVEL"
        env:
          LEVEL: ${{ matrix.level }}

  build:
    name: check the tag and build
    needs: checks
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read
      # The attestation says which commit and which workflow the files come from, signed by this run.
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: make check-tag TAG="$GITHUB_REF_NAME"
      - run: make wheel
      - run: make --silent release-notes-file VERSION="$GITHUB_REF_NAME"
        env:
          BASE_URL: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-path: dist/*
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: release
          path: |
            dist/
            artifacts/release-notes.md
          if-no-files-found: error

  publish:
    name: publish the wheel
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    # An environment, so that a person can be asked before the irreversible step.
    environment: release
    permissions:
      contents: read
      id-token: write # the package index trusts this workflow; there is no token to leak
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      - run: make publish

  image:
    name: publish the image
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      packages: write
      # The attestation says which commit and which workflow the image comes from, signed by this run.
      id-token: write
      attestations: write
    env:
      REGISTRY: ghcr.io
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # Syft, which lists what is in the image, is installed by uv.
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: printenv GH_TOKEN | docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin
        env:
          GH_TOKEN: ${{ github.token }}
      # Outputs name and digest of the pushed image.
      - id: image
        run: make image-publish IMAGE="$REGISTRY/$GITHUB_REPOSITORY" VERSION="$GITHUB_REF_NAME"
      # What is in the image, for those who look for vulnerable packages.
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: sbom
          path: artifacts/image.cdx.json
          if-no-files-found: error
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true

  describe:
    name: release notes with their decisions
    needs: [publish, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: sbom
      - run: gh release create "$GITHUB_REF_NAME" dist/* image.cdx.json --verify-tag --notes-file artifacts/release-notes.md
        env:
          GH_TOKEN: ${{ github.token }}
