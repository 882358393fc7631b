# Runs CI, then builds and checks all files of a release. A pushed tag vVERSION also publishes them, and a manual
# run never does (CONTRIBUTING.md, "Releasing").
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}

jobs:
  # PyPI never accepts a version twice, so mistakes must show before anything is published.
  settings:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        if: github.event_name == 'push'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" shmcache/engine/Cargo.toml
      - name: Check that the project has a licence file
        run: test -s LICENSE
      - name: Check that IMAGE is a lower-case name with a registry, and that the login works
        env:
          IMAGE: ${{ vars.IMAGE }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: |
          grep -Ex '[a-z0-9.:-]+(/[a-z0-9._-]+)+' <<< "$IMAGE"
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_TOKEN"

  ci:
    needs: settings
    uses: ./.github/workflows/ci.yml

  build:
    needs: ci
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    # A release goes out without a macOS wheel that fails its checks.
    continue-on-error: ${{ startsWith(matrix.runner, 'macos') }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.15
            3.14
      - run: packaging/release python3.14 python3.15
        # A job's own timeout would cancel it, which continue-on-error does not cover.
        timeout-minutes: 45
      - name: Keep only one sdist
        if: matrix.runner != 'ubuntu-24.04'
        run: rm dist/shmcache-*.tar.gz
      - uses: actions/upload-artifact@v7
        with:
          name: files-${{ matrix.runner }}
          path: dist/
          if-no-files-found: error
      - name: Build the image from the checked wheel, and try it
        if: runner.os == 'Linux'
        run: |
          install -D -t checked/wheels dist/*.whl
          docker buildx build --load --build-context build=checked -f packaging/Containerfile -t "shmcache:$RUNNER_ARCH" .
          docker run -d --name cache --shm-size=512m "shmcache:$RUNNER_ARCH" serve --memory 128MB --workers 2
          timeout 60 sh -c 'until docker exec cache shmcache set greeting hello; do sleep 1; done'
          docker save -o "$RUNNER_ARCH.tar" "shmcache:$RUNNER_ARCH"
      - if: runner.os == 'Linux'
        uses: actions/upload-artifact@v7
        with:
          name: image-${{ runner.arch }}
          path: ${{ runner.arch }}.tar
          if-no-files-found: error

  site:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
      - run: |
          python3 -m venv .venv
          .venv/bin/pip install --constraint tests/requirements.txt mkdocs pygments
          .venv/bin/mkdocs build --strict
      - uses: actions/upload-pages-artifact@v5
        with:
          path: site
          retention-days: 30

  publish-package:
    if: github.event_name == 'push'
    needs: [build, site]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      # For PyPI's trusted publishing, which needs no stored token.
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
          pattern: files-*
          merge-multiple: true
      - run: rm dist/libshmcache-*
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # For a rerun after a partial upload.
          skip-existing: true

  publish-library:
    needs: publish-package
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: files-*
          merge-multiple: true
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" libshmcache-* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --notes "See the [changelog]($REPOSITORY_URL/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

  publish-image:
    needs: publish-package
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: image-*
          merge-multiple: true
      - env:
          IMAGE: ${{ vars.IMAGE }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: |
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_TOKEN"
          name="$IMAGE:${GITHUB_REF_NAME#v}"
          for arch in X64 ARM64; do
            docker load -i "$arch.tar"
            docker tag "shmcache:$arch" "$name-$arch"
            docker push "$name-$arch"
          done
          docker buildx imagetools create -t "$name" "$name-X64" "$name-ARM64"

  publish-site:
    needs: publish-package
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: github-pages
    permissions:
      id-token: write
      pages: write
    steps:
      - uses: actions/deploy-pages@v5
