# Builds all files of a release for every change. A tag such as v0.3.0 attests and publishes them.
# Each step except signing and publishing is a target of the Makefile, so it runs on any machine.
name: release

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    if: github.event_name != 'pull_request'
    uses: ./.github/workflows/ci.yml

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The programs run on every system whose C library is not much older than this one's.
    container: rust:1.100-bookworm
    strategy:
      matrix:
        arch: [amd64, arm64]
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: git config --global --add safe.directory "$PWD"
      - run: make deb rpm static
      - uses: actions/upload-artifact@v4
        with: {name: "dist-${{ matrix.arch }}", path: target/dist}
      - uses: actions/upload-artifact@v4
        with: {name: "programs-${{ matrix.arch }}", path: "target/programs/${{ matrix.arch }}"}

  install:
    needs: packages
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        arch: [amd64, arm64]
        system: ["debian:12", "debian:13", "ubuntu:22.04", "ubuntu:24.04", "almalinux:9", "almalinux:10"]
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {name: "dist-${{ matrix.arch }}", path: target/dist}
      - run: make test-package ON=${{ matrix.system }}

  images:
    needs: packages
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        arch: [amd64, arm64]
        major: [14, 15, 16, 17, 18, 19]
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {name: "programs-${{ matrix.arch }}", path: "target/programs/${{ matrix.arch }}"}
      - run: make images MAJORS=${{ matrix.major }}
      - name: The packages are the current ones, from PostgreSQL's own repository
        run: docker run --rm pgha/postgres:latest-postgres${{ matrix.major }} dpkg-query --show pgbackrest | grep pgdg
      - run: deploy/test/image.sh pgha/postgres:latest-postgres${{ matrix.major }}
      - uses: actions/upload-artifact@v4
        with: {name: "dist-${{ matrix.arch }}-${{ matrix.major }}", path: target/dist, compression-level: 0, retention-days: 1}

  # Separate from `publish`, so that the build scripts of cargo-cyclonedx run without its permissions.
  common:
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: cargo install --locked cargo-cyclonedx@0.5.10
      - run: make chart recipes components
      - uses: actions/upload-artifact@v4
        with: {name: dist-common, path: target/dist}

  publish:
    if: github.ref_type == 'tag'
    needs: [test, install, images, common]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions:
      contents: write # create the release
      id-token: write # get a short-lived signing certificate
      attestations: write # store the attestation
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {pattern: "dist-*", merge-multiple: true, path: target/dist}
      - name: The tag names the version of the packages
        run: test -e "target/dist/pgha_${GITHUB_REF_NAME#v}-1_amd64.deb"
      # Where the repository has the variable IMAGES (HOST/TEAM), and the secrets to log in there.
      - name: Push the images under candidate tags
        if: vars.IMAGES != ''
        env:
          TO: ${{ vars.IMAGES }}
          USER_NAME: ${{ secrets.IMAGES_USER }}
          PASSWORD: ${{ secrets.IMAGES_PASSWORD }}
        run: |
          docker login --username "$USER_NAME" --password-stdin "${TO%%/*}" <<<"$PASSWORD"
          make stage
      - run: make checksums
      - run: make --silent subjects >target/subjects
      - name: Attest the files and images
        id: attest
        uses: actions/attest@v4
        with: {subject-checksums: target/subjects}
      - name: Verify the files and images
        env:
          BUNDLE: ${{ steps.attest.outputs.bundle-path }}
          GH_TOKEN: ${{ github.token }}
        run: |
          cp "$BUNDLE" "target/dist/pgha-${GITHUB_REF_NAME#v}.sigstore.json"
          make verify REPO="$GITHUB_REPOSITORY"
      - name: Set the release tags of the images
        if: vars.IMAGES != ''
        run: make tag
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk '/^## / { n++; next } n == 1' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md target/dist/*

  manual:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
