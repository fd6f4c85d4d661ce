# The slow checks and the audit of the dependencies, as parallel jobs.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        recipe: [audit, check, test-small test-other-members test, test-portable, simulate-nightly, count, compat-full, upstream, containers, bench-smoke, fuzz]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
          # The checks of upgrades build the previous version.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      # Some checks need root for network namespaces, loop devices and debootstrap.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" just ${{ matrix.recipe }}
