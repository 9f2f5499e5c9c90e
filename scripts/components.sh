#!/usr/bin/env bash
# Lists what pgha and pgha-ctl are made of, as CycloneDX: components/*.cdx.json in the target directory.
set -euo pipefail
cd "$(dirname "$0")/.."

place=${CARGO_TARGET_DIR:-target}/components
command -v cargo-cyclonedx >/dev/null || {
    echo "components: no cargo-cyclonedx in PATH: \`cargo install --locked cargo-cyclonedx\` builds it in five minutes" >&2
    exit 1
}
# It writes a list for each program of the workspace, beside the program's Cargo.toml.
trap 'rm -f crates/*/*_bin.cdx.json' EXIT
# The same commit gives the same lists.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) cargo cyclonedx --quiet --format json --spec-version 1.5 \
    --describe binaries --all --no-build-deps
mkdir -p "$place"
for program in pgha pgha-ctl; do
    list=$place/$program.cdx.json
    # Where this checkout is concerns no reader.
    sed "s|file://$PWD/|file:///|g" "crates/$program/${program}_bin.cdx.json" >"$list"
    echo "$list"
done
