# What every change must pass. The release workflow calls this for main and for tags.
name: ci

on:
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # The tests make network namespaces and mount small disks. New loop devices appear only in the host's /dev.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/prepare
        with: {cache: ci}
      - run: .ci/run
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with: {name: test-reports, path: target/nextest/*.xml}
      - if: github.ref_type == 'tag'
        uses: actions/upload-pages-artifact@v4
        with: {path: target/site}
