# Builds the packages with packaging/release. A tag such as v0.1.0 also creates a draft of a release, which a maintainer publishes.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # The image determines the compiler, and the oldest glibc on which the binary runs.
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to another user than that of the container.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: packaging/release
      - name: Install the package and start the broker
        timeout-minutes: 2
        run: |
          dpkg --install target/packages/*.deb
          runuser -u ottla -- ottla /etc/ottla/server.properties &
          until ottla ready; do sleep 1; done
          ottla topic create greetings
          ottla produce greetings hello
          test "$(ottla consume greetings --exit)" = hello
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: test "$(ottla --version)" = "ottla ${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.runner }}
          path: target/packages/
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          path: built
      - name: Merge the files of both architectures
        run: |
          mkdir release
          for directory in built/*; do cp "$directory"/* release/; done
          sort --unique built/*/SHA256SUMS >release/SHA256SUMS
          cd release && sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Ottla ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." release/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
