# Runs all tests (docs/internals/testing.md).
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install Debian's packages, and make network namespaces and mounts as root.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size=12g
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests build the latest release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          micromamba create -y -q -p /opt/python -c conda-forge "python=$(cat .python-version)" pip
          echo /opt/python/bin >> "$GITHUB_PATH"
      - run: .ci/run
      # packaging/release runs this tier too, but without root it skips Kubernetes.
      - if: github.workflow == 'release'
        run: TESTS_NO_SKIPS=1 scripts/test --release
