# Runs the tests, and builds the files of a release with the recipes of the justfile. A tag such as v0.1.0 also creates a draft, which a
# maintainer publishes. docs/developing/publishing.md describes the two variables of the repository.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  JUST: just@1.59.0
  MAINTAINER: ${{ vars.MAINTAINER }}
  REGISTRY_PATH: ${{ vars.REGISTRY_PATH }}

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  qualification:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
          # The report names the last commit that has changed the sources.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - run: cargo install --locked --debug "$JUST"
      - run: just qualify --check

  packages:
    needs: [tests, qualification]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - run: echo "${MAINTAINER:?}" "${REGISTRY_PATH:?}"
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - run: cargo install --locked --debug "$JUST" && packaging/install-tools
      - run: just binaries
      - if: runner.arch == 'X64'
        run: just qualify --check --binary target/x86_64-unknown-linux-gnu/release/ottla
      - run: just package --binary target/*-linux-gnu/release/ottla target/*-darwin/release/ottla
      - run: sudo env "PATH=$PATH" just package-test
      - run: just images --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      - uses: actions/upload-artifact@330a01c490aca151604b8cf639adc76d48f6c5d4 # v5.0.0
        with:
          name: packages-${{ runner.arch }}
          path: target/packages/
          if-no-files-found: error

  macos:
    needs: packages
    strategy:
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@634f93cb2916e3fdff6788551b99b062d0335ce0 # v5.0.0
        with:
          name: packages-${{ runner.arch }}
          path: target/packages
      - run: sh target/packages/install.sh && packaging/try ~/.local/bin/ottla

  draft:
    if: github.ref_type == 'tag'
    needs: macos
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      # The signature and the provenance use the identity of this workflow, so there is no key to protect.
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: cargo install --locked --debug "$JUST"
      - uses: sigstore/cosign-installer@faadad0cce49287aee09b3a48701e75088a2c6ad # v4.0.0
      - uses: actions/download-artifact@634f93cb2916e3fdff6788551b99b062d0335ce0 # v5.0.0
        with:
          path: target/packages
          merge-multiple: true
      - run: just chart "$REGISTRY_PATH"
      - run: just checksums "$GITHUB_REF_NAME"
      - run: just sign --yes
      - id: provenance
        uses: actions/attest-build-provenance@977bb373ede98d70efdf65b84cb5f73e068dcc2a # v3.0.0
        with:
          subject-checksums: target/packages/SHA256SUMS
      - run: |
          cp "$PROVENANCE" target/packages/provenance.sigstore.json
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Ottla ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." target/packages/*
        env:
          GH_TOKEN: ${{ github.token }}
          PROVENANCE: ${{ steps.provenance.outputs.bundle-path }}
