# Builds the wheels and the sdist, and tries each wheel on the oldest and the newest Python.
# A tag such as v0.2.0 also publishes them (docs/internals/platforms.md#publishing).
name: wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          # The last one is the default.
          python-version: |
            3.15
            3.11
      - run: packaging/wheels
      - name: Try the wheel outside the checkout
        working-directory: ${{ runner.temp }}
        run: |
          for version in 3.11 3.15; do
            "python$version" -m venv "env$version"
            "env$version/bin/pip" install "$GITHUB_WORKSPACE"/dist/*.whl
            "env$version/bin/python" "$GITHUB_WORKSPACE/tests/packaging/in_process.py"
          done
      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.runner }}
          path: dist/*.whl
          if-no-files-found: error
      - if: runner.os == 'Linux'
        run: packaging/archive dist/*.whl
      - if: runner.os == 'Linux'
        uses: actions/upload-artifact@v4
        with:
          name: libshmcache-${{ matrix.runner }}
          path: dist/libshmcache-*.tar.gz
          if-no-files-found: error

  sdist:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: pipx run --spec 'maturin>=1.17,<2' maturin sdist --out dist
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: test -f "dist/shmcache-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: sdist
          path: dist/*.tar.gz
          if-no-files-found: error

  publish:
    if: github.ref_type == 'tag'
    needs: [build, sdist]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      # For PyPI's trusted publishing, which needs no stored token.
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          path: dist
          pattern: "{wheel-*,sdist}"
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1
