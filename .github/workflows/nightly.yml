# The checks that take too long for each change, or whose result changes without one.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      # The tests make network namespaces and mount small disks. New loop devices appear only in the host's /dev.
      options: --privileged --init --volume /dev:/dev
    strategy:
      fail-fast: false
      matrix:
        target: [mutants, upgrade-test, test-versions, campaign, members-long, model-long, deny]
    steps:
      # upgrade-test builds the last release from the history.
      - uses: actions/checkout@v5
        with: {persist-credentials: false, fetch-depth: 0}
      - uses: ./.github/actions/prepare
        with: {cache: "${{ matrix.target }}"}
      # The campaign gets ten new seeds in each run.
      - run: make ${{ matrix.target }} SEED="${GITHUB_RUN_NUMBER}0-${GITHUB_RUN_NUMBER}9"
